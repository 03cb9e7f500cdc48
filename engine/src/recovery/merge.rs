//! Merges recovered records into the index. If one state of a key includes the other, it wins. If they are concurrent,
//! the entry is the merge of both.
//!
//! Invariant: the order in which records are merged makes no difference.

use annulus_object::{Clock, Dot, Version};

use super::chain::{Scanned, Tip};
use crate::Error;
use crate::disk::{Disk, File};
use crate::engine::Engine;
use crate::format::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES};
use crate::format::record::{Kind, RecordRef};
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::hints::target_of;
use crate::index::update::{FieldsView, RecordLists};
use crate::index::versions::Relation;
use crate::index::{Entry, IndexHash, Place, size_class};
use crate::storage::gained;

/// The latest purge time of a record's versions; `u64::MAX` if any has none.
fn last_purge_time(view: &FieldsView<'_>) -> u64 {
    last_of(view.siblings, view.ends_at_ms)
}

fn last_of(siblings: Option<&[Version]>, single_ends_at_ms: u64) -> u64 {
    let end = |ends_at_ms: u64| if ends_at_ms == 0 { u64::MAX } else { ends_at_ms };
    let last = |siblings: &[Version]| siblings.iter().map(|version| end(version.ends_at_ms)).max().unwrap_or(0);
    siblings.map_or(end(single_ends_at_ms), last)
}

impl<D: Disk> Engine<D> {
    pub(super) async fn merge_segment(&mut self, scanned: &mut Scanned<D::File>, tip: &mut Tip) -> Result<(), Error> {
        let path = self.wal.segments.get(scanned.file).path.clone();
        let Some((last, _)) = scanned.frames.last() else { return Ok(()) };
        assert!(
            *last < scanned.end && scanned.end <= scanned.reader.len().next_multiple_of(BLOCK_BYTES),
            "frames lie before the end"
        );
        assert_eq!(self.wal.segments.get(scanned.file).written, 0, "a segment is merged once");
        let handle = self.wal.segments.get(scanned.file).file.clone();
        handle.sync().await.map_err(Error::at(&path))?;
        let segment = self.wal.segments.get_mut(scanned.file);
        segment.written = scanned.end as u64;
        segment.begin_use();
        self.recovery.report.segments += 1;
        for (offset, crc) in &scanned.frames {
            let frame = scanned.reader.accepted(*offset, *crc, &path).await?;
            self.recovery.report.frames += 1;
            self.dots.clock.observe(frame.clock_ceiling());
            let header = frame.header();
            assert_eq!(header.sequence, scanned.header.sequence, "frames of an earlier use do not count");
            tip.crc = *crc;
            tip.has_records = header.records > 0;
            tip.ordinal = tip.ordinal.max(header.ordinal);
            for record in frame.records() {
                let (at, record) = record.map_err(|error| Error::Frame { path: path.clone(), error })?;
                let place = Place::at(scanned.file, (offset + FRAME_HEADER_BYTES + at) as u64);
                self.wal.segments.wrote(place.file, record.total_bytes(), size_class(record.total_bytes()));
                let segment = self.wal.segments.get_mut(place.file);
                segment.min_clock = segment.min_clock.min(record.oldest_clock());
                self.merge_record(&record, place)?;
            }
        }
        Ok(())
    }

    /// Merges one record into the index.
    fn merge_record(&mut self, record: &RecordRef<'_>, place: Place) -> Result<(), Error> {
        self.recovery.report.records += 1;
        if record.kind() == Kind::Mark {
            let clock = record.dot().clock;
            self.dots.clock.observe(clock);
            if self.flush_all.marker.is_none_or(|(marker, _)| marker < clock) {
                self.flush_all.marker = Some((clock, place.file));
            }
            return Ok(());
        }
        let partition = record.partition();
        if self.partitions.is_hints(partition) {
            if self.config.migrate_from.is_some() {
                return self.take_hint(record);
            }
            if !self.adopt_hints(partition, target_of(record.hash())) {
                return Err(Error::HintsOfTwo { partition, path: self.wal.segments.get(place.file).path.clone() });
            }
        } else if !self.partitions.owned().contains(&partition) {
            assert!(self.config.migrate_from.is_some(), "a core logs its own partitions only");
            record.siblings().for_each(|sibling| self.observe_dot(sibling.dot));
            return Ok(());
        }
        let lists = RecordLists::of(record);
        let view = FieldsView::of_record(record, &lists);
        self.merge_version(partition, &view, place, record.total_bytes());
        Ok(())
    }

    /// Merges the versions of one record into the index.
    pub(super) fn merge_version(&mut self, partition: u16, view: &FieldsView<'_>, place: Place, bytes: usize) {
        view.dots().for_each(|dot| self.observe_dot(dot));
        if self.partitions.is_hints(partition) {
            if self.gc.hint_watermark.is_restored_paxos_hint(view.dots()) {
                return;
            }
            let watermark = &self.gc.hint_watermark;
            if let Some(rest) = view.siblings.and_then(|_| watermark.without_restored_paxos_value(view.versions())) {
                return self.merge_part(partition, view, &rest, (place, bytes));
            }
        }
        let (hash, mut hides) = (IndexHash::of(view.hash), false);
        if let Some(old) = self.keydir.index.get(partition, hash) {
            match self.keydir.relation(partition, &old, view) {
                Relation::Older => {
                    if last_purge_time(view) > self.last_purge_time_of(partition, &old) {
                        self.note_shadowed_records(partition, hash);
                    }
                    return;
                }
                Relation::Newer => hides = self.last_purge_time_of(partition, &old) > last_purge_time(view),
                Relation::Concurrent => {
                    let (known, found, now_ms) =
                        (self.keydir.versions_of_entry(partition, &old), view.versions(), self.config.now_unix_ms);
                    if found.was_purgeable_before(&known, now_ms) {
                        return;
                    }
                    // Otherwise the known state was purged before this write, as when a new session reuses an expired
                    // session's key.
                    if !known.was_purgeable_before(&found, now_ms) {
                        return self.note_unmerged(partition, &old, view, (place, bytes));
                    }
                }
                // A copy of the same state. Prefer the tombstone that an expired value became, and one complete record
                // to several partial ones.
                Relation::Same if view.is_tombstone && !old.is_tombstone() => {}
                Relation::Same if self.recovery.unmerged.contains_key(&(partition, hash)) => {}
                // The later record may be the repair of a damaged one.
                Relation::Same if old.place.is_cold() && view.is_tombstone == old.is_tombstone() => {}
                Relation::Same => return,
            }
            self.recovery.unmerged.remove(&(partition, hash));
        }
        self.enter(partition, view, place, bytes);
        if hides {
            self.note_shadowed_records(partition, hash);
        }
        debug_assert!(self.has_merged(partition, view), "the index has the state of the newest record");
    }

    /// The latest purge time of a key's versions. An older record with a later purge time would outlast them.
    fn last_purge_time_of(&self, partition: u16, entry: &Entry) -> u64 {
        let extra = self.keydir.extra_of(partition, entry).unwrap_or_default();
        last_of(entry.has_siblings().then_some(extra.siblings), extra.ends_at_ms)
    }

    /// Whether a key's state in the index includes the versions of a record.
    pub(super) fn has_merged(&self, partition: u16, view: &FieldsView<'_>) -> bool {
        let entry = self.keydir.index.get(partition, IndexHash::of(view.hash));
        entry.is_some_and(|entry| self.keydir.versions_of_entry(partition, &entry).includes(&view.versions()))
    }

    /// Advances the hybrid logical clock past a dot. A clock far in the future is adopted only from this node's own
    /// dots.
    pub(super) fn observe_dot(&mut self, dot: Dot) {
        self.dots.highest = self.dots.highest.max(dot.clock);
        let is_own = self.config.is_alone || dot.actor.node() == self.config.actor.node();
        let latest = self.config.now_unix_ms.saturating_add(self.config.limits.clock_adopt_ms);
        if is_own || dot.clock <= Clock::from_unix_ms(latest, 0) {
            self.dots.clock.observe(dot.clock);
        }
    }

    /// Drops entries that a FLUSHALL has deleted, in those partitions that its core owned.
    pub(super) fn apply_flush_marker_at_start(&mut self, clock: Clock, partitions: impl Iterator<Item = u16>) {
        for partition in partitions {
            let mut left: Vec<Entry> = Vec::new();
            self.keydir.retain(partition, |entry| {
                let keep = entry.clock > clock;
                if keep && entry.has_siblings() {
                    left.push(*entry);
                }
                keep
            });
            // Some siblings may be older than the rest.
            left.into_iter().for_each(|entry| self.drop_siblings_below_marker(partition, &entry, clock));
        }
    }

    /// Ends the recovery: drops entries that FLUSHALL deleted, counts entries by file, and notes expired values.
    pub(super) fn finish_recovery(&mut self) {
        if let Some((clock, _)) = self.flush_all.marker {
            self.apply_flush_marker_at_start(clock, self.partitions.all());
            assert!(clock <= self.dots.clock.last(), "dots are above a FLUSHALL");
        }
        // Records that a migration rewrote were counted when they became durable.
        let counts_log = self.config.migrate_from.is_none();
        if let Some((_, file)) = self.flush_all.marker.filter(|_| counts_log) {
            self.wal.segments.add_flush_marker(file);
        }
        let (index, recovery) = (&self.keydir.index, &mut self.recovery.report);
        let (segments, partition_files) = (&mut self.wal.segments, &mut self.partition_files);
        for partition in self.partitions.all() {
            index.scan(partition, 0, usize::MAX, |entry| {
                recovery.siblings += u64::from(entry.has_siblings());
                if counts_log || entry.place.is_cold() {
                    gained(segments, partition_files, partition, &entry);
                }
            });
        }
        if self.config.is_alone {
            self.dots.context_floor = self.dots.clock.last();
            assert!(self.dots.highest <= self.dots.context_floor, "the context floor covers merged dots");
        }
        self.drop_hints_below_watermark();
        self.keydir.build_trees();
        self.expire_due(usize::MAX / 2);
        self.counts.expired = 0;
    }

    /// Reads and merges the segments of one instance, given in the order of their sequences.
    pub(super) async fn recover_instance(
        &mut self,
        files: &[(u16, SegmentHeader)],
        log_tail: u64,
    ) -> Result<Tip, Error> {
        self.log_scanner().report_damaged_files(files, log_tail);
        let mut tip = Tip { log_tail, ..Tip::default() };
        let mut before: Option<Scanned<D::File>> = None;
        // The first segment after `before` that has no good frame.
        let mut empty: Option<(u16, u64)> = None;
        let mut is_torn = false;
        for &(file, header) in files {
            assert!(
                before.as_ref().is_none_or(|before| before.header.sequence <= header.sequence),
                "files are in order"
            );
            if header.sequence < log_tail {
                self.config.progress.advance(self.wal.segments.get(file).bytes);
                continue;
            }
            let scanned = self.log_scanner().scan_segment(file, header).await?;
            is_torn = scanned.is_torn;
            if scanned.frames.is_empty() {
                self.recovery.scan_buffers.push(scanned.reader.into_buffer());
                empty.get_or_insert((file, header.sequence));
                continue;
            }
            match (before.replace(scanned), before.as_ref()) {
                (Some(mut earlier), Some(next)) => {
                    self.log_scanner().close_chain(&mut earlier, next, empty.take());
                    self.merge_segment(&mut earlier, &mut tip).await?;
                    self.recovery.scan_buffers.push(earlier.reader.into_buffer());
                }
                // The segment at the log tail must once have held a frame.
                _ => {
                    if let Some((file, _)) = empty.take().filter(|(_, sequence)| *sequence == log_tail) {
                        self.log_scanner().report_missing(file, SEGMENT_HEADER_BYTES);
                    }
                }
            }
        }
        self.recovery.report.torn_tails += u64::from(is_torn);
        if let Some(mut last) = before {
            self.merge_segment(&mut last, &mut tip).await?;
            self.recovery.scan_buffers.push(last.reader.into_buffer());
        }
        Ok(tip)
    }
}

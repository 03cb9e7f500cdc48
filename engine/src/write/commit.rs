//! Completion of a log write: the frame's records are applied to the index, or rolled back.
//!
//! Indexing takes a fifth of a write's time, and no reply depends on it, since pending records are visible too. So on a
//! standalone node a frame with many records stays pending until the core is idle, which is mostly while the disk
//! writes the next frame.
//!
//! Invariants: only durable records change the index. Frames are indexed in the order in which their writes completed,
//! and before their segment is sealed. A failed write leaves nothing behind, and an older write that only the failed
//! one hid is visible again.

use annulus_object::Clock;

use crate::admission::Wait;
use crate::compaction::weight;
use crate::cut::ViewLost;
use crate::disk::{Completion, Disk};
use crate::engine::{Engine, Event};
use crate::format::frame::frame_bytes;
use crate::format::record::{Kind, RecordRef};
use crate::index::update::{FieldsView, RecordLists};
use crate::index::versions::Relation;
use crate::index::{Entry, IndexHash, Place, size_class};
use crate::log::instance::{Commit, InFlightFrame};
use crate::write::{PendingWrite, commit_of};

/// A merge reads its key's index entry and side table row. After a frame of so many records, both are still in the CPU's cache.
const CACHED_RECORDS_MAX: u32 = 64;

impl<D: Disk> Engine<D> {
    /// Handles the completion of a frame's write.
    pub(crate) fn on_log_write(&mut self, instance: usize, completion: Completion) {
        let Completion { result, buffer, .. } = completion;
        self.enter_durable();
        match result {
            Ok(()) => {
                let took_us = self.now_us.saturating_sub(self.pacing.write_began_us[instance]);
                self.admission.note(Wait::Commit, took_us);
                let written = self.wal.instances[instance].on_written(&mut self.wal.segments);
                self.pacing.commit_weight = weight(written.records as usize, written.payload_bytes);
                self.dots.kept_clock = self.dots.kept_clock.max(written.clock_ceiling);
                self.wal.atomic.on_durable(commit_of(instance, written.ordinal));
                self.events.push_back(Event::Durable(commit_of(instance, written.ordinal)));
                let (records, log_tail) = (written.records, written.log_tail);
                self.wal.instances[instance].unentered = Some((written, buffer));
                if !self.may_enter_later(records) {
                    self.enter_durable();
                }
                self.after_durable(instance, log_tail);
                self.wal.last_records_us[instance] = (records > 0).then_some(self.now_us);
                if self.closing {
                    self.end_idle_logs();
                }
            }
            Err(error) => {
                let failed = self.wal.instances[instance].on_failed(&mut self.wal.segments);
                tracing::error!(core = self.config.core, segment = %self.wal.segments.get(failed.file).path, %error, "a log write failed");
                self.counts.write_failures += 1;
                if self.wal.atomic.depend_on(instance) {
                    self.wal.atomic.is_in_doubt = true;
                    self.wal.instances[instance].requeue(&failed, buffer);
                } else {
                    self.roll_back_frame(commit_of(instance, failed.ordinal), failed.payload(&buffer), failed.records);
                    self.wal.instances[instance].recycle_buffer(&failed, buffer, &self.config.limits);
                }
                self.note_failure();
            }
        }
        self.maybe_commit(instance);
    }

    /// Whether the indexing of a durable frame with `records` records may be deferred.
    fn may_enter_later(&self, records: u32) -> bool {
        // A core that has become read-only may have rolled back a FLUSHALL that superseded an earlier one in this
        // frame.
        let may_have_flush_marker = self.flush_all.pending.is_some() || self.failures.read_only;
        // Other replicas compare against the index, and rely on it to contain every acknowledged write.
        self.config.is_alone && records >= self.config.limits.entered_later_records && !may_have_flush_marker
    }

    /// Whether [`Engine::enter_durable`] has anything to do.
    #[inline]
    pub fn has_unindexed(&self) -> bool {
        self.wal.instances.iter().any(|log| log.unentered.is_some())
    }

    #[doc(hidden)]
    pub fn has_unentered(&self) -> bool {
        self.has_unindexed()
    }

    /// Indexes the records of the last durable frame, if they are still pending. Call it when the core is idle;
    /// otherwise the next [`Engine::tick`] or log write completion does. Emits no event.
    pub fn enter_durable(&mut self) {
        for instance in 0..self.wal.instances.len() {
            if let Some((written, buffer)) = self.wal.instances[instance].unentered.take() {
                self.apply(instance, &written, written.payload(&buffer));
                self.wal.instances[instance].recycle_buffer(&written, buffer, &self.config.limits);
            }
        }
    }

    /// Copies a durable frame into the log cache, and indexes its records.
    pub(crate) fn apply(&mut self, instance: usize, written: &InFlightFrame, payload: &[u8]) {
        let segment = self.wal.segments.get_mut(written.file);
        let is_in_log_cache =
            self.caches.log.keep(payload, written.frame_offset, segment.bytes, &mut segment.log_cache);
        let mut offset = 0;
        let mut cursor = None;
        if self.config.is_alone || written.records > CACHED_RECORDS_MAX {
            cursor = Some(self.keydir.begin_prefetch(payload));
        } else {
            self.keydir.prefetch_trees(payload);
        }
        for _ in 0..written.records {
            if let Some(cursor) = &mut cursor {
                self.keydir.prefetch_next(cursor);
            }
            let record = RecordRef::checked_before(&payload[offset..]);
            let bytes = record.total_bytes();
            let place = Place::at(written.file, written.payload_offset() + offset as u64);
            self.apply_record(&record, place, commit_of(instance, written.ordinal), is_in_log_cache);
            offset += bytes;
        }
        assert_eq!(offset, payload.len(), "a frame holds the records that it counts");
        if written.min_clock <= self.flush_all.cluster.to {
            // Hints that were in flight during the FLUSHALL had been counted as added.
            self.recount_hints();
        }
        self.hints.prune_dropped(&self.wal.instances);
        self.pending.has_hidden_writes &= !self.pending.is_empty();
        self.pending.writes_databases &= !self.pending.is_empty();
        self.counts.commits += 1;
        self.counts.records_written += u64::from(written.records);
        self.counts.record_bytes_written += written.payload_bytes as u64;
        self.counts.bytes_written += frame_bytes(written.payload_bytes) as u64;
    }

    #[inline(always)]
    fn apply_record(&mut self, record: &RecordRef<'_>, place: Place, commit: Commit, is_in_log_cache: bool) {
        let dot = record.dot();
        if record.kind() == Kind::Mark {
            return self.apply_flush_marker(dot.clock, place.file);
        }
        let hash = record.hash();
        self.wal.segments.wrote(place.file, record.total_bytes(), size_class(record.total_bytes()));
        let pending =
            self.pending.table.remove_if(hash, |pending| pending.commit == commit && pending.view().dot() == dot);
        self.pending.drop_earlier_write(hash, commit);
        // There is no pending entry if a newer write had replaced it and has failed.
        let was_pending = pending.is_some() || self.pending.get(hash).is_some();
        // A flush marker that is not yet durable may fail. Until then it only hides records.
        let is_deleted_by_flush_all = self.flush_all.has_deleted(dot.clock);
        let partition = record.partition();
        if is_deleted_by_flush_all || self.hints.was_dropped(hash, commit) {
            return;
        }
        if self.index_in_place(record, place) {
            if let Some(pending) = pending
                && !is_in_log_cache
            {
                self.caches.records.insert(hash, pending.record);
            }
            return;
        }
        let lists = RecordLists::of(record);
        let view = FieldsView::of_record(record, &lists);
        // Records of the other instance may become durable later than newer ones, which include them.
        if let Some(entry) = self.keydir.index.get(partition, IndexHash::of(hash)) {
            let relation = self.keydir.relation(partition, &entry, &view);
            // Exceptions: versions that the index lost since the record was written, to a purge, a FLUSHALL or the GC
            // horizon.
            debug_assert!(
                relation != Relation::Concurrent
                    || record.has_ends()
                    || record.oldest_clock() <= self.flush_all.cluster.to
                    || record.kind() == Kind::Siblings && record.siblings().any(|one| !one.is_live(u64::MAX)),
                "a record includes what was written of its key before"
            );
            let is_past = relation == Relation::Concurrent
                && view.versions().was_purgeable_before(&self.keydir.versions_of_entry(partition, &entry), self.now_ms);
            if relation == Relation::Older || is_past {
                return;
            }
        }
        self.index_name(record);
        let was_hidden = self.keydir.is_hidden(partition, IndexHash::of(hash));
        let (entry, old) = self.enter(partition, &view, place, record.total_bytes());
        self.gained(partition, &entry);
        match old {
            Some(old) => self.lost(partition, &old),
            None => self.hints.note_added(partition, false),
        }
        let dead = self.flush_all.cluster.to;
        if entry.has_siblings() && record.oldest_clock() <= dead {
            // The record was in flight during the FLUSHALL.
            self.purge_siblings(partition, &entry, |version| version.dot.clock <= dead);
            self.recount_pending();
        } else if self.flush_all.pending.is_none() && was_pending && !self.partitions.is_hints(partition) {
            let was_live = old.is_some_and(|old| !old.is_tombstone() && !was_hidden);
            // The removed write may be a later record of this frame, with the same latest dot but other siblings.
            let counts = pending.as_ref().map_or_else(|| record.counts_as_key(), |last| last.counts_as_key);
            self.pending.added_keys -= i64::from(counts) - i64::from(was_live);
        }
        // The cache may still hold an older record of the key. Readers compare its dot with the index.
        if let (Some(pending), false, false) = (pending, view.is_tombstone, is_in_log_cache) {
            self.caches.records.insert(hash, pending.record);
        }
    }

    /// Indexes a lasting value that supersedes another. The key count stays as it is then, and so do all deadlines and the
    /// ordered indexes. Returns false and changes nothing otherwise.
    #[inline(always)]
    fn index_in_place(&mut self, record: &RecordRef<'_>, place: Place) -> bool {
        let partition = record.partition();
        if self.ordered.is_in_use() || self.partitions.is_hints(partition) {
            return false;
        }
        let Some((new, old)) = self.keydir.replace_lasting_value(record, place) else { return false };
        self.gained(partition, &new);
        self.lost(partition, &old);
        true
    }

    /// Applies a durable FLUSHALL: drops everything at or below its clock.
    fn apply_flush_marker(&mut self, clock: Clock, file: u16) {
        // A log flush may have rewritten an old marker while a newer FLUSHALL was not yet durable.
        if self.flush_all.marker.is_some_and(|(newest, _)| newest > clock) {
            return;
        }
        let old = self.flush_all.marker.replace((clock, file));
        if let Some((_, old)) = old {
            self.wal.segments.remove_flush_marker(old);
        }
        self.wal.segments.add_flush_marker(file);
        // Nothing to drop if a log flush only rewrote the marker, or for a cluster FLUSHALL, which drops entries before
        // its marker is written.
        if old.is_none_or(|(old, _)| old < clock) && clock > self.flush_all.cluster.to {
            self.drop_up_to(clock);
        }
        if self.flush_all.pending.is_some_and(|pending| pending.clock <= clock) {
            self.flush_all.pending = None;
            self.recount_pending();
        }
    }

    /// Drops every version at or below a flush marker's clock.
    pub(crate) fn drop_up_to(&mut self, clock: Clock) {
        for partition in self.partitions.all() {
            self.drop_siblings_up_to(partition, clock);
            self.drop_entries(partition, |entry| entry.clock <= clock);
        }
        // Newer records stay in `pending`, or are read from the disk again.
        self.caches.records.clear();
    }

    /// Whether the index has any entry of a partition.
    pub fn has_any(&self, partition: u16) -> bool {
        self.keydir.index.len_in(partition) > 0
    }

    /// Whether a partition has pending writes, waiting merges, or received records that are not yet written.
    pub fn is_arriving(&self, partition: u16) -> bool {
        self.pending.iter().any(|(_, write)| write.partition == partition)
            || self.waiting_merges.hashes_in(partition).next().is_some()
            || self.received.has_any_of(partition)
    }

    /// Makes the writes of a failed frame invisible, and reports the failure.
    pub(crate) fn roll_back_frame(&mut self, commit: Commit, payload: &[u8], records: u32) {
        self.views.lose(ViewLost::FailedWrite);
        // The failed write may have replaced an acknowledged one in `pending`.
        self.enter_durable();
        let mut offset = 0;
        for _ in 0..records {
            let record = RecordRef::checked_before(&payload[offset..]);
            offset += record.total_bytes();
            if record.kind() == Kind::Mark {
                self.flush_all.pending = self.flush_all.pending.filter(|marker| marker.clock != record.dot().clock);
                self.flush_all.cluster.wants_marker |= record.dot().clock == self.flush_all.cluster.to;
            }
            self.pending.drop_earlier_write(record.hash(), commit);
            if let Some(failed) = self.pending.table.remove_if(record.hash(), |pending| pending.commit == commit) {
                self.restore_earlier_write(record.hash(), failed.earlier);
            }
        }
        assert_eq!(offset, payload.len(), "all records of a failed frame are taken back");
        assert!(
            self.flush_all.pending.is_none_or(|marker| marker.commit != commit),
            "a FLUSHALL that failed hides nothing"
        );
        debug_assert!(self.pending.iter().all(|(_, write)| write.commit != commit), "a failed write is not visible");
        self.hints.prune_dropped(&self.wal.instances);
        self.on_frame_failed(commit);
        self.recount_pending();
        self.events.push_back(Event::Failed(commit));
    }

    /// Makes a write visible again that only a failed one hid, unless something newer is durable.
    fn restore_earlier_write(&mut self, hash: u128, earlier: Option<Box<PendingWrite>>) {
        let Some(earlier) = earlier else { return };
        let entry = self.keydir.index.get(earlier.partition, IndexHash::of(hash));
        let is_newer = entry.is_none_or(|entry| {
            let lists = RecordLists::of(&earlier.view());
            let view = FieldsView::of_record(&earlier.view(), &lists);
            !matches!(self.keydir.relation(earlier.partition, &entry, &view), Relation::Older | Relation::Same)
        });
        if is_newer {
            let bytes = earlier.record.len();
            self.pending.table.insert(hash, *earlier, bytes);
        }
    }

    /// Recounts the change that pending writes make to the number of keys.
    pub(crate) fn recount_pending(&mut self) {
        self.recount_hints();
        self.pending.added_keys = self.change_by_pending(|write| !self.partitions.is_hints(write.partition));
    }

    /// The change that the selected pending writes make to the number of keys.
    pub(crate) fn change_by_pending(&self, is_wanted: impl Fn(&PendingWrite) -> bool) -> i64 {
        let is_live = |entry: Entry| !entry.is_tombstone() && !self.flush_all.hides(entry.clock);
        let change = |(hash, write): (u128, &PendingWrite)| {
            let entry = self.keydir.index.get(write.partition, IndexHash::of(hash));
            let record = write.view();
            let is_value = write.counts_as_key && !self.flush_all.hides(record.dot().clock);
            i64::from(is_value)
                - i64::from(
                    entry.is_some_and(|entry| is_live(entry) && !self.keydir.is_hidden(write.partition, entry.hash)),
                )
        };
        self.pending.iter().filter(|(_, write)| is_wanted(write)).map(change).sum()
    }
}

//! Migration to another number of cores: copies this core's records, verbatim, from the logs of all old cores.
//!
//! Hints go to the core that now has their key's partition. An old core's hints for one node span many partitions, so
//! every hint record is read, live or not, and merged in memory. A dropped hint that is still on disk thus reappears,
//! as in any recovery, unless it is at or below its core's hint watermark (`gc::hint_watermark`).
//!
//! Invariant: the old logs are not modified; all copied records are durable in the new log when the migration ends.

use std::ops::Range;

use annulus_object::{Clock, Object, encode_object};

use super::partitions::tail_of;
use super::runs::{Owner, read_runs};
use crate::Error;
use crate::config::{layout_directory, log_directory};
use crate::disk::{Disk, File};
use crate::engine::{Engine, Event, Key};
use crate::format::frame::FRAME_HEADER_BYTES;
use crate::format::record::{RecordRef, peek_total_bytes};
use crate::format::segment::SegmentHeader;
use crate::gc::hint_watermark::StoredWatermark;
use crate::hints::{home_of, target_of};
use crate::index::versions::Versions;
use crate::index::{IndexHash, Place};
use crate::log::instance::{LARGE, SMALL, Write};
use crate::log::segments::SegmentState;
use crate::partition_files::parse_hints_name;
use crate::write::merge::object_record;

impl<D: Disk> Engine<D> {
    /// Reads every core's log of the old layout, and writes the records of this core's partitions into its new log.
    /// Returns the partitions whose files hold records that a FLUSHALL of the old log deleted. They are compacted
    /// before the old log is removed.
    pub(super) async fn migrate(&mut self, layout: u32, owned: &[Range<u16>]) -> Result<Vec<u16>, Error> {
        assert_ne!(layout, self.config.layout, "the old log is not written over");
        let has_gap = owned.windows(2).any(|cores| cores[0].end != cores[1].start);
        assert!(!has_gap, "every partition was one old core's");
        let cores = u16::try_from(owned.len()).expect("cores are counted in u16");
        let (mut logs, mut tails) = (Vec::new(), Vec::new());
        for core in 0..cores {
            let directory = log_directory(layout, core);
            let found =
                self.log_scanner().list_segments(&directory, (layout, core, cores), SegmentState::Foreign).await?;
            tails.extend(self.log_scanner().find_tails((layout, core), &found).await?);
            logs.push(found);
        }
        self.recover_partitions(&tails).await?;
        let mut foreign = Vec::new();
        let mut below_marker = Vec::new();
        for (core, found) in (0..cores).zip(logs) {
            self.load_hint_watermarks(layout, core).await?;
            // A FLUSHALL marker deletes only its own core's records.
            let marker = self.flush_all.marker.take();
            for instance in [SMALL, LARGE] {
                let files: Vec<_> = found.iter().filter(|(_, header)| header.instance == instance).copied().collect();
                self.recover_instance(&files, tail_of(&tails, core, instance)).await?;
            }
            if let Some((clock, _)) = self.flush_all.marker.take() {
                let partitions = &owned[usize::from(core)];
                // An old core's records belong to its partitions, and are in its log or in their files.
                let own = self.partitions.owned();
                self.apply_flush_marker_at_start(clock, partitions.clone().filter(|partition| own.contains(partition)));
                below_marker.extend(self.partitions_below_marker(clock, partitions));
            }
            self.flush_all.marker = marker;
            foreign.extend(found);
        }
        self.move_hints(layout, cores).await?;
        self.merge_unmerged(true).await?;
        self.write_anew(&foreign).await?;
        tracing::info!(core = self.config.core, from = %layout_directory(layout), moved = self.recovery.report.moved, "moved");
        debug_assert!(self.names_nothing_in(&foreign), "all that counts was written anew");
        for (file, _) in foreign {
            self.wal.segments.remove(file);
        }
        Ok(below_marker)
    }

    /// Whether no index entry points into these segments. Scans all entries.
    fn names_nothing_in(&self, segments: &[(u16, SegmentHeader)]) -> bool {
        let mut none = true;
        for partition in self.partitions.all() {
            self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
                none &= segments.iter().all(|(file, _)| *file != entry.place.file);
            });
        }
        none
    }

    /// Partitions whose files hold records that a FLUSHALL marker in the old log shadows. The marker is removed with
    /// that log.
    fn partitions_below_marker(&self, clock: Clock, partitions: &Range<u16>) -> Vec<u16> {
        let sets = self.partition_files.iter().filter(|(partition, _)| partitions.contains(partition));
        let below_marker = sets.filter(|(_, set)| set.min_clock().is_some_and(|min| min <= clock));
        below_marker.map(|(partition, _)| partition).collect()
    }

    /// Compacts partitions before the store is used. Tombstones stay: the old log may be read again.
    pub(super) async fn compact_before_start(&mut self, partitions: Vec<u16>) -> Result<(), Error> {
        for partition in partitions {
            self.pacing.keeps_tombstones = true;
            self.begin_partition_compaction(vec![partition]);
            while self.compaction.is_some() {
                self.continue_compaction();
                let Some(work) = self.work.pop_front() else { break };
                let done = work.run().await;
                self.on_work_done(done, self.config.now_unix_ms);
            }
            self.pacing.keeps_tombstones = false;
            if self.pacing.stopped || self.pacing.is_cleaning_up || self.compaction.is_some() {
                return Err(Error::Purge(partition));
            }
        }
        Ok(())
    }

    async fn write_anew(&mut self, foreign: &[(u16, SegmentHeader)]) -> Result<(), Error> {
        for (file, header) in foreign {
            let written = self.wal.segments.get(*file).written;
            if written == 0 {
                continue;
            }
            // It was scanned once already.
            self.config.progress.expect(self.wal.segments.get(*file).bytes);
            let path = self.wal.segments.get(*file).path.clone();
            let mut scanned = self.log_scanner().scan_segment(*file, *header).await?;
            for (offset, crc) in scanned.frames.iter().filter(|(offset, _)| (*offset as u64) < written) {
                let frame = scanned.reader.accepted(*offset, *crc, &path).await?;
                for (at, record) in frame.records().map_while(Result::ok) {
                    let place = Place::at(*file, (offset + FRAME_HEADER_BYTES + at) as u64);
                    if !self.partitions.owned().contains(&record.partition()) {
                        continue;
                    }
                    let entry = self.keydir.index.get(record.partition(), IndexHash::of(record.hash()));
                    if entry.is_some_and(|entry| entry.place == place) {
                        self.copy_record(&record).await?;
                    }
                }
            }
        }
        self.write_waiting_frames(SMALL).await?;
        self.write_waiting_frames(LARGE).await
    }

    pub(super) async fn copy_record(&mut self, record: &RecordRef<'_>) -> Result<(), Error> {
        assert!(self.partitions.contains(record.partition()), "a core writes records of its own partitions");
        let bytes = record.total_bytes();
        let instance = if bytes <= self.config.limits.small_record_bytes_max { SMALL } else { LARGE };
        if !self.wal.instances[usize::from(instance)].has_room(bytes, &self.config.limits) {
            self.write_waiting_frames(instance).await?;
        }
        // Remove the entry, so that the copy replaces it although it is not a newer version.
        self.keydir.index.remove(record.partition(), IndexHash::of(record.hash()));
        let (_, place) =
            self.wal.instances[usize::from(instance)].append(bytes, record.oldest_clock(), 0, &self.config.limits);
        place.copy_from_slice(record.bytes());
        self.recovery.report.moved += 1;
        Ok(())
    }

    /// Writes all waiting frames of an instance, before the event loop starts.
    pub(super) async fn write_waiting_frames(&mut self, instance: u8) -> Result<(), Error> {
        let number = usize::from(instance);
        while !self.wal.instances[number].is_quiet() {
            let Write { file, offset, buffer, skip } = match self.next_write(number) {
                Ok(write) => write,
                Err(_) => {
                    self.prepare_now(instance).await?;
                    continue;
                }
            };
            let segment = self.wal.segments.get(file);
            let (path, handle) = (segment.path.clone(), segment.file.clone());
            let buffer = handle.write_at(offset, buffer, skip).await.map_err(|error| Error::Disk { path, error })?;
            let written = self.wal.instances[number].on_written(&mut self.wal.segments);
            self.apply(number, &written, written.payload(&buffer));
            self.wal.instances[number].recycle_buffer(&written, buffer, &self.config.limits);
        }
        assert!(self.pending.is_empty(), "no write is pending in recovery");
        // No client waits for these events.
        self.work.clear();
        self.wal.preparing = [false; 2];
        self.pending.added_keys = 0;
        self.events.retain(|event| !matches!(event, Event::Durable(_)));
        Ok(())
    }
}

/// A hint's key and merged object during a migration.
#[derive(Debug, Default)]
pub(crate) struct MovedHint {
    key: Vec<u8>,
    object: Object,
}

impl<D: Disk> Engine<D> {
    /// Adopts an old core's hint if its key now belongs to this core.
    pub(super) fn take_hint(&mut self, record: &RecordRef<'_>) -> Result<(), Error> {
        record.siblings().for_each(|sibling| self.observe_dot(sibling.dot));
        let is_dropped = record.dot().clock <= self.gc.hint_watermark.passed
            || self.gc.hint_watermark.is_restored_paxos_hint(record.siblings().map(|sibling| sibling.dot));
        if is_dropped || !self.partitions.owned().contains(&home_of(record.hash())) {
            return Ok(());
        }
        self.hints.moved_bytes += record.total_bytes();
        if self.hints.moved_bytes > self.config.memory_bytes {
            return Err(Error::TooManyHints(self.hints.moved_bytes));
        }
        let object = match self.gc.hint_watermark.without_restored_paxos_value(Versions::of_record(record)) {
            None => record.object().expect("not a flush marker"),
            Some(rest) => {
                let mut bytes = Vec::new();
                encode_object(&rest.context, record.siblings().filter(|sibling| rest.has(sibling.dot)), &mut bytes);
                Object::decode(&bytes).expect("it was just encoded")
            }
        };
        let moved = self.hints.moved.entry(record.hash()).or_default();
        moved.key = record.key().to_vec();
        moved.object.merge(object);
        Ok(())
    }

    /// Reads an old core's hint watermarks.
    async fn load_hint_watermarks(&mut self, layout: u32, core: u16) -> Result<(), Error> {
        let directory = log_directory(layout, core);
        let watermark = StoredWatermark::read(&self.disk, &directory).await.map_err(Error::at(&directory))?.clock;
        // A GC horizon may be this high, and new dots must be above it.
        self.dots.clock.observe(watermark);
        self.gc.hint_watermark.passed = watermark;
        self.gc.hint_watermark.restored =
            StoredWatermark::read_paxos(&self.disk, &directory).await.map_err(Error::at(&directory))?;
        Ok(())
    }

    /// Also adopts the hints in the old cores' hint files, then writes all adopted hints to this core's log.
    pub(super) async fn move_hints(&mut self, layout: u32, cores: u16) -> Result<(), Error> {
        for core in 0..cores {
            let directory = log_directory(layout, core);
            self.load_hint_watermarks(layout, core).await?;
            for name in self.list(&directory).await? {
                if let Some((partition, _, number)) = parse_hints_name(&name) {
                    self.take_hints_of(format!("{directory}/{name}"), partition, number).await?;
                }
            }
        }
        for (name, moved) in std::mem::take(&mut self.hints.moved) {
            assert!(self.partitions.owned().contains(&home_of(name)), "a hint goes to the core that has its key");
            let partition = self.add_hint_partition(target_of(name));
            let partition = partition.ok_or(Error::TooManyHints(self.hints.moved_bytes))?;
            let key = Key { bytes: &moved.key, partition, hash: name };
            let mut object = Vec::new();
            moved.object.encode(&mut object);
            let view = annulus_object::ObjectView::check(&object).expect("it was just encoded");
            let record = object_record(&key, &view).ok_or(Error::TooManyHints(object.len()))?;
            self.copy_record(&RecordRef::checked_before(&record)).await?;
        }
        self.write_waiting_frames(SMALL).await?;
        self.write_waiting_frames(LARGE).await
    }

    /// Adopts the records of a hint file from all its runs, valid or not.
    async fn take_hints_of(&mut self, path: String, partition: u16, number: u64) -> Result<(), Error> {
        let owner = Owner { cluster_id: self.config.cluster_id, node: self.config.actor.node(), partition };
        let step = self.config.limits.recovery_read_bytes;
        let mut found = read_runs(self.disk.clone(), path.clone(), number, owner, step, |_| false).await?;
        self.recovery.report.corruption.append(&mut found.damage);
        for run in &found.runs {
            let (mut at, end) = (run.records().start, run.records().end);
            let (mut held, mut read_to): (Vec<u8>, u64) = (Vec::new(), at);
            while at < end {
                let needed = peek_total_bytes(&held).unwrap_or(usize::MAX);
                if held.len() < needed && read_to < end {
                    let part = found.file.read_at(read_to, step).await.map_err(Error::at(&path))?;
                    read_to = if part.is_empty() { end } else { read_to + part.len() as u64 };
                    held.extend_from_slice(part.as_slice());
                    continue;
                }
                // An unreadable record was reported where the footer was rebuilt. Otherwise only the hint's target
                // misses it.
                let Ok(record) = RecordRef::check(&held) else { break };
                let bytes = record.total_bytes();
                self.take_hint(&record)?;
                held.drain(..bytes);
                at += bytes as u64;
            }
        }
        Ok(())
    }
}

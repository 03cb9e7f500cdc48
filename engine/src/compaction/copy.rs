//! Filters a compaction's input and copies the live records.
//!
//! Invariant: a record is copied exactly when the index points at it; a tombstone is dropped only when no record that
//! it shadows could reappear.

use annulus_object::Clock;

use super::input::{Next, RecordBatch};
use super::output::{RunId, RunTarget, RunWriter};
use super::step::{CompactionStep, WriteOp};
use super::{Compaction, CompactionInput, InputReader, weight};
use crate::disk::Disk;
use crate::disk::buffer::AlignedBuffer;
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::{Kind, RecordRef};
use crate::format::sealed_run::{PartitionFileHeader, RUN_BLOCK_BYTES, Replayed};
use crate::gc::context_pruning::with_pruned_context;
use crate::gc::purge::as_tombstone;
use crate::index::{Flags, IndexHash, Place, class_bytes, size_class};
use crate::partition_files::PartitionFiles;
use crate::read::expiries_in;

/// The maximum buffered during ingest.
const RECEIVED_BUFFER_BYTES: usize = 2 << 20;
/// The maximum buffered for each run, on average. Longer writes are no faster.
const RUN_BUFFER_BYTES: usize = 2 << 20;
/// Bytes that a gentle step reads, writes or seals.
const GENTLE_BYTES: usize = 64 << 10;
/// The maximum that a non-gentle step spills beyond the excess over the budget. Each spilled run costs an allocation.
const SPILLED_BYTES_MAX: usize = 1 << 20;
/// Entries of a footer that are sorted and encoded in the time of one [`weight`].
const SEALED_PER_WEIGHT: usize = 8;

impl<F: Clone> Compaction<F> {
    /// One of the fullest writers, if any holds a whole block. Ranking visits all writers, so the top quarter is
    /// cached.
    fn next_fullest(&mut self) -> Option<RunId> {
        if self.fullest.is_empty() {
            let sizes = self.writers.iter().map(|(part, writer)| (writer.buffer.len(), *part));
            let mut sizes: Vec<_> = sizes.filter(|(bytes, _)| *bytes >= BLOCK_BYTES).collect();
            sizes.sort_unstable();
            self.fullest.extend(sizes[sizes.len() * 3 / 4..].iter().map(|(_, part)| *part));
        }
        self.fullest.pop()
    }

    /// Records matching input and output positions of a partition compaction.
    fn note_relocation(&mut self, reader: &InputReader<F>, files: &PartitionFiles<F>) {
        let (partition, writers) = (reader.partition, &self.writers);
        let last = writers.range((partition, 0)..=(partition, u16::MAX)).next_back();
        if let (CompactionInput::Partitions { .. }, Some((_, writer))) = (&self.input, last) {
            let set = files.set(partition);
            let old = (set.file(reader.place_file).number, reader.position());
            self.relocations.entry(partition).or_default().note(old, (writer.header.number, writer.end()), set.bytes());
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Bytes that one step reads at most.
    pub(super) fn read_portion(&self) -> usize {
        self.pacing.portion(self.config.limits.compaction_read_bytes, GENTLE_BYTES)
    }

    /// Builds the next read step, which also spills the fullest writers if the buffers exceed their budget.
    pub(super) fn read_step(&mut self, job: &mut Compaction<D::File>) -> CompactionStep<D::File> {
        let mut step = CompactionStep { writes: self.spill_writers(job), ..CompactionStep::default() };
        if let Some(reader) = job.readers.front().filter(|_| !job.has_unfiltered) {
            let (offset, bytes) = reader.wanted(self.read_portion());
            if bytes > 0 {
                step.read = Some((reader.file.clone(), offset, bytes));
                step.probe = self.wal.probe_file(reader.place_file, self.counts.compactions_failed);
            }
            job.read_bytes += bytes as u64;
            self.counts.compaction_read_bytes += bytes as u64;
        }
        step
    }

    /// When writers hold more than the budget, the fullest are written out until they are well below it.
    fn spill_writers(&mut self, job: &mut Compaction<D::File>) -> Vec<WriteOp<D::File>> {
        let budget = match job.input {
            // The sender waits until the records are durable, so writing begins early.
            CompactionInput::Received => self.config.limits.compaction_buffer_bytes.min(RECEIVED_BUFFER_BYTES),
            CompactionInput::LogFlush { .. } | CompactionInput::Partitions { .. } => {
                self.config.limits.compaction_buffer_bytes.min(job.writers.len() * RUN_BUFFER_BYTES)
            }
        };
        if job.buffered <= budget {
            return Vec::new();
        }
        let enough = budget - self.pacing.portion((budget / 2).min(SPILLED_BYTES_MAX), GENTLE_BYTES);
        let mut writes = Vec::new();
        while job.buffered > enough
            && let Some(part) = job.next_fullest()
        {
            let writer = job.writers.get_mut(&part).expect("writers stay until all is read");
            if let Some(write) = writer.take_blocks(part) {
                job.buffered -= write.buffer.len();
                self.note_written(job, write.buffer.len());
                writes.push(write);
            }
        }
        writes
    }

    pub(super) fn note_written(&mut self, job: &mut Compaction<D::File>, bytes: usize) {
        job.written_bytes += bytes as u64;
        self.counts.compaction_written_bytes += bytes as u64;
    }

    /// Filters newly read bytes, or those left from the last iteration. Fails if a live record is unreadable.
    pub(super) fn filter_records(
        &mut self,
        job: &mut Compaction<D::File>,
        bytes: Option<AlignedBuffer>,
    ) -> Result<(), (u16, &'static str)> {
        let hidden_from = self.hidden_from(job);
        let mut reader = job.readers.pop_front().expect("something was read");
        bytes.iter().for_each(|bytes| reader.push(bytes));
        let (mut records, mut left, mut end) = (RecordBatch::new(), self.step_weight(), None);
        while end.is_none() && left > 0 {
            end = reader.next_batch(&mut records, GENTLE_BYTES);
            self.prefetch_batch(&reader, &records);
            for &(offset, bytes) in &records {
                let partition = reader.record(offset, bytes).partition();
                self.filter_record(job, &reader, (offset, bytes), hidden_from).map_err(|what| (partition, what))?;
                left = left.saturating_sub(weight(1, bytes));
            }
        }
        job.has_unfiltered = end.is_none();
        job.note_relocation(&reader, &self.partition_files);
        if !matches!(end, Some(Next::End)) {
            job.readers.push_front(reader);
            return Ok(());
        }
        self.counts.compaction_damaged_records += reader.damaged;
        if reader.damaged > 0 && matches!(job.input, CompactionInput::Partitions { .. }) {
            // Damage may hide the records after it. Only a `Layout::Listed` reader knows which ones are lost.
            let is_bad = |place: Place| place.file == reader.place_file && reader.is_bad(place.offset());
            if !reader.is_listed() || self.list_damaged_at(reader.partition, is_bad) > 0 {
                return Err((reader.partition, "a record cannot be read"));
            }
        }
        Ok(())
    }

    /// Prefetches the index entries of a batch of records.
    pub(crate) fn prefetch_batch(&self, reader: &InputReader<D::File>, records: &RecordBatch) {
        for is_near in [false, true] {
            let records = records.iter().map(|(offset, bytes)| reader.record(*offset, *bytes));
            for record in records.filter(|record| self.partitions.contains(record.partition())) {
                self.keydir.index.prefetch(record.partition(), IndexHash::of(record.hash()), is_near);
            }
        }
    }

    /// Tombstones below this clock shadow no record that recovery could replay from the log.
    pub(super) fn hidden_from(&self, job: &Compaction<D::File>) -> Clock {
        if self.pacing.keeps_tombstones {
            return Clock::ZERO;
        }
        let but: &[u16] = match &job.input {
            CompactionInput::LogFlush { segments, .. } => segments,
            CompactionInput::Partitions { .. } | CompactionInput::Received => &[],
        };
        self.wal.replayed_from(but)
    }

    fn filter_record(
        &mut self,
        job: &mut Compaction<D::File>,
        reader: &InputReader<D::File>,
        (offset, bytes): (u64, usize),
        hidden_from: Clock,
    ) -> Result<(), &'static str> {
        let record = reader.record(offset, bytes);
        if record.kind() == Kind::Mark {
            return Ok(());
        }
        let (partition, hash) = (record.partition(), IndexHash::of(record.hash()));
        if !self.partitions.contains(partition) {
            return Err("a record of another core's partition");
        }
        let place = Place::at(reader.place_file, offset);
        let Some(entry) = self.keydir.index.get(partition, hash).filter(|entry| entry.place == place) else {
            return Ok(());
        };
        if entry.clock != record.dot().clock {
            self.list_damaged(partition, hash, place);
            // A log flush continues, and keeps its segments until the record is repaired.
            return if place.is_cold() { Err("another record lies where the index says") } else { Ok(()) };
        }
        if entry.has_siblings() {
            self.keydir.learn_expiry(partition, hash, &expiries_in(&record));
        }
        // A log flush leaves the partition's older runs in place, and they may hold older records of the key.
        let older_run = match job.input {
            CompactionInput::LogFlush { .. } => self.partition_files.set(partition).min_clock(),
            CompactionInput::Partitions { .. } | CompactionInput::Received => None,
        };
        if !entry.is_only_tombstone() && !entry.is_gone() {
            let older = older_run.into_iter().chain([hidden_from]);
            let prunable_up_to = self.gc.prunable_up_to(partition, entry.clock, self.config.is_alone, older);
            return match with_pruned_context(&record, prunable_up_to) {
                Some(shorter) => self.copy(job, &RecordRef::checked_before(&shorter)),
                None => self.copy(job, &record),
            };
        }
        assert!(
            record.deletes() || record.expires_at_ms() > 0 || entry.flags.contains(Flags::SPENT),
            "only a delete, or a value that is over, is left out"
        );
        let hides_run = older_run.is_some_and(|min| min <= entry.clock);
        // In a cluster other replicas may hold older versions, so only purged entries are dropped.
        let is_purgeable = self.config.is_alone || entry.is_gone();
        if is_purgeable && entry.clock < hidden_from && !hides_run {
            job.dropped.push((partition, hash, entry.clock));
            return Ok(());
        }
        if entry.is_gone() && matches!(job.input, CompactionInput::Partitions { .. }) {
            self.partition_files.set_mut(partition).note_held(entry.clock);
        }
        if record.kind() != Kind::Value {
            return self.copy(job, &record);
        }
        // An expired value is copied as a tombstone: its bytes are no longer needed.
        self.copy(job, &RecordRef::checked_before(&as_tombstone(&record)))
    }

    pub(super) fn copy(&mut self, job: &mut Compaction<D::File>, record: &RecordRef<'_>) -> Result<(), &'static str> {
        let partition = record.partition();
        let limit = self.config.limits.partition_file_bytes_max;
        let last = job.writers.range_mut(..=(partition, u16::MAX)).next_back().filter(|((of, _), _)| *of == partition);
        let writer = match last {
            Some((_, writer)) if writer.end() < limit && writer.has_room(record.total_bytes()) => writer,
            last => {
                let part = last.map_or(0, |((_, part), _)| part + 1);
                let target = self.target(job, partition, part > 0).ok_or("a partition has as many files as it can")?;
                let mut writer = RunWriter::new(target, self.keydir.index.len_in(partition));
                if self.gc.passed_ms > 0 || self.config.is_alone {
                    // All members support purge times, so no downgrade to a version without them can follow.
                    writer.footer.tell_expiry();
                }
                job.buffered += writer.buffer.len();
                job.footer_bytes += writer.footer.memory_bytes();
                job.writers.entry((partition, part)).or_insert(writer)
            }
        };
        job.footer_bytes -= writer.footer.memory_bytes();
        writer.append(record, class_bytes(size_class(record.total_bytes())));
        job.footer_bytes += writer.footer.memory_bytes();
        job.buffered += record.total_bytes();
        Ok(())
    }

    /// Chooses where a partition's next run goes: the end of the newest file unless that is too long. A partition
    /// compaction always starts a new file.
    pub(super) fn target(
        &mut self,
        job: &Compaction<D::File>,
        partition: u16,
        is_second: bool,
    ) -> Option<RunTarget<D::File>> {
        let limit = self.config.limits.partition_file_bytes_max;
        let (cluster_id, node) = (self.config.cluster_id, self.dots.actor.node());
        let set = self.partition_files.set_mut(partition);
        let appends = !matches!(job.input, CompactionInput::Partitions { .. }) && !is_second && !set.has_bad_bytes();
        if let Some((place_file, newest)) = set.newest_file().filter(|(_, newest)| appends && newest.bytes < limit) {
            let last = set.runs().last().map(|run| run.trailer.end());
            assert_eq!(last, Some(newest.bytes), "the next run is written behind the newest one");
            let header = PartitionFileHeader { cluster_id, node: newest.node, number: newest.number, partition };
            let (file, path, end) = (Some(newest.file.clone()), newest.path.clone(), newest.bytes);
            return Some(RunTarget { header, file, path, place_file: Some(place_file), end });
        }
        if set.files().count() >= usize::from(Place::FILES_MAX - Place::LOG_FILES) - 1 {
            return None;
        }
        let number = set.next_number();
        let header = PartitionFileHeader { cluster_id, node, number, partition };
        let path = self.partition_file_path(partition, number);
        Some(RunTarget { header, file: None, path, place_file: None, end: RUN_BLOCK_BYTES as u64 })
    }

    /// Seals some runs and writes their remaining bytes.
    pub(super) fn seal_step(&mut self, job: &mut Compaction<D::File>) -> CompactionStep<D::File> {
        let mut step = CompactionStep::default();
        let (mut bytes, mut entries) = (0, 0);
        if let CompactionInput::Partitions { partitions } = job.input.clone() {
            for partition in partitions {
                if job.writers.contains_key(&(partition, 0)) {
                    continue;
                }
                // The partition has no live record. An empty run replaces the old ones, so that no record reappears if
                // a crash leaves some old files.
                let target = self.target(job, partition, false).expect("a set that goes leaves room for a file");
                let writer = RunWriter::new(target, 0);
                job.buffered += writer.buffer.len();
                job.footer_bytes += writer.footer.memory_bytes();
                job.writers.insert((partition, 0), writer);
            }
        }
        while let Some((&part, _)) = job.writers.range(job.sealed_before..).next() {
            let bytes_max = self.pacing.portion(self.config.limits.compaction_seal_bytes, GENTLE_BYTES);
            if bytes > bytes_max || entries > SEALED_PER_WEIGHT * self.step_weight() {
                break;
            }
            let (sequence, replaces_below, source) = self.run_identity(job, part);
            let writer = job.writers.get_mut(&part).expect("it was just listed");
            job.buffered -= writer.buffer.len();
            entries += writer.footer.entries() as usize;
            job.footer_bytes -= writer.footer.memory_bytes();
            writer.seal(sequence, replaces_below, source);
            job.footer_bytes += writer.footer.memory_bytes();
            job.sealed_before = (part.0, part.1 + 1);
            let write = writer.take_blocks(part).expect("a footer, or a trailer, ends with a whole block");
            assert!(writer.buffer.is_empty(), "a sealed run ends with a whole block");
            bytes += write.buffer.len();
            self.counts.runs_sealed += 1;
            self.note_written(job, write.buffer.len());
            step.writes.push(write);
        }
        step
    }

    fn run_identity(&self, job: &Compaction<D::File>, (partition, number): RunId) -> (u64, u64, Option<Replayed>) {
        let first = self.partition_files.set(partition).next_sequence();
        let sequence = first + u64::from(number);
        match &job.input {
            CompactionInput::LogFlush { instance, through, .. } => {
                let (layout, core) = (self.config.layout, self.config.core);
                (sequence, 0, Some(Replayed { layout, core, instance: *instance, through: *through }))
            }
            CompactionInput::Received => (sequence, 0, None),
            CompactionInput::Partitions { .. } => {
                let is_last = !job.writers.contains_key(&(partition, number + 1));
                (sequence, if is_last { first } else { 0 }, None)
            }
        }
    }
}

//! Installs a compaction's output: adds its runs to their partitions, repoints the index, and releases the input.
//!
//! Invariant: an entry is repointed only if it still refers to the record that was copied.

use annulus_object::{Clock, Dot};

use super::output::Sealed;
use super::step::{CompactionStep, CompactionStepDone};
use super::{Compaction, CompactionInput};
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::{self, Kind, RecordFields};
use crate::index::{Entry, Flags, Place};
use crate::log::instance::SMALL;
use crate::log::segments::SegmentState;
use crate::partition_files::{PartitionFiles, Run};
use crate::work::WorkKind;
use crate::write::oldest_clock;

/// Index entries that can be repointed in one [`super::weight`].
const MOVED_PER_WEIGHT: usize = 4;

impl<F: Clone> Compaction<F> {
    /// Syncs all written files, and `directories` if any file is new.
    pub(super) fn sync_step(&self, directories: Vec<String>) -> CompactionStep<F> {
        assert_eq!(self.buffered, 0, "all that was held is written before it is synced");
        assert!(self.readers.is_empty(), "all input was read before the runs are synced");
        let names_changed = self.writers.values().any(|writer| writer.is_new);
        let names_in = if names_changed { directories } else { Vec::new() };
        let syncs = self.writers.values().map(|writer| writer.file.clone().expect("a written file is open")).collect();
        CompactionStep { syncs, names_in, ..CompactionStep::default() }
    }

    /// Writes each partition's next deferred trailer. A run is valid only if the earlier ones are, and the last run of
    /// a partition compaction invalidates the old files.
    pub(super) fn trailer_step(&mut self) -> CompactionStep<F> {
        let (mut step, mut last) = (CompactionStep::default(), None);
        for (part, writer) in self.writers.iter_mut().filter(|(_, writer)| !writer.has_trailer) {
            if last.replace(part.0) == Some(part.0) {
                continue;
            }
            step.syncs.push(writer.file.clone().expect("a written file is open"));
            step.writes.push(writer.take_trailer(*part));
        }
        step
    }

    /// Adds the runs, which are durable, to their partitions' chains.
    pub(super) fn adopt_runs(&mut self, files: &mut PartitionFiles<F>) {
        for (partition, relocations) in std::mem::take(&mut self.relocations) {
            files.set_mut(partition).relocations = relocations;
        }
        for ((partition, _), mut writer) in std::mem::take(&mut self.writers) {
            assert!(writer.has_trailer, "a run counts when a crash would leave all of it");
            let place_file = writer.place_file.or_else(|| {
                // A file of this compaction may hold the run before this one.
                let file = writer.file.clone().expect("a written file is open");
                let header = writer.header;
                files.add_file(partition, file, writer.path.clone(), (header.number, header.node))
            });
            let place_file = place_file.expect("the number of files was looked at before one was begun");
            let trailer = writer.trailer.take().expect("it is sealed");
            let set = files.set_mut(partition);
            assert_eq!(trailer.run_start, set.file(place_file).bytes, "a run begins where the one before it ends");
            set.push_run(Run { file: place_file, trailer, classes: writer.classes });
            let footer = writer.footer;
            assert_eq!(footer.entries(), trailer.entries, "the index moves over to every record of the run");
            self.sealed.push_back(Sealed { partition, place_file, footer, moved: 0 });
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Repoints a bounded number of index entries to the new runs.
    pub(super) fn move_step(&mut self, job: &mut Compaction<D::File>) -> CompactionStep<D::File> {
        let mut left = self.config.limits.compaction_move_entries.min(MOVED_PER_WEIGHT * self.step_weight());
        while left > 0
            && let Some(mut sealed) = job.sealed.pop_front()
        {
            let entries = sealed.footer.iter_behind(sealed.moved).take(left);
            let count = match job.input {
                CompactionInput::Received => self.enter_received(&sealed, entries),
                _ => entries.map(|moved| self.move_entry(job, &sealed, moved)).count(),
            };
            left -= count;
            sealed.moved += count;
            if sealed.moved < sealed.footer.entries() as usize {
                job.sealed.push_front(sealed);
            } else {
                job.footer_bytes -= sealed.footer.memory_bytes();
            }
        }
        CompactionStep::default()
    }

    fn move_entry(&mut self, job: &Compaction<D::File>, sealed: &Sealed, moved: Entry) {
        let partition = sealed.partition;
        let Some(entry) = self.keydir.index.get(partition, moved.hash) else { return };
        if entry.clock != moved.clock
            || !job.reads(partition, entry.place.file)
            || entry.place.file == sealed.place_file
        {
            return;
        }
        let is_in_damaged_segment = !entry.place.is_cold() && self.wal.segments.get(entry.place.file).damaged;
        let is_placeholder =
            entry.is_gone() && is_in_damaged_segment && self.damaged_entry(partition, moved.hash).is_some();
        let place = Place { file: sealed.place_file, block: moved.place.block };
        let entry = self.update_entry(partition, &entry, |entry| {
            (entry.place, entry.size_class) = (place, moved.size_class);
            if moved.is_tombstone() && !entry.is_gone() {
                // The value was left out.
                entry.flags = entry.flags.without(Flags::SPENT);
            }
        });
        if is_placeholder {
            self.damage.remove(partition, moved.hash);
            self.list_damaged(partition, moved.hash, place);
            self.mark_file_damaged(partition, place);
        }
        if entry.flags.contains(Flags::EXTRA) && !entry.has_siblings() {
            self.keydir.adopt_context(partition, &entry, || sealed.footer.describe(&moved));
        }
        self.counts.records_moved += 1;
        self.counts.siblings_moved += u64::from(entry.has_siblings());
    }

    /// Releases the input. Returns `None` while a FLUSHALL marker in it must first be rewritten.
    pub(super) fn release_step(&mut self, job: &mut Compaction<D::File>) -> Option<CompactionStep<D::File>> {
        self.drop_tombstones(job);
        match &job.input {
            CompactionInput::LogFlush { instance, segments, through } => {
                let (instance, segments, through) = (usize::from(*instance), segments.clone(), *through);
                if !self.release_flush_marker(job, &segments) {
                    return None;
                }
                if segments.iter().any(|file| self.wal.segments.get(*file).live > 0) {
                    self.pacing.suspended_flush = Some(job.input.clone());
                    return Some(self.keep_flushed_segments(&segments));
                }
                let log = &self.wal.instances[instance];
                assert!(log.sealed.iter().take(segments.len()).eq(&segments), "a flush takes the oldest segments");
                assert!(through > log.flushed_through, "every flush ends after the previous one");
                segments.iter().for_each(|file| self.wal.segments.get_mut(*file).held = false);
                self.counts.drains += 1;
                self.counts.segments_drained += segments.len() as u64;
                self.wal.advance_tail(instance);
                // A flushed run is not valid while the log still has any of its source segments.
                let are_passed = segments.iter().all(|file| self.wal.segments.get(*file).state == SegmentState::Passed);
                assert!(are_passed, "the tail passes all segments of a flush at once");
                let log = &mut self.wal.instances[instance];
                log.flushed_through = through;
                if log.is_quiet() && !self.failures.read_only {
                    // Persist the tail now: the next write may be far off, and the segments are needed sooner.
                    log.append_empty(self.now_us);
                }
                Some(CompactionStep::default())
            }
            CompactionInput::Received => {
                self.end_received(&Ok(()));
                Some(CompactionStep::default())
            }
            CompactionInput::Partitions { partitions } => {
                self.counts.compactions += partitions.len() as u64;
                let mut step = CompactionStep { names_in: self.partition_directories(), ..CompactionStep::default() };
                for partition in partitions {
                    self.gc.on_contexts_pruned(*partition);
                    let set = self.partition_files.set_mut(*partition);
                    let first = set.runs().last().expect("it was just written").trailer.replaces_below;
                    assert!(first > 0, "the newest run of a set replaces all others");
                    step.removes.extend(set.remove_below(first).into_iter().map(|file| file.path));
                    // Every live record was read, so the damage disappears with the old files.
                    let had_bad_bytes = set.has_bad_bytes();
                    (set.damaged, set.is_repaired, set.needs_rewrite) = (false, false, false);
                    if had_bad_bytes {
                        tracing::info!(
                            core = self.config.core,
                            partition,
                            "the damaged files of a partition are replaced"
                        );
                    }
                    debug_assert!(self.finds_all_files(*partition), "the index names files that stay");
                }
                Some(step)
            }
        }
    }

    /// Whether every entry of a partition points into an existing file. Scans all entries.
    fn finds_all_files(&self, partition: u16) -> bool {
        let mut all = true;
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
            all &= self.file_use(partition, entry.place.file).is_some();
        });
        all
    }

    /// Keeps all segments of a log flush until an unreadable live record is repaired.
    fn keep_flushed_segments(&mut self, segments: &[u16]) -> CompactionStep<D::File> {
        self.counts.compactions_failed += 1;
        self.pacing.stopped = true;
        for file in segments {
            let segment = self.wal.segments.get(*file);
            let (path, live) = (&segment.path, segment.live);
            tracing::error!(core = self.config.core, segment = %path, live,
                "damage in the log: records of it cannot be read; it is kept, and nothing is compacted until they are repaired");
        }
        for partition in self.partitions.all() {
            self.list_damaged_at(partition, |place| segments.contains(&place.file));
        }
        CompactionStep::default()
    }

    /// Removes the dropped tombstones from the index.
    fn drop_tombstones(&mut self, job: &mut Compaction<D::File>) {
        for (partition, hash, clock) in std::mem::take(&mut job.dropped) {
            let entry = self.keydir.index.get(partition, hash);
            let Some(entry) = entry.filter(|entry| entry.clock == clock && job.reads(partition, entry.place.file))
            else {
                continue;
            };
            assert!(entry.is_only_tombstone() || entry.is_gone(), "no value is purged");
            self.remove_entry(partition, hash);
            self.counts.tombstones_reaped += 1;
        }
    }

    /// Returns true unless a FLUSHALL marker pins the segments. A marker that shadows no record is dropped with them;
    /// any other is first appended to the log again.
    fn release_flush_marker(&mut self, job: &mut Compaction<D::File>, segments: &[u16]) -> bool {
        let Some((clock, file)) = self.flush_all.marker.filter(|(_, file)| segments.contains(file)) else {
            return true;
        };
        if !self.hides_anything(clock, segments) {
            self.wal.segments.remove_flush_marker(file);
            self.flush_all.marker = None;
            return true;
        }
        if !job.flush_marker_rewritten {
            job.flush_marker_rewritten = self.append_flush_marker(clock);
        }
        false
    }

    /// Appends the FLUSHALL marker to the log again. Returns whether there was room.
    pub(crate) fn append_flush_marker(&mut self, clock: Clock) -> bool {
        let key = Key { bytes: &[], partition: self.config.partitions.start, hash: 0 };
        let fields = RecordFields::bare(&key, Kind::Mark, Dot::new(clock, self.dots.actor), self.dots.context_floor);
        let bytes = record::encoded_bytes(&fields);
        let log = &mut self.wal.instances[usize::from(SMALL)];
        if self.failures.read_only || self.failures.awaits_incarnation || !log.has_room(bytes, &self.config.limits) {
            return false;
        }
        let (_, place) = log.append(bytes, oldest_clock(&fields), self.now_us, &self.config.limits);
        record::encode(&fields, place);
        true
    }

    /// Removes the output of an aborted compaction.
    pub(super) fn clean_up(&mut self, job: Compaction<D::File>) {
        let mut step = CompactionStep { names_in: self.partition_directories(), ..CompactionStep::default() };
        for ((partition, _), writer) in job.writers {
            let written_to = writer.end();
            match (writer.place_file, writer.file) {
                (Some(place_file), Some(file)) => {
                    let bytes = self.partition_files.set(partition).file(place_file).bytes;
                    assert!(bytes <= written_to, "only what this compaction has appended is cut off");
                    step.truncates.push((file.clone(), bytes));
                    step.syncs.push(file);
                }
                (None, _) => step.removes.push(writer.path),
                (Some(_), None) => unreachable!("a file of the set is open"),
            }
        }
        match &job.input {
            CompactionInput::LogFlush { segments, .. } => {
                segments.iter().for_each(|file| self.wal.segments.get_mut(*file).held = job.is_resumed);
            }
            CompactionInput::Partitions { partitions } => {
                for partition in partitions {
                    let set = self.partition_files.set_mut(*partition);
                    set.flush_all_clock = Clock::ZERO;
                    set.tombstones_dropped_below = Clock::ZERO;
                    set.must_compact |= set.had_to_compact;
                }
            }
            CompactionInput::Received => {}
        }
        self.pacing.is_cleaning_up = true;
        self.queue_work(WorkKind::Compact(step));
    }

    pub(super) fn on_cleaned_up(&mut self, done: CompactionStepDone<D::File>) {
        self.pacing.is_cleaning_up = false;
        if let Err(error) = done.result {
            tracing::error!(core = self.config.core, %error,
                "the files of a failed compaction cannot be removed: nothing is compacted until the next start");
            (self.pacing.stopped, self.pacing.suspended_flush) = (true, None);
        }
    }
}

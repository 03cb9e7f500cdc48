//! Chooses and begins compactions, including when disk space is short.
//!
//! A compaction frees no space until all its output is on disk. Flushing fully live segments writes partition files of
//! the same size, and would only use up space that later compactions need. Where deletes have left garbage, the input
//! that fits is compacted first and makes room for the next.
//!
//! Invariants: a compaction begins only when the segments released by the last one are durably behind the log's tail,
//! and only if its estimated output fits the free space.

use std::collections::{BTreeMap, VecDeque};

use annulus_base::random::mix;
use annulus_object::Clock;

use super::input::{InputReader, Layout};
use super::search::IndexSearch;
use super::{Compaction, CompactionInput, CompactionStage};
use crate::admission::FULL_SHARE;
use crate::compaction::policy::{self as policy, FileSetState, LogState, SpaceUsage};
use crate::config::Config;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;
use crate::format::sealed_run::RUN_BLOCK_BYTES;
use crate::log::instance::{LARGE, SMALL};
use crate::partition_files::FileSet;

/// The log's budget grows by one byte per this many live bytes.
const LIVE_BYTES_PER_LOG_BYTE: u64 = 20;

/// A partition is compacted when one in this many of the keys in its files is purged or has a prunable context.
const PURGED_PARTS: u64 = 4;

impl<D: Disk> Engine<D> {
    /// The budget of an instance. It holds at least four segments: those of large records are long.
    pub(crate) fn log_budget(&self, instance: u8) -> u64 {
        let Config { hot_log_bytes, hot_log_bytes_max, .. } = self.config;
        let follows = (self.pacing.live_bytes / LIVE_BYTES_PER_LOG_BYTE).min(hot_log_bytes_max);
        hot_log_bytes.max(follows).max(4 * self.config.segment_bytes(instance))
    }

    /// Resumes (`true`) or pauses (`false`) log flushes and compactions. The log grows while they are paused.
    pub fn let_compaction_run(&mut self, goes_on: bool) {
        self.pacing.paused = !goes_on;
    }

    /// Whether an instance's segments, spares included, exceed its budget by little or nothing.
    pub(crate) fn is_log_within_budget(&self, instance: usize) -> bool {
        let number = u8::try_from(instance).expect("there are two instances");
        let most = self.log_budget(number) / 1000 * self.config.limits.log_kept_per_mille;
        self.wal.allocated_bytes(number) <= most && !self.disk_state.is_space_short()
    }

    pub(super) fn space(&self) -> SpaceUsage {
        let files = (self.partition_files.bytes(), self.wal.segments.bytes());
        SpaceUsage::new(files, self.live_bytes(), self.disk_state.is_space_short())
    }

    pub(super) fn maybe_begin_compaction(&mut self, space: SpaceUsage) {
        let pacing = &self.pacing;
        let waits = pacing.stopped || pacing.paused || pacing.is_cleaning_up || self.now_us < pacing.not_before_us;
        let settled = self.wal.instances.iter().all(|log| log.flushes_are_durable());
        if self.pacing.stopped || self.failures.read_only {
            self.refuse_waiting();
        }
        if waits || !settled || self.failures.read_only || self.closing {
            return;
        }
        if let Some(instance) = [SMALL, LARGE].into_iter().find(|instance| self.must_recycle(*instance)) {
            return self.begin_log_flush(instance, 1);
        }
        if self.now_us < self.pacing.futile_until_us {
            return;
        }
        // Ingest alternates with other compactions, so that neither starves.
        let may_take = self.received.waits();
        if may_take && !self.pacing.took_received {
            return self.begin(CompactionInput::Received, VecDeque::new());
        }
        self.begin_due(space);
        if may_take && self.compaction.is_none() {
            self.begin(CompactionInput::Received, VecDeque::new());
        }
    }

    /// Begins to ingest the queued batches, unless another compaction is running or is due first.
    pub(super) fn begin_received(&mut self) {
        if self.received.waits() && self.compaction.is_none() {
            self.maybe_begin_compaction(self.space());
            self.continue_compaction();
        }
    }

    fn begin_due(&mut self, space: SpaceUsage) {
        // A log flush needs space before it frees any. So on a full disk, partition files are compacted first.
        let is_out = self.disk_state.is_space_out();
        let is_wasteful = is_out || policy::is_wasteful(space, self.config.limits.space_per_mille);
        // The fuller log delays the writers of both, so it goes first, unless other work waits for the small one.
        let [small, large] = [SMALL, LARGE].map(|instance| self.log_state(instance));
        let instances = if large.is_fuller_than(small) && !small.hurry { [LARGE, SMALL] } else { [SMALL, LARGE] };
        let due = instances.into_iter().find_map(|instance| self.log_flush_due(instance));
        // A log flush turns older records in partition files into garbage. If both are due, they alternate by bytes.
        let flushes_first = !is_wasteful || (self.pacing.owed_bytes == 0 && !is_out);
        if let Some((instance, count)) = due.filter(|_| flushes_first) {
            return self.begin_log_flush(instance, count);
        }
        if !is_wasteful && self.flush_all.marker.is_none() && !self.pacing.compacts_purged {
            return;
        }
        let limits = &self.config.limits;
        let partitions = policy::choose_partitions(
            self.set_states(),
            is_wasteful.then_some(limits.garbage_per_mille_min),
            limits.compaction_sets_bytes.min(self.space_at_hand()),
        );
        if !partitions.is_empty() {
            return self.begin_partition_compaction(partitions);
        }
        (self.pacing.owed_bytes, self.pacing.compacts_purged) = (0, false);
        if let Some((instance, count)) = due {
            self.begin_log_flush(instance, count);
        }
    }

    /// Whether a full disk has a partition with so much garbage that its compaction is about to begin.
    pub(crate) fn can_free_space(&self) -> bool {
        let garbage_min = Some(self.config.limits.garbage_per_mille_min);
        self.disk_state.is_space_out()
            && self.now_us >= self.pacing.futile_until_us
            && !policy::choose_partitions(self.set_states(), garbage_min, 0).is_empty()
    }

    /// The instance and segment count of a log flush that is due and could release its segments.
    fn log_flush_due(&mut self, instance: u8) -> Option<(u8, usize)> {
        if self.now_us < self.pacing.futile_flush_until_us {
            return None;
        }
        let log = self.log_state(instance);
        let most = policy::segments_to_flush(log)?;
        let is_pressed = log.hurry || log.sealed_bytes >= log.budget_bytes;
        let most = if is_pressed { most } else { self.segments_settled(instance, most) };
        self.segments_that_fit(instance, most).map(|count| (instance, count))
    }

    /// Writes an empty frame if the frame that would have persisted the log tail was lost and no other follows.
    pub(super) fn carry_tails(&mut self) {
        if self.failures.read_only || self.failures.awaits_incarnation || self.closing {
            return;
        }
        for instance in 0..self.wal.instances.len() {
            let log = &mut self.wal.instances[instance];
            if !log.is_quiet() || log.tail_is_durable() {
                continue;
            }
            if log.room(&self.wal.segments) >= BLOCK_BYTES as u64 {
                log.append_empty(self.now_us);
            } else {
                // Allocate one segment, even beyond the disk watermarks, in exchange for those that this frees.
                self.want_tail_segment(instance);
            }
        }
    }

    fn set_states(&self) -> impl Iterator<Item = FileSetState> {
        let marker = self.flush_all.marker.map(|(clock, _)| clock);
        let (replayed_from, compacts_purged) = (self.wal.replayed_from(&[]), self.pacing.compacts_purged);
        let droppable_below = self.droppable_below();
        let space = self.space_at_hand();
        let sets = self.partition_files.iter().filter(|(_, set)| set.may_compact());
        let sets = sets.filter(move |(_, set)| self.set_fits(set, space));
        let has_enough_purged = move |partition, set: &FileSet<D::File>| {
            self.pacing.sweeps && set.purged() > 0
                || (set.purged() + self.gc.prunable_in_files(partition, replayed_from)) * PURGED_PARTS
                    >= set.live().max(1)
        };
        sets.map(move |(partition, set)| FileSetState {
            partition,
            file_bytes: set.bytes(),
            garbage_bytes: set.garbage_bytes(replayed_from),
            has_many_purged: compacts_purged
                && (set.must_compact
                    || set.needs_rewrite
                    || self.tombstones_to_drop(partition, set, droppable_below).is_some()
                    || has_enough_purged(partition, set) && !set.is_held(replayed_from)),
            // A record with siblings newer than the marker survives with its older siblings, so compact only once per
            // marker.
            is_hidden_by_flush_all: marker
                .is_some_and(|marker| set.flush_all_clock < marker && set.min_clock().is_some_and(|min| min <= marker)),
        })
    }

    fn log_state(&self, instance: u8) -> LogState {
        let (log, segments) = (&self.wal.instances[usize::from(instance)], &self.wal.segments);
        let sealed_bytes = self.flushable_segments(instance).map(|file| segments.get(file).bytes).sum();
        let core = self.config.actor.node() << 16 | u64::from(self.config.core);
        LogState {
            sealed_bytes,
            written_bytes: sealed_bytes + log.active_file().map_or(0, |file| segments.get(file).written),
            jitter: mix(mix(core) ^ log.log_tail),
            segment_bytes: self.config.segment_bytes(instance),
            budget_bytes: self.log_budget(instance),
            hurry: self.disk_state.is_space_short()
                || (instance == SMALL && !self.transfers.waiting.is_empty())
                || self.is_flush_forced(instance),
        }
    }

    /// Whether a log flush or compaction is running. Its counters do not advance while it waits for the disk.
    pub fn is_compacting(&self) -> bool {
        self.compaction.is_some()
    }

    /// Whether the small-record instance is being flushed.
    pub(crate) fn is_flushing_log(&self) -> bool {
        self.compaction
            .as_ref()
            .is_some_and(|job| matches!(job.input, CompactionInput::LogFlush { instance: SMALL, .. }))
    }

    /// Whether a log flush for a waiting transfer is worth its cost per partition: small records fill a quarter of the
    /// log's budget.
    pub(crate) fn is_log_flush_worthwhile(&self) -> bool {
        let LogState { sealed_bytes, budget_bytes, .. } = self.log_state(SMALL);
        self.may_flush_log() && sealed_bytes >= budget_bytes / 4
    }

    /// Whether log flushes can make progress.
    pub(crate) fn may_flush_log(&self) -> bool {
        !self.pacing.stopped && !self.pacing.paused && !self.failures.read_only && !self.closing
    }

    /// An instance's oldest segments, up to the first with a record that awaits repair, which a flush could not
    /// release.
    pub(crate) fn flushable_segments(&self, instance: u8) -> impl Iterator<Item = u16> {
        let sealed = self.wal.instances[usize::from(instance)].sealed.iter().copied();
        sealed.take_while(|file| {
            let segment = self.wal.segments.get(*file);
            !segment.damaged || segment.live == 0 || !self.waits_for_repair(*file)
        })
    }

    /// Begins to flush at most `count` of an instance's oldest segments.
    pub(crate) fn begin_log_flush(&mut self, instance: u8, count: usize) {
        let segments: Vec<u16> = self.flushable_segments(instance).take(count).collect();
        segments.iter().for_each(|file| self.wal.segments.get_mut(*file).held = true);
        let newest = segments.last().map(|file| self.wal.segments.get(*file).sequence);
        let through = newest.expect("a flush is due when a segment is sealed");
        let sequences = segments.iter().map(|file| self.wal.segments.get(*file).sequence);
        assert!(sequences.is_sorted_by(|a, b| a < b), "a flush takes segments in sequence order");
        self.begin(CompactionInput::LogFlush { instance, segments, through }, VecDeque::new());
    }

    /// Begins to compact all files of the given partitions.
    pub(crate) fn begin_partition_compaction(&mut self, partitions: Vec<u16>) {
        let mut readers = VecDeque::new();
        let droppable_below = self.droppable_below();
        for partition in &partitions {
            let set = self.partition_files.set_mut(*partition);
            set.tombstones_dropped_below = droppable_below;
            set.flush_all_clock = self.flush_all.marker.map_or(Clock::ZERO, |(marker, _)| marker);
            set.had_to_compact = std::mem::take(&mut set.must_compact);
            // A partition without live records is not read.
            let mut files: Vec<_> = set.files().filter(|_| set.live() > 0).collect();
            // The records keep their order, so that a transfer can continue in the new file.
            files.sort_unstable_by_key(|(_, file)| file.number);
            for (place_file, file) in files {
                let runs = set.runs().iter().filter(|run| run.file == place_file && run.trailer.entries > 0);
                let ranges: VecDeque<_> = runs.map(|run| (run.trailer.run_start, run.trailer.footer_start())).collect();
                if let (Some((from, _)), Some((_, end))) = (ranges.front().copied(), ranges.back().copied()) {
                    let (file, place) = (file.file.clone(), (place_file, *partition));
                    readers.push_back(match set.has_bad_bytes() {
                        true => {
                            InputReader::of_listed(file, place, self.keydir.records_in(*partition, place_file), end)
                        }
                        false => InputReader::new(file, place, Layout::Records { ranges }, (from, end)),
                    });
                }
            }
        }
        self.begin(CompactionInput::Partitions { partitions }, readers);
    }

    /// Resumes a suspended log flush once none of its records awaits repair. The flush reads the remaining records, and
    /// again lists those that are unreadable.
    pub(crate) fn resume_suspended_flush(&mut self) {
        let Some(CompactionInput::LogFlush { segments, .. }) = &self.pacing.suspended_flush else { return };
        let left: Vec<u16> = segments.iter().copied().filter(|file| self.wal.segments.get(*file).live > 0).collect();
        // The list of damaged records may have had no room for all.
        let waits = left.iter().any(|file| !self.damage.has_room() || self.waits_for_repair(*file));
        let is_busy =
            self.compaction.is_some() || self.pacing.is_cleaning_up || self.now_us < self.pacing.not_before_us;
        let may_begin = !waits && !is_busy && !self.failures.read_only && !self.closing;
        let Some(input) = self.pacing.suspended_flush.take_if(|_| may_begin) else { return };
        tracing::info!(core = self.config.core, "no record in the log waits for its repair: compactions go on");
        left.into_iter().for_each(|file| self.wal.segments.get_mut(file).damaged = true);
        self.pacing.stopped = false;
        self.begin(input, VecDeque::new());
        self.compaction.iter_mut().for_each(|job| job.is_resumed = true);
    }

    fn begin(&mut self, input: CompactionInput, readers: VecDeque<InputReader<D::File>>) {
        assert!(self.compaction.is_none() && !self.pacing.is_cleaning_up, "one compaction runs at a time");
        // Otherwise a crash could leave more than the newest runs half-done.
        assert!(
            self.wal.instances.iter().all(|log| log.flushes_are_durable()),
            "the last flush is durably behind the tail"
        );
        tracing::debug!(core = self.config.core, %input, "a compaction begins");
        self.pacing.took_received = input == CompactionInput::Received;
        if input == CompactionInput::Received {
            // With a small share, fewer batches are taken at once, so that their sender does not time out.
            let portion = self.config.limits.received_bytes_max as u64 * self.admission.share() / FULL_SHARE;
            self.received.begin(usize::try_from(portion).unwrap_or(usize::MAX));
        }
        let (stage, search) = match &input {
            CompactionInput::LogFlush { segments, .. } => (CompactionStage::Searching, self.begin_search(segments)),
            CompactionInput::Partitions { .. } | CompactionInput::Received => {
                (CompactionStage::Reading, IndexSearch::default())
            }
        };
        self.compaction = Some(Box::new(Compaction {
            expected_bytes: self.expected_bytes(&input),
            input,
            stage,
            search,
            readers,
            writers: BTreeMap::new(),
            sealed: VecDeque::new(),
            dropped: Vec::new(),
            relocations: BTreeMap::new(),
            buffered: 0,
            footer_bytes: 0,
            fullest: Vec::new(),
            sealed_before: (0, 0),
            flush_marker_rewritten: false,
            has_unfiltered: false,
            is_resumed: false,
            busy: false,
            refused: None,
            read_bytes: 0,
            spared_bytes: 0,
            written_bytes: 0,
            began_us: self.now_us,
        }));
    }

    /// An estimate of the bytes that a compaction of `input` reads and writes. That of an ingest is not known.
    fn expected_bytes(&self, input: &CompactionInput) -> u64 {
        match input {
            CompactionInput::LogFlush { segments, .. } => {
                let segments = segments.iter().map(|file| self.wal.segments.get(*file));
                let records: u64 = segments.clone().map(|segment| u64::from(segment.live)).sum();
                let live = segments.clone().map(|segment| segment.live_bytes()).sum();
                let runs = records.min(self.partitions.len() as u64);
                segments.map(|segment| segment.written).sum::<u64>() + estimate(live, runs)
            }
            CompactionInput::Partitions { partitions } => {
                let sets = partitions.iter().map(|partition| self.partition_files.set(*partition));
                sets.map(|set| set.bytes() + estimate(set.live_bytes(), 1)).sum()
            }
            CompactionInput::Received => 0,
        }
    }

    /// Updates the pacing after a compaction, and logs its result.
    pub(super) fn finish_compaction(&mut self, job: &Compaction<D::File>) {
        assert!(job.readers.is_empty() && job.writers.is_empty(), "all input was read and all runs were adopted");
        assert!(job.sealed.is_empty() && job.dropped.is_empty(), "the index has moved over to all that was written");
        assert_eq!(self.counted_entries(), self.keydir.index.len() as u64, "every entry is counted in one file");
        if matches!(job.input, CompactionInput::LogFlush { .. }) {
            self.resume_transfers(true);
        }
        let took_ms = self.now_us.saturating_sub(job.began_us) / 1000;
        let read = job.read_bytes;
        self.pacing.owed_bytes = match job.input {
            // What earlier flushes have left unused lapses. After a bulk load it would hold back the next flush for long.
            CompactionInput::LogFlush { .. } => read * policy::COMPACTED_PER_FLUSHED,
            CompactionInput::Partitions { .. } => self.pacing.owed_bytes.saturating_sub(read.max(1)),
            CompactionInput::Received => self.pacing.owed_bytes,
        };
        if self.disk_state.is_space_out()
            && job.written_bytes > (read + job.spared_bytes) / 8 * 7
            && job.input != CompactionInput::Received
        {
            // This compaction freed almost no space, and the next would not either. But a log flush leaves garbage in
            // the partition files, whose compaction goes on.
            let until_us = self.now_us + self.config.limits.compaction_retry_us;
            match job.input {
                CompactionInput::LogFlush { .. } => self.pacing.futile_flush_until_us = until_us,
                _ => self.pacing.futile_until_us = until_us,
            }
        }
        tracing::debug!(core = self.config.core, input = %job.input, read_bytes = job.read_bytes,
            written_bytes = job.written_bytes, took_ms, "a compaction has ended");
    }
}

/// Bytes of a run beside its records: the header of its file, and a footer and a trailer that fill their blocks.
const RUN_OVERHEAD_BYTES: u64 = 3 * RUN_BLOCK_BYTES as u64;
/// Space for this many new segments, or a quarter of the free space, is left to the log.
const SEGMENTS_LEFT_TO_LOG: u64 = 4;

impl<D: Disk> Engine<D> {
    /// The space reserved for compaction: per core, the live bytes in its largest partition's files plus one run's
    /// overhead for each partition.
    pub(crate) fn compaction_reserve(&self) -> u64 {
        let largest = self.partition_files.iter().map(|(_, set)| set.live_bytes()).max();
        estimate(largest.unwrap_or(0), self.partitions.len() as u64) * u64::from(self.config.cores)
    }

    /// How much a compaction may write where the space is short.
    pub(super) fn space_at_hand(&self) -> u64 {
        if !self.disk_state.is_space_short() {
            return u64::MAX;
        }
        let available = self.disk.space().map_or(self.disk_state.available_bytes, |space| space.available_bytes);
        available - (SEGMENTS_LEFT_TO_LOG * self.config.segment_bytes(SMALL)).min(available / 4)
    }

    /// How many of the oldest segments, at most `most`, can be flushed and released.
    pub(super) fn segments_that_fit(&mut self, instance: u8, most: usize) -> Option<usize> {
        let number = usize::from(instance);
        if self.wal.instances[number].room(&self.wal.segments) < BLOCK_BYTES as u64 {
            // There is no room for the frame that advances the tail. On a full disk, wait for compactions to free
            // space, except for the small-record instance, which must always accept deletes.
            match (instance, self.disk_state.is_full) {
                (SMALL, true) => self.want_tail_segment(number),
                (_, true) => {}
                (_, false) => self.want_segment(number),
            }
            return None;
        }
        if !self.disk_state.is_space_short() {
            return Some(most);
        }
        let log = &self.wal.instances[number];
        // Deletes need log space, even if the flush frees none overall.
        let has_reserve = log.room(&self.wal.segments) > self.config.segment_bytes(instance) / 4;
        let is_wanted = instance == SMALL && !has_reserve;
        let space = self.space_at_hand();
        let partitions = self.partitions.len() as u64;
        let (mut freed, mut live, mut entries) = (0, 0, 0);
        let mut fitting = None;
        for (count, file) in (1..=most).zip(&log.sealed) {
            let segment = self.wal.segments.get(*file);
            freed += segment.bytes;
            live += segment.live_bytes();
            entries += u64::from(segment.live);
            let written = estimate(live, entries.min(partitions));
            if written <= space && (written < freed || (is_wanted && fitting.is_none())) {
                fitting = Some(count);
            }
        }
        fitting
    }

    /// Whether there is space for the live records of a partition's files.
    pub(super) fn set_fits(&self, set: &FileSet<D::File>, space: u64) -> bool {
        estimate(set.live_bytes(), 1) <= space
    }
}

/// The most bytes that a compaction writes for live records of about this length, as this many runs.
pub(crate) fn estimate(live_bytes: u64, runs: u64) -> u64 {
    live_bytes + live_bytes / 8 + RUN_OVERHEAD_BYTES * runs
}

//! Compaction, like Bitcask's merge: copies live records into sealed runs, then frees the segments or files that held
//! them.
//!
//! One routine serves three inputs. A *log flush* takes the oldest segments of the write-ahead log and appends one run
//! to each partition that has records in them. A *partition compaction* takes all files of a partition (its file set)
//! and writes one run that replaces them. *Ingest* takes records received from other nodes and appends one run per
//! partition.
//!
//! ```text
//! (log flush: Searching) → Reading → Sealing → Syncing → (other inputs: Trailers) → Moving → Releasing → Removing
//!             index                  footers                                        index    segments    files
//! ```
//!
//! Each stage is a series of steps. A step is background I/O (`step`); [`Engine::on_work_done`] then processes a
//! bounded part of its result per event-loop iteration. One compaction runs at a time, and the next begins only when
//! crash recovery would no longer replay the segments that the last one flushed. So a crash can leave only a
//! partition's newest runs incomplete, and those runs record which segments they came from.
//!
//! Invariants: a record is moved verbatim, with its checksum verified; the index points to a run only when all of it is
//! on stable storage; the input is freed only when no index entry points into it.

mod copy;
mod dropped_partitions;
mod forced_flush;
mod ingest;
mod input;
mod install;
mod output;
mod pacing;
mod placeholders;
pub(crate) mod policy;
pub(crate) mod schedule;
mod search;
mod step;
mod tombstones;

use std::collections::{BTreeMap, VecDeque};

use annulus_object::Clock;

use crate::admission::{FULL_SHARE, Task};
use crate::disk::{Disk, DiskError};
use crate::engine::Engine;
use crate::format::sealed_run::FooterBuilder;
use crate::index::IndexHash;
use crate::partition_files::Relocations;
use crate::work::{WorkError, WorkKind};

pub(crate) use self::ingest::Received;
pub use self::ingest::TakeError;
pub(crate) use self::input::{InputReader, Layout, Next, RecordBatch};
pub(crate) use self::output::{RunId, RunWriter};
pub(crate) use self::step::{CompactionStep, CompactionStepDone};

/// The input of a compaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CompactionInput {
    /// The oldest segments of one log instance.
    LogFlush { instance: u8, segments: Vec<u16>, through: u64 },
    /// All files of the given partitions.
    Partitions { partitions: Vec<u16> },
    /// Batches of records from other nodes: those that [`Received`] has assigned to this compaction.
    Received,
}

/// The stages of a compaction, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CompactionStage {
    /// A log flush scans the index for the live records of sparse segments.
    Searching,
    /// Records are read, and the live ones are copied.
    Reading,
    /// Buffered records, footers, and a log flush's trailers are written.
    Sealing,
    /// The written files are synced.
    Syncing,
    /// Deferred trailers are written and synced: those of ingested runs, whose records exist nowhere else on this disk,
    /// and those of partition compactions, which invalidate all earlier runs.
    Trailers,
    /// Index entries are repointed to the new runs.
    Moving,
    /// The input is released.
    Releasing,
    /// Files that were replaced are removed.
    Removing,
}

/// The state of a running compaction.
pub(crate) struct Compaction<F> {
    pub(crate) input: CompactionInput,
    stage: CompactionStage,
    search: search::IndexSearch,
    readers: VecDeque<InputReader<F>>,
    writers: BTreeMap<RunId, RunWriter<F>>,
    /// Sealed runs to which the index has yet to be repointed.
    sealed: VecDeque<output::Sealed>,
    /// Tombstones that were not copied, to be removed from the index.
    dropped: Vec<(u16, IndexHash, Clock)>,
    /// Maps old to new record positions, for each compacted partition.
    relocations: BTreeMap<u16, Relocations>,
    /// Bytes buffered in `writers`.
    buffered: usize,
    /// Memory of the footers in `writers` and `sealed`. Cached: a log flush has a thousand, too many to sum per
    /// iteration.
    footer_bytes: usize,
    /// Writers that are written out next, the fullest last.
    fullest: Vec<RunId>,
    /// Writers before this one are sealed.
    sealed_before: RunId,
    /// A FLUSHALL marker in the input was appended to the log again.
    flush_marker_rewritten: bool,
    /// The first reader holds records that have not been filtered yet.
    has_unfiltered: bool,
    /// This resumes a suspended log flush, whose runs are valid only once the log tail passes all its segments at once.
    is_resumed: bool,
    /// A step is in flight.
    busy: bool,
    /// An ingest error that occurred while a step was in flight.
    refused: Option<TakeError>,
    /// An estimate of all bytes that it reads and writes.
    expected_bytes: u64,
    pub(crate) read_bytes: u64,
    /// Total size of the segments from which only single records were read.
    spared_bytes: u64,
    pub(crate) written_bytes: u64,
    began_us: u64,
}

/// Compaction's backlog, and the conditions that suspend it.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// The share of time that compaction needs to keep up, whatever the admission controller grants.
    pub(crate) needed_share: u64,
    credit: pacing::Credit,
    /// The bytes of the steps that have begun since the last tick.
    progress_bytes: u64,
    /// The time of the last tick.
    pub(crate) measured_us: u64,
    /// When each instance's last log write began.
    pub(crate) write_began_us: [u64; 2],
    /// Bytes written to the log at the last tick, and the rate since, in bytes a second.
    pub(crate) log_bytes: u64,
    pub(crate) write_rate: u64,
    /// Back-pressure: the minimum interval between log writes while compaction is behind.
    pub(crate) write_delay_us: u64,
    /// Live bytes at the last tick.
    pub(crate) live_bytes: u64,
    /// Bytes of partition files that may be compacted before the next log flush.
    pub(crate) owed_bytes: u64,
    /// When a forced log flush was last considered, and the newest segment that a forced flush must cover.
    pub(crate) forced_flush_us: u64,
    pub(crate) force_flush_through: u64,
    /// Compact partitions with many purged keys, regardless of their share of garbage.
    pub(crate) compacts_purged: bool,
    /// See [`Engine::droppable_below`]. This is its value at the last tick.
    pub(crate) droppable_below: Clock,
    /// Also compact partitions with any purged key (a sweep); and the time of the last sweep.
    pub(crate) sweeps: bool,
    pub(crate) swept_us: u64,
    pub(crate) dropped_partitions: Option<dropped_partitions::DroppedPartitions>,
    /// The core has clients and compaction keeps up, so background work takes small steps.
    pub(crate) is_gentle: bool,
    /// The [`weight`] of the last log write. Clients that write large batches hardly notice longer steps, and
    /// compaction must keep up with them.
    pub(crate) commit_weight: usize,
    /// The running compaction's memory at the last tick. Cached, because summing visits all runs.
    pub(crate) memory_bytes: usize,
    /// Backoff after a failure: no compaction begins before this time.
    pub(crate) not_before_us: u64,
    /// Backoff after a compaction that freed no space on a full disk. It spares the log flushes that removals need.
    pub(crate) futile_until_us: u64,
    /// The same after such a log flush. It holds back only other log flushes.
    pub(crate) futile_flush_until_us: u64,
    /// Compaction is stopped until a restart, or until `suspended_flush` is resumed.
    pub(crate) stopped: bool,
    /// A log flush that could not read live records. It keeps its segments until those are repaired.
    pub(crate) suspended_flush: Option<CompactionInput>,
    /// Overrides all other rules: no tombstone is purged.
    pub(crate) keeps_tombstones: bool,
    /// The output of an aborted compaction is being removed.
    pub(crate) is_cleaning_up: bool,
    /// Paused by an operator, to measure the node without compaction.
    pub(crate) paused: bool,
    /// The last compaction was an ingest, so any other due compaction runs next.
    pub(crate) took_received: bool,
}

impl Pacing {
    /// The size of one step: `most`, capped at `gentle` while work is gentle.
    pub(crate) fn portion(&self, most: usize, gentle: usize) -> usize {
        if self.is_gentle { most.min(gentle) } else { most }
    }
}

/// A step may process this many times the weight of the last log write.
const STEP_PER_COMMIT: usize = 4;

/// How long work on records takes, in units of about a microsecond: one for each record, and one for every 512 bytes.
pub(crate) fn weight(records: usize, bytes: usize) -> usize {
    records + bytes / 512
}

impl<F> Compaction<F> {
    /// Memory in use.
    pub(crate) fn memory_bytes(&self) -> usize {
        let footers = self.writers.values().map(|it| &it.footer).chain(self.sealed.iter().map(|it| &it.footer));
        debug_assert_eq!(self.footer_bytes, footers.map(FooterBuilder::memory_bytes).sum());
        self.buffered + self.footer_bytes + self.readers.front().map_or(0, InputReader::memory_bytes)
    }

    /// Whether a step is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy
    }

    /// Whether a place's file is part of the input.
    pub(crate) fn reads(&self, partition: u16, file: u16) -> bool {
        match &self.input {
            CompactionInput::LogFlush { segments, .. } => segments.contains(&file),
            CompactionInput::Partitions { partitions } => {
                partitions.contains(&partition) && file >= crate::index::Place::LOG_FILES
            }
            CompactionInput::Received => false,
        }
    }
}

impl<D: Disk> Engine<D> {
    /// The [`weight`] that a compaction may process per event-loop iteration.
    fn step_weight(&self) -> usize {
        self.config.limits.compaction_step_weight.max(STEP_PER_COMMIT * self.pacing.commit_weight)
    }

    /// Starts the running compaction's next step, if it is paid for or the admission controller allows it.
    pub(crate) fn continue_compaction(&mut self) {
        let Some(mut job) = self.compaction.take() else { return };
        let takes_files =
            job.stage == CompactionStage::Releasing && matches!(job.input, CompactionInput::Partitions { .. });
        let waits_for_snapshot = takes_files && self.snapshots.needs_files();
        let is_held = job.busy || self.pacing.paused || waits_for_snapshot;
        let needed_share = if self.is_step_paid() { FULL_SHARE } else { self.pacing.needed_share };
        if is_held || !self.admission.admits(Task::Compaction, needed_share, self.now_us) {
            self.compaction = Some(job);
            return;
        }
        let io_before = job.io_bytes();
        let step = match job.stage {
            CompactionStage::Searching => Some(self.search_step(&mut job)),
            CompactionStage::Reading => Some(self.read_step(&mut job)),
            CompactionStage::Sealing => Some(self.seal_step(&mut job)),
            CompactionStage::Syncing => Some(job.sync_step(self.partition_directories())),
            CompactionStage::Trailers => Some(job.trailer_step()),
            CompactionStage::Moving => Some(self.move_step(&mut job)),
            CompactionStage::Releasing => {
                self.release_step(&mut job).inspect(|_| job.stage = CompactionStage::Removing)
            }
            CompactionStage::Removing => None,
        };
        if let Some(step) = step {
            job.busy = true;
            self.pacing.note_step(job.io_bytes() - io_before);
            self.queue_work(WorkKind::Compact(step));
            if job.input == CompactionInput::Received && job.stage == CompactionStage::Reading {
                // Copy the next batch while the disk writes the previous one.
                job.refused = self.copy_received(&mut job).err();
            }
        }
        self.compaction = Some(job);
    }

    /// Handles the completion of a step.
    pub(crate) fn on_step_done(&mut self, done: CompactionStepDone<D::File>) {
        let Some(mut job) = self.compaction.take() else {
            // This step cleaned up after an aborted compaction.
            return self.on_cleaned_up(done);
        };
        assert!(job.busy, "a finished step is of the running compaction");
        job.busy = false;
        for (part, file) in done.opened {
            let writer = job.writers.get_mut(&part).expect("a file is opened for a writer");
            assert!(writer.is_new && writer.file.is_none(), "a run goes into one file");
            writer.file = Some(file);
        }
        if let Err(error) = done.result {
            return self.abandon(*job, &error);
        }
        if (done.read.is_some() || job.has_unfiltered)
            && let Err(what) = self.filter_records(&mut job, done.read)
        {
            return self.quarantine(*job, what);
        }
        if let Some(what) = job.refused.take() {
            self.end_received(&Err(what));
            return self.clean_up(*job);
        }
        if self.advance_stage(&mut job) {
            self.finish_compaction(&job);
            self.begin_received();
        } else {
            self.compaction = Some(job);
            self.continue_compaction();
        }
    }

    /// Advances to the next stage if the current one is complete. Returns whether the compaction has finished.
    fn advance_stage(&mut self, job: &mut Compaction<D::File>) -> bool {
        let before = job.stage;
        job.stage = match before {
            CompactionStage::Searching if self.maybe_end_search(job) => CompactionStage::Reading,
            CompactionStage::Reading if job.readers.is_empty() && !self.received.has_more_to_copy() => {
                CompactionStage::Sealing
            }
            CompactionStage::Sealing if job.writers.range(job.sealed_before..).next().is_none() => {
                CompactionStage::Syncing
            }
            CompactionStage::Syncing | CompactionStage::Trailers
                if job.writers.values().any(|writer| !writer.has_trailer) =>
            {
                CompactionStage::Trailers
            }
            CompactionStage::Syncing | CompactionStage::Trailers => {
                job.adopt_runs(&mut self.partition_files);
                CompactionStage::Moving
            }
            CompactionStage::Moving if job.sealed.is_empty() => CompactionStage::Releasing,
            CompactionStage::Removing => return true,
            stage => stage,
        };
        assert!(job.stage >= before, "a compaction goes on from stage to stage");
        false
    }

    /// Aborts a compaction and leaves its input unchanged.
    fn abandon(&mut self, job: Compaction<D::File>, error: &WorkError) {
        tracing::error!(core = self.config.core, what = %job.input, %error, "a compaction is aborted; nothing is lost");
        self.counts.compactions_failed += 1;
        if job.input == CompactionInput::Received {
            let (WorkError::Disk(error) | WorkError::Sync(error)) = error;
            self.end_received(&Err(TakeError::Disk(error.clone())));
        }
        self.pacing.not_before_us = self.now_us + self.config.limits.compaction_retry_us;
        if matches!(error, WorkError::Disk(DiskError::Full)) {
            self.disk_state.is_full = true;
            // A log flush frees no space until it completes. A partition compaction may, so it runs first.
            self.pacing.owed_bytes = self.pacing.owed_bytes.max(job.read_bytes * policy::COMPACTED_PER_FLUSHED).max(1);
        }
        if matches!(error, WorkError::Sync(_)) {
            // After a failed sync nothing that the disk reports as durable can be trusted.
            self.pacing.stopped = true;
            return self.become_read_only();
        }
        if job.stage >= CompactionStage::Moving {
            assert!(job.writers.is_empty(), "the index points at these runs: they stay");
            // The runs are durable and only removing old files has failed. The next start removes them.
            self.pacing.stopped = true;
            return;
        }
        if job.is_resumed {
            (self.pacing.stopped, self.pacing.suspended_flush) = (true, Some(job.input.clone()));
        }
        self.clean_up(job);
    }

    /// Aborts a compaction because a live record is unreadable, and keeps its input files.
    fn quarantine(&mut self, job: Compaction<D::File>, (partition, what): (u16, &'static str)) {
        self.counts.compactions_failed += 1;
        match job.input {
            CompactionInput::Partitions { .. } => {
                let set = self.partition_files.set_mut(partition);
                (set.damaged, set.is_repaired) = (true, false);
                tracing::error!(
                    core = self.config.core,
                    partition,
                    what,
                    "damage in a partition's files: they are kept as they are until it is repaired"
                );
            }
            CompactionInput::Received => unreachable!("batches were checked when they came"),
            CompactionInput::LogFlush { ref segments, .. } => {
                self.pacing.stopped = true;
                tracing::error!(
                    core = self.config.core,
                    ?segments,
                    what,
                    "damage in the log: its segments are kept, and nothing is compacted any more"
                );
            }
        }
        self.clean_up(job);
    }
}

impl std::fmt::Display for CompactionInput {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CompactionInput::LogFlush { instance: 0, segments, .. } => {
                write!(formatter, "{} segments of small records", segments.len())
            }
            CompactionInput::LogFlush { segments, .. } => {
                write!(formatter, "{} segments of large records", segments.len())
            }
            CompactionInput::Partitions { partitions } => {
                write!(formatter, "{} partitions from {}", partitions.len(), partitions[0])
            }
            CompactionInput::Received => formatter.write_str("records of other nodes"),
        }
    }
}

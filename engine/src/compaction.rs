//! Compaction: copies records that still count into sealed runs, and then frees the segments or files that they came from.
//!
//! One routine for three inputs: the oldest segments of the log (a *drain*), which gives each partition of theirs one more run;
//! the whole set of a partition's files, which becomes one run that replaces all others; and records that other nodes have sent
//! (`ingest`), which become one more run of their partition as those of a drain do.
//!
//! ```text
//! (a drain: Searching) → Reading → Sealing → Syncing → (but a drain: Trailers) → Moving → Releasing → Removing
//!           index                  footers                                       index    segments    files
//! ```
//!
//! Each stage is a row of steps. A step is I/O in the background (`step`); a turn ([`Engine::on_work_done`]) then works on its
//! result, a bounded amount at a time. One compaction runs at a time. The next one begins only when a start after a crash would
//! not replay the segments that the last one has drained. So a crash can leave only the newest runs of a partition half-done,
//! and those runs say which segments they were drained from.
//!
//! Invariants: a record is moved verbatim, with its checksum verified; the index points to a run only when all of it is on
//! stable storage; the input goes only when the index points to nothing in it.

mod copy;
mod dropped_partitions;
mod forced_flush;
mod ingest;
mod input;
mod install;
mod output;
mod placeholders;
pub(crate) mod policy;
mod schedule;
mod search;
mod step;

use std::collections::{BTreeMap, VecDeque};

use annulus_object::Clock;

use crate::compaction::policy::CommitLatency;
use crate::disk::{Disk, DiskError};
use crate::engine::Engine;
use crate::format::sealed_run::FooterBuilder;
use crate::index::IndexHash;
use crate::partition_files::Relocations;
use crate::work::Work;

pub(crate) use self::ingest::Received;
pub use self::ingest::TakeError;
pub(crate) use self::input::{InputReader, Layout, Next, RecordBatch};
pub(crate) use self::output::{RunId, RunWriter};
pub(crate) use self::step::{CompactionStep, CompactionStepDone, CompactionStepError};

/// The input of a compaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CompactionInput {
    /// The oldest segments of an instance of the log.
    LogFlush { instance: u8, segments: Vec<u16>, through: u64 },
    /// All files of each of some partitions.
    Partitions { partitions: Vec<u16> },
    /// Batches of records that other nodes have sent: those that [`Received`] counts to it.
    Received,
}

/// How far it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CompactionStage {
    /// The index tells which records of a drain count, where these are few.
    Searching,
    /// Records are read, judged and copied.
    Reading,
    /// Records that are left, footers, and a drain's trailers are written.
    Sealing,
    /// All that was written becomes durable.
    Syncing,
    /// Trailers are written and become durable: of a run that nothing else has the records of, and of a set's, which makes
    /// everything before it go.
    Trailers,
    /// The index moves over.
    Moving,
    /// The input is let go of.
    Releasing,
    /// Files that were replaced are removed.
    Removing,
}

/// One compaction.
pub(crate) struct Compaction<F> {
    pub(crate) input: CompactionInput,
    stage: CompactionStage,
    search: search::IndexSearch,
    readers: VecDeque<InputReader<F>>,
    writers: BTreeMap<RunId, RunWriter<F>>,
    /// Writers that are sealed and wait for the index to move over.
    sealed: VecDeque<output::Sealed>,
    /// Tombstones that nothing needs any more.
    dropped: Vec<(u16, IndexHash, Clock)>,
    /// Where the records of each partition of a set went.
    relocations: BTreeMap<u16, Relocations>,
    /// Bytes that writers hold.
    buffered: usize,
    /// Bytes that the footers of `writers` and `sealed` take. A drain has a thousand of them, too many to go through in a turn.
    footer_bytes: usize,
    /// Writers that are written out next, the fullest last.
    fullest: Vec<RunId>,
    /// Writers before this one are sealed.
    sealed_before: RunId,
    /// A mark of the input was written anew.
    flush_marker_rewritten: bool,
    /// The first reader holds records that no turn has had time for yet.
    has_unfiltered: bool,
    /// It goes on with a kept drain, whose runs count only when the tail passes all its segments at once.
    is_resumed: bool,
    /// A step is under way.
    busy: bool,
    /// Records of other nodes cannot be taken: known while a step was under way.
    refused: Option<TakeError>,
    pub(crate) read_bytes: u64,
    /// Bytes of the segments of which single records were read.
    spared_bytes: u64,
    pub(crate) written_bytes: u64,
    began_us: u64,
}

/// How fast compaction may go, and the reasons to hold it back.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// Bytes that may be read before the next tick.
    pub(crate) tokens: u64,
    pub(crate) refilled_us: u64,
    pub(crate) latency: CommitLatency,
    /// When the log writes in flight began, by instance.
    pub(crate) write_began_us: [u64; 2],
    /// Bytes written to the log at the last refill, and the rate since, in bytes a second.
    pub(crate) log_bytes: u64,
    pub(crate) write_rate: u64,
    /// Log writes are that far apart at least, because compaction is behind.
    pub(crate) write_delay_us: u64,
    /// Live bytes at the last tick.
    pub(crate) live_bytes: u64,
    /// Bytes of partitions' files that may be compacted before the next drain.
    pub(crate) owed_bytes: u64,
    /// When the last log write of each instance began: where both wait, neither goes first each time.
    pub(crate) log_write_us: [u64; 2],
    /// When the log was to be emptied last, and the newest segment that it had.
    pub(crate) forced_flush_us: u64,
    pub(crate) force_flush_through: u64,
    /// Partitions of which much is gone are to be compacted, whatever their garbage.
    pub(crate) compacts_purged: bool,
    /// So are partitions of which anything is gone; and when that was so last.
    pub(crate) sweeps: bool,
    pub(crate) swept_us: u64,
    pub(crate) dropped_partitions: Option<dropped_partitions::DroppedPartitions>,
    /// Clients write, and nothing is short: background work goes in small steps.
    pub(crate) is_gentle: bool,
    /// The [`weight`] of the last log write. Clients that bring much in a turn feel little of a longer step, and it has to keep up with them.
    pub(crate) commit_weight: usize,
    /// What the compaction under way took at the last tick. Every write of a new key asks, and counting goes through all its runs.
    pub(crate) memory_bytes: usize,
    /// After a failure nothing is begun before this time.
    pub(crate) not_before_us: u64,
    /// Nothing is compacted any more until the next start, or until `suspended_flush` ends.
    pub(crate) stopped: bool,
    /// A drain that could not read records that count. It keeps its segments until these are repaired.
    pub(crate) suspended_flush: Option<CompactionInput>,
    /// No tombstone goes, whatever else says that it may.
    pub(crate) keeps_tombstones: bool,
    /// An abandoned compaction is being tidied up.
    pub(crate) is_cleaning_up: bool,
    /// Held back by an operator, to measure the node without it.
    pub(crate) paused: bool,
    /// The last one was of received records: where something else is due, that comes next.
    pub(crate) took_received: bool,
}

impl Pacing {
    /// How much one step takes of what it may: no more than `gentle` beside clients.
    pub(crate) fn portion(&self, most: usize, gentle: usize) -> usize {
        if self.is_gentle { most.min(gentle) } else { most }
    }
}

/// A step may work on so many times as much as the last log write brought.
const STEP_PER_COMMIT: usize = 4;

/// How long work on records takes, in units of about a microsecond: one for each record, and one for every 512 bytes.
pub(crate) fn weight(records: usize, bytes: usize) -> usize {
    records + bytes / 512
}

impl<D: Disk> Engine<D> {
    /// The [`weight`] that one turn of a compaction may work on.
    fn step_weight(&self) -> usize {
        self.config.limits.compaction_step_weight.max(STEP_PER_COMMIT * self.pacing.commit_weight)
    }
}

impl<F> Compaction<F> {
    /// Memory in use.
    pub(crate) fn memory_bytes(&self) -> usize {
        let footers = self.writers.values().map(|it| &it.footer).chain(self.sealed.iter().map(|it| &it.footer));
        debug_assert_eq!(self.footer_bytes, footers.map(FooterBuilder::memory_bytes).sum());
        self.buffered + self.footer_bytes + self.readers.front().map_or(0, InputReader::memory_bytes)
    }

    /// Whether a step is under way.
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
    /// Starts the next step of the compaction under way, if its pace allows that.
    pub(crate) fn continue_compaction(&mut self) {
        let Some(mut job) = self.compaction.take() else { return };
        let takes_files =
            job.stage == CompactionStage::Releasing && matches!(job.input, CompactionInput::Partitions { .. });
        if takes_files && self.snapshots.needs_files() {
            self.compaction = Some(job);
            return;
        }
        let waits =
            self.pacing.tokens == 0 && job.stage == CompactionStage::Reading && job.input != CompactionInput::Received;
        if job.busy || self.pacing.paused || waits && !job.has_unfiltered {
            self.compaction = Some(job);
            return;
        }
        let step = match job.stage {
            CompactionStage::Searching => Some(self.search_step(&mut job)),
            CompactionStage::Reading => Some(self.read_step(&mut job)),
            CompactionStage::Sealing => Some(self.seal_step(&mut job)),
            CompactionStage::Syncing => Some(self.sync_step(&mut job)),
            CompactionStage::Trailers => Some(self.trailer_step(&mut job)),
            CompactionStage::Moving => Some(self.move_step(&mut job)),
            CompactionStage::Releasing => {
                self.release_step(&mut job).inspect(|_| job.stage = CompactionStage::Removing)
            }
            CompactionStage::Removing => None,
        };
        if let Some(step) = step {
            job.busy = true;
            self.work.push_back(Work::compact(self.disk.clone(), step));
            if job.input == CompactionInput::Received && job.stage == CompactionStage::Reading {
                // The disk writes what was copied before.
                job.refused = self.copy_received(&mut job).err();
            }
        }
        self.compaction = Some(job);
    }

    /// A step has ended.
    pub(crate) fn on_step_done(&mut self, done: CompactionStepDone<D::File>) {
        let Some(mut job) = self.compaction.take() else {
            // The step has tidied up behind an abandoned compaction.
            return self.on_cleaned_up(done);
        };
        assert!(job.busy, "a step that ended is of the compaction under way");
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
        let is_over = self.advance_stage(&mut job);
        if is_over {
            self.finish_compaction(&job);
            self.begin_received();
        } else {
            self.compaction = Some(job);
            self.continue_compaction();
        }
    }

    /// Goes to the next stage when the present one is through; whether that was the last.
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
                self.adopt_runs(job);
                CompactionStage::Moving
            }
            CompactionStage::Moving if job.sealed.is_empty() => CompactionStage::Releasing,
            CompactionStage::Removing => return true,
            stage => stage,
        };
        assert!(job.stage >= before, "a compaction goes on from stage to stage");
        false
    }

    /// Gives a compaction up: everything stays as it was.
    fn abandon(&mut self, job: Compaction<D::File>, error: &CompactionStepError) {
        tracing::error!(core = self.config.core, what = %job.input, %error, "a compaction is aborted; nothing is lost");
        self.counts.compactions_failed += 1;
        if job.input == CompactionInput::Received {
            let (CompactionStepError::Disk(error) | CompactionStepError::Sync(error)) = error;
            self.end_received(&Err(TakeError::Disk(error.clone())));
        }
        self.pacing.not_before_us = self.now_us + self.config.limits.compaction_retry_us;
        if matches!(error, CompactionStepError::Disk(DiskError::Full)) {
            self.disk_state.is_full = true;
            // Draining makes no room before it is through; compacting partitions may, so that comes first.
            self.pacing.owed_bytes = self.pacing.owed_bytes.max(job.read_bytes * policy::COMPACTED_PER_FLUSHED).max(1);
        }
        if matches!(error, CompactionStepError::Sync(_)) {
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

    /// Gives a compaction up because a record that counts cannot be read: its files stay as they are.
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

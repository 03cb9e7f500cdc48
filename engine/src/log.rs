//! The write-ahead log and its segment files.

pub(crate) mod instance;
mod preallocation;
pub(crate) mod segments;

use annulus_object::Clock;

use crate::config::Config;
use crate::disk::File;
use crate::log::instance::{Commit, LARGE, LogInstance, SMALL, SegmentIdentity};
use crate::log::segments::{SegmentState, Segments};
use crate::write::atomic::AtomicFrames;

/// A core's write-ahead log: one instance for small records, one for large ones, and the segments of both.
pub(crate) struct WriteAheadLog<F> {
    pub(crate) instances: [LogInstance; 2],
    pub(crate) segments: Segments<F>,
    /// The highest sequence number assigned to a segment.
    pub(crate) sequence: u64,
    pub(crate) identity: SegmentIdentity,
    /// Per instance: whether a segment is being preallocated.
    pub(crate) preparing: [bool; 2],
    /// The log of small records gets all its segments in advance.
    is_preallocated: bool,
    /// The checks of the disk since the core last had clients.
    idle_checks: u64,
    pub(crate) next_segment_number: u32,
    /// Per instance: the newest commit that is written without waiting for the interval.
    pub(crate) hurried: [Option<Commit>; 2],
    /// Per instance: when its last frame became durable, if that has records.
    pub(crate) last_records_us: [Option<u64>; 2],
    pub(crate) atomic: AtomicFrames,
    /// The smallest clock of this core's records in redo records that are not deleted, in any core's log.
    pub(crate) redo_from: Clock,
}

impl<F: File> WriteAheadLog<F> {
    pub(crate) fn new(config: &Config) -> Self {
        let identity = SegmentIdentity {
            layout: config.layout,
            core: config.core,
            cores: config.cores,
            node: config.actor.node(),
            cluster_id: config.cluster_id,
        };
        Self {
            instances: [LogInstance::new(SMALL), LogInstance::new(LARGE)],
            segments: Segments::new(),
            sequence: 0,
            identity,
            preparing: [false; 2],
            is_preallocated: false,
            idle_checks: 0,
            hurried: [None; 2],
            last_records_us: [None; 2],
            atomic: AtomicFrames::default(),
            redo_from: Clock::MAX,
            next_segment_number: 0,
        }
    }

    /// True when no write waits for the disk.
    pub(crate) fn is_quiet(&self) -> bool {
        self.instances.iter().all(LogInstance::is_quiet)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.instances.iter().map(LogInstance::memory_bytes).sum()
    }

    /// The bytes of all segments of an instance, spare ones too.
    pub(crate) fn allocated_bytes(&self, instance: u8) -> u64 {
        let log = &self.instances[usize::from(instance)];
        log.bytes_in_use(&self.segments) + log.idle_bytes(&self.segments)
    }

    /// Whether the commit of a pending write has yet to become durable.
    #[inline]
    pub(crate) fn is_open(&self, commit: Commit) -> bool {
        self.instances[usize::from(commit.instance)].is_open(commit.ordinal)
    }

    /// The smallest clock that crash recovery would replay from the log or a redo record, ignoring the segments in `but`.
    pub(crate) fn replayed_from(&self, but: &[u16]) -> Clock {
        self.instances.iter().map(|log| log.min_clock(&self.segments, but)).fold(self.redo_from, Clock::min)
    }

    /// Advances the log tail past the oldest segments that are no longer needed.
    pub(crate) fn advance_tail(&mut self, instance: usize) {
        while let Some(&file) = self.instances[instance].sealed.front() {
            let segment = self.segments.get(file);
            if segment.live > 0 || segment.held {
                return;
            }
            assert_eq!(segment.state, SegmentState::Sealed, "the tail passes full segments only");
            let log = &mut self.instances[instance];
            let tail = log.sequence_after_oldest(&self.segments, self.sequence);
            // A segment in between would not be replayed after a crash.
            assert!(tail > segment.sequence && tail >= log.log_tail, "the tail moves on to the next segment");
            log.log_tail = tail;
            log.sealed.pop_front();
            log.passed.push_back(file);
            self.segments.get_mut(file).state = SegmentState::Passed;
        }
    }

    /// The path of a new segment in `directory`.
    pub(crate) fn next_segment_path(&mut self, directory: &str, instance: usize) -> String {
        self.next_segment_number += 1;
        let name = if instance == usize::from(SMALL) { "small" } else { "large" };
        let path = format!("{directory}/{name}-{:05}.log", self.next_segment_number);
        // Preallocating a segment fills its file with zeros.
        assert!(self.segments.iter().all(|(_, segment)| segment.path != path), "a new segment has a new name");
        path
    }

    /// A segment other than `failing`. If the disk reads it, the disk works and `failing` has bad blocks. Each attempt
    /// takes the next segment, because a probe may hit a bad block too.
    pub(crate) fn probe_file(&self, failing: u16, attempt: u64) -> Option<F> {
        let others = || self.segments.iter().filter(|(file, _)| *file != failing);
        let chosen = usize::try_from(attempt).ok()?.checked_rem(others().count())?;
        others().nth(chosen).map(|(_, segment)| segment.file.clone())
    }
}

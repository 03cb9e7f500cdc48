//! All size and count limits of a core's store. They are values, not constants, so that tests can use small ones.

use crate::format::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES};
use crate::format::record::{RECORD_BYTES_MAX, VALUE_BYTES_MAX};
use crate::format::segment::SEGMENT_HEADER_BYTES;

/// The queued frames of a log instance may take this share of a core's memory limit. Their records take as much again.
const QUEUE_MEMORY_SHARE: usize = 32;
/// Under any memory limit, so many frames may be queued.
const QUEUED_FRAMES_MIN: usize = 4;

/// Sizes and counts of one core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Minimum length of a segment, which is otherwise an eighth of the log's budget.
    pub segment_bytes_min: u64,
    /// Maximum length of a segment.
    pub segment_bytes_max: u64,
    /// Minimum length of a segment for large records. The largest record fits.
    pub large_segment_bytes_min: u64,
    /// Records up to this many bytes go into the log instance for small records.
    pub small_record_bytes_max: usize,
    /// Payload of one frame of small records.
    pub frame_bytes_max: usize,
    /// With interval durability a frame is written when it has this many bytes.
    pub frame_bytes_eager: usize,
    /// Bytes of queued frames per log instance before writers stall.
    pub waiting_bytes_max: usize,
    /// Queued frames per log instance. A core with little memory has fewer.
    pub waiting_frames_max: usize,
    /// Size limit of the log cache, which holds the newest bytes of the log. It also gets at most half of the cache
    /// memory.
    pub resident_bytes_max: usize,
    /// On a standalone node, a durable frame with at least this many records is indexed only after its replies.
    pub entered_later_records: u32,
    /// Record reads in flight.
    pub reads_max: usize,
    /// Maximum length of one disk read.
    pub read_bytes_max: usize,
    /// Length of one read during recovery.
    pub recovery_read_bytes: usize,
    /// How far the clock ceiling in a frame is ahead of the clock.
    pub clock_ceiling_ms: u64,
    /// Remote clocks are adopted only up to this far ahead of the wall clock.
    pub clock_adopt_ms: u64,
    /// Maximum number of nodes for which hints are stored.
    pub hint_partitions_max: usize,
    /// Keys expired per tick, in one batch per event-loop iteration.
    pub expire_per_tick: usize,
    /// A time counts as passed on all nodes this long after a majority of the members' clocks reached it. Must exceed
    /// the lag of the other clocks and the message delay.
    pub passed_after_ms: u64,
    /// Hints older than this are rejected, so that no new hint can appear below the hint watermark.
    pub hint_age_ms: u64,
    /// Interval at which the hint watermark is persisted, while it is being requested.
    pub low_every_ms: u64,
    /// Emptied segments kept for reuse.
    pub spare_segments: usize,
    /// More spare segments are kept while an instance uses less than this share of its budget: recreating them costs
    /// more.
    pub log_kept_per_mille: u64,
    /// Length of one read during compaction.
    pub compaction_read_bytes: usize,
    /// Approximate microseconds of compaction work per event-loop iteration, unless log writes are slow.
    pub compaction_step_weight: usize,
    /// Space amplification at which partitions are compacted: bytes of all files per thousand live record bytes.
    pub space_per_mille: u64,
    /// A partition is not compacted if garbage is below this share of its files, per thousand.
    pub garbage_per_mille_min: u64,
    /// Partitions are compacted together, sharing their syncs, while their files total at most this many bytes.
    pub compaction_sets_bytes: u64,
    /// Compaction's output buffer, excluding footers. The largest record is accepted regardless.
    pub compaction_buffer_bytes: usize,
    /// Runs are sealed in batches of about this many bytes.
    pub compaction_seal_bytes: usize,
    /// Index entries updated to their new locations per event-loop iteration.
    pub compaction_move_entries: usize,
    /// A low compaction rate, in bytes per second. A log that is written far more slowly counts as idle.
    pub compaction_rate_min: u64,
    /// Minimum interval between log flushes forced in order to purge deleted keys, in microseconds.
    pub log_emptied_every_us: u64,
    /// Delay between dropping the last partition and removing the dropped records from disk, in microseconds.
    pub leftovers_kept_us: u64,
    /// After a failure, microseconds until compaction is tried again.
    pub compaction_retry_us: u64,
    /// The next run starts a new file once the newest file has this length.
    pub partition_file_bytes_max: u64,
    /// Bytes of records received from other nodes that may be buffered before they are written. One batch may be
    /// larger.
    pub received_bytes_max: usize,
    /// Duration of one full scrub cycle, in seconds.
    pub scrub_cycle_s: u64,
    /// Maximum scrub rate in bytes per second, unless a fast scrub was requested.
    pub scrub_rate_max: u64,
    /// Index entries examined per event-loop iteration to find the keys affected by damage.
    pub scrub_judge_entries: usize,
    /// A second failed write within this time makes the core read-only.
    pub failure_window_ms: u64,
    /// Interval between checks of free disk space, and before a failed segment preallocation is retried.
    pub space_interval_ms: u64,
}

impl Limits {
    /// The production limits.
    pub const PRODUCTION: Self = Self {
        segment_bytes_min: 4 << 20,
        segment_bytes_max: 64 << 20,
        large_segment_bytes_min: 64 << 20,
        small_record_bytes_max: 128 << 10,
        frame_bytes_max: 1 << 20,
        frame_bytes_eager: 256 << 10,
        waiting_bytes_max: 64 << 20,
        waiting_frames_max: 64,
        resident_bytes_max: 64 << 20,
        entered_later_records: 16,
        reads_max: 256,
        read_bytes_max: 1 << 20,
        recovery_read_bytes: 1 << 20,
        clock_ceiling_ms: 250,
        clock_adopt_ms: 500,
        hint_partitions_max: 4096,
        expire_per_tick: 4096,
        passed_after_ms: 10_000,
        hint_age_ms: 60_000,
        low_every_ms: 10_000,
        spare_segments: 3,
        // The log stays below this, because writers wait at 1.5 times the budget.
        log_kept_per_mille: 2_000,
        compaction_read_bytes: 256 << 10,
        compaction_step_weight: 96,
        space_per_mille: 1_470,
        garbage_per_mille_min: 150,
        compaction_sets_bytes: 16 << 20,
        compaction_buffer_bytes: 16 << 20,
        compaction_seal_bytes: 1 << 20,
        compaction_move_entries: 1024,
        compaction_rate_min: 8 << 20,
        log_emptied_every_us: 60_000_000,
        leftovers_kept_us: 30_000_000,
        compaction_retry_us: 5_000_000,
        partition_file_bytes_max: 192 << 20,
        received_bytes_max: 64 << 20,
        scrub_cycle_s: 14 * 24 * 3600,
        scrub_rate_max: 16 << 20,
        scrub_judge_entries: 4096,
        failure_window_ms: 600_000,
        space_interval_ms: 1000,
    };

    /// Asserts that the limits are consistent with each other.
    pub fn assert_valid(&self) {
        let overhead = SEGMENT_HEADER_BYTES + FRAME_HEADER_BYTES + BLOCK_BYTES;
        assert!(self.segment_bytes_min <= self.segment_bytes_max);
        assert!(self.segment_bytes_min.is_multiple_of(BLOCK_BYTES as u64));
        assert!(self.segment_bytes_max.is_multiple_of(BLOCK_BYTES as u64));
        assert!(self.large_segment_bytes_min.is_multiple_of(BLOCK_BYTES as u64));
        assert!(self.segment_bytes_min >= (self.frame_bytes_max + overhead) as u64, "a frame fits a segment");
        assert!(self.small_record_bytes_max <= self.frame_bytes_max, "a small record fits a frame");
        assert!(self.large_segment_bytes_min >= self.segment_bytes_min);
        assert!(self.waiting_bytes_max >= RECORD_BYTES_MAX.min(self.large_segment_bytes_min as usize));
        assert!(self.waiting_frames_max >= 2 && self.reads_max > 0 && self.spare_segments > 0);
        assert!(self.read_bytes_max.is_multiple_of(BLOCK_BYTES) && self.read_bytes_max > 0);
        assert!(self.recovery_read_bytes.is_multiple_of(BLOCK_BYTES) && self.recovery_read_bytes > 0);
        self.assert_compaction_valid();
    }

    /// The compaction and scrub part of [`Limits::assert_valid`].
    fn assert_compaction_valid(&self) {
        assert!(self.compaction_read_bytes.is_multiple_of(BLOCK_BYTES) && self.compaction_read_bytes > 0);
        assert!(self.compaction_move_entries > 0 && self.compaction_step_weight > 0 && self.compaction_rate_min > 0);
        assert!(self.scrub_cycle_s > 0 && self.scrub_rate_max > 0 && self.scrub_judge_entries > 0);
        let longest = self.partition_file_bytes_max + (self.record_bytes_max() + BLOCK_BYTES) as u64;
        assert!(longest < crate::index::Place::FILE_BYTES_MAX, "places name every record of a file");
    }

    /// Shortens the log's queue for a core with this memory limit, so that writers stall before it takes much of that.
    pub(crate) fn fit_log_queue(&mut self, memory_bytes: usize) {
        let fitting = memory_bytes / QUEUE_MEMORY_SHARE / self.frame_bytes_max;
        self.waiting_frames_max = self.waiting_frames_max.min(fitting.max(QUEUED_FRAMES_MIN));
    }

    /// The longest value, or encoded set of siblings, that can be stored with any key and context.
    pub fn value_bytes_max(&self) -> usize {
        self.record_bytes_max().saturating_sub(RECORD_BYTES_MAX - VALUE_BYTES_MAX).min(VALUE_BYTES_MAX)
    }

    /// The longest record that can be stored.
    #[inline(always)]
    pub fn record_bytes_max(&self) -> usize {
        let segment = usize::try_from(self.large_segment_bytes_min).expect("segments fit memory");
        (segment - SEGMENT_HEADER_BYTES - FRAME_HEADER_BYTES - BLOCK_BYTES).min(RECORD_BYTES_MAX)
    }
}

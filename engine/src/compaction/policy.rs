//! Compaction policy: pure functions that choose the next input, its pace, and the back-pressure on writers.
//!
//! Log flushes bound the log. Partitions are compacted once space amplification exceeds a limit, greedily by share of
//! garbage. Under a uniform load about half of the bytes read are then garbage, and the files stay below 1.55 times the
//! live bytes.
//!
//! Invariant: delays are bounded, and grow with the cube of the log's excess over its budget.

use crate::admission::FULL_SHARE;

/// The log counts for at most this many thousandths of the live bytes.
const LOG_PER_MILLE: u64 = 220;
/// The share of time that compaction needs rises from none to all between these space amplifications, in thousandths.
const SPACE_BEHIND_PER_MILLE: (u64, u64) = (1_470, 1_550);
/// Bytes of partition files compacted per flushed byte, while both kinds of work are due.
pub(crate) const COMPACTED_PER_FLUSHED: u64 = 3;
/// The maximum delay of a log write.
const WRITE_DELAY_US_MAX: u64 = 100_000;

/// One instance of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogState {
    /// Bytes of its sealed segments.
    pub(crate) sealed_bytes: u64,
    /// Bytes written to those and to the active segment.
    pub(crate) written_bytes: u64,
    /// Bytes of one segment.
    pub(crate) segment_bytes: u64,
    /// The log's size budget.
    pub(crate) budget_bytes: u64,
    /// Flush now: space is short, or other work waits for the flush.
    pub(crate) hurry: bool,
    /// A random number, which stays the same until the log's tail moves.
    pub(crate) jitter: u64,
}

impl LogState {
    /// Whether it has used a larger part of its budget than another log.
    pub(crate) fn is_fuller_than(self, other: Self) -> bool {
        u128::from(self.written_bytes) * u128::from(other.budget_bytes)
            > u128::from(other.written_bytes) * u128::from(self.budget_bytes)
    }
}

/// The maximum number of oldest segments to flush now, if a flush is due. With `hurry` it is all of them: each
/// partition costs some blocks however little it gets, so a small flush might free no space.
///
/// A flush takes half of the budget, and begins at a random point between half and three quarters of it. Replicas log
/// the same bytes, so with a fixed point they would all flush at once, and a quorum could not avoid the busy disk.
pub(crate) fn segments_to_flush(log: LogState) -> Option<usize> {
    let half = log.budget_bytes / 2;
    let begins = half + log.jitter % (log.budget_bytes / 4).max(1);
    let is_due = log.sealed_bytes > 0 && (log.written_bytes > begins || log.hurry);
    let takes = (half.max(if log.hurry { log.sealed_bytes } else { 0 }) / log.segment_bytes).max(1);
    is_due.then(|| usize::try_from(takes).expect("a log has few segments"))
}

/// Files and live bytes of a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceUsage {
    /// Bytes of the partitions' files and of the log, but of the log not more than [`LOG_PER_MILLE`] of what is live:
    /// where there is little data, compacting partitions does not make the log shorter.
    pub(crate) file_bytes: u64,
    /// Bytes of the live records.
    pub(crate) live_bytes: u64,
    /// A disk watermark is exceeded.
    pub(crate) hurry: bool,
}

impl SpaceUsage {
    /// Computes a core's usage from its file sizes and live bytes.
    pub(crate) fn new((partition_bytes, log_bytes): (u64, u64), live_bytes: u64, hurry: bool) -> Self {
        let log_bytes = log_bytes.min(live_bytes / 1000 * LOG_PER_MILLE);
        Self { file_bytes: partition_bytes + log_bytes, live_bytes, hurry }
    }
}

/// Whether space amplification calls for a partition compaction.
pub(crate) fn is_wasteful(space: SpaceUsage, space_per_mille: u64) -> bool {
    let limit = if space.hurry { space_per_mille.min(1_200) } else { space_per_mille };
    per_mille(space.file_bytes, space.live_bytes) > limit
}

/// The share of time that a partition compaction needs to keep space amplification within its limit.
pub(crate) fn needed_share(space: SpaceUsage) -> u64 {
    let (from, to) = SPACE_BEHIND_PER_MILLE;
    (per_mille(space.file_bytes, space.live_bytes).clamp(from, to) - from) * FULL_SHARE / (to - from)
}

/// One partition's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileSetState {
    pub(crate) partition: u16,
    /// Bytes of its files.
    pub(crate) file_bytes: u64,
    /// Bytes that a compaction would free: dead records, and the overhead of several runs over one.
    pub(crate) garbage_bytes: u64,
    /// A FLUSHALL deleted all or many of its records, and the marker must stay until they are removed.
    pub(crate) is_hidden_by_flush_all: bool,
    /// Many of its keys are purged, or deleted on a standalone node, and the next compaction removes their entries.
    pub(crate) has_many_purged: bool,
}

/// Chooses partitions to compact together, up to `most` bytes of files: those that pin a FLUSHALL marker, those with
/// many purged keys, and those with the greatest share of garbage (only if `garbage_per_mille_min` is given and
/// reached).
pub(crate) fn choose_partitions(
    sets: impl Iterator<Item = FileSetState>,
    garbage_per_mille_min: Option<u64>,
    most: u64,
) -> Vec<u16> {
    let share = |set: &FileSetState| per_mille(set.garbage_bytes, set.file_bytes);
    let has_enough = |set: &FileSetState| garbage_per_mille_min.is_some_and(|min| share(set) >= min);
    let is_worth_it = |set: &FileSetState| set.is_hidden_by_flush_all || set.has_many_purged || has_enough(set);
    let mut sets: Vec<FileSetState> = sets.filter(is_worth_it).collect();
    sets.sort_unstable_by_key(|set| std::cmp::Reverse((set.is_hidden_by_flush_all, share(set), set.partition)));
    let mut bytes = 0;
    let fits = |set: &&FileSetState| {
        let is_first = bytes == 0;
        bytes += set.file_bytes;
        is_first || bytes <= most
    };
    sets.iter().take_while(fits).map(|set| set.partition).collect()
}

/// The size of a log at which its writers wait for compaction.
pub(crate) fn log_limit_bytes(budget_bytes: u64) -> u64 {
    budget_bytes + budget_bytes / 2
}

/// The minimum interval between log writes: zero within the log's budget, and the maximum at its limit.
pub(crate) fn write_delay_us(log_bytes: u64, budget_bytes: u64) -> u64 {
    let most = log_limit_bytes(budget_bytes) - budget_bytes;
    let over = log_bytes.saturating_sub(budget_bytes).min(most);
    let debt = per_mille(over, most);
    WRITE_DELAY_US_MAX * debt * debt * debt / 1_000_000_000
}

fn per_mille(part: u64, whole: u64) -> u64 {
    let share = u128::from(part) * 1000 / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_flushes_begin_between_half_and_three_quarters_and_take_half() {
        let flushed = |written_bytes: u64, jitter, hurry| {
            let sealed_bytes = written_bytes / 16 * 16;
            segments_to_flush(LogState {
                sealed_bytes,
                written_bytes,
                segment_bytes: 16,
                budget_bytes: 128,
                hurry,
                jitter,
            })
        };
        assert_eq!([0, 64, 65].map(|bytes| flushed(bytes, 0, false)), [None, None, Some(4)]);
        assert_eq!([95, 96].map(|bytes| flushed(bytes, u64::MAX, false)), [None, Some(4)]);
        assert_eq!([15, 16, 256].map(|bytes| flushed(bytes, 0, true)), [None, Some(4), Some(16)]);
    }

    #[test]
    fn a_log_is_fuller_by_its_share_of_the_budget() {
        let log = |written_bytes, budget_bytes| LogState {
            sealed_bytes: 0,
            written_bytes,
            segment_bytes: 16,
            budget_bytes,
            hurry: false,
            jitter: 0,
        };
        assert!(log(90, 100).is_fuller_than(log(800, 1000)));
        assert!(!log(80, 100).is_fuller_than(log(800, 1000)));
    }

    #[test]
    fn partitions_hidden_by_flush_all_go_first_then_the_one_with_most_garbage() {
        let set = |partition, file_bytes, garbage_bytes| FileSetState {
            partition,
            file_bytes,
            garbage_bytes,
            is_hidden_by_flush_all: false,
            has_many_purged: false,
        };
        let sets = [set(1, 100, 40), set(2, 1000, 600), set(3, 100, 10)];
        assert_eq!(choose_partitions(sets.into_iter(), Some(150), 50), [2]);
        assert_eq!(choose_partitions(sets.into_iter(), Some(150), 1100), [2, 1]);
        assert!(choose_partitions(sets.into_iter(), None, 50).is_empty());
        assert!(choose_partitions([set(3, 100, 10)].into_iter(), Some(150), 50).is_empty());
        let below_marker = FileSetState { is_hidden_by_flush_all: true, ..set(4, 100, 0) };
        assert_eq!(choose_partitions(sets.into_iter().chain([below_marker]), None, 50), [4]);
        let purged = FileSetState { has_many_purged: true, ..set(5, 100, 0) };
        assert_eq!(choose_partitions(sets.into_iter().chain([purged]), None, 50), [5]);
    }

    #[test]
    fn delays_grow_smoothly_and_are_bounded() {
        assert_eq!(write_delay_us(100, 100), 0);
        assert_eq!(write_delay_us(125, 100), 12_500);
        assert_eq!(write_delay_us(150, 100), 100_000);
        assert_eq!(write_delay_us(u64::MAX, 100), 100_000);
        let delays: Vec<u64> = (100..=150).map(|bytes| write_delay_us(bytes, 100)).collect();
        assert!(delays.is_sorted());
    }

    #[test]
    fn the_needed_share_grows_with_the_backlog() {
        let space = SpaceUsage { file_bytes: 140, live_bytes: 100, hurry: false };
        let wasting = |file_bytes| needed_share(SpaceUsage { file_bytes, ..space });
        assert_eq!([140, 151, 160].map(wasting), [0, 500, 1000]);
        assert!(is_wasteful(SpaceUsage { file_bytes: 149, ..space }, 1480) && !is_wasteful(space, 1480));
    }
}

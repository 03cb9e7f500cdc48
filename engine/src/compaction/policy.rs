//! Compaction policy: pure functions that choose the next input, the rate limit, and the back-pressure on writers.
//!
//! Log flushes bound the log. Partitions are compacted once space amplification exceeds a limit, greedily by share of
//! garbage. Under a uniform load about half of the bytes read are then garbage, and the files stay below 1.55 times the
//! live bytes.
//!
//! Invariant: no writer is blocked for good; delays are bounded and grow with the cube of the log's excess over its
//! budget.

/// The log counts for at most this many thousandths of the live bytes.
const LOG_PER_MILLE: u64 = 220;
/// Above this space amplification the compaction rate doubles.
const SPACE_PER_MILLE_MAX: u64 = 1_550;
/// A log flush begins when this share of the log's budget is sealed. The next constant is the share that it takes.
const FLUSH_BEGINS_PER_CENT: u64 = 70;
const FLUSH_TAKES_PER_CENT: u64 = 50;
/// Bytes of partition files compacted per flushed byte, while both kinds of work are due.
pub(crate) const COMPACTED_PER_FLUSHED: u64 = 3;
/// The maximum delay of a log write.
const WRITE_DELAY_US_MAX: u64 = 100_000;
/// The log write rate, in bytes a second, from which background work is gentle: some fifty commits.
const GENTLE_WRITE_RATE_MIN: u64 = 200_000;
/// Background work is not gentle if the log has room for fewer seconds of writes.
const GENTLE_ROOM_S: u64 = 1;

/// One instance of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogState {
    /// Bytes of its sealed segments.
    pub(crate) sealed_bytes: u64,
    /// Bytes of one segment.
    pub(crate) segment_bytes: u64,
    /// The log's size budget.
    pub(crate) budget_bytes: u64,
    /// Flush now: space is short, or other work waits for the flush.
    pub(crate) hurry: bool,
}

/// The maximum number of oldest segments to flush now, if a flush is due. With `hurry` it is all of them: each
/// partition costs some blocks however little it gets, so a small flush might free no space.
pub(crate) fn segments_to_flush(log: LogState) -> Option<usize> {
    let begins = (log.budget_bytes * FLUSH_BEGINS_PER_CENT / 100).max(log.segment_bytes);
    let is_due = log.sealed_bytes >= begins || (log.hurry && log.sealed_bytes > 0);
    let takes = log.budget_bytes * FLUSH_TAKES_PER_CENT / 100;
    let takes = (takes.max(if log.hurry { log.sealed_bytes } else { 0 }) / log.segment_bytes).max(1);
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

/// Whether background work should take small steps with pauses: clients would notice it, and it is not urgent. The log
/// grows by `write_rate` bytes a second, and has `room` bytes before writers wait.
pub(crate) fn is_gentle(write_rate: u64, room: u64, space: SpaceUsage) -> bool {
    (GENTLE_WRITE_RATE_MIN..room / GENTLE_ROOM_S).contains(&write_rate) && !space.hurry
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
    /// Many of its keys are purged, and the next compaction removes their entries.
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

/// The inputs of a core's compaction rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Load {
    /// Bytes a second that go into the log.
    pub(crate) write_rate: u64,
    /// The log takes more than its budget.
    pub(crate) is_log_full: bool,
    pub(crate) space: SpaceUsage,
    pub(crate) rate_min: u64,
    /// Compaction slows log writes markedly, or background work is gentle.
    pub(crate) disturbs: bool,
}

/// Streaming estimates of the 99th percentile of log write latency, with and without a running compaction.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct CommitLatency {
    quiet_us: f64,
    compacting_us: f64,
}

impl CommitLatency {
    /// Records the latency of a log write.
    pub(crate) fn note(&mut self, took_us: u64, compacting: bool) {
        let estimate = if compacting { &mut self.compacting_us } else { &mut self.quiet_us };
        let took_us = took_us as f64;
        // Rises by 99 parts after a slower write and falls by one after a faster one, so it converges on the 99th
        // percentile.
        let part = (*estimate).max(50.0) / 2_000.0;
        *estimate += if took_us > *estimate { 99.0 * part } else { -part };
    }

    /// Whether compaction more than doubles the 99th percentile, by a significant margin.
    pub(crate) fn is_disturbed(&self) -> bool {
        self.quiet_us > 0.0 && self.compacting_us > 2.0 * self.quiet_us + 500.0
    }
}

/// Bytes a second that compaction may read. Written data is read about once by a log flush and twice by partition
/// compactions, so four times the write rate keeps up, and spares the device when little is written.
pub(crate) fn rate(load: Load) -> u64 {
    let waste = per_mille(load.space.file_bytes, load.space.live_bytes);
    if load.is_log_full || load.space.hurry {
        return u64::MAX;
    }
    let base = load.rate_min.max(load.write_rate.saturating_mul(4));
    match () {
        () if waste > SPACE_PER_MILLE_MAX => base.saturating_mul(2),
        () if load.disturbs => base / 2,
        () => base,
    }
}

/// The minimum interval between log writes: zero within the log's budget, and the maximum at 1.5 times the budget.
pub(crate) fn write_delay_us(log_bytes: u64, budget_bytes: u64) -> u64 {
    let most = budget_bytes / 2;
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
    fn work_is_gentle_only_beside_clients_and_while_there_is_room() {
        let space = SpaceUsage::new((0, 0), 0, false);
        assert!(is_gentle(5 << 20, 64 << 20, space));
        assert!(!is_gentle(0, 64 << 20, space) && !is_gentle(5 << 20, 4 << 20, space) && !is_gentle(5 << 20, 0, space));
        assert!(!is_gentle(5 << 20, 64 << 20, SpaceUsage { hurry: true, ..space }));
    }

    #[test]
    fn log_flushes_begin_in_time_and_take_half() {
        let log = LogState { sealed_bytes: 0, segment_bytes: 16, budget_bytes: 128, hurry: false };
        assert_eq!(segments_to_flush(log), None);
        assert_eq!(segments_to_flush(LogState { sealed_bytes: 80, ..log }), None);
        assert_eq!(segments_to_flush(LogState { sealed_bytes: 96, ..log }), Some(4));
        assert_eq!(segments_to_flush(LogState { sealed_bytes: 16, hurry: true, ..log }), Some(4));
        assert_eq!(segments_to_flush(LogState { sealed_bytes: 256, hurry: true, ..log }), Some(16));
        let large = LogState { sealed_bytes: 64, segment_bytes: 64, budget_bytes: 32, hurry: false };
        assert_eq!(segments_to_flush(large), Some(1));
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
    fn slow_writes_are_noticed() {
        let mut latency = CommitLatency::default();
        for number in 0..100_000u64 {
            latency.note(if number % 50 == 0 { 900 } else { 100 }, false);
            latency.note(if number % 50 == 0 { 1000 } else { 100 }, true);
        }
        assert!((800.0..1000.0).contains(&latency.quiet_us) && !latency.is_disturbed(), "{latency:?}");
        (0..100_000u64).for_each(|number| latency.note(if number % 50 == 0 { 9000 } else { 100 }, true));
        assert!(latency.is_disturbed(), "{latency:?}");
    }

    #[test]
    fn the_rate_follows_the_load() {
        let space = SpaceUsage { file_bytes: 140, live_bytes: 100, hurry: false };
        let load = Load { write_rate: 50, is_log_full: false, space, rate_min: 8, disturbs: false };
        assert_eq!(rate(load), 200);
        assert_eq!(rate(Load { write_rate: 1, ..load }), 8);
        assert_eq!(rate(Load { disturbs: true, ..load }), 100);
        assert_eq!(rate(Load { is_log_full: true, ..load }), u64::MAX);
        assert!(rate(Load { space: SpaceUsage { file_bytes: 160, ..space }, ..load }) > 200);
        assert!(is_wasteful(SpaceUsage { file_bytes: 149, ..space }, 1480) && !is_wasteful(space, 1480));
    }
}

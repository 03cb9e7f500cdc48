//! Chooses the size of the I/O window from the durations of commits.
//!
//! ```text
//! every 100 ms:   over 1 % of the commits that met background I/O were slow ─▶ halve the window
//!                 otherwise, if work has waited for the window              ─▶ add an eighth
//! ```
//!
//! Work that is overdue gets a larger window regardless, in proportion to its bytes. So the window opens gradually as
//! compaction falls behind, and as far as it must.

use std::time::Duration;

const BYTES_MIN: u64 = 16 << 10;
const BYTES_AT_START: u64 = 64 << 10;
const BYTES_MAX: u64 = 4 << 20;
/// Direct I/O is in whole blocks.
const BLOCK_BYTES: u64 = 4 << 10;
const PERIOD: Duration = Duration::from_millis(100);
/// One commit in this many may be slow. The window grows only when it has seen this many.
const COMMITS_PER_SLOW_ONE: u64 = 100;
/// After this long without a commit, the window grows without having seen any.
const NO_WRITERS_AFTER: Duration = Duration::from_secs(1);
/// The window is large enough to move the overdue bytes in this many turns.
const TURNS_FOR_OVERDUE: u64 = 64;

/// What the commits of all cores have shown since the last decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    /// Commits that have met background I/O.
    pub(super) commits: u64,
    pub(super) slow_commits: u64,
    pub(super) since_last_commit: Duration,
}

/// The size that the commits allow.
#[derive(Debug)]
pub(super) struct WindowSize {
    bytes: u64,
    decided: Duration,
    /// Since the last decision, an operation has waited or was cut into pieces.
    has_limited: bool,
}

impl Default for WindowSize {
    fn default() -> Self {
        Self { bytes: BYTES_AT_START, decided: Duration::ZERO, has_limited: false }
    }
}

impl WindowSize {
    /// The size in force while so many bytes of work are overdue.
    pub(super) fn bytes(&self, overdue_bytes: u64) -> u64 {
        self.bytes.max(overdue_bytes / TURNS_FOR_OVERDUE).min(BYTES_MAX) / BLOCK_BYTES * BLOCK_BYTES
    }

    /// Records whether the window has held an operation back.
    pub(super) fn note_use(&mut self, is_limited: bool) {
        self.has_limited |= is_limited;
    }

    /// Adapts the size if a period has passed and the evidence suffices. Returns whether it has used the evidence.
    pub(super) fn review(&mut self, now: Duration, evidence: Evidence) -> bool {
        let is_slow = evidence.slow_commits * COMMITS_PER_SLOW_ONE > evidence.commits.max(COMMITS_PER_SLOW_ONE);
        let has_seen_enough =
            evidence.commits >= COMMITS_PER_SLOW_ONE || evidence.since_last_commit >= NO_WRITERS_AFTER;
        if now < self.decided + PERIOD || !(is_slow || has_seen_enough) {
            return false;
        }
        if is_slow {
            self.bytes = (self.bytes / 2).max(BYTES_MIN);
        } else if self.has_limited {
            self.bytes = (self.bytes + self.bytes / 8).min(BYTES_MAX);
        }
        (self.decided, self.has_limited) = (now, false);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes in KiB after periods in which work has waited, each with so many commits and slow commits.
    fn sizes<const PERIODS: usize>(periods: [(u64, u64); PERIODS], since_last_commit: Duration) -> [u64; PERIODS] {
        let (mut size, mut now) = (WindowSize::default(), Duration::ZERO);
        periods.map(|(commits, slow_commits)| {
            now += PERIOD;
            size.note_use(true);
            size.review(now, Evidence { commits, slow_commits, since_last_commit });
            size.bytes(0) >> 10
        })
    }

    #[test]
    fn slow_commits_halve_the_window_and_quick_ones_add_an_eighth() {
        assert_eq!(sizes([(300, 3), (300, 4), (300, 0), (300, 4), (300, 4)], Duration::ZERO), [72, 36, 40, 20, 16]);
        assert_eq!(sizes([(300, 0); 40], Duration::ZERO).last(), Some(&4_096));
    }

    #[test]
    fn few_commits_let_the_window_grow_only_if_no_client_writes() {
        assert_eq!(sizes([(5, 0), (10, 1), (15, 2)], Duration::ZERO), [64, 64, 32]);
        assert_eq!(sizes([(0, 0); 2], NO_WRITERS_AFTER), [72, 80]);
    }

    #[test]
    fn a_window_that_holds_nothing_back_stays_as_it_is() {
        let mut size = WindowSize::default();
        assert!(size.review(PERIOD, Evidence { commits: 300, slow_commits: 0, since_last_commit: Duration::ZERO }));
        assert_eq!(size.bytes(0), BYTES_AT_START);
    }

    #[test]
    fn overdue_work_widens_the_window_up_to_its_limit() {
        let kib = |overdue_mib: u64| WindowSize::default().bytes(overdue_mib << 20) >> 10;
        assert_eq!([1, 4, 16, 256, 1_000].map(kib), [64, 64, 256, 4_096, 4_096]);
    }
}

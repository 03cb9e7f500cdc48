//! The clock that the threads of a run share, and the moment at which they begin.
//!
//! Invariant: every thread passes [`Clock::begin`] exactly once, also after a failure, and all get the same answer.

use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Nanoseconds in a second.
pub(crate) const SECOND_NS: u64 = 1_000_000_000;

/// When a run begins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    /// The beginning of the warm-up, on the run's clock.
    pub warm_up_ns: u64,
    /// The beginning of the measured time, on the run's clock.
    pub measured_ns: u64,
    /// The same moment on the wall clock, in whole Unix seconds.
    pub unix_s: u64,
}

/// A monotonic clock in nanoseconds.
#[derive(Debug)]
pub(crate) struct Clock {
    origin: Instant,
    warm_up: Duration,
    is_aligned: bool,
    barrier: Barrier,
    start: OnceLock<Start>,
}

impl Clock {
    /// Creates the clock for so many threads. If it `is_aligned`, the run waits so that the measured time begins at a
    /// whole second of the wall clock.
    pub(crate) fn new(threads: usize, warm_up: Duration, is_aligned: bool) -> Self {
        Self { origin: Instant::now(), warm_up, is_aligned, barrier: Barrier::new(threads), start: OnceLock::new() }
    }

    /// The time since the clock was created.
    pub(crate) fn now_ns(&self) -> u64 {
        nanos(self.origin.elapsed())
    }

    /// Waits until all threads are ready, and tells when the run begins.
    pub(crate) fn begin(&self) -> Start {
        self.barrier.wait();
        *self.start.get_or_init(|| self.plan(self.now_ns(), unix_time()))
    }

    fn plan(&self, now_ns: u64, unix_now: Duration) -> Start {
        let earliest_ns = nanos(unix_now + self.warm_up);
        let wait_ns = if self.is_aligned { earliest_ns.next_multiple_of(SECOND_NS) - earliest_ns } else { 0 };
        let warm_up_ns = now_ns + wait_ns;
        Start { warm_up_ns, measured_ns: warm_up_ns + nanos(self.warm_up), unix_s: (earliest_ns + wait_ns) / SECOND_NS }
    }
}

/// The wall clock.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Converts a duration to nanoseconds.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).expect("less than 500 years")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aligned_run_measures_from_a_whole_second() {
        let plan = |is_aligned| {
            let start = Clock::new(1, Duration::from_millis(300), is_aligned).plan(7, Duration::from_millis(100_900));
            (start.warm_up_ns, start.measured_ns, start.unix_s)
        };
        assert_eq!(plan(true), (800_000_007, 1_100_000_007, 102));
        assert_eq!(plan(false), (7, 300_000_007, 101));
    }
}

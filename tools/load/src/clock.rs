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
}

/// A monotonic clock in nanoseconds.
#[derive(Debug)]
pub(crate) struct Clock {
    origin: Instant,
    warm_up: Duration,
    barrier: Barrier,
    start: OnceLock<Start>,
}

impl Clock {
    /// Creates the clock for so many threads.
    pub(crate) fn new(threads: usize, warm_up: Duration) -> Self {
        Self { origin: Instant::now(), warm_up, barrier: Barrier::new(threads), start: OnceLock::new() }
    }

    /// The time since the clock was created.
    pub(crate) fn now_ns(&self) -> u64 {
        nanos(self.origin.elapsed())
    }

    /// Waits until all threads are ready, and tells when the run begins.
    pub(crate) fn begin(&self) -> Start {
        self.barrier.wait();
        *self.start.get_or_init(|| {
            let warm_up_ns = self.now_ns();
            Start { warm_up_ns, measured_ns: warm_up_ns + nanos(self.warm_up) }
        })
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

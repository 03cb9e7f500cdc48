//! The share of a CPU that a core's thread uses. It tells an overloaded core from one that is kept from running.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The time over which the share is averaged.
const PERIOD: Duration = Duration::from_millis(250);
/// A thread is saturated above this share.
const SATURATED: f64 = 0.8;

/// Samples the CPU time of the thread that created it.
pub(super) struct CpuShare {
    since: Instant,
    used: Duration,
}

impl CpuShare {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), used: thread_time() }
    }

    /// The thread's CPU time at the last sample.
    pub(super) fn used(&self) -> Duration {
        self.used
    }

    /// Once a period: whether the thread was saturated in it.
    pub(super) fn sample(&mut self, now: Instant) -> Option<bool> {
        let passed = Some(now.saturating_duration_since(self.since)).filter(|passed| *passed >= PERIOD)?;
        let before = std::mem::replace(self, Self { since: now, used: thread_time() });
        Some(self.used - before.used > passed.mul_f64(SATURATED))
    }
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

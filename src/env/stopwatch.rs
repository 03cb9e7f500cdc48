//! The clock that times each command: the processor's own counter, where that runs at a constant rate.
//!
//! The system's clock waits for all earlier instructions before it reads the same counter. Read behind every command of a pipeline, it
//! keeps their waits for memory from overlapping.
//!
//! Only figures, and bounds on short stretches of work, depend on this clock. It may drift from the steady clock, and even step back where a
//! virtual machine is moved.

use std::sync::LazyLock;

use quanta::Clock;

static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::new);

/// Nanoseconds from an arbitrary start. The first call of a process measures the counter's rate: mostly within a millisecond, and
/// within 200 at most.
pub fn stopwatch_ns() -> u64 {
    CLOCK.delta_as_nanos(0, CLOCK.raw())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// The steady clock is read inside and outside of the two readings, so a machine that stands still only widens the bounds.
    #[test]
    fn it_counts_nanoseconds() {
        stopwatch_ns();
        let (outer, start, inner) = (Instant::now(), stopwatch_ns(), Instant::now());
        while inner.elapsed() < Duration::from_millis(5) {}
        let (least, took, most) = (inner.elapsed(), Duration::from_nanos(stopwatch_ns() - start), outer.elapsed());
        assert!(least / 2 < took && took < most * 2, "{took:?} is not between {least:?} and {most:?}");
    }
}

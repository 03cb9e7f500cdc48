//! The clock that times each command: the CPU's time-stamp counter, if it runs at a constant rate.
//!
//! The system clock reads the same counter, but first waits for all earlier instructions. Reading it after every
//! pipelined command would keep their cache misses from overlapping.
//!
//! Only statistics and short time budgets depend on this clock. It may drift from the monotonic clock, and even step
//! back when a virtual machine migrates.

use std::sync::LazyLock;

use quanta::Clock;

static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::new);

/// Nanoseconds from an arbitrary start. A process's first call calibrates the counter, which usually takes under 1 ms
/// and at most 200 ms.
pub fn stopwatch_ns() -> u64 {
    CLOCK.delta_as_nanos(0, CLOCK.raw())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// The steady clock is read inside and outside of the two readings, so a machine that stands still only widens the
    /// bounds.
    #[test]
    fn it_counts_nanoseconds() {
        stopwatch_ns();
        let (outer, start, inner) = (Instant::now(), stopwatch_ns(), Instant::now());
        while inner.elapsed() < Duration::from_millis(5) {}
        let (least, took, most) = (inner.elapsed(), Duration::from_nanos(stopwatch_ns() - start), outer.elapsed());
        assert!(least / 2 < took && took < most * 2, "{took:?} is not between {least:?} and {most:?}");
    }
}

//! Measures the stalls of the generator's own machine, in the manner of jHiccup.
//!
//! A thread that does nothing else sleeps from tick to tick, and records how late it wakes. A hypervisor, the kernel
//! or another process that delays it would delay a request too.
//!
//! Invariant: every tick is recorded, also those that passed during a stall, so there is no coordinated omission.

use std::num::NonZeroU64;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::clock::{Clock, SECOND_NS};
use crate::tally::histogram_of;

/// The time between ticks. It is no round number, so that ticks do not fall on the due times of a constant rate. It is
/// below a millisecond, so that each second has enough samples for p99.9.
const TICK_NS: u64 = 997_000;

/// Turns the times at which the thread woke into a histogram for each second.
struct Meter {
    start_ns: u64,
    tick_ns: u64,
    /// The index of the current second, and its hiccups.
    at: u64,
    second: Histogram<u64>,
}

impl Meter {
    fn new(start_ns: u64, digits: u8) -> Self {
        Self { start_ns, tick_ns: start_ns, at: 0, second: histogram_of(digits) }
    }

    /// Records the ticks up to now. Like a reply, a stall belongs to the second in which it ends.
    fn wake(&mut self, now_ns: u64, mut ended: impl FnMut(Histogram<u64>)) {
        while self.at < now_ns.saturating_sub(self.start_ns) / SECOND_NS {
            let next = Histogram::new_from(&self.second);
            ended(std::mem::replace(&mut self.second, next));
            self.at += 1;
        }
        while self.tick_ns <= now_ns {
            self.second.saturating_record(now_ns - self.tick_ns);
            self.tick_ns += TICK_NS;
        }
    }
}

/// Sends the hiccups of each second from `start_ns` on, for as long as the run `is_measuring`.
pub(crate) fn measure(
    clock: &Clock,
    start_ns: u64,
    digits: u8,
    is_measuring: impl Fn() -> bool,
    seconds: &SyncSender<Histogram<u64>>,
) {
    // If this call fails, every hiccup includes the default timer slack of 50 µs.
    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
    // The receiver is gone once it has the last second of the run.
    let send = |second| drop(seconds.send(second));
    let mut meter = Meter::new(start_ns, digits);
    while is_measuring() {
        std::thread::sleep(Duration::from_nanos(meter.tick_ns.saturating_sub(clock.now_ns()).min(TICK_NS)));
        meter.wake(clock.now_ns(), send);
    }
    meter.wake(clock.now_ns(), send);
    send(meter.second);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_for_every_tick_that_it_delays() {
        let start_ns = 5 * SECOND_NS;
        let mut meter = Meter::new(start_ns, 3);
        let mut seconds = Vec::new();
        meter.wake(start_ns - 1, |_| panic!("the warm-up has no seconds"));
        for tick in 0..900 {
            meter.wake(start_ns + tick * TICK_NS + 20_000, |second| seconds.push(second));
        }
        meter.wake(start_ns + 2_900 * TICK_NS, |second| seconds.push(second));
        seconds.push(meter.second);
        assert_eq!(Vec::from_iter(seconds.iter().map(Histogram::len)), [900, 0, 2_001]);
        assert!(seconds[0].equivalent(seconds[0].max(), 20_000));
        assert!(seconds[2].equivalent(seconds[2].max(), 2_000 * TICK_NS));
        assert!(seconds[2].equivalent(seconds[2].value_at_quantile(0.5), 1_000 * TICK_NS));
    }
}

//! Adds up the seconds of a run's threads as they end.
//!
//! Invariant: each thread sends its seconds in order and without gaps, and only its last is partial. A thread that ends
//! early holds nothing up, so memory does not grow with the length of the run.

use std::sync::mpsc::Receiver;

use hdrhistogram::Histogram;

use crate::clock::SECOND_NS;
use crate::interval::{Interval, add};
use crate::tally::SecondTally;

/// The seconds that a thread may be ahead of the watch. If the output blocks for longer, the thread waits.
pub(crate) const SECONDS_AHEAD_MAX: usize = 60;

/// Yields each second of a run once every thread has ended it.
pub(crate) struct Watch {
    /// The seconds of each worker that is still measuring.
    pub workers: Vec<Receiver<SecondTally>>,
    /// The seconds of the hiccup meter. Without a meter the channel is closed.
    pub hiccups: Receiver<Histogram<u64>>,
    /// The name of each operation.
    pub names: Vec<String>,
    /// The significant digits of the histograms that the threads send.
    pub digits: u8,
}

impl Iterator for Watch {
    type Item = Interval;

    fn next(&mut self) -> Option<Interval> {
        let mut seconds = Vec::new();
        self.workers.retain(|worker| {
            let Ok(second) = worker.recv() else { return false };
            let has_more = second.length_ns == SECOND_NS;
            seconds.push(second);
            has_more
        });
        if seconds.is_empty() {
            return None;
        }
        let mut interval = Interval::with_digits(self.digits);
        for second in seconds {
            interval.add_thread(second, &self.names);
        }
        // A stall that outlasts the run belongs to its last second.
        let meter_seconds = if self.workers.is_empty() { usize::MAX } else { 1 };
        for hiccups in self.hiccups.iter().take(meter_seconds) {
            add(&mut interval.hiccups, &hiccups);
        }
        Some(interval)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::tally::{DIGITS, Tally, operation_names};
    use crate::workload::Operation;

    #[test]
    fn seconds_add_up_and_go_on_after_a_thread_has_ended() {
        let (to_first, first) = channel();
        let (to_second, second) = channel();
        let mut tally = Tally::new(0, DIGITS);
        (0..100).for_each(|at| tally.reply(Operation::Read, 1_000 * (at + 1)));
        tally.roll(2, |ended| to_first.send(ended).unwrap());
        (0..100).for_each(|_| tally.reply(Operation::Read, 1_000));
        tally.roll_to_end(2_250_000_000, |ended| to_first.send(ended).unwrap());
        let mut tally = Tally::new(0, DIGITS);
        tally.reply(Operation::Update, 5_000_000);
        tally.error("OOM");
        tally.roll_to_end(500_000_000, |ended| to_second.send(ended).unwrap());

        // The workers' channels stay open, as they do during the final check of the keys.
        let watch =
            Watch { workers: vec![first, second], hiccups: channel().1, names: operation_names(&[]), digits: DIGITS };
        let intervals: Vec<_> = watch.collect();
        assert_eq!(Vec::from_iter(intervals[0].operations.keys()), ["read", "update"]);
        let seconds: Vec<_> = (0..).zip(&intervals).map(|(at, interval)| interval.report(at)).collect();
        let counts = seconds.iter().map(|second| (second.replies, second.errors, second.partial_s));
        assert_eq!(Vec::from_iter(counts), [(101, 1, None), (0, 0, None), (100, 0, Some(0.25))]);
        assert!((5_000.0..5_005.0).contains(&seconds[0].max) && (51.0..51.1).contains(&seconds[0].p50), "{seconds:?}");
        assert_eq!((seconds[1].max, seconds[1].hiccup_max), (0.0, None));
        assert_eq!((seconds[2].rate(100), seconds[2].is_shown()), (400.0, true));
    }
}

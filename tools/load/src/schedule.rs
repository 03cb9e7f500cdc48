//! The open-loop schedule: due times that do not depend on replies.
//!
//! Invariant: due times depend only on seed, rate and arrival kind. They never decrease, and a late caller gets every
//! one that it missed.

use rand::RngExt;
use rand::rngs::StdRng;
use rand_distr::{Distribution, Exp1};

use crate::workload::Operation;

/// How the gaps between requests are spread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Arrivals {
    /// All the same.
    Constant,
    /// Exponential, as of many clients that know nothing of each other.
    Poisson,
}

/// Due times, in nanoseconds on the monotonic clock.
#[derive(Debug)]
pub(crate) struct Schedule {
    arrivals: Arrivals,
    gap_ns: f64,
    next_ns: f64,
}

impl Schedule {
    /// `rate` requests per second from `start_ns`. The first is offset by a random fraction of a gap, to desynchronise
    /// threads.
    pub(crate) fn new(arrivals: Arrivals, rate: f64, start_ns: u64, random: &mut StdRng) -> Self {
        assert!(rate > 0.0 && rate.is_finite(), "a rate is positive");
        let gap_ns = 1e9 / rate;
        Self { arrivals, gap_ns, next_ns: start_ns as f64 + gap_ns * random.random::<f64>() }
    }

    /// When the next request is due.
    pub(crate) fn next_ns(&self) -> u64 {
        // Exact to a microsecond for the first hundred days of the clock.
        self.next_ns as u64
    }

    /// How many of the coming requests are due in a time range; for Poisson arrivals, the expected number.
    pub(crate) fn due_in(&self, range: &std::ops::Range<u64>) -> u64 {
        let from_ns = self.next_ns().max(range.start);
        (range.end.saturating_sub(from_ns) as f64 / self.gap_ns).ceil() as u64
    }

    /// Advances to the next request.
    pub(crate) fn advance(&mut self, random: &mut StdRng) {
        let factor: f64 = match self.arrivals {
            Arrivals::Constant => 1.0,
            Arrivals::Poisson => Exp1.sample(random),
        };
        self.next_ns += self.gap_ns * factor;
    }
}

/// Where requests come from.
#[derive(Debug)]
pub(crate) enum Source {
    /// No new requests; those in flight complete.
    Nothing,
    /// Every key once, starting at `next`, with `window` requests in flight.
    Each {
        /// The next key within the thread.
        next: u64,
        /// One past the last key.
        end: u64,
        /// The operation for each key.
        operation: Operation,
        /// Maximum requests in flight.
        window: usize,
    },
    /// The workload in an open loop.
    Scheduled(Schedule),
    /// The workload in a closed loop, with this many requests in flight.
    Windowed(usize),
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    fn instants(arrivals: Arrivals, rate: f64, count: usize) -> Vec<u64> {
        let mut random = StdRng::seed_from_u64(7);
        let mut schedule = Schedule::new(arrivals, rate, 1_000_000, &mut random);
        let next = |_| {
            let at = schedule.next_ns();
            schedule.advance(&mut random);
            at
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn constant_gaps_are_constant_and_start_within_the_first() {
        let instants = instants(Arrivals::Constant, 1000.0, 100);
        assert!((1_000_000..2_000_000).contains(&instants[0]));
        assert!(instants.windows(2).all(|pair| pair[1].abs_diff(pair[0]).abs_diff(1_000_000) <= 1));
    }

    #[test]
    fn poisson_gaps_vary_and_keep_the_rate() {
        let instants = instants(Arrivals::Poisson, 1e6, 200_000);
        let elapsed = (instants[instants.len() - 1] - instants[0]) as f64;
        assert!((elapsed / 200_000.0 - 1000.0).abs() < 20.0, "{elapsed}");
        let short = instants.windows(2).filter(|pair| pair[1] - pair[0] < 100).count();
        assert!((15_000..23_000).contains(&short), "{short} of 200000 gaps are below a tenth of the mean");
    }
}

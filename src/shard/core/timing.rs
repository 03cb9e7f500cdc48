//! Request timing: from the event-loop iteration that received a request to the end of the one that made its reply.
//!
//! No clock is read for it. Requests that arrive together share one time, so they are counted as one batch.
//!
//! Invariant: each command of a client is counted once, also if its reply is muted or the client has gone. Only
//! an admin command that waits is left out, or operators would see their own questions in the percentiles.

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::node::telemetry::metrics::CoreCounts;

/// The receives of a blocked client whose times are kept. Further ones share the time of the last.
const RECEIVES_MAX: usize = 64;

/// The arrival time of a request that is left out.
pub(in crate::shard) const UNTIMED: u64 = u64::MAX;

/// Requests whose replies are ready, in batches of one arrival time.
#[derive(Debug, Default)]
pub(crate) struct Completed {
    /// The arrival on the steady clock in nanoseconds, and the number of requests.
    batches: SmallVec<[(u64, u64); 2]>,
}

impl Completed {
    #[inline(always)]
    pub(crate) fn add(&mut self, arrived_ns: u64, requests: u64) {
        match self.batches.last_mut() {
            Some((last_ns, count)) if *last_ns == arrived_ns => *count += requests,
            _ if requests == 0 || arrived_ns == UNTIMED => {}
            _ => self.batches.push((arrived_ns, requests)),
        }
    }

    /// Moves the requests of `other` here.
    #[inline]
    pub(crate) fn take_from(&mut self, other: &mut Self) {
        while let Some((arrived_ns, requests)) = other.batches.pop() {
            self.add(arrived_ns, requests);
        }
    }

    /// Moves the requests into the histogram, as having ended at `now_ns`.
    #[inline]
    pub(crate) fn record(&mut self, counts: &mut CoreCounts, now_ns: u64) {
        while let Some((arrived_ns, requests)) = self.batches.pop() {
            counts.requests.record(now_ns.saturating_sub(arrived_ns) / 1000, requests);
        }
    }
}

/// The arrival times of the input that a blocked client has buffered.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// For each receive: the client's received bytes after it, and its time.
    receives: VecDeque<(u64, u64)>,
}

impl Arrivals {
    /// The arrival of the first command that waits, if any does.
    #[inline]
    pub(crate) fn first_ns(&self) -> Option<u64> {
        self.receives.front().map(|(_, arrived_ns)| *arrived_ns)
    }

    /// Records that the last `waiting` of the client's `received` bytes wait for their turn.
    #[inline]
    pub(crate) fn keep(&mut self, received: u64, waiting: usize, now_ns: u64) {
        if waiting == 0 {
            return self.receives.clear();
        }
        while self.receives.pop_front_if(|(end, _)| *end + waiting as u64 <= received).is_some() {}
        let is_full = self.receives.len() == RECEIVES_MAX;
        match self.receives.back_mut() {
            Some((end, _)) if *end == received || is_full => *end = received,
            _ => self.receives.push_back((received, now_ns)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_never_runs_empty_has_the_time_of_its_own_receive() {
        let mut arrivals = Arrivals::default();
        for (received, waiting, now_ns, first_ns) in [
            (100, 50, 1, Some(1)),
            (200, 101, 2, Some(1)),
            (200, 100, 3, Some(2)),
            (300, 1, 4, Some(4)),
            (300, 0, 5, None),
        ] {
            arrivals.keep(received, waiting, now_ns);
            assert_eq!(arrivals.first_ns(), first_ns, "at {now_ns}");
        }
        (1..1000).for_each(|bytes| arrivals.keep(300 + bytes as u64, bytes, 6));
        assert_eq!(arrivals.receives.len(), RECEIVES_MAX);
    }
}

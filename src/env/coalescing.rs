//! Decides when a core sleeps until several requests have arrived, like a network card's adaptive interrupt coalescing.
//!
//! Waking a core costs more than a small request does. But a client that waits for its reply sends nothing more, and a
//! delay would only slow it down. So a core coalesces only while requests arrive quickly, many connections take turns,
//! and no other core is involved. A busy link to another node ends it like a busy client.
//!
//! Invariant: a completion, of a receive or of the disk, waits at most `coalesce-requests` for others.

use std::time::{Duration, Instant};

/// The completions that end the sleep early.
pub(super) const BATCH: u32 = 8;
/// The receives on which one decision is based.
const WINDOW: u64 = 128;
/// A receive is *repeated* if its connection has had one of this many before it.
const TURN: u64 = 2 * BATCH as u64;
const REPEATED_MAX: u64 = WINDOW / 4;
/// With fewer receives in one delay, its timer costs more than the wake-ups that it saves.
const RECEIVES_MIN: u64 = 2;

pub(super) struct Coalescing {
    receives: u64,
    /// The number of each connection's last receive.
    last_receive: Vec<u64>,
    window_began: Instant,
    repeated: u64,
    /// The mean time between the receives of the last window, if few of them were repeated.
    gap: Option<Duration>,
    /// A request has arrived since the last sleep.
    has_received: bool,
}

impl Coalescing {
    pub(super) fn new(now: Instant) -> Self {
        Self { receives: 0, last_receive: Vec::new(), window_began: now, repeated: 0, gap: None, has_received: false }
    }

    #[inline]
    pub(super) fn on_receive(&mut self, connection: usize, now: Instant) {
        if connection >= self.last_receive.len() {
            self.last_receive.resize(connection + 1, 0);
        }
        (self.receives, self.has_received) = (self.receives + 1, true);
        let previous = std::mem::replace(&mut self.last_receive[connection], self.receives);
        self.repeated += u64::from(self.receives - previous <= TURN);
        if self.receives.is_multiple_of(WINDOW) {
            let took = now - std::mem::replace(&mut self.window_began, now);
            self.gap = (std::mem::take(&mut self.repeated) <= REPEATED_MAX).then(|| took / WINDOW as u32);
        }
    }

    /// Notes a message to another core, whose request would be delayed at each hop.
    pub(super) fn on_core_message(&mut self) {
        self.repeated += 1;
    }

    /// Whether the next sleep may last for `delay`, unless a whole batch arrives.
    pub(super) fn begin_sleep(&mut self, delay: Duration) -> bool {
        let is_quick = self.gap.is_some_and(|gap| gap * (RECEIVES_MIN as u32) < delay);
        std::mem::take(&mut self.has_received) && is_quick && self.repeated <= REPEATED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_micros(100);

    fn after(gap_us: u64, connection_of: impl Fn(usize) -> usize) -> Coalescing {
        let (began, gap) = (Instant::now(), Duration::from_micros(gap_us));
        let mut coalescing = Coalescing::new(began);
        (0..1000).for_each(|number| coalescing.on_receive(connection_of(number), began + gap * number as u32));
        coalescing
    }

    #[test]
    fn only_quick_requests_of_many_connections_are_coalesced() {
        assert!(after(20, |number| number % 50).begin_sleep(DELAY));
        assert!(!after(20, |number| number % 50).begin_sleep(Duration::ZERO));
        assert!(!after(200, |number| number % 50).begin_sleep(DELAY));
        assert!(!after(20, |number| number % 10).begin_sleep(DELAY));
        assert!(!after(20, |number| number % 2 * number).begin_sleep(DELAY), "one connection sends half");
    }

    #[test]
    fn an_idle_core_and_one_that_forwards_wake_at_once() {
        let mut idle = after(20, |number| number % 50);
        assert!(idle.begin_sleep(DELAY) && !idle.begin_sleep(DELAY));
        let mut forwarding = after(20, |number| number % 50);
        (0..=REPEATED_MAX).for_each(|_| forwarding.on_core_message());
        assert!(!forwarding.begin_sleep(DELAY));
    }
}

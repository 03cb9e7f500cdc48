//! Sampled metrics: rates over the last second, and peak memory use.
//!
//! Invariant: one thread samples, about once a second; others only read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// One sample of the counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counted {
    /// Commands of clients.
    pub commands: u64,
    /// Bytes from them.
    pub received: u64,
    /// Bytes to them.
    pub sent: u64,
}

/// The latest rates and the memory peak.
#[derive(Debug, Default)]
pub struct Rates {
    last: Mutex<Option<(Instant, Counted)>>,
    commands: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    memory_peak: AtomicU64,
}

impl Rates {
    /// Takes a sample, and computes the rates since the previous one.
    pub fn look(&self, now: Instant, counted: Counted, memory_bytes: u64) {
        self.memory_peak.fetch_max(memory_bytes, Ordering::Relaxed);
        let before = self.last.lock().unwrap_or_else(PoisonError::into_inner).replace((now, counted));
        let Some((then, before)) = before else { return };
        let passed_ms = u64::try_from(now.saturating_duration_since(then).as_millis()).unwrap_or(u64::MAX).max(1);
        let per_second = |now: u64, before: u64| now.saturating_sub(before).saturating_mul(1000) / passed_ms;
        self.commands.store(per_second(counted.commands, before.commands), Ordering::Relaxed);
        self.received.store(per_second(counted.received, before.received), Ordering::Relaxed);
        self.sent.store(per_second(counted.sent, before.sent), Ordering::Relaxed);
    }

    /// The rates over the last sampling interval.
    pub fn per_second(&self) -> Counted {
        let read = |number: &AtomicU64| number.load(Ordering::Relaxed);
        Counted { commands: read(&self.commands), received: read(&self.received), sent: read(&self.sent) }
    }

    /// Peak memory use over all samples and the current `memory_bytes`.
    pub fn memory_peak(&self, memory_bytes: u64) -> u64 {
        self.memory_peak.fetch_max(memory_bytes, Ordering::Relaxed).max(memory_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rates_are_those_since_the_last_look() {
        let (rates, began) = (Rates::default(), Instant::now());
        let counted = |commands| Counted { commands, received: 10 * commands, sent: 0 };
        rates.look(began, counted(100), 7);
        assert_eq!(rates.per_second(), Counted::default());
        rates.look(began + Duration::from_millis(500), counted(300), 5);
        assert_eq!(rates.per_second(), counted(400));
        rates.look(began + Duration::from_millis(1500), counted(300), 5);
        assert_eq!(rates.per_second(), Counted::default());
        assert_eq!((rates.memory_peak(1), rates.memory_peak(9), rates.memory_peak(2)), (7, 9, 9));
    }
}

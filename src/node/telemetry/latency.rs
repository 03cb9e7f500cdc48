//! How often each command ran and how long it took, per core.
//!
//! A core counts with plain loads and stores into atomics that all cores may read. The histogram has four buckets per
//! power of two, so percentiles are at most 25% too high. Commands are identified by number.
//!
//! Invariant: only the core that owns a [`Latency`] writes to it. Readers may see slightly stale values.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Commands that can be counted.
pub const COMMANDS_MAX: usize = 448;
/// The first bucket ends at 256 ns.
const FIRST_OCTAVE: u32 = 8;
/// The last bucket also holds everything from 64 s on.
const LAST_OCTAVE: u32 = 35;
const BUCKETS: usize = 1 + 4 * (LAST_OCTAVE - FIRST_OCTAVE + 1) as usize;
/// The error prefixes of scripts that a core counts by name, and the length of one. Further ones count as `other`.
const CUSTOM_PREFIXES_MAX: usize = 128;
const CUSTOM_PREFIX_BYTES_MAX: usize = 64;
/// The server's own error prefixes.
const ERROR_PREFIXES: [&str; 22] = [
    "ERR",
    "BUSY",
    "CLUSTERDOWN",
    "CROSSSLOT",
    "EXECABORT",
    "INDOUBT",
    "LOADING",
    "MISCONF",
    "MOVED",
    "NOAUTH",
    "NOPERM",
    "NOPROTO",
    "NOQUORUM",
    "NOREPLICAS",
    "NOSCRIPT",
    "NOTBUSY",
    "OOM",
    "TOOMANYSIBLINGS",
    "TRYAGAIN",
    "WRONGPASS",
    "WRONGTYPE",
    "other",
];

/// One command's statistics on one core.
#[derive(Debug)]
struct Counts {
    nanos: AtomicU64,
    failed: AtomicU64,
    rejected: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

#[derive(Debug)]
struct Shared {
    commands: Box<[Counts]>,
    errors: [AtomicU64; ERROR_PREFIXES.len()],
    custom_errors: Mutex<BTreeMap<String, u64>>,
}

/// The command statistics of one core. Clones share the counters.
#[derive(Debug, Clone)]
pub struct Latency {
    shared: Arc<Shared>,
}

/// Adds with a load and a store: only one core writes.
#[inline]
fn add(number: &AtomicU64, more: u64) {
    number.store(number.load(Ordering::Relaxed).wrapping_add(more), Ordering::Relaxed);
}

#[inline]
fn bucket_of(nanos: u64) -> usize {
    let octave = (nanos | 1).ilog2();
    if octave < FIRST_OCTAVE {
        return 0;
    }
    if octave > LAST_OCTAVE {
        return BUCKETS - 1;
    }
    let quarter = (nanos >> (octave - 2) & 3) as usize;
    1 + 4 * (octave - FIRST_OCTAVE) as usize + quarter
}

/// A bucket's exclusive upper bound, in nanoseconds.
fn bucket_end(bucket: usize) -> u64 {
    let Some(above_first) = bucket.checked_sub(1) else {
        return 1 << FIRST_OCTAVE;
    };
    let octave = FIRST_OCTAVE as usize + above_first / 4;
    (5 + above_first as u64 % 4) << (octave - 2)
}

impl Default for Latency {
    fn default() -> Self {
        Self::new()
    }
}

impl Latency {
    /// Creates zeroed counters.
    pub fn new() -> Self {
        let zero = || AtomicU64::new(0);
        let counts =
            |_| Counts { nanos: zero(), failed: zero(), rejected: zero(), buckets: std::array::from_fn(|_| zero()) };
        let commands = (0..COMMANDS_MAX).map(counts).collect();
        Self {
            shared: Arc::new(Shared {
                commands,
                errors: std::array::from_fn(|_| zero()),
                custom_errors: Mutex::default(),
            }),
        }
    }

    /// Counts a run of a command.
    #[inline]
    pub fn record(&self, command: usize, nanos: u64) {
        let counts = &self.shared.commands[command];
        add(&counts.nanos, nanos);
        add(&counts.buckets[bucket_of(nanos)], 1);
    }

    /// How often a command ran.
    pub fn calls(&self, command: usize) -> u64 {
        let buckets = &self.shared.commands[command].buckets;
        buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).sum()
    }

    /// Counts a run, counted by [`Latency::record`] too, that ended with this error reply.
    #[cold]
    pub fn record_failure(&self, command: usize, reply: &[u8]) {
        add(&self.shared.commands[command].failed, 1);
        self.record_error(reply);
    }

    /// Counts a command that was answered with this error reply before it ran.
    #[cold]
    pub fn record_rejection(&self, command: Option<usize>, reply: &[u8]) {
        if let Some(command) = command {
            add(&self.shared.commands[command].rejected, 1);
        }
        self.record_error(reply);
    }

    fn record_error(&self, reply: &[u8]) {
        let text = reply.strip_prefix(b"-").unwrap_or(reply);
        let prefix = text.split(|byte| byte.is_ascii_whitespace()).next().unwrap_or_default();
        let known = ERROR_PREFIXES.iter().position(|known| known.as_bytes() == prefix);
        if known.is_none() && (1..=CUSTOM_PREFIX_BYTES_MAX).contains(&prefix.len()) {
            // Other bytes could break a line of INFO.
            let safe = |byte: &u8| if byte.is_ascii_alphanumeric() { char::from(*byte) } else { '_' };
            let (name, mut custom) = (prefix.iter().map(safe).collect::<String>(), self.custom_errors());
            if custom.len() < CUSTOM_PREFIXES_MAX || custom.contains_key(&name) {
                *custom.entry(name).or_default() += 1;
                return;
            }
        }
        add(&self.shared.errors[known.unwrap_or(ERROR_PREFIXES.len() - 1)], 1);
    }

    /// How often replies began with a word that [`errors`] does not know.
    pub(crate) fn custom_errors(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.shared.custom_errors.lock().expect("a panic ends the process")
    }

    /// Resets all counters. Only the owning core may call this.
    pub fn reset(&mut self) {
        let clear = |number: &AtomicU64| number.store(0, Ordering::Relaxed);
        for counts in &self.shared.commands {
            [&counts.nanos, &counts.failed, &counts.rejected].into_iter().for_each(clear);
            counts.buckets.iter().for_each(clear);
        }
        self.shared.errors.iter().for_each(clear);
        self.custom_errors().clear();
    }
}

/// One command on all cores.
#[derive(Debug)]
pub struct Total {
    /// How often it ran.
    pub calls: u64,
    /// Total run time.
    pub nanos: u64,
    /// Runs that were answered with an error.
    pub failed: u64,
    /// Times that it was refused before it ran.
    pub rejected: u64,
    buckets: [u64; BUCKETS],
}

impl Total {
    /// Sums a command's statistics over all cores.
    pub fn of(cores: &[Latency], command: usize) -> Self {
        let mut total = Self { calls: 0, nanos: 0, failed: 0, rejected: 0, buckets: [0; BUCKETS] };
        for core in cores {
            let counts = &core.shared.commands[command];
            let read = |number: &AtomicU64| number.load(Ordering::Relaxed);
            total.nanos = total.nanos.wrapping_add(read(&counts.nanos));
            total.failed += read(&counts.failed);
            total.rejected += read(&counts.rejected);
            for (sum, bucket) in total.buckets.iter_mut().zip(&counts.buckets) {
                *sum += read(bucket);
            }
        }
        total.calls = total.buckets.iter().sum();
        total
    }

    /// The upper bound of the bucket that contains this quantile, in microseconds.
    pub fn percentile_us(&self, per_mille: u64) -> f64 {
        let wanted = (self.calls * per_mille).div_ceil(1000).max(1);
        let mut seen = 0;
        let reached = self.buckets.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        bucket_end(reached.unwrap_or(0)) as f64 / 1000.0
    }

    /// The cumulative histogram as pairs of microseconds and calls, by powers of two. Empty steps are omitted.
    pub fn cumulative(&self) -> Vec<(i64, i64)> {
        let mut pairs = Vec::new();
        let (mut seen, mut before) = (0, 0);
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            let end = bucket_end(bucket);
            if end.is_power_of_two() && end >= 1024 && seen > before {
                let micros = i64::try_from((end + 500) / 1000).expect("far below 2^63");
                pairs.push((micros, i64::try_from(seen).unwrap_or(i64::MAX)));
                before = seen;
            }
        }
        pairs
    }
}

/// How often replies began with each error word on all cores.
pub fn errors(cores: &[Latency]) -> impl Iterator<Item = (&'static str, u64)> {
    ERROR_PREFIXES.iter().enumerate().map(|(number, prefix)| {
        (*prefix, cores.iter().map(|core| core.shared.errors[number].load(Ordering::Relaxed)).sum())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_tile_the_times() {
        let mut start = 0;
        for bucket in 0..BUCKETS {
            let end = bucket_end(bucket);
            assert_eq!((bucket_of(start), bucket_of(end - 1)), (bucket, bucket));
            assert!(bucket == 0 || end - start <= start / 4, "a quarter at most");
            start = end;
        }
        assert_eq!(start, 1 << (LAST_OCTAVE + 1));
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }
}

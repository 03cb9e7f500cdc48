//! Per-core metrics. Each core writes its own with plain stores, and readers sum them on demand.
//!
//! A core counts in its private [`CoreCounts`], and publishes them about every tick into its [`CoreMetrics`], which
//! have their own cache lines. So counting costs one addition, and readers cause no contention. The values of different
//! cores, and of one publication, may be from slightly different moments.
//!
//! Invariant: only core k stores into entry k, and counters never go down while the process runs.

mod export;
mod histogram;
mod rates;
pub mod replication;
mod requests;
mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::keyspaces::KeyspaceTotals;
use super::ordered_indexes::OrderedIndexReports;
pub use export::{CONTENT_TYPE, render};
pub use histogram::{BUCKETS, Histogram, HistogramSnapshot, bucket_of, bucket_upper_us};
pub use rates::{Counted, Rates};
pub use replication::{REPLICATION_METRICS, figures};
use requests::PublishedDurations;
pub(crate) use requests::RequestDurations;
pub use table::{ADDED_METRICS, AddedMetric, Family, Kind, METRICS, Metric, MetricIndex};

/// The number of variants of [`Metric`].
pub const METRIC_COUNT: usize = METRICS.len();
/// Number of command families.
pub const FAMILY_COUNT: usize = Family::ALL.len();

/// The published metrics of all cores, shared by all threads as an `Arc`.
#[derive(Debug)]
pub struct NodeMetrics {
    started: Instant,
    cores: Box<[CoreMetrics]>,
    /// Rates and peaks, derived by sampling.
    pub rates: Rates,
    /// The use of each keyspace.
    pub(crate) keyspaces: KeyspaceTotals,
    /// The ordered indexes of each core.
    pub(crate) ordered_indexes: OrderedIndexReports,
    /// The HTTP thread counts these two, and core 0 publishes them.
    pub(crate) console_requests: AtomicU64,
    pub(crate) console_refusals: AtomicU64,
}

/// One core's published numbers. Aligned so that no two cores share a cache line, nor a pair that is fetched together.
#[derive(Debug)]
#[repr(align(128))]
pub struct CoreMetrics {
    values: [AtomicU64; MetricIndex::COUNT],
    /// The last watchdog beat, in milliseconds since the node started, plus one; 0 for none.
    last_turn: AtomicU64,
    /// The keys for which clients wait, and those whose deletion would end a wait. They are published at once.
    blocking_keys: [AtomicU64; 2],
    latencies: [Histogram; FAMILY_COUNT],
    requests: PublishedDurations,
    /// The CPU time of the core's thread, in microseconds.
    busy_us: AtomicU64,
    /// The values at the last CONFIG RESETSTAT. INFO subtracts them; exported counters are never reset.
    forgotten: [AtomicU64; MetricIndex::COUNT],
}

/// One core's own numbers, not shared.
#[derive(Debug, Clone)]
pub struct CoreCounts {
    values: [u64; MetricIndex::COUNT],
    latencies: [HistogramSnapshot; FAMILY_COUNT],
    /// The durations of its clients' requests, from arrival to the ready reply.
    pub(crate) requests: RequestDurations,
}

impl NodeMetrics {
    /// Creates zeroed metrics for `cores` cores.
    pub fn new(cores: u16) -> Arc<Self> {
        assert!(cores > 0);
        let cores = (0..cores).map(|_| CoreMetrics::new()).collect();
        Arc::new(Self {
            started: Instant::now(),
            cores,
            rates: Rates::default(),
            keyspaces: KeyspaceTotals::default(),
            ordered_indexes: OrderedIndexReports::default(),
            console_requests: AtomicU64::new(0),
            console_refusals: AtomicU64::new(0),
        })
    }

    /// As if the node had started that long ago.
    #[cfg(test)]
    pub(crate) fn started_ago(cores: u16, ago: Duration) -> Arc<Self> {
        let mut metrics = Arc::into_inner(Self::new(cores)).expect("the only one");
        metrics.started = Instant::now().checked_sub(ago).expect("the machine runs for longer");
        Arc::new(metrics)
    }

    /// One entry a core.
    pub fn cores(&self) -> &[CoreMetrics] {
        &self.cores
    }

    /// Feeds the watchdog: the event loop of `core` is running. Called about every tick, also when idle.
    pub fn beat(&self, core: u16) {
        self.cores[usize::from(core)].last_turn.store(self.now_ms() + 1, Ordering::Relaxed);
    }

    /// Milliseconds since each core's last beat, or since the node started if it has had none.
    pub fn silence_ms(&self) -> impl Iterator<Item = u64> + '_ {
        let now = self.now_ms();
        self.cores.iter().map(move |core| now.saturating_sub(core.last_turn.load(Ordering::Relaxed).saturating_sub(1)))
    }

    /// The sum of a metric over all cores.
    pub fn sum(&self, metric: impl Into<MetricIndex>) -> u64 {
        let metric = metric.into();
        self.cores.iter().map(|core| core.get(metric)).fold(0, u64::saturating_add)
    }

    /// The sum of a counter over all cores, since CONFIG RESETSTAT.
    pub fn sum_anew(&self, metric: impl Into<MetricIndex>) -> u64 {
        let metric = metric.into();
        let of = |core: &CoreMetrics| core.get(metric).saturating_sub(core.forgotten[metric.0].load(Ordering::Relaxed));
        self.cores.iter().map(of).fold(0, u64::saturating_add)
    }

    /// Memory in use. The cache counts with its contents, not its capacity.
    pub fn used_bytes(&self) -> u64 {
        self.cores.iter().map(CoreMetrics::used_bytes).sum()
    }

    /// Samples the rates. Called about once a second.
    pub fn look(&self) {
        let commands = Family::ALL.iter().map(|family| self.sum(family.metric())).sum();
        let counted =
            Counted { commands, received: self.sum(Metric::ReceivedBytes), sent: self.sum(Metric::SentBytes) };
        self.rates.look(Instant::now(), counted, self.used_bytes());
    }

    /// The latencies of a family, over all cores.
    pub fn latency(&self, family: Family) -> HistogramSnapshot {
        let mut total = HistogramSnapshot::default();
        for core in &self.cores {
            total.merge(&core.latencies[family as usize].read());
        }
        total
    }

    /// Milliseconds since the node started.
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).expect("no process runs for 500 million years")
    }
}

impl CoreMetrics {
    /// Updates the counts of blocking keys, given the ones that a key belonged to and belongs to now.
    pub(crate) fn count_blocking_key(&self, before: [bool; 2], after: [bool; 2]) {
        for ((count, before), after) in self.blocking_keys.iter().zip(before).zip(after) {
            count.store(count.load(Ordering::Relaxed) + u64::from(after) - u64::from(before), Ordering::Relaxed);
        }
    }

    pub(crate) fn blocking_keys(&self) -> [u64; 2] {
        self.blocking_keys.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    fn new() -> Self {
        Self {
            values: [const { AtomicU64::new(0) }; MetricIndex::COUNT],
            last_turn: AtomicU64::new(0),
            blocking_keys: Default::default(),
            latencies: std::array::from_fn(|_| Histogram::new()),
            requests: PublishedDurations::new(),
            busy_us: AtomicU64::new(0),
            forgotten: [const { AtomicU64::new(0) }; MetricIndex::COUNT],
        }
    }

    /// The published value of a metric.
    pub fn get(&self, metric: impl Into<MetricIndex>) -> u64 {
        self.values[metric.into().0].load(Ordering::Relaxed)
    }

    /// This core's part of [`NodeMetrics::used_bytes`].
    pub(crate) fn used_bytes(&self) -> u64 {
        let unused = self.get(Metric::CacheCapacityBytes).saturating_sub(self.get(Metric::CacheBytes));
        self.get(Metric::MemoryBytes).saturating_sub(unused)
    }

    /// Sets the baseline of [`NodeMetrics::sum_anew`] to the published values. Only the owning core may call this.
    pub fn forget(&self) {
        for (forgotten, value) in self.forgotten.iter().zip(&self.values) {
            forgotten.store(value.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    /// Publishes a core's counts. Only the owning core may call this.
    pub fn publish(&self, counts: &CoreCounts) {
        for (published, value) in self.values.iter().zip(counts.values) {
            published.store(value, Ordering::Relaxed);
        }
        for (published, own) in self.latencies.iter().zip(&counts.latencies) {
            published.write(own);
        }
        self.requests.write(&counts.requests);
    }

    /// Publishes the CPU time of the core's thread. Only the owning core may call this.
    pub(crate) fn publish_busy(&self, cpu_time: Duration) {
        self.busy_us.store(u64::try_from(cpu_time.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

impl CoreCounts {
    /// Creates zeroed counts.
    pub fn new() -> Self {
        Self {
            values: [0; MetricIndex::COUNT],
            latencies: [const { HistogramSnapshot::EMPTY }; FAMILY_COUNT],
            requests: RequestDurations::EMPTY,
        }
    }

    /// Counts `more`.
    #[inline]
    pub fn add(&mut self, metric: impl Into<MetricIndex>, more: u64) {
        let value = &mut self.values[metric.into().0];
        *value = value.wrapping_add(more);
    }

    /// Sets a gauge, or a counter that another component maintains.
    #[inline]
    pub fn set(&mut self, metric: impl Into<MetricIndex>, value: u64) {
        self.values[metric.into().0] = value;
    }

    /// A metric's current value.
    pub fn get(&self, metric: impl Into<MetricIndex>) -> u64 {
        self.values[metric.into().0]
    }

    /// Counts one command of `family` that took so long.
    #[inline]
    pub fn command(&mut self, family: Family, microseconds: u64) {
        self.add(family.metric(), 1);
        self.latencies[family as usize].record(microseconds);
    }
}

impl Default for CoreCounts {
    fn default() -> Self {
        Self::new()
    }
}

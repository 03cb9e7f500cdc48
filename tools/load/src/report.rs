//! A run's results in their stored form: numbers only, with all latencies in microseconds.
//!
//! Invariant: a field that was stored once keeps its name and its unit; new ones have a default, so that older files still
//! compare.

pub(crate) mod page;
mod percentile;
pub(crate) mod text;

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

pub(crate) use self::percentile::Percentile;

/// Version of the stored format.
pub(crate) const FORMAT: u32 = 1;
/// The end of a run gives no meaningful rate if it is shorter than this many seconds.
const PARTIAL_MIN_S: f64 = 0.1;

/// One run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// [`FORMAT`].
    pub format: u32,
    /// When it began, Unix milliseconds.
    pub started_unix_ms: u64,
    /// The arguments that made it.
    pub command: Vec<String>,
    /// `HOST:PORT` as given.
    pub endpoint: String,
    /// Name of the workload.
    pub workload: String,
    /// `open` or `closed`.
    pub mode: String,
    /// Requests a second that were scheduled; `None` in a closed loop.
    pub rate: Option<f64>,
    /// Connections, over all endpoints and threads.
    pub connections: u32,
    /// Requests that a connection has outstanding at most.
    pub pipeline: u32,
    /// Threads that made the load.
    pub threads: u32,
    /// Keys of the workload when it began.
    pub keys: u64,
    /// Seconds that were measured, without the warm-up.
    pub elapsed_s: f64,
    /// Requests that were due in the measured time.
    pub due: u64,
    /// The due requests that were answered without an error.
    pub replies: u64,
    /// `replies` a second.
    pub throughput: f64,
    /// How often each kind of error happened.
    pub errors: BTreeMap<String, u64>,
    /// Latency over all operations.
    pub latency: Latency,
    /// By operation.
    pub operations: BTreeMap<String, Latency>,
    /// Over time.
    pub seconds: Vec<Second>,
    /// Whether the client itself kept up.
    pub generator: Generator,
    /// Verification results, if values were checked.
    pub verification: Option<Verification>,
    /// Steps of the search for the highest rate that meets `slo_us`; empty without one.
    #[serde(default)]
    pub sweep: Vec<Step>,
    /// The target of that search: p99.9 at most this.
    #[serde(default)]
    pub slo_us: Option<f64>,
    /// Hits, misses and bytes; older reports lack them.
    #[serde(default)]
    pub traffic: Option<Traffic>,
    /// The server's first text for each kind of error.
    #[serde(default)]
    pub first_errors: BTreeMap<String, String>,
    /// In a closed loop: the seconds in which requests failed and none succeeded, in the thread with the most.
    #[serde(default)]
    pub outage_s: Option<f64>,
    /// The run ended before its count, because the server had stopped replying.
    #[serde(default)]
    pub gave_up: bool,
    /// What the written values consisted of. It is `None` without values, and in older reports, whose values were
    /// all equal.
    #[serde(default)]
    pub values: Option<String>,
    /// How late a sleeping thread woke on the generator's machine, if that was measured.
    #[serde(default)]
    pub hiccups: Option<Latency>,
}

/// Hits, misses and bytes of the measured time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Traffic {
    /// Lookups that found something.
    pub hits: u64,
    /// Lookups that found nothing.
    pub misses: u64,
    /// `hits` a second.
    pub hits_per_s: f64,
    /// `misses` a second.
    pub misses_per_s: f64,
    /// Bytes of requests a second, without the overhead of TLS and TCP.
    pub sent_bytes_per_s: f64,
    /// Bytes of replies a second, likewise.
    pub received_bytes_per_s: f64,
}

/// A distribution of latencies; all zero when nothing was counted.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Latency {
    /// How many.
    pub count: u64,
    /// Mean.
    pub mean: f64,
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// 99.99th percentile.
    pub p9999: f64,
    /// Largest.
    pub max: f64,
    /// Percentile and latency, for drawing.
    pub curve: Vec<(f64, f64)>,
    /// The percentiles above that had too few samples. They hold the maximum, and are not printed.
    #[serde(default)]
    pub too_few_samples: Vec<Percentile>,
}

/// One second of the run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Second {
    /// Which, from 0 when measuring began.
    pub at: u64,
    /// Answers that came in it.
    pub replies: u64,
    /// Errors in it.
    pub errors: u64,
    /// Median of the answers that came in it.
    pub p50: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// Largest.
    pub max: f64,
    /// Its length in seconds, if the run ended within it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial_s: Option<f64>,
    /// The percentiles above that had too few samples. They hold the maximum, and are not printed.
    #[serde(default)]
    pub too_few_samples: Vec<Percentile>,
    /// The longest stall of the generator's machine that ended in it, if one was measured.
    #[serde(default)]
    pub hiccup_max: Option<f64>,
}

/// The load generator's own performance.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Generator {
    /// CPU time of its busiest thread over the elapsed time, 0 to 1.
    pub cpu_share: f64,
    /// 99th percentile of the send delay caused by the generator itself.
    pub lateness_p99: f64,
    /// Why the generator rather than the server limited the results, if it did.
    pub limited: Option<String>,
}

/// The results of value verification.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Verification {
    /// Reads whose value was checked.
    pub checked: u64,
    /// Values that were never written to their key.
    pub mismatches: u64,
    /// Reads that missed an acknowledged write, returning nothing or an older value.
    pub lost: u64,
    /// Keys read once more at the end.
    pub keys_at_end: u64,
    /// The first few findings, as text.
    pub examples: Vec<String>,
    /// Keys that could not be read at the end.
    #[serde(default)]
    pub unread: u64,
}

/// One rate that was tried.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    /// Wanted, requests a second.
    pub rate: f64,
    /// Answered, requests a second.
    pub throughput: f64,
    /// Median.
    pub p50: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// Errors.
    pub errors: u64,
    /// The client could not make this rate.
    pub generator_limited: bool,
    /// The target was met.
    pub met: bool,
    /// The requests that were answered, which are the samples of the percentiles.
    #[serde(default)]
    pub replies: u64,
}

impl Report {
    /// The share of the due requests that got an error or no reply, 0 to 1.
    pub(crate) fn failed_share(&self) -> f64 {
        self.due.saturating_sub(self.replies) as f64 / self.due.max(1) as f64
    }

    /// The share of a closed loop's time that was an outage, 0 to 1.
    pub(crate) fn outage_share(&self) -> f64 {
        self.outage_s.filter(|_| self.elapsed_s > 0.0).map_or(0.0, |outage_s| outage_s / self.elapsed_s)
    }
}

impl Second {
    /// Its p50, p99, p99.9 and maximum, each only if there were enough samples.
    pub(crate) fn figures(&self) -> [Option<f64>; 4] {
        [
            Percentile::P50.shown(self.p50, self.replies),
            Percentile::P99.shown(self.p99, self.replies),
            Percentile::P999.shown(self.p999, self.replies),
            (self.replies > 0).then_some(self.max),
        ]
    }

    /// Converts one of its counts to a rate.
    pub(crate) fn rate(&self, count: u64) -> f64 {
        count as f64 / self.partial_s.filter(|length| *length > 0.0).unwrap_or(1.0)
    }

    /// False for the few last replies that follow a run's last whole second.
    pub(crate) fn is_shown(&self) -> bool {
        self.at == 0 || self.errors > 0 || self.partial_s.is_none_or(|length| length >= PARTIAL_MIN_S)
    }
}

impl Latency {
    /// Its p50, p90, p99, p99.9, p99.99 and maximum, each only if there were enough samples.
    pub(crate) fn figures(&self) -> [Option<f64>; 6] {
        [
            Percentile::P50.shown(self.p50, self.count),
            Percentile::P90.shown(self.p90, self.count),
            Percentile::P99.shown(self.p99, self.count),
            Percentile::P999.shown(self.p999, self.count),
            Percentile::P9999.shown(self.p9999, self.count),
            (self.count > 0).then_some(self.max),
        ]
    }

    /// Summarises a histogram of nanoseconds.
    pub(crate) fn of(histogram: &Histogram<u64>) -> Self {
        let too_few_samples = Percentile::lacking(&Percentile::OF_RUN, histogram.len());
        if histogram.is_empty() {
            return Self { too_few_samples, ..Self::default() };
        }
        let at = |quantile: f64| micros(histogram.value_at_quantile(quantile));
        let curve = histogram
            .iter_quantiles(5)
            .map(|step| (step.quantile_iterated_to() * 100.0, micros(step.value_iterated_to())));
        Self {
            count: histogram.len(),
            mean: histogram.mean() / 1000.0,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            p9999: at(0.9999),
            max: micros(histogram.max()),
            curve: curve.collect(),
            too_few_samples,
        }
    }
}

/// Converts nanoseconds to microseconds.
pub(crate) fn micros(nanos: u64) -> f64 {
    // Exact for every latency below three months.
    nanos as f64 / 1000.0
}

#[cfg(test)]
pub(crate) mod tests;

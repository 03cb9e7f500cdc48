//! The histogram of whole request durations. Its buckets are log-linear, as in HdrHistogram: four to each doubling from
//! 16 µs to 17 s, so a quantile is off by at most 25 %.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

/// The first bucket holds the durations below 2 to this power, in microseconds.
const FIRST_EXPONENT: usize = 4;
/// The first bucket, four for each of 20 doublings, and one without an upper bound.
const BUCKETS: usize = 1 + 4 * 20 + 1;

/// One core's request durations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentDurations", into = "SentDurations")]
pub(crate) struct RequestDurations {
    counts: [u64; BUCKETS],
    pub(crate) sum_us: u64,
}

/// The form of [`RequestDurations`] that other nodes get: the counts up to the last bucket in use, and the sum.
#[derive(Serialize, Deserialize)]
struct SentDurations(Vec<u64>, u64);

impl From<RequestDurations> for SentDurations {
    fn from(RequestDurations { counts, sum_us }: RequestDurations) -> Self {
        Self(counts[..counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1)].to_vec(), sum_us)
    }
}

impl From<SentDurations> for RequestDurations {
    fn from(SentDurations(counts, sum_us): SentDurations) -> Self {
        Self { counts: std::array::from_fn(|bucket| counts.get(bucket).copied().unwrap_or(0)), sum_us }
    }
}

/// The form of [`RequestDurations`] that other threads read.
#[derive(Debug)]
pub(super) struct PublishedDurations {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

#[inline]
fn bucket_of(microseconds: u64) -> usize {
    if microseconds < 1 << FIRST_EXPONENT {
        return 0;
    }
    let exponent = microseconds.ilog2() as usize;
    let quarter = (microseconds >> (exponent - 2) & 3) as usize;
    (1 + 4 * (exponent - FIRST_EXPONENT) + quarter).min(BUCKETS - 1)
}

/// Every duration in the bucket is below this many microseconds; `None` for the last.
fn upper_us(bucket: usize) -> Option<u64> {
    (bucket + 1 < BUCKETS).then(|| (4 + bucket as u64 % 4) << (bucket / 4 + FIRST_EXPONENT - 2))
}

impl RequestDurations {
    pub(super) const EMPTY: Self = Self { counts: [0; BUCKETS], sum_us: 0 };

    /// Counts `requests` that each took so long.
    #[inline]
    pub(crate) fn record(&mut self, microseconds: u64, requests: u64) {
        self.counts[bucket_of(microseconds)] += requests;
        self.sum_us = self.sum_us.saturating_add(microseconds.saturating_mul(requests));
    }

    /// The number of requests.
    pub(crate) fn count(&self) -> u64 {
        self.counts.into_iter().fold(0, u64::saturating_add)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(count, more)| *count = count.saturating_add(more));
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    /// The requests since an earlier state of this histogram.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        let counts = std::array::from_fn(|bucket| self.counts[bucket] - earlier.counts[bucket]);
        Self { counts, sum_us: self.sum_us - earlier.sum_us }
    }

    /// The duration within which this share of the requests ended, interpolated as by Prometheus.
    pub(crate) fn quantile_us(&self, share: f64) -> Option<u64> {
        let (mut rank, mut lower) = (share * self.count() as f64, 0);
        for (upper, count) in self.buckets() {
            let upper = upper.unwrap_or(lower);
            if count > 0 && rank <= count as f64 {
                return Some(lower + ((upper - lower) as f64 * rank / count as f64) as u64);
            }
            (rank, lower) = (rank - count as f64, upper);
        }
        None
    }

    /// Each bucket's upper bound in microseconds, and its number of requests.
    pub(super) fn buckets(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        self.counts.iter().enumerate().map(|(bucket, count)| (upper_us(bucket), *count))
    }
}

impl PublishedDurations {
    pub(super) fn new() -> Self {
        Self { counts: [const { AtomicU64::new(0) }; BUCKETS], sum_us: AtomicU64::new(0) }
    }

    pub(super) fn write(&self, own: &RequestDurations) {
        for (published, count) in self.counts.iter().zip(&own.counts) {
            published.store(*count, Ordering::Relaxed);
        }
        self.sum_us.store(own.sum_us, Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> RequestDurations {
        RequestDurations {
            counts: std::array::from_fn(|bucket| self.counts[bucket].load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_all_requests_together() {
        let (mut fast, mut slow) = (RequestDurations::EMPTY, RequestDurations::EMPTY);
        assert_eq!(fast.quantile_us(0.5), None);
        fast.record(100, 9980);
        slow.record(50_000, 20);
        fast.add(&SentDurations::from(slow).into());
        assert_eq!([0.5, 0.99, 0.999].map(|share| fast.quantile_us(share).unwrap()), [104, 111, 53_248]);
    }

    #[test]
    fn each_doubling_has_four_buckets() {
        let bounds: Vec<u64> = (0..BUCKETS).map_while(upper_us).collect();
        assert_eq!(bounds[..9], [16, 20, 24, 28, 32, 40, 48, 56, 64]);
        assert_eq!(bounds.last(), Some(&(1 << 24)));
        for (bucket, upper) in bounds.into_iter().enumerate() {
            assert_eq!((bucket_of(upper - 1), bucket_of(upper)), (bucket, bucket + 1));
        }
        assert_eq!((bucket_of(0), bucket_of(u64::MAX)), (0, BUCKETS - 1));
    }
}

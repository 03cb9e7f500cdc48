//! One second of several threads or generators, with its full histograms.
//!
//! Invariant: its histograms and those added to them have the same bounds and digits, so adding them loses nothing.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use hdrhistogram::Histogram;

use crate::clock::SECOND_NS;
use crate::report::{Percentile, Second, micros};
use crate::tally::{DIGITS, SecondTally, histogram_of};

/// What happened in one second. Latencies are in nanoseconds.
#[derive(Debug)]
pub(crate) struct Interval {
    /// Less than a second if the run ended within it.
    pub length_ns: u64,
    /// The requests that failed.
    pub errors: u64,
    /// The latencies of all operations.
    pub all: Histogram<u64>,
    /// The latencies of each operation that had a reply.
    pub operations: BTreeMap<String, Histogram<u64>>,
    /// The machine's stalls. It is empty if they were not measured.
    pub hiccups: Histogram<u64>,
}

impl Interval {
    /// An empty one with the precision of a log.
    pub(crate) fn new() -> Self {
        Self::with_digits(DIGITS)
    }

    /// An empty one with so many significant digits.
    pub(crate) fn with_digits(digits: u8) -> Self {
        let all = histogram_of(digits);
        Self { length_ns: 0, errors: 0, all, operations: BTreeMap::new(), hiccups: histogram_of(digits) }
    }

    /// Adds one thread's second. `names` has the name of each operation.
    pub(crate) fn add_thread(&mut self, second: SecondTally, names: &[String]) {
        self.length_ns = self.length_ns.max(second.length_ns);
        self.errors += second.errors;
        for (name, latencies) in names.iter().zip(second.latencies) {
            if let Some(latencies) = latencies {
                add(&mut self.all, &latencies);
                self.add_operation(name, latencies);
            }
        }
    }

    /// Adds the errors and histograms of another interval, but not its length.
    pub(crate) fn add_counts(&mut self, other: Self) {
        self.errors += other.errors;
        add(&mut self.all, &other.all);
        add(&mut self.hiccups, &other.hiccups);
        for (name, latencies) in other.operations {
            self.add_operation(&name, latencies);
        }
    }

    /// Adds latencies to one operation, but not to `all`.
    pub(crate) fn add_operation(&mut self, name: &str, latencies: Histogram<u64>) {
        match self.operations.entry(name.to_owned()) {
            Entry::Occupied(mut sum) => add(sum.get_mut(), &latencies),
            Entry::Vacant(place) => drop(place.insert(latencies)),
        }
    }

    /// Summarises it as the second with index `at`.
    pub(crate) fn report(&self, at: u64) -> Second {
        let replies = self.all.len();
        let quantile = |quantile| if replies == 0 { 0.0 } else { micros(self.all.value_at_quantile(quantile)) };
        Second {
            at,
            replies,
            errors: self.errors,
            p50: quantile(0.5),
            p99: quantile(0.99),
            p999: quantile(0.999),
            max: micros(self.all.max()),
            partial_s: (self.length_ns < SECOND_NS).then(|| self.length_ns as f64 / 1e9),
            too_few_samples: Percentile::lacking(&Percentile::OF_PART, replies),
            hiccup_max: (!self.hiccups.is_empty()).then(|| micros(self.hiccups.max())),
        }
    }
}

/// Adds one histogram to another.
pub(crate) fn add(sum: &mut Histogram<u64>, part: &Histogram<u64>) {
    sum.add(part).expect("all histograms have the same bounds");
}

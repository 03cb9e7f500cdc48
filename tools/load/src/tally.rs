//! Per-thread counters and latency histograms, and their aggregation.
//!
//! Invariant: every request due in the measured period is counted exactly once, as a reply with its latency or as an
//! error.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::clock::SECOND_NS;
use crate::report::Latency;
use crate::template::Request;
use crate::workload::Operation;

/// Maximum number of distinct error kinds. Further kinds count as "other".
const ERROR_KINDS_MAX: usize = 32;
/// Maximum length of an error's text in the report.
const ERROR_TEXT_BYTES_MAX: usize = 200;
/// A shorter gap between successful requests is no outage.
const OUTAGE_MIN_NS: u64 = 100_000_000;
/// Resolution and maximum of the latency histograms, in nanoseconds.
const LEAST_NS: u64 = 100;
const MOST_NS: u64 = 600_000_000_000;
/// The significant decimal digits of a whole run's histograms, and of those in a log.
pub(crate) const DIGITS: u8 = 3;
/// Those of seconds that are not logged. Their histograms are seven times smaller, so adding them up takes less time
/// from a worker on the same CPU.
pub(crate) const COARSE_DIGITS: u8 = 2;

/// An empty histogram of latencies.
pub(crate) fn histogram() -> Histogram<u64> {
    histogram_of(DIGITS)
}

/// An empty histogram of latencies with so many significant digits.
pub(crate) fn histogram_of(digits: u8) -> Histogram<u64> {
    Histogram::new_with_bounds(LEAST_NS, MOST_NS, digits).expect("the bounds and digits are constants that fit")
}

/// Whether a histogram from a file has the range and the precision of [`histogram`].
pub(crate) fn has_our_bounds(other: &Histogram<u64>) -> bool {
    (other.low(), other.high(), other.sigfig()) == (LEAST_NS, MOST_NS, DIGITS)
}

/// The names of the operations, by [`Operation::index`].
pub(crate) fn operation_names(requests: &[Request]) -> Vec<String> {
    Operation::NAMES.map(str::to_owned).into_iter().chain(requests.iter().map(|request| request.name.clone())).collect()
}

/// One second of one thread.
#[derive(Debug)]
pub(crate) struct SecondTally {
    /// Index of the second.
    at: u64,
    /// The requests that failed in it.
    pub errors: u64,
    /// Latencies by [`Operation::index`]. A histogram is large, so only an operation with a reply has one.
    pub latencies: Vec<Option<Histogram<u64>>>,
    /// Less than a second if the run ended within it.
    pub length_ns: u64,
}

impl SecondTally {
    fn new(at: u64, operations: usize) -> Self {
        Self { at, errors: 0, latencies: vec![None; operations], length_ns: SECOND_NS }
    }
}

/// One thread's counters.
#[derive(Debug)]
pub(crate) struct Tally {
    /// Requests due.
    pub due: u64,
    /// Errors by kind.
    pub errors: BTreeMap<String, u64>,
    /// The server's first text for each kind of error.
    pub first_errors: BTreeMap<String, String>,
    /// Total length of the gaps between successful requests in which a request failed.
    pub outage_ns: u64,
    /// When the current gap began, and whether a request has failed in it.
    gap_start_ns: u64,
    has_failed_in_gap: bool,
    /// Latencies by [`Operation::index`].
    pub latencies: Vec<Histogram<u64>>,
    /// Lookups that found something.
    pub hits: u64,
    /// Lookups that found nothing.
    pub misses: u64,
    /// Bytes of requests.
    pub sent_bytes: u64,
    /// Bytes of replies.
    pub received_bytes: u64,
    /// Send delay caused by the generator itself.
    pub lateness: Histogram<u64>,
    /// CPU time, excluding time spent polling an empty ring.
    pub busy_ns: u64,
    /// Measured time.
    pub elapsed_ns: u64,
    second: SecondTally,
    second_digits: u8,
}

impl Tally {
    /// An empty tally for a workload with so many templates, whose seconds have so many significant digits.
    pub(crate) fn new(templates: usize, second_digits: u8) -> Self {
        Self {
            due: 0,
            errors: BTreeMap::new(),
            first_errors: BTreeMap::new(),
            outage_ns: 0,
            gap_start_ns: 0,
            has_failed_in_gap: false,
            latencies: vec![histogram(); Operation::NAMES.len() + templates],
            hits: 0,
            misses: 0,
            sent_bytes: 0,
            received_bytes: 0,
            lateness: histogram(),
            busy_ns: 0,
            elapsed_ns: 0,
            second: SecondTally::new(0, Operation::NAMES.len() + templates),
            second_digits,
        }
    }

    /// Counts a hit or a miss.
    pub(crate) fn lookup(&mut self, is_hit: bool) {
        self.hits += u64::from(is_hit);
        self.misses += u64::from(!is_hit);
    }

    /// A request was answered.
    pub(crate) fn reply(&mut self, operation: Operation, latency_ns: u64) {
        self.latencies[operation.index()].saturating_record(latency_ns);
        self.second.latencies[operation.index()]
            .get_or_insert_with(|| histogram_of(self.second_digits))
            .saturating_record(latency_ns);
    }

    /// Counts a failed request. `kind` is one word.
    pub(crate) fn error(&mut self, kind: &str) {
        self.add_errors(kind, 1);
    }

    /// Counts several failed requests of one kind.
    pub(crate) fn add_errors(&mut self, kind: &str, count: u64) {
        self.second.errors += count;
        self.has_failed_in_gap = true;
        let known = self.errors.len() < ERROR_KINDS_MAX || self.errors.contains_key(kind);
        *self.errors.entry(if known { kind } else { "other" }.to_owned()).or_default() += count;
    }

    /// Keeps the first text of a kind of error that was counted.
    pub(crate) fn error_text(&mut self, kind: &str, text: &[u8]) {
        if self.errors.contains_key(kind) && !self.first_errors.contains_key(kind) {
            let text = String::from_utf8_lossy(&text[..text.len().min(ERROR_TEXT_BYTES_MAX)]);
            self.first_errors.insert(kind.to_owned(), text.into_owned());
        }
    }

    /// Ends a gap without successful requests: at each of them, and at both ends of the measured time.
    pub(crate) fn end_gap(&mut self, now_ns: u64) {
        let gap_ns = now_ns.saturating_sub(self.gap_start_ns);
        if std::mem::take(&mut self.has_failed_in_gap) && gap_ns >= OUTAGE_MIN_NS {
            self.outage_ns += gap_ns;
        }
        self.gap_start_ns = now_ns;
    }

    /// Requests that were answered.
    pub(crate) fn replies(&self) -> u64 {
        self.latencies.iter().map(Histogram::len).sum()
    }

    /// Requests that failed.
    pub(crate) fn error_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Passes every second before `at` to `ended`, including empty ones.
    pub(crate) fn roll(&mut self, at: u64, mut ended: impl FnMut(SecondTally)) {
        while self.second.at < at {
            let next = SecondTally::new(self.second.at + 1, self.latencies.len());
            ended(std::mem::replace(&mut self.second, next));
        }
    }

    /// Passes the remaining seconds of a run that took `length_ns` to `ended`. The last is partial.
    pub(crate) fn roll_to_end(&mut self, length_ns: u64, mut ended: impl FnMut(SecondTally)) {
        self.roll(length_ns / SECOND_NS, &mut ended);
        self.second.length_ns = length_ns % SECOND_NS;
        self.roll(length_ns / SECOND_NS + 1, ended);
    }

    /// Adds another thread's tally. Busy, elapsed and outage time take the maximum.
    pub(crate) fn add(&mut self, other: &Self) {
        self.due += other.due;
        self.hits += other.hits;
        self.misses += other.misses;
        self.sent_bytes += other.sent_bytes;
        self.received_bytes += other.received_bytes;
        other.errors.iter().for_each(|(kind, count)| *self.errors.entry(kind.clone()).or_default() += count);
        for (mine, theirs) in self.latencies.iter_mut().zip(&other.latencies) {
            mine.add(theirs).expect("the same bounds");
        }
        self.lateness.add(&other.lateness).expect("the same bounds");
        for (kind, text) in &other.first_errors {
            self.first_errors.entry(kind.clone()).or_insert_with(|| text.clone());
        }
        self.outage_ns = self.outage_ns.max(other.outage_ns);
        self.busy_ns = self.busy_ns.max(other.busy_ns);
        self.elapsed_ns = self.elapsed_ns.max(other.elapsed_ns);
    }

    /// Latencies of each operation that occurred.
    pub(crate) fn operations(&self, requests: &[Request]) -> BTreeMap<String, Latency> {
        let each =
            operation_names(requests).into_iter().zip(&self.latencies).filter(|(_, latencies)| !latencies.is_empty());
        each.map(|(name, latencies)| (name, Latency::of(latencies))).collect()
    }

    /// Latencies of all operations.
    pub(crate) fn latency(&self) -> Latency {
        let mut all = histogram();
        self.latencies.iter().for_each(|latencies| all.add(latencies).expect("the same bounds"));
        Latency::of(&all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_add_up() {
        let mut first = Tally::new(0, DIGITS);
        let mut second = Tally::new(0, DIGITS);
        (0..100).for_each(|at| first.reply(Operation::Read, 1_000 * (at + 1)));
        second.reply(Operation::Update, 5_000_000);
        second.error("OOM");
        first.add(&second);
        assert_eq!((first.replies(), first.error_count()), (101, 1));
        let operations = first.operations(&[]);
        assert_eq!(operations.keys().map(String::as_str).collect::<Vec<_>>(), ["read", "update"]);
        assert!((49.0..52.0).contains(&operations["read"].p50), "{:?}", operations["read"].p50);
    }

    #[test]
    fn kinds_of_errors_are_bounded() {
        let mut tally = Tally::new(0, DIGITS);
        (0..100).for_each(|kind| tally.error(&format!("E{kind}")));
        assert_eq!(tally.error_count(), 100);
        assert_eq!(tally.errors.len(), ERROR_KINDS_MAX + 1);
        assert_eq!(tally.errors["other"], 100 - ERROR_KINDS_MAX as u64);
    }
}

//! The bounds that each case has to keep, and the known excesses that the test excuses.

use std::collections::BTreeSet;

use annulus::commands::table::Route;

use super::case::Case;
use super::nodes::{self, Peaks};
use super::scale::{MEMORY_LIMIT_BYTES, MIB, Scale};
use super::vocabulary;
use crate::cell::Topology;

const EXCESSES: &str = include_str!("excesses.txt");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Bound {
    /// The heap grows no more than the accounted memory, the cache and the slack.
    Heap,
    /// No event-loop iteration has more counted work than the scale allows.
    Work,
    /// Resident memory stays within 1.25 times the limit.
    Resident,
    /// A pipeline gets no `OOM`, and every request gets its replies.
    Served,
}

impl Bound {
    pub(super) const ALL: [Self; 4] = [Self::Heap, Self::Work, Self::Resident, Self::Served];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The worst figures of a case, over its requests and the nodes.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) peaks: Peaks,
    /// The last request had this share of the largest size.
    pub(super) share: usize,
    /// The last refusal by a limit.
    pub(super) refusal: Option<String>,
    /// An error that breaks [`Bound::Served`].
    pub(super) failure: Option<String>,
    /// Errors which show that the request was malformed.
    pub(super) mistakes: BTreeSet<String>,
}

impl Outcome {
    pub(super) fn add_peaks(&mut self, of_nodes: &[Peaks]) {
        let worst = &mut self.peaks;
        for peaks in of_nodes {
            if (peaks.unaccounted_bytes(), peaks.heap_bytes) > (worst.unaccounted_bytes(), worst.heap_bytes) {
                worst.heap_bytes = peaks.heap_bytes;
                worst.accounted_bytes = peaks.accounted_bytes;
            }
            worst.live_bytes = worst.live_bytes.max(peaks.live_bytes);
            worst.resident_bytes = worst.resident_bytes.max(peaks.resident_bytes);
            worst.work_ns = worst.work_ns.max(peaks.work_ns);
            worst.cpu_ns = worst.cpu_ns.max(peaks.cpu_ns);
        }
    }

    /// Sorts the errors of a request. Returns whether a limit has refused it.
    pub(super) fn add_errors(&mut self, case: Case<'_>, errors: BTreeSet<String>) -> bool {
        let mut is_refused = false;
        for error in errors.into_iter().filter(|error| !vocabulary::is_expected_error(case.form.row, error)) {
            let lacks_memory = error.starts_with("OOM");
            let is_timeout = crate::has_load_symptom(&format!("-{error}"));
            // One command may be too large ever to fit. Those of a pipeline fit, because their data goes to the disk.
            // Only watched keys stay in memory.
            let has_many_watches = case.form.row.name == "watch" && error.starts_with("OOM open transactions");
            let must_fit = case.shape.is_pipeline() && !has_many_watches;
            if lacks_memory && must_fit || is_timeout || nodes::is_missing_reply(&error) {
                self.failure = Some(error);
            } else if lacks_memory || vocabulary::is_limit_error(&error) {
                self.refusal = Some(error);
                is_refused = true;
            } else {
                self.mistakes.insert(error);
            }
        }
        is_refused
    }

    pub(super) fn exceeded_bounds(&self, case: Case<'_>, topology: Topology, scale: Scale) -> Vec<Bound> {
        // As in Redis, a script keeps the core of a standalone node.
        let may_keep_core = topology != Topology::ThreeNodes && case.form.row.route == Route::Script;
        let is_exceeded = |bound: &Bound| match bound {
            // The node accounts for the whole cache from the start, but allocates it as it fills.
            Bound::Heap => self.peaks.unaccounted_bytes() > scale.slack_bytes + scale.cache_bytes,
            Bound::Work => !may_keep_core && self.peaks.work_ns > scale.iteration_ns,
            Bound::Resident => scale.is_full && self.peaks.resident_bytes > MEMORY_LIMIT_BYTES / 4 * 5,
            Bound::Served => self.failure.is_some(),
        };
        Bound::ALL.into_iter().filter(is_exceeded).collect()
    }

    pub(super) const HEADING: &str = "share  heap MiB  accounted      live  resident   work ms    CPU ms";

    /// A row of the table with [`Outcome::HEADING`]. It ends with the first mistake, or else the failure, or else the refusal.
    pub(super) fn figures(&self) -> String {
        let Peaks { heap_bytes, accounted_bytes, live_bytes, resident_bytes, work_ns, cpu_ns } = self.peaks;
        let [heap, accounted, live, resident] =
            [heap_bytes, accounted_bytes, live_bytes, resident_bytes].map(|bytes| bytes as f64 / MIB as f64);
        let [work, cpu] = [work_ns, cpu_ns].map(|nanoseconds| nanoseconds as f64 / 1e6);
        let error = self.mistakes.first().or(self.failure.as_ref()).or(self.refusal.as_ref());
        let error = error.map_or("", String::as_str);
        let memory = format!("{heap:9.1} {accounted:10.1} {live:9.0} {resident:9.0}");
        format!("{:>5} {memory} {work:9.1} {cpu:9.1}  {error:.100}", self.share)
    }
}

/// Whether `excesses.txt` excuses a case from a bound.
pub(super) fn is_excused(bound: Bound, case: Case<'_>, topology: Topology) -> bool {
    let nodes = if topology == Topology::ThreeNodes { "cluster" } else { "standalone" };
    let excuses = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [its_bound, its_nodes, shape, forms @ ..] = &words[..] else {
            panic!("a line of excesses.txt has a bound, the nodes, a shape and commands: {line}");
        };
        *its_bound == bound.name()
            && ["both", nodes].contains(its_nodes)
            && forms.iter().any(|form| case.matches(&format!("{form}:{shape}")))
    };
    EXCESSES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).any(excuses)
}

//! Dynamo's service level for each fault: the requests that fail, or end more than 300 ms after they were due.
//!
//! A request counts if the design can serve it: a cart request at every running node, and any other at a node that
//! reaches all members but one. Only such a node has a majority of every key's replicas.
//!
//! Invariant: a request that waits behind an earlier one is timed from its due time, also if it is never sent. So there
//! is no coordinated omission.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;

use super::client::{Log, Made};
use super::history::Kind;
use super::reach::{Links, Reach};
use super::report::{PUNCTUAL_NS, listed};
use crate::report::text::write_table;

/// The Dynamo paper's example of an SLA: 300 ms for 99.9 % of the requests.
const LATE_NS: u64 = 300_000_000;
const LATE_ONE_IN: u64 = 1_000;
/// Our own target for errors.
const FAILED_ONE_IN: u64 = 10_000;

/// Counts of requests. A slow error is both failed and late.
#[derive(Debug, Default, Serialize)]
struct Tally {
    due: u64,
    failed: u64,
    late: u64,
    longest_ms: f64,
    /// Requests that the design cannot serve. They are in no other count.
    excluded: u64,
    /// The failed requests by error.
    errors: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize)]
struct Row {
    fault: String,
    workload: &'static str,
    #[serde(flatten)]
    tally: Tally,
}

/// The service level of a run.
#[derive(Debug, Serialize)]
pub(crate) struct ServiceLevel {
    /// In the order in which the faults first began.
    rows: Vec<Row>,
    total: Tally,
    /// Some requests were due, and few enough of them failed or were late.
    pub is_met: bool,
}

impl Tally {
    fn add(&mut self, request: &Made, count: u64, is_servable: bool) {
        if !is_servable {
            self.excluded += count;
            return;
        }
        let latency_ns = request.done_ns - request.due_ns;
        self.due += count;
        self.longest_ms = self.longest_ms.max(latency_ns as f64 / 1e6);
        if latency_ns > LATE_NS {
            self.late += count;
        }
        if let Some(failure) = &request.failure {
            self.failed += count;
            *self.errors.entry(failure.to_string()).or_default() += count;
        }
    }

    fn is_met(&self) -> bool {
        self.due > 0 && self.failed * FAILED_ONE_IN <= self.due && self.late * LATE_ONE_IN <= self.due
    }

    fn cells(&self, fault: &str, workload: &str) -> Vec<String> {
        let mut cells = vec![fault.to_owned(), workload.to_owned()];
        cells.extend([self.due, self.failed, self.late].map(|count| count.to_string()));
        cells.extend([format!("{:.0}", self.longest_ms), self.excluded.to_string(), listed(&self.errors)]);
        cells
    }
}

fn can_serve(links: &Links, node: usize, kind: Kind) -> bool {
    let majority = links.nodes() / 2 + 1;
    links.reaches(node, if kind == Kind::Cart { 1 } else { majority.max(links.nodes() - 1) })
}

/// A client's requests with their counts. The first unsent one stands for all that were late when the load ended.
fn requests(log: &Log, rate: f64) -> impl Iterator<Item = (&Made, u64)> {
    let backlog = log.first_unsent.as_ref().and_then(|first| {
        let overdue_ns = first.done_ns.checked_sub(first.due_ns + LATE_NS)?;
        Some((first, (overdue_ns as f64 / 1e9 * rate).ceil() as u64))
    });
    log.made.iter().map(|request| (request, 1)).chain(backlog)
}

impl ServiceLevel {
    /// Tallies the logs of clients that had `rate` attempts due each second.
    pub(crate) fn measure(logs: &[Log], reach: &Reach, rate: f64) -> Self {
        let mut tallies: BTreeMap<(&str, Kind), Tally> = BTreeMap::new();
        let mut total = Tally::default();
        for log in logs {
            let mut busy_since_ns = 0;
            for (request, count) in requests(log, rate) {
                // A request that has queued is affected by the faults that delayed the ones before it.
                if request.begun_ns <= request.due_ns + PUNCTUAL_NS && !request.follows_read {
                    busy_since_ns = request.due_ns;
                }
                // A fault that begins when the request is already late is no excuse, except for an error.
                let late_ns = request.due_ns + LATE_NS;
                let end_ns = if request.is_done() { request.done_ns.min(late_ns) } else { request.done_ns };
                let phases = reach.phases(busy_since_ns, end_ns);
                let is_servable = [busy_since_ns, request.done_ns]
                    .into_iter()
                    .all(|at_ns| phases.iter().all(|phase| can_serve(&phase.links, log.node_at(at_ns), request.kind)));
                let fault = &phases.last().expect("every instant has a phase").name;
                tallies.entry((fault, request.kind)).or_default().add(request, count, is_servable);
                total.add(request, count, is_servable);
            }
        }
        let mut rows: Vec<Row> = tallies
            .into_iter()
            .map(|((fault, kind), tally)| Row { fault: fault.to_owned(), workload: kind.name(), tally })
            .collect();
        rows.sort_by_key(|row| reach.phases(0, u64::MAX).iter().position(|phase| phase.name == row.fault));
        Self { rows, is_met: total.is_met(), total }
    }

    /// Writes the table and the verdict.
    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let head = ["fault", "workload", "due", "failed", "late", "longest ms", "excluded", "errors"];
        let mut table = vec![head.map(str::to_owned).to_vec()];
        table.extend(self.rows.iter().map(|row| row.tally.cells(&row.fault, row.workload)));
        table.push(self.total.cells("all", "all"));
        writeln!(out)?;
        write_table(out, &table)?;
        let Tally { due, failed, late, .. } = self.total;
        let percent = |missed: u64, of: u64| 100.0 * (of - missed) as f64 / of.max(1) as f64;
        writeln!(
            out,
            "\nservice level {}: {:.3} % succeeded (target {}), {:.3} % ended within {} ms (target {})",
            if self.is_met { "met" } else { "missed" },
            percent(failed, due),
            percent(1, FAILED_ONE_IN),
            percent(late, due),
            LATE_NS / 1_000_000,
            percent(1, LATE_ONE_IN),
        )
    }
}

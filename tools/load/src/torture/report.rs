//! The result of a torture run, as text and as JSON.
//!
//! Invariant: a vacuous run (nothing acknowledged or nothing compared) fails, like one that lost data.

use std::collections::BTreeMap;
use std::io::{self, Write};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::client::{Log, Made};
use super::history::Kind;
use super::reach::Reach;
use super::service_level::ServiceLevel;
use super::verdict::Verdict;
use super::workload::Attempt;
use crate::report::Latency;
use crate::report::text::{whole_micros, write_table};

/// A write is available when it is answered within this.
const AVAILABLE_NS: u64 = 1_000_000_000;
/// An attempt that starts later than this was blocked by an earlier one. A shorter delay is scheduling noise.
pub(super) const PUNCTUAL_NS: u64 = 5_000_000;
/// Maximum number of late or failed attempts that are listed.
const EXAMPLES_MAX: usize = 100;
/// The percentage of requests answered in time over two years, as the Dynamo paper reports it (DeCandia et al. 2007).
const PAPER_PERCENT: f64 = 99.9995;

/// One run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Name in the keys of this run.
    pub run: String,
    /// Random seed.
    pub seed: u64,
    /// Seconds of load.
    pub elapsed_s: f64,
    /// Clients.
    pub clients: u32,
    /// Nodes.
    pub nodes: usize,
    /// How often each fault was injected.
    pub faults: BTreeMap<&'static str, u64>,
    /// Why the fault driver gave up, if it did.
    pub fault_driver: Option<String>,
    /// By workload.
    pub verdicts: BTreeMap<&'static str, Verdict>,
    /// Reads during the run that returned a value never written to their key.
    pub invented_reads: u64,
    /// Reads during the run that were checked.
    pub reads_checked: u64,
    /// Answers that were compared at the end.
    pub answers_compared: u64,
    /// Seconds until all nodes agreed; `None` = they never did.
    pub agreed_after_s: Option<f64>,
    /// Write availability.
    pub availability: Availability,
    /// Read availability, including the reads of read-modify-writes.
    pub read_availability: Availability,
    /// Failed attempts by kind.
    pub errors: BTreeMap<String, u64>,
    /// Connections that were made anew.
    pub reconnects: u64,
    /// Each client's longest gap between successful writes, in milliseconds.
    pub longest_gap_ms: Vec<f64>,
    /// Latency of successful writes in microseconds, from their due time.
    pub writes: Latency,
    /// The same for reads.
    pub reads: Latency,
    /// The policy of the carts, if that workload ran.
    pub cart_policy: Option<String>,
    /// `None` for a closed loop, whose requests have no due times.
    pub service_level: Option<ServiceLevel>,
    /// A missed service level fails the run.
    #[serde(skip)]
    pub requires_service_level: bool,
}

/// How often a write, or a read, was answered in time.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Availability {
    /// Attempts made while the client's node could reach a write quorum.
    pub attempts: u64,
    /// The attempts that succeeded within a second.
    pub in_time: u64,
    /// `in_time` as a percentage of `attempts`; 0 without attempts.
    pub percent: f64,
    /// The other attempts, by kind. `late` took more than a second. `behind` took at most a second once started, but
    /// had to wait for its client's earlier request.
    pub missed: BTreeMap<String, u64>,
    /// The first missed attempts: time, node and active faults.
    pub examples: Vec<String>,
    /// Attempts that overlapped a time when the client's node was down or could not reach a write quorum.
    pub apart: u64,
    /// The attempts in `apart` that succeeded within a second.
    pub apart_in_time: u64,
    /// Percentage of the time in which a node could reach a write quorum, averaged over all nodes.
    pub reaching_percent: f64,
}

impl Report {
    /// Whether nothing was lost, and something was compared.
    pub(crate) fn passed(&self) -> bool {
        self.failures().is_empty()
    }

    /// Why it did not pass.
    pub(crate) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (name, verdict) in &self.verdicts {
            if !verdict.is_clean() {
                failures.push(format!("{name}: not what was acknowledged"));
            }
            if verdict.acknowledged == 0 {
                failures.push(format!("{name}: no write was acknowledged, so nothing is shown"));
            }
        }
        if self.verdicts.is_empty() || self.answers_compared == 0 {
            failures.push("nothing was compared".to_owned());
        }
        if self.invented_reads > 0 {
            failures.push(format!("{} reads showed what was never written", self.invented_reads));
        }
        if self.requires_service_level && !self.service_level.as_ref().is_some_and(|level| level.is_met) {
            failures.push("the service level was missed".to_owned());
        }
        failures.extend(self.fault_driver.iter().map(|why| format!("faults: {why}")));
        failures
    }

    /// Writes the text report.
    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<()> {
        writeln!(
            out,
            "run {}, seed {}, {:.1} s, {} clients, {} nodes",
            self.run, self.seed, self.elapsed_s, self.clients, self.nodes
        )?;
        writeln!(out, "faults   {}", listed(&self.faults))?;
        writeln!(out, "errors   {}", listed(&self.errors))?;
        writeln!(out)?;
        write_table(out, &self.verdict_rows())?;
        for example in self.verdicts.values().flat_map(|verdict| &verdict.examples) {
            writeln!(out, "  {example}")?;
        }
        writeln!(out)?;
        self.write_figures(out)?;
        if let Some(policy) = &self.cart_policy {
            writeln!(out, "carts    {policy}")?;
        }
        if let Some(level) = &self.service_level {
            level.write(out)?;
        }
        let failures = self.failures();
        failures.iter().try_for_each(|failure| writeln!(out, "FAILED   {failure}"))?;
        if failures.is_empty() { writeln!(out, "passed: nothing that was acknowledged is lost") } else { Ok(()) }
    }

    fn verdict_rows(&self) -> Vec<Vec<String>> {
        let head = [
            "workload",
            "keys",
            "acknowledged",
            "survived",
            "lost",
            "resurrected",
            "duplicated",
            "invented",
            "diverged",
        ];
        let row = |(name, v): (&&'static str, &Verdict)| {
            let counts =
                [v.keys, v.acknowledged, v.survived, v.lost, v.resurrected, v.duplicated, v.invented, v.diverged];
            std::iter::once((*name).to_owned()).chain(counts.map(|count| count.to_string())).collect()
        };
        std::iter::once(head.map(str::to_owned).to_vec()).chain(self.verdicts.iter().map(row)).collect()
    }

    fn write_figures(&self, out: &mut impl Write) -> io::Result<()> {
        let agreed = self.agreed_after_s.map_or("never".to_owned(), |seconds| format!("after {seconds:.1} s"));
        writeln!(
            out,
            "checked  {} reads on the way, {} answers at the end; nodes agreed {agreed}",
            self.reads_checked, self.answers_compared
        )?;
        for (name, a) in [("writes", &self.availability), ("reads", &self.read_availability)] {
            writeln!(
                out,
                "{name:<8} {:.4} % of {} done within 1 s while the client's node could reach enough others",
                a.percent, a.attempts
            )?;
            if !a.missed.is_empty() {
                writeln!(out, "         the others: {}", listed(&a.missed))?;
            }
            writeln!(out, "         {} of {} that met another time", a.apart_in_time, a.apart)?;
        }
        writeln!(
            out,
            "         nodes could reach enough others {:.2} % of the time; the paper: {PAPER_PERCENT} % of requests",
            self.availability.reaching_percent
        )?;
        let longest = self.longest_gap_ms.iter().copied().fold(0.0, f64::max);
        writeln!(
            out,
            "gaps     {longest:.0} ms at most between two writes of a client; {} new connections",
            self.reconnects
        )?;
        for (name, latency) in [("writes", &self.writes), ("reads", &self.reads)] {
            let [p50, _, p99, p999, ..] = latency.figures().map(whole_micros);
            writeln!(
                out,
                "{name:<8} {} done: mean {:.0} µs, p50 {p50}, p99 {p99}, p99.9 {p999}, max {:.0}",
                latency.count, latency.mean, latency.max
            )?;
        }
        Ok(())
    }
}

pub(super) fn listed(counts: &BTreeMap<impl std::fmt::Display, u64>) -> String {
    let parts: Vec<String> = counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

/// Computes the availability of writes or reads.
///
/// Failures count only from `grace_ns` after the client's node has regained a write quorum.
pub(crate) fn availability(
    wanted: Attempt,
    logs: &[Log],
    reach: &Reach,
    (until_ns, grace_ns): (u64, u64),
) -> Availability {
    let mut sum = Availability { reaching_percent: 100.0 * reach.share(until_ns), ..Availability::default() };
    for log in logs {
        let mut busy_since_ns = 0;
        for made in &log.made {
            // An attempt queued behind earlier ones is affected by the faults that delayed them.
            busy_since_ns = if made.begun_ns > made.due_ns + PUNCTUAL_NS { busy_since_ns } else { made.due_ns };
            if made.attempt != wanted {
                continue;
            }
            let in_time = made.is_done() && made.done_ns - made.due_ns <= AVAILABLE_NS;
            let end = made.done_ns.min(made.due_ns + AVAILABLE_NS);
            let from = made.due_ns.min(busy_since_ns).saturating_sub(grace_ns);
            if reach.holds(&log.nodes, from, end) {
                sum.attempts += 1;
                sum.in_time += u64::from(in_time);
                if !in_time {
                    let late = if made.done_ns - made.begun_ns <= AVAILABLE_NS { "behind" } else { "late" };
                    let kind = made.failure.as_ref().map_or(late.to_owned(), ToString::to_string);
                    if sum.examples.len() < EXAMPLES_MAX {
                        sum.examples.push(told(made, &kind, log, reach));
                    }
                    *sum.missed.entry(kind).or_insert(0) += 1;
                }
            } else {
                sum.apart += 1;
                sum.apart_in_time += u64::from(in_time);
            }
        }
    }
    sum.percent = if sum.attempts == 0 { 0.0 } else { 100.0 * sum.in_time as f64 / sum.attempts as f64 };
    sum
}

/// Describes an attempt that did not succeed in time.
fn told(made: &Made, kind: &str, log: &Log, reach: &Reach) -> String {
    let seconds = |ns: u64| ns as f64 / 1e9;
    let node = log.node_at(made.due_ns);
    let (since_ns, hurt) = reach.hurt_at(made.done_ns);
    let took_ms = 1e3 * seconds(made.done_ns - made.due_ns);
    format!(
        "{:.3} s: node {node}: {kind} after {took_ms:.0} ms; {hurt} since {:.3} s",
        seconds(made.due_ns),
        seconds(since_ns)
    )
}

/// The longest time without a successful write, in milliseconds, including the run's start and end.
pub(crate) fn longest_gap_ms(log: &Log, until_ns: u64) -> f64 {
    let mut last = 0;
    let mut longest = 0;
    let is_done = |made: &&Made| made.attempt == Attempt::Write && made.is_done();
    let done = log.made.iter().filter(is_done).map(|made| made.done_ns);
    for at in done.chain(std::iter::once(until_ns)) {
        longest = longest.max(at.saturating_sub(last));
        last = at;
    }
    longest as f64 / 1e6
}

/// Latencies of the successful attempts of one kind.
pub(crate) fn latency(logs: &[Log], wanted: Attempt) -> Latency {
    let mut histogram = Histogram::<u64>::new_with_bounds(1, 3_600_000_000_000, 3).expect("sound bounds");
    for made in logs.iter().flat_map(|log| &log.made).filter(|made| made.attempt == wanted && made.is_done()) {
        histogram.saturating_record((made.done_ns - made.due_ns).max(1));
    }
    Latency::of(&histogram)
}

/// Verdicts by workload name, including workloads without results.
pub(crate) fn verdicts(kinds: &[Kind], mut found: BTreeMap<Kind, Verdict>) -> BTreeMap<&'static str, Verdict> {
    kinds.iter().map(|kind| (kind.name(), found.remove(kind).unwrap_or_default())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::torture::conversation::Failure;
    use crate::torture::reach::Links;

    const SECOND: u64 = AVAILABLE_NS;

    fn made(due_ns: u64, done_ns: u64, is_done: bool) -> Made {
        let failure = (!is_done).then_some(Failure::Timeout);
        Made {
            kind: Kind::Set,
            attempt: Attempt::Write,
            due_ns,
            begun_ns: due_ns,
            done_ns,
            failure,
            follows_read: false,
        }
    }

    #[test]
    fn availability_tells_the_cut_off_apart() {
        let mut reach = Reach::new(2, 1);
        let mut links = Links::sound(2);
        links.set_up(0, false);
        reach.change(10 * SECOND, links);
        reach.change(20 * SECOND, Links::sound(2));
        let log = Log {
            nodes: vec![(0, 0)],
            made: vec![
                made(0, SECOND, true),
                made(2 * SECOND, 3 * SECOND + 1, true),
                made(5 * SECOND, 5 * SECOND + 9, false),
                made(15 * SECOND, 17 * SECOND, false),
                made(19 * SECOND, 19 * SECOND + 5, true),
                made(30 * SECOND, 30 * SECOND + 5, true),
                Made { begun_ns: 32 * SECOND, ..made(30 * SECOND, 32 * SECOND + 5, true) },
                Made { attempt: Attempt::Read, ..made(31 * SECOND, 31 * SECOND + 5, false) },
            ],
            ..Log::default()
        };
        let logs = [log];
        let sum = availability(Attempt::Write, &logs, &reach, (40 * SECOND, 0));
        assert_eq!(sum.missed, ["behind", "late", "timeout"].map(|kind| (kind.to_owned(), 1)).into());
        assert_eq!(sum.examples[0], "2.000 s: node 0: late after 1000 ms; no node is hurt since 0.000 s");
        let kind = availability(Attempt::Write, &logs, &reach, (40 * SECOND, 11 * SECOND));
        assert_eq!((kind.attempts, kind.apart), (3, 4), "30 is 10 after the fault");
        assert_eq!((sum.attempts, sum.in_time, sum.apart, sum.apart_in_time), (5, 2, 2, 1));
        assert_eq!((sum.percent, sum.reaching_percent), (40.0, 87.5));
        let reads = availability(Attempt::Read, &logs, &reach, (40 * SECOND, 0));
        assert_eq!((reads.attempts, reads.in_time, reads.apart), (1, 0, 0));
    }

    #[test]
    fn gaps_are_between_writes_that_were_done() {
        let writes = vec![made(0, SECOND, true), made(SECOND, 2 * SECOND, false), made(0, 4 * SECOND, true)];
        let log = Log { made: writes, ..Log::default() };
        assert_eq!(longest_gap_ms(&log, 5 * SECOND), 3000.0);
        assert_eq!(longest_gap_ms(&log, 9 * SECOND), 5000.0);
        assert_eq!(longest_gap_ms(&Log::default(), 9 * SECOND), 9000.0);
    }
}

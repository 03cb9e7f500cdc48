//! Runs `annulus-load torture` once: clients write at a given rate, then verify every acknowledged write.
//!
//! Invariant: a run in which nothing was acknowledged, or whose report cannot be read, is an error and never a row of zeros.

use super::process::pinned_first;
use super::results::{Contestant, Metric, Run, Table, Values};
use super::runner::contestant;
use super::server::{Programs, Server, Setup};
use super::table::line;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use support::process::{Process, Signal};

/// Extra time for the verification, which waits for the nodes to converge.
const GRACE: Duration = Duration::from_secs(240);
/// Blind writes, and writes with a context.
const WORKLOADS: &str = "register,siblings";

/// The case that both sides run, and the name of the undisturbed side.
pub(crate) const CASE: &str = "reads and writes, open loop";
pub(crate) const QUIET: &str = "quiet";

/// One run.
pub(crate) struct Torture {
    pub seconds: u32,
    /// Attempts a second over all clients; `None` for no limit.
    pub rate: Option<u32>,
    pub clients: u32,
    /// The keys that each workload uses at a time.
    pub keys: u32,
    pub seed: u32,
}

impl Torture {
    /// Everything after the program's name.
    fn arguments(&self, ports: &[u16], report: &str) -> Vec<String> {
        let endpoints: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let numbers = [self.clients, self.seconds, self.keys, self.seed].map(|number| number.to_string());
        let [clients, seconds, keys, seed] = &numbers;
        let words = ["torture", "--endpoints", &endpoints.join(","), "--workload", WORKLOADS];
        let rest = ["--clients", clients, "--seconds", seconds, "--keys", keys, "--seed", seed, "--json", report];
        let rate = self.rate.map(|rate| format!("--rate={rate}"));
        words.iter().chain(&rest).map(|word| (*word).to_string()).chain(rate).collect()
    }

    /// An empty table that compares disturbed runs with quiet ones.
    pub(crate) fn table(
        &self,
        setup: &Setup,
        side: &str,
        rounds: u32,
        (columns, note): (Vec<Metric>, String),
    ) -> Table {
        let Torture { seconds, rate, clients, .. } = self;
        let load = rate.map_or("Reads and writes".into(), |rate| format!("{rate} reads and writes a second"));
        let named = |name: &str| Contestant { name: name.into(), ..contestant(setup) };
        Table {
            title: format!("{load} of {clients} clients, {rounds} runs of {seconds} s each"),
            contestants: vec![named(side), named(QUIET)],
            pairs: vec![(side.into(), QUIET.into())],
            columns,
            runs: Vec::new(),
            notes: vec![note],
        }
    }

    /// Runs against all nodes, calling `beside` repeatedly with the elapsed time.
    pub(crate) fn run(
        &self,
        programs: &Programs,
        server: &mut Server,
        directory: &Path,
        mut beside: impl FnMut(&mut Server, Duration) -> Result<(), String>,
    ) -> Result<Report, String> {
        self.run_until(programs, server, directory, |server, elapsed| beside(server, elapsed).map(|()| false))
    }

    /// The same, and the load ends early when `is_over` says so.
    pub(crate) fn run_until(
        &self,
        programs: &Programs,
        server: &mut Server,
        directory: &Path,
        mut is_over: impl FnMut(&mut Server, Duration) -> Result<bool, String>,
    ) -> Result<Report, String> {
        let (report, log) = (directory.join("torture.json"), directory.join("torture.log"));
        for old in [&report, &log] {
            let _ = std::fs::remove_file(old);
        }
        let ports: Vec<u16> = server.nodes().iter().map(super::node::Node::port).collect();
        let mut command = pinned_first(programs.client_cpu, &programs.load);
        command.args(self.arguments(&ports, &report.to_string_lossy()));
        let (mut process, started) = (Process::spawn_logged(command, "annulus-load", &log)?, Instant::now());
        let deadline = Duration::from_secs(self.seconds.into()) + GRACE;
        let mut goes_on = true;
        let status = process.wait_beside(deadline, |process| {
            server.check_alive()?;
            if goes_on && is_over(server, started.elapsed())? {
                goes_on = false;
                process.signal(Signal::TERM)?;
            }
            Ok(())
        })?;
        let text =
            std::fs::read_to_string(&report).map_err(|error| process.failure(&format!("left no report: {error}")))?;
        let failure = (!status.success()).then(|| process.failure(&format!("ended with {status}")));
        Ok(Report { failure, ..Report::parse(&text)? })
    }
}

/// The fields that we use of the torture report.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Report {
    verdicts: BTreeMap<String, Verdict>,
    longest_gap_ms: Vec<f64>,
    writes: Latency,
    #[serde(default)]
    errors: BTreeMap<String, u64>,
    agreed_after_s: Option<f64>,
    /// The tool's failure message: a value was lost or invented, or the nodes never converged.
    #[serde(skip)]
    pub failure: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Verdict {
    acknowledged: u64,
    lost: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct Latency {
    count: u64,
    p50: f64,
    p99: f64,
    p999: f64,
}

impl Report {
    fn parse(text: &str) -> Result<Report, String> {
        let report: Report = serde_json::from_str(text)
            .map_err(|error| format!("the report of annulus-load torture is not understood: {error}"))?;
        if report.acknowledged() == 0 || report.writes.count == 0 {
            return Err(format!("no write was acknowledged; errors: {:?}", report.errors));
        }
        if report.longest_gap_ms.is_empty() {
            return Err("the report of annulus-load torture tells no client's gap".into());
        }
        Ok(report)
    }

    /// Writes that were acknowledged.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.verdicts.values().map(|verdict| verdict.acknowledged).sum()
    }

    /// The report's metrics.
    fn values(&self) -> Values {
        let mut gaps = self.longest_gap_ms.clone();
        gaps.sort_by(f64::total_cmp);
        let lost: u64 = self.verdicts.values().map(|verdict| verdict.lost).sum();
        Values::from([
            (Metric::P50Us, self.writes.p50),
            (Metric::P99Us, self.writes.p99),
            (Metric::P999Us, self.writes.p999),
            (Metric::GapMs, gaps[gaps.len() - 1]),
            (Metric::GapMedianMs, gaps[gaps.len() / 2]),
            (Metric::Acknowledged, self.acknowledged() as f64),
            (Metric::Lost, lost as f64),
        ])
    }

    /// Adds the run to a table, with the values in `found`. A failed run is added too.
    pub(crate) fn enter(&self, table: &mut Table, side: &str, round: u32, found: Values) -> Result<(), String> {
        let (mut values, remarks) = (self.values(), self.remarks());
        values.extend(found);
        println!("  {side} · round {round}: {}", line(&table.columns, &values));
        remarks.iter().for_each(|remark| println!("    {remark}"));
        table.runs.push(Run { case: CASE.into(), contestant: side.into(), round, values, remarks });
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// The clients' errors, and whether the nodes failed to converge.
    fn remarks(&self) -> Vec<String> {
        let errors = self.errors.iter().filter(|(_, count)| **count > 0);
        let errors = errors.map(|(kind, count)| format!("{count} errors of kind {kind}"));
        let never = self.agreed_after_s.is_none().then(|| "the nodes never agreed".to_string());
        errors.chain(never).collect()
    }
}

/// A side, a round and its values.
#[cfg(test)]
type Found<'a> = (&'a str, u32, &'a [(Metric, f64)]);

/// A table for tests of verdicts.
#[cfg(test)]
pub(crate) fn table_of(runs: &[Found<'_>]) -> Table {
    let run = |(side, round, values): &Found<'_>| Run {
        case: CASE.into(),
        contestant: (*side).into(),
        round: *round,
        values: values.iter().copied().collect(),
        remarks: Vec::new(),
    };
    let runs = runs.iter().map(run).collect();
    Table {
        title: String::new(),
        contestants: Vec::new(),
        pairs: Vec::new(),
        columns: Vec::new(),
        runs,
        notes: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = r#"{"run":"a","verdicts":{"register":{"keys":1,"acknowledged":40,"survived":39,"lost":1},
        "siblings":{"keys":1,"acknowledged":60,"survived":60,"lost":0}},"agreed_after_s":1.5,
        "errors":{"disconnected":4,"none":0},"longest_gap_ms":[20.0,61.5,30.0],
        "writes":{"count":100,"mean":1,"p50":400.5,"p90":1,"p99":2000,"p999":9000,"p9999":1,"max":1,"curve":[]}}"#;

    #[test]
    fn a_report_becomes_values_and_remarks() {
        let report = Report::parse(REPORT).unwrap();
        let values = report.values();
        assert_eq!((values[&Metric::GapMs], values[&Metric::GapMedianMs]), (61.5, 30.0));
        assert_eq!(
            (values[&Metric::Acknowledged], values[&Metric::Lost], values[&Metric::P999Us]),
            (100.0, 1.0, 9000.0)
        );
        assert_eq!(report.remarks(), ["4 errors of kind disconnected"]);
        let never = Report::parse(&REPORT.replace("_s\":1.5", "_s\":null")).unwrap();
        assert!(never.remarks().contains(&"the nodes never agreed".to_string()));
    }

    #[test]
    fn a_report_without_acknowledged_writes_is_an_error() {
        let none = REPORT
            .replace("\"acknowledged\":40", "\"acknowledged\":0")
            .replace("\"acknowledged\":60", "\"acknowledged\":0");
        assert!(Report::parse(&none).unwrap_err().contains("disconnected"));
        assert!(Report::parse(&REPORT.replace("[20.0,61.5,30.0]", "[]")).is_err());
        assert!(Report::parse("{}").is_err());
    }

    #[test]
    fn arguments_say_all_that_matters() {
        let torture = Torture { seconds: 24, rate: Some(3000), clients: 12, keys: 2000, seed: 3 };
        let wanted = "torture --endpoints 127.0.0.1:1,127.0.0.1:2 --workload register,siblings --clients 12 \
                      --seconds 24 --keys 2000 --seed 3 --json r.json --rate=3000";
        assert_eq!(torture.arguments(&[1, 2], "r.json").join(" "), wanted);
    }
}

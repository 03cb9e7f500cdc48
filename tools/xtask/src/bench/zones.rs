//! The zones suite: `annulus dev` with three distant zones, first healthy, then with one zone destroyed.
//!
//! Invariant: the zone is cut off before it is killed, so that the relay delivers none of its copies afterwards.

use super::node::{ANSWER, LOOK};
use super::process::pinned;
use super::results::Metric::{self, Acknowledged, Errors, Hints, Lost, P50Us, P99Us};
use super::results::{Contestant, Results, Run, Table, Values};
use super::runner::{Context, remove};
use super::scrape::Page;
use super::server::METRICS_OFFSET;
use super::verdict::{at_most, median};
use super::{table, wire};
use crate::shell;
use std::time::{Duration, Instant};
use support::process::Process;

const LAYOUTS: [Layout; 4] = [
    Layout { nodes: 3, round_trip_ms: 80 },
    Layout { nodes: 3, round_trip_ms: 150 },
    Layout { nodes: 6, round_trip_ms: 80 },
    Layout { nodes: 6, round_trip_ms: 150 },
];
/// Each client has one command in flight. They are spread evenly over the nodes.
const CLIENTS: u16 = 24;
/// From one node's port to the next, as `annulus dev` assigns them.
const PORT_STEP: u16 = 100;
const START: Duration = Duration::from_secs(60);
/// Clients write for this long before and after the zone's end.
const AROUND_LOSS: Duration = Duration::from_secs(1);
const KEYS_PER_READ: usize = 200;
const HEALTHY: &str = "all, while healthy";
const DESTROYED: &str = "SET, zone 0 destroyed";
/// The target for SET and GET.
const ROUND_TRIPS_MAX: f64 = 1.2;

#[derive(Clone, Copy)]
struct Layout {
    nodes: u16,
    round_trip_ms: u32,
}

impl Layout {
    fn name(self) -> String {
        format!("{} nodes, {} ms", self.nodes, self.round_trip_ms)
    }

    fn arguments(self) -> String {
        format!("dev --zones 3 --nodes {} --rtt {}", self.nodes, self.round_trip_ms)
    }
}

/// The commands of all clients.
#[derive(Default)]
struct Outcome {
    /// The key and the latency of each that succeeded.
    served: Vec<(String, Duration)>,
    errors: u64,
}

/// Runs it.
pub(crate) fn run(context: &Context) -> (Table, Result<(), String>) {
    let contestant =
        |layout: Layout| Contestant { name: layout.name(), command: format!("annulus {}", layout.arguments()) };
    let mut table = Table {
        title: format!("Three zones, and {CLIENTS} clients with one command in flight each"),
        contestants: LAYOUTS.map(contestant).into(),
        pairs: Vec::new(),
        columns: vec![P50Us, P99Us, Hints, Errors, Acknowledged, Lost],
        runs: Vec::new(),
        notes: vec!["Every command has its own connection. No two clients share a key.".into()],
    };
    let mut runs = (1..=context.options.rounds).flat_map(|round| LAYOUTS.map(|layout| (round, layout)));
    let result = runs.try_for_each(|(round, layout)| {
        for (case, values) in measure(context, layout)? {
            println!("  {} · {case} · round {round}: {}", layout.name(), table::line(&table.columns, &values));
            table.runs.push(Run { case: case.into(), contestant: layout.name(), round, values, remarks: Vec::new() });
        }
        remove(context.scratch)
    });
    (table, result)
}

fn measure(context: &Context, layout: Layout) -> Result<Vec<(&'static str, Values)>, String> {
    let (programs, directory, log) = (context.programs, context.scratch.join("zones"), context.scratch.join("log"));
    let mut command = pinned(&[programs.server_cpu, programs.second_cpu], &programs.annulus);
    command.args(layout.arguments().split(' ')).arg(format!("--base-port={}", programs.first_port));
    command.arg("--dir").arg(&directory);
    let mut cluster = Process::spawn_logged(command, "annulus dev", &log)?;
    cluster.wait_line("ready ", START)?;
    let ports: Vec<u16> = (0..layout.nodes).map(|node| programs.first_port + node * PORT_STEP).collect();
    let mut cases = measure_healthy(&ports, Duration::from_secs(context.options.seconds.into()))?;
    let tell = |fault: &str| {
        let mut command = std::process::Command::new(&programs.annulus);
        shell::output(command.args(["dev", fault, "--zone", "0", "--dir"]).arg(&directory))
    };
    let written = std::thread::scope(|scope| {
        let writers = scope.spawn(|| load(&ports, 2 * AROUND_LOSS, &["SET", "last", "1"]));
        std::thread::sleep(AROUND_LOSS);
        tell("cut").and_then(|_| tell("kill")).map(|_| writers.join().expect("a client does not panic"))
    })?;
    let keys: Vec<&str> = written.served.iter().map(|(key, _)| key.as_str()).collect();
    let lost = count_missing(ports[1], &keys)?;
    cases.push((DESTROYED, Values::from([(Acknowledged, keys.len() as f64), (Lost, lost as f64)])));
    cluster.stop(START).map(|()| cases)
}

fn measure_healthy(ports: &[u16], duration: Duration) -> Result<Vec<(&'static str, Values)>, String> {
    let (mut cases, mut errors, mut hints) = (Vec::new(), 0, 0);
    let commands: [&[&'static str]; 3] = [&["SET", "key", "1"], &["GET", "key"], &["INCR", "counter"]];
    for words in commands {
        let Outcome { mut served, errors: failed } = load(ports, duration, words);
        served.sort_by_key(|(_, latency)| *latency);
        let percentile = |(metric, percent): (Metric, usize)| {
            Some((metric, served.get(served.len() * percent / 100)?.1.as_secs_f64() * 1e6))
        };
        cases.push((words[0], [(P50Us, 50), (P99Us, 99)].into_iter().filter_map(percentile).collect()));
        errors += failed;
    }
    for port in ports {
        let page = Page::of(port + METRICS_OFFSET, ANSWER)?;
        hints += page.count("hints_taken")? + page.count("hints_own")?;
    }
    cases.push((HEALTHY, Values::from([(Hints, hints as f64), (Errors, errors as f64)])));
    Ok(cases)
}

/// Each client sends the command again and again, with its own number and a count after the key.
fn load(ports: &[u16], duration: Duration, words: &[&str]) -> Outcome {
    let end = Instant::now() + duration;
    let client = |number: u16| {
        let (port, mut outcome) = (ports[usize::from(number) % ports.len()], Outcome::default());
        while Instant::now() < end {
            let (key, began) = (format!("{}:{number}:{}", words[1], outcome.served.len()), Instant::now());
            match wire::ask(port, &[&[words[0], &key], &words[2..]].concat(), ANSWER) {
                Err(error) if !error.ends_with(wire::NO_VALUE) => {
                    outcome.errors += 1;
                    std::thread::sleep(LOOK);
                }
                _ => outcome.served.push((key, began.elapsed())),
            }
        }
        outcome
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(move || client(number))).collect();
        let outcomes = clients.into_iter().map(|client| client.join().expect("a client does not panic"));
        outcomes.fold(Outcome::default(), |all, one| Outcome {
            served: [all.served, one.served].concat(),
            errors: all.errors + one.errors,
        })
    })
}

fn count_missing(port: u16, keys: &[&str]) -> Result<usize, String> {
    let mut missing = 0;
    for keys in keys.chunks(KEYS_PER_READ) {
        let values = wire::ask(port, &[&["MGET"], keys].concat(), ANSWER)?;
        missing += keys.len() - values.lines().filter(|value| *value == "1").count();
    }
    Ok(missing)
}

/// Judges the results against the targets. Counts are summed over the rounds.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let mut lines = Vec::new();
    for layout in LAYOUTS {
        let name = layout.name();
        for case in ["SET", "GET"] {
            let p99_us = median(&results.tables, case, &name, P99Us);
            let round_trips = p99_us.map(|us| us / 1e3 / f64::from(layout.round_trip_ms));
            lines.push(at_most(&format!("{name}: p99 of {case} in round trips"), round_trips, ROUND_TRIPS_MAX));
        }
        for (case, metric) in [(HEALTHY, Hints), (HEALTHY, Errors), (DESTROYED, Lost)] {
            let values = results.tables.iter().flat_map(|table| table.values(case, &name, metric));
            let sum = values.map(|(_, value)| value).reduce(|sum, value| sum + value);
            lines.push(at_most(&format!("{name}: {}", metric.title()), sum, 0.0));
        }
    }
    lines
}

use super::*;
use crate::bench::results::{Run, Values, example};
use crate::bench::runner::contestant;
use crate::bench::{headline, peers};
use std::collections::BTreeMap;

/// One round of made-up figures. Valkey has the better rate and Redis the better CPU time, and WAIT costs both a half
/// of their rate. `ours` gives the rate, the CPU time and the p99 of Annulus in a case.
pub(crate) fn results_of(suite: &str, blocks: &[Block], ours: impl Fn(&str) -> [f64; 3]) -> Results {
    let versions = ["annulus 0.2.0 (0123456789ab)", "Redis server 8.8.0", "Valkey server 9.1.0"];
    let mut results = example(suite, &versions, Vec::new());
    let empty = results.tables.remove(0);
    for block in blocks {
        let mut table = Table { contestants: block.contestants.iter().map(contestant).collect(), ..empty.clone() };
        for case in &block.cases {
            for server in &block.contestants {
                let figures = match server.name {
                    "valkey" => [100_000.0, 5.0, 400.0],
                    "redis" => [80_000.0, 4.0, 500.0],
                    "valkey with WAIT" => [50_000.0, 10.0, 800.0],
                    "redis with WAIT" => [40_000.0, 8.0, 1_000.0],
                    _ => ours(&case.name),
                };
                let values: Values = [Throughput, CpuUs, P99Us].into_iter().zip(figures).collect();
                let contestant = server.name.into();
                table.runs.push(Run { case: case.name.clone(), contestant, round: 1, values, remarks: Vec::new() });
            }
        }
        results.tables.push(table);
    }
    results
}

fn all_blocks() -> Vec<Block> {
    headline::blocks().into_iter().chain(peers::blocks()).collect()
}

/// The command and the pace of a case, in the same words for both load tools.
fn workload(case: &Case) -> String {
    let closed = |connections: u32, pipeline: u32| format!("{connections} connections, {pipeline} pipelined");
    let (command, pace) = match &case.work {
        Work::Benchmark { command, pipeline } => {
            (if command[0] == "-t" { command[1] } else { command[0] }, closed(CONNECTIONS, *pipeline))
        }
        Work::Load { workload, options, pace } => {
            let replacement = options.windows(2).find(|pair| ["--write", "--command"].contains(&pair[0]));
            let pace = match pace {
                Pace::Closed { connections, pipeline } => closed(*connections, *pipeline),
                Pace::Fixed { rate } => format!("{rate} a second"),
                Pace::Open { share, of, .. } => format!("{share} of {of}"),
            };
            (replacement.map_or(*workload, |pair| pair[1].split(' ').next().unwrap()), pace)
        }
        Work::Idle => ("nothing", String::new()),
    };
    format!("{}, {pace}", command.to_uppercase())
}

#[test]
fn no_load_of_annulus_is_measured_twice() {
    let set = load("a", "set", &[], saturated(1));
    assert_eq!(workload(&set), workload(&benchmark("b", &["-t", "set"], 1)));
    assert_ne!(workload(&set), workload(&load("a", "set", INCR, saturated(1))));

    let mut names_by_load: BTreeMap<String, String> = BTreeMap::new();
    for block in all_blocks() {
        for node in block.contestants.iter().filter(|setup| setup.product == Product::Annulus) {
            for case in &block.cases {
                assert!(!names_by_load.values().any(|name| *name == case.name), "two cases are called {}", case.name);
                let load = format!("{} under {}", node.shown(), workload(case));
                assert_eq!(names_by_load.insert(load, case.name.clone()), None, "{} repeats a load", case.name);
            }
        }
    }
}

#[test]
fn every_aim_is_judged_by_the_suite_that_measures_it() {
    let ours = |_: &str| [150_000.0, 2.0, 200.0];
    let mut lines = peers::verdict(&results_of(peers::SUITE, &peers::blocks(), ours));
    lines.extend(headline::verdict(&results_of(headline::SUITE, &headline::blocks(), ours)));
    assert_eq!(lines.len(), 20);
    assert!(lines.iter().all(|line| !line.contains("NOT MEASURED")), "{lines:#?}");
}

#[test]
fn the_table_compares_one_figure_of_annulus_with_the_better_of_each_pair() {
    let ours = |case: &str| if case.starts_with("GET") { [95_000.0, 4.2, 420.0] } else { [90_000.0, 6.0, 400.0] };
    let text = details(&results_of(headline::SUITE, &headline::blocks(), ours)).unwrap();
    for line in [
        "* AMD EPYC, 2 CPUs, Linux 6.1, ext4",
        "| GET, no pipelining | 95,000 / 100,000 / 80,000 | 0.95 | 4.20 / 5.00 / 4.00 | 1.05 \
         | 420 / 400 / 500 | 1.05 |",
        "| SET on three nodes, no pipelining | 90,000 / 100,000 / 80,000 | **0.90** | 6.00 / 5.00 / 4.00 | **1.50** \
         | 400 / 400 / 500 | 1.00 |",
        "| SET on three nodes, no pipelining, Valkey and Redis with WAIT | 90,000 / 50,000 / 40,000 | 1.80 \
         | 6.00 / 10.0 / 8.00 | 0.75 | 400 / 800 / 1,000 | 0.50 |",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

#[test]
fn there_is_no_table_without_a_peer() {
    let complete = results_of(peers::SUITE, &peers::blocks(), |_| [1.0; 3]);
    let mut without_valkey = complete.clone();
    without_valkey.tables[0].runs.retain(|run| run.contestant != "valkey");
    let mut alone = complete.clone();
    alone.tables[0].contestants.truncate(1);
    assert!(rows(&complete).is_ok() && rows(&without_valkey).is_err() && rows(&alone).is_err());
}

//! The suite `transactions`: Bull, MULTI and LMOVE beside one Redis with `appendfsync always`.
//!
//! Invariant: every run has a new server, and an error reply fails it.

use super::comparison::AOF;
use super::process::pinned;
use super::results::Metric::{CpuUs, P50Us, Throughput};
use super::results::{Results, Run, Table, Values};
use super::runner::{Context, contestant, disturbance, not_measured, remove, spent, summary};
use super::server::{Product, Server, Setup};
use super::table::ratio;
use super::verdict::{at_least, at_most, median};
use crate::clients::install::{self, Interpreter};
use crate::shell;
use std::path::Path;

pub(crate) const SUITE: &str = "transactions";
const REDIS: &str = "redis";
const ONE_CORE: &str = "1 core";
const TWO_CORES: &str = "2 cores";
const ON_ONE: &str = "3 nodes, clients on one";
const ON_ALL: &str = "3 nodes, clients on all";
const BULL: &str = "Bull job";
const IDLE_LMOVE: &str = "idle LMOVE";
const IDLE_INCR: &str = "idle INCR";
/// Each case with its workload and its operations in flight.
const CASES: [(&str, &str); 5] =
    [(BULL, "bull 100"), ("MULTI", "multi 50"), ("LMOVE", "lmove 50"), (IDLE_LMOVE, "lmove 1"), (IDLE_INCR, "incr 1")];

pub(crate) fn run(context: &Context) -> (Table, Result<(), String>) {
    let node = |name| Setup::new(name, Product::Annulus, &["--durability", "sync"]);
    let setups = [
        Setup::new(REDIS, Product::Redis, AOF),
        node(ONE_CORE),
        node(TWO_CORES).with_cores("2"),
        node(ON_ONE).replicated(),
        node(ON_ALL).replicated(),
    ];
    let mut table = Table {
        title: "Transactions, each on disk before its reply".into(),
        contestants: setups.iter().map(contestant).collect(),
        pairs: setups[1..].iter().map(|setup| (setup.name.into(), REDIS.into())).collect(),
        columns: vec![Throughput, CpuUs, P50Us],
        runs: Vec::new(),
        notes: vec![
            "Bull has 100 jobs in flight on one queue. MULTI (INCR and DECR) and LMOVE have 50 connections with two keys \
             each, and the idle cases one. The client is one Node.js process, which can limit the throughput."
                .into(),
            "The three nodes share one CPU, and their CPU times are summed.".into(),
        ],
    };
    table.notes.extend(not_measured(context, &setups));
    let result = install::node(&shell::root().join(shell::target()).join("clients")).and_then(|interpreter| {
        for round in 1..=context.options.rounds {
            for (case, workload) in CASES {
                for setup in setups.iter().filter(|setup| context.programs.of(setup.product).is_some()) {
                    let (values, remarks) = measure(context, &interpreter, setup, workload)?;
                    println!("  {case} · {} · round {round}: {}", setup.name, summary(&values));
                    table.runs.push(Run { case: case.into(), contestant: setup.name.into(), round, values, remarks });
                }
            }
        }
        Ok(())
    });
    (table, result)
}

fn measure(
    context: &Context,
    node: &Interpreter,
    setup: &Setup,
    workload: &str,
) -> Result<(Values, Vec<String>), String> {
    let server = Server::start(context.programs, setup, &context.scratch.join("transactions"))?;
    let script = node.command(&format!("bench_transactions.mjs {workload} {}", context.options.seconds));
    let nodes = if setup.name == ON_ALL { server.nodes() } else { &server.nodes()[..1] };
    let mut client = pinned(&[context.programs.client_cpu], Path::new(script.get_program()));
    client.args(script.get_args()).args(nodes.iter().map(|node| node.port().to_string()));
    client.current_dir(script.get_current_dir().expect("a script runs in its directory"));
    let before = server.cpu()?;
    let output = shell::output(&mut client)?;
    let after = server.cpu()?;
    server.stop().and_then(|()| remove(context.scratch))?;
    let figures: Vec<f64> = output.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    let [operations, seconds, median_us] = figures[..] else { return Err(format!("the client printed {output}")) };
    let cpu_us = spent(&before, &after) as f64 / 1000.0 / operations;
    let values = Values::from([(Throughput, operations / seconds), (CpuUs, cpu_us), (P50Us, median_us)]);
    Ok((values, Vec::from_iter(disturbance(&before, &after, seconds))))
}

/// Judges the results against the targets.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let Some(table) = results.tables.first() else { return Vec::new() };
    let over_redis = |case, name, metric| ratio(table, case, (name, REDIS), metric).map(|spread| spread.median);
    let cpu =
        |case, name, most| at_most(&format!("{case}, {name}: CPU over Redis'"), over_redis(case, name, CpuUs), most);
    let mut lines = Vec::new();
    for (case, _) in &CASES[..3] {
        lines.extend([cpu(*case, ONE_CORE, 1.5), cpu(*case, TWO_CORES, 2.0)]);
    }
    for (name, cpu_max, rate_min) in [(ON_ONE, 5.0, 0.4), (ON_ALL, 7.0, 0.25)] {
        let text = format!("{BULL}, {name}: jobs/s over Redis' (the aim is for a CPU per node)");
        lines.extend([cpu(BULL, name, cpu_max), at_least(&text, over_redis(BULL, name, Throughput), rate_min)]);
    }
    for name in [ONE_CORE, TWO_CORES, ON_ONE] {
        let latency = |case| median(&results.tables, case, name, P50Us);
        let slowdown = latency(IDLE_LMOVE).zip(latency(IDLE_INCR)).map(|(lmove, incr)| lmove / incr);
        lines.push(at_most(&format!("{IDLE_LMOVE}, {name}: latency over INCR's"), slowdown, 2.5));
    }
    lines
}

//! The suite `quorum`: Annulus beside other stores that acknowledge a write when two of three disks have it.
//!
//! In every round each store gets a new cluster. It takes writes at full load, then at a fixed rate, and then loses a
//! node. The stores speak different protocols, so the load comes from this program and not from `annulus-load`.
//!
//! Invariant: all stores get the same keys, values and connections from the same code, and all their nodes share one
//! CPU.

mod bson;
mod connection;
mod etcd;
mod load;
mod mongodb;
mod pause;
pub(super) mod report;
mod resp;
pub(super) mod store;
mod valkey_cluster;

use super::counters::{Kernel, Machine};
use super::results::{Contestant, Metric, Run, Table, Values};
use super::runner::{self, Context, NOT_MEASURED};
use super::server::Server;
use super::table;
use connection::Connection;
use load::{Pace, Tally};
use std::time::Duration;
use store::Store;

pub(crate) const SUITE: &str = "quorum";

/// The cases in the results.
const FULL_LOAD: &str = "full load";
const FIXED_RATE: &str = "fixed rate";
const POOLED: &str = "fixed rate, all rounds together";
const NODE_DIES: &str = "a node dies";

/// The connections of the load. The number divides evenly among three nodes.
const CLIENTS: usize = 48;
/// The writes per second at the fixed rate. Even these take nearly all of the CPU that MongoDB's nodes share.
const RATE: u32 = 200;
/// The fixed rate runs this many times as long as the full load, so that five rounds of five seconds give a p99.9.
const FIXED_RATE_LENGTHS: f64 = 2.1;
const WARM_UP: Duration = Duration::from_secs(1);

const COLUMNS: [Metric; 10] = [
    Metric::Throughput,
    Metric::CpuUs,
    Metric::KernelCpuUs,
    Metric::P50Us,
    Metric::P99Us,
    Metric::P999Us,
    Metric::GapMs,
    Metric::Errors,
    Metric::ClientShare,
    Metric::StolenPercent,
];

/// Measures every store whose program is there. The table keeps the results from before a failure.
pub(crate) fn run(context: &Context) -> (Table, Result<(), String>) {
    let (stores, missing): (Vec<Store>, Vec<Store>) =
        Store::ALL.into_iter().partition(|store| store.is_installed(context.programs));
    let mut table = Table {
        title: "Writes that two of three disks have before the reply".into(),
        contestants: stores
            .iter()
            .map(|store| Contestant { name: store.name().into(), command: store.shown() })
            .collect(),
        pairs: Vec::new(),
        columns: COLUMNS.into(),
        runs: Vec::new(),
        notes: vec![report::CLUSTER_DOES_LESS.into()],
    };
    for store in missing {
        let name = store.name();
        let program = store.program();
        println!("MISSING {program}: {name} is not measured; benches/README.md says how to install it");
        table.notes.push(format!("{NOT_MEASURED} {name}, because `{program}` is not on the path."));
    }
    let result = run_rounds(context, &stores, &mut table);
    let removed = runner::remove(context.scratch);
    (table, result.and(removed))
}

fn run_rounds(context: &Context, stores: &[Store], table: &mut Table) -> Result<(), String> {
    let mut pools = vec![Vec::new(); stores.len()];
    for round in 1..=context.options.rounds {
        for (&store, pool) in stores.iter().zip(&mut pools) {
            let latencies = run_store(context, store, round, table);
            pool.extend(latencies.map_err(|error| format!("{}: {error}", store.name()))?);
            runner::remove(context.scratch)?;
            runner::sync(context.scratch)?;
        }
    }
    for (&store, pool) in stores.iter().zip(pools) {
        record(table, POOLED, store, 1, load::percentiles(pool), Vec::new());
    }
    Ok(())
}

/// Runs one round on a new cluster, and returns the latencies at the fixed rate. The nodes end when this returns.
fn run_store(context: &Context, store: Store, round: u32, table: &mut Table) -> Result<Vec<Duration>, String> {
    let client_cpu = context.programs.client_cpu;
    let length = Duration::from_secs(context.options.seconds.into());
    let mut server = store.start(context.programs, context.scratch)?;
    let mut connections = store.connect(&mut server, CLIENTS)?;

    load::run(&mut connections, Pace::Full, WARM_UP, client_cpu)?;
    let (tally, values) = measure(&mut server, &mut connections, Pace::Full, length, client_cpu)?;
    record(table, FULL_LOAD, store, round, values, tally.remarks());

    let pace = Pace::Fixed { per_second: RATE };
    let (tally, values) = measure(&mut server, &mut connections, pace, length.mul_f64(FIXED_RATE_LENGTHS), client_cpu)?;
    record(table, FIXED_RATE, store, round, values, tally.remarks());
    drop(connections);

    if store.fails_over() {
        let pause = pause::measure(store, &mut server, client_cpu)?;
        let values = Values::from([(Metric::GapMs, pause.as_secs_f64() * 1000.0)]);
        record(table, NODE_DIES, store, round, values, Vec::new());
    }
    Ok(tally.latencies)
}

/// Runs one load, and divides the CPU time of all nodes by the acknowledged writes.
fn measure(
    server: &mut Server,
    connections: &mut [Connection],
    pace: Pace,
    length: Duration,
    client_cpu: usize,
) -> Result<(Tally, Values), String> {
    let machine = Machine::now();
    let kernel = Kernel::now();
    let before = server.cpu()?;
    let tally = load::run(connections, pace, length, client_cpu);
    // A node's death is a better error message than the client's symptoms.
    server.check_alive()?;
    let tally = tally?;
    let spent_us = runner::spent(&before, &server.cpu()?) as f64 / 1000.0;
    let acknowledged = tally.latencies.len() as f64;
    let kernel_us = Kernel::now().since(&kernel) as f64 / 1000.0;
    // Each round keeps its own percentiles, which show whether one bad round has decided the pooled tail.
    let mut values = load::percentiles(tally.latencies.clone());
    values.extend([
        (Metric::Throughput, acknowledged / tally.elapsed.as_secs_f64()),
        (Metric::CpuUs, spent_us / acknowledged),
        (Metric::KernelCpuUs, kernel_us / acknowledged),
        (Metric::StolenPercent, Machine::now().stolen_since(&machine)),
        (Metric::Errors, tally.errors() as f64),
        (Metric::ClientShare, tally.cpu_share()),
    ]);
    Ok((tally, values))
}

fn record(table: &mut Table, case: &str, store: Store, round: u32, values: Values, remarks: Vec<String>) {
    println!("  {case} · {} · round {round}: {}", store.name(), table::line(&COLUMNS, &values));
    for remark in &remarks {
        println!("    {remark}");
    }
    table.runs.push(Run { case: case.into(), contestant: store.name().into(), round, values, remarks });
}

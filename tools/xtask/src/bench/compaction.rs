//! The compaction suite: the effect of log flushes and compactions on the latency of a durable SET, at half of capacity.
//!
//! The same nodes run an open loop of SETs, alternately with compaction running and paused. They work off the backlog of each
//! turn without load. A paused turn is short, because a log that outgrows its segments fills new ones with zeros.
//!
//! Invariant: a turn "compacting" in which nothing was compacted, or one "paused" with any background write, is an error.

pub(crate) mod report;

use super::figures::{self, Figures};
use super::load::{self, Length, Load, Paced, WARM_UP_MS};
use super::results::{Contestant, Metric, Run, Table};
use super::runner::{Context, contestant, remove, summary, under_load};
use super::server::{Server, Setup};

pub(crate) const SUITE: &str = "compaction";
/// The two sides, which are the same nodes.
const COMPACTING: &str = "compacting";
const PAUSED: &str = "paused";
/// The case that measures capacity, and the case of the turns.
const CAPACITY: &str = "SET, closed loop";
const TURNS: &str = "SET at half of capacity";
const CONNECTIONS: u32 = 50;
/// The part of the capacity at which the turns run.
const SHARE: f64 = 0.5;
/// A paused turn writes this part of the log's budget. An idle log has a quarter of its budget free, and two spare segments.
const PAUSED_BUDGET_SHARE: f64 = 0.25;

/// One comparison.
pub(crate) struct Compaction {
    pub setup: Setup,
    /// The setting `hot-log-bytes` of each node.
    pub log_bytes: u64,
    pub keys: u64,
    pub value_bytes: u64,
    /// The length of a turn with compaction.
    pub seconds: u32,
    /// The number of pairs of turns.
    pub rounds: u32,
}

/// One run of the load on one side.
struct Turn {
    case: &'static str,
    side: &'static str,
    round: u32,
    paced: Paced,
    length: Length,
}

/// Runs it.
pub(crate) fn run(context: &Context, plan: &Compaction) -> (Table, Result<(), String>) {
    let side = |name: &str| Contestant { name: name.into(), ..contestant(&plan.setup) };
    let mut table = Table {
        title: plan.setup.name.into(),
        contestants: vec![side(COMPACTING), side(PAUSED)],
        pairs: vec![(COMPACTING.into(), PAUSED.into())],
        columns: vec![
            Metric::Throughput,
            Metric::CpuUs,
            Metric::P50Us,
            Metric::P99Us,
            Metric::P999Us,
            Metric::CompactedMib,
            Metric::StolenPercent,
            Metric::ClientShare,
        ],
        runs: Vec::new(),
        notes: vec![
            "Paused: after `DYN.ADMIN COMPACTION PAUSE`. Compacted: bytes that log flushes and compactions read and wrote \
             during the turn. Stolen: time of all CPUs that the host gave to others."
                .into(),
        ],
    };
    println!("\n{}", table.title);
    let result = measure(context, plan, &mut table);
    let removed = remove(context.scratch);
    (table, result.and(removed))
}

fn measure(context: &Context, plan: &Compaction, table: &mut Table) -> Result<(), String> {
    let mut server = Server::start(context.programs, &plan.setup, &context.scratch.join("compaction"))?;
    load::preload(context.programs, &mut server, plan.keys, plan.value_bytes, context.scratch)?;
    let length = Length::Seconds(plan.seconds);
    let paced = Paced::Closed { connections: CONNECTIONS, pipeline: 1 };
    figures::rest(&mut server)?;
    run_turn(context, plan, &mut server, table, &Turn { case: CAPACITY, side: COMPACTING, round: 1, paced, length })?;
    let rate = SHARE * table.peak(CAPACITY, COMPACTING).ok_or("the capacity was not measured")?;

    for round in 1..=plan.rounds {
        let compacting = Turn { case: TURNS, side: COMPACTING, round, paced: Paced::Open { rate }, length };
        figures::rest(&mut server)?;
        let logged_bytes = run_turn(context, plan, &mut server, table, &compacting)?;

        let bytes_per_set = logged_bytes as f64 / f64::from(plan.setup.copies) / (rate * f64::from(plan.seconds));
        let length = Length::Requests((PAUSED_BUDGET_SHARE * plan.log_bytes as f64 / bytes_per_set) as u64);
        figures::rest(&mut server)?;
        server.ask_all(&["DYN.ADMIN", "COMPACTION", "PAUSE"])?;
        run_turn(context, plan, &mut server, table, &Turn { side: PAUSED, length, ..compacting })?;
        server.ask_all(&["DYN.ADMIN", "COMPACTION", "RESUME"])?;
    }
    server.stop()
}

/// Returns the bytes that all nodes have written to their logs.
fn run_turn(
    context: &Context,
    plan: &Compaction,
    server: &mut Server,
    table: &mut Table,
    turn: &Turn,
) -> Result<u64, String> {
    let Turn { case, side, round, paced, length } = *turn;
    let load = Load {
        workload: "set",
        distribution: "uniform",
        paced,
        keys: plan.keys,
        value_bytes: plan.value_bytes,
        length,
        // Each turn writes other keys, or it would find those of the previous turn in the cache.
        seed: u32::try_from(table.runs.len()).expect("there are few rounds") + 1,
        warm_up_ms: WARM_UP_MS,
        extra: Vec::new(),
    };
    let before = Figures::of(server)?;
    let (mut values, remarks) = under_load(context, server, &load).map_err(|error| format!("{case}: {error}"))?;
    let after = Figures::of(server)?;
    let compacted = after.compacted() - before.compacted();
    values.insert(Metric::CompactedMib, compacted as f64 / f64::from(1 << 20));
    println!("  {case} · {side} · round {round}: {}, compacted {} MiB", summary(&values), compacted >> 20);
    remarks.iter().for_each(|remark| println!("    {remark}"));
    table.runs.push(Run { case: case.into(), contestant: side.into(), round, values, remarks });

    let problem = match (side, compacted) {
        (COMPACTING, 0) => "nothing was compacted; give more --seconds",
        (PAUSED, 1..) => "a paused node has compacted",
        (PAUSED, 0) if after.log_files > before.log_files => "a paused node has filled a new log segment",
        _ => return Ok(after.log_written - before.log_written),
    };
    Err(format!("{case}, round {round}: {problem}"))
}

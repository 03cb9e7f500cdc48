//! The admission suite: client latency at half of capacity while hinted handoff, a join and compaction run together, as
//! in section 6.5 of the Dynamo paper.
//!
//! The load runs in short slices: first without hints and join, then until all hints are delivered and the new node has
//! its partitions. The target is the admission controller's, applied to the clients' latency: twice the quiet p99 plus
//! 0.5 ms. Compaction is not paused for the quiet slices, because a growing log allocates segments, which stalls the disk.
//!
//! Invariant: a full run without hints, without copied records or without compaction is an error.

use super::load::{self, Length, Load, Paced};
use super::node::{ANSWER, Node};
use super::results::{Contestant, Metric, Results, Run, Table, Values};
use super::runner::{Context, contestant, remove, under_load};
use super::scrape::Page;
use super::server::{COPIES, METRICS_OFFSET, Product, START, Server, Setup};
use super::table::line;
use super::verdict::{at_most, median};
use super::{copies, figures, moving};
use std::time::Instant;

const CASE: &str = "SET and GET, open loop";
pub(crate) const QUIET: &str = "quiet";
pub(crate) const BUSY: &str = "hints, join and compaction";
const VALUE_BYTES: u64 = 1_000;
const CONNECTIONS: u32 = 50;
/// The node that is down meanwhile.
const VICTIM: usize = 2;
/// The length of a slice, and the numbers of slices.
pub(crate) const SLICE_SECONDS: u32 = 3;
const QUIET_SLICES: u32 = 4;
const BUSY_SLICES_MAX: u32 = 40;
const WARM_UP_MS: u32 = 100;
const TARGET_MARGIN_US: f64 = 500.0;

/// The size of a run.
#[derive(Clone, Copy)]
pub(crate) struct SlicePlan {
    /// The preloaded data. The first `hinted_keys` are written again while a node is down.
    pub(crate) keys: u64,
    pub(crate) hinted_keys: u64,
    /// The most slices with background work.
    pub(crate) busy_max: u32,
    pub(crate) first_seed: u32,
}

pub(crate) const FULL: SlicePlan =
    SlicePlan { keys: 60_000, hinted_keys: 30_000, busy_max: BUSY_SLICES_MAX, first_seed: 0 };

/// Runs it. The background work must end.
pub(crate) fn run(context: &Context) -> (Table, Result<(), String>) {
    let (table, result) = run_slices(context, FULL);
    let ended =
        ended_after_s(&table).ok_or(format!("the background work has not ended after {BUSY_SLICES_MAX} slices"));
    (table, result.and(ended.map(drop)))
}

/// The time that the background work took, if it has ended.
pub(crate) fn ended_after_s(table: &Table) -> Option<f64> {
    table.runs.last()?.values.get(&Metric::MovedS).copied()
}

pub(crate) fn target_us(quiet_p99_us: f64) -> f64 {
    2.0 * quiet_p99_us + TARGET_MARGIN_US
}

/// Runs slices until the background work or the plan ends.
pub(crate) fn run_slices(context: &Context, plan: SlicePlan) -> (Table, Result<(), String>) {
    let setup = Setup::new("annulus ×3, ×4", Product::Annulus, &["--durability", "sync"]);
    let setup = setup.replicated().with_spares(1).with_metrics();
    let mut table = Table {
        title: format!("{} keys of {VALUE_BYTES} bytes, slices of {SLICE_SECONDS} s", plan.keys),
        contestants: [BUSY, QUIET].map(|name| Contestant { name: name.into(), ..contestant(&setup) }).into(),
        pairs: Vec::new(),
        columns: vec![
            Metric::Throughput,
            Metric::P50Us,
            Metric::P99Us,
            Metric::P999Us,
            Metric::CompactedMib,
            Metric::BackgroundShare,
            Metric::SlowWaitsPercent,
            Metric::MovedS,
        ],
        runs: Vec::new(),
        notes: vec![format!(
            "Three nodes share one CPU, and the fourth joins on the second. Each round is a slice. The load is {} % of the \
             capacity of three. Background share: the mean of the first three nodes at the end of a slice. Moved after: \
             until no hint is kept and all is safe.",
            context.options.load
        )],
    };
    println!("\n{}", table.title);
    let result = measure(context, &setup, plan, &mut table);
    let removed = remove(context.scratch);
    (table, result.and(removed))
}

fn measure(context: &Context, setup: &Setup, plan: SlicePlan, table: &mut Table) -> Result<(), String> {
    let mut server = Server::start(context.programs, setup, &context.scratch.join("admission"))?;
    load::preload(context.programs, &mut server, plan.keys, VALUE_BYTES, context.scratch)?;
    figures::rest(&mut server)?;
    let closed = slice(context, &mut server, Paced::Closed { connections: CONNECTIONS, pipeline: 1 }, plan, 0)?.0;
    let capacity = *closed.get(&Metric::Throughput).ok_or("the capacity was not measured")?;
    println!("  capacity: {capacity:.0} requests a second");
    let open = Paced::Open { rate: capacity * f64::from(context.options.load) / 100.0 };
    for round in 1..=QUIET_SLICES {
        enter(table, QUIET, round, slice(context, &mut server, open, plan, round)?);
    }
    figures::rest(&mut server)?;
    moving::change(&server, "JOIN")?;
    leave_hints(context, &mut server, plan.hinted_keys)?;
    let (began, compacted) = (Instant::now(), total(&server, "compaction_read_bytes")?);
    let mut are_delivered = false;
    for round in 1..=plan.busy_max {
        let (mut values, remarks) = slice(context, &mut server, open, plan, QUIET_SLICES + round)?;
        let has_copied = total(&server, "batch_sent_bytes")? > 0;
        let (hints, draining) = (copies::hints(&server)?, total(&server, "partitions_draining")?);
        // The load itself may leave a hint now and then.
        are_delivered |= hints == 0;
        let has_ended = has_copied && are_delivered && moving::is_safe(&server)?;
        values.extend(has_ended.then(|| (Metric::MovedS, began.elapsed().as_secs_f64())));
        enter(table, BUSY, round, (values, remarks));
        println!("    left: {hints} hints, {draining} partitions to hand off");
        if has_ended && plan.keys == FULL.keys && total(&server, "compaction_read_bytes")? == compacted {
            return Err("nothing was compacted beside the hints and the join".into());
        } else if has_ended {
            break;
        }
    }
    server.stop()
}

/// Writes keys while a node is down, and starts that node again.
fn leave_hints(context: &Context, server: &mut Server, keys: u64) -> Result<(), String> {
    server.node(VICTIM).kill()?;
    load::preload(context.programs, server, keys, VALUE_BYTES, context.scratch)?;
    let hints = copies::hints(server)?;
    println!("  {hints} hints are kept");
    server.node(VICTIM).start()?;
    let serves = |node: &Node| node.ask(&["DYN.ADMIN", "HINTS"], ANSWER).is_ok();
    server.node(VICTIM).wait_until(START, serves)?;
    if hints == 0 { Err("no hint was kept for the node that was down".into()) } else { Ok(()) }
}

/// Runs one slice of the load; returns its values and remarks.
fn slice(
    context: &Context,
    server: &mut Server,
    paced: Paced,
    plan: SlicePlan,
    number: u32,
) -> Result<(Values, Vec<String>), String> {
    let load = Load {
        workload: "mixed",
        distribution: "uniform",
        paced,
        keys: plan.keys,
        value_bytes: VALUE_BYTES,
        length: Length::Seconds(SLICE_SECONDS),
        seed: plan.first_seed + number,
        warm_up_ms: WARM_UP_MS,
        extra: Vec::new(),
    };
    let before = pages(server)?;
    let (mut values, remarks) = under_load(context, server, &load)?;
    let after = pages(server)?;
    let more = |name| Ok::<_, String>(sum(&after, name)?.saturating_sub(sum(&before, name)?) as f64);
    let compacted = more("compaction_read_bytes")? + more("compaction_written_bytes")?;
    values.insert(Metric::CompactedMib, compacted / f64::from(1 << 20));
    // An older server, measured for comparison, lacks these metrics.
    if let Ok(shares) = sum(&after, "background_share_permille") {
        values.insert(Metric::BackgroundShare, shares as f64 / f64::from(COPIES) / 1000.0);
        let slow = 100.0 * more("foreground_slow_waits")? / more("foreground_waits")?.max(1.0);
        values.insert(Metric::SlowWaitsPercent, slow);
    }
    Ok((values, remarks))
}

fn enter(table: &mut Table, side: &str, round: u32, (values, remarks): (Values, Vec<String>)) {
    println!("  {side} · slice {round}: {}", line(&table.columns, &values));
    remarks.iter().for_each(|remark| println!("    {remark}"));
    table.runs.push(Run { case: CASE.into(), contestant: side.into(), round, values, remarks });
}

fn founders(server: &Server) -> impl Iterator<Item = &Node> {
    server.nodes().iter().take(usize::from(COPIES))
}

fn pages(server: &Server) -> Result<Vec<Page>, String> {
    founders(server).map(|node| Page::of(node.port() + METRICS_OFFSET, ANSWER)).collect()
}

fn sum(pages: &[Page], name: &str) -> Result<u64, String> {
    pages.iter().map(|page| page.count(name)).sum()
}

fn total(server: &Server, name: &str) -> Result<u64, String> {
    sum(&pages(server)?, name)
}

/// Judges the results against the targets.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    judged(&results.tables)
}

fn judged(tables: &[Table]) -> Vec<String> {
    let target = median(tables, CASE, QUIET, Metric::P99Us).map(target_us);
    let over_target = |p99: Option<f64>| Some(p99? / target?);
    let p99s = tables.iter().flat_map(|table| table.values(CASE, BUSY, Metric::P99Us));
    let worst = p99s.map(|(_, p99)| p99).max_by(f64::total_cmp);
    let busy = |metric| median(tables, CASE, BUSY, metric);
    vec![
        at_most("clients' p99 over its target, median slice", over_target(busy(Metric::P99Us)), 1.0),
        at_most("clients' p99 over its target, worst slice", over_target(worst), 1.0),
        at_most("local waits above the controller's targets, median slice, %", busy(Metric::SlowWaitsPercent), 1.0),
        at_most("the background work ends after, s", busy(Metric::MovedS), f64::from(BUSY_SLICES_MAX * SLICE_SECONDS)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::torture::table_of;

    #[test]
    fn the_target_is_twice_the_quiet_p99_and_a_margin() {
        use Metric::P99Us;
        let mut table = table_of(&[
            (QUIET, 1, &[(P99Us, 750.0)]),
            (BUSY, 1, &[(P99Us, 1_000.0)]),
            (BUSY, 2, &[(P99Us, 3_000.0)]),
            (BUSY, 3, &[(P99Us, 1_500.0)]),
        ]);
        table.runs.iter_mut().for_each(|run| run.case = CASE.into());
        let lines = judged(&[table]);
        assert!(lines[0].contains("0.75") && lines[0].ends_with("kept"), "{lines:?}");
        assert!(lines[1].contains("1.50") && lines[1].ends_with("MISSED"), "{lines:?}");
        assert!(lines[3].contains("NOT MEASURED"), "{lines:?}");
    }
}

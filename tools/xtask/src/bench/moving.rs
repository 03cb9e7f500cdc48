//! The moving suite: client latency and bytes copied while a cluster rebalances from three nodes to six and back, under
//! load.
//!
//! The load is an open loop at a fraction of capacity, through all nodes. A round has four runs: three stable members,
//! three more join, six stable members, three leave. A rebalancing run lasts until the status reports SAFE.
//!
//! Invariant: a rebalancing run that copied nothing, or that ends before the rebalance does, is an error.

use super::copies;
use super::figures;
use super::load;
use super::node::{ANSWER, Node};
use super::results::{Contestant, Metric, Results, Table, Values};
use super::runner::{Context, remove};
use super::scrape::Page;
use super::server::{COPIES, METRICS_OFFSET, Product, Server, Setup};
use super::suite::{Options, Part};
use super::table::ratio;
use super::torture::{CASE, QUIET, Report, Torture};
use super::verdict::at_most;
use std::time::{Duration, Instant};

/// The two rebalancing sides, and the side with six stable members.
const JOINING: &str = "joining";
const LEAVING: &str = "leaving";
const SIX: &str = "quiet, six members";
/// The preloaded data to rebalance.
const KEYS: u64 = 200_000;
const VALUE_BYTES: u64 = 1_000;
/// Capacity is found by two short runs: one at this rate, and one without a limit.
const KNOWN_RATE: u32 = 1_000;
const CAPACITY_SECONDS: u32 = 5;
/// The load's clients, with one request in flight each, and the keys that each workload uses at a time. With few
/// clients the capacity would be theirs and not the nodes', and requests would queue in the load generator.
const CLIENTS: u32 = 48;
const TORTURED_KEYS: u32 = 2_000;
/// The polling interval and the timeout of a rebalance.
const LOOK: Duration = Duration::from_millis(500);
const MOVED: Duration = Duration::from_secs(600);
/// The targets: p99.9 relative to the quiet run, and bytes copied relative to the minimum.
const P999_RATIO_MAX: f64 = 2.0;
const COPIED_MAX: f64 = 1.3;

/// One comparison.
pub(crate) struct Moving {
    pub setup: Setup,
    /// The length of a run with stable membership.
    pub seconds: u32,
    /// Rounds of four runs each.
    pub rounds: u32,
}

/// The parts of the suite.
pub(crate) fn parts(options: &Options) -> Vec<Part> {
    let setup = Setup::new("annulus ×3, ×6, ×3", Product::Annulus, &["--durability", "sync"]);
    let setup = setup.replicated().with_spares(COPIES).with_metrics();
    vec![Part::Moving(Moving { setup, seconds: options.moving_seconds, rounds: options.rounds })]
}

/// Runs it.
pub(crate) fn run(context: &Context, plan: &Moving) -> (Table, Result<(), String>) {
    let columns = vec![
        Metric::P50Us,
        Metric::P99Us,
        Metric::P999Us,
        Metric::GapMs,
        Metric::Acknowledged,
        Metric::Lost,
        Metric::MovedS,
        Metric::CopiedShare,
    ];
    let note = format!(
        "Three nodes on one CPU are members at first, with {KEYS} keys of {VALUE_BYTES} bytes, N=3, R=W=2. Three others on the second \
         CPU, where a load generator goes before them, join and leave. Latencies are of writes, from when they were due. A gap is the \
         longest time in which no write of a client succeeded. Moved after: from the command until all is safe; the run ends then. \
         Copied: bytes of records that nodes sent each other because partitions moved, over the size of the copies that had to move. \
         The load is {} % of what these clients reach without a limit, with three members or with six, whichever is less.",
        context.options.load
    );
    let mut table = torture(plan.seconds, None, 0).table(&plan.setup, JOINING, plan.rounds, (columns, note));
    for side in [LEAVING, SIX] {
        table.contestants.push(Contestant { name: side.into(), ..table.contestants[0].clone() });
        table.pairs.push((side.into(), QUIET.into()));
    }
    table.pairs.extend([JOINING, LEAVING].map(|side| (side.into(), SIX.into())));
    println!("\n{}", table.title);
    let result = measure(context, plan, &mut table);
    let removed = remove(context.scratch);
    (table, result.and(removed))
}

fn torture(seconds: u32, rate: Option<u32>, seed: u32) -> Torture {
    Torture { seconds, rate, clients: CLIENTS, keys: TORTURED_KEYS, seed }
}

/// The most attempts a second that these clients get through. Reports count writes, which are a fixed share of the attempts.
fn capacity(context: &Context, server: &mut Server) -> Result<u32, String> {
    figures::rest(server)?;
    let mut writes = |rate| {
        let report = torture(CAPACITY_SECONDS, rate, 0).run(context.programs, server, context.scratch, |_, _| Ok(()));
        report.map(|report| report.acknowledged())
    };
    let (known, most) = (writes(Some(KNOWN_RATE))?, writes(None)?);
    u32::try_from(most * u64::from(KNOWN_RATE) / known).map_err(|error| format!("capacity: {error}"))
}

fn measure(context: &Context, plan: &Moving, table: &mut Table) -> Result<(), String> {
    let mut server = Server::start(context.programs, &plan.setup, &context.scratch.join("moving"))?;
    wait_until(&mut server, |server| {
        let is_known =
            |node: &Node| server.ask(&["DYN.ADMIN", "PLAN", "JOIN", &format!("127.0.0.1:{}", node.port())]).is_ok();
        Ok(spares(server).all(is_known) && is_safe(server)?)
    })?;
    // On one machine six members may do less than three: they bring no CPU and no disk, and share fewer commits.
    let mut with = |word| {
        change(&server, word)?;
        wait_until(&mut server, |server| is_safe(server))?;
        capacity(context, &mut server)
    };
    let (six, three) = (with("JOIN")?, with("LEAVE")?);
    println!("  six members take {six} attempts a second, three {three}");
    let share = (f64::from(six) / f64::from(three)).min(1.0) * f64::from(context.options.load) / 100.0;
    load::preload(context.programs, &mut server, KEYS, VALUE_BYTES, context.scratch)?;
    for round in 1..=plan.rounds {
        // The speed of a shared machine drifts within minutes.
        let rate = (f64::from(capacity(context, &mut server)?) * share) as u32;
        println!("  round {round}: {rate} attempts a second");
        table.notes.push(format!("Round {round}: {rate} attempts a second."));
        for (quiet, word, side) in [(QUIET, "JOIN", JOINING), (SIX, "LEAVE", LEAVING)] {
            // Log flushes left over from the previous run would count against this one.
            figures::rest(&mut server)?;
            let load = torture(plan.seconds, Some(rate), round);
            let report = load.run(context.programs, &mut server, context.scratch, |_, _| Ok(()))?;
            report.enter(table, quiet, round, Values::new())?;
            let (report, found) = move_under(context, &mut server, word, load)?;
            report.enter(table, side, round, found)?;
        }
    }
    server.stop()
}

/// Joins or removes the spare nodes under a load that lasts until the rebalance ends; also returns its time and cost.
fn move_under(context: &Context, server: &mut Server, word: &str, load: Torture) -> Result<(Report, Values), String> {
    let (began, sent_before) = (Instant::now(), sent(server)?);
    let wanted = change(server, word)?;
    let (mut looked, mut moved) = (Instant::now(), None);
    let is_over = |server: &mut Server, _| {
        if looked.elapsed() >= LOOK {
            looked = Instant::now();
            moved = is_safe(server)?.then(|| began.elapsed());
        }
        Ok(moved.is_some())
    };
    let load = Torture { seconds: MOVED.as_secs() as u32, ..load };
    let report = load.run_until(context.programs, server, context.scratch, is_over)?;
    let Some(moved) = moved else { return Err(format!("members still move after the load: {}", status(server)?)) };
    let copied = sent(server)? - sent_before;
    if copied == 0 || wanted == 0 {
        return Err(format!("{copied} bytes were copied, and {wanted} had to be: nothing has moved"));
    }
    let share = copied as f64 / wanted as f64;
    Ok((report, Values::from([(Metric::MovedS, moved.as_secs_f64()), (Metric::CopiedShare, share)])))
}

fn spares(server: &Server) -> impl Iterator<Item = &Node> {
    server.nodes().iter().skip(usize::from(COPIES))
}

/// Joins or removes the spare nodes; returns the bytes that must move.
pub(crate) fn change(server: &Server, word: &str) -> Result<u64, String> {
    let names: Vec<String> = spares(server).map(|node| format!("127.0.0.1:{}", node.port())).collect();
    let words: Vec<&str> = ["DYN.ADMIN", "PLAN", word].into_iter().chain(names.iter().map(String::as_str)).collect();
    let plan = server.ask(&words)?;
    let bytes = copies::values(&plan, "bytes_to_move").next().and_then(|bytes| bytes.parse().ok());
    let bytes = bytes.ok_or_else(|| format!("what would move is not told: {plan}"))?;
    for name in &names {
        let reply = server.ask(&["DYN.ADMIN", word, name])?;
        if reply != "OK" {
            return Err(format!("{word} {name}: {reply}"));
        }
    }
    Ok(bytes)
}

fn status(server: &Server) -> Result<String, String> {
    let reply = server.ask(&["DYN.ADMIN", "STATUS"])?;
    let text = copies::values(&reply, "text").next().map(str::to_string);
    text.ok_or_else(|| format!("the status does not say whether the data is safe: {reply}"))
}

/// Whether the status says that all is safe and nothing moves.
pub(crate) fn is_safe(server: &Server) -> Result<bool, String> {
    Ok(status(server)?.starts_with("SAFE."))
}

/// Polls `is_so` until it holds, up to the rebalance timeout.
pub(crate) fn wait_until(
    server: &mut Server,
    mut is_so: impl FnMut(&mut Server) -> Result<bool, String>,
) -> Result<(), String> {
    let deadline = Instant::now() + MOVED;
    while !is_so(server)? {
        server.check_alive()?;
        if Instant::now() > deadline {
            return Err(format!("members still move after {MOVED:?}: {}", status(server)?));
        }
        std::thread::sleep(LOOK);
    }
    Ok(())
}

/// Bytes of records that all nodes have sent each other, in batches and one by one.
fn sent(server: &Server) -> Result<u64, String> {
    let of = |node: &Node| {
        let page = Page::of(node.port() + METRICS_OFFSET, ANSWER)?;
        Ok(page.count("batch_sent_bytes")? + page.count("exchange_objects_sent")? * VALUE_BYTES)
    };
    server.nodes().iter().map(of).sum()
}

/// Judges the results against the targets.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    results.tables.first().map_or_else(|| vec!["nothing was measured".into()], judged)
}

fn judged(table: &Table) -> Vec<String> {
    let of = |side: &str, metric| table.values(CASE, side, metric).into_iter().map(|(_, value)| value);
    let copied = [JOINING, LEAVING].into_iter().flat_map(|side| of(side, Metric::CopiedShare)).max_by(f64::total_cmp);
    let lost: Vec<f64> = [QUIET, JOINING, SIX, LEAVING].into_iter().flat_map(|side| of(side, Metric::Lost)).collect();
    let tail = |side| {
        let ratio = ratio(table, CASE, (side, QUIET), Metric::P999Us).map(|spread| spread.median);
        at_most(&format!("p99.9 of writes, {side} over {QUIET}, median of the rounds"), ratio, P999_RATIO_MAX)
    };
    vec![
        tail(JOINING),
        tail(LEAVING),
        at_most("bytes copied over those that had to be, largest", copied, COPIED_MAX),
        at_most("acknowledged writes that were lost, all runs", (!lost.is_empty()).then(|| lost.iter().sum()), 0.0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::torture::table_of;

    #[test]
    fn promises_are_judged_by_the_worst_round_and_a_median() {
        use Metric::{CopiedShare, Lost, P999Us};
        let table = table_of(&[
            (QUIET, 1, &[(P999Us, 10.0), (Lost, 0.0)]),
            (JOINING, 1, &[(P999Us, 15.0), (Lost, 0.0), (CopiedShare, 1.1)]),
            (LEAVING, 1, &[(P999Us, 25.0), (Lost, 0.0), (CopiedShare, 1.4)]),
            (QUIET, 2, &[(P999Us, 10.0), (Lost, 0.0)]),
            (JOINING, 2, &[(P999Us, 17.0), (Lost, 0.0), (CopiedShare, 1.0)]),
            (SIX, 2, &[(P999Us, 20.0), (Lost, 2.0)]),
        ]);
        let lines = judged(&table);
        assert!(lines[0].contains("1.60") && lines[0].ends_with("kept"), "{lines:?}");
        assert!(lines[1].contains("2.50") && lines[1].ends_with("MISSED"), "{lines:?}");
        assert!(lines[2].contains("1.40") && lines[2].ends_with("MISSED"), "{lines:?}");
        assert!(lines[3].contains("2.00") && lines[3].ends_with("MISSED"), "{lines:?}");
    }
}

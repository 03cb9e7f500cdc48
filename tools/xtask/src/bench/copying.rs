//! The copying suite: the speed of rebalancing without client load, compared with `cp` of the same files.
//!
//! Invariant: both sides read from the device and end when their copy is on it.

use super::node::ANSWER;
use super::results::{Contestant, Metric, Results, Run, Table, Values};
use super::runner::{Context, contestant, remove};
use super::scrape::Page;
use super::server::{METRICS_OFFSET, Product, Server, Setup};
use super::table::ratio;
use super::verdict::at_least;
use super::{counters, figures, load, moving};
use crate::shell;
use std::path::Path;
use std::time::{Duration, Instant};

const CASE: &str = "all partitions";
const NODE: &str = "annulus";
const CP: &str = "cp";
const VALUE_BYTES: u64 = 1_000;
const KEYS: u64 = 2_000_000;
const KEYS_QUICK: u64 = 200_000;
/// The polling interval and the timeout for the new node's bootstrap.
const LOOK: Duration = Duration::from_millis(50);
const FILLED: Duration = Duration::from_secs(600);
/// The target, as a fraction of the rate of `cp`.
const RATE_MIN: f64 = 0.7;

/// Runs it.
pub(crate) fn run(context: &Context) -> (Table, Result<(), String>) {
    // With a short log nearly everything lies in the files that `cp` copies.
    let setup = Setup::new(NODE, Product::Annulus, &["--hot-log-bytes", "64mb"]).with_spares(1).with_metrics();
    let keys = if context.options.quick { KEYS_QUICK } else { KEYS };
    let mut table = Table {
        title: format!("A second node joins one that has {keys} values of {VALUE_BYTES} bytes"),
        contestants: vec![contestant(&setup), Contestant { name: CP.into(), command: "cp -r, then sync -f".into() }],
        pairs: vec![(NODE.into(), CP.into())],
        columns: vec![Metric::CopyRate, Metric::MovedS],
        runs: Vec::new(),
        notes: vec![
            "The node's rate is from its first batch to its last. Moved after: from the order until all is safe."
                .into(),
        ],
    };
    let result = (1..=context.options.rounds).try_for_each(|round| {
        let mut server = Server::start(context.programs, &setup, &context.scratch.join("copying"))?;
        moving::wait_until(&mut server, |server| moving::is_safe(server))?;
        load::preload(context.programs, &mut server, keys, VALUE_BYTES, context.scratch)?;
        figures::rest(&mut server)?;
        // Nodes read and write past the page cache, so `cp` finds nothing there.
        let copied = copy(&server.nodes()[0].data().join("partitions"), &context.scratch.join("copy"))?;
        for (name, values) in [(CP, copied), (NODE, fill(&mut server)?)] {
            println!("  {name} · round {round}: {:.0} MB/s", values[&Metric::CopyRate]);
            table.runs.push(Run { case: CASE.into(), contestant: name.into(), round, values, remarks: Vec::new() });
        }
        server.stop().and_then(|()| remove(context.scratch))
    });
    (table, result)
}

fn copy(from: &Path, to: &Path) -> Result<Values, String> {
    let sync = || shell::output(shell::command("sync", &["-f"]).arg(from));
    sync()?;
    let began = Instant::now();
    shell::output(shell::command("cp", &["-r", "--reflink=never"]).args([from, to]))?;
    sync()?;
    let took = began.elapsed();
    Ok(Values::from([(Metric::CopyRate, counters::disk_usage(to) as f64 / 1e6 / took.as_secs_f64())]))
}

/// Joins the second node and measures its bootstrap.
fn fill(server: &mut Server) -> Result<Values, String> {
    let (ordered, port) = (Instant::now(), server.nodes()[1].port());
    let reply = server.ask(&["DYN.ADMIN", "JOIN", &format!("127.0.0.1:{port}")])?;
    let (mut began, mut ended, mut bytes) = (ordered, ordered, 0);
    loop {
        std::thread::sleep(LOOK);
        match Page::of(port + METRICS_OFFSET, ANSWER)?.count("batch_taken_bytes")? {
            0 => began = Instant::now(),
            taken if taken > bytes => (ended, bytes) = (Instant::now(), taken),
            _ if moving::is_safe(server)? => break,
            _ => {}
        }
        if reply != "OK" || ordered.elapsed() > FILLED {
            return Err(format!("the second node was not filled; JOIN was answered with {reply}"));
        }
    }
    let rate = bytes as f64 / 1e6 / (ended - began).as_secs_f64();
    Ok(Values::from([(Metric::CopyRate, rate), (Metric::MovedS, ordered.elapsed().as_secs_f64())]))
}

/// Judges the results against the target.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let share = results.tables.first().and_then(|table| ratio(table, CASE, (NODE, CP), Metric::CopyRate));
    vec![at_least("rate over that of cp, median of the rounds", share.map(|spread| spread.median), RATE_MIN)]
}

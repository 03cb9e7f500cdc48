//! Three nodes on one machine: a read quorum of two beside one, and a cluster client beside a client of one node.
//!
//! Invariant: all nodes of one contestant share one CPU, so CPU time per request is that of the whole cluster.

use super::aims::beside;
use super::results::Metric::{self, ClientShare, CpuUs, MeanUs, P50Us, P99Us, P999Us, Throughput};
use super::results::Results;
use super::server::{Product, Setup};
use super::suite::{Block, CONNECTIONS, KEYS, Options, Part, VALUE_BYTES, Whose, closed, in_memory, open};
use super::table::ratio;

/// The names of contestants, as tables and verdicts use them.
const OF_TWO: &str = "R=2";
const OF_ONE: &str = "R=1";
const PLAIN: &str = "through one node";
const CLUSTER: &str = "cluster client";
const COLUMNS: [Metric; 7] = [Throughput, CpuUs, MeanUs, P50Us, P99Us, P999Us, ClientShare];

/// The two comparisons.
pub(crate) fn parts(_: &Options) -> Vec<Part> {
    vec![Part::Loads(reads()), Part::Loads(clients())]
}

fn nodes(name: &'static str) -> Setup {
    Setup::new(name, Product::Annulus, &["--durability", "sync"]).replicated()
}

fn reads() -> Block {
    let read = |name, quorum| {
        Setup::new(name, Product::Annulus, &["--durability", "sync", "--read-quorum", quorum]).replicated()
    };
    let cases = vec![
        closed("GET P1", "get", CONNECTIONS, 1),
        closed("GET P16", "get", CONNECTIONS, 16),
        open("GET open at half of the slower's best P1", "get", 0.5, "GET P1", Whose::Slowest),
    ];
    Block {
        contestants: vec![read(OF_TWO, "2"), read(OF_ONE, "1")],
        pairs: vec![(OF_TWO, OF_ONE)],
        columns: COLUMNS.to_vec(),
        ..in_memory("A read of two of three copies beside one", VALUE_BYTES, KEYS, cases)
    }
}

fn clients() -> Block {
    let mut cases = Vec::new();
    for (name, workload) in [("SET", "set"), ("GET", "get")] {
        let peak = format!("{name} P1");
        cases.push(closed(&peak, workload, CONNECTIONS, 1));
        let title = format!("{name} open at half of the slower's best P1");
        cases.push(open(&title, workload, 0.5, &peak, Whose::Slowest));
    }
    Block {
        contestants: vec![nodes(CLUSTER).under(&["--cluster"]), nodes(PLAIN)],
        pairs: vec![(CLUSTER, PLAIN)],
        columns: COLUMNS.to_vec(),
        ..in_memory("A client that asks a key's owner beside one that asks one node", VALUE_BYTES, KEYS, cases)
    }
}

/// Judges the targets, and states the ratios that have none.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let of = |case: &str, pair: (&str, &str), metric| {
        let mut found = results.tables.iter().filter_map(|table| ratio(table, case, pair, metric));
        found.next().map(|spread| spread.median)
    };
    let stated = |what: &str, value: Option<f64>| match value {
        Some(value) => format!("{what}: {value:.2}"),
        None => format!("{what}: NOT MEASURED"),
    };
    let mut lines = Vec::new();
    for (case, most) in [("GET P1", 1.2), ("GET P16", 1.4)] {
        lines.push(beside(&results.tables, case, (OF_TWO, &[OF_ONE]), CpuUs, most));
    }
    for name in ["SET", "GET"] {
        let case = format!("{name} open at half of the slower's best P1");
        for metric in [P999Us, MeanUs] {
            let what = format!("{name}: {} of a cluster client over one node's", metric.title());
            lines.push(stated(&what, of(&case, (CLUSTER, PLAIN), metric)));
        }
    }
    lines
}

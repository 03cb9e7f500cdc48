//! The cost of expiry, locks and counters relative to a plain SET: on one node, and in a cluster of three.
//!
//! Invariant: SET NX always finds its key absent, so it is compared with a SET that also makes a new key.

use super::results::Metric::CpuUs;
use super::results::Results;
use super::server::{Product, Setup};
use super::suite::{Block, Company, Options, Part, closed, in_memory};
use super::table::ratio;
use super::verdict::at_most;

/// About as long as a lock's token or a large number.
const VALUE_BYTES: u64 = 16;
const KEYS: u64 = 100_000;
const CONNECTIONS: u32 = 50;

const SET: &str = "SET";
const SET_EX: &str = "SET EX";
const SET_NX: &str = "SET NX";
const INCR: &str = "INCR";
const THREE_NODES: &str = "Three nodes, cluster client";

/// The targets, as CPU time relative to SET.
const EXPIRY_MAX: f64 = 1.03;
const CONDITION_MAX: f64 = 1.1;
const CONDITION_IN_CLUSTER_MAX: f64 = 1.8;

/// The parts of the suite.
pub(crate) fn parts(_: &Options) -> Vec<Part> {
    let one = Setup::new(SET, Product::Annulus, &["--durability", "sync"]);
    let mut parts = Vec::new();
    for (title, setup) in [("One node", one.clone()), (THREE_NODES, one.replicated().under(&["--cluster"]))] {
        parts.push(part(&format!("{title}, keys that exist"), &setup, "set", &[(SET_EX, "ex"), (INCR, "incr")]));
        parts.push(part(&format!("{title}, new keys"), &setup, "insert", &[(SET_NX, "nx")]));
    }
    parts
}

/// SET beside other writes, each of which has a name and a word for `--write`.
fn part(title: &str, set: &Setup, workload: &'static str, others: &[(&'static str, &'static str)]) -> Part {
    let other = |&(name, write)| Setup { name, ..set.clone() }.under(&[&set.load[..], &["--write", write]].concat());
    let cases = vec![closed("P1", workload, CONNECTIONS, 1), closed("P16", workload, CONNECTIONS, 16)];
    Part::Loads(Block {
        contestants: std::iter::once(set.clone()).chain(others.iter().map(other)).collect(),
        pairs: others.iter().map(|(name, _)| (*name, SET)).collect(),
        // Several clusters on one CPU would gather larger batches than each does by itself.
        company: if set.copies == 1 { Company::Loaded } else { Company::Idle },
        columns: vec![CpuUs],
        ..in_memory(title, VALUE_BYTES, KEYS, cases)
    })
}

/// Judges the results against the targets.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let mut lines = Vec::new();
    for table in &results.tables {
        for (name, _) in &table.pairs {
            let most = match name.as_str() {
                SET_EX => EXPIRY_MAX,
                _ if table.title.starts_with(THREE_NODES) => CONDITION_IN_CLUSTER_MAX,
                _ => CONDITION_MAX,
            };
            for case in table.cases() {
                let found = ratio(table, case, (name, SET), CpuUs).map(|spread| spread.median);
                lines.push(at_most(&format!("{}, {case}: CPU of {name} over that of SET", table.title), found, most));
            }
        }
    }
    lines
}

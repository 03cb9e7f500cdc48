//! What the suites `peers` and `headline` share: their servers, their kinds of loads, their aims and their table.
//!
//! Invariant: no load of Annulus is measured twice, in one suite or across both. Peers with WAIT are further
//! contestants of the same case, and each workload runs under one load tool.

use super::aims::{beside, worst_ratio};
use super::publish::{conditions, table_row};
use super::redis_benchmark;
use super::results::Metric::{self, ClientShare, CpuUs, KernelCpuUs, P50Us, P99Us, P999Us, Throughput};
use super::results::{Results, Table};
use super::server::{Product, Setup};
use super::suite::{Block, CONNECTIONS, Case, KEYS, Pace, VALUE_BYTES, Work, in_memory};
use super::table::absolute;
use super::verdict::median;

/// The contestants' names.
pub(super) const NODE: &str = "annulus";
const PLAIN_PEERS: [&str; 2] = ["valkey", "redis"];
const WAITING_PEERS: [&str; 2] = ["valkey with WAIT", "redis with WAIT"];
/// The products behind each pair of names.
pub(super) const PRODUCTS: [&str; 2] = ["Valkey", "Redis"];

pub(super) const AOF: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"];
/// The options of `annulus-load` that turn its SETs into INCRs.
pub(super) const INCR: &[&str] = &["--write", "incr"];

/// A smaller difference counts as a tie: rounds differ by more than this.
const TIE_PERCENT: f64 = 5.0;

/// Valkey and Redis, in one of two ways of using them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peers {
    /// They reply without waiting for a replica.
    Plain,
    /// Their clients send `WAIT 1` behind every write.
    Waiting,
}

impl Peers {
    /// The contestants' names, in the order of [`PRODUCTS`].
    fn names(self) -> [&'static str; 2] {
        match self {
            Peers::Plain => PLAIN_PEERS,
            Peers::Waiting => WAITING_PEERS,
        }
    }
}

pub(super) fn durable_servers() -> [Setup; 3] {
    [
        Setup::new(NODE, Product::Annulus, &["--durability", "sync"]),
        Setup::new("redis", Product::Redis, AOF),
        Setup::new("valkey", Product::Valkey, AOF),
    ]
}

pub(super) fn on_disk(title: &str, contestants: impl Into<Vec<Setup>>, cases: Vec<Case>) -> Block {
    Block {
        contestants: contestants.into(),
        columns: vec![Throughput, CpuUs, KernelCpuUs, P50Us, P99Us, P999Us, ClientShare],
        ..in_memory(title, VALUE_BYTES, KEYS, cases)
    }
}

/// Three durable nodes of Annulus, beside a primary with two replicas for each of the peers.
pub(super) fn on_three_nodes(peers: &[Peers], cases: Vec<Case>) -> Block {
    let mut contestants = vec![Setup::new(NODE, Product::Annulus, &["--durability", "sync"])];
    let mut pairs = Vec::new();
    let mut descriptions = Vec::new();
    for kind in peers {
        let (options, description): (&[&str], _) = match kind {
            Peers::Plain => (&[], "peers that reply before a replica has the write"),
            Peers::Waiting => (&["--wait", "1"], "peers that wait for one replica"),
        };
        for (name, product) in kind.names().into_iter().zip([Product::Valkey, Product::Redis]) {
            contestants.push(Setup::new(name, product, AOF).under(options));
            pairs.push((NODE, name));
        }
        descriptions.push(description);
    }
    let title = format!("Three servers, beside {}", descriptions.join(" and "));
    let replicated = contestants.into_iter().map(|setup| setup.replicated().with_clients_on_all());
    Block { pairs, ..on_disk(&title, Vec::from_iter(replicated), cases) }
}

/// A case under `annulus-load`.
pub(super) fn load(name: &str, workload: &'static str, options: &'static [&'static str], pace: Pace) -> Case {
    Case { name: name.into(), work: Work::Load { workload, options, pace }, only: None }
}

/// A case under `redis-benchmark`, which its name says.
pub(super) fn benchmark(name: &str, command: &[&'static str], pipeline: u32) -> Case {
    let name = format!("{name} (`{}`)", redis_benchmark::PROGRAM);
    Case { name, work: Work::Benchmark { command: command.to_vec(), pipeline }, only: None }
}

/// As many requests as the server takes, with this many in flight on each connection.
pub(super) fn saturated(pipeline: u32) -> Pace {
    Pace::Closed { connections: CONNECTIONS, pipeline }
}

/// A case, the peers, and the bound on a metric's ratio to the better of them.
pub(super) type Aim = (&'static str, Peers, Metric, f64);

/// One line for each aim, saying whether it was met.
pub(super) fn judge(results: &Results, aims: &[Aim]) -> Vec<String> {
    let line =
        |&(case, peers, metric, bound): &Aim| beside(&results.tables, case, (NODE, &peers.names()), metric, bound);
    aims.iter().map(line).collect()
}

/// One case beside one pair of peers. The rows of a case share their figures of Annulus.
pub(super) struct Row<'a> {
    pub case: &'a str,
    pub peers: Peers,
    pub rate: Cell,
    pub cpu_us: Cell,
    pub p99_us: Cell,
}

/// One metric of a row.
pub(super) struct Cell {
    metric: Metric,
    /// The median of Annulus.
    pub ours: f64,
    /// The medians of the peers, in the order of [`PRODUCTS`].
    pub theirs: [f64; 2],
    /// Annulus over the better peer.
    pub ratio: f64,
}

impl<'a> Row<'a> {
    /// Returns `None` if a server was not measured.
    fn of(table: &Table, case: &'a str, peers: Peers) -> Option<Row<'a>> {
        let tables = std::slice::from_ref(table);
        let [valkey, redis] = peers.names();
        let cell = |metric| {
            let median = |server| median(tables, case, server, metric);
            let ratio = worst_ratio(tables, case, (NODE, &[valkey, redis]), metric)?;
            Some(Cell { metric, ours: median(NODE)?, theirs: [median(valkey)?, median(redis)?], ratio })
        };
        Some(Row { case, peers, rate: cell(Throughput)?, cpu_us: cell(CpuUs)?, p99_us: cell(P99Us)? })
    }

    pub(super) fn label(&self) -> String {
        match self.peers {
            Peers::Plain => self.case.into(),
            Peers::Waiting => format!("{}, Valkey and Redis with WAIT", self.case),
        }
    }
}

impl Cell {
    pub(super) fn is_loss(&self) -> bool {
        let percent_above = (self.ratio * 100.0).round() - 100.0;
        if self.metric == Throughput { percent_above < -TIE_PERCENT } else { percent_above > TIE_PERCENT }
    }

    /// The three medians and the ratio, as two cells of a table.
    fn shown(&self) -> String {
        let medians = [self.ours, self.theirs[0], self.theirs[1]].map(absolute);
        let emphasis = if self.is_loss() { "**" } else { "" };
        format!("{} | {emphasis}{:.2}{emphasis}", medians.join(" / "), self.ratio)
    }
}

/// The rows of all cases. It is an error if a server is missing from one.
pub(super) fn rows(results: &Results) -> Result<Vec<Row<'_>>, String> {
    let mut rows = Vec::new();
    for table in &results.tables {
        let takes_part = |peers: &Peers| table.contestants.iter().any(|server| peers.names().contains(&&*server.name));
        let kinds: Vec<Peers> = [Peers::Plain, Peers::Waiting].into_iter().filter(takes_part).collect();
        if kinds.is_empty() {
            return Err(format!("{}: no peer was measured", table.title));
        }
        for case in table.cases() {
            for &peers in &kinds {
                rows.push(Row::of(table, case, peers).ok_or_else(|| format!("{case}: a server was not measured"))?);
            }
        }
    }
    Ok(rows)
}

/// The conditions and the table.
pub(super) fn details(results: &Results) -> Result<String, String> {
    let mut lines = conditions(results);
    lines.push(String::new());
    lines.push("| load | requests/s | ratio | CPU µs | ratio | p99 µs | ratio |".into());
    lines.push("|---|--:|--:|--:|--:|--:|--:|".into());
    for row in rows(results)? {
        lines.push(table_row(&row.label(), [&row.rate, &row.cpu_us, &row.p99_us].map(Cell::shown)));
    }
    Ok(lines.join("\n") + "\n\n")
}

#[cfg(test)]
pub(super) mod tests;

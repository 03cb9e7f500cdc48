//! The suites as data: contestants, loads and columns.
//!
//! Invariant: the contestants of a part guarantee the same durability, or the part says that they do not.

use super::admission;
use super::aims;
use super::backups;
use super::cluster;
use super::collections;
use super::commands;
use super::compaction::{self, Compaction};
use super::copying;
use super::exchange::{self, Exchange};
use super::headline;
use super::moving::{self, Moving};
use super::outage::{self, Outage};
use super::overwrite::Overwrite;
use super::peers;
use super::quorum;
use super::results::Metric::{
    self, BytesPerKey, ClientShare, Compactions, CpuUs, DeviceReads, Drains, IdleCpuMs, KernelCpuUs, P50Us, P99Us,
    P999Us, QueueDepth, RecordReads, ResidentMib, Throughput,
};
use super::results::Results;
use super::security;
use super::server::{Product, Setup};
use super::streams;
use super::transactions;
use super::verdict;
use super::ycsb;
use super::zones;

/// The default workload.
pub(crate) const VALUE_BYTES: u64 = 100;
pub(crate) const KEYS: u64 = 100_000;
pub(crate) const CONNECTIONS: u32 = 50;
/// The maximum total size of one contestant's values in the suite `values`.
const VALUES_BYTES_MAX: u64 = 256 << 20;
/// The size of the file that the suite `floor` reads, without and with `--quick`.
const LARGE_BYTES: u64 = 1 << 30;
const LARGE_BYTES_QUICK: u64 = 256 << 20;
/// The size of the overwritten data: 8 times the log's budget and the cache, which have their minimum size with
/// `--quick`.
const OVERWRITTEN_BYTES: u64 = 1 << 30;
const OVERWRITTEN_BYTES_QUICK: u64 = 128 << 20;
const PASSES: u32 = 5;
const PASSES_QUICK: u32 = 2;
/// The case in which tails are compared.
pub(crate) const TAILS: &str = "SET open at 40 % of Redis' best P1";

/// Chosen on the command line.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    pub rounds: u32,
    pub seconds: u32,
    /// The length of one turn with or without compaction.
    pub turn_seconds: u32,
    /// The length of one run with or without an outage.
    pub outage_seconds: u32,
    /// The length of one run with stable membership.
    pub moving_seconds: u32,
    /// The length of one YCSB workload.
    pub ycsb_seconds: u32,
    pub quick: bool,
    /// The data size of `cold-reads` and `ycsb`.
    pub gib: u32,
    /// The load during a rebalance, in percent of capacity.
    pub load: u32,
}

/// One comparison that can be run alone.
pub(crate) struct Suite {
    pub name: &'static str,
    pub about: &'static str,
    pub parts: fn(&Options) -> Vec<Part>,
    /// One line for each target, saying whether it was met, or for each reason to doubt the figures.
    pub verdict: fn(&Results) -> Vec<String>,
}

/// One part of a suite.
pub(crate) enum Part {
    Loads(Block),
    /// time to the first answer with that many keys
    Restart {
        keys: u64,
        rounds: u32,
    },
    /// the raw machine: this part of the floor bench, on a file of so many bytes
    Floor {
        part: &'static str,
        bytes: u64,
    },
    Overwrite(Overwrite),
    Compaction(Compaction),
    Outage(Outage),
    Moving(Moving),
    Admission,
    Quorum,
    BackupLatency(Setup),
    BackupCost(Setup),
    Copying,
    Transactions,
    Streams,
    Zones,
    Exchange(Exchange),
    Ycsb,
}

impl Part {
    /// Whether the part runs in rounds, and the seconds per run; `None` if runs end when their work is done.
    pub(crate) fn pace(&self, options: &Options) -> (bool, Option<u32>) {
        match self {
            Part::Loads(_)
            | Part::Restart { .. }
            | Part::Floor { .. }
            | Part::Quorum
            | Part::Zones
            | Part::Transactions
            | Part::Streams => (true, Some(options.seconds)),
            Part::Overwrite(_) | Part::Admission => (false, None),
            Part::Compaction(plan) => (true, Some(plan.seconds)),
            Part::Outage(plan) => (true, Some(plan.seconds)),
            Part::Moving(plan) => (true, Some(plan.seconds)),
            Part::BackupLatency(_) => (true, Some(options.turn_seconds)),
            Part::BackupCost(_) | Part::Copying | Part::Exchange(_) => (true, None),
            Part::Ycsb => (false, Some(options.ycsb_seconds)),
        }
    }
}

/// Contestants and the cases that each of them runs.
pub(crate) struct Block {
    pub title: String,
    pub contestants: Vec<Setup>,
    /// The numerator and denominator of each ratio.
    pub pairs: Vec<(&'static str, &'static str)>,
    pub columns: Vec<Metric>,
    pub keys: u64,
    pub value_bytes: u64,
    pub cases: Vec<Case>,
    pub company: Company,
    /// Whether each run waits for the background work of the preload or the previous run.
    pub rests: bool,
    pub notes: Vec<String>,
}

/// The state of the other contestants while one is measured.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Company {
    /// They do not run.
    None,
    Idle,
    /// They are measured at the same time on the same CPU, so all see the same swings in machine speed (up to a third
    /// between seconds). This compares CPU time within a few percent, but says nothing about throughput or latency.
    Loaded,
}

pub(crate) struct Case {
    pub name: String,
    pub work: Work,
    /// run by this contestant only; by all if its program is missing
    pub only: Option<&'static str>,
}

pub(crate) enum Work {
    /// by `annulus-load`, with further options
    Load {
        workload: &'static str,
        options: &'static [&'static str],
        pace: Pace,
    },
    /// by `redis-benchmark`
    Benchmark {
        command: Vec<&'static str>,
        pipeline: u32,
    },
    Idle,
}

/// The pacing of requests.
pub(crate) enum Pace {
    Closed {
        connections: u32,
        pipeline: u32,
    },
    /// at so many requests a second
    Fixed {
        rate: f64,
    },
    /// at a share of the best throughput that a closed case reached
    Open {
        share: f64,
        of: String,
        whose: Whose,
    },
}

#[derive(Clone, Copy)]
pub(crate) enum Whose {
    /// This contestant's throughput, or the slowest's if it is missing.
    One(&'static str),
    Slowest,
}

/// All, in the order in which they are run.
pub(crate) const SUITES: &[Suite] = &[
    Suite {
        verdict: quorum::report::caveats,
        ..suite(
            quorum::SUITE,
            "Beside etcd, MongoDB and Valkey: writes on two disks, and the pause when a node dies",
            |_| vec![Part::Quorum],
        )
    },
    Suite {
        verdict: headline::verdict,
        ..suite(headline::SUITE, "Beside Valkey and Redis: the loads of the front page", headline::parts)
    },
    Suite {
        verdict: peers::verdict,
        ..suite(peers::SUITE, "Beside Valkey and Redis: further commands and loads", peers::parts)
    },
    Suite { verdict: aims::memory, ..suite("memory", "No persistence: fixed rates, and an idle server", memory) },
    suite("durable", "Writes that reach the disk within an interval", durable),
    Suite { verdict: aims::values, ..suite("values", "Sizes of values", values) },
    suite("connections", "Connections, one request outstanding on each", connections),
    Suite {
        verdict: aims::growth,
        ..suite("growth", "Ten and a hundred times the keys: cost of a request, and memory", growth)
    },
    Suite { verdict: aims::keys, ..suite("keys", "A hundred million small keys on disk: memory for each", keys) },
    Suite { verdict: aims::tails, ..suite("tails", "The slowest writes while each server tidies its files", tails) },
    Suite {
        verdict: aims::cores,
        ..suite("cores", "Two cores behind one port, beside one core and beside Valkey with two threads", cores)
    },
    Suite {
        verdict: commands::verdict,
        ..suite("commands", "Expiry, locks and counters beside a plain SET", commands::parts)
    },
    Suite {
        verdict: security::verdict,
        ..suite("security", "TLS for clients and encrypted links, beside plain connections", security::parts)
    },
    suite("restart", "From the start of the process to the first answered PING and GET", restart),
    suite("background", "A task that always wants to run on the node's core", background),
    Suite {
        verdict: verdict::overwrite,
        ..suite("overwrite", "A data set that is written over and over: bytes written, and space", overwrite)
    },
    Suite {
        verdict: compaction::report::verdict,
        ..suite(compaction::SUITE, "The latency of SET during log flushes and compactions", compaction)
    },
    Suite {
        verdict: verdict::cold_reads,
        ..suite("cold-reads", "Random GETs of much more data than there is cache", cold_reads)
    },
    Suite {
        verdict: ycsb::report::verdict,
        ..suite(ycsb::SUITE, "Beside Kvrocks: YCSB A to F on data of ten times the memory limit", |_| vec![Part::Ycsb])
    },
    Suite {
        verdict: cluster::verdict,
        ..suite("cluster", "Three nodes: read quorums, and a cluster client", cluster::parts)
    },
    Suite {
        verdict: outage::verdict,
        ..suite("outage", "One of three nodes ended with kill -9 under load, and its return", outage::parts)
    },
    Suite {
        verdict: moving::verdict,
        ..suite("moving", "Three nodes that become six under load, and three again", moving::parts)
    },
    Suite {
        verdict: admission::verdict,
        ..suite("admission", "Hints, a join and compaction together, at half of capacity", |_| vec![Part::Admission])
    },
    Suite {
        verdict: backups::verdict,
        ..suite("backups", "What a delta costs beside a full run, and what clients notice of it", backups::parts)
    },
    Suite {
        verdict: copying::verdict,
        ..suite("copying", "How fast partitions move while no client waits, beside cp", |_| vec![Part::Copying])
    },
    Suite {
        verdict: exchange::verdict,
        ..suite("exchange", "What finding and mending differences among three nodes costs", exchange::parts)
    },
    Suite {
        verdict: zones::verdict,
        ..suite("zones", "A cluster stretched over three data centres, and the loss of one", |_| vec![Part::Zones])
    },
    Suite {
        verdict: transactions::verdict,
        ..suite(transactions::SUITE, "Bull, MULTI and LMOVE beside Redis", |_| vec![Part::Transactions])
    },
    suite("collections", "Large collections beside Redis", collections::parts),
    Suite { verdict: streams::verdict, ..suite("streams", "XADD beside RPUSH", |_| vec![Part::Streams]) },
    suite("floor", "What the raw machine can do, beside a node", floor),
];

const fn suite(name: &'static str, about: &'static str, parts: fn(&Options) -> Vec<Part>) -> Suite {
    Suite { name, about, parts, verdict: |_| Vec::new() }
}

fn memory(_: &Options) -> Vec<Part> {
    // These two only find the rates for the other cases.
    let highest = |name, workload| Case { only: Some("redis"), ..closed(name, workload, CONNECTIONS, 1) };
    let mut cases = vec![highest("SET P1", "set"), highest("GET P1", "get")];
    for (name, workload, of) in [("SET open", "set", "SET P1"), ("GET open", "get", "GET P1")] {
        cases.push(open(&format!("{name} at 40 % of Redis' best P1"), workload, 0.4, of, Whose::One("redis")));
        cases.push(open(&format!("{name} at 10 % of Redis' best P1"), workload, 0.1, of, Whose::One("redis")));
    }
    cases.push(Case { name: "idle".into(), work: Work::Idle, only: None });
    let mut columns = LOAD.to_vec();
    columns.push(IdleCpuMs);
    vec![Part::Loads(Block { columns, ..in_memory("Memory only", VALUE_BYTES, KEYS, cases) })]
}

fn durable(_: &Options) -> Vec<Part> {
    let aof = ["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
    let cases = vec![closed("SET P1", "set", CONNECTIONS, 1), closed("SET P16", "set", CONNECTIONS, 16)];
    vec![Part::Loads(Block {
        contestants: vec![
            Setup::new("annulus", Product::Annulus, &["--durability", "interval"]),
            Setup::new("redis", Product::Redis, &aof),
            Setup::new("valkey", Product::Valkey, &aof),
        ],
        columns: vec![Throughput, CpuUs, KernelCpuUs, P50Us, P99Us, P999Us, ClientShare],
        notes: vec![
            "Kernel threads: CPU time of all of the kernel's own threads meanwhile, whoever caused it. The others' log is \
             not rewritten during the runs."
                .into(),
        ],
        ..in_memory("On disk within an interval (Annulus 100 ms, the others 1 s)", VALUE_BYTES, KEYS, cases)
    })]
}

/// Bytes of the file that the raw machine reads.
fn large_bytes(options: &Options) -> u64 {
    if options.quick { LARGE_BYTES_QUICK } else { LARGE_BYTES }
}

/// A sweep over one parameter has a single peer, so that a run of all suites stays below 70 minutes.
pub(super) fn beside_redis(mut block: Block) -> Part {
    block.contestants.retain(|setup| setup.name != "valkey");
    block.pairs.retain(|(_, peer)| *peer != "valkey");
    Part::Loads(block)
}

fn values(_: &Options) -> Vec<Part> {
    let sizes = [(1 << 10, "1 KiB"), (16 << 10, "16 KiB"), (128 << 10, "128 KiB"), (1 << 20, "1 MiB")];
    let block = |(bytes, name): (u64, &str)| {
        let cases = vec![
            closed(&format!("SET {name}"), "set", CONNECTIONS, 1),
            closed(&format!("GET {name}"), "get", CONNECTIONS, 1),
        ];
        let keys = (VALUES_BYTES_MAX / bytes).min(KEYS);
        beside_redis(in_memory(&format!("{name}, {keys} keys"), bytes, keys, cases))
    };
    sizes.into_iter().map(block).collect()
}

fn connections(_: &Options) -> Vec<Part> {
    let mut cases = Vec::new();
    for count in [1, 1000] {
        cases.push(closed(&format!("SET {count}×P1"), "set", count, 1));
        cases.push(closed(&format!("GET {count}×P1"), "get", count, 1));
    }
    vec![beside_redis(in_memory("Memory only", VALUE_BYTES, KEYS, cases))]
}

fn growth(options: &Options) -> Vec<Part> {
    let block = |keys: u64| {
        let cases = vec![closed("GET P16", "get", CONNECTIONS, 16), closed("SET P16", "set", CONNECTIONS, 16)];
        let columns = vec![Throughput, CpuUs, P999Us, ResidentMib];
        Part::Loads(Block { columns, ..in_memory(&format!("Memory only, {keys} keys"), VALUE_BYTES, keys, cases) })
    };
    let times: &[u64] = if options.quick { &[10] } else { &[10, 100] };
    times.iter().map(|times| block(KEYS * times)).collect()
}

fn keys(options: &Options) -> Vec<Part> {
    let keys = if options.quick { 1_000_000 } else { 100_000_000 };
    let cases = vec![closed("GET P1", "get", CONNECTIONS, 1), closed("SET P16", "set", CONNECTIONS, 16)];
    vec![Part::Loads(Block {
        contestants: vec![Setup::new("annulus", Product::Annulus, &["--durability", "sync", "--cache", "16mb"])],
        columns: vec![Throughput, CpuUs, P999Us, ResidentMib, BytesPerKey],
        rests: true,
        notes: vec!["Resident memory is that of the whole process, with its cache and buffers.".into()],
        ..in_memory(&format!("{keys} keys with values of 8 bytes"), 8, keys, cases)
    })]
}

fn tails(_: &Options) -> Vec<Part> {
    let aof = ["--appendonly", "yes", "--appendfsync", "always"];
    let cases = vec![closed("SET P1", "set", CONNECTIONS, 1), open(TAILS, "set", 0.4, "SET P1", Whose::One("redis"))];
    vec![Part::Loads(Block {
        contestants: vec![
            Setup::new("annulus", Product::Annulus, &["--durability", "sync", "--hot-log-bytes", "64mb"]),
            Setup::new("redis", Product::Redis, &aof),
            Setup::new("valkey", Product::Valkey, &aof),
        ],
        columns: vec![Throughput, CpuUs, P50Us, P99Us, P999Us, Drains, Compactions],
        rests: true,
        notes: vec![
            "The node's log is short, so that it drains and compacts in every run. The others rewrite their log as they do by \
             default, in a process that shares the server's CPU."
                .into(),
        ],
        ..in_memory("Every reply after the data is on disk", 1024, KEYS, cases)
    })]
}

fn cores(_: &Options) -> Vec<Part> {
    let node = |name| Setup::new(name, Product::Annulus, &["--durability", "memory"]);
    let direct = node("2 cores, cluster client").with_cores("2").under(&["--cluster"]);
    let valkey = Setup::new("valkey, 2 threads", Product::Valkey, &["--appendonly", "no", "--io-threads", "2"]);
    let cases = vec![
        closed("SET P1", "set", CONNECTIONS, 1),
        closed("GET P1", "get", CONNECTIONS, 1),
        closed("GET P16", "get", CONNECTIONS, 16),
    ];
    vec![Part::Loads(Block {
        contestants: vec![node("2 cores").with_cores("2"), node("1 core"), direct, valkey.with_cores("2")],
        pairs: vec![("2 cores", "1 core"), ("2 cores, cluster client", "1 core"), ("2 cores", "2 cores, cluster client"), ("2 cores", "valkey, 2 threads")],
        notes: vec![
            "On a machine with two CPUs the second core shares its CPU with the load generator. A cluster client asks the right \
             core, so it shows what two cores cost where nothing is passed on."
                .into(),
        ],
        ..in_memory("Memory only", VALUE_BYTES, KEYS, cases)
    })]
}

fn restart(options: &Options) -> Vec<Part> {
    let mut parts = vec![Part::Restart { keys: 1_000_000, rounds: options.rounds }];
    if !options.quick {
        parts.push(Part::Restart { keys: 10_000_000, rounds: options.rounds });
    }
    parts
}

/// The restart suite's contestants, each with the command that saves its data, if it needs one.
pub(crate) fn restart_contestants() -> Vec<(Setup, Option<&'static str>)> {
    let aof = ["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
    vec![
        (Setup::new("annulus", Product::Annulus, &["--durability", "sync"]), None),
        (Setup::new("annulus on 2 cores", Product::Annulus, &["--durability", "sync"]).with_cores("2"), None),
        (Setup::new("redis RDB", Product::Redis, &["--appendonly", "no"]), Some("SAVE")),
        (Setup::new("redis AOF", Product::Redis, &aof), None),
    ]
}

fn background(_: &Options) -> Vec<Part> {
    let block = |durability: &'static str| {
        let quiet = ["--durability", durability];
        let busy = ["--durability", durability, "--background-load"];
        let mut cases = vec![
            closed("SET P1", "set", CONNECTIONS, 1),
            open("SET open at half of the quiet node's best P1", "set", 0.5, "SET P1", Whose::One("quiet")),
        ];
        cases[0].only = Some("quiet");
        let title = format!("durability={durability}");
        Part::Loads(Block {
            contestants: vec![
                Setup::new("quiet", Product::Annulus, &quiet),
                Setup::new("with background", Product::Annulus, &busy),
            ],
            pairs: vec![("with background", "quiet")],
            company: Company::None,
            ..in_memory(&title, VALUE_BYTES, KEYS, cases)
        })
    };
    ["sync", "memory"].into_iter().map(block).collect()
}

/// A node with a log and a cache of an eighth of the data each.
fn small_node(name: &'static str, quick: bool) -> Setup {
    let (log, cache) = if quick { ("16mb", "16mb") } else { ("128mb", "128mb") };
    Setup::new(name, Product::Annulus, &["--durability", "sync", "--hot-log-bytes", log, "--cache", cache])
}

fn overwrite(options: &Options) -> Vec<Part> {
    let quick = options.quick;
    let bytes = if quick { OVERWRITTEN_BYTES_QUICK } else { OVERWRITTEN_BYTES };
    let of = |distribution| {
        Part::Overwrite(Overwrite {
            setup: small_node("annulus", quick),
            distribution,
            keys: bytes / 1024,
            value_bytes: 1024,
            passes: if quick { PASSES_QUICK } else { PASSES },
        })
    };
    ["uniform", "zipf"].into_iter().map(of).collect()
}

fn compaction(options: &Options) -> Vec<Part> {
    let bytes = if options.quick { OVERWRITTEN_BYTES_QUICK } else { OVERWRITTEN_BYTES };
    let log_mib: u64 = if options.quick { 32 } else { 256 };
    let flags = ["--durability", "sync", "--hot-log-bytes", &format!("{log_mib}mb")];
    let on = |setup| {
        Part::Compaction(Compaction {
            setup,
            log_bytes: log_mib << 20,
            keys: bytes / 1024,
            value_bytes: 1024,
            seconds: options.turn_seconds,
            rounds: options.rounds,
        })
    };
    vec![
        on(Setup::new("one node", Product::Annulus, &flags)),
        on(Setup::new("three nodes", Product::Annulus, &flags).replicated()),
    ]
}

fn cold_reads(options: &Options) -> Vec<Part> {
    let bytes = if options.quick { LARGE_BYTES_QUICK } else { u64::from(options.gib) << 30 };
    // These give device queue depths at, below and above eight.
    let loops = [(8, 1), (12, 1), (7, 2), (3, 5), (4, 4), (4, 8)];
    let cases = loops
        .map(|(connections, pipeline)| closed(&format!("GET {connections}×P{pipeline}"), "get", connections, pipeline));
    let flags = ["--durability", "sync", "--cache", "64mb"];
    let title = format!("{} MiB of 1 KiB values, 64 MiB of cache", bytes >> 20);
    let block = Block {
        contestants: vec![Setup::new("annulus", Product::Annulus, &flags)],
        columns: vec![Throughput, CpuUs, RecordReads, DeviceReads, QueueDepth, P50Us, P99Us, P999Us, ClientShare],
        rests: true,
        notes: vec!["Everything that storing the keys had set off was drained and compacted before.".into()],
        ..in_memory(&title, 1024, bytes / 1024, cases.into())
    };
    // Measured before and after, because the device's speed drifts.
    let raw = || Part::Floor { part: "reads", bytes };
    vec![raw(), Part::Loads(block), raw()]
}

fn floor(options: &Options) -> Vec<Part> {
    let cases = vec![closed("GET P1", "get", CONNECTIONS, 1), closed("GET P16", "get", CONNECTIONS, 16)];
    let contestants = vec![Setup::new("annulus", Product::Annulus, &["--durability", "memory"])];
    let block = Block { contestants, ..in_memory("A node that only echoes what it has", VALUE_BYTES, KEYS, cases) };
    vec![Part::Loads(block), Part::Floor { part: "all", bytes: large_bytes(options) }]
}

const LOAD: &[Metric] = &[Throughput, CpuUs, P50Us, P99Us, P999Us, ClientShare];

/// A block of the three products without persistence; others are made from it.
pub(crate) fn in_memory(title: &str, value_bytes: u64, keys: u64, cases: Vec<Case>) -> Block {
    Block {
        title: title.into(),
        contestants: vec![
            Setup::new("annulus", Product::Annulus, &["--durability", "memory"]),
            Setup::new("redis", Product::Redis, &["--appendonly", "no"]),
            Setup::new("valkey", Product::Valkey, &["--appendonly", "no"]),
        ],
        pairs: vec![("annulus", "redis"), ("annulus", "valkey")],
        columns: LOAD.to_vec(),
        keys,
        value_bytes,
        cases,
        company: Company::Idle,
        rests: false,
        notes: Vec::new(),
    }
}

/// A closed loop: as many requests in flight as connections and pipeline allow.
pub(crate) fn closed(name: &str, workload: &'static str, connections: u32, pipeline: u32) -> Case {
    let work = Work::Load { workload, options: &[], pace: Pace::Closed { connections, pipeline } };
    Case { name: name.into(), work, only: None }
}

/// An open loop at a fraction of an earlier case's rate.
pub(crate) fn open(name: &str, workload: &'static str, share: f64, of: &str, whose: Whose) -> Case {
    let work = Work::Load { workload, options: &[], pace: Pace::Open { share, of: of.into(), whose } };
    Case { name: name.into(), work, only: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(quick: bool) -> Vec<Block> {
        let options = Options {
            rounds: 3,
            seconds: 4,
            turn_seconds: 60,
            outage_seconds: 24,
            moving_seconds: 90,
            ycsb_seconds: 600,
            quick,
            gib: 8,
            load: 50,
        };
        let parts = SUITES.iter().flat_map(|suite| (suite.parts)(&options));
        parts.filter_map(|part| if let Part::Loads(block) = part { Some(block) } else { None }).collect()
    }

    #[test]
    fn pairs_and_shares_name_what_ran_before() {
        for block in blocks(false) {
            let known = |name: &str| block.contestants.iter().any(|setup| setup.name == name);
            let single = block.contestants.len() == 1;
            assert!(single || block.pairs.iter().all(|(left, right)| known(left) && known(right)), "{}", block.title);
            for (at, case) in block.cases.iter().enumerate() {
                assert!(case.only.is_none_or(known), "{}", case.name);
                if let Work::Load { pace: Pace::Open { of, whose, .. }, .. } = &case.work {
                    assert!(block.cases[..at].iter().any(|earlier| earlier.name == *of), "{}", case.name);
                    assert!(!matches!(whose, Whose::One(name) if !known(name)), "{}", case.name);
                }
            }
        }
    }

    #[test]
    fn a_default_run_stays_below_70_minutes_and_quick_below_a_million_keys() {
        let runs_of = |block: &Block| -> usize {
            block.cases.iter().map(|case| if case.only.is_some() { 1 } else { block.contestants.len() }).sum()
        };
        let runs: usize = blocks(false).iter().map(runs_of).sum();
        // Measured, warm-up, settling and start; loading and the restarts have the rest.
        let seconds = runs as f64 * 3.0 * (4.0 + 0.3 + 0.4);
        assert!(seconds < 62.0 * 60.0, "{seconds} s");
        assert!(blocks(true).iter().all(|block| block.keys <= 1_000_000));
    }
}

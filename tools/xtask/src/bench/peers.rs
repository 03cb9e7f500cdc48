//! The suite `peers`: Annulus beside Valkey and Redis, under `redis-benchmark` and under `annulus-load`.
//!
//! A case runs under both tools where both can send it. `redis-benchmark` has no fixed rate, connects to one server, and
//! cannot send WAIT behind a SET.
//!
//! Invariant: the servers of a block have matching durability settings unless its title says otherwise, and a case's name
//! ends with its load tool.

use super::aims::beside;
use super::redis_benchmark;
use super::results::Metric::{ClientShare, CpuUs, KernelCpuUs, P50Us, P99Us, P999Us, Throughput};
use super::results::Results;
use super::security::with_tls;
use super::server::{Product, Setup};
use super::suite::{Block, CONNECTIONS, Case, KEYS, Options, Pace, Part, VALUE_BYTES, Work, in_memory};

pub(crate) const SUITE: &str = "peers";
/// The contestants' names.
pub(crate) const NODE: &str = "annulus";
pub(crate) const PEERS: [&str; 2] = ["valkey", "redis"];
/// The load tools.
pub(crate) const BENCHMARK: &str = redis_benchmark::PROGRAM;
pub(crate) const LOAD: &str = "annulus-load";

/// The cases that the front page shows, with their load tools.
pub(crate) const HEADLINE: [(&str, &str); 5] = [
    ("GET P1", BENCHMARK),
    ("SET P16", BENCHMARK),
    ("durable SET P1", BENCHMARK),
    ("3-node SET P1", LOAD),
    ("3-node SET P1 WAIT", LOAD),
];

/// The start of the name of a case with three servers.
pub(crate) const REPLICATED: &str = "3-node";

const FIXED_RATE: f64 = 3_000.0;
const FIXED_RATE_CASE: &str = "3-node SET 3,000/s WAIT";
/// The keys of `redis-benchmark`'s tests SET and GET.
const KEY: &str = "key:__rand_int__";
const MGET: &[&str] = &["MGET", KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY];
const EVAL: &[&str] = &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "counter:__rand_int__"];
const HSET: &[&str] = &["HSET", "hash:__rand_int__", "field", "__rand_int__"];
pub(super) const AOF: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"];

pub(crate) fn parts(_: &Options) -> Vec<Part> {
    blocks().map(Part::Loads).into()
}

pub(crate) fn blocks() -> [Block; 5] {
    // The SETs come first: they store the keys that `redis-benchmark` reads afterwards.
    let memory = [
        both("SET P1", "set", 1),
        both("SET P16", "set", 16),
        both("GET P1", "get", 1),
        both("GET P16", "get", 16),
        [benchmark("INCR P16", &["-t", "incr"], 16), load("INCR P16", "set", &["--write", "incr"], saturated(16))],
        [benchmark("MGET P1", MGET, 1), benchmark("MSET P1", &["-t", "mset"], 1)],
        [benchmark("EVAL P16", EVAL, 16), benchmark("HSET P16", HSET, 16)],
        [benchmark("LPUSH P16", &["-t", "lpush"], 16), benchmark("ZADD P16", &["-t", "zadd"], 16)],
    ];
    let durable = [both("durable SET P1", "set", 1), both("durable SET P16", "set", 16)];
    let (incr, one_client) = (&["--write", "incr"], || Pace::Closed { connections: 1, pipeline: 1 });
    let asynchronous = vec![
        load("3-node GET P1", "get", &[], saturated(1)),
        load("3-node GET P16", "get", &[], saturated(16)),
        load("3-node SET C1", "set", &[], one_client()),
        load("3-node SET P1", "set", &[], saturated(1)),
        load("3-node SET P16", "set", &[], saturated(16)),
        load("3-node INCR P1", "set", incr, saturated(1)),
        load("3-node INCR P16", "set", incr, saturated(16)),
        load("3-node HSET P1", "set", &["--key-prefix", "h:", "--command", "HSET __key__ f __data__"], saturated(1)),
        load("3-node DEL P1", "set", &["--command", "DEL __key__"], saturated(1)),
    ];
    // No pipelines here: WAIT blocks its connection, so the peers could not profit from them.
    let synchronous = vec![
        load("3-node SET C1 WAIT", "set", &[], one_client()),
        load("3-node SET P1 WAIT", "set", &[], saturated(1)),
        load(FIXED_RATE_CASE, "set", &[], Pace::Fixed { rate: FIXED_RATE }),
        load("3-node INCR P1 WAIT", "set", incr, saturated(1)),
    ];
    let three = || durable_servers().map(|setup| setup.replicated().with_clients_on_all());
    let waiting = |setup: Setup| if setup.product == Product::Annulus { setup } else { setup.under(&["--wait", "1"]) };
    let tls = in_memory("Memory only, over TLS", VALUE_BYTES, KEYS, vec![load("TLS SET P1", "set", &[], saturated(1))]);
    [
        in_memory("Memory only", VALUE_BYTES, KEYS, memory.into_iter().flatten().collect()),
        Block { contestants: tls.contestants.into_iter().map(with_tls).collect(), ..tls },
        on_disk("Every reply after the data is on disk", durable_servers(), durable.into_iter().flatten().collect()),
        on_disk("Three servers; the peers reply before a replica has the write", three(), asynchronous),
        on_disk("Every reply after two of three servers have the write", three().map(waiting), synchronous),
    ]
}

pub(super) fn durable_servers() -> [Setup; 3] {
    [
        Setup::new(NODE, Product::Annulus, &["--durability", "sync"]),
        Setup::new("redis", Product::Redis, AOF),
        Setup::new("valkey", Product::Valkey, AOF),
    ]
}

pub(super) fn on_disk(title: &str, contestants: [Setup; 3], cases: Vec<Case>) -> Block {
    Block {
        contestants: contestants.into(),
        columns: vec![Throughput, CpuUs, KernelCpuUs, P50Us, P99Us, P999Us, ClientShare],
        ..in_memory(title, VALUE_BYTES, KEYS, cases)
    }
}

/// A case's name in the results.
pub(crate) fn name(case: &str, tool: &str) -> String {
    format!("{case}, {tool}")
}

/// The inverse of [`name`].
pub(crate) fn case_and_tool(name: &str) -> (&str, &str) {
    name.rsplit_once(", ").unwrap_or((name, ""))
}

/// Both tools call these workloads `set` and `get`.
fn both(case: &str, workload: &'static str, pipeline: u32) -> [Case; 2] {
    [benchmark(case, &["-t", workload], pipeline), load(case, workload, &[], saturated(pipeline))]
}

fn benchmark(case: &str, command: &[&'static str], pipeline: u32) -> Case {
    Case { name: name(case, BENCHMARK), work: Work::Benchmark { command: command.to_vec(), pipeline }, only: None }
}

fn load(case: &str, workload: &'static str, options: &'static [&'static str], pace: Pace) -> Case {
    Case { name: name(case, LOAD), work: Work::Load { workload, options, pace }, only: None }
}

fn saturated(pipeline: u32) -> Pace {
    Pace::Closed { connections: CONNECTIONS, pipeline }
}

/// The project's aims, which are stated for `annulus-load`.
pub(crate) fn verdict(results: &Results) -> Vec<String> {
    let aims = [
        ("SET P1", CpuUs, 0.7),
        ("GET P1", CpuUs, 0.7),
        ("SET P16", CpuUs, 0.45),
        ("GET P16", CpuUs, 0.45),
        ("durable SET P1", Throughput, 1.4),
        ("durable SET P16", Throughput, 2.5),
        ("3-node GET P1", CpuUs, 1.1),
        ("3-node GET P16", CpuUs, 1.2),
        ("3-node SET C1", CpuUs, 1.2),
        ("3-node SET P1", CpuUs, 1.1),
        ("3-node SET P16", CpuUs, 1.0),
        ("3-node SET P1", P99Us, 1.2),
        ("3-node SET P16", P99Us, 1.2),
        ("3-node INCR P1", CpuUs, 1.7),
        ("3-node INCR P16", CpuUs, 2.0),
        ("3-node HSET P1", CpuUs, 1.7),
        ("3-node DEL P1", CpuUs, 1.9),
        ("3-node SET P1 WAIT", CpuUs, 1.0),
        (FIXED_RATE_CASE, CpuUs, 0.8),
        ("TLS SET P1", CpuUs, 0.7),
    ];
    aims.map(|(case, metric, bound)| beside(&results.tables, &name(case, LOAD), (NODE, &PEERS), metric, bound)).into()
}

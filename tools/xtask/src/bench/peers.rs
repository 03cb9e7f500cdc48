//! The suite `peers`: Annulus beside Valkey and Redis, under `redis-benchmark` and under `annulus-load`.
//!
//! A case runs under both tools where both can send it. `annulus-load` sends only single strings; `redis-benchmark` has
//! no fixed rate and cannot send WAIT behind a SET.
//!
//! Invariant: the servers of a block have matching durability settings, and a case's name ends with its load tool.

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
    (FIXED_RATE_CASE, LOAD),
];

const FIXED_RATE: f64 = 3_000.0;
const FIXED_RATE_CASE: &str = "3-node SET 3,000/s";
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

pub(crate) fn blocks() -> [Block; 4] {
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
    // No pipelines here: WAIT blocks its connection, so the peers could not profit from them.
    let replicated = vec![
        load("3-node SET P1", "set", &[], saturated(1)),
        load(FIXED_RATE_CASE, "set", &[], Pace::Fixed { rate: FIXED_RATE }),
    ];
    let three = |setup: Setup| match setup.product {
        Product::Annulus => setup.replicated(),
        Product::Redis | Product::Valkey => setup.replicated().under(&["--wait", "1"]),
    };
    let tls = in_memory("Memory only, over TLS", VALUE_BYTES, KEYS, vec![load("TLS SET P1", "set", &[], saturated(1))]);
    [
        in_memory("Memory only", VALUE_BYTES, KEYS, memory.into_iter().flatten().collect()),
        Block { contestants: tls.contestants.into_iter().map(with_tls).collect(), ..tls },
        on_disk("Every reply after the data is on disk", durable_servers(), durable.into_iter().flatten().collect()),
        on_disk("Every reply after two of three servers have the write", durable_servers().map(three), replicated),
    ]
}

fn durable_servers() -> [Setup; 3] {
    [
        Setup::new(NODE, Product::Annulus, &["--durability", "sync"]),
        Setup::new("redis", Product::Redis, AOF),
        Setup::new("valkey", Product::Valkey, AOF),
    ]
}

fn on_disk(title: &str, contestants: [Setup; 3], cases: Vec<Case>) -> Block {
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
        ("3-node SET P1", CpuUs, 1.0),
        (FIXED_RATE_CASE, CpuUs, 0.8),
        ("TLS SET P1", CpuUs, 0.7),
    ];
    aims.map(|(case, metric, bound)| beside(&results.tables, &name(case, LOAD), (NODE, &PEERS), metric, bound)).into()
}

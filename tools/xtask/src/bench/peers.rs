//! The suite `peers`: Annulus beside Valkey and Redis, under the loads that the suite `headline` does not have.
//!
//! The load tool is `annulus-load`, for which the aims are stated, and which reports when it is the limit. Only the
//! commands without an aim run under `redis-benchmark`.
//!
//! Invariant: the servers of a block have matching durability settings unless its title says otherwise.

use super::comparison::Peers::{Plain, Waiting};
use super::comparison::{self, Aim, INCR, benchmark, durable_servers, load, on_disk, on_three_nodes, saturated};
use super::results::Metric::{CpuUs, P99Us, Throughput};
use super::results::Results;
use super::security::with_tls;
use super::suite::{Block, KEYS, Options, Pace, Part, VALUE_BYTES, in_memory};

pub(crate) const SUITE: &str = "peers";

/// The cases that have an aim.
const SET: &str = "SET, no pipelining";
const GET_PIPELINED: &str = "GET, 16 pipelined";
const TLS_SET: &str = "SET over TLS, no pipelining";
const DURABLE_SET_PIPELINED: &str = "durable SET, 16 pipelined";
const CLUSTER_GET: &str = "GET on three nodes, no pipelining";
const CLUSTER_GET_PIPELINED: &str = "GET on three nodes, 16 pipelined";
const CLUSTER_SET_PIPELINED: &str = "SET on three nodes, 16 pipelined";
const CLUSTER_HSET: &str = "HSET on three nodes, no pipelining";
const CLUSTER_DEL: &str = "DEL on three nodes, no pipelining";
const CLUSTER_SET_ONE_CLIENT: &str = "SET on three nodes, one client";
const CLUSTER_INCR: &str = "INCR on three nodes, no pipelining";
const CLUSTER_SET_FIXED_RATE: &str = "SET on three nodes, 3,000 a second";
const FIXED_RATE: f64 = 3_000.0;

const AIMS: &[Aim] = &[
    (SET, Plain, CpuUs, 0.7),
    (GET_PIPELINED, Plain, CpuUs, 0.45),
    (TLS_SET, Plain, CpuUs, 0.7),
    (DURABLE_SET_PIPELINED, Plain, Throughput, 2.5),
    (CLUSTER_GET, Plain, CpuUs, 1.1),
    (CLUSTER_GET_PIPELINED, Plain, CpuUs, 1.2),
    (CLUSTER_SET_PIPELINED, Plain, CpuUs, 1.0),
    (CLUSTER_SET_PIPELINED, Plain, P99Us, 1.2),
    (CLUSTER_HSET, Plain, CpuUs, 1.7),
    (CLUSTER_DEL, Plain, CpuUs, 1.9),
    (CLUSTER_SET_ONE_CLIENT, Plain, CpuUs, 1.2),
    (CLUSTER_INCR, Plain, CpuUs, 1.7),
    (CLUSTER_SET_FIXED_RATE, Waiting, CpuUs, 0.8),
];

/// The keys of `redis-benchmark`'s test MSET.
const KEY: &str = "key:__rand_int__";
const MGET: &[&str] = &["MGET", KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY, KEY];
const EVAL: &[&str] = &["EVAL", "return redis.call('INCR', KEYS[1])", "1", "counter:__rand_int__"];
const HSET: &[&str] = &["HSET", "hash:__rand_int__", "field", "__rand_int__"];

pub(crate) fn parts(_: &Options) -> Vec<Part> {
    blocks().map(Part::Loads).into()
}

pub(super) fn blocks() -> [Block; 6] {
    let memory = vec![
        load(SET, "set", &[], saturated(1)),
        load(GET_PIPELINED, "get", &[], saturated(16)),
        load("INCR, 16 pipelined", "set", INCR, saturated(16)),
        // MSET comes first, because it stores the keys that MGET reads.
        benchmark("MSET, no pipelining", &["-t", "mset"], 1),
        benchmark("MGET, no pipelining", MGET, 1),
        benchmark("EVAL, 16 pipelined", EVAL, 16),
        benchmark("HSET, 16 pipelined", HSET, 16),
        benchmark("LPUSH, 16 pipelined", &["-t", "lpush"], 16),
        benchmark("ZADD, 16 pipelined", &["-t", "zadd"], 16),
    ];
    let tls = in_memory("Memory only, over TLS", VALUE_BYTES, KEYS, vec![load(TLS_SET, "set", &[], saturated(1))]);
    let durable = vec![load(DURABLE_SET_PIPELINED, "set", &[], saturated(16))];
    let without_wait = vec![
        load(CLUSTER_GET, "get", &[], saturated(1)),
        load(CLUSTER_GET_PIPELINED, "get", &[], saturated(16)),
        load(CLUSTER_SET_PIPELINED, "set", &[], saturated(16)),
        load(CLUSTER_HSET, "set", &["--key-prefix", "h:", "--command", "HSET __key__ f __data__"], saturated(1)),
        load(CLUSTER_DEL, "set", &["--command", "DEL __key__"], saturated(1)),
    ];
    // WAIT blocks its connection, so the peers could not profit from pipelines in these cases.
    let with_and_without_wait = vec![
        load(CLUSTER_SET_ONE_CLIENT, "set", &[], Pace::Closed { connections: 1, pipeline: 1 }),
        load(CLUSTER_INCR, "set", INCR, saturated(1)),
    ];
    let with_wait = vec![load(CLUSTER_SET_FIXED_RATE, "set", &[], Pace::Fixed { rate: FIXED_RATE })];
    [
        in_memory("Memory only", VALUE_BYTES, KEYS, memory),
        Block { contestants: tls.contestants.into_iter().map(with_tls).collect(), ..tls },
        on_disk("Every reply after the data is on disk", durable_servers(), durable),
        on_three_nodes(&[Plain], without_wait),
        on_three_nodes(&[Plain, Waiting], with_and_without_wait),
        on_three_nodes(&[Waiting], with_wait),
    ]
}

pub(crate) fn verdict(results: &Results) -> Vec<String> {
    comparison::judge(results, AIMS)
}

//! The suite `collections`: one large collection of each kind under `redis-benchmark`, beside Redis.

use super::comparison::{durable_servers, on_disk};
use super::suite::{Case, KEYS, Options, Part, VALUE_BYTES, Work, beside_redis, in_memory};

/// The reads follow the writes, which fill their keys.
const COMMANDS: [(&str, &[&str]); 5] = [
    ("ZADD", &["ZADD", "z", "__rand_int__", "m:__rand_int__"]),
    ("HSET", &["HSET", "h", "f:__rand_int__", "__rand_int__"]),
    ("XADD", &["XADD", "s", "MAXLEN", "~", "100000", "*", "f", "__rand_int__"]),
    ("ZRANK", &["ZRANK", "z", "m:__rand_int__"]),
    ("HGET", &["HGET", "h", "f:__rand_int__"]),
];
const WRITES: usize = 3;
const PIPELINE: u32 = 16;

pub(crate) fn parts(_: &Options) -> Vec<Part> {
    let cases = |count: usize| {
        let case = |(name, command): &(&str, &[&'static str])| Case {
            name: format!("{name} P{PIPELINE}"),
            work: Work::Benchmark { command: command.to_vec(), pipeline: PIPELINE },
            only: None,
        };
        COMMANDS[..count].iter().map(case).collect()
    };
    let three = durable_servers().map(|setup| setup.replicated());
    let blocks = [
        in_memory("Memory only", VALUE_BYTES, KEYS, cases(COMMANDS.len())),
        on_disk("Every reply after the data is on disk", durable_servers(), cases(WRITES)),
        on_disk("Three servers, with clients on the first; Redis replicates asynchronously", three, cases(WRITES)),
    ];
    blocks.map(beside_redis).into()
}

//! The named workloads that consist of templates. They run unchanged on Redis and Redis Cluster.

use super::KeyPattern::{self, New, Random};
use super::{Request, Template};
use crate::workload::Named;

/// A workload of templates.
pub(crate) struct Preset {
    /// The default key prefix. Each preset has its own, so that its keys have the right type.
    pub prefix: &'static str,
    /// The default number of keys.
    pub keys: u64,
    preload: &'static str,
    /// Name, ratio, key pattern and template.
    requests: &'static [(&'static str, u32, KeyPattern, &'static str)],
}

const HASH: Preset = Preset {
    prefix: "hash:",
    keys: 100_000,
    preload: "HSET __key__ f0 __data__ f1 __data__ f2 __data__ f3 __data__ f4 __data__ \
              f5 __data__ f6 __data__ f7 __data__ f8 __data__ f9 __data__",
    requests: &[
        ("hset", 50, Random, "HSET __key__ f__rand_0_9__ __data__"),
        ("hget", 40, Random, "HGET __key__ f__rand_0_9__"),
        ("hgetall", 10, Random, "HGETALL __key__"),
    ],
};

const PUSH: &str = "RPUSH __key__ __data__";
const QUEUE: Preset = Preset {
    prefix: "queue:",
    keys: 100,
    preload: PUSH,
    requests: &[("push", 50, Random, PUSH), ("pop", 50, Random, "LPOP __key__")],
};

const LEADERBOARD: Preset = Preset {
    prefix: "player:",
    keys: 100_000,
    preload: "ZADD __prefix__board __rand_0_10000__ __key__",
    requests: &[
        ("score", 50, Random, "ZINCRBY __prefix__board __rand_1_100__ __key__"),
        ("rank", 25, Random, "ZREVRANK __prefix__board __key__"),
        ("top", 25, Random, "ZREVRANGE __prefix__board 0 9 WITHSCORES"),
    ],
};

const APPEND: &str = "XADD __key__ MAXLEN ~ 10000 * data __data__";
const STREAM: Preset = Preset {
    prefix: "stream:",
    keys: 100,
    preload: APPEND,
    requests: &[("append", 50, Random, APPEND), ("tail", 50, Random, "XREVRANGE __key__ + - COUNT 10")],
};

const TRANSACTION: Preset = Preset {
    prefix: "account:",
    keys: 100_000,
    preload: "MSET {__key__}:a 1000 {__same_key__}:b 1000",
    requests: &[
        ("transfer", 50, Random, "MULTI; DECR {__key__}:a; INCR {__same_key__}:b; EXEC"),
        ("audit", 50, Random, "MULTI; GET {__key__}:a; GET {__same_key__}:b; EXEC"),
    ],
};

const INSERT: &str = "ZADD __prefix__table __number__ __key__:__data__";
const YCSB_E: Preset = Preset {
    prefix: "record:",
    keys: 100_000,
    preload: INSERT,
    requests: &[
        ("scan", 95, Random, "ZRANGEBYSCORE __prefix__table __number__ +inf LIMIT 0 __rand_1_100__"),
        ("insert", 5, New, INSERT),
    ],
};

impl Preset {
    /// The preset of this name; `None` for a mix of GET and SET.
    pub(crate) fn of(named: Named) -> Option<&'static Self> {
        match named {
            Named::Hash => Some(&HASH),
            Named::Queue => Some(&QUEUE),
            Named::Leaderboard => Some(&LEADERBOARD),
            Named::Stream => Some(&STREAM),
            Named::Transaction => Some(&TRANSACTION),
            Named::E => Some(&YCSB_E),
            Named::Set | Named::Get | Named::Insert | Named::Mixed => None,
            Named::A | Named::B | Named::C | Named::D | Named::F => None,
        }
    }

    /// The measured requests.
    pub(crate) fn requests(&self) -> Vec<Request> {
        let rows = self.requests.iter();
        rows.map(|&(name, ratio, pattern, text)| Request {
            name: name.to_owned(),
            ratio,
            pattern,
            template: parse(text),
        })
        .collect()
    }

    /// What the preload sends for each key.
    pub(crate) fn preload(&self) -> Template {
        parse(self.preload)
    }
}

fn parse(text: &str) -> Template {
    text.parse().expect("a preset's templates are valid")
}

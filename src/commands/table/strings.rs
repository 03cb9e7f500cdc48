//! String commands.

use super::access::{ACCESS, DELETE, INSERT, OW, RO, RW, UPDATE, VARIABLE_FLAGS};
use super::build::rows;
use super::refusals::COMPARISON;
use super::{Command::*, Gather::*, Promise, Route::*, Row};

const MULTI_SHARD: &[&str] = &["request_policy:multi_shard"];
const MULTI_SHARD_OK: &[&str] = &["request_policy:multi_shard", "response_policy:all_succeeded"];

pub(super) static ROWS: &[Row] = rows! { String:
    "get" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => served(Get, OneKey, "key", "O(1)", "Returns the value of a key.")
        .access(RO | ACCESS).promise(Promise::Read);
    "set" -3 (1 1 1) [WRITE DENYOOM] "1.0.0"
        => served(Set, OneKey, "key value [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
            PXAT unix-time-milliseconds | KEEPTTL]", "O(1)",
            "Sets the value of a key, whatever it held, and removes or sets its expiry; with NX or XX \
            only a key that is not there, or is.")
        .access(RW | ACCESS | UPDATE | VARIABLE_FLAGS).promise(Promise::Overwrite)
        .promise_with(&[("NX, XX or GET", Promise::Exact), ("KEEPTTL", Promise::Expiry)]);
    "setex" 4 (1 1 1) [WRITE DENYOOM] "2.0.0"
        => served(SetEx, OneKey, "key seconds value", "O(1)", "Sets the value of a key and its expiry in seconds.")
        .access(OW | UPDATE).deprecated("2.6.12", "`SET` with the `EX` argument").promise(Promise::Overwrite);
    "psetex" 4 (1 1 1) [WRITE DENYOOM] "2.6.0"
        => served(PSetEx, OneKey, "key milliseconds value", "O(1)",
            "Sets the value of a key and its expiry in milliseconds.")
        .access(OW | UPDATE).deprecated("2.6.12", "`SET` with the `PX` argument").promise(Promise::Overwrite);
    "getset" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(GetSet, OneKey, "key value", "O(1)", "Sets the value of a key and returns the one before.")
        .access(RW | ACCESS | UPDATE).deprecated("6.2.0", "`SET` with the `GET` argument").promise(Promise::Exact);
    "getdel" 2 (1 1 1) [WRITE FAST] "6.2.0"
        => served(GetDel, OneKey, "key", "O(1)", "Returns the value of a key and deletes the key.")
        .access(RW | ACCESS | DELETE).promise(Promise::Exact);
    "getex" -2 (1 1 1) [WRITE FAST] "6.2.0"
        => served(GetEx, OneKey, "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
            PXAT unix-time-milliseconds | PERSIST]", "O(1)",
            "Returns the value of a key and sets or removes its expiry.")
        .access(RW | ACCESS | UPDATE).promise(Promise::Read)
        .promise_with(&[("an option", Promise::Expiry)]);
    "mget" -2 (1 -1 1) [READONLY FAST] "1.0.0"
        => served(MGet, Gather(Positions), "key [key ...]", "O(N) for N keys",
            "Returns the values of several keys, each read on its own.")
        .access(RO | ACCESS).tips(MULTI_SHARD).promise(Promise::Read);
    "mset" -3 (1 -1 2) [WRITE DENYOOM] "1.0.1"
        => served(MSet, Gather(AllOk), "key value [key value ...]", "O(N) for N keys",
            "Sets the values of several keys, each atomic on its own.")
        .access(OW | UPDATE).tips(MULTI_SHARD_OK).promise(Promise::Overwrite);
    "strlen" 2 (1 1 1) [READONLY FAST] "2.2.0"
        => served(StrLen, OneKey, "key", "O(1)", "Returns the length of a value in bytes.")
        .access(RO).promise(Promise::Read);
    "getrange" 4 (1 1 1) [READONLY] "2.4.0"
        => served(GetRange, OneKey, "key start end", "O(N) for N bytes returned", "Returns a part of a value.")
        .access(RO | ACCESS).promise(Promise::Read);
    "substr" 4 (1 1 1) [READONLY] "1.0.0"
        => served(Substr, OneKey, "key start end", "O(N) for N bytes returned", "Returns a part of a value.")
        .access(RO | ACCESS).deprecated("2.0.0", "`GETRANGE`").promise(Promise::Read);

    // In a cluster these claim their key: `commands::claims`.
    "setnx" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(SetNx, OneKey, "key value", "O(1)", "Sets the value of a key that is not there yet; of several clients one succeeds.")
        .access(OW | INSERT).deprecated("2.6.12", "`SET` with the `NX` argument").promise(Promise::Exact);
    "incr" 2 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(Incr, OneKey, "key", "O(1)", "Adds one to a number; no step is lost.")
        .access(RW | ACCESS | UPDATE).promise(Promise::Exact);
    "incrby" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(IncrBy, OneKey, "key increment", "O(1)", "Adds to a number.")
        .access(RW | ACCESS | UPDATE).promise(Promise::Exact);
    "decr" 2 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(Decr, OneKey, "key", "O(1)", "Takes one from a number.")
        .access(RW | ACCESS | UPDATE).promise(Promise::Exact);
    "decrby" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(DecrBy, OneKey, "key decrement", "O(1)", "Takes from a number.")
        .access(RW | ACCESS | UPDATE).promise(Promise::Exact);
    "incrbyfloat" 3 (1 1 1) [WRITE DENYOOM FAST] "2.6.0"
        => served(IncrByFloat, OneKey, "key increment", "O(1)", "Adds to a number with decimal places.")
        .access(RW | ACCESS | UPDATE).promise(Promise::Exact);
    "append" 3 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => served(Append, OneKey, "key value", "O(N) for N bytes of the value",
            "Adds bytes at the end of a value, and returns its length.")
        .access(RW | INSERT).promise(Promise::Exact);
    "setrange" 4 (1 1 1) [WRITE DENYOOM] "2.2.0"
        => served(SetRange, OneKey, "key offset value", "O(N) for N bytes of the value",
            "Writes over a part of a value, and returns its length.")
        .access(RW | UPDATE).promise(Promise::Exact);
    "msetnx" -3 (1 -1 2) [WRITE DENYOOM] "1.0.1"
        => served(MSetNx, Rounds, "key value [key value ...]", "O(N) for N keys",
            "Sets several keys, one after the other, if none of them is there.")
        .access(OW | INSERT).promise(Promise::NewKeys);
    "lcs" -3 (1 2 1) [READONLY] "7.0.0" => refused(COMPARISON);
};

//! String commands.

use super::access::{ACCESS, DELETE, INSERT, OW, RO, RW, UPDATE, VARIABLE_FLAGS};
use super::build::rows;
use super::refusals::COMPARISON;
use super::{Command::*, Gather::*, Route::*, Row};

const MULTI_SHARD: &[&str] = &["request_policy:multi_shard"];
const MULTI_SHARD_OK: &[&str] = &["request_policy:multi_shard", "response_policy:all_succeeded"];

pub(super) static ROWS: &[Row] = rows! { String:
    "get" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => served(Get, OneKey, "key", "O(1)", "Returns the value of a key.")
        .access(RO | ACCESS);
    "set" -3 (1 1 1) [WRITE DENYOOM] "1.0.0"
        => served(Set, OneKey, "key value [NX | XX] [GET] [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
            PXAT unix-time-milliseconds | KEEPTTL]", "O(1)",
            "Sets the value of a key, whatever it held, and removes or sets its expiry; with NX or XX \
            only a key that is not there, or is.")
        .access(RW | ACCESS | UPDATE | VARIABLE_FLAGS);
    "setex" 4 (1 1 1) [WRITE DENYOOM] "2.0.0"
        => served(SetEx, OneKey, "key seconds value", "O(1)", "Sets the value of a key and its expiry in seconds.")
        .access(OW | UPDATE).deprecated("2.6.12", "`SET` with the `EX` argument");
    "psetex" 4 (1 1 1) [WRITE DENYOOM] "2.6.0"
        => served(PSetEx, OneKey, "key milliseconds value", "O(1)",
            "Sets the value of a key and its expiry in milliseconds.")
        .access(OW | UPDATE).deprecated("2.6.12", "`SET` with the `PX` argument");
    "getset" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(GetSet, OneKey, "key value", "O(1)", "Sets the value of a key and returns the one before.")
        .access(RW | ACCESS | UPDATE).deprecated("6.2.0", "`SET` with the `GET` argument");
    "getdel" 2 (1 1 1) [WRITE FAST] "6.2.0"
        => served(GetDel, OneKey, "key", "O(1)", "Returns the value of a key and deletes the key.")
        .access(RW | ACCESS | DELETE);
    "getex" -2 (1 1 1) [WRITE FAST] "6.2.0"
        => served(GetEx, OneKey, "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
            PXAT unix-time-milliseconds | PERSIST]", "O(1)",
            "Returns the value of a key and sets or removes its expiry.")
        .access(RW | ACCESS | UPDATE);
    "mget" -2 (1 -1 1) [READONLY FAST] "1.0.0"
        => served(MGet, Gather(Positions), "key [key ...]", "O(N) for N keys",
            "Returns the values of several keys, each read on its own.")
        .access(RO | ACCESS).tips(MULTI_SHARD);
    "mset" -3 (1 -1 2) [WRITE DENYOOM] "1.0.1"
        => served(MSet, Gather(AllOk), "key value [key value ...]", "O(N) for N keys",
            "Sets the values of several keys, each atomic on its own.")
        .access(OW | UPDATE).tips(MULTI_SHARD_OK);
    "strlen" 2 (1 1 1) [READONLY FAST] "2.2.0"
        => served(StrLen, OneKey, "key", "O(1)", "Returns the length of a value in bytes.")
        .access(RO);
    "getrange" 4 (1 1 1) [READONLY] "2.4.0"
        => served(GetRange, OneKey, "key start end", "O(N) for N bytes returned", "Returns a part of a value.")
        .access(RO | ACCESS);
    "substr" 4 (1 1 1) [READONLY] "1.0.0"
        => served(Substr, OneKey, "key start end", "O(N) for N bytes returned", "Returns a part of a value.")
        .access(RO | ACCESS).deprecated("2.0.0", "`GETRANGE`");

    // In a cluster these claim their key: `commands::claims`.
    "setnx" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(SetNx, OneKey, "key value", "O(1)", "Sets the value of a key that is not there yet; of several clients one succeeds.")
        .access(OW | INSERT).deprecated("2.6.12", "`SET` with the `NX` argument");
    "incr" 2 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(Incr, OneKey, "key", "O(1)", "Adds one to a number; no step is lost.")
        .access(RW | ACCESS | UPDATE);
    "incrby" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(IncrBy, OneKey, "key increment", "O(1)", "Adds to a number.")
        .access(RW | ACCESS | UPDATE);
    "decr" 2 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(Decr, OneKey, "key", "O(1)", "Takes one from a number.")
        .access(RW | ACCESS | UPDATE);
    "decrby" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => served(DecrBy, OneKey, "key decrement", "O(1)", "Takes from a number.")
        .access(RW | ACCESS | UPDATE);
    "incrbyfloat" 3 (1 1 1) [WRITE DENYOOM FAST] "2.6.0"
        => served(IncrByFloat, OneKey, "key increment", "O(1)", "Adds to a number with decimal places.")
        .access(RW | ACCESS | UPDATE);
    "append" 3 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => served(Append, OneKey, "key value", "O(N) for N bytes of the value",
            "Adds bytes at the end of a value, and returns its length.")
        .access(RW | INSERT);
    "setrange" 4 (1 1 1) [WRITE DENYOOM] "2.2.0"
        => served(SetRange, OneKey, "key offset value", "O(N) for N bytes of the value",
            "Writes over a part of a value, and returns its length.")
        .access(RW | UPDATE);
    "msetnx" -3 (1 -1 2) [WRITE DENYOOM] "1.0.1"
        => served(MSetNx, Rounds, "key value [key value ...]", "O(N) for N keys",
            "Sets several keys, one after the other, if none of them is there.")
        .access(OW | INSERT);
    "lcs" -3 (1 2 1) [READONLY] "7.0.0" => refused(COMPARISON);
};

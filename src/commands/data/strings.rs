//! Strings: values read and written as a whole, and parts of them read.

mod conditional;
mod lcs;
mod options;

use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::expiry::{self, From, Unit};
use crate::commands::several_keys::KeyLayout::{CountedPairs, Fixed};
use crate::commands::several_keys::{KeyUsage::Atomic, needs_transaction};
use crate::commands::table::Access::{self, Exact, Overwrite, Read};
use crate::commands::table::Gather::{AllOk, Positions};
use crate::commands::table::Route::{Gather, Rounds};
use crate::commands::table::access::{ACCESS, DELETE, INSERT, OW, RO, RW, UPDATE, VARIABLE_FLAGS};
use crate::commands::table::{Promise, Row, rows};
use options::{Expiry, Options, OptionsOf};

const MULTI_SHARD: &[&str] = &["request_policy:multi_shard"];
const MULTI_SHARD_OK: &[&str] = &["request_policy:multi_shard", "response_policy:all_succeeded"];

pub(crate) static ROWS: &[Row] = rows! { String:
    "get" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => data(get, Read, "key", "O(1)", "Returns the value of a key.")
        .access(RO | ACCESS);
    "set" -3 (1 1 1) [WRITE DENYOOM] "1.0.0"
        => data(set, Overwrite, "key value [NX | XX | IFEQ comparison | IFNE comparison] [GET] [EX seconds | \
            PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]", "O(1)",
            "Sets the value of a key, whatever it held, and removes or sets its expiry; with NX or XX \
            only a key that is not there, or is; with IFEQ or IFNE only one that has this value, or has not.")
        .access(RW | ACCESS | UPDATE | VARIABLE_FLAGS)
        .options(&[(&["NX", "XX", "GET", "IFEQ", "IFNE"], Exact), (&["KEEPTTL"], Access::Expiry)]);
    "setex" 4 (1 1 1) [WRITE DENYOOM] "2.0.0"
        => data(setex, Overwrite, "key seconds value", "O(1)", "Sets the value of a key and its expiry in seconds.")
        .access(OW | UPDATE).deprecated("2.6.12", "`SET` with the `EX` argument");
    "psetex" 4 (1 1 1) [WRITE DENYOOM] "2.6.0"
        => data(psetex, Overwrite, "key milliseconds value", "O(1)",
            "Sets the value of a key and its expiry in milliseconds.")
        .access(OW | UPDATE).deprecated("2.6.12", "`SET` with the `PX` argument");
    "getset" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(getset, Exact, "key value", "O(1)", "Sets the value of a key and returns the one before.")
        .access(RW | ACCESS | UPDATE).deprecated("6.2.0", "`SET` with the `GET` argument");
    "getdel" 2 (1 1 1) [WRITE FAST] "6.2.0"
        => data(getdel, Exact, "key", "O(1)", "Returns the value of a key and deletes the key.")
        .access(RW | ACCESS | DELETE);
    "getex" -2 (1 1 1) [WRITE FAST] "6.2.0"
        => data(getex, Read, "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
            PXAT unix-time-milliseconds | PERSIST]", "O(1)",
            "Returns the value of a key and sets or removes its expiry.")
        .access(RW | ACCESS | UPDATE)
        .options(&[(&["EX", "PX", "EXAT", "PXAT", "PERSIST"], Access::Expiry)]);
    "mget" -2 (1 -1 1) [READONLY FAST] "1.0.0"
        => data(get, Read, "key [key ...]", "O(N) for N keys",
            "Returns the values of several keys, each read on its own.")
        .access(RO | ACCESS).tips(MULTI_SHARD).route(Gather(Positions));
    "mset" -3 (1 -1 2) [WRITE DENYOOM] "1.0.1"
        => data(set, Overwrite, "key value [key value ...]", "O(N) for N keys",
            "Sets the values of several keys, each atomic on its own.")
        .access(OW | UPDATE).tips(MULTI_SHARD_OK).route(Gather(AllOk));
    "strlen" 2 (1 1 1) [READONLY FAST] "2.2.0"
        => data(strlen, Read, "key", "O(1)", "Returns the length of a value in bytes.")
        .access(RO);
    "getrange" 4 (1 1 1) [READONLY] "2.4.0"
        => data(getrange, Read, "key start end", "O(N) for N bytes returned", "Returns a part of a value.")
        .access(RO | ACCESS);
    "substr" 4 (1 1 1) [READONLY] "1.0.0"
        => data(getrange, Read, "key start end", "O(N) for N bytes returned", "Returns a part of a value.")
        .access(RO | ACCESS).deprecated("2.0.0", "`GETRANGE`");
    "setnx" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(setnx, Exact, "key value", "O(1)", "Sets the value of a key that is not there yet; of several clients one succeeds.")
        .access(OW | INSERT).deprecated("2.6.12", "`SET` with the `NX` argument");
    "msetnx" -3 (1 -1 2) [WRITE DENYOOM] "1.0.1"
        => data(setnx, Exact, "key value [key value ...]", "O(N) for N keys",
            "Sets several keys if none of them is there.")
        .access(OW | INSERT).route(Rounds).promise(Promise::NewKeys);
    "msetex" -4 () [WRITE DENYOOM MOVABLEKEYS] "8.4.0"
        => data(needs_transaction, Exact, "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | \
            EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]", "O(N) for N keys",
            "Sets several keys and their expiry: all of them, or none.")
        .access(OW | UPDATE).several(Atomic, CountedPairs).in_transaction(conditional::msetex);
    "delex" -2 (1 1 1) [WRITE FAST] "8.4.0"
        => data(conditional::delex, Exact, "key [IFEQ comparison | IFNE comparison]", "O(1)",
            "Deletes a key; with IFEQ or IFNE only one that has this value, or has not.")
        .access(RW | DELETE);
    "delifeq" 3 (1 1 1) [WRITE FAST] "9.0.0"
        => data(conditional::delifeq, Exact, "key value", "O(1)", "Deletes a key if it has this value.")
        .access(RW | DELETE);
    "lcs" -3 (1 2 1) [READONLY] "7.0.0"
        => data(needs_transaction, Read, "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
            "O(N M) for strings of N and M bytes", "Returns the longest common subsequence of two strings.")
        .access(RO | ACCESS).several(Atomic, Fixed).in_transaction(lcs::lcs);
};

fn get(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.bulk_or_null(call.key.string()?)
}

fn set(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.args.len() > 3 {
        return set_with_options(call);
    }
    call.key.set_to_argument(2, None);
    call.reply.ok()
}

#[inline(never)]
fn set_with_options(call: &mut Call<'_>) -> Result<(), Stop> {
    let options = Options::parse(call.args, 3, OptionsOf::Set).map_err(|_| SYNTAX_ERROR)?;
    let expires_at_ms = new_expiry(call, options.expiry)?;
    let is_allowed = match options.only_if {
        Some(condition) => condition.holds(call)?,
        None => true,
    };
    match (options.get, is_allowed) {
        (true, _) => get(call)?,
        (false, true) => call.reply.ok()?,
        (false, false) => call.reply.null()?,
    }
    if is_allowed {
        call.key.set_to_argument(2, expires_at_ms);
    }
    Ok(())
}

/// The expiry of a key that is set; `None` for the default.
#[inline(always)]
fn new_expiry(call: &mut Call<'_>, option: Expiry) -> Result<Option<u64>, Stop> {
    Ok(match option {
        Expiry::Given { argument, unit, from } => Some(expiry_argument(call, argument, unit, from)?),
        Expiry::Keep => call.key.key_expiry()?,
        Expiry::Unsaid | Expiry::Persist => None,
    })
}

fn expiry_argument(call: &Call<'_>, index: usize, unit: Unit, from: From) -> Result<u64, Stop> {
    Ok(expiry::parse_expiry(call.args[index], unit, from, call.scope.now_ms, call.row.name)?)
}

fn setnx(call: &mut Call<'_>) -> Result<(), Stop> {
    let is_new = call.key.describe()?.is_none();
    if is_new {
        call.key.set_to_argument(2, None);
    }
    call.reply.integer(is_new)
}

fn setex(call: &mut Call<'_>) -> Result<(), Stop> {
    call.key.set_to_argument(3, Some(expiry_argument(call, 2, Unit::Seconds, From::Now)?));
    call.reply.ok()
}

fn psetex(call: &mut Call<'_>) -> Result<(), Stop> {
    call.key.set_to_argument(3, Some(expiry_argument(call, 2, Unit::Milliseconds, From::Now)?));
    call.reply.ok()
}

fn getset(call: &mut Call<'_>) -> Result<(), Stop> {
    get(call)?;
    call.key.set_to_argument(2, None);
    Ok(())
}

fn getdel(call: &mut Call<'_>) -> Result<(), Stop> {
    get(call)?;
    call.key.delete();
    Ok(())
}

fn getex(call: &mut Call<'_>) -> Result<(), Stop> {
    let expires_at_ms = match Options::parse(call.args, 2, OptionsOf::GetEx).map_err(|_| SYNTAX_ERROR)?.expiry {
        Expiry::Unsaid | Expiry::Keep => return get(call),
        Expiry::Persist => Ok(0),
        Expiry::Given { argument, unit, from } => expiry_argument(call, argument, unit, from),
    };
    // As in Redis, the reply for a missing key takes precedence over an invalid expiry.
    let Some(old) = call.key.describe()? else { return call.reply.null() };
    let expires_at_ms = expires_at_ms?;
    let is_new = old.expires_at_ms != expires_at_ms;
    if is_new {
        call.key.check_may_rewrite(expires_at_ms)?;
    }
    get(call)?;
    if is_new {
        call.key.set_expiry(expires_at_ms);
    }
    Ok(())
}

fn strlen(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.string()?.map_or(0, <[u8]>::len))
}

fn getrange(call: &mut Call<'_>) -> Result<(), Stop> {
    let (start, end) = (call.integer(2)?, call.integer(3)?);
    call.reply.bulk(range(call.key.string()?.unwrap_or_default(), start, end))
}

/// The bytes from `start` to `end`, both included; negative ones count from the end, −1 being the last byte.
fn range(value: &[u8], start: i64, end: i64) -> &[u8] {
    if start < 0 && end < 0 && start > end {
        return &[];
    }
    let length = i64::try_from(value.len()).expect("values are far shorter");
    let from_front = |index: i64| {
        if index < 0 { index.saturating_add(length).max(0) } else { index }
    };
    let (start, end) = (from_front(start), from_front(end).min(length - 1));
    if start > end {
        return &[];
    }
    let index = |index: i64| usize::try_from(index).expect("between 0 and the length");
    &value[index(start)..=index(end)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_as_in_redis() {
        let cases: [(i64, i64, &str); 15] = [
            (0, 3, "This"),
            (-3, -1, "ing"),
            (0, -1, "This is a string"),
            (10, 100, "string"),
            (0, 0, "T"),
            (-1, -1, "g"),
            (5, 3, ""),
            (-1, -3, ""),
            (100, 200, ""),
            (-100, -50, "T"),
            (-100, 2, "Thi"),
            (i64::MIN, i64::MAX, "This is a string"),
            (i64::MAX, i64::MIN, ""),
            (15, 15, "g"),
            (16, 16, ""),
        ];
        for (start, end, expected) in cases {
            assert_eq!(range(b"This is a string", start, end), expected.as_bytes(), "{start} {end}");
        }
        assert_eq!(range(b"", 0, -1), b"");
        assert_eq!(range(b"", -1, 0), b"");
    }
}

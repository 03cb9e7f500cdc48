//! Commands that compute a string from the one before: counters, and writes to a part of a value. The expiry stays.

use annulus_object::value::decimal::Decimal;

use crate::commands::Args;
use crate::commands::call::{Call, NOT_AN_INTEGER, Stop};
use crate::commands::data::parse_integer;
use crate::commands::draft::Computed;
use crate::commands::table::Access::Exact;
use crate::commands::table::access::{ACCESS, INSERT, RW, UPDATE};
use crate::commands::table::{Row, rows};

pub(crate) const NOT_A_FLOAT: &str = "ERR value is not a valid float";
const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

pub(crate) static ROWS: &[Row] = rows! { String:
    "incr" 2 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(incr, Exact, "key", "O(1)", "Adds one to a number; no step is lost.")
        .access(RW | ACCESS | UPDATE);
    "incrby" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(incrby, Exact, "key increment", "O(1)", "Adds to a number.")
        .access(RW | ACCESS | UPDATE);
    "decr" 2 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(decr, Exact, "key", "O(1)", "Takes one from a number.")
        .access(RW | ACCESS | UPDATE);
    "decrby" 3 (1 1 1) [WRITE DENYOOM FAST] "1.0.0"
        => data(decrby, Exact, "key decrement", "O(1)", "Takes from a number.")
        .access(RW | ACCESS | UPDATE);
    "incrbyfloat" 3 (1 1 1) [WRITE DENYOOM FAST] "2.6.0"
        => data(incrbyfloat, Exact, "key increment", "O(1)", "Adds to a number with decimal places.")
        .access(RW | ACCESS | UPDATE);
    "append" 3 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => data(append, Exact, "key value", "O(N) for N bytes of the value",
            "Adds bytes at the end of a value, and returns its length.")
        .access(RW | INSERT);
    "setrange" 4 (1 1 1) [WRITE DENYOOM] "2.2.0"
        => data(setrange, Exact, "key offset value", "O(N) for N bytes of the value",
            "Writes over a part of a value, and returns its length.")
        .access(RW | UPDATE).padding(end_of_range);
};

fn incr(call: &mut Call<'_>) -> Result<(), Stop> {
    add(call, 1)
}

fn incrby(call: &mut Call<'_>) -> Result<(), Stop> {
    add(call, call.integer(2)?)
}

fn decr(call: &mut Call<'_>) -> Result<(), Stop> {
    add(call, -1)
}

fn decrby(call: &mut Call<'_>) -> Result<(), Stop> {
    add(call, call.integer(2)?.checked_neg().ok_or("ERR decrement would overflow")?)
}

fn add(call: &mut Call<'_>, increment: i64) -> Result<(), Stop> {
    call.key.update(|old| {
        let old = old.map_or(Some(0), parse_integer).ok_or(NOT_AN_INTEGER)?;
        let sum = old.checked_add(increment).ok_or("ERR increment or decrement would overflow")?;
        let reply_start = call.reply.out.len();
        call.reply.integer(sum)?;
        // The reply is `:`, the digits and a line end.
        Ok(Computed::from_slice(&call.reply.out[reply_start + 1..call.reply.out.len() - 2]))
    })
}

fn incrbyfloat(call: &mut Call<'_>) -> Result<(), Stop> {
    let overflow = "ERR increment would produce NaN or Infinity";
    let is_infinite = |text: &[u8]| super::float::parse(text).is_some_and(f64::is_infinite);
    let parse =
        |text: &[u8]| Decimal::parse(text).ok_or_else(|| if is_infinite(text) { overflow } else { NOT_A_FLOAT });
    let increment = parse(call.args[2])?;
    call.key.update(|old| {
        let old = old.map_or(Ok(Decimal::ZERO), parse)?;
        let sum = old.plus(increment).ok_or(overflow)?.to_string();
        call.reply.bulk(sum.as_bytes())?;
        Ok(Computed::from_slice(sum.as_bytes()))
    })
}

fn append(call: &mut Call<'_>) -> Result<(), Stop> {
    write_at(call, None, call.args[2])
}

fn setrange(call: &mut Call<'_>) -> Result<(), Stop> {
    let offset = usize::try_from(call.integer(2)?).map_err(|_| "ERR offset is out of range")?;
    match call.args[3] {
        // An empty value creates no key.
        [] => call.reply.integer(call.key.string()?.map_or(0, <[u8]>::len)),
        bytes => write_at(call, Some(offset), bytes),
    }
}

fn end_of_range(args: Args<'_>) -> Option<usize> {
    usize::try_from(parse_integer(args[2])?).ok()?.checked_add(args[3].len())
}

/// Writes bytes at an offset of the value, `None` for its end, and replies with the new length.
fn write_at(call: &mut Call<'_>, offset: Option<usize>, bytes: &[u8]) -> Result<(), Stop> {
    let old_length = call.key.string()?.map_or(0, <[u8]>::len);
    let offset = offset.unwrap_or(old_length);
    let end = offset.checked_add(bytes.len()).filter(|end| *end <= call.scope.value_bytes_max).ok_or(TOO_LONG)?;
    call.key.edit_string(end, |string| {
        string[offset..end].copy_from_slice(bytes);
        call.reply.integer(string.len())
    })
}

/// A copy of a value, with zeros added up to a length.
pub(crate) fn padded(value: &[u8], length: usize) -> Computed {
    let length = length.max(value.len());
    let mut copy = Computed::with_capacity(length);
    copy.extend_from_slice(value);
    copy.resize(length, 0);
    copy
}

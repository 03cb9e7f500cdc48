//! Hashes.

pub(crate) mod expiring;
pub(crate) mod expiry;
pub(super) mod options;

use annulus_net::resp::writer;
use annulus_object::value::CollectionType::Hash;
use annulus_object::value::Element;
use annulus_object::value::decimal::Decimal;
use annulus_object::value::field_expiry::Field;
use annulus_object::value::or_map::Edit;

use crate::commands::call::{Call, ReplyWriter, Stop};
use crate::commands::changes::NOT_A_FLOAT;
use crate::commands::data::parse_integer;
use crate::commands::elements::End;
use crate::commands::paged::WriteElement;
use crate::commands::table::Access::{Exact, Merge, Read};
use crate::commands::table::access::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::commands::table::{self, Row, rows};
use crate::commands::{elements, float};
use expiring::live;

const WHOLE: &str = "O(N) for N fields";
const SEARCH: &str = "O(log N) for each field, in a hash of N";
const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const RANDOM: &[&str] = &["nondeterministic_output"];

pub(crate) static ROWS: &[Row] = rows! { Hash:
    "hset" -4 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => data(hset, Merge, "key field value [field value ...]", SEARCH, "Sets fields of a hash, and counts the new ones.")
        .access(RW | UPDATE);
    "hmset" -4 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => data(hset, Merge, "key field value [field value ...]", SEARCH, "Sets fields of a hash.")
        .access(RW | UPDATE).deprecated("4.0.0", "`HSET`");
    "hsetnx" 4 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => data(hsetnx, Exact, "key field value", SEARCH, "Sets a field that is not there yet.")
        .access(RW | INSERT);
    "hdel" -3 (1 1 1) [WRITE FAST] "2.0.0"
        => data(hdel, Merge, "key field [field ...]", SEARCH, "Removes fields from a hash.")
        .access(RW | DELETE);
    "hincrby" 4 (1 1 1) [WRITE DENYOOM FAST] "2.0.0"
        => data(hincrby, Merge, "key field increment", SEARCH, "Adds to the number in a field.")
        .access(RW | ACCESS | UPDATE);
    "hincrbyfloat" 4 (1 1 1) [WRITE DENYOOM FAST] "2.6.0"
        => data(hincrbyfloat, Exact, "key field increment", SEARCH, "Adds to a field's number with decimal places.")
        .access(RW | ACCESS | UPDATE);
    "hget" 3 (1 1 1) [READONLY FAST] "2.0.0"
        => data(hget, Read, "key field", SEARCH, "Returns the value of a field.")
        .access(RO | ACCESS);
    "hmget" -3 (1 1 1) [READONLY FAST] "2.0.0"
        => data(hmget, Read, "key field [field ...]", SEARCH, "Returns the values of several fields.")
        .access(RO | ACCESS);
    "hgetall" 2 (1 1 1) [READONLY] "2.0.0"
        => data(hgetall, Read, "key", WHOLE, "Returns all fields of a hash with their values.")
        .access(RO | ACCESS).tips(UNORDERED);
    "hkeys" 2 (1 1 1) [READONLY] "2.0.0"
        => data(hkeys, Read, "key", WHOLE, "Returns all fields of a hash.")
        .access(RO | ACCESS).tips(UNORDERED);
    "hvals" 2 (1 1 1) [READONLY] "2.0.0"
        => data(hvals, Read, "key", WHOLE, "Returns all values of a hash.")
        .access(RO | ACCESS).tips(UNORDERED);
    "hlen" 2 (1 1 1) [READONLY FAST] "2.0.0"
        => data(hlen, Read, "key", "O(1)", "Returns the number of fields.")
        .access(RO);
    "hexists" 3 (1 1 1) [READONLY FAST] "2.0.0"
        => data(hexists, Read, "key field", SEARCH, "Returns whether a hash has a field.")
        .access(RO);
    "hstrlen" 3 (1 1 1) [READONLY FAST] "3.2.0"
        => data(hstrlen, Read, "key field", SEARCH, "Returns the length of a field's value.")
        .access(RO);
    "hrandfield" -2 (1 1 1) [READONLY] "6.2.0"
        => data(hrandfield, Read, "key [count [WITHVALUES]]", SEARCH, "Returns random fields.")
        .access(RO | ACCESS).tips(RANDOM);
    "hscan" -3 (1 1 1) [READONLY] "2.8.0"
        => data(hscan, Read, "key cursor [MATCH pattern] [COUNT count] [NOVALUES]", "O(log N + COUNT) for N fields",
            "Returns some fields with their values, and the cursor with which to go on.")
        .access(RO | ACCESS).tips(RANDOM);
    "dyn.hdump" 2 (1 1 1) [READONLY NOSCRIPT] "0.3.0"
        => data(hdump, Read, "key", WHOLE, "Internal: returns each field, its value and its expiry, for an export.")
        .access(RO | ACCESS).tips(&["nondeterministic_output_order"]);
};

fn write_value(reply: &mut ReplyWriter<'_>, element: Element<'_>) -> Result<(), Stop> {
    reply.bulk(Field::of(element.value).value())
}

/// Sets fields, and counts the new ones. Only a field that has an expiry is given one here.
#[inline]
fn put(call: &mut Call<'_>, pairs: &[[&[u8]; 2]], expires_at_ms: u64) -> Result<usize, Stop> {
    expiring::check_readable(call, pairs.iter().map(|[_, value]| Field::new(value, 0)))?;
    let hash = call.edit_repeatedly(Hash, pairs.as_flattened(), pairs.len())?;
    if hash.has_field_expiries() {
        return expiring::put(call, pairs, expires_at_ms);
    }
    let mut hash = hash.by_label(pairs.len());
    let mut new = 0;
    for [label, value] in pairs {
        new += usize::from(hash.put(Element { label, value: &Field::new(value, 0).encode() }));
    }
    hash.finish()?;
    Ok(new)
}

fn hset(call: &mut Call<'_>) -> Result<(), Stop> {
    let (pairs, []) = call.args[2..].as_chunks::<2>() else {
        table::wrong_arity(call.reply.out, call.row);
        return Ok(());
    };
    let new = put(call, pairs, 0)?;
    call.scope.note_added(pairs.iter().map(|[label, _]| *label), Edit::Set);
    if call.row.name == "hmset" { call.reply.ok() } else { call.reply.integer(new) }
}

/// The field that the command names, unless it has expired.
fn field<'c>(call: &'c mut Call<'_>) -> Result<Option<Field<'c>>, Stop> {
    Ok(live(call.key.collection(Hash)?.get(call.args[2])?, call.scope.now_ms))
}

fn set_field(call: &mut Call<'_>, value: &[u8], expires_at_ms: u64, edit: Edit) -> Result<(), Stop> {
    let label = call.args[2];
    put(call, &[[label, value]], expires_at_ms)?;
    // The stored value of a field with an expiry is no number.
    call.scope.note_added([label], if expires_at_ms == 0 { edit } else { Edit::Set });
    Ok(())
}

fn hsetnx(call: &mut Call<'_>) -> Result<(), Stop> {
    let is_new = field(call)?.is_none();
    if is_new {
        set_field(call, call.args[3], 0, Edit::Set)?;
    }
    call.reply.integer(is_new)
}

fn hdel(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::remove(call, Hash)
}

fn value_and_expiry(field: Option<Field<'_>>) -> (Option<&[u8]>, u64) {
    (field.map(Field::value), field.map_or(0, Field::expires_at_ms))
}

fn hincrby(call: &mut Call<'_>) -> Result<(), Stop> {
    let increment = call.integer(3)?;
    let (old, expires_at_ms) = value_and_expiry(field(call)?);
    let edit = if old.is_some() { Edit::Increment(increment) } else { Edit::FirstIncrement(increment) };
    let old = old.map_or(Some(0), parse_integer).ok_or("ERR hash value is not an integer")?;
    let sum = old.checked_add(increment).ok_or("ERR increment or decrement would overflow")?;
    set_field(call, sum.to_string().as_bytes(), expires_at_ms, edit)?;
    call.reply.integer(sum)
}

fn hincrbyfloat(call: &mut Call<'_>) -> Result<(), Stop> {
    let is_infinite = |text: &[u8]| float::parse(text).is_some_and(f64::is_infinite);
    let error = if is_infinite(call.args[3]) { "ERR value is NaN or Infinity" } else { NOT_A_FLOAT };
    let increment = Decimal::parse(call.args[3]).ok_or(error)?;
    let (old, expires_at_ms) = value_and_expiry(field(call)?);
    let overflow = "ERR increment would produce NaN or Infinity";
    let error = if old.is_some_and(is_infinite) { overflow } else { "ERR hash value is not a float" };
    let sum =
        old.map_or(Some(Decimal::ZERO), Decimal::parse).ok_or(error)?.plus(increment).ok_or(overflow)?.to_string();
    set_field(call, sum.as_bytes(), expires_at_ms, Edit::Set)?;
    call.reply.bulk(sum.as_bytes())
}

fn hget(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.bulk_or_null(live(call.key.collection(Hash)?.get(call.args[2])?, call.scope.now_ms).map(Field::value))
}

fn hmget(call: &mut Call<'_>) -> Result<(), Stop> {
    let labels = &call.args[2..];
    let (hash, start) = (call.key.collection(Hash)?.lookup(labels.iter().copied())?, call.reply.out.len());
    call.reply.array(labels.len())?;
    for label in labels {
        call.reply.bulk_or_null(live(hash.get(label)?, call.scope.now_ms).map(Field::value))?;
        // A field may be named many times.
        elements::check_reply_bytes(call.reply.out.len() - start)?;
    }
    Ok(())
}

fn hgetall(call: &mut Call<'_>) -> Result<(), Stop> {
    let hash = call.key.collection(Hash)?;
    let length = hash.len();
    writer::map_header(call.reply.out, call.reply.protocol, hash.live_len(call.scope.now_ms)?);
    let write =
        |reply: &mut ReplyWriter<'_>, field: Element<'_>| reply.bulk(field.label).and(write_value(reply, field));
    elements::write_range(call, Hash, (0..length, End::Front), write)
}

/// The expiry is in Unix milliseconds, and 0 for never.
fn hdump(call: &mut Call<'_>) -> Result<(), Stop> {
    let hash = call.key.collection(Hash)?;
    let length = hash.len();
    call.reply.array(3 * hash.live_len(call.scope.now_ms)?)?;
    elements::write_range(call, Hash, (0..length, End::Front), |reply, field| {
        reply.bulk(field.label)?;
        write_value(reply, field)?;
        reply.integer(Field::of(field.value).expires_at_ms())
    })
}

fn write_all(call: &mut Call<'_>, write: WriteElement) -> Result<(), Stop> {
    let hash = call.key.collection(Hash)?;
    let length = hash.len();
    call.reply.array(hash.live_len(call.scope.now_ms)?)?;
    elements::write_range(call, Hash, (0..length, End::Front), write)
}

fn hkeys(call: &mut Call<'_>) -> Result<(), Stop> {
    write_all(call, elements::write_label)
}

fn hvals(call: &mut Call<'_>) -> Result<(), Stop> {
    write_all(call, write_value)
}

fn hlen(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.collection(Hash)?.live_len(call.scope.now_ms)?)
}

fn hexists(call: &mut Call<'_>) -> Result<(), Stop> {
    let exists = field(call)?.is_some();
    call.reply.integer(exists)
}

fn hstrlen(call: &mut Call<'_>) -> Result<(), Stop> {
    let length = field(call)?.map_or(0, |field| field.value().len());
    call.reply.integer(length)
}

fn hrandfield(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::random(call, Hash, Some(("WITHVALUES", write_value)))
}

fn hscan(call: &mut Call<'_>) -> Result<(), Stop> {
    elements::scan(call, Hash, Some(write_value))
}

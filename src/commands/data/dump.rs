//! DUMP and RESTORE: a value in Redis' RDB encoding.
//!
//! Invariant: RESTORE builds its value from decoded elements, so no client can forge a stored form or a tree's root.

use annulus_net::resp::writer;
use annulus_object::value::CollectionType::{self, Hash, List, Set, SortedSet};
use annulus_object::value::field_expiry::Field;
use annulus_object::value::{Element, Elements, TypedValue, pack};
use annulus_rdb::{ExpiringFieldRef, Limits, PayloadError, Value, ValueRef};

use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::draft::{Computed, Content, string_of};
use crate::commands::elements::is;
use crate::commands::hash::options::EXPIRY_MS_MAX;
use crate::commands::several_keys::inputs::bounded_range;
use crate::commands::sorted_set::score;
use crate::commands::stream::transfer;
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, OW, RO, UPDATE};
use crate::commands::table::category::{DANGEROUS, KEYSPACE};
use crate::commands::table::{Row, rows};

pub(crate) const BAD_DATA: &str = "ERR Bad data format";

/// Decoded elements take at most this multiple of their packed size.
const DECODED_FACTOR: usize = 4;
/// They also take at most this multiple of the payload, beyond some first bytes. LZF expands bytes up to 88 times.
const PAYLOAD_FACTOR: usize = 128;
const FIRST_BYTES: usize = 8 << 20;

pub(crate) static ROWS: &[Row] = rows! { Generic:
    "dump" 2 (1 1 1) [READONLY] "2.6.0"
        => data(dump, Read, "key", "O(N) for N bytes", "Returns a value in the encoding that Redis and Valkey restore.")
        .access(RO | ACCESS).tips(&["nondeterministic_output"]);
    "restore" -4 (1 1 1) [WRITE DENYOOM] "2.6.0"
        => data(restore, Exact, "key ttl value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
            "O(N log N) for N elements", "Sets a key to the result of a DUMP.")
        .access(OW | UPDATE).categories_instead(KEYSPACE | DANGEROUS);
};

fn dump(call: &mut Call<'_>) -> Result<(), Stop> {
    let now_ms = call.scope.now_ms;
    let Some(content) = call.key.read()? else { return call.reply.null() };
    lend_value(content, |mut value| {
        if let ValueRef::ExpiringHash(mut fields) = value {
            retain_live_fields(&mut fields, now_ms);
            if fields.is_empty() {
                return call.reply.null();
            }
            value = ValueRef::of_fields(fields);
        }
        writer::bulk_with(call.reply.out, value.payload_bytes(), |out| value.append_payload(out));
        Ok(())
    })?
}

/// Drops the expired fields of a hash; `None` if those are all.
pub(crate) fn with_live_fields(value: Value, now_ms: u64) -> Option<Value> {
    let Value::ExpiringHash(mut fields) = value else { return Some(value) };
    retain_live_fields(&mut fields, now_ms);
    (!fields.is_empty()).then(|| Value::of_fields(fields))
}

/// An expiry of Valkey that is later than commands allow becomes the latest that they do.
fn retain_live_fields<Bytes>(fields: &mut Vec<(Bytes, Bytes, Option<u64>)>, now_ms: u64) {
    fields.retain_mut(|(_, _, expiry)| {
        *expiry = expiry.map(|at_ms| at_ms.min(EXPIRY_MS_MAX.cast_unsigned()));
        expiry.is_none_or(|at_ms| at_ms > now_ms)
    });
}

/// Lends a key's value in the form that the encoder takes. Only a stream is copied for that.
pub(crate) fn lend_value<T>(content: Content<'_>, encode: impl FnOnce(ValueRef<'_>) -> T) -> Result<T, Stop> {
    let collection = match content {
        Content::Tree(tree) => Elements::Paged(tree),
        Content::Stored(stored) => match TypedValue::of(stored) {
            TypedValue::Collection(packed) => Elements::Packed(packed),
            _ => return Ok(encode(ValueRef::String(string_of(stored, &mut None)?))),
        },
    };
    let elements = bounded_range(collection, 0..collection.len())?;
    if collection.is_stream() {
        return Ok(encode(ValueRef::Stream(&transfer::unpack(elements)?)));
    }
    Ok(encode(value_of(collection.of_type(), elements)))
}

pub(crate) fn value_of<'a>(of_type: CollectionType, elements: impl Iterator<Item = Element<'a>>) -> ValueRef<'a> {
    match of_type {
        List => ValueRef::List(elements.map(|element| element.label).collect()),
        Set => ValueRef::Set(elements.map(|element| element.label).collect()),
        Hash => ValueRef::of_fields(elements.map(field_of).collect()),
        SortedSet => ValueRef::SortedSet(elements.map(|member| (member.label, member.score())).collect()),
    }
}

fn field_of(element: Element<'_>) -> ExpiringFieldRef<'_> {
    let field = Field::of(element.value);
    (element.label, field.value(), Some(field.expires_at_ms()).filter(|at_ms| *at_ms != 0))
}

#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
}

impl RestoreOptions {
    /// IDLETIME and FREQ are checked. They have no effect, as in a Redis without an LRU or LFU policy.
    fn parse(call: &Call<'_>) -> Result<Self, Stop> {
        let (mut options, mut at) = (Self::default(), 4);
        let (mut has_idle_time, mut has_frequency) = (false, false);
        while let [option, rest @ ..] = &call.args[at..] {
            at += 1;
            match rest {
                _ if is(option, "REPLACE") => options.replaces = true,
                _ if is(option, "ABSTTL") => options.is_absolute = true,
                [_, ..] if is(option, "IDLETIME") && !has_frequency => {
                    if call.integer(at)? < 0 {
                        return Err("ERR Invalid IDLETIME value, must be >= 0".into());
                    }
                    (has_idle_time, at) = (true, at + 1);
                }
                [_, ..] if is(option, "FREQ") && !has_idle_time => {
                    if !(0..=255).contains(&call.integer(at)?) {
                        return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
                    }
                    (has_frequency, at) = (true, at + 1);
                }
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        Ok(options)
    }
}

fn restore(call: &mut Call<'_>) -> Result<(), Stop> {
    let options = RestoreOptions::parse(call)?;
    if call.key.describe()?.is_some() && !options.replaces {
        return Err("BUSYKEY Target key name already exists.".into());
    }
    let ttl_ms = u64::try_from(call.integer(2)?).map_err(|_| "ERR Invalid TTL value, must be >= 0")?;
    let expires_at_ms = if options.is_absolute { ttl_ms } else { ttl_ms + call.scope.now_ms };
    if i64::try_from(expires_at_ms).is_err() {
        return Err("ERR invalid expire time in 'restore' command".into());
    }
    let Some(value) = with_live_fields(decode(call.args[3], call.scope.value_bytes_max)?, call.scope.now_ms) else {
        // An empty collection deletes the key.
        call.store(pack_hash(std::iter::empty()))?;
        return call.reply.ok();
    };
    match value {
        Value::String(string) => call.key.set_to_string(Computed::from_vec(string)),
        Value::List(elements) => call.store(pack(List, elements.iter().map(|label| Element::bare(label))))?,
        Value::Set(members) => call.store(pack(Set, members.iter().map(|label| Element::bare(label))))?,
        Value::Hash(fields) => {
            call.store(pack_hash(fields.iter().map(|(label, value)| (&label[..], Field::new(value, 0)))))?
        }
        Value::SortedSet(members) => call.store(pack_sorted_set(members))?,
        Value::ExpiringHash(fields) => {
            let fields =
                fields.iter().map(|(label, value, expiry)| (&label[..], Field::new(value, expiry.unwrap_or(0))));
            call.store(pack_hash(fields))?;
        }
        Value::Stream(stream) => call.store(transfer::pack(&stream, call.scope.value_bytes_max)?)?,
    }
    if ttl_ms > 0 {
        call.key.set_key_expiry(expires_at_ms)?;
    }
    call.reply.ok()
}

fn decode(payload: &[u8], bytes_max: usize) -> Result<Value, Stop> {
    let value_bytes_max = (DECODED_FACTOR * bytes_max).min(PAYLOAD_FACTOR * payload.len() + FIRST_BYTES);
    let limits = Limits { element_bytes_max: bytes_max, value_bytes_max };
    annulus_rdb::restore(payload, limits).map_err(|error| match error {
        PayloadError::VersionOrChecksum => "ERR DUMP payload version or checksum are wrong".into(),
        PayloadError::BadData => BAD_DATA.into(),
        PayloadError::Unsupported(kind) => format!("ERR Annulus does not restore {kind}").into(),
    })
}

fn pack_hash<'a>(fields: impl Iterator<Item = (&'a [u8], Field<'a>)>) -> Vec<u8> {
    let fields: Vec<_> = fields.map(|(label, field)| (label, field.encode())).collect();
    pack(Hash, fields.iter().map(|(label, value)| Element { label, value }))
}

fn pack_sorted_set(members: Vec<(Vec<u8>, f64)>) -> Vec<u8> {
    let mut members: Vec<_> = members.into_iter().map(|(label, score)| (score, label, score::encode(score))).collect();
    members.sort_unstable_by(|one, other| one.partial_cmp(other).expect("the decoder refuses NaN"));
    pack(SortedSet, members.iter().map(|(_, label, value)| Element { label, value }))
}

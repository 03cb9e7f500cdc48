//! Writes lengths, strings and values in the plain types, without compression.

use std::io::{self, Write};

use crate::format::{Family, REDIS_EXPIRY_MS_MAX, VALKEY_NO_EXPIRY, plain_type};
use crate::{ExpiringFieldRef, ValueRef, stream};

pub(crate) fn type_byte(value: &ValueRef<'_>, family: Family) -> u8 {
    match value {
        ValueRef::String(_) => plain_type::STRING,
        ValueRef::List(_) => plain_type::LIST,
        ValueRef::Set(_) => plain_type::SET,
        ValueRef::Hash(_) => plain_type::HASH,
        ValueRef::SortedSet(_) => plain_type::SORTED_SET,
        ValueRef::ExpiringHash(_) if family == Family::Valkey => plain_type::VALKEY_EXPIRING_HASH,
        ValueRef::ExpiringHash(_) => plain_type::REDIS_EXPIRING_HASH,
        ValueRef::Stream(stream) if stream::encode::needs_active_times(stream) => plain_type::STREAM_WITH_ACTIVE_TIMES,
        ValueRef::Stream(_) => plain_type::STREAM,
    }
}

/// The first RDB version that has a type, and at least that of Redis 5.0.
pub(crate) fn version_of(type_byte: u8) -> u16 {
    match type_byte {
        plain_type::STREAM => 10,
        plain_type::STREAM_WITH_ACTIVE_TIMES => 11,
        plain_type::REDIS_EXPIRING_HASH => 12,
        plain_type::VALKEY_EXPIRING_HASH => 80,
        _ => 9,
    }
}

pub(crate) fn length(out: &mut impl Write, length: u64) -> io::Result<()> {
    match length {
        0..0x40 => out.write_all(&[length as u8]),
        0x40..0x4000 => out.write_all(&(0x4000 | length as u16).to_be_bytes()),
        0x4000..=0xFFFF_FFFF => out.write_all(&[0x80]).and_then(|()| out.write_all(&(length as u32).to_be_bytes())),
        _ => out.write_all(&[0x81]).and_then(|()| out.write_all(&length.to_be_bytes())),
    }
}

pub(crate) fn string(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    length(out, bytes.len() as u64)?;
    out.write_all(bytes)
}

pub(crate) fn value(out: &mut impl Write, value: &ValueRef<'_>, family: Family) -> io::Result<()> {
    match value {
        ValueRef::String(bytes) => string(out, bytes),
        ValueRef::List(elements) | ValueRef::Set(elements) => {
            length(out, elements.len() as u64)?;
            elements.iter().try_for_each(|element| string(out, element))
        }
        ValueRef::Hash(pairs) => {
            length(out, pairs.len() as u64)?;
            pairs.iter().try_for_each(|(field, value)| string(out, field).and_then(|()| string(out, value)))
        }
        ValueRef::SortedSet(pairs) => {
            length(out, pairs.len() as u64)?;
            pairs.iter().try_for_each(|(member, score)| {
                string(out, member)?;
                out.write_all(&score.to_le_bytes())
            })
        }
        ValueRef::ExpiringHash(fields) if family == Family::Valkey => valkey_fields(out, fields),
        ValueRef::ExpiringHash(fields) => redis_fields(out, fields),
        ValueRef::Stream(stream) => stream::encode::stream(out, stream),
    }
}

fn redis_fields(out: &mut impl Write, fields: &[ExpiringFieldRef<'_>]) -> io::Result<()> {
    let earliest_ms = fields.iter().filter_map(|(_, _, expiry)| *expiry).fold(REDIS_EXPIRY_MS_MAX, u64::min);
    out.write_all(&earliest_ms.to_le_bytes())?;
    length(out, fields.len() as u64)?;
    fields.iter().try_for_each(|(field, value, expiry)| {
        length(out, expiry.map_or(0, |at_ms| at_ms.min(REDIS_EXPIRY_MS_MAX) - earliest_ms + 1))?;
        string(out, field)?;
        string(out, value)
    })
}

fn valkey_fields(out: &mut impl Write, fields: &[ExpiringFieldRef<'_>]) -> io::Result<()> {
    length(out, fields.len() as u64)?;
    fields.iter().try_for_each(|(field, value, expiry)| {
        string(out, field)?;
        string(out, value)?;
        out.write_all(&expiry.unwrap_or(VALKEY_NO_EXPIRY).to_le_bytes())
    })
}

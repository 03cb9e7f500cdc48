//! Writes lengths, strings and values in the plain types, without compression.

use std::io::{self, Write};

use crate::Value;
use crate::format::plain_type;

pub(crate) fn type_byte(value: &Value) -> u8 {
    match value {
        Value::String(_) => plain_type::STRING,
        Value::List(_) => plain_type::LIST,
        Value::Set(_) => plain_type::SET,
        Value::Hash(_) => plain_type::HASH,
        Value::SortedSet(_) => plain_type::SORTED_SET,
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

pub(crate) fn value(out: &mut impl Write, value: &Value) -> io::Result<()> {
    match value {
        Value::String(bytes) => string(out, bytes),
        Value::List(elements) | Value::Set(elements) => {
            length(out, elements.len() as u64)?;
            elements.iter().try_for_each(|element| string(out, element))
        }
        Value::Hash(pairs) => {
            length(out, pairs.len() as u64)?;
            pairs.iter().try_for_each(|(field, value)| string(out, field).and_then(|()| string(out, value)))
        }
        Value::SortedSet(pairs) => {
            length(out, pairs.len() as u64)?;
            pairs.iter().try_for_each(|(member, score)| {
                string(out, member)?;
                out.write_all(&score.to_le_bytes())
            })
        }
    }
}

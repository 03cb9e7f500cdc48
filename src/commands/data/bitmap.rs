//! Strings as arrays of bits. Bit 0 is the highest bit of the first byte, and bits beyond the end are 0.

pub(crate) mod bitfield;
mod search;

use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::changes::padded;
use crate::commands::data::parse_integer;
use crate::commands::draft::Computed;
use crate::commands::several_keys::{self, KeyLayout::Fixed, KeyUsage::Combine};
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, OW, RO, RW, UPDATE, VARIABLE_FLAGS};
use crate::commands::table::{Row, rows};

const BAD_OFFSET: &str = "ERR bit offset is not an integer or out of range";
const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

pub(crate) static ROWS: &[Row] = rows! { Bitmap:
    "getbit" 3 (1 1 1) [READONLY FAST] "2.2.0"
        => data(getbit, Read, "key offset", "O(1)", "Returns one bit of a value.")
        .access(RO | ACCESS);
    "setbit" 4 (1 1 1) [WRITE DENYOOM] "2.2.0"
        => data(setbit, Exact, "key offset value", "O(N) for N bytes of the value",
            "Sets one bit of a value, and returns the bit before.")
        .access(RW | ACCESS | UPDATE).padding(end_of_bit);
    "bitcount" -2 (1 1 1) [READONLY] "2.6.0"
        => data(search::bitcount, Read, "key [start [end [BYTE | BIT]]]", "O(N) for N bytes of the value",
            "Counts the bits of a value that are 1.")
        .access(RO | ACCESS);
    "bitfield" -2 (1 1 1) [WRITE DENYOOM] "3.2.0"
        => data(bitfield::bitfield, Read,
            "key [GET encoding offset | [OVERFLOW <WRAP | SAT | FAIL>] <SET encoding offset value \
             | INCRBY encoding offset increment>] [operation [operation ...]]",
            "O(N) for N bytes of the value", "Reads and writes integers of any width within a value.")
        .options(&[(&["SET", "INCRBY"], Exact)]).access(RW | ACCESS | UPDATE | VARIABLE_FLAGS)
        .padding(bitfield::end_of_writes);
    "bitfield_ro" -2 (1 1 1) [READONLY FAST] "6.0.0"
        => data(bitfield::bitfield_ro, Read, "key [GET encoding offset [GET encoding offset ...]]",
            "O(N) for N fields", "Reads integers of any width within a value.")
        .access(RO | ACCESS);
    "bitop" -4 (2 -1 1) [WRITE DENYOOM] "2.6.0"
        => data(bitop, Exact, "<AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE> destkey key [key ...]",
            "O(N) for N bytes of the values",
            "Stores the result of a bitwise operation on values, and returns its length.")
        .access(OW | UPDATE).several(Combine, Fixed);
    "bitpos" -3 (1 1 1) [READONLY] "2.8.7"
        => data(search::bitpos, Read, "key bit [start [end [BYTE | BIT]]]", "O(N) for N bytes of the value",
            "Finds the first bit of a value that is 1, or 0.")
        .access(RO | ACCESS);
};

fn getbit(call: &mut Call<'_>) -> Result<(), Stop> {
    let (index, mask) = position(call)?;
    let byte = call.key.string()?.and_then(|value| value.get(index).copied()).unwrap_or(0);
    call.reply.integer(byte & mask != 0)
}

fn end_of_bit(args: Args<'_>) -> Option<usize> {
    Some(usize::try_from(parse_integer(args[2])?).ok()? / 8 + 1)
}

fn setbit(call: &mut Call<'_>) -> Result<(), Stop> {
    let (index, mask) = position(call)?;
    let bit = match parse_integer(call.args[3]) {
        Some(0) => 0,
        Some(1) => mask,
        _ => return Err("ERR bit is not an integer or out of range".into()),
    };
    let changes = call.key.string()?.and_then(|old| old.get(index)).is_none_or(|old| old & mask != bit);
    call.notify("setbit", changes);
    if !changes {
        return call.reply.integer(bit != 0);
    }
    call.key.edit_string(index + 1, |string| {
        let old = string[index];
        string[index] = old & !mask | bit;
        call.reply.integer(old & mask != 0)
    })
}

/// The byte that the offset argument names, and the mask of its bit.
fn position(call: &Call<'_>) -> Result<(usize, u8), Stop> {
    let offset = checked_offset(parse_integer(call.args[2]), call.scope.value_bytes_max)?;
    Ok((offset / 8, 0x80 >> (offset % 8)))
}

/// As in Redis, a bit offset must lie within the longest value.
fn checked_offset(offset: Option<i64>, value_bytes_max: usize) -> Result<usize, Stop> {
    let offset = offset.and_then(|offset| usize::try_from(offset).ok());
    Ok(offset.filter(|offset| offset / 8 < value_bytes_max).ok_or(BAD_OFFSET)?)
}

/// An operation of BITOP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BitOperation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first lacks.
    Diff1,
    /// The bits of the first source that another has too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

impl BitOperation {
    pub(crate) fn parse(name: &[u8], source_count: usize) -> Result<Self, Stop> {
        Ok(match name.to_ascii_uppercase().as_slice() {
            b"NOT" if source_count != 1 => return Err("ERR BITOP NOT must be called with a single source key.".into()),
            name @ (b"DIFF" | b"DIFF1" | b"ANDOR") if source_count < 2 => {
                let name = name.escape_ascii();
                return Err(format!("ERR BITOP {name} must be called with at least two source keys.").into());
            }
            b"AND" => Self::And,
            b"OR" => Self::Or,
            b"XOR" => Self::Xor,
            b"NOT" => Self::Not,
            b"DIFF" => Self::Diff,
            b"DIFF1" => Self::Diff1,
            b"ANDOR" => Self::AndOr,
            b"ONE" => Self::One,
            _ => return Err(SYNTAX_ERROR.into()),
        })
    }

    /// The result has the length of the longest source.
    pub(crate) fn apply(self, sources: &[&[u8]]) -> Computed {
        let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
        let (mut result, others) = (padded(sources[0], length), &sources[1..]);
        match self {
            Self::And => {
                result[sources.iter().map(|source| source.len()).min().unwrap_or(0)..].fill(0);
                fold(&mut result, others, |byte, other| byte & other);
            }
            Self::Or => fold(&mut result, others, |byte, other| byte | other),
            Self::Xor => fold(&mut result, others, |byte, other| byte ^ other),
            Self::Not => fold(&mut result, sources, |_, byte| !byte),
            Self::Diff => fold(&mut result, others, |byte, other| byte & !other),
            Self::Diff1 => fold(&mut result, &[&Self::Or.apply(sources)], |first, any| any & !first),
            Self::AndOr => fold(&mut result, &[&Self::Diff.apply(sources)], |first, only_first| first & !only_first),
            Self::One => {
                let mut seen = result.to_vec();
                for source in others {
                    for ((once, seen), byte) in result.iter_mut().zip(&mut seen).zip(*source) {
                        *once = *once & !byte | byte & !*seen;
                        *seen |= byte;
                    }
                }
            }
        }
        result
    }
}

fn fold(result: &mut [u8], sources: &[&[u8]], combine: impl Fn(u8, u8) -> u8) {
    for source in sources {
        for (byte, other) in result.iter_mut().zip(*source) {
            *byte = combine(*byte, *other);
        }
    }
}

fn bitop(call: &mut Call<'_>) -> Result<(), Stop> {
    let operation = BitOperation::parse(call.args[1], call.args.len() - 3)?;
    let stored = several_keys::inputs::read(&mut call.key, call.others, &call.args[3..])?;
    let sources = stored.into_iter().map(|input| input.string().map(Option::unwrap_or_default));
    let sources = sources.collect::<Result<Vec<_>, _>>()?;
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    if length > call.scope.value_bytes_max {
        return Err(TOO_LONG.into());
    }
    let result = operation.apply(&sources);
    match length {
        0 => call.key.delete(),
        _ => call.key.set_to_string(result),
    }
    call.reply.integer(length)
}

//! BITCOUNT and BITPOS: population count and search for a bit within a range of a string.

use std::ops::Range;

use crate::commands::call::{Call, SYNTAX_ERROR, Stop};

pub(super) fn bitcount(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.args.len() > 5 {
        return Err(SYNTAX_ERROR.into());
    }
    let start = if call.args.len() > 2 { call.integer(2)? } else { 0 };
    let unit_bits = unit_bits(call.args.get(4).copied())?;
    let end = if call.args.len() > 3 { call.integer(3)? } else { -1 };
    let value = call.key.string()?.unwrap_or_default();
    let bits = bit_range(start, end, unit_bits, value.len());
    if bits.is_empty() || (start < 0 && end < start) {
        return call.reply.integer(0);
    }
    let bytes = bits.start / 8..bits.end.div_ceil(8);
    let before = value[bytes.start] & !head_mask(&bits);
    let behind = value[bytes.end - 1] & !tail_mask(&bits);
    let count = count_ones(&value[bytes]) - count_ones(&[before, behind]);
    call.reply.integer(count)
}

pub(super) fn bitpos(call: &mut Call<'_>) -> Result<(), Stop> {
    // The search for a 0 is the search for a 1 in the inverted bytes.
    let inversion = match call.integer(2)? {
        0 => 0xFF,
        1 => 0,
        _ => return Err("ERR The bit argument must be 1 or 0.".into()),
    };
    if call.args.len() > 6 {
        return Err(SYNTAX_ERROR.into());
    }
    let start = if call.args.len() > 3 { call.integer(3)? } else { 0 };
    let unit_bits = unit_bits(call.args.get(5).copied())?;
    let end = if call.args.len() > 4 { Some(call.integer(4)?) } else { None };
    let Some(value) = call.key.string()? else { return call.reply.integer(if inversion == 0 { -1 } else { 0 }) };
    let bits = bit_range(start, end.unwrap_or(-1), unit_bits, value.len());
    if bits.is_empty() {
        return call.reply.integer(-1);
    }
    match first_one(value, &bits, inversion) {
        Some(position) => call.reply.integer(position),
        // Without an end, the range includes the zeros behind the value.
        None if inversion != 0 && end.is_none() => call.reply.integer(bits.end),
        None => call.reply.integer(-1),
    }
}

/// The number of bits in the unit of a range.
fn unit_bits(option: Option<&[u8]>) -> Result<usize, Stop> {
    match option {
        None => Ok(8),
        Some(unit) if unit.eq_ignore_ascii_case(b"BYTE") => Ok(8),
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => Ok(1),
        Some(_) => Err(SYNTAX_ERROR.into()),
    }
}

/// The bits from `start` to `end` inclusive. A negative index counts from the end, and stops at the first unit.
fn bit_range(start: i64, end: i64, unit_bits: usize, value_bytes: usize) -> Range<usize> {
    let units = value_bytes * 8 / unit_bits;
    let resolve = |index: i64| {
        let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
        if index < 0 { units.saturating_sub(distance) } else { distance.min(units) }
    };
    resolve(start) * unit_bits..(resolve(end) + 1).min(units) * unit_bits
}

/// The bits of a range's first byte that do not lie before the range.
fn head_mask(bits: &Range<usize>) -> u8 {
    0xFF >> (bits.start % 8)
}

/// The bits of a range's last byte that do not lie behind the range.
fn tail_mask(bits: &Range<usize>) -> u8 {
    0xFF << (7 - (bits.end - 1) % 8)
}

fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let in_words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    in_words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum()
}

/// The first 1 in a non-empty range, after each byte is XORed with `inversion`.
fn first_one(value: &[u8], bits: &Range<usize>, inversion: u8) -> Option<usize> {
    let mut index = bits.start / 8;
    let mut byte = (value[index] ^ inversion) & head_mask(bits);
    if byte == 0 {
        index += 1 + value[index + 1..bits.end.div_ceil(8)].iter().position(|byte| *byte != inversion)?;
        byte = value[index] ^ inversion;
    }
    Some(index * 8 + byte.leading_zeros() as usize).filter(|position| *position < bits.end)
}

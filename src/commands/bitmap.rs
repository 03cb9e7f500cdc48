//! Strings as arrays of bits. Bit 0 is the highest bit of the first byte, and bits beyond the end are 0.

use super::call::{Call, Stop};
use super::changes::padded;
use super::data::parse_integer;
use super::table::Access::{Exact, Read};
use super::table::access::{ACCESS, RO, RW, UPDATE};
use super::table::refusals::BITMAPS;
use super::table::{Row, rows};

pub(super) static ROWS: &[Row] = rows! { Bitmap:
    "getbit" 3 (1 1 1) [READONLY FAST] "2.2.0"
        => data(getbit, Read, "key offset", "O(1)", "Returns one bit of a value.")
        .access(RO | ACCESS);
    "setbit" 4 (1 1 1) [WRITE DENYOOM] "2.2.0"
        => data(setbit, Exact, "key offset value", "O(N) for N bytes of the value",
            "Sets one bit of a value, and returns the bit before.")
        .access(RW | ACCESS | UPDATE);
    "bitcount" -2 (1 1 1) [READONLY] "2.6.0" => refused(BITMAPS);
    "bitfield" -2 (1 1 1) [WRITE DENYOOM] "3.2.0" => refused(BITMAPS);
    "bitfield_ro" -2 (1 1 1) [READONLY FAST] "6.0.0" => refused(BITMAPS);
    "bitop" -4 (2 -1 1) [WRITE DENYOOM] "2.6.0" => refused(BITMAPS);
    "bitpos" -3 (1 1 1) [READONLY] "2.8.7" => refused(BITMAPS);
};

fn getbit(call: &mut Call<'_>) -> Result<(), Stop> {
    let (index, mask) = position(call)?;
    let byte = call.key.string()?.and_then(|value| value.get(index).copied()).unwrap_or(0);
    call.reply.integer(byte & mask != 0)
}

fn setbit(call: &mut Call<'_>) -> Result<(), Stop> {
    let (index, mask) = position(call)?;
    let bit = match parse_integer(call.args[3]) {
        Some(0) => 0,
        Some(1) => mask,
        _ => return Err("ERR bit is not an integer or out of range".into()),
    };
    call.key.update(|old| {
        let mut new = padded(old.unwrap_or_default(), index + 1);
        call.reply.integer(new[index] & mask != 0)?;
        new[index] = new[index] & !mask | bit;
        Ok(new)
    })
}

/// The byte that the offset argument names, and the mask of its bit. As in Redis, it must lie within the longest value.
fn position(call: &Call<'_>) -> Result<(usize, u8), Stop> {
    let offset = parse_integer(call.args[2]).and_then(|offset| usize::try_from(offset).ok());
    let offset = offset.filter(|offset| offset / 8 < call.scope.value_bytes_max);
    let offset = offset.ok_or("ERR bit offset is not an integer or out of range")?;
    Ok((offset / 8, 0x80 >> (offset % 8)))
}

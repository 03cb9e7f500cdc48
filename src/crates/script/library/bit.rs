//! The table `bit`: operations on signed integers of 32 bits, as LuaBitOp defines them.

use crate::native::{Library, Native};
use mlua::Result;

type Operation = fn(i32, i32) -> i32;

const FOLDS: [(&str, Operation); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
const SHIFTS: [(&str, Operation); 5] = [
    ("lshift", |bits, by| bits << by),
    ("rshift", |bits, by| (bits as u32 >> by) as i32),
    ("arshift", |bits, by| bits >> by),
    ("rol", |bits, by| bits.rotate_left(by as u32)),
    ("ror", |bits, by| bits.rotate_right(by as u32)),
];

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    for (name, fold) in FOLDS {
        library.define(name, move |native| {
            (2..=native.arguments.len()).try_fold(bits(native, 1)?, |all, at| Ok(fold(all, bits(native, at)?)))
        })?;
    }
    for (name, shift) in SHIFTS {
        library.define(name, move |native| Ok(shift(bits(native, 1)?, bits(native, 2)? & 31)))?;
    }
    library.define("tobit", |native| bits(native, 1))?;
    library.define("bnot", |native| Ok(!bits(native, 1)?))?;
    library.define("bswap", |native| Ok(bits(native, 1)?.swap_bytes()))?;
    library.define("tohex", |native| {
        let (bits, digits) = (bits(native, 1)?, native.integer_or(2, 8)?);
        let mut hex = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
        Ok(hex.split_off(8 - digits.abs().min(8) as usize))
    })
}

fn bits(native: &Native<'_>, position: usize) -> Result<i32> {
    Ok(native.number(position)?.round_ties_even() as i64 as i32)
}

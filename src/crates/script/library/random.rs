//! `math.random` with a state per run. Lua's own function shares the state of C's `rand` with the whole process.
//!
//! The generator is `lrand48` of POSIX, so a seed gives the same numbers as in Redis.

use crate::native::{Library, Native};
use mlua::Result;
use std::hash::{BuildHasher, RandomState};

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const SEED_LOW_BITS: u64 = 0x330E;
const RANGE: u64 = i32::MAX as u64;

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.define("random", random)?;
    library.define("randomseed", |native| {
        native.run.random.set(Some((native.number(1)? as i64 as u64) << 16 | SEED_LOW_BITS));
        Ok(())
    })
}

fn random(native: &Native<'_>) -> Result<f64> {
    let state = native.run.random.get().unwrap_or_else(|| RandomState::new().hash_one(()));
    let state = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) % (1 << 48);
    native.run.random.set(Some(state));
    let fraction = ((state >> 17) % RANGE) as f64 / RANGE as f64;
    let (least, most) = match native.arguments.len() {
        0 => return Ok(fraction),
        1 => (1, native.integer(1)?),
        2 => (native.integer(1)?, native.integer(2)?),
        _ => return Err(native.error("wrong number of arguments")),
    };
    if least > most {
        return Err(native.bad_argument(native.arguments.len(), "interval is empty"));
    }
    Ok((fraction * (most - least + 1) as f64).floor() + least as f64)
}

//! HyperLogLog (Flajolet et al. 2007): estimates the number of distinct elements, with a standard error of 0.81%.
//!
//! A sketch is a string in Redis' encoding, so GET and SET copy it between Redis and Annulus. Unlike in Redis, PFCOUNT
//! is a pure read: it uses a valid cached cardinality but never stores one.

mod encoding;
mod estimate;

use crate::commands::call::{Call, Stop};
use crate::commands::draft::Computed;
use crate::commands::several_keys::inputs::{self, Input};
use crate::commands::several_keys::{KeyLayout::Fixed, KeyUsage::Combine};
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, INSERT, RO, RW};
use crate::commands::table::refusals::HYPERLOGLOG_TESTS;
use crate::commands::table::{Row, rows};
use encoding::Sketch;
use estimate::{REGISTERS, Register};

pub(crate) static ROWS: &[Row] = rows! { Hyperloglog:
    "pfadd" -2 (1 1 1) [WRITE DENYOOM FAST] "2.8.9"
        => data(pfadd, Exact, "key [element [element ...]]", "O(N) for N elements",
            "Adds elements to a HyperLogLog, and returns whether it has changed.")
        .access(RW | INSERT);
    "pfcount" -2 (1 -1 1) [READONLY] "2.8.9"
        => data(pfcount, Read, "key [key ...]", "O(N) for N keys",
            "Estimates the number of distinct elements in the union of HyperLogLogs.")
        .access(RO | ACCESS).several(Combine, Fixed);
    "pfdebug" 3 (2 2 1) [WRITE DENYOOM ADMIN] "2.8.9" => refused(HYPERLOGLOG_TESTS);
    "pfmerge" -2 (1 -1 1) [WRITE DENYOOM] "2.8.9"
        => data(pfmerge, Exact, "destkey [sourcekey [sourcekey ...]]", "O(N) for N keys",
            "Merges HyperLogLogs into the first.")
        .access(RW | ACCESS | INSERT).several(Combine, Fixed);
    "pfselftest" 1 () [ADMIN] "2.8.9" => refused(HYPERLOGLOG_TESTS);
};

fn pfadd(call: &mut Call<'_>) -> Result<(), Stop> {
    let old = call.key.string()?.map(Sketch::parse).transpose()?;
    let sketch = old.unwrap_or(Sketch::EMPTY);
    let new = match sketch.raised(call.args[2..].iter().map(|element| Register::of(element)))? {
        Some(new) => new,
        None if old.is_none() => sketch.with_sparse(&[]),
        None => return call.reply.integer(0),
    };
    store(call, new)?;
    call.reply.integer(1)
}

fn pfcount(call: &mut Call<'_>) -> Result<(), Stop> {
    let stored = inputs::read(&mut call.key, call.others, &call.args[1..])?;
    let cached = match stored[..] {
        [only] => only.string()?.map(Sketch::parse).transpose()?.map_or(Some(0), |only| only.cached_cardinality()),
        _ => None,
    };
    match cached {
        Some(cardinality) => call.reply.integer(cardinality),
        None => call.reply.integer(estimate::cardinality(&SketchUnion::of(&stored)?.ranks)),
    }
}

fn pfmerge(call: &mut Call<'_>) -> Result<(), Stop> {
    let stored = inputs::read(&mut call.key, call.others, &call.args[1..])?;
    let union = SketchUnion::of(&stored)?;
    let old = stored[0].string()?;
    let sketch = old.map_or(Ok(Sketch::EMPTY), Sketch::parse)?;
    let registers = union.ranks.iter().enumerate().filter(|(_, rank)| **rank > 0);
    let registers: Vec<_> = registers.map(|(index, &rank)| Register { index, rank }).collect();
    let new = if union.has_dense_input { sketch.with_dense(&registers) } else { sketch.with_sparse(&registers) };
    if old != Some(&new[..]) {
        store(call, new)?;
    }
    call.reply.ok()
}

fn store(call: &mut Call<'_>, sketch: Computed) -> Result<(), Stop> {
    if sketch.len() > call.scope.value_bytes_max {
        return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)".into());
    }
    call.key.update(|_| Ok(sketch))
}

/// The maximum of each register over several sketches.
struct SketchUnion {
    ranks: Vec<u8>,
    has_dense_input: bool,
}

impl SketchUnion {
    fn of(inputs: &[Input<'_>]) -> Result<Self, Stop> {
        let (mut ranks, mut has_dense_input) = (vec![0; REGISTERS], false);
        for input in inputs {
            let Some(string) = input.string()? else { continue };
            let sketch = Sketch::parse(string)?;
            has_dense_input |= sketch.is_dense();
            sketch.for_each_register(|Register { index, rank }| ranks[index] = rank.max(ranks[index]))?;
        }
        Ok(Self { ranks, has_dense_input })
    }
}

//! HyperLogLog (Flajolet et al. 2007): estimates the number of distinct elements, with a standard error of 0.81%.
//!
//! A sketch is a string in Redis' encoding, so GET and SET copy it between Redis and Annulus. Unlike in Redis, PFCOUNT
//! is a pure read: it uses a valid cached cardinality but never stores one.

mod encoding;
mod estimate;

use crate::commands::Args;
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
    let Some(new) = added(call.key.string()?, &call.args[2..])? else { return call.reply.integer(0) };
    store(call, new)?;
    call.reply.integer(1)
}

/// The sketch after PFADD; `None` if it does not change.
pub(crate) fn added(old: Option<&[u8]>, elements: Args<'_>) -> Result<Option<Computed>, Stop> {
    let sketch = old.map_or(Ok(Sketch::EMPTY), Sketch::parse)?;
    let raised = sketch.raised(elements.iter().map(|element| Register::of(element)))?;
    Ok(raised.or_else(|| old.is_none().then(|| sketch.with_sparse(&[]))))
}

fn pfcount(call: &mut Call<'_>) -> Result<(), Stop> {
    let stored = inputs::read(&mut call.key, call.others, &call.args[1..])?;
    let cached = match stored[..] {
        [only] => only.string()?.map(Sketch::parse).transpose()?.map_or(Some(0), |only| only.cached_cardinality()),
        _ => None,
    };
    match cached {
        Some(cardinality) => call.reply.integer(cardinality),
        None => call.reply.integer(estimate::cardinality(&union_of(&stored)?.ranks)),
    }
}

fn pfmerge(call: &mut Call<'_>) -> Result<(), Stop> {
    let stored = inputs::read(&mut call.key, call.others, &call.args[1..])?;
    let union = union_of(&stored)?;
    let old = stored[0].string()?;
    let new = union.encode(old)?;
    if old != Some(&new[..]) {
        store(call, new)?;
    }
    call.notify("pfadd", true);
    call.reply.ok()
}

fn union_of(inputs: &[Input<'_>]) -> Result<SketchUnion, Stop> {
    SketchUnion::of(inputs.iter().filter(|input| !input.is_repeated).map(|input| input.string()))
}

fn store(call: &mut Call<'_>, sketch: Computed) -> Result<(), Stop> {
    if sketch.len() > call.scope.value_bytes_max {
        return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)".into());
    }
    call.key.update(|_| Ok(sketch))
}

/// The maximum of each register over several sketches.
pub(crate) struct SketchUnion {
    ranks: Vec<u8>,
    has_dense_input: bool,
}

impl SketchUnion {
    pub(crate) fn of<'a>(inputs: impl Iterator<Item = Result<Option<&'a [u8]>, Stop>>) -> Result<Self, Stop> {
        let (mut ranks, mut has_dense_input) = (vec![0; REGISTERS], false);
        for input in inputs {
            let Some(string) = input? else { continue };
            let sketch = Sketch::parse(string)?;
            has_dense_input |= sketch.is_dense();
            sketch.for_each_register(|Register { index, rank }| ranks[index] = rank.max(ranks[index]))?;
        }
        Ok(Self { ranks, has_dense_input })
    }

    /// The sketch that PFMERGE stores in place of `old`.
    pub(crate) fn encode(&self, old: Option<&[u8]>) -> Result<Computed, Stop> {
        let sketch = old.map_or(Ok(Sketch::EMPTY), Sketch::parse)?;
        let registers = self.ranks.iter().enumerate().filter(|(_, rank)| **rank > 0);
        let registers: Vec<_> = registers.map(|(index, &rank)| Register { index, rank }).collect();
        Ok(if self.has_dense_input { sketch.with_dense(&registers) } else { sketch.with_sparse(&registers) })
    }
}

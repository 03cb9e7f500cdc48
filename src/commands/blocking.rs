//! The timeout of blocking pops. Their handlers never block: routing repeats them (`shard::routing::rounds::pop`).

use super::Args;
use super::call::Stop;
use super::several_keys::KeyLayout;
use super::table::{Row, flag};

/// The timeout of a blocking command in milliseconds, 0 for none. `None` for a command that does not block.
pub(crate) fn timeout_ms(row: &Row, args: Args<'_>) -> Result<Option<u64>, Stop> {
    let Some(several) = row.several_keys().filter(|_| row.has(flag::BLOCKING)) else { return Ok(None) };
    let text = args[if several.layout == KeyLayout::Fixed { args.len() - 1 } else { 1 }];
    let seconds = super::elements::parse_float(text).ok_or("ERR timeout is not a float or out of range")?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err("ERR timeout is negative".into()),
        ms if ms >= i64::MAX as f64 => Err("ERR timeout is out of range".into()),
        ms => Ok(Some(ms as u64)),
    }
}

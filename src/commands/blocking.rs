//! The arguments of blocking pops and of CLIENT UNBLOCK. A pop's handler never blocks: routing repeats it
//! (`shard::routing::rounds::pop`).

use super::call::{NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use super::data::parse_integer;
use super::elements::is;
use super::several_keys::KeyLayout;
use super::table::{Command, Route, Row, flag, rows};
use super::{Args, float};

static SIGNAL: &[Row] = rows! { Connection:
    "pop-signal" 2 () [] "0.2.0" => served(Command::ClientUnblock, Route::Session, "", "", "");
};

/// The row of the signals between a node's cores. No name resolves to it, so no client can send one.
pub(crate) fn signal_row() -> &'static Row {
    &SIGNAL[0]
}

/// The client that CLIENT UNBLOCK names, and whether it gets an error. The error is the reply.
pub(crate) fn parse_unblock(args: Args<'_>) -> Result<(u64, bool), &'static str> {
    let is_error = match args[3..] {
        [] => false,
        [reason] if is(reason, "TIMEOUT") || is(reason, "ERROR") => is(reason, "ERROR"),
        [_] => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return Err(SYNTAX_ERROR),
    };
    Ok((parse_integer(args[2]).ok_or(NOT_AN_INTEGER)?.cast_unsigned(), is_error))
}

/// The timeout of a blocking command in milliseconds, 0 for none. `None` for a command that does not block.
pub(crate) fn timeout_ms(row: &Row, args: Args<'_>) -> Result<Option<u64>, Stop> {
    let Some(several) = row.several_keys().filter(|_| row.has(flag::BLOCKING)) else { return Ok(None) };
    let text = args[if several.layout == KeyLayout::Fixed { args.len() - 1 } else { 1 }];
    let seconds = float::parse(text).ok_or("ERR timeout is not a float or out of range")?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err("ERR timeout is negative".into()),
        ms if ms >= i64::MAX as f64 => Err("ERR timeout is out of range".into()),
        ms => Ok(Some(ms as u64)),
    }
}

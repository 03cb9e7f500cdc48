//! The arguments of blocking pops and of CLIENT UNBLOCK. A pop's handler never blocks: routing repeats it
//! (`shard::routing::rounds::pop`).

use annulus_object::value::CollectionType;

use crate::commands::call::{Call, NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::is;
use crate::commands::several_keys::KeyLayout;
use crate::commands::stream::read::ReadOptions;
use crate::commands::table::{self, Access, Command, Route, Row, flag, rows};
use crate::commands::unit::{FIRST_COMMAND_AT, Unit};
use crate::commands::{Args, float};

/// Commands of units only. Their arguments are a pop. For the first two the batch counts the key's waiting clients.
pub(crate) static BEHIND_WAITERS: &[Row] = rows! { List:
    "pop-behind-waiters" -3 () [WRITE] "1.2.0" => data(pop_behind_waiters, Access::Exact, "", "", "");
    "probe-behind-waiters" -3 () [WRITE] "1.2.0" => data(probe, Access::Exact, "", "", "");
    "probe" -3 () [WRITE] "1.2.0" => data(probe, Access::Exact, "", "", "");
};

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
    if several.layout == KeyLayout::Streams {
        return Ok(ReadOptions::parse(row, args)?.block_ms);
    }
    let text = args[if several.layout == KeyLayout::Fixed { args.len() - 1 } else { 1 }];
    let seconds = float::parse(text).ok_or("ERR timeout is not a float or out of range")?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err("ERR timeout is negative".into()),
        ms if ms >= i64::MAX as f64 => Err("ERR timeout is out of range".into()),
        ms => Ok(Some(ms as u64)),
    }
}

/// Whether a command may wait. XREAD and XREADGROUP do so only with the option BLOCK.
pub(crate) fn may_block(row: &Row, args: Args<'_>) -> bool {
    timeout_ms(row, args) != Ok(None)
}

/// The unit for a pop's attempt at a key. A probe pops nothing, and replies [`READY`] instead. The first attempt of a
/// blocking pop is behind the waiting clients.
pub(crate) fn attempt(name: Vec<u8>, pop: Args<'_>, is_probe: bool, is_behind_waiters: bool) -> Unit {
    let wrapper = if is_behind_waiters { Some(usize::from(is_probe)) } else { is_probe.then_some(2) };
    let mut unit = Unit::new(name);
    unit.push(&[wrapper.map(|index| BEHIND_WAITERS[index].name.as_bytes()).as_slice(), pop].concat());
    unit
}

/// The row of the pop, if these are the arguments of an [`attempt`] behind the waiting clients.
pub(crate) fn pop_of_first_attempt(unit: Args<'_>) -> Option<&'static Row> {
    match unit.get(FIRST_COMMAND_AT..)? {
        [name, pop, ..] if name.ends_with(b"-behind-waiters") => table::resolve(pop, None).ok(),
        _ => None,
    }
}

/// Whether these are the arguments of an [`attempt`] of a blocking pop.
#[cold]
pub(crate) fn is_attempt(unit: Args<'_>) -> bool {
    let row = pop_of_first_attempt(unit).or_else(|| table::lookup(unit.get(FIRST_COMMAND_AT)?));
    row.is_some_and(|row| row.has(flag::BLOCKING))
}

fn pop_behind_waiters(call: &mut Call<'_>) -> Result<(), Stop> {
    let pop = &call.args[1..];
    let Ok(row) = table::resolve(pop[0], None) else { unreachable!("a unit has checked commands") };
    Ok(call.run_nested(row, pop)?)
}

fn probe(call: &mut Call<'_>) -> Result<(), Stop> {
    let is_sorted = table::lookup(call.args[1]).is_some_and(|pop| pop.group == table::Group::SortedSet);
    if finds_nothing(call, if is_sorted { CollectionType::SortedSet } else { CollectionType::List })? {
        // The pop checks its arguments.
        return pop_behind_waiters(call);
    }
    call.reply.ok()
}

/// The reply of a probe that has found an element.
pub(crate) const READY: &[u8] = b"+OK\r\n";

/// The error of a first attempt that leaves all elements to the waiting clients. It never reaches a client.
pub(crate) const RESERVED: &str = "ERR the elements are reserved for waiting clients";

/// Whether a pop finds its key empty. A first attempt leaves one element for each waiting client.
pub(crate) fn finds_nothing(call: &mut Call<'_>, of_type: CollectionType) -> Result<bool, Stop> {
    let length = call.key.collection(of_type)?.len();
    if (1..=call.scope.waiters).contains(&length) { Err(RESERVED.into()) } else { Ok(length == 0) }
}

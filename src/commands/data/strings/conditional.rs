//! Writes of strings that depend on a condition: compare-and-set, compare-and-delete, and MSETEX.

use super::new_expiry;
use super::options::{Condition, Options, OptionsOf};
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::keys;
use crate::commands::table::Refusal;
use crate::commands::table::refusals::DIGESTS;
use crate::commands::transaction::MultiCall;

impl Condition {
    pub(super) fn holds(self, call: &mut Call<'_>) -> Result<bool, Stop> {
        match self {
            Self::Absent => Ok(call.key.describe()?.is_none()),
            Self::Present => Ok(call.key.describe()?.is_some()),
            Self::Equal(argument) => Ok(call.key.string()? == Some(call.args[argument])),
            Self::NotEqual(argument) => Ok(call.key.string()? != Some(call.args[argument])),
            Self::Digest => {
                let Refusal { why, instead } = DIGESTS;
                Err(format!("ERR IFDEQ or IFDNE is not served by Annulus: {why}; {instead}").into())
            }
        }
    }
}

pub(super) fn delifeq(call: &mut Call<'_>) -> Result<(), Stop> {
    delete_if(call, Condition::Equal(2))
}

pub(super) fn delex(call: &mut Call<'_>) -> Result<(), Stop> {
    let name = match call.args[2..] {
        [] => return keys::del(call),
        [name, _] => name.to_ascii_uppercase(),
        _ => return Err("ERR wrong number of arguments for 'delex' command".into()),
    };
    let Some(stored) = call.key.stored()? else { return call.reply.integer(0) };
    if !annulus_object::value::is_string(stored) {
        return Err("ERR Key should be of string type if conditions are specified".into());
    }
    delete_if(call, Condition::comparison(&name, 3).ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?)
}

fn delete_if(call: &mut Call<'_>, condition: Condition) -> Result<(), Stop> {
    if condition.holds(call)? { keys::del(call) } else { call.reply.integer(0) }
}

pub(super) fn msetex(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let (args, positions) = (call.args, call.row.keys_in(call.args)?);
    let options = Options::parse(args, 2 + 2 * positions.len(), OptionsOf::MSetEx).map_err(|_| SYNTAX_ERROR)?;
    let mut expiries = Vec::with_capacity(positions.len());
    for at in &positions {
        expiries.push(call.on_key(args[*at], |call| new_expiry(call, options.expiry))?);
        if let Some(condition) = options.only_if
            && !call.on_key(args[*at], |call| condition.holds(call))?
        {
            return call.reply.integer(0);
        }
    }
    for (at, expires_at_ms) in positions.into_iter().zip(expiries) {
        call.on_key(args[at], |call| {
            call.key.set_to_argument(at + 1, expires_at_ms);
            Ok(())
        })?;
    }
    call.reply.integer(1)
}

//! Dynamo's `get` and `put` interface (DeCandia et al. 2007, section 4.1), which exposes the versions that Redis
//! commands hide. DYN.GET returns all siblings and the causal context that covers them. DYN.PUT and DYN.DEL replace the
//! versions that a context covers.
//!
//! These commands always use the replication protocol, even on a standalone node. This module never touches a store:
//! [`parse`] builds the request, and the other functions write the replies.
//!
//! ```text
//!  DYN.GET key ──▶ [context, value, value]          DYN.PUT key merged CONTEXT context ──▶ context
//! ```
//!
//! Invariant: every context is bound to its key. It is encoded for that key, and rejected for any other.

mod options;

#[doc(hidden)]
pub use crate::compat::in_dynamo::*;

use annulus_cluster::data_plane::token::Token;
use annulus_net::resp::writer;
use annulus_object::{Context, Dot, ObjectView, Write};
use smallvec::SmallVec;

use crate::bugs;
use crate::commands::Args;
use crate::commands::call::Stop;
use crate::commands::consistency::{Bounds, Consistency};
use crate::commands::data::live_siblings;
use crate::commands::draft::string_of;
use crate::commands::expiry;
use crate::commands::table::Command;
use options::Options;

/// A command's request to the replication protocol.
#[derive(Debug, PartialEq, Eq)]
pub enum Wanted<'v> {
    /// To be answered by [`write_found`].
    Read,
    /// To be answered by [`write_written`].
    Write {
        /// The new value, or a deletion.
        write: Write<'v>,
        /// The client's causal context; `None` for a blind write.
        seen: Option<Token>,
        /// The write may be retried on another coordinator. Only for DYN.PUT with a context.
        is_repeatable: bool,
    },
}

/// A parsed and validated command.
#[derive(Debug, PartialEq, Eq)]
pub struct Parsed<'v> {
    /// The request.
    pub wanted: Wanted<'v>,
    /// The connection's consistency settings, overridden by the command's options.
    pub consistency: Consistency,
}

/// The inputs of parsing besides the arguments.
#[derive(Debug, Clone, Copy)]
pub struct Circumstances {
    /// The key's keyed hash.
    pub hash: u128,
    /// The wall clock, Unix milliseconds.
    pub now_ms: u64,
    /// The connection's consistency settings.
    pub consistency: Consistency,
    /// Limits on the requested quorums.
    pub bounds: Bounds,
}

/// The arguments after a command's key and value.
pub fn options<'v>(command: Command, args: Args<'v>) -> Args<'v> {
    let first = if command == Command::DynPut { 3 } else { 2 };
    args.get(first..).unwrap_or_default()
}

/// Parses DYN.GET, DYN.PUT or DYN.DEL, whose arity has been checked. The error is the reply.
pub fn parse<'v>(command: Command, args: Args<'v>, circumstances: Circumstances) -> Result<Parsed<'v>, String> {
    let Circumstances { hash, now_ms, consistency, bounds } = circumstances;
    let options = Options::parse(command, options(command, args), (consistency, bounds))?;
    let wanted = match command {
        Command::DynGet => Wanted::Read,
        Command::DynPut | Command::DynDel => {
            let expires_at_ms = match options.expiry {
                None => 0,
                Some((argument, unit, from)) => expiry::parse_expiry(argument, unit, from, now_ms, "dyn.put")?,
            };
            let seen = options.context.map(|text| Token::decode(text, hash)).transpose();
            let seen = seen.map_err(|error| format!("ERR {error}: read the key with DYN.GET for another"))?;
            let is_repeatable = options.is_repeatable.unwrap_or(false);
            if is_repeatable && seen.is_none() {
                return Err("ERR REPEATABLE needs a CONTEXT: without one it would replace concurrent writes".into());
            }
            let is_over = (1..=now_ms).contains(&expires_at_ms);
            match args.get(2).filter(|_| command == Command::DynPut && !is_over) {
                Some(value) => Wanted::Write { write: Write::value(value, expires_at_ms), seen, is_repeatable },
                // As with SET, an expiry in the past deletes the key.
                None => Wanted::Write { write: Write::DELETE, seen, is_repeatable },
            }
        }
        other => unreachable!("{other:?} is none of these commands"),
    };
    Ok(Parsed { wanted, consistency: options.consistency })
}

/// Writes DYN.GET's reply: the context, and the values of all live siblings, newest first. `object` is already
/// validated, and is empty if no replica has the key.
pub fn write_found(out: &mut Vec<u8>, object: &[u8], hash: u128, now_ms: u64) {
    let strings = live_siblings(object, now_ms).filter_map(|sibling| sibling.value);
    let strings: SmallVec<[&[u8]; 4]> = strings.filter(|stored| annulus_object::value::is_string(stored)).collect();
    let reply_start = out.len();
    writer::array_header(out, 1 + strings.len());
    write_token(out, &token_of_read(object, now_ms), hash);
    for stored in strings {
        match string_of(stored, &mut None) {
            Ok(string) => writer::bulk(out, string),
            Err(Stop::Error(text)) => {
                out.truncate(reply_start);
                return writer::error(out, &text);
            }
            Err(_) => unreachable!("a string needs no further record"),
        }
    }
}

/// Writes the reply of DYN.PUT or DYN.DEL: the context for the client's next write. `written` is the write's dot,
/// whether it has no siblings, and the encoded context.
pub fn write_written(out: &mut Vec<u8>, written: (Dot, bool, &[u8]), hash: u128) {
    write_token(out, &token_of_write(written), hash);
}

/// The context as an attribute of a GET's reply, which follows; only RESP3 has attributes.
pub(crate) fn write_read_attribute(out: &mut Vec<u8>, object: &[u8], hash: u128, now_ms: u64) {
    write_attribute(out, &token_of_read(object, now_ms), hash);
}

/// The context as an attribute of a SET's reply, which follows.
pub fn write_written_attribute(out: &mut Vec<u8>, written: (Dot, bool, &[u8]), hash: u128) {
    write_attribute(out, &token_of_write(written), hash);
}

/// Whether a command's reply carries the context as an attribute.
#[inline]
pub fn has_attribute(command: Command, consistency: Consistency) -> bool {
    consistency.attributes && matches!(command, Command::Get | Command::Set)
}

/// The token of a read. It names the value that a new expiry may copy: one of DYN.PUT, or else the newest (rule S22).
fn token_of_read(object: &[u8], now_ms: u64) -> Token {
    let originals = || live_siblings(object, now_ms).map(|sibling| sibling.copy_of().unwrap_or(sibling.dot));
    let newest = || originals().next().filter(|_| !bugs::CONTEXT_MISSES_COPY.is_on());
    let own = originals().find(|original| original.actor.is_versioned()).or_else(newest);
    let seen = || ObjectView::checked_before(object).context().to_context();
    Token { context: if object.is_empty() { Context::default() } else { seen() }, own }
}

fn token_of_write((dot, is_alone, context): (Dot, bool, &[u8])) -> Token {
    let context = Context::decode(context).expect("the protocol has encoded it");
    Token { own: Some(dot), ..Token::of_write(dot, is_alone, context) }
}

fn write_token(out: &mut Vec<u8>, token: &Token, hash: u128) {
    let mut text = Vec::new();
    token.encode(hash, &mut text);
    writer::bulk(out, &text);
}

fn write_attribute(out: &mut Vec<u8>, token: &Token, hash: u128) {
    writer::attribute_header(out, 1);
    writer::bulk(out, b"context");
    write_token(out, token, hash);
}

#[cfg(test)]
pub(crate) mod tests;

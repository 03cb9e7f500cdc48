//! From a client's bytes to its commands.
//!
//! Bytes are parsed where they arrived; only an unfinished command is copied, once, into the session's own buffer. A session
//! that is blocked keeps its bytes unparsed and, when they grow, stops receiving: the kernel's window then slows the client.
//!
//! Several commands of a pipeline are parsed before the first is run, so that the memory which their keys need is asked for all
//! at once. Waiting for memory is most of what a small command costs; here the waits overlap.
//!
//! Invariant: looking ahead changes nothing but caches. A command that was parsed ahead and not run is parsed again.

use std::time::Instant;

use annulus_engine::Disk;
use annulus_net::resp::{Parsed, Parser, Passed, Passing, ProtocolError, writer};
use smallvec::SmallVec;

use super::session::{Blocked, Requester};
use crate::commands::{table, transactions};
use crate::node::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::request::Reply;
use crate::shard::routing::dispatch::{Dispatch, Known};

/// Commands parsed ahead at most.
const COMMANDS_MAX: usize = 16;

/// Why a run over input ended.
pub enum Ran {
    /// Every whole command was run; this many more bytes are needed at least.
    Exhausted {
        /// Bytes.
        needed: usize,
    },
    /// Parts of the last command must be run by this core before the next one.
    Due,
    /// The session may not go on for now.
    Blocked(Blocked),
    /// No further command of this session is run.
    Stopped,
}

/// A command that was parsed.
struct Ahead<'a> {
    /// Its arguments.
    args: SmallVec<[&'a [u8]; 6]>,
    /// Where it ends, from the start of what was parsed.
    end: usize,
    /// What is known of it.
    known: Known<'a>,
}

/// What comes behind the commands.
enum Then {
    /// Perhaps more.
    More,
    /// An inline command, which the parser holds.
    Inline { consumed: usize },
    /// Bytes that are no command.
    Nothing { consumed: usize },
    /// A command that has not arrived whole.
    Incomplete { needed: usize },
    /// Bytes that are no request.
    Failed(ProtocolError),
}

/// Commands parsed ahead, and what comes behind them.
struct Lookahead<'a> {
    commands: SmallVec<[Ahead<'a>; COMMANDS_MAX]>,
    then: Then,
}

impl<'a> Lookahead<'a> {
    /// Parses what `input` begins with. A client that may yet log in is not looked ahead of, since that changes what is
    /// parsed.
    fn parse(parser: &mut Parser, input: &'a [u8], authenticated: bool) -> Self {
        let most = if authenticated { COMMANDS_MAX } else { 1 };
        let mut commands = SmallVec::new();
        let mut end = 0;
        let then = loop {
            if commands.len() == most {
                break Then::More;
            }
            if end == input.len() {
                break Then::Incomplete { needed: 0 };
            }
            match parser.parse(&input[end..], authenticated) {
                Ok(Parsed::Command { consumed }) => match parser.arguments_in(&input[end..]) {
                    Some(args) => {
                        let raw = &input[end..end + consumed];
                        end += consumed;
                        commands.push(Ahead {
                            args: args.collect(),
                            end,
                            known: Known { raw: Some(raw), ..Known::default() },
                        });
                    }
                    None => break Then::Inline { consumed },
                },
                Ok(Parsed::Nothing { consumed }) => break Then::Nothing { consumed },
                Ok(Parsed::Incomplete { needed }) => break Then::Incomplete { needed },
                Err(error) => break Then::Failed(error),
            }
        };
        Self { commands, then }
    }
}

/// Runs the commands in `input` from `start` on, which moves behind the last one that was run.
pub fn run<D: Disk>(
    (parser, passing): (&mut Parser, &mut Option<Box<Passing>>),
    input: &[u8],
    start: &mut usize,
    dispatch: &mut Dispatch<'_, D>,
) -> Ran {
    assert!(*start <= input.len(), "only what has arrived is run");
    loop {
        if let Some(ran) = pass_over(passing, input, start, dispatch) {
            return ran;
        }
        let mut ahead = Lookahead::parse(parser, &input[*start..], dispatch.requester.client.authenticated);
        // Alone, a command would only wait in another place.
        if ahead.commands.len() > 1 {
            let mut writes = false;
            for Ahead { args, known, .. } in &mut ahead.commands {
                known.row = table::resolve(args[0], args.get(1).copied()).ok();
                known.key = known.row.and_then(|row| dispatch.own_key(row, args));
                writes |= known.row.is_some_and(|row| row.writes());
            }
            let keys = || ahead.commands.iter().filter_map(|command| command.known.key.as_ref());
            if writes { dispatch.execution.warm(keys) } else { dispatch.execution.warm_reads(keys) }
        }
        let parsed_from = *start;
        for command in &ahead.commands {
            if let Some(stopped) = stops(dispatch) {
                // What was parsed beyond will be parsed again.
                parser.reset();
                return stopped;
            }
            dispatch.run(&command.args, command.known);
            *start = parsed_from + command.end;
            if dispatch.routing.has_due() {
                parser.reset();
                return Ran::Due;
            }
        }
        if dispatch.requester.closing {
            parser.reset();
            return Ran::Stopped;
        }
        match ahead.then {
            Then::More => {}
            Then::Inline { consumed } => {
                if let Some(stopped) = stops(dispatch) {
                    parser.reset();
                    return stopped;
                }
                let arguments = parser.arguments(&input[*start..]);
                let args: SmallVec<[&[u8]; 8]> = arguments.iter().collect();
                dispatch.run(&args, Known::default());
                *start += consumed;
                if dispatch.routing.has_due() {
                    return Ran::Due;
                }
            }
            Then::Nothing { consumed } => *start += consumed,
            Then::Incomplete { needed } => return Ran::Exhausted { needed },
            Then::Failed(error) => match Passing::begin(&error) {
                Some((begun, text)) => {
                    parser.reset();
                    *passing = Some(Box::new(begun));
                    refuse_long(dispatch.core, dispatch.requester, &text);
                }
                None => {
                    refuse(dispatch, &error);
                    return Ran::Stopped;
                }
            },
        }
    }
}

/// Passes over what came of a command that was too long, if there is one. Why nothing else is run now, if so.
fn pass_over<D: Disk>(
    passing: &mut Option<Box<Passing>>,
    input: &[u8],
    start: &mut usize,
    dispatch: &mut Dispatch<'_, D>,
) -> Option<Ran> {
    match passing.as_mut()?.pass(&input[*start..]) {
        Ok(Passed::Part(bytes)) => {
            *start += bytes;
            Some(Ran::Exhausted { needed: 0 })
        }
        Ok(Passed::Whole(bytes)) => {
            *start += bytes;
            *passing = None;
            None
        }
        Err(error) => {
            refuse(dispatch, &error);
            Some(Ran::Stopped)
        }
    }
}

/// Answers a command that is too long.
#[cold]
pub fn refuse_long(core: &mut Core, requester: &mut Requester, text: &str) {
    core.counts.add(Metric::CommandErrors, 1);
    requester.client.last_served = None;
    transactions::on_refused(&mut requester.client);
    let peer = requester.client.peer;
    if core.node.foreigners.is_news(peer.ip(), "too long", Instant::now()) {
        tracing::warn!(%peer, "a command was refused: {text}");
    }
    requester.answer(|_, out| {
        writer::error(out, text);
        Reply::Ready
    });
    requester.client.end_command();
}

/// Why the client may not have its next command run now, if so.
fn stops<D: Disk>(dispatch: &Dispatch<'_, D>) -> Option<Ran> {
    if dispatch.requester.closing {
        return Some(Ran::Stopped);
    }
    let is_busy = dispatch.execution.is_stalled() || dispatch.routing.mesh.any_congested();
    let blocked = if is_busy { Blocked::Busy } else { dispatch.requester.why_blocked() };
    (blocked != Blocked::No).then_some(Ran::Blocked(blocked))
}

/// Tells a client that what it sent is no request, and hears it no more.
fn refuse<D: Disk>(dispatch: &mut Dispatch<'_, D>, error: &ProtocolError) {
    let (core, requester) = (&mut *dispatch.core, &mut *dispatch.requester);
    core.counts.add(Metric::ProtocolErrors, 1);
    let client = &requester.client;
    tracing::debug!(core = core.number, client = client.id, peer = %client.peer, %error, "closing a client");
    if let ProtocolError::Foreign(protocol) = error
        && core.node.foreigners.is_news(client.peer.ip(), &protocol.to_string(), Instant::now())
    {
        tracing::warn!(
            peer = %client.peer,
            "a client was closed at its first line: it speaks {protocol}, and this port serves the Redis protocol without TLS"
        );
    }
    let mut reply = Vec::new();
    error.reply(&mut reply);
    if !reply.is_empty() {
        requester.replies.push(&reply);
    }
    requester.closing = true;
}

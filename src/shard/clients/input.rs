//! Parses a client's bytes into commands, and runs them.
//!
//! Bytes are parsed in the receive buffer; only an incomplete command is copied, once, into the session's own buffer. A
//! blocked session keeps its bytes unparsed and stops receiving when they grow, so that TCP flow control slows the
//! client.
//!
//! Several commands of a pipeline are parsed before the first runs, so that their keys are prefetched together. Cache
//! misses are most of the cost of a small command, and here they overlap.
//!
//! Invariant: looking ahead changes nothing but caches. A command that was parsed ahead and not run is parsed again.

use std::ops::Range;
use std::time::Instant;

use annulus_engine::{Disk, Need};
use annulus_net::resp::{Parsed, Parser, Passed, Passing, ProtocolError, writer};
use smallvec::SmallVec;

use super::fair_queue::Allowance;
use super::session::{Blocked, Requester};
use crate::commands::Args;
use crate::commands::table::{self, Command};
use crate::commands::transactions;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::request::{Reply, ReplyTo};
use crate::shard::routing::dispatch::{Dispatch, Known};

/// Maximum number of commands that are parsed ahead.
const COMMANDS_MAX: usize = 16;

/// Why a run over input ended.
pub enum Ran {
    /// Every complete command was run, and more input is needed.
    Exhausted {
        /// The minimum number of further bytes.
        needed: usize,
    },
    /// Parts of the last command must be run by this core before the next one.
    Due,
    /// The session is blocked for now.
    Blocked(Blocked),
    /// No further command of this session is run.
    Stopped,
}

/// A command that was parsed.
struct Ahead<'a> {
    /// Where its arguments are among those of all commands.
    args: Range<usize>,
    /// Where it ends, from the start of what was parsed.
    end: usize,
    /// The results of the look-ahead.
    known: Known<'a>,
}

/// The input that follows the parsed commands.
enum Then {
    /// Perhaps more.
    More,
    /// An inline command, which the parser holds.
    Inline { consumed: usize },
    /// Bytes to skip, which hold no command.
    Nothing { consumed: usize },
    /// An incomplete command.
    Incomplete { needed: usize },
    /// A protocol error.
    Failed(ProtocolError),
}

/// Commands parsed ahead.
#[derive(Default)]
struct Lookahead<'a> {
    commands: SmallVec<[Ahead<'a>; COMMANDS_MAX]>,
    args: SmallVec<[&'a [u8]; 5 * COMMANDS_MAX]>,
}

impl<'a> Lookahead<'a> {
    /// Parses the next commands of `input`, replacing the previous ones. An unauthenticated client gets no look-ahead,
    /// because AUTH changes the parser's limits.
    fn parse(&mut self, parser: &mut Parser, input: &'a [u8], requester: &Requester) -> Then {
        let authenticated = requester.client.authenticated;
        let most = if authenticated { requester.allowance.left().clamp(1, COMMANDS_MAX) } else { 1 };
        self.commands.clear();
        self.args.clear();
        let mut end = 0;
        while end < input.len() {
            if self.commands.len() == most {
                return Then::More;
            }
            let rest = &input[end..];
            let first = self.args.len();
            let complete = if authenticated { parser.parse_complete(rest, |it| self.args.push(it)) } else { None };
            let consumed = match complete {
                Some(consumed) => consumed,
                None => match parser.parse(rest, authenticated) {
                    Ok(Parsed::Command { consumed }) => {
                        let Some(args) = parser.arguments_in(rest) else { return Then::Inline { consumed } };
                        self.args.truncate(first);
                        self.args.reserve_exact(args.size_hint().0);
                        self.args.extend(args);
                        consumed
                    }
                    Ok(Parsed::Nothing { consumed }) => return Then::Nothing { consumed },
                    Ok(Parsed::Incomplete { needed }) => return Then::Incomplete { needed },
                    Err(error) => return Then::Failed(error),
                },
            };
            end += consumed;
            let known = Known { raw: Some(&rest[..consumed]), ..Known::default() };
            self.commands.push(Ahead { args: first..self.args.len(), end, known });
        }
        Then::Incomplete { needed: 0 }
    }

    /// Looks up the commands' rows and keys, and prefetches the keys.
    fn prefetch<D: Disk>(&mut self, dispatch: &Dispatch<'_, D>) {
        let mut writes = false;
        let mut only_sets = true;
        for Ahead { args, known, .. } in &mut self.commands {
            let args = &self.args[args.clone()];
            let Ok(row) = table::resolve(args[0], args.get(1).copied()) else { continue };
            known.row = Some(row);
            known.key = dispatch.own_key(row, args);
            writes |= row.writes();
            only_sets &= matches!(row.command(), Some(Command::Set | Command::SetEx | Command::PSetEx));
        }
        let need = match (writes, only_sets) {
            (false, _) => Need::Read,
            (true, false) => Need::Write,
            (true, true) => Need::Overwrite,
        };
        let keys = || self.commands.iter().filter_map(|command| command.known.key.as_ref());
        dispatch.execution.prefetch(dispatch.core, need, keys);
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
    let mut ahead = Lookahead::default();
    loop {
        if let Some(ran) = pass_over(passing, input, start, dispatch) {
            return ran;
        }
        let then = ahead.parse(parser, &input[*start..], dispatch.requester);
        // A single command has no other cache miss to overlap with.
        if ahead.commands.len() > 1 && dispatch.requester.allowance != Allowance::Shed {
            ahead.prefetch(dispatch);
        }
        let parsed_from = *start;
        for command in &ahead.commands {
            if let Some(stopped) = stops(dispatch) {
                // The commands that were parsed ahead will be parsed again.
                parser.reset();
                return stopped;
            }
            let blocked = run_command(dispatch, &ahead.args[command.args.clone()], command.known);
            if blocked != Blocked::No {
                parser.reset();
                return Ran::Blocked(blocked);
            }
            *start = parsed_from + command.end;
            if dispatch.has_due() {
                parser.reset();
                return Ran::Due;
            }
        }
        if dispatch.requester.closing {
            parser.reset();
            return Ran::Stopped;
        }
        match then {
            Then::More => {}
            Then::Inline { consumed } => {
                if let Some(stopped) = stops(dispatch).or_else(|| run_inline(parser, &input[*start..], dispatch)) {
                    parser.reset();
                    return stopped;
                }
                *start += consumed;
                if dispatch.has_due() {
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

/// Runs or sheds a command, and charges it to the session's allowance, which also ends with the time slice. Returns the
/// reason if the command has to wait.
#[inline(always)]
fn run_command<D: Disk>(dispatch: &mut Dispatch<'_, D>, args: Args<'_>, known: Known<'_>) -> Blocked {
    let Allowance::Commands(left) = &mut dispatch.requester.allowance else { return dispatch.shed(args, known.raw) };
    *left -= 1;
    let blocked = dispatch.admit_and_run(args, known);
    if !dispatch.core.has_time_for_input() {
        dispatch.requester.allowance = Allowance::Commands(0);
    }
    blocked
}

/// Runs the inline command that the parser holds. Returns the reason if it has to wait.
fn run_inline<D: Disk>(parser: &Parser, input: &[u8], dispatch: &mut Dispatch<'_, D>) -> Option<Ran> {
    let arguments = parser.arguments(input);
    let args: SmallVec<[&[u8]; 8]> = arguments.iter().collect();
    let blocked = run_command(dispatch, &args, Known::default());
    if blocked == Blocked::No { None } else { Some(Ran::Blocked(blocked)) }
}

/// Discards the received bytes of an oversized command, if there is one. Returns the reason if no other command can run
/// now.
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

/// Replies with an error to an oversized command.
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
#[inline(always)]
fn stops<D: Disk>(dispatch: &Dispatch<'_, D>) -> Option<Ran> {
    if dispatch.requester.closing {
        return Some(Ran::Stopped);
    }
    let is_busy = match dispatch.requester.allowance {
        Allowance::Commands(left) => {
            left == 0 || dispatch.execution.is_stalled() || dispatch.routing.mesh.any_congested()
        }
        Allowance::Shed => false,
    };
    let Dispatch { core, requester, .. } = dispatch;
    // Further large replies would only pile up behind the outstanding ones.
    let is_far_ahead = requester.replies.outstanding() > 0
        && core.reservations.burst_bytes(ReplyTo::Session { session: requester.index, slot: 0 }).is_some();
    let blocked = if is_busy {
        Blocked::Busy
    } else if is_far_ahead {
        Blocked::Outstanding
    } else {
        requester.why_blocked()
    };
    if blocked == Blocked::No { None } else { Some(Ran::Blocked(blocked)) }
}

/// Replies with a protocol error, and closes the client.
fn refuse<D: Disk>(dispatch: &mut Dispatch<'_, D>, error: &ProtocolError) {
    let core = &mut *dispatch.core;
    let requester = &mut *dispatch.requester;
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

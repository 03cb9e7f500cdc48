//! Commands on keys in a cluster, on the core of this node that has the key's partition: what R owners have is read, what is
//! written goes to W nodes.
//!
//! A command is one function. GET runs once, on what the owners have. Another command runs first without having looked: if it has
//! to look, the protocol reads its key, and it runs again with what was found. What it then writes is handed to the protocol, and
//! its reply is held until enough nodes have the write.
//!
//! A command that changes a key by what it was claims it instead of reading it: see `claimed`.
//!
//! Invariant: every command here is answered once; while one that writes reads its key, no other command of this core runs on
//! that key.

use std::collections::hash_map::Entry;

use annulus_cluster::effect::{Answer, Effects, Failure, Reach};
use annulus_cluster::event::{Event, Get, Put, Quorum};
use annulus_cluster::ids::ClientToken;
use annulus_cluster::limits::carrying_us;
use annulus_cluster::promises::has_claimed;
use annulus_cluster::route::Routes;
use annulus_engine::{Disk, Key};
use annulus_net::resp::{Protocol, writer};
use annulus_object::{Dot, KeyMap, ObjectView, Write};

use super::claimed::{Claiming, can_claim, must_claim};
use super::own_writes::OwnWrites;
use super::request::{Parked, Reply, ReplyBytes, ReplyTo, Request};
use super::{Answers, Execution};
use crate::commands::claims::claims_key;
use crate::commands::consistency::{Asker, Bounds};
use crate::commands::data::{Intended, Outcome, ReplicatedKeys};
use crate::commands::dynamo::{Circumstances, Parsed, Wanted};
use crate::commands::table::Command;
use crate::commands::{self, dynamo, failures};
use crate::limits;
use crate::node::logging::panics;
use crate::shard::core::Core;
use crate::shard::slab::Slab;

/// How far a command is.
pub(super) enum Stage {
    /// The value of a GET is read; the reply may carry the key's context.
    Get { protocol: Protocol, with_context: bool },
    /// Its key is read, and then it runs again; with `holds` no other command writes the key meanwhile.
    Asked { parked: Box<Parked>, holds: bool, is_unclaimed: bool },
    /// Its write is on its way; this is the reply, which an attribute with the key's context may go before.
    Sent { reply: ReplyBytes, with_context: bool },
    /// Its key is claimed, and then it runs again.
    Claiming(Box<Claiming>),
    /// What it writes under its claim is on its way.
    ClaimedWrite(Box<Claiming>),
    /// DYN.GET.
    Reading,
    /// DYN.PUT, DYN.DEL: answered with the key's context.
    Writing,
}

/// What a run of a command has to go on.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Known<'a> {
    /// What was read for it; `None` the first time.
    pub(super) object: Option<&'a [u8]>,
    /// Its claim has failed, and it goes on without one.
    pub(super) is_unclaimed: bool,
}

/// A command that the protocol is at work on.
struct Underway {
    to: ReplyTo,
    client: u64,
    hash: u128,
    /// What it writes.
    value_bytes: usize,
    /// When what it writes expires, in Unix milliseconds; 0 for never.
    expires_at_ms: u64,
    stage: Stage,
}

impl Underway {
    fn reading(to: ReplyTo, client: u64, hash: u128, stage: Stage) -> Self {
        Self { to, client, hash, value_bytes: 0, expires_at_ms: 0, stage }
    }

    fn writing(to: ReplyTo, client: u64, hash: u128, write: &Write<'_>, stage: Stage) -> Self {
        let (value_bytes, expires_at_ms) = (write.value_bytes(), write.expires_at_ms);
        Self { to, client, hash, value_bytes, expires_at_ms, stage }
    }
}

/// All of them.
#[derive(Default)]
pub struct Replicated {
    commands: Slab<Underway>,
    /// What all of them write.
    value_bytes: usize,
    pub(super) own_writes: OwnWrites,
    /// The commands at [`Stage::Sent`].
    plain_writes: KeyMap<PlainWrites>,
}

/// The plain writes of one key that are not answered yet.
#[derive(Default)]
struct PlainWrites {
    count: u32,
    /// The key is held until all are: a claim waits for them.
    hold_key: bool,
}

impl Replicated {
    /// Whether one more may be begun.
    pub fn has_room(&self) -> bool {
        self.commands.len() < limits::REPLICATED_COMMANDS_MAX && self.value_bytes < limits::REPLICATED_VALUE_BYTES_MAX
    }

    fn insert(&mut self, underway: Underway) -> ClientToken {
        self.value_bytes += underway.value_bytes;
        if matches!(underway.stage, Stage::Sent { .. }) {
            self.plain_writes.entry(underway.hash).or_default().count += 1;
        }
        ClientToken(u64::from(self.commands.insert(underway)))
    }

    /// Leaves a held key to its plain writes that are under way; false if there are none.
    pub(super) fn hold_for_plain_writes(&mut self, hash: u128) -> bool {
        self.plain_writes.get_mut(&hash).map(|writes| writes.hold_key = true).is_some()
    }

    /// A plain write is answered; true if its key is to be let go now.
    fn end_plain_write(&mut self, hash: u128) -> bool {
        let Entry::Occupied(mut writes) = self.plain_writes.entry(hash) else { unreachable!("it was counted") };
        writes.get_mut().count -= 1;
        writes.get().count == 0 && writes.remove().hold_key
    }

    /// A command that is under way has come so far.
    pub(super) fn set_stage(&mut self, client: ClientToken, stage: Stage) {
        self.commands.get_mut(u32::try_from(client.0).expect("a command's name is its number")).stage = stage;
    }

    fn remove(&mut self, client: ClientToken) -> Underway {
        let number = u32::try_from(client.0).expect("a command's name is its number");
        let underway = self.commands.remove(number);
        assert!(self.value_bytes >= underway.value_bytes, "what a command writes is counted until it is answered");
        self.value_bytes -= underway.value_bytes;
        underway
    }
}

impl<D: Disk> Execution<D> {
    /// Runs a command.
    pub(super) fn run_replicated(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        known: Known<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        let Known { object, is_unclaimed } = known;
        let command = request.command();
        panics::enter_command(request.row.name);
        if command == Command::Get && object.is_none() {
            // Without its value there is nothing to run. It is timed here, where its arguments are known.
            core.time_command(command, request.args);
            let stage = Stage::Get { protocol: request.protocol, with_context: request.carries_context() };
            return self.ask_owners(core, request, stage, to);
        }
        let start = out.len();
        let has_one_copy = core.cluster.is_alone || core.cluster.view.wanted == 1;
        let may_swap = has_one_copy || core.runtime.relaxed_commands;
        let is_exclusive = claims_key(command, request.args) && core.cluster.view.routes.knows_claims();
        let mut data = core.data(ReplicatedKeys::new(object, may_swap, is_exclusive), request.protocol, out);
        let outcome = commands::run(command, &mut data, request.the_key(), request.args);
        let keys = data.keys;
        core.note_failure(command, &out[start..]);
        let may_claim =
            |core: &Core| !is_unclaimed && (can_claim(core, request) || is_exclusive && must_claim(core, request));
        match outcome {
            Outcome::Done(None) => {
                core.time_command(command, request.args);
                Reply::Ready
            }
            Outcome::Ask if is_exclusive && may_claim(core) => self.claim(core, request, to),
            Outcome::Ask => {
                core.start_timing();
                let holds = request.row.writes();
                if holds {
                    self.busy_keys.hold(request.the_key().hash);
                }
                self.ask_owners(
                    core,
                    request,
                    Stage::Asked { parked: Box::new(request.park(to)), holds, is_unclaimed },
                    to,
                )
            }
            // A DEL of a counter or a lock: without a claim, an increment of the same moment would undo it.
            Outcome::Sent if object.is_some_and(has_claimed) && may_claim(core) => self.claim(core, request, to),
            Outcome::Sent => {
                core.time_command(command, request.args);
                let intended = keys.intended().expect("a command that has sent a write intended it");
                let stage = Stage::Sent {
                    reply: ReplyBytes::from_slice(&out[start..]),
                    with_context: request.carries_context(),
                };
                self.write_to_owners(core, request, (intended, known, None), (to, stage));
                Reply::Later
            }
            Outcome::Done(Some(_)) | Outcome::Read(_) | Outcome::Stall | Outcome::Snapshot => {
                unreachable!("a command over the protocol touches no engine")
            }
        }
    }

    /// Has a command's key read.
    pub(super) fn ask_owners(&mut self, core: &Core, request: &Request<'_>, stage: Stage, to: ReplyTo) -> Reply {
        let (client, key) = (request.asker.client, request.the_key());
        let (claims, deadline_us) = match &stage {
            Stage::Claiming(claiming) => (true, claiming.deadline_of_try_us(core, request)),
            _ => (false, deadline_us(core, 0)),
        };
        let token = self.replicated.insert(Underway::reading(to, client, key.hash, stage));
        let get = Get {
            client: token,
            key: *key,
            own_last: self.own_last(core, client, key.hash).map(|(dot, _)| dot),
            quorum: quorum(core, request.asker),
            deadline_us,
        };
        self.tell(core, if claims { Event::Claim(get) } else { Event::Get(get) });
        Reply::Later
    }

    /// Has a command's write kept by W nodes; it replaces what is known, if it has looked.
    pub(super) fn write_to_owners(
        &mut self,
        core: &Core,
        request: &Request<'_>,
        (intended, known, claim): (Intended<'_>, Known<'_>, Option<ClientToken>),
        (to, stage): (ReplyTo, Stage),
    ) -> ClientToken {
        let (client, key) = (request.asker.client, request.the_key());
        let seen = known.object.filter(|_| intended.has_read);
        // Of a key that nobody has there is nothing to replace, and still it was looked at.
        let context = seen.map(|object| match object {
            [] => annulus_object::Context::default(),
            object => ObjectView::checked_before(object).context().to_context(),
        });
        // What was read includes what this connection has written before.
        let own = if context.is_some() { None } else { self.own_last(core, client, key.hash) };
        assert!(
            intended.write.value_dot.is_none() || context.is_some(),
            "a value keeps its name only where it was read"
        );
        let token = self.replicated.insert(Underway::writing(to, client, key.hash, &intended.write, stage));
        let put = Put {
            client: token,
            key: *key,
            write: intended.write,
            context: context.as_ref(),
            own_last: own.map(|(dot, _)| dot),
            own_is_alone: own.is_some_and(|(_, is_alone)| is_alone),
            is_repeatable: false,
            quorum: quorum(core, request.asker),
            deadline_us: deadline_us(core, intended.write.value_bytes()),
        };
        self.tell(core, claim.map_or(Event::Put(put), |claim| Event::ClaimedPut { claim, put }));
        token
    }

    pub(super) fn own_last(&self, core: &Core, client: u64, hash: u128) -> Option<(Dot, bool)> {
        self.replicated.own_writes.get(client, hash, core.now.unix_ms)
    }

    /// The protocol has an answer to a command.
    pub(super) fn on_answer(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (token, answer): (ClientToken, &Answer),
        effects: &Effects,
    ) {
        let underway = self.replicated.remove(token);
        let (hash, is_plain_write) = (underway.hash, matches!(underway.stage, Stage::Sent { .. }));
        self.take_answer(core, answers, (token, underway), (answer, effects));
        if is_plain_write && self.replicated.end_plain_write(hash) {
            self.with_released(core, answers, Some(hash), |_, _, _| {});
        }
    }

    fn take_answer(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (token, underway): (ClientToken, Underway),
        (answer, effects): (&Answer, &Effects),
    ) {
        let Underway { to, client, hash, expires_at_ms, stage, .. } = underway;
        let found = match answer {
            // Fewer than R have told: that is no answer to whoever asked for R.
            Answer::Found { reach: Reach::Fewer, .. } => Err(Failure::ReadTimeout),
            Answer::Found { object, reach } => Ok((effects.bytes(object), *reach)),
            Answer::Failed(failure) => Err(*failure),
            Answer::Written { dot, is_alone, context } => {
                self.replicated.own_writes.insert(client, hash, (*dot, *is_alone), expires_at_ms);
                let written = (*dot, *is_alone, effects.bytes(context));
                return match stage {
                    Stage::ClaimedWrite(claiming) => {
                        self.on_claimed_written(core, answers, claiming, (written, expires_at_ms))
                    }
                    _ => answer_written(core, answers, (&stage, to), written, hash),
                };
            }
        };
        match (stage, found) {
            (Stage::Claiming(claiming), Ok(found)) => self.on_claimed(core, answers, (token, claiming), found),
            (Stage::Claiming(claiming) | Stage::ClaimedWrite(claiming), Err(failure)) => {
                self.on_claim_failed(core, answers, claiming, failure)
            }
            (Stage::Asked { parked, holds, is_unclaimed }, found) => {
                let known = found.map(|(object, _)| Known { object: Some(object), is_unclaimed });
                self.go_on(core, answers, &parked, (holds.then_some(hash), known));
            }
            (_, Err(failure)) => fail(core, answers, failure, to),
            (Stage::Get { protocol, with_context }, Ok((object, _))) => {
                answers.answer(core, to, |core, out| {
                    if with_context {
                        dynamo::write_found_attribute(out, object, hash);
                    }
                    answer_get(core, protocol, object, out)
                });
            }
            (Stage::Reading, Ok((object, _))) => answers.answer(core, to, |core, out| {
                dynamo::write_found(out, object, hash, core.now.unix_ms);
                Reply::Ready
            }),
            (Stage::Sent { .. } | Stage::ClaimedWrite(_) | Stage::Writing, Ok(_)) => {
                unreachable!("writes are answered with dots")
            }
        }
    }

    /// A command's key was read, or could not be: it runs again, and those that waited for the key behind it.
    pub(super) fn go_on<A: Answers>(
        &mut self,
        core: &mut Core,
        answers: &mut A,
        parked: &Parked,
        (held, known): (Option<u128>, Result<Known<'_>, Failure>),
    ) {
        core.start_timing();
        self.with_released(core, answers, held, |execution, core, answers| match known {
            Ok(known) => {
                let args = parked.arguments();
                let request = Request::of(parked, &args);
                answers.answer(core, parked.to, |core, out| {
                    execution.run_replicated(core, &request, known, parked.to, out)
                });
            }
            Err(failure) => fail(core, answers, failure, parked.to),
        });
    }

    /// Runs DYN.GET, DYN.PUT or DYN.DEL.
    pub(super) fn run_dynamo(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        let command = request.command();
        panics::enter_command(request.row.name);
        let circumstances = Circumstances {
            hash: request.the_key().hash,
            now_ms: core.now.unix_ms,
            consistency: request.asker.consistency,
            bounds: Bounds::of(&core.node.config),
        };
        let reply = match dynamo::parse(command, request.args, circumstances) {
            Ok(parsed) => self.ask_protocol(core, request, &parsed, to),
            Err(text) => {
                let start = out.len();
                writer::error(out, &text);
                core.note_failure(command, &out[start..]);
                Reply::Ready
            }
        };
        core.time_command(command, request.args);
        reply
    }

    fn ask_protocol(&mut self, core: &Core, request: &Request<'_>, parsed: &Parsed<'_>, to: ReplyTo) -> Reply {
        let (client, key) = (request.asker.client, request.the_key());
        let own = self.own_last(core, client, key.hash);
        let quorum = quorum(core, Asker { client, consistency: parsed.consistency });
        let (key, hash) = (*key, key.hash);
        match &parsed.wanted {
            Wanted::Read => {
                let client = self.replicated.insert(Underway::reading(to, client, hash, Stage::Reading));
                let (own_last, deadline_us) = (own.map(|(dot, _)| dot), deadline_us(core, 0));
                self.tell(core, Event::Get(Get { client, key, own_last, quorum, deadline_us }));
            }
            Wanted::Write { write, seen, is_repeatable } => {
                let client = self.replicated.insert(Underway::writing(to, client, hash, write, Stage::Writing));
                // With a context only what came with it was seen.
                let (own_last, own_is_alone) = match seen {
                    Some(token) => (token.own, false),
                    None => (own.map(|(dot, _)| dot), own.is_some_and(|(_, is_alone)| is_alone)),
                };
                let put = Put {
                    client,
                    key,
                    write: *write,
                    context: seen.as_ref().map(|token| &token.context),
                    own_last,
                    own_is_alone,
                    is_repeatable: *is_repeatable,
                    quorum,
                    deadline_us: deadline_us(core, write.value_bytes()),
                };
                self.tell(core, Event::Put(put));
            }
        }
        Reply::Later
    }
}

/// Runs a GET on what the owners have; the value is copied once, from there into the reply.
fn answer_get(core: &mut Core, protocol: Protocol, object: &[u8], out: &mut Vec<u8>) -> Reply {
    let mut data = core.data(ReplicatedKeys::new(Some(object), false, false), protocol, out);
    // The object is the key's: nothing more is looked up by it.
    let outcome = commands::strings::get(&mut data, &Key { bytes: b"", partition: 0, hash: 0 });
    assert!(matches!(outcome, Outcome::Done(None)), "a GET that has its value is answered");
    Reply::Ready
}

fn answer_written(
    core: &mut Core,
    answers: &mut impl Answers,
    (stage, to): (&Stage, ReplyTo),
    written: (Dot, bool, &[u8]),
    hash: u128,
) {
    answers.answer(core, to, |_, out| {
        match stage {
            Stage::Sent { reply, with_context, .. } => {
                if *with_context {
                    dynamo::write_written_attribute(out, written, hash);
                }
                out.extend_from_slice(reply);
            }
            Stage::Writing => dynamo::write_written(out, written, hash),
            _ => unreachable!("reads are answered with objects"),
        }
        Reply::Ready
    });
}

pub(super) fn fail(core: &mut Core, answers: &mut impl Answers, failure: Failure, to: ReplyTo) {
    answers.answer(core, to, |_, out| {
        failures::write(out, failure);
        Reply::Ready
    });
}

pub(super) fn quorum(core: &Core, asker: Asker) -> Quorum {
    let quorum = asker.consistency.quorum(&core.cluster.quorums, core.cluster.view.copies);
    assert!(quorum.r > 0 && quorum.w > 0, "a read hears somebody, and a write is kept by somebody");
    assert!(quorum.r <= quorum.n && quorum.w <= quorum.n, "nobody waits for more nodes than have the key");
    quorum
}

/// Until when a command is answered that writes so many bytes.
pub(super) fn deadline_us(core: &Core, value_bytes: usize) -> u64 {
    let within_us = u64::try_from(core.node.config.quorums.deadline.as_micros()).expect("checked: seconds");
    assert!(within_us > 0, "a command that is late before it begins would never be carried out");
    core.now_us() + within_us + carrying_us(value_bytes)
}

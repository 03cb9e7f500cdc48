//! Multi-round commands: EXEC, WATCH, MSETNX. A round runs units (commands on one key each), and its replies decide the
//! next round.
//!
//! ```text
//! a round: units ─▶ their cores ─▶ all have answered ─▶ the next round, or the reply
//! ```
//!
//! * `atomic`: a transaction, which takes the place of a round.
//! * `transaction`: EXEC and WATCH, and their rounds in per-key mode.
//! * `new_keys`: the rounds of MSETNX.
//! * `combine`: commands that read several keys, such as SINTER.
//! * `pop`: pops from the first of several keys, and blocking pops.
//! * `trace`: the one round of DYN.TRACE.
//!
//! Invariant: a command that has begun completes all its rounds, even if its client disconnects. The client's next
//! command waits for that, unless the command has only one round.

mod atomic;
mod combine;
mod new_keys;
pub(in crate::shard) mod pop;
mod trace;
mod transaction;

use annulus_engine::Disk;
use annulus_net::resp::Protocol;
use annulus_object::Database;

use super::Routing;
use super::atomicity::AtomicOptions;
use super::dispatch::{Dispatch, Known, check_keys};
use super::gather::Gather;
use crate::commands::Args;
use crate::commands::blocking::may_block;
use crate::commands::client_state::ReplyMode;
use crate::commands::consistency::ClientOptions;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::several_keys::KeyUsage;
use crate::commands::table::{self, Command, Gather as GatherKind, Row};
use crate::commands::transaction::{Form, form};
use crate::commands::unit::Unit;
use crate::node::slot;
use crate::shard::clients::replies::ReplyKind;
use crate::shard::clients::session::Alone;
use crate::shard::execution::request::{ReplyBytes, ReplyTo, Request};
use atomic::{Purpose, Submitted};
use combine::Combine;
use new_keys::NewKeys;
use pop::Pop;
use transaction::Plan;

/// A command of several steps in flight.
pub struct MultiStepCommand {
    session: u32,
    /// Its reply slot. A client that wants no reply has one too, because the slot keeps the session alive.
    slot: u32,
    is_muted: bool,
    reply_as: (Protocol, ClientOptions),
    job: Job,
    submitted: Option<Box<Submitted>>,
    /// The coordinator holds back the client's later transactions until it ends.
    resumes_pipeline: bool,
}

/// The released name of [`MultiStepCommand`].
#[doc(hidden)]
pub use MultiStepCommand as Rounds;

enum Job {
    Atomic(Purpose),
    PerKey(Plan),
    NewKeys(NewKeys),
    Combine(Combine),
    Pop(Box<Pop>),
    Trace,
}

/// The step after a round.
enum Next {
    Round(Vec<Unit>),
    /// The client is blocked, or a transaction is in flight.
    Wait,
    End(Ending),
}

/// The reply of a command whose rounds have ended.
#[derive(Default)]
struct Ending {
    reply: Vec<u8>,
    /// Commands without a key, which run now. The reply continues with each one's reply, then with the bytes paired
    /// with it.
    rest: Vec<(OwnedArgs, Vec<u8>)>,
    /// The PUBLISH commands of scripts, each with the number of commands of `rest` that come before it.
    messages: Vec<(usize, OwnedArgs)>,
    /// An error within the reply says that a write is in doubt.
    is_in_doubt: bool,
}

impl Next {
    fn reply(reply: &[u8]) -> Self {
        Self::End(Ending { reply: reply.to_vec(), ..Ending::default() })
    }
}

impl Routing {
    /// Records that all units of a round have replied.
    pub(in crate::shard) fn end_round(&mut self, number: u32, replies: Vec<ReplyBytes>) {
        self.ended_rounds.push_back((number, replies));
    }

    /// Whether a command is ready for its next round.
    pub fn has_ended_round(&self) -> bool {
        !self.ended_rounds.is_empty()
    }

    /// Takes the next completed round: the command's session and index, and the units' replies.
    pub(in crate::shard) fn next_ended_round(&mut self) -> Option<(u32, u32, Vec<ReplyBytes>)> {
        let (number, replies) = self.ended_rounds.pop_front()?;
        Some((self.rounds.get_mut(number).session, number, replies))
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// EXEC, WATCH, MSETNX or DYN.TRACE.
    pub(super) fn route_rounds(&mut self, row: &'static Row, args: Args<'_>) {
        match row.command() {
            Some(Command::Exec) => self.exec(None),
            Some(Command::Watch) => self.watch(row, args),
            Some(Command::MSetNx) => self.set_new_keys(row, args),
            Some(Command::DynTrace) => self.trace(row, args),
            other => unreachable!("{other:?} has no rounds"),
        }
    }

    /// A data command that may name several keys.
    pub(super) fn route_several_keys(&mut self, row: &'static Row, args: Args<'_>, raw: Option<&[u8]>) {
        let positions = match check_keys(self.requester.client.database, row, args).and_then(|()| row.keys_in(args)) {
            Ok(positions) => positions,
            Err(text) => return self.refuse(&text),
        };
        match form(row, args) {
            Form::OneKey if !may_block(row, args) => self.route_key(row, args, raw),
            Form::PerKey if row.several_keys().is_some_and(|several| several.usage == KeyUsage::Combine) => {
                let (job, first) = Combine::begin(self.requester.client.database, row, args);
                self.begin_rounds(job, &first, true);
            }
            Form::AtomicOnly if !self.admit_transaction(row) => {}
            Form::AtomicOnly if !may_block(row, args) => {
                let options = AtomicOptions { is_exclusive: true, ..AtomicOptions::default() };
                self.begin_statement(Purpose::Command, row, args, options);
            }
            _ => self.begin_pop(row, args, positions),
        }
    }

    /// The client as the parts of its command see it. Attributes belong to whole replies.
    fn reply_as(&self) -> (Protocol, ClientOptions) {
        let (protocol, mut asker) = self.requester.client.reply_as();
        asker.consistency.attributes = false;
        (protocol, asker)
    }

    /// Begins a command. With `holds_client` the client's next command waits for its end.
    fn begin_rounds(&mut self, job: Job, first: &[Unit], holds_client: bool) {
        let number = self.add_job(job, holds_client);
        self.begin_round(number, first);
    }

    /// Reserves a command's reply slot, and returns the command's index.
    fn add_job(&mut self, job: Job, holds_client: bool) -> u32 {
        let reply_as = self.reply_as();
        let requester = &mut *self.requester;
        let session = requester.index;
        let slot = requester.replies.reserve();
        let is_muted = requester.client.is_muted();
        assert!(requester.alone.is_none(), "a client that is held runs no command");
        requester.alone = holds_client.then_some(Alone::Runs);
        self.routing.rounds.insert(MultiStepCommand {
            session,
            slot,
            is_muted,
            reply_as,
            job,
            submitted: None,
            resumes_pipeline: false,
        })
    }

    fn begin_round(&mut self, number: u32, units: &[Unit]) {
        if units.is_empty() {
            return self.routing.end_round(number, Vec::new());
        }
        let (protocol, asker) = self.routing.rounds.get_mut(number).reply_as;
        let to = (ReplyTo::Rounds { number }, protocol);
        let mut gather = Gather::new(GatherKind::Positions, to, (units.len(), true), 0);
        // The round that writes has one unit.
        if units.len() > 1 && matches!(self.routing.rounds.get_mut(number).job, Job::Combine(_)) {
            gather.limit_to(self.core.node.memory_budget.command_bytes_max() / Combine::COPIES);
        }
        let gather = self.routing.gathers.insert(gather);
        for (part, unit) in (0..).zip(units) {
            let (database, key) = Database::split(&unit.name);
            let partition = slot::partition(slot::of_key(key), self.core.map.partitions());
            let args = &unit.arguments();
            let request = Request::new(table::unit(), (protocol, asker), database, partition, args);
            let core = self.core.map.core_of(partition);
            self.routing.run_on(self.core, core, &request, ReplyTo::Gather { gather, part });
        }
    }

    /// Continues the client's command after a round. After the last round, returns the destination and the reply.
    pub(in crate::shard) fn go_on(&mut self, number: u32, replies: Vec<ReplyBytes>) -> Option<(ReplyTo, Vec<u8>)> {
        let next = match &mut self.routing.rounds.get_mut(number).job {
            Job::Atomic(purpose) => {
                let purpose = std::mem::replace(purpose, Purpose::Command);
                self.end_atomic(number, purpose)
            }
            Job::PerKey(plan) => plan.next(replies, &mut self.requester.client),
            Job::NewKeys(keys) => keys.next(&replies),
            Job::Combine(combine) => combine.next(self.core, &replies),
            Job::Trace => trace::end(&replies[0]),
            Job::Pop(_) => self.continue_pop(number, &replies),
        };
        let ending = match next {
            Next::End(ending) => ending,
            Next::Wait => return None,
            Next::Round(units) => {
                assert!(self.requester.alone.is_some(), "no later command of the client has overtaken this round");
                self.begin_round(number, &units);
                return None;
            }
        };
        let MultiStepCommand { session, slot, is_muted, resumes_pipeline, reply_as: (_, asker), .. } =
            self.routing.rounds.remove(number);
        if resumes_pipeline {
            self.execution.transactions.resume_pipeline(self.requester.coordinator, asker.client);
        }
        if ending.is_in_doubt {
            self.requester.promises.on_reply(&mut self.requester.replies, ReplyKind::InDoubt);
        }
        let to = ReplyTo::Session { session, slot };
        if ending.rest.is_empty() {
            self.publish_messages(&ending, 0);
            return Some((to, if is_muted { Vec::new() } else { ending.reply }));
        }
        // A published message may be queued behind the reserved slot by now, and must not come between the parts of the
        // reply.
        self.reply_in_parts(&ending, is_muted);
        Some((to, Vec::new()))
    }

    /// Answers EXEC, and runs its commands without a key as if the client sent them now.
    fn reply_in_parts(&mut self, ending: &Ending, is_muted: bool) {
        assert!(self.requester.alone.is_some(), "no later command of the client was answered");
        let mode = if is_muted { ReplyMode::Off } else { ReplyMode::On };
        let before = std::mem::replace(&mut self.requester.client.reply_mode, mode);
        self.reply(|out| out.extend_from_slice(&ending.reply));
        for (index, (command, behind)) in ending.rest.iter().enumerate() {
            self.publish_messages(ending, index);
            self.run(&command.arguments(), Known::default());
            self.reply(|out| out.extend_from_slice(behind));
        }
        self.publish_messages(ending, ending.rest.len());
        self.requester.client.reply_mode = before;
        self.requester.client.reset_caching();
        self.requester.barriers.reply_parts = self.requester.replies.next_slot();
    }

    /// Publishes the messages of scripts that follow so many commands without a key.
    fn publish_messages(&mut self, ending: &Ending, position: usize) {
        let first = ending.messages.partition_point(|(at, _)| *at < position);
        for (_, message) in ending.messages[first..].iter().take_while(|(at, _)| *at == position) {
            self.routing.publish_for_script(self.core, self.links, &message.arguments());
        }
    }
}

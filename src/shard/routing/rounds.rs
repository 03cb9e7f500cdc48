//! Commands of several steps that belong to a client's session: EXEC, WATCH, MSETNX, blocking pops and their relatives.
//! The result of each [`Step`] decides the next one.
//!
//! ```text
//! a round:        units (commands on one key each) ─▶ their cores ─▶ all have answered ─┐
//! a transaction:  its coordinator ─▶ it has ended ──────────────────────────────────────┼─▶ the next step, or the reply
//! a job:          its own rounds ─▶ its result ─────────────────────────────────────────┘
//! ```
//!
//! Each [`Kind`] of command keeps its state in its own file:
//!
//! * `atomic`: a command that runs as a transaction.
//! * `transaction`: MULTI's queue, EXEC, and its rounds in per-key mode.
//! * `watch`: WATCH, and reads of watched keys.
//! * `combine`: commands that read several keys, such as SINTER.
//! * `pop`: pops from the first of several keys, and blocking pops.
//! * `new_keys` and `trace`: MSETNX and DYN.TRACE. They are rare, so they are jobs, which cost more for each round.
//!
//! Invariant: a command that has begun completes all its rounds, even if its client disconnects. The client's next
//! command waits for that, unless the command has only one round, of one window.

mod atomic;
mod combine;
mod new_keys;
pub(in crate::shard) mod pop;
mod trace;
mod transaction;
mod units;
mod watch;
mod windows;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;

use annulus_engine::Disk;
use annulus_net::resp::Protocol;
use annulus_object::Database;

use super::Routing;
use super::atomicity::AtomicOptions;
use super::dispatch::{Destination, Dispatch, DispatchResult, Known, check_keys};
use super::gather::Gather;
use crate::commands::Args;
use crate::commands::blocking::may_block;
use crate::commands::client_state::ReplyMode;
use crate::commands::consistency::ClientOptions;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::several_keys::KeyUsage;
use crate::commands::table::{self, Command, Gather as GatherKind, Row};
use crate::commands::transaction::{Form, Transaction, form};
use crate::commands::unit::Unit;
use crate::limits;
use crate::node::core_map::CoreMap;
use crate::node::slot;
use crate::shard::clients::replies::ReplyKind;
use crate::shard::clients::session::Alone;
use crate::shard::execution::request::{ReplyBytes, ReplyTo, Request};
use crate::shard::jobs::JobResult;
use crate::shard::slab::Slab;
use atomic::{Ended, Purpose, Submissions};
use combine::Combine;
use pop::{BlockedClients, Pop};
use transaction::Plan;
use watch::Watch;
use windows::{Windows, needs_windows};

/// A core's commands of several steps.
#[derive(Default)]
pub(in crate::shard) struct MultiStepCommands {
    commands: Slab<MultiStepCommand>,
    /// The commands whose step has ended, by their index.
    ended: VecDeque<(u32, StepResult)>,
    /// The units that were sent since [`MultiStepCommands::begin_steps`].
    sent_units: usize,
    submissions: Submissions,
    blocked: BlockedClients,
}

/// A command of several steps in flight.
pub struct MultiStepCommand {
    session: u32,
    /// Its reply slot. A client that wants no reply has one too, because the slot keeps the session alive.
    slot: u32,
    is_muted: bool,
    reply_as: (Protocol, ClientOptions),
    /// It is taken out while the next step is decided.
    kind: Option<Kind>,
    /// Its current round, if that is too large to send at once.
    windows: Option<Box<Windows>>,
    /// The coordinator holds back the client's later transactions until it ends.
    resumes_pipeline: bool,
}

/// The released name of [`MultiStepCommand`].
#[doc(hidden)]
pub use MultiStepCommand as Rounds;

enum Kind {
    Atomic(Purpose),
    PerKey(Plan),
    Watch(Watch),
    Combine(Combine),
    Pop(Box<Pop>),
    Trace,
    /// The result of its job is the reply.
    Job,
}

enum Step {
    /// These units run concurrently.
    Round(Vec<Unit>),
    Transaction(Arc<Transaction>),
    /// A job, with its name. Its result is the step's only reply.
    Job(&'static str, Pin<Box<dyn Future<Output = JobResult>>>),
    /// The client is blocked. The step ends without a reply.
    Wait,
}

pub(in crate::shard) enum StepResult {
    Replies(Vec<ReplyBytes>),
    Transaction(Box<Ended>),
}

/// What follows a step.
enum Next {
    Step((Kind, Step)),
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
    fn reply(reply: Vec<u8>) -> Self {
        Self::End(Ending { reply, ..Ending::default() })
    }
}

impl MultiStepCommands {
    /// Records the replies of a command's round or job.
    pub(in crate::shard) fn end_step(&mut self, number: u32, replies: Vec<ReplyBytes>) {
        self.ended.push_back((number, StepResult::Replies(replies)));
    }

    /// Begins an event-loop iteration's steps.
    #[inline]
    pub(in crate::shard) fn begin_steps(&mut self) {
        self.sent_units = 0;
    }

    /// Takes the next step that has ended: the command's session and index, and the step's result. Once the steps of this
    /// iteration have sent a window of units, the others wait for the next.
    #[inline]
    pub(in crate::shard) fn next_ended(&mut self) -> Option<(u32, u32, StepResult)> {
        if self.sent_units >= limits::WINDOW_KEYS {
            return None;
        }
        let (number, result) = self.ended.pop_front()?;
        Some((self.commands.get(number).session, number, result))
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}

impl Routing {
    /// Whether a command is ready for its next round.
    pub fn has_ended_round(&self) -> bool {
        !self.rounds.ended.is_empty()
    }
}

/// A unit as a request for the core of its key. `args` are the unit's arguments.
fn request_of<'a>(map: &CoreMap, reply_as: (Protocol, ClientOptions), args: Args<'a>) -> (u16, Request<'a>) {
    let (database, key) = Database::split(args[1]);
    let partition = slot::partition(slot::of_key(key), map.partitions());
    (map.core_of(partition), Request::new(table::unit(), reply_as, database, partition, args))
}

impl<D: Disk> Dispatch<'_, D> {
    /// EXEC, WATCH, MSETNX or DYN.TRACE.
    pub(super) fn route_rounds(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult<Destination> {
        match row.command() {
            Some(Command::Exec) => return self.exec(None),
            Some(Command::Watch) => self.watch(row, args)?,
            Some(Command::MSetNx) => self.set_new_keys(row, args)?,
            Some(Command::DynTrace) => self.trace(row, args)?,
            other => unreachable!("{other:?} has no rounds"),
        }
        Ok(Destination::Elsewhere)
    }

    /// A data command that may name several keys.
    pub(super) fn route_several_keys(
        &mut self,
        row: &'static Row,
        args: Args<'_>,
        raw: Option<&[u8]>,
    ) -> DispatchResult {
        let database = self.requester.client.database;
        check_keys(database, row, args)?;
        let form = form(row, args);
        if form == Form::AtomicOnly {
            self.admit_transaction(row)?;
        }
        match form {
            Form::OneKey if !may_block(row, args) => _ = self.route_key(row, args, raw)?,
            Form::PerKey if row.several_keys().is_some_and(|several| several.usage == KeyUsage::Combine) => {
                self.begin(Combine::begin(database, row, args), true);
            }
            Form::AtomicOnly if !may_block(row, args) => {
                self.begin_statement(Purpose::Command, row, args, AtomicOptions::exclusive())?;
            }
            _ => self.begin_pop(row, args, row.keys_in(args)?)?,
        }
        Ok(())
    }

    /// Reserves a command's reply slot, and begins its first step. With `holds_client` the client's next command waits for
    /// its end.
    fn begin(&mut self, first: (Kind, Step), holds_client: bool) -> Destination {
        let reply_as = self.reply_as();
        let requester = &mut *self.requester;
        assert!(requester.alone.is_none(), "a client that is held runs no command");
        if holds_client || matches!(&first.1, Step::Round(units) if needs_windows(units)) {
            requester.alone = Some(Alone::Runs);
        }
        let number = self.routing.rounds.commands.insert(MultiStepCommand {
            session: requester.index,
            slot: requester.replies.reserve(),
            is_muted: requester.client.is_muted(),
            reply_as,
            kind: None,
            windows: None,
            resumes_pipeline: false,
        });
        self.begin_step(number, first)
    }

    fn begin_step(&mut self, number: u32, (kind, step): (Kind, Step)) -> Destination {
        self.routing.rounds.commands.get_mut(number).kind = Some(kind);
        match step {
            Step::Round(units) if needs_windows(&units) => {
                let windows = Windows::new(units, &self.core.node.memory_budget);
                self.next_window(number, Box::new(windows));
            }
            Step::Round(units) => return self.begin_round(number, &units),
            Step::Transaction(transaction) => self.submit(number, transaction),
            Step::Job(name, job) => {
                let id = self.core.jobs.add_command(name, ReplyTo::Rounds { number }, job);
                self.core.jobs.start(id);
            }
            Step::Wait => {}
        }
        Destination::Elsewhere
    }

    /// Sends the next window of a round. After the last one it ends the round.
    #[cold]
    fn next_window(&mut self, number: u32, mut windows: Box<Windows>) {
        let units = windows.next_window();
        if units.is_empty() {
            return self.routing.rounds.end_step(number, windows.into_replies());
        }
        self.routing.rounds.commands.get_mut(number).windows = Some(windows);
        self.begin_round(number, &units);
        // A window of a few large units takes as long as a full one.
        self.routing.rounds.sent_units += limits::WINDOW_KEYS;
    }

    fn begin_round(&mut self, number: u32, units: &[Unit]) -> Destination {
        if units.is_empty() {
            self.routing.rounds.end_step(number, Vec::new());
            return Destination::Here;
        }
        let command = self.routing.rounds.commands.get(number);
        let reply_as = command.reply_as;
        let to = (ReplyTo::Rounds { number }, reply_as.0);
        let mut gather = Gather::new(GatherKind::Positions, to, (units.len(), true), 0);
        // The round that writes has one unit.
        let only_reads = units.len() > 1 || command.windows.is_some();
        if only_reads && matches!(command.kind, Some(Kind::Combine(_))) {
            let bytes_max = self.core.node.memory_budget.command_bytes_max() / Combine::COPIES;
            let read_bytes = command.windows.as_ref().map_or(0, |windows| windows.reply_bytes());
            gather.limit_to(bytes_max.saturating_sub(read_bytes));
        }
        self.routing.rounds.sent_units += units.len();
        let gather = self.routing.gathers.insert(gather);
        let mut destination = Destination::Here;
        for (part, unit) in (0..).zip(units) {
            let args = unit.arguments();
            let (core, request) = request_of(&self.core.map, reply_as, &args);
            self.routing.run_on(self.core, core, &request, ReplyTo::Gather { gather, part });
            if core != self.core.number {
                destination = Destination::Elsewhere;
            }
        }
        destination
    }

    /// Continues the client's command after a step. After the last step, returns the destination and the reply.
    pub(in crate::shard) fn go_on(&mut self, number: u32, result: StepResult) -> Option<(ReplyTo, Vec<u8>)> {
        if let StepResult::Transaction(ended) = &result {
            self.release_transaction(ended);
        }
        if let Some(mut windows) = self.routing.rounds.commands.get_mut(number).windows.take() {
            let StepResult::Replies(replies) = result else { unreachable!("a window is a round") };
            windows.add_replies(replies);
            self.next_window(number, windows);
            return None;
        }
        let kind = self.routing.rounds.commands.get_mut(number).kind.take().expect("a command has one step at a time");
        let next = match (kind, result) {
            (Kind::Pop(pop), result) => self.continue_pop(number, pop, result),
            (Kind::Atomic(purpose), StepResult::Transaction(ended)) => self.end_atomic(number, purpose, *ended),
            (Kind::PerKey(plan), StepResult::Replies(replies)) => plan.next(replies),
            (Kind::Watch(watch), StepResult::Replies(replies)) => watch.end(&replies, &mut self.requester.client),
            (Kind::Combine(combine), StepResult::Replies(replies)) => combine.next(self.core, &replies),
            (Kind::Trace, StepResult::Replies(replies)) => trace::end(&replies[0]),
            (Kind::Job, StepResult::Replies(replies)) => Next::reply(replies[0].to_vec()),
            _ => unreachable!("a command gets the result of its own step"),
        };
        match next {
            Next::End(ending) => Some(self.end(number, ending)),
            Next::Step(next) => {
                assert!(self.requester.alone.is_some(), "no later command of the client has overtaken this step");
                self.begin_step(number, next);
                None
            }
        }
    }

    /// Ends a command, and returns the destination and the reply.
    fn end(&mut self, number: u32, ending: Ending) -> (ReplyTo, Vec<u8>) {
        let MultiStepCommand { session, slot, is_muted, resumes_pipeline, .. } =
            self.routing.rounds.commands.remove(number);
        if resumes_pipeline {
            self.execution.transactions.resume_pipeline(self.requester.coordinator, self.requester.client.id);
        }
        if ending.is_in_doubt {
            self.requester.promises.on_reply(&mut self.requester.replies, ReplyKind::InDoubt);
        }
        let to = ReplyTo::Session { session, slot };
        if ending.rest.is_empty() {
            self.publish_messages(&ending, 0);
            return (to, if is_muted { Vec::new() } else { ending.reply });
        }
        // A published message may be queued behind the reserved slot by now, and must not come between the parts of the
        // reply.
        self.reply_in_parts(&ending, is_muted);
        (to, Vec::new())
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

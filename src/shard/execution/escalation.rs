//! Repeats a script as a transaction, after its run on one key or none has called for more (rule TX16). A unit with such a
//! script is repeated whole.
//!
//! Invariant: the command stays in its key queue until the transaction ends, and its connection's later commands on that
//! key wait behind it.

use std::collections::VecDeque;
use std::sync::Arc;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::Database;
use annulus_script::Footprint;

use super::key_queue::{Position, Waiting};
use super::paxos::Round;
use super::request::{Parked, QueueId, Reply, ReplyTo};
use super::task::{Origin, Task, TaskKind};
use super::task_queues::TaskQueues;
use super::{Answers, Execution};
use crate::commands::data::Version;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::table::refusals::OLD_MEMBER;
use crate::commands::table::{self, Route, Row};
use crate::commands::transaction::{Ending, Statement, Transaction};
use crate::commands::{Args, failures, scripts, unit};
use crate::node::slot;
use crate::shard::core::Core;
use crate::shard::slab::Slab;

/// The tickets from here on are those of escalated commands. Routing has the lower ones.
pub(in crate::shard) const FIRST_TICKET: u64 = 1 << 32;

/// The escalated commands of a core.
#[derive(Default)]
pub(super) struct Escalations {
    /// Each with the key queue that it holds.
    commands: Slab<(Parked, Option<QueueId>)>,
    pub(super) held_queues: usize,
}

impl Escalations {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}

/// The result of an escalated command.
pub(in crate::shard) struct Escalated {
    pub(in crate::shard) to: ReplyTo,
    pub(in crate::shard) reply: Vec<u8>,
    /// The PUBLISH commands that precede the reply.
    pub(in crate::shard) messages: Vec<OwnedArgs>,
}

/// The core of the first key's hash tag, or else of its text before the first colon (rule TX14).
pub(in crate::shard) fn coordinator_of(core: &Core, transaction: &Transaction) -> u16 {
    let Some((_, key)) = transaction.keys.first().map(|name| Database::split(name)) else { return core.number };
    let colon = if slot::hash_tag(key) == key { key.iter().position(|byte| *byte == b':') } else { None };
    core.map.core_of(slot::partition(slot::of_key(&key[..colon.unwrap_or(key.len())]), core.map.partitions()))
}

/// Begins to time the command whose transaction has ended, so that its duration includes the run on the coordinator.
pub(in crate::shard) fn start_timing_of(core: &mut Core, ending: &Ending) {
    let run_ns = if let Ending::Done { run_ns, .. } = ending { *run_ns } else { 0 };
    core.start_timing_at(core.stopwatch_ns().saturating_sub(run_ns));
}

/// Whether a command is a script that has needed a transaction before.
pub(super) fn is_likely(core: &mut Core, command: &Parked) -> bool {
    command.row.route == Route::Script
        && command
            .with(|request| core.scripts.find(request.command(), request.args))
            .is_ok_and(|script| script.footprint() == Footprint::SeveralKeys)
}

/// The transaction of a script or a unit. The error is the reply.
fn transaction_of(core: &mut Core, command: &Parked) -> Result<Transaction, Vec<u8>> {
    let mut error = Vec::new();
    if !core.cluster.is_standalone() && !core.cluster.view.routes.supports(Feature::Transactions) {
        table::refuse(&mut error, "A script on several keys", &OLD_MEMBER);
        return Err(error);
    }
    let name = command.key_hash().map(|_| command.target().key.bytes);
    let database = name.map_or(command.database, |name| Database::split(name).0);
    let mut statement = |row: &'static Row, args: Args<'_>| {
        let script =
            if row.route == Route::Script { row.command().map(|eval| core.scripts.find(eval, args)) } else { None };
        script.transpose().map(|script| Statement { row, database, args: OwnedArgs::of(args), script })
    };
    let mut args = command.arguments();
    let mut watched = Vec::new();
    let statements = if command.row.route == Route::Script {
        if let Some(name) = name {
            args[scripts::KEY_ARGUMENT] = Database::split(name).1;
        }
        statement(command.row, &args).map(|statement| vec![statement])
    } else {
        watched.extend(name.map(<[u8]>::to_vec).zip(unit::expected_version(&args).map(Version::from_slice)));
        unit::commands(&args).map(|(row, args)| statement(row, args)).collect()
    };
    let statements = statements.map_err(|text| {
        writer::error(&mut error, &text);
        error
    })?;
    let mut options = command.asker;
    options.consistency.attributes = false;
    Ok(Transaction::new(statements, watched, (command.protocol, options)))
}

impl<D: Disk> Execution<D> {
    /// Escalates a script that declares no key, or appends the refusal.
    pub(in crate::shard) fn escalate_keyless(&mut self, core: &mut Core, script: Parked, out: &mut Vec<u8>) -> Reply {
        match transaction_of(core, &script) {
            Ok(_) if !self.has_room_to_wait() => failures::write(out, Failure::Busy),
            Ok(transaction) => {
                self.submit_escalated(core, script, None, transaction);
                return Reply::Later;
            }
            Err(error) => out.extend(error),
        }
        Reply::Ready
    }

    /// Ends a released batch, and escalates its first task.
    pub(super) fn escalate(&mut self, core: &mut Core, answers: &mut impl Answers, mut round: Round) {
        if round.is_in_doubt() || !matches!(round.tasks[0].kind, TaskKind::Run(_)) {
            // An earlier run may have taken effect.
            return self.give_up_in_doubt(core, answers, &round);
        }
        let first = round.tasks.pop_front().expect("a batch has a task");
        self.tasks.put_back(round.hash, round.tasks);
        let command = self.tasks.take_command(first);
        let id = command.queue();
        core.reservations.forget(command.to);
        match transaction_of(core, &command) {
            Ok(transaction) if mutated(Mutation::ScriptOvertaken) => {
                self.queues.end(id);
                self.submit_escalated(core, command, None, transaction);
            }
            Ok(transaction) => {
                self.hold_queue(core, round.hash, id);
                self.submit_escalated(core, command, Some(id), transaction);
            }
            Err(error) => {
                core.count_call(command.row, &command.arguments(), &error);
                self.finish(core, answers, id, command.to, &error);
            }
        }
        self.tasks.end_batch(round.hash);
    }

    /// Moves the tasks of a key queue back into it, where they wait for its running command.
    fn hold_queue(&mut self, core: &mut Core, hash: u128, id: QueueId) {
        let is_later = |task: &Task| task.command().is_some_and(|command| command.queue() == id);
        let (later, others): (VecDeque<_>, _) = self.tasks.of(hash).waiting.drain(..).partition(is_later);
        self.tasks.of(hash).waiting = others;
        for task in later.into_iter().rev() {
            let waiting = Waiting { command: self.tasks.take_command(task), since_us: core.now_us() };
            core.reservations.forget(waiting.command.to);
            self.queues.wait(id, waiting, Position::First);
            self.queues.end(id);
        }
        self.queues.make_exclusive(id);
    }

    fn submit_escalated(&mut self, core: &mut Core, command: Parked, held: Option<QueueId>, transaction: Transaction) {
        self.tasks.bytes += command.bytes();
        self.escalations.held_queues += usize::from(held.is_some());
        let ticket = FIRST_TICKET + u64::from(self.escalations.commands.insert((command, held)));
        self.transactions.submit(core, coordinator_of(core, &transaction), Arc::new(transaction), ticket);
    }

    /// Ends an escalated command, and lets the commands behind it start.
    pub(in crate::shard) fn end_escalated(&mut self, core: &mut Core, ticket: u64, ending: Ending) -> Escalated {
        let number = u32::try_from(ticket - FIRST_TICKET).expect("the ticket is of an escalated command");
        let (command, held) = self.escalations.commands.remove(number);
        self.tasks.bytes -= command.bytes();
        if let Some(id) = held {
            self.escalations.held_queues -= 1;
            assert!(self.queues.end(id).is_empty(), "only a blind write supersedes others");
        }
        start_timing_of(core, &ending);
        let mut result = Escalated { to: command.to, reply: Vec::new(), messages: Vec::new() };
        match ending {
            Ending::Done { mut replies, messages, .. } => {
                result.messages = messages.into_iter().map(|(_, message)| message).collect();
                result.reply = match command.row.route {
                    Route::Script => replies.swap_remove(0),
                    _ => unit::reply_of(&replies),
                };
            }
            Ending::WatchFailed => writer::null(&mut result.reply, command.protocol),
            Ending::Refused(refusal) => result.reply = refusal.reply,
            Ending::InDoubt(error) => result.reply = error,
        }
        core.count_call(command.row, &command.arguments(), &result.reply);
        result
    }
}

impl TaskQueues {
    fn take_command(&mut self, task: Task) -> Parked {
        self.end_task(&task);
        let Origin::Client(command) = task.origin else { unreachable!("the task has a client") };
        command
    }
}

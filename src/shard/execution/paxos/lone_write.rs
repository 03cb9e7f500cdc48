//! The usual exact command: it has its key to itself, runs on this node's own copy, and makes one write. It needs no batch
//! and no round, only its conditional accept.
//!
//! ```text
//! read the own copy ─▶ run the handler ─▶ conditional accept ─┬─▶ committed: reply
//!         └───────────────────┴─▶ an ordinary batch ◀─────────┴── refused, or in doubt
//! ```
//!
//! The command still waits as a task for the end of the event-loop iteration. So an INCR and the EXPIRE behind it share one
//! write, in an ordinary batch.
//!
//! Invariant: the command makes the write that `own_copy` would make of it, and a failed one continues as that round would.

use std::collections::VecDeque;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::event::Put;
use annulus_engine::Disk;

use super::own_copy::{is_ordinary, may_run_on, writes};
use super::preparation::extends_purgeable_value;
use super::{Round, Sent, write_for};
use crate::bugs;
use crate::commands::draft::{Change, Computed, NewValue};
use crate::commands::read_object::{ReadObject, without_flushed};
use crate::commands::table::{Command, Route};
use crate::shard::core::Core;
use crate::shard::core::reservations::REPLY_COPIES;
use crate::shard::execution::batch::run_handler;
use crate::shard::execution::memory_waiters::padded_bytes;
use crate::shard::execution::operations::{Purpose, WriteFacts};
use crate::shard::execution::own_writes::{OwnWrites, Written};
use crate::shard::execution::protocol_requests::{put_request, quorum};
use crate::shard::execution::receipts::add_receipt;
use crate::shard::execution::request::{ReplyBytes, Request};
use crate::shard::execution::task::{CommitMode, Task};
use crate::shard::execution::task_queues::TaskQueue;
use crate::shard::execution::trees::paging;
use crate::shard::execution::write_set::{WriteSet, value_dot_of};
use crate::shard::execution::{Answers, Execution};

/// A longer reply buffer is not kept for the next command.
const KEPT_REPLY_BYTES_MAX: usize = 4096;

/// What has become of a key's attempt to do without a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Its tasks do not qualify.
    NotMade,
    /// The own copy does not serve the command, which has had no effect.
    Failed,
    Sent,
}

/// A command whose write is in flight.
pub(in crate::shard::execution) struct LoneWrite {
    /// Its only task, with the reply.
    tasks: VecDeque<Task>,
    sent: Sent,
}

impl LoneWrite {
    /// The round that would have sent the same write.
    #[cold]
    pub(in crate::shard::execution) fn into_round(self, hash: u128) -> Round {
        let mut round = Round { is_conditional: true, ..Round::new(hash, self.tasks, CommitMode::Paxos) };
        round.settlement.on_sent(self.sent);
        round
    }
}

/// Whether a key's only task is one command that may write. Scripts and units have limits that only a batch enforces.
#[inline]
fn is_lone(core: &Core, queue: &TaskQueue) -> bool {
    if queue.waiting.len() != 1 || !is_ordinary(core, &queue.waiting) {
        return false;
    }
    let task = &queue.waiting[0];
    let Some(command) = task.command() else { return false };
    task.least_mode >= CommitMode::Quorum
        && !matches!(command.row.route, Route::Script)
        && command.row.command() != Some(Command::Exec)
        && !core.reservations.is_large(padded_bytes(core, command))
        && !command.asker.tracking.is_set()
}

/// Whether a change fits one record, and needs no write before it.
#[inline]
fn is_one_write(core: &Core, task: &Task, object: &ReadObject<'_>, change: &Change) -> bool {
    let fits = match change {
        Change::Set { value: NewValue::Collection(packed), .. } => packed.len() <= paging(core).packed_bytes_max(),
        Change::Set { value: NewValue::Tree(_) | NewValue::DraftTree(_), .. } => false,
        _ => true,
    };
    fits && writes(object, change) && !extends_purgeable_value(core, task, object, change)
}

/// Runs a task's command, and returns its change. With `None` the run has left no trace.
#[inline]
fn run_alone(
    core: &mut Core,
    own_writes: &OwnWrites,
    task: &Task,
    request: &Request<'_>,
    mut object: ReadObject<'_>,
    reply: &mut Vec<u8>,
) -> Option<Change> {
    let to = task.command().expect("the task has a client").to;
    if !may_run_on(core, own_writes, request.asker.client, request.the_key().hash, &object)
        || !core.reservations.try_reserve(to, object.encoded().len(), task.least_mode.record_copies())
    {
        return None;
    }
    let hits = core.hits;
    let misses = core.misses;
    core.start_timing();
    let ran = run_handler(core, request, &mut object, 0, reply);
    let Some(change) = ran.ok().filter(|change| is_one_write(core, task, &object, change)) else {
        core.hits = hits;
        core.misses = misses;
        core.collections.events.clear();
        return None;
    };
    core.count_call(request.row, request.args, reply);
    if !core.reservations.try_reserve(to, reply.len(), REPLY_COPIES) {
        core.reservations.overdraw(to);
    }
    Some(change)
}

impl<D: Disk> Execution<D> {
    /// Sends the write of a due key's first command, if that needs no batch.
    #[inline]
    pub(super) fn try_alone(&mut self, core: &mut Core, hash: u128) -> Attempt {
        // Blocked, watching and tracking clients see a command through its batch.
        let is_possible = !core.cluster.is_standalone()
            && !self.tasks.is_closed()
            && !self.observers.has_interest
            && !self.transactions.has_intent(hash)
            && !mutated(Mutation::DeleteWithoutPaxos)
            && !bugs::STALE_COPY_ANSWERS.is_on();
        let queue = self.tasks.of(hash);
        let is_first = queue.begin_batch();
        if !is_possible || !is_first || !is_lone(core, queue) {
            return Attempt::NotMade;
        }
        let mut tasks = std::mem::take(&mut queue.waiting);
        let sent = self.send_alone(core, &mut tasks[0]);
        let queue = self.tasks.of(hash);
        let Some((token, sent)) = sent else {
            queue.waiting = tasks;
            return Attempt::Failed;
        };
        queue.begin_lone_commit(core);
        self.operations.get_mut(token).purpose = Purpose::LoneWrite(LoneWrite { tasks, sent });
        Attempt::Sent
    }

    /// Runs a task on the own copy, keeps its reply, and sends its write.
    #[inline]
    fn send_alone(&mut self, core: &mut Core, task: &mut Task) -> Option<(ClientToken, Sent)> {
        let command = task.command().expect("the task has a client");
        let args = command.arguments();
        let request = &Request::of(command, &args);
        let bytes = self.read_if_free(core, request.the_key(), quorum(core, request.asker, &request.policy))?;
        let unflushed = without_flushed(&bytes, core.cluster.view.dead);
        let object = ReadObject::new(&unflushed, core.now.unix_ms);
        let mut reply = std::mem::take(&mut core.collections.reply);
        reply.clear();
        let change = run_alone(core, &self.own_writes, task, request, object, &mut reply);
        let sent = change.map(|change| self.write_alone(core, request, &object, change));
        drop(args);
        if sent.is_some() {
            task.reply = ReplyBytes::from_slice(&reply);
            task.events = core.collections.events.take();
        }
        if reply.capacity() <= KEPT_REPLY_BYTES_MAX {
            core.collections.reply = reply;
        }
        self.replication.reuse_buffer(bytes);
        sent
    }

    /// Sends a command's change as a conditional accept.
    #[inline]
    fn write_alone(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        object: &ReadObject<'_>,
        mut change: Change,
    ) -> (ClientToken, Sent) {
        if let Change::Set { value, .. } = &mut change
            && let NewValue::Argument(index) = *value
        {
            *value = NewValue::Copied(Computed::from_slice(request.args[index]));
        }
        let value_dot = object.visible().map(|shown| value_dot_of(core, object, &change, shown.made_by(), false));
        let mut write_set = WriteSet { change, value_dot, tree_map: None };
        let sent = add_receipt(self.engine(), core, request.partition, object, &mut write_set, true);
        let target = request.target();
        let write =
            write_for(target, object, &write_set.change, write_set.value_dot).expect("the change needs a write");
        let context = object.context_after_prepare(core.cluster.has_promise_reports());
        let token = self.operations.begin_round(core, target, WriteFacts::of(&write));
        let put = Put { context: Some(&context), ..put_request(core, token, target, write) };
        let options =
            RequestOptions::default().with_if(RequestOptions::HAS_RECEIPT, matches!(sent, Sent::WithReceipt(..)));
        self.accept_if_unchanged(core, &put, object.latest(), options);
        (token, sent)
    }

    /// Replies to a command whose write is committed. `has_conflict`: a replica has stored it beside a SET.
    #[inline]
    pub(in crate::shard::execution) fn on_lone_written(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut lone: LoneWrite,
        written: Written<'_>,
        has_conflict: bool,
    ) {
        let task = &mut lone.tasks[0];
        let hash = task.key_hash();
        if has_conflict {
            self.tasks.purge_beside(task.target());
        }
        self.on_key_rewritten(core, hash);
        core.notifier.commit(None, std::mem::take(&mut task.events));
        let command = self.tasks.end_task(task).expect("the task has a client");
        self.own_writes.note(command.asker.client, hash, written.own);
        self.finish(core, answers, command.queue(), command.to, &task.reply);
        self.tasks.end_batch(hash);
    }
}

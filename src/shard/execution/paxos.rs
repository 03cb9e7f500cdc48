//! The CASPaxos back end (Rystsov, "CASPaxos: Replicated State Machines without logs", 2018): loads and commits a batch.
//! The protocol's side, with ballots and acceptors, is [`annulus_cluster::paxos::acceptor`].
//!
//! ```text
//! wait ─▶ prepare: a majority returns the key ─▶ run the commands ─▶ accept: a majority stores the result ─▶ reply
//!            ▲────────────── a higher ballot came first, and nothing was sent ──────────┘
//! ```
//!
//! The first attempt of a batch usually skips the prepare phase: see `own_copy`. A command that has its key to
//! itself then needs no round either: see `lone_write`.
//!
//! A core runs one round for a key at a time. The commands that wait when it begins share it, so a hot counter pays for
//! one round per batch. A command that arrives later waits for the next round: the read of this one may miss a write
//! that was acknowledged before that command began.
//!
//! Without a majority, deletes and expiry commands fall back to a round of a quorum read and a quorum write, and so do
//! exact commands under `relaxed-commands`. Such a round excludes only the other commands of this core.
//!
//! Invariant: the commands of a key run in arrival order, and none runs again once its write may have taken effect.

mod accept;
mod failures;
mod lone_write;
mod own_copy;
mod preparation;

use std::collections::VecDeque;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::data_plane::event::{Event, Get};
use annulus_cluster::paxos::acceptor::read_reaches_acceptors;
use annulus_cluster::placement::route::Routes;
use annulus_cluster::transaction::decision::Outcome;
use annulus_engine::{Disk, Key};
use annulus_object::keyspace::{Conflicts, Policy};
use annulus_object::value::{self};
use annulus_object::{Context, Dot, Write};

use self::lone_write::Attempt;
pub(super) use self::lone_write::LoneWrite;
pub(super) use self::own_copy::{allows_own_copy, has_expiry_to_announce, is_self_contained, needs_no_merge};
pub(super) use self::preparation::Preparation;
use self::preparation::needs_preparation;
use super::acceptors::{Majority, has_majority, must_wait_for_acceptors, round_options};
use super::batch::{Base, Batch, Missing};
use super::deferred::has_versions;
use super::doubt::{Sent, Settlement};
use super::engine_key::EngineKey;
use super::operations::WriteFacts;
use super::own_writes::{OwnWrite, Written, misses_own_write};
use super::owned_key::OwnedKey;
use super::protocol_requests::{get_request, read_quorum};
use super::receipts::receipts_of;
use super::removals::announce_met_expiry;
use super::request::{Parked, Reply, ReplyBytes, ReplyTo, Request, Target};
use super::suspects::may_read_sloppily;
use super::task::{CommitMode, Origin, Task, TaskKind, take_batch};
use super::task_queues::{BatchState, TRIES_MAX, TaskQueues};
use super::transaction::CleanupWaiter;
use super::trees::{PendingCheckpoint, Trees, UnfinishedReply};
use super::worker::{RUN_NS_MAX, is_long};
use super::write_set::WriteSet;
use super::{Answers, Execution, move_reply};
use crate::commands::consistency::ClientOptions;
use crate::commands::draft::Change;
use crate::commands::read_object::ReadObject;
use crate::commands::table::refusals::{OLD_MEMBER, OLD_MEMBER_OR_RELAXED};
use crate::commands::table::{self, Access, Command};
use crate::commands::{steps, unit};
use crate::node::shared::event_queue::Events;
use crate::shard::core::Core;
use crate::shard::core::time_slices::CommandSource;
use crate::shard::jobs::Sender;

/// Maximum number of keys whose acceptor state is prefetched before their rounds begin.
const PREFETCHED_MAX: usize = 256;
/// A command of this size counts against the bytes in flight from its round's read on.
const LONG_COMMAND_BYTES: usize = 1024;
/// The timeout of one attempt while no majority is reachable. Commands that need no majority run between attempts.
const TRY_WITHOUT_MAJORITY_US: u64 = 20_000;

/// The tasks of a batch, from the load of their key to its commit.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) hash: u128,
    pub(super) tasks: VecDeque<Task>,
    pub(super) mode: CommitMode,
    /// The request that has prepared its ballot, in the mode `Paxos`.
    pub(super) prepare: Option<ClientToken>,
    /// It has no prepare phase: it has run on this node's own copy, and its write is a conditional accept.
    is_conditional: bool,
    /// The last write of the first task's connection, which the read has to show.
    own: Option<OwnWrite>,
    /// Its only task has reported the key's version, which the round's own write replaces.
    tells_old_version: bool,
    pub(super) settlement: Settlement,
    /// The checkpoint that follows its write, and the birth of the root unless the write creates it.
    checkpoint: Option<Box<(PendingCheckpoint, Option<Dot>)>>,
    pub(super) has_fetched_segments: bool,
    /// The reply of its only task.
    pub(super) long_reply: Option<Box<UnfinishedReply>>,
    /// The round confirms that the key has dropped a tree, so its pages may be freed.
    is_fence: bool,
    /// The outcome of the intent that its prepare has found.
    pub(super) intent: Option<Outcome>,
    /// The context that it has read, if its write leaves some of those siblings.
    spared: Option<Box<Context>>,
}

impl Round {
    pub(super) fn new(hash: u128, tasks: VecDeque<Task>, mode: CommitMode) -> Self {
        Self {
            hash,
            tasks,
            mode,
            prepare: None,
            is_conditional: false,
            own: None,
            tells_old_version: false,
            settlement: Settlement::default(),
            checkpoint: None,
            has_fetched_segments: false,
            long_reply: None,
            is_fence: false,
            intent: None,
            spared: None,
        }
    }

    #[inline(always)]
    pub(super) fn target(&self) -> Target<'_> {
        self.tasks[0].target()
    }

    /// Whether an earlier write of its tasks has ended in doubt.
    #[inline]
    pub(super) fn is_in_doubt(&self) -> bool {
        self.settlement.is_in_doubt()
    }

    /// Whether its command has ended a step, and has to run again: see [`steps`].
    #[inline]
    pub(super) fn has_next_step(&self) -> bool {
        self.tasks[0].is_long && steps::progress_in(&self.tasks[0].reply).is_some()
    }

    /// Whether a replica has stored its write beside a version that the round has not left there on purpose.
    pub(super) fn has_missed(&self, sibling: Dot) -> bool {
        self.spared.as_ref().is_none_or(|read| !read.covers(sibling))
    }

    /// Takes the checkpoint that follows its write, which has this dot. Returns it with the birth of its root.
    pub(super) fn take_checkpoint(&mut self, dot: Dot) -> Option<(PendingCheckpoint, Dot)> {
        self.checkpoint.take().map(|boxed| (boxed.0, boxed.1.unwrap_or(dot)))
    }

    /// Whether its write replaces an intent whose image is checkpointed next, and so has to be stable (rule P1).
    pub(super) fn precedes_checkpoint(&self, object: &ReadObject<'_>) -> bool {
        self.intent.is_some() && object.shown().and_then(|shown| shown.value).is_some_and(value::is_stable)
    }

    /// Whether it is a Paxos round of clients' commands alone.
    fn only_runs_commands(&self) -> bool {
        self.mode == CommitMode::Paxos && self.tasks.iter().all(|task| matches!(task.kind, TaskKind::Run(_)))
    }

    /// Whether its commands are on a string and have changed nothing, so that they can start afresh after any failure.
    fn is_repeatable(&self) -> bool {
        matches!(self.settlement.sent(), Sent::NoChange)
            && self.only_runs_commands()
            && !self.tasks.iter().any(|task| task.is_on_collection)
    }

    /// Whether another round is sure to settle its write after a doubt, unless the key is replaced meanwhile.
    fn can_settle(&self) -> bool {
        let is_on_collection = || self.mode == CommitMode::Paxos && self.tasks.iter().any(|task| task.is_on_collection);
        match self.settlement.sent() {
            Sent::WithReceipt(..) => true,
            Sent::NoChange => is_on_collection() || self.is_repeatable(),
            Sent::WithoutReceipt(..) | Sent::RepeatedSet(..) | Sent::Deferred | Sent::Other => false,
        }
    }

    /// Whether another round may settle it.
    fn may_settle(&self) -> bool {
        self.can_settle() || matches!(self.settlement.sent(), Sent::WithoutReceipt(..) | Sent::RepeatedSet(..))
    }
}

/// Whether a task only removes, so that a full disk takes its write.
fn only_removes(task: &Task) -> bool {
    let removes = |command: &Parked| unit::only_removes_elements(command.row, &command.arguments());
    matches!(
        task.kind,
        TaskKind::Run(Access::Delete)
            | TaskKind::Checkpoint
            | TaskKind::ExpireFields
            | TaskKind::Fence(..)
            | TaskKind::Lock(_)
            | TaskKind::Cleanup(_)
            | TaskKind::Rewrite
    ) || task.is_on_collection && task.command().is_some_and(removes)
}

/// Whether a command replies with the value that it replaces.
fn is_swap(request: &Request<'_>) -> bool {
    let option = request.row.deciding_option(request.args).map(|(name, _)| name);
    matches!(request.command(), Command::GetSet | Command::GetDel) || option == Some("GET")
}

/// Whether an exact command may run without CASPaxos. Versions before CASPaxos allowed swaps on a key with one replica.
fn may_relax(core: &Core, request: &Request<'_>) -> bool {
    let view = &core.cluster.view;
    core.runtime.relaxed_commands || !view.routes.supports(Feature::Paxos) && view.wanted == 1 && is_swap(request)
}

/// Refuses an exact command because a member's version has no CASPaxos.
#[cold]
fn refuse_beside_old_member(request: &Request<'_>, out: &mut Vec<u8>) {
    let option = request.row.deciding_option(request.args).map(|(name, _)| format!(" {name}"));
    let title = match request.command() {
        Command::Exec => "A transaction that depends on a key's value".to_owned(),
        _ => request.row.title() + &option.unwrap_or_default(),
    };
    table::refuse(out, &title, if is_swap(request) { &OLD_MEMBER_OR_RELAXED } else { &OLD_MEMBER });
}

/// The write that a change needs, if any.
#[inline(always)]
pub(super) fn write_for<'a>(
    target: Target<'_>,
    object: &ReadObject<'a>,
    change: &'a Change,
    value_dot: Option<Dot>,
) -> Option<Write<'a>> {
    // Under last-writer-wins a delete must also discard an older write that no acceptor has seen (rule L3).
    let always_deletes = target.policy.is_lww() && *change == Change::Delete && !mutated(Mutation::AbsentDeleteSkipped);
    object.write_of(change, value_dot).or(always_deletes.then_some(Write::DELETE))
}

impl<D: Disk> Execution<D> {
    /// Queues a command for a batch of its key.
    pub(super) fn propose(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        let is_on_collection = unit::is_on_collection(request.row, request.args);
        let needs_majority = match request.access() {
            Access::Merge => request.policy.conflicts != Conflicts::Merge,
            Access::Exact
                if request.policy.conflicts == Conflicts::Merge
                    && unit::only_expires_or_deletes(request.row, request.args) =>
            {
                false
            }
            // A transaction whose first SET is refused goes on with the stored value.
            Access::Exact | Access::Overwrite => {
                is_on_collection && !mutated(Mutation::CollectionWithoutPaxos)
                    || !is_on_collection && !may_relax(core, request)
            }
            _ => false,
        };
        if needs_majority && !core.cluster.view.routes.supports(Feature::Paxos) {
            let reply_start = out.len();
            refuse_beside_old_member(request, out);
            core.count_call(request.row, request.args, &out[reply_start..]);
            return Reply::Ready;
        }
        let least_mode = if needs_majority { CommitMode::Paxos } else { CommitMode::Quorum };
        let mut task = Task::of(request, least_mode, to);
        task.is_on_collection = is_on_collection;
        task.is_long = is_long(core, request);
        self.push_command(core, task);
        Reply::Later
    }

    /// Begins the batches that are due, up to the in-flight limit and the end of their time slice.
    pub(super) fn begin_batches(&mut self, core: &mut Core, answers: &mut impl Answers) {
        if self.tasks.due().len() > 1 && self.has_room_for(1) {
            self.replication.prefetch_promises(self.tasks.due().take(PREFETCHED_MAX));
        }
        while self.tasks.due().len() > 0 && self.has_room_for(1) && core.has_time_for(CommandSource::Batches) {
            let hash = self.tasks.next_due().expect("a key is due");
            self.begin_batch(core, answers, hash);
        }
        if self.tasks.due().len() > 0 && !self.transactions.is_idle() {
            self.begin_urgent_batches(core, answers);
        }
    }

    #[cold]
    fn begin_urgent_batches(&mut self, core: &mut Core, answers: &mut impl Answers) {
        let mut others = VecDeque::new();
        while let Some(hash) = self.tasks.next_due() {
            if self.transactions.is_urgent(hash) && self.replication.has_room() {
                self.begin_batch(core, answers, hash)
            } else {
                others.push_back(hash)
            }
        }
        self.tasks.keep_due(others);
    }

    /// Chooses the mode of a key's next batch, and loads the key.
    fn begin_batch(&mut self, core: &mut Core, answers: &mut impl Answers, hash: u128) {
        let attempt = self.try_alone(core, hash);
        if attempt == Attempt::Sent || !self.reserve_for_batch(core, hash) {
            return;
        }
        let is_closed = self.tasks.is_closed() && !core.cluster.is_standalone();
        let queue = self.tasks.of(hash);
        queue.enter(BatchState::Loading);
        if core.cluster.is_standalone() && queue.next_task().is_some_and(|next| next.is_local) {
            return self.run_local_tasks(core, answers, hash, None);
        }
        let deadline_us = queue.begin_attempt(core);
        if let Some((tasks, doubt)) = queue.take_in_doubt() {
            let round = Round { settlement: Settlement::of(doubt), ..Round::new(hash, tasks, CommitMode::Paxos) };
            if is_closed {
                return self.give_up_in_doubt(core, answers, &round);
            }
            return self.read_round(core, round, deadline_us);
        }
        let first = &queue.waiting[0];
        let has_majority = queue.majority.is_available(core, first.target());
        // These tasks would block a command that can be served without a majority.
        let in_the_way = || {
            let is_awaited = |task: &Task| task.command().is_some_and(|it| self.queues.has_waiting(it.queue()));
            let last_awaited = || Some(queue.waiting.iter().rposition(is_awaited)? + 1);
            queue.waiting.iter().position(|task| !task.needs_majority()).or_else(last_awaited)
        };
        let refused = if is_closed { Some(queue.waiting.len()) } else { (!has_majority).then(in_the_way).flatten() };
        if let Some(count @ 1..) = refused {
            for task in queue.waiting.drain(..count).collect::<Vec<_>>() {
                self.fail_task(core, answers, &task, Failure::NoReplicas);
            }
            return self.tasks.end_batch(hash);
        }
        let is_bypass = matches!(first.kind, TaskKind::Run(Access::Delete)) && mutated(Mutation::DeleteWithoutPaxos);
        let mode = match first.least_mode {
            CommitMode::Quorum if has_majority && !is_bypass => CommitMode::Paxos,
            CommitMode::Quorum if queue.majority.is_awaited(core, first.target()) => CommitMode::Paxos,
            CommitMode::Quorum if first.target().policy.conflicts == Conflicts::Merge => CommitMode::Deferred,
            least => least,
        };
        let deadline_us = match mode {
            CommitMode::Paxos if has_majority => deadline_us,
            // Short attempts let other rounds of the key pass. Together they outlast the deadline.
            CommitMode::Paxos if queue.majority == Majority::Awaited => {
                deadline_us.min(core.now_us() + 2 * core.timeout_us() / u64::from(TRIES_MAX))
            }
            CommitMode::Paxos => deadline_us.min(core.now_us() + TRY_WITHOUT_MAJORITY_US),
            _ => core.now_us() + core.timeout_us(),
        };
        let mut tasks = take_batch(&mut queue.waiting, mode);
        if mode == CommitMode::Paxos && has_majority && queue.is_first_attempt() && attempt == Attempt::NotMade {
            let Err(unsent) = self.try_on_own_copy(core, answers, hash, tasks) else { return };
            tasks = unsent;
        }
        self.read_round(core, Round::new(hash, tasks, mode), deadline_us);
    }

    fn read_round(&mut self, core: &Core, mut round: Round, deadline_us: u64) {
        let target = round.tasks[0].target();
        // The window's count bounds the memory of short commands.
        let commands = round.tasks.iter().filter_map(Task::command);
        let long_bytes = commands.map(Parked::bytes).filter(|bytes| *bytes >= LONG_COMMAND_BYTES).sum();
        let token = self.operations.begin_round(core, target, WriteFacts::expected(long_bytes));
        round.own = self.own_writes.last_unflushed(core, target.options.client, round.hash);
        round.prepare = (round.mode == CommitMode::Paxos).then_some(token);
        let awaited =
            round.own.and_then(|own| self.cart_cache.awaited_write(core, target, own, round.tasks[0].repairs));
        let mut get = Get { deadline_us, ..get_request(core, token, target, awaited) };
        if let TaskKind::Settle(set) = round.tasks[0].kind {
            set.search_in(&mut get);
        }
        let prepare = if only_removes(&round.tasks[0]) { Event::PrepareToDelete } else { Event::Claim };
        let event = if round.mode == CommitMode::Paxos { prepare(get) } else { Event::Get(get) };
        let is_lock = matches!(round.tasks[0].kind, TaskKind::Lock(_));
        let is_sloppy = round.mode == CommitMode::QuorumRead
            && round.tasks.iter().all(|task| task.command().is_some_and(|command| command.with(may_read_sloppily)));
        let options = round_options(core, target).with_if(RequestOptions::IS_LOCK, is_lock);
        self.tell_with(core, event, options.with_if(RequestOptions::SLOPPY_READ, is_sloppy));
        self.operations.keep_round(token, round);
    }

    /// Handles a round's read: runs its batch, and writes the change.
    pub(super) fn on_round_read(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        object: ReadObject<'_>,
        reach: Reach,
    ) {
        let hash = round.hash;
        let partition = round.target().key.partition;
        if round.mode == CommitMode::QuorumRead && object.needs_fold() {
            round.tasks[0].least_mode = CommitMode::Quorum;
            return self.tasks.retry(hash, round.tasks);
        }
        if matches!(round.mode, CommitMode::Quorum | CommitMode::Deferred)
            && self.tasks.of(hash).majority != Majority::Unusable
            && !mutated(Mutation::DeleteWithoutPaxos)
        {
            let routes = &*core.cluster.view.routes;
            let quorum = read_quorum(core, round.target());
            let is_heard = reach == Reach::Owners && read_reaches_acceptors(routes, partition, quorum);
            if is_heard || has_majority(core, round.target()) {
                // A majority answers after all, so other nodes may run Paxos rounds on the key.
                self.tasks.of(hash).majority = if is_heard { Majority::Heard } else { Majority::ByView };
                return self.tasks.retry(hash, round.tasks);
            }
        }
        // A FLUSHALL or an eviction may have removed that write since.
        let own =
            round.own.filter(|own| own.dot.clock > core.cluster.view.dead && !own.is_evicted(self.engine(), partition));
        let misses_last = own.is_some_and(|own| misses_own_write(core, &object, reach, own));
        if misses_last || self.misses_cart_write(core, round.target(), &object, reach) {
            self.release(core, &round);
            if round.is_in_doubt() {
                return self.give_up_in_doubt(core, answers, &round);
            }
            self.tasks.put_back(hash, round.tasks.split_off(1));
            self.fail_task(core, answers, &round.tasks[0], Failure::ReadTimeout);
            return self.tasks.end_batch(hash);
        }
        if mutated(Mutation::LateCommandsShareRead) && !round.tasks[0].is_solo {
            let waiting = &mut self.tasks.of(hash).waiting;
            round.tasks.extend(std::iter::from_fn(|| waiting.pop_front_if(|task| !task.is_solo)));
        }
        if round.is_in_doubt() {
            let receipts = receipts_of(self.engine(), core, partition, &object);
            if !round.settlement.try_settle(&receipts, &object, &mut round.tasks, core.now_us()) {
                self.release(core, &round);
                return self.give_up_in_doubt(core, answers, &round);
            }
        }
        if let TaskKind::Settle(set) = round.tasks[0].kind
            && !round.settlement.has_applied()
        {
            let removed_to = core.cluster.view.dead.max(self.engine().eviction_horizon(partition));
            let fullness = round.prepare.and_then(|prepare| self.replication.fullness_of_round(prepare, hash));
            if !set.can_be_settled(core, &object, removed_to, fullness.is_some()) {
                self.release(core, &round);
                return self.give_up_in_doubt(core, answers, &round);
            }
        }
        if round.mode == CommitMode::Paxos {
            announce_met_expiry(core, round.target().key.bytes, &object);
        }
        match round.tasks[0].kind {
            TaskKind::Lock(_) => return self.grant_lock(core, answers, round, Some((object, reach)), None),
            TaskKind::Cleanup(CleanupWaiter::Read(token)) => self.transactions.on_reread_found(token, object.encoded()),
            _ => {}
        }
        self.run_and_commit(core, answers, round, object, reach);
    }

    #[inline]
    pub(super) fn run_and_commit(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        object: ReadObject<'_>,
        reach: Reach,
    ) {
        core.start_timing();
        let began_ns = core.timing_started_ns();
        let merges = round.target().policy.conflicts == Conflicts::Merge;
        core.collections.additions = (merges || has_versions(&object)).then(Vec::new);
        let ran = self.run_batch(core, &mut round, object);
        let additions = core.collections.additions.take();
        // A batch ends after its first slow command.
        let is_late = core.stopwatch_ns().saturating_sub(began_ns) > RUN_NS_MAX && !core.cluster.is_standalone();
        let last = round.tasks.back_mut().expect("a batch has a task");
        match ran {
            Ok(_) if is_late && !last.is_long && round.prepare.is_some() && round.long_reply.is_none() => {
                last.is_long = true;
                self.release(core, &round);
                self.worker.repeat_when_free(&mut self.tasks, round);
            }
            Err(Missing::Thread(command)) => self.detach(core, round, &object, reach, command),
            Err(Missing::Tree(open, _)) if round.outlasts_fetch(&open) => {
                self.fetch_segments(core, round, &object, reach, open);
            }
            Ok(WriteSet { change, .. })
                if round.mode == CommitMode::Quorum
                    && write_for(round.target(), &object, &change, None).is_some()
                    && must_wait_for_acceptors(core, round.target()) =>
            {
                self.tasks.of(round.hash).majority = Majority::Awaited;
                self.tasks.retry(round.hash, round.tasks);
            }
            Ok(WriteSet { change, .. }) if needs_preparation(core, &round, &object, &change) => {
                self.write_preparation(core, answers, round, &object, reach);
            }
            Ok(mut write_set) => {
                self.encode(core, &mut round, &object, &mut write_set, additions);
                self.commit(core, answers, round, &object, reach, write_set);
            }
            Err(missing) => {
                self.release(core, &round);
                self.suspend(core, answers, round, missing);
            }
        }
    }

    fn run_batch(&mut self, core: &mut Core, round: &mut Round, object: ReadObject<'_>) -> Result<WriteSet, Missing> {
        let name = OwnedKey::of(&round.target().key);
        let key = name.borrow();
        let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms);
        let base = Base::Replicas { mode: round.mode, object, merges: core.collections.additions.is_some() };
        let mut batch = Batch::new(core, base, stored, &mut self.trees, &mut self.observers);
        if let Some(preparation) = &round.tasks[0].preparation {
            batch.source.watched_version = preparation.watched_version(&object).map(Box::new);
        }
        let fullness = round.prepare.and_then(|prepare| self.replication.fullness_of_round(prepare, round.hash));
        batch.fullness = round.settlement.run_at(fullness);
        batch.source.is_copy =
            matches!(round.tasks[0].kind, TaskKind::Checkpoint | TaskKind::ExpireFields) && !object.is_folded();
        batch.run_tasks(core, round, &mut self.tasks, &self.own_writes)?;
        Ok(batch.take_write_set(core, round, &object))
    }

    /// Ends a Paxos round that writes nothing.
    pub(super) fn release(&mut self, core: &Core, round: &Round) {
        if let Some(claim) = round.prepare {
            self.tell(core, Event::Release { claim, hash: round.hash });
        }
    }

    /// Ends a successful round, with or without a write.
    pub(super) fn on_committed(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        written: Option<Written<'_>>,
    ) {
        if let Some(written) = written {
            self.trees.checkpoint_after(core, &mut round, written.own.dot);
            if let TaskKind::Rewrite = round.tasks[0].kind {
                self.tasks.on_preparation_written(round.hash, written.own.dot);
            }
            if round.tells_old_version && round.mode == CommitMode::Paxos {
                self.observers.watches.on_rewrite(round.hash, written.own.dot);
            }
        }
        if let TaskKind::Cleanup(waiter) = round.tasks[0].kind {
            self.on_key_rewritten(core, round.hash);
            self.transactions.on_cleanup_ended(round.hash, waiter, true);
        } else if written.is_some() && round.mode == CommitMode::Paxos {
            self.on_key_rewritten(core, round.hash);
        }
        if round.is_fence {
            round.tasks[0].confirm();
        }
        if round.tells_old_version && self.tasks.of(round.hash).may_repeat_watch(core) {
            return self.tasks.retry(round.hash, round.tasks);
        }
        for task in &mut round.tasks {
            core.notifier.commit(None, std::mem::take(&mut task.events));
            let Some((written, command)) = written.zip(task.command()) else { continue };
            self.own_writes.note_with_cart(core, &self.cart_cache, command.target(), written);
            if matches!(task.kind, TaskKind::Run(_) | TaskKind::Settle(_)) && command.carries_context() {
                task.reply = written.with_attribute(round.hash, &task.reply);
            }
        }
        if round.has_next_step() {
            return self.begin_next_step(round);
        }
        self.end_tasks(round, |_, to, reply| move_reply(answers, core, to, reply));
    }

    /// Ends a batch, and lets `send` deliver the reply of each command.
    #[inline]
    pub(super) fn end_tasks(&mut self, mut round: Round, mut send: impl FnMut(&mut Self, ReplyTo, ReplyBytes)) {
        for task in &mut round.tasks {
            let reply = std::mem::take(&mut task.reply);
            let Some(command) = self.tasks.end_task(task) else { continue };
            let superseded = self.queues.end(command.queue());
            match round.long_reply.take() {
                None => {
                    for to in superseded {
                        send(self, to, reply.clone());
                    }
                    send(self, command.to, reply);
                }
                Some(unfinished) => self.trees.finish_in_steps(*unfinished),
            }
        }
        self.tasks.end_batch(round.hash);
    }
}

impl TaskQueues {
    /// Holds back the reply of a blind write until a round has resolved its conflict, or has settled its doubt.
    pub(super) fn complete_blind_write(&mut self, command: Parked, reply: ReplyBytes, events: Events, kind: TaskKind) {
        self.push(Task { reply, events, ..Task::new(Origin::Client(command), kind) });
    }

    /// Queues a round for which no client waits.
    pub(super) fn propose_task(&mut self, core: &Core, key: Key<'_>, kind: TaskKind, job: Option<Sender<()>>) {
        let policy = if matches!(kind, TaskKind::Purge | TaskKind::Fold(_)) {
            &Policy::DEFAULT
        } else {
            core.cluster.keyspaces.policy(key.bytes)
        };
        self.push(Task::new(Origin::Node(OwnedKey::of(&key), ClientOptions::internal(), *policy, job), kind));
    }

    /// Queues a purge after a round's write met a concurrent SET. If that SET expires, the older value must not remain.
    pub(super) fn clean_after(&mut self, round: &mut Round) {
        round.is_fence = false;
        self.purge_beside(round.target());
    }

    #[cold]
    pub(super) fn purge_beside(&mut self, target: Target<'_>) {
        if !mutated(Mutation::ReplacedValueStays) {
            self.push(Task::internal(target, TaskKind::Purge));
        }
    }
}

impl Trees {
    /// Starts the checkpoint of a round's root, whose write has this dot.
    fn checkpoint_after(&mut self, core: &Core, round: &mut Round, dot: Dot) {
        if let Some((checkpoint, birth)) = round.take_checkpoint(dot) {
            self.begin_checkpoint(core, &round.target().key, checkpoint, (dot, birth));
        }
    }
}

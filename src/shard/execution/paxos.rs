//! The CASPaxos back end (Rystsov, "CASPaxos: Replicated State Machines without logs", 2018): the commands of a round.
//! The protocol's side, with ballots and acceptors, is [`annulus_cluster::paxos::acceptor`].
//!
//! ```text
//! wait ─▶ prepare: a majority returns the key ─▶ run the commands ─▶ accept: a majority stores the result ─▶ reply
//!            ▲────────────── a higher ballot came first, and nothing was sent ──────────┘
//! ```
//!
//! A core runs one round for a key at a time. The commands that wait when it begins share it, so a hot counter pays for
//! one round per batch. A command that arrives later waits for the next round: the read of this one may miss a write
//! that was acknowledged before that command began.
//!
//! Without a majority, deletes and expiry commands fall back to a round of a quorum read and a quorum write, and so do
//! exact commands under `relaxed-commands`. Such a round excludes only the other commands of this core.
//!
//! Invariant: the commands of a key run in arrival order, and none runs again once its write was sent.

use std::collections::VecDeque;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::{Failure, Reach};
use annulus_cluster::data_plane::event::{Event, Get, Put};
use annulus_cluster::paxos::acceptor::{can_prepare, read_reaches_acceptors};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{AnchorId, Disk, Key};
use annulus_object::keyspace::Conflicts;
use annulus_object::value::{Outcome, Receipt, or_map};
use annulus_object::{Actor, Context, Dot, Write};

use super::conflict::Conflict;
use super::deferred::{defer, new_tag};
use super::object::ReadObject;
use super::own_writes::OwnWrite;
use super::proposers::{Job, Task, take_batch};
use super::quorum::{WriteFacts, Written, get_request, misses_own_write, put_request, read_quorum};
use super::receipts::{Doubt, history_clock};
use super::request::{Parked, Reply, ReplyBytes, ReplyTo, Request};
use super::trees::{PendingCheckpoint, UnfinishedReply};
use super::{Answers, Execution};
use crate::commands::draft::{Change, NewValue};
use crate::commands::paged::OpenTree;
use crate::commands::table::refusals::{OLD_MEMBER, OLD_MEMBER_OR_RELAXED};
use crate::commands::table::{self, Access, Command};
use crate::commands::unit;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// Maximum number of rounds that the first command of a key attempts.
const TRIES_MAX: u8 = 64;
/// Maximum number of keys whose acceptor state is prefetched before their rounds begin.
const PREFETCHED_MAX: usize = 256;
/// The timeout of one attempt while no majority is reachable. Commands that need no majority run between attempts.
const TRY_WITHOUT_MAJORITY_US: u64 = 20_000;

const TOO_MANY_DEFERRED: &[u8] = b"-NOQUORUM the key has taken as many writes as it may without a majority of its replicas; nothing was changed: check which nodes are down\r\n";

/// A read and a write for some tasks of one key.
#[derive(Debug)]
pub(super) struct Round {
    pub(super) hash: u128,
    pub(super) tasks: VecDeque<Task>,
    pub(super) is_paxos: bool,
    /// The last write of the first task's connection, which the read has to show.
    own: Option<OwnWrite>,
    /// Its only task has reported the key's version, which the round's own write replaces.
    tells_old_version: bool,
    /// Earlier writes of its tasks that ended in doubt.
    pub(super) doubt: Option<Box<Doubt>>,
    sent: Sent,
    /// The tag of the elements that it adds to a hash or a set with versions.
    tag: u128,
    /// The checkpoint that follows its write, and the birth of the root unless the write creates it.
    pub(super) checkpoint: Option<Box<(PendingCheckpoint, Option<Dot>)>>,
    /// The reply of its only task.
    pub(super) long_reply: Option<Box<UnfinishedReply>>,
    /// It commits a state without the tree of this anchor.
    fence: Option<Box<AnchorId>>,
}

/// The write of a round, as far as it matters after a doubt.
#[derive(Debug, Clone, Copy)]
enum Sent {
    /// No write, or one of the unchanged value.
    NoChange,
    /// A collection with this receipt, at this time.
    Collection(Receipt, u64),
    Deferred,
    Other,
}

impl Round {
    fn new(hash: u128, tasks: VecDeque<Task>, is_paxos: bool) -> Self {
        Self {
            hash,
            tasks,
            is_paxos,
            own: None,
            tells_old_version: false,
            doubt: None,
            sent: Sent::NoChange,
            tag: 0,
            checkpoint: None,
            long_reply: None,
            fence: None,
        }
    }

    /// Whether the key's hashes and sets are written without a majority too.
    pub(super) fn merges(&self) -> bool {
        self.tasks[0].command.policy.conflicts == Conflicts::Merge
    }
}

/// Whether a task only removes, so that a full disk takes its write.
fn only_removes(task: &Task) -> bool {
    let is_on_collection = || task.command.with(|request| unit::only_removes_elements(request.row, request.args));
    matches!(task.job, Job::Run(Access::Delete) | Job::Checkpoint | Job::Fence(..))
        || matches!(task.job, Job::Run(_)) && task.is_on_collection && is_on_collection()
}

/// Whether a majority of the key's acceptors is reachable, and as many as the command's R and W require.
fn has_majority(core: &Core, command: &Parked) -> bool {
    let view = &core.cluster.view;
    let quorum = read_quorum(core, command.asker, &command.policy, command.partition);
    view.routes.knows_claims() && can_prepare(&*view.routes, view.own, command.partition, quorum)
}

/// Whether a command replies with the value that it replaces.
fn is_swap(request: &Request<'_>) -> bool {
    let option = request.row.deciding_option(request.args).map(|(name, _)| name);
    matches!(request.command(), Command::GetSet | Command::GetDel) || option == Some("GET")
}

/// Whether an exact command may run without CASPaxos. Versions before CASPaxos allowed swaps on a key with one replica.
fn may_relax(core: &Core, request: &Request<'_>) -> bool {
    let view = &core.cluster.view;
    core.runtime.relaxed_commands || !view.routes.knows_claims() && view.wanted == 1 && is_swap(request)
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

impl<D: Disk> Execution<D> {
    /// Queues a command for a round of its key.
    pub(super) fn propose(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        access: Access,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        let is_on_collection = unit::is_on_collection(request.row, request.args);
        let needs_majority = match access {
            Access::Merge => request.policy.conflicts != Conflicts::Merge,
            Access::Exact => {
                is_on_collection && !mutated(Mutation::CollectionWithoutPaxos)
                    || !is_on_collection && !may_relax(core, request)
            }
            _ => false,
        };
        if needs_majority && !core.cluster.view.routes.knows_claims() {
            let reply_start = out.len();
            refuse_beside_old_member(request, out);
            core.count_call(request.row, request.args, &out[reply_start..]);
            return Reply::Ready;
        }
        let is_solo = request.carries_context() || request.command() == Command::Exec && unit::watches(request.args);
        let task = Task::new(request.park(to), Job::Run(access));
        self.proposers.push(Task { is_solo, needs_majority, is_on_collection, ..task });
        Reply::Later
    }

    /// Queues a read that lacks pages of its key's tree, or needs its deferred writes folded.
    pub(super) fn propose_read(&mut self, request: &Request<'_>, to: ReplyTo, needs_fold: bool) -> Reply {
        let task = Task::new(request.park(to), Job::Run(Access::Read));
        let is_solo = request.carries_context();
        self.proposers.push(Task { is_solo, is_on_collection: true, is_quorum_read: !needs_fold, ..task });
        Reply::Later
    }

    /// Holds back the reply of a blind write until a round has made it replace the versions that were there before it.
    pub(super) fn resolve_conflict(&mut self, command: Parked, reply: ReplyBytes, conflict: Conflict) {
        self.proposers.push(Task { reply, ..Task::new(command, Job::Resolve(conflict)) });
    }

    /// Queues a round for which no client waits.
    pub(super) fn propose_job(&mut self, core: &Core, key: Key<'_>, job: Job) {
        self.proposers.push(Task::internal(core, key, job));
    }

    /// Queues a purge after a round's write met a concurrent SET. If that SET expires, the older value must not remain.
    pub(super) fn clean_after(&mut self, round: &mut Round) {
        round.fence = None;
        if !mutated(Mutation::ReplacedValueStays) {
            let command = round.tasks[0].command.with(|request| request.park(ReplyTo::Nobody));
            self.proposers.push(Task::new(command, Job::Purge));
        }
    }

    /// Begins the rounds that are due, up to the in-flight limit.
    pub(super) fn begin_rounds(&mut self, core: &mut Core, answers: &mut impl Answers) {
        if self.proposers.due_count() > 1 && self.has_room_for(1) {
            self.prefetch_promises(self.proposers.due().take(PREFETCHED_MAX));
        }
        while self.proposers.due_count() > 0 && self.has_room_for(1) {
            let hash = self.proposers.next_due().expect("it was counted");
            self.begin_round(core, answers, hash);
        }
    }

    fn begin_round(&mut self, core: &mut Core, answers: &mut impl Answers, hash: u128) {
        let proposer = self.proposers.of(hash);
        if let Some((tasks, doubt)) = proposer.in_doubt.take().map(|boxed| *boxed) {
            if proposer.tries == 0 {
                proposer.deadline_us = core.now_us() + core.timeout_us();
            }
            proposer.tries += 1;
            let deadline_us = proposer.deadline_us;
            return self.read_round(
                core,
                Round { doubt: Some(Box::new(doubt)), ..Round::new(hash, tasks, true) },
                deadline_us,
            );
        }
        let first = proposer.waiting.front().expect("a key is due while a task waits");
        let has_majority = proposer.has_heard_majority || has_majority(core, &first.command);
        let in_the_way = || {
            let last_with_waiting =
                || proposer.waiting.iter().rposition(|task| self.queues.has_waiting(task.command.queue()));
            proposer.waiting.iter().position(|task| !task.needs_majority).or_else(|| Some(last_with_waiting()? + 1))
        };
        if !has_majority && let Some(count @ 1..) = in_the_way() {
            // These tasks would block a command that can be served without a majority.
            for task in proposer.waiting.drain(..count).collect::<Vec<_>>() {
                self.fail_task(core, answers, &task, Failure::NoReplicas);
            }
            return self.proposers.go_on(hash);
        }
        let deletes = matches!(first.job, Job::Run(Access::Delete));
        let is_bypass = deletes && mutated(Mutation::DeleteWithoutPaxos);
        let is_paxos = (has_majority || first.needs_majority) && !is_bypass && !first.is_quorum_read;
        if proposer.tries == 0 {
            proposer.deadline_us = core.now_us() + core.timeout_us();
        }
        proposer.tries += 1;
        let deadline_us = match (is_paxos, has_majority) {
            (true, true) => proposer.deadline_us,
            (true, false) => proposer.deadline_us.min(core.now_us() + TRY_WITHOUT_MAJORITY_US),
            (false, _) => core.now_us() + core.timeout_us(),
        };
        let tasks = take_batch(&mut proposer.waiting, is_paxos);
        self.read_round(core, Round::new(hash, tasks, is_paxos), deadline_us);
    }

    fn read_round(&mut self, core: &Core, mut round: Round, deadline_us: u64) {
        round.own = self.own_write(core, round.tasks[0].command.asker.client, round.hash);
        let (own, is_paxos, deletes) = (round.own, round.is_paxos, only_removes(&round.tasks[0]));
        let token = round.tasks[0].command.with(|request| {
            let token = self.operations.begin_round(core, request, WriteFacts::default());
            let get = Get { deadline_us, ..get_request(core, token, request, own) };
            let prepare = if deletes { Event::PrepareToDelete } else { Event::Claim };
            self.tell(core, if is_paxos { prepare(get) } else { Event::Get(get) });
            token
        });
        self.operations.keep_round(token, round);
    }

    /// Handles a round's read: runs its commands, and writes their change.
    pub(super) fn on_round_read(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (proposer, mut round): (ClientToken, Round),
        object: ReadObject<'_>,
        reach: Reach,
    ) {
        if round.tasks[0].is_quorum_read && !round.is_paxos && object.is_folded() && object.is_paged() {
            round.tasks[0].is_quorum_read = false;
            return self.proposers.retry(round.hash, round.tasks);
        }
        let (hash, first) = (round.hash, &round.tasks[0].command);
        if !round.is_paxos && !round.tasks[0].is_quorum_read && !mutated(Mutation::DeleteWithoutPaxos) {
            let routes = &*core.cluster.view.routes;
            let quorum = read_quorum(core, first.asker, &first.policy, first.partition);
            let is_heard = reach == Reach::Owners && read_reaches_acceptors(routes, first.partition, quorum);
            if is_heard || has_majority(core, first) {
                // A majority answers after all, so other nodes may run Paxos rounds on the key.
                self.proposers.of(hash).has_heard_majority = is_heard;
                return self.proposers.retry(round.hash, round.tasks);
            }
        }
        // A FLUSHALL or an eviction may have removed that write since.
        let own =
            round.own.filter(|own| own.dot.clock > core.cluster.view.dead && !self.is_evicted(first.partition, *own));
        if own.is_some_and(|own| misses_own_write(core, &object, reach, own)) {
            self.release(core, proposer, &round);
            if round.doubt.is_some() {
                return self.give_up_in_doubt(core, answers, &round);
            }
            self.proposers.put_back(hash, round.tasks.split_off(1));
            self.fail_task(core, answers, &round.tasks[0], Failure::ReadTimeout);
            return self.proposers.go_on(hash);
        }
        if mutated(Mutation::LateCommandsShareRead) && !round.tasks[0].is_solo {
            let waiting = &mut self.proposers.of(hash).waiting;
            round.tasks.extend(std::iter::from_fn(|| waiting.pop_front_if(|task| !task.is_solo)));
        }
        let partition = round.tasks[0].command.partition;
        let settle =
            |doubt: &Doubt| doubt.settle(&self.receipts_of(core, partition, &object), &mut round.tasks, core.now_us());
        let outcome = round.doubt.as_deref().map(settle);
        if outcome == Some(Outcome::Unknown) {
            self.release(core, proposer, &round);
            return self.give_up_in_doubt(core, answers, &round);
        }
        match self.change_of(core, &mut round, object, outcome == Some(Outcome::Applied)) {
            Ok(change) => self.write_change(core, answers, (proposer, round), (&object, reach), change),
            Err(tree) => {
                self.release(core, proposer, &round);
                self.wait_for_tree(core, answers, round, tree);
            }
        }
    }

    /// Runs a round's commands, unless an earlier write `has_applied` them. Returns the change to write, and the value dot
    /// of a value that it sets. The error is the key's tree, which lacks pages or a checkpoint.
    fn change_of(
        &mut self,
        core: &mut Core,
        round: &mut Round,
        object: ReadObject<'_>,
        has_applied: bool,
    ) -> Result<(Change, Option<Dot>), Box<OpenTree>> {
        let has_versions = round.merges() || object.collection().is_some_and(|old| or_map::has_versions(&old));
        core.collections.additions = has_versions.then(Vec::new);
        let ran = self.run_tasks(core, round, object, has_applied);
        let additions = core.collections.additions.take();
        let (mut change, value_dot) = ran?;
        if has_applied {
            // Only deferred writes have changed the tree. The receipt of the earlier write stays.
            if let Change::Set { value: NewValue::Collection(stored), .. } = &mut change {
                self.receipts_of(core, round.tasks[0].command.partition, &object).append_to(stored);
            }
            return Ok((change, value_dot));
        }
        round.sent = if change == Change::None { Sent::NoChange } else { Sent::Other };
        if round.is_paxos {
            round.tag = round.doubt.as_ref().map_or(0, |doubt| doubt.tag);
            if additions.is_some() && round.tag == 0 {
                round.tag = new_tag(core);
            }
            let additions = additions.map(|additions| (additions, round.tag));
            let receipt = self.seal(core, round.tasks[0].command.partition, &object, &mut change, additions);
            round.sent = receipt.map_or(round.sent, |receipt| Sent::Collection(receipt, core.now_us()));
        } else if round.merges()
            && let Some(deferred) =
                defer(core, &round.tasks[0].command.policy, &object, &change, &additions.unwrap_or_default())
        {
            round.sent = Sent::Deferred;
            core.counts.add(Metric::WritesDeferred, u64::from(deferred != Change::None));
            return Ok((deferred, None));
        }
        Ok((change, value_dot))
    }

    /// Sends a round's write, or ends the round if it needs none.
    fn write_change(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (proposer, mut round): (ClientToken, Round),
        (object, reach): (&ReadObject<'_>, Reach),
        (change, value_dot): (Change, Option<Dot>),
    ) {
        let has = |is_job: fn(Job) -> bool| round.tasks.iter().any(|task| is_job(task.job));
        let is_cleanup = has(|job| matches!(job, Job::Resolve(_)))
            || has(|job| matches!(job, Job::Purge)) && !object.is_persistent();
        let must_clean = is_cleanup && object.has_hidden_values() && !mutated(Mutation::ReplacedValueStays);
        // Only a Paxos round rewrites a collection (rule G1). It also fences a write in doubt, and folds deferred ones.
        let must_clean = match round.is_paxos {
            true => must_clean || round.doubt.is_some() || object.is_folded(),
            false => must_clean && object.collection_type().is_none() && !object.is_folded(),
        };
        // Only a write of this round proves that the state which its commands saw is committed.
        let is_observed = has(|job| matches!(job, Job::Run(_)));
        let must_commit = round.is_paxos && is_observed && reach != Reach::Owners && object.latest().is_some();
        round.fence = match round.tasks[0].job {
            Job::Fence(anchor, tree) => Self::is_fence(tree, object).then(|| Box::new(anchor)),
            _ => None,
        };
        let must_fence = round.fence.is_some() && !(reach == Reach::Owners && object.is_lasting_paxos_write());
        // Under last-writer-wins a delete must also discard an older write that no acceptor has seen (rule L3).
        let is_lww = round.tasks[0].command.policy.is_lww();
        let always_deletes = is_lww && change == Change::Delete && !mutated(Mutation::AbsentDeleteSkipped);
        let changed = object.write_of(&change, value_dot).or(always_deletes.then_some(Write::DELETE));
        let knows_births = core.cluster.view.routes.knows_conflicts();
        let rewrite = || if knows_births { object.rewrite_with_birth() } else { object.rewrite() };
        let Some(write) = changed.or_else(|| (must_clean || must_commit || must_fence).then(rewrite)) else {
            self.release(core, proposer, &round);
            return self.end_round(core, answers, round, None);
        };
        // Under last-writer-wins the fence of an absent key must not count as a new delete.
        let write = match round.tasks[0].job {
            Job::Fence(_, tree) if object.latest().is_none() => {
                Write { value_dot: Some(Dot::new(tree.birth(), Actor::CLAIMS)), ..write }
            }
            _ => write,
        };
        let token = round.tasks[0].command.with(|request| {
            let is_unit = request.command() == Command::Exec;
            round.tells_old_version = changed.is_none() && is_unit && unit::tells_version(request.args);
            let replaces = !matches!(round.sent, Sent::Deferred) || mutated(Mutation::DeferredWriteReplaces);
            let mut context = if replaces { object.context() } else { Context::default() };
            if must_fence {
                // A write that covers more than it has read is not purged before the GC horizon passes it.
                context.insert(Dot::new(
                    history_clock(self.engine(), core, request.partition, object).next(),
                    Actor::CLAIMS,
                ));
            }
            self.write_round(core, request, (write, &context), round.is_paxos.then_some(proposer))
        });
        if mutated(Mutation::CheckpointBeforeCommit) {
            self.checkpoint_after(core, &mut round, Dot::new(object.highest(), Actor::CLAIMS));
        }
        self.operations.keep_round(token, round);
    }

    /// Starts the checkpoint of a round's root, whose write has this dot.
    fn checkpoint_after(&mut self, core: &Core, round: &mut Round, dot: Dot) {
        if let Some((checkpoint, birth)) = round.checkpoint.take().map(|boxed| *boxed) {
            let version = (dot, birth.unwrap_or(dot));
            round.tasks[0]
                .command
                .with(|first| self.trees.begin_checkpoint(core, first.the_key(), checkpoint, version));
        }
    }

    fn write_round(
        &mut self,
        core: &Core,
        first: &Request<'_>,
        (write, context): (Write<'_>, &Context),
        proposer: Option<ClientToken>,
    ) -> ClientToken {
        let token = self.operations.begin_round(core, first, WriteFacts::of(&write));
        let put = Put { context: Some(context), ..put_request(core, token, first, write) };
        self.tell(core, proposer.map_or(Event::Put(put), |proposer| Event::ClaimedPut { claim: proposer, put }));
        token
    }

    /// Ends a Paxos round that writes nothing.
    fn release(&mut self, core: &Core, proposer: ClientToken, round: &Round) {
        if round.is_paxos {
            self.tell(core, Event::Release { claim: proposer, hash: round.hash });
        }
    }

    fn may_retry(&mut self, core: &Core, hash: u128) -> bool {
        let proposer = self.proposers.of(hash);
        proposer.tries < TRIES_MAX && core.now_us() < proposer.deadline_us
    }

    /// Ends a successful round, with or without a write.
    pub(super) fn end_round(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        written: Option<Written<'_>>,
    ) {
        written.into_iter().for_each(|written| self.checkpoint_after(core, &mut round, written.own.dot));
        round.fence.iter().for_each(|anchor| self.on_fenced(core, **anchor));
        if round.tells_old_version && self.may_retry(core, round.hash) {
            return self.proposers.retry(round.hash, round.tasks);
        }
        for mut task in round.tasks {
            if let Some(written) = written.filter(|_| task.job.has_client()) {
                self.own_writes.note(task.command.asker.client, round.hash, written.own);
                if matches!(task.job, Job::Run(_)) && task.command.carries_context() {
                    task.reply = written.with_attribute(round.hash, &task.reply);
                }
            }
            match (self.proposers.end_task(&task), round.long_reply.take()) {
                (false, _) => {}
                (true, None) => self.finish(core, answers, task.command.queue(), task.command.to, &task.reply),
                (true, Some(reply)) => {
                    self.queues.end(task.command.queue());
                    self.finish_in_steps(*reply);
                }
            }
        }
        self.proposers.go_on(round.hash);
    }

    /// Handles a failed read or write of a round.
    pub(super) fn on_round_failed(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        failure: Failure,
    ) {
        let is_on_collection = round.is_paxos && round.tasks.iter().any(|task| task.is_on_collection);
        let can_settle =
            matches!(round.sent, Sent::Collection(..)) || is_on_collection && matches!(round.sent, Sent::NoChange);
        if round.doubt.is_some() || failure == Failure::InDoubt && can_settle {
            return self.settle_later(core, answers, round, failure);
        }
        if matches!((round.sent, failure), (Sent::Deferred, Failure::TooManySiblings)) {
            for task in &round.tasks {
                if self.proposers.end_task(task) {
                    self.finish(core, answers, task.command.queue(), task.command.to, TOO_MANY_DEFERRED);
                }
            }
            return self.proposers.go_on(round.hash);
        }
        let (hash, first) = (round.hash, &round.tasks[0]);
        let may_pass = matches!(failure, Failure::NotCoordinating | Failure::NoReplicas | Failure::Busy);
        let is_heard = self.proposers.of(hash).has_heard_majority;
        let is_relaxed = || !first.needs_majority && !is_heard && !has_majority(core, &first.command);
        if round.is_paxos && may_pass && (self.may_retry(core, hash) || is_relaxed()) {
            // A full disk accepts a delete, but not the value that the commands behind it produce.
            let is_delete = only_removes(&round.tasks[0]);
            round.tasks[0].is_solo |= is_delete && failure == Failure::NotCoordinating;
            return self.proposers.retry(round.hash, round.tasks);
        }
        let consistency = first.command.asker.consistency;
        if failure == Failure::TooLarge && round.tasks.len() > 1 {
            // Nothing was sent, and only one of the commands is at fault.
            round.tasks.iter_mut().for_each(|task| task.is_solo = true);
            return self.proposers.retry(round.hash, round.tasks);
        }
        // A read that has only shared the round may succeed alone.
        let (reads, mut failed): (VecDeque<_>, VecDeque<_>) =
            round.tasks.into_iter().partition(|task| round.is_paxos && task.is_quorum_read);
        self.proposers.put_back(hash, reads);
        let first_delete = failed.iter().position(|task| matches!(task.job, Job::Run(Access::Delete)));
        if let (Failure::NoReplicas, Some(place @ 1..)) = (failure, first_delete) {
            // A delete may succeed where the commands before it have failed: on full disks, or without a majority.
            self.proposers.put_back(hash, failed.split_off(place));
        }
        if round.is_paxos && failure == Failure::NoReplicas {
            // Each would wait for the same acceptors until its own deadline.
            let waiting = &mut self.proposers.of(hash).waiting;
            let is_alike = |task: &mut Task| task.needs_majority && task.command.asker.consistency == consistency;
            failed.extend(std::iter::from_fn(|| waiting.pop_front_if(is_alike)));
        }
        failed.iter().for_each(|task| self.fail_task(core, answers, task, failure));
        self.proposers.go_on(hash);
    }

    /// Schedules a round that settles a write in doubt, if there is time and a majority.
    fn settle_later(&mut self, core: &mut Core, answers: &mut impl Answers, mut round: Round, failure: Failure) {
        let sent_us = if let Sent::Collection(_, sent_us) = round.sent { sent_us } else { core.now_us() };
        if round.doubt.is_none() {
            let proposer = self.proposers.of(round.hash);
            (proposer.tries, proposer.deadline_us) = (0, core.now_us() + core.timeout_us());
        }
        if mutated(Mutation::DeferAfterDoubt) && round.merges() && !has_majority(core, &round.tasks[0].command) {
            return self.proposers.retry(round.hash, round.tasks);
        }
        let is_lost = failure == Failure::TooLarge || failure == Failure::InDoubt && matches!(round.sent, Sent::Other);
        if is_lost || !self.may_retry(core, round.hash) || !has_majority(core, &round.tasks[0].command) {
            return self.give_up_in_doubt(core, answers, &round);
        }
        let mut doubt = round.doubt.take().map_or(Doubt::new(sent_us), |doubt| *doubt);
        doubt.tag = doubt.tag.max(round.tag);
        if let (Sent::Collection(receipt, _), Failure::InDoubt) = (round.sent, failure) {
            core.counts.add(Metric::WritesRechecked, 1);
            doubt.add(receipt, &round.tasks);
        }
        self.proposers.of(round.hash).in_doubt = Some(Box::new((round.tasks, doubt)));
        self.proposers.retry(round.hash, VecDeque::new());
    }

    pub(super) fn give_up_in_doubt(&mut self, core: &mut Core, answers: &mut impl Answers, round: &Round) {
        round.tasks.iter().for_each(|task| self.fail_task(core, answers, task, Failure::InDoubt));
        self.proposers.go_on(round.hash);
    }

    fn fail_task(&mut self, core: &mut Core, answers: &mut impl Answers, task: &Task, failure: Failure) {
        if !self.proposers.end_task(task) {
            return;
        }
        let (id, to) = (task.command.queue(), task.command.to);
        match (task.job, failure) {
            (Job::Resolve(conflict), _) if conflict.is_harmless() => self.finish(core, answers, id, to, &task.reply),
            (Job::Resolve(_), _) => self.fail(core, answers, id, to, Failure::InDoubt),
            (Job::Run(Access::Read), Failure::InDoubt) => self.fail(core, answers, id, to, Failure::ReadTimeout),
            _ => self.fail(core, answers, id, to, failure),
        }
    }
}

//! The standalone back end: the node has no peers, and the core's engine is the key's only replica.
//!
//! A command loads, runs and writes without yielding, so no other command comes in between. If its record is on disk,
//! it runs again after the read. A write then sees the key's state at that time. A read of a string answers from the
//! record that it requested, so later commands need not wait for it.
//!
//! The record of a collection holds all its elements, so a busy key would be written whole for each command. So the batch
//! of a tree, or of a collection's second write in an event-loop iteration, stays *open* (write combining): later commands
//! join it, and the end of the iteration commits it. It stays open longer while the disk writes the key's previous record.
//!
//! Invariant: a reply is sent only when the writes that it depends on are durable, unless the key's policy says otherwise.

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::{Commit, Disk, Durability};
use annulus_object::keyspace::Conflicts;

use super::batch::{Base, Batch, Missing};
use super::engine_key::{EngineKey, Unwritten};
use super::key_queue::{Blocked, Mode, Position, Waiting};
use super::owned_key::OwnedKey;
use super::paxos::Round;
use super::readings::Reading;
use super::request::{Parked, Reply, ReplyBytes, ReplyTo, Request, discard_reply};
use super::task::{CommitMode, TaskKind, take_batch};
use super::task_queues::BatchState;
use super::waiting::CommitWaiters;
use super::worker::is_long;
use super::{Answers, Applied, Execution, Fetched, move_reply};
use crate::commands::call::{self};
use crate::commands::data::{self, Outcome};
use crate::commands::draft::Change;
use crate::commands::growth::only_removes;
use crate::commands::paged::OpenTree;
use crate::commands::table::{Access, Group};
use crate::commands::{Args, failures};
use crate::node::shared::event_queue::Events;
use crate::shard::core::Core;
use crate::shard::core::reservations::REPLY_COPIES;

/// The number of recently written keys that are remembered.
const RECENT: usize = 64;
/// With memory durability, writing a collection of at most these bytes costs less than keeping its batch open.
const COPIED_BYTES_MAX: usize = 1024;

/// Whether a command answers from the record that it has requested. The root of a tree would be out of date.
fn reads_string(request: &Request<'_>) -> bool {
    request.row.group == Group::String && request.row.access_class(request.args) == Some(Access::Read)
}

/// Whether a command's reply does not wait for its commit. As in a cluster, one that reads and writes always waits.
#[inline]
fn is_acknowledged_early(request: &Request<'_>) -> bool {
    request.asker.consistency.acks_early(&request.policy)
        && matches!(request.row.access_class(request.args), Some(Access::Read | Access::Overwrite))
}

/// A batch that takes further commands before its commit.
#[derive(Debug)]
pub(super) struct OpenBatch {
    key: OwnedKey,
    /// It sets or deletes the key, so the stored value is not needed.
    change: Change,
    /// The tree with the edits, if the change is of one.
    tree: Option<Box<OpenTree>>,
    conflicts: Conflicts,
    replies: Vec<(ReplyTo, ReplyBytes)>,
    events: Events,
}

/// The batches that wait for the end of an event-loop iteration, by the hashes of their keys.
#[derive(Debug, Default)]
pub(in crate::shard) struct LocalBatches {
    open: Vec<u128>,
    /// These have found no room in the engine.
    stalled: Vec<u128>,
    /// The collections that this iteration has written, direct-mapped.
    recent: Vec<u128>,
    /// The drafts and replies of the open batches. Beyond half of what queued commands may take, no further batch stays open.
    /// Beyond all of it, no command joins one.
    bytes: usize,
    /// Counts the commands that have run in open batches.
    pub(super) commands: usize,
    /// Tasks have ended since the last log write began, so the core must not sleep.
    pub(in crate::shard) has_unlogged: bool,
    /// The node has got a peer, so no further batch stays open. Until the core follows, it drops that peer's requests.
    pub(in crate::shard) is_closing: bool,
    /// A FLUSHALL or a snapshot keeps transactions waiting. The commands behind them must not stall it in turn.
    pub(super) is_gate_closed: bool,
    /// Counts the commits whose log write has failed.
    pub(super) failed_commits: u64,
}

impl LocalBatches {
    #[inline]
    pub(super) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// A command's next step does not wait for the log. So the progress is wrong if a log write has failed since the first.
    fn may_have_lost_step(&self, round: &Round) -> bool {
        round.tasks[0].progress.as_ref().is_some_and(|progress| progress.failed_commits != self.failed_commits)
    }

    pub(in crate::shard) fn open_bytes(&self) -> usize {
        self.bytes
    }

    /// Has a key's batch repeated when the engine may have room.
    pub(super) fn stall(&mut self, hash: u128) {
        self.stalled.push(hash);
    }

    /// Whether the core stays standalone until the engine has room for its last open batches.
    pub(in crate::shard) fn delays_join(&self) -> bool {
        self.is_closing && !self.open.is_empty()
    }

    /// Notes a write, and returns whether its batch should stay open.
    #[inline(always)]
    fn is_busy(&mut self, hash: u128, change: &Change, durability: Durability) -> bool {
        let Some(bytes) = change.collection().map(|new| new.packed().len()) else { return change.is_of_tree() };
        if durability == Durability::Memory && bytes <= COPIED_BYTES_MAX {
            return false;
        }
        self.recent.resize(RECENT, 0);
        std::mem::replace(&mut self.recent[hash as usize % RECENT], hash) == hash
    }

    fn keep_reply(&mut self, open: &mut OpenBatch, to: ReplyTo, reply: &[u8]) {
        open.replies.push((to, ReplyBytes::from_slice(reply)));
        self.bytes += reply.len();
        self.commands += 1;
    }
}

/// The end of a batch on the engine.
enum Committed {
    /// The replies may be sent when this commit is durable.
    After(Option<Commit>),
    /// Nothing was written, and this error is the reply.
    Refused(Vec<u8>),
}

impl Committed {
    fn commit_events(&self, core: &mut Core, events: &mut Events) {
        if let Self::After(after) = *self {
            core.notifier.commit(after, std::mem::take(events));
        }
    }

    fn reply(
        &self,
        core: &mut Core,
        commits: &mut CommitWaiters,
        answers: &mut impl Answers,
        to: ReplyTo,
        reply: ReplyBytes,
    ) {
        match self {
            Self::After(Some(commit)) => commits.push_owned(*commit, to, reply),
            Self::After(None) => move_reply(answers, core, to, reply),
            Self::Refused(error) => answers.reply(core, to, error),
        }
    }
}

impl<D: Disk> Batch<'_, D> {
    /// Writes the change to the engine. `args` are those of the first command.
    #[inline(always)]
    fn commit(&mut self, core: &Core, args: Args<'_>) -> Result<Committed, Missing> {
        if !matches!(self.change, Change::None) {
            if let Err(unwritten) = self.source.write(core, &self.change, args) {
                return self.refuse(unwritten);
            }
            self.observers.on_applied(self.source.key.key, Applied::Local(&self.change));
        }
        Ok(Committed::After(self.source.key.after))
    }

    #[cold]
    fn refuse(&mut self, unwritten: Unwritten) -> Result<Committed, Missing> {
        let mut error = Vec::new();
        match unwritten {
            Unwritten::Refused(why) if matches!(data::refused(&mut error, &why), Outcome::Stall) => {
                return Err(Missing::Room);
            }
            Unwritten::Refused(_) => {}
            Unwritten::Stopped(stop) => drop(call::stopped(stop, &mut error, 0).map_err(|_| self.missing())?),
        }
        Ok(Committed::Refused(error))
    }
}

impl<D: Disk> Execution<D> {
    /// Begins a batch with a command that need not wait. `fetched` is the record that its last run has lacked.
    #[inline(always)]
    pub(super) fn begin_local(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        fetched: Option<&Fetched>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        let key = request.the_key();
        let conflicts = request.policy.conflicts;
        let reply_start = out.len();
        self.announce_removal_of(core, key);
        let mut stored = EngineKey::new(self.store.engine_mut(), key, core.now.unix_ms).with_fetched(fetched);
        stored.is_pinned = fetched.is_some() && reads_string(request);
        // The block drops the batch in place; `drop` would copy it first.
        let committed = {
            let mut batch = Batch::new(core, Base::Engine(conflicts), stored, &mut self.trees, &mut self.observers);
            let ran = batch.run_first(core, request, to, out);
            let engine = &*batch.source.key.engine;
            let local = &mut self.local;
            // An open batch is committed even if the node is full by then, so each of its commands is checked as it runs.
            if local.is_busy(key.hash, &batch.change, engine.durability())
                && !local.is_closing
                && local.bytes < self.queued_bytes_max / 2
                && (engine.takes_new_keys() || only_removes(&batch.change))
            {
                let change = batch.change;
                let tree = batch.source.take_tree();
                local.bytes += change.collection().map_or(0, |collection| collection.packed().len());
                if change.collection().is_none() && core.reservations.is_large(change.value_bytes()) {
                    // A long string counts only with its growth, or writes to it could share no batch.
                    local.bytes += change.value_bytes().saturating_sub(batch.source.key.engine.record_bytes(key));
                }
                let events = core.collections.events.take();
                local.bytes += events.bytes();
                let mut open =
                    OpenBatch { key: OwnedKey::of(key), change, tree, conflicts, replies: Vec::new(), events };
                local.keep_reply(&mut open, to, &out[reply_start..]);
                local.open.push(key.hash);
                self.tasks.begin(key.hash, BatchState::Open(Box::new(open)));
                core.count_call(request.row, request.args, &out[reply_start..]);
                return Ok(Reply::Later);
            }
            // The closure of `and_then` would not be inlined.
            match ran {
                Ok(()) => batch.commit(core, request.args),
                Err(missing) => Err(missing),
            }
        };
        let after = match committed {
            Ok(Committed::After(after)) => {
                if !core.collections.events.recorded.is_empty() {
                    Self::commit_events(core, request, after);
                }
                after
            }
            Ok(Committed::Refused(error)) => {
                out.splice(reply_start.., error);
                None
            }
            Err(missing) => return self.wait_for(core, request, missing, to),
        };
        core.count_call(request.row, request.args, &out[reply_start..]);
        let Some(commit) = after else { return Ok(Reply::Ready) };
        if is_acknowledged_early(request) {
            self.store.note_unawaited(commit);
            return Ok(Reply::Ready);
        }
        self.commits.push(commit, to, &out[reply_start..]);
        Ok(Reply::Later)
    }

    /// Commits the events of a command that has run alone.
    #[cold]
    fn commit_events(core: &mut Core, request: &Request<'_>, after: Option<Commit>) {
        let after = if is_acknowledged_early(request) { None } else { after };
        core.notifier.commit(after, core.collections.events.take());
    }

    #[cold]
    fn wait_for(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        missing: Missing,
        to: ReplyTo,
    ) -> Result<Reply, Blocked> {
        core.start_timing();
        let record_bytes =
            if let Missing::Record(_) = missing { self.record_bytes(core, request.the_key()) } else { 0 };
        if !core.reservations.try_reserve(to, record_bytes, CommitMode::Local.record_copies()) {
            return self.hold_command(core, request, to);
        }
        match missing {
            Missing::Memory => self.hold_command(core, request, to),
            Missing::Record(plan)
                if self.readings.start(self.store.engine_mut(), &plan, Reading::Command(request.park(to))) =>
            {
                if !reads_string(request) {
                    self.queues.start(request.queue(), Mode::Write, Position::First).expect("no earlier command runs");
                }
                Ok(Reply::Later)
            }
            Missing::Fold | Missing::Tree(..) | Missing::Time if self.has_room() => {
                self.queues.start(request.queue(), Mode::Round, Position::First).ok_or(Blocked::Behind)?;
                Ok(self.postpone(core, request, missing, to))
            }
            Missing::Tree(open, _) => {
                self.trees.cache.put(request.the_key().hash, open);
                Err(Blocked::NoRoom)
            }
            _ => Err(Blocked::NoRoom),
        }
    }

    /// Adds a command to its key's open batch. The command waits for the commit instead if it needs the stored key or
    /// further pages, if it is long, or if the key has expired meanwhile.
    pub(super) fn join_local(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        let key = request.the_key();
        let now_ms = core.now.unix_ms;
        let reply_start = out.len();
        let open = self.tasks.of(key.hash).open_batch();
        if request.needs_version()
            || is_long(core, request)
            || self.local.bytes >= self.queued_bytes_max
            || matches!(open.change, Change::Set { expires_at_ms, .. } if data::has_expired(expires_at_ms, now_ms))
        {
            return Err(Blocked::NoRoom);
        }
        let stored = EngineKey::new(self.store.engine_mut(), key, now_ms);
        let value_bytes_before = open.change.value_bytes();
        let has_run = {
            let mut batch =
                Batch::new(core, Base::Engine(open.conflicts), stored, &mut self.trees, &mut self.observers);
            batch.resume(std::mem::take(&mut open.change), open.tree.take());
            batch.fullness = batch.source.key.engine.fullness();
            let has_run = !batch.has_large_edits() && batch.run(core, request, out).is_ok();
            open.change = batch.change;
            open.tree = batch.source.take_tree();
            has_run
        };
        // A short command can make a long value, as SETRANGE and scripts do.
        self.local.bytes += open.change.value_bytes().saturating_sub(value_bytes_before);
        if !has_run {
            if let Some(tree) = &mut open.tree {
                tree.obstacle = Default::default();
            }
            return Err(Blocked::NoRoom);
        }
        if !core.reservations.try_reserve(to, out.len() - reply_start, REPLY_COPIES) {
            if request.access() == Access::Read {
                discard_reply(out, reply_start);
                return self.hold_command(core, request, to);
            }
            core.reservations.overdraw(to);
        }
        core.count_call(request.row, request.args, &out[reply_start..]);
        self.local.bytes += core.collections.events.recorded.bytes();
        open.events.append(&mut core.collections.events.recorded);
        self.local.keep_reply(open, to, &out[reply_start..]);
        Ok(Reply::Later)
    }

    /// Commits the open batches. Unless it `is_urgent`, a batch waits while the disk writes its key's previous record.
    #[inline]
    pub(in crate::shard) fn commit_open(&mut self, core: &mut Core, answers: &mut impl Answers, is_urgent: bool) {
        self.local.recent.clear();
        while let Some(hash) = self.local.stalled.pop() {
            self.tasks.retry(hash, Default::default());
        }
        if !self.local.open.is_empty() {
            // A checkpoint that has just ended shortens the roots.
            self.run_records(core);
            let is_urgent = is_urgent || self.is_stalled() || !self.queues.is_empty();
            let mut open = std::mem::take(&mut self.local.open);
            open.retain(|hash| !self.try_commit(core, answers, *hash, is_urgent));
            self.local.bytes = if open.is_empty() { 0 } else { self.local.bytes };
            self.local.open = open;
        }
    }

    /// Returns whether the batch has ended. It stays open while the engine's buffers are full.
    fn try_commit(&mut self, core: &mut Core, answers: &mut impl Answers, hash: u128, is_urgent: bool) -> bool {
        let open = self.tasks.of(hash).open_batch();
        let key = open.key.borrow();
        let engine = self.store.engine_mut();
        if !is_urgent && engine.durability() == Durability::Sync && engine.is_last_in_log(&key) {
            return false;
        }
        let stored = EngineKey::new(engine, &key, core.now.unix_ms).admitted();
        let mut batch = Batch::new(core, Base::Engine(open.conflicts), stored, &mut self.trees, &mut self.observers);
        batch.resume(std::mem::take(&mut open.change), open.tree.take());
        // A node that has joined others since may write only through them.
        let committed = match core.cluster.is_standalone().then(|| batch.commit(core, &[])) {
            None => Committed::Refused(failures::reply(Failure::Busy)),
            Some(Ok(committed)) => committed,
            Some(Err(missing)) => {
                assert!(matches!(missing, Missing::Room), "the change needs no stored value");
                let tree = batch.source.take_tree();
                open.tree = if batch.change.is_of_tree() { tree } else { None };
                open.change = batch.change;
                return false;
            }
        };
        drop(batch);
        committed.commit_events(core, &mut open.events);
        for (to, reply) in std::mem::take(&mut open.replies) {
            committed.reply(core, &mut self.commits, answers, to, reply);
        }
        self.tasks.end_batch(hash);
        true
    }

    /// Runs and commits the next tasks of a key. `fetched` is the record that they have waited for.
    pub(super) fn run_local_tasks(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        hash: u128,
        fetched: Option<&Fetched>,
    ) {
        assert!(core.cluster.is_standalone(), "a member writes only through its replicas");
        if matches!(self.tasks.of(hash).waiting[0].kind, TaskKind::Lock(_)) && self.operations.is_writing(hash) {
            return self.operations.await_writes(hash);
        }
        let mut round =
            Round::new(hash, take_batch(&mut self.tasks.of(hash).waiting, CommitMode::Local), CommitMode::Local);
        self.announce_removal_of(core, &round.target().key);
        if let TaskKind::Lock(_) = round.tasks[0].kind {
            return self.grant_lock(core, answers, round, None, fetched);
        }
        let target = round.tasks[0].target();
        let name = OwnedKey::of(&target.key);
        let conflicts = target.policy.conflicts;
        let key = name.borrow();
        let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms).with_fetched(fetched);
        let mut batch = Batch::new(core, Base::Engine(conflicts), stored, &mut self.trees, &mut self.observers);
        batch.fullness = batch.source.key.engine.fullness();
        batch.source.is_copy = matches!(round.tasks[0].kind, TaskKind::Checkpoint);
        core.start_timing();
        let ran = batch.run_tasks(core, &mut round, &mut self.tasks, &self.own_writes);
        let committed = ran.and_then(|()| batch.commit(core, &[]));
        drop(batch);
        match committed {
            Err(Missing::Thread(command)) => self.detach_local(core, round, fetched, command),
            Err(missing) => self.suspend(core, answers, round, missing),
            Ok(Committed::Refused(_)) if round.tasks.len() > 1 => self.tasks.retry_one_by_one(round),
            Ok(Committed::Refused(_)) if round.tasks[0].is_partly_done() => {
                self.give_up_in_doubt(core, answers, &round)
            }
            Ok(_) if self.local.may_have_lost_step(&round) => self.give_up_in_doubt(core, answers, &round),
            Ok(Committed::After(_)) if round.has_next_step() => {
                self.local.has_unlogged = true;
                self.begin_next_step(round);
            }
            Ok(committed) => {
                self.local.has_unlogged = true;
                for task in &mut round.tasks {
                    committed.commit_events(core, &mut task.events);
                }
                self.end_tasks(round, |this, to, reply| committed.reply(core, &mut this.commits, answers, to, reply));
            }
        }
    }

    /// Resumes a local batch that has waited for its key's record or writes. The node may have joined a cluster meanwhile.
    pub(super) fn continue_loading(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        hash: u128,
        fetched: Option<&Fetched>,
    ) {
        if core.cluster.is_standalone() {
            self.run_local_tasks(core, answers, hash, fetched)
        } else {
            self.tasks.retry(hash, Default::default())
        }
    }

    /// Resumes a command whose record was read from disk.
    pub(super) fn on_fetched(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        command: Parked,
        record: &Fetched,
    ) {
        if command.with(reads_string) {
            core.start_timing();
            return answers.answer(core, command.to, |core, out| {
                let reply = command.with(|request| self.begin_local(core, request, Some(record), command.to, out));
                reply.unwrap_or_else(|_| {
                    failures::write(out, Failure::Busy);
                    Reply::Ready
                })
            });
        }
        let id = command.queue();
        self.queues.wait(id, Waiting { command, since_us: core.now_us() }, Position::First);
        self.queues.end(id);
        self.resume(core, answers, id, Some(record));
    }
}

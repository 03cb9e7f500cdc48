//! A batch: commands that run on one draft of a loaded key, and share one commit. A back end only loads and commits.
//!
//! ```text
//! load ─▶ run ─▶ commit ─▶ on_committed ─▶ reply        each replica: on_applied
//!  ▲       └─▶ Missing: a record, pages, a checkpoint, a separate thread
//!  └───────────────┘
//! ```
//!
//! Most standalone commands and quorum reads run at once, without a copy of their arguments. The others become tasks.
//!
//! Invariant: a batch runs a prefix of its tasks, and the others wait for the next. Tasks in doubt run all or none.

use std::time::Duration;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Commit, Disk, ReadPlan};
use annulus_object::keyspace::Conflicts;
use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::{self, TypedValue, tree};
use annulus_object::{Dot, Fullness};

use super::Observers;
use super::deferred::fold_into_tree;
use super::engine_key::EngineKey;
use super::growth::GrowthCheck;
use super::long_command::LongCommand;
use super::own_writes::OwnWrites;
use super::paxos::Round;
use super::request::{ReplyBytes, ReplyTo, Request, discard_reply};
use super::task::{CommitMode, Origin, Task, TaskKind};
use super::task_queues::TaskQueues;
use super::trees::{TreeSource, Trees, UnfinishedReply, paging, remove_expired_fields};
use crate::commands::blocking;
use crate::commands::call::{self, Halt, ReplyWriter, Scope, Stop};
use crate::commands::detached::DetachedKey;
use crate::commands::draft::{Change, Draft, Source};
use crate::commands::failures;
use crate::commands::paged::OpenTree;
use crate::commands::read_object::ReadObject;
use crate::commands::table::refusals::OLD_FORMAT;
use crate::commands::table::{self, Command, Route};
use crate::commands::unit;
use crate::config::EventClasses;
use crate::limits;
use crate::node::shared::event_queue::Events;
use crate::node::telemetry::logging::panics;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::core::reservations::REPLY_COPIES;

/// A long command that keeps lacking pages lets other rounds in after so many runs.
const RUNS_PER_LEASE: u16 = 4;
/// Reading so many consecutive elements of a tree takes about as long as the work for one argument.
const READ_ELEMENTS_PER_ARGUMENT: usize = 4;
/// Each round sends and stores a tree's whole root, so the batch of a large one runs for longer.
const LARGE_ROOT_BYTES: usize = 8 << 10;
const LARGE_ROOT_RUNS: Duration = Duration::from_millis(5);

/// As the number of clients that wait ahead of a pop, it leaves them all elements. The pop's own client has gone.
const ALL_RESERVED: usize = usize::MAX;

/// What a batch waits for. Its first command has had no effect.
pub(super) enum Missing {
    /// The key's record, which is on the disk.
    Record(ReadPlan),
    /// Room in the engine's buffers.
    Room,
    /// Working memory for its reply.
    Memory,
    /// A round that folds the key's deferred writes.
    Fold,
    /// The obstacle of this tree, whose root depends on this commit.
    Tree(Box<OpenTree>, Option<Commit>),
    /// More time than the core gives a command. The command runs again as a long one.
    Time,
    /// A separate thread for this command.
    Thread(Box<LongCommand>),
    /// A transaction for the script of its first task.
    Transaction,
}

/// The state of its key from which a batch begins.
#[derive(Clone, Copy)]
pub(super) enum Base<'a> {
    /// The record in this core's engine, on a standalone node.
    Engine(Conflicts),
    /// The object that the replicas have returned. With `merges`, a hash or a set gets versions for its elements.
    Replicas { mode: CommitMode, object: ReadObject<'a>, merges: bool },
}

pub(super) struct Batch<'a, D: Disk> {
    mode: CommitMode,
    /// The limit that the engine or the quorum has reached: see `growth`.
    pub(super) fullness: Option<Fullness>,
    pub(super) source: TreeSource<'a, D>,
    /// The effect of the commands so far. The commit chooses its encoding.
    pub(super) change: Change,
    /// The birth of the key's value after the tasks so far.
    pub(super) birth: Option<Dot>,
    /// The versions of the elements that deferred writes have just changed in a tree.
    pub(super) tree_map: Option<Vec<u8>>,
    /// The next command, which has run on a separate thread already.
    finished: Option<Box<LongCommand>>,
    /// A long command may leave the batch for that thread.
    may_detach: bool,
    pub(super) observers: &'a mut Observers,
}

/// Runs a command's handler on a source, and appends its reply. A blocking pop leaves an element for each of `waiters`.
#[inline(always)]
pub(super) fn run_handler(
    core: &mut Core,
    request: &Request<'_>,
    source: &mut dyn Source,
    waiters: usize,
    out: &mut Vec<u8>,
) -> Result<Change, Halt> {
    panics::enter_command(request.row.name);
    let default_expiry_ms = request.policy.default_expiry_ms(core.now.unix_ms);
    let caller = request.asker.into();
    let scope = Scope { default_expiry_ms, caller, waiters, ..core.scope(Some(request.the_key().bytes)) };
    let ran = call::run(request.row, request.args, source, scope, ReplyWriter { out, protocol: request.protocol });
    core.collections.end_run(ran)
}

impl<'a, D: Disk> Batch<'a, D> {
    #[inline(always)]
    pub(super) fn new(
        core: &Core,
        base: Base<'a>,
        key: EngineKey<'a, D>,
        trees: &'a mut Trees,
        observers: &'a mut Observers,
    ) -> Self {
        let mut source = TreeSource::new(key, trees, paging(core));
        let mode = match base {
            Base::Engine(conflicts) => {
                source.merges = conflicts == Conflicts::Merge;
                CommitMode::Local
            }
            Base::Replicas { mode, object, merges } => {
                source.object = Some(object);
                source.merges = merges;
                mode
            }
        };
        Self {
            mode,
            fullness: None,
            source,
            change: Change::None,
            birth: None,
            tree_map: None,
            finished: None,
            may_detach: true,
            observers,
        }
    }

    /// Goes on from the change of earlier commands, and the tree with their edits.
    #[inline]
    pub(super) fn resume(&mut self, change: Change, tree: Option<Box<OpenTree>>) {
        self.change = change;
        self.source.resume(tree);
    }

    /// Gives the source its key's generation for WATCH, and returns the number of blocked clients ahead of a command.
    #[inline(always)]
    fn consult_observers(&mut self, core: &Core, request: &Request<'_>) -> usize {
        if core.node.abandoned_pops.contains(request.asker.client)
            && request.row.command() == Some(Command::Exec)
            && blocking::is_attempt(request.args)
        {
            return ALL_RESERVED;
        }
        if !self.observers.has_interest {
            return 0;
        }
        if request.needs_version() {
            self.source.generation = self.observers.watches.generation(request.the_key().hash);
        }
        self.observers.waiters.ahead_of(request)
    }

    /// Lets a command stop as a long one if it reads much of a tree. Scripts have a time limit instead.
    #[inline(always)]
    fn limit_reads(&mut self, core: &Core, request: &Request<'_>) {
        if self.may_detach && !matches!(request.row.route, Route::Script) {
            self.source.limit_reads(core.slices.arguments_max.saturating_mul(READ_ELEMENTS_PER_ARGUMENT));
        }
    }

    /// Runs the first command. Its change may refer to its arguments, which saves SET a copy.
    #[inline(always)]
    pub(super) fn run_first(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<(), Missing> {
        let waiters = self.consult_observers(core, request);
        let reply_start = out.len();
        self.limit_reads(core, request);
        let ran = run_handler(core, request, &mut self.source, waiters, out).map(|change| self.change = change);
        self.source.lift_read_limit();
        if self.observers.may_track(request) {
            self.track(core, request, false);
        }
        ran.map_err(|halt| if halt == Halt::NeedsThread { Missing::Time } else { self.missing() })?;
        if core.reservations.try_reserve(to, out.len() - reply_start, REPLY_COPIES) {
            return Ok(());
        }
        // Later commands have overtaken a pinned read, and a task reports no context of a read.
        if !matches!(self.change, Change::None) || self.source.key.is_pinned || request.carries_context() {
            core.reservations.overdraw(to);
            return Ok(());
        }
        discard_reply(out, reply_start);
        Err(Missing::Memory)
    }

    /// Runs a command on the changes of those before it.
    #[inline]
    pub(super) fn run(&mut self, core: &mut Core, request: &Request<'_>, out: &mut Vec<u8>) -> Result<(), Halt> {
        let mode = self.mode;
        let object = self.source.object;
        let waiters = self.consult_observers(core, request);
        let mut growth = self.fullness.map(|fullness| GrowthCheck::new(self, fullness));
        let finished = self.finished.take();
        if finished.is_some() {
            core.collections.script_reader = request.asker.client;
        }
        let was_changed = !matches!(self.change, Change::None);
        let command = |core: &mut Core, draft: &mut Draft<'_>, out: &mut Vec<u8>| match finished {
            None => run_handler(core, request, draft, waiters, out),
            Some(mut command) => command.finish(core, out),
        };
        self.limit_reads(core, request);
        let result = self.edit(core.now.unix_ms, |draft| {
            let change = match &mut growth {
                None => command(core, draft, out)?,
                Some(growth) => growth.run(core, draft, out, command)?,
            };
            match object.and_then(|object| refusal(core, mode, request, &object, &change)) {
                None => draft.apply(change, request.args),
                Some(error) => {
                    *out = error;
                    core.collections.events.clear();
                    // Such a batch refuses every change of a tree, so none has to stay.
                    draft.close_tree();
                }
            }
            Ok(())
        });
        self.source.lift_read_limit();
        if self.observers.may_track(request) {
            self.track(core, request, was_changed);
        }
        if let Some(fullness) = growth.and_then(GrowthCheck::refusal) {
            self.source.key.engine.count_refusal(fullness);
        }
        result
    }

    #[inline]
    fn edit<T>(&mut self, now_ms: u64, edit: impl FnOnce(&mut Draft<'_>) -> T) -> T {
        let mut draft = Draft::new(&mut self.source, &[], now_ms).resume(std::mem::take(&mut self.change));
        let result = edit(&mut draft);
        self.change = draft.into_change();
        result
    }

    /// What has stopped the last command.
    #[cold]
    pub(super) fn missing(&mut self) -> Missing {
        match (self.source.key.plan.take(), self.source.take_tree()) {
            (Some(plan), _) => Missing::Record(plan),
            (None, Some(open)) => Missing::Tree(open, self.source.key.after),
            (None, None) => Missing::Fold,
        }
    }

    /// Runs as many tasks as can share the commit, and returns the others to their queue.
    pub(super) fn run_tasks(
        &mut self,
        core: &mut Core,
        round: &mut Round,
        queues: &mut TaskQueues,
        own_writes: &OwnWrites,
    ) -> Result<(), Missing> {
        let is_folded = self.source.object.is_some_and(|object| object.is_folded());
        self.birth = self.source.object.and_then(|object| object.visible()).map(|shown| shown.made_by());
        self.source.reuse_pages(queues.of(round.hash).tree.take());
        self.source.follow(round.tasks[0].stops);
        self.source.never_waits |= round.is_in_doubt() || is_folded;
        // A thread gets only a command that runs alone, on the stored value.
        let folds = self.mode == CommitMode::Paxos && self.source.object.is_some_and(|object| object.needs_fold());
        let is_inseparable = round.is_in_doubt() && (round.tasks.len() > 1 || folds);
        let slice = if is_inseparable { core.scripts.slice.take() } else { None };
        let may_detach = match self.mode {
            CommitMode::Local => !self.source.key.has_failed_read(),
            _ => core.scripts.slice.is_some(),
        };
        self.may_detach = may_detach;
        let ran = self.fold(core).and_then(|()| self.run_prefix(core, round, own_writes));
        core.scripts.slice = core.scripts.slice.or(slice);
        let count = match ran {
            Ok(0) => return Err(Missing::Memory),
            Ok(count) => count,
            Err(Halt::NeedsTransaction) => return Err(Missing::Transaction),
            Err(_) if may_detach && folds && round.tasks[0].is_long => return Err(Missing::Fold),
            Err(_) if may_detach && let Some(command) = self.detach(core, &mut round.tasks[0]) => {
                queues.put_back(round.hash, round.tasks.split_off(1));
                return Err(Missing::Thread(command));
            }
            Err(_) => {
                self.source.prefetch_for(core, round.tasks.make_contiguous());
                let missing = self.missing();
                // A root that the cache does not take is read again after each fetch, whose result must last until then.
                queues.of(round.hash).tree = self.source.take_unused_pages();
                let Some(command) = round.tasks[0].command() else { return Err(missing) };
                round.long_reply =
                    Some(command.with(|request| UnfinishedReply::of(core, request, command.to, missing))?);
                1
            }
        };
        if count < round.tasks.len() {
            assert!(!round.is_in_doubt(), "tasks in doubt stay together");
            queues.put_back(round.hash, round.tasks.split_off(count));
        }
        Ok(())
    }

    /// Prepares a long command for its thread, unless it has another obstacle than pages that are in the core's memory.
    #[cold]
    fn detach(&mut self, core: &mut Core, task: &mut Task) -> Option<Box<LongCommand>> {
        if !task.is_long || self.mode == CommitMode::Local && self.source.key.record().is_err() {
            return None;
        }
        if let Some(open) = self.source.tree() {
            if task.stops.fetches() % RUNS_PER_LEASE == RUNS_PER_LEASE - 1 && !open.obstacle.missing.is_empty() {
                return None;
            }
            let pages = std::mem::take(&mut open.obstacle.missing);
            self.source.load_pages(tree::Missing(pages));
            self.source.tree().filter(|open| open.obstacle.is_none())?;
        }
        task.stops.count_fetch(core);
        // The calls of a script on the thread stay unknown, and its key may expire before it returns.
        core.collections.script_reader = task.target().options.client;
        let waiters = task.command()?.with(|request| {
            let waiters = self.consult_observers(core, request);
            self.track(core, request, true);
            waiters
        });
        let mut key = DetachedKey::of(&mut self.source);
        key.waiters = waiters;
        let value_dot = self.birth.map(|birth| Dot::of_change(birth.clock, core.now.unix_ms));
        key.new_id = Some(self.source.new_id(&core.cluster, core.now.unix_ms, value_dot));
        key.tree = self.source.take_tree();
        let Origin::Client(parked) = &mut task.origin else { unreachable!("it has a command") };
        let mut command = LongCommand::new(core, parked.share(), key, task.stops.seed());
        command.continue_from(task.progress());
        Some(command)
    }

    /// Applies the deferred writes that stand beside a root.
    fn fold(&mut self, core: &Core) -> Result<(), Halt> {
        let object = self.source.object.filter(|object| self.mode == CommitMode::Paxos && object.needs_fold());
        match object.map(|object| self.edit(core.now.unix_ms, |draft| fold_into_tree(&object, draft))) {
            Some(Ok(tree_map)) => self.tree_map = tree_map,
            Some(Err(Stop::Missing(missing))) => {
                self.source.load_pages(missing);
                return Err(Halt::NotLoaded);
            }
            None | Some(Err(_)) => {}
        }
        Ok(())
    }

    /// Returns the number of tasks that have run; 0 if they have to run again, because a reply or a value has found no room.
    fn run_prefix(&mut self, core: &mut Core, round: &mut Round, own_writes: &OwnWrites) -> Result<usize, Halt> {
        let began_ns = core.timing_started_ns();
        let mut event_bytes = 0;
        let mut is_overdrawn = false;
        // The length of the value at the last reservation for it. That one also serves while the value at most doubles.
        let mut reserved_bytes = 0;
        let is_in_doubt = round.is_in_doubt();
        if round.settlement.has_applied() {
            return Ok(round.tasks.len());
        }
        for (at, task) in round.tasks.iter_mut().enumerate() {
            let may_end = at > 0 && !is_in_doubt;
            let has_many_events = event_bytes > core.collections.events.bytes_max;
            if may_end && (has_many_events || is_overdrawn || self.ends_before(core, task, began_ns, own_writes)) {
                return Ok(at);
            }
            if let Err(halt) = self.run_task(core, task) {
                return if may_end { Ok(at) } else { Err(halt) };
            }
            event_bytes += task.events.bytes();
            let value_bytes = self.change.value_bytes();
            if core.reservations.is_large(value_bytes) && value_bytes > 2 * reserved_bytes {
                if !self.reserve_for_value(core, task, is_in_doubt) {
                    // The next run replaces this reply, and does not count the command again.
                    task.reply = failures::reply(Failure::Busy).into();
                    // Only the first task of a batch can wait for memory.
                    task.is_solo |= at > 0;
                    return Ok(0);
                }
                reserved_bytes = value_bytes;
            }
            if let (TaskKind::Run(_), Some(to)) = (task.kind, task.command().map(|command| command.to))
                && !core.reservations.try_reserve(to, task.reply.len(), REPLY_COPIES)
            {
                if at == 0 && !is_in_doubt && !task.is_long && matches!(self.change, Change::None) {
                    // The next run replaces this reply, and does not count the command again.
                    task.reply = failures::reply(Failure::Busy).into();
                    return Ok(0);
                }
                core.reservations.overdraw(to);
                is_overdrawn = true;
            }
        }
        Ok(round.tasks.len())
    }

    /// Reserves the memory of a long value that a short command has made, as a script can. Returns false if the command has to
    /// wait, and run again.
    #[cold]
    fn reserve_for_value(&mut self, core: &mut Core, task: &Task, is_in_doubt: bool) -> bool {
        let bytes = self.change.value_bytes();
        let (TaskKind::Run(_), Some(command)) = (task.kind, task.command()) else { return true };
        if bytes <= command.bytes() || core.reservations.try_reserve(command.to, bytes, self.mode.record_copies()) {
            return true;
        }
        let must_commit = is_in_doubt || task.is_long || self.source.tree().is_some();
        if must_commit {
            core.reservations.overdraw(command.to);
        }
        must_commit
    }

    /// Whether further commands should wait for the commit.
    #[inline]
    pub(super) fn has_large_edits(&mut self) -> bool {
        self.source.tree().is_some_and(|open| open.has_large_edits())
            || self.source.pagination().is_some_and(|pagination| pagination.is_due(&self.change))
    }

    fn ends_before(&mut self, core: &Core, task: &Task, began_ns: u64, own_writes: &OwnWrites) -> bool {
        let has_large_edits = self.has_large_edits();
        let Some(object) = &self.source.object else {
            return has_large_edits || core.timing_started_ns().saturating_sub(began_ns) > core.time_slice_ns();
        };
        // The read has looked for the writes of the first task's connection only.
        let client = task.target().options.client;
        let hash = self.source.key.key.hash;
        let own = own_writes.last(client, hash);
        let is_large = object.encoded().len() > LARGE_ROOT_BYTES && self.change.is_of_tree();
        let time_max = if is_large { LARGE_ROOT_RUNS } else { limits::SHARED_CLAIM_RUNS };
        let own = own.filter(|own| own.dot.clock > core.cluster.view.dead && !own.has_expired(core.now.unix_ms));
        has_large_edits
            || own.is_some_and(|own| !object.covers(own.dot))
            || self.source.merges
                && own_writes.cart_writes(client, hash, core.now.unix_ms).any(|dot| !object.covers(dot))
            || u128::from(core.stopwatch_ns().saturating_sub(began_ns)) > time_max.as_nanos()
    }

    fn run_task(&mut self, core: &mut Core, task: &mut Task) -> Result<(), Halt> {
        if matches!(task.kind, TaskKind::ExpireFields) {
            task.events = Events::default();
        }
        match task.kind {
            TaskKind::Run(_) => self.run_command(core, task),
            TaskKind::Resolve(conflict) => {
                let exists = self.edit(core.now.unix_ms, |draft| matches!(draft.metadata(), Ok(Some(_))));
                let object = self.source.object.expect("only replicas report conflicts");
                if !conflict.is_lost(&object, if exists { self.birth } else { None }) {
                    return Ok(());
                }
                self.repeat_blind_write(core, task)
            }
            TaskKind::Settle(set) if set.is_unseen(&self.source.object.expect("only a cluster forwards")) => {
                self.repeat_blind_write(core, task)
            }
            TaskKind::Checkpoint => {
                self.source.load_log_to_drain()?;
                match self.edit(core.now.unix_ms, |draft| draft.rewrite_tree().map(drop)) {
                    Err(Stop::NotLoaded) => Err(Halt::NotLoaded),
                    // A root that cannot be opened stays as it is.
                    _ => Ok(()),
                }
            }
            // Only a client's write replaces siblings.
            TaskKind::ExpireFields if self.source.object.is_some_and(|it| it.is_folded() || it.has_hidden_values()) => {
                Ok(())
            }
            TaskKind::ExpireFields => {
                let passed_ms = core.collections.field_expiry.passed_ms(core.now.unix_ms);
                let removed = self.edit(core.now.unix_ms, |draft| remove_expired_fields(draft, passed_ms))?;
                core.counts.add(Metric::FieldsSwept, removed as u64);
                if removed > 0 {
                    task.events = core.event(EventClasses::HASH, "hexpired", self.source.key.key.bytes);
                }
                Ok(())
            }
            TaskKind::Settle(_)
            | TaskKind::Purge
            | TaskKind::Fold(_)
            | TaskKind::Fence(..)
            | TaskKind::Cleanup(_)
            | TaskKind::Rewrite => Ok(()),
            TaskKind::Lock(_) => unreachable!("the coordinator runs the commands"),
        }
    }

    /// Makes the change of a blind write again. It was admitted before, and its client will get that reply. Its scripts have
    /// ended in time.
    fn repeat_blind_write(&mut self, core: &mut Core, task: &Task) -> Result<(), Halt> {
        self.birth = None;
        let fullness = self.fullness.take();
        let slice = core.scripts.slice.take();
        let may_detach = std::mem::take(&mut self.may_detach);
        let command = task.command().expect("a client has written");
        let result = command.with(|request| self.run(core, request, &mut Vec::new()));
        self.fullness = fullness;
        core.scripts.slice = slice;
        self.may_detach = may_detach;
        result
    }

    /// Runs a client's command, and keeps its reply.
    fn run_command(&mut self, core: &mut Core, task: &mut Task) -> Result<(), Halt> {
        if let Some(mut command) = task.finished.take() {
            self.source.resume(command.take_tree());
            self.finished = Some(command);
            if self.mode == CommitMode::Local {
                self.source.key.note_commit();
            }
        } else if task.is_long && self.may_detach {
            return Err(Halt::NotLoaded);
        }
        if task.progress.is_some() {
            core.collections.progress = Some(task.progress().to_vec());
        }
        let mut out = std::mem::take(&mut core.collections.reply);
        out.clear();
        if task.stops.fetches() > 0 {
            core.collections.random = task.stops.seed();
        }
        let result = task.command().expect("the task has a client").with(|request| {
            self.run(core, request, &mut out)?;
            // A command whose batch is repeated has a reply already, and was counted.
            if task.reply.is_empty() {
                core.count_call(request.row, request.args, &out);
            }
            Ok::<_, Halt>(())
        });
        if task.stops.fetches() > 0 {
            core.collections.random = core.next_random();
        }
        if task.progress.is_some() {
            core.collections.progress = None;
        }
        task.is_long |= result == Err(Halt::NeedsThread);
        result?;
        task.events = core.collections.events.take();
        if mutated(Mutation::EventBeforeCommit) {
            core.notifier.commit(None, std::mem::take(&mut task.events));
        }
        if out.capacity() <= 4096 {
            task.reply = ReplyBytes::from_slice(&out);
            core.collections.reply = out;
        } else {
            task.reply = ReplyBytes::from_vec(out);
        }
        Ok(())
    }
}

/// The reason why a batch may not serve a command or make its change, as an error reply.
fn refusal(
    core: &Core,
    mode: CommitMode,
    request: &Request<'_>,
    object: &ReadObject<'_>,
    change: &Change,
) -> Option<Vec<u8>> {
    // A key that deferred writes have emptied keeps its type until they are folded.
    let typed = if object.is_folded() { object.shown().or(object.unfolded().visible()) } else { object.visible() };
    // Rule ST3 also holds for a script under `relaxed-commands`.
    if mode != CommitMode::Paxos
        && typed.and_then(|typed| typed.value).is_some_and(value::is_stream)
        && unit::has_writing_script(request.row, request.args)
        && !mutated(Mutation::StreamQuorumRead)
    {
        return Some(failures::reply(Failure::NoReplicas));
    }
    let stored = typed.map(|typed| TypedValue::of(typed.value.unwrap_or_default()).collection_type());
    let of_type = match change {
        Change::Expiry(_) => stored.flatten(),
        _ => change.collection_type(),
    }?;
    if !core.cluster.view.routes.supports(Feature::Collections) {
        let title = request.row.title();
        let mut error = Vec::new();
        let subject = if request.command() == Command::Exec { "A collection" } else { &title };
        table::refuse(&mut error, subject, &OLD_FORMAT);
        return Some(error);
    }
    let (Change::Expiry(new_ms) | Change::Set { expires_at_ms: new_ms, .. }) = *change else { return None };
    let old_ms = object.visible().map_or(0, |old| old.expires_at_ms);
    let extends = old_ms != 0 && !(1..=old_ms).contains(&new_ms);
    // Otherwise the stores could purge the collection before the deferred write that extends it is folded.
    let may_extend = || core.cluster.view.routes.supports(Feature::CumulativeWrites) && object.is_retained();
    let may_defer = mode == CommitMode::Deferred
        && (!extends || may_extend())
        && !object.is_paged()
        && typed.and_then(|typed| ExpirySummary::of(typed.value?)).is_none()
        && of_type.is_mergeable()
        && stored.is_none_or(|stored| stored == Some(of_type));
    (mode != CommitMode::Paxos && !may_defer && !mutated(Mutation::CollectionWithoutPaxos))
        .then(|| failures::reply(Failure::NoReplicas))
}

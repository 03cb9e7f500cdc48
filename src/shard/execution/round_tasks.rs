//! Runs the tasks of a CASPaxos round on one draft of their key, and suspends the key's rounds while its tree lacks pages
//! or a checkpoint.
//!
//! Invariant: a round runs a prefix of its tasks, and the others wait for the next. Tasks in doubt run all or none.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::{Dot, value};

use super::deferred::fold_into_tree;
use super::executor::run_handler;
use super::object::ReadObject;
use super::own_writes::OwnWrites;
use super::paxos::Round;
use super::proposers::{Job, Task};
use super::request::{ReplyBytes, Request};
use super::standalone::EngineKey;
use super::trees::{TreeSource, Trees, UNREADABLE, UnfinishedReply, paging};
use super::{Answers, Execution};
use crate::commands::call::{NotLoaded, Stop};
use crate::commands::draft::{Change, Draft, NewValue, Source};
use crate::commands::failures;
use crate::commands::paged::{OpenTree, Unavailable};
use crate::commands::table::refusals::OLD_FORMAT;
use crate::commands::table::{self, Command};
use crate::limits;
use crate::shard::core::Core;

/// The most fetches of one command. A script may need a few for each element that it reads.
const FETCHES_MAX: u16 = 10_000;
/// The most checkpoints that one command asks for.
const CHECKPOINTS_MAX: u8 = 3;

const TORN: &str = "ERR the collection has lost pages on all replicas; nothing was changed: `annulus admin salvage KEY` \
                    keeps the rest of it, or DEL it";
const PAGES_UNREACHABLE: &str =
    "NOQUORUM no node that answers has the pages of this collection; nothing was changed: check which nodes are down";
const NO_CHECKPOINT: &str = "NOQUORUM the pages of this collection cannot be written now; nothing was changed: check \
                             which nodes are down or full";
const NO_ROOM: &str =
    "BUSY other commands hold too many pages of large collections; nothing was changed: send it again later";
const TOO_MANY_FETCHES: &str =
    "BUSY the command needs more pages than this node can fetch for it; nothing was changed: ask for fewer elements";

impl Round {
    /// The reason why this round may not make a command's change, as an error reply.
    fn refusal(&self, core: &Core, request: &Request<'_>, object: &ReadObject<'_>, change: &Change) -> Option<Vec<u8>> {
        // A key that deferred writes have emptied keeps its type until they are folded.
        let typed = if object.is_folded() { object.shown() } else { object.visible() };
        let stored = typed.map(|_| object.collection_type());
        let of_type = match change {
            Change::Expiry(_) => stored.flatten(),
            _ => change.collection_type(),
        }?;
        if !core.cluster.view.routes.knows_conflicts() {
            let (title, mut error) = (request.row.title(), Vec::new());
            table::refuse(
                &mut error,
                if request.command() == Command::Exec { "A collection" } else { &title },
                &OLD_FORMAT,
            );
            return Some(error);
        }
        // The stored collection would expire before the deferred write that extends it is folded.
        let (Change::Expiry(new_ms) | Change::Set { expires_at_ms: new_ms, .. }) = *change else { return None };
        let old_ms = object.visible().map_or(0, |old| old.expires_at_ms);
        let extends = old_ms != 0 && !(1..=old_ms).contains(&new_ms);
        let may_defer = !extends
            && !object.is_paged()
            && self.merges()
            && of_type.is_mergeable()
            && stored.is_none_or(|stored| stored == Some(of_type));
        (!self.is_paxos && !may_defer && !mutated(Mutation::CollectionWithoutPaxos))
            .then(|| failures::reply(Failure::NoReplicas))
    }
}

/// Runs a client's command on a round's draft, and keeps its reply.
fn run_command(
    core: &mut Core,
    round: &mut Round,
    at: usize,
    object: &ReadObject<'_>,
    draft: &mut Draft<'_>,
) -> Result<(), NotLoaded> {
    let (task, mut out) = (&round.tasks[at], std::mem::take(&mut core.collections.reply));
    out.clear();
    if task.stops.fetches > 0 {
        core.collections.random = task.stops.seed;
    }
    let result = task.command.with(|request| {
        let change = run_handler(core, request, draft, &mut out)?;
        match round.refusal(core, request, object, &change) {
            Some(error) => {
                out = error;
                // Such a round refuses every change of a tree, so none has to stay.
                draft.close_tree();
            }
            None => draft.apply(change, request.args),
        }
        // A command whose round is repeated has a reply already, and was counted.
        if matches!(task.job, Job::Run(_)) && task.reply.is_empty() {
            core.count_call(request.row, request.args, &out);
        }
        Ok(())
    });
    if task.stops.fetches > 0 {
        core.collections.random = core.next_random();
    }
    if matches!(task.job, Job::Run(_)) && result.is_ok() {
        round.tasks[at].reply = ReplyBytes::from_slice(&out);
    }
    if out.capacity() <= 4096 {
        core.collections.reply = out;
    }
    result
}

/// Runs as many tasks as can share the round. Returns their number, and the birth of the key's value after them.
fn run_prefix(
    core: &mut Core,
    round: &mut Round,
    object: &ReadObject<'_>,
    draft: &mut Draft<'_>,
    own_writes: &OwnWrites,
) -> Result<(usize, Option<Dot>), NotLoaded> {
    let began_ns = (round.tasks.len() > 1).then(|| core.stopwatch_ns());
    let mut birth = object.visible().map(|shown| shown.made_by());
    for at in 0..round.tasks.len() {
        let (task, may_end) = (&round.tasks[at], at > 0 && round.doubt.is_none());
        if may_end {
            // The read has looked for the last write of the first task's connection only.
            let own = own_writes.last(task.command.asker.client, round.hash);
            let own = own.filter(|own| own.dot.clock > core.cluster.view.dead && !own.has_expired(core.now.unix_ms));
            let spent_ns = began_ns.map_or(0, |began_ns| core.stopwatch_ns().saturating_sub(began_ns));
            if own.is_some_and(|own| !object.covers(own.dot))
                || u128::from(spent_ns) > limits::SHARED_CLAIM_RUNS.as_nanos()
                || draft.tree().is_some_and(|open| open.has_large_edits())
            {
                return Ok((at, birth));
            }
        }
        match &task.job {
            Job::Run(_) => {}
            Job::Resolve(conflict)
                if conflict.is_lost(object, birth.filter(|_| matches!(draft.metadata(), Ok(Some(_))))) =>
            {
                birth = None
            }
            Job::Checkpoint => {
                // A root that cannot be opened stays as it is.
                draft.rewrite_tree().ok();
                continue;
            }
            Job::Resolve(_) | Job::Purge | Job::Fence(..) => continue,
        }
        match run_command(core, round, at, object, draft) {
            Ok(()) => {}
            Err(NotLoaded) if may_end => return Ok((at, birth)),
            Err(NotLoaded) => return Err(NotLoaded),
        }
    }
    Ok((round.tasks.len(), birth))
}

/// Applies the deferred writes that stand beside a root.
fn fold(round: &Round, object: &ReadObject<'_>, draft: &mut Draft<'_>) -> Result<(), NotLoaded> {
    let needs_fold = round.is_paxos && object.is_folded() && object.is_paged();
    let Some(Err(Stop::Missing(missing))) = needs_fold.then(|| fold_into_tree(object, draft)) else { return Ok(()) };
    draft.load_pages(missing);
    Err(NotLoaded)
}

impl<D: Disk> Execution<D> {
    /// Runs the tasks of a round, unless an earlier write `has_applied` them. Returns their change, with a tree as its
    /// encoded root, and the value dot of a value that it sets. The error is the key's tree, if it has an obstacle.
    pub(super) fn run_tasks(
        &mut self,
        core: &mut Core,
        round: &mut Round,
        object: ReadObject<'_>,
        has_applied: bool,
    ) -> Result<(Change, Option<Dot>), Box<OpenTree>> {
        core.start_timing();
        let first = &round.tasks[0];
        // Only the pages of a tree need the engine, and they have names of their own.
        let key = annulus_engine::Key { bytes: &[], partition: first.command.partition, hash: round.hash };
        let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms);
        let mut source = TreeSource::new(stored, &mut self.trees, paging(core));
        source.show(object, self.proposers.of(round.hash).tree.take());
        source.set_never_waits(round.doubt.is_some() || object.is_folded() || first.stops.has_waited);
        let mut draft = Draft::new(&mut source, &[], core.now.unix_ms);
        let ran = fold(round, &object, &mut draft).and_then(|()| match has_applied {
            true => Ok((round.tasks.len(), object.visible().map(|shown| shown.made_by()))),
            false => run_prefix(core, round, &object, &mut draft, &self.own_writes),
        });
        let mut change = draft.into_change();
        let (count, birth) = match ran {
            Ok(ran) => ran,
            Err(NotLoaded) => {
                source.prefetch_for(core, round.tasks.make_contiguous());
                let open = source.take_tree().expect("the object is here, so the tree has stopped the command");
                round.long_reply = Some(Box::new(UnfinishedReply::of(&round.tasks[0].command, open)?));
                round.tasks[0].command.with(|request| core.count_call(request.row, request.args, &[]));
                (1, None)
            }
        };
        if count < round.tasks.len() {
            self.proposers.put_back(round.hash, round.tasks.split_off(count));
        }
        // Without Paxos the read may be stale, so a value that is not derived from it counts as new.
        let keeps_birth = round.is_paxos || matches!(change, Change::Set { value: NewValue::Derived(_), .. });
        // An older build would sort the value dot of a change below that of a copy.
        let is_marked = core.cluster.view.routes.knows_conflicts();
        let is_copy = matches!(round.tasks[0].job, Job::Checkpoint) && !object.is_folded();
        let value_dot = birth.filter(|_| keeps_birth).map(|birth| match object.shown() {
            Some(root) if is_copy => root.value_dot_of_copy(),
            _ if is_marked => Dot::of_change(birth.clock, core.now.unix_ms),
            _ => birth,
        });
        let merges = core.collections.additions.is_some();
        if let Some((open, trees)) = source.tree_to_write(core, &change, merges, value_dot)
            && let Change::Set { value: new, .. } = &mut change
        {
            let mut root = trees.encode_root(core, open, is_copy);
            value::set_only_removes(&mut root.stored, value::only_removes(new.bytes(&[])));
            if let Some(checkpoint) = root.checkpoint {
                value::set_stable(&mut root.stored);
                round.checkpoint = Some(Box::new((*checkpoint, value_dot)));
            }
            *new = NewValue::Collection(root.stored);
        }
        Ok((change, value_dot))
    }

    /// Suspends the rounds of a key until its tree's obstacle is gone, or fails the first task.
    pub(super) fn wait_for_tree(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        mut open: Box<OpenTree>,
    ) {
        open.roll_back();
        let is_unavailable = open.obstacle.missing.iter().any(|id| open.unavailable.contains_key(id));
        if is_unavailable && std::mem::take(&mut round.tasks[0].is_quorum_read) {
            // A quorum read may show a root that is older than its pages. Only a Paxos round proves that they are lost.
            round.tasks[0].needs_majority = open.unavailable.values().any(|why| *why == Unavailable::Lost);
            open.obstacle = Default::default();
            self.proposers.of(round.hash).tree = Some(open);
            return self.proposers.retry(round.hash, round.tasks);
        }
        if round.tasks[0].stops.fetches == 0 {
            // The pages of earlier commands must not count against this one.
            open.distrust_check();
            open.tree.unload_pages(open.tree.memory_bytes().saturating_sub(self.loaded_bytes_max() / 2));
        }
        let (hash, tree, is_log_full) = (round.hash, open.tree.id(), open.obstacle.is_log_full);
        if let Some(text) = self.reason_to_give_up(&round.tasks[0], &open) {
            self.trees.cache.put(hash, open);
            if round.doubt.is_some() {
                return self.give_up_in_doubt(core, answers, &round);
            }
            self.proposers.put_back(hash, round.tasks.split_off(1));
            let (task, mut error) = (&round.tasks[0], Vec::new());
            writer::error(&mut error, &text);
            if self.proposers.end_task(task) {
                task.command.with(|request| core.count_call(request.row, request.args, &error));
                self.finish(core, answers, task.command.queue(), task.command.to, &error);
            }
            return self.proposers.go_on(hash);
        }
        let together = if round.doubt.is_some() { round.tasks.len() } else { 1 };
        for task in round.tasks.iter_mut().take(together).filter(|_| !is_log_full) {
            task.stops.seed = if task.stops.fetches == 0 { core.next_random() } else { task.stops.seed };
            task.stops.fetches = task.stops.fetches.saturating_add(1);
        }
        let (first, mut checkpoint) = (&mut round.tasks[0], None);
        let partition = first.command.partition;
        if is_log_full && self.trees.is_checkpointing(tree) {
            first.stops.has_waited = true;
        } else if is_log_full {
            first.stops.checkpoints += 1;
            checkpoint = Some(first.command.with(|request| Task::internal(core, *request.the_key(), Job::Checkpoint)));
        }
        // The time for the round begins anew.
        self.proposers.of(hash).tries = 0;
        match round.doubt {
            Some(doubt) => self.proposers.of(hash).in_doubt = Some(Box::new((round.tasks, *doubt))),
            None => self.proposers.put_back(hash, round.tasks),
        }
        if !is_log_full {
            return self.fetch(hash, partition, open);
        }
        self.trees.cache.put(hash, open);
        let Some(checkpoint) = checkpoint else { return self.trees.await_checkpoint(tree) };
        self.proposers.push_front(checkpoint);
        self.proposers.retry(hash, Default::default());
    }

    /// The error of a task that cannot get past its tree's obstacle.
    fn reason_to_give_up(&self, task: &Task, open: &OpenTree) -> Option<String> {
        let bytes_max = self.loaded_bytes_max();
        let text = match open.obstacle.missing.iter().find_map(|id| open.unavailable.get(id)) {
            Some(Unavailable::Lost) => TORN,
            Some(Unavailable::Unreachable) => PAGES_UNREACHABLE,
            Some(Unavailable::Unreadable) => UNREADABLE,
            None if open.obstacle.is_log_full => {
                (task.stops.checkpoints == CHECKPOINTS_MAX).then_some(NO_CHECKPOINT)?
            }
            None if open.tree.memory_bytes() > bytes_max => {
                let advice = "nothing was changed: ask for fewer elements at once, by ranges, counts or a scan";
                return Some(format!(
                    "ERR the command needs more than {} MiB of the collection; {advice}",
                    bytes_max >> 20
                ));
            }
            None if task.stops.fetches > 0
                && Trees::lacks_room(open.tree.memory_bytes(), self.trees.held_bytes(), bytes_max) =>
            {
                NO_ROOM
            }
            None => (task.stops.fetches == FETCHES_MAX).then_some(TOO_MANY_FETCHES)?,
        };
        Some(text.to_owned())
    }
}

//! The accept phase of a round: encodes its batch's change, decides whether a write is needed, and sends it.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::Reach;
use annulus_cluster::data_plane::event::{Event, Put};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::value::{self, or_map};
use annulus_object::{Actor, Context, Dot, Write};

use super::{Round, Sent, write_for};
use crate::bugs;
use crate::commands::draft::{Change, NewValue};
use crate::commands::read_object::ReadObject;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::acceptors::round_options;
use crate::shard::execution::batch::Batch;
use crate::shard::execution::conflict::RepeatedSet;
use crate::shard::execution::deferred::defer;
use crate::shard::execution::folds::collected;
use crate::shard::execution::merging::add_versions;
use crate::shard::execution::operations::WriteFacts;
use crate::shard::execution::protocol_requests::put_request;
use crate::shard::execution::receipts::{add_collection_receipt, add_receipt, history_clock, receipts_of};
use crate::shard::execution::suspects::request_options;
use crate::shard::execution::task::{CommitMode, Task, TaskKind};
use crate::shard::execution::trees::is_fence;
use crate::shard::execution::write_set::{WriteSet, copy_for_receipt, value_dot_of};
use crate::shard::execution::{Answers, Execution};

/// Whether a round without a change has to make its key's value the only sibling.
#[inline]
fn must_clean(round: &Round, object: &ReadObject<'_>) -> bool {
    let has = |is_kind: fn(TaskKind) -> bool| round.tasks.iter().any(|task| is_kind(task.kind));
    let is_cleanup = has(|kind| matches!(kind, TaskKind::Resolve(_) | TaskKind::Settle(_)))
        || has(|kind| matches!(kind, TaskKind::Purge)) && !object.is_persistent() && !object.awaits_merge()
        || has(|kind| matches!(kind, TaskKind::Fold(_))) && object.has_obsolete_pinned();
    let must_clean = is_cleanup && object.has_hidden_values() && !mutated(Mutation::ReplacedValueStays);
    // Only a Paxos round rewrites a collection (rule G1). It also fences a write in doubt, and folds deferred ones.
    if round.mode == CommitMode::Paxos {
        must_clean || round.is_in_doubt() || object.is_folded()
    } else {
        must_clean && object.collection_type().is_none() && object.merging_map().is_none() && !object.is_folded()
    }
}

/// Whether a round follows a plain write that a Paxos write in flight or in doubt could still hide (rule S25).
#[inline]
fn must_supersede_unread(round: &Round) -> bool {
    let may_be_hidden = |task: &Task| matches!(task.kind, TaskKind::Resolve(conflict) if conflict.may_be_hidden());
    round.mode == CommitMode::Paxos
        && round.tasks.iter().any(may_be_hidden)
        && !bugs::SECOND_ROUND_WRITES_NOTHING.is_on()
        && !mutated(Mutation::ReplacedValueStays)
}

/// Whether a key has siblings that a copy of its value may spare (rule S21). Released versions replace them.
#[inline]
fn keeps_siblings(core: &Core, object: &ReadObject<'_>) -> bool {
    object.has_rivals()
        && core.cluster.view.routes.supports(Feature::Transactions)
        && !mutated(Mutation::RewriteDropsSiblings)
}

/// Only a write of this round proves that the state which it has seen is committed.
#[inline]
fn must_commit(core: &Core, round: &Round, object: &ReadObject<'_>, reach: Reach) -> bool {
    let needs_proof = |task: &Task| match task.kind {
        TaskKind::Run(_) => reach != Reach::Owners && !(keeps_siblings(core, object) && object.needs_no_rewrite()),
        // The engine of a standalone node also stops at a deferred write that has expired.
        TaskKind::Cleanup(_) => {
            core.cluster.is_standalone() || reach != Reach::Owners && !mutated(Mutation::CleanupTrustsQuorumRead)
        }
        TaskKind::Settle(_) | TaskKind::Rewrite => true,
        _ => false,
    };
    round.intent.is_some()
        || must_supersede_unread(round)
        || round.mode == CommitMode::Paxos && round.tasks.iter().any(needs_proof) && object.latest().is_some()
}

impl<D: Disk> Batch<'_, D> {
    /// Takes its change, with a tree as its encoded root.
    #[inline]
    pub(in crate::shard::execution) fn take_write_set(
        &mut self,
        core: &Core,
        round: &mut Round,
        object: &ReadObject<'_>,
    ) -> WriteSet {
        // Without Paxos the read may be stale, so a value that is not derived from it counts as new.
        let keeps_birth =
            round.mode == CommitMode::Paxos || matches!(self.change, Change::Set { value: NewValue::Derived(_), .. });
        let value_dot = match self.birth {
            Some(birth) if keeps_birth => Some(value_dot_of(core, object, &self.change, birth, self.source.is_copy)),
            _ => None,
        };
        if let Some(mut root) = self.source.encode_root(core, &self.change, value_dot)
            && let Change::Set { value: new, .. } = &mut self.change
        {
            round.checkpoint = root.checkpoint.map(|checkpoint| Box::new((*checkpoint, value_dot)));
            let is_image = matches!(round.tasks[0].kind, TaskKind::Lock(_));
            if round.checkpoint.is_some() || !is_image && round.precedes_checkpoint(object) {
                value::set_stable(&mut root.stored);
            }
            *new = NewValue::Collection(root.stored);
        }
        WriteSet { change: std::mem::take(&mut self.change), value_dot, tree_map: self.tree_map.take() }
    }
}

impl<D: Disk> Execution<D> {
    /// Gives a collection its stored form: with versions and a receipt, or as a deferred write.
    pub(in crate::shard::execution) fn encode(
        &mut self,
        core: &mut Core,
        round: &mut Round,
        object: &ReadObject<'_>,
        write_set: &mut WriteSet,
        additions: Option<or_map::Edits>,
    ) {
        if let Some(edits) = additions.as_ref()
            && round.mode == CommitMode::Paxos
        {
            add_versions(core, &mut self.proposer_ids, round, object, write_set, edits);
        }
        let target = round.tasks[0].target();
        let partition = target.key.partition;
        if round.settlement.has_applied() {
            // Only deferred writes have changed the tree. The receipt of the earlier write stays.
            if let Change::Set { value: NewValue::Collection(stored), .. } = &mut write_set.change {
                receipts_of(self.engine(), core, partition, object).append_to(stored);
            }
            return;
        }
        let mut sent = if write_set.change == Change::None { Sent::NoChange } else { Sent::Other };
        if round.only_runs_commands() {
            sent = add_receipt(self.engine(), core, partition, object, write_set, round.is_conditional);
            self.note_ballot(round);
        } else if round.mode == CommitMode::Paxos {
            if !matches!(round.tasks[0].kind, TaskKind::Lock(_)) {
                copy_for_receipt(write_set, object);
            }
            if matches!(sent, Sent::Other)
                && let Some(set) = RepeatedSet::of(&round.tasks, object)
            {
                sent = Sent::RepeatedSet(set, core.now_us());
                self.note_ballot(round);
            }
            sent =
                add_collection_receipt(self.engine(), core, partition, object, &mut write_set.change).unwrap_or(sent);
        } else if round.mode == CommitMode::Deferred
            && let Some(deferred) =
                defer(core, target.policy, object, &write_set.change, &additions.unwrap_or_default())
        {
            sent = Sent::Deferred;
            core.counts.add(Metric::WritesDeferred, u64::from(deferred != Change::None));
            *write_set = WriteSet { change: deferred, value_dot: None, tree_map: None };
        }
        round.settlement.on_sent(sent);
    }

    /// Keeps the ballot of a round that has had a prepare phase, in case its write ends in doubt.
    #[inline]
    fn note_ballot(&mut self, round: &mut Round) {
        let ballot = round.prepare.and_then(|prepare| self.replication.ballot_of_round(prepare, round.hash));
        round.settlement.set_ballot(ballot);
    }

    /// Sends a round's write, or ends the round if it needs none.
    pub(super) fn commit(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        object: &ReadObject<'_>,
        reach: Reach,
        WriteSet { change, value_dot, .. }: WriteSet,
    ) {
        // The write would replace the values of DYN.PUT, so the pages stay until a client has merged those (rule S22).
        round.is_fence =
            matches!(round.tasks[0].kind, TaskKind::Fence(tree) if !object.awaits_merge() && is_fence(tree, object));
        let must_fence = round.is_fence && !(reach == Reach::Owners && object.is_lasting_paxos_write());
        let changed = write_for(round.target(), object, &change, value_dot);
        let knows_births = core.cluster.view.routes.supports(Feature::ValueDots);
        let rewrite = || if knows_births { object.rewrite_with_birth() } else { object.rewrite() };
        let collected = match round.tasks[0].kind {
            TaskKind::Fold(horizon) => collected(object, horizon, self.engine().clock()),
            _ => None,
        };
        let changed = changed.or_else(|| Some(Write { value: Some(collected.as_ref()?), ..rewrite() }));
        let (write, sparing) = match changed {
            Some(write) => (write, None),
            // This write only ends the doubt, so it keeps the values that await a client's merge (rule S22).
            None if round.is_in_doubt() && object.awaits_merge() && object.has_room_for_copy() => {
                object.rewrite_of_image()
            }
            None if must_fence || must_clean(&round, object) => (rewrite(), None),
            None if !must_commit(core, &round, object, reach) => {
                self.release(core, &round);
                return self.on_committed(core, answers, round, None);
            }
            None if round.intent.is_some() || matches!(round.tasks[0].kind, TaskKind::Cleanup(_)) => {
                object.rewrite_of_image()
            }
            None if keeps_siblings(core, object) && object.has_room_for_copy() => object.rewrite_keeping_siblings(),
            None => (rewrite(), None),
        };
        round.spared = sparing.is_some().then(|| Box::new(object.context()));
        // Under last-writer-wins the fence of an absent key must not count as a new delete.
        let write = match round.tasks[0].kind {
            TaskKind::Fence(tree) if object.latest().is_none() => {
                Write { value_dot: Some(Dot::new(tree.birth(), Actor::CLAIMS)), ..write }
            }
            _ => write,
        };
        assert!(round.mode >= CommitMode::Quorum, "a batch of reads writes nothing");
        round.tells_old_version = changed.is_none() && round.tasks[0].tells_version();
        let replaces = !matches!(round.settlement.sent(), Sent::Deferred) || mutated(Mutation::DeferredWriteReplaces);
        let target = round.target();
        let mut context = match sparing {
            _ if !replaces => Context::default(),
            Some(sparing) => sparing,
            None if round.mode == CommitMode::Paxos => object.context_after_prepare(core.cluster.has_promise_reports()),
            None => object.context_to_replace(),
        };
        if must_fence || matches!(round.tasks[0].kind, TaskKind::Rewrite) {
            // A write that covers more than it has read is not purged before the GC horizon passes it.
            let past = history_clock(self.engine(), &core.cluster, target.key.partition, object);
            context.insert(Dot::new(past.next(), Actor::CLAIMS));
        }
        if let TaskKind::Settle(set) = round.tasks[0].kind {
            set.cover(&mut context);
        }
        self.tasks.of(round.hash).begin_commit(core);
        let token = self.operations.begin_round(core, target, WriteFacts::of(&write));
        let put = Put { context: Some(&context), ..put_request(core, token, target, write) };
        // A command that cannot go on without a majority gains nothing from an early doubt.
        let is_exact = round.tasks.iter().all(|task| task.needs_majority() && task.command().is_some());
        let options = if is_exact { request_options(core, target) } else { round_options(core, target) };
        let options = options.with_if(RequestOptions::HAS_RECEIPT, round.can_settle());
        match round.prepare {
            Some(claim) => self.tell_with(core, Event::ClaimedPut { claim, put }, options),
            None if round.is_conditional => self.accept_if_unchanged(core, &put, object.latest(), options),
            None => self.tell_with(core, Event::Put(put), options),
        }
        if mutated(Mutation::CheckpointBeforeCommit) {
            self.trees.checkpoint_after(core, &mut round, Dot::new(object.highest(), Actor::CLAIMS));
        }
        self.operations.keep_round(token, round);
    }
}

//! The participant's vote in a cluster: it writes an intent for a changed key, and validates one that was only read (rules
//! TX2 to TX4).
//!
//! Invariant: a key with an intent stays locked on its core until the decision.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::{Answer, Effects, Failure, Reach};
use annulus_cluster::data_plane::event::{Event, Put};
use annulus_cluster::transaction::decision::{Decision, Outcome};
use annulus_engine::{Disk, Engine};
use annulus_object::value::transaction::{BatchId, Intent};
use annulus_object::{Context, Dot, Write, value};

use super::{HeldLock, Vote};
use crate::bugs;
use crate::commands::consistency::ClientOptions;
use crate::commands::draft::Change;
use crate::commands::read_object::{Folded, ReadObject, without_removed};
use crate::commands::transaction::KeyResult;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::batch::{Base, Batch};
use crate::shard::execution::engine_key::EngineKey;
use crate::shard::execution::operations::Purpose;
use crate::shard::execution::own_writes::{OwnWrite, Written};
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::paxos::{Round, write_for};
use crate::shard::execution::protocol_requests::put_request;
use crate::shard::execution::request::Target;
use crate::shard::execution::suspects::request_options;
use crate::shard::execution::task::CommitMode;
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::transaction::outcomes::outcome_of;
use crate::shard::execution::transaction::{CleanupWaiter, TransactionRequest};
use crate::shard::execution::write_set::WriteSet;

/// A participant's intent.
pub(super) struct Voting {
    writers: Vec<u64>,
    /// See [`OwnWrite::absent_from_ms`].
    absent_from_ms: u64,
    dot: Option<Dot>,
}

/// Whether a value was flushed or evicted since its lock, or has expired and would come back.
fn has_vanished<D: Disk>(
    core: &Core,
    engine: &Engine<D>,
    round: &Round,
    object: &ReadObject<'_>,
    after: Option<Write<'_>>,
) -> bool {
    let Some(shown) = object.visible() else { return false };
    let current = without_removed(
        object.encoded(),
        engine.eviction_horizon(round.target().key.partition),
        core.cluster.view.dead,
    );
    let lives_on = |after: Write<'_>| after.value.is_some() && !(1..=core.now.unix_ms).contains(&after.expires_at_ms);
    *current != *object.encoded() || !shown.is_live(core.now.unix_ms) && after.is_some_and(lives_on)
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution::transaction) fn on_prepare(
        &mut self,
        core: &mut Core,
        id: Option<BatchId>,
        hash: u128,
        result: KeyResult,
        is_optimistic: bool,
    ) {
        let held = self.transactions.locks.take(hash);
        if held.is_optimistic {
            self.relock(core, *held, id, result);
        } else {
            self.vote_under_lease(core, held, id, result, is_optimistic);
        }
    }

    /// `is_optimistic` says whether any lock of the batch is.
    pub(super) fn vote_under_lease(
        &mut self,
        core: &mut Core,
        mut held: Box<HeldLock>,
        id: Option<BatchId>,
        mut result: KeyResult,
        is_optimistic: bool,
    ) {
        let hash = held.round.hash;
        let HeldLock { round, object, reach, read_ms, voting, .. } = &mut *held;
        let object = ReadObject::new(object, *read_ms);
        let folded = Folded::of(&object, *read_ms);
        let object = object.with(folded.as_ref());
        let writers = std::mem::take(&mut result.writers);
        // Such a delete votes among the writes, so it needs an intent even if its key is absent (rule TX30).
        let needs_intent = is_optimistic && result.change == Change::Delete && !bugs::ABSENT_DELETE_VOTES_EARLY.is_on();
        let WriteSet { change, value_dot, .. } = self.encode_result(core, round, object, result);
        let after = write_for(round.target(), &object, &change, value_dot).or(needs_intent.then_some(Write::DELETE));
        if has_vanished(core, self.engine(), round, &object, after) {
            return self.vote(core, held, Vote { failure: Some(Failure::Busy), ..Vote::default() });
        }
        // A rollback can write only one value, and a superseded write in doubt may take the others along (rule S22).
        if after.is_some() && object.awaits_merge() && !mutated(Mutation::IntentReplacesSiblings) {
            return self.vote(core, held, Vote { failure: Some(Failure::TooManySiblings), ..Vote::default() });
        }
        let (before, sparing) = if after.is_none() && round.intent.is_some() {
            object.rewrite_of_image()
        } else {
            object.rewrite_keeping_siblings()
        };
        let keeps_siblings = sparing.is_some();
        let context = sparing.unwrap_or_else(|| object.context_after_prepare(core.cluster.has_promise_reports()));
        let is_chosen = (*reach == Reach::Owners || object.latest().is_none() || object.needs_no_rewrite())
            && !matches!(round.intent, Some(Outcome::Unlisted(_)));
        match (after, id) {
            (Some(after), Some(id)) => {
                let mut intent =
                    Intent::new(id, round.target().key.bytes, object.context_to_replace(), before, after).encode();
                if round.precedes_checkpoint(&object) {
                    value::set_stable(&mut intent);
                }
                // As in any round, only a new value competes with a plain write that has arrived since the prepare.
                let birth = after.value_dot.or(object.visible().map(|shown| shown.made_by())).map(|birth| birth.clock);
                let birth = birth.or(keeps_siblings.then(|| object.highest()));
                let value_dot = birth.map(|birth| Dot::of_change(birth, core.now.unix_ms));
                let absent_from_ms = after.value.map_or(OwnWrite::DELETED, |_| after.expires_at_ms);
                let expires_at_ms = if mutated(Mutation::IntentExpires) { after.expires_at_ms } else { 0 };
                *voting = Some(Voting { writers, absent_from_ms, dot: None });
                // The protocol makes several more copies of a large value.
                drop(change);
                self.write_under_lock(
                    core,
                    round,
                    Write { value_dot, ..Write::value(&intent, expires_at_ms) },
                    &context,
                );
            }
            (Some(after), None) => {
                assert!(mutated(Mutation::LoneWriteSkipsIntent), "a batch with changes has an id");
                self.write_under_lock(core, round, after, &context);
            }
            (None, _) if !is_chosen && !mutated(Mutation::UnchosenReadNotRewritten) => {
                self.write_under_lock(core, round, before, &context);
            }
            (None, _) if mutated(Mutation::ReadsNotValidated) => return self.vote(core, held, Vote::default()),
            (None, _) => {
                let token = self.operations.begin_internal(
                    core,
                    &round.target().key,
                    Purpose::Transaction(TransactionRequest::Vote(hash)),
                );
                self.validate_round(core, round.prepare.take().expect("a lock votes once"), token, hash);
                held.object = Vec::new();
            }
        }
        self.transactions.locks.keep(held);
    }

    /// Gives a change the stored form that a round of its own would, and leaves its tree to the cache.
    fn encode_result(
        &mut self,
        core: &mut Core,
        round: &mut Round,
        object: ReadObject<'_>,
        result: KeyResult,
    ) -> WriteSet {
        let name = OwnedKey::of(&round.target().key);
        let key = name.borrow();
        let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms);
        let base = Base::Replicas { mode: CommitMode::Paxos, object, merges: result.additions.is_some() };
        let mut batch = Batch::new(core, base, stored, &mut self.trees, &mut self.observers);
        batch.resume(result.change, result.tree);
        batch.birth = object.visible().map(|shown| shown.made_by());
        let mut write_set = batch.take_write_set(core, round, &object);
        drop(batch);
        self.encode(core, round, &object, &mut write_set, result.additions);
        write_set
    }

    fn write_under_lock(&mut self, core: &Core, round: &mut Round, write: Write<'_>, context: &Context) {
        let claim = round.prepare.take().expect("a lock votes once");
        let target = round.target();
        let token = self.operations.begin_internal(
            core,
            &target.key,
            Purpose::Transaction(TransactionRequest::Vote(round.hash)),
        );
        let put = Put { context: Some(context), ..put_request(core, token, target, write) };
        // A doubt only aborts the batch.
        let options = request_options(core, target).with_if(RequestOptions::HAS_RECEIPT, true);
        self.tell_with(core, Event::ClaimedPut { claim, put }, options);
    }

    pub(in crate::shard::execution::transaction) fn on_vote_answer(
        &mut self,
        core: &Core,
        hash: u128,
        answer: &Answer,
        effects: &Effects,
    ) {
        let mut held = self.transactions.locks.take(hash);
        let (dot, context, beside) = match answer {
            Answer::Failed(failure) => {
                return self.vote(core, held, Vote { failure: Some(*failure), ..Vote::default() });
            }
            Answer::Found { reach, .. } => {
                return self.vote(core, held, Vote { has_unread: *reach != Reach::Owners, ..Vote::default() });
            }
            Answer::Written { dot, context, .. } => (*dot, context, None),
            Answer::WrittenBeside { dot, context, newest } => (*dot, context, Some(*newest)),
        };
        self.on_key_rewritten(core, hash);
        let has_unread = beside.is_some_and(|newest| !ReadObject::new(&held.object, held.read_ms).covers(newest));
        if has_unread {
            self.tasks.clean_after(&mut held.round);
        }
        if mutated(Mutation::ImageCheckpointedEarly) {
            self.transactions.cleanups.defer_checkpoint(&mut held.round, dot);
            self.on_key_rewritten(core, hash);
        }
        if let Some(voting) = &mut held.voting {
            voting.dot = Some(dot);
            // The clients may get their replies before this core gets the decision.
            let own = OwnWrite { dot, has_no_siblings: true, absent_from_ms: voting.absent_from_ms };
            let target = held.round.target();
            for client in &voting.writers {
                let target = Target { options: ClientOptions { client: *client, ..target.options }, ..target };
                self.own_writes.note_with_cart(
                    core,
                    &self.cart_cache,
                    target,
                    Written { own, context: effects.bytes(context) },
                );
            }
        }
        self.vote(core, held, Vote { has_unread, ..Vote::default() });
    }

    fn vote(&mut self, core: &Core, held: Box<HeldLock>, vote: Vote) {
        let vote = Vote { has_intent: held.voting.is_some(), ..vote };
        let message = Message::Voted { number: held.batch.number, hash: held.round.hash, vote };
        self.transactions.mailbox.send(held.batch.core, message);
        if vote.has_intent { self.transactions.locks.keep(held) } else { self.end_lock(core, &held) }
    }

    pub(in crate::shard::execution::transaction) fn on_finish(
        &mut self,
        core: &Core,
        id: BatchId,
        hash: u128,
        decision: Decision,
        is_large: bool,
    ) {
        let mut held = self.transactions.locks.take(hash);
        let mut waiter = CleanupWaiter::Nobody;
        if decision == Decision::Committed {
            waiter = CleanupWaiter::Entry(held.batch);
            match held.voting.as_ref().and_then(|voting| voting.dot) {
                Some(dot) => self.transactions.cleanups.defer_checkpoint(&mut held.round, dot),
                None => assert!(mutated(Mutation::CommitBeforeIntents), "a commit follows all its intents"),
            }
        }
        self.transactions.outcomes.remember(id, outcome_of(decision));
        self.transactions.cleanups.schedule(core, &held.round.target().key, waiter, is_large);
        self.end_lock(core, &held);
    }
}

//! The participant's first vote in a cluster: it writes an intent for a changed key, and writes a key that was only read again
//! if its state may not be chosen (rules TX2 to TX4).
//!
//! Invariant: a key with an intent stays locked on its core until the decision.

use std::borrow::Cow;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::{Answer, Effects, Failure, Reach};
use annulus_cluster::data_plane::event::Put;
use annulus_cluster::transaction::decision::{Decision, Outcome};
use annulus_engine::{Disk, Engine};
use annulus_object::keyspace::Policy;
use annulus_object::value::transaction::{BatchId, Intent};
use annulus_object::{Context, Dot, Write, value};
use smallvec::SmallVec;

use super::{Held, HeldLock, LockKind, Vote};
use crate::bugs;
use crate::commands::consistency::ClientOptions;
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
use crate::shard::execution::protocol_requests::{Basis, put_request};
use crate::shard::execution::request::Target;
use crate::shard::execution::suspects::request_options;
use crate::shard::execution::task::CommitMode;
use crate::shard::execution::transaction::cleanup::Cleanup;
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::transaction::outcomes::outcome_of;
use crate::shard::execution::transaction::{CleanupWaiter, TransactionRequest};
use crate::shard::execution::write_set::WriteSet;

pub(in crate::shard::execution::transaction) struct PrepareRequest {
    /// A batch that writes no intent has none.
    pub(in crate::shard::execution::transaction) id: Option<BatchId>,
    pub(in crate::shard::execution::transaction) result: KeyResult,
    /// A rewrite ends a lease, so the writers of a busy key could fail each validation. With this, a leased key gets an intent
    /// with two equal images instead, for which they wait (rule TX3).
    pub(in crate::shard::execution::transaction) holds_rewrites: bool,
}

/// A participant's intent.
pub(super) struct Voting {
    writers: Vec<u64>,
    /// See [`OwnWrite::absent_from_ms`].
    absent_from_ms: u64,
    intent_bytes: usize,
    /// Only on an own copy, which is small and has no siblings.
    after: Option<AfterImage>,
}

/// What the cleanup of a committed intent writes. With this it need not read the intent back.
struct AfterImage {
    value: Option<SmallVec<[u8; 32]>>,
    expires_at_ms: u64,
    value_dot: Option<Dot>,
    /// That of the intent's write.
    context: Context,
}

impl AfterImage {
    fn new(Write { value, expires_at_ms, value_dot }: Write<'_>, context: Context) -> Self {
        Self { value: value.map(SmallVec::from_slice), expires_at_ms, value_dot, context }
    }

    /// The key's object, with the after-image in the place of the intent with this dot.
    fn into_object(self, dot: Dot) -> Vec<u8> {
        let Self { value, expires_at_ms, value_dot, context } = self;
        Intent::committed_object(Write { value: value.as_deref(), expires_at_ms, value_dot }, context, dot)
    }
}

/// Whether a flush or an eviction has removed a value of a lock's object since it was read.
pub(super) fn is_removed<D: Disk>(core: &Core, engine: &Engine<D>, round: &Round, object: &ReadObject<'_>) -> bool {
    let eviction_horizon = engine.eviction_horizon(round.target().key.partition);
    matches!(without_removed(object.encoded(), eviction_horizon, core.cluster.view.dead), Cow::Owned(current) if current != object.encoded())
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
    let lives_on = |after: Write<'_>| after.value.is_some() && !(1..=core.now.unix_ms).contains(&after.expires_at_ms);
    is_removed(core, engine, round, object) || !shown.is_live(core.now.unix_ms) && after.is_some_and(lives_on)
}

/// Whether the delete of an object needs no write. Under last-writer-wins it always does (rule L3).
pub(super) fn deletes_nothing(object: &ReadObject<'_>, policy: &Policy) -> bool {
    object.siblings().all(|sibling| sibling.value.is_none()) && !object.has_value_to_delete() && !policy.is_lww()
}

impl HeldLock {
    /// Whether the batch may rely on the object that the lock has read without writing it again (rule S18).
    pub(super) fn is_chosen(&self, object: &ReadObject<'_>) -> bool {
        // A prepare has spread a plain value to a majority.
        let is_spread = self.kind != LockKind::OwnCopy && object.needs_no_rewrite();
        (self.reach == Reach::Owners || object.latest().is_none() || is_spread)
            && !matches!(self.round.intent, Some(Outcome::Unlisted(_)))
            || mutated(Mutation::UnchosenReadNotRewritten)
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution::transaction) fn on_prepare(
        &mut self,
        core: &mut Core,
        hash: u128,
        request: Box<PrepareRequest>,
    ) {
        let held = self.transactions.locks.take(hash);
        if held.kind == LockKind::Optimistic && held.may_write(&request.result) {
            self.relock(core, *held, request);
        } else {
            self.prepare_key(core, held, *request);
        }
    }

    /// Sends the write of a key that needs one. Any other key votes at once.
    pub(super) fn prepare_key(&mut self, core: &mut Core, mut held: Box<HeldLock>, request: PrepareRequest) {
        let bytes = std::mem::take(&mut held.object);
        let object = ReadObject::new(&bytes, held.read_ms);
        let folded = Folded::of(&object, held.read_ms);
        let vote = self.write_key(core, &mut held, object.with(folded.as_ref()), request);
        held.object = bytes;
        match vote {
            Some(vote) => self.vote(core, held, vote, false),
            None => self.transactions.locks.keep(held),
        }
    }

    /// Returns the vote if it has sent nothing.
    fn write_key(
        &mut self,
        core: &mut Core,
        held: &mut HeldLock,
        object: ReadObject<'_>,
        PrepareRequest { id, mut result, holds_rewrites }: PrepareRequest,
    ) -> Option<Vote> {
        let writers = std::mem::take(&mut result.writers);
        let is_chosen = held.is_chosen(&object);
        let birth_of_pages = held.birth_of_duplicate(core, &result);
        let HeldLock { round, kind, voting, .. } = held;
        let WriteSet { change, value_dot, .. } = self.encode_result(core, round, object, result);
        let after = write_for(round.target(), &object, &change, value_dot);
        if has_vanished(core, self.engine(), round, &object, after) {
            return Some(Vote::veto(Failure::Busy));
        }
        if after.is_none() && is_chosen {
            if *kind == LockKind::Optimistic {
                self.release(core, round);
                round.prepare = None;
            }
            return Some(Vote::default());
        }
        // A rollback can write only one value, and a superseded write in doubt may take the others along (rule S22).
        if after.is_some() && object.awaits_merge() && !mutated(Mutation::IntentReplacesSiblings) {
            return Some(Vote::veto(Failure::TooManySiblings));
        }
        let (before, sparing) = if after.is_none() && round.intent.is_some() {
            object.rewrite_of_image()
        } else {
            object.rewrite_keeping_siblings()
        };
        let keeps_siblings = sparing.is_some();
        let is_held_rewrite =
            after.is_none() && holds_rewrites && *kind == LockKind::Leased && !bugs::REWRITE_ENDS_LOCK.is_on();
        let replaces = match &sparing {
            Some(sparing) if is_held_rewrite => sparing.clone(),
            _ => object.context_to_replace(),
        };
        let after = after.or(is_held_rewrite.then_some(before));
        let context = sparing.unwrap_or_else(|| object.context_after_prepare(core.cluster.has_promise_reports()));
        let basis = match kind {
            LockKind::OwnCopy => Basis::OwnCopy(object.latest()),
            LockKind::Leased | LockKind::Optimistic => {
                Basis::Prepared(round.prepare.take().expect("a lock writes once"))
            }
        };
        let (Some(after), Some(id)) = (after, id) else {
            assert!(after.is_none() || mutated(Mutation::LoneWriteSkipsIntent), "a batch with changes has an id");
            self.write_under_lock(core, round, basis, after.unwrap_or(before), &context);
            return None;
        };
        // A FLUSHALL that removes the pages of a duplicate has to remove their root too (rule P7).
        let births = after.value_dot.into_iter().chain(birth_of_pages);
        let image = Write { value_dot: births.min_by_key(|birth| birth.clock), ..after };
        let mut intent = Intent::new(id, round.target().key.bytes, replaces, before, image).encode();
        if round.precedes_checkpoint(&object) {
            value::set_stable(&mut intent);
        }
        // As in any round, only a new value competes with a plain write that has arrived since the prepare.
        let birth = after.value_dot.or(object.visible().map(|shown| shown.made_by())).map(|birth| birth.clock);
        let birth = birth.or(keeps_siblings.then(|| object.highest()));
        let value_dot = birth.map(|birth| Dot::of_change(birth, core.now.unix_ms));
        let absent_from_ms = after.value.map_or(OwnWrite::DELETED, |_| after.expires_at_ms);
        let expires_at_ms = if mutated(Mutation::IntentExpires) { after.expires_at_ms } else { 0 };
        let after = (*kind == LockKind::OwnCopy).then(|| AfterImage::new(image, context.clone()));
        *voting = Some(Voting { writers, absent_from_ms, intent_bytes: intent.len(), after });
        // The protocol makes several more copies of a large value.
        drop(change);
        self.write_under_lock(
            core,
            round,
            basis,
            Write { value_dot, ..Write::value(&intent, expires_at_ms) },
            &context,
        );
        None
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

    fn write_under_lock(&mut self, core: &Core, round: &Round, basis: Basis, write: Write<'_>, context: &Context) {
        let target = round.target();
        let token = self.operations.begin_internal(
            core,
            &target.key,
            Purpose::Transaction(TransactionRequest::Write(round.hash)),
        );
        let put = Put { context: Some(context), ..put_request(core, token, target, write) };
        // A doubt only aborts the batch.
        let options = request_options(core, target).with_if(RequestOptions::HAS_RECEIPT, true);
        self.accept(core, basis, put, options);
    }

    pub(in crate::shard::execution::transaction) fn on_write_answer(
        &mut self,
        core: &Core,
        hash: u128,
        answer: &Answer,
        effects: &Effects,
    ) {
        let mut held = self.transactions.locks.take(hash);
        let (dot, context, beside) = match answer {
            Answer::Failed(failure) => return self.vote(core, held, Vote::veto(*failure), false),
            Answer::Found { .. } => unreachable!("a write is answered with its dot"),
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
        held.written = Some(dot);
        if let Some(voting) = &held.voting {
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
        self.vote(core, held, Vote { has_unread, ..Vote::default() }, false);
    }

    /// Sends a vote. The lock of a key without an intent ends with its final vote, or with a failure.
    pub(super) fn vote(&mut self, core: &Core, mut lock: Box<HeldLock>, vote: Vote, is_final: bool) {
        let held = match lock.written {
            _ if lock.voting.is_some() => Held::WithIntent,
            _ if is_final || vote.failure.is_some() => Held::NoLonger,
            Some(_) => Held::Rewritten,
            None if lock.is_relocked => Held::Rewritten,
            None => Held::Unwritten,
        };
        let has_unread = vote.has_unread && !lock.has_unread;
        lock.has_unread |= has_unread;
        let vote = Vote { held, has_unread, ..vote };
        let message = Message::Voted { number: lock.batch.number, hash: lock.round.hash, vote };
        self.transactions.mailbox.send(lock.batch.core, message);
        if held == Held::NoLonger { self.end_lock(core, &lock) } else { self.transactions.locks.keep(lock) }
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
        let mut resolved = None;
        if decision == Decision::Committed {
            waiter = CleanupWaiter::Entry(held.batch);
            match held.written {
                Some(dot) => {
                    self.transactions.cleanups.defer_checkpoint(&mut held.round, dot);
                    let after = held.voting.as_mut().and_then(|voting| voting.after.take());
                    // The store adds a FLUSHALL to the context of a key that was absent, and the cleanup has to name all of that.
                    let after = after.filter(|after| after.context.floor() >= core.cluster.view.dead);
                    resolved = after.map(|after| after.into_object(dot));
                }
                None => assert!(mutated(Mutation::CommitBeforeIntents), "a commit follows all its intents"),
            }
        }
        self.transactions.outcomes.remember(id, outcome_of(decision));
        let intent_bytes = held.voting.as_ref().map_or(0, |voting| voting.intent_bytes);
        let cleanup = Cleanup { key: OwnedKey::of(&held.round.target().key), waiter, resolved, intent_bytes };
        self.transactions.cleanups.schedule(core, cleanup, is_large);
        self.end_lock(core, &held);
    }
}

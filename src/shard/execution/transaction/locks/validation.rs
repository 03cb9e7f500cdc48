//! The participant's second vote in a cluster: after all intents are chosen, is its key still as the batch has read or
//! written it (rules TX3, TX4 and TX30)? A lock that still has its lease repeats its prepare. Any other reads a majority.
//!
//! Invariant: a vote without objection means that the key has not changed between the batch's read, or its write, and the
//! start of this validation.

use annulus_cluster::base::limits::carrying_us;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::{Answer, Effects, Failure, Reach};
use annulus_cluster::data_plane::event::{Event, Get, Quorum};
use annulus_engine::Disk;
use annulus_object::{Actor, Dot, ObjectView};

use super::intents::is_removed;
use super::{HeldLock, Vote};
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::operations::Purpose;
use crate::shard::execution::protocol_requests::majority_quorum;
use crate::shard::execution::transaction::TransactionRequest;
use crate::shard::execution::watches::may_cover_writes_since;

impl HeldLock {
    /// Whether the lock has written an intent, which is the only version of an object. That is the usual case.
    fn is_only_intent_in(&self, object: &[u8]) -> bool {
        let is_written =
            || ObjectView::checked_before(object).only_sibling().is_some_and(|only| Some(only.dot) == self.written);
        self.voting.is_some() && !object.is_empty() && is_written()
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution::transaction) fn on_validate(&mut self, core: &Core, hash: u128, is_final: bool) {
        let mut held = self.transactions.locks.take(hash);
        if mutated(Mutation::ReadsNotValidated) {
            return self.vote(core, held, Vote::default(), is_final);
        }
        let lease = if is_final { held.round.prepare.take() } else { None };
        let key = held.round.target().key;
        if let Some(prepare) = lease {
            let purpose = Purpose::Transaction(TransactionRequest::Renewal(hash));
            let token = self.operations.begin_internal(core, &key, purpose);
            self.validate_round(core, prepare, token, hash);
        } else {
            let purpose = Purpose::Transaction(TransactionRequest::Check { hash, is_final });
            let client = self.operations.begin_internal(core, &key, purpose);
            let majority = majority_quorum(core);
            let quorum = Quorum { pr: majority.r, ..majority };
            let deadline_us = core.now_us() + core.timeout_us() + carrying_us(2 * held.object.len());
            self.tell(core, Event::Get(Get { client, key, own_last: None, quorum, deadline_us }));
        }
        self.transactions.locks.keep(held);
    }

    pub(in crate::shard::execution::transaction) fn on_renewal_answer(
        &mut self,
        core: &Core,
        hash: u128,
        answer: &Answer,
    ) {
        let held = self.transactions.locks.take(hash);
        let vote = match answer {
            Answer::Failed(failure) => Vote::veto(*failure),
            _ if self.is_read_removed(core, &held) => Vote::veto(Failure::Busy),
            Answer::Found { reach, .. } => Vote { has_unread: *reach != Reach::Owners, ..Vote::default() },
            Answer::Written { .. } | Answer::WrittenBeside { .. } => unreachable!("a validation writes nothing"),
        };
        self.vote(core, held, vote, true);
    }

    pub(in crate::shard::execution::transaction) fn on_check_answer(
        &mut self,
        core: &Core,
        hash: u128,
        is_final: bool,
        answer: &Answer,
        effects: &Effects,
    ) {
        let held = self.transactions.locks.take(hash);
        let vote = match answer {
            Answer::Failed(failure) => Vote::veto(*failure),
            _ if self.is_read_removed(core, &held) => Vote::veto(Failure::Busy),
            Answer::Found { object, reach: Reach::Owners } if held.is_only_intent_in(effects.bytes(object)) => {
                Vote::default()
            }
            Answer::Found { object, reach: Reach::Owners } => {
                self.compare(core, &held, &ReadObject::new(effects.bytes(object), held.read_ms))
            }
            Answer::Found { .. } => Vote::veto(Failure::NoReplicas),
            Answer::Written { .. } | Answer::WrittenBeside { .. } => unreachable!("a validation writes nothing"),
        };
        self.vote(core, held, vote, is_final);
    }

    /// Whether a value that the batch has only read was flushed or evicted since.
    fn is_read_removed(&self, core: &Core, held: &HeldLock) -> bool {
        if held.voting.is_some() {
            return false;
        }
        let read = ReadObject::new(&held.object, held.read_ms);
        read.visible().is_some() && is_removed(core, self.engine(), &held.round, &read)
    }

    /// The vote on the object that a majority has now.
    fn compare(&self, core: &Core, held: &HeldLock, current: &ReadObject<'_>) -> Vote {
        let partition = held.round.target().key.partition;
        let eviction_horizon = self.engine().eviction_horizon(partition);
        let settled = held.floor.max(eviction_horizon).max(core.cluster.view.dead);
        let read = ReadObject::new(&held.object, held.read_ms);
        let is_known = |dot: Dot| Some(dot) == held.written || read.covers(dot) || dot.clock <= settled;
        if current.siblings().all(|sibling| is_known(sibling.dot)) {
            // The successor of a value is purged only with that value's expiry, or at the GC horizon.
            let is_gone = current.latest().is_none();
            if is_gone && read.visible().is_some_and(|shown| shown.is_live(core.now.unix_ms)) {
                return Vote::veto(Failure::Busy);
            }
            let rests_on_absence = held.voting.is_none() && (is_gone || read.visible().is_none());
            let has_unread = rests_on_absence && may_cover_writes_since(eviction_horizon, held.read_ms);
            return Vote { has_unread, rests_on_absence, ..Vote::default() };
        }
        // A SET may have replaced a Paxos write, which then shows only in the context. Other nodes' rounds wait for the outcome
        // of an intent, unless a SET has come first.
        let context = current.context();
        let last_round = context.entries().iter().find(|(actor, _)| *actor == Actor::CLAIMS);
        if held.voting.is_none() && last_round.is_some_and(|(actor, clock)| !is_known(Dot::new(*clock, *actor))) {
            return Vote::veto(Failure::Busy);
        }
        Vote { has_unread: true, ..Vote::default() }
    }
}

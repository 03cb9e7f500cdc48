//! A conditional accept until its first yes: see [`crate::paxos::conditional`].
//!
//! ```text
//! proposing ─┬─ a replica has stored it ─▶ copying: this node stores it too, and the others get it as an ordinary accept
//!            ├─ all have refused it ─────▶ refused unsent; the command may run again
//!            └─ no answer is left ───────▶ in doubt
//! ```
//!
//! A write without a receipt may never be settled. So while one replica's answer is missing, the replica that has refused is
//! asked again. Most refusals are brief: a SET that has just been acknowledged is not on the third disk yet (rule C3).
//!
//! Invariant: until then the object goes nowhere else, neither into the local store nor to a fallback (rule C4).

use annulus_object::ObjectView;

use super::{NODES_RETRY_US, Phase, Put};
use crate::base::ids::NodeId;
use crate::base::slab::Handle;
use crate::bugs;
use crate::coordinator::compose::{WriteRef, compose_successor};
use crate::coordinator::copies::WriteKind;
use crate::coordinator::read_repair::repair_now;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::Failure;
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{Refusal, WriteOutcome};
use crate::gc::purged_versions::Left;
use crate::paxos::acceptor::Grant;
use crate::paxos::conditional::{self, Base};
use crate::paxos::lease::lease_us;
use crate::placement::route::HealthyPartition;
use crate::replica::admission::{admit, newest_beside};

/// The other replicas of a conditional accept, one bit for each slot.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Proposal {
    others: u32,
    /// Those that have not answered the condition.
    unanswered: u32,
    /// Those of them whose entry or reply may be lost.
    lost: u32,
    /// Those that have refused it, and have not been asked again.
    refused: u32,
    /// Those that may have stored the object, whatever they answer (rule C5).
    uncertain: u32,
}

impl Put {
    /// Sends a write that has its grant to the other replicas, on the condition that they have its base.
    #[inline]
    pub(crate) fn propose(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        write: &WriteRef<'_>,
        healthy: HealthyPartition<'_>,
        quorum: Quorum,
    ) {
        let (grant, base) = self.conditional_grant();
        if context.now.steady_us >= self.deadline_us {
            return self.refuse(context, Failure::Busy);
        }
        let Ok(composed) = compose_successor(context, write, grant, self.deadline_us, &mut self.copies.object) else {
            return self.refuse(context, Failure::NotCoordinating);
        };
        self.quorum = quorum;
        self.copies.begin(context, &write.key, (quorum, self.deadline_us), WriteKind::Accept, Some(healthy));
        if !self.copies.may_take_fast_path(context, true) {
            return self.refuse(context, Failure::NotCoordinating);
        }
        self.stamped = Some(composed);
        self.wake_us = self.deadline_us.min(context.now.steady_us + context.common.limits.reroute_after_us);
        self.phase = Phase::Proposing;
        self.copies.begin_fast_path();
        let others = self.copies.other_slots(context.common.node);
        self.proposal.others = others;
        self.proposal.unanswered = self.copies.batch_conditional(context, id, others, grant.mark, base);
        self.end_if_all_answered(context);
        if bugs::PROPOSER_STORES_AT_ONCE.is_on() {
            repair_now(context, &self.copies.key(), &self.copies.object, std::iter::once(context.common.node));
        }
    }

    #[inline]
    fn conditional_grant(&self) -> (Grant, Base) {
        self.grant.and_then(|grant| Some((grant, grant.base?))).expect("a proposal has a ballot and a base")
    }

    /// Whether a replica has yet to answer the condition.
    #[inline]
    pub(super) fn awaits_condition(&self) -> bool {
        self.phase == Phase::Proposing || self.proposal.unanswered != 0
    }

    /// Handles a replica's answer to the condition, if this is one. Returns true unless it counts as that of an accept.
    #[inline(always)]
    pub(super) fn on_condition_answered(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        node: NodeId,
        outcome: WriteOutcome,
    ) -> bool {
        let slot = self.copies.slot_bit(node);
        let was_unanswered = self.proposal.unanswered & slot != 0;
        self.proposal.unanswered &= !slot;
        self.proposal.lost &= !slot;
        let WriteOutcome::Refused(refusal) = outcome else {
            if self.phase == Phase::Proposing && slot != 0 {
                self.on_first_yes(context, id, slot);
            }
            return false;
        };
        if self.phase == Phase::Copying {
            if was_unanswered {
                self.send_accepts(context, id, slot);
                self.settle(context, id);
            }
            return was_unanswered;
        }
        self.proposal.refused |= slot;
        if refusal == Refusal::Store {
            self.proposal.uncertain |= slot;
        }
        self.end_if_all_answered(context);
        true
    }

    fn on_first_yes(&mut self, context: &mut EventContext<'_>, id: Handle, accepted: u32) {
        self.phase = Phase::Copying;
        self.copies.restart_timeouts(context);
        self.store_own_copy(context, id);
        let in_flight = self.proposal.unanswered & !self.proposal.lost;
        self.proposal.unanswered = in_flight;
        self.send_accepts(context, id, self.proposal.others & !accepted & !in_flight);
    }

    /// Sends the write without its condition, now that its prepare phase is complete.
    fn send_accepts(&mut self, context: &mut EventContext<'_>, id: Handle, slots: u32) {
        if slots == 0 {
            return;
        }
        self.copies.send_without_condition(context, id, slots);
        if !self.copies.is_on_fast_path() {
            self.copies.reroute(context, id, self.urgency(false));
        }
    }

    /// Stores this node's copy as any acceptor would. A plain write may have arrived since the command has run.
    fn store_own_copy(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let (grant, base) = self.conditional_grant();
        let key = Key { bytes: &self.copies.key, partition: self.partition, hash: self.hash };
        if !conditional::accept_own(context, &key, grant) {
            return self.copies.skip_own_copy(context);
        }
        let is_unchanged = match base.0 {
            Some(dot) => context.store.has_only(&key, dot),
            None => context.store.is_covered_by(&key, ObjectView::checked_before(&self.copies.object).context()),
        };
        if is_unchanged || bugs::OWN_ACCEPT_MISSES_SET.is_on() {
            return self.copies.store_own_copy(context, id, None);
        }
        let mut rest = Vec::new();
        let object = ObjectView::checked_before(&self.copies.object);
        let Left::Object(admitted) = admit(context, &key, object, &mut rest) else {
            return self.copies.skip_own_copy(context);
        };
        let admitted = admitted.to_vec();
        self.beside = newest_beside(context, &key, object);
        self.copies.store_own_copy(context, id, Some(&admitted));
    }

    fn end_if_all_answered(&mut self, context: &mut EventContext<'_>) {
        if self.proposal.unanswered != 0 {
            return;
        }
        if self.proposal.uncertain != 0 && !bugs::UNCERTAIN_PROPOSAL_REPEATED.is_on() {
            if self.may_ask_again(context) {
                self.wake_us = self.deadline_us.min(context.now.steady_us + NODES_RETRY_US);
                return;
            }
            return self.end_proposal_in_doubt(context);
        }
        context.common.counters.claims_again += 1;
        conditional::note_contention(context, self.hash);
        self.stamped = None;
        self.refuse(context, Failure::NotCoordinating);
    }

    /// Whether a replica that has refused the write may still spare it a doubt.
    fn may_ask_again(&self, context: &EventContext<'_>) -> bool {
        let Proposal { refused, unanswered, uncertain, .. } = self.proposal;
        let until_us = self.deadline_us.min(self.copies.started_us() + lease_us(context));
        refused != 0
            && unanswered | uncertain != 0
            && context.now.steady_us < until_us
            && !self.options.has(RequestOptions::HAS_RECEIPT)
    }

    fn end_proposal_in_doubt(&mut self, context: &mut EventContext<'_>) {
        self.end_hold(context);
        self.is_answered = true;
        self.phase = Phase::Done;
        context.answer_failed((self.origin, self.partition), Failure::InDoubt);
    }

    /// Lets other rounds of the key pass. The promise stays.
    pub(super) fn end_hold(&self, context: &mut EventContext<'_>) {
        if let Some(grant) = self.grant.filter(|grant| grant.base.is_some()) {
            context.common.acceptor.end_hold(self.hash, grant.ballot);
        }
    }

    /// Notes that a replica's entry or its reply may be lost. Returns true if the write's timer should fire now.
    pub(super) fn on_proposal_lost(&mut self, node: NodeId, is_up: bool) -> bool {
        let slot = self.copies.slot_bit(node) & self.proposal.unanswered;
        self.proposal.uncertain |= slot;
        if is_up {
            self.proposal.lost |= slot;
        } else {
            self.proposal.unanswered &= !slot;
            self.proposal.lost &= !slot;
        }
        self.proposal.unanswered == 0
    }

    /// Counts an entry that was not sent as refused. Returns true if the write's timer should fire now.
    pub(super) fn on_proposal_unsent(&mut self, node: NodeId) -> bool {
        let slot = self.copies.slot_bit(node);
        if self.proposal.uncertain & slot != 0 {
            // An earlier entry may have arrived.
            return self.on_proposal_lost(node, true);
        }
        self.proposal.unanswered &= !slot;
        self.proposal.unanswered == 0
    }

    /// Whether the client can settle the write by its receipt sooner than a suspect would answer.
    pub(super) fn is_proposal_stuck(&self, context: &EventContext<'_>) -> bool {
        let has_answer = self.proposal.unanswered != self.proposal.others;
        self.options.has(RequestOptions::HAS_RECEIPT)
            && has_answer
            && self.copies.owners_in(self.proposal.unanswered).all(|node| context.is_suspected(node))
    }

    /// Sends the lost and the refused entries again, or gives up.
    pub(super) fn on_proposal_time(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let now_us = context.now.steady_us;
        if self.may_ask_again(context) {
            let sent = self.send_condition_again(context, id, self.proposal.refused);
            self.proposal.refused &= !sent;
            self.proposal.unanswered |= sent;
        }
        if self.proposal.unanswered == 0 {
            return self.end_if_all_answered(context);
        }
        if now_us >= self.deadline_us || self.is_proposal_stuck(context) {
            return self.end_proposal_in_doubt(context);
        }
        if now_us >= self.copies.started_us() + lease_us(context) {
            self.end_hold(context);
        }
        self.proposal.lost &= !self.send_condition_again(context, id, self.proposal.lost);
        self.wake_us = self.deadline_us.min(now_us + context.common.limits.reroute_after_us);
    }

    /// Returns the slots whose entries it has sent.
    fn send_condition_again(&self, context: &mut EventContext<'_>, id: Handle, slots: u32) -> u32 {
        let (grant, base) = self.conditional_grant();
        // The entry must carry the fingerprint under which this node has promised.
        if context.routes.standing(self.partition).mark != grant.mark {
            return 0;
        }
        context.common.counters.copies_again += u64::from(slots.count_ones());
        self.copies.batch_conditional(context, id, slots, grant.mark, base)
    }
}

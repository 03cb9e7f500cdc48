//! A CASPaxos round's reaction to nodes that are suspected or cut off.
//!
//! Invariant: ballots keep these reactions safe, whether or not the suspicion is right.

use super::{Phase, Proposer};
use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::put::NODES_RETRY_US;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::Failure;
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::paxos::acceptor::{acceptors, quorum_size};
use crate::paxos::lease::lease_us;

impl Proposer {
    /// The other node for whose write this round holds its key.
    pub(crate) fn remote_holder(&self) -> Option<(NodeId, PartitionId)> {
        let Origin::Forward { from, .. } = self.origin else { return None };
        (self.phase == Phase::Held).then_some((from, self.partition))
    }

    /// Returns true if the round's timer should fire now. With `has_waiters`, other rounds wait for its key.
    pub(crate) fn on_suspects(&mut self, context: &mut EventContext<'_>, id: Handle, has_waiters: bool) -> bool {
        if self.phase == Phase::Done {
            return false;
        }
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        if self.phase != Phase::Writing {
            context.outlast_cut_off(&key, &mut self.options, &mut self.deadline_us);
        }
        if context.is_round_cut_off(&key, self.quorum, self.options) && self.end_without_quorum(context, id) {
            return true;
        }
        // A large value or a long command keeps a healthy node busy, and the lease allows for that.
        let extended_until_us = context.common.leases.extended_until_us(self.hash);
        if extended_until_us.is_some_and(|until_us| context.now.steady_us < until_us + lease_us(context)) {
            return false;
        }
        if self.origin.is_forward() && matches!(self.phase, Phase::Asking | Phase::Waiting) && self.is_cut_off(context)
        {
            // The sender may reach a better proposer.
            self.fail(context, Failure::NotCoordinating);
            return true;
        }
        match self.remote_holder() {
            Some((holder, _)) => has_waiters && self.release_suspect(context, holder),
            None => self.has_quorum_without_suspects(context) && self.leave_suspects(context, id),
        }
    }

    /// Whether this node lacks a quorum because acceptors are cut off for the key.
    pub(super) fn is_cut_off(&self, context: &EventContext<'_>) -> bool {
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        context.suspects().nodes().any(|node| context.is_cut_off(node, &self.key))
            && !context.routes.standing(self.partition).is_moving
            && !context.suspects().can_prepare(context.routes, context.common.node, &key, self.quorum)
    }

    /// Whether the acceptors have refused to propose for `cut-off-after`. In a partial network partition this node may
    /// reach a majority of them, although they do not reach each other.
    pub(super) fn is_refused_beyond_cut_off(&self, context: &EventContext<'_>) -> bool {
        let has_retried = self.retry_us > NODES_RETRY_US;
        let after = context.suspects().cut_off_after(context.routes, &self.key);
        self.options.has(RequestOptions::ENDS_WHEN_CUT_OFF)
            && !self.refused_by.is_empty()
            && has_retried
            && !context.routes.standing(self.partition).is_moving
            && after.is_some_and(|after| context.now.steady_us >= self.began_us + after.as_us())
    }

    /// Ends the round. A write is awaited if links have only broken: its proposer may still have a majority.
    fn end_without_quorum(&mut self, context: &mut EventContext<'_>, id: Handle) -> bool {
        match self.phase {
            Phase::Writing if context.suspects().is_empty() => return false,
            Phase::Writing if !mutated(Mutation::SentAcceptRefused) => self.fail(context, Failure::InDoubt),
            Phase::Held => self.release(context, id),
            _ => {
                self.send_release(context, id);
                self.fail(context, Failure::NoReplicas);
            }
        }
        true
    }

    /// Takes the key from a suspected holder. An older version is silent while it runs a long command.
    fn release_suspect(&mut self, context: &mut EventContext<'_>, holder: NodeId) -> bool {
        let releases = context.is_suspected(holder)
            && context.routes.supports_with(holder, Feature::LeaseRenewal)
            && !mutated(Mutation::SuspectKeepsLease);
        if releases {
            context.common.counters.claims_expired += 1;
            self.phase = Phase::Done;
        }
        releases
    }

    fn has_quorum_without_suspects(&self, context: &EventContext<'_>) -> bool {
        let Quorum { n, pr, .. } = self.quorum;
        let others = acceptors(context, self.partition, n).into_iter().filter(|node| !context.is_suspected(*node));
        others.count() >= usize::from(quorum_size(context.routes, self.partition, n, pr))
    }

    /// Stops waiting for a suspected proposer, or for the object of a suspected acceptor.
    fn leave_suspects(&mut self, context: &mut EventContext<'_>, id: Handle) -> bool {
        match (self.phase, self.through) {
            (Phase::Asking | Phase::Held | Phase::Validating, Some(proposer)) if context.is_suspected(proposer) => {
                self.send_release(context, id);
                self.on_unreachable(proposer)
            }
            (Phase::Writing, Some(proposer)) if context.is_suspected(proposer) => {
                let is_over = self.options.has(RequestOptions::HAS_RECEIPT)
                    || self.options.has(RequestOptions::ENDS_WHEN_CUT_OFF) && context.is_cut_off(proposer, &self.key);
                is_over && self.on_unreachable(proposer)
            }
            (Phase::Validating, None) => {
                self.waiting.retain(|acceptor| !context.is_suspected(*acceptor));
                true
            }
            (Phase::Asking, None) => {
                let mut is_due = false;
                for suspect in context.suspects().nodes() {
                    if self.resolver.is_fetched(suspect) || context.is_cut_off(suspect, &self.key) {
                        is_due |= self.on_unreachable(suspect);
                    }
                }
                is_due
            }
            _ => false,
        }
    }
}

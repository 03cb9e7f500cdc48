//! Decides whether the state that a round has read is committed, and repairs a value that too few acceptors have.

use annulus_object::{Actor, Clock, Dot, ObjectView, SiblingRef};

use super::Proposer;
use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::read_repair::{repair_full_replica, repair_now};
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;

impl Proposer {
    /// Whether every later round will find the state that this one has read, or one that follows from it. If not, the
    /// client writes the state again before it relies on it.
    ///
    /// Copies on a majority do not prove that for a Paxos write: repair stores it without checking promises, so a write
    /// with a higher ballot that has not seen it may still replace it. Only its proposer knows.
    pub(super) fn is_committed(&self, context: &EventContext<'_>) -> bool {
        let object = self.resolver.object();
        let floor = context.store.floor(self.partition);
        let is_committed = |sibling: SiblingRef<'_>| match sibling.dot.actor {
            Actor::CLAIMS if !mutated(Mutation::EqualCopiesCommit) => {
                context.common.acceptor.is_committed(self.hash, sibling.dot.clock)
            }
            _ => sibling.dot.clock <= floor || self.is_on_majority(sibling.dot),
        };
        object.is_empty() || ObjectView::checked_before(object).siblings().all(is_committed)
    }

    fn is_on_majority(&self, dot: Dot) -> bool {
        let has_it = |node: NodeId| self.resolver.was_seen_by(node, dot) && !self.unpromised.contains(&(node, dot));
        self.promised.iter().filter(|node| has_it(**node)).count() >= self.needed()
    }

    /// A plain (non-Paxos) or retained value that is not on a majority of acceptors, and so must be repaired first.
    ///
    /// The round's write replaces such a value. If that write ends in doubt, a later round may miss both and replace
    /// the write in turn. A plain value would then be gone, and no client would have seen it. A retained one has to be
    /// there for that later round, in case this one extends its expiry (rule E7).
    pub(super) fn rare_value(&self, context: &EventContext<'_>) -> Option<Dot> {
        // A hint may still have an evicted value, which no replica would store.
        let object = self.resolver.object();
        let floor = context.store.settled_to(self.partition);
        let is_rare = |value: &SiblingRef<'_>| {
            let must_spread = value.dot.actor != Actor::CLAIMS
                || value.is_retained_for_extension()
                    && !context.common.acceptor.is_committed(self.hash, value.dot.clock);
            must_spread
                && value.is_live(context.now.unix_ms)
                && value.dot.clock > floor
                && !self.is_on_majority(value.dot)
        };
        let rare = (!object.is_empty()).then(|| ObjectView::checked_before(object).siblings().find(is_rare));
        rare.flatten().map(|rare| rare.dot)
    }

    /// Repairs the acceptors that have promised without such a value, and restarts the round.
    pub(super) fn spread_value(&mut self, context: &mut EventContext<'_>, dot: Dot) {
        // The ring may have changed since they promised.
        let lacking = self.promised.iter().copied().filter(|node| !self.resolver.was_seen_by(*node, dot));
        let replicas = lacking.filter(|node| context.routes.owners(self.partition).contains(node));
        let (full, with_room): (Nodes, Nodes) =
            replicas.partition(|node| context.fullness_of(*node, self.partition).is_some());
        let expects_promises =
            context.now.steady_us < self.late_us && self.waiting.iter().any(|node| context.is_usable(*node));
        if with_room.is_empty() && !full.is_empty() && expects_promises {
            // The acceptors with room may have it on a majority.
            return;
        }
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        let object = self.resolver.object();
        if with_room.is_empty() {
            full.into_iter().for_each(|replica| repair_full_replica(context, &key, object, replica));
        }
        repair_now(context, &key, object, with_room.into_iter());
        self.begin_anew(Clock::ZERO);
    }
}

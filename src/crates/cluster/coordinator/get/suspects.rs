//! A read's reaction to replicas that are busy, suspected or cut off.

use super::{Get, Phase};
use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;

impl Get {
    /// The nodes whose versions or objects are outstanding.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (NodeId, PartitionId)> {
        let fetched = self.tally.told().filter(|node| self.resolver.is_fetched(*node));
        let awaited = if self.phase == Phase::Reading { Some(self.tally.waiting().chain(fetched)) } else { None };
        awaited.into_iter().flatten().map(|node| (node, self.partition))
    }

    /// Waits longer for a node that has queued the fetch of a large object. Returns false if that is no longer wanted.
    pub(crate) fn on_queued(&mut self, context: &EventContext<'_>, from: NodeId) -> bool {
        let is_wanted = self.phase == Phase::Reading && !self.is_answered && self.fetching.contains(&from);
        if is_wanted && !mutated(Mutation::QueuedReadTimesOut) {
            self.deadline_us = self.deadline_us.max(context.now.steady_us + context.common.large_reads.timeout_us());
        }
        is_wanted
    }

    /// Decides whether partial replicas and fallbacks without the key count.
    #[inline]
    pub(super) fn choose_witnesses(&mut self, context: &EventContext<'_>) {
        self.tally.trusts_partial |= context.trusts_partial(self.partition, &self.key);
        self.tally.trusts_absent =
            self.tally.trusts_partial && self.quorum.r == 1 && context.starts_empty(self.partition, &self.key);
    }

    /// Shrinks R as far as the client allows. Returns true if it has changed.
    #[inline]
    pub(super) fn shrink_quorum(&mut self, context: &EventContext<'_>) -> bool {
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        let r = context.shrunk(&key, self.quorum, self.options).r;
        std::mem::replace(&mut self.quorum.r, r) != r
    }

    /// Whether the read does without a node that is cut off. A client that has set R or PR waits for it until the deadline.
    pub(super) fn gives_up_on(&self, context: &EventContext<'_>, node: NodeId) -> bool {
        let may_shrink = || self.options.has(RequestOptions::SHRINKS_R) && self.quorum.pr == 0;
        context.is_cut_off(node, &self.key) && (self.origin.is_forward() || may_shrink())
    }

    /// Returns true if the read's timer should fire now.
    pub(crate) fn on_suspects(&mut self, context: &mut EventContext<'_>, id: Handle) -> bool {
        if self.is_answered {
            return false;
        }
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        context.outlast_cut_off(&key, &mut self.options, &mut self.deadline_us);
        let has_shrunk = self.shrink_quorum(context);
        if self.phase != Phase::Reading {
            return has_shrunk;
        }
        let replicas = context.preference_list(self.partition, self.quorum.n).owners;
        let replies = |node: &&NodeId| context.routes.is_up(**node) && !context.is_suspected(**node);
        let replying =
            replicas.iter().filter(replies).filter(|node| context.is_complete_replica(self.partition, **node));
        let has_spare = replying.count() >= usize::from(self.quorum.r.max(self.quorum.pr));
        let is_lost = |node: &NodeId| {
            self.gives_up_on(context, *node)
                || has_spare && context.is_suspected(*node) && self.resolver.is_fetched(*node)
        };
        let lost: Nodes = self.awaited().map(|(node, _)| node).filter(is_lost).collect();
        if lost.is_empty() && !has_shrunk {
            return false;
        }
        for node in lost {
            self.on_unreachable(node);
        }
        self.tally.lower_r(self.quorum.r);
        self.choose_witnesses(context);
        self.ask_all(context, id);
        true
    }
}

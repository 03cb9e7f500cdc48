//! A write's reaction to nodes that are suspected or cut off.

use smallvec::SmallVec;

use super::{Phase, Put};
use crate::base::ids::{NodeId, PartitionId};
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::quorum::Verdict;

impl Put {
    /// The nodes whose replies are outstanding.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (NodeId, PartitionId)> {
        let nodes: SmallVec<[NodeId; 4]> = match self.phase {
            Phase::Gathering => self.gathered.waiting().collect(),
            Phase::Proposing | Phase::Copying => self.copies.awaited().collect(),
            Phase::Done | Phase::Queued | Phase::Loading | Phase::Waiting => SmallVec::new(),
        };
        nodes.into_iter().map(|node| (node, self.partition))
    }

    /// Returns true if the write's timer should fire now.
    pub(crate) fn on_suspects(&mut self, context: &EventContext<'_>) -> bool {
        if self.is_answered {
            return false;
        }
        if self.phase == Phase::Proposing {
            return self.is_proposal_stuck(context);
        }
        if self.phase == Phase::Copying {
            let key = Key { bytes: &self.copies.key, partition: self.partition, hash: self.hash };
            if self.grant.is_none() {
                context.outlast_cut_off(&key, &mut self.options, &mut self.deadline_us);
            }
            return self.copies.expire_suspects(context)
                || self.copies.may_await_complete_replica()
                || self.options != RequestOptions::default();
        }
        let key = self.saved.borrowed().key;
        context.outlast_cut_off(&key, &mut self.options, &mut self.deadline_us);
        let cut_off: Nodes =
            self.awaited().map(|(node, _)| node).filter(|node| context.is_cut_off(*node, key.bytes)).collect();
        for &node in &cut_off {
            self.on_unreachable(context, node, false);
        }
        !cut_off.is_empty()
    }

    /// Whether the write has its quorum, without the nodes that are cut off by now.
    #[inline]
    pub(super) fn verdict(&mut self, context: &mut EventContext<'_>) -> Verdict {
        let verdict = self.copies.verdict(context);
        if self.options == RequestOptions::default() || verdict == Verdict::Met {
            return verdict;
        }
        let key = Key { bytes: &self.copies.key, partition: self.partition, hash: self.hash };
        if self.grant.is_some() {
            let can_settle =
                || self.options.has(RequestOptions::HAS_RECEIPT) && self.copies.is_preempted_beside_suspects(context);
            let is_over = !context.suspects().is_empty()
                && (can_settle() || context.is_round_cut_off(&key, self.quorum, self.options));
            return if is_over { Verdict::Impossible } else { verdict };
        }
        let full = context.current_quorum(self.quorum);
        match context.shrink_write(&key, full, self.options) {
            shrunk if shrunk == full => verdict,
            shrunk => self.copies.verdict_under(shrunk),
        }
    }
}

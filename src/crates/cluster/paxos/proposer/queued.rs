//! A CASPaxos round that waits behind other rounds of its key.
//!
//! Its sender turns to another acceptor after a silence, and two proposers would leave each other's writes in doubt. So
//! the round reports the progress of its queue.
//!
//! Invariant: no nodes keep waiting in a cycle: a forwarded round does not stay behind one that was forwarded in turn.

use super::{Phase, Proposer};
use crate::bugs;
use crate::data_plane::effect::Failure;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::ForwardOutcome;
use crate::paxos::lease::lease_us;

/// The state of the first round of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueHead {
    /// It has a lease.
    Held,
    /// It waits for another node to propose it.
    Forwarded,
    /// It waits for the acceptors to agree on their routes.
    AwaitsRoutes,
    Other,
}

impl Proposer {
    pub(crate) fn as_queue_head(&self) -> QueueHead {
        match (self.phase, self.through) {
            (Phase::Held | Phase::Validating, _) => QueueHead::Held,
            (Phase::Asking, Some(_)) => QueueHead::Forwarded,
            (Phase::Asking | Phase::Waiting, None) if self.has_met_other_routes => QueueHead::AwaitsRoutes,
            _ => QueueHead::Other,
        }
    }

    /// Waits, or goes on waiting, behind other rounds of the key. `prepared` counts those that have got their promises.
    pub(crate) fn queue(&mut self, context: &mut EventContext<'_>, prepared: u32, head: QueueHead) {
        let is_new = self.phase != Phase::Queued;
        if is_new {
            self.follow_lease(context);
        }
        let has_advanced = !is_new && prepared != self.prepared_seen;
        self.phase = Phase::Queued;
        self.prepared_seen = prepared;
        self.wake_us = self.deadline_us.min(context.now.steady_us + context.common.limits.reroute_after_us);
        if self.must_return(context, head) {
            self.fail(context, Failure::NotCoordinating);
        } else if has_advanced || head == QueueHead::Held || context.common.drain.includes(self.partition) {
            self.progress_us = Some(context.now.steady_us);
            self.report_progress(context);
        } else if head == QueueHead::AwaitsRoutes {
            self.report_route_change(context);
        }
    }

    /// Keeps the sender waiting while new routes spread, because a second proposer would duel with this node once all have
    /// them. It does so only for a lease: this node may be the one whose routes stay behind.
    pub(super) fn report_route_change(&mut self, context: &mut EventContext<'_>) {
        if context.now.steady_us < self.began_us + lease_us(context) && !bugs::SILENT_DURING_ROUTE_CHANGE.is_on() {
            // A short deadline then ends the round with `Busy`, and its retry has the time to turn away.
            self.progress_us = Some(context.now.steady_us);
            self.report_progress(context);
        }
    }

    /// Whether a forwarded round has to go back to its sender, for which this node's own round may be waiting.
    fn must_return(&self, context: &EventContext<'_>, head: QueueHead) -> bool {
        self.origin.is_forward()
            && (self.is_misdirected(context) || head == QueueHead::Forwarded && self.has_waited(context))
    }

    /// Gives the sender of a round that has waited a new timeout for its prepare.
    pub(super) fn leave_queue(&self, context: &mut EventContext<'_>) {
        if self.has_waited(context) {
            self.report_progress(context);
        }
    }

    fn has_waited(&self, context: &EventContext<'_>) -> bool {
        context.now.steady_us >= self.began_us + context.common.limits.reroute_after_us
    }

    fn report_progress(&self, context: &mut EventContext<'_>) {
        if self.origin.is_forward() && context.reports_conflicts_to(self.origin) {
            context.answer_forward(self.origin, self.partition, ForwardOutcome::Queued);
        }
    }
}

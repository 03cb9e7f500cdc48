//! Chooses the acceptor that proposes a key's rounds, and forwards a round to it.
//!
//! Invariant: the choice only keeps proposers from preempting each other. Any acceptor may safely propose.

use annulus_object::{Actor, Clock, Dot, ObjectView};

use super::thrifty::Asked;
use super::{Phase, Proposer, deadline_ms};
use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::Quorum;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::latency::Timing;
use crate::data_plane::message::{ForwardOutcome, Message, NotCarriedOut};
use crate::paxos::acceptor::{acceptors, quorum_size};
use crate::paxos::unanimous::is_unanimous;

/// A forwarded round may take this many fixed timeouts longer than other forwarded commands: its key may have a queue.
/// While that queue makes progress the acceptor says so once per fixed timeout, which restarts the wait.
const QUEUE_TIMEOUTS: u64 = 2;

impl Proposer {
    /// The first responsive acceptor that has not refused, in an order on which all nodes agree.
    pub(super) fn first_acceptor(&self, context: &EventContext<'_>) -> Option<NodeId> {
        let mut acceptors = acceptors(context, self.partition, self.quorum.n);
        if is_unanimous(context.routes, self.partition, self.quorum.n) {
            acceptors.retain(|acceptor| context.is_complete_replica(self.partition, *acceptor));
        }
        let is_able = |acceptor: &NodeId| *acceptor != context.common.node || self.has_disk(context);
        let left =
            acceptors.iter().copied().filter(|acceptor| !self.refused_by.contains(acceptor) && is_able(acceptor));
        let is_silent = |node: &NodeId| context.is_suspected(*node) || context.common.silent_acceptors.contains(node);
        left.min_by_key(|node| (is_silent(node), context.is_demoted(*node)))
    }

    /// Whether this node leaves a forwarded round to others: it reaches too few acceptors, or it is demoted and they have a
    /// quorum without it.
    pub(super) fn yields(&self, context: &EventContext<'_>, acceptors: &Nodes) -> bool {
        if (acceptors.len() < self.needed() || self.is_cut_off(context))
            && !context.routes.standing(self.partition).is_moving
        {
            return true;
        }
        let others = || acceptors.iter().filter(|other| !context.is_demoted(**other)).count();
        let own = context.common.node;
        // Only this node counts a demotion that has just ended. If all acceptors yielded for that, none would propose. The
        // later ones are asked only when the first does not propose, so they need not yield.
        let is_demoted =
            if acceptors.first() == Some(&own) { context.is_demoted(own) } else { context.routes.is_demoted(own) };
        is_demoted && (mutated(Mutation::DemotedAlwaysYields) || (!self.is_last_resort && others() >= self.needed()))
    }

    /// Whether the sender has chosen this node by other routes, and these routes name another proposer.
    pub(super) fn is_misdirected(&self, context: &EventContext<'_>) -> bool {
        self.sender_mark != Some(context.routes.standing(self.partition).mark)
            && self.first_acceptor(context) != Some(context.common.node)
    }

    /// Whether to abandon a silent acceptor. During a rebalance it usually waits for the others to get its routes, and
    /// a second proposer helps only if it has a quorum without that acceptor.
    pub(super) fn may_turn_away(&self, context: &EventContext<'_>) -> bool {
        let Quorum { n, pr, .. } = self.quorum;
        let others = acceptors(context, self.partition, n).into_iter().filter(|other| Some(*other) != self.through);
        !context.routes.standing(self.partition).is_moving
            || others.count() >= usize::from(quorum_size(context.routes, self.partition, n, pr))
    }

    /// Whether newer routes name another proposer than the one that the round waits for. That one may never reply, as to a
    /// node that has only just joined.
    pub(super) fn has_outdated_acceptor(&self, context: &EventContext<'_>) -> bool {
        self.through.is_some()
            && self.forwarded_mark != context.routes.standing(self.partition).mark
            && self.first_acceptor(context) != self.through
    }

    pub(super) fn pass_on(&mut self, context: &mut EventContext<'_>, id: Handle, first: NodeId) {
        self.phase = Phase::Asking;
        self.awaits_store = false;
        self.ballot = None;
        self.waiting.clear();
        self.waiting.push(first);
        self.forwarded_us = context.now.steady_us;
        self.forwarded_mark = context.routes.standing(self.partition).mark;
        let prepare = Message::ForwardGet {
            hash: self.hash,
            key: &self.key,
            quorum: self.quorum,
            deadline_ms: deadline_ms(context, self.deadline_us),
            own_last: self.own_last,
            claims: true,
            is_last_resort: self.is_last_resort,
        };
        let offer = if self.offers_promise(context, first) { RequestId::PROMISE_BIT } else { 0 };
        let request = RequestId(self.prepare_request(id).0 | offer);
        let message = context.write_message(self.partition, request, &prepare);
        context.wait_for(first, request, None);
        context.send(first, self.partition, &message);
        self.await_acceptor(context, first);
    }

    fn await_acceptor(&mut self, context: &EventContext<'_>, acceptor: NodeId) {
        let queue_us = QUEUE_TIMEOUTS * context.common.limits.reroute_after_us;
        self.late_us = context.now.steady_us + context.forward_timeout_us(acceptor, Timing::Read) + queue_us;
        self.wake_us = self.deadline_us.min(self.late_us);
    }

    /// The ballot that the sender of a prepared round is told. One that needs no promise of the sender goes as the dot that
    /// the round's write will have.
    pub(super) fn reported_ballot(&self, context: &EventContext<'_>) -> Option<Dot> {
        let Origin::Forward { from, .. } = self.origin else { return None };
        let ballot = self.ballot?;
        if self.asked == Asked::Piggybacked {
            return Some(ballot);
        }
        context.routes.supports_with(from, Feature::BallotReports).then(|| Dot::new(ballot.clock, Actor::CLAIMS))
    }

    /// Gives the client the object that the proposer's quorum has returned.
    fn on_found(&mut self, context: &mut EventContext<'_>, object: &[u8], reach: Reach) {
        if reach == Reach::Owners
            && let Some(only) = ObjectView::check(object).ok().and_then(ObjectView::only_sibling)
        {
            self.learn_commit(context, only.dot);
        }
        context.answer_found((self.origin, self.partition), object, reach);
        self.hold(context, object.len());
    }

    /// Remembers that a version is committed, so that this node's next transaction can read it from its own copy.
    fn learn_commit(&self, context: &mut EventContext<'_>, version: Dot) {
        if version.actor == Actor::CLAIMS {
            context.common.acceptor.note_committed(self.hash, version.clock);
        }
    }

    /// Handles the reply of the acceptor that the round was forwarded to.
    pub(crate) fn on_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        mark: Fingerprint,
        outcome: &ForwardOutcome<'_>,
    ) {
        if self.through != Some(from) || !self.waiting.contains(&from) {
            context.common.counters.late_replies += 1;
            return;
        }
        if self.phase == Phase::Asking && *outcome == ForwardOutcome::Queued {
            self.progress_us = Some(context.now.steady_us);
            return self.await_acceptor(context, from);
        }
        if let ForwardOutcome::Object(object) = *outcome {
            return context.effects.push_written(self.hash, object);
        }
        if let ForwardOutcome::Full(fullness) = *outcome {
            self.fullness = Some(fullness);
            return;
        }
        self.waiting.clear();
        if self.phase == Phase::Writing {
            context.common.leases.end_transfer(self.hash, context.now.steady_us);
        }
        let reply_to = (self.origin, self.partition);
        match (self.phase, *outcome) {
            (Phase::Asking, ForwardOutcome::Found { reach, object }) => self.on_found(context, object, reach),
            (Phase::Asking, ForwardOutcome::Prepared { ballot, reach, object }) if ballot.actor == Actor::CLAIMS => {
                self.ballot = Some(ballot);
                self.on_found(context, object, reach);
            }
            (Phase::Asking, ForwardOutcome::Prepared { ballot, reach, object }) => {
                self.on_prepared(context, id, (ballot, mark), object, reach)
            }
            // The reply carried that acceptor's clock, so the retry's deadline will be valid there.
            (Phase::Asking, ForwardOutcome::NotCarriedOut(NotCarriedOut::Expired)) => self.begin_anew(Clock::ZERO),
            // One of the two nodes is about to get new routes. A second proposer would then duel with the first.
            (Phase::Asking, ForwardOutcome::NotCarriedOut(_))
                if mark != context.routes.standing(self.partition).mark
                    && self.retry_us < context.common.limits.claim_us =>
            {
                self.wait()
            }
            (Phase::Asking, ForwardOutcome::NotCarriedOut(_)) => {
                self.refused_by.push(from);
                self.begin_anew(Clock::ZERO);
            }
            (Phase::Writing, ForwardOutcome::Written { dot, is_alone, context: seen }) => {
                self.phase = Phase::Done;
                self.learn_commit(context, dot);
                context.answer_written(reply_to, dot, is_alone, seen);
            }
            (Phase::Writing, ForwardOutcome::WrittenBeside { dot, context: seen, newest }) => {
                self.phase = Phase::Done;
                self.learn_commit(context, dot);
                context.answer_written_beside(reply_to, dot, seen, newest);
            }
            (Phase::Validating, ForwardOutcome::Found { reach, .. }) => {
                self.phase = Phase::Done;
                context.answer_found(reply_to, &[], reach);
            }
            (Phase::Writing | Phase::Validating, ForwardOutcome::NotCarriedOut(_)) => {
                self.fail(context, Failure::NotCoordinating)
            }
            (_, ForwardOutcome::Failed(failure)) => self.fail(context, failure),
            _ => context.common.counters.bad_messages += 1,
        }
    }
}

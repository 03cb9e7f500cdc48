//! A *thrifty* prepare asks no more acceptors than the quorum needs (Moraru et al. 2013). With three replicas that is one
//! beside the proposer.
//!
//! If an acceptor has forwarded the round, the prepare is *piggybacked* on the reply to it, and that acceptor sends the
//! accept. So the round takes two round trips through any replica, and the first acceptor still orders all rounds:
//!
//! ```text
//! client's node ── round, with an offer to promise ──▶ first acceptor   queues it; promises; reads its own copy
//!               ◀── ballot and object ───────────────
//! promises, and checks that it has no other versions
//! the command runs ── accept ────────────────────────▶ all replicas     the first acceptor begins its next round
//!               ── committed ────────────────────────▶ first acceptor   for rule S18; sent with later messages
//! ```
//!
//! The first acceptor assumes the promise that it would have got. If that is wrong, the client's node releases the round
//! and forwards it again without the offer. A write that is large, late or contended goes through the first acceptor,
//! which refuses it unsent if the lease has ended. Any other thrifty round asks the remaining acceptor when the first is
//! late or does not promise.
//!
//! Invariant: a client gets the object of a piggybacked prepare only from a node that has promised its ballot, has no version
//! that would change it, and has its plain values on disk (rule S20).

use annulus_object::{Actor, Clock, Dot, ObjectView, retention};

use super::{Phase, Proposer};
use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::bugs;
use crate::coordinator::compose::WriteRef;
use crate::coordinator::get::first_to_ask;
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::effect::Reach;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::latency::Timing;
use crate::data_plane::versions::Versions;
use crate::paxos::acceptor::{Grant, has_silent_replica, promise};
use crate::paxos::drain::expect_accept;
use crate::paxos::lease::transfer_us;
use crate::paxos::unsynced::UnsyncedVersions;
use crate::replica::revival::{has_rewrite, without_revived};

/// The acceptors that a proposer's prepare has gone to.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asked {
    #[default]
    All,
    /// One. The others are asked at this time, unless it has promised.
    One { first: NodeId, hedge_us: u64 },
    /// The prepare goes with the reply to the node that has forwarded the round.
    Piggybacked,
}

impl Proposer {
    /// Whether this node offers its own promise with a round that it forwards.
    pub(super) fn offers_promise(&self, context: &EventContext<'_>, proposer: NodeId) -> bool {
        self.may_offer_promise
            && context.routes.supports_with(proposer, Feature::PiggybackedPrepares)
            && context.is_complete_replica(self.partition, context.common.node)
    }

    /// Sends the prepare to as few acceptors as will probably do.
    pub(super) fn begin_prepare(&mut self, context: &mut EventContext<'_>, id: Handle, acceptors: &Nodes) {
        if !self.may_be_thrifty(context, acceptors) {
            return self.send_prepare(context, id, acceptors);
        }
        if let Origin::Forward { from, request, .. } = self.origin
            && request.offers_promise()
            && self.sender_mark == Some(self.mark)
            && acceptors.contains(&from)
            && self.has_object
            && !self.must_withhold_purge_time(context)
            && self.resolver.assume_same(from)
        {
            self.asked = Asked::Piggybacked;
            expect_accept(context, self.partition, self.hash);
            return self.promised.push(from);
        }
        match first_to_ask(context, acceptors) {
            Some(first) if acceptors.len() > self.needed() => {
                self.send_prepare(context, id, &[first]);
                let hedge_us = context.now.steady_us + context.hedge_after_us(first);
                self.asked = Asked::One { first, hedge_us };
                self.wake_us = self.wake_us.min(hedge_us);
            }
            _ => self.send_prepare(context, id, acceptors),
        }
    }

    /// Whether this node has to compose the write, because the sender may not know of a silent replica (rule E6).
    fn must_withhold_purge_time(&self, context: &EventContext<'_>) -> bool {
        context.common.held.versions.siblings.iter().any(|version| !version.awaits_tombstone_gc())
            && has_silent_replica(context, self.partition)
    }

    fn send_prepare(&mut self, context: &mut EventContext<'_>, id: Handle, acceptors: &[NodeId]) {
        let node = context.common.node;
        let message = self.write_prepare(context, id, self.ballot.expect("it has a ballot"));
        let timeouts = acceptors.iter().map(|acceptor| context.timeout_us(*acceptor, Timing::Write));
        self.late_us = context.now.steady_us + timeouts.max().expect("an acceptor is asked");
        for acceptor in acceptors.iter().chain(&self.unread_holders).copied().filter(|acceptor| *acceptor != node) {
            self.waiting.push(acceptor);
            context.wait_for(acceptor, self.prepare_request(id), None);
            context.send(acceptor, self.partition, &message);
        }
        self.wake_us = self.deadline_us.min(self.late_us);
    }

    /// Whether one further promise is likely to complete the round. The validation of a lock needs all that it can get.
    /// A node that stands in for the first replica asks all, so that a second proposer learns of its ballot.
    fn may_be_thrifty(&self, context: &EventContext<'_>, acceptors: &Nodes) -> bool {
        self.needed() == 2
            && self.quorum.dw <= 2
            && self.tries == 0
            && context.routes.owners(self.partition).first() == Some(&context.common.node)
            && !self.is_lock()
            && !self.is_unanimous
            && !self.awaits_store
            && !context.routes.standing(self.partition).is_moving
            && self.own_last.is_none_or(|own| self.resolver.began_with(own))
            && acceptors.iter().all(|acceptor| context.fullness_of(*acceptor, self.partition).is_none())
    }

    /// Asks the acceptors that a thrifty prepare has left out. Returns false if it has left out none.
    ///
    /// If the first one has not promised, the round begins anew and asks all. It must not ask that one twice, because it
    /// keeps one report of versions for each node, and fetches that node's object once (rule S27).
    pub(super) fn ask_remaining(&mut self, context: &mut EventContext<'_>, id: Handle) -> bool {
        let Asked::One { first, .. } = self.asked else { return false };
        self.asked = Asked::All;
        if !self.promised.contains(&first) && !self.waiting.contains(&first) && !bugs::PREPARE_ASKS_TWICE.is_on() {
            self.begin_anew(Clock::ZERO);
            return true;
        }
        let is_new = |node: &NodeId| !self.promised.contains(node) && !self.waiting.contains(node);
        let remaining: Nodes = self.other_acceptors(context).filter(is_new).collect();
        if !remaining.is_empty() {
            self.send_prepare(context, id, &remaining);
        }
        !remaining.is_empty()
    }

    /// Asks them when that is due.
    pub(super) fn hedge_prepare(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let Asked::One { hedge_us, .. } = self.asked else { return };
        if context.now.steady_us < hedge_us {
            self.wake_us = self.wake_us.min(hedge_us);
        } else {
            self.ask_remaining(context, id);
        }
    }

    /// Handles a piggybacked prepare: completes its quorum and answers the client, or forwards the round again.
    pub(super) fn on_prepared(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (ballot, mark): (Dot, Fingerprint),
        object: &[u8],
        reach: Reach,
    ) {
        assert!(self.phase == Phase::Asking && self.through.is_some(), "only a forwarded round is prepared so");
        if self.promise(context, ballot, mark) && self.adds_nothing_to(context, ballot, object) {
            if reach == Reach::Owners || !is_recent(context, object, ballot) {
                self.grant = Some(Grant { ballot, mark, extended_until_us: None, queued_at: self.through, base: None });
            }
            self.ballot = Some(ballot);
            context.answer_found((self.origin, self.partition), object, reach);
            return self.hold(context, object.len());
        }
        self.may_offer_promise = false;
        self.send_release(context, id);
        self.begin_anew(Clock::ZERO);
    }

    /// Promises a ballot as an acceptor. Returns false unless the promise counts at once, and there is nothing to report.
    fn promise(&self, context: &mut EventContext<'_>, ballot: Dot, mark: Fingerprint) -> bool {
        let partition = self.partition;
        let is_promised = mutated(Mutation::PiggybackedBallotNotPromised)
            || promise(context, partition, self.hash, ballot, mark) == Ok(true);
        is_promised
            && context.store.keep_clock(ballot.clock)
            && ballot.clock > context.store.eviction_horizon(partition)
            && context.refresh_fullness().is_none()
    }

    /// Whether this node's versions would have left the result of the prepare as it is. It may lack the last Paxos writes.
    fn adds_nothing_to(&self, context: &mut EventContext<'_>, ballot: Dot, object: &[u8]) -> bool {
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        let held = &mut context.common.held;
        let mut found = Versions::default();
        held.look_up(&*context.store, &key);
        if !object.is_empty() {
            found.copy_from_object(ObjectView::checked_before(object));
        }
        let lacking = || found.siblings.iter().filter(|version| !held.versions.has_sibling(version.dot));
        let is_same = found.siblings.len() == held.versions.siblings.len() && lacking().next().is_none();
        // A tombstone here might drop a rewrite (rule S17).
        let is_behind = || {
            found.is_unchanged_by(&held.versions)
                && lacking().all(|version| version.dot.actor == Actor::CLAIMS)
                && (has_retained(&held.versions) || !has_retained(&found))
                && !(has_rewrite(object) && without_revived(object, &held.versions).is_some())
        };
        (is_same || is_behind() || mutated(Mutation::PiggybackedVersionsUnchecked))
            && ballot.clock > held.versions.context.highest()
            && UnsyncedVersions::of(context.store, &key, held).is_empty()
    }

    /// The ballot of a forwarded round, if this node should send the accept itself. An accept that follows the end of the
    /// lease would end in doubt, and only the first acceptor can raise its next ballot above the write's context.
    pub(super) fn own_grant(&self, context: &mut EventContext<'_>, write: &WriteRef<'_>) -> Option<Grant> {
        let grant = self.grant?;
        let in_time_us = self.forwarded_us + context.common.limits.reroute_after_us + 2 * context.round_trip_us();
        let is_suitable = context.now.steady_us < in_time_us
            && write.context.is_some_and(|seen| grant.ballot.clock > seen.highest())
            && transfer_us(write.bytes()).is_none()
            && context.common.leases.extended_until_us(self.hash).is_none()
            && context.store.takes_writes()
            && grant.holds(context, (self.partition, self.hash), (self.quorum.n, self.quorum.pr));
        is_suitable.then_some(grant)
    }

    /// Whether the client's node ends this round by an accept with this clock.
    pub(crate) fn is_ended_by(&self, accept: Clock) -> bool {
        self.phase == Phase::Held
            && self.asked == Asked::Piggybacked
            && self.ballot.is_some_and(|it| it.clock == accept)
    }
}

/// Whether a key has a retained version. A round may extend its expiry only if a majority has one (rule E7).
fn has_retained(versions: &Versions) -> bool {
    versions.siblings.iter().any(|version| retention::recorded_expiry(version.ends_at_ms).is_some())
}

/// Whether an object was written shortly before a ballot. If that write is not known to be committed, nodes contend for the key.
fn is_recent(context: &EventContext<'_>, object: &[u8], ballot: Dot) -> bool {
    let recent_ms = (context.common.limits.reroute_after_us + 2 * context.round_trip_us()) / 1000;
    !object.is_empty()
        && ObjectView::checked_before(object).context().highest().unix_ms() + recent_ms > ballot.clock.unix_ms()
}

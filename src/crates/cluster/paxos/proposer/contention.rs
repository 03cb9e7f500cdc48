//! A round that is a transaction's lock, or waits for one: see [`Contention`].
//!
//! Invariant: a round reports each contention once, and none unless a lock is involved.

use annulus_object::Dot;

use super::{Phase, Proposer};
use crate::base::feature::Feature;
use crate::base::ids::{NodeId, RequestId};
use crate::base::slab::Handle;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::Span;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{LockSignal, Message};
use crate::paxos::Contention;
use crate::paxos::lease::lease_us;

/// A lock that nobody waits for lasts so many leases, so that thousands of locks need few renewals.
const UNCONTENDED_LEASES: u64 = 20;
/// The round of a node that seems to be down holds its key for this part of a lease.
const DOWN_HOLDER_SHARE: u64 = 16;

impl Proposer {
    /// How long the round holds its key after its prepare or a renewal.
    pub(super) fn hold_us(&self, context: &EventContext<'_>) -> u64 {
        let seems_down = self.remote_holder().is_some_and(|(holder, _)| !context.routes.is_up(holder));
        if seems_down && (self.is_lock() || !self.is_sender_back) {
            // A batch that waits in key order would wait out one lease after the other.
            return context.common.limits.claim_us / DOWN_HOLDER_SHARE + 2 * context.round_trip_us();
        }
        if self.is_lock() && self.contention != Some(Contention::Awaited) {
            lease_us(context).max(UNCONTENDED_LEASES * context.common.limits.claim_us)
        } else {
            lease_us(context)
        }
    }

    pub(super) fn is_lock(&self) -> bool {
        self.options.has(RequestOptions::IS_LOCK)
    }

    /// Whether it is a held lock that nobody waits for, and so awaits no node.
    #[inline]
    pub(crate) fn is_idle_lock(&self) -> bool {
        self.phase == Phase::Held && self.is_lock() && self.contention != Some(Contention::Awaited)
    }

    /// The request id of a prepare, which tells its receiver whether the round is a lock.
    pub(super) fn prepare_request(&self, id: Handle) -> RequestId {
        RequestId(id.request().0 | if self.is_lock() { RequestId::LOCK_BIT } else { 0 })
    }

    /// Encodes the prepare of a ballot that this node has just promised.
    pub(super) fn write_prepare(&self, context: &mut EventContext<'_>, id: Handle, ballot: Dot) -> Span {
        if self.is_lock() {
            context.common.acceptor.reserve_for_lock();
        }
        let prepare = Message::Claim { ballot, hash: self.hash, key: &self.key };
        context.write_message(self.partition, self.prepare_request(id), &prepare)
    }

    /// Whether the rounds behind this one wait for a lock.
    pub(crate) fn blocks_queue(&self) -> bool {
        match self.phase {
            Phase::Held => self.is_lock(),
            Phase::Asking => self.contention == Some(Contention::Blocked),
            _ => false,
        }
    }

    pub(crate) fn is_proposed_by(&self, acceptor: NodeId) -> bool {
        self.through == Some(acceptor)
    }

    /// Tells the round's client of a contention, unless that is known or does not fit the round's phase.
    pub(crate) fn report(&mut self, context: &mut EventContext<'_>, contention: Contention) {
        let applies = match contention {
            Contention::Blocked => matches!(self.phase, Phase::Queued | Phase::Asking),
            Contention::Awaited => self.phase == Phase::Held && self.is_lock(),
        };
        if !applies || self.contention.replace(contention) == Some(contention) {
            return;
        }
        if contention == Contention::Awaited {
            self.wake_us = context.now.steady_us + self.hold_us(context);
        }
        match self.origin {
            Origin::Client(_) if context.common.contentions.len() < context.common.limits.requests_max => {
                context.common.contentions.push_back((self.hash, contention));
            }
            Origin::Forward { from, .. } if context.routes.supports_with(from, Feature::Transactions) => {
                let notice = Message::Lock { hash: self.hash, signal: LockSignal::Contended(contention) };
                let message = context.write_message(self.partition, RequestId::NONE, &notice);
                context.send(from, self.partition, &message);
            }
            Origin::Client(_) | Origin::Forward { .. } => {}
        }
    }
}

//! Lets a blind write wait for the complete replicas if a partial one is among its first W (rule S16).
//!
//! A replica reports the versions that such a write has missed. A partial replica may have lost one of them, so its
//! acknowledgement proves nothing about that. The write then waits for a majority of complete replicas, as long as further
//! replicas answer. Otherwise it is acknowledged as with a sloppy quorum.

use super::Copies;
use crate::base::ids::{Fingerprint, NodeId};
use crate::bugs;
use crate::data_plane::event_context::EventContext;
use crate::paxos::acceptor::majority_of;
use crate::placement::route::HealthyPartition;

/// The replicas of a write that may be partial.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PartialReplicas {
    /// The fingerprint of the coordinator's routes. A replica with another one may know that it has lost its data.
    mark: Fingerprint,
    /// One bit for each slot.
    slots: u32,
}

impl PartialReplicas {
    #[inline(always)]
    pub(super) fn of(context: &EventContext<'_>, partition: u16, healthy: Option<HealthyPartition<'_>>) -> Self {
        match healthy {
            Some(healthy) => Self { mark: healthy.mark, slots: 0 },
            None => {
                let state = context.routes.standing(partition);
                Self { mark: state.mark, slots: !state.whole }
            }
        }
    }
}

impl Copies {
    /// Notes the routes under which a node has stored its copy.
    #[inline(always)]
    pub(super) fn note_routes_of(&mut self, node: NodeId, mark: Fingerprint) {
        if mark != self.partial.mark {
            self.partial.slots |= self.slot_bit(node);
        }
    }

    /// Whether this is a blind write to a majority, and one of these slots may have a partial replica.
    #[inline(always)]
    pub(super) fn relies_on_partial(&self, slots: u32) -> bool {
        self.partial.slots & slots != 0
            && self.is_overwrite
            && self.quorum.w >= majority_of(self.quorum.n)
            && !bugs::PARTIAL_REPLICA_PROVES_OVERWRITE.is_on()
    }

    /// Until when a write that has its quorum waits for a further complete replica. It must have left the fast path.
    pub(crate) fn awaits_complete_replica_us(&self, context: &EventContext<'_>) -> Option<u64> {
        let mut kept = 0_u32;
        let mut can_progress = false;
        for (slot, &owner) in self.owners.iter().enumerate() {
            // Once a fallback has a lost copy, that is sent again only for PW.
            let is_resent = self.tally.is_lost(slot) && (!self.tally.is_kept(slot) || self.tally.needs_replicas());
            if is_resent || self.tally.waiting().any(|(node, _)| node == owner) {
                // A node that has just started does not know yet which replicas are complete.
                can_progress |=
                    owner == context.common.node || context.routes.is_up(owner) && !context.is_suspected(owner);
            } else if self.tally.is_kept(slot) {
                kept |= 1 << slot;
            }
        }
        let has_majority = (kept & !self.partial.slots).count_ones() >= majority_of(self.quorum.n).into();
        if has_majority || !can_progress || !self.relies_on_partial(kept) {
            return None;
        }
        Some(self.halfway_us()).filter(|until_us| *until_us > context.now.steady_us)
    }

    /// Whether the write may be waiting for a complete replica.
    pub(crate) fn may_await_complete_replica(&self) -> bool {
        self.relies_on_partial((1 << self.owners.len()) - 1)
    }
}

//! Whether this node has caught up since it started or lost data. It is not ready before, so an orchestrator that waits for
//! readiness does not stop the next node too early.
//!
//! A node that has caught up stays ready. Otherwise the removal of one member, whose partitions all others then bootstrap,
//! would take every node out of the load balancer.
//!
//! Invariant: a node waits for a member that is down only while a live member has data that this node has lost. Clients can
//! use that member, so waiting never leaves a cluster that could serve without a ready node.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Entry, Role};

use super::{Control, Host};
use crate::bugs;
use crate::node::Phase;
use crate::node::view::health::{Fault, Health};

/// A member that has been silent for this long is down. A node that has just started hears all live ones sooner.
const DOWN_AFTER_US: u64 = 10_000_000;
/// The longest wait for hints. A node refuses one for good if its key's siblings would get too large.
const HINTS_AWAITED_US: u64 = 300_000_000;

/// The progress of this node since it started or lost data.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    has_caught_up: bool,
    /// When it first had only hints to wait for.
    awaits_hints_since_us: Option<u64>,
}

impl<H: Host> Control<H> {
    /// Why this node has not caught up yet, if it has not.
    pub(super) fn catching_up(&mut self, health: &Health) -> Option<&'static str> {
        if self.readiness.has_caught_up || bugs::READY_BEFORE_CAUGHT_UP.is_on() {
            return None;
        }
        let (map, holdings) = (self.control.map(), self.control.holdings());
        let role = map.get(self.own).map_or(Role::Joining, Entry::role);
        let is_ring_current = self.routing.ring().is_of(map);
        if role != Role::Active && self.has_address_of_member() {
            return Some("it is about to take over the id of the member that had its address");
        }
        if holdings.awaits_ring_after_loss() && !(is_ring_current && self.control.has_matched_map()) {
            return Some("it does not know its partitions yet");
        }
        if holdings.can_catch_up(|node| self.is_down(node)) {
            return Some("it bootstraps partitions from the other replicas");
        }
        if holdings.has_lost_what_others_keep(|node| self.is_down(node)) {
            return Some("it has lost data, and cannot finish its bootstrap while a member is down");
        }
        if role == Role::Joining {
            return None;
        }
        if health.unreported.is_some() {
            return Some("a member has not reported to it yet");
        }
        if health.faults.get(&self.own) == Some(&Fault::Behind) {
            let now_us = self.now().steady_us;
            if now_us < *self.readiness.awaits_hints_since_us.get_or_insert(now_us) + HINTS_AWAITED_US {
                return Some("other members deliver the writes that it has missed");
            }
        }
        let serves = self.node.phase() == Phase::Ready && !self.awaits_map && health.cut_off_since_ms.is_none();
        if serves && is_ring_current && !holdings.serves_lost_replica() {
            self.readiness.has_caught_up = true;
            tracing::info!("this node has caught up");
        }
        None
    }

    fn has_address_of_member(&self) -> bool {
        let address = &self.joiner.announced().peers;
        let mut members = self.control.map().iter().filter(|(_, entry)| entry.role() == Role::Active);
        members.any(|(_, entry)| entry.announced().is_some_and(|announced| announced.peers == *address))
    }

    /// The silence of a removed member is not timed.
    fn is_down(&self, node: NodeId) -> bool {
        let is_long = |since_us| self.now().steady_us >= since_us + DOWN_AFTER_US;
        !self.control.is_heard(node) && self.control.silent_since_us(node).is_none_or(is_long)
    }
}

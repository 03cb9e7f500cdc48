//! Dry run of membership changes: which replicas would move, and how much data that is.
//!
//! Invariant: a plan is computed from this node's map and carries its fingerprint. The plan is applied only if no
//! member has changed since.

use std::collections::BTreeMap;
use std::hash::Hasher;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Membership, Role, Setting, TooManyMembers};
use annulus_cluster::control_plane::node::MapChange;
use annulus_cluster::placement::ring::Ring;
use annulus_object::{Clock, HybridClock};
use siphasher::sip::SipHasher13;

use super::{Control, Host};
use crate::node::shared::admin_request::Plan;
use crate::node::telemetry::metrics::Metric;

impl<H: Host> Control<H> {
    /// Computes the plan for changes that have passed
    /// [`annulus_cluster::control_plane::node::ControlNode::may_change`].
    pub(super) fn plan(&self, changes: &[(NodeId, MapChange)]) -> Result<Plan, TooManyMembers> {
        let (map, ring) = (self.control.map(), self.routing.ring());
        let mut planned = map.clone();
        let mut clock = HybridClock::new(map.epoch());
        for (node, change) in &in_order(changes) {
            if *change == MapChange::Join
                && let Some(value) = planned.ring_cores_for_join(*node, ring.wanted())
            {
                planned.raise(clock.stamp(0, Clock::ZERO), *node, Setting::RingCores, value);
            }
            write(&mut planned, (*node, *change), clock.stamp(0, Clock::ZERO))?;
        }
        let (now, then) = (ring, Ring::of(&planned, ring.partitions(), self.replication_factor()));
        let mut nodes: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
        for partition in 0..ring.partitions() {
            now.owners(partition).for_each(|owner| nodes.entry(owner).or_default().0 += 1);
            then.owners(partition).for_each(|owner| nodes.entry(owner).or_default().1 += 1);
        }
        let holds = self.control.holdings().summary();
        let held = u64::from(holds.active) + u64::from(holds.pending) + u64::from(holds.draining);
        Ok(Plan {
            changes: changes.to_vec(),
            mark: mark(map),
            moves: then.moves_from(now).len() as u64,
            partition_bytes: self.node.metrics.sum(Metric::LiveBytes) / held.max(1),
            copies: (now.copies(), then.copies()),
            wanted: then.wanted(),
            nodes: nodes.into_iter().map(|(node, (before, after))| (node, before, after)).collect(),
        })
    }
}

/// The changes in the order in which they are made. Leaves and removals come last, so that the replacements are Active.
pub(super) fn in_order(changes: &[(NodeId, MapChange)]) -> Vec<(NodeId, MapChange)> {
    let mut changes = changes.to_vec();
    changes.sort_by_key(|(_, change)| matches!(change, MapChange::Leave | MapChange::Remove));
    changes
}

/// A fingerprint of the members and their roles, weights and zones, and of the settings that shape the ring.
pub(super) fn mark(map: &Membership) -> u64 {
    let mut hasher = SipHasher13::new();
    for (node, entry) in map.iter() {
        hasher.write_u64(node.raw());
        hasher.write_u32(u32::from(entry.role().to_byte()) << 16 | u32::from(entry.weight().get()));
        hasher.write(entry.zone().name().as_bytes());
        hasher.write_u8(0xff);
    }
    map.settings().copies().into_iter().for_each(|copies| hasher.write_u8(copies));
    map.settings().value(Setting::RingCores).into_iter().for_each(|value| hasher.write_u64(value));
    hasher.finish()
}

fn write(map: &mut Membership, (node, change): (NodeId, MapChange), clock: Clock) -> Result<bool, TooManyMembers> {
    match change {
        MapChange::Join => map.set_role(node, clock, node, Role::Active),
        MapChange::Leave => map.set_role(node, clock, node, Role::Leaving),
        MapChange::Remove | MapChange::Retire => map.set_role(node, clock, node, Role::Removed),
        MapChange::Weight(weight) => map.set_weight(node, clock, node, weight),
        MapChange::Zone(zone) => map.set_zone(node, clock, node, zone),
        MapChange::Forget => map.forget(node, clock),
    }
}

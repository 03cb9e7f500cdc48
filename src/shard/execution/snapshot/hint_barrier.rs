//! Delays a snapshot's cut until the fallbacks have handed off their hints for this core. A sloppy quorum may have stored
//! a write on fallbacks alone. Handed off after the replicas' snapshots and before theirs, it would be in none.
//!
//! A partition's other replicas are not asked: they keep their own copies.

use std::collections::BTreeMap;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine};

use super::{check_running, frames, replicated_partitions};
use crate::node::view::coverage::core_at;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::jobs::io::CoreView;

/// Of a backlog for another node, only so many hints are checked.
const INSPECTED_HINTS_MAX: usize = 1024;
const RESEND_US: u64 = 100_000;
/// More than the longest backoff of hinted handoff.
const TIMEOUT_US: u64 = 15_000_000;

/// Waits for the fallbacks. Returns the partitions of which one may still have hints.
pub(super) async fn await_handoffs<D: Disk>(io: &ExecutionIo<D>) -> Vec<u16> {
    let token = io.with(|_, core| core.next_random()).await;
    let mut awaited = fallbacks(&io.view());
    let deadline_us = io.view().now_us() + TIMEOUT_US;
    loop {
        let core = io.view();
        let routes = &core.cluster.view.routes;
        let can_reply =
            |peer: &PeerCore| routes.is_up(peer.node) && routes.supports_with(peer.node, Feature::AnchorLists);
        if !awaited.keys().any(can_reply) || core.now_us() >= deadline_us || check_running(&core).is_err() {
            return awaited.into_values().flatten().collect();
        }
        let peers = awaited.keys().copied().filter(can_reply);
        let replies: Vec<_> = peers.map(|peer| (peer, frames::check_hints(io, peer, token))).collect();
        for (peer, reply) in replies {
            if io.until(core.now_us() + RESEND_US, reply).await.is_some() {
                awaited.remove(&peer);
            }
        }
    }
}

/// The cores that may have hints for this one, each with the partitions of which it is a fallback.
fn fallbacks(core: &CoreView) -> BTreeMap<PeerCore, Vec<u16>> {
    let view = &core.cluster.view;
    let mut fallbacks = BTreeMap::<_, Vec<_>>::new();
    for partition in replicated_partitions(core) {
        let nodes = view.members.iter().filter(|member| member.may_have_hints()).map(|member| member.node);
        for node in nodes.filter(|node| !view.routes.owners(partition).contains(node)) {
            fallbacks.entry(core_at(view, &core.map, node, partition)).or_default().push(partition);
        }
    }
    fallbacks
}

/// Whether this core has hints for a node, or for a former replica: those go to all replicas.
/// A backlog that is too long to check counts.
pub(super) fn may_hand_off_to<D: Disk>(core: &Core, engine: &Engine<D>, node: NodeId) -> bool {
    engine.hint_targets().any(|(_, count)| count > INSPECTED_HINTS_MAX as u64) || has_hints_for(core, engine, node)
}

/// The same, by the first hints of each backlog. So the backlog for a member that is down does not count for the others.
pub(in crate::shard::execution) fn has_hints_for<D: Disk>(core: &Core, engine: &Engine<D>, node: NodeId) -> bool {
    let view = &core.cluster.view;
    engine.hint_targets().any(|(target, _)| {
        let Some(other) = view.active().find(|it| it.node != node && it.node.raw() == target) else { return true };
        let mut may_reroute = false;
        engine.hints(target, 0, INSPECTED_HINTS_MAX, |partition, _, _| {
            may_reroute |= !view.routes.owners(partition).contains(&other.node);
        });
        may_reroute
    })
}

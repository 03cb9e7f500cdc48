//! Loads this node's replica states ([`annulus_cluster::rebalance::replica_states`]) at startup, and logs the progress
//! of bootstrap and handoff.
//!
//! A version 1 directory has no file of replica states. They are then derived from `node.meta`, which names the ring in
//! force: the node is a complete replica of all partitions that this ring assigns to it, unless it may have lost data.
//! The cores find any other data on disk and hand it off. Once the file exists, `node.meta` names no ring, so a lost
//! file is not mistaken for one that never existed.
//!
//! Invariant: a possible data loss is persisted in the replica states before `node.meta` drops its record of it.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::membership::{Announced, Entry, Membership};
use annulus_cluster::control_plane::node::NodeEvent;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::rebalance::replica_states::{Clocks, ReplicaStates};
use annulus_object::{Actor, HybridClock};

use super::{Control, Host};
use crate::node::Node;
use crate::node_meta::{self, Loss, SharedMeta};

/// The replica states according to the node's files. `is_newcomer`: a seed has introduced the node, and its map has no
/// other member yet.
pub(super) fn stored(
    host: &mut impl Host,
    node: &Node,
    map: &Membership,
    ring: &Ring,
    meta: &SharedMeta,
    is_newcomer: bool,
) -> ReplicaStates {
    let own = NodeId::new(node.node_id);
    let (partitions, wanted) = (ring.partitions(), u8::try_from(ring.wanted()).expect("it was a byte"));
    let cluster = meta.lock().expect("a panic ends the process").1.cluster;
    let was_member = cluster.ring == 0 && map.get(own).is_some();
    let known = match host.read_holdings(own, partitions, wanted) {
        Ok(None) if was_member => lose(node, meta, "the file with this node's replica states is missing"),
        Ok(known) => known,
        Err(error) => {
            let lost = lose(node, meta, &error.to_string());
            host.set_holdings_aside();
            lost
        }
    };
    let (is_known, mut holdings) =
        (known.is_some(), known.unwrap_or_else(|| ReplicaStates::new(own, partitions, wanted)));
    #[cfg(feature = "testing")]
    holdings.limit_version(host.protocol_version());
    if is_newcomer {
        // The node may learn its own role before it learns of any other member, and must not consider itself the only
        // replica.
        holdings.expect_others();
    }
    let is_refilling = meta.lock().expect("a panic ends the process").1.cluster.is_refilling;
    let mut clock = HybridClock::new(holdings.newest().max(map.epoch()));
    let clocks = &mut Clocks { clock: &mut clock, unix_ms: host.now().unix_ms };
    if !is_known && cluster.ring != 0 {
        holdings.take_up(map, ring);
        let is_same = cluster.ring == ring.fingerprint().0;
        holdings.begin(!cluster.has_others || (is_same && !is_refilling), clocks);
    }
    holdings.resume(map, ring, clocks);
    if is_refilling && !mutated(Mutation::RestoredReplicaCounts) {
        if map.get(own).and_then(Entry::announced).is_some_and(Announced::awaits_restore) {
            holdings.on_restore(clocks);
        } else {
            holdings.on_loss(clocks);
        }
    }
    holdings
}

/// Handles lost replica states: the node may lack any data, and may have forgotten which dots it assigned.
fn lose(node: &Node, meta: &SharedMeta, why: &str) -> Option<ReplicaStates> {
    tracing::error!(why, "this node's replica states are unknown: it bootstraps again");
    let mut guard = meta.lock().expect("a panic ends the process");
    let (file, meta) = &mut *guard;
    meta.note_loss(Loss::Missing);
    // If acknowledged data was damaged, the node already has a new incarnation.
    let is_new = node.replacement_actor().is_some();
    let taken = if is_new { Ok(()) } else { meta.take_incarnation() };
    match taken.and_then(|()| file.save(meta)) {
        Ok(()) if is_new => {}
        Ok(()) => node.replace_actor(Actor::new(meta.node_id, meta.incarnation)),
        Err(error) => tracing::error!(%error, "a new incarnation cannot be stored"),
    }
    None
}

impl<H: Host> Control<H> {
    /// Clears the ring and the record of possible data loss from `node.meta`, once the replica states are persisted.
    pub(super) fn relieve_meta(&mut self) -> Result<(), node_meta::MetaError> {
        let (node, cluster) = {
            let meta = &self.meta.lock().expect("a panic ends the process").1;
            (meta.node_id, meta.cluster)
        };
        // A node that takes back its former id has just recorded that id's data loss, and is about to stop.
        if (!cluster.is_refilling && cluster.ring == 0) || node != self.own.raw() {
            return Ok(());
        }
        node_meta::save(&self.meta, |meta| (meta.cluster.is_refilling, meta.cluster.ring) = (false, 0))
    }

    /// Passes the new ring to the control plane. `is_first`: the cluster has just been founded.
    pub(super) fn take_ring(&mut self, is_first: bool) {
        let ring = self.routing.ring().clone();
        self.event(if is_first { NodeEvent::Founded(&ring) } else { NodeEvent::Ring(&ring) });
    }

    /// Logs when this node's bootstrap or handoff starts and when it completes.
    pub(super) fn publish_replica_states(&mut self) {
        let now = self.control.holdings().summary();
        let before = std::mem::replace(&mut self.summary, now);
        self.node.refilling.note(now.pending > 0);
        if now.pending > before.pending {
            tracing::info!(
                partitions = now.pending,
                "bootstrap begins: partial replicas count for no quorum until they are complete"
            );
        } else if now.pending == 0 && before.pending > 0 {
            // Operators' scripts wait for the words behind the colon.
            tracing::info!("bootstrap has ended: this node is filled");
        }
        if now.draining > before.draining {
            tracing::info!(
                partitions = now.draining,
                "partition handoff begins: this node holds partitions that other nodes own"
            );
        } else if now.draining == 0 && before.draining > 0 {
            tracing::info!("partition handoff has ended");
        }
    }
}

//! The ring and the replica states of a newly founded cluster of equal nodes. All runs share them.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Membership, ReplicaSummary, Role};
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::rebalance::replica_states::{Clocks, ReplicaStates, UncheckedHoldings};
use annulus_object::{Clock, HybridClock};

use super::node::QUORUM;
use super::{NODES, PARTITIONS};
use crate::clock::START_UNIX_MS;
use crate::ring::{announced, node_id, place_of};
use crate::versions::NEWEST;

pub(super) static FOUNDED: LazyLock<Founded> = LazyLock::new(Founded::new);

pub(super) struct Founded {
    pub(super) ring: Ring,
    /// Each node's view.
    states: Vec<ReplicaStates>,
}

impl Founded {
    fn new() -> Self {
        let (version, first) = (NEWEST, Clock::ZERO.next());
        let mut map = Membership::default();
        for id in (0..NODES).map(node_id) {
            map.set_role(id, first, id, Role::Active).expect("few nodes");
            map.announce(id, first, announced(1, version, ReplicaSummary::default())).expect("few nodes");
        }
        let ring = Ring::of(&map, PARTITIONS, QUORUM.n);
        let clocks = &mut Clocks { clock: &mut HybridClock::new(first), unix_ms: START_UNIX_MS };
        let (mut states, mut gossip) = (Vec::new(), vec![Vec::new(); NODES]);
        for (id, bytes) in (0..).map(node_id).zip(&mut gossip) {
            let mut own = ReplicaStates::new(id, PARTITIONS, QUORUM.n);
            own.take_up(&map, &ring);
            own.found(&ring, clocks);
            assert!(own.write_saying(id, (Clock::ZERO, Clock::ZERO), bytes), "a founder has states");
            map.announce(id, own.newest(), announced(1, version, own.summary())).expect("few nodes");
            states.push(own);
        }
        for own in &mut states {
            for bytes in &gossip {
                own.on_saying(&UncheckedHoldings(bytes).check(PARTITIONS).expect("a node has written them"), clocks);
            }
            own.on_map(&map, clocks);
            assert!(!own.is_mixed() && own.row(0).standing.are_heirs_whole, "the cluster is at rest");
        }
        Self { ring, states }
    }

    pub(super) fn routes(&self, id: NodeId, up: &BTreeSet<NodeId>) -> RouteTable {
        RouteTable::with_holdings(id, &self.ring, &self.states[place_of(id)], up)
    }
}

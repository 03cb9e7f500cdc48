//! A simulated node's announcement: its addresses, and a replica summary whose digest counts its announcements.
//!
//! Invariant: node ids are below 65,536, and no two nodes have the same address.

use std::net::SocketAddr;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Announced, Endpoint, ReplicaSummary};

use crate::versions::NEWEST;

const PORT: u16 = 17_379;

/// The address of a node.
pub(super) fn address(node: NodeId) -> SocketAddr {
    let [.., a, b] = node.raw().to_be_bytes();
    SocketAddr::new([10, 0, a, b].into(), PORT)
}

/// The node at an address.
pub(super) fn node_at(address: SocketAddr) -> Option<NodeId> {
    match address {
        SocketAddr::V4(address) => {
            let [.., a, b] = address.ip().octets();
            NodeId::checked(u64::from(a) << 8 | u64::from(b))
        }
        SocketAddr::V6(_) => None,
    }
}

/// The `version`th announcement of a node with four cores.
pub(super) fn announced(node: NodeId, incarnation: u32, version: u64) -> Announced {
    let host = address(node).ip().to_string();
    Announced {
        peers: Endpoint { host: host.as_str().into(), port: PORT },
        clients: Endpoint { host: host.into(), port: 7_379 },
        cores: 4,
        incarnation: u16::try_from(incarnation).expect("few starts"),
        version: NEWEST,
        founding: 0,
        holdings: ReplicaSummary { active: 3, pending: 0, draining: 0, digest: version },
    }
}

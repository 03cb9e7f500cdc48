//! The entry that a node announces about itself: addresses, number of cores and incarnation.
//!
//! Invariant: a cluster member never announces a wildcard address.

use annulus_cluster::control_plane::membership::{Announced, Endpoint, ReplicaSummary};

use crate::config::Config;
use crate::peers::Offered;

/// This node's announcement from its configuration, with no replicas yet. The client host is empty if the node listens
/// on a wildcard address and has none configured.
pub fn announced(config: &Config, incarnation: u16, cores: u16) -> Announced {
    let announced = config.cluster.as_ref().and_then(|cluster| cluster.peer_announce.clone());
    let listen = config.ports().peers();
    let host = |ip: std::net::IpAddr| config.announce_host.clone().unwrap_or_else(|| ip.to_string()).into();
    let is_known = config.announce_host.is_some() || !config.listen.ip().is_unspecified();
    Announced {
        peers: announced.unwrap_or_else(|| Endpoint { host: host(listen.ip()), port: listen.port() }),
        clients: Endpoint {
            host: if is_known { host(config.listen.ip()) } else { "".into() },
            port: config.announced_port(),
        },
        cores,
        incarnation,
        version: (*Offered::here().versions.end()).into(),
        founding: 0,
        holdings: ReplicaSummary::default(),
    }
}

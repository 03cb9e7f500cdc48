//! Keeps a node from starting on a copy of a running member's data directory.
//!
//! The directory records where its node last announced itself. A process that answers there with the same node id is
//! the original, and it logs its refusal of the handshake too. If the original is down, the copy is indistinguishable
//! from a node that has moved. If it is only unreachable, the members refuse the copy: see
//! [`annulus_cluster::control_plane::failure_detector::Twin`].
//!
//! Invariant: this runs before the node binds its own ports, and writes nothing.

use std::net::ToSocketAddrs;

use annulus_cluster::base::ids::NodeId;
use annulus_net::handshake::RefusalCode;

use super::BootError;
use super::introduction::Applicant;
use super::peers::ask_for_introduction;
use crate::config::Config;
use crate::node::files::members_file;
use crate::node::files::secrets::ClusterSecrets;
use crate::node::view::announced::announced;
use crate::node_meta;
use crate::peers::HandshakeFailed;

/// Maximum number of the old host name's addresses that are tried.
const ADDRESSES_MAX: usize = 4;

/// Errors: another process runs as this directory's node. Later steps report files that cannot be read.
pub(super) fn refuse_copy(config: &Config, secrets: Option<&ClusterSecrets>) -> Result<(), BootError> {
    let (Some(cluster), Some(secrets)) = (&config.cluster, secrets) else { return Ok(()) };
    let (Ok(Some(meta)), Ok(Some(map))) = (node_meta::read(&config.data), members_file::read(&config.data)) else {
        return Ok(());
    };
    let node = NodeId::new(meta.node_id);
    let last = map.get(node).and_then(|entry| entry.announced()).filter(|last| !last.awaits_restore());
    let Some(last) = last.map(|last| &last.peers) else { return Ok(()) };
    let applicant = Applicant {
        node,
        name_hash: meta.cluster.name_hash,
        peers: announced(config, meta.incarnation, meta.cores).peers,
        source: cluster.peer_listen.ip(),
        partitions: meta.partitions,
        copies: meta.cluster.copies,
    };
    let addresses = (&*last.host, last.port).to_socket_addrs().into_iter().flatten();
    for address in addresses.filter(|address| *address != cluster.peer_listen).take(ADDRESSES_MAX) {
        if let Err(HandshakeFailed::Refused(refusal)) = ask_for_introduction(secrets, &applicant, config, address)
            && refusal.code == RefusalCode::SameNode
        {
            return Err(BootError::Data(format!(
                "{} is a copy of the data directory of node {node}, which is running at {address}. To add a node, start it with an \
                 empty directory; to move this node, stop the other process first; for a drill, restore a snapshot with --cluster",
                config.data.display()
            )));
        }
    }
    Ok(())
}

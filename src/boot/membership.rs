//! The cluster part of startup and shutdown: secrets, peer sockets, the stored membership map, and the control plane's
//! thread.
//!
//! Invariant: the control plane starts after recovery, so a node that others hear from can serve. Its first view is
//! published before any core serves.

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::control_plane::membership::{Membership, Role};

use super::loading::Loading;
use super::{BootError, begin_shutdown};
use crate::config::{ClusterConfig, Config};
use crate::control::{self, ControlSetup, ControlThread, Fatal, OwnAddress};
use crate::node::files::members_file::{self, MembersError};
use crate::node::files::secrets::ClusterSecrets;
use crate::node::shared::control_inbox::ControlInbox;
use crate::node::view::announced::announced;
use crate::node::{Node, Phase};
use crate::node_meta::{NodeMeta, SharedMeta};
use crate::peers::Offered;

/// How long a restarted member waits to hear from the others before it serves, and the polling interval. Live members
/// answer within a round trip or two. The wait must be short, because peers that already see this node as up wait for
/// it.
const HEARING_TIMEOUT: Duration = Duration::from_millis(100);
const HEARING_LOOK: Duration = Duration::from_millis(1);

/// The peer sockets, which are bound before the node knows its identity.
pub(super) struct PeerSockets {
    /// Accepts peer links.
    pub listener: OwnedFd,
    /// Receives gossip datagrams.
    pub gossip: UdpSocket,
}

/// The control plane's start state, apart from the running node itself.
pub(super) struct Member {
    pub secrets: ClusterSecrets,
    pub gossip: UdpSocket,
    pub inbox: ControlInbox,
    pub map: Membership,
    /// This node's peer address, as other nodes reach it.
    pub address: SocketAddr,
}

/// The cluster's secrets, if the node has a cluster.
pub(super) fn secrets(config: &Config) -> Result<Option<ClusterSecrets>, BootError> {
    let read = |cluster: &ClusterConfig| ClusterSecrets::read(&cluster.secret_file, &cluster.name);
    let secrets = config.cluster.as_ref().map(read).transpose();
    secrets.map_err(|error| BootError::Secret(error.to_string()))
}

/// The stored membership map. An unreadable one is set aside, and the seeds supply a new one. A node without peers has
/// failed the preflight instead.
pub(super) fn stored_map(config: &Config) -> Result<Membership, BootError> {
    match members_file::read(&config.data) {
        Ok(Some(map)) if map.settings().finalized_version() > Offered::newest_version() => {
            Err(BootError::Data(format!(
                "{} is finalized at protocol {}, and this program speaks {}: start the newer version again",
                config.data.display(),
                map.settings().finalized_version(),
                Offered::newest_version()
            )))
        }
        Ok(map) => Ok(map.unwrap_or_default()),
        Err(error @ (MembersError::Io { .. } | MembersError::Newer { .. })) => Err(BootError::Data(error.to_string())),
        Err(error) => {
            tracing::warn!(%error, "the stored membership map cannot be used: it is set aside, and the seeds are asked for the members and the keyspaces");
            let aside = members_file::set_aside(&config.data);
            aside.map_err(|error| BootError::Data(format!("{}: {error}", config.data.display())))?;
            Ok(Membership::default())
        }
    }
}

/// Finalizes a new node that neither founds a cluster with others nor joins one: it has no earlier version to return to.
pub(super) fn finalize_new_node(config: &Config, meta: &NodeMeta) -> Result<(), BootError> {
    if !has_no_peers(meta) {
        return Ok(());
    }
    let mut map = stored_map(config)?;
    map.finalize(NodeId::new(meta.node_id), Offered::newest_version());
    members_file::write(&config.data, &map)
        .map_err(|error| BootError::Data(format!("{}: {error}", config.data.display())))
}

/// Whether the node is standalone: the engine may assume that no other node has, or will have, versions of its keys.
pub(super) fn is_alone(meta: &NodeMeta, map: &Membership) -> bool {
    has_no_peers(meta) && !knows_others(meta, map)
}

/// Whether its stored membership map has another node.
pub(super) fn knows_others(meta: &NodeMeta, map: &Membership) -> bool {
    let own = NodeId::new(meta.node_id);
    map.stamps().any(|(node, _)| node != own)
}

/// Whether no other node has, or is about to get, a copy of its membership map.
pub(super) fn has_no_peers(meta: &NodeMeta) -> bool {
    !meta.cluster.has_others && meta.cluster.founding == 0
}

/// Whether the node was in the ring when it last ran.
pub(super) fn is_active(meta: &NodeMeta, map: &Membership) -> bool {
    map.get(NodeId::new(meta.node_id)).is_some_and(|entry| entry.role() == Role::Active)
}

/// This node's peer address. If it is a host name, the control plane keeps resolving it, even if it does not exist yet.
pub(super) fn own_address(config: &Config, cluster: &ClusterConfig) -> SocketAddr {
    let literal = || announced(config, 1, 1).peers.literal().unwrap_or(cluster.peer_listen);
    OwnAddress::new(config, 0).map_or_else(literal, OwnAddress::at_start)
}

/// The control plane's limits, with the configured `replace-dead-after`.
fn limits(config: &Config) -> ControlLimits {
    let after = config.cluster.as_ref().and_then(|cluster| cluster.replace_dead_after);
    let micros = |after: Duration| u64::try_from(after.as_micros()).expect("at most some days");
    ControlLimits { replace_after_us: after.map(micros), ..ControlLimits::default() }
}

/// The control plane of a node that has recovered.
pub(super) struct Running {
    thread: ControlThread,
    fatal: Arc<OnceLock<Fatal>>,
}

impl Running {
    /// Starts the control plane. If the node can no longer be a member, it is shut down gracefully.
    pub(super) fn start(
        member: Member,
        node: &Arc<Node>,
        meta: &SharedMeta,
        loading: &Arc<Loading>,
    ) -> Result<Self, BootError> {
        let fatal = Arc::new(OnceLock::new());
        let (noted, of_node, of_loading) = (Arc::clone(&fatal), Arc::clone(node), Arc::clone(loading));
        let on_fatal = Box::new(move |fatal: Fatal| {
            // Only the first fatal error is reported.
            let _ = noted.set(fatal);
            begin_shutdown(&of_node, &of_loading);
        });
        let Member { secrets, gossip, inbox, map, address } = member;
        let setup = ControlSetup {
            node: Arc::clone(node),
            secrets,
            meta: Arc::clone(meta),
            socket: gossip,
            address,
            inbox,
            map,
            limits: limits(&node.config),
            on_fatal,
        };
        let thread = control::start(setup)
            .map_err(|error| BootError::System(format!("the control plane does not start: {error}")))?;
        Ok(Self { thread, fatal })
    }

    /// Waits, up to a timeout, until every other member has answered. An earlier client would get a quorum error.
    pub(super) fn wait_heard(&self, node: &Node) {
        let deadline = Instant::now() + HEARING_TIMEOUT;
        if node.founding().is_some() {
            // A founder has no members to wait for.
            return;
        }
        let silent = || node.view.get().active().filter(|member| !member.is_up).count();
        while silent() > 0 && node.phase() == Phase::Loading {
            if Instant::now() >= deadline {
                tracing::info!(silent = silent(), "the node serves; not every member has answered yet");
                return;
            }
            std::thread::sleep(HEARING_LOOK);
        }
    }

    /// Announces the shutdown to the other members. Fails if the node could not continue as a member.
    pub(super) fn end(self) -> Result<(), BootError> {
        self.thread.leave();
        self.fatal.get().map_or(Ok(()), |fatal| Err(BootError::NoMember(fatal.clone())))
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::Role;
    use annulus_object::Clock;

    use super::*;

    #[test]
    fn whoever_had_others_is_never_alone_again() {
        let mut meta = NodeMeta::found(1, 16).unwrap();
        let mut map = Membership::default();
        assert!(is_alone(&meta, &map));
        let (own, clock) = (NodeId::new(meta.node_id), Clock::from_raw(5).unwrap());
        map.set_role(own, clock, own, Role::Active).unwrap();
        assert!(is_alone(&meta, &map));
        meta.cluster.founding = 2;
        assert!(!is_alone(&meta, &map));
        meta.cluster.founding = 0;
        // A tombstone of another counts too.
        map.forget(NodeId::new(own.raw() ^ 1), clock).unwrap();
        assert!(!is_alone(&meta, &map));
        meta.cluster.has_others = true;
        assert!(!is_alone(&meta, &Membership::default()), "also where the map got lost");
    }
}

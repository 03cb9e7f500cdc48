//! The control plane's input events.
//!
//! Invariant: an event borrows its data.

use std::net::SocketAddr;

use super::MapChange;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::control_plane::flushall::Flush;
use crate::control_plane::membership::{Announced, SettingChange};
use crate::control_plane::reachability::Outcome;
use crate::placement::ring::Ring;
use crate::rebalance::replica_states::Finding;

/// An input to the control plane.
#[derive(Debug, Clone, Copy)]
pub enum NodeEvent<'a> {
    /// A datagram has arrived. Deliver all received datagrams before the next `Tick`.
    Datagram(&'a [u8]),
    /// A message has arrived over the reliable transport.
    Message {
        /// The peer of the connection.
        from: NodeId,
        /// One message.
        bytes: &'a [u8],
    },
    /// A message certainly did not reach a peer, or the connection to it has closed.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// A request of the data plane got a reply from a peer, or failed.
    Observed {
        /// The peer.
        peer: NodeId,
        /// The request's outcome.
        outcome: Outcome,
    },
    /// Time has passed. Due no later than [`super::ControlNode::next_due_us`], or every 50 ms.
    Tick,
    /// Look for the cluster, and announce this node to it.
    Join {
        /// The seeds' addresses, which may include this node's own.
        seeds: &'a [SocketAddr],
    },
    /// Announce that this process is shutting down. The node's role and data are unaffected: the map governs those.
    Leave,
    /// This node's announcement has changed.
    Announce(&'a Announced),
    /// This node's FLUSHALL state has changed.
    Flush(Flush),
    /// An operator, or automation on its behalf, requests a change; [`super::NodeEffect::Operated`] reports the result.
    Operate {
        /// The node to change. Any node accepts the request.
        node: NodeId,
        /// The requested change.
        change: MapChange,
    },
    /// An operator changes a setting; [`super::NodeEffect::Operated`] reports the result.
    Configure(SettingChange),
    /// A node's host name was resolved; see [`super::NodeEffect::Resolve`].
    Resolved {
        /// The node.
        node: NodeId,
        /// The address of its control plane.
        address: SocketAddr,
    },
    /// A new ring is in force: see [`super::NodeEffect::RingChanged`].
    Ring(&'a Ring),
    /// Like `Ring`, for the first ring of a cluster that this node has founded with others.
    Founded(&'a Ring),
    /// This node may have lost data.
    Lost,
    /// Whether this node stores hints for other nodes.
    Hints(bool),
    /// A core reports a change of a partition's replica state: [`crate::data_plane::effect::Effect::Report`].
    Report {
        /// The reporting core.
        core: u16,
        /// The report's sequence number on that core.
        number: u64,
        /// The incarnation under which the node assigns dots.
        incarnation: u16,
        /// The partition.
        partition: PartitionId,
        /// The fingerprint of the routes on which the finding is based.
        mark: Fingerprint,
        /// The core's finding.
        finding: Finding,
    },
    /// Other members reach this node at another address from now on.
    Address(SocketAddr),
    /// A greater generation was persisted.
    Generation {
        /// The new generation.
        generation: u32,
    },
}

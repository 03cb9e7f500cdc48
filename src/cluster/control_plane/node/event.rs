//! What a node's control plane is told.
//!
//! Invariant: an event borrows what it speaks of.

use std::net::SocketAddr;

use super::MapChange;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::control_plane::flushall::Flush;
use crate::control_plane::membership::Announced;
use crate::control_plane::reachability::Outcome;
use crate::placement::ring::Ring;
use crate::rebalance::replica_states::Finding;

/// One thing that has happened.
#[derive(Debug, Clone, Copy)]
pub enum NodeEvent<'a> {
    /// A datagram has come. Those that have arrived go in before the time is told.
    Datagram(&'a [u8]),
    /// A message has come over the reliable transport.
    Message {
        /// Of whom the connection is.
        from: NodeId,
        /// One message.
        bytes: &'a [u8],
    },
    /// A message surely did not reach a peer, or the connection to it is gone.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// The data plane got an answer from a peer, or none.
    Observed {
        /// The peer.
        peer: NodeId,
        /// What became of the request.
        outcome: Outcome,
    },
    /// Time has passed: at the latest when [`super::ControlNode::next_due_us`] says, or every 50 ms.
    Tick,
    /// Look for the cluster, and announce this node to it.
    Join {
        /// Where to ask. One's own address among them does no harm.
        seeds: &'a [SocketAddr],
    },
    /// Tell the others that this process ends. What becomes of the data is the map's matter.
    Leave,
    /// This node has something else to say of itself.
    Announce(&'a Announced),
    /// This node has something else to say of FLUSHALL.
    Flush(Flush),
    /// An operator, or automation in an operator's name, wants a node changed; [`super::NodeEffect::Operated`] answers.
    Operate {
        /// Which node; one may ask any other.
        node: NodeId,
        /// What is wanted.
        change: MapChange,
    },
    /// A node that is reached by a name has this address; see [`super::NodeEffect::Resolve`].
    Resolved {
        /// The node.
        node: NodeId,
        /// Where its control plane is.
        address: SocketAddr,
    },
    /// Another ring is in force: see [`super::NodeEffect::RingChanged`].
    Ring(&'a Ring),
    /// The same, of the first ring of a cluster that this node has founded with others.
    Founded(&'a Ring),
    /// This node may have lost some of what it had.
    Lost,
    /// Whether this node keeps copies for others that did not answer.
    Hints(bool),
    /// A core has found out what this node may say to hold: [`crate::data_plane::effect::Effect::Report`].
    Report {
        /// Which core.
        core: u16,
        /// Its report's number.
        number: u64,
        /// Under which the node stamps.
        incarnation: u16,
        /// The partition.
        partition: PartitionId,
        /// By which routes.
        mark: Fingerprint,
        /// What.
        finding: Finding,
    },
    /// Other members reach this node at another address from now on.
    Address(SocketAddr),
    /// A greater generation was stored.
    Generation {
        /// It.
        generation: u32,
    },
}

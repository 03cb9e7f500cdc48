//! The control plane's effects, in a reusable list.
//!
//! Invariant: a span indexes the bytes of the list that it came from; effects are in the order in which they arose.

use std::net::SocketAddr;

use super::Refusal;
use crate::base::ids::NodeId;
use crate::data_plane::effect::Span;

/// An action for the caller to perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEffect {
    /// Send a datagram; it may be lost.
    Datagram {
        /// The destination.
        to: SocketAddr,
        /// The datagram's position in the list's bytes.
        bytes: Span,
    },
    /// Send a message over the reliable transport. [`super::NodeEvent::Unreachable`] follows if it certainly was not
    /// sent.
    Message {
        /// The recipient.
        to: NodeId,
        /// The recipient's address in the failure detector. If `None`, only an existing connection can be used.
        at: Option<SocketAddr>,
        /// The message's position in the list's bytes.
        bytes: Span,
    },
    /// The membership map has changed: persist it before sending the datagrams of later events.
    MapChanged,
    /// The replica states of this node or another have changed: persist them before sending any output of later events,
    /// and pass them to the cores.
    HoldingsChanged,
    /// The map's inputs to placement have changed: recompute the ring, see
    /// [`crate::control_plane::route_table::Routing`]. Changes are batched for a while, except for the first ones after
    /// a start.
    RingChanged,
    /// The immediate result of a [`super::NodeEvent::Operate`].
    Operated {
        /// The node that was to be changed.
        node: NodeId,
        /// Whether the map was changed; for [`super::MapChange::Remove`], whether the intent was published.
        result: Result<(), Refusal>,
    },
    /// The result of a removal that this node published.
    RemovalEnded {
        /// The node that was to be removed.
        node: NodeId,
        /// False if another removal finished first or had a lower stamp, or the node's role has changed. The operator
        /// may retry.
        is_removed: bool,
    },
    /// Resolve a node's host name, then send [`super::NodeEvent::Resolved`].
    Resolve {
        /// The node.
        node: NodeId,
    },
    /// The cluster has an announcement of this node that the node does not remember, so its disk was lost or rolled
    /// back. Take an incarnation greater than `above` before assigning any dot (rule S1), then send
    /// [`super::NodeEvent::Announce`].
    NeedIncarnation {
        /// The greatest incarnation known to have been used.
        above: u16,
    },
    /// This node was forgotten: it is not a member, and can never be one again under its node id.
    Forgotten,
    /// A node has become reachable or unreachable: for every core's [`crate::data_plane::event::Event::Liveness`].
    Liveness {
        /// The node.
        node: NodeId,
        /// Whether requests may be sent to it.
        up: bool,
    },
    /// Peers ignore this node's generation: persist one greater than `above`, then send
    /// [`super::NodeEvent::Generation`].
    NeedGeneration {
        /// The greatest generation known to have been used.
        above: u32,
    },
    /// After [`super::NodeEvent::Leave`]: the departure has been gossiped as far as possible.
    Left,
}

/// A list of effects, with the bytes that they send.
#[derive(Debug, Default)]
pub struct NodeEffects {
    list: Vec<NodeEffect>,
    bytes: Vec<u8>,
}

impl NodeEffects {
    /// The effects, in order.
    #[must_use]
    pub fn list(&self) -> &[NodeEffect] {
        &self.list
    }

    /// The bytes of a span of this list.
    #[must_use]
    pub fn bytes(&self, span: &Span) -> &[u8] {
        self.bytes.get(span.start as usize..span.end as usize).expect("a span is of the list that it came with")
    }

    /// Empties the list and keeps its capacity.
    pub fn clear(&mut self) {
        self.list.clear();
        self.bytes.clear();
    }

    pub(super) fn push(&mut self, effect: NodeEffect) {
        self.list.push(effect);
    }

    pub(super) fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Span {
        let limit = "what one event makes fits 4 GiB";
        let start = u32::try_from(self.bytes.len()).expect(limit);
        write(&mut self.bytes);
        start..u32::try_from(self.bytes.len()).expect(limit)
    }
}

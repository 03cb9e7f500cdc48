//! The status of a core's links, for `CLUSTER LINKS`, `INFO` and the metrics.

use annulus_net::link::{Link, LinkCounts};

use super::peer::Peer;
use super::{Peers, Slot, link_of};
use crate::peers::core_inbox::PeerCore;

/// The connection state of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    /// A connection is established.
    Connected {
        /// This end has dialled.
        is_dialled: bool,
        /// The time of connecting, in microseconds of the monotonic clock.
        since_us: u64,
        /// A heartbeat ping is unanswered.
        is_doubtful: bool,
        /// The negotiated protocol version.
        version: u16,
        /// The capabilities that both ends have.
        capabilities: u64,
        /// How far the other node's clock was ahead of this one's when they connected, in milliseconds.
        skew_ms: i64,
    },
    /// A connection is being made.
    Dialling,
    /// The last dial failed, and its backoff has not expired.
    BackingOff {
        /// The end of the backoff, in microseconds of the monotonic clock.
        until_us: u64,
    },
    /// There is no connection, and no message has needed one.
    Idle,
}

/// One connection, or a peer that has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkStatus<'a> {
    /// The other end.
    pub peer: PeerCore,
    /// The connection state.
    pub state: LinkState,
    /// Bytes that wait to be sent.
    pub queued_bytes: usize,
    /// Messages that wait to be sent.
    pub queued_messages: usize,
    /// The traffic counters.
    pub counts: LinkCounts,
    /// The reason why the last dial failed or was refused; cleared by a successful dial from this end.
    pub last_refusal: Option<&'a str>,
}

/// A core's connection counters since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeersCounters {
    /// Connections that this end has dialled.
    pub dialled: u64,
    /// Connections that others have dialled.
    pub accepted: u64,
    /// Failed dials, including refused ones.
    pub dials_failed: u64,
    /// Dials that the other end refused.
    pub dials_refused: u64,
    /// Connections that ended, for whatever reason.
    pub ended: u64,
    /// Connections that ended by a heartbeat timeout.
    pub dead: u64,
    /// Connections that ended by a protocol error.
    pub bad: u64,
    /// Messages rejected for lack of a connection or of queue space.
    pub unsent: u64,
}

impl Peers {
    /// The connection counters.
    pub fn counters(&self) -> PeersCounters {
        self.counters
    }

    /// The traffic of all links since the start.
    pub fn totals(&self) -> LinkCounts {
        let links = self.slots.iter().flatten().filter_map(|slot| slot.link.as_ref());
        links.fold(self.ended_counts, |total, link| sum(total, link.counts()))
    }

    /// Number of established links.
    pub fn len(&self) -> usize {
        self.slots.iter().flatten().filter(|slot| slot.link.is_some()).count()
    }

    /// Whether no link is established.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether all send queues are empty.
    pub fn is_flushed(&self) -> bool {
        let is_flushed = |link: &Link| link.queued_messages() == 0;
        self.slots.iter().flatten().filter_map(|slot| slot.link.as_ref()).all(is_flushed)
            && self.peers.iter().all(|peer| peer.waiting.is_none())
    }

    /// Bytes that wait to be sent to a core of another node.
    pub fn queued_bytes(&self, id: PeerCore) -> usize {
        self.links_to(id).map(Link::queued_bytes).sum()
    }

    /// Messages that wait to be sent to a core of another node.
    pub(crate) fn queued_messages(&self, id: PeerCore) -> usize {
        self.links_to(id).map(Link::queued_messages).sum()
    }

    fn links_to(&self, id: PeerCore) -> impl Iterator<Item = &Link> {
        let peer = self.peers.binary_search_by_key(&id, |peer| peer.id).ok().map(|at| &self.peers[at]);
        peer.into_iter().flat_map(|peer| {
            let standing = peer.connections.iter().filter_map(|connection| link_of(&self.slots, *connection));
            standing.chain(peer.waiting.as_deref())
        })
    }

    /// The status of every established link and of every peer without one, sorted by peer.
    pub fn links(&self) -> impl Iterator<Item = LinkStatus<'_>> {
        self.peers.iter().flat_map(|peer| {
            let standing = peer.connections.iter().filter_map(|connection| {
                let slot = self.slots.get(connection.index())?.as_ref()?;
                Some(status(peer, slot, link_of(&self.slots, *connection)?))
            });
            let other = peer.connections.is_empty().then(|| self.status_without_link(peer));
            standing.chain(other)
        })
    }

    fn status_without_link<'a>(&self, peer: &'a Peer) -> LinkStatus<'a> {
        let state = match peer.backing_off_until(self.steady_us) {
            Some(until_us) => LinkState::BackingOff { until_us },
            None if peer.is_dialling() => LinkState::Dialling,
            None => LinkState::Idle,
        };
        let (queued_bytes, queued_messages) =
            peer.waiting.as_ref().map_or((0, 0), |link| (link.queued_bytes(), link.queued_messages()));
        LinkStatus {
            peer: peer.id,
            state,
            queued_bytes,
            queued_messages,
            counts: LinkCounts::default(),
            last_refusal: peer.last_refusal.as_deref(),
        }
    }
}

fn status<'a>(peer: &'a Peer, slot: &Slot, link: &Link) -> LinkStatus<'a> {
    LinkStatus {
        peer: peer.id,
        state: LinkState::Connected {
            is_dialled: slot.facts.is_dialled,
            since_us: slot.since_us,
            is_doubtful: link.is_doubtful(),
            version: slot.facts.version,
            capabilities: slot.facts.capabilities,
            skew_ms: slot.facts.skew_ms,
        },
        queued_bytes: link.queued_bytes(),
        queued_messages: link.queued_messages(),
        counts: link.counts(),
        last_refusal: peer.last_refusal.as_deref(),
    }
}

pub(super) fn sum(a: LinkCounts, b: LinkCounts) -> LinkCounts {
    LinkCounts {
        bytes_in: a.bytes_in + b.bytes_in,
        bytes_out: a.bytes_out + b.bytes_out,
        messages_in: a.messages_in + b.messages_in,
        messages_out: a.messages_out + b.messages_out,
    }
}

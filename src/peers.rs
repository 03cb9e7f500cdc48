//! One core's connection pool: its links to cores of other nodes, their send queues, and pending dials. It owns no
//! socket; the core's event loop performs the I/O that it requests.
//!
//! ```text
//! send ──▶ Peers ── next_send ──▶ io_uring          dials ──▶ dialer ──▶ CoreEvent::{PeerConnected, DialFailed} ──▶ Peers
//! on_received ──▶ Peers ──▶ deliver                 lost ───▶ the protocol: messages to that node may go unanswered
//! ```
//!
//! A link joins one local and one remote core, and is bidirectional whichever side dialled. Messages are queued while
//! it connects. Dialling is lazy: a closed link is re-established by the next message.
//!
//! Invariants: at most one dial per peer is in flight. Whenever a message may be lost, because its node is unreachable
//! or its link closed, [`Peers::next_lost`] reports the node.

pub mod acceptor;
mod channel;
pub mod core_inbox;
pub mod dialer;
mod handshaking;
pub mod limits;
mod markers;
mod offered;
mod outgoing;
mod peer;
pub mod refusal_log;
pub(crate) mod renewal;
pub(crate) mod seats;
mod status;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::random::Random;
use annulus_engine::{CutId, Cuts};
use annulus_net::link::{Link, LinkCounts, Standing};
use annulus_net::ring::ConnectionId;

use crate::bugs;
use crate::peers::core_inbox::{Connected, PeerCore};
use limits::PeersLimits;
use peer::Peer;

pub use channel::Channel;
pub use handshaking::{HandshakeContext, HandshakeCounters, HandshakeFailed};
pub use offered::Offered;
pub use outgoing::Unsent;
pub use status::{LinkState, LinkStatus, PeersCounters};

/// A request for a new connection, for [`dialer::Dialer::dial`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DialRequest {
    /// The other end.
    pub peer: PeerCore,
    /// The address of that node's peer port.
    pub address: SocketAddr,
}

/// A connection of the core's ring that carries a link.
#[derive(Debug)]
struct Slot {
    facts: Connected,
    since_us: u64,
    /// `None` while the connection closes.
    link: Option<Link>,
    /// It is in `ready`.
    is_ready: bool,
    /// The cut of the last marker that it has sent.
    marked: Option<CutId>,
}

/// The peer links of one core.
#[derive(Debug)]
pub struct Peers {
    limits: PeersLimits,
    random: Random,
    /// The caller's last clock reading. `attended_us` is the links' clock, which skips process pauses.
    steady_us: u64,
    attended_us: u64,
    /// Indexed by connection id. Clients share that id space, so most entries are empty, and boxing keeps them small.
    slots: Vec<Option<Box<Slot>>>,
    /// Sorted by peer: there are few, and every message looks one up.
    peers: Vec<Peer>,
    /// Links that may have output.
    ready: VecDeque<ConnectionId>,
    closes: VecDeque<ConnectionId>,
    dials: VecDeque<DialRequest>,
    /// Nodes to which messages may have been lost, without duplicates.
    lost: VecDeque<NodeId>,
    counters: PeersCounters,
    /// The summed counters of closed links.
    ended_counts: LinkCounts,
    /// Links from before this time are renewed.
    renew_before_us: u64,
    /// The node's cuts, for `markers`.
    cuts: Option<Arc<Cuts>>,
}

impl Peers {
    /// Creates an empty pool. `seed` drives the backoff jitter, and should differ between cores and starts.
    pub fn new(limits: PeersLimits, seed: u64, now_us: u64) -> Self {
        Self {
            limits,
            random: Random::new(seed),
            steady_us: now_us,
            attended_us: 0,
            slots: Vec::new(),
            peers: Vec::new(),
            ready: VecDeque::new(),
            closes: VecDeque::new(),
            dials: VecDeque::new(),
            lost: VecDeque::new(),
            counters: PeersCounters::default(),
            ended_counts: LinkCounts::default(),
            renew_before_us: 0,
            cuts: None,
        }
    }

    /// Adds an established connection, which the pool owns until [`Peers::on_closed`].
    pub fn on_connected(&mut self, connection: ConnectionId, facts: Connected, now_us: u64) {
        self.look_at_clock(now_us);
        let at = self.find_or_add(facts.peer);
        let peer = &mut self.peers[at];
        let mut link = match peer.waiting.take() {
            Some(waiting) => *waiting,
            None => Link::new(self.limits.link, self.attended_us),
        };
        link.begin(self.attended_us);
        peer.connections.push(connection);
        let oldest = (peer.connections.len() > self.limits.connections_max).then(|| peer.connections[0]);
        if facts.is_dialled {
            peer.dial_succeeded();
            self.counters.dialled += 1;
        } else {
            self.counters.accepted += 1;
        }
        if self.slots.len() <= connection.index() {
            self.slots.resize_with(connection.index() + 1, || None);
        }
        let slot = &mut self.slots[connection.index()];
        assert!(slot.is_none(), "a connection's number is given again only after it has closed");
        let marked =
            if bugs::NEW_LINK_HAS_NO_MARKER.is_on() { self.cuts.as_deref().and_then(Cuts::latest) } else { None };
        *slot = Some(Box::new(Slot { facts, since_us: now_us, link: Some(link), is_ready: false, marked }));
        self.make_ready(connection);
        if let Some(oldest) = oldest {
            self.end(oldest);
        }
    }

    /// Handles a failed dial. With `is_refused`, the peer is up but rejects this node, so the longest backoff applies.
    pub fn on_dial_failed(&mut self, peer: PeerCore, why: String, is_refused: bool, now_us: u64) {
        self.look_at_clock(now_us);
        self.counters.dials_failed += 1;
        self.counters.dials_refused += u64::from(is_refused);
        let at = self.find_or_add(peer);
        // Dials are retried repeatedly, so log only a new reason.
        if self.peers[at].last_refusal.as_deref() != Some(&why) {
            tracing::warn!(node = %peer.node, core = peer.core, why, "a peer is not connected");
        }
        let random = self.random.draw();
        if self.peers[at].dial_failed(why, is_refused, random, now_us) {
            self.note_lost(peer.node);
        }
    }

    /// Whether a connection of the ring is one of these links; others are clients.
    #[inline]
    pub fn owns(&self, connection: ConnectionId) -> bool {
        matches!(self.slots.get(connection.index()), Some(Some(_)))
    }

    /// Decodes bytes received on a link, and delivers each complete message.
    pub fn on_received(
        &mut self,
        connection: ConnectionId,
        bytes: &[u8],
        now_us: u64,
        deliver: &mut dyn FnMut(PeerCore, Channel, &[u8]),
    ) {
        self.look_at_clock(now_us);
        let attended_us = self.attended_us;
        let Some(Slot { facts, link: Some(link), .. }) = self.slots[connection.index()].as_deref_mut() else {
            return;
        };
        let peer = facts.peer;
        let cuts = self.cuts.as_deref();
        let mut unknown = None;
        let result = link.on_received(bytes, attended_us, &mut |number, message| match Channel::from_number(number) {
            Some(channel) => deliver(peer, channel, message),
            None if number == markers::CHANNEL && markers::receive(cuts, message) => {}
            None => unknown = Some(number),
        });
        let bad = match (result, unknown) {
            (Err(error), _) => error.to_string(),
            (Ok(()), Some(number)) => format!("a message on a channel that is not known ({number})"),
            (Ok(()), None) => return self.make_ready(connection),
        };
        tracing::warn!(node = %peer.node, core = peer.core, why = bad, "a peer's connection is ended");
        self.counters.bad += 1;
        self.end(connection);
    }

    /// Takes back a buffer from [`Peers::next_send`]; `is_ok` if all of it was sent.
    pub fn on_sent(&mut self, connection: ConnectionId, buffer: Vec<u8>, is_ok: bool, now_us: u64) {
        self.look_at_clock(now_us);
        let attended_us = self.attended_us;
        let Some(link) = self.link_mut(connection) else {
            return;
        };
        if is_ok {
            link.on_sent(buffer, attended_us);
            self.make_ready(connection);
        } else {
            self.end(connection);
        }
    }

    /// Closes the link after end of stream or a receive error; half-open links are not kept.
    pub fn on_ended(&mut self, connection: ConnectionId) {
        self.end(connection);
    }

    /// Releases a connection from [`Peers::next_close`] that has closed; its id may be reused.
    pub fn on_closed(&mut self, connection: ConnectionId) {
        self.detach(connection);
        self.slots[connection.index()] = None;
    }

    /// Runs heartbeats and timeouts. Call it every few dozen milliseconds.
    pub fn tick(&mut self, now_us: u64) {
        self.look_at_clock(now_us);
        let attended_us = self.attended_us;
        for index in 0..self.slots.len() {
            let Some(Slot { facts, link: Some(link), .. }) = self.slots[index].as_deref_mut() else {
                continue;
            };
            let connection = ConnectionId::from_index(index);
            if link.tick(attended_us) == Standing::Dead {
                tracing::warn!(node = %facts.peer.node, core = facts.peer.core, "a peer does not answer any more");
                self.counters.dead += 1;
                self.end(connection);
            } else {
                self.make_ready(connection);
            }
        }
        for at in 0..self.peers.len() {
            if self.peers[at].is_dial_unheard(now_us, self.limits.dial_unheard_us) {
                let peer = self.peers[at].id;
                self.on_dial_failed(peer, "the connection attempt has timed out".to_owned(), false, now_us);
            }
        }
        let forget_us = self.limits.forget_us;
        self.peers.retain(|peer| !peer.is_forgettable(now_us, forget_us));
    }

    /// Closes the links to a node that is no longer a member. It is dialled again only if a message is sent to it.
    pub fn forget(&mut self, node: NodeId) {
        let is_of = |slot: &Slot| slot.facts.peer.node == node;
        for index in 0..self.slots.len() {
            if self.slots[index].as_deref().is_some_and(is_of) {
                self.end(ConnectionId::from_index(index));
            }
        }
        self.peers.retain(|peer| peer.id.node != node);
    }

    /// Closes all links, at shutdown.
    pub fn close_all(&mut self) {
        for index in 0..self.slots.len() {
            self.end(ConnectionId::from_index(index));
        }
    }

    /// The next buffer to send; return it with [`Peers::on_sent`].
    pub fn next_send(&mut self) -> Option<(ConnectionId, Vec<u8>)> {
        let attended_us = self.attended_us;
        while let Some(connection) = self.ready.pop_front() {
            if let Some(slot) = &mut self.slots[connection.index()] {
                slot.is_ready = false;
                if slot.mark(self.cuts.as_deref().and_then(Cuts::latest)).is_err() {
                    self.end(connection);
                }
            }
            if let Some(buffer) = self.link_mut(connection).and_then(|link| link.take_output(attended_us)) {
                return Some((connection, buffer));
            }
        }
        None
    }

    /// Bytes queued in the links that are ready for [`Peers::next_send`].
    pub fn ready_bytes(&self) -> usize {
        self.ready.iter().filter_map(|connection| link_of(&self.slots, *connection)).map(Link::queued_bytes).sum()
    }

    /// Whether more bytes are queued behind the connection's current send buffer.
    pub fn has_queued(&mut self, connection: ConnectionId) -> bool {
        self.link_mut(connection).is_some_and(|link| link.queued_bytes() > 0)
    }

    /// The next connection to close.
    pub fn next_close(&mut self) -> Option<ConnectionId> {
        self.closes.pop_front()
    }

    /// The next connection to make.
    pub fn next_dial(&mut self) -> Option<DialRequest> {
        self.dials.pop_front()
    }

    /// The next node to which a message may have been lost: [`annulus_cluster::data_plane::event::Event::Unreachable`].
    pub fn next_lost(&mut self) -> Option<NodeId> {
        self.lost.pop_front()
    }

    fn look_at_clock(&mut self, now_us: u64) {
        let passed_us = now_us.saturating_sub(self.steady_us).min(self.limits.attention_us);
        self.attended_us += passed_us;
        self.steady_us = self.steady_us.max(now_us);
    }

    fn find_or_add(&mut self, id: PeerCore) -> usize {
        match self.peers.binary_search_by_key(&id, |peer| peer.id) {
            Ok(at) => at,
            Err(at) => {
                self.peers.insert(at, Peer::new(id, self.limits.redial_us, self.steady_us));
                at
            }
        }
    }

    fn link_mut(&mut self, connection: ConnectionId) -> Option<&mut Link> {
        self.slots.get_mut(connection.index())?.as_mut()?.link.as_mut()
    }

    /// Notes that a link may have output.
    fn make_ready(&mut self, connection: ConnectionId) {
        if let Some(slot) = &mut self.slots[connection.index()]
            && !slot.is_ready
            && slot.link.as_ref().is_some_and(Link::has_output)
        {
            slot.is_ready = true;
            self.ready.push_back(connection);
        }
    }

    fn note_lost(&mut self, node: NodeId) {
        if !self.lost.contains(&node) {
            self.lost.push_back(node);
        }
    }

    /// Detaches a link, and queues its connection for closing.
    fn end(&mut self, connection: ConnectionId) {
        if self.detach(connection) {
            self.closes.push_back(connection);
        }
    }

    /// Drops a link with its queued messages. Returns false if it was already detached.
    fn detach(&mut self, connection: ConnectionId) -> bool {
        let Some(slot) = self.slots.get_mut(connection.index()).and_then(Option::as_mut) else {
            return false;
        };
        let Some(link) = slot.link.take() else {
            return false;
        };
        let id = slot.facts.peer;
        self.ended_counts = status::sum(self.ended_counts, link.counts());
        self.counters.ended += 1;
        if let Ok(at) = self.peers.binary_search_by_key(&id, |peer| peer.id) {
            self.peers[at].connections.retain(|other| *other != connection);
        }
        self.note_lost(id.node);
        true
    }
}

fn link_of(slots: &[Option<Box<Slot>>], connection: ConnectionId) -> Option<&Link> {
    slots.get(connection.index())?.as_ref()?.link.as_ref()
}

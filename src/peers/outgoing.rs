//! The send path: chooses a link for a message, or starts a dial for it.
//!
//! Invariant: a message is accepted entirely or not at all. On rejection its node is reported as lost, unless the link
//! itself rejected it: a full queue is no sign of failure, and only the sender learns of it.

use std::net::SocketAddr;

use annulus_net::link::{Link, SendError};
use annulus_net::ring::ConnectionId;

use super::peer::Route;
use super::{Channel, DialRequest, Peers, link_of};
use crate::peers::core_inbox::PeerCore;

/// The reason why a message was rejected; no part of it is sent. Except for `Link` errors, [`Peers::next_lost`] also
/// reports its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsent {
    /// The peer's queue is full, or the message is too long.
    #[error(transparent)]
    Link(#[from] SendError),
    /// A recent dial failed, and its backoff has not expired.
    #[error("the peer could not be reached")]
    BackingOff,
    /// There is no connection, and the node's address is unknown.
    #[error("the peer's address is not known")]
    NoAddress,
}

impl Peers {
    /// Sends a message to a core of another node, dialling `address` if there is no connection. The bytes are copied.
    /// `now_us` is the monotonic clock in microseconds, as in all methods.
    ///
    /// Messages of up to 64 KiB stay in order as long as the connection lasts. Later messages may overtake longer ones;
    /// see [`Peers::send_in_lane`]. Control plane messages go ahead of all others.
    ///
    /// Errors: see [`Unsent`].
    pub fn send(
        &mut self,
        peer: PeerCore,
        address: Option<SocketAddr>,
        channel: Channel,
        bytes: &[u8],
        now_us: u64,
    ) -> Result<(), Unsent> {
        self.look_at_clock(now_us);
        let link = self.queue(peer, address, (channel, None), bytes)?;
        link.into_iter().for_each(|link| self.make_ready(link));
        Ok(())
    }

    /// Like `send`, but messages in one lane arrive in send order, whatever their length, as long as the connection
    /// lasts. A partition makes a good lane.
    ///
    /// Errors: see [`Unsent`].
    pub fn send_in_lane(
        &mut self,
        peer: PeerCore,
        address: Option<SocketAddr>,
        (channel, lane): (Channel, u32),
        bytes: &[u8],
        now_us: u64,
    ) -> Result<(), Unsent> {
        self.look_at_clock(now_us);
        let link = self.queue(peer, address, (channel, Some(lane)), bytes)?;
        link.into_iter().for_each(|link| self.make_ready(link));
        Ok(())
    }

    /// Like `send_in_lane`, but triggers no send: the message goes out with the next one, or at the next
    /// [`Peers::tick`].
    ///
    /// Errors: see [`Unsent`].
    pub fn send_soon(
        &mut self,
        peer: PeerCore,
        address: Option<SocketAddr>,
        (channel, lane): (Channel, u32),
        bytes: &[u8],
        now_us: u64,
    ) -> Result<(), Unsent> {
        self.look_at_clock(now_us);
        self.queue(peer, address, (channel, Some(lane)), bytes).map(drop)
    }

    /// Queues a message, and returns the connection that took it, if one is established.
    fn queue(
        &mut self,
        peer: PeerCore,
        address: Option<SocketAddr>,
        way: (Channel, Option<u32>),
        bytes: &[u8],
    ) -> Result<Option<ConnectionId>, Unsent> {
        let sent = self.try_send(peer, address, way, bytes);
        if sent.is_err() {
            self.counters.unsent += 1;
        }
        if matches!(sent, Err(Unsent::BackingOff | Unsent::NoAddress)) {
            self.note_lost(peer.node);
        }
        sent
    }

    fn try_send(
        &mut self,
        id: PeerCore,
        address: Option<SocketAddr>,
        way: (Channel, Option<u32>),
        bytes: &[u8],
    ) -> Result<Option<ConnectionId>, Unsent> {
        let at = self.find_or_add(id);
        let peer = &mut self.peers[at];
        peer.needed_us = self.steady_us;
        let slots = &self.slots;
        // Published messages stay on the oldest connection until it ends: the receiver drops one that was overtaken on
        // another.
        let may_switch = !matches!(way, (Channel::Command, Some(_)));
        let is_doubtful =
            |connection: &ConnectionId| may_switch && link_of(slots, *connection).is_none_or(Link::is_doubtful);
        match peer.route(self.steady_us, is_doubtful) {
            Route::Link(connection) => {
                let link = self.link_mut(connection).expect("a peer's connections are those that stand");
                push(link, way, bytes)?;
                return Ok(Some(connection));
            }
            Route::Waiting => {
                let link = peer.waiting.get_or_insert_with(|| Box::new(Link::new(self.limits.link, self.attended_us)));
                push(link, way, bytes)?;
            }
            Route::Dial => {
                let address = address.ok_or(Unsent::NoAddress)?;
                let mut link = Box::new(Link::new(self.limits.link, self.attended_us));
                push(&mut link, way, bytes)?;
                peer.begin_dial(link, self.steady_us);
                self.dials.push_back(DialRequest { peer: id, address });
            }
            Route::BackingOff => return Err(Unsent::BackingOff),
        }
        Ok(None)
    }
}

fn push(link: &mut Link, (channel, lane): (Channel, Option<u32>), bytes: &[u8]) -> Result<(), SendError> {
    match (channel, lane) {
        // A node that does not answer control messages is considered down, so data must not delay them.
        (Channel::Control, _) => link.send_urgent(channel.number(), bytes),
        (_, Some(lane)) => link.send_in_lane(channel.number(), lane, bytes),
        (_, None) => link.send(channel.number(), bytes),
    }
}

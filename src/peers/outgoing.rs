//! A message on its way out: which link it takes, or that one has to be made for it.
//!
//! Invariant: a message is taken as a whole or not at all. When it is not, its node is noted as lost, unless a link to it only has
//! no room: that is no sign of anything, and for the sender alone to know.

use std::net::SocketAddr;

use annulus_net::link::{Link, SendError};
use annulus_net::ring::ConnectionId;

use super::peer::Route;
use super::{Channel, DialRequest, Peers, link_of};
use crate::peers::core_inbox::PeerCore;

/// Why a message was not taken: nothing of it will be sent. Unless it is for want of room, its node is told of by
/// [`Peers::next_lost`] as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsent {
    /// Too much waits for the peer, or the message is longer than messages may be.
    #[error(transparent)]
    Link(#[from] SendError),
    /// It could not be reached a moment ago, and is not tried again yet.
    #[error("the peer could not be reached")]
    BackingOff,
    /// No connection stands, and it is not known where the node is.
    #[error("the peer's address is not known")]
    NoAddress,
}

impl Peers {
    /// Sends a message to a core of another node, over a connection that stands or is made for it; `address` is where to dial.
    /// The bytes are copied. `now_us` is the steady clock in microseconds, here and everywhere.
    ///
    /// Messages of up to 64 KiB keep their order as long as the connection stands; longer ones are overtaken by what comes after
    /// them: see [`Peers::send_in_lane`]. Those of the control plane leave before all others.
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

    /// The same for a message whose order matters: those of one lane, of whatever length, arrive in the order of their sending as
    /// long as the connection stands. A partition makes a good lane.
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

    /// The same for a message that is not worth a send of its own: it leaves with the next one, or with [`Peers::tick`].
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

    /// Gives the connection that has taken the message, if one stands.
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
        // Published messages stay on the oldest connection until it ends: the receiver drops one that was overtaken on another.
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
        // Who does not answer it is taken for gone: no data may hold it up.
        (Channel::Control, _) => link.send_urgent(channel.number(), bytes),
        (_, Some(lane)) => link.send_in_lane(channel.number(), lane, bytes),
        (_, None) => link.send(channel.number(), bytes),
    }
}

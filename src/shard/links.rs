//! This core's links to cores of other nodes: frames in, frames out, and who cannot be reached.
//!
//! Invariant: what is sent to a peer leaves as soon as the network takes it, or the protocol is told that it does not. Only repairs
//! that nothing waits for may stay for a tick or two, to leave with others. A few frames may also stay for the next turns of a busy core.

use std::net::SocketAddr;

use annulus_cluster::data_plane::message::{may_wait, partition_of};

use super::core::Core;
use crate::limits;
use crate::node::telemetry::core_facts::{Direction, LinkFact, LinkTotals};
use crate::peers::core_inbox::PeerCore;
use crate::peers::limits::PeersLimits;
use crate::peers::{Channel, LinkState, LinkStatus, Peers, Unsent};

/// The lane of published messages; those of data are partitions.
const MESSAGES_LANE: u32 = u32::MAX;

/// See the module.
pub struct Links {
    /// The connections.
    pub peers: Peers,
    /// More follows what was sent last.
    has_more: bool,
    /// Since when frames have stayed for more to join them, by the core's stopwatch.
    held_since_ns: Option<u64>,
}

impl Links {
    /// No link yet; `seed` differs between cores and starts.
    pub fn new(seed: u64, now_us: u64) -> Self {
        Self { peers: Peers::new(PeersLimits::PRODUCTION, seed, now_us), has_more: false, held_since_ns: None }
    }

    /// Sends a peer's core a frame. A node that is not reached counts as lost at the end of the turn; false when it is there, and
    /// has no room.
    pub fn send(
        &mut self,
        core: &Core,
        peer: PeerCore,
        address: Option<SocketAddr>,
        channel: Channel,
        bytes: &[u8],
    ) -> bool {
        let now_us = core.now_us();
        let sent = match channel {
            // A client's commands for one key keep their order, whatever their lengths.
            Channel::Data => {
                let way = (channel, partition_of(bytes).unwrap_or(0).into());
                if may_wait(bytes) && self.peers.queued_bytes(peer) + bytes.len() <= limits::REPAIRS_GATHER_BYTES {
                    self.peers.send_soon(peer, address, way, bytes, now_us)
                } else {
                    self.peers.send_in_lane(peer, address, way, bytes, now_us)
                }
            }
            Channel::Control | Channel::Command | Channel::Reply => {
                self.peers.send(peer, address, channel, bytes, now_us)
            }
        };
        !matches!(sent, Err(Unsent::Link(_)))
    }

    /// Sends a peer's core what a client has published, behind all earlier messages. It is dropped, and this is false, when the node is
    /// not reached, or when much waits for that core already.
    pub fn send_message(&mut self, core: &Core, peer: PeerCore, bytes: &[u8]) -> bool {
        self.peers.queued_bytes(peer) < limits::MESSAGES_LINK_BYTES_MAX
            && self.peers.queued_messages(peer) < limits::MESSAGES_LINK_FRAMES_MAX
            && self.send_behind_messages(core, peer, bytes)
    }

    /// The same for a message or probe that flow control has admitted, however much else waits for that core.
    pub(crate) fn send_behind_messages(&mut self, core: &Core, peer: PeerCore, bytes: &[u8]) -> bool {
        let (address, now_us) = (core.cluster.address(peer.node), core.now_us());
        self.peers.send_in_lane(peer, address, (Channel::Command, MESSAGES_LANE), bytes, now_us).is_ok()
    }

    /// What the links want of the ring. With `more_comes` the next turn follows at once, and may add to the same sends.
    pub fn flush(&mut self, core: &mut Core, more_comes: bool) {
        let is_little = || (1..limits::FRAMES_HOLD_BYTES).contains(&self.peers.ready_bytes());
        let now_ns = (more_comes && is_little()).then(|| core.stopwatch_ns());
        self.held_since_ns = now_ns.and_then(|now_ns| {
            let since_ns = self.held_since_ns.unwrap_or(now_ns);
            (u128::from(now_ns.saturating_sub(since_ns)) < limits::FRAMES_HOLD.as_nanos()).then_some(since_ns)
        });
        self.has_more = false;
        let outbox = &mut core.outbox;
        while self.held_since_ns.is_none()
            && let Some((connection, buffer)) = self.peers.next_send()
        {
            self.has_more |= self.peers.has_queued(connection);
            outbox.sends.push((connection, buffer));
        }
        while let Some(connection) = self.peers.next_close() {
            outbox.closes.push(connection);
        }
        while let Some(dial) = self.peers.next_dial() {
            outbox.dials.push(dial);
        }
    }

    /// Whether the next part of a long message can leave in the next turn. The core must not sleep then: what the network takes at
    /// once wakes nobody.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// All links of this core.
    pub fn totals(&self) -> LinkTotals {
        let (counters, counts) = (self.peers.counters(), self.peers.totals());
        LinkTotals {
            open: self.peers.len() as u64,
            queued_bytes: self.peers.links().map(|link| link.queued_bytes as u64).sum(),
            frames_sent: counts.messages_out,
            frames_received: counts.messages_in,
            sent_bytes: counts.bytes_out,
            received_bytes: counts.bytes_in,
            dials: counters.dialled + counters.dials_failed,
            dial_failures: counters.dials_failed,
            broken: counters.ended,
            dropped: counters.unsent,
        }
    }

    /// The connections that stand.
    pub fn facts(&self, core: &Core) -> Vec<LinkFact> {
        let now = (core.now.unix_ms, core.now_us());
        self.peers.links().filter_map(|link| link_fact(&link, now)).collect()
    }
}

/// A connection that stands; `None` of a peer that has none.
fn link_fact(link: &LinkStatus<'_>, (unix_ms, now_us): (u64, u64)) -> Option<LinkFact> {
    let LinkState::Connected { is_dialled, since_us, version, capabilities, .. } = link.state else { return None };
    let queued_bytes = link.queued_bytes as u64;
    Some(LinkFact {
        peer: link.peer,
        direction: if is_dialled { Direction::Dialled } else { Direction::Accepted },
        created_unix_ms: unix_ms.saturating_sub(now_us.saturating_sub(since_us) / 1000),
        version,
        capabilities,
        queued_bytes,
        buffer_bytes: queued_bytes,
    })
}

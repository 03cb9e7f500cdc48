//! This core's links to cores of other nodes: frames in, frames out, and unreachable peers.
//!
//! Invariant: a frame is sent as soon as the network takes it, or the protocol learns that it was not. There are two
//! exceptions, for batching: repairs that nothing waits for may be held for a tick or two, and a busy core may hold a
//! few frames for its next event-loop iterations.

pub(super) mod relay;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use annulus_cluster::data_plane::message::{Unverified, may_wait, partition_of};

use self::relay::Relay;
use super::core::Core;
use crate::limits;
use crate::node::telemetry::core_facts::{Direction, LinkFact, LinkTotals};
use crate::peers::core_inbox::PeerCore;
use crate::peers::limits::PeersLimits;
use crate::peers::{Channel, LinkState, LinkStatus, Peers, Unsent};

/// The lane of published messages. Data lanes are numbered by partition.
const MESSAGES_LANE: u32 = u32::MAX;
const TRACKING_LANE: u32 = u32::MAX - 1;
/// Bytes of client tracking that a congested link still takes, so that a burst of large values empties no caches.
const TRACKING_RESERVE_BYTES: usize = 2 << 20;

/// One core's peer connections, and the batching of their sends.
pub struct Links {
    /// The connections.
    pub peers: Peers,
    pub(super) relay: Relay,
    /// More bytes are queued behind the last send.
    has_more: bool,
    /// Since when frames have been held for batching, by the core's stopwatch.
    held_since_ns: Option<u64>,
    /// How much of [`TRACKING_RESERVE_BYTES`] each congested link has used.
    used_reserves: BTreeMap<PeerCore, usize>,
}

impl Links {
    /// Creates an empty set of links. `seed` must differ between cores and between starts.
    pub fn new(seed: u64, now_us: u64) -> Self {
        let peers = Peers::new(PeersLimits::PRODUCTION, seed, now_us);
        Self { peers, relay: Relay::default(), has_more: false, held_since_ns: None, used_reserves: BTreeMap::new() }
    }

    /// Sends a frame to a peer's core. Returns false if the node is reachable but its link is full. An unreachable node
    /// is reported as lost at the end of the iteration.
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
            // A batch has several partitions. It waits behind no large value, so no later message overtakes it.
            Channel::Data if Unverified::new(bytes).is_batch() => {
                self.peers.send(peer, address, channel, bytes, now_us)
            }
            // A client's commands for one key keep their order, whatever their lengths.
            Channel::Data => {
                let lane = (channel, partition_of(bytes).unwrap_or(0).into());
                if may_wait(bytes) && self.peers.queued_bytes(peer) + bytes.len() <= limits::REPAIRS_GATHER_BYTES {
                    self.peers.send_soon(peer, address, lane, bytes, now_us)
                } else {
                    self.peers.send_in_lane(peer, address, lane, bytes, now_us)
                }
            }
            Channel::Command | Channel::Control if self.relay.take_request(core, peer, channel, bytes) => Ok(()),
            Channel::Control
            | Channel::Command
            | Channel::Reply
            | Channel::Signal
            | Channel::Trace
            | Channel::Anchors => self.peers.send(peer, address, channel, bytes, now_us),
        };
        !matches!(sent, Err(Unsent::Link(_)))
    }

    /// Sends a published message to a peer's core, behind all earlier ones. Drops it and returns false if the node is
    /// unreachable, or too much is already queued for that core.
    pub fn send_message(&mut self, core: &Core, peer: PeerCore, bytes: &[u8]) -> bool {
        self.peers.queued_bytes(peer) < limits::MESSAGES_LINK_BYTES_MAX
            && self.peers.queued_messages(peer) < limits::MESSAGES_LINK_FRAMES_MAX
            && self.send_behind_messages(core, peer, bytes)
    }

    /// Like `send_message`, for a message or probe that flow control has admitted: the queue limits do not apply.
    pub(crate) fn send_behind_messages(&mut self, core: &Core, peer: PeerCore, bytes: &[u8]) -> bool {
        let address = core.cluster.address(peer.node);
        let now_us = core.now_us();
        self.peers.send_in_lane(peer, address, (Channel::Command, MESSAGES_LANE), bytes, now_us).is_ok()
    }

    /// Sends a frame of client tracking behind all earlier ones. Its receiver notices a dropped one by the gap.
    pub(super) fn send_tracking(&mut self, core: &Core, peer: PeerCore, bytes: &[u8]) {
        let has_room = if self.peers.queued_bytes(peer) < limits::MESSAGES_LINK_BYTES_MAX {
            self.used_reserves.remove(&peer);
            true
        } else {
            let used = self.used_reserves.entry(peer).or_default();
            *used += bytes.len();
            *used <= TRACKING_RESERVE_BYTES
        };
        if has_room && self.peers.queued_messages(peer) < limits::MESSAGES_LINK_FRAMES_MAX {
            let address = core.cluster.address(peer.node);
            let lane = (Channel::Signal, TRACKING_LANE);
            let _ = self.peers.send_in_lane(peer, address, lane, bytes, core.now_us());
        }
    }

    /// Moves the pending sends, closes and dials into the outbox. With `more_comes` the next iteration follows at once,
    /// and may add to the same sends.
    pub fn flush(&mut self, core: &mut Core, more_comes: bool) {
        self.held_since_ns = if more_comes { self.hold_frames(core) } else { None };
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

    /// Since when the frames that are ready have been held; `None` if they are to be sent now.
    fn hold_frames(&self, core: &Core) -> Option<u64> {
        if !(1..limits::FRAMES_HOLD_BYTES).contains(&self.peers.ready_bytes()) {
            return None;
        }
        let now_ns = core.stopwatch_ns();
        let since_ns = self.held_since_ns.unwrap_or(now_ns);
        let held_ns = u128::from(now_ns.saturating_sub(since_ns));
        if held_ns < limits::FRAMES_HOLD.as_nanos() { Some(since_ns) } else { None }
    }

    /// Whether the next part of a long message can be sent in the next iteration. The core must not sleep then: a send
    /// that completes at once causes no wake-up.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// The totals over all links of this core.
    pub fn totals(&self) -> LinkTotals {
        let counters = self.peers.counters();
        let counts = self.peers.totals();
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

    /// The established connections.
    pub fn facts(&self, core: &Core) -> Vec<LinkFact> {
        let now = (core.now.unix_ms, core.now_us());
        self.peers.links().filter_map(|link| link_fact(&link, now)).collect()
    }
}

/// Describes an established connection; `None` for a peer that has none.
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

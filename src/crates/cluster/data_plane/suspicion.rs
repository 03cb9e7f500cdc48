//! Fast suspicion: one core's failure detector for the peers that its requests wait for (Dynamo, section 4.8.3).
//!
//! ```text
//! awaited ── 15 ms ──▶ pinged ── 25 ms ──▶ overdue ── 125 ms ──▶ suspected ── cut-off-after ──▶ cut off
//!                                          the preference list   requests go                    quorums shrink:
//!                                          is pinged too         around it                      see `cut_off`
//! ```
//!
//! The times count from the start of the silence, and grow with the peer's round trip. Any reply ends the silence. A
//! peer answers a ping from memory, so a slow disk or a long queue causes no suspicion. A peer's own requests prove
//! nothing: a link may be cut in one direction.
//!
//! Invariant: silence is counted in ticks, so a stall of this core adds almost nothing to it.

#[cfg(test)]
mod tests;

use annulus_object::keyspace::CutOffAfter;

use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::cut_off::Suspects;

const PING_AFTER_US: u64 = 15_000;
/// A peer that is pinged with an overdue one starts with this silence, so that both are suspected together.
pub(crate) const OVERDUE_US: u64 = 25_000;
const SUSPECT_AFTER_US: u64 = CutOffAfter::MIN.as_us();
/// A ping may be lost with its connection.
const PING_AGAIN_US: u64 = 50_000;
/// The most silence that one tick adds. An idle core ticks every 20 ms.
const TICK_US_MAX: u64 = 25_000;

/// A peer that owes a reply.
#[derive(Debug)]
struct SilentPeer {
    node: NodeId,
    /// The partition of a request that waits for it.
    partition: PartitionId,
    round_trip_us: u64,
    silent_us: u64,
    pinged_us: Option<u64>,
    /// A request has waited for it since the last tick.
    is_awaited: bool,
}

impl SilentPeer {
    /// The silence that its distance does not explain. A new connection takes a second round trip.
    fn excess_us(&self) -> u64 {
        let has_slack = !mutated(Mutation::SuspicionIgnoresRoundTrip);
        self.silent_us.saturating_sub(if has_slack { 2 * self.round_trip_us } else { 0 })
    }
}

/// The silent peers of one core. Usually there are none.
#[derive(Debug, Default)]
pub(crate) struct Suspicion {
    /// Ascending by node.
    peers: Vec<SilentPeer>,
    pub(crate) suspects: Suspects,
    pub(crate) ticked_us: u64,
    /// How often a peer has become a suspect.
    pub(crate) count: u64,
    /// A member has gone down since the last tick, which may shrink the quorums of requests in flight.
    pub(crate) has_lost_member: bool,
}

impl Suspicion {
    pub(crate) fn new(serves_cut_off: bool) -> Self {
        Self { suspects: Suspects::new(serves_cut_off), ..Self::default() }
    }

    /// Whether no peer is silent.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.peers.is_empty()
    }

    fn position(&self, node: NodeId) -> Result<usize, usize> {
        self.peers.binary_search_by_key(&node, |peer| peer.node)
    }

    fn entry(&mut self, node: NodeId, partition: PartitionId, round_trip_us: u64) -> &mut SilentPeer {
        let at = self.position(node).unwrap_or_else(|at| {
            let peer = SilentPeer { node, partition, round_trip_us, silent_us: 0, pinged_us: None, is_awaited: true };
            self.peers.insert(at, peer);
            at
        });
        &mut self.peers[at]
    }

    /// Begins a tick: adds the time since the last one to each silence, and drops the peers that are down.
    pub(crate) fn advance(&mut self, now_us: u64, is_up: impl Fn(NodeId) -> bool) {
        let passed_us = now_us - std::mem::replace(&mut self.ticked_us, now_us);
        let passed_us = if mutated(Mutation::StallCountsAsSilence) { passed_us } else { passed_us.min(TICK_US_MAX) };
        self.peers.retain(|peer| is_up(peer.node));
        for peer in &mut self.peers {
            peer.silent_us += passed_us;
            peer.is_awaited = false;
        }
        self.update_suspects();
    }

    fn update_suspects(&mut self) {
        let suspected =
            self.peers.iter().filter(|peer| peer.pinged_us.is_some() && peer.excess_us() >= SUSPECT_AFTER_US);
        self.count += suspected.clone().filter(|peer| !self.suspects.contains(peer.node)).count() as u64;
        self.suspects.replace(suspected.map(|peer| (peer.node, peer.excess_us())));
    }

    /// Notes that a request waits for a peer that has not replied since the last tick. Returns true if it is overdue.
    pub(crate) fn on_awaited(&mut self, node: NodeId, partition: PartitionId, round_trip_us: u64) -> bool {
        let peer = self.entry(node, partition, round_trip_us);
        peer.is_awaited = true;
        peer.pinged_us.is_some() && peer.excess_us() >= OVERDUE_US
    }

    /// Notes the first ping of a peer that has been silent for `silent_us`. Returns false if it has one already.
    pub(crate) fn begin_ping(
        &mut self,
        node: NodeId,
        partition: PartitionId,
        round_trip_us: u64,
        silent_us: u64,
    ) -> bool {
        let ticked_us = self.ticked_us;
        let peer = self.entry(node, partition, round_trip_us);
        let is_first = peer.pinged_us.is_none();
        if is_first {
            peer.pinged_us = Some(ticked_us);
            peer.silent_us = peer.silent_us.max(silent_us);
        }
        is_first
    }

    /// Ends a tick. Returns the peers to ping.
    pub(crate) fn take_due_pings(&mut self) -> Vec<(NodeId, PartitionId)> {
        self.peers.retain(|peer| peer.is_awaited || peer.pinged_us.is_some());
        let mut due = Vec::new();
        for peer in &mut self.peers {
            let is_due = match peer.pinged_us {
                None => peer.silent_us >= PING_AFTER_US + peer.round_trip_us,
                Some(pinged_us) => self.ticked_us >= pinged_us + PING_AGAIN_US + peer.round_trip_us,
            };
            if is_due {
                peer.pinged_us = Some(self.ticked_us);
                due.push((peer.node, peer.partition));
            }
        }
        due
    }

    /// Whether a peer owes the reply to a ping.
    pub(crate) fn is_pinged(&self, node: NodeId) -> bool {
        self.position(node).is_ok_and(|at| self.peers[at].pinged_us.is_some())
    }

    /// Whether a peer was pinged, and has been silent for longer than its distance explains.
    pub(crate) fn is_overdue(&self, node: NodeId) -> bool {
        self.is_pinged(node) && self.position(node).is_ok_and(|at| self.peers[at].excess_us() >= OVERDUE_US)
    }

    /// Ends a peer's silence. Returns true if it had been pinged.
    pub(crate) fn on_reply(&mut self, node: NodeId) -> bool {
        let Ok(at) = self.position(node) else { return false };
        let peer = self.peers.remove(at);
        self.update_suspects();
        peer.pinged_us.is_some()
    }

    /// A suspect whose link has ended is cut off at once: the next routes will have it as down.
    pub(crate) fn on_unreachable(&mut self, node: NodeId) {
        if let Ok(at) = self.position(node)
            && self.suspects.contains(node)
        {
            self.peers[at].silent_us += CutOffAfter::DEFAULT.as_us();
            self.update_suspects();
        }
    }
}

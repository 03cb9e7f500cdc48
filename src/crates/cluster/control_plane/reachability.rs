//! The peers that requests are sent to: those that the failure detector considers live, except those that failed to
//! reply to this node. This is Dynamo's local notion of failure (section 4.8.3), built as a circuit breaker per peer.
//!
//! The failure detector takes seconds, because its verdict applies to the whole cluster. A node that gets no reply
//! routes around the peer at once, for its own requests only, and probes it periodically until it replies:
//!
//! ```text
//!           refused once, or timed out several times in a row
//!   good ────────────────────────────────────────────────▶ avoided ──── wait is over ───▶ probed
//!    ▲ ▲                                                    │   ▲                           │ │
//!    │ └────────────────────── answered ────────────────────┘   └──── no answer in time ────┘ │
//!    └──────────────────────────────────── answered ──────────────────────────────────────────┘
//! ```
//!
//! This state is local: it affects neither the membership nor other nodes.
//!
//! Invariant: a peer that is not live in the detector has no state here; every avoided peer has exactly one deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::base::ids::NodeId;
use crate::base::limits::ControlLimits;
use crate::base::random::Random;

/// The outcome of a request to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The peer replied, even if with an error.
    Answered,
    /// The request timed out.
    TimedOut,
    /// No reply will come: the connection was refused or reset, or its queue is full.
    Refused,
}

/// A change or action for the caller to handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// A peer has become reachable or unreachable.
    Reachable {
        /// The peer.
        node: NodeId,
        /// Whether requests may be sent to it.
        up: bool,
    },
    /// Probe the peer over the reliable transport.
    Probe {
        /// The peer.
        node: NodeId,
        /// The number that the reply must echo.
        number: u64,
    },
}

/// A peer that is live in the failure detector.
#[derive(Debug)]
struct Peer {
    address: SocketAddr,
    /// Consecutive timeouts.
    timeouts: u8,
    avoided: Option<Avoided>,
    /// The backoff exponent: how often it was avoided without a long healthy period in between.
    rounds: u32,
    good_since_us: u64,
}

/// The state of a peer that is sent nothing but probes.
#[derive(Debug)]
struct Avoided {
    /// The number of the probe in flight.
    probe: Option<u64>,
    /// The end of the backoff, or the probe's timeout.
    next_us: u64,
}

/// This node's view of which peers are reachable.
#[derive(Debug)]
pub struct Reachability {
    limits: ControlLimits,
    peers: BTreeMap<NodeId, Peer>,
    /// The deadlines of the avoided peers.
    due: BTreeSet<(u64, NodeId)>,
    random: Random,
    probes: u64,
}

impl Reachability {
    /// Starts without peers.
    #[must_use]
    pub fn new(limits: &ControlLimits, random: Random) -> Self {
        Self { limits: limits.clone(), peers: BTreeMap::new(), due: BTreeSet::new(), random, probes: 0 }
    }

    /// Whether requests may go to the node.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.avoided.is_none())
    }

    /// Whether the node is live in the failure detector.
    #[must_use]
    pub fn is_heard(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    /// The node's address in the failure detector.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.peers.get(&node).map(|peer| peer.address)
    }

    /// When [`Reachability::on_tick`] is next due.
    #[must_use]
    pub fn next_due_us(&self) -> Option<u64> {
        self.due.first().map(|&(due_us, _)| due_us)
    }

    /// Resets a node's state to good: the detector reports it live, for the first time, again, or with a new identity.
    pub fn on_heard(&mut self, now_us: u64, node: NodeId, address: SocketAddr, changes: &mut Vec<Change>) {
        let was_up = self.is_up(node);
        self.forget(node);
        let peer = Peer { address, timeouts: 0, avoided: None, rounds: 0, good_since_us: now_us };
        self.peers.insert(node, peer);
        if !was_up {
            changes.push(Change::Reachable { node, up: true });
        }
    }

    /// Drops a node that the detector has declared dead.
    pub fn on_unheard(&mut self, node: NodeId, changes: &mut Vec<Change>) {
        let was_up = self.is_up(node);
        self.forget(node);
        if was_up {
            changes.push(Change::Reachable { node, up: false });
        }
    }

    /// Records the outcome of a request to the node.
    pub fn on_outcome(&mut self, now_us: u64, node: NodeId, outcome: Outcome, changes: &mut Vec<Change>) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        match outcome {
            Outcome::Answered => {
                peer.timeouts = 0;
                if let Some(avoided) = peer.avoided.take() {
                    peer.good_since_us = now_us;
                    let was_due = self.due.remove(&(avoided.next_us, node));
                    assert!(was_due, "a node that is avoided is looked at again, or it would be avoided for ever");
                    changes.push(Change::Reachable { node, up: true });
                }
            }
            Outcome::TimedOut => {
                peer.timeouts = peer.timeouts.saturating_add(1);
                if peer.timeouts >= self.limits.timeouts_max {
                    self.avoid(now_us, node, changes);
                }
            }
            Outcome::Refused => self.avoid(now_us, node, changes),
        }
    }

    /// Handles the reply to a probe. Ignores it unless it matches the probe in flight.
    pub fn on_probe_reply(&mut self, now_us: u64, node: NodeId, number: u64, changes: &mut Vec<Change>) {
        let avoided = self.peers.get(&node).and_then(|peer| peer.avoided.as_ref());
        if avoided.is_some_and(|avoided| avoided.probe == Some(number)) {
            self.on_outcome(now_us, node, Outcome::Answered, changes);
        }
    }

    /// Starts the probes that are due, and backs off after those that timed out.
    pub fn on_tick(&mut self, now_us: u64, changes: &mut Vec<Change>) {
        while let Some(&(due_us, node)) = self.due.first()
            && due_us <= now_us
        {
            self.due.pop_first();
            let peer = self.peers.get_mut(&node).expect("a due node is a peer");
            let avoided = peer.avoided.as_mut().expect("a due peer is avoided");
            assert!(
                avoided.next_us == due_us,
                "a node that is avoided has one instant at which something happens next"
            );
            if avoided.probe.take().is_some() {
                peer.rounds += 1;
                avoided.next_us = now_us + wait_us(peer.rounds, &self.limits, &mut self.random);
            } else {
                self.probes += 1;
                avoided.probe = Some(self.probes);
                avoided.next_us = now_us + self.limits.answer_timeout_us;
                changes.push(Change::Probe { node, number: self.probes });
            }
            self.due.insert((avoided.next_us, node));
        }
        debug_assert!(
            self.peers.values().filter(|peer| peer.avoided.is_some()).count() == self.due.len(),
            "each node that is avoided is looked at again"
        );
    }

    /// Starts avoiding a peer, unless it is avoided already.
    fn avoid(&mut self, now_us: u64, node: NodeId, changes: &mut Vec<Change>) {
        let peer = self.peers.get_mut(&node).expect("the caller has looked it up");
        if let Some(avoided) = &peer.avoided {
            // A refused probe has failed; do not wait for its timeout.
            if avoided.probe.is_some() {
                self.due.remove(&(avoided.next_us, node));
                peer.rounds += 1;
                let next_us = now_us + wait_us(peer.rounds, &self.limits, &mut self.random);
                peer.avoided = Some(Avoided { probe: None, next_us });
                self.due.insert((next_us, node));
            }
            return;
        }
        let was_good = now_us.saturating_sub(peer.good_since_us) >= self.limits.avoid_us_max;
        peer.rounds = if was_good { 0 } else { peer.rounds + 1 };
        peer.timeouts = 0;
        let next_us = now_us + wait_us(peer.rounds, &self.limits, &mut self.random);
        peer.avoided = Some(Avoided { probe: None, next_us });
        assert!(next_us > now_us, "a node is avoided for some time");
        self.due.insert((next_us, node));
        changes.push(Change::Reachable { node, up: false });
    }

    fn forget(&mut self, node: NodeId) {
        if let Some(Peer { avoided: Some(avoided), .. }) = self.peers.remove(&node) {
            let was_due = self.due.remove(&(avoided.next_us, node));
            assert!(was_due, "an avoided peer is scheduled");
        }
    }
}

/// Exponential backoff with jitter.
fn wait_us(rounds: u32, limits: &ControlLimits, random: &mut Random) -> u64 {
    random.about(limits.avoid_us_min.saturating_mul(1 << rounds.min(32)).min(limits.avoid_us_max))
}

#[cfg(test)]
mod tests;

//! Keeps two foundings of one cluster apart. Nodes that boot without their volumes found the cluster again, with the same
//! name, secret and id. If the maps merged, anti-entropy would let the new cluster's writes replace the real data.
//!
//! Node ids are random, so a founding is identified by the nodes that have joined it: see `roster`. That needs no stored
//! state, and holds for clusters of any age. Before this node merges entries that name a new member or change the
//! settings, it checks their sender:
//!
//! ```text
//!  such entries ──▶ held ──▶ Compare (empty), Probe ──▶ the sender's whole map, ProbeReply ─┬─ same founding ──▶ merged
//!                                                                                           └─ another ──▶ refused
//! ```
//!
//! Every release answers these messages, and a link keeps their order. Keys, users and replica states travel only between
//! nodes of one map, so they never reach another founding. A refused node's links stay open for the checks of both sides.
//!
//! Invariant: once the map has a member, it takes no new one from a node that has not just shown the same founding.

mod report;
mod roster;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::{ControlNode, NodeEffect, NodeEffects};
use crate::base::ids::NodeId;
use crate::base::limits::MEMBERS_MAX;
use crate::bugs::FOUNDINGS_MERGE;
use crate::control_plane::control_message::{ControlMessage, Entries, Unchecked, write_compare, write_probe};
use crate::control_plane::failure_detector::FailureDetector;
use crate::control_plane::membership::{Entry, Membership};
pub use report::OtherFounding;
use roster::Roster;

/// The most checks at a time. Entries that would need a further one are dropped, and gossip brings them again.
const CHECKS_MAX: usize = 16;
/// The most bytes that a check holds: several times the largest map.
const HELD_BYTES_MAX: usize = 8 << 20;
const CHECK_TIMEOUT_US: u64 = 5_000_000;
/// A refused node is checked again at this interval, and forgotten when it has not answered for three of them.
const RECHECK_US: u64 = 10_000_000;
/// Marks the probe that ends a check. The probes of reachability count from 0.
const CHECK_PROBE: u64 = 1 << 63;

/// A request for a node's whole map.
#[derive(Debug)]
struct Check {
    probe: u64,
    deadline_us: u64,
    /// The node's messages with entries, in order.
    held: Vec<Vec<u8>>,
    held_bytes: usize,
    roster: Roster,
    /// The last part of a reply to a comparison has arrived.
    is_answered: bool,
}

/// A node of another founding.
#[derive(Debug)]
struct Refused {
    report: OtherFounding,
    address: Option<SocketAddr>,
    confirmed_us: u64,
    asked_us: u64,
}

/// The checks in progress, and the nodes that failed theirs.
#[derive(Debug, Default)]
pub(super) struct OtherFoundings {
    checks: BTreeMap<NodeId, Check>,
    checks_begun: u64,
    refused: BTreeMap<NodeId, Refused>,
}

impl OtherFoundings {
    /// A part of the peer's map may have been lost with the link.
    pub(super) fn on_unreachable(&mut self, peer: NodeId) {
        self.checks.remove(&peer);
    }
}

/// Whether the entries could be those of another founding: they have the settings, an unknown node or a node's first role.
fn may_be_foreign(map: &Membership, entries: Entries<'_>) -> bool {
    entries.iter().any(|(node, bytes)| match map.get(node) {
        Some(known) if known.role_at().is_some() => false,
        Some(_) => Entry::decode(node, bytes).is_ok_and(|entry| roster::has_joined(&entry)),
        None => !map.is_forgotten(node),
    })
}

impl ControlNode {
    /// A running node of another founding. One whose address a live member has taken over has ended.
    #[must_use]
    pub fn other_founding(&self) -> Option<&OtherFounding> {
        let refused = &self.other_foundings.refused;
        let is_member = |node| self.map.get(node).is_some() && !refused.contains_key(&node);
        let has_ended = |other: &Refused| {
            self.detector.members().any(|member| Some(member.address()) == other.address && is_member(member.node()))
        };
        refused.values().find(|other| !has_ended(other)).map(|other| &other.report)
    }

    /// Whether a node is known to be of another founding.
    #[must_use]
    pub fn is_of_other_founding(&self, node: NodeId) -> bool {
        self.other_foundings.refused.contains_key(&node)
    }

    /// Whether a payload is from such a node. The failure detector must not take it for a member.
    pub(super) fn is_from_other_founding(&self, payload: &[u8]) -> bool {
        !self.other_foundings.refused.is_empty()
            && FailureDetector::sender_of(payload).is_some_and(|sender| self.is_of_other_founding(sender))
    }

    /// Whether a peer's message may be handled now. Otherwise it is held for a check, or dropped.
    pub(super) fn admit_message(
        &mut self,
        now_us: u64,
        from: NodeId,
        message: ControlMessage<'_>,
        bytes: &[u8],
        effects: &mut NodeEffects,
    ) -> bool {
        let is_refused = self.is_of_other_founding(from);
        let (entries, is_answer) = match message {
            ControlMessage::Entries { entries, answers_compare, is_last } => (entries, answers_compare && is_last),
            ControlMessage::ProbeReply(probe) if probe & CHECK_PROBE != 0 => {
                self.end_check(now_us, from, probe, effects);
                return false;
            }
            // The other founding needs the replies for its own check.
            ControlMessage::Compare(_) | ControlMessage::Pull(_) | ControlMessage::Probe(_) => return true,
            _ => return !is_refused,
        };
        let is_checking = self.other_foundings.checks.contains_key(&from);
        if !is_checking {
            if is_refused {
                return false;
            }
            let has_data =
                self.holdings.partitions() > 0 && self.map.iter().any(|(_, entry)| entry.role_at().is_some());
            if !has_data || !may_be_foreign(&self.map, entries) {
                return true;
            }
            self.begin_check(now_us, from, effects);
        }
        if let Some(check) = self.other_foundings.checks.get_mut(&from) {
            check.roster.add_encoded(entries);
            check.is_answered |= is_answer && is_checking;
            check.held_bytes += bytes.len();
            check.held.push(bytes.to_vec());
            if check.held_bytes > HELD_BYTES_MAX {
                self.other_foundings.checks.remove(&from);
            }
        }
        false
    }

    fn address_for_check(&self, node: NodeId) -> Option<SocketAddr> {
        self.reachability.address(node).or_else(|| self.other_foundings.refused.get(&node)?.address)
    }

    fn begin_check(&mut self, now_us: u64, node: NodeId, effects: &mut NodeEffects) {
        if self.other_foundings.checks.len() >= CHECKS_MAX {
            return;
        }
        self.other_foundings.checks_begun += 1;
        let probe = CHECK_PROBE | self.other_foundings.checks_begun;
        let check = Check {
            probe,
            deadline_us: now_us + CHECK_TIMEOUT_US,
            held: Vec::new(),
            held_bytes: 0,
            roster: Roster::default(),
            is_answered: false,
        };
        self.other_foundings.checks.insert(node, check);
        let at = self.address_for_check(node);
        let bytes = effects.write(|out| write_compare(out, std::iter::empty()));
        effects.push(NodeEffect::Message { to: node, at, bytes });
        let bytes = effects.write(|out| write_probe(out, probe));
        effects.push(NodeEffect::Message { to: node, at, bytes });
    }

    fn end_check(&mut self, now_us: u64, node: NodeId, probe: u64, effects: &mut NodeEffects) {
        let checks = &mut self.other_foundings.checks;
        if checks.get(&node).is_none_or(|check| check.probe != probe) {
            return;
        }
        let Some(check) = checks.remove(&node).filter(|check| check.is_answered) else { return };
        let own = Roster::of(&self.map);
        if own.is_other_founding(&check.roster) && !FOUNDINGS_MERGE.is_on() {
            let report = OtherFounding::new(node, &check.roster, &own);
            let address = self.address_for_check(node);
            let refused = &mut self.other_foundings.refused;
            if refused.len() < MEMBERS_MAX || refused.contains_key(&node) {
                refused.insert(node, Refused { report, address, confirmed_us: now_us, asked_us: now_us });
            }
            return;
        }
        self.other_foundings.refused.remove(&node);
        for bytes in &check.held {
            let message = Unchecked(bytes).check(&self.limits).expect("it was checked before it was held");
            self.handle_message(now_us, node, message, effects);
        }
    }

    /// Ends the checks that get no answer, and repeats those of the refused nodes.
    pub(super) fn repeat_founding_checks(&mut self, now_us: u64, effects: &mut NodeEffects) {
        let OtherFoundings { checks, refused, .. } = &mut self.other_foundings;
        checks.retain(|_, check| now_us < check.deadline_us);
        refused.retain(|_, other| now_us < other.confirmed_us + 3 * RECHECK_US);
        let mut due = Vec::new();
        for (node, other) in refused.iter_mut().filter(|(_, other)| now_us >= other.asked_us + RECHECK_US) {
            other.asked_us = now_us;
            due.push(*node);
        }
        for node in due {
            self.begin_check(now_us, node, effects);
        }
    }
}

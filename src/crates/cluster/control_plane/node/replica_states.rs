//! Disseminates replica states ([`crate::rebalance::replica_states`]). A node that announces a digest other than the
//! known one is asked for the missing states.
//!
//! If it does not respond, any other member can relay the states that it published earlier.
//!
//! Invariant: this node persists its replica states before it sends them, and announces their digest.

use std::collections::{BTreeMap, BTreeSet};

use annulus_object::Clock;

use super::{ControlNode, NodeEffect, NodeEffects};
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::control_plane::control_message::{write_ask_holdings, write_holdings};
use crate::control_plane::membership::{Entry, Membership, ReplicaSummary, Role};
use crate::placement::ring::Ring;
use crate::rebalance::replica_states::{Clocks, Finding, ReplicaStates, SAYS_SINCE_VERSION, UncheckedHoldings};

/// The interval between requests for the same node's states.
const ASK_EVERY_US: u64 = 1_000_000;
/// The interval between polls of members whose states are about to change, and how many are polled each time.
const FOLLOW_EVERY_US: u64 = 100_000;
const FOLLOWED_MAX: usize = 4;

/// The number of members to which a node pushes its states once it has handed everything off.
const WITNESSES: usize = 3;

/// The schedule of requests for replica states.
#[derive(Debug, Default)]
pub(super) struct Asking {
    /// The time of the next requests; `None` while all states are up to date.
    pub(super) due_us: Option<u64>,
    /// The number of requests for each node's states that have not brought them up to date.
    tries: BTreeMap<NodeId, u32>,
    /// When to next ask another member for the last states of an absent one.
    last_words_us: u64,
    /// When to next poll the members whose states are about to change; `None` while there are none.
    pub(super) follow_us: Option<u64>,
}

impl ControlNode {
    /// The replica states of all nodes, as far as this node knows them.
    pub const fn holdings(&self) -> &ReplicaStates {
        &self.holdings
    }

    /// For each core, the number of the last report that this node has processed.
    #[must_use]
    pub fn decided(&self) -> &[u64] {
        &self.decided
    }

    /// Applies a new ring.
    pub(super) fn on_ring(&mut self, now_us: u64, ring: &Ring, effects: &mut NodeEffects) {
        self.change_replica_states(now_us, effects, |holdings, _, clocks| holdings.on_ring(ring, clocks));
        if !self.followed().is_empty() {
            self.asking.follow_us.get_or_insert(now_us);
        }
    }

    /// Applies the first ring of a cluster that this node has founded with others, and pushes its states to them. Paxos
    /// rounds wait until the acceptors know each other's states, and pulling those may take longer than a request may.
    pub(super) fn on_founded(&mut self, now_us: u64, ring: &Ring, effects: &mut NodeEffects) {
        if self.map.get(self.own).is_some_and(|entry| entry.role() == Role::Active) {
            // The ring has all changes so far. A timer that they have started would apply the next change early, on this
            // node alone, and Paxos rounds fail while the acceptors' rings differ.
            self.ring_us = None;
            self.has_owners = true;
            self.is_founder = true;
        }
        self.change_replica_states(now_us, effects, |holdings, _, clocks| holdings.found(ring, clocks));
        self.tellers().into_iter().for_each(|member| self.push_replica_states(member, effects));
    }

    /// Records that this node may have lost data.
    pub(super) fn on_loss(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.change_replica_states(now_us, effects, |holdings, _, clocks| holdings.on_loss(clocks));
    }

    /// Processes a core's report on a partition's replica state.
    pub(super) fn on_report(
        &mut self,
        now_us: u64,
        (core, number): (u16, u64),
        (partition, mark): (PartitionId, Fingerprint),
        (finding, incarnation): (Finding, u16),
        effects: &mut NodeEffects,
    ) {
        let core = usize::from(core);
        if self.decided.len() <= core {
            self.decided.resize(core + 1, 0);
        }
        if number <= self.decided[core] {
            // A duplicate, sent before the core learned that the report was processed.
            return;
        }
        self.decided[core] = number;
        self.change_replica_states(now_us, effects, |holdings, _, clocks| {
            holdings.on_finding((partition, mark), finding, incarnation, clocks);
        });
    }

    /// The summary of this node's replica states. A node that is not a target replica but stores hints counts as still
    /// handing off.
    pub(super) fn summary(&self) -> ReplicaSummary {
        let mut summary = self.holdings.summary();
        if self.keeps_hints && summary.active + summary.pending == 0 {
            summary.draining = summary.draining.max(1);
        }
        summary
    }

    /// Records whether this node stores hints.
    pub(super) fn on_hints(&mut self, now_us: u64, keeps_any: bool, effects: &mut NodeEffects) {
        if std::mem::replace(&mut self.keeps_hints, keeps_any) != keeps_any {
            self.change_replica_states(now_us, effects, |_, _, _| {});
        }
    }

    /// Whether a decommissioned node may be stopped permanently, as far as this node knows; `None` if it is Active
    /// again.
    ///
    /// It may once other nodes have all of its data. A node that does not respond cannot hand off, so then all target
    /// replicas must be complete instead.
    #[must_use]
    pub fn has_left(&self, now_us: u64, node: NodeId) -> Option<bool> {
        let Some(entry) = self.map.get(node) else { return Some(true) };
        if entry.role() == Role::Active {
            return None;
        }
        let is_settling = self.is_settling(now_us);
        let holdings = |entry: &Entry| entry.announced().map(|announced| announced.holdings).unwrap_or_default();
        if node != self.own && !self.reachability.is_heard(node) {
            let mut owners = self.map.iter().filter(|(_, entry)| entry.role() == Role::Active);
            return Some(!is_settling && owners.all(|(_, entry)| holdings(entry).pending == 0));
        }
        let says = entry.announced().is_some_and(|announced| announced.version >= SAYS_SINCE_VERSION);
        let holds = if node == self.own { self.summary() } else { holdings(entry) };
        // A stopped node cannot report which replicas it has dropped, so wait until this node knows and can relay that.
        let is_known = self.holdings.behind().all(|(behind, ..)| behind != node);
        Some(says && is_known && !is_settling && holds.active + holds.pending + holds.draining == 0)
    }

    /// Reconciles the replica states with a changed map.
    pub(super) fn on_map_for_replica_states(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.holdings.partitions() == 0 {
            return;
        }
        self.change_replica_states(now_us, effects, |holdings, map, clocks| holdings.on_map(map, clocks));
        self.asking.due_us.get_or_insert(now_us);
        self.asking.follow_us.get_or_insert(now_us);
    }

    /// Merges a node's replica states from a message.
    pub(super) fn on_replica_states(&mut self, now_us: u64, bytes: &[u8], effects: &mut NodeEffects) {
        match UncheckedHoldings(bytes).check(self.holdings.partitions()) {
            // The usual reply to a poll: nothing has changed.
            Ok(saying)
                if saying.iter().next().is_none() && saying.epoch() == self.holdings.known_of(saying.node()).0 => {}
            Ok(saying) => {
                self.change_replica_states(now_us, effects, |holdings, _, clocks| holdings.on_saying(&saying, clocks));
            }
            Err(_) => self.counts.refused_messages += 1,
        }
    }

    /// Replies to a request for a node's replica states.
    pub(super) fn on_ask_replica_states(
        &self,
        from: NodeId,
        (node, known): (NodeId, (Clock, Clock)),
        effects: &mut NodeEffects,
    ) {
        let mut saying = Vec::new();
        if self.holdings.write_saying(node, known, &mut saying) {
            let bytes = effects.write(|out| write_holdings(out, &saying));
            self.send(from, bytes, effects);
        }
    }

    /// Requests the replica states that other nodes have announced and this node lacks.
    pub(super) fn ask_for_replica_states(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.ask_for_last_words(now_us, effects);
        self.poll_followed(now_us, effects);
        if self.asking.due_us.is_none_or(|due_us| due_us > now_us) {
            return;
        }
        let behind: Vec<_> = self.holdings.behind().collect();
        self.asking.tries.retain(|node, _| behind.iter().any(|(other, ..)| other == node));
        self.asking.due_us = (!behind.is_empty()).then_some(now_us + ASK_EVERY_US);
        let others = self.tellers();
        for (node, epoch, newest) in behind {
            let tries = self.asking.tries.entry(node).or_default();
            *tries += 1;
            // If the deltas have not led to the announced digest, request the full states.
            let known = if tries.is_multiple_of(3) { (Clock::ZERO, Clock::ZERO) } else { (epoch, newest) };
            let whom = if others.contains(&node) { Some(node) } else { self.random.choose(&others).copied() };
            if let Some(whom) = whom {
                let bytes = effects.write(|out| write_ask_holdings(out, node, known));
                self.send(whom, bytes, effects);
            }
        }
    }

    /// The live members whose version publishes replica states.
    pub(super) fn tellers(&self) -> Vec<NodeId> {
        let says = |node: &NodeId| {
            let announced = self.map.get(*node).and_then(Entry::announced);
            announced.is_some_and(|announced| self.holdings.are_shared_with(announced.version))
        };
        self.detector.members().map(|member| member.node()).filter(says).collect()
    }

    /// The members whose next states cannot wait for their announcements, which come once a second:
    ///
    /// * Those that are handing off. While this node does not know that two holders of a partition have handed it off, a
    ///   read of a missing key lacks a quorum and waits. The announcement of a last handoff may arrive before its states.
    /// * Those that bootstrap as serving replicas beside this node. CASPaxos then has no acceptor to spare, and waits
    ///   while the replicas disagree on which of them are complete.
    /// * All that bootstrap while the cluster grows to its replication factor. A unanimous quorum must know every holder.
    fn followed(&self) -> Vec<NodeId> {
        let partial = self.holdings.partial_peers();
        let is_growing = self.is_growing_to_copies();
        let behind = self.holdings.behind().map(|(node, ..)| node);
        let seem_to_hand_off: BTreeSet<NodeId> = behind.filter(|node| self.holdings.is_handing_off(*node)).collect();
        let mut members = self.tellers();
        members.retain(|node| {
            let summary = self.map.get(*node).and_then(Entry::announced).map(|it| it.holdings).unwrap_or_default();
            // A founder is never partial, and pushes its first states.
            let has_begun = summary.pending > 0 || self.holdings.known_of(*node).0 > Clock::ZERO;
            let has_just_joined = is_growing && self.owners_changed_us.is_some();
            summary.draining > 0
                || seem_to_hand_off.contains(node)
                || is_growing && summary.pending > 0
                || partial.contains(node) && (has_begun || has_just_joined)
        });
        members
    }

    /// Polls some of the members whose states are about to change.
    fn poll_followed(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.asking.follow_us.is_none_or(|due_us| due_us > now_us) {
            return;
        }
        let mut members = self.followed();
        self.asking.follow_us = (!members.is_empty()).then_some(now_us + FOLLOW_EVERY_US);
        for _ in 0..FOLLOWED_MAX {
            let Some(&member) = self.random.choose(&members) else { return };
            members.retain(|other| *other != member);
            let bytes = effects.write(|out| write_ask_holdings(out, member, self.holdings.known_of(member)));
            self.send(member, bytes, effects);
        }
    }

    /// Asks a live member for the states of an absent one, which may have sent some members more than it announced. A
    /// rebalance stalls while members disagree about a partition's states.
    fn ask_for_last_words(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if now_us < self.asking.last_words_us || self.holdings.partitions() == 0 {
            return;
        }
        self.asking.last_words_us = now_us + ASK_EVERY_US;
        let is_silent = |node: &NodeId| *node != self.own && !self.reachability.is_heard(*node);
        let silent: Vec<NodeId> = self.holdings.keepers().filter(is_silent).collect();
        if let Some(&node) = self.random.choose(&silent)
            && let tellers = self.tellers()
            && let Some(&whom) = self.random.choose(&tellers)
        {
            let bytes = effects.write(|out| write_ask_holdings(out, node, self.holdings.known_of(node)));
            self.send(whom, bytes, effects);
        }
    }

    fn change_replica_states<T>(
        &mut self,
        now_us: u64,
        effects: &mut NodeEffects,
        change: impl FnOnce(&mut ReplicaStates, &Membership, &mut Clocks<'_>) -> T,
    ) {
        self.clock.observe(self.map.epoch());
        change(&mut self.holdings, &self.map, &mut Clocks { clock: &mut self.clock, unix_ms: self.unix_ms });
        effects.push(NodeEffect::HoldingsChanged);
        let summary = self.summary();
        if summary != self.announced.holdings {
            let before = std::mem::replace(&mut self.announced.holdings, summary);
            self.look_at_own(now_us, effects);
            if before.is_any() && !summary.is_any() {
                self.tell_witnesses(effects);
            }
        }
    }

    /// Pushes this node's states to a few Active members, which relay them. The node now holds nothing, so its operator
    /// may stop it before any peer has asked.
    fn tell_witnesses(&self, effects: &mut NodeEffects) {
        let stays = |node: &NodeId| self.map.get(*node).is_some_and(|entry| entry.role() == Role::Active);
        for witness in self.tellers().into_iter().filter(stays).take(WITNESSES) {
            self.push_replica_states(witness, effects);
        }
    }

    fn push_replica_states(&self, to: NodeId, effects: &mut NodeEffects) {
        self.on_ask_replica_states(to, (self.own, (Clock::ZERO, Clock::ZERO)), effects);
    }
}

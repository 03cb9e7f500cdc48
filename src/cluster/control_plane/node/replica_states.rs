//! What this node and the others say to hold, on its way between them: a node that announces another digest than is known is asked for
//! the rest ([`crate::rebalance::replica_states`]).
//!
//! Where it does not answer, any other member may tell what it has said before.
//!
//! Invariant: what this node says of itself is stored before anybody hears of it; and what it announces is the digest of that.

use std::collections::BTreeMap;

use annulus_object::Clock;

use super::{ControlNode, NodeEffect, NodeEffects};
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::control_plane::control_message::{write_ask_holdings, write_holdings};
use crate::control_plane::membership::{Entry, Membership, ReplicaSummary, Role};
use crate::placement::ring::Ring;
use crate::rebalance::replica_states::{Clocks, Finding, ReplicaStates, SAYS_SINCE_VERSION, UncheckedHoldings};

/// Between two questions for what the same node holds.
const ASK_EVERY_US: u64 = 1_000_000;
/// Between two questions to members that hand partitions over, and how many of them are asked each time.
const FOLLOW_EVERY_US: u64 = 100_000;
const FOLLOWED_MAX: usize = 4;

/// Members that a node tells unasked that it has handed everything over.
const WITNESSES: usize = 3;

/// Who was asked what, and when that is to be looked at again.
#[derive(Debug, Default)]
pub(super) struct Asking {
    /// `None` while everything is known.
    pub(super) due_us: Option<u64>,
    /// How often a node's holdings were asked for in vain.
    tries: BTreeMap<NodeId, u32>,
    /// When another member is next asked for the last words of a silent one.
    last_words_us: u64,
    /// When members that hand over are asked next; `None` while there are none.
    pub(super) follow_us: Option<u64>,
}

impl ControlNode {
    /// Who holds what, as far as this node knows.
    pub const fn holdings(&self) -> &ReplicaStates {
        &self.holdings
    }

    /// Up to which report of each core this node has decided.
    #[must_use]
    pub fn decided(&self) -> &[u64] {
        &self.decided
    }

    /// Another ring is in force.
    pub(super) fn on_ring(&mut self, now_us: u64, ring: &Ring, effects: &mut NodeEffects) {
        self.change_holdings(now_us, effects, |holdings, _, clocks| holdings.on_ring(ring, clocks));
    }

    /// This node has founded the cluster with others.
    pub(super) fn on_founded(&mut self, now_us: u64, ring: &Ring, effects: &mut NodeEffects) {
        self.change_holdings(now_us, effects, |holdings, _, clocks| holdings.found(ring, clocks));
    }

    /// This node may have lost some of what it had.
    pub(super) fn on_loss(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.change_holdings(now_us, effects, |holdings, _, clocks| holdings.on_loss(clocks));
    }

    /// A core has found out what this node may say to hold.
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
            // Said again before the core knew that it was decided on.
            return;
        }
        self.decided[core] = number;
        self.change_holdings(now_us, effects, |holdings, _, clocks| {
            holdings.on_finding((partition, mark), finding, incarnation, clocks);
        });
    }

    /// What this node holds, in short. Who owns nothing and keeps copies for others still hands something over.
    pub(super) fn summary(&self) -> ReplicaSummary {
        let mut summary = self.holdings.summary();
        if self.keeps_hints && summary.active + summary.pending == 0 {
            summary.draining = summary.draining.max(1);
        }
        summary
    }

    /// This node keeps copies for others that did not answer, or none any more.
    pub(super) fn on_hints(&mut self, now_us: u64, keeps_any: bool, effects: &mut NodeEffects) {
        if std::mem::replace(&mut self.keeps_hints, keeps_any) != keeps_any {
            self.change_holdings(now_us, effects, |_, _, _| {});
        }
    }

    /// Whether a node that shall own nothing may be stopped for good, as far as this one knows; `None` where it owns something again.
    ///
    /// It may when others have all that it has. One that does not answer hands nothing over: then all others have to have what they own.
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
        // Whoever is stopped cannot tell others any more which copies are gone: this node can, once it knows.
        let is_known = self.holdings.behind().all(|(behind, ..)| behind != node);
        Some(says && is_known && !is_settling && holds.active + holds.pending + holds.draining == 0)
    }

    /// The map is another one.
    pub(super) fn on_map_of_holdings(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.holdings.partitions() == 0 {
            return;
        }
        self.change_holdings(now_us, effects, |holdings, map, clocks| holdings.on_map(map, clocks));
        self.asking.due_us.get_or_insert(now_us);
        self.asking.follow_us.get_or_insert(now_us);
    }

    /// What a node has said has come.
    pub(super) fn on_holdings(&mut self, now_us: u64, bytes: &[u8], effects: &mut NodeEffects) {
        match UncheckedHoldings(bytes).check(self.holdings.partitions()) {
            // The usual answer where nothing was announced: no news.
            Ok(saying)
                if saying.iter().next().is_none() && saying.epoch() == self.holdings.known_of(saying.node()).0 => {}
            Ok(saying) => {
                self.change_holdings(now_us, effects, |holdings, _, clocks| holdings.on_saying(&saying, clocks));
            }
            Err(_) => self.counts.refused_messages += 1,
        }
    }

    /// A node wants to know what one holds.
    pub(super) fn on_ask_holdings(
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

    /// Asks for what others have announced and is not known here.
    pub(super) fn ask_for_holdings(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.ask_for_last_words(now_us, effects);
        self.follow_handovers(now_us, effects);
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
            // What was told did not lead to what was announced: then all of it.
            let known = if tries.is_multiple_of(3) { (Clock::ZERO, Clock::ZERO) } else { (epoch, newest) };
            let whom = if others.contains(&node) { Some(node) } else { self.random.choose(&others).copied() };
            if let Some(whom) = whom {
                let bytes = effects.write(|out| write_ask_holdings(out, node, known));
                self.send(whom, bytes, effects);
            }
        }
    }

    /// Members that answer and say what they hold.
    fn tellers(&self) -> Vec<NodeId> {
        let says = |node: &NodeId| {
            let announced = self.map.get(*node).and_then(Entry::announced);
            announced.is_some_and(|announced| announced.version >= SAYS_SINCE_VERSION)
        };
        self.detector.members().map(|member| member.node()).filter(says).collect()
    }

    /// A node announces once a second. Until it is known here that two holders of a partition have handed over, a read of an absent key
    /// finds too few that count, and waits. So members that hand over are asked without an announcement.
    fn follow_handovers(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.asking.follow_us.is_none_or(|due_us| due_us > now_us) {
            return;
        }
        let mut givers = self.tellers();
        givers.retain(|node| self.map.get(*node).and_then(Entry::announced).is_some_and(|it| it.holdings.draining > 0));
        self.asking.follow_us = (!givers.is_empty()).then_some(now_us + FOLLOW_EVERY_US);
        for _ in 0..FOLLOWED_MAX {
            let Some(&giver) = self.random.choose(&givers) else { return };
            givers.retain(|other| *other != giver);
            let bytes = effects.write(|out| write_ask_holdings(out, giver, self.holdings.known_of(giver)));
            self.send(giver, bytes, effects);
        }
    }

    /// A node that has stopped may have told some members more than it has announced. Nothing moves between members that know different
    /// things of a partition, so they ask each other.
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

    fn change_holdings<T>(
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

    /// This node holds nothing any more, so its operator may stop it before anybody has asked. Others learn from the witnesses then.
    fn tell_witnesses(&self, effects: &mut NodeEffects) {
        let stays = |node: &NodeId| self.map.get(*node).is_some_and(|entry| entry.role() == Role::Active);
        for witness in self.tellers().into_iter().filter(stays).take(WITNESSES) {
            self.on_ask_holdings(witness, (self.own, (Clock::ZERO, Clock::ZERO)), effects);
        }
    }
}

//! Handles the control messages on the reliable transport: initial synchronization, map entries and probes.
//!
//! Invariant: a request is answered from the current state; no state is kept about the requester.

use super::{ControlNode, NodeEffect, NodeEffects};
use crate::base::ids::NodeId;
use crate::control_plane::control_message::{
    ControlMessage, Entries, Nodes, Stamps, Unchecked, write_ask_members, write_compare, write_entries, write_members,
    write_probe, write_probe_reply, write_pull,
};
use crate::control_plane::datagram::{Datagram, News};
use crate::control_plane::failure_detector::{FailureDetector, Identity};
use crate::control_plane::membership::{Entry, Membership, Role, Settings, Stamp};

impl ControlNode {
    /// Handles a message from a peer.
    pub(super) fn on_message(&mut self, now_us: u64, from: NodeId, bytes: &[u8], effects: &mut NodeEffects) {
        let message = match Unchecked(bytes).check(&self.limits) {
            // A node that has left does not reply, so that peers do not rely on it.
            Ok(_) if self.detector.has_left() => return,
            Ok(message) => message,
            Err(_) => {
                self.counts.refused_messages += 1;
                return;
            }
        };
        if self.admit_message(now_us, from, message, bytes, effects) {
            self.handle_message(now_us, from, message, effects);
        }
    }

    /// Handles a message from a node that is not of another founding.
    pub(super) fn handle_message(
        &mut self,
        now_us: u64,
        from: NodeId,
        message: ControlMessage<'_>,
        effects: &mut NodeEffects,
    ) {
        let was_answered = self.introduction.is_answered();
        match message {
            ControlMessage::AskMembers => {
                let detector = &self.detector;
                let bytes = effects.write(|out| write_members(out, |out| detector.write_members(out)));
                self.send(from, bytes, effects);
            }
            ControlMessage::Members(members) => {
                let before = self.detector.member_count();
                let result =
                    self.detect(now_us, effects, |detector, output| detector.on_members(now_us, members, output));
                let is_news = self.detector.member_count() > before;
                match result {
                    Ok(()) => {
                        let hears_all = || hears_all(&self.map, &self.detector);
                        self.introduction.on_members(now_us, from, is_news, hears_all);
                    }
                    Err(_) => self.counts.refused_messages += 1,
                }
            }
            ControlMessage::Compare(theirs) => self.on_compare(now_us, from, theirs, effects),
            ControlMessage::Pull(wanted) => self.on_pull(from, wanted, effects),
            ControlMessage::Entries { entries, answers_compare, is_last } => {
                let is_news = self.on_entries(now_us, entries, answers_compare, effects);
                if answers_compare {
                    let hears_all = || hears_all(&self.map, &self.detector);
                    self.introduction.on_map(now_us, from, (is_news, is_last), hears_all);
                }
            }
            ControlMessage::Probe(number) => {
                let bytes = effects.write(|out| write_probe_reply(out, number));
                self.send(from, bytes, effects);
            }
            ControlMessage::AskHoldings { node, known } => self.on_ask_replica_states(from, (node, known), effects),
            ControlMessage::Holdings(bytes) => self.on_replica_states(now_us, bytes, effects),
            ControlMessage::ProbeReply(number) => {
                self.reach(effects, |reachability, changes| reachability.on_probe_reply(now_us, from, number, changes));
            }
        }
        self.on_introduced(now_us, was_answered, effects);
    }

    /// Handles the map digest and the rumors in a datagram.
    pub(super) fn on_news(
        &mut self,
        now_us: u64,
        sender: Identity,
        datagram: &Datagram<'_>,
        effects: &mut NodeEffects,
    ) {
        if datagram.digest == self.map.digest() {
            self.heard_by.insert(sender.node());
            let entry = self.map.get(sender.node()).filter(|entry| entry.role() == Role::Active);
            self.has_matched_map |= entry.and_then(Entry::announced).is_some_and(|of| of.holdings.is_any());
        }
        let mut wanted: Vec<NodeId> = Vec::new();
        for news in datagram.news() {
            if self.gossip.wants(now_us, news, self.map.stamp(news.node)) {
                wanted.push(news.node);
            }
        }
        // Single entries would give a node without a map a ring of too few members.
        let lacks_map =
            || self.holdings.partitions() > 0 && self.map.iter().all(|(_, entry)| entry.role() != Role::Active);
        if !wanted.is_empty() && lacks_map() {
            self.compare(now_us, sender.node(), effects);
        } else if !wanted.is_empty() {
            wanted.sort_unstable();
            self.pull(sender.node(), wanted, effects);
        } else if self.gossip.on_digest(now_us, datagram.digest, self.map.digest()) {
            self.compare(now_us, sender.node(), effects);
        }
    }

    /// Requests the member list and the whole map from a member, if a round of synchronization is due.
    pub(super) fn maybe_introduce(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if self.introduction.next_due_us().is_none_or(|due_us| due_us > now_us) {
            return;
        }
        let detector = &self.detector;
        let random = &mut self.random;
        let any = || {
            let members: Vec<NodeId> = detector.members().map(|member| member.node()).collect();
            random.choose(&members).copied()
        };
        if let Some(whom) = self.introduction.begin(now_us, self.limits.answer_timeout_us, any) {
            let bytes = effects.write(write_ask_members);
            self.send(whom, bytes, effects);
            self.compare(now_us, whom, effects);
        }
    }

    /// Sends a reachability probe.
    pub(super) fn probe(&mut self, node: NodeId, number: u64, effects: &mut NodeEffects) {
        let bytes = effects.write(|out| write_probe(out, number));
        self.send(node, bytes, effects);
    }

    /// Records that the map has changed.
    pub(super) fn on_map_changed(&mut self, effects: &mut NodeEffects) {
        self.gossip.on_map_changed();
        self.is_map_new = true;
        effects.push(NodeEffect::MapChanged);
    }

    fn compare(&mut self, now_us: u64, with: NodeId, effects: &mut NodeEffects) {
        self.counts.compares += 1;
        self.gossip.on_compare(now_us);
        let map = &self.map;
        let bytes = effects.write(|out| write_compare(out, stamps(map)));
        self.send(with, bytes, effects);
    }

    fn pull(&mut self, from: NodeId, wanted: Vec<NodeId>, effects: &mut NodeEffects) {
        self.counts.pulls += u64::try_from(wanted.len()).expect("a length has 64 bits");
        let bytes = effects.write(|out| write_pull(out, wanted.into_iter()));
        self.send(from, bytes, effects);
    }

    /// Sends the entries that the peer lacks, and pulls those that this node lacks.
    fn on_compare(&mut self, now_us: u64, from: NodeId, theirs: Stamps<'_>, effects: &mut NodeEffects) {
        let mut lacked: Vec<NodeId> = Vec::new();
        let mut wanted: Vec<NodeId> = Vec::new();
        let mut ours = stamps(&self.map).peekable();
        for their in theirs.iter() {
            while let Some(our) = ours.next_if(|our| our.node < their.node) {
                lacked.push(our.node);
            }
            let our = ours.next_if(|our| our.node == their.node).map(|our| our.stamp);
            if our.is_some_and(|our| our.is_news_to(Some(their.stamp))) {
                lacked.push(their.node);
            }
            if self.gossip.wants(now_us, their, our) {
                wanted.push(their.node);
            }
        }
        lacked.extend(ours.map(|our| our.node));
        self.send_entries(from, true, lacked, effects);
        if !wanted.is_empty() {
            self.pull(from, wanted, effects);
        }
    }

    fn on_pull(&mut self, from: NodeId, wanted: Nodes<'_>, effects: &mut NodeEffects) {
        self.send_entries(from, false, wanted.iter().collect(), effects);
    }

    /// Sends the nodes' entries. Always sends at least one message, so that a comparison gets a reply.
    pub(super) fn send_entries(
        &mut self,
        to: NodeId,
        answers_compare: bool,
        nodes: Vec<NodeId>,
        effects: &mut NodeEffects,
    ) {
        let mut nodes = nodes.into_iter().peekable();
        loop {
            let map = &self.map;
            let limits = &self.limits;
            let entry = |node: NodeId, out: &mut Vec<u8>| map.encode_entry(node, out);
            let bytes = effects.write(|out| write_entries(out, answers_compare, &mut nodes, entry, limits));
            self.send(to, bytes, effects);
            if nodes.peek().is_none() {
                break;
            }
        }
    }

    /// Merges entries. Returns true if the map changed.
    fn on_entries(
        &mut self,
        now_us: u64,
        entries: Entries<'_>,
        answers_compare: bool,
        effects: &mut NodeEffects,
    ) -> bool {
        let mut changed: Vec<NodeId> = Vec::new();
        for (node, bytes) in entries.iter() {
            self.gossip.on_entry(node);
            let before = self.placed(node);
            let said_at = self.said_at(node);
            let merged = match node {
                NodeId::SETTINGS => Settings::decode(bytes).map(|settings| Ok(self.map.merge_settings(&settings))),
                _ => Entry::decode(node, bytes).map(|entry| self.map.merge_one(node, &entry)),
            };
            match merged.ok() {
                Some(Ok(false)) => {}
                Some(Ok(true)) => {
                    if node == self.own && self.said_at(node) != said_at {
                        self.on_own_lost(effects);
                    }
                    self.on_written(now_us, node, before, effects);
                    changed.push(node);
                }
                Some(Err(_)) | None => self.counts.bad_entries += 1,
            }
        }
        // The other members already have what a starting node learns, so gossiping it would flood them.
        let is_known_to_others = answers_compare && self.introduction.is_first();
        let is_told = !answers_compare || self.gossip.on_compared(now_us, changed.len());
        if is_told && !is_known_to_others {
            for node in &changed {
                let stamp = self.map.stamp(*node).expect("an entry that was merged is there");
                self.gossip.tell(News { node: *node, stamp });
            }
        }
        if !changed.is_empty() {
            self.on_map_changed(effects);
        }
        !changed.is_empty()
    }

    /// The stamp of a node's last announcement, and its greatest incarnation.
    fn said_at(&self, node: NodeId) -> Option<(Option<Stamp>, u16)> {
        self.map.get(node).map(|entry| (entry.announced_at(), entry.incarnation_most()))
    }

    /// Allows announcements after the first complete reply to a synchronization, which includes this node's earlier
    /// announcements.
    fn on_introduced(&mut self, now_us: u64, was_answered: bool, effects: &mut NodeEffects) {
        if !was_answered && self.introduction.is_answered() {
            self.next_announce_us = now_us;
            self.look_at_own(now_us, effects);
        }
    }

    pub(super) fn send(&self, to: NodeId, bytes: crate::data_plane::effect::Span, effects: &mut NodeEffects) {
        debug_assert!(
            Unchecked(effects.bytes(&bytes)).check(&self.limits).is_ok(),
            "members can read what a member sends"
        );
        effects.push(NodeEffect::Message { to, at: self.reachability.address(to), bytes });
    }
}

/// Whether as many members are live as the map has, not counting Removed ones.
fn hears_all(map: &Membership, detector: &FailureDetector) -> bool {
    let members = map.iter().filter(|(_, entry)| entry.role() != Role::Removed).count();
    detector.member_count() + 1 >= members
}

/// The version and digest of every entry, ascending by node.
fn stamps(map: &Membership) -> impl Iterator<Item = News> {
    map.gossiped_stamps().map(|(node, stamp)| News { node, stamp })
}

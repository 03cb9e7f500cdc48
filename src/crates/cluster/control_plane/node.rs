//! A node's control plane as a state machine without I/O: membership and liveness.
//!
//! It combines the failure detector, this node's own observations of its peers, the membership map and its gossip. The
//! cores receive its results ([`NodeEffect::Liveness`], [`NodeEffect::RingChanged`]) as a
//! [`crate::control_plane::route_table::RouteTable`].
//!
//! ```text
//!  datagram ──▶ tag ──┬─▶ failure detector ──▶ up, down ──▶ reachability ──▶ liveness
//!                     ├─▶ news ──▶ gossip ──▶ pull                 ▲
//!                     └─▶ digest ──▶ gossip ──▶ compare            └── what the data plane observes
//!  message ──▶ members ──▶ failure detector;   entries ──▶ map ──▶ gossip, ring
//!  operators, announcements, removals ──▶ map
//! ```
//!
//! Invariant: the same events with the same seed give the same effects; external bytes change no state until validated.

mod absent;
mod changes;
mod effect;
mod event;
mod exchange;
mod introduction;
mod other_foundings;
mod removals;
mod replica_states;
mod safety_checks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use annulus_object::HybridClock;

use crate::base::ids::NodeId;
use crate::base::limits::ControlLimits;
use crate::base::random::Random;
use crate::control_plane::datagram::{self, Datagram, Secrets};
use crate::control_plane::failure_detector::{FailureDetector, Identity, Notice, Output};
use crate::control_plane::gossip::Gossip;
use crate::control_plane::membership::{Announced, Membership, Role, Setting};
use crate::control_plane::reachability::{Change, Outcome, Reachability};
use crate::data_plane::event::Now;
use crate::rebalance::replica_states::ReplicaStates;
pub use absent::{Brake, Removal};
use changes::Contact;
pub use changes::{MapChange, Refusal};
pub use effect::{NodeEffect, NodeEffects};
pub use event::NodeEvent;
use introduction::Introduction;
pub use other_foundings::OtherFounding;
use other_foundings::OtherFoundings;
use removals::Removals;
pub use safety_checks::Heard;

/// The maximum number of host names resolved in one round.
const NAMES_MAX: usize = 3;

/// The initial state of a control plane.
#[derive(Debug, Clone)]
pub struct NodeSetup {
    /// This node's identity. Its generation is already persisted and has never been used.
    pub identity: Identity,
    /// This node's announcement. Its replica summary is taken from `holdings`.
    pub announced: Announced,
    /// The persisted replica states. They have no partitions in a cluster that stores no data.
    pub holdings: ReplicaStates,
    /// The secrets that sign the cluster's datagrams.
    pub secrets: Secrets,
    /// The random seed, different on each node.
    pub seed: u64,
    /// Size limits and timeouts.
    pub limits: ControlLimits,
}

/// The control plane's event counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeCounts {
    /// Rejected datagrams: from another cluster, corrupt, over the member limit, or repeated.
    pub refused_datagrams: u64,
    /// Rejected messages.
    pub refused_messages: u64,
    /// Map entries requested from peers.
    pub pulls: u64,
    /// Comparisons of the whole map.
    pub compares: u64,
    /// Received entries that were invalid or exceeded the member limit.
    pub bad_entries: u64,
}

/// One node's control plane: takes events and returns effects.
pub struct ControlNode {
    own: NodeId,
    map: Membership,
    announced: Announced,
    holdings: ReplicaStates,
    /// Indexed by core: see [`ControlNode::decided`].
    decided: Vec<u64>,
    asking: replica_states::Asking,
    absent: absent::Absent,
    /// This node stores hints for other nodes.
    keeps_hints: bool,
    /// Peers have replica states that this node published and has since lost.
    has_lost_word: bool,
    /// The replica states must be reconciled with the map.
    is_map_new: bool,
    /// When to correct this node's announcement in the map, if it is out of date.
    announce_us: Option<u64>,
    next_announce_us: u64,
    has_joined: bool,
    /// The greatest incarnation that this node has used and has no record of; 0 if none.
    lost_incarnation: u16,
    clock: HybridClock,
    /// Wall clock of the event that is being handled.
    unix_ms: u64,
    removals: Removals,
    /// The setting `ring-cores` of the ring that is in force or due.
    ring_cores: u16,
    /// When to recompute the ring.
    ring_us: Option<u64>,
    /// When this node last learned that the target replicas changed, or that an Active member returned.
    owners_changed_us: Option<u64>,
    /// The peers known to have this node's latest change of the map.
    heard_by: BTreeSet<NodeId>,
    /// The map has once been equal to that of an Active member that holds data.
    has_matched_map: bool,
    /// The last computed ring had target replicas.
    has_owners: bool,
    /// This process has founded the cluster, so its ring is as new as that of the other members.
    is_founder: bool,
    /// The resolved addresses of host names.
    addresses: BTreeMap<NodeId, SocketAddr>,
    limits: ControlLimits,
    secrets: Secrets,
    detector: FailureDetector,
    reachability: Reachability,
    gossip: Gossip,
    introduction: Introduction,
    other_foundings: OtherFoundings,
    random: Random,
    next_gossip_us: u64,
    /// While this node gossips its departure: the deadline for that.
    leaving_us: Option<u64>,
    counts: NodeCounts,
    /// A reused buffer.
    output: Output,
    changes: Vec<Change>,
}

impl ControlNode {
    /// Creates a control plane from the persisted map. It has not started to look for peers.
    #[must_use]
    pub fn new(setup: NodeSetup, map: Membership) -> Self {
        setup.limits.assert_valid();
        let mut random = Random::new(setup.seed);
        let mut announced = setup.announced;
        if setup.holdings.partitions() > 0 {
            announced.holdings = setup.holdings.summary();
        }
        Self {
            own: setup.identity.node(),
            ring_cores: map.settings().ring_cores(),
            map,
            announced,
            clock: HybridClock::new(setup.holdings.newest()),
            holdings: setup.holdings,
            decided: Vec::new(),
            asking: replica_states::Asking::default(),
            absent: absent::Absent::default(),
            keeps_hints: false,
            has_lost_word: false,
            is_map_new: true,
            announce_us: None,
            next_announce_us: 0,
            has_joined: false,
            lost_incarnation: 0,
            unix_ms: 0,
            removals: Removals::new(setup.limits.removal_wait_us, setup.limits.stall_us),
            ring_us: None,
            owners_changed_us: None,
            heard_by: BTreeSet::new(),
            has_matched_map: false,
            has_owners: false,
            is_founder: false,
            addresses: BTreeMap::new(),
            detector: FailureDetector::new(setup.identity, &setup.limits, random.draw()),
            reachability: Reachability::new(&setup.limits, random.fork()),
            gossip: Gossip::new(&setup.limits, random.fork()),
            introduction: Introduction::new(),
            other_foundings: OtherFoundings::default(),
            random,
            next_gossip_us: 0,
            leaving_us: None,
            counts: NodeCounts::default(),
            output: Output::default(),
            changes: Vec::new(),
            limits: setup.limits,
            secrets: setup.secrets,
        }
    }

    /// Replaces the secrets that sign datagrams.
    pub fn set_secrets(&mut self, secrets: Secrets) {
        self.secrets = secrets;
    }

    /// The membership map.
    pub const fn map(&self) -> &Membership {
        &self.map
    }

    /// The failure detector.
    pub const fn detector(&self) -> &FailureDetector {
        &self.detector
    }

    /// Event counters.
    pub const fn counts(&self) -> NodeCounts {
        self.counts
    }

    /// Whether requests may be sent to a node; always true for this node.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.own || self.reachability.is_up(node)
    }

    /// Whether the failure detector considers a node live, even if requests avoid it; always true for this node.
    #[must_use]
    pub fn is_heard(&self, node: NodeId) -> bool {
        node == self.own || self.reachability.is_heard(node)
    }

    /// Whether this process has completed its initial synchronization with a peer.
    #[must_use]
    pub const fn is_introduced(&self) -> bool {
        !self.introduction.is_first()
    }

    /// Whether the map has once been equal to that of an Active member that holds data, and so lacks no member.
    #[must_use]
    pub const fn has_matched_map(&self) -> bool {
        self.has_matched_map
    }

    /// Makes the next event build a pending ring without waiting for further changes. Returns whether one is pending.
    pub fn hurry_ring(&mut self) -> bool {
        self.ring_us = self.ring_us.map(|_| 0);
        self.ring_us.is_some()
    }

    /// When [`NodeEvent::Tick`] is next due, unless another event comes first.
    #[must_use]
    pub fn next_due_us(&self) -> Option<u64> {
        let gossip = self.has_gossip().then_some(self.next_gossip_us);
        let parts = [
            self.detector.next_due_us(),
            gossip,
            self.reachability.next_due_us(),
            self.introduction.next_due_us(),
            self.leaving_us,
            self.announce_us,
            self.removals.next_due_us(),
            self.ring_us,
            self.asking.due_us,
            self.asking.follow_us,
        ];
        parts.into_iter().flatten().min()
    }

    /// Handles an event and appends the resulting effects.
    pub fn on_event(&mut self, now: Now, event: NodeEvent<'_>, effects: &mut NodeEffects) {
        let now_us = now.steady_us;
        self.unix_ms = now.unix_ms;
        self.take(now_us, event, effects);
        self.end_event(now_us, effects);
    }

    /// Raises a numbered setting, and appends the resulting effects. Fails while a member is too old for it.
    pub fn raise(&mut self, now: Now, setting: Setting, value: u64, effects: &mut NodeEffects) -> Result<(), Refusal> {
        self.unix_ms = now.unix_ms;
        self.write_setting(now.steady_us, setting, value, effects)?;
        self.end_event(now.steady_us, effects);
        Ok(())
    }

    fn end_event(&mut self, now_us: u64, effects: &mut NodeEffects) {
        if std::mem::take(&mut self.is_map_new) {
            self.on_map_for_replica_states(now_us, effects);
        }
        if std::mem::take(&mut self.has_lost_word) && self.holdings.partitions() > 0 {
            self.on_loss(now_us, effects);
        }
        self.maybe_announce(now_us, effects);
        self.maybe_change_ring(now_us, effects);
    }

    fn take(&mut self, now_us: u64, event: NodeEvent<'_>, effects: &mut NodeEffects) {
        match event {
            NodeEvent::Datagram(bytes) => self.on_datagram(now_us, bytes, effects),
            NodeEvent::Message { from, bytes } => self.on_message(now_us, from, bytes, effects),
            NodeEvent::Unreachable { peer } => {
                self.introduction.on_unreachable(peer);
                self.other_foundings.on_unreachable(peer);
                self.observe(now_us, peer, Outcome::Refused, effects);
            }
            NodeEvent::Observed { peer, outcome } => self.observe(now_us, peer, outcome, effects),
            NodeEvent::Tick => self.on_tick(now_us, effects),
            NodeEvent::Join { seeds } => {
                self.leaving_us = None;
                self.begin(now_us, seeds, effects);
                self.detect(now_us, effects, |detector, output| detector.join(now_us, seeds.to_vec(), output));
            }
            NodeEvent::Leave => self.on_leave(now_us, effects),
            NodeEvent::Announce(announced) => self.announce(now_us, announced, effects),
            NodeEvent::Flush(flush) => self.say_flush(now_us, flush, effects),
            NodeEvent::Operate { node, change } => self.operate(now_us, node, change, effects),
            NodeEvent::Configure(change) => self.configure(now_us, change, effects),
            NodeEvent::Resolved { node, address } => {
                if self.map.get(node).is_some() {
                    self.addresses.insert(node, address);
                }
            }
            NodeEvent::Ring(ring) => self.on_ring(now_us, ring, effects),
            NodeEvent::Founded(ring) => self.on_founded(now_us, ring, effects),
            NodeEvent::Lost => self.on_loss(now_us, effects),
            NodeEvent::Hints(keeps_any) => self.on_hints(now_us, keeps_any, effects),
            NodeEvent::Report { core, number, incarnation, partition, mark, finding } => {
                self.on_report(now_us, (core, number), (partition, mark), (finding, incarnation), effects);
            }
            NodeEvent::Address(address) => {
                self.detect(now_us, effects, |detector, output| detector.adopt_address(now_us, address, output));
            }
            NodeEvent::Generation { generation } => {
                self.detect(now_us, effects, |detector, output| detector.adopt_generation(now_us, generation, output));
            }
        }
    }

    /// On the first join, processes the persisted map as if it had just been received.
    fn begin(&mut self, now_us: u64, seeds: &[SocketAddr], effects: &mut NodeEffects) {
        if std::mem::replace(&mut self.has_joined, true) {
            return;
        }
        self.ring_us = Some(now_us);
        let nodes: Vec<NodeId> = self.map.iter().map(|(node, _)| node).collect();
        // Peers may know state that this node has lost, so delay its announcement until they have been heard.
        let own_address = self.detector.identity().address();
        if seeds.iter().any(|seed| *seed != own_address) || nodes.iter().any(|node| *node != self.own) {
            self.next_announce_us = now_us + self.limits.settle_us;
        }
        nodes.into_iter().for_each(|node| self.removals.note(now_us, node, &self.map));
        if self.map.get(self.own).is_some_and(|entry| entry.incarnation_most() > self.announced.incarnation) {
            self.on_own_lost(effects);
        }
        self.look_at_own(now_us, effects);
    }

    fn on_datagram(&mut self, now_us: u64, bytes: &[u8], effects: &mut NodeEffects) {
        let Ok(datagram) = Datagram::open(bytes, &self.secrets) else {
            self.counts.refused_datagrams += 1;
            return;
        };
        let part = datagram.detector;
        if self.is_from_other_founding(part) {
            self.counts.refused_datagrams += 1;
            return;
        }
        let sender = self.detect(now_us, effects, |detector, output| detector.on_datagram(now_us, part, output));
        match sender {
            Ok(sender) => {
                self.note_shutdown(sender.node(), part);
                self.on_news(now_us, sender, &datagram, effects);
            }
            Err(_) => self.counts.refused_datagrams += 1,
        }
    }

    fn on_tick(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.detect(now_us, effects, |detector, output| detector.on_tick(now_us, output));
        if self.detector.is_knock_due(now_us) {
            let unheard = self.unheard(effects);
            self.detect(now_us, effects, |detector, output| detector.knock(now_us, &unheard, output));
        }
        self.end_removal(now_us, effects);
        self.look_for_absent(now_us, effects);
        self.repeat_founding_checks(now_us, effects);
        self.ask_for_replica_states(now_us, effects);
        if self.has_gossip() && now_us >= self.next_gossip_us {
            self.next_gossip_us = now_us + self.limits.gossip_every_us;
            self.detect(now_us, effects, |detector, output| detector.gossip(now_us, output));
        }
        self.maybe_introduce(now_us, effects);
        self.reach(effects, |reachability, changes| reachability.on_tick(now_us, changes));
        if let Some(until_us) = self.leaving_us
            && (now_us >= until_us || !self.has_gossip())
        {
            self.leaving_us = None;
            effects.push(NodeEffect::Left);
        }
    }

    /// Whether there are updates to gossip and a member to send them to.
    fn has_gossip(&self) -> bool {
        let is_gossiping = self.detector.is_connected() || self.leaving_us.is_some();
        let backlog = self.detector.backlog() + self.gossip.backlog();
        is_gossiping && self.detector.member_count() > 0 && backlog > 0
    }

    fn on_leave(&mut self, now_us: u64, effects: &mut NodeEffects) {
        self.introduction.cancel();
        self.leaving_us = Some(now_us + self.limits.leave_us);
        self.detect(now_us, effects, |detector, output| detector.leave(now_us, output));
    }

    fn observe(&mut self, now_us: u64, peer: NodeId, outcome: Outcome, effects: &mut NodeEffects) {
        self.reach(effects, |reachability, changes| reachability.on_outcome(now_us, peer, outcome, changes));
    }

    /// Calls the failure detector and processes its output.
    fn detect<T>(
        &mut self,
        now_us: u64,
        effects: &mut NodeEffects,
        act: impl FnOnce(&mut FailureDetector, &mut Output) -> T,
    ) -> T {
        let mut output = std::mem::take(&mut self.output);
        let result = act(&mut self.detector, &mut output);
        self.carry_out(now_us, output, effects);
        result
    }

    /// Handles the failure detector's notices, sends its payloads, and keeps the buffer for reuse.
    fn carry_out(&mut self, now_us: u64, mut output: Output, effects: &mut NodeEffects) {
        for notice in output.notices() {
            self.on_notice(now_us, *notice, effects);
        }
        for sending in output.sendings() {
            let digest = self.map.digest();
            let mut budget = self.gossip.backlog();
            let gossip = &mut self.gossip;
            let times = self.detector.transmissions();
            let part = output.bytes(&sending.bytes);
            let most = self.limits.datagram_bytes_max;
            let news = || gossip.next_news(&mut budget, times);
            let bytes = effects.write(|out| datagram::write(part, digest, most, &self.secrets, news, out));
            effects.push(NodeEffect::Datagram { to: sending.to, bytes });
        }
        output.clear();
        self.output = output;
    }

    fn on_notice(&mut self, now_us: u64, notice: Notice, effects: &mut NodeEffects) {
        match notice {
            Notice::Up(member) => self.on_heard(now_us, member, effects),
            Notice::Down(member) => {
                self.reach(effects, |reachability, changes| reachability.on_unheard(member.node(), changes));
            }
            // Only a member that was live under its old identity; `Up` reports the others.
            Notice::Replaced { after, .. } if self.reachability.is_heard(after.node()) => {
                self.on_heard(now_us, after, effects);
            }
            Notice::Replaced { .. } => {}
            // A peer that an earlier notice chose for synchronization takes precedence.
            Notice::Connected if self.introduction.next_due_us().is_some() => {}
            Notice::Connected => self.introduction.want(None),
            Notice::Alone => self.introduction.cancel(),
            Notice::Renewed { by } => self.introduction.want(Some(by.node()).filter(|by| *by != self.own)),
            Notice::Superseded { generation } => effects.push(NodeEffect::NeedGeneration { above: generation }),
        }
    }

    fn on_heard(&mut self, now_us: u64, member: Identity, effects: &mut NodeEffects) {
        let node = member.node();
        let address = member.address();
        let is_owner = self.map.get(node).is_some_and(|entry| entry.role() == Role::Active);
        if is_owner && self.is_introduced() && !self.reachability.is_heard(node) {
            // The member was absent and has not yet reported which partitions it lacks.
            self.owners_changed_us = Some(now_us);
        }
        self.reach(effects, |reachability, changes| reachability.on_heard(now_us, node, address, changes));
    }

    /// Updates the reachability state and processes the resulting changes.
    fn reach(&mut self, effects: &mut NodeEffects, tell: impl FnOnce(&mut Reachability, &mut Vec<Change>)) {
        let mut changes = std::mem::take(&mut self.changes);
        tell(&mut self.reachability, &mut changes);
        for change in changes.drain(..) {
            match change {
                Change::Reachable { node, up } => effects.push(NodeEffect::Liveness { node, up }),
                Change::Probe { node, number } => self.probe(node, number, effects),
            }
        }
        self.changes = changes;
    }

    /// The addresses of members that are in the map but not live. Also requests the resolution of a few host names for
    /// the next round.
    fn unheard(&mut self, effects: &mut NodeEffects) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        let mut named = Vec::new();
        for (node, _) in self.map.iter().filter(|(node, _)| *node != self.own && !self.reachability.is_heard(*node)) {
            match self.contact(node) {
                Contact::Nowhere => {}
                Contact::At(address) => addresses.push(address),
                Contact::Named(address) => {
                    named.push(node);
                    addresses.extend(address);
                }
            }
        }
        for _ in 0..NAMES_MAX.min(named.len()) {
            let count = u64::try_from(named.len()).expect("a length has 64 bits");
            let at = usize::try_from(self.random.below(count)).expect("below a length");
            effects.push(NodeEffect::Resolve { node: named.swap_remove(at) });
        }
        addresses
    }
}

//! The control planes of many nodes in virtual time: an event queue, and a network with delay and loss.
//!
//! A datagram takes between a quarter of a millisecond and a few, and may be lost. A message on the reliable transport
//! takes a round trip, plus 200 ms if it is retransmitted, and keeps its order; a dead process refuses it. A node is
//! woken exactly when it asks to be.
//!
//! Invariant: events are a function of the seed; simultaneous events happen in the order in which they were scheduled.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::base::random::Random;
use annulus_cluster::control_plane::datagram::Secrets;
use annulus_cluster::control_plane::failure_detector::Identity;
use annulus_cluster::control_plane::membership::Membership;
use annulus_cluster::control_plane::node::{ControlNode, MapChange, NodeEffect, NodeEffects, NodeEvent, NodeSetup};
use annulus_cluster::rebalance::replica_states::ReplicaStates;

use super::Options;
use super::announced::{address, announced, node_at};
use super::control_planes::{Arrival, ControlPlanes, Stall};

/// The headers of a datagram: IP and UDP.
pub const DATAGRAM_HEAD_BYTES: u64 = 28;
/// The headers of a message: IP, TCP and the transport's frame.
pub const MESSAGE_HEAD_BYTES: u64 = 60;
/// The minimum one-way latency.
const WAY_US: u64 = 250;
/// The retransmission delay of the reliable transport.
const MEND_US: u64 = 200_000;
/// The reliable transport's timeout for an unresponsive peer.
const CUT_US: u64 = 1_000_000;
/// The number of seed nodes, which are the first nodes.
const SEEDS: usize = 3;

/// Bytes that a node has sent, headers included.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sent {
    /// Sent as datagrams.
    pub datagram_bytes: u64,
    /// Sent on the reliable transport.
    pub message_bytes: u64,
}

/// A node's state in the simulation.
#[derive(Default)]
struct Place {
    generation: u32,
    /// The digest of its announced replica summary.
    version: u64,
    /// The number of peers that it sees as up.
    ups: usize,
    /// An operator has joined it since it started.
    is_joined: bool,
    sent: Sent,
}

/// A simulated cluster of control planes, with its event queue and network.
pub struct World {
    /// Virtual time.
    pub now_us: u64,
    /// Events so far.
    pub events: u64,
    /// How often a running node was declared dead, except during network partitions.
    pub false_deaths: u64,
    /// A network partition separates the nodes up to this one from the rest.
    pub split_at: Option<NodeId>,
    /// A network partition has ended, and its sides have yet to see each other as up.
    pub is_healing: bool,
    places: Vec<Place>,
    planes: ControlPlanes,
    loss_per_million: u64,
    limits: ControlLimits,
    random: Random,
    network: Random,
    /// When the last message between two nodes arrives.
    last_message_us: BTreeMap<(NodeId, NodeId), u64>,
    /// The killed node under observation, and the times at which others detected its death.
    watched: Option<(NodeId, Vec<u64>)>,
    effects: NodeEffects,
}

impl World {
    /// Creates a world without nodes.
    #[must_use]
    pub fn new(options: &Options) -> Self {
        let mut random = Random::new(options.seed);
        let mut limits = ControlLimits::default();
        if let Some(members) = options.paced_for {
            limits.paced_members_max = members;
        }
        Self {
            now_us: 0,
            events: 0,
            false_deaths: 0,
            split_at: None,
            is_healing: false,
            places: Vec::new(),
            planes: ControlPlanes::default(),
            loss_per_million: options.loss_per_million,
            limits,
            network: random.fork(),
            random,
            last_message_us: BTreeMap::new(),
            watched: None,
            effects: NodeEffects::default(),
        }
    }

    fn place(&mut self, node: NodeId) -> &mut Place {
        &mut self.places[index(node)]
    }

    /// Adds a new node and starts it.
    pub fn add(&mut self) -> NodeId {
        let number = u64::try_from(self.places.len()).expect("a length has 64 bits") + 1;
        self.places.push(Place::default());
        let node = NodeId::new(number);
        self.start(node);
        node
    }

    /// Starts a node with an empty map. An operator joins it as soon as it has announced itself.
    pub fn start(&mut self, node: NodeId) {
        let (seed, secrets, limits) = (self.random.draw(), Secrets::new(&[[7; 16]]), self.limits.clone());
        let place = self.place(node);
        place.generation += 1;
        place.version += 1;
        place.ups = 0;
        place.is_joined = false;
        let identity = Identity::new(node, place.generation, address(node));
        let announced = announced(node, place.generation, place.version);
        // Replica states are not measured here.
        let holdings = ReplicaStates::new(identity.node(), 0, 3);
        let setup = NodeSetup { identity, announced, holdings, secrets, seed, limits };
        self.planes.start(node, ControlNode::new(setup, Membership::default()));
        let seeds: Vec<_> = (1..=SEEDS).map(|seed| address(NodeId::new(seed as u64))).collect();
        self.event(node, NodeEvent::Join { seeds: &seeds });
    }

    /// Kills a process and starts recording when others detect that.
    pub fn kill(&mut self, node: NodeId) {
        self.planes.kill(node);
        self.watched = Some((node, Vec::new()));
    }

    /// When others noticed the last death, ascending.
    #[must_use]
    pub fn noticed_us(&self) -> &[u64] {
        self.watched.as_ref().map_or(&[], |(_, noticed)| noticed)
    }

    /// Makes a node change its announcement.
    pub fn change(&mut self, node: NodeId) {
        let place = self.place(node);
        place.version += 1;
        let announced = announced(node, place.generation, place.version);
        self.event(node, NodeEvent::Announce(&announced));
    }

    /// Stalls a node for a while. Its inputs are queued.
    pub fn stall(&mut self, node: NodeId, us: u64) {
        self.planes.stalls.insert(node, Stall { until_us: self.now_us + us, is_deaf: false });
    }

    /// Nodes that run.
    #[must_use]
    pub fn running(&self) -> Vec<NodeId> {
        self.planes.running().map(|(node, _)| node).collect()
    }

    /// A random running node.
    pub fn anybody(&mut self) -> NodeId {
        let running = self.running();
        *self.random.choose(&running).expect("somebody runs")
    }

    /// True with the given probability, in parts per million.
    pub fn chance(&mut self, per_million: u64) -> bool {
        self.random.below(1_000_000) < per_million
    }

    /// The bytes sent by each running node.
    #[must_use]
    pub fn sent(&self) -> Vec<Sent> {
        self.planes.running().map(|(node, _)| self.places[index(node)].sent).collect()
    }

    /// How often the running nodes have rejoined after being declared dead.
    #[must_use]
    pub fn renewals(&self) -> u64 {
        self.planes.running().map(|(_, process)| process.detector().counts().renewals).sum()
    }

    /// Whether no running node has counted a misuse of foca (SWIM) or a bad map entry.
    #[must_use]
    pub fn is_faultless(&self) -> bool {
        self.planes
            .running()
            .all(|(_, process)| process.detector().counts().faults == 0 && process.counts().bad_entries == 0)
    }

    /// Whether every running node sees every other as up.
    #[must_use]
    pub fn do_all_hear_all(&self) -> bool {
        let running = self.running();
        running.iter().all(|node| self.places[index(*node)].ups == running.len() - 1)
    }

    /// Whether all maps are equal and hold every node's latest announcement.
    #[must_use]
    pub fn do_maps_agree(&self) -> bool {
        let mut maps = self.planes.running().map(|(_, process)| process.map());
        let Some(first) = maps.next() else { return true };
        let says = |(index, place): (usize, &Place)| {
            let entry = first.get(NodeId::new(index as u64 + 1)).and_then(|entry| entry.announced());
            entry.is_some_and(|announced| announced.holdings.digest == place.version)
        };
        maps.all(|map| map.digest() == first.digest()) && self.places.iter().enumerate().all(says)
    }

    /// Processes all events up to `until_us`.
    pub fn run_until(&mut self, until_us: u64) {
        while let Some((at_us, node, arrival)) = self.planes.next_arrival(until_us) {
            self.now_us = at_us;
            self.event(node, arrival.event());
        }
        self.now_us = until_us;
    }

    fn event(&mut self, node: NodeId, event: NodeEvent<'_>) {
        self.events += 1;
        let mut effects = std::mem::take(&mut self.effects);
        self.planes.handle(self.now_us, node, event, &mut effects);
        let has_spoken = !self.place(node).is_joined && self.is_announced(node);
        self.carry_out(node, effects);
        if has_spoken {
            self.place(node).is_joined = true;
            self.event(node, NodeEvent::Operate { node, change: MapChange::Join });
        }
    }

    fn is_announced(&self, node: NodeId) -> bool {
        self.planes.get(node).is_some_and(|process| process.map().get(node).is_some())
    }

    /// Carries out the effects, and keeps their buffer for reuse.
    fn carry_out(&mut self, node: NodeId, mut effects: NodeEffects) {
        for effect in effects.list() {
            match effect {
                NodeEffect::Datagram { to, bytes } => self.send_datagram(node, *to, effects.bytes(bytes)),
                NodeEffect::Message { to, bytes, .. } => self.send_message(node, *to, effects.bytes(bytes)),
                NodeEffect::Liveness { node: peer, up } => self.on_liveness(node, *peer, *up),
                NodeEffect::NeedGeneration { above } => panic!("{node:?} was told of its generation {above}"),
                NodeEffect::Forgotten | NodeEffect::Resolve { .. } => panic!("{node:?}: {effect:?}"),
                NodeEffect::Operated { node: of, result: Err(error) } => panic!("{of:?}: {error}"),
                _ => {}
            }
        }
        effects.clear();
        self.effects = effects;
        self.planes.schedule_tick(self.now_us, node);
    }

    fn on_liveness(&mut self, node: NodeId, peer: NodeId, up: bool) {
        let now_us = self.now_us;
        let place = self.place(node);
        place.ups = if up { place.ups + 1 } else { place.ups - 1 };
        if up {
            return;
        }
        let is_split = self.split_at.is_some() || self.is_healing;
        if self.planes.get(peer).is_some() && !is_split {
            self.false_deaths += 1;
        }
        if let Some((watched, noticed)) = &mut self.watched
            && *watched == peer
        {
            noticed.push(now_us);
        }
    }

    fn send_datagram(&mut self, from: NodeId, to: std::net::SocketAddr, bytes: &[u8]) {
        self.place(from).sent.datagram_bytes += DATAGRAM_HEAD_BYTES + bytes.len() as u64;
        let Some(to) = node_at(to) else { return };
        if index(to) < self.places.len() && !self.is_cut(from, to) && !self.is_lost() {
            let at_us = self.now_us + self.way_us();
            self.planes.schedule(at_us, to, Arrival::Datagram(bytes.into()));
        }
    }

    fn send_message(&mut self, from: NodeId, to: NodeId, bytes: &[u8]) {
        self.place(from).sent.message_bytes += MESSAGE_HEAD_BYTES + bytes.len() as u64;
        let ways_us = self.way_us() + self.way_us();
        if self.is_cut(from, to) {
            return self.planes.schedule(self.now_us + CUT_US, from, Arrival::Unreachable { peer: to });
        }
        if self.planes.get(to).is_none() {
            return self.planes.schedule(self.now_us + ways_us, from, Arrival::Unreachable { peer: to });
        }
        let mend_us = if self.is_lost() { MEND_US } else { 0 };
        let last_us = self.last_message_us.entry((from, to)).or_default();
        let at_us = (self.now_us + ways_us + mend_us).max(*last_us);
        *last_us = at_us;
        self.planes.schedule(at_us, to, Arrival::Message { from, bytes: bytes.into() });
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.split_at.is_some_and(|last| (from <= last) != (to <= last))
    }

    fn is_lost(&mut self) -> bool {
        self.network.below(1_000_000) < self.loss_per_million
    }

    /// Draws a one-way latency. One in a hundred is ten times as long.
    fn way_us(&mut self) -> u64 {
        let slow = if self.network.below(100) == 0 { 10 } else { 1 };
        (WAY_US + self.network.below(2 * WAY_US)) * slow
    }
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.raw() - 1).expect("nodes are counted from 1")
}

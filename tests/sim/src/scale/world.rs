//! The control planes of many nodes in virtual time: an event queue, and a network with delay and loss.
//!
//! A datagram takes between a quarter of a millisecond and a few, and may be lost. A message on the reliable transport
//! takes a round trip, plus 200 ms if it is retransmitted, and keeps its order; a dead process refuses it. A node is
//! woken exactly when it asks to be.
//!
//! Invariant: events are a function of the seed; simultaneous events happen in the order in which they were scheduled.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::base::random::Random;
use annulus_cluster::control_plane::datagram::Secrets;
use annulus_cluster::control_plane::failure_detector::Identity;
use annulus_cluster::control_plane::membership::Membership;
use annulus_cluster::control_plane::node::{ControlNode, MapChange, NodeEffect, NodeEffects, NodeEvent, NodeSetup};
use annulus_cluster::data_plane::event::Now;
use annulus_cluster::rebalance::replica_states::ReplicaStates;

use super::Options;
use super::announced::{address, announced, node_at};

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
/// The wall clock at the start.
const BEGIN_MS: u64 = 1_800_000_000_000;

/// An input in flight to a node.
#[derive(Debug)]
enum Arrival {
    Datagram(Box<[u8]>),
    Message { from: NodeId, bytes: Box<[u8]> },
    Unreachable { peer: NodeId },
    Wake,
}

#[derive(Debug)]
struct Event {
    at_us: u64,
    sequence: u64,
    to: NodeId,
    arrival: Arrival,
}

/// Reversed, so that the max-heap yields the earliest event.
impl Ord for Event {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at_us, other.sequence).cmp(&(self.at_us, self.sequence))
    }
}

impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Event {}

/// Bytes that a node has sent, headers included.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sent {
    /// Sent as datagrams.
    pub datagram_bytes: u64,
    /// Sent on the reliable transport.
    pub message_bytes: u64,
}

/// A node's state in the simulation.
struct Place {
    process: Option<ControlNode>,
    generation: u32,
    /// The digest of its announced replica summary.
    version: u64,
    wakes_us: u64,
    stalled_until_us: u64,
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
    queue: BinaryHeap<Event>,
    sequence: u64,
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
            queue: BinaryHeap::new(),
            sequence: 0,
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
        self.places.push(Place {
            process: None,
            generation: 0,
            version: 0,
            wakes_us: u64::MAX,
            stalled_until_us: 0,
            ups: 0,
            is_joined: false,
            sent: Sent::default(),
        });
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
        (place.ups, place.wakes_us, place.is_joined) = (0, u64::MAX, false);
        let identity = Identity::new(node, place.generation, address(node));
        let announced = announced(node, place.generation, place.version);
        // Replica states are not measured here.
        let holdings = ReplicaStates::new(identity.node(), 0, 3);
        let setup = NodeSetup { identity, announced, holdings, secrets, seed, limits };
        place.process = Some(ControlNode::new(setup, Membership::default()));
        let seeds: Vec<_> = (1..=SEEDS).map(|seed| address(NodeId::new(seed as u64))).collect();
        self.event(node, NodeEvent::Join { seeds: &seeds });
    }

    /// Kills a process and starts recording when others detect that.
    pub fn kill(&mut self, node: NodeId) {
        self.place(node).process = None;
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
        self.place(node).stalled_until_us = self.now_us + us;
    }

    /// Nodes that run.
    #[must_use]
    pub fn running(&self) -> Vec<NodeId> {
        let runs = self.places.iter().enumerate().filter(|(_, place)| place.process.is_some());
        runs.map(|(index, _)| NodeId::new(index as u64 + 1)).collect()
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
        self.places.iter().filter(|place| place.process.is_some()).map(|place| place.sent).collect()
    }

    /// How often the running nodes have rejoined after being declared dead.
    #[must_use]
    pub fn renewals(&self) -> u64 {
        let processes = self.places.iter().filter_map(|place| place.process.as_ref());
        processes.map(|process| process.detector().counts().renewals).sum()
    }

    /// Whether no running node has counted a misuse of foca (SWIM) or a bad map entry.
    #[must_use]
    pub fn is_faultless(&self) -> bool {
        let mut processes = self.places.iter().filter_map(|place| place.process.as_ref());
        processes.all(|process| process.detector().counts().faults == 0 && process.counts().bad_entries == 0)
    }

    /// Whether every running node sees every other as up.
    #[must_use]
    pub fn do_all_hear_all(&self) -> bool {
        let running = self.places.iter().filter(|place| place.process.is_some()).count();
        self.places.iter().all(|place| place.process.is_none() || place.ups == running - 1)
    }

    /// Whether all maps are equal and hold every node's latest announcement.
    #[must_use]
    pub fn do_maps_agree(&self) -> bool {
        let mut maps = self.places.iter().filter_map(|place| place.process.as_ref()).map(ControlNode::map);
        let Some(first) = maps.next() else { return true };
        let says = |(index, place): (usize, &Place)| {
            let entry = first.get(NodeId::new(index as u64 + 1)).and_then(|entry| entry.announced());
            entry.is_some_and(|announced| announced.holdings.digest == place.version)
        };
        maps.all(|map| map.digest() == first.digest()) && self.places.iter().enumerate().all(says)
    }

    /// Processes all events up to `until_us`.
    pub fn run_until(&mut self, until_us: u64) {
        while self.queue.peek().is_some_and(|event| event.at_us <= until_us) {
            let event = self.queue.pop().expect("it was there");
            self.now_us = event.at_us;
            self.arrive(event.to, event.arrival);
        }
        self.now_us = until_us;
    }

    fn arrive(&mut self, to: NodeId, arrival: Arrival) {
        let now_us = self.now_us;
        let place = self.place(to);
        if place.process.is_none() {
            return;
        }
        if place.stalled_until_us > now_us {
            // The tick is delivered after the queued inputs.
            let is_wake = matches!(arrival, Arrival::Wake);
            let at_us = place.stalled_until_us + u64::from(is_wake);
            if is_wake {
                place.wakes_us = at_us;
            }
            return self.later(at_us, to, arrival);
        }
        match arrival {
            Arrival::Datagram(bytes) => self.event(to, NodeEvent::Datagram(&bytes)),
            Arrival::Message { from, bytes } => self.event(to, NodeEvent::Message { from, bytes: &bytes }),
            Arrival::Unreachable { peer } => self.event(to, NodeEvent::Unreachable { peer }),
            Arrival::Wake if place.wakes_us == now_us => {
                place.wakes_us = u64::MAX;
                self.event(to, NodeEvent::Tick);
            }
            Arrival::Wake => {}
        }
    }

    fn event(&mut self, node: NodeId, event: NodeEvent<'_>) {
        self.events += 1;
        let mut effects = std::mem::take(&mut self.effects);
        let now = Now { unix_ms: BEGIN_MS + self.now_us / 1000, steady_us: self.now_us };
        let process = self.place(node).process.as_mut().expect("events are for nodes that run");
        process.on_event(now, event, &mut effects);
        let has_spoken = !self.place(node).is_joined && self.is_announced(node);
        self.carry_out(node, effects);
        if has_spoken {
            self.place(node).is_joined = true;
            self.event(node, NodeEvent::Operate { node, change: MapChange::Join });
        }
    }

    fn is_announced(&self, node: NodeId) -> bool {
        let process = self.places[index(node)].process.as_ref();
        process.is_some_and(|process| process.map().get(node).is_some())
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
        let now_us = self.now_us;
        let place = self.place(node);
        let due_us = place.process.as_ref().and_then(ControlNode::next_due_us).map(|due_us| due_us.max(now_us));
        if let Some(due_us) = due_us.filter(|due_us| *due_us < place.wakes_us) {
            place.wakes_us = due_us;
            self.later(due_us, node, Arrival::Wake);
        }
    }

    fn on_liveness(&mut self, node: NodeId, peer: NodeId, up: bool) {
        let now_us = self.now_us;
        let place = self.place(node);
        place.ups = if up { place.ups + 1 } else { place.ups - 1 };
        if up {
            return;
        }
        let is_split = self.split_at.is_some() || self.is_healing;
        if self.places[index(peer)].process.is_some() && !is_split {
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
            self.later(at_us, to, Arrival::Datagram(bytes.into()));
        }
    }

    fn send_message(&mut self, from: NodeId, to: NodeId, bytes: &[u8]) {
        self.place(from).sent.message_bytes += MESSAGE_HEAD_BYTES + bytes.len() as u64;
        let ways_us = self.way_us() + self.way_us();
        if self.is_cut(from, to) {
            return self.later(self.now_us + CUT_US, from, Arrival::Unreachable { peer: to });
        }
        if self.place(to).process.is_none() {
            return self.later(self.now_us + ways_us, from, Arrival::Unreachable { peer: to });
        }
        let mend_us = if self.is_lost() { MEND_US } else { 0 };
        let last_us = self.last_message_us.entry((from, to)).or_default();
        let at_us = (self.now_us + ways_us + mend_us).max(*last_us);
        *last_us = at_us;
        self.later(at_us, to, Arrival::Message { from, bytes: bytes.into() });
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

    fn later(&mut self, at_us: u64, to: NodeId, arrival: Arrival) {
        self.sequence += 1;
        self.queue.push(Event { at_us, sequence: self.sequence, to, arrival });
    }
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.raw() - 1).expect("nodes are counted from 1")
}

//! The surroundings of scripted control planes: disks, and a network with fixed delays that can be partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::ControlLimits;
use annulus_cluster::base::random::Random;
use annulus_cluster::control_plane::datagram::Secrets;
use annulus_cluster::control_plane::failure_detector::Identity;
use annulus_cluster::control_plane::membership::{
    Announced, Endpoint, Membership, ReplicaSummary, UnverifiedMembership,
};
use annulus_cluster::control_plane::node::{ControlNode, MapChange, NodeEffect, NodeEffects, NodeEvent, NodeSetup};
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::rebalance::replica_states::{Finding, ReplicaStates, State};

use super::control_planes::{Arrival, ControlPlanes, Stall};

const MS: u64 = 1_000;
pub(crate) const PARTITIONS: u16 = 64;
const NEWEST: u32 = *annulus_net::handshake::VERSIONS.end() as u32;

/// Where the node of this number listens.
pub(crate) fn address(node: NodeId) -> SocketAddr {
    let number = u16::try_from(node.raw() & 0xffff).unwrap();
    SocketAddr::new([10, 0, 0, 1].into(), number)
}

/// A node's announcement in the given incarnation.
pub(crate) fn announced(node: NodeId, incarnation: u16) -> Announced {
    Announced {
        peers: Endpoint { host: "10.0.0.1".into(), port: address(node).port() },
        clients: Endpoint { host: "".into(), port: 7379 },
        cores: 4,
        incarnation,
        version: NEWEST,
        founding: 0,
        holdings: ReplicaSummary::default(),
    }
}

pub(crate) fn setup(node: NodeId, generation: u32, incarnation: u16, seed: u64) -> NodeSetup {
    NodeSetup {
        holdings: ReplicaStates::new(node, 0, 3),
        identity: Identity::new(node, generation, address(node)),
        announced: announced(node, incarnation),
        secrets: Secrets::new(&[[7; 16]]),
        seed,
        limits: ControlLimits::default(),
    }
}

/// The state of a process beside its control plane.
struct Process {
    /// The node's own announcement.
    announced: Announced,
    /// The owner table that it made last.
    ring: u64,
    /// The number of reports from its cores so far.
    reports: u64,
}

/// A node's persistent state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    pub generation: u32,
    pub incarnation: u16,
    /// Where it is reached, if not where it always is.
    pub host: Option<String>,
    map: Vec<u8>,
}

/// How nodes deal with data, where they have any.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Data {
    /// Whether a replica that lacks data receives it.
    pub is_copied: bool,
    /// See [`ControlLimits::replace_after_us`].
    pub replace_after_us: Option<u64>,
    /// Nodes of this number and above speak version 1.
    pub old_from: u64,
}

/// A simulated cluster of control planes, with their network, clocks and disks.
pub(crate) struct World {
    pub now_us: u64,
    /// Datagrams lost per thousand.
    pub loss_per_mille: u64,
    processes: BTreeMap<NodeId, Process>,
    disks: BTreeMap<NodeId, Disk>,
    /// Names that are known.
    pub names: BTreeMap<NodeId, SocketAddr>,
    pub planes: ControlPlanes,
    /// From whom to whom nothing gets through.
    cuts: BTreeSet<(NodeId, NodeId)>,
    random: Random,
    /// Nodes keep data; what is copied arrives at once, while this says so.
    pub data: Option<Data>,
    /// The protocol version of nodes that start from now on, unless `data` decides it.
    pub version: u32,
    /// Nodes apply no ring, as before a cluster is founded.
    pub is_founding: bool,
    /// The log of notable events.
    pub said: Vec<String>,
    /// Everything that was sent: datagrams, messages.
    pub sent: (Vec<Vec<u8>>, Vec<Vec<u8>>),
}

impl World {
    pub(crate) fn new() -> Self {
        Self {
            now_us: 0,
            loss_per_mille: 0,
            processes: BTreeMap::new(),
            disks: BTreeMap::new(),
            names: BTreeMap::new(),
            planes: ControlPlanes::default(),
            cuts: BTreeSet::new(),
            random: Random::new(1),
            data: None,
            version: NEWEST,
            is_founding: false,
            said: Vec::new(),
            sent: (Vec::new(), Vec::new()),
        }
    }

    fn say(&mut self, text: &str) {
        self.said.push(format!("{}.{:03} {text}", self.now_us / MS / MS, self.now_us / MS % 1000));
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.processes.keys().copied().collect()
    }

    pub(crate) fn control(&self, node: NodeId) -> &ControlNode {
        self.planes.get(node).expect("it runs")
    }

    /// A process begins with the map that it has stored, in a new generation and incarnation.
    pub(crate) fn start(&mut self, node: NodeId, seeds: &[NodeId]) {
        let disk = self.disks.entry(node).or_default();
        disk.generation += 1;
        disk.incarnation += 1;
        let map = match disk.map.is_empty() {
            true => Membership::default(),
            false => UnverifiedMembership::new(&disk.map).check().unwrap(),
        };
        let mut setup = setup(node, disk.generation, disk.incarnation, self.random.draw());
        if let Some(host) = &disk.host {
            setup.announced.peers.host = host.as_str().into();
        }
        setup.announced.version = self.version;
        if let Some(data) = self.data {
            setup.limits.replace_after_us = data.replace_after_us;
            if node.raw() < data.old_from {
                setup.holdings = ReplicaStates::new(node, PARTITIONS, 3);
            } else {
                setup.announced.version = 1;
            }
        }
        let process = Process { announced: setup.announced.clone(), ring: 0, reports: 0 };
        self.planes.start(node, ControlNode::new(setup, map));
        assert!(self.processes.insert(node, process).is_none(), "started once");
        let seeds: Vec<_> = seeds.iter().map(|seed| address(*seed)).collect();
        self.event(node, NodeEvent::Join { seeds: &seeds });
    }

    /// A node's disk, for a test to change or restore.
    pub(crate) fn disk(&mut self, node: NodeId) -> &mut Disk {
        self.disks.get_mut(&node).unwrap()
    }

    pub(crate) fn kill(&mut self, node: NodeId) {
        self.processes.remove(&node).expect("it runs");
        self.planes.kill(node);
    }

    /// Nothing gets from one to the other.
    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.cuts.insert((from, to));
    }

    pub(crate) fn mend(&mut self) {
        self.cuts.clear();
    }

    pub(crate) fn stall(&mut self, node: NodeId, us: u64, is_deaf: bool) {
        self.planes.stalls.insert(node, Stall { until_us: self.now_us + us, is_deaf });
    }

    /// An operator at `at` wants a node changed.
    pub(crate) fn operate(&mut self, at: NodeId, node: NodeId, change: MapChange) {
        self.event(at, NodeEvent::Operate { node, change });
    }

    /// A node holds something else.
    pub(crate) fn hold(&mut self, node: NodeId, digest: u64) {
        let mut announced = self.processes[&node].announced.clone();
        announced.holdings.digest = digest;
        self.announce(node, announced);
    }

    pub(crate) fn announce(&mut self, node: NodeId, announced: Announced) {
        self.processes.get_mut(&node).unwrap().announced = announced.clone();
        self.event(node, NodeEvent::Announce(&announced));
    }

    pub(crate) fn event(&mut self, node: NodeId, event: NodeEvent<'_>) {
        let mut effects = NodeEffects::default();
        self.planes.handle(self.now_us, node, event, &mut effects);
        self.carry_out(node, &effects);
        self.planes.schedule_tick(self.now_us, node);
    }

    pub(crate) fn run_until(&mut self, until_us: u64) {
        while let Some((at_us, node, arrival)) = self.planes.next_arrival(until_us) {
            self.now_us = at_us;
            self.event(node, arrival.event());
            if arrival == Arrival::Tick && self.data.is_some_and(|data| data.is_copied) {
                self.copy(node);
            }
        }
        self.now_us = until_us;
    }

    /// The node's cores have got what it lacks, and others what it hands over.
    fn copy(&mut self, node: NodeId) {
        for partition in 0..self.control(node).holdings().partitions() {
            let holdings = self.control(node).holdings();
            let (state, partition_state) = (holdings.own_state(partition), holdings.row(partition).standing);
            let finding = match state {
                State::Part if holdings.target_replicas(partition).contains(&node) && partition_state.whole > 0 => {
                    Finding::Whole
                }
                State::Part | State::Whole
                    if !holdings.target_replicas(partition).contains(&node) && partition_state.can_take_over =>
                {
                    Finding::Released
                }
                _ => continue,
            };
            let process = self.processes.get_mut(&node).unwrap();
            process.reports += 1;
            let (number, mark) = (process.reports, partition_state.mark);
            self.event(node, NodeEvent::Report { core: 0, number, incarnation: 1, partition, mark, finding });
        }
    }

    fn later(&mut self, delay_us: u64, node: NodeId, arrival: Arrival) {
        self.planes.schedule(self.now_us + delay_us, node, arrival);
    }

    fn carry_out(&mut self, node: NodeId, effects: &NodeEffects) {
        for effect in effects.list() {
            match effect {
                NodeEffect::Datagram { to, bytes } => {
                    let to = NodeId::new(u64::from(to.port()));
                    self.sent.0.push(effects.bytes(bytes).to_vec());
                    let is_lost = self.random.below(1000) < self.loss_per_mille || self.cuts.contains(&(node, to));
                    if !is_lost {
                        self.later(MS, to, Arrival::Datagram(effects.bytes(bytes).into()));
                    }
                }
                NodeEffect::Message { to, bytes, .. } => self.send(node, *to, effects.bytes(bytes).to_vec()),
                NodeEffect::HoldingsChanged => {}
                NodeEffect::MapChanged => {
                    let disk = self.disks.get_mut(&node).unwrap();
                    disk.map.clear();
                    self.planes.get(node).unwrap().map().encode(&mut disk.map);
                }
                NodeEffect::RingChanged => self.on_ring(node),
                NodeEffect::Operated { result: Ok(()), .. } => {}
                NodeEffect::Operated { node: of, result: Err(error) } => {
                    self.say(&format!("{node:?}: {of:?} is not changed: {error}"));
                }
                NodeEffect::RemovalEnded { node: of, is_removed } => {
                    let what = if *is_removed { "is removed" } else { "is not removed" };
                    self.say(&format!("{node:?}: {of:?} {what}"));
                }
                NodeEffect::Resolve { node: of } => {
                    if let Some(address) = self.names.get(of).copied() {
                        self.event(node, NodeEvent::Resolved { node: *of, address });
                    }
                }
                NodeEffect::NeedIncarnation { above } => {
                    self.say(&format!("{node:?}: needs an incarnation above {above}"));
                    let incarnation = above + 1;
                    self.disk(node).incarnation = incarnation;
                    let announced = Announced { incarnation, ..self.processes[&node].announced.clone() };
                    self.announce(node, announced);
                }
                NodeEffect::Forgotten => self.say(&format!("{node:?}: was forgotten")),
                NodeEffect::Liveness { node: peer, up } => {
                    self.say(&format!("{node:?}: {peer:?} is {}", if *up { "up" } else { "down" }));
                }
                NodeEffect::NeedGeneration { above } => {
                    self.say(&format!("{node:?}: needs a generation above {above}"));
                    let disk = self.disk(node);
                    disk.generation = disk.generation.max(above + 1);
                    let generation = disk.generation;
                    self.event(node, NodeEvent::Generation { generation });
                }
                NodeEffect::Left => self.say(&format!("{node:?}: left")),
            }
        }
    }

    /// Tells the owners' number of a new owner table.
    fn on_ring(&mut self, node: NodeId) {
        let ring = Ring::of(self.control(node).map(), PARTITIONS, 3);
        let process = self.processes.get_mut(&node).unwrap();
        let before = std::mem::replace(&mut process.ring, ring.fingerprint().0);
        if before != process.ring && ring.copies() > 0 {
            let members: Vec<String> = ring.loads().map(|load| format!("{:?}", load.0.node)).collect();
            let capped =
                if ring.is_capped() { format!(", {} instead of 3 times", ring.copies()) } else { String::new() };
            self.say(&format!("{node:?}: ring of {}{capped}", members.join(" ")));
            let is_alone = ring.loads().all(|(member, _)| member.node == node);
            if self.control(node).holdings().partitions() > 0 && !self.is_founding {
                self.event(node, if is_alone { NodeEvent::Founded(&ring) } else { NodeEvent::Ring(&ring) });
            }
        }
    }

    /// The reliable transport: a connection that is refused fails at once, one that is cut after a while.
    fn send(&mut self, from: NodeId, to: NodeId, bytes: Vec<u8>) {
        self.sent.1.push(bytes.clone());
        let is_cut = self.cuts.contains(&(from, to)) || self.cuts.contains(&(to, from));
        if is_cut {
            self.later(1000 * MS, from, Arrival::Unreachable { peer: to });
        } else if self.processes.contains_key(&to) {
            self.later(2 * MS, to, Arrival::Message { from, bytes: bytes.into() });
        } else {
            self.later(MS, from, Arrival::Unreachable { peer: to });
        }
    }

    /// Nodes whose maps are the same, in groups.
    pub(crate) fn maps(&self) -> Vec<Vec<NodeId>> {
        let mut groups: BTreeMap<u64, Vec<NodeId>> = BTreeMap::new();
        for (node, control) in self.planes.running() {
            groups.entry(control.map().digest().0).or_default().push(node);
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort();
        groups
    }
}

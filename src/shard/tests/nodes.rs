//! Several nodes in lockstep, without a control plane: the test makes their views, and runs each turn.
//!
//! This is for tests that need a shard's private state, a made-up view or an exact turn. Any other test of several nodes
//! is a script of the simulator, in `tests/sim/src/nodes/tests`.
//!
//! A dial comes about at once; a buffer that a core hands to its ring arrives with the other core's next turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Membership, Role};
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::rebalance::replica_states::{Clocks, DATABASES_SINCE_VERSION, ReplicaStates, UncheckedHoldings};
use annulus_engine::disk::memory::MemoryDisk;
use annulus_object::{Clock, HybridClock};

use super::{Cluster, LinkEnd, limits};
use crate::config::{Announce, Config, Environment, Sources};
use crate::node::view::announced::announced;
use crate::node::view::cluster_view::ClusterView;
use crate::peers::Offered;
use crate::peers::core_inbox::{Connected, CoreEvent, PeerCore};
use crate::shard::Shard;

/// Two ends of a link: node and index of each.
type Wire = [(usize, usize); 2];

pub(super) struct Fleet {
    pub(super) nodes: Vec<Cluster>,
    wires: Vec<Wire>,
    /// Nodes that nothing reaches, and that reach nobody.
    cut: BTreeSet<usize>,
    /// Nodes whose links stand, and carry nothing.
    pub(super) silent: BTreeSet<usize>,
    /// A node that speaks the version before databases.
    pub(super) old: Option<usize>,
    /// A node that has demoted itself.
    pub(super) demoted: Option<usize>,
    views: u64,
    /// The ring and the replica states, by the digest of their map. They are slow to compute.
    placements: BTreeMap<u64, (Ring, Vec<ReplicaStates>)>,
}

pub(super) fn node_id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

/// Each member's replica states, once all have declared their replicas complete. `RouteTable::new` would assume those of
/// protocol version 1.
fn founded_states(map: &Membership, ring: &Ring) -> Vec<ReplicaStates> {
    let clocks = &mut Clocks { clock: &mut HybridClock::new(Clock::ZERO), unix_ms: super::START_MS };
    let (mut all, mut declarations) = (Vec::new(), Vec::new());
    for (node, _) in map.iter() {
        let (mut states, mut bytes) = (ReplicaStates::new(node, ring.partitions(), 3), Vec::new());
        states.take_up(map, ring);
        states.begin(true, clocks);
        if states.write_saying(node, (Clock::ZERO, Clock::ZERO), &mut bytes) {
            declarations.push(bytes);
        }
        all.push(states);
    }
    for bytes in &declarations {
        let declaration = UncheckedHoldings(bytes).check(ring.partitions()).unwrap();
        for states in &mut all {
            states.on_saying(&declaration, clocks);
        }
    }
    all
}

impl Fleet {
    pub(super) fn new(nodes: usize, cores: u16) -> Self {
        Self::configured(nodes, cores, |config| config.announce = Announce::Core)
    }

    /// Nodes whose configuration `change` makes of the default.
    pub(super) fn configured(nodes: usize, cores: u16, change: impl Fn(&mut Config)) -> Self {
        let environment =
            Environment { affinity: (0..usize::from(cores)).collect(), cpu_quota: None, memory_bytes: 1 << 30 };
        let open = |node: usize| {
            let (number, disk) = (node as u64 + 1, MemoryDisk::new(node as u64 + 1));
            let mut config = Config::build(&Sources::none(), &environment).unwrap();
            change(&mut config);
            Cluster::open_with(config, (number, 1), false, (disk, limits()), 1 << 20)
        };
        let mut fleet = Self {
            nodes: (0..nodes).map(open).collect(),
            wires: Vec::new(),
            cut: BTreeSet::new(),
            silent: BTreeSet::new(),
            old: None,
            demoted: None,
            views: 1,
            placements: BTreeMap::new(),
        };
        fleet.publish();
        fleet
    }

    /// Tells every node of all others, and who answers.
    pub(super) fn publish(&mut self) {
        self.publish_as(|_| Role::Active);
    }

    /// The same, of members with any roles.
    pub(super) fn publish_as(&mut self, role: impl Fn(usize) -> Role) {
        self.views = 1 + self.nodes.iter().map(|of| of.node.view.get().number).fold(self.views, u64::max);
        let mut map = Membership::default();
        for (at, cluster) in self.nodes.iter().enumerate() {
            let (node, clock) = (node_id(at), Clock::from_raw(7).unwrap());
            let mut announced = announced(&cluster.node.config, 1, cluster.cores.len() as u16);
            if self.old == Some(at) {
                announced.version = DATABASES_SINCE_VERSION - 1;
            }
            announced.peers.port += at as u16;
            announced.clients.port += 100 * at as u16;
            map.announce(node, clock, announced).unwrap();
            map.set_role(node, clock, node, role(at)).unwrap();
        }
        if self.old.is_none() {
            map.finalize(node_id(0), Offered::newest_version());
        }
        let (ring, states) = self.placements.entry(map.digest().0).or_insert_with(|| {
            let ring = Ring::of(&map, 1024, 3);
            let states = founded_states(&map, &ring);
            (ring, states)
        });
        for (at, cluster) in self.nodes.iter().enumerate() {
            let reaches = |other: &usize| *other == at || !self.cut.contains(other) && !self.cut.contains(&at);
            let up: BTreeSet<NodeId> = (0..self.nodes.len()).filter(reaches).map(node_id).collect();
            let demoted = self.demoted.map(node_id);
            let routes =
                RouteTable::with_holdings(node_id(at), ring, &states[at], &up).with_demoted(demoted.as_slice());
            let routes = Arc::new(
                routes.with_keyspaces(Arc::new(map.settings().keyspaces_in_force(cluster.node.config.is_cache()))),
            );
            let mut view = ClusterView::of(self.views, node_id(at), &map, routes, ring, |_| None);
            view.health.demoted.extend(demoted);
            cluster.node.view.publish(view);
        }
    }

    /// Cuts a node off; the others find out when they miss it.
    pub(super) fn cut_off(&mut self, node: usize) {
        self.cut.insert(node);
        let wires = std::mem::take(&mut self.wires);
        let (gone, kept) = wires.into_iter().partition(|wire| wire.iter().any(|end| end.0 == node));
        self.wires = kept;
        let gone: Vec<Wire> = gone;
        for (node, link) in gone.into_iter().flatten() {
            let LinkEnd { core, connection, .. } = self.nodes[node].links[link];
            self.nodes[node].cores[core].shard.on_ended(connection, false);
        }
    }

    /// Lets one node reach the others again.
    pub(super) fn reconnect(&mut self, node: usize) {
        self.cut.remove(&node);
        self.publish();
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.publish();
    }

    /// Makes the connections that were asked for.
    fn dial(&mut self) -> bool {
        let mut any = false;
        for node in 0..self.nodes.len() {
            for (core, dial) in std::mem::take(&mut self.nodes[node].dials) {
                any = true;
                let other = dial.peer.node.raw() as usize - 1;
                if self.cut.contains(&node) || self.cut.contains(&other) {
                    let failed = CoreEvent::DialFailed { peer: dial.peer, why: "cut".to_owned(), is_refused: false };
                    self.nodes[node].cores[core].shard.on_core_event(failed);
                    continue;
                }
                let own = PeerCore { node: node_id(node), core: core as u16 };
                let near = self.link(node, core, dial.peer, true);
                let far = self.link(other, usize::from(dial.peer.core), own, false);
                self.wires.push([near, far]);
            }
        }
        any
    }

    fn link(&mut self, node: usize, core: usize, peer: PeerCore, is_dialled: bool) -> (usize, usize) {
        let cluster = &mut self.nodes[node];
        let connection = cluster.new_connection(core);
        let Offered { versions, capabilities } = Offered::here();
        let connected = Connected { peer, version: *versions.end(), capabilities, is_dialled, skew_ms: 0 };
        cluster.cores[core].shard.on_peer_connected(connection, connected);
        cluster.links.push(LinkEnd { core, connection, in_flight: None, closing: false });
        (node, cluster.links.len() - 1)
    }

    /// Delivers the bytes sent over links.
    fn carry(&mut self) -> bool {
        let mut any = false;
        for wire in self.wires.clone() {
            for ((from, from_link), (to, to_link)) in [(wire[0], wire[1]), (wire[1], wire[0])] {
                let end = &mut self.nodes[from].links[from_link];
                let (core, connection) = (end.core, end.connection);
                let Some(buffer) = end.in_flight.take() else { continue };
                any = true;
                if self.silent.contains(&from) || self.silent.contains(&to) {
                    self.nodes[from].cores[core].shard.on_sent(connection, buffer, true);
                    continue;
                }
                let LinkEnd { core: far_core, connection: far, .. } = self.nodes[to].links[to_link];
                let shard = &mut self.nodes[to].cores[far_core].shard;
                buffer.chunks(super::RECEIVE_BYTES).for_each(|bytes| shard.on_received(far, bytes));
                self.nodes[from].cores[core].shard.on_sent(connection, buffer, true);
            }
        }
        any
    }

    /// Closes the links that an end has given up; the other end then sees the connection end.
    fn close(&mut self) {
        let is_closing = |&(node, link): &(usize, usize)| self.nodes[node].links[link].closing;
        let gone: Vec<Wire> = self.wires.extract_if(.., |wire| wire.iter().any(is_closing)).collect();
        for (node, link) in gone.into_iter().flatten() {
            let LinkEnd { core, connection, closing, .. } = self.nodes[node].links[link];
            if !closing {
                self.nodes[node].cores[core].shard.on_ended(connection, false);
            }
        }
        for cluster in &mut self.nodes {
            for link in &mut cluster.links {
                if std::mem::take(&mut link.closing) {
                    cluster.cores[link.core].shard.on_closed(link.connection);
                }
            }
        }
    }

    /// A turn of every core of every node.
    pub(super) fn turn(&mut self) -> bool {
        let mut any = self.carry();
        for cluster in &mut self.nodes {
            for core in 0..cluster.cores.len() {
                any |= cluster.turn(core);
            }
        }
        any |= self.dial();
        self.close();
        any
    }

    pub(super) fn settle(&mut self) {
        // Links ask their other ends now and then whether they are there, so many links are never all quiet.
        let (mut quiet, mut idle) = (0, 0);
        for _ in 0..100_000 {
            quiet = if self.turn() { 0 } else { quiet + 1 };
            let shards = self.nodes.iter().flat_map(|cluster| &cluster.cores).map(|core| &core.shard);
            let is_idle = |shard: &Shard<MemoryDisk>| shard.execution.is_idle() && shard.routing.parts.is_idle();
            let mut busy = shards.filter(|shard| !is_idle(shard));
            idle = if busy.next().is_some() { 0 } else { idle + 1 };
            if idle >= 200 || idle > 0 && quiet >= 50 {
                return;
            }
        }
        panic!("it never comes to rest");
    }

    pub(super) fn ask(&mut self, (node, client): (usize, usize), commands: &str) -> Vec<String> {
        self.nodes[node].say(client, commands);
        self.settle();
        self.nodes[node].replies(client)
    }
}

/// The context in a reply to DYN.GET or DYN.PUT.
pub(super) fn context_in(reply: &str) -> String {
    let text = reply.split('|').find(|part| !part.starts_with(['*', '$', '-'])).expect("a context");
    text.to_owned()
}

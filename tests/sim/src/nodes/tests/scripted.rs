//! The steps of scripted executions: a test chooses the cluster, each command and each fault.
//!
//! A step waits for a condition, so an execution does not depend on the seed's timing. `World::script` sends commands
//! through a new client; `connections` has clients that stay connected.

use annulus::node::Node;
use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Limits;

use super::connections::Client;
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kinds;
use crate::nodes::clients::Purpose;
use crate::nodes::machine::node_id;
use crate::nodes::shape::Shape;
use crate::nodes::trees::TreeMode;
use crate::nodes::{Event, World};

pub(super) type Outcome<T = ()> = Result<T, Violation>;

/// A fault lasts this long, unless a step ends it.
pub(super) const LASTING: Instant = 3600 * SECOND;
/// The time between two looks at a condition that a fault is aimed at: less than a message takes.
const AIM: Instant = 50;
const TIMEOUT: Instant = 30 * SECOND;

/// Three nodes with tiny pages, and no faults.
pub(super) fn three_nodes() -> Shape {
    Shape {
        founders: 3,
        machines: 3,
        partitions: 4,
        latency: 200,
        uses_primary_quorums: false,
        trees: Some(TreeMode::Durable),
        has_small_pages: true,
        ..Shape::draw(1, Kinds(0))
    }
}

/// A healthy cluster with the default settings, and a client of each node.
pub(super) fn cluster<const NODES: usize>(cores: u16) -> (World, [Client; NODES]) {
    cluster_with(cores, &[])
}

/// The same with these flags on every node.
pub(super) fn cluster_with<const NODES: usize>(cores: u16, flags: &[(&'static str, &str)]) -> (World, [Client; NODES]) {
    let shape = Shape { founders: NODES, machines: NODES, partitions: 64, has_small_pages: false, ..three_nodes() };
    let mut world = World::scripted(shape);
    for machine in &mut world.machines {
        machine.cores = cores;
        machine.sizes.cache_bytes = 1 << 20;
        machine.flags = flags.iter().map(|(name, value)| (*name, value.to_string())).collect();
    }
    world.found().unwrap();
    let clients = std::array::from_fn(|node| world.client(node, node as u16 % cores));
    (world, clients)
}

impl World {
    /// Machines with one core each, none of which runs yet.
    pub(super) fn scripted(shape: Shape) -> Self {
        let mut world = Self::with_shape(1, shape, &Options::whole_nodes());
        for machine in &mut world.machines {
            machine.sizes.limits = Limits {
                // With `interval` durability a few pages do not fill a frame, and so stay in memory.
                frame_bytes_max: 16 << 10,
                frame_bytes_eager: 16 << 10,
                segment_bytes_min: 128 << 10,
                segment_bytes_max: 128 << 10,
                ..machine.sizes.limits.clone()
            };
            (machine.cores, machine.sizes.hot_log_bytes) = (1, 4 << 20);
        }
        world
    }

    /// A healthy cluster, and the replicas of a key in their order.
    pub(super) fn founded(shape: Shape, key: &str) -> Outcome<(Self, [usize; 3])> {
        let mut world = Self::scripted(shape);
        world.found()?;
        let replicas = world.replicas_of(key).try_into().expect("a key has three replicas");
        Ok((world, replicas))
    }

    /// Sends a command, and does not wait for its reply.
    pub(super) fn begin(&mut self, node: usize, command: &str) {
        let (client, _) = self.add_visitor(node);
        self.send_command(client, command, Purpose::Probe);
    }

    /// Runs until a condition holds, and stops before a message that was sent at that moment arrives.
    pub(super) fn run_to(&mut self, event: &str, mut has_happened: impl FnMut(&mut Self) -> bool) -> Outcome {
        let deadline = self.now + TIMEOUT;
        while !has_happened(self) {
            if self.now >= deadline {
                return Err(Violation::new(
                    Promise::Convergence,
                    None,
                    format!("the script waits in vain for {event}"),
                ));
            }
            self.run_until(self.now + AIM)?;
        }
        Ok(())
    }

    /// Runs until the nodes have counted an event more than `before` times.
    pub(super) fn run_to_count(&mut self, metric: Metric, before: u64) -> Outcome {
        self.run_to(&format!("{metric:?}"), |world| world.count(metric) > before)
    }

    /// The numbers of anchors, and of all records without a key, that a node has on stable storage.
    pub(super) fn stored_records(&mut self, node: usize) -> (usize, u64) {
        let core = &mut self.machines[node].process.as_mut().expect("the node runs").cores[0];
        let engine = core.shard.as_mut().expect("the node serves").engine();
        (engine.anchor_count(), engine.hidden_records())
    }

    /// Cuts the links between a node and some others. The messages on their way are lost.
    pub(super) fn cut(&mut self, node: usize, others: &[usize]) {
        for &other in others {
            self.network.links[node][other].cut_until = self.now + LASTING;
            self.network.links[other][node].cut_until = self.now + LASTING;
        }
        for socket in self.network.open_sockets_of(node) {
            if self.network.cores_towards(socket).is_some_and(|(from, _)| others.contains(&from.node)) {
                self.break_connection(socket);
            }
        }
    }

    /// Cuts a node off, and waits until both sides know.
    pub(super) fn isolate(&mut self, node: usize) {
        let others: Vec<usize> = (0..self.machines.len()).filter(|other| *other != node).collect();
        self.cut(node, &others);
        self.run_to_true_liveness();
    }

    /// Ends the faults of links and disks, and waits until the nodes know. Replicas may still differ.
    pub(super) fn reconnect(&mut self) {
        self.end_faults();
        self.run_to_true_liveness();
    }

    /// Ends the faults of links and disks, and waits for a healthy cluster.
    pub(super) fn mend(&mut self) -> Outcome {
        self.end_faults();
        self.heal()
    }

    /// Ends the faults of the links between two nodes.
    pub(super) fn mend_link(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.network.links[from][to] = Default::default();
            self.network.open_sockets_of(to).into_iter().for_each(|socket| self.after(0, Event::Arrival(socket)));
        }
    }

    fn end_faults(&mut self) {
        self.network.links.iter_mut().flatten().for_each(|link| *link = Default::default());
        for node in 0..self.machines.len() {
            self.machines[node].slow_disk = (0, 0);
            self.network.open_sockets_of(node).into_iter().for_each(|socket| self.after(0, Event::Arrival(socket)));
        }
    }

    /// Runs until each node takes exactly the nodes that it reaches for up.
    pub(super) fn run_to_true_liveness(&mut self) {
        let is_mistaken = |world: &Self, node: usize| {
            let routes = &world.node(node).view.get().routes;
            let reaches = |other: usize| world.network.connects(node, other, world.now);
            (0..world.machines.len()).any(|other| routes.is_up(node_id(other)) != reaches(other))
        };
        let obstacle = |world: &Self| {
            let node = world.serving_nodes().into_iter().find(|node| is_mistaken(world, *node))?;
            Some(format!("the failure detector of n{node} is wrong"))
        };
        self.wait(Promise::Convergence, obstacle).unwrap();
    }

    /// Holds back all that a node sends over its connections. Gossip passes, so the node stays up.
    pub(super) fn silence(&mut self, node: usize) {
        self.network.links[node].iter_mut().for_each(|link| link.clogged_until = self.now + LASTING);
    }

    pub(super) fn run_for(&mut self, time: Instant) {
        self.run_until(self.now + time).unwrap();
    }

    pub(super) fn node(&self, node: usize) -> &Node {
        self.machines[node].serving().expect("the node serves")
    }

    pub(super) fn lose_power(&mut self, node: usize) {
        self.crash(node, 10 * MILLISECOND, true);
    }
}

//! The first join: two or four nodes join a standalone node while its clients write large collections.
//!
//! The new nodes start and join at their own times, so the ring grows at once or in steps. Half of these
//! runs have no faults, and then no command may be refused or end in doubt.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::placement::route::Routes;

use super::machine::{client_address, node_id};
use super::shape::{COPIES, Scenario, Shape};
use super::trees::TreeMode;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// One in so many seeds has a first join, if it has one data centre. None of them has large collections otherwise.
const SHARE: u64 = 50;
/// The operator repeats a join at this interval, until it has taken effect.
const RETRY: Instant = 50 * MILLISECOND;

impl Shape {
    /// Lets some runs begin on one node, with large collections.
    pub(super) fn maybe_first_join(self, seed: u64, allowed: Kinds) -> Self {
        if self.scenario != Scenario::Local
            || !allowed.has(Kind::Join)
            || !allowed.has(Kind::Split)
            || seed % SHARE != 48
        {
            return self;
        }
        let mut random = Random::new(seed, Consumer::Members, 1 << 32);
        let has_faults = random.one_in(2);
        let machines = *random.pick(&[COPIES, COPIES + 2]);
        // The first node has the only copy of its writes, so no disk is lost.
        let mut shape = self.with_trees(TreeMode::Durable, false, allowed);
        shape.kinds.retain(|kind| has_faults && !Kinds::MOVES.has(*kind));
        Self { founders: 1, machines, client_nodes: machines, uses_primary_quorums: false, ..shape }
    }

    /// Whether a standalone node is joined by others.
    pub(super) fn has_first_join(&self) -> bool {
        self.founders == 1 && self.machines > 1
    }
}

impl World {
    /// Starts the first node, and schedules the others for a time when it has trees.
    pub(super) fn begin_first_join(&mut self) -> Result<(), Violation> {
        self.start(0);
        self.wait(Promise::Convergence, |world| world.unsettled(1))?;
        let mut random = Random::new(self.seed, Consumer::Members, 2 << 32);
        let first = random.between(self.shape.duration / 8, self.shape.duration / 3);
        let spread = *random.pick(&[MILLISECOND, self.shape.duration / 4]);
        for node in 1..self.shape.machines {
            let delay = first + random.below(spread);
            self.after(delay, Event::Start(node));
            self.after(delay + RETRY, Event::Join(node));
        }
        Ok(())
    }

    /// Asks the first node to let another one join, until that one knows that it has.
    pub(super) fn ask_to_join(&mut self, node: usize) {
        if !self.is_yet_to_join(node) {
            return;
        }
        if self.role_at(0, node) == Some(Role::Joining) {
            self.send_admin(0, &format!("DYN.ADMIN JOIN {}", client_address(node)), Kind::Join);
        }
        self.after(RETRY, Event::Join(node));
    }

    /// Whether a node of a first join is not Active yet or reports that it is not ready, so that no client uses it.
    pub(super) fn is_yet_to_join(&self, node: usize) -> bool {
        let is_ready = || self.machines[node].serving().is_some_and(|it| it.view.get().has_owners());
        self.shape.has_first_join() && !(self.role_at(node, node) == Some(Role::Active) && is_ready())
    }

    fn role_at(&self, observer: usize, node: usize) -> Option<Role> {
        Some(self.machines[observer].serving()?.view.get().member(node_id(node))?.role)
    }

    /// Waits until every node has a ring of all nodes. The operator restarts the founder if it holds partitions back, as its
    /// status advises: joins are refused until then, and writes to those partitions wait for their deadlines (rule TX13).
    pub(super) fn wait_for_first_join(&mut self) -> Result<(), Violation> {
        let obstacle = |world: &Self| Some(format!("the ring of n{} has not grown", world.with_smaller_ring()?));
        self.wait(Promise::Convergence, |world| if world.founder_holds_back() { None } else { obstacle(world) })?;
        if self.founder_holds_back() {
            self.restart_read_only_nodes()?;
        }
        self.wait(Promise::Convergence, obstacle)
    }

    /// Whether the founder has a core that is read-only, and cannot complete a transaction.
    fn founder_holds_back(&self) -> bool {
        let is_reported = self.machines[0].serving().is_some_and(|node| node.metrics.sum(Metric::ReadOnly) > 0);
        let cores = self.machines[0].process.iter().flat_map(|process| &process.cores);
        is_reported && cores.filter_map(|core| core.shard.as_ref()).any(|shard| shard.needs_restart_for_join())
    }

    /// A node whose ring lacks some machine.
    pub(super) fn with_smaller_ring(&self) -> Option<usize> {
        let ring_size = |node: usize| Some(self.machines[node].serving()?.view.get().routes.members().len());
        (0..self.shape.machines).find(|node| ring_size(*node) != Some(self.shape.machines))
    }
}

//! The first join: two nodes join a standalone node while its clients write large collections.
//!
//! The new nodes start and join at their own times, so the ring grows to three at once or by way of two. Half of these
//! runs have no faults, and then no command may be refused.

use annulus_cluster::control_plane::membership::Role;

use super::collections::LOSSES;
use super::machine::{client_address, node_id};
use super::shape::{COPIES, Shape};
use super::trees::TreeMode;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// One in so many runs with durable trees has a first join.
const SHARE: u64 = 3;
/// The operator repeats a join at this interval, until it has taken effect.
const RETRY: Instant = 50 * MILLISECOND;

impl Shape {
    /// Lets some runs with large collections begin on one node.
    pub(super) fn maybe_first_join(mut self, seed: u64, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Members, 1 << 32);
        if self.trees != Some(TreeMode::Durable) || !allowed.has(Kind::Join) || !random.one_in(SHARE) {
            return self;
        }
        let has_faults = random.one_in(2);
        // The first node has the only copy of its writes.
        self.kinds.retain(|kind| has_faults && !LOSSES.has(*kind) && !Kinds::MOVES.has(*kind));
        Self { founders: 1, machines: COPIES, client_nodes: COPIES, uses_primary_quorums: false, ..self }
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

    /// Waits until every node has a ring of all three.
    pub(super) fn wait_for_first_join(&mut self) -> Result<(), Violation> {
        self.wait(Promise::Convergence, |world| {
            let has_grown =
                |node: &usize| world.machines[*node].serving().is_some_and(|it| it.view.get().copies == COPIES);
            Some(format!("the ring of n{} has not grown", (0..COPIES).find(|node| !has_grown(node))?))
        })
    }
}

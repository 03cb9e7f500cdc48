//! Operators change the replication factor during faults, at times two of them at once.
//!
//! The history's checker notices a lost write or a lock that is granted twice. This module checks rule N1 itself.

use annulus_cluster::control_plane::membership::Role;

use super::clients::{KEY_PREFIX, Purpose};
use super::machine::node_id;
use super::shape::{COPIES, Scenario, Shape};
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::SECOND;
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// The machines of such a run, and so its greatest replication factor.
const MACHINES: usize = 5;

impl Shape {
    /// Turns one in twelve local clusters into a run whose replication factor changes. Other seeds keep their runs.
    pub(super) fn or_changing_copies(self, seed: u64, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Members, 1);
        let is_chosen = allowed == Kinds::of(&[Kind::Copies]) || random.one_in(12);
        let is_possible = self.scenario == Scenario::Local && !self.is_standalone() && !self.is_cache;
        if !is_chosen || !is_possible || !allowed.has(Kind::Copies) {
            return self;
        }
        Self {
            changes_copies: true,
            founders: MACHINES - (self.machines - self.founders),
            machines: MACHINES,
            uses_primary_quorums: !random.one_in(4),
            duration: 2 * self.duration + 2 * SECOND,
            ..self
        }
    }
}

impl World {
    /// Makes the clients' primary quorums follow the replication factor.
    pub(super) fn require_primary_majorities(&mut self) -> Result<(), Violation> {
        let (client, _) = self.add_visitor(0);
        for database in 0..2 {
            let command = format!("DYN.ADMIN KEYSPACE SET {KEY_PREFIX} DB {database} PR majority PW majority");
            self.send_command(client, &command, Purpose::Setup);
        }
        self.wait_for_replies()
    }

    /// Schedules the operators' commands: one at the start, and some later.
    pub(super) fn schedule_copies(&mut self) {
        let mut random = Random::new(self.seed, Consumer::Members, 2);
        self.after(0, Event::Fault(Kind::Copies));
        for _ in 0..random.between(1, 4) {
            let delay = random.below(self.shape.duration * 3 / 4);
            self.after(delay, Event::Fault(Kind::Copies));
        }
    }

    /// Asks `node` for the farthest factor. In the middle of a change, another node is asked for the opposite one.
    pub(super) fn change_copies(&mut self, node: usize) -> Option<String> {
        let view = self.machines[node].serving()?.view.get();
        let most = view.active().count().max(COPIES);
        let (target, opposite) = if view.wanted == COPIES { (most, COPIES) } else { (COPIES, most) };
        self.send_admin(node, &format!("DYN.ADMIN COPIES {target}"), Kind::Copies);
        if (COPIES + 1..most).contains(&view.wanted)
            && let Some(other) = self.serving_nodes().into_iter().find(|other| *other != node)
        {
            self.send_admin(other, &format!("DYN.ADMIN COPIES {opposite}"), Kind::Copies);
        }
        None
    }

    /// A member may leave through a node that has not heard of a higher factor yet. The status line then asks for another
    /// node, and an operator settles for the current factor.
    pub(super) fn call_off_unreachable_copies(&mut self) -> Result<(), Violation> {
        let stuck = |world: &Self| {
            let views = world
                .serving_nodes()
                .into_iter()
                .filter_map(|node| Some((node, world.machines[node].serving()?.view.get())));
            views.filter(|(_, view)| view.has_too_few_for_copies()).map(|(node, view)| (node, view.wanted)).next()
        };
        self.wait(Promise::Convergence, |world| {
            world.unsettled(world.shape.machines).filter(|_| stuck(world).is_none())
        })?;
        let Some((node, copies)) = stuck(self) else { return Ok(()) };
        self.send_admin(node, &format!("DYN.ADMIN COPIES {copies}"), Kind::Copies);
        self.wait_for_replies()
    }

    /// Holds the new view of a member against those of the others. A node that has lost its map starts further behind.
    pub(super) fn check_copies(&mut self, node: usize) {
        let losses = [Kind::Wipe, Kind::Rollback, Kind::Restore, Kind::Clone, Kind::ClusterRestore];
        if !self.shape.changes_copies || losses.iter().any(|kind| self.injected.of(*kind) > 0) {
            return;
        }
        let view_of = |node: usize| Some(self.machines[node].serving()?.view.get());
        let Some(view) = view_of(node) else { return };
        for (other, theirs) in (0..self.shape.machines).filter_map(|other| Some((other, view_of(other)?))) {
            let is_member = |node| {
                [&view, &theirs]
                    .iter()
                    .all(|view| view.member(node_id(node)).is_some_and(|it| it.role != Role::Removed))
            };
            if is_member(node) && is_member(other) && view.wanted.abs_diff(theirs.wanted) > 1 {
                let text = format!("n{node} has the factor {}, and n{other} has {}", view.wanted, theirs.wanted);
                self.probes.violation = Some(Violation::new(Promise::Steps, None, text));
            }
        }
    }
}

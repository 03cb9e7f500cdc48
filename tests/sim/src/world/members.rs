//! Membership changes: joins, departures and new weights. Each node learns of a change after its own delay, so nodes
//! use different rings for a while.
//!
//! The real control plane merges maps and refuses some changes. Here any operator command takes effect at once, at any
//! moment.
//!
//! Invariant: a node's ring is never replaced by an older one.

use std::rc::Rc;

use annulus_cluster::base::ids::PartitionId;
use annulus_cluster::control_plane::membership::Role;
use annulus_object::Clock;

use super::machine::Machine;
use super::{Happening, World};
use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Action, Kind};
use crate::node::{Disk, Protocol};
use crate::ring::{Ring, place_of};
use crate::watched::Watched;

/// The maximum delay until a node learns of a change.
const HEARD_AFTER_MAX: Instant = SECOND;
/// The maximum number of machines lost for good in one run.
const BURNT_MAX: usize = 2;

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// Applies an operator's membership change.
    pub(super) fn move_member(&mut self, action: &Action) {
        let clock = self.operators_clock();
        let ring = |node, role, weight| self.ring.changed(node, role, weight, clock);
        let (kind, node, ring) = match *action {
            Action::Join(node) => (Kind::Join, node, ring(node, Some(Role::Active), None)),
            Action::Leave(node) => (Kind::Leave, node, ring(node, Some(Role::Leaving), None)),
            Action::Weigh(node, weight) => (Kind::Weigh, node, ring(node, None, Some(weight))),
            Action::Remove(node, _) => (Kind::Remove, node, ring(node, Some(Role::Removed), None)),
            ref other => unreachable!("no change of members: {other:?}"),
        };
        let Some(ring) = ring.filter(|_| !self.machines[node].is_burnt) else { return };
        if let Action::Remove(_, length) = *action {
            if !self.machines[node].may_end() {
                return;
            }
            self.crash(node);
            self.restart_later(node, length, None);
        }
        self.change_ring(kind, node, ring);
    }

    fn change_ring(&mut self, kind: Kind, node: usize, ring: Ring) {
        self.injected.add(kind, 1);
        self.tell(None, || format!("n{node}: {}; ring {}", kind.name(), ring.number()));
        self.ring = Rc::new(ring);
        if matches!(kind, Kind::Remove | Kind::Forget) {
            self.checkers.model.removals.push((self.now, Instant::MAX));
        }
        for hears in 0..self.machines.len() {
            let after = self.members.between(1, HEARD_AFTER_MAX);
            self.let_hear(hears, after);
        }
    }

    /// Destroys a machine, and removes and forgets its node, unless it has the last copy of a write.
    pub(super) fn burn(&mut self, node: usize) {
        let clock = self.operators_clock();
        let (machine, burnt) = (&self.machines[node], self.machines.iter().filter(|machine| machine.is_burnt).count());
        if burnt >= BURNT_MAX || machine.is_burnt || machine.is_rotten || self.needed_on(node).is_some() {
            return;
        }
        let Some(ring) = self.ring.without(node, clock) else { return };
        if self.machines[node].is_up() {
            self.crash(node);
        }
        self.wipe(node);
        self.machines[node].is_burnt = true;
        self.upgrade.skip(node);
        self.change_ring(Kind::Forget, node, ring);
    }

    /// The nodes whose machines have not been destroyed.
    pub(super) fn left(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| !self.machines[*node].is_burnt).collect()
    }

    /// Delivers the newest ring to a node after a delay.
    pub(super) fn let_hear(&mut self, node: usize, after: Instant) {
        let ring = Rc::clone(&self.ring);
        self.agenda.add(self.now + after, Happening::Ring { node, ring });
    }

    pub(super) fn on_ring(&mut self, node: usize, ring: Rc<Ring>) -> Result<(), Violation> {
        let machine = &self.machines[node];
        if machine.known.ring.number() >= ring.number() || machine.is_burnt {
            return Ok(());
        }
        if !machine.is_up() {
            self.agenda.add(self.now + 50 * MILLISECOND, Happening::Ring { node, ring });
            return Ok(());
        }
        self.tell(None, || format!("n{node} goes by ring {}", ring.number()));
        let map = self.announced(&ring);
        self.learn_of(node, |known, clocks| {
            known.holdings.on_map(&map, clocks);
            known.holdings.on_ring(ring.placed(), clocks);
            known.ring = ring;
        })?;
        let newest = self.ring.number();
        if self.machines.iter().all(|machine| machine.known.ring.number() == newest || machine.is_burnt) {
            let unheard = self.checkers.model.removals.iter_mut().filter(|(_, until)| *until == Instant::MAX);
            unheard.for_each(|(_, until)| *until = self.now);
        }
        Ok(())
    }

    /// The clock of an operator's change, taken from a random node.
    fn operators_clock(&mut self) -> Clock {
        let node = self.members.index(self.machines.len());
        let machine = &mut self.machines[node];
        machine.said.stamp(machine.clock.read(self.now).unix_ms, self.ring.map().epoch())
    }

    /// The nodes that any node regards as replicas of a partition, one bit each: target replicas, serving replicas, and
    /// those that still hold it.
    pub(super) fn owners_in_force(&self, partition: PartitionId) -> u64 {
        let owners = |(node, machine): (usize, &Machine<D, P>)| {
            let (holdings, ring) = (&machine.known.holdings, &machine.known.ring);
            let holds = u64::from(holdings.own_state(partition).is_any()) << node;
            let serving = holdings.row(partition).seats;
            serving.iter().fold(ring.owner_bits(partition) | holds, |bits, node| bits | 1 << place_of(*node))
        };
        let left = self.machines.iter().enumerate().filter(|(_, machine)| !machine.is_burnt);
        left.fold(0, |bits, machine| bits | owners(machine))
    }
}

//! Members that come, go and get other weights: each node hears of a change when its turn comes, so that nodes go by different
//! rings for a while.
//!
//! It is not the control plane, which merges maps and refuses some changes: here everything that operators can say is in force at
//! once, at whatever moment.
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

/// How long a change takes at most until the last node has heard of it.
const HEARD_AFTER_MAX: Instant = SECOND;
/// Machines that burn in one run.
const BURNT_MAX: usize = 2;

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// An operator changes the members.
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
        let Some(ring) = ring.filter(|ring| self.may_be(ring) && !self.machines[node].is_burnt) else { return };
        if let Action::Remove(_, length) = *action {
            if !self.machines[node].may_end() {
                return;
            }
            self.crash(node);
            self.restart_later(node, length, None);
        }
        self.change_ring(kind, node, ring);
    }

    /// A node that is alone lets versions end, whatever others knew. Where these do not, it stays in company.
    fn may_be(&self, ring: &Ring) -> bool {
        self.shape.expires || !ring.has_one_member()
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

    /// A machine burns, and operators have its node removed and forgotten: unless something is on it alone.
    pub(super) fn burn(&mut self, node: usize) {
        let clock = self.operators_clock();
        let (machine, burnt) = (&self.machines[node], self.machines.iter().filter(|machine| machine.is_burnt).count());
        if burnt >= BURNT_MAX || machine.is_burnt || machine.is_rotten || self.needed_on(node).is_some() {
            return;
        }
        let Some(ring) = self.ring.without(node, clock).filter(|ring| self.may_be(ring)) else { return };
        if self.machines[node].is_up() {
            self.crash(node);
        }
        self.wipe(node);
        self.machines[node].is_burnt = true;
        self.change_ring(Kind::Forget, node, ring);
    }

    /// The nodes whose machines have not burnt.
    pub(super) fn left(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| !self.machines[*node].is_burnt).collect()
    }

    /// A node hears of the newest ring after a while.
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

    /// The clock of an operator's change: that of some node.
    fn operators_clock(&mut self) -> Clock {
        let node = self.members.index(self.machines.len());
        let machine = &mut self.machines[node];
        machine.said.stamp(machine.clock.read(self.now).unix_ms, self.ring.map().epoch())
    }

    /// Who owns a partition by what some node knows, one bit each: by its ring, or because it counts or did so a moment ago.
    pub(super) fn owners_in_force(&self, partition: PartitionId) -> u64 {
        let owners = |(node, machine): (usize, &Machine<D, P>)| {
            let (holdings, ring) = (&machine.known.holdings, &machine.known.ring);
            let holds = u64::from(holdings.own_state(partition).is_any()) << node;
            let seats = holdings.row(partition).seats;
            seats.iter().fold(ring.owner_bits(partition) | holds, |bits, node| bits | 1 << place_of(*node))
        };
        let left = self.machines.iter().enumerate().filter(|(_, machine)| !machine.is_burnt);
        left.fold(0, |bits, machine| bits | owners(machine))
    }
}

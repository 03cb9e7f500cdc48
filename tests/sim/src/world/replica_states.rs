//! Stands in for the part of the control plane that keeps, stores and gossips replica states.
//!
//! The rules are production's ([`annulus_cluster::rebalance::replica_states`]). This module provides their assumptions:
//! a node stores its states before its cores act on them, and other nodes learn of them eventually, in any order.
//!
//! Invariant: when a node drops a partition, every acknowledged write remains on W nodes.

use std::rc::Rc;

use annulus_cluster::base::ids::{Fingerprint, PartitionId};
use annulus_cluster::control_plane::membership::{Announced, Membership};
use annulus_cluster::rebalance::replica_states::{Clocks, Finding, Row, SAYS_SINCE_VERSION, UncheckedHoldings};
use annulus_object::Clock;

use super::cores::Place;
use super::{Happening, World};
use crate::checkers::{Promise, Violation, acknowledged};
use crate::clock::{Instant, MILLISECOND};
use crate::node::{CoreStore, Disk, Known, Protocol};
use crate::ring::{self, Ring, node_id};
use crate::watched::Watched;

/// The maximum delay until a node learns another's replica states.
const HEARD_AFTER_MAX: Instant = 500 * MILLISECOND;
/// The retry interval for an unreachable node.
const AGAIN: Instant = 50 * MILLISECOND;

/// A core's report about a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reported {
    pub(super) partition: PartitionId,
    pub(super) finding: Finding,
    pub(super) mark: Fingerprint,
    pub(super) number: u64,
}

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// Founds the cluster: the initial members are complete replicas of their empty partitions, and all nodes know it.
    pub(super) fn found(&mut self) {
        let ring = Rc::clone(&self.ring);
        for node in 0..self.machines.len() {
            let version = self.upgrade.version(node);
            self.change(node, |known, clocks| {
                known.holdings.limit_version(version);
                known.holdings.take_up(ring.map(), ring.placed());
                known.holdings.found(ring.placed(), clocks);
            });
        }
        for node in 0..self.machines.len() {
            for from in 0..self.machines.len() {
                if let Some(saying) = self.saying(from).filter(|_| self.share_states(from, node)) {
                    self.change(node, |known, clocks| hear(&saying, known, clocks));
                }
            }
            let map = self.announced(&ring);
            self.change(node, |known, clocks| {
                known.holdings.on_map(&map, clocks);
            });
        }
    }

    /// A ring's membership map with the nodes' current replica summaries. These are small and arrive before the full
    /// states.
    pub(super) fn announced(&self, ring: &Ring) -> Membership {
        let announced = |node: usize| {
            let machine = &self.machines[node];
            let holdings = &machine.known.holdings;
            let announced = ring::announced(machine.incarnation(), self.upgrade.version(node), holdings.summary());
            (node, holdings.newest(), Announced { cores: machine.cores_wanted, ..announced })
        };
        ring.map_announcing(self.left().into_iter().map(announced))
    }

    /// Changes a node's view of the ring or the replica states.
    fn change(&mut self, node: usize, change: impl FnOnce(&mut Known, &mut Clocks<'_>)) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let unix_ms = machine.clock.read(now).unix_ms;
        change(Rc::make_mut(&mut machine.known), &mut Clocks { clock: &mut machine.said, unix_ms });
    }

    /// Like `change`, for a running node: its cores apply the new view, and its own new states are gossiped.
    pub(super) fn learn_of(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut Known, &mut Clocks<'_>),
    ) -> Result<(), Violation> {
        let before = self.machines[node].known.holdings.summary();
        let rows = if self.trace.tells() { self.rows(node) } else { Vec::new() };
        self.change(node, change);
        self.tell_changed(node, &rows);
        let summary = self.machines[node].known.holdings.summary();
        if summary.digest != before.digest {
            self.spread(node);
        }
        let machine = &mut self.machines[node];
        if machine.meta.is_refilling && summary.pending == 0 {
            machine.meta.is_refilling = false;
            self.tally.refilled += 1;
            self.tell(None, || format!("n{node} is refilled"));
        }
        let life = self.machines[node].life;
        for core in 0..self.machines[node].cores.len() {
            if self.machines[node].is_up_as(life) {
                let (known, decided) = (Rc::clone(&self.machines[node].known), self.machines[node].cores[core].decided);
                self.run_core((node, core), None, |protocol, now, store, effects| {
                    protocol.follow(now, known, decided, store, effects);
                })?;
            }
        }
        Ok(())
    }

    /// The serving replicas of each partition, as a node sees them.
    fn rows(&self, node: usize) -> Vec<Row> {
        let holdings = &self.machines[node].known.holdings;
        (0..holdings.partitions()).map(|partition| holdings.row(partition)).collect()
    }

    /// Adds a story line for each partition whose serving replicas have changed in a node's view.
    fn tell_changed(&mut self, node: usize, before: &[Row]) {
        let now = if before.is_empty() { Vec::new() } else { self.rows(node) };
        for (partition, (row, before)) in now.iter().zip(before).enumerate() {
            if (&row.seats, row.standing.whole) != (&before.seats, before.standing.whole) {
                let is_complete = |position: usize| row.standing.whole >> position & 1 == 1;
                let serving = row.seats.iter().enumerate().map(|(position, holder)| {
                    format!("n{}{}", holder.raw() - 1, if is_complete(position) { "" } else { " (partial)" })
                });
                let serving = serving.collect::<Vec<_>>().join(", ");
                self.tell(None, || format!("for n{node}, partition {partition} is held by {serving}"));
            }
        }
    }

    fn saying(&self, node: usize) -> Option<Rc<Vec<u8>>> {
        let mut bytes = Vec::new();
        let holdings = &self.machines[node].known.holdings;
        holdings.write_saying(node_id(node), (Clock::ZERO, Clock::ZERO), &mut bytes).then(|| Rc::new(bytes))
    }

    /// Whether the versions of both nodes have replica states.
    fn share_states(&self, one: usize, other: usize) -> bool {
        self.upgrade.version(one).min(self.upgrade.version(other)) >= SAYS_SINCE_VERSION
    }

    /// Gossips a node's announcement and replica states to the others.
    fn spread(&mut self, from: usize) {
        let saying = self.saying(from);
        for node in (0..self.machines.len()).filter(|other| *other != from) {
            self.gossip(from, node, saying.clone());
        }
    }

    fn gossip(&mut self, from: usize, node: usize, saying: Option<Rc<Vec<u8>>>) {
        let at = self.now + self.members.between(1, HEARD_AFTER_MAX);
        let saying = saying.filter(|_| self.share_states(from, node));
        self.agenda.add(at, Happening::Saying { from, node, saying });
    }

    /// A node that starts with a new version announces it, and asks for the replica states that it could not read before.
    pub(super) fn announce_upgrade(&mut self, node: usize) {
        let version = self.upgrade.version(node);
        let map = self.announced(&self.machines[node].known.ring);
        self.change(node, |known, clocks| {
            known.holdings.limit_version(version);
            known.holdings.on_map(&map, clocks);
        });
        self.spread(node);
        for from in self.left().into_iter().filter(|other| *other != node) {
            self.gossip(from, node, self.saying(from));
        }
    }

    pub(super) fn on_saying(&mut self, from: usize, node: usize, saying: Option<Rc<Vec<u8>>>) -> Result<(), Violation> {
        if self.machines[node].is_burnt {
            return Ok(());
        }
        if !self.machines[node].is_up() || !self.network.passes(self.now, from, node) {
            self.agenda.add(self.now + AGAIN, Happening::Saying { from, node, saying });
            return Ok(());
        }
        let map = self.announced(&self.machines[node].known.ring);
        self.learn_of(node, |known, clocks| {
            known.holdings.on_map(&map, clocks);
            if let Some(saying) = saying {
                hear(&saying, known, clocks);
            }
        })
    }

    /// A node that starts with an empty disk announces the loss.
    pub(super) fn lose_replica_states(&mut self, node: usize) {
        // It learns the others' clocks before it announces anything.
        let newest = self.machines.iter().map(|machine| machine.known.holdings.newest()).max().unwrap_or(Clock::ZERO);
        self.change(node, |known, clocks| {
            clocks.clock.observe(newest);
            known.holdings.on_loss(clocks);
        });
        self.spread(node);
    }

    /// A node processes a report from one of its cores.
    pub(super) fn on_report(&mut self, (node, core): Place, life: u32, report: Reported) -> Result<(), Violation> {
        let machine = &mut self.machines[node];
        if !machine.is_up_as(life) {
            return Ok(());
        }
        if machine.meta_fails_until > self.now {
            // The new state must be stored first.
            let at = machine.meta_fails_until;
            self.agenda.add(at, Happening::Report { node, core, life, report });
            return Ok(());
        }
        let (incarnation, Reported { partition, finding, mark, number }) = (machine.incarnation(), report);
        let decided = &mut machine.cores[core].decided;
        if number <= *decided {
            // As in production, the core treats a report that a later one has overtaken as refused.
            return Ok(());
        }
        *decided = number;
        let mut is_taken = false;
        self.learn_of(node, |known, clocks| {
            is_taken = known.holdings.on_finding((partition, mark), finding, incarnation, clocks);
        })?;
        self.tell(None, || format!("n{node}, partition {partition}: {finding:?}, taken: {is_taken}"));
        Ok(())
    }

    /// A core drops a partition.
    pub(super) fn drop_partition(&mut self, (node, core): Place, partition: PartitionId) -> Result<(), Violation> {
        self.tell(None, || format!("n{node} deletes what it has of partition {partition}"));
        self.machines[node].cores[core].store.inner.drop_partition(partition);
        self.tally.dropped += 1;
        let (compared, doubts) = acknowledged::give_up(&mut self.checkers.model, node, partition);
        let others: Vec<usize> =
            (0..self.machines.len()).filter(|other| *other != node && self.machines[*other].is_up()).collect();
        for doubt in doubts {
            let objects = self.objects_of(doubt.key, &others);
            acknowledged::check_doubt(&self.checkers.model, doubt, node, &objects)?;
        }
        self.checkers.compared.add(Promise::Kept, compared);
        Ok(())
    }

    /// Checks that rebalancing has finished: all target replicas are complete, and no other node holds data.
    pub(super) fn check_rebalancing(&mut self) -> Result<(), Violation> {
        for (node, machine) in self.machines.iter().enumerate().filter(|(_, machine)| !machine.is_burnt) {
            let summary = machine.known.holdings.summary();
            if summary.pending > 0 || summary.draining > 0 {
                let text = format!(
                    "n{node} lacks {} partitions that it owns, and keeps {} of others",
                    summary.pending, summary.draining
                );
                return Err(Violation::new(Promise::Convergence, None, text));
            }
        }
        self.checkers.compared.add(Promise::Convergence, self.machines.len() as u64);
        Ok(())
    }
}

/// Applies another node's replica states.
fn hear(saying: &[u8], known: &mut Known, clocks: &mut Clocks<'_>) {
    let checked = UncheckedHoldings(saying).check(known.holdings.partitions());
    known.holdings.on_saying(&checked.expect("a node says what others can read"), clocks);
}

//! FLUSHALL, which clients send occasionally while faults are injected.
//!
//! The rules are production's ([`annulus_cluster::control_plane::flushall`]). This module stands in for the control
//! plane: a node's state is stored before others learn of it, and eventually reaches each of them; a node's cores apply
//! it before they serve.
//!
//! Invariant: the checkers count a write as flushed only if some node has declared it deleted.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::flushall::{Flush, Going, Leading, above_all, by_birth, dead_to, question};
use annulus_cluster::rebalance::replica_states::FLUSHES_SINCE_VERSION;
use annulus_object::Clock;

use super::machine::Machine;
use super::{Happening, World};
use crate::checkers::{Violation, everything};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::node::{CoreStore, Disk, Protocol};
use crate::ring::{node_id, place_of};
use crate::watched::Watched;

/// The mean time between two FLUSHALL commands.
const GAP: Instant = 2 * SECOND;
/// The maximum delay until a node learns another's state.
const HEARD_AFTER_MAX: Instant = 200 * MILLISECOND;
/// The retry interval for an unreachable node.
const AGAIN: Instant = 50 * MILLISECOND;
/// The client's timeout.
const TIMEOUT: Instant = 10 * SECOND;
/// A clock that is further ahead than this is not followed.
const AHEAD_MS_MAX: u64 = 60_000;

/// A FLUSHALL at the node that leads it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Led {
    leading: Leading,
    began: Instant,
}

impl<D: Disk, P> Machine<D, P> {
    /// The FLUSHALL states of all nodes, as known to this one.
    fn said(&self) -> impl Iterator<Item = (NodeId, Flush)> {
        self.flushes.iter().enumerate().map(|(node, flush)| (node_id(node), *flush))
    }
}

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// Schedules the next FLUSHALL.
    pub(super) fn want_everything(&mut self) {
        let at = self.now + self.everything.waiting(GAP) + 1;
        self.agenda.add(at, Happening::Everything);
    }

    pub(super) fn on_everything(&mut self) {
        if self.is_healing {
            return;
        }
        self.want_everything();
        let node = self.everything.index(self.machines.len());
        let machine = &mut self.machines[node];
        if !machine.is_up() || machine.led.is_some() || !self.upgrade.all_speak(FLUSHES_SINCE_VERSION) {
            return;
        }
        let clock = above_all(machine.said()).max(Clock::from_unix_ms(machine.clock.read(self.now).unix_ms, 0));
        let clock = if machine.known.holdings.supports(Feature::ConflictRules) { by_birth(clock) } else { clock };
        let leading = Leading::begin(node_id(node), clock, &mut machine.flushes[node], false);
        machine.led = Some(Led { leading, began: self.now });
        self.tell(None, || format!("a client of n{node} wants everything deleted"));
        self.spread_flush(node);
        self.go_on_flushing(node);
    }

    /// A node learns another node's FLUSHALL state.
    pub(super) fn on_flush(&mut self, from: usize, node: usize, flush: Flush) -> Result<(), Violation> {
        if self.machines[node].is_burnt {
            return Ok(());
        }
        if !self.machines[node].is_up() || !self.network.passes(self.now, from, node) {
            self.agenda.add(self.now + AGAIN, Happening::Flush { from, node, flush });
            return Ok(());
        }
        let known = &mut self.machines[node].flushes[from];
        *known = flush.max(*known);
        self.go_on_flushing(node);
        self.end_flush(node)
    }

    /// Applies the node's stored FLUSHALL states to the cores of a process that has just started.
    pub(super) fn flush_at_start(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        machine.led = None;
        let heard = machine.flushes[node].heard.map_or(Clock::ZERO, |heard| heard.clock);
        let dead = dead_to(machine.said());
        for core in &mut machine.cores {
            core.store.inner.stamp_above(heard);
            if dead > Clock::ZERO {
                core.store.inner.flush_to(dead);
            }
        }
    }

    /// Advances a node's part of the protocol and gossips any new state.
    fn go_on_flushing(&mut self, node: usize) {
        let keepers: Vec<NodeId> = self.machines[node].known.holdings.keepers().collect();
        let machine = &mut self.machines[node];
        let mut flush = machine.flushes[node];
        if let Some(newest) = question(machine.said()).filter(|newest| flush.heard < Some(*newest)) {
            let stores = machine.cores.iter_mut().map(|core| core.store.inner.stamp_above(newest.clock));
            flush.hear(newest, stores.max().unwrap_or(Clock::ZERO), false);
        }
        let dead = dead_to(machine.said());
        if flush.gone < dead {
            machine.cores.iter_mut().for_each(|core| core.store.inner.flush_to(dead));
            flush.let_go(dead);
        }
        if let Some(mut led) = machine.led.take() {
            let own = flush;
            let said = |other| if other == node_id(node) { own } else { machine.flushes[place_of(other)] };
            let latest = Clock::from_unix_ms(machine.clock.read(self.now).unix_ms + AHEAD_MS_MAX, 0);
            let going = led.leading.go_on(&mut flush, latest, keepers.into_iter(), said);
            let is_over = matches!(going, Going::Overtaken(_) | Going::Ahead(_)) || self.now > led.began + TIMEOUT;
            machine.led = (!is_over).then_some(led);
        }
        if flush != machine.flushes[node] {
            machine.flushes[node] = flush;
            let dead = self.checkers.model.dead.max(flush.dead);
            if dead > std::mem::replace(&mut self.checkers.model.dead, dead) {
                self.tell(None, || format!("n{node} says that everything up to {dead:?} is dead"));
            }
            self.spread_flush(node);
            // Its own new state may be the last one that it was waiting for.
            self.go_on_flushing(node);
        }
    }

    /// Acknowledges the FLUSHALL to the client, if it is complete.
    fn end_flush(&mut self, node: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[node];
        let keepers: Vec<usize> = machine.known.holdings.keepers().map(place_of).collect();
        let is_gone = |led: &Led| {
            let clock = led.leading.clock();
            led.leading.is_decided() && keepers.iter().all(|keeper| machine.flushes[*keeper].gone >= clock)
        };
        let Some(led) = machine.led.filter(is_gone) else { return Ok(()) };
        machine.led = None;
        self.tally.flushed += 1;
        self.tell(None, || format!("n{node} says that everything is deleted"));
        everything::note(&mut self.checkers.model, (led.began, self.now), led.leading.clock())
    }

    /// Gossips a node's FLUSHALL state to the others.
    fn spread_flush(&mut self, from: usize) {
        let flush = self.machines[from].flushes[from];
        for node in (0..self.machines.len()).filter(|other| *other != from) {
            let at = self.now + self.everything.between(1, HEARD_AFTER_MAX);
            self.agenda.add(at, Happening::Flush { from, node, flush });
        }
    }
}

//! The phases of a run: founding, faults, healing, the final reads, and the check of the history.

use std::time::Duration;

use annulus::node::telemetry::metrics::{Metric, MetricIndex};
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::placement::route::Routes;
use annulus_history::{Level, Statistics};

use super::shape::Scenario;
use super::{Workload, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;

/// The time between two looks at a condition that a phase waits for.
const POLL: Instant = 10 * MILLISECOND;
/// The time within which each such condition must hold.
const TIMEOUT: Instant = 90 * SECOND;
/// The other members have stored a later watermark of a node this long after its image was taken.
pub(super) const WITNESSED: Instant = 2_200 * MILLISECOND;
/// The final reads through a node are tried this often. A node avoids a peer for a while after that peer has recovered.
const READ_ATTEMPTS: usize = 20;
const READ_RETRY: Instant = 500 * MILLISECOND;

impl World {
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        let shape = self.shape.clone();
        self.tell(|| format!("{shape:?}"));
        if shape.has_first_join() {
            self.begin_first_join()?;
        } else {
            self.found()?;
        }
        if let Some(workload) = Workload::of(self.seed) {
            return (workload.run)(self);
        }
        if shape.transactions.is_some() {
            return self.run_transactions();
        }
        if self.upgrade.is_mixed() {
            return self.run_upgrade();
        }
        if let Some(mode) = shape.trees {
            self.prepare_rollback()?;
            return self.run_trees(mode);
        }
        if shape.is_cache {
            return self.run_cache();
        }
        if shape.has_collections {
            self.prepare_rollback()?;
            return self.run_collections();
        }
        if shape.changes_copies && shape.uses_primary_quorums {
            self.require_primary_majorities()?;
        }
        self.prepare_rollback()?;
        self.start_policies()?;
        self.start_clients(shape.duration);
        self.schedule_faults();
        self.maybe_start_ranges();
        if shape.changes_copies {
            self.schedule_copies();
        }
        self.injected.add(Kind::Stretch, u64::from(shape.scenario.is_stretched()));
        match shape.scenario {
            Scenario::Local | Scenario::Stretched => {}
            Scenario::SlowNode(kind) => self.begin_slow_node(kind),
            Scenario::Healthy | Scenario::FailingZone(_) => self.start_probes(self.clients.active.end),
        }
        self.run_until(self.clients.active.end)?;
        // A wrong answer says more than a cluster that does not heal, so the history is checked in any case.
        let mut healed = self.heal();
        healed = healed.and_then(|()| self.check_ranges());
        if shape.checks_status {
            healed = healed.and_then(|()| self.check_status()).and_then(|()| self.heal());
        }
        if let Scenario::SlowNode(_) = shape.scenario {
            if shape.kinds.is_empty() {
                healed = healed.and_then(|()| self.check_demotion()).and_then(|()| self.heal());
            }
            healed = healed.and_then(|()| self.wait_for_reinstatement());
        }
        healed = match shape.last_fault {
            Some(Kind::Clone) => healed.and_then(|()| self.run_clone()).and_then(|()| self.heal()),
            Some(_) => healed.and_then(|()| self.run_cluster_restore()).and_then(|()| self.heal()),
            None => healed,
        };
        healed = healed.and_then(|()| self.read_everywhere());
        if self.tally.two_zone_writes > 0 && !self.probes.has_seen_flush {
            healed = healed.and_then(|()| self.read_probes());
        }
        self.tally.virtual_ms = self.now / MILLISECOND;
        self.tally.hedges = self.count(Metric::Hedges);
        self.tally.hedges_denied = self.count(Metric::HedgesDenied);
        self.tally.probations = self.count(Metric::Probations);
        self.tally.demotions = self.count(Metric::Demotions);
        self.tally.count_run(&shape, self.level());
        let statistics = self.check_history()?;
        self.tally.count_history(&statistics);
        healed?;
        self.check_policies()?;
        if shape.scenario == Scenario::Healthy { self.check_healthy(&statistics) } else { Ok(()) }
    }

    /// Takes the images to which a rollback may return, and lets the peers witness later writes.
    pub(super) fn prepare_rollback(&mut self) -> Result<(), Violation> {
        if !self.shape.kinds.contains(&Kind::Rollback) {
            return Ok(());
        }
        self.machines.iter_mut().for_each(super::Machine::take_image);
        self.run_until(self.now + WITNESSED + self.shape.round_trip())
    }

    pub(super) fn serving_nodes(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| self.machines[*node].serving().is_some()).collect()
    }

    /// Runs until `obstacle` finds none. A lasting obstacle breaks `promise`.
    pub(super) fn wait(
        &mut self,
        promise: Promise,
        obstacle: impl Fn(&Self) -> Option<String>,
    ) -> Result<(), Violation> {
        let deadline = self.now + TIMEOUT;
        while let Some(text) = obstacle(self) {
            if self.now >= deadline {
                return Err(Violation::new(promise, None, format!("after {} s: {text}", TIMEOUT / SECOND)));
            }
            self.run_until(self.now + POLL)?;
        }
        Ok(())
    }

    pub(super) fn wait_for_replies(&mut self) -> Result<(), Violation> {
        self.wait(Promise::Answers, |world| Some(format!("no reply to {}", world.clients.unanswered()?)))
    }

    /// A counter, summed over all machines.
    pub(super) fn count(&self, metric: impl Copy + Into<MetricIndex>) -> u64 {
        self.machines.iter().map(|machine| machine.count(metric)).sum()
    }

    pub(super) fn found(&mut self) -> Result<(), Violation> {
        let (founders, machines) = (self.shape.founders, self.shape.machines);
        (0..founders).for_each(|node| self.start(node));
        self.wait(Promise::Convergence, |world| world.unsettled(founders))?;
        (founders..machines).for_each(|node| self.start(node));
        self.wait(Promise::Convergence, |world| world.unsettled(machines))?;
        if self.trace.tells() {
            let view = self.machines[0].serving().expect("the cluster is founded").view.get();
            let replicas = |partition: u16| {
                let nodes = view.routes.owners(partition).iter().map(|node| format!(" n{}", node.raw() - 1));
                format!("p{partition}{}", nodes.collect::<String>())
            };
            let partitions: Vec<String> = (0..).take(view.safety.partitions).map(replicas).collect();
            self.tell(|| format!("clients begin; the replicas are {}", partitions.join(", ")));
        }
        Ok(())
    }

    /// The reason why the first `nodes` nodes are not a healthy cluster.
    pub(super) fn unsettled(&self, nodes: usize) -> Option<String> {
        let mut machines = self.machines[..nodes].iter().enumerate();
        if let Some((index, text)) = machines.find_map(|(index, machine)| Some((index, machine.outage()?))) {
            return Some(format!("n{index} {text}"));
        }
        let mut ring = None;
        for (index, machine) in self.machines[..nodes].iter().enumerate() {
            let node = machine.serving().expect("no node has an outage");
            let view = node.view.get();
            let obstacles = [
                (node.founding().is_some() || view.members.len() < nodes, "does not know every member"),
                (view.members.iter().any(|it| !it.is_up && it.role != Role::Removed), "takes a member for down"),
                (*ring.get_or_insert(view.routes.fingerprint()) != view.routes.fingerprint(), "has another ring"),
                (view.safety.moving > 0 || view.safety.thin > 0, "sees a rebalance"),
                (node.refilling.is_under_way(), "is incomplete"),
                (node.metrics.sum(Metric::ReadOnly) > 0, "takes no writes"),
                (node.metrics.sum(Metric::HintsKept) > 0, "keeps hints"),
                (view.is_settling, "waits for the ring to settle"),
                (view.is_changing_copies(), "changes the replication factor"),
            ];
            if let Some((_, text)) = obstacles.iter().find(|(applies, _)| *applies) {
                return Some(format!("n{index} {text}"));
            }
        }
        None
    }

    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.tell(|| "the faults are over".to_owned());
        self.machines.iter_mut().for_each(|machine| machine.fails_next_write = false);
        self.wait_for_replies()?;
        self.restart_read_only_nodes()?;
        self.call_off_unreachable_copies()?;
        self.wait(Promise::Convergence, |world| world.unsettled(world.shape.machines))
    }

    /// An engine whose log writes have failed too often takes no writes until an operator restarts its node.
    pub(super) fn restart_read_only_nodes(&mut self) -> Result<(), Violation> {
        let read_only = |world: &Self| -> Vec<usize> {
            let is_read_only = |node: &usize| {
                world.machines[*node].serving().is_some_and(|node| node.metrics.sum(Metric::ReadOnly) > 0)
            };
            (0..world.machines.len()).filter(is_read_only).collect()
        };
        if !read_only(self).is_empty() {
            // A disk that was only full recovers by itself.
            self.run_until(self.now + 200 * MILLISECOND)?;
        }
        for node in read_only(self) {
            self.tell(|| format!("n{node} is read-only, and an operator restarts it"));
            self.stop(node, MILLISECOND);
        }
        Ok(())
    }

    /// Reads every key through every node. Afterwards no core may have anything in flight.
    pub(super) fn read_everywhere(&mut self) -> Result<(), Violation> {
        self.tell(|| "the cluster has healed".to_owned());
        (0..self.shape.machines).try_for_each(|node| self.read_through(node))?;
        let since = self.now;
        self.wait(Promise::Bounded, |world| {
            let is_busy = |machine: &super::Machine| {
                machine.process.iter().flat_map(|process| &process.cores).any(|core| core.idle_at < since)
            };
            Some(format!("n{} has requests in flight", world.machines.iter().position(is_busy)?))
        })
    }

    fn read_through(&mut self, node: usize) -> Result<(), Violation> {
        for _ in 0..READ_ATTEMPTS {
            let client = self.read_every_key(node);
            self.wait_for_replies()?;
            if self.clients.failures(client) == 0 {
                return Ok(());
            }
            self.run_until(self.now + READ_RETRY)?;
        }
        Err(Violation::new(Promise::Convergence, None, format!("reads through n{node} still fail after healing")))
    }

    /// The contract that the run has to keep.
    pub(super) fn level(&self) -> Level {
        let is_sloppy = self.wiretap.has_seen_fallback || self.has_written_without_majority || self.upgrade.is_mixed();
        self.level_of_policies().max(if is_sloppy { Level::Sloppy } else { Level::Strict })
    }

    pub(super) fn check_history(&self) -> Result<Statistics, Violation> {
        let (level, (least_ms, most_ms)) = (self.level(), self.faults.clock_errors_ms);
        let clock_slack = Duration::from_millis(most_ms.abs_diff(least_ms));
        annulus_history::check(&self.clients.history, level, clock_slack).map_err(|violation| {
            let key = self.wiretap.key_named_in(&violation.key);
            Violation::new(Promise::History, key, format!("{level:?}, {} nodes, {violation}", self.shape.machines))
        })
    }
}

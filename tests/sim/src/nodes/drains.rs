//! Runs in which an orchestrator replaces one disk after the other, as soon as a health probe allows it.
//!
//! That must lose no write, and the status must report no loss. Then an operator ignores the probes, and replaces two disks at
//! once. Every member must report that loss, also after all have restarted, until it is accepted.

use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;

use super::World;
use super::machine::node_id;
use super::shape::{COPIES, Shape};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};

/// Every seed in this range has this workload.
pub(super) const SEEDS: Range<u64> = 72_000_000_000..73_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 172;
/// Within this time every member knows of a loss, and has stored it.
const SPREAD: Instant = 1500 * MILLISECOND;
/// The beginning of the status line after a loss.
const LOSS: &str = "NOT SAFE. Acknowledged writes may be lost";

/// What the orchestrator waits for before it stops a node.
#[derive(Debug, Clone, Copy)]
enum Probe {
    /// All nodes are ready, as under a PodDisruptionBudget.
    Ready,
    /// All processes run, and that node says that it may stop.
    MayStop,
}

impl World {
    pub(super) fn with_drains(seed: u64, options: &Options) -> Self {
        let nodes = *Random::new(seed, Consumer::Shape, RANDOM_INDEX).pick(&[3, 3, 4, 5]);
        let mut world = Self::with_shape(seed, Shape::without_faults(seed, nodes), options);
        // A run lasts long, and the heartbeats of many cores would take most of its time.
        for machine in &mut world.machines {
            machine.cores = machine.cores.min(if nodes > COPIES { 1 } else { 2 });
        }
        world
    }

    pub(super) fn run_drains(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, RANDOM_INDEX);
        let mut nodes: Vec<usize> = (0..self.shape.machines).collect();
        random.shuffle(&mut nodes);
        let probe = *random.pick(&[Probe::Ready, Probe::MayStop]);
        let mut keys = self.write_keys(nodes[0], "first")?;
        for (turn, &node) in nodes.iter().enumerate() {
            self.wait(Promise::Status, |world| world.objection(probe, node))?;
            self.tell(|| format!("{probe:?} allows it"));
            self.wipe(node, &mut random);
            if random.one_in(2) {
                keys.extend(self.write_keys(nodes[(turn + 1) % nodes.len()], &format!("without{node}:"))?);
            }
        }
        self.heal()?;
        self.expect_loss(false)?;
        let reads: Vec<String> = keys.iter().map(|key| format!("GET {key}")).collect();
        let replies = self.pipeline(nodes[0], "PR 2", &reads)?;
        if let Some((key, reply)) = keys.iter().zip(&replies).find(|(_, reply)| *reply != "$1 v") {
            return Err(Violation::new(Promise::Kept, None, format!("{key} was acknowledged, and reads as {reply}")));
        }
        self.tally.keys += keys.len() as u64;
        for _ in 0..random.between(1, 2) {
            self.force_loss(&mut random)?;
        }
        self.tally.virtual_ms = self.now / MILLISECOND;
        Ok(())
    }

    /// Returns the keys whose writes were acknowledged.
    fn write_keys(&mut self, node: usize, prefix: &str) -> Result<Vec<String>, Violation> {
        let keys: Vec<String> = (0..2 * self.shape.partitions).map(|number| format!("{prefix}{number}")).collect();
        if self.machines[node].serving().is_none() {
            return Ok(Vec::new());
        }
        let writes: Vec<String> = keys.iter().map(|key| format!("SET {key} v")).collect();
        let replies = self.pipeline(node, "PW 2", &writes)?;
        Ok(keys.into_iter().zip(replies).filter(|(_, reply)| reply == "+OK").map(|(key, _)| key).collect())
    }

    /// Why the orchestrator does not stop a node yet.
    fn objection(&self, probe: Probe, next: usize) -> Option<String> {
        self.machines.iter().enumerate().find_map(|(node, machine)| {
            let passes = machine.serving().is_some_and(|serving| match probe {
                Probe::Ready => serving.view.get().is_ready(),
                Probe::MayStop => node != next || serving.view.get().allows_stopping(node_id(node)),
            });
            (!passes).then(|| format!("the probe {probe:?} of n{node} fails"))
        })
    }

    fn wipe(&mut self, node: usize, random: &mut Random) {
        self.tell(|| format!("FAULT n{node} gets an empty disk"));
        self.crash(node, random.between(10 * MILLISECOND, 400 * MILLISECOND), random.one_in(2));
        self.machines[node].replace_disk();
        self.injected.add(Kind::Wipe, 1);
    }

    fn force_loss(&mut self, random: &mut Random) -> Result<(), Violation> {
        let mut replicas = self.replicas_of("first0");
        random.shuffle(&mut replicas);
        // Some node has to remember the cluster.
        let count = if self.shape.machines > replicas.len() && random.one_in(2) { 3 } else { 2 };
        for &node in &replicas[..count] {
            self.wipe(node, random);
        }
        self.heal()?;
        self.expect_loss(true)?;
        self.cut_all_power(random)?;
        self.expect_loss(true)?;
        self.script(random.index(self.shape.machines), "DYN.ADMIN FORGET LOSS GIVE-UP-DATA")?;
        self.expect_loss(false)?;
        self.cut_all_power(random)?;
        self.expect_loss(false)
    }

    fn cut_all_power(&mut self, random: &mut Random) -> Result<(), Violation> {
        self.tell(|| "FAULT all nodes lose power".to_owned());
        for node in 0..self.shape.machines {
            self.crash(node, random.between(MILLISECOND, 300 * MILLISECOND), true);
        }
        self.heal()?;
        self.wait(Promise::Status, |world| world.objection(Probe::Ready, 0))
    }

    /// Checks the status and the metric of every node that serves.
    pub(super) fn expect_loss(&mut self, is_expected: bool) -> Result<(), Violation> {
        self.run_until(self.now + SPREAD)?;
        for node in self.serving_nodes() {
            let status = self.script(node, "DYN.ADMIN STATUS")?;
            let metric = self.machines[node].serving().map(|node| node.metrics.sum(Metric::DataMissing));
            if status.contains(LOSS) != is_expected || metric != Some(is_expected.into()) {
                let line = status.rsplit_once(" text ").map_or(&*status, |(_, line)| line);
                let expected = if is_expected { "a loss" } else { "no loss" };
                let text = format!("n{node} should report {expected}, and has the metric {metric:?} and {line:.300}");
                return Err(Violation::new(Promise::Status, None, text));
            }
        }
        Ok(())
    }
}

//! Runs with a second founding: all nodes boot without their volumes, found the cluster again, and take writes. The operator
//! then mounts the volumes one by one, at any moment of that founding or after it.
//!
//! A node on its real volume never serves a value of the second founding, nor takes one of its members. Both sides report
//! the other in the status, and the real cluster ends with all of its data.

use std::ops::Range;

use annulus::node_meta::{ClusterMeta, NodeMeta};
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_engine::disk::memory::MemoryDisk;

use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{MILLISECOND, SECOND};
use crate::faults::Kinds;
use crate::nodes::World;
use crate::nodes::host::ControlFiles;
use crate::nodes::machine::node_id;
use crate::nodes::shape::Shape;
use crate::seeds::{Consumer, Random};

/// Every seed in this range has a second founding.
pub(in crate::nodes) const SEEDS: Range<u64> = 70_000_000_000..71_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 170;
const COUNTERS: usize = 8;
const REAL_COUNT: u32 = 1000;
/// The ids of the second founding begin here.
const SECOND_IDS: u64 = 100;
const REPORT: &str = "belongs to another founding";

/// A data directory that is not mounted.
struct Volume {
    disk: MemoryDisk,
    meta: NodeMeta,
    files: ControlFiles,
}

impl Volume {
    /// The directory of one of so many founders, which was empty. Name and secret give it the real cluster's id and hash key.
    fn of_founder(real: &NodeMeta, node_id: u64, founders: usize, random: &mut Random) -> Self {
        let ClusterMeta { copies, name_hash, .. } = real.cluster;
        let founding = u8::try_from(founders).expect("nodes are few");
        let cluster = ClusterMeta { copies, name_hash, founding, ..ClusterMeta::default() };
        let meta = NodeMeta { node_id, incarnation: 1, clean: true, clock: 0, cluster, ..real.clone() };
        Self { disk: MemoryDisk::new(random.bits()), meta, files: ControlFiles::default() }
    }
}

fn broken(text: String) -> Result<(), Violation> {
    Err(Violation::new(Promise::History, None, text))
}

impl World {
    pub(in crate::nodes) fn with_second_founding(seed: u64, options: &Options) -> Self {
        let nodes = *Random::new(seed, Consumer::Members, RANDOM_INDEX).pick(&[3, 3, 4, 5]);
        let shape = Shape { founders: nodes, machines: nodes, ..Shape::draw(seed, Kinds(0)) };
        Self::with_shape(seed, shape, options)
    }

    pub(in crate::nodes) fn run_second_founding(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, RANDOM_INDEX);
        let nodes = self.shape.machines;
        for counter in 0..COUNTERS {
            self.script(random.index(nodes), &format!("INCRBY counter:{counter} {REAL_COUNT}"))?;
        }
        self.heal()?;
        self.tell(|| "FAULT all nodes boot without their volumes".to_owned());
        let mut volumes: Vec<(usize, Volume)> = Vec::new();
        for node in 0..nodes {
            let empty = |real: &NodeMeta| Volume::of_founder(real, SECOND_IDS + node as u64, nodes, &mut random);
            volumes.push((node, self.swap_volume(node, empty)));
        }
        (0..nodes).for_each(|node| self.start(node));
        let is_founded = !random.one_in(3);
        if is_founded {
            self.heal()?;
            for counter in 0..COUNTERS {
                self.script(random.index(nodes), &format!("INCR counter:{counter}"))?;
            }
        } else {
            self.run_until(self.now + random.below(600 * MILLISECOND))?;
        }
        random.shuffle(&mut volumes);
        let mut real = Vec::new();
        while let Some((node, volume)) = volumes.pop() {
            self.tell(|| format!("n{node} gets its volume back"));
            self.swap_volume(node, |_| volume);
            self.start(node);
            real.push(node);
            if random.one_in(3) {
                self.network.lossy_until = self.now + random.below(SECOND);
            }
            self.run_until(self.now + *random.pick(&[10 * MILLISECOND, 500 * MILLISECOND, 3 * SECOND]))?;
            self.check_real_nodes(&real)?;
            if is_founded && real.len() == 1 {
                let others: Vec<usize> = volumes.iter().map(|(node, _)| *node).collect();
                self.wait_for_report(&real)?;
                self.wait_for_report(&others)?;
            }
        }
        for node in real.clone() {
            self.wait(Promise::Convergence, |world| world.machines[node].outage())?;
            for counter in 0..COUNTERS {
                let reply = self.script(node, &format!("INCRBY counter:{counter} 0"))?;
                if reply != format!(":{REAL_COUNT}") {
                    return broken(format!("with all volumes back, counter:{counter} is {reply} at n{node}"));
                }
                self.tally.keys += 1;
                self.tally.acknowledged += 1;
            }
        }
        self.check_real_nodes(&real)
    }

    /// Ends a node's process, gives its machine another volume, and returns the one that it had.
    fn swap_volume(&mut self, node: usize, other: impl FnOnce(&NodeMeta) -> Volume) -> Volume {
        if self.machines[node].process.is_none() {
            // The founder has met the real cluster in time, and restarts as the member that had its address.
            self.start(node);
        }
        let machine = &mut self.machines[node];
        let mut stored = machine.process.as_ref().expect("it runs").meta.lock().expect("a panic ends the run");
        let mut volume = other(&stored.1);
        machine.id = NodeId::new(volume.meta.node_id);
        std::mem::swap(&mut stored.1, &mut volume.meta);
        drop(stored);
        std::mem::swap(&mut machine.control().expect("it runs").host().files, &mut volume.files);
        self.halt(node);
        std::mem::swap(&mut self.machines[node].disk, &mut volume.disk);
        volume
    }

    /// A node of the second founding may become known while it has no role, but it never becomes a member.
    fn check_real_nodes(&mut self, real: &[usize]) -> Result<(), Violation> {
        for &node in real {
            let Some(view) = self.machines[node].serving().map(|node| node.view.get()) else { continue };
            let is_real = |id| (0..self.shape.machines).any(|node| node_id(node) == id);
            if let Some(member) = view.members.iter().find(|it| it.role == Role::Active && !is_real(it.node)) {
                return broken(format!("n{node} takes node {} of the second founding for a member", member.node));
            }
            let reply = self.try_script(node, "INCRBY counter:0 0")?;
            if !reply.starts_with('-') && reply != format!(":{REAL_COUNT}") {
                return broken(format!("n{node} has its volume back, and counter:0 is {reply}"));
            }
        }
        Ok(())
    }

    /// Waits until the status of one of these nodes names the other founding.
    fn wait_for_report(&mut self, nodes: &[usize]) -> Result<(), Violation> {
        let deadline = self.now + 30 * SECOND;
        while self.now < deadline {
            for node in self.serving_nodes().into_iter().filter(|node| nodes.contains(node)) {
                if !self.try_script(node, "DYN.ADMIN STATUS")?.contains(REPORT) {
                    continue;
                }
                let view = self.machines[node].serving().map(|node| node.view.get());
                if view.is_some_and(|view| view.own.raw() >= SECOND_IDS && view.is_ready()) {
                    return broken(format!("n{node} knows of the real cluster, and is ready"));
                }
                return Ok(());
            }
            self.run_until(self.now + 200 * MILLISECOND)?;
        }
        Err(Violation::new(Promise::Convergence, None, format!("no status of {nodes:?} reports the other founding")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(seed: u64) -> Result<(), Violation> {
        let mut world = World::with_second_founding(seed, &Options::whole_nodes());
        world.found()?;
        world.run_second_founding()
    }

    #[test]
    #[ignore = "slow"]
    fn two_foundings_never_merge() {
        for seed in SEEDS.take(16) {
            assert_eq!(run(seed).err().map(|violation| format!("{violation:?}")), None, "seed {seed}");
        }
        let _bug = annulus::deliberate_bug("foundings-merge").expect("it is declared").switch_on();
        assert!(SEEDS.take(4).any(|seed| format!("{:?}", run(seed)).contains("of the second founding for a member")));
    }
}

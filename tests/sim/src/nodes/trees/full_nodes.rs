//! Full nodes beside busy trees.
//!
//! While the other faults strike, some or all nodes reach their memory limit or their disk watermark, and get room again.
//! After healing they fill up once more. Then every removal must be served, and growth is served or gets the limit's error.

use annulus_object::Fullness;

use super::{CLIENTS_PER_NODE, KEYS, Operation, TreeMode, Verb, broken};
use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND};
use crate::faults::Kind;
use crate::nodes::World;
use crate::nodes::machine::MEMORY_BYTES;
use crate::seeds::{Consumer, Random};

/// The index of this fault's random stream.
const STREAM: u64 = 10;
/// The mean time between two changes of the set of full nodes.
const CHANGE_INTERVAL: Instant = 300 * MILLISECOND;
/// Within this time every node knows which nodes are full.
pub(in crate::nodes) const REPORTED: Instant = 400 * MILLISECOND;
/// The free space of a full disk, which is 7 % of it.
const FREE_BYTES: u64 = 256 << 20;
/// After healing, all clients send a command at once so many times.
const WAVES: usize = 8;

/// The fault's state in one run.
pub(in crate::nodes) struct FullNodes {
    random: Random,
    changes_at: Instant,
}

impl FullNodes {
    pub(in crate::nodes) fn new(random: Random, changes_at: Instant) -> Self {
        Self { random, changes_at }
    }
}

impl World {
    /// Brings a serving node to a limit. A restart gives it room again.
    pub(in crate::nodes) fn fill(&mut self, node: usize, fullness: Fullness) {
        self.tell(|| format!("FAULT n{node} is full: {fullness:?}"));
        if fullness == Fullness::Disk {
            self.machines[node].disk.set_free_space(FREE_BYTES, FREE_BYTES * 100 / 7);
        } else {
            self.set_memory_limit(node, 0);
        }
    }

    pub(in crate::nodes) fn make_room(&mut self) {
        self.tell(|| "all nodes have room".to_owned());
        for node in 0..self.machines.len() {
            self.free_disk(node);
            self.set_memory_limit(node, MEMORY_BYTES);
        }
    }

    pub(in crate::nodes) fn set_memory_limit(&mut self, node: usize, bytes: usize) {
        let cores = self.machines[node].process.iter_mut().flat_map(|process| &mut process.cores);
        for shard in cores.filter_map(|core| core.shard.as_mut()) {
            shard.engine().set_memory_limit(bytes);
        }
    }

    /// A third of the runs with faults have full nodes. A cache evicts instead.
    pub(super) fn draw_full_nodes(&self, mode: TreeMode) -> Option<FullNodes> {
        let mut random = Random::new(self.seed, Consumer::Faults, STREAM);
        // The trees need time to grow.
        let changes_at = self.now + CHANGE_INTERVAL + random.waiting(CHANGE_INTERVAL);
        (mode != TreeMode::Cache && !self.shape.kinds.is_empty() && random.one_in(3))
            .then_some(FullNodes { random, changes_at })
    }

    /// Changes the set of full nodes, if that is due.
    pub(in crate::nodes) fn step_full_nodes(&mut self, fault: &mut FullNodes) {
        if self.now < fault.changes_at {
            return;
        }
        fault.changes_at = self.now + fault.random.waiting(CHANGE_INTERVAL);
        self.make_room();
        if !fault.random.one_in(3) {
            self.fill_some(&mut fault.random);
        }
    }

    /// Returns the limits that nodes have reached.
    fn fill_some(&mut self, random: &mut Random) -> Vec<Fullness> {
        let limits = [Fullness::Memory, Fullness::Disk];
        let limits = *random.pick(&[&limits[..1], &limits[1..], &limits[..]]);
        let mut nodes = self.serving_nodes();
        random.shuffle(&mut nodes);
        nodes.truncate(*random.pick(&[1, 2, usize::MAX]));
        let mut reached = Vec::new();
        for node in nodes {
            let fullness = *random.pick(limits);
            self.fill(node, fullness);
            self.injected.add(Kind::FullDisk, u64::from(fullness == Fullness::Disk));
            reached.push(fullness);
        }
        reached
    }

    /// Fills nodes of a healthy cluster, and checks the replies to producers and consumers at all nodes.
    pub(super) fn check_full_nodes(&mut self, FullNodes { mut random, .. }: FullNodes) -> Result<(), Violation> {
        let is_removal = |operation: &Operation| matches!(operation.verb, Verb::Pop(_) | Verb::Remove(_));
        let has_error =
            |operation: &Operation, word: &str| operation.reply.as_ref().is_some_and(|it| it.starts_with(word));
        let nodes = self.serving_nodes();
        // A link that the faults have broken may still be down.
        for (node, (name, ..)) in nodes.iter().flat_map(|node| KEYS.map(|key| (*node, key))) {
            self.script(node, &format!("EVAL return 1 {name}"))?;
        }
        let (reached, first) = (self.fill_some(&mut random), self.trees.operations.len());
        self.run_until(self.now + REPORTED)?;
        for _ in 0..WAVES {
            for place in nodes.iter().flat_map(|node| (0..CLIENTS_PER_NODE).map(|client| (*node, client))) {
                self.send_to_tree(place, TreeMode::Durable, &mut random);
            }
            self.wait_for_replies()?;
        }
        let is_minority = reached.len() == 1 && nodes.len() >= 3;
        let are_all_disks_full = reached == vec![Fullness::Disk; nodes.len()];
        for (number, operation) in self.trees.operations.iter().enumerate() {
            let is_right = match operation.verb {
                _ if number < first => !(is_removal(operation) && has_error(operation, "-OOM")),
                Verb::Add(..) if are_all_disks_full => has_error(operation, "-MISCONF"),
                Verb::Add(..) if !is_minority => {
                    operation.is_acknowledged() || has_error(operation, "-OOM") || has_error(operation, "-MISCONF")
                }
                Verb::Other => true,
                _ => operation.is_acknowledged(),
            };
            if !is_right {
                return broken(format!("beside the full nodes {reached:?}: {operation:?}"));
            }
        }
        self.make_room();
        self.run_until(self.now + REPORTED)?;
        self.heal()
    }
}

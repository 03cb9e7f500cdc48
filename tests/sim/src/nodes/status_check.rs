//! Holds the status line against the truth. A fault lasts, an operator takes a node down if some member's status allows it,
//! and then every key must be readable and writable.
//!
//! The history's checker sees the reads, so it notices a lost write.

use super::World;
use super::machine::node_id;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::seeds::{Consumer, Random};

/// The status may take this long to show a fault: a member is unresponsive after five missed reports.
const DETECTION: Instant = 7 * SECOND;
/// The others route around the stopped node within this time.
const FAILOVER: Instant = 2 * SECOND;
/// The fault ends by itself after the check.
const FAULT: Instant = DETECTION + FAILOVER + 4 * SECOND;

impl World {
    /// Runs on a healthy cluster, and leaves one that heals.
    pub(super) fn check_status(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, 1);
        let (nodes, until) = (self.machines.len(), self.now + FAULT);
        let faulty = random.index(nodes);
        let has_fault = self.begin_lasting_fault(faulty, until, &mut random)?;
        self.run_until(self.now + DETECTION)?;
        let others: Vec<usize> = self.serving_nodes().into_iter().filter(|node| *node != faulty).collect();
        let allows = |asked: usize, node: usize| {
            self.machines[asked].serving().is_some_and(|asked| asked.view.get().allows_stopping(node_id(node)))
        };
        let allowed: Vec<usize> =
            others.iter().copied().filter(|node| (0..nodes).any(|asked| allows(asked, *node))).collect();
        if !has_fault && allowed.len() < others.len() {
            return Err(Violation::new(Promise::Status, None, "a healthy cluster allows no node to stop".to_owned()));
        }
        if !allowed.is_empty() {
            let stopped = *random.pick(&allowed);
            self.tell(|| format!("the status allows it, and an operator kills n{stopped}"));
            self.crash(stopped, until - self.now, false);
            self.run_until(self.now + FAILOVER)?;
            others
                .into_iter()
                .filter(|node| *node != stopped)
                .try_for_each(|node| self.expect_service(node, stopped))?;
        }
        self.run_until(until.max(self.now) + MILLISECOND)
    }

    /// False where the cluster stays healthy.
    fn begin_lasting_fault(&mut self, node: usize, until: Instant, random: &mut Random) -> Result<bool, Violation> {
        let nodes = self.machines.len();
        let mut clog = |others: &[usize]| {
            for (from, to) in others.iter().flat_map(|other| [(node, *other), (*other, node)]) {
                self.network.links[from][to].clogged_until = until;
            }
        };
        let others: Vec<usize> = (0..nodes).filter(|other| *other != node).collect();
        let text = match random.below(5) {
            0 => return Ok(false),
            1 => {
                clog(&others);
                "passes gossip but no TCP"
            }
            2 => {
                clog(&[*random.pick(&others)]);
                "passes no TCP to one other node"
            }
            3 => {
                self.crash(node, until - self.now, false);
                "is killed"
            }
            _ => {
                let has_no_space = random.one_in(2);
                self.fill_disk(node, until, has_no_space);
                // Compaction frees a large share of so small a disk, and the fault has to last.
                self.run_until(self.now + SECOND)?;
                self.fill_disk(node, until, has_no_space);
                "has a full disk"
            }
        };
        self.tell(|| format!("FAULT n{node} {text}, and the status has to show it"));
        Ok(true)
    }

    fn expect_service(&mut self, node: usize, stopped: usize) -> Result<(), Violation> {
        let clients = [self.read_every_key(node), self.write_new_keys(node)];
        self.wait_for_replies()?;
        match clients.into_iter().map(|client| self.clients.failures(client)).sum() {
            0 => Ok(()),
            count => {
                let text = format!(
                    "the status allowed stopping n{stopped}, and {count} commands failed at n{node} without it"
                );
                Err(Violation::new(Promise::Status, None, text))
            }
        }
    }
}

//! Faults that an operator causes on a healthy cluster while clients work: a cloned data directory, and the restore of all
//! nodes from snapshots.
//!
//! The clients' history goes on through both, so its checker notices a lost write or a stale read.

pub(super) mod foundings;

use super::machine::Machine;
use super::network::Link;
use super::phases::WITNESSED;
use super::shape::COPIES;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};

/// A pause between two restored nodes in which tombstone GC would run several times.
const LONG_PAUSE: Instant = 150 * SECOND;
/// Clients work for this long at each step.
const WORK: Instant = 300 * MILLISECOND;

impl World {
    /// Starts an image of a running member on another machine. The clone has to end, and the member has to stay.
    ///
    /// The clone cannot reach the member, or it would end at boot. It may reach nobody at first.
    pub(super) fn run_clone(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, 2);
        let (original, clone) = (random.index(self.shape.machines), self.machines.len());
        self.machines[original].take_image();
        if random.one_in(2) {
            // The clone and the member then start with the same generation.
            self.stop(original, MILLISECOND);
        }
        self.run_clients(*random.pick(&[WORK, WITNESSED]))?;
        self.heal()?;
        let machine = Machine::clone_of(&mut self.machines[original], self.seed, clone);
        self.machines.push(machine);
        let isolated_until = self.now + *random.pick(&[0, 0, SECOND]);
        let link = |other| Link {
            cut_until: if other == original { Instant::MAX } else { isolated_until },
            ..Link::default()
        };
        (0..).zip(&mut self.network.links).for_each(|(from, links)| links.push(link(from)));
        self.network.links.push((0..=clone).map(link).collect());
        self.tell(|| format!("FAULT n{clone} starts on an image of n{original}"));
        self.injected.add(Kind::Clone, 1);
        self.start(clone);
        self.run_clients(isolated_until - self.now + WORK)?;
        self.wait(Promise::Convergence, |world| {
            world.machines[clone].process.as_ref().map(|_| format!("the clone of n{original} still runs"))
        })
    }

    /// Destroys the cluster, and restores it node by node under another name. Some snapshots are older than the others.
    pub(super) fn run_cluster_restore(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, 3);
        let mut nodes: Vec<usize> = (0..self.shape.machines).collect();
        // Each partition keeps a replica whose snapshot has every acknowledged write.
        let early: Vec<usize> = (0..random.index(COPIES)).map(|_| *random.pick(&nodes)).collect();
        early.iter().for_each(|node| self.machines[*node].take_image());
        self.run_clients(WORK)?;
        self.heal()?;
        self.run_until(self.now + WORK)?;
        self.check_history()?;
        self.tell(|| format!("FAULT the cluster burns; the snapshots of {early:?} are older than the others"));
        self.injected.add(Kind::ClusterRestore, 1);
        self.cluster_name = "restored";
        for node in &nodes {
            if !early.contains(node) {
                self.machines[*node].take_image();
            }
            self.halt(*node);
            self.machines[*node].restore_into(self.cluster_name);
        }
        // Without a majority of complete replicas, writes have the guarantees of a sloppy quorum. Reads, and deletes
        // that do not overlap, stay strict.
        self.has_written_without_majority = random.one_in(3);
        let long_pause_before = random.one_in(4).then(|| 1 + random.index(nodes.len() - 1));
        while !nodes.is_empty() {
            if long_pause_before == Some(nodes.len()) {
                self.run_until(self.now + LONG_PAUSE)?;
            }
            self.after(0, Event::Start(nodes.swap_remove(random.index(nodes.len()))));
            self.use_restored_nodes(*random.pick(&[MILLISECOND, WORK, 5 * WORK]))?;
        }
        self.use_restored_nodes(WORK)?;
        self.heal()?;
        self.run_clients(WORK)
    }

    fn use_restored_nodes(&mut self, duration: Instant) -> Result<(), Violation> {
        if self.has_written_without_majority {
            return self.run_clients(duration);
        }
        self.serving_nodes().into_iter().for_each(|node| _ = self.read_every_key(node));
        self.run_until(self.now + duration)?;
        if let Some(node) = self.serving_nodes().pop().filter(|_| duration > WORK) {
            self.delete_some_keys(node);
            self.wait_for_replies()?;
        }
        Ok(())
    }

    fn run_clients(&mut self, duration: Instant) -> Result<(), Violation> {
        self.start_clients(duration);
        self.run_until(self.clients.active.end)
    }
}

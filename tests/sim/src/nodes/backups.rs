//! Runs in which one backup follows the other, under the seed's faults and under faults that are aimed at each cut.
//!
//! A backup that says it is consistent must pass the checks of `workload`. After healing, a backup must be consistent.

mod workload;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use annulus::limits::CUT_WITHIN;
use annulus::node::Node;
use annulus::{BackupConnection, SimulatedBackups};

use self::workload::BackupWorkload;
use super::clients::Purpose;
use super::cores::micros;
use super::shape::{COPIES, Shape};
use super::{World, mixed_kinds};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// Every seed in this range has this workload.
pub(super) const SEEDS: Range<u64> = 75_000_000_000..76_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 175;
/// A backup's connection is polled this often.
const POLL: Instant = 200;

/// The state of a run with backups.
#[derive(Default)]
pub(super) struct Backups {
    workload: Option<BackupWorkload>,
    /// The replies to the backup's last pipeline so far.
    replies: Vec<Vec<u8>>,
    counts: Counts,
}

/// The backups of a run. `NodeTally` is released, and cannot take them.
#[derive(Debug, Default)]
struct Counts {
    consistent: u64,
    /// Those of them that were deltas.
    deltas: u64,
    /// The partitions that a member has uploaded for the leader.
    uploads: u64,
    /// Those that have failed, or were not consistent.
    failed: u64,
}

impl Backups {
    pub(super) fn on_reply(&mut self, reply: &[u8]) {
        self.replies.push(reply.to_vec());
    }
}

/// The connection of one backup.
struct Connection<'a> {
    world: &'a mut World,
    node: usize,
    process: Arc<Node>,
    client: Option<usize>,
    violation: Option<Violation>,
}

impl Connection<'_> {
    fn is_alive(&self) -> bool {
        let serving = self.world.machines[self.node].serving();
        self.violation.is_none() && serving.is_some_and(|process| Arc::ptr_eq(process, &self.process))
    }

    fn run_for(&mut self, time: Instant) {
        if self.is_alive() {
            self.violation = self.world.run_until(self.world.now + time).err();
        }
    }
}

impl BackupConnection for Connection<'_> {
    fn now_ms(&self) -> u64 {
        self.world.machines[self.node].read_clock(self.world.now).unix_ms
    }

    fn exchange(&mut self, commands: &[u8], replies: usize) -> Option<Vec<u8>> {
        // The real connection is a socket pair, which no fault of the network breaks.
        while self.is_alive() {
            let connected = self.client.filter(|client| self.world.clients.is_connected(*client));
            let client = *self.client.insert(connected.unwrap_or_else(|| self.world.add_visitor(self.node).0));
            self.world.backups.replies.clear();
            self.world.send_encoded(client, commands, replies, Purpose::Backup);
            while self.is_alive() && self.world.clients.is_connected(client) {
                if self.world.backups.replies.len() == replies {
                    return Some(self.world.backups.replies.concat());
                }
                self.run_for(POLL);
            }
            self.run_for(POLL);
        }
        None
    }

    fn pause(&mut self, time: Duration) {
        self.run_for(micros(time));
    }

    fn visit(&mut self, member: u64, work: &mut dyn FnMut(&Node, &mut dyn BackupConnection)) {
        let serving =
            self.world.machines.iter().enumerate().filter_map(|(node, machine)| Some((node, machine.serving()?)));
        let mut serving = serving.map(|(node, process)| (node, Arc::clone(process)));
        let Some((node, process)) = serving.find(|(_, process)| process.view.get().own.raw() == member) else { return };
        let violation = self.violation.take();
        let mut connection =
            Connection { world: self.world, node, process: Arc::clone(&process), client: None, violation };
        work(&process, &mut connection);
        let Connection { client, violation, .. } = connection;
        self.violation = violation;
        client.into_iter().for_each(|client| self.world.disconnect(client));
    }
}

impl World {
    pub(super) fn with_backups(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed, Consumer::Shape, RANDOM_INDEX);
        let further = Kinds::of(&[Kind::Stretch]).0 & options.kinds.0;
        let mut shape = Shape::draw(random.bits(), Kinds(mixed_kinds(options.kinds).0 | further));
        shape.uses_primary_quorums = shape.machines > COPIES;
        shape.duration *= 2;
        // That keeps the usual clients away.
        shape.has_collections = true;
        shape.has_small_pages = true;
        shape.least_downtime = micros(CUT_WITHIN);
        let mut world = Self::with_shape(seed, shape, options);
        for machine in &mut world.machines {
            machine.flags.push(("transactions", "strict".to_owned()));
            machine.cores = machine.cores.min(2);
        }
        world
    }

    pub(super) fn run_backups(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, RANDOM_INDEX);
        let mut backups = SimulatedBackups::default();
        self.start_backup_workload(Random::new(self.seed, Consumer::Workload, RANDOM_INDEX))?;
        self.schedule_faults();
        let mut leader = 0;
        while self.now < self.clients.active.end {
            self.run_until(self.now + random.waiting(50 * MILLISECOND))?;
            let mut leaders = self.serving_nodes();
            leaders.retain(|node| self.is_active_member(*node));
            if !leaders.is_empty() {
                // Only the leader of the last run can make a delta.
                if !leaders.contains(&leader) || random.one_in(4) {
                    leader = *random.pick(&leaders);
                }
                self.aim_at_cut(leader, &mut random);
                // Faults may fail a backup.
                let _ = self.back_up(&mut backups, leader, &mut random)?;
            }
        }
        self.heal()?;
        // A node avoids a peer for a while after that peer has recovered.
        self.run_until(self.now + 2 * SECOND)?;
        let leader = (0..self.shape.machines).find(|node| self.is_active_member(*node)).expect("a member is left");
        let healed = self.back_up(&mut backups, leader, &mut random)?;
        self.tally.virtual_ms = self.now / MILLISECOND;
        let Counts { consistent, deltas, uploads, failed } = self.backups.counts;
        self.tell(|| {
            format!("{consistent} consistent backups with {deltas} deltas and {uploads} uploads; {failed} failed")
        });
        healed.map_err(|why| Violation::new(Promise::Convergence, None, format!("after healing, {why}")))
    }

    fn is_active_member(&self, node: usize) -> bool {
        let view = self.machines[node].serving().map(|process| process.view.get());
        view.is_some_and(|view| view.active().any(|member| member.node == view.own))
    }

    /// Delays the leader's messages to some members, so that they hear of the cut from other members, or too late. Some
    /// connections between those then break, or a member restarts.
    fn aim_at_cut(&mut self, leader: usize, random: &mut Random) {
        let mut others: Vec<usize> = (0..self.shape.machines).filter(|node| *node != leader).collect();
        if others.is_empty() || random.one_in(3) {
            return;
        }
        random.shuffle(&mut others);
        let until = (self.now + *random.pick(&[30, 100, 300, 1200]) * MILLISECOND).min(self.clients.active.end);
        let late = &others[..1 + random.index(others.len())];
        for node in late {
            let link = &mut self.network.links[leader][*node];
            link.clogged_until = link.clogged_until.max(until);
        }
        self.tell(|| format!("FAULT the links from n{leader} to {late:?} are clogged at the cut"));
        let kinds = self.shape.kinds.iter().filter(|kind| matches!(kind, Kind::Reset | Kind::Crash));
        let mut chosen = Vec::new();
        for kind in kinds {
            if random.one_in(3) {
                chosen.push(*kind);
            }
        }
        for kind in chosen {
            self.after(random.waiting(10 * MILLISECOND), super::Event::Fault(kind));
        }
    }

    /// Makes and checks a backup. The inner error says why it has failed, or is not consistent.
    fn back_up(
        &mut self,
        backups: &mut SimulatedBackups,
        node: usize,
        random: &mut Random,
    ) -> Result<Result<(), String>, Violation> {
        self.tell(|| format!("n{node} begins a backup"));
        let began = self.now;
        let process = Arc::clone(self.machines[node].serving().expect("the leader serves"));
        for process in self.machines.iter().filter_map(|machine| machine.serving()) {
            if random.one_in(4) {
                SimulatedBackups::share_uploads(process);
            }
        }
        let time_per_byte = Duration::from_nanos(*random.pick(&[0, 500, 5000]));
        let mut connection =
            Connection { world: self, node, process: Arc::clone(&process), client: None, violation: None };
        let run = backups.run(&process, &mut connection, time_per_byte);
        let Connection { client, violation, .. } = connection;
        violation.map_or(Ok(()), Err)?;
        client.into_iter().for_each(|client| self.disconnect(client));
        let outcome = match run {
            Ok(run) if run.is_consistent => {
                self.backups.counts.consistent += 1;
                self.backups.counts.deltas += u64::from(run.is_delta);
                self.backups.counts.uploads += run.uploads;
                self.tally.keys += run.keys.len() as u64;
                let workload = self.backups.workload.as_ref().expect("the clients have begun");
                workload.check(&run.keys, began).map_err(|text| {
                    Violation::new(
                        Promise::History,
                        None,
                        format!("in the backup that n{node} began at {began} µs, {text}"),
                    )
                })?;
                Ok(())
            }
            Ok(_) => Err("a backup is not consistent".to_owned()),
            Err(why) => Err(format!("a backup has failed: {why}")),
        };
        self.backups.counts.failed += u64::from(outcome.is_err());
        self.tell(|| outcome.clone().err().unwrap_or_else(|| "the backup is consistent".to_owned()));
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn most_backups_are_consistent_and_some_are_deltas_or_have_uploads() {
        let mut total = Counts::default();
        for seed in SEEDS.take(16) {
            let mut world = World::with_backups(seed, &Options::default());
            assert!(world.run().is_ok(), "seed {seed}");
            let counts = world.backups.counts;
            total.consistent += counts.consistent;
            total.deltas += counts.deltas;
            total.uploads += counts.uploads;
            total.failed += counts.failed;
        }
        assert!(total.consistent > 2 * total.failed && total.deltas > 0 && total.uploads > 0, "{total:?}");
    }
}

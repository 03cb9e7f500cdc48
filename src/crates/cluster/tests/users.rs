//! The replication of users in a seeded model: three to five nodes, lost and reordered messages, partitions, restarts and
//! lost disks. Each deliberate bug of `Mutation::OF_USERS` must fail a seed.

use std::collections::BTreeSet;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::random::Random;
use annulus_cluster::control_plane::control_message::users_body;
use annulus_cluster::control_plane::users::{
    ChangeProgress, UserEdit, UserMembers, UserName, UserReplication, UserTable,
};
use annulus_cluster::data_plane::event::Now;

const SEEDS: u64 = 300;
/// In 2027: a hybrid logical clock stands still before 2020.
const START_UNIX_MS: u64 = 1_800_000_000_000;
const STEP_US: u64 = 50_000;
const FAULTY_STEPS: u64 = 1000;
const QUIET_STEPS: u64 = 400;

/// A client's change in progress.
struct Change {
    edit: UserEdit,
    /// The changes that were acknowledged before it began.
    earlier: UserTable,
    written: Option<UserTable>,
}

struct Machine {
    users: UserReplication,
    change: Option<Change>,
    cut_until_us: u64,
}

struct World {
    random: Random,
    now_us: u64,
    machines: Vec<Machine>,
    in_flight: Vec<(usize, usize, Vec<u8>)>,
    /// Tombstones are purged, and the wall clock runs fast enough for that.
    purges: bool,
    acknowledged: UserTable,
    created: BTreeSet<UserName>,
    /// The users whose delete was acknowledged. No client creates them again.
    deleted: BTreeSet<UserName>,
}

fn id(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1)
}

impl World {
    fn start(&mut self, index: usize, table: UserTable, is_complete: bool) -> Machine {
        let mut users = UserReplication::new(id(index), table, is_complete, self.now_us, self.random.draw());
        if self.purges {
            users.tombstones_kept = 0;
        }
        Machine { users, change: None, cut_until_us: self.machines.get(index).map_or(0, |before| before.cut_until_us) }
    }

    fn disturb(&mut self) {
        let index = self.random.below(self.machines.len() as u64) as usize;
        let is_settled = |machine: &Machine| {
            machine.users.is_complete()
                && !machine.users.is_stale()
                && machine.change.as_ref().is_none_or(|it| it.written.is_none())
        };
        // The node that is away keeps its old table, and the others keep the majority that a delete needs.
        let is_one_away = self.purges && self.machines[0].cut_until_us > self.now_us;
        let may_lose_table = self.machines.iter().all(is_settled) && !is_one_away;
        match self.random.below(100) {
            // A purge needs a tombstone that has aged, so these runs have one node that is away for long.
            0..2 if self.purges => self.machines[0].cut_until_us = self.now_us + self.random.below(2) * 12_000_000,
            0..2 => self.machines[index].cut_until_us = self.now_us + self.random.below(8_000_000),
            2 => {
                let users = &self.machines[index].users;
                let is_stale = users.is_stale();
                self.machines[index] = self.start(index, users.table().clone(), users.is_complete());
                if is_stale {
                    self.machines[index].users.mark_stale();
                }
            }
            3..6 if may_lose_table => self.machines[index] = self.start(index, UserTable::default(), false),
            30..33 if may_lose_table => {
                // A restore of a snapshot from before the first user.
                self.machines[index] = self.start(index, UserTable::default(), true);
                self.machines[index].users.mark_stale();
            }
            6..30 if self.machines[index].change.is_none() => {
                let name = format!("user-{}", self.now_us / 3_000_000 + self.random.below(2)).into_bytes().into();
                let rules = (self.random.below(4) > 0).then(|| self.now_us.to_le_bytes().into());
                let (edit, earlier) = (UserEdit { name, rules }, self.acknowledged.clone());
                self.machines[index].change = Some(Change { edit, earlier, written: None });
                self.machines[index].users.begin_change(self.now_us);
            }
            _ => {}
        }
    }

    fn deliver(&mut self, loses: bool) {
        for (from, to, message) in std::mem::take(&mut self.in_flight) {
            let is_cut = [from, to].iter().any(|index| self.machines[*index].cut_until_us > self.now_us);
            match self.random.below(10) {
                _ if is_cut => {}
                0..2 if loses => {}
                2..6 => self.in_flight.push((from, to, message)),
                _ => {
                    let body = users_body(&message).expect("it is a message of users");
                    self.machines[to].users.on_message(id(from), body).expect("it is well-formed");
                }
            }
        }
    }

    fn run_machine(&mut self, index: usize) -> Result<(), &'static str> {
        let voters: Vec<NodeId> = (0..self.machines.len()).map(id).collect();
        let others: Vec<NodeId> = voters.iter().copied().filter(|node| *node != id(index)).collect();
        let members = UserMembers { voters, reachable: others.clone(), others, has_older: false };
        let skew_ms = index as u64 * 700;
        let now = Now {
            steady_us: self.now_us,
            unix_ms: START_UNIX_MS + skew_ms + self.now_us / if self.purges { 1 } else { 1000 },
        };
        let Machine { users, change, .. } = &mut self.machines[index];
        match users.advance_change(self.now_us, &members) {
            ChangeProgress::Idle | ChangeProgress::Waiting => {}
            ChangeProgress::Read => {
                let (mut read, mut merged) = (change.take().expect("a change is in progress"), users.table().clone());
                merged.merge(&read.earlier);
                if !self.purges && merged != *users.table() {
                    return Err("a read has missed an acknowledged change");
                }
                if users.table().rules(&read.edit.name).is_some()
                    || read.edit.rules.is_some() && self.created.insert(read.edit.name.clone())
                {
                    let edits = [read.edit.clone()];
                    read.written = users.table().prepare(&edits, id(index), now.unix_ms).ok();
                    users.write(now, &edits).expect("no limit is reached");
                    *change = Some(read);
                }
            }
            ChangeProgress::Stored => {
                let Change { edit, written, .. } = change.take().expect("a change is in progress");
                self.acknowledged.merge(&written.expect("it was written"));
                self.deleted.extend(edit.rules.is_none().then_some(edit.name));
            }
            ChangeProgress::NoQuorum | ChangeProgress::InDoubt => *change = None,
        }
        users.tick(now, &members);
        self.in_flight
            .extend(users.take_messages().into_iter().map(|(to, message)| (index, to.raw() as usize - 1, message)));
        Ok(())
    }
}

/// Returns the number of acknowledged deletes.
fn run(seed: u64) -> Result<usize, &'static str> {
    let (random, purges) = (Random::new(seed), seed.is_multiple_of(4));
    let (acknowledged, created, deleted) = Default::default();
    let mut world = World {
        random,
        now_us: 0,
        machines: Vec::new(),
        in_flight: Vec::new(),
        purges,
        acknowledged,
        created,
        deleted,
    };
    for index in 0..3 + seed as usize % 3 {
        let machine = world.start(index, UserTable::default(), true);
        world.machines.push(machine);
    }
    for step in 0..FAULTY_STEPS + QUIET_STEPS {
        world.now_us += STEP_US;
        if step < FAULTY_STEPS {
            world.disturb();
        }
        world.deliver(step < FAULTY_STEPS);
        (0..world.machines.len()).try_for_each(|index| world.run_machine(index))?;
    }
    let first = world.machines[0].users.table();
    if !world
        .machines
        .iter()
        .all(|machine| machine.users.table() == first && machine.users.may_serve() && machine.users.is_complete())
    {
        return Err("the nodes have not converged");
    }
    if world.deleted.iter().any(|name| first.rules(name).is_some()) {
        Err("a deleted user is back")
    } else {
        Ok(world.deleted.len())
    }
}

#[test]
#[ignore = "slow"]
fn acknowledged_changes_hold_on_every_node() {
    let deletes: usize = (0..SEEDS).map(|seed| run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).sum();
    assert!(deletes > SEEDS as usize, "only {deletes} deletes were acknowledged");
}

#[cfg(feature = "mutations")]
#[test]
#[ignore = "slow"]
fn a_seed_finds_each_deliberate_bug() {
    use annulus_cluster::base::mutation::{Mutation, switch};
    for mutation in Mutation::OF_USERS {
        let _switched = switch(Some(*mutation));
        assert!((0..SEEDS).any(|seed| run(seed).is_err()), "{}", mutation.name());
    }
}

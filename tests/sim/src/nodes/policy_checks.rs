//! Scripted checks of the guarantees that weaker policies keep: last-writer-wins across a network partition, and the
//! writes of an `interval` keyspace that survive a power loss. They run on a healed cluster, on keys of their own.

use annulus::node::slot;
use annulus_cluster::placement::route::Routes;
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Engine, Versions};

use super::clients::Purpose;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::seeds::Random;

/// A scripted command is tried this often. A node avoids a peer for a while after that peer has recovered.
const ATTEMPTS: usize = 20;
const RETRY: Instant = 250 * MILLISECOND;
/// The time between two looks for a reply: far less than an operation of a slow disk takes.
const POLL: Instant = 500;
const CUT_RENEWAL: Instant = 100 * MILLISECOND;
const SLOW_DISK: Instant = 40 * MILLISECOND;
/// The replicas of a healed cluster agree within this time, without anti-entropy.
const SETTLING: Instant = 5 * SECOND;
/// Keys with a random sequence of conflicting writes.
const RANDOM_CONFLICTS: usize = 4;
const LWW: &str = "lww:";
/// Keyspaces within that one which keep siblings at first: one is dropped during the network partition, one after it.
const DROPPED_DURING: &str = "lww:during:";
const DROPPED_AFTER: &str = "lww:after:";
const NULL: &str = "$-1";

/// The writes of one key, in which `$k` stands for it, and their outcome.
struct Conflict {
    key: String,
    before: &'static [&'static str],
    /// The two sides of the network partition take turns; `first_side` begins.
    during: Vec<String>,
    first_side: usize,
    /// The reply of GET.
    value: String,
    /// The siblings that each replica keeps, unless that depends on the Paxos proposer.
    siblings: Option<usize>,
}

fn bulk(value: &str) -> String {
    format!("${} {value}", value.len())
}

/// Keys that share the hash tag `tag`. Side 0 is the minority.
fn draw_conflicts(random: &mut Random, tag: u64) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    let mut add = |prefix: &str, before, first_side, during: &[&str], value: &str, siblings| {
        let key = format!("{prefix}{{{tag}}}{}", conflicts.len());
        let during = during.iter().map(|command| (*command).to_owned()).collect();
        conflicts.push(Conflict { key, before, during, first_side, value: value.to_owned(), siblings });
    };
    let (base, new): (&[&str], _) = (&["SET $k base"], bulk("new"));
    for _ in 0..RANDOM_CONFLICTS {
        let earlier = (0..random.between(1, 2)).map(|_| *random.pick(&["SET $k old", "SET $k old", "DEL $k"]));
        let mut during: Vec<&str> = earlier.collect();
        let lasts = [("SET $k new", &*new), ("SET $k new EX 999", &*new), ("SET $k new PX 1", NULL), ("DEL $k", NULL)];
        let (last, value) = *random.pick(&lasts);
        during.push(last);
        add(LWW, *random.pick(&[&[], base]), random.index(2), &during, value, Some(1));
    }
    add(LWW, &[], random.index(2), &["SET $k old", "DEL $k"], NULL, Some(1));
    // A rewrite of an old value neither wins nor, with its higher dot, is discarded.
    add(LWW, base, random.index(2), &["SET $k new", "EXPIRE $k 999"], &new, Some(2));
    // A new proposer writes the tombstone again, and that is no new delete.
    add(LWW, &["SET $k base", "DEL $k"], 0, &["SET $k new", "EXPIRE $k 999"], &new, None);
    // The later value has a purge time, so it must not discard one without.
    add(DROPPED_DURING, &[], random.index(2), &["SET $k old", "SET $k new EX 999"], &new, Some(2));
    // A Paxos tombstone from the earlier conflict rule may be a rewrite, so it discards nothing.
    let rewritten = &["SET $k base", "DEL $k"];
    add(DROPPED_AFTER, rewritten, 0, &["SET $k new", "EXPIRE $k 999"], &new, None);
    add(DROPPED_AFTER, base, 0, &["SET $k old", "DEL $k"], &bulk("old"), Some(2));
    add(DROPPED_AFTER, base, random.index(2), &["SET $k old", "SET $k new"], &new, Some(1));
    conflicts
}

fn broken<T>(promise: Promise, text: String) -> Result<T, Violation> {
    Err(Violation::new(promise, None, text))
}

impl World {
    /// Sends commands on a new connection that leaves the quorums to the keyspaces, and returns the last reply.
    pub(super) fn try_script(&mut self, node: usize, commands: &str) -> Result<String, Violation> {
        let (client, _) = self.add_visitor(node);
        let commands: Vec<&str> = ["DYN.CONSISTENCY PR 0 PW 0"].into_iter().chain(commands.split("; ")).collect();
        self.policies.replies.clear();
        commands.iter().for_each(|command| self.send_command(client, command, Purpose::Scripted));
        while self.policies.replies.len() < commands.len() && self.clients.is_connected(client) {
            self.run_until(self.now + POLL)?;
        }
        Ok(self.policies.replies.get(commands.len() - 1).cloned().unwrap_or("-the connection was lost".to_owned()))
    }

    /// The same, repeated until the reply is no error.
    pub(super) fn script(&mut self, node: usize, commands: &str) -> Result<String, Violation> {
        let mut reply = String::new();
        for _ in 0..ATTEMPTS {
            reply = self.try_script(node, commands)?;
            if !reply.starts_with('-') {
                return Ok(reply);
            }
            self.run_until(self.now + RETRY)?;
        }
        broken(Promise::Keyspaces, format!("n{node} answers {commands} with {reply}"))
    }

    /// Splits a replica off, writes on both sides, and heals the network partition.
    pub(super) fn check_lww(&mut self) -> Result<(), Violation> {
        self.tally.lww_checks += 1;
        for (prefix, conflicts) in [(LWW, "lww"), (DROPPED_DURING, "siblings"), (DROPPED_AFTER, "siblings")] {
            self.script(0, &format!("DYN.ADMIN KEYSPACE SET {prefix} preset cart conflicts {conflicts}"))?;
        }
        self.wait_for_equal_keyspaces()?;
        let tag = self.policies.random.below(1000);
        let conflicts = draw_conflicts(&mut self.policies.random, tag);
        let mut replicas = self.replicas_of(&conflicts[0].key);
        self.policies.random.shuffle(&mut replicas);
        for conflict in &conflicts {
            for command in conflict.before {
                self.script(replicas[0], &format!("DYN.CONSISTENCY W 3; {}", command.replace("$k", &conflict.key)))?;
            }
        }
        self.split_off(&replicas[..1])?;
        for conflict in &conflicts {
            for (turn, command) in conflict.during.iter().enumerate() {
                self.wait_for_clocks()?;
                self.script(replicas[(conflict.first_side + turn) % 2], &command.replace("$k", &conflict.key))?;
            }
        }
        self.drop_on_both_sides([replicas[0], replicas[1]])?;
        self.policies.isolated.clear();
        self.heal()?;
        // Before any read, whose repair would help.
        let (kept, resolved) = conflicts.split_last().expect("there are conflicts");
        resolved.iter().try_for_each(|conflict| self.expect_siblings(conflict, &replicas))?;
        self.script(0, &format!("DYN.ADMIN KEYSPACE DROP {DROPPED_AFTER}"))?;
        self.wait_for_equal_keyspaces()?;
        for (node, Conflict { key, value, .. }) in
            replicas.iter().flat_map(|node| conflicts.iter().map(move |it| (*node, it)))
        {
            let reply = self.script(node, &format!("GET {key}"))?;
            if reply != *value {
                return broken(Promise::LastWriter, format!("n{node} reads {key} as {reply} instead of {value}"));
            }
        }
        // A loser that a read has hidden must go, or it would be back after tombstone GC.
        self.expect_siblings(kept, &replicas)?;
        self.expect_discards(&replicas, &conflicts)
    }

    pub(super) fn partition_of(&self, key: &str) -> u16 {
        slot::partition(slot::of_key(key.as_bytes()), self.shape.partitions)
    }

    pub(super) fn replicas_of(&self, key: &str) -> Vec<usize> {
        let view = self.machines[0].serving().expect("the cluster has healed").view.get();
        let index = |id: u64| usize::try_from(id - 1).expect("nodes are few");
        view.routes.owners(self.partition_of(key)).iter().map(|node| index(node.raw())).collect()
    }

    /// Renews the cut around the isolated nodes. A segment waits until the end of the cut that it meets, so a single
    /// long cut could not be ended early.
    pub(super) fn renew_cut(&mut self) {
        let isolated = &self.policies.isolated;
        for &node in isolated {
            for other in (0..self.shape.machines).filter(|other| !isolated.contains(other)) {
                self.network.links[node][other].cut_until = self.now + 2 * CUT_RENEWAL;
                self.network.links[other][node].cut_until = self.now + 2 * CUT_RENEWAL;
            }
        }
        if !isolated.is_empty() {
            self.after(CUT_RENEWAL, Event::RenewCut);
        }
    }

    /// Cuts some nodes off from the others, and waits until both sides know.
    pub(super) fn split_off(&mut self, nodes: &[usize]) -> Result<(), Violation> {
        self.tell(|| format!("FAULT the nodes {nodes:?} are cut off, and both sides write"));
        self.policies.isolated = nodes.to_vec();
        self.renew_cut();
        let ids: Vec<_> = nodes.iter().map(|node| self.machines[*node].id).collect();
        self.wait(Promise::Convergence, |world| {
            let mut views = world.machines.iter().filter_map(|machine| Some(machine.serving()?.view.get()));
            let are_apart = |one, other| ids.contains(&one) != ids.contains(&other);
            let unaware = views.find(|view| view.members.iter().any(|it| it.is_up && are_apart(it.node, view.own)))?;
            Some(format!("{} does not notice the network partition", unaware.own))
        })
    }

    /// Waits until the true time is above every hybrid logical clock, so that the next write gets the highest dot.
    fn wait_for_clocks(&mut self) -> Result<(), Violation> {
        let now_ms = self.machines[0].read_clock(self.now).unix_ms;
        let cores = self.machines.iter_mut().flat_map(|machine| &mut machine.process).flat_map(|it| &mut it.cores);
        let highest_ms = cores.filter_map(|core| Some(core.shard.as_mut()?.engine().clock().unix_ms())).max();
        self.run_until(self.now + (highest_ms.unwrap_or(0).saturating_sub(now_ms) + 2) * MILLISECOND)
    }

    /// The replies wait for the other side, so this waits for the change itself.
    fn drop_on_both_sides(&mut self, sides: [usize; 2]) -> Result<(), Violation> {
        for node in sides {
            let (client, _) = self.add_visitor(node);
            self.send_command(client, &format!("DYN.ADMIN KEYSPACE DROP {DROPPED_DURING}"), Purpose::PolicyChange);
        }
        self.wait(Promise::Keyspaces, |world| {
            let mut views = world.machines.iter().filter_map(|machine| Some(machine.serving()?.view.get()));
            let unaware = views.find(|view| !view.routes.keyspaces().policy(DROPPED_DURING.as_bytes()).is_lww())?;
            Some(format!("{} keeps a keyspace that was dropped", unaware.own))
        })
    }

    pub(super) fn stored_versions(&mut self, node: usize, key: &str) -> Versions {
        let partition = self.partition_of(key);
        let engine = self.engine_of(node, partition);
        engine.versions(&engine.key(key.as_bytes(), partition))
    }

    pub(super) fn engine_of(&mut self, node: usize, partition: u16) -> &mut Engine<MemoryDisk> {
        let process = self.machines[node].process.as_mut().expect("the node serves");
        let core = &mut process.cores[usize::from(process.node.map.core_of(partition))];
        core.shard.as_mut().expect("no turn is running").engine()
    }

    /// The replicas must have the same siblings, and the same context: it records the discarded writes.
    fn expect_siblings(&mut self, conflict: &Conflict, replicas: &[usize]) -> Result<(), Violation> {
        let deadline = self.now + SETTLING;
        loop {
            let stored: Vec<Versions> =
                replicas.iter().map(|node| self.stored_versions(*node, &conflict.key)).collect();
            let first = &stored[0];
            let is_equal =
                |it: &Versions| it.siblings == first.siblings && it.context.entries() == first.context.entries();
            if stored.iter().all(is_equal) && conflict.siblings.is_none_or(|count| count == first.siblings.len()) {
                return Ok(());
            }
            if self.now >= deadline {
                let Conflict { key, during, siblings, .. } = conflict;
                let text =
                    format!("after {during:?}, {key} should have {siblings:?} siblings; {replicas:?} have {stored:?}");
                return broken(Promise::LastWriter, text);
            }
            self.run_until(self.now + 10 * MILLISECOND)?;
        }
    }

    /// Some replica must count a loser of each resolved conflict, and none may count more writes than were replaced.
    fn expect_discards(&mut self, replicas: &[usize], conflicts: &[Conflict]) -> Result<(), Violation> {
        let resolved = || conflicts.iter().filter(|conflict| conflict.siblings == Some(1));
        let (lost, replaced) = (resolved().count(), resolved().map(|conflict| conflict.during.len() - 1).sum());
        // Cores publish their counts at a tick.
        self.run_until(self.now + 200 * MILLISECOND)?;
        let mut counts = Vec::new();
        for node in replicas {
            let reply = self.script(*node, "DYN.ADMIN KEYSPACES")?;
            let usage = reply.split(' ').skip_while(|word| *word != "use_on_this_node").skip_while(|word| *word != LWW);
            let count = usage.skip_while(|word| *word != "discarded").nth(1);
            counts.push(count.and_then(|count| count[1..].parse::<usize>().ok()).expect("the keyspace has a count"));
        }
        match counts.iter().sum::<usize>() >= lost && counts.iter().all(|count| *count <= replaced) {
            true => Ok(()),
            false => broken(
                Promise::LastWriter,
                format!("{lost} to {replaced} writes were lost, and the replicas count {counts:?}"),
            ),
        }
    }

    /// All nodes lose power as soon as a write to an `interval` keyspace is acknowledged.
    pub(super) fn check_power_loss(&mut self) -> Result<(), Violation> {
        const KEY: &str = "interval:{a}";
        self.script(0, "DYN.ADMIN KEYSPACE SET interval: durability interval r all")?;
        self.wait_for_equal_keyspaces()?;
        let keyspaces =
            |world: &Self| world.machines[0].serving().map(|node| node.view.get().routes.keyspaces().clone());
        let before = keyspaces(self);
        let writes = ["INCR $k", "SET $k 1 NX", "DYN.CONSISTENCY DW 2; SET $k 1", "DYN.PUT $k 1 DW 2", "SET $k 1"];
        let (write, node) = (*self.policies.random.pick(&writes), self.policies.random.index(self.shape.machines));
        self.machines.iter_mut().for_each(|machine| machine.slow_disk = (Instant::MAX, SLOW_DISK));
        // The first write occupies the disks, so that the second one waits in memory.
        let reply = self.try_script(node, &format!("SET {KEY}first 1; {}", write.replace("$k", KEY)))?;
        self.tell(|| "FAULT all nodes lose power".to_owned());
        for node in 0..self.shape.machines {
            self.machines[node].slow_disk = (0, 0);
            self.crash(node, 10 * MILLISECOND, true);
        }
        self.heal()?;
        self.wait_for_equal_keyspaces()?;
        if keyspaces(self) != before {
            return broken(Promise::Keyspaces, "a power loss has changed the keyspaces".to_owned());
        }
        let is_lost = !reply.starts_with('-') && self.script(node, &format!("GET {KEY}"))? != bulk("1");
        self.tally.power_losses += 1;
        self.tally.early_writes_lost += u64::from(is_lost);
        match is_lost && write != "SET $k 1" {
            true => broken(Promise::Kept, format!("{write} was acknowledged, and a power loss has undone it")),
            false => Ok(()),
        }
    }
}

//! Runs with large collections. Pages hold a few elements, so a hundred elements make a deep tree.
//!
//! A write adds or removes a *batch* of unique elements. No read may show a part of a batch, and no command may find a
//! torn tree. After healing every acknowledged batch is there, unless it was removed or the run's mode may lose writes.
//! Then all keys are deleted, and no page may be left; or the cluster is restored from `snapshots`.

pub(super) mod full_nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;
use annulus_object::value::transaction::CommitRecord;

use super::World;
use super::clients::Purpose;
use super::collections::{LOSSES, numbers};
use super::shape::{Scenario, Shape};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// The seeds of `--trees`.
pub const TREE_SEEDS: Range<u64> = 30_000_000_000..31_000_000_000;
/// One in so many other seeds has large collections, if it has one data centre.
const SHARE: u64 = 10;
/// One in so many of those also renames and copies them, as all seeds of `--trees` do.
const DUPLICATING_SHARE: u64 = 4;
/// The setting `page-size`.
pub(super) const PAGE_BYTES: usize = 8;
const CLIENTS_PER_NODE: usize = 2;
/// The mean time between two commands.
const INTERVAL: Instant = 8 * MILLISECOND;
/// Element `i` of the batch of operation `n` is `n * BATCH_MAX + i`.
const BATCH_MAX: usize = 100;
/// The pages of deleted collections are gone within this time.
pub(super) const SWEEP: Instant = 300 * SECOND;
/// Only a cluster with so few cores waits for the sweeper. The heartbeats of a larger one would use up the run's events.
const SWEPT_CORES_MAX: u16 = 9;
/// The keys of each type, with the commands that add, remove and list elements.
const KEYS: [(&str, &str, &str, &str); 4] = [
    ("list", "RPUSH", "", "LRANGE list 0 -1"),
    ("hash", "HSET", "HDEL", "HKEYS hash"),
    ("set", "SADD", "SREM", "SMEMBERS set"),
    ("zset", "ZADD", "ZREM", "ZRANGE zset 0 -1"),
];
const LIST: usize = 0;
const SNAPSHOT_STREAM: u64 = 16;

/// The settings of a run, and the commands that go with them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TreeMode {
    /// No acknowledged write is lost.
    Durable,
    /// A power loss may undo the last writes.
    Interval,
    /// Clients send FLUSHALL.
    Flushing,
    /// The nodes evict.
    Cache,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    /// Adds a batch of this size to a key.
    Add(usize, usize),
    /// Removes the batch of this operation.
    Remove(usize),
    /// Pops up to this many elements of the list.
    Pop(usize),
    List(usize),
    Other,
}

#[derive(Debug)]
struct Operation {
    verb: Verb,
    command: String,
    reply: Option<String>,
}

impl Operation {
    fn is_acknowledged(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| !reply.starts_with('-'))
    }

    fn is_refused(&self) -> bool {
        self.reply.as_ref().is_some_and(|reply| reply.starts_with('-') && !reply.starts_with("-INDOUBT"))
    }
}

/// The clients of large collections, and all that they did.
#[derive(Default)]
pub(super) struct TreeClients {
    /// By node and index: the client, and its last operation.
    clients: BTreeMap<(usize, usize), (usize, usize)>,
    operations: Vec<Operation>,
}

impl TreeClients {
    /// Whether each operation has its reply.
    pub(super) fn answered(&self) -> Vec<bool> {
        self.operations.iter().map(|operation| operation.reply.is_some()).collect()
    }

    /// Notes that a restore may have undone any operation that was not `answered` before the first snapshot.
    pub(super) fn doubt_all_but(&mut self, answered: &[bool]) {
        for (number, operation) in self.operations.iter_mut().enumerate() {
            if answered.get(number) != Some(&true) && !operation.is_refused() {
                operation.reply = None;
            }
        }
    }
}

impl Shape {
    /// Gives some runs large collections.
    pub(super) fn maybe_trees(self, seed: u64, allowed: Kinds) -> Self {
        if self.scenario != Scenario::Local || !allowed.has(Kind::Split) || seed % SHARE != 3 {
            return self;
        }
        self.draw_trees(seed, allowed)
    }

    fn draw_trees(self, seed: u64, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Cache, 0);
        let modes = [TreeMode::Durable, TreeMode::Interval, TreeMode::Flushing, TreeMode::Cache];
        let mode = modes[random.weighted(&[5, 2, 2, 1])];
        self.with_trees(mode, mode == TreeMode::Durable && random.one_in(3), allowed)
    }

    pub(super) fn with_trees(mut self, mode: TreeMode, loses_disks: bool, allowed: Kinds) -> Self {
        if !self.is_standalone() {
            self.kinds.extend([Kind::Split, Kind::Crash, Kind::Reset].into_iter().filter(|kind| allowed.has(*kind)));
        }
        self.kinds.retain(|kind| loses_disks || !LOSSES.has(*kind));
        self.kinds.retain(|kind| mode != TreeMode::Cache || super::cache::KINDS.has(*kind));
        let (faults, is_cache) = (self.faults.max(4), mode == TreeMode::Cache);
        Self {
            has_collections: true,
            trees: Some(mode),
            has_small_pages: true,
            is_cache,
            faults,
            checks_status: false,
            last_fault: None,
            ..self
        }
    }
}

fn broken<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new(Promise::Collections, None, text))
}

fn add_command(name: &str, key: usize, number: usize, size: usize) -> String {
    let element = |index| match (KEYS[key].1, number * BATCH_MAX + index) {
        ("HSET", element) => format!(" {element} v"),
        ("ZADD", element) => format!(" {} {element}", element * 7919 % 101),
        (_, element) => format!(" {element}"),
    };
    format!("{} {name}{}", KEYS[key].1, (0..size).map(element).collect::<String>())
}

/// A command that copies a collection's pages, and leaves its elements as they are.
fn draw_duplication(name: &str, mode: TreeMode, random: &mut Random) -> String {
    let script = |body: &str| format!("EVAL return(redis.call('exists',KEYS[1])==1)and{{{body}}} 2 {name} copy");
    // The Lua interpreter alone would fill the small memory of a cache.
    let kinds = if mode == TreeMode::Cache { 2 } else { 4 };
    match random.index(kinds) {
        0 => format!("COPY {name} copy REPLACE"),
        1 => "RENAME short copy".to_owned(),
        2 => script("redis.call('rename',KEYS[1],KEYS[2]),redis.call('rename',KEYS[2],KEYS[1])"),
        _ => script("redis.call('copy',KEYS[1],KEYS[2],'replace'),redis.call('rename',KEYS[2],KEYS[1])"),
    }
}

impl World {
    pub(super) fn with_trees(seed: u64, options: &Options) -> Self {
        let mut shapes = (0..).map(|attempt: u64| Shape::draw(seed + (attempt << 40), options.kinds));
        let shape = shapes.find(|shape| shape.scenario == Scenario::Local).expect("most are");
        let mut world = Self::with_shape(seed, shape.draw_trees(seed, options.kinds), options);
        world.long_commands.maybe_enable();
        world
    }

    pub(super) fn run_trees(&mut self, mode: TreeMode) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Workload, 1);
        self.clients.active = self.now..self.now + self.shape.duration;
        self.schedule_faults();
        let mut full_nodes = self.draw_full_nodes(mode);
        while self.now < self.clients.active.end {
            if let Some(fault) = &mut full_nodes {
                self.step_full_nodes(fault);
            }
            self.use_trees(mode, &mut random)?;
        }
        if mode == TreeMode::Interval {
            self.tell(|| "FAULT most nodes lose power".to_owned());
            let spared = random.index(self.shape.machines + 1);
            let serving = self.serving_nodes().into_iter().filter(|node| *node != spared);
            serving.collect::<Vec<_>>().into_iter().for_each(|node| self.crash(node, 10 * MILLISECOND, true));
        }
        if full_nodes.is_some() {
            self.make_room();
        }
        if self.shape.has_first_join() {
            self.wait_for_first_join()?;
        }
        self.heal()?;
        if let Some(fault) = full_nodes {
            self.check_full_nodes(fault)?;
        }
        if mode == TreeMode::Cache {
            self.make_room_for_scripts();
        }
        self.tally.tree_runs += 1;
        self.check_tree_replies()?;
        self.check_trees(mode, &mut random)?;
        self.tally.checkpoints = self.count(Metric::Checkpoints);
        if self.tally.checkpoints == 0 && self.count(Metric::CheckpointsFailed) > 20 {
            return broken("every checkpoint has failed".to_owned());
        }
        let cores: u16 = self.machines.iter().map(|machine| machine.cores).sum();
        if mode == TreeMode::Flushing || random.one_in(3) && cores <= SWEPT_CORES_MAX {
            self.check_sweep(mode)?;
        } else if mode == TreeMode::Durable && !self.shape.is_standalone() {
            self.run_snapshots(&mut Random::new(self.seed, Consumer::Faults, SNAPSHOT_STREAM))?;
        }
        self.tally.virtual_ms = self.now / MILLISECOND;
        Ok(())
    }

    /// Sends a command, and waits until the next one is due.
    pub(super) fn use_trees(&mut self, mode: TreeMode, random: &mut Random) -> Result<(), Violation> {
        let mut serving = self.serving_nodes();
        serving.retain(|node| !self.is_yet_to_join(*node));
        if !serving.is_empty() {
            self.send_to_tree((*random.pick(&serving), random.index(CLIENTS_PER_NODE)), mode, random);
        }
        self.run_until(self.now + random.waiting(INTERVAL))
    }

    /// Reads every collection of a healthy cluster.
    pub(super) fn check_trees(&mut self, mode: TreeMode, random: &mut Random) -> Result<(), Violation> {
        for (key, (name, .., list)) in KEYS.iter().enumerate() {
            // A script is exact, so its round settles the writes in doubt.
            let node = *random.pick(&self.serving_nodes());
            let found = numbers(&self.script(node, &format!("EVAL return 1 {name}; {list}"))?);
            self.check_batches(key, &found)?;
            if mode == TreeMode::Durable {
                self.check_elements(key, &found)?;
            }
        }
        self.script(0, "EVAL return(redis.pcall('hkeys',KEYS[1]).err) 1 short").and_then(|reply| check_whole(&reply))
    }

    fn draw_tree_command(&self, mode: TreeMode, random: &mut Random) -> (Verb, String) {
        let (operations, key) = (&self.trees.operations, random.index(KEYS.len()));
        let (number, (name, _, remove, list)) = (operations.len(), KEYS[key]);
        let size_max = if number < 16 || random.one_in(12) { 40 } else { 4 };
        let size = 1 + random.index(size_max);
        let batches = operations.iter().enumerate().filter_map(|(number, operation)| match operation.verb {
            Verb::Add(added_to, size) if added_to == key && key != LIST => Some((number, size)),
            _ => None,
        });
        let batches: Vec<(usize, usize)> = batches.collect();
        let flushes = u32::from(mode == TreeMode::Flushing);
        let has_duplications = TREE_SEEDS.contains(&self.seed) || self.seed / SHARE % DUPLICATING_SHARE == 1;
        let duplications = if has_duplications { 3 } else { 0 };
        let weights = [40, 20, 8, 14, flushes, 20 * u32::from(mode == TreeMode::Cache), duplications];
        match random.weighted(&weights) {
            1 if key == LIST => (Verb::Pop(2 * size), format!("LPOP list {}", 2 * size)),
            1 if !batches.is_empty() => {
                let (batch, size) = *random.pick(&batches);
                let elements: String = (0..size).map(|index| format!(" {}", batch * BATCH_MAX + index)).collect();
                (Verb::Remove(batch), format!("{remove} {name}{elements}"))
            }
            2 => (Verb::List(key), list.to_owned()),
            // A tree that lives briefly.
            3 => {
                let add = add_command("short", 1, number, 12);
                let commands = [&*add, &add, &add, "HKEYS short", "DEL short", "SET short 1 PX 30", "PEXPIRE short 40"];
                (Verb::Other, (*random.pick(&commands)).to_owned())
            }
            4 => (Verb::Other, "FLUSHALL".to_owned()),
            5 => (Verb::Other, format!("SET filler{} {}", random.index(200), "x".repeat(3000))),
            6 => (Verb::Other, draw_duplication(name, mode, random)),
            _ => (Verb::Add(key, size), add_command(name, key, number, size)),
        }
    }

    fn send_to_tree(&mut self, place: (usize, usize), mode: TreeMode, random: &mut Random) {
        let known = self.trees.clients.get(&place).copied().filter(|(client, _)| self.clients.is_connected(*client));
        if known.is_some_and(|(_, last)| self.trees.operations[last].reply.is_none()) {
            return;
        }
        let (number, (verb, command)) = (self.trees.operations.len(), self.draw_tree_command(mode, random));
        let client = known.map_or_else(|| self.add_visitor(place.0).0, |(client, _)| client);
        self.trees.clients.insert(place, (client, number));
        self.tally.requests += 1;
        self.send_command(client, &command, Purpose::Tree(number));
        self.trees.operations.push(Operation { verb, command, reply: None });
    }

    pub(super) fn on_tree_reply(&mut self, number: usize, reply: &[u8]) {
        self.trees.operations[number].reply = Some(String::from_utf8_lossy(reply).into_owned());
        self.tally.acknowledged += u64::from(!reply.starts_with(b"-"));
    }

    pub(super) fn check_tree_replies(&self) -> Result<(), Violation> {
        for Operation { verb, command, reply } in &self.trees.operations {
            let reply = reply.as_deref().unwrap_or("-");
            check_whole(reply).or_else(|_| broken(format!("{command} has the reply {reply}")))?;
            let is_expected = reply.starts_with("-WRONGTYPE") || reply.starts_with("-ERR no such key");
            let is_failure = reply.starts_with('-') && !is_expected;
            if self.shape.has_first_join() && self.shape.kinds.is_empty() && is_failure {
                return broken(format!("{command} has the reply {reply} in a first join without faults"));
            }
            if let (Verb::List(key), false) = (verb, reply.starts_with('-')) {
                self.check_batches(*key, &numbers(reply))?;
            }
        }
        Ok(())
    }

    /// A read shows whole batches that were not refused, each once. The first one of the list may be partly popped.
    fn check_batches(&self, key: usize, found: &[usize]) -> Result<(), Violation> {
        let mut batches: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        found.iter().for_each(|element| batches.entry(element / BATCH_MAX).or_default().push(element % BATCH_MAX));
        let runs = found.chunk_by(|one, other| one + 1 == *other).count();
        for (number, indexes) in &mut batches {
            let operation = &self.trees.operations[*number];
            let Verb::Add(_, size) = operation.verb else { return broken(format!("{operation:?} has added elements")) };
            indexes.sort_unstable();
            let first = if key == LIST && found[0] / BATCH_MAX == *number { indexes[0] } else { 0 };
            if operation.is_refused()
                || operation.verb != Verb::Add(key, size)
                || !indexes.iter().copied().eq(first..size)
            {
                return broken(format!("{} has the elements {indexes:?} of {operation:?}", KEYS[key].0));
            }
        }
        if key == LIST && runs != batches.len() {
            broken(format!("the list is out of order: {found:?}"))
        } else {
            Ok(())
        }
    }

    /// Accounts for every acknowledged batch of a key.
    fn check_elements(&self, key: usize, found: &[usize]) -> Result<(), Violation> {
        let operations = &self.trees.operations;
        let (mut seen, mut may_lack): (BTreeSet<usize>, usize) = (found.iter().copied().collect(), 0);
        for pop in operations.iter().filter(|_| key == LIST) {
            let Verb::Pop(count) = pop.verb else { continue };
            let popped = pop.reply.as_deref().filter(|_| pop.is_acknowledged()).map(numbers);
            if !popped.into_iter().flatten().all(|element| seen.insert(element)) {
                return broken(format!("{pop:?} has an element that was popped before, or is still there"));
            }
            may_lack += if pop.is_acknowledged() || pop.is_refused() { 0 } else { count };
        }
        for (number, addition) in operations.iter().enumerate().filter(|(_, operation)| operation.is_acknowledged()) {
            let Verb::Add(added_to, size) = addition.verb else { continue };
            let lacking = (0..size).filter(|index| !seen.contains(&(number * BATCH_MAX + index))).count();
            let removals = || operations.iter().filter(|operation| operation.verb == Verb::Remove(number));
            let has_removed = |removal: &Operation| removal.reply.as_deref() == Some(&format!(":{size}\r\n"));
            let may_have_removed = |removal: &Operation| !removal.is_acknowledged() && !removal.is_refused();
            let is_right = match added_to {
                _ if added_to != key => true,
                LIST => may_lack.checked_sub(lacking).inspect(|left| may_lack = *left).is_some(),
                _ if removals().any(has_removed) => lacking == size,
                _ => lacking == 0 || removals().any(may_have_removed),
            };
            if !is_right {
                let removals: Vec<_> = removals().collect();
                return broken(format!("{lacking} elements are absent after {addition:?} and {removals:?}"));
            }
        }
        Ok(())
    }

    /// Removes all keys, and waits until no node has a page or an anchor.
    fn check_sweep(&mut self, mode: TreeMode) -> Result<(), Violation> {
        self.script(
            0,
            if mode == TreeMode::Flushing { "FLUSHALL" } else { "PEXPIRE list 1; SET hash 1; DEL set zset short copy" },
        )?;
        self.wait_for_sweep(SWEEP)
    }

    /// Waits until no node has a page or an anchor.
    pub(super) fn wait_for_sweep(&mut self, within: Instant) -> Result<(), Violation> {
        let deadline = self.now + within;
        loop {
            self.run_until(self.now + SECOND)?;
            let of_nodes = |metric| -> Vec<u64> {
                self.machines.iter().map(|machine| machine.serving().map_or(0, |it| it.metrics.sum(metric))).collect()
            };
            let (records, anchors) = (of_nodes(Metric::PageRecords), of_nodes(Metric::Trees));
            if records.iter().enumerate().all(|(node, count)| *count == 0 || *count <= self.commit_records(node)) {
                break;
            }
            if self.now > deadline {
                return broken(format!(
                    "the nodes have {records:?} records of trees left, {anchors:?} of them anchors"
                ));
            }
        }
        self.tally.sweeps += 1;
        Ok(())
    }

    /// The number of commit records that a node stores. They stay after their transactions, and the metric of pages counts them.
    fn commit_records(&mut self, node: usize) -> u64 {
        let partitions = self.machines[node].serving().map_or(0, |node| node.map.partitions());
        let mut count = 0;
        for partition in (0..partitions).flat_map(u16::try_from) {
            let engine = self.engine_of(node, partition);
            let name = CommitRecord::name(partition);
            count += u64::from(engine.describe(&engine.key(&name, partition), 0).is_some());
        }
        count
    }
}

pub(super) fn check_whole(reply: &str) -> Result<(), Violation> {
    if reply.contains("ERR the collection") { broken(format!("a tree is torn: {reply}")) } else { Ok(()) }
}

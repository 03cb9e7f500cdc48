//! A cache: nodes with memory durability and so little memory that they evict several times a second.
//!
//! Any read of a cache may miss, so the history's checker does not apply. These runs have their own clients, and check
//! that no read returns a value which an acknowledged write had replaced, that no write is refused for memory, and that
//! the nodes agree after healing.

use std::collections::BTreeMap;

use annulus::node::telemetry::metrics::Metric;

use super::clients::Purpose;
use super::shape::{Scenario, Shape};
use super::{TRACKING_SEEDS, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// One in so many runs in one data centre is of a cache.
const SHARE: u64 = 12;
/// The faults that a node without a disk can have. A wipe stands for its restart.
pub(super) const KINDS: Kinds = Kinds::of(&[
    Kind::Loss,
    Kind::Late,
    Kind::Split,
    Kind::OneWay,
    Kind::Clog,
    Kind::Reset,
    Kind::AimedCut,
    Kind::Pause,
    Kind::Slow,
    Kind::Wipe,
    Kind::Jump,
    Kind::Join,
    Kind::Leave,
    Kind::Weigh,
]);
const KEYS: usize = 32;
/// The mean time between two commands.
const INTERVAL: Instant = 2 * MILLISECOND;
/// A client with this many unanswered commands sends no more.
const PENDING_MAX: usize = 8;
/// The bytes of a value that only takes room.
const FILLER_BYTES: usize = 3000;
/// Room for a core's Lua interpreter, in runs with scripts. No eviction frees it.
const INTERPRETER_BYTES: usize = 160 << 10;
/// A SET writes its number times this, so that an incremented value still names it.
const VALUE_STEP: usize = 10_000;
/// Clocks that are right differ by at most this: a node that starts assigns ballots ahead of its wall clock.
const CLOCK_LEAD: Instant = 300 * MILLISECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    /// SET or DEL.
    Replace,
    /// GET or INCR, which reply with the value.
    Read,
    Other,
}

struct Operation {
    client: usize,
    key: usize,
    verb: Verb,
    began: Instant,
    is_answered: bool,
    acknowledged: Option<Instant>,
    /// The number of the SET whose value it has read.
    found: Option<usize>,
}

/// The clients of a cache, and all that they did.
#[derive(Default)]
pub(super) struct CacheClients {
    by_node: BTreeMap<usize, usize>,
    operations: Vec<Operation>,
}

impl Shape {
    /// Makes a cache of some runs.
    pub(super) fn maybe_cache(mut self, seed: u64, allowed: Kinds) -> Self {
        let mut random = Random::new(seed, Consumer::Cache, 0);
        if self.scenario != Scenario::Local || !allowed.has(Kind::Split) || !random.one_in(SHARE) {
            return self;
        }
        self.kinds.retain(|kind| KINDS.has(*kind));
        if !self.is_standalone() {
            self.kinds.extend([Kind::Split, Kind::Split]);
            self.kinds.extend(Some(Kind::Wipe).filter(|wipe| allowed.has(*wipe) && random.one_in(3)));
        }
        Self { is_cache: true, faults: self.faults.max(3), checks_status: false, last_fault: None, ..self }
    }
}

/// The memory limit of each core of a node. Nodes differ, so some evict only for others.
pub(super) fn memory_bytes(seed: u64, node: usize) -> usize {
    let script_bytes = if TRACKING_SEEDS.contains(&seed) { INTERPRETER_BYTES } else { 0 };
    script_bytes + (*Random::new(seed, Consumer::Cache, 2 + node as u64).pick(&[96, 128, 512]) << 10)
}

impl World {
    pub(super) fn run_cache(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Cache, 1);
        self.clients.active = self.now..self.now + self.shape.duration;
        self.schedule_faults();
        while self.now < self.clients.active.end {
            let serving = self.serving_nodes();
            if !serving.is_empty() {
                self.send_any_command(*random.pick(&serving), &mut random);
            }
            self.run_until(self.now + random.waiting(INTERVAL))?;
        }
        // Then every horizon is announced once more.
        let healed = self.heal().and_then(|()| self.run_until(self.now + 3 * SECOND / 2));
        let healed_at = self.now;
        let healed = healed.and_then(|()| self.read_cache_everywhere());
        self.tally.cache_runs += 1;
        self.tally.evictions = self.count(Metric::KeysEvicted);
        self.tally.virtual_ms = self.now / MILLISECOND;
        self.check_cache_reads(healed_at)?;
        healed?;
        self.check_cache_memory()
    }

    /// A Lua interpreter may be larger than all the memory of a simulated core.
    pub(super) fn make_room_for_scripts(&mut self) {
        for node in 0..self.machines.len() {
            self.set_memory_limit(node, memory_bytes(self.seed, node) + INTERPRETER_BYTES);
        }
    }

    fn send_any_command(&mut self, node: usize, random: &mut Random) {
        let (key, number) = (random.index(KEYS), self.cache.operations.len());
        let (verb, command) = match random.weighted(&[36, 10, 2, 6, 4, 2, 40]) {
            0 => (Verb::Read, format!("GET ~{key}")),
            1 => (Verb::Replace, format!("SET ~{key} {}", (number + 1) * VALUE_STEP)),
            2 => (Verb::Replace, format!("DEL ~{key}")),
            3 => (Verb::Read, format!("INCR ~{key}")),
            4 => (Verb::Other, format!("EXPIRE ~{key} 1000")),
            5 => (Verb::Replace, format!("SET ~{key} {} PX 200", (number + 1) * VALUE_STEP)),
            _ => (Verb::Other, format!("SET filler{number} {}", "x".repeat(FILLER_BYTES))),
        };
        let client = self.cache_client(node);
        let is_pending = |operation: &&Operation| operation.client == client && !operation.is_answered;
        if self.cache.operations.iter().filter(is_pending).count() < PENDING_MAX {
            self.send_to_cache(client, key, verb, &command);
        }
    }

    fn cache_client(&mut self, node: usize) -> usize {
        let client = self.cache.by_node.get(&node).copied().filter(|client| self.clients.is_connected(*client));
        let client = client.unwrap_or_else(|| self.add_visitor(node).0);
        self.cache.by_node.insert(node, client);
        client
    }

    fn send_to_cache(&mut self, client: usize, key: usize, verb: Verb, command: &str) {
        let (number, began) = (self.cache.operations.len(), self.now);
        let operation = Operation { client, key, verb, began, is_answered: false, acknowledged: None, found: None };
        self.cache.operations.push(operation);
        self.tally.requests += 1;
        self.send_command(client, command, Purpose::Cache(number));
    }

    pub(super) fn on_cache_reply(&mut self, number: usize, reply: &[u8]) {
        let operation = &mut self.cache.operations[number];
        operation.is_answered = true;
        if reply.starts_with(b"-OOM") {
            self.probes.violation = Some(Violation::new(Promise::Eviction, None, "a write got OOM".to_owned()));
        }
        if reply.starts_with(b"-") {
            return;
        }
        operation.acknowledged = Some(self.now);
        self.tally.acknowledged += 1;
        if operation.verb == Verb::Read {
            let text = String::from_utf8_lossy(reply);
            let value = text.lines().last().and_then(|line| line.trim_start_matches(':').parse::<usize>().ok());
            operation.found = value.and_then(|value| (value / VALUE_STEP).checked_sub(1));
            self.tally.cache_hits += u64::from(operation.found.is_some());
        }
    }

    /// Reads every key through every node. A key that one read has missed stays away.
    fn read_cache_everywhere(&mut self) -> Result<(), Violation> {
        let fail = |text| Err(Violation::new(Promise::Eviction, None, text));
        let mut is_gone = [false; KEYS];
        for node in self.serving_nodes() {
            let (client, first) = (self.cache_client(node), self.cache.operations.len());
            (0..KEYS).for_each(|key| self.send_to_cache(client, key, Verb::Read, &format!("GET ~{key}")));
            self.wait_for_replies()?;
            self.run_until(self.now + 50 * MILLISECOND)?;
            // Replicas may still differ in a write that is in doubt.
            let is_settled = |set: usize| self.cache.operations[set].acknowledged.is_some();
            for read in self.cache.operations[first..].iter().filter(|read| read.acknowledged.is_some()) {
                let is_in_doubt = |other: &Operation| other.key == read.key && other.acknowledged.is_none();
                if is_gone[read.key]
                    && read.found.is_some_and(is_settled)
                    && !self.cache.operations.iter().any(is_in_doubt)
                {
                    return fail(format!("~{} was gone after healing, and is back through n{node}", read.key));
                }
                is_gone[read.key] |= read.found.is_none() && !self.wiretap.has_seen_fallback;
            }
        }
        Ok(())
    }

    /// No read returns the value of a SET that another write has replaced before the read began.
    ///
    /// Once a fallback has counted towards a quorum, that holds only after healing, for writes far enough apart for the
    /// clocks to order them, and unless a node has lost its hints in a restart.
    fn check_cache_reads(&self, healed_at: Instant) -> Result<(), Violation> {
        let (least_ms, most_ms) = self.faults.clock_errors_ms;
        let (checked_from, gap) = match self.wiretap.has_seen_fallback {
            false => (0, 0),
            true if self.injected.of(Kind::Wipe) > 0 => return Ok(()),
            true => (healed_at, CLOCK_LEAD + most_ms.abs_diff(least_ms) * MILLISECOND),
        };
        let operations = &self.cache.operations;
        for read in operations.iter().filter(|read| read.began >= checked_from) {
            let Some(number) = read.found else { continue };
            let set = operations.get(number).filter(|set| set.verb == Verb::Replace && set.key == read.key);
            let replaces = |write: &&Operation| {
                let follows_set = set.and_then(|set| set.acknowledged).is_some_and(|at| at + gap < write.began);
                let precedes_read = write.acknowledged.is_some_and(|at| at < read.began);
                write.verb == Verb::Replace && write.key == read.key && follows_set && precedes_read
            };
            let why = match (set, operations.iter().find(replaces)) {
                (None, _) => "which nobody wrote".to_owned(),
                (_, Some(write)) => format!("which the write at {} µs has replaced", write.began),
                _ => continue,
            };
            let (name, value) = (format!("~{}", read.key), (number + 1) * VALUE_STEP);
            let text = format!("the read of {name} at {} µs returns {value}, {why}", read.began);
            return Err(Violation::new(Promise::Eviction, self.wiretap.key_named_in(&name), text));
        }
        Ok(())
    }

    fn check_cache_memory(&self) -> Result<(), Violation> {
        for (index, node) in self.machines.iter().enumerate().filter_map(|(at, it)| Some((at, it.serving()?))) {
            let used = node.metrics.sum(Metric::MemoryBytes);
            let limit = memory_bytes(self.seed, index) as u64 * u64::from(node.map.cores());
            if used > limit + limit / 10 {
                return Err(Violation::new(Promise::Eviction, None, format!("n{index} uses {used} of {limit} bytes")));
            }
        }
        Ok(())
    }
}

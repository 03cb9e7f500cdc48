//! Ordered indexes during faults. Clients write and delete the keys of one keyspace, and an operator switches its index
//! on and off, so that builds overlap with writes, restarts and partition transfers.
//!
//! At every step, each complete index must list exactly the keys that its core's hash index has. After healing,
//! DYN.RANGE must agree with a KEYS that reads every record.

use std::collections::BTreeSet;

use annulus::node::slot;
use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Engine, KeyRange, OrderedState, RangeQuery};
use annulus_net::resp::reader;
use annulus_object::Database;

use super::clients::Purpose;
use super::shape::Scenario;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::seeds::{Consumer, Random};

const PREFIX: &str = "row:";
/// The share of runs in one data centre with this scenario.
const ONE_RUN_IN: u64 = 6;
/// The mean time between two steps.
const STEP_GAP: Instant = 25 * MILLISECOND;
/// The replies must agree within so many attempts. Replicas may still differ, and indexes may still be built.
const ATTEMPTS: usize = 120;
const RETRY: Instant = 500 * MILLISECOND;

/// The state of the scenario.
pub(super) struct Ranges {
    random: Random,
    /// The keys have the numbers below this one.
    keys: u64,
    client: Option<usize>,
    /// The replies to the final listings.
    replies: Vec<Vec<u8>>,
}

fn key(number: u64) -> String {
    format!("{PREFIX}{number}")
}

impl Ranges {
    /// A key on which a complete index and the hash index disagree.
    fn wrong_key(&self, engine: &mut Engine<MemoryDisk>, partitions: u32, now_ms: u64) -> Option<String> {
        let indexes = engine.ordered_indexes();
        indexes.iter().find(|index| index.state == OrderedState::Ready && index.name.prefix() == PREFIX.as_bytes())?;
        let range = &KeyRange::of_prefix(Database::ZERO, PREFIX.as_bytes());
        let query =
            RangeQuery { range, is_wanted: &|_| true, is_reverse: false, count: usize::MAX, bytes_max: usize::MAX };
        let listed = engine.keys_in_range(&query, now_ms).expect("the index is ready");
        (0..self.keys).map(key).find(|key| {
            let partition = slot::partition(slot::of_key(key.as_bytes()), partitions);
            let is_owned = engine.partitions().any(|owned| owned == partition);
            let found = is_owned.then(|| engine.describe(&engine.key(key.as_bytes(), partition), now_ms)).flatten();
            let is_listed = listed.binary_search_by(|listed| listed.as_slice().cmp(key.as_bytes())).is_ok();
            // The description does not say whether all siblings of a key have expired.
            found.is_some() != is_listed && !found.is_some_and(|found| found.needs_record)
        })
    }
}

impl World {
    /// Begins the scenario in some runs.
    pub(super) fn maybe_start_ranges(&mut self) {
        let mut random = Random::new(self.seed, Consumer::Ranges, 0);
        let is_possible = self.shape.scenario == Scenario::Local && !self.shape.is_standalone();
        if is_possible && !self.shape.keeps_defaults && random.one_in(ONE_RUN_IN) {
            self.ranges = Some(Ranges { random, keys: 0, client: None, replies: Vec::new() });
            self.send_for_ranges(&format!("DYN.ADMIN KEYSPACE SET {PREFIX} index ordered"), Purpose::Probe);
            self.after(0, Event::RangeStep);
        }
    }

    fn ranges(&mut self) -> &mut Ranges {
        self.ranges.as_mut().expect("the run has the scenario")
    }

    /// Sends a command, if any node serves.
    fn send_for_ranges(&mut self, command: &str, purpose: Purpose) {
        let serving = self.serving_nodes();
        let client = match self.ranges().client.filter(|client| self.clients.is_connected(*client)) {
            Some(client) => client,
            None if serving.is_empty() => return,
            None => {
                let node = *self.ranges().random.pick(&serving);
                self.add_visitor(node).0
            }
        };
        self.ranges().client = Some(client);
        self.send_command(client, command, purpose);
    }

    pub(super) fn range_step(&mut self) {
        let Ranges { random, keys, .. } = self.ranges();
        let (gap, old) = (1 + random.waiting(STEP_GAP), key(random.below(*keys + 1)));
        let set_index = |index: &str| format!("DYN.ADMIN KEYSPACE SET {PREFIX} index {index}");
        let mut commands = match random.below(20) {
            0 => vec![set_index("hash"), set_index("ordered")],
            1 => vec![set_index("auto"), format!("DYN.RANGE [{PREFIX} [{old}")],
            2 => vec![format!("SCAN 0 MATCH {old}*")],
            3..6 => vec![format!("DEL {old}")],
            6 => vec![format!("SET {old} 1 PX 100")],
            _ => Vec::new(),
        };
        commands.extend((*keys..*keys + 2).map(|number| format!("SET {} 1", key(number))));
        *keys += 2;
        commands.iter().for_each(|command| self.send_for_ranges(command, Purpose::Probe));
        if let Err(violation) = self.check_indexes() {
            self.probes.violation = Some(violation);
        }
        if self.now + gap < self.clients.active.end {
            self.after(gap, Event::RangeStep);
        }
    }

    fn check_indexes(&mut self) -> Result<(), Violation> {
        let ranges = self.ranges.as_ref().expect("the run has the scenario");
        for (node, machine) in self.machines.iter_mut().enumerate() {
            let now_ms = machine.clock.read(self.now).unix_ms;
            let cores = machine.process.iter_mut().flat_map(|process| &mut process.cores);
            for shard in cores.filter_map(|core| core.shard.as_mut()) {
                if let Some(key) = ranges.wrong_key(shard.engine(), self.shape.partitions, now_ms) {
                    let text = format!("the ordered index and the hash index of n{node} disagree on {key}");
                    return Err(Violation::new(Promise::Ranges, None, text));
                }
            }
        }
        Ok(())
    }

    pub(super) fn on_listing(&mut self, reply: &[u8]) {
        self.ranges().replies.push(reply.to_vec());
    }

    /// Compares DYN.RANGE with KEYS, on a healed cluster.
    pub(super) fn check_ranges(&mut self) -> Result<(), Violation> {
        if self.ranges.is_none() {
            return Ok(());
        }
        let mut last = String::new();
        for _ in 0..ATTEMPTS {
            self.send_for_ranges(&format!("DYN.ADMIN KEYSPACE SET {PREFIX} index ordered"), Purpose::Probe);
            // The pattern has no literal prefix.
            for command in [format!("DYN.RANGE [{PREFIX} [{PREFIX}a"), format!("KEYS ?{}*", &PREFIX[1..])] {
                self.send_for_ranges(&command, Purpose::Listing);
            }
            self.wait_for_replies()?;
            self.check_indexes()?;
            if let [range, walk] = &std::mem::take(&mut self.ranges().replies)[..] {
                let keys = |reply| Some(reader::array_items(reply)?.filter_map(reader::read_bulk).collect::<Vec<_>>());
                let sorted = keys(walk).map(|keys| Vec::from_iter(BTreeSet::from_iter(keys)));
                if sorted.is_some() && keys(range) == sorted {
                    self.tally.range_runs += 1;
                    return Ok(());
                }
                let start = |reply: &[u8]| reply[..reply.len().min(120)].escape_ascii().to_string();
                last = format!("DYN.RANGE replies {}, and KEYS {}", start(range), start(walk));
            }
            self.run_until(self.now + RETRY)?;
        }
        Err(Violation::new(Promise::Ranges, None, last))
    }
}

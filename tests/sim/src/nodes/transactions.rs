//! Runs with transactions on several keys. The workers of `clients` send the workloads of
//! [`annulus_history::transactions`], whose checker decides safety. This module adds the scenarios and checks liveness.

use std::time::Duration;

use annulus::node::telemetry::metrics::Metric;
use annulus_history::transactions::{TransactionContract, TransactionOptions, TransactionWorkload, check_transactions};

use super::clients::{KEY_PREFIX, Purpose};
use super::collections::LOSSES;
use super::shape::{COPIES, Scenario, Shape};
use super::trees::full_nodes::{FullNodes, REPORTED};
use super::wiretap::shorten;
use super::{Event, World, mixed_kinds};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};
use crate::versions::RollingUpgrade;

/// Every seed in this range has transactions.
pub const TRANSACTION_SEEDS: std::ops::Range<u64> = 1_000_000_000..2_000_000_000;
/// So has one in this many of the other seeds, if it has one data centre.
const SHARE: u64 = 10;
/// The index of this module's random streams.
const STREAM: u64 = 72;
/// The last released protocol version without transactions.
const OLDER_VERSION: u32 = 9;
/// The mean time between two steps of a scenario.
const STEP: Instant = 10 * MILLISECOND;
/// The keys of a killed coordinator serve again within this time.
pub(super) const TAKEOVER: Instant = SECOND;
/// A healthy cluster has no intent and no commit entry after this time.
const CLEANUP: Instant = 30 * SECOND;

/// The company that transactions have in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionMode {
    /// Only the seed's faults.
    Faults,
    /// Many clients and no fault: nothing may fail. At the end a busy node is killed.
    Contention,
    /// Some commands of `carts` are parts of transactions.
    Carts,
    Flush,
    FullNodes,
    FirstJoin,
    Upgrade,
}

impl TransactionMode {
    pub(super) fn workers(self) -> usize {
        if self == Self::Contention { 12 } else { 5 }
    }

    pub(super) fn workload(self, seed: u64) -> TransactionWorkload {
        TransactionWorkload::new(seed, &self.options(seed))
    }

    /// The fewest leases with which a core serves each of its transactions. The bank's audit has up to 16 keys.
    fn leases_needed(self, seed: u64) -> usize {
        if self.options(seed).has_bank { 20 } else { 8 }
    }

    fn options(self, seed: u64) -> TransactionOptions {
        let mut random = Random::new(seed, Consumer::Workload, STREAM);
        let mut options = TransactionOptions::default();
        options.prefix = format!("{KEY_PREFIX}:");
        options.has_bank = self == Self::Flush || random.one_in(3);
        options.has_registers = random.one_in(3);
        options.has_appends = !(options.has_bank || options.has_registers) || random.one_in(2);
        options
    }
}

impl Shape {
    fn draw_with_transactions(random: &mut Random, allowed: Kinds, is_mixed: bool) -> Self {
        use TransactionMode::{Carts, Contention, Faults, FirstJoin, Flush, FullNodes, Upgrade};
        let modes = [Faults, Contention, Carts, Flush, FullNodes, FirstJoin];
        let mode = if is_mixed { Upgrade } else { modes[random.weighted(&[10, 2, 2, 2, 2, 2])] };
        let mut shape = match mode {
            Upgrade => Self::draw_mixed(random.bits(), allowed),
            Faults => Self::draw(random.bits(), Kinds(mixed_kinds(allowed).0 | allowed.0 & FURTHER_KINDS.0)),
            _ => Self::draw(random.bits(), mixed_kinds(allowed)),
        };
        match mode {
            Contention => {
                shape.kinds.clear();
                shape.machines = shape.founders;
                shape.client_nodes = shape.founders;
                shape.duration /= 4;
            }
            Carts => shape.kinds.retain(|kind| !LOSSES.has(*kind)),
            FirstJoin => {
                let has_faults = random.one_in(2);
                shape.kinds.retain(|kind| has_faults && !Kinds::MOVES.has(*kind) && !LOSSES.has(*kind));
                shape =
                    Self { founders: 1, machines: COPIES, client_nodes: COPIES, uses_primary_quorums: false, ..shape };
            }
            Faults | Flush | FullNodes | Upgrade => {}
        }
        Self { transactions: Some(mode), has_collections: mode == Carts, has_small_pages: random.one_in(2), ..shape }
    }
}

/// The faults that only [`TransactionMode::Faults`] has.
const FURTHER_KINDS: Kinds = Kinds::of(&[Kind::Rollback, Kind::Stretch]);

/// Whether a seed outside [`TRANSACTION_SEEDS`] has transactions.
pub(super) fn is_in_share(seed: u64, options: &Options) -> bool {
    seed % SHARE == 5
        && !options.keeps_defaults
        && options.kinds == super::KINDS
        && Shape::draw(seed, options.kinds).scenario == Scenario::Local
}

impl World {
    pub(super) fn with_transactions(seed: u64, options: &Options, is_mixed: bool) -> Self {
        let mut random = Random::new(seed, Consumer::Shape, STREAM);
        let mut world =
            Self::with_shape(seed, Shape::draw_with_transactions(&mut random, options.kinds, is_mixed), options);
        if is_mixed {
            world.upgrade = RollingUpgrade::draw(seed, world.shape.machines, OLDER_VERSION);
            world.injected.upgrades.mixed_runs = 1;
        } else if random.one_in(2) {
            world.machines.iter_mut().for_each(|machine| machine.flags.push(("transactions", "strict".to_owned())));
        }
        if !world.shape.kinds.is_empty() {
            world.long_commands.maybe_enable();
            let mode = world.shape.transactions.expect("the run has transactions");
            world.long_commands.maybe_enlarge_transactions(seed, mode.leases_needed(seed));
        }
        world
    }

    pub(super) fn run_transactions(&mut self) -> Result<(), Violation> {
        let mode = self.shape.transactions.expect("the run has transactions");
        let mut random = Random::new(self.seed, Consumer::Faults, STREAM);
        self.wiretap.provisional.get_or_insert_default();
        self.prepare_rollback()?;
        self.send_transactions(mode, &mut random)?;
        // A wrong answer says more than a cluster that does not heal, so the history is checked in any case.
        let ended = self.end_transactions(mode, &mut random);
        self.tally.virtual_ms = self.now / MILLISECOND;
        self.tally.count_run(&self.shape, self.level());
        self.tally.count_history(&self.check_transaction_history(false)?);
        ended
    }

    fn send_transactions(&mut self, mode: TransactionMode, random: &mut Random) -> Result<(), Violation> {
        match mode {
            TransactionMode::Carts if !self.shape.is_standalone() => self.create_cart_keyspace()?,
            TransactionMode::Upgrade => self.schedule_upgrade(),
            _ => {}
        }
        self.start_clients(self.shape.duration);
        self.schedule_faults();
        self.injected.add(Kind::Stretch, u64::from(self.shape.scenario.is_stretched()));
        let mut full_nodes = FullNodes::new(random.clone(), self.now + self.shape.duration / 8);
        while self.now < self.clients.active.end {
            match mode {
                TransactionMode::Carts => self.send_to_cart(),
                TransactionMode::FullNodes => self.step_full_nodes(&mut full_nodes),
                TransactionMode::FirstJoin if self.with_smaller_ring().is_some() && random.one_in(4) => self.burst(),
                TransactionMode::Flush if random.one_in(80) => {
                    if let Some(node) = self.busy_node(random)? {
                        let (client, _) = self.add_visitor(node);
                        self.send_command(client, "FLUSHALL", Purpose::History);
                    }
                }
                _ => {}
            }
            self.run_with_cuts(random.waiting(STEP))?;
        }
        Ok(())
    }

    /// Runs into the middle of a burst, and picks a serving node.
    fn busy_node(&mut self, random: &mut Random) -> Result<Option<usize>, Violation> {
        self.after(0, Event::Burst);
        self.run_until(self.now + random.waiting(self.shape.think_time + 10 * self.shape.latency))?;
        let serving = self.serving_nodes();
        Ok((!serving.is_empty()).then(|| *random.pick(&serving)))
    }

    fn end_transactions(&mut self, mode: TransactionMode, random: &mut Random) -> Result<(), Violation> {
        match mode {
            TransactionMode::FirstJoin => self.wait_for_first_join()?,
            TransactionMode::FullNodes => {
                self.make_room();
                self.run_until(self.now + REPORTED)?;
            }
            _ => {}
        }
        self.heal()?;
        let is_local_and_calm = self.shape.kinds.is_empty() && self.shape.scenario == Scenario::Local;
        if is_local_and_calm && matches!(mode, TransactionMode::Contention | TransactionMode::FirstJoin) {
            self.check_transaction_history(true)?;
        }
        self.lift_lease_limit();
        match mode {
            TransactionMode::Contention if !self.shape.is_standalone() => self.check_takeover(random)?,
            TransactionMode::Carts => self.check_cart_histories()?,
            TransactionMode::Upgrade => self.finish_upgrade()?,
            _ => {}
        }
        // The final reads resolve intents too, and would hide a sweeper that does not.
        self.wait_for_cleanup(&self.serving_nodes())?;
        self.read_everywhere()
    }

    /// A final read takes all keys at once, which a core with few leases must refuse.
    fn lift_lease_limit(&mut self) {
        if self.long_commands.leases_max.take().is_some() {
            let processes = self.machines.iter_mut().filter_map(|machine| machine.process.as_mut());
            let shards = processes.flat_map(|process| &mut process.cores).filter_map(|core| core.shard.as_mut());
            shards.for_each(|shard| shard.limit_leases(usize::MAX));
        }
    }

    /// Kills a busy node. A transaction on all keys must then succeed in time.
    fn check_takeover(&mut self, random: &mut Random) -> Result<(), Violation> {
        self.clients.active = self.now..Instant::MAX;
        let node = self.busy_node(random)?.expect("the cluster has healed");
        self.clients.active.end = self.now;
        self.tell(|| format!("FAULT n{node} is killed"));
        self.crash(node, TAKEOVER + STEP, false);
        let reader = self.read_every_key((node + 1) % self.shape.machines);
        self.run_until(self.now + TAKEOVER)?;
        if self.clients.unanswered().is_some() || self.clients.failures(reader) > 0 {
            return Err(Violation::new(
                Promise::Answers,
                None,
                format!("keys do not serve after the death of n{node}"),
            ));
        }
        self.heal()
    }

    /// Waits until none of these nodes stores an intent or a commit entry.
    pub(super) fn wait_for_cleanup(&mut self, nodes: &[usize]) -> Result<(), Violation> {
        let deadline = self.now + CLEANUP;
        while let Some(text) = nodes.iter().find_map(|node| self.leftover(*node)) {
            if self.now >= deadline {
                return Err(Violation::new(Promise::Bounded, None, format!("after {} s: {text}", CLEANUP / SECOND)));
            }
            self.run_until(self.now + 10 * STEP)?;
        }
        Ok(())
    }

    /// Names one. It is known from the wire, because the sweeper's own list may lack it.
    pub(super) fn leftover(&mut self, node: usize) -> Option<String> {
        let provisional = self.wiretap.provisional.take().expect("the run follows intents");
        let found = provisional.iter().find_map(|(name @ (partition, key), dots)| {
            let engine = self.engine_of(node, *partition);
            let stored_key = engine.key(key, *partition);
            let stored = engine.versions(&stored_key).siblings;
            let dot = stored.iter().map(|version| version.dot).find(|dot| dots.contains(dot))?;
            // Only the store can tell which of two values with one dot it has.
            let mut pinned = std::iter::successors(engine.next_pinned(None), |key| engine.next_pinned(Some(*key)));
            let is_unpinned =
                engine.open_commit(&stored_key).is_none() && !pinned.any(|key| key.partition() == *partition);
            if is_unpinned && self.wiretap.ordinary.get(name).is_some_and(|dots| dots.contains(&dot)) {
                return None;
            }
            Some(shorten(&format!("n{node} keeps an intent or a commit entry: {} {dot:?}", key.escape_ascii())))
        });
        self.wiretap.provisional = Some(provisional);
        found
    }

    fn check_transaction_history(&self, is_calm: bool) -> Result<annulus_history::Statistics, Violation> {
        let (least_ms, most_ms) = self.faults.clock_errors_ms;
        let is_strict = self.machines[0].flags.iter().any(|(name, _)| *name == "transactions");
        let mut contract = TransactionContract::default();
        contract.level = self.level();
        contract.is_multi_atomic = is_strict || is_calm || self.shape.is_standalone();
        contract.is_writing_multi_atomic = !self.upgrade.is_mixed();
        contract.orders_plain_writes = self.count(Metric::TransactionRaces) == 0;
        contract.may_fail = !is_calm;
        contract.has_older_members = self.upgrade.is_mixed();
        contract.clock_slack = Duration::from_millis(most_ms.abs_diff(least_ms));
        check_transactions(&self.clients.history, &contract).map_err(|violation| {
            let Shape { transactions, machines, .. } = self.shape;
            Violation::new(
                Promise::History,
                None,
                format!("{transactions:?}, {:?}, {machines} nodes, {violation}", contract.level),
            )
        })
    }
}

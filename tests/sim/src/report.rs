//! The results of runs: counts of faults, operations and checks, any violation, and the command that reproduces it.
//!
//! Invariant: a run that injected, acknowledged or compared nothing does not pass: see [`Report::gates`].

use std::fmt::Write as _;

use annulus_cluster::data_plane::effect::Failure;

use crate::checkers::{Compared, Promise, Violation};
use crate::faults::{Injected, Kind, Kinds};
use crate::node::{DiskCounts, ExchangeCounts, RefillCounts};
use crate::nodes::{NodeTally, mixed_kinds};
use crate::options::{Options, StoreKind};
use crate::versions::VersionChoice;

/// The names of failures, indexed by `place_of`.
pub const FAILURES: [&str; 7] =
    ["no replicas", "in doubt", "read timeout", "too many siblings", "busy", "not coordinating", "too large"];

/// The index of a failure's counter. The match is explicit, so that a new variant cannot shift the others.
const fn place_of(failure: Failure) -> usize {
    match failure {
        Failure::NoReplicas => 0,
        Failure::InDoubt => 1,
        Failure::ReadTimeout => 2,
        Failure::TooManySiblings => 3,
        Failure::Busy => 4,
        // The number of counters is part of the released interface.
        Failure::NotCoordinating | Failure::OutOfMemory | Failure::DiskFull => 5,
        Failure::TooLarge => 6,
    }
}

/// The activity counts of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Events simulated.
    pub events: u64,
    /// Packets sent.
    pub packets: u64,
    /// Operations begun.
    pub ops: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Reads answered.
    pub read: u64,
    /// Those of the reads that were flagged as possibly stale.
    pub stale_possible: u64,
    /// Failed operations, by kind: see [`FAILURES`].
    pub failed: [u64; FAILURES.len()],
    /// Operations whose client got no reply.
    pub unknown: u64,
    /// Writes that were assigned a dot.
    pub stamps: u64,
    /// Those of the dots that a fallback node assigned (sloppy quorum).
    pub fallback_stamps: u64,
    /// Hints that were handed off and dropped.
    pub hints_forgotten: u64,
    /// New incarnations that a failed append made necessary.
    pub incarnations: u64,
    /// Replica writes that were left to anti-entropy, without a hint.
    pub dirty: u64,
    /// Anti-entropy counts.
    pub exchanges: ExchangeCounts,
    /// Catch-up counts.
    pub refilling: RefillCounts,
    /// Nodes that completed catch-up after losing a disk.
    pub refilled: u64,
    /// Acknowledged FLUSHALL commands.
    pub flushed: u64,
    /// Partition replicas that were handed off and deleted.
    pub dropped: u64,
    /// Disks that were spared because they had the last copy of something.
    pub spared: u64,
    /// Writes that crashes lost before they were confirmed.
    pub lost_in_crash: u64,
    /// Writes that had failed and were there after a restart.
    pub ghosts: u64,
    /// Processes that were started again because their disk had failed too often.
    pub read_only: u64,
    /// The counts of disks and stores.
    pub disks: DiskCounts,
    /// Reads that found siblings.
    pub conflicts: u64,
    /// The most siblings that a read has found.
    pub siblings_max: u64,
    /// The most packets that a link held.
    pub link_depth_max: u64,
    /// Elements whose addition to the set was acknowledged.
    pub set_added: u64,
    /// Elements whose addition was acknowledged and that are gone.
    pub set_lost: u64,
}

impl Tally {
    /// Counts a failed operation.
    pub fn count_failure(&mut self, failure: Failure) {
        self.failed[place_of(failure)] += 1;
    }

    fn merge(&mut self, other: &Tally) {
        self.events += other.events;
        self.packets += other.packets;
        self.ops += other.ops;
        self.acknowledged += other.acknowledged;
        self.read += other.read;
        self.stale_possible += other.stale_possible;
        self.failed.iter_mut().zip(other.failed).for_each(|(count, other)| *count += other);
        self.unknown += other.unknown;
        self.stamps += other.stamps;
        self.fallback_stamps += other.fallback_stamps;
        self.hints_forgotten += other.hints_forgotten;
        self.incarnations += other.incarnations;
        self.dirty += other.dirty;
        self.exchanges.add(&other.exchanges, &ExchangeCounts::default());
        self.refilling.add(&other.refilling, &RefillCounts::default());
        self.refilled += other.refilled;
        self.flushed += other.flushed;
        self.dropped += other.dropped;
        self.spared += other.spared;
        self.lost_in_crash += other.lost_in_crash;
        self.ghosts += other.ghosts;
        self.read_only += other.read_only;
        self.disks.add(&other.disks);
        self.conflicts += other.conflicts;
        self.siblings_max = self.siblings_max.max(other.siblings_max);
        self.link_depth_max = self.link_depth_max.max(other.link_depth_max);
        self.set_added += other.set_added;
        self.set_lost += other.set_lost;
    }
}

/// The result of one run.
#[derive(Debug, Clone)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The nodes' store, and whether the options chose it rather than the seed.
    pub store: (StoreKind, bool),
    /// Whether membership changes were enabled.
    pub is_moving: bool,
    /// Whether values expired.
    pub expires: bool,
    /// Whether all writes used CASPaxos.
    pub claims: bool,
    /// The trace hash.
    pub hash: u64,
    /// Faults that had an effect.
    pub injected: Injected,
    /// The activity counts.
    pub tally: Tally,
    /// The activity counts of a whole-node run.
    pub nodes: Option<NodeTally>,
    /// The number of checks of each guarantee.
    pub compared: Compared,
    /// The first violation.
    pub violation: Option<Violation>,
    /// The readable trace, if kept: that of the violation's key, or else all of it.
    pub story: String,
}

impl Report {
    /// Returns an error if the run was vacuous: it injected, acknowledged or checked nothing.
    pub fn gates(&self) -> Result<(), String> {
        if let Some(nodes) = &self.nodes {
            return nodes.run_gates();
        }
        let must = [
            (self.injected.total(), "no fault was injected"),
            (self.tally.acknowledged, "no write was acknowledged"),
            (self.tally.read, "no read was answered"),
            (self.compared.of(Promise::Kept), "no acknowledged write was looked for"),
            (self.compared.of(Promise::NothingInvented), "no value was compared"),
            (self.compared.of(Promise::Causality), "no history was compared"),
            (self.compared.of(Promise::Copies), "no copies were counted"),
            (self.compared.of(Promise::Convergence), "no owners were compared"),
            (self.compared.of(Promise::Bounded), "no queue was measured"),
        ];
        must.iter().find(|(count, _)| *count == 0).map_or(Ok(()), |(_, what)| Err((*what).to_owned()))
    }

    /// The command line that reproduces the run.
    #[must_use]
    pub fn repeat(&self) -> String {
        let versions = if self.injected.upgrades.mixed_runs > 0 { "--mixed-versions" } else { "--newest-version" };
        if self.nodes.is_some() {
            return format!("cargo run --profile sim -p sim -- --nodes --seed {} {versions} --story", self.seed);
        }
        let (store, is_asked) = self.store;
        let store = if is_asked { format!(" --store {}", store.name()) } else { String::new() };
        let moving = if self.is_moving { " --moving" } else { "" };
        let expiring = if self.expires { " --expiring" } else { "" };
        let claiming = if self.claims { " --claiming" } else { "" };
        format!(
            "cargo run --profile sim -p sim -- --seed {}{store}{moving}{expiring}{claiming} {versions} --story",
            self.seed
        )
    }

    /// Why the run failed; `None` if it passed.
    #[must_use]
    pub fn verdict(&self) -> Option<String> {
        match (&self.violation, self.gates()) {
            (Some(violation), _) => Some(format!("broken: {}. {}", violation.promise.text(), violation.text)),
            (None, Err(gate)) => Some(format!("proves nothing: {gate}")),
            (None, Ok(())) => None,
        }
    }
}

/// The combined results of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// The number of runs.
    pub runs: u64,
    /// The number of runs on the engine.
    pub engine_runs: u64,
    /// Faults that had an effect.
    pub injected: Injected,
    /// The activity counts.
    pub tally: Tally,
    /// The activity counts of whole-node runs.
    pub nodes: Option<NodeTally>,
    /// The number of checks of each guarantee.
    pub compared: Compared,
    /// The failed seeds, sorted, each with its reason.
    pub failures: Vec<(u64, String)>,
    /// The combined trace hash, independent of the order of runs.
    pub hash: u64,
}

impl Summary {
    /// Adds a run.
    pub fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.engine_runs += u64::from(report.store.0 == StoreKind::Engine);
        self.injected.merge(&report.injected);
        self.tally.merge(&report.tally);
        if let Some(nodes) = &report.nodes {
            self.nodes.get_or_insert_default().merge(nodes);
        }
        self.compared.merge(&report.compared);
        self.hash = self.hash.wrapping_add(crate::seeds::mix(report.hash ^ crate::seeds::mix(report.seed)));
        if let Some(why) = report.verdict() {
            self.failures.push((report.seed, why));
        }
    }

    /// Returns an error if the campaign's coverage is insufficient. With a hundred runs or more, every kind of fault
    /// must have had an effect, every guarantee must have been checked, and nodes must have been upgraded under faults.
    pub fn gates(&self, options: &Options) -> Result<(), String> {
        self.gates_with(options, VersionChoice::BySeed)
    }

    /// Like [`Summary::gates`], for a campaign with this choice of protocol versions.
    pub fn gates_with(&self, options: &Options, versions: VersionChoice) -> Result<(), String> {
        if self.runs < 100 {
            return Ok(());
        }
        if versions.may_mix(options) {
            self.injected.upgrades.gates()?;
        }
        match &self.nodes {
            Some(nodes) if versions == VersionChoice::Mixed => {
                nodes.workload_gates(mixed_kinds(options.kinds), &self.injected)
            }
            Some(nodes) => nodes.campaign_gates(options.kinds, &self.injected),
            None => self.protocol_gates(options),
        }
    }

    fn protocol_gates(&self, options: &Options) -> Result<(), String> {
        let kinds = options.kinds_on(options.store != Some(StoreKind::Plain));
        // Expiry needs a majority of correct clocks, so few such runs have clock faults.
        let is_rare = |kind: Kind| options.expires && matches!(kind, Kind::Jump | Kind::Drift);
        let is_idle = |kind: &&Kind| kinds.has(**kind) && !is_rare(**kind) && self.injected.of(**kind) == 0;
        let idle = Kind::ALL.iter().filter(is_idle);
        if let Some(kind) = idle.min() {
            return Err(format!("no effect of: {}", kind.name()));
        }
        let exchanges = &self.tally.exchanges;
        let must = [
            (exchanges.equal, "no owners were found equal"),
            (exchanges.differing, "no owners were found different"),
            (exchanges.objects, "no exchange has repaired anything"),
            (exchanges.of_dirty, "no exchange was begun for a copy that nobody kept a hint of"),
            (self.tally.refilling.uncounted, "no refilling node was asked for what it has"),
            (self.tally.refilling.partitions, "no partition was refilled"),
            (self.tally.refilled, "no node was refilled"),
        ];
        if let Some((_, what)) = must.iter().find(|(count, _)| *count == 0) {
            return Err((*what).to_owned());
        }
        if options.kinds.has_moves() && options.store != Some(StoreKind::Engine) && self.tally.refilling.batches == 0 {
            return Err("no node has taken records in batches".to_owned());
        }
        if options.expires && options.store != Some(StoreKind::Plain) && self.tally.flushed == 0 {
            return Err("nobody was told that everything is deleted".to_owned());
        }
        if options.store != Some(StoreKind::Plain) {
            let disks = &self.tally.disks;
            let must = [
                (self.engine_runs, "no run was over the engine"),
                (disks.drains, "no engine drained its log"),
                (disks.compactions, "no engine compacted a partition"),
                // CASPaxos writes are never siblings, so no merge needs a value.
                (disks.merge_reads + u64::from(options.claims), "no merge waited for the disk"),
                (disks.disk_reads, "no record was read from a disk"),
                (disks.rot_found, "no damage was found on a disk"),
            ];
            if let Some((_, what)) = must.iter().find(|(count, _)| *count == 0) {
                return Err((*what).to_owned());
            }
        }
        let is_made = |promise: &&Promise| match promise {
            Promise::Ends => options.expires,
            Promise::Claims => options.claims,
            _ => true,
        };
        let untested = Promise::ALL.iter().filter(is_made).find(|promise| self.compared.of(**promise) == 0);
        untested.map_or(Ok(()), |promise| Err(format!("never compared: {}", promise.text())))
    }

    /// The summary as text.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = self.nodes.map_or_else(|| self.protocol_text(), |nodes| nodes.text(&self.injected));
        out.push_str("rolling upgrades\n");
        for (count, name) in self.injected.upgrades.lines() {
            writeln!(out, "  {count:>12}  {name}").expect("a string takes everything");
        }
        out
    }

    fn protocol_text(&self) -> String {
        let mut out = String::new();
        let mut line =
            |name: &str, count: u64| writeln!(out, "  {count:>12}  {name}").expect("a string takes everything");
        line("runs", self.runs);
        line("of these over the engine", self.engine_runs);
        line("events", self.tally.events);
        line("packets", self.tally.packets);
        line("operations", self.tally.ops);
        line("writes acknowledged", self.tally.acknowledged);
        line("reads answered", self.tally.read);
        line("of these possibly stale", self.tally.stale_possible);
        FAILURES.iter().zip(self.tally.failed).for_each(|(name, count)| line(&format!("failed: {name}"), count));
        line("clients that learnt nothing", self.tally.unknown);
        line("writes stamped", self.tally.stamps);
        line("writes stamped by fallbacks", self.tally.fallback_stamps);
        line("hints handed over and forgotten", self.tally.hints_forgotten);
        line("incarnations after failed appends", self.tally.incarnations);
        line("copies left to an exchange", self.tally.dirty);
        let exchanges = &self.tally.exchanges;
        line("exchanges begun", exchanges.begun);
        line("of these of copies left to them", exchanges.of_dirty);
        line("ended with equal trees", exchanges.equal);
        line("ended with trees that differed", exchanges.differing);
        line("not answered or refused", exchanges.failed);
        line("keys compared by exchanges", exchanges.keys);
        line("objects brought by exchanges", exchanges.objects);
        line("words of refilling nodes that did not count", self.tally.refilling.uncounted);
        line("partitions that were refilled", self.tally.refilling.partitions);
        line("nodes that were refilled", self.tally.refilled);
        line("times that everything was deleted", self.tally.flushed);
        line("batches of records that were taken", self.tally.refilling.batches);
        line("copies of partitions that were handed over", self.tally.dropped);
        line("disks spared for a last copy", self.tally.spared);
        line("unconfirmed writes lost in crashes", self.tally.lost_in_crash);
        line("failed writes found again", self.tally.ghosts);
        line("processes started again for their disk", self.tally.read_only);
        if self.engine_runs > 0 {
            let disks = &self.tally.disks;
            line("drains of logs", disks.drains);
            line("compactions of partitions", disks.compactions);
            line("scrubs of everything", disks.scrubs);
            line("damaged places found", disks.rot_found);
            line("starts interrupted", disks.interrupted);
            line("records read from disks", disks.disk_reads);
            line("merges that waited for a record", disks.merge_reads);
            line("writes that found no room at once", disks.stalls);
            line("writes refused by full disks", disks.refused);
        }
        line("reads that found siblings", self.tally.conflicts);
        line("siblings at most", self.tally.siblings_max);
        line("packets on a link at most", self.tally.link_depth_max);
        if self.tally.set_added > 0 {
            line("elements added to sets", self.tally.set_added);
            line("elements lost", self.tally.set_lost);
        }
        out.push_str("faults that had an effect\n");
        for kind in Kinds::ALL.iter() {
            writeln!(out, "  {:>12}  {}", self.injected.of(kind), kind.name()).expect("a string takes everything");
        }
        out.push_str("comparisons\n");
        for promise in Promise::ALL {
            let count = self.compared.of(promise);
            writeln!(out, "  {count:>12}  {}", promise.text()).expect("a string takes everything");
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_is_counted_under_its_own_name() {
        let named = [
            (Failure::NoReplicas, "no replicas"),
            (Failure::InDoubt, "in doubt"),
            (Failure::ReadTimeout, "read timeout"),
            (Failure::TooManySiblings, "too many siblings"),
            (Failure::Busy, "busy"),
            (Failure::NotCoordinating, "not coordinating"),
            (Failure::TooLarge, "too large"),
        ];
        assert_eq!(named.len(), FAILURES.len());
        for (failure, name) in named {
            let mut summary = Summary::default();
            summary.tally.count_failure(failure);
            let text = summary.text();
            let counted = text.lines().filter_map(|line| line.trim().strip_prefix("1  failed: "));
            assert_eq!(counted.collect::<Vec<&str>>(), [name]);
        }
    }
}

//! Counts of whole-node runs, and the least that a campaign must have covered.

use std::fmt::Write as _;

use annulus_history::{Level, Statistics};

use super::shape::{COPIES, Scenario, Shape};
use crate::faults::{Injected, Kinds};

macro_rules! tally {
    ($($field:ident = $text:literal,)+) => {
        /// What whole-node runs have done.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
        pub struct NodeTally {
            $(#[doc = $text] pub $field: u64,)+
        }

        impl NodeTally {
            /// Adds the counts of another run.
            pub fn merge(&mut self, other: &Self) {
                $(self.$field += other.$field;)+
            }

            fn lines(&self) -> Vec<(u64, &'static str)> {
                vec![$((self.$field, $text),)+]
            }
        }
    };
}

tally! {
    strict_runs = "runs checked as strict",
    lww_runs = "of these with last-writer-wins",
    standalone_runs = "of these on a standalone node",
    primary_quorum_runs = "of these on more than three nodes with PR 2 and PW 2",
    default_quorum_runs = "of these on more than three nodes at the default quorums",
    sloppy_runs = "runs checked as sloppy, because of a fallback, an incomplete restore or a policy",
    lossy_runs = "runs checked as lossy, because a policy let a fault undo acknowledged writes",
    policy_runs = "runs with keyspaces",
    policy_changes = "policies changed during faults",
    lww_checks = "network partitions with conflicting writes under last-writer-wins",
    power_losses = "power losses of all nodes after a write to an interval keyspace",
    early_writes_lost = "of these undid a plain SET",
    healthy_runs = "runs of a stretched cluster without faults",
    two_zone_writes = "acknowledged writes that had to be in two zones",
    hedges = "reads hedged",
    hedges_denied = "hedges denied",
    probations = "peers put on probation",
    demotions = "nodes that demoted themselves",
    demotion_checks = "runs in which exact commands needed a demoted node",
    collection_runs = "runs with collections",
    tree_runs = "runs with large collections",
    checkpoints = "checkpoints",
    sweeps = "runs that ended without a page",
    cache_runs = "runs of a cache",
    cache_hits = "reads of a cache that found a value",
    evictions = "keys evicted, by each replica",
    range_runs = "runs in which ordered indexes were checked",
    virtual_ms = "milliseconds of virtual time",
    events = "events",
    turns = "turns of cores",
    requests = "requests",
    acknowledged = "operations acknowledged",
    refused = "operations refused",
    in_doubt = "operations in doubt",
    messages = "published messages received",
    keys = "keys checked",
    undecided = "of these undecided within the checker's budget",
    steps = "steps of the checker",
}

impl NodeTally {
    pub(super) fn count_run(&mut self, shape: &Shape, level: Level) {
        self.healthy_runs += u64::from(shape.scenario == Scenario::Healthy);
        if level >= Level::Sloppy {
            self.sloppy_runs += u64::from(level == Level::Sloppy);
            self.lossy_runs += u64::from(level == Level::Lossy);
            return;
        }
        self.strict_runs += 1;
        self.lww_runs += u64::from(level == Level::LastWriterWins);
        self.standalone_runs += u64::from(shape.is_standalone());
        self.primary_quorum_runs += u64::from(shape.uses_primary_quorums);
        self.default_quorum_runs += u64::from(shape.machines > COPIES && !shape.uses_primary_quorums);
    }

    pub(super) fn count_history(&mut self, statistics: &Statistics) {
        let Statistics { requests, acknowledged, refused, in_doubt, messages, keys, undecided, steps, .. } =
            *statistics;
        self.merge(&Self {
            requests,
            acknowledged,
            refused,
            in_doubt,
            messages,
            keys,
            undecided,
            steps,
            ..Self::default()
        });
    }

    /// The reason why one run proves nothing.
    pub(crate) fn run_gates(&self) -> Result<(), String> {
        if self.acknowledged == 0 { Err("no operation was acknowledged".to_owned()) } else { Ok(()) }
    }

    /// The reason why a campaign of large collections alone proves nothing.
    pub(super) fn tree_gates(&self) -> Result<(), String> {
        first_unmet(&[(self.checkpoints > 0, "no tree had a checkpoint"), (self.sweeps > 0, "no tree was swept")])
    }

    /// The reason why a campaign of streams alone proves nothing.
    pub(super) fn stream_gates(&self) -> Result<(), String> {
        first_unmet(&[(self.acknowledged > self.refused + self.in_doubt, "most commands failed")])
    }

    /// The reason why a campaign of notifications, field expiry and functions proves nothing.
    pub(super) fn notification_gates(&self) -> Result<(), String> {
        first_unmet(&[
            (self.acknowledged > self.refused + self.in_doubt, "most commands failed"),
            (self.messages > 0, "no event arrived"),
            (self.keys > 0, "no read had to show a field"),
        ])
    }

    /// The reason why a campaign of transactions alone proves nothing.
    pub(super) fn transaction_gates(&self) -> Result<(), String> {
        first_unmet(&[
            (self.acknowledged > self.refused + self.in_doubt, "most transactions failed"),
            (self.strict_runs >= self.sloppy_runs, "most runs were checked as sloppy"),
        ])
    }

    /// The reason why the clients and the faults of a campaign prove nothing, whatever its scenarios.
    pub(crate) fn workload_gates(&self, kinds: Kinds, injected: &Injected) -> Result<(), String> {
        if let Some(kind) = super::KINDS.iter().find(|kind| kinds.has(*kind) && injected.of(*kind) == 0) {
            return Err(format!("no effect of: {}", kind.name()));
        }
        first_unmet(&[
            (self.acknowledged > self.refused + self.in_doubt, "most operations failed"),
            (self.messages > 0, "no subscriber received a message"),
            (self.undecided * 20 <= self.keys, "the checker left more than one key in twenty undecided"),
        ])
    }

    /// The reason why a campaign of clients with caches proves nothing.
    pub(super) fn tracking_gates(&self) -> Result<(), String> {
        first_unmet(&[
            (self.acknowledged > self.refused, "most commands failed"),
            (self.messages > 0, "nothing was invalidated"),
            (self.keys > 0, "no value stayed cached"),
        ])
    }

    /// The reason why a campaign with these kinds of faults proves nothing.
    pub(crate) fn campaign_gates(&self, kinds: Kinds, injected: &Injected) -> Result<(), String> {
        self.workload_gates(kinds, injected)?;
        let gates = [
            (
                self.strict_runs >= 2 * (self.sloppy_runs + self.lossy_runs),
                "fewer than two thirds of the runs were checked as strict",
            ),
            (self.sloppy_runs > 0 || kinds != super::KINDS, "no fallback stood in"),
            (self.standalone_runs > 0, "no node was standalone"),
            (self.primary_quorum_runs > 0, "no client asked for PR 2 and PW 2"),
            (self.default_quorum_runs > 0, "no large cluster was checked as strict at the default quorums"),
            (self.two_zone_writes > 0 || kinds != super::KINDS, "no write had to be in two zones"),
            (self.hedges > 0 || kinds != super::KINDS, "no read was hedged"),
            (self.demotions > 0 || kinds != super::KINDS, "no node demoted itself"),
            (self.policy_changes > 0 || kinds != super::KINDS, "no policy was changed"),
            (self.lww_checks > 0 || kinds != super::KINDS, "no writes met under last-writer-wins"),
            (self.power_losses > 0 || kinds != super::KINDS, "no interval keyspace lost power"),
            (self.evictions.min(self.cache_hits) > 0 || kinds != super::KINDS, "no cache evicted and served keys"),
        ];
        first_unmet(&gates)
    }

    /// The counts and the faults, one on each line.
    pub(crate) fn text(&self, injected: &Injected) -> String {
        let mut out = String::new();
        for (count, text) in self.lines() {
            writeln!(out, "  {count:>12}  {text}").expect("a string takes everything");
        }
        out.push_str("faults that had an effect\n");
        for kind in super::KINDS.iter() {
            writeln!(out, "  {:>12}  {}", injected.of(kind), kind.name()).expect("a string takes everything");
        }
        out
    }
}

fn first_unmet(gates: &[(bool, &str)]) -> Result<(), String> {
    gates.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, text)| Err((*text).to_owned()))
}

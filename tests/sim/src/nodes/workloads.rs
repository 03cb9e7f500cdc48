//! The workloads that have their own flag and range of seeds. So a new one changes no other seed's run.

use std::ops::Range;

use super::{NOTIFICATION_SEEDS, NodeTally, STREAM_SEEDS, TRACKING_SEEDS, TRANSACTION_SEEDS, TREE_SEEDS, World};
use crate::Options;
use crate::checkers::Violation;

/// A workload of whole nodes.
#[derive(Debug)]
pub struct Workload {
    flag: &'static str,
    subject: &'static str,
    seeds: Range<u64>,
    /// Draws a seed's world. The last argument asks for mixed versions, which only transactions have.
    pub(super) world: fn(u64, &Options, bool) -> World,
    /// Runs on the founded cluster.
    pub(super) run: fn(&mut World) -> Result<(), Violation>,
    gates: fn(&NodeTally) -> Result<(), String>,
}

/// Their ranges do not overlap.
pub const WORKLOADS: &[Workload] = &[
    Workload {
        flag: "transactions",
        subject: "transactions on several keys",
        seeds: TRANSACTION_SEEDS,
        world: World::with_transactions,
        run: World::run_transactions,
        gates: NodeTally::transaction_gates,
    },
    Workload {
        flag: "tracking",
        subject: "clients that cache values under CLIENT TRACKING",
        seeds: TRACKING_SEEDS,
        world: |seed, options, _| World::with_tracking(seed, options),
        run: World::run_tracking,
        gates: NodeTally::tracking_gates,
    },
    Workload {
        flag: "streams",
        subject: "streams",
        seeds: STREAM_SEEDS,
        world: |seed, options, _| World::with_streams(seed, options),
        run: World::run_streams,
        gates: NodeTally::stream_gates,
    },
    Workload {
        flag: "notifications",
        subject: "keyspace notifications, hash field expiry and function libraries",
        seeds: NOTIFICATION_SEEDS,
        world: |seed, options, _| World::with_notifications(seed, options),
        run: World::run_notifications,
        gates: NodeTally::notification_gates,
    },
    Workload {
        flag: "aimed",
        subject: "a race or a write in doubt that is aimed at one rule",
        seeds: super::aimed::SEEDS,
        world: |seed, options, _| World::with_aimed_case(seed, options),
        run: World::run_aimed_case,
        gates: |tally| if tally.keys > 0 { Ok(()) } else { Err("no key was compared".to_owned()) },
    },
    Workload {
        flag: "clock-jumps",
        subject: "a wall clock that is wrong by hours",
        seeds: super::faults::clock_jumps::SEEDS,
        world: |seed, options, _| World::with_clock_jumps(seed, options),
        run: World::run_clock_jumps,
        gates: NodeTally::stream_gates,
    },
    Workload {
        flag: "foundings",
        subject: "nodes that found their cluster a second time",
        seeds: super::recovery::foundings::SEEDS,
        world: |seed, options, _| World::with_second_founding(seed, options),
        run: World::run_second_founding,
        gates: |tally| if tally.keys > 0 { Ok(()) } else { Err("no key was compared".to_owned()) },
    },
    Workload {
        flag: "trees",
        subject: "large collections",
        seeds: TREE_SEEDS,
        world: |seed, options, _| World::with_trees(seed, options),
        run: |world| {
            world.prepare_rollback()?;
            world.run_trees(world.shape.trees.expect("the run has large collections"))
        },
        gates: NodeTally::tree_gates,
    },
    Workload {
        flag: "sloppy-reads",
        subject: "reads of keys that have lost replicas",
        seeds: super::sloppy_reads::SEEDS,
        world: |seed, options, _| World::with_sloppy_reads(seed, options),
        run: World::run_sloppy_reads,
        gates: |tally| if tally.keys > 0 { Ok(()) } else { Err("no read was sloppy".to_owned()) },
    },
    Workload {
        flag: "drains",
        subject: "an orchestrator that replaces disks, and a forced loss of data",
        seeds: super::drains::SEEDS,
        world: |seed, options, _| World::with_drains(seed, options),
        run: World::run_drains,
        gates: |tally| if tally.keys > 0 { Ok(()) } else { Err("no key was checked".to_owned()) },
    },
    Workload {
        flag: "maintenance",
        subject: "restarts, joins, leaves and a broken link, which no client may notice",
        seeds: super::maintenance::SEEDS,
        world: |seed, options, _| World::with_maintenance(seed, options),
        run: World::run_maintenance,
        gates: |tally| if tally.acknowledged > 0 { Ok(()) } else { Err("no command was answered".to_owned()) },
    },
    Workload {
        flag: "backups",
        subject: "backups beside transactions, deletes and expiries",
        seeds: super::backups::SEEDS,
        world: |seed, options, _| World::with_backups(seed, options),
        run: World::run_backups,
        gates: |tally| {
            if tally.keys > 0 && tally.acknowledged > 0 { Ok(()) } else { Err("no backup was checked".to_owned()) }
        },
    },
];

impl Workload {
    /// The one whose range has this seed.
    #[must_use]
    pub fn of(seed: u64) -> Option<&'static Self> {
        WORKLOADS.iter().find(|workload| workload.seeds.contains(&seed))
    }

    /// Its flag, without dashes.
    #[must_use]
    pub fn flag(&self) -> &'static str {
        self.flag
    }

    /// The help of its flag.
    #[must_use]
    pub fn help(&self) -> String {
        format!("With --nodes: every run has {}. Adds {} to a lower seed", self.subject, self.seeds.start)
    }

    /// Moves a seed into its range.
    #[must_use]
    pub fn own_seed(&self, seed: u64) -> u64 {
        self.seeds.start + seed % (self.seeds.end - self.seeds.start)
    }

    /// The reason why a campaign of this workload proves nothing.
    pub fn gates(&self, tally: &NodeTally) -> Result<(), String> {
        (self.gates)(tally)
    }
}

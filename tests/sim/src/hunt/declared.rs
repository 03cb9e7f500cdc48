//! The search for the deliberate bugs that crates declare as constants of the type `Bug`.
//!
//! Each has a workload of whole nodes that aims at it, so one of the first few seeds catches it. That needs no list of
//! known seeds, which a change to the protocol would make stale.

use crate::checkers::Violation;
use crate::nodes::WORKLOADS;
use crate::{Options, VersionChoice, run_with};

/// A workload must catch its bug within this many seeds, or with its seed in `RARE`.
pub const SEEDS: u64 = 60;

/// Bugs that few seeds catch, each with one that does. `sim --hunt --mutation BUG --seeds 600` finds another.
const RARE: &[(&str, u64)] = &[("expiry-keeps-receipts", 277)];

/// Each bug that seeds must catch, and the flag of its workload. Scripted tests catch the other bugs.
pub const AIMED: &[(&str, &str)] = &[
    ("foundings-merge", "foundings"),
    ("reads-are-never-sloppy", "sloppy-reads"),
    ("sloppy-read-ignores-pr", "sloppy-reads"),
    ("sloppy-read-passes-slow-replica", "sloppy-reads"),
    ("ready-before-caught-up", "drains"),
    ("lost-replicas-still-count", "drains"),
    ("loss-goes-unnoticed", "drains"),
    ("loss-is-not-stored", "drains"),
    ("stop-skips-drain", "maintenance"),
    ("changed-key-denies-write", "maintenance"),
    ("expiry-keeps-receipts", "maintenance"),
    ("settlement-spares-forward", "maintenance"),
    ("seen-forward-repeated", "maintenance"),
    ("clock-step-followed", "clock-jumps"),
    ("first-clock-trusted", "clock-jumps"),
    ("ballots-keep-first-clock", "clock-jumps"),
    ("created-value-hides-set", "aimed"),
    ("second-round-writes-nothing", "aimed"),
    ("expired-set-hides-nothing", "aimed"),
    ("doubt-outlives-set", "aimed"),
    ("extended-value-purged", "aimed"),
    ("context-misses-copy", "aimed"),
    ("plain-multi-runs-per-key", "aimed"),
    ("multi-with-message-tears", "aimed"),
    ("links-carry-no-markers", "backups"),
    ("one-view-is-enough", "backups"),
    ("cut-aborts-intents", "backups"),
    ("cut-commits-intents", "backups"),
    ("lost-cut-counts", "backups"),
    ("delta-lists-one-replica", "backups"),
    ("lost-changes-count", "backups"),
];

/// The known seed of a rare bug, or else the first of `count` seeds of a workload, that fails with the bug and passes without it.
///
/// # Panics
///
/// If there is no such bug or workload.
#[must_use]
pub fn hunt(bug: &str, flag: &str, count: u64) -> Option<(u64, Violation)> {
    let known = RARE.iter().find(|(name, _)| *name == bug).map(|(_, seed)| *seed);
    let bug = annulus::deliberate_bug(bug).expect("a crate declares the bug");
    let workload = WORKLOADS.iter().find(|workload| workload.flag() == flag).expect("a workload has the flag");
    let run = |seed| run_with(seed, &Options::whole_nodes(), VersionChoice::Newest).violation;
    known.into_iter().chain(1..=count).map(|seed| workload.own_seed(seed)).find_map(|seed| {
        let guard = bug.switch_on();
        let violation = run(seed)?;
        drop(guard);
        run(seed).is_none().then_some((seed, violation))
    })
}

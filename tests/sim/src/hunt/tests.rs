//! Seeds still catch every deliberate bug.

use super::{declared, known};
use crate::Options;
use annulus_cluster::base::mutation::Mutation;

#[test]
#[ignore = "slow"]
fn every_known_seed_still_catches_its_bug() {
    let replayed = Mutation::ALL.iter().map(|mutation| known::replay(*mutation, &Options::default()));
    let unknown: Vec<String> = replayed.filter_map(|replayed| Some(replayed.err()?.to_string())).collect();
    assert_eq!(unknown, [""; 0], "hunt again: cargo run --profile sim -p sim -- --hunt --remember --seeds 20000");
}

#[test]
#[ignore = "slow"]
fn every_workload_catches_the_bugs_that_it_aims_at() {
    let is_missed = |(bug, flag): &&(&str, &str)| declared::hunt(bug, flag, declared::SEEDS).is_none();
    let missed: Vec<_> = declared::AIMED.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "no seed catches {missed:?}");
}

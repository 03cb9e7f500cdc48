//! Seeds still catch every deliberate bug.

use super::{declared, known};
use crate::nodes::WORKLOADS;
use crate::{Options, VersionChoice, run_with};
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
fn those_workloads_are_clean_without_a_bug() {
    let is_aimed = |flag| declared::AIMED.iter().any(|(_, aimed)| *aimed == flag);
    for workload in WORKLOADS.iter().filter(|workload| is_aimed(workload.flag())) {
        for seed in (1..=24).map(|seed| workload.own_seed(seed)) {
            assert_eq!(run_with(seed, &Options::whole_nodes(), VersionChoice::Newest).verdict(), None, "seed {seed}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_workload_catches_the_bugs_that_it_aims_at() {
    let is_missed = |(bug, flag): &&(&str, &str)| declared::hunt(bug, flag, declared::SEEDS).is_none();
    let missed: Vec<_> = declared::AIMED.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "no seed catches {missed:?}");
}

//! A campaign of each mode in every `cargo test-all`, and the promise that makes seeds worth anything: the same one is the same run.
//!
//! `ANNULUS_SEEDS` is the number of seeds of the default mode; each other mode runs its share of that.

use annulus_object::mutation::Bug;

use super::{campaign, campaign_on};
use crate::faults::{Kind, Kinds};
use crate::{Options, VersionChoice, run};

const SEEDS: u64 = 40;
/// The number with `ANNULUS_CI`.
const CI_SEEDS: u64 = 600;

/// Runs one seed for every `divisor` seeds of the default mode.
fn check_campaign(options: &Options, divisor: u64) {
    let usual = if std::env::var_os("ANNULUS_CI").is_some() { CI_SEEDS } else { SEEDS };
    let seeds = std::env::var("ANNULUS_SEEDS").map_or(usual, |seeds| seeds.parse().expect("a number of seeds"));
    let summary = campaign(1, seeds.div_ceil(divisor), options, |report| {
        if report.verdict().is_some() {
            println!("repeat: {}", report.repeat());
        }
    });
    println!("{}", summary.text());
    assert_eq!(summary.failures, []);
    assert_eq!(summary.gates(options), Ok(()));
}

fn moving() -> Options {
    Options { kinds: Kinds::ALL, ..Options::default() }
}

#[test]
#[ignore = "slow"]
fn seeds_with_fixed_members() {
    check_campaign(&Options::default(), 1);
}

#[test]
#[ignore = "slow"]
fn seeds_with_membership_changes() {
    check_campaign(&moving(), 4);
}

#[test]
#[ignore = "slow"]
fn seeds_with_expiry() {
    check_campaign(&Options { expires: true, ..moving() }, 8);
}

#[test]
#[ignore = "slow"]
fn seeds_with_paxos() {
    check_campaign(&Options { claims: true, ..moving() }, 20);
}

#[test]
#[ignore = "slow"]
fn seeds_of_whole_nodes() {
    check_campaign(&Options::whole_nodes(), 2);
}

#[test]
#[ignore = "slow"]
fn the_same_seed_is_the_same_run() {
    for seed in 1..6 {
        let (first, second) = (run(seed, &Options::default()), run(seed, &Options::default()));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        let told = run(seed, &Options { keeps_story: true, ..Options::default() });
        assert_eq!(first.hash, told.hash, "the story changes nothing, seed {seed}");
        assert!(!told.story.is_empty() && first.story.is_empty());
    }
    assert_ne!(run(1, &Options::default()).hash, run(2, &Options::default()).hash);
}

#[test]
#[ignore = "slow"]
fn members_come_and_go_where_they_may() {
    let options = Options { kinds: Kinds::ALL, ..Options::default() };
    let moved = |options: &Options| {
        let injected = campaign(1, 8, options, |_| {}).injected;
        [Kind::Join, Kind::Leave, Kind::Weigh, Kind::Remove, Kind::Forget].map(|kind| injected.of(kind) > 0)
    };
    assert_eq!((moved(&options), moved(&Options::default())), ([true; 5], [false; 5]));
}

#[test]
#[ignore = "slow"]
fn a_campaign_does_not_depend_on_its_threads() {
    let hash = |threads| campaign_on(threads, 300..308, &Options::default(), VersionChoice::BySeed, |_| {}).hash;
    assert_eq!(hash(1), hash(3));
}

#[test]
fn a_campaign_passes_a_deliberate_bug_to_its_threads() {
    let bug = Bug::new("none-that-the-code-has");
    let _on = bug.switch_on();
    assert_eq!(campaign(1, 2, &Options::default(), |_| assert!(bug.is_on())).runs, 2);
}

#[test]
#[ignore = "slow"]
fn a_set_that_grows_through_splits_loses_nothing_and_last_writer_wins_does() {
    let [union, newest] = crate::set::compare(1, 1, 300, crate::set::SPLITS);
    let (union, newest) = (&union.reports[0], &newest.reports[0]);
    assert_eq!((union.verdict(), newest.verdict()), (None, None));
    assert_eq!((union.tally.set_added, union.tally.set_lost), (300, 0));
    assert!(union.tally.conflicts > 0 && newest.tally.set_lost > 0, "splits make siblings, and dropping them costs");
}

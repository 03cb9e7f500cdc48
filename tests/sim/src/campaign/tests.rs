//! Some seeds in every `cargo test`, and the promise that makes seeds worth anything: the same one is the same run.
//!
//! `ANNULUS_SEEDS=1600` runs more of them, as every landing does.

use super::campaign;
use crate::faults::{Kind, Kinds};
use crate::{Options, run};

const SEEDS: u64 = 100;
/// Whole-node seeds for every hundred of the others.
const NODE_SEEDS_PERCENT: u64 = 25;

#[test]
fn seeds_keep_every_promise() {
    let seeds = std::env::var("ANNULUS_SEEDS").map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    let still = Options::default();
    let moving = Options { kinds: Kinds::ALL, ..Options::default() };
    let expiring = Options { expires: true, ..moving.clone() };
    let claiming = Options { claims: true, ..moving.clone() };
    let nodes = (Options::whole_nodes(), seeds * NODE_SEEDS_PERCENT / 100);
    for (options, seeds) in [(still, seeds), (moving, seeds / 4), (expiring, seeds / 8), (claiming, seeds / 20), nodes]
    {
        let summary = campaign(1, seeds, &options, |_| {});
        println!("{}", summary.text());
        let moving = if options.kinds.has_moves() { " --moving" } else { "" };
        let mode = if options.whole_nodes { " --nodes" } else { moving };
        let expiring = if options.expires { " --expiring" } else { "" };
        let claiming = if options.claims { " --claiming" } else { "" };
        let repeat = format!("cargo run -p sim -- --seed S --story{mode}{expiring}{claiming}");
        assert_eq!(summary.failures, [], "repeat one with: {repeat}");
        assert_eq!(summary.gates(&options), Ok(()));
    }
}

#[test]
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
fn members_come_and_go_where_they_may() {
    let options = Options { kinds: Kinds::ALL, ..Options::default() };
    let moved = |options: &Options| {
        let injected = campaign(1, 8, options, |_| {}).injected;
        [Kind::Join, Kind::Leave, Kind::Weigh, Kind::Remove, Kind::Forget].map(|kind| injected.of(kind) > 0)
    };
    assert_eq!((moved(&options), moved(&Options::default())), ([true; 5], [false; 5]));
}

/// In seed 4522 every node has lost its disk, with writes that nobody acknowledged: nobody's word counts alone, and all together
/// they can say that there is nothing.
#[test]
fn a_cluster_that_has_lost_every_disk_can_be_read_again() {
    assert_eq!(run(4522, &Options::default()).verdict(), None);
}

/// In seed 3360 a core is told of a thousand reads, each of which asks for the next.
#[test]
fn a_long_queue_of_reads_needs_no_deep_stack() {
    let thread = std::thread::Builder::new().stack_size(512 << 10);
    let run = thread.spawn(|| run(3360, &Options::default()).verdict()).expect("a thread starts");
    assert_eq!(run.join().expect("it ends"), None);
}

#[test]
fn a_campaign_does_not_depend_on_its_threads() {
    let campaign = |_| campaign(300, 8, &Options::default(), |_| {}).hash;
    assert_eq!(campaign(0), campaign(1));
}

#[test]
fn a_set_that_grows_through_splits_loses_nothing_and_last_writer_wins_does() {
    let [union, newest] = crate::set::compare(1, 1, 300, crate::set::SPLITS);
    let (union, newest) = (&union.reports[0], &newest.reports[0]);
    assert_eq!((union.verdict(), newest.verdict()), (None, None));
    assert_eq!((union.tally.set_added, union.tally.set_lost), (300, 0));
    assert!(union.tally.conflicts > 0 && newest.tally.set_lost > 0, "splits make siblings, and dropping them costs");
}

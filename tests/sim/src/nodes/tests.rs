//! A whole-node run depends on its seed alone, and its verdict is reported.

mod additions;
mod aimed;
mod ballots;
mod blocking;
mod cart_expiry;
mod cart_totals;
mod carts;
mod checkpoints;
mod clocks;
mod conditional_accepts;
mod connections;
mod field_expiry;
mod first_join;
mod forwarded_sets;
mod founding;
mod full_nodes;
mod functions;
mod intents;
pub(super) mod interception;
mod keyspaces;
mod listings;
mod local_commit;
mod long_commands;
mod long_redo_logs;
mod merge_table;
mod messages;
mod monitor;
mod notifications;
mod own_writes;
mod paxos;
mod readiness;
mod renames;
mod repeated_sets;
mod replication;
mod ring_cores;
mod scripted;
mod service_level;
mod sloppy_reads;
mod slow_rounds;
mod snapshots;
mod steps;
mod streams;
mod surveys;
mod suspicion;
mod tracking;
mod transaction_routing;
mod transactions;
mod trees;
mod two_phase_commit;
mod users;
mod watch;
mod working_memory;

use crate::{Options, run};

#[test]
#[ignore = "slow"]
fn the_same_seed_is_the_same_run() {
    let options = Options::whole_nodes();
    let mut hashes = Vec::new();
    for seed in 1..=12 {
        let (first, told) = (run(seed, &options), run(seed, &Options { keeps_story: true, ..options.clone() }));
        // Another thread has other keys for its hash tables, and other addresses.
        let second = std::thread::scope(|scope| scope.spawn(|| run(seed, &options)).join().unwrap());
        assert_eq!((first.hash, first.nodes), (second.hash, second.nodes), "seed {seed}");
        assert_eq!(first.hash, told.hash, "a story changes nothing, seed {seed}");
        assert!(first.story.is_empty() && told.story.contains(" gets "), "seed {seed}");
        assert!(!hashes.contains(&first.hash), "seed {seed} repeats another one");
        hashes.push(first.hash);
    }
}

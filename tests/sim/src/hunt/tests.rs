//! Every deliberate bug is still caught by the seed that caught it once.

use super::known;
use crate::Options;
use annulus_cluster::base::mutation::Mutation;

#[test]
fn every_known_seed_still_catches_its_bug() {
    let replayed = Mutation::ALL.iter().map(|mutation| known::replay(*mutation, &Options::default()));
    let unknown: Vec<String> = replayed.filter_map(|replayed| Some(replayed.err()?.to_string())).collect();
    assert_eq!(unknown, [""; 0], "hunt again: cargo run --profile sim -p sim -- --hunt --remember --seeds 20000");
}

/// The only copy is lost, and its heir is removed as dead before anybody knows that it is one. Then it starts with its old map.
#[test]
fn a_removed_target_replica_and_the_next_one_do_not_both_grant_promises() {
    let options = Options::default();
    assert!(super::is_clean(9424, &Options { kinds: options.kinds.with_moves(), claims: true, ..options }));
}

/// An old holder stamps as a fallback, hands the hint over, stops in order, and comes back as an owner.
#[test]
fn a_fallback_that_returns_as_an_owner_does_not_replace_what_it_has_forgotten() {
    let options = Options::default();
    assert!(super::is_clean(2841, &Options { kinds: options.kinds.with_moves(), ..options }));
}

/// Rare histories with moves and expiry. The campaign of every change has too few seeds to meet them.
#[test]
fn seeds_that_have_shown_real_faults_are_clean() {
    let cases = [
        (230, true, "a batch brings back a forgotten value"),
        (3206, true, "a GC horizon rises while an old holder has records on its disk"),
        (262, false, "an expired sibling stays, because its run does not tell the expiry"),
        (470, false, "a core that cannot compact keeps all GC horizons down"),
        (656, false, "a FLUSHALL leaves an empty hint"),
        (1907, false, "a GC horizon passes the hint of a removed node"),
        (5122, false, "two owners have each forgotten the sibling that the other one keeps"),
        (3486, false, "a node cannot leave, because it and its target replicas have purged each other's siblings"),
    ];
    for (seed, claims, fault) in cases {
        let options = Options::default();
        let options = Options { kinds: options.kinds.with_moves(), expires: true, claims, ..options };
        assert!(super::is_clean(seed, &options), "seed {seed}: {fault}");
    }
}

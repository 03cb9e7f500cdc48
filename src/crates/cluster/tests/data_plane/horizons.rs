//! Late versions and hints, which arrive below the GC horizon or the reported hint watermark.

use annulus_cluster::base::ids::Home;
use annulus_cluster::base::limits::Limits;
use annulus_object::Clock;

use crate::data_plane::exchanges::{ROUND_MS, keep, limits, single};
use crate::data_plane::world::{BEGIN_MS, PARTITION, World, WriteOptions, hash, node};

/// One owner has forgotten everything up to a clock. Another one still has something older, and a read repairs the
/// others with it. Whether the forgetful one has it then.
fn takes_a_stray() -> bool {
    let mut world = World::new(3);
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"v")));
    world.nodes[1].store.floor = Clock::from_unix_ms(BEGIN_MS - 1000, 0);
    world.get(0, b"k", None);
    world.settle();
    assert!(!world.owned(2, b"k").is_empty(), "a replica without a GC horizon is repaired");
    !world.owned(1, b"k").is_empty()
}

/// A fallback has told that it has no hints up to a clock that is above all stamps of now. Whether it takes a hint.
fn takes_an_old_hint() -> bool {
    let mut world = World::new(4);
    world.nodes[3].store.low = Clock::MAX;
    world.set_up(2, false);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    assert!(!world.owned(1, b"k").is_empty(), "the owners that answer have it");
    let hinted = Home::Hinted { partition: PARTITION, target: node(2) };
    world.nodes[3].store.homes(hash(b"k")).iter().any(|(home, _)| *home == hinted)
}

/// No member has a hint any more, and all trees are equal. One owner has acknowledged an old write that is not on its
/// disk.
fn with_unwritten(owner: usize) -> World {
    let mut world = World::with_limits(3, Limits { floor_interval_us: 100_000, ..limits() });
    for node in &mut world.nodes {
        (node.store.low, node.store.has_forgettable) = (Clock::from_unix_ms(BEGIN_MS - 60_000, 0), true);
    }
    world.nodes[owner].store.unwritten = Some(Clock::from_unix_ms(BEGIN_MS - 100_000, 0));
    world.wait(ROUND_MS);
    world
}

fn floors_raised(world: &World) -> usize {
    world.nodes.iter().filter(|node| node.store.floor > Clock::ZERO).count()
}

#[test]
fn the_horizon_waits_for_an_acknowledged_write_to_reach_the_disk() {
    for owner in 0..3 {
        let mut world = with_unwritten(owner);
        assert_eq!(floors_raised(&world), 0, "owner {owner}");
        world.nodes[owner].store.unwritten = None;
        world.wait(ROUND_MS);
        assert_eq!(floors_raised(&world), 3, "owner {owner}");
    }
}

#[test]
fn the_horizon_advances_beside_a_wrong_clock() {
    for (owner, skew_ms) in (0..3).flat_map(|owner| [(owner, -20_000), (owner, 20_000)]) {
        let mut world =
            World::with_limits(3, Limits { floor_interval_us: 100_000, exchange_epoch_bits: 12, ..limits() });
        for node in &mut world.nodes {
            (node.store.low, node.store.has_forgettable) = (Clock::from_unix_ms(BEGIN_MS - 60_000, 0), true);
        }
        world.nodes[owner].skew_ms = skew_ms;
        world.wait(ROUND_MS);
        assert_eq!(floors_raised(&world), 3, "owner {owner}, {skew_ms} ms");
    }
}

#[test]
fn what_was_forgotten_does_not_come_back_by_a_message() {
    assert!(!takes_a_stray());
}

#[test]
fn no_hint_is_taken_of_which_others_were_told_that_there_is_none() {
    assert!(!takes_an_old_hint());
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    #[test]
    fn purged_versions_that_are_kept() {
        let _on = switch(Some(Mutation::StrayTaken));
        assert!(super::takes_a_stray());
    }

    #[test]
    fn horizons_over_writes_that_are_not_on_the_disk() {
        let _on = switch(Some(Mutation::FloorOverUnwritten));
        (0..3).for_each(|owner| assert_eq!(super::floors_raised(&super::with_unwritten(owner)), 3));
    }

    #[test]
    fn hints_that_are_too_old() {
        let _on = switch(Some(Mutation::OldHintTaken));
        assert!(super::takes_an_old_hint());
    }
}

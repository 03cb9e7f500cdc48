//! Records that a replica cannot read are repaired from the others, though all Merkle trees are equal.

use annulus_cluster::base::ids::Home;
use annulus_object::Clock;

use crate::data_plane::exchanges::{keep, limits, single};
use crate::data_plane::world::{BEGIN_MS, PARTITION, World, WriteOptions, hash, node, values};

/// More keys than one message asks for.
const KEYS: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];

/// All owners have all keys, below their GC horizon.
fn world() -> World {
    let mut world = World::with_limits(3, limits());
    for index in 0..3 {
        KEYS.iter().for_each(|key| keep(&mut world, index, key, &single(10, 1, Some(key))));
        world.nodes[index].store.floor = Clock::from_unix_ms(BEGIN_MS - 1000, 0);
    }
    world
}

fn rot(world: &mut World, index: usize, keys: &[&[u8]]) {
    let store = &mut world.nodes[index].store;
    store.damaged.extend(keys.iter().map(|key| (hash(key), Home::Owned(PARTITION))));
    store.has_damaged_files = true;
}

fn damaged(world: &World) -> Vec<(usize, bool)> {
    world.nodes.iter().map(|node| (node.store.damaged.len(), node.store.has_damaged_files)).collect()
}

#[test]
fn every_key_is_repaired_from_whichever_replica_can_read_it() {
    let mut world = world();
    rot(&mut world, 0, &KEYS);
    rot(&mut world, 1, &KEYS[..3]);
    rot(&mut world, 2, &KEYS[3..]);
    world.wait_in_steps(10_000, 50);
    assert_eq!(damaged(&world), [(0, false); 3]);
}

#[test]
fn a_key_that_no_replica_can_read_stays_and_holds_up_no_other() {
    let mut world = world();
    let mut keys = KEYS;
    keys.sort_by_key(|key| hash(key));
    rot(&mut world, 0, &keys);
    rot(&mut world, 1, &keys[..2]);
    world.set_up(2, false);
    world.wait_in_steps(10_000, 50);
    assert_eq!(damaged(&world), [(2, true), (2, true), (0, false)]);
    world.set_up(2, true);
    world.wait_in_steps(60_000, 250);
    assert_eq!(damaged(&world), [(0, false); 3]);
}

/// Whether a partial replica that hears no other keeps the files in which its start has found damage.
fn partial_replica_keeps_its_files() -> bool {
    let mut world = world();
    (1..3).for_each(|index| world.set_up(index, false));
    world.begin_bootstrap(0);
    rot(&mut world, 0, &[]);
    world.wait_in_steps(3000, 50);
    world.nodes[0].store.has_damaged_files
}

#[test]
fn damaged_files_stay_until_the_replica_is_complete() {
    assert!(partial_replica_keeps_its_files());
}

#[cfg(feature = "mutations")]
#[test]
fn damaged_files_that_go_too_early() {
    use annulus_cluster::base::mutation::{Mutation, switch};
    let _on = switch(Some(Mutation::DamageDiscardedEarly));
    assert!(!partial_replica_keeps_its_files());
}

#[test]
fn a_damaged_hint_is_dropped_and_anti_entropy_brings_its_write() {
    let mut world = World::with_limits(4, limits());
    world.set_up(2, false);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    assert_eq!(world.nodes[3].store.homes(hash(b"k")).len(), 1);
    world.nodes[3].store.damaged.insert((hash(b"k"), Home::Hinted { partition: PARTITION, target: node(2) }));
    world.set_up(2, true);
    world.wait_in_steps(5000, 50);
    assert!(world.nodes[3].store.homes(hash(b"k")).is_empty());
    assert_eq!(values(&world.owned(2, b"k")), values(&world.owned(0, b"k")));
}

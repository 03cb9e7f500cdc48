//! CASPaxos while only node 0 is complete (rule S19).

use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::Quorum;
use annulus_object::{Clock, Context};

use crate::data_plane::world::{ClientReply, World, WriteOptions, node, values};

/// Three serving replicas, of which two are partial and make no progress.
fn grown() -> World {
    let mut world = World::new(3);
    set_partial(&mut world, &[1, 2]);
    world
}

fn set_partial(world: &mut World, partial: &[usize]) {
    for ring in world.nodes.iter_mut().map(|node| &mut node.ring) {
        ring.lacking = partial.iter().copied().map(node).collect();
        ring.fingerprint += 1;
    }
}

fn isolate(world: &mut World, index: usize) {
    world.cuts.extend((0..3).flat_map(|other| [(index, other), (other, index)]));
    world.set_up(index, false);
}

fn reconnect(world: &mut World) {
    world.cuts.clear();
    (0..3).for_each(|index| world.set_up(index, true));
}

fn reply(world: &mut World, client: u64) -> ClientReply {
    let deadline_us = world.steady_us + 2_000_000;
    world.settle();
    while !world.told.contains_key(&client) && world.steady_us < deadline_us {
        world.wait(20);
    }
    world.told[&client].clone()
}

/// Appends a letter in one round, and returns the new value. `between` happens after the prepare.
fn append_with(world: &mut World, at: usize, letter: &str, between: fn(&mut World)) -> Result<String, Failure> {
    let round = world.prepare(at, b"k");
    let object = match reply(world, round) {
        ClientReply::Found { object, .. } => object,
        ClientReply::Failed(failure) => return Err(failure),
        other => panic!("{other:?}"),
    };
    between(world);
    let (value, context) = (values(&object).concat() + letter, Some(Context::clone(object.context())));
    let options = WriteOptions { value: Some(value.as_bytes()), context, ..WriteOptions::default() };
    let write = world.write(at, b"k", &options, Some(round));
    match reply(world, write) {
        ClientReply::Failed(failure) => Err(failure),
        _ => Ok(value),
    }
}

fn append(world: &mut World, at: usize, letter: &str) -> Result<String, Failure> {
    append_with(world, at, letter, |_| {})
}

/// Leaves no hints, which would bring a replica the writes that it is meant to lack.
fn without_hints() -> World {
    let mut limits = World::new(1).limits;
    limits.hints_per_target_max = 0;
    World::with_limits(3, limits)
}

#[test]
fn rounds_through_any_node_commit_and_outlive_the_only_complete_replica() {
    let mut world = grown();
    for (at, letter) in ["a", "b", "c"].into_iter().enumerate() {
        append(&mut world, at, letter).unwrap();
    }
    set_partial(&mut world, &[]);
    isolate(&mut world, 0);
    assert_eq!(append(&mut world, 2, "d").unwrap(), "abcd");
}

#[test]
fn no_round_begins_unless_every_condition_holds() {
    let obstacles: [fn(&mut World); 5] = [
        |world| isolate(world, 2),
        |world| world.cuts.extend([(2, 0)]),
        |world| world.nodes[2].ring.fingerprint += 1,
        |world| set_partial(world, &[0, 1, 2]),
        |world| world.nodes[0].ring.knows_conflicts = false,
    ];
    for (number, obstacle) in obstacles.into_iter().enumerate() {
        let mut world = grown();
        obstacle(&mut world);
        assert_eq!(append(&mut world, 0, "a"), Err(Failure::NoReplicas), "obstacle {number}");
    }
}

#[test]
fn a_write_needs_all_replicas_under_the_fingerprint_of_its_promises() {
    assert_eq!(append_with(&mut grown(), 0, "a", |world| world.cuts.extend([(0, 2)])), Err(Failure::InDoubt));
    assert_eq!(append_with(&mut grown(), 0, "a", |world| world.nodes[2].ring.fingerprint += 1), Err(Failure::InDoubt));
    assert_eq!(append_with(&mut grown(), 0, "a", |world| set_partial(world, &[2])), Err(Failure::NotCoordinating));
}

/// Node 0 has missed the write "a". Node 1 has lost it with its disk, and node 2 is partial too.
fn with_stale_complete_replica() -> World {
    let mut world = without_hints();
    isolate(&mut world, 0);
    append(&mut world, 1, "a").unwrap();
    reconnect(&mut world);
    world.nodes[1].store.wipe();
    set_partial(&mut world, &[1, 2]);
    world
}

#[test]
fn a_round_reads_the_write_that_only_a_partial_replica_has() {
    assert_eq!(append(&mut with_stale_complete_replica(), 0, "b").unwrap(), "ab");
}

/// Only node 3 has the write "a". It no longer serves, and an empty node has its place.
fn with_other_holder() -> World {
    let mut world = World::with_limits(4, without_hints().limits);
    for ring in world.nodes.iter_mut().map(|node| &mut node.ring) {
        std::mem::swap(&mut ring.owners[2], &mut ring.fallbacks[0]);
    }
    isolate(&mut world, 0);
    append(&mut world, 1, "a").unwrap();
    reconnect(&mut world);
    world.nodes[1].store.wipe();
    for ring in world.nodes.iter_mut().map(|node| &mut node.ring) {
        std::mem::swap(&mut ring.owners[2], &mut ring.fallbacks[0]);
        ring.is_elsewhere = true;
        ring.guests = vec![node(3)];
    }
    set_partial(&mut world, &[1, 2]);
    world
}

/// The values of a read that has its quorum.
fn read(world: &mut World, key: &[u8]) -> Option<String> {
    let client = world.get(0, key, None);
    match reply(world, client) {
        ClientReply::Found { object, is_stale_possible: false, .. } => Some(values(&object).concat()),
        _ => None,
    }
}

#[test]
fn rounds_and_reads_ask_the_holders_that_do_not_serve() {
    assert_eq!(append(&mut with_other_holder(), 0, "b").unwrap(), "ab");
    assert_eq!(read(&mut with_other_holder(), b"k").unwrap(), "a");
    assert_eq!(read(&mut with_other_holder(), b"absent").unwrap(), "");
}

#[test]
fn another_holder_has_to_reply_under_the_same_fingerprint() {
    let obstacles: [fn(&mut World); 3] =
        [|world| isolate(world, 3), |world| world.cuts.extend([(3, 0)]), |world| world.nodes[3].ring.fingerprint += 1];
    for (number, obstacle) in obstacles.into_iter().enumerate() {
        let mut world = with_other_holder();
        obstacle(&mut world);
        assert_eq!(append(&mut world, 0, "b"), Err(Failure::NoReplicas), "obstacle {number}");
        assert_eq!(read(&mut world, b"absent"), None, "obstacle {number}");
    }
}

#[test]
fn a_round_does_not_wait_for_the_first_states_of_a_serving_replica() {
    let mut world = grown();
    world.nodes[0].ring.is_elsewhere = true;
    assert_eq!(append(&mut world, 0, "a").unwrap(), "a");
}

/// The write "a" has a high ballot, and ends in doubt on node 0. The others become complete, and commit "b".
fn append_after_write_in_doubt() -> String {
    let mut world = without_hints();
    set_partial(&mut world, &[1, 2]);
    world.nodes[0].skew_ms = 60_000;
    assert_eq!(append_with(&mut world, 0, "a", |world| isolate(world, 0)), Err(Failure::InDoubt));
    set_partial(&mut world, &[]);
    append(&mut world, 1, "b").unwrap();
    reconnect(&mut world);
    append(&mut world, 0, "c").unwrap()
}

#[test]
fn a_partial_replica_keeps_its_promises_when_it_is_complete() {
    assert_eq!(append_after_write_in_doubt(), "bc");
}

/// Node 0 has purged the key with its tombstone, and the others are restored to a time before the delete.
fn append_beside_restored_replicas() -> String {
    let mut world = World::new(3);
    append(&mut world, 0, "a").unwrap();
    world.wait(1_000);
    world.nodes[0].store.wipe();
    world.nodes[0].store.floor = Clock::from_unix_ms(world.now(0).unix_ms - 1, 0);
    set_partial(&mut world, &[1, 2]);
    append(&mut world, 0, "b").unwrap()
}

#[test]
fn a_restored_replica_brings_no_purged_value_back() {
    assert_eq!(append_beside_restored_replicas(), "b");
}

/// The write "a" has the quorum of a single node, and runs after the ring has grown.
fn append_after_quorum_of_one() -> String {
    let mut world = grown();
    world.nodes.iter_mut().for_each(|node| node.ring.copies = 3);
    let quorum = std::mem::replace(&mut world.quorum, Quorum { n: 1, r: 1, w: 1, pr: 0, pw: 0, dw: 1 });
    append(&mut world, 0, "a").unwrap();
    world.quorum = quorum;
    set_partial(&mut world, &[]);
    isolate(&mut world, 0);
    append(&mut world, 1, "b").unwrap()
}

#[test]
fn a_quorum_grows_with_the_ring() {
    assert_eq!(append_after_quorum_of_one(), "ab");
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    use super::*;

    #[test]
    fn a_majority_with_partial_replicas() {
        let _on = switch(Some(Mutation::PartialMajorityPromises));
        assert_eq!(append(&mut with_stale_complete_replica(), 0, "b").unwrap(), "b");
    }

    #[test]
    fn unanimous_beside_other_holders() {
        let _on = switch(Some(Mutation::UnanimousBesideOtherHolders));
        assert_eq!(append(&mut with_other_holder(), 0, "b").unwrap(), "b");
        assert_eq!(read(&mut with_other_holder(), b"k").unwrap(), "");
    }

    #[test]
    fn a_partial_acceptor_revives() {
        let _on = switch(Some(Mutation::PartialAcceptorRevives));
        assert_eq!(append_beside_restored_replicas(), "ab");
    }

    #[test]
    fn a_quorum_of_the_smaller_ring() {
        let _on = switch(Some(Mutation::QuorumOfSmallerRing));
        assert_eq!(append_after_quorum_of_one(), "b");
    }
}

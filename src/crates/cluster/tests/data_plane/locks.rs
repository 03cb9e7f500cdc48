//! The locks of transactions: validation and contention notices.
//!
//! Node 0 is the first acceptor, and node 3 is no replica.

use annulus_cluster::data_plane::event::Event;
use annulus_cluster::paxos::Contention::{self, Awaited, Blocked};

use crate::data_plane::world::{ClientReply, World, WriteOptions, node};

#[derive(Debug, PartialEq)]
enum Validation {
    Valid,
    Unread,
    Failed,
}

fn locked_by(holder: usize) -> (World, u64) {
    let mut world = World::new(4);
    let lock = world.lock(holder, b"k");
    world.settle();
    assert!(matches!(world.told[&lock], ClientReply::Found { .. }));
    (world, lock)
}

fn result(world: &World, token: u64) -> Validation {
    match world.told[&token] {
        ClientReply::Found { is_stale_possible: false, .. } => Validation::Valid,
        ClientReply::Found { .. } => Validation::Unread,
        _ => Validation::Failed,
    }
}

fn validate(world: &mut World, holder: usize, lock: u64) -> Validation {
    let token = world.validate(holder, b"k", lock);
    world.settle();
    result(world, token)
}

/// The notices of all nodes, without any tick.
fn notices(world: &mut World) -> Vec<(usize, Contention)> {
    world.settle();
    let mut notices = Vec::new();
    for (index, node) in world.nodes.iter_mut().enumerate() {
        while let Some((_, contention)) = node.shard.as_mut().unwrap().next_contention() {
            notices.push((index, contention));
        }
    }
    notices.sort_by_key(|(index, contention)| (*contention == Blocked, *index));
    notices
}

#[test]
fn a_lock_and_its_waiter_hear_of_each_other_and_a_validation_hands_over_at_once() {
    for holder in 0..4 {
        for waiter in 0..4 {
            let (mut world, lock) = locked_by(holder);
            assert_eq!(notices(&mut world), []);
            let waiting = world.prepare(waiter, b"k");
            assert_eq!(notices(&mut world), [(holder, Awaited), (waiter, Blocked)]);
            world.wait(200);
            assert_eq!(notices(&mut world), []);
            assert_eq!(validate(&mut world, holder, lock), Validation::Valid);
            assert!(matches!(world.told[&waiting], ClientReply::Found { .. }));
            assert_eq!(validate(&mut world, holder, lock), Validation::Failed, "the round has ended");
        }
    }
}

#[test]
fn a_lock_outlasts_its_lease_until_a_round_waits_for_it() {
    for holder in [0, 3] {
        let (mut world, lock) = locked_by(holder);
        world.wait(3000);
        assert_eq!(validate(&mut world, holder, lock), Validation::Valid);
        let (mut world, lock) = locked_by(holder);
        world.wait(3000);
        let waiting = world.prepare(1, b"k");
        world.wait(500);
        assert!(matches!(world.told[&waiting], ClientReply::Found { .. }));
        assert_eq!(validate(&mut world, holder, lock), Validation::Failed);
    }
}

#[test]
fn notices_begin_when_a_lock_is_granted() {
    let mut world = World::new(4);
    let plain = world.prepare(0, b"k");
    world.lock(3, b"k");
    world.prepare(1, b"k");
    assert_eq!(notices(&mut world), []);
    validate(&mut world, 0, plain);
    assert_eq!(notices(&mut world), [(3, Awaited), (1, Blocked)]);
}

/// The other acceptors answer a renewal and then promise a higher ballot. Their answers arrive during the validation.
fn validate_after_preemption() -> Validation {
    let (mut world, lock) = locked_by(0);
    world.renew_lease(0, b"k", lock);
    world.deliver(0);
    world.deliver(0);
    let late = std::mem::take(&mut world.packets);
    world.nodes[1].ring.down.insert(node(0));
    world.prepare(1, b"k");
    world.wait(40);
    world.packets = late;
    validate(&mut world, 0, lock)
}

fn validate_after_set(holder: usize) -> Validation {
    let (mut world, lock) = locked_by(holder);
    world.cuts.insert((1, 0));
    world.put(1, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    validate(&mut world, holder, lock)
}

fn validate_under_new_routes(holder: usize) -> Validation {
    let (mut world, lock) = locked_by(holder);
    world.nodes.iter_mut().for_each(|node| node.ring.fingerprint += 1);
    validate(&mut world, holder, lock)
}

#[test]
fn a_validation_notices_higher_ballots_plain_writes_and_new_routes() {
    assert_eq!(validate_after_preemption(), Validation::Failed);
    for holder in [0, 3] {
        assert_eq!(validate_after_set(holder), Validation::Unread);
        assert_eq!(validate_under_new_routes(holder), Validation::Failed);
    }
}

#[test]
fn a_validation_without_replies_fails_in_time() {
    for (holder, is_noticed) in [(0, false), (0, true), (3, false), (3, true)] {
        let (mut world, lock) = locked_by(holder);
        let token = world.validate(holder, b"k", lock);
        for other in (0..3).filter(|other| *other != holder) {
            world.crash(other);
            if is_noticed {
                world.handle(holder, Event::Unreachable { peer: node(other) });
            }
        }
        world.wait(if is_noticed { 0 } else { 840 });
        assert_eq!(result(&world, token), Validation::Failed);
    }
}

#[cfg(feature = "mutations")]
#[test]
fn deliberate_bugs_validate_a_changed_key() {
    use annulus_cluster::base::mutation::{Mutation, switch};

    let check = |mutation, script: fn() -> Validation| {
        let _on = switch(Some(mutation));
        assert_eq!(script(), Validation::Valid, "{mutation:?}");
    };
    check(Mutation::ValidationIgnoresPromise, validate_after_preemption);
    check(Mutation::ValidationIgnoresVersions, || validate_after_set(3));
    check(Mutation::ValidationIgnoresRoutes, || validate_under_new_routes(3));
}

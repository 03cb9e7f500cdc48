//! CASPaxos: the conditions under which the prepare phase succeeds.

use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::event::{Event, StoreFailure};
use annulus_object::Context;
use annulus_object::value::or_map::OrMap;
use annulus_object::value::{Collection, CollectionType};

use crate::data_plane::world::{
    ClientReply, START_MS, World, WriteOptions, assert_holds_but_for, node, quiet_limits, values,
};

fn is_granted(world: &mut World) -> bool {
    let round = world.prepare(0, b"k");
    world.wait(1_100);
    matches!(world.told[&round], ClientReply::Found { .. })
}

/// Whether node 0 gets a key while so many of the other two guards go by another ring.
fn is_granted_beside_other_rings(count: usize) -> bool {
    let mut world = World::new(3);
    world.nodes[1..=count].iter_mut().for_each(|node| node.ring.fingerprint += 1);
    is_granted(&mut world)
}

/// Whether node 3 leaves its round with the first acceptor, whose routes the other two get after some time.
fn stays_with_first_acceptor(lag_ms: u64, is_queued: bool) -> bool {
    let mut world = World::new(4);
    for early in [0, 3] {
        world.nodes[early].ring.fingerprint += 1;
    }
    if is_queued {
        world.prepare(0, b"k");
    }
    world.prepare(3, b"k");
    world.wait(lag_ms);
    world.sent.iter().all(|packet| packet.from != 3 || packet.to == 0)
}

#[test]
fn a_forwarded_round_gets_no_second_proposer_while_new_routes_spread() {
    for is_queued in [false, true] {
        assert_holds_but_for(&["silent-during-route-change"], || stays_with_first_acceptor(450, is_queued));
        assert!(!stays_with_first_acceptor(900, is_queued), "the first acceptor's routes may be the old ones");
    }
}

/// How many acceptors have a value after a Paxos round, of which only node 0 knew before.
fn holders_after_a_paxos_round() -> usize {
    // Reads may have used up all repairs.
    let mut world = World::with_limits(3, Limits { read_repairs_per_second: 0, ..quiet_limits() });
    world.cuts.extend([(0, 1), (0, 2)]);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    // Nobody remembers that the others lack it.
    world.crash(0);
    world.restart(0, true);
    world.cuts.clear();
    assert!(is_granted(&mut world));
    (0..3).filter(|node| values(&world.owned(*node, b"k")) == ["v"]).count()
}

/// Whether a replica stores a deferred write that requires an addition which the replica lacks.
fn stores_removal_before_addition() -> bool {
    let mut world = World::new(3);
    world.cuts.extend([(0, 1), (0, 2)]);
    let set = Collection::empty(CollectionType::Set);
    let mut changes = OrMap::of(set).changes_to(set, &[], 1);
    let deferred = |value| WriteOptions { value: Some(value), context: Some(Context::default()), ..Default::default() };
    let addition = changes.encode();
    world.put(0, b"k", &deferred(&addition));
    world.settle();
    changes.required = world.owned(0, b"k").siblings().iter().map(|sibling| sibling.dot).collect();
    let removal = changes.encode();
    let write = world.put(1, b"k", &deferred(&removal));
    world.wait(1_100);
    matches!(world.told[&write], ClientReply::Written { .. })
}

#[test]
fn a_deferred_removal_waits_for_its_addition() {
    assert!(!stores_removal_before_addition());
}

/// Whether a round takes a write for committed that all acceptors have, before and after its coordinator restarts.
fn is_taken_for_committed() -> [bool; 2] {
    let mut world = World::new(3);
    let round = world.prepare(0, b"k");
    world.wait(20);
    let options = WriteOptions { value: Some(b"v"), context: Some(Context::default()), ..WriteOptions::default() };
    let write = world.write(0, b"k", &options, Some(round));
    world.settle();
    assert!(matches!(world.told[&write], ClientReply::Written { .. }));
    [(); 2].map(|()| {
        let round = world.prepare(0, b"k");
        world.wait(1_100);
        let ClientReply::Found { is_stale_possible, .. } = world.told[&round] else { panic!("all acceptors answer") };
        world.crash(0);
        world.restart(0, true);
        !is_stale_possible
    })
}

#[test]
fn only_its_coordinator_knows_that_a_write_is_committed() {
    assert_eq!(is_taken_for_committed(), [true, false]);
}

#[test]
fn only_promises_of_acceptors_that_know_the_same_acceptors_count() {
    assert!(is_granted_beside_other_rings(1));
    assert!(!is_granted_beside_other_rings(2));
}

#[test]
fn most_acceptors_have_a_plain_value_before_a_paxos_round_may_replace_it() {
    assert!(holders_after_a_paxos_round() >= 2);
}

/// Whether a round is prepared before and after node 1 ends its log write of a value. Only node 0 has that too.
fn is_prepared_around_log_write(proposer: usize, result: Result<(), StoreFailure>) -> [bool; 2] {
    let deliver_all = |world: &mut World| {
        while !world.packets.is_empty() {
            world.deliver(0);
        }
    };
    let mut world = World::new(3);
    world.wait(1_000);
    for node in &mut world.nodes {
        node.store.reports_unsynced = true;
        node.store.is_in_memory = true;
    }
    world.cuts.extend([(0, 2), (1, 2)]);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.finish_store(0, 0, Ok(()));
    deliver_all(&mut world);
    if proposer == 1 {
        world.nodes.iter_mut().for_each(|node| node.ring.owners.swap(0, 1));
    }
    let round = world.prepare(proposer, b"k");
    let is_prepared = |world: &mut World| {
        deliver_all(world);
        matches!(world.told.get(&round), Some(ClientReply::Found { .. }))
    };
    let before = is_prepared(&mut world);
    world.finish_store(1, 0, result);
    world.handle(1, Event::ClockKept);
    [before, is_prepared(&mut world)]
}

#[test]
fn a_promise_counts_when_its_plain_values_are_on_the_disk() {
    for proposer in 0..2 {
        assert_eq!(is_prepared_around_log_write(proposer, Ok(())), [false, true], "{proposer}");
        assert_eq!(is_prepared_around_log_write(proposer, Err(StoreFailure::Unknown)), [false, false], "{proposer}");
    }
}

#[test]
fn an_accept_that_the_next_prepare_overtakes_needs_no_hint() {
    let mut world = World::new(3);
    let round = world.prepare(0, b"k");
    world.wait(20);
    let options = WriteOptions { value: Some(b"v"), context: Some(Context::default()), ..WriteOptions::default() };
    let write = world.write(0, b"k", &options, Some(round));
    let overtaken = world.packets.pop_back().unwrap();
    world.prepare(0, b"k");
    world.settle();
    world.packets.push_back(overtaken);
    world.settle();
    assert!(matches!(world.told[&write], ClientReply::Written { .. }));
    assert_eq!(values(&world.owned(2, b"k")), ["v"]);
    assert_eq!(world.nodes[0].shard.as_ref().unwrap().counters().hints_own, 0);
}

#[test]
fn a_promise_counts_when_a_start_could_not_forget_it() {
    // The coordinator's own disk is slow, or those of both other guards.
    for slow in [0..1, 1..3] {
        let mut world = World::new(3);
        assert!(is_granted(&mut world));
        slow.clone().for_each(|node| world.nodes[node].store.keeps_clock = false);
        let round = world.prepare(0, b"other");
        world.wait(20);
        assert!(!world.told.contains_key(&round));
        world.nodes[slow.start].store.keeps_clock = true;
        world.handle(slow.start, Event::ClockKept);
        world.settle();
        assert!(matches!(world.told[&round], ClientReply::Found { .. }), "without waiting for a tick");
    }
}

#[test]
fn a_promise_whose_clock_is_never_kept_is_given_up() {
    let mut world = World::new(3);
    (1..3).for_each(|node| world.nodes[node].store.keeps_clock = false);
    assert!(!is_granted(&mut world));
    (1..3).for_each(|node| world.nodes[node].store.takes_writes = false);
    world.wait(20);
    assert!(world.nodes.iter().all(|node| node.shard.as_ref().unwrap().in_flight() == (0, 0, 0)));
}

#[test]
fn a_key_is_prepared_for_a_delete_while_all_disks_are_full() {
    // Node 3 is no replica of the key.
    for (through, has_reserve) in [(0, true), (2, true), (3, true), (0, false)] {
        let mut world = World::new(4);
        for node in &mut world.nodes {
            node.store.takes_writes = false;
            node.store.has_reserve = has_reserve;
        }
        let (delete, other) = (world.prepare_to_delete(through, b"k"), world.prepare(through, b"n"));
        world.wait(1_100);
        assert_eq!(matches!(world.told[&delete], ClientReply::Found { .. }), has_reserve, "through node {through}");
        assert!(matches!(world.told[&other], ClientReply::Failed(_)), "only deletes use the reserve");
    }
}

/// Whether an expiring Paxos write through a node gets a purge time. It replaces a value with the same expiry, or nothing.
fn has_purge_time(through: usize, replaces: bool, fault: fn(&mut World)) -> bool {
    let mut world = World::new(3);
    world.nodes.iter_mut().for_each(|node| node.store.is_in_memory = true);
    world.wait(1_000);
    let options = WriteOptions { value: Some(b"v"), expires_at_ms: START_MS + 100_000, ..WriteOptions::default() };
    if replaces {
        world.put(0, b"k", &options);
        world.wait(20);
    }
    fault(&mut world);
    let round = world.prepare(through, b"k");
    world.wait(20);
    let ClientReply::Found { object, .. } = &world.told[&round] else { panic!("a majority answers") };
    let options = WriteOptions { context: Some(object.context().clone()), ..options };
    let write = world.write(through, b"k", &options, Some(round));
    world.settle();
    assert!(matches!(world.told[&write], ClientReply::Written { .. }));
    world.owned(1, b"k").siblings()[0].ends_at_ms != 0
}

/// That replica may have extended the expiry in doubt, and would bring the old value back after the purge (rule E6).
#[test]
fn a_paxos_write_awaits_tombstone_gc_while_a_replica_is_silent() {
    let all_know = |world: &mut World| world.set_up(2, false);
    let proposer_knows = |world: &mut World| _ = world.nodes[0].ring.down.insert(node(2));
    let stands_in = |world: &mut World| world.nodes.iter_mut().for_each(|it| it.ring.demoted = Some(node(0)));
    for through in 0..2 {
        assert!(has_purge_time(through, true, |_| {}), "{through}");
        assert!(has_purge_time(through, false, all_know), "{through}");
        assert!(!has_purge_time(through, true, all_know), "{through}");
        assert!(!has_purge_time(through, true, proposer_knows), "{through}");
        assert!(!has_purge_time(through, true, stands_in), "{through}");
    }
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    #[test]
    fn a_purge_time_beside_a_silent_replica() {
        let _on = switch(Some(Mutation::PurgeBesideSilentReplica));
        assert!(super::has_purge_time(0, true, |world| world.set_up(2, false)));
    }

    #[test]
    fn equal_copies_commit() {
        let _on = switch(Some(Mutation::EqualCopiesCommit));
        assert_eq!(super::is_taken_for_committed(), [true, true]);
    }

    #[test]
    fn promises_to_other_acceptors() {
        let _on = switch(Some(Mutation::PromisesToOtherGuards));
        assert!(super::is_granted_beside_other_rings(2));
    }

    #[test]
    fn a_removal_before_its_addition() {
        let _on = switch(Some(Mutation::RemovalBeforeAddition));
        assert!(super::stores_removal_before_addition());
    }

    #[test]
    fn a_plain_value_that_is_not_synced() {
        let _on = switch(Some(Mutation::UnsyncedValueCounts));
        assert!((0..2).all(|proposer| super::is_prepared_around_log_write(proposer, Ok(()))[0]));
    }

    #[test]
    fn a_plain_value_that_is_not_spread() {
        let _on = switch(Some(Mutation::PlainValueNotSpread));
        assert_eq!(super::holders_after_a_paxos_round(), 1);
    }
}

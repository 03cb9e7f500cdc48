//! Slow nodes and zones: hedged reads, the choice of a coordinator, demotion, and writes in two zones.

use annulus_cluster::base::counters::Counters;
use annulus_cluster::data_plane::event::{Event, Quorum};
use annulus_object::Context;

use crate::data_plane::world::{ClientReply, Ring, World, WriteOptions, node};

/// The first node that is no replica.
const FORWARDER: usize = 3;

fn world_with(count: usize, change: impl Fn(&mut Ring)) -> World {
    let mut world = World::new(count);
    for one in &mut world.nodes {
        one.store.is_in_memory = true;
        change(&mut one.ring);
    }
    world.wait(300);
    world
}

/// Four nodes that measure their round trips.
fn measured() -> World {
    world_with(4, |ring| ring.members = (0..4).map(node).collect())
}

fn counters(world: &World, index: usize) -> Counters {
    world.nodes[index].shard.as_ref().unwrap().counters()
}

/// How many forwarded commands each replica has coordinated.
fn coordinated(world: &World) -> [u64; 3] {
    [0, 1, 2].map(|index| counters(world, index).forwarded)
}

fn set(world: &mut World, index: usize) -> u64 {
    world.put(index, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() })
}

/// The milliseconds until a client has a reply that is no error.
fn took_ms(world: &mut World, client: u64) -> u64 {
    let began_us = world.steady_us;
    (0..world.nodes.len()).for_each(|index| world.handle(index, Event::TurnEnds));
    world.settle();
    while !world.told.contains_key(&client) {
        world.wait_in_steps(1, 1);
    }
    assert!(!matches!(world.told[&client], ClientReply::Failed(_)), "{:?}", world.told[&client]);
    (world.steady_us - began_us) / 1_000
}

#[test]
fn late_reads_are_hedged_until_the_budget_is_spent() {
    let mut world = measured();
    let clients: Vec<u64> = (0..128).map(|_| world.get(0, b"k", None)).collect();
    // Both batches are lost.
    world.packets.clear();
    assert!(took_ms(&mut world, clients[0]) <= 4);
    let Counters { hedges, hedges_denied, .. } = counters(&world, 0);
    assert_eq!((hedges, hedges_denied), (64, 64));
    assert!((95..=100).contains(&took_ms(&mut world, clients[127])), "the second batch waits for the timeout");
}

#[test]
fn a_forwarded_read_is_hedged_and_then_commands_avoid_the_overdue_replica() {
    let mut world = measured();
    world.cuts.insert((0, FORWARDER));
    let get = world.get(FORWARDER, b"k", None);
    assert!(took_ms(&mut world, get) <= 6);
    assert_eq!((coordinated(&world), counters(&world, FORWARDER).hedges), ([1, 1, 0], 1));
    world.wait(60);
    let put = set(&mut world, FORWARDER);
    assert_eq!((took_ms(&mut world, put), coordinated(&world)), (0, [1, 2, 0]));
}

#[test]
fn a_forwarded_write_is_never_hedged() {
    let mut world = measured();
    world.cuts.insert((0, FORWARDER));
    set(&mut world, FORWARDER);
    world.wait(1_100);
    assert_eq!((coordinated(&world), counters(&world, FORWARDER).in_doubt), ([1, 0, 0], 1));
}

#[test]
fn only_reads_of_hot_keys_rotate_over_the_replicas() {
    let mut world = world_with(4, |_| {});
    for _ in 0..300 {
        world.get(FORWARDER, b"k", None);
        world.settle();
    }
    assert_eq!(coordinated(&world), [300, 0, 0]);
    for _ in 0..300 {
        world.read(FORWARDER, b"k", None, Event::HotGet);
        world.settle();
    }
    let [first, second, third] = coordinated(&world);
    assert!([first - 300, second, third].iter().all(|reads| (80..=120).contains(reads)), "{first} {second} {third}");
}

/// The node that proposes a round of the forwarder's client; `None` if the round fails.
fn proposer(world: &mut World) -> Option<usize> {
    let before = [0, 1, 2].map(|index| counters(world, index).claims);
    let round = world.prepare(FORWARDER, b"k");
    while !world.told.contains_key(&round) {
        world.wait(20);
    }
    // The round expires.
    world.wait(420);
    (0..3).find(|index| counters(world, *index).claims > before[*index])
}

#[test]
fn a_demoted_acceptor_proposes_nothing_until_a_second_after_the_end() {
    let mut world = world_with(4, |_| {});
    assert_eq!(proposer(&mut world), Some(0));
    world.nodes[0].ring.demoted = Some(node(0));
    assert_eq!(proposer(&mut world), Some(1), "although the forwarder does not know yet");
    world.nodes[0].ring.demoted = None;
    assert_eq!(proposer(&mut world), Some(1), "other nodes may not know of the end yet");
    world.wait(600);
    assert_eq!(proposer(&mut world), Some(0));
}

#[test]
fn a_key_has_a_proposer_when_the_demotions_of_all_its_acceptors_end_together() {
    let mut world = world_with(4, |_| {});
    (0..3).for_each(|index| world.nodes[index].ring.demoted = Some(node(index)));
    world.wait(200);
    (0..3).for_each(|index| world.nodes[index].ring.demoted = None);
    assert_eq!(proposer(&mut world), Some(1));
}

#[test]
fn a_forwarded_round_waits_as_long_as_its_queue_makes_progress() {
    let mut world = world_with(4, |_| {});
    let ahead = [(); 5].map(|()| world.prepare(0, b"k"));
    let last = world.prepare(FORWARDER, b"k");
    for round in ahead {
        world.wait_in_steps(150, 10);
        let options = WriteOptions { value: Some(b"v"), context: Some(Context::default()), ..WriteOptions::default() };
        world.write(0, b"k", &options, Some(round));
    }
    world.wait_in_steps(50, 10);
    assert!(matches!(world.told[&last], ClientReply::Found { .. }), "{:?}", world.told[&last]);
    assert_eq!([0, 1, 2].map(|index| counters(&world, index).claims), [6, 0, 0], "one proposer");
}

/// The proposer of a key whose only replica is demoted.
fn sole_proposer() -> Option<usize> {
    let mut world = world_with(4, |ring| ring.demoted = Some(node(0)));
    world.quorum = Quorum { n: 1, r: 1, w: 1, pr: 0, pw: 0, dw: 1 };
    proposer(&mut world)
}

#[test]
fn a_demoted_acceptor_proposes_if_the_quorum_needs_it() {
    assert_eq!(sole_proposer(), Some(0));
    let mut world = world_with(4, |ring| (ring.demoted, ring.down) = (Some(node(0)), [node(2)].into()));
    assert_eq!(proposer(&mut world), Some(1), "it is still the last choice");
    world.cuts.insert((1, FORWARDER));
    assert_eq!(proposer(&mut world), Some(0));
}

/// Three zones. The replica in zone 1 is down, and the first fallback is in the coordinator's zone.
fn zoned(count: usize) -> World {
    world_with(count, |ring| (ring.zones, ring.down) = (vec![0, 1, 2, 0, 0, 2], [node(1)].into()))
}

/// Whether a write is acknowledged before its copy has reached the only other zone, which takes 80 ms.
fn is_acknowledged_in_one_zone() -> bool {
    let mut world = zoned(4);
    let put = set(&mut world, 0);
    let far = world.packets.iter().position(|packet| packet.to == 2).unwrap();
    let far = world.packets.remove(far).unwrap();
    world.wait(80);
    let is_early = world.told.contains_key(&put);
    world.packets.push_back(far);
    assert_eq!(took_ms(&mut world, put), 0);
    is_early
}

#[test]
fn a_write_waits_for_a_second_zone_that_is_slower_than_a_fallback() {
    assert!(!is_acknowledged_in_one_zone());
}

#[test]
fn a_write_waits_for_a_second_zone_whose_link_was_full() {
    let mut world = zoned(4);
    let put = set(&mut world, 0);
    let far = world.packets.iter().position(|packet| packet.to == 2).unwrap();
    let far = world.packets.remove(far).unwrap();
    world.handle(0, Event::Unsent { to: node(2), message: &far.bytes });
    assert!(took_ms(&mut world, put) >= 100);
    assert!(!world.owned(2, b"k").is_empty(), "the copy was sent again");
}

#[cfg(feature = "mutations")]
#[test]
fn the_deliberate_bugs_are_found() {
    use annulus_cluster::base::mutation::{Mutation, switch};
    let on = switch(Some(Mutation::AckInOneZone));
    assert!(is_acknowledged_in_one_zone());
    drop(on);
    let _on = switch(Some(Mutation::DemotedAlwaysYields));
    assert_eq!(sole_proposer(), None);
}

#[test]
fn a_write_is_acknowledged_in_one_zone_when_no_other_answers() {
    let mut world = zoned(4);
    world.cuts.insert((0, 2));
    let first = set(&mut world, 0);
    assert!((100..=102).contains(&took_ms(&mut world, first)));
    let second = set(&mut world, 0);
    assert_eq!(took_ms(&mut world, second), 0, "the silent replica is avoided");
}

#[test]
fn a_fallback_in_another_zone_replaces_the_last_replica_there() {
    let mut world = zoned(6);
    world.cuts.insert((0, 2));
    let put = set(&mut world, 0);
    took_ms(&mut world, put);
    assert_eq!([3, 4, 5].map(|index| counters(&world, index).hints_taken), [1, 0, 1]);
}

#[test]
fn a_distant_replica_holds_writes_back_only_once_it_is_overdue() {
    let mut world = World::new(4);
    world.quorum = Quorum { n: 1, r: 1, w: 1, pr: 0, pw: 0, dw: 1 };
    for one in &mut world.nodes {
        one.ring.members = (0..4).map(node).collect();
        one.shard = one.shard.take().map(annulus_cluster::shard::Shard::with_ordered_clients);
    }
    // Each reply arrives one tick after its request.
    for _ in 0..30 {
        world.tick(10);
        (0..world.packets.len()).for_each(|_| world.deliver(0));
    }
    let forwarded = b"abcdefg".map(|key| {
        world.packets.clear();
        world.put(FORWARDER, &[key], &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
        let is_sent = world.packets.iter().any(|packet| packet.to == 0);
        world.tick(10);
        is_sent
    });
    // The replica is pinged in the fourth tick, and overdue in the sixth.
    assert_eq!(forwarded, [true, true, true, true, true, true, false]);
}

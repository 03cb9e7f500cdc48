//! Reads and writes as a client sees them, with no fault or a single one.

use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::{Event, StoreFailure};
use annulus_object::{Comparison, Context};

use crate::data_plane::world::{ClientReply, World, WriteOptions, node, quiet_limits, values};

fn set(value: &str) -> WriteOptions<'_> {
    WriteOptions { value: Some(value.as_bytes()), ..WriteOptions::default() }
}

fn found(world: &World, client: u64) -> Vec<String> {
    match &world.told[&client] {
        ClientReply::Found { object, .. } => values(object),
        told => panic!("{told:?}"),
    }
}

#[test]
fn a_write_is_read_at_every_owner_and_through_every_other_node() {
    let mut world = World::new(5);
    let put = world.put(0, b"k", &set("v"));
    world.settle();
    assert!(matches!(world.told[&put], ClientReply::Written { is_alone: true, .. }));
    for index in 0..5 {
        let get = world.get(index, b"k", None);
        world.settle();
        assert_eq!(found(&world, get), ["v"], "at node {index}");
    }
    let put = world.put(4, b"k", &set("w"));
    world.settle();
    assert!(matches!(world.told[&put], ClientReply::Written { is_alone: true, .. }));
    for index in 0..3 {
        assert_eq!(values(&world.owned(index, b"k")), ["w"]);
    }
    assert!(world.nodes.iter().all(|node| node.shard.as_ref().unwrap().in_flight() == (0, 0, 0)));
}

#[test]
fn a_write_goes_to_a_new_owner_only_once_that_bootstraps() {
    let mut world = World::new(5);
    for one in &mut world.nodes {
        (one.ring.guests, one.ring.successors) = (vec![node(3), node(4)], 1);
    }
    world.put(0, b"k", &set("v"));
    world.settle();
    assert_eq!(values(&world.owned(3, b"k")), ["v"]);
    assert!(values(&world.owned(4, b"k")).is_empty());
}

#[test]
fn nothing_is_found_of_a_key_that_was_never_written_and_a_deleted_one_is_a_tombstone() {
    let mut world = World::new(3);
    let get = world.get(1, b"k", None);
    world.settle();
    assert_eq!(found(&world, get), Vec::<String>::new());
    world.put(0, b"k", &set("v"));
    world.settle();
    let del = world.put(2, b"k", &WriteOptions::default());
    world.settle();
    assert!(matches!(world.told[&del], ClientReply::Written { .. }));
    let get = world.get(1, b"k", None);
    world.settle();
    assert_eq!(found(&world, get), ["(del)"]);
}

#[test]
fn reads_behind_a_write_start_within_the_byte_limit_of_an_event() {
    let mut world = World::with_limits(3, Limits { turn_bytes_max: 1, ..quiet_limits() });
    world.put(0, b"k", &set("old"));
    world.settle();
    // This write keeps a sibling, so it holds the key while it reads the disk.
    world.put(0, b"k", &WriteOptions { context: Some(Context::default()), ..set("new") });
    let reads: Vec<u64> = (0..5).map(|_| world.get(0, b"k", None)).collect();
    world.finish_load(0, 0, true);
    for started in 1..=reads.len() {
        world.handle(0, Event::TurnEnds);
        assert_eq!(world.nodes[0].store.loads.len(), started);
    }
    world.settle();
    reads.into_iter().for_each(|read| assert_eq!(found(&world, read).len(), 2));
}

/// One of three nodes is silent and no fallback exists: writes that wait for it must not use up the request slots.
#[test]
fn writes_go_on_while_the_third_owner_is_silent() {
    let mut world = World::with_limits(3, Limits { requests_max: 16, ..quiet_limits() });
    world.cuts.extend([(0, 2), (2, 0)]);
    let keys: Vec<String> = (0..60).map(|number| format!("k{number}")).collect();
    for key in &keys {
        let put = world.put(0, key.as_bytes(), &set("v"));
        world.wait_in_steps(20, 20);
        assert!(matches!(world.told[&put], ClientReply::Written { .. }), "{key}: {:?}", world.told[&put]);
    }
    assert!(
        world.nodes[0].shard.as_ref().unwrap().counters().hints_own >= 50,
        "for all but the last, which still wait"
    );
    world.cuts.clear();
    world.wait_in_steps(30_000, 20);
    for key in &keys {
        assert_eq!(values(&world.owned(2, key.as_bytes())), ["v"]);
    }
    assert!(world.nodes.iter().all(|node| node.shard.as_ref().unwrap().in_flight() == (0, 0, 0)));
}

#[test]
fn an_owner_that_is_down_gets_its_copy_from_a_fallback_when_it_is_back() {
    let mut world = World::new(5);
    world.crash(2);
    world.set_up(2, false);
    let put = world.put(0, b"k", &set("v"));
    world.settle();
    assert!(matches!(world.told[&put], ClientReply::Written { .. }));
    assert_eq!(world.nodes[3].store.homes(crate::data_plane::world::hash(b"k")).len(), 1, "a hint");
    world.restart(2, false);
    world.set_up(2, true);
    world.wait(2000);
    assert_eq!(values(&world.owned(2, b"k")), ["v"]);
    assert!(world.nodes[3].store.homes(crate::data_plane::world::hash(b"k")).is_empty(), "forgotten once it is there");
}

#[test]
fn a_silent_owner_is_replaced_in_time_for_the_deadline() {
    let mut world = World::new(5);
    let put = world.put(0, b"k", &set("v"));
    world.packets.clear();
    world.tick(20);
    world.settle();
    assert!(!world.told.contains_key(&put));
    world.wait(200);
    assert!(matches!(world.told[&put], ClientReply::Written { .. }), "fallbacks have it");
}

/// Three nodes, and nobody else may keep a copy: the connections to both others break at once, and come back.
#[test]
fn copies_that_were_lost_with_their_connections_are_sent_again() {
    let mut world = World::new(3);
    let put = world.put(0, b"k", &set("v"));
    world.packets.clear();
    for other in [1, 2] {
        world.handle(0, Event::Unreachable { peer: node(other) });
    }
    assert!(!world.told.contains_key(&put), "both are up: {:?}", world.told.get(&put));
    world.wait_in_steps(200, 20);
    assert!(matches!(world.told[&put], ClientReply::Written { .. }), "{:?}", world.told[&put]);
    assert!((1..3).all(|index| values(&world.owned(index, b"k")) == ["v"]));
    let counters = world.nodes[0].shard.as_ref().unwrap().counters();
    assert_eq!((counters.copies_again, counters.in_doubt), (2, 0), "each once");
}

/// Three nodes again: there was no room for the copies, though all are up. Nobody is taken for silent.
#[test]
fn copies_for_which_there_was_no_room_are_sent_again() {
    let mut world = World::new(3);
    let put = world.put(0, b"k", &set("v"));
    for packet in std::mem::take(&mut world.packets) {
        world.handle(0, Event::Unsent { to: node(packet.to), message: &packet.bytes });
    }
    assert!(!world.told.contains_key(&put) && world.packets.is_empty(), "not at once");
    let next = world.put(0, b"l", &set("w"));
    world.settle();
    assert!(matches!(world.told[&next], ClientReply::Written { .. }), "others are not disturbed");
    world.wait_in_steps(200, 20);
    assert!(matches!(world.told[&put], ClientReply::Written { .. }), "{:?}", world.told.get(&put));
    assert!((1..3).all(|index| values(&world.owned(index, b"k")) == ["v"]));
}

/// A node that is no owner passes a write on; there was no room for it, so it may be carried out elsewhere.
#[test]
fn a_blind_write_that_was_not_passed_on_goes_to_the_next_owner() {
    let mut world = World::new(4);
    let put = world.put(3, b"k", &set("v"));
    let packet = world.packets.pop_front().expect("it is passed on");
    world.handle(3, Event::Unsent { to: node(packet.to), message: &packet.bytes });
    assert_ne!(world.packets[0].to, packet.to);
    world.settle();
    assert!(matches!(world.told[&put], ClientReply::Written { .. }), "{:?}", world.told.get(&put));
}

/// As before, but they do not come back: it is tried at intervals until the deadline, or until both count as down.
#[test]
fn copies_are_not_sent_again_for_ever() {
    for is_noticed in [false, true] {
        let mut world = World::new(3);
        world.cuts.extend([(0, 1), (0, 2)]);
        let put = world.put(0, b"k", &set("v"));
        for _ in 0..15 {
            for other in [1, 2] {
                world.handle(0, Event::Unreachable { peer: node(other) });
            }
            world.tick(20);
        }
        let sent = world.nodes[0].shard.as_ref().unwrap().counters().copies_again;
        assert!((2..=6).contains(&sent), "{sent} in 300 ms");
        assert!(!world.told.contains_key(&put));
        if is_noticed {
            world.set_up(1, false);
            world.set_up(2, false);
        } else {
            world.wait_in_steps(1000, 20);
        }
        assert_eq!(world.told[&put], ClientReply::Failed(Failure::InDoubt));
        world.wait_in_steps(2000, 20);
        assert_eq!(world.nodes[0].shard.as_ref().unwrap().in_flight().0, 0, "nothing is left of it");
    }
}

#[test]
fn too_few_nodes_are_told_before_anything_is_sent_and_doubt_after() {
    let mut world = World::new(3);
    world.set_up(1, false);
    world.set_up(2, false);
    let put = world.put(0, b"k", &set("v"));
    world.wait_in_steps(900, 90);
    assert!(!world.told.contains_key(&put), "others may answer again in time");
    world.wait_in_steps(200, 20);
    assert_eq!(world.told[&put], ClientReply::Failed(Failure::NoReplicas));
    assert!(world.packets.is_empty() && world.nodes[0].store.writes.is_empty());
    world.set_up(1, true);
    let put = world.put(0, b"k", &set("v"));
    world.packets.clear();
    world.wait(1200);
    assert_eq!(world.told[&put], ClientReply::Failed(Failure::InDoubt));
    assert_eq!(world.nodes[0].store.homes(crate::data_plane::world::hash(b"k")).len(), 3, "its own copy and two hints");
}

#[test]
fn a_context_decides_what_is_replaced() {
    let mut world = World::new(3);
    let context = Some(Context::default());
    let first =
        world.put(0, b"k", &WriteOptions { value: Some(b"a"), context: context.clone(), ..WriteOptions::default() });
    world.settle();
    let ClientReply::Written { context: seen_a, is_alone: true, .. } = world.told[&first].clone() else { panic!() };
    let second = world.put(1, b"k", &WriteOptions { value: Some(b"b"), context, ..WriteOptions::default() });
    world.settle();
    assert!(matches!(world.told[&second], ClientReply::Written { is_alone: false, .. }));
    world.put(2, b"k", &WriteOptions { value: Some(b"c"), context: Some(seen_a), ..WriteOptions::default() });
    world.settle();
    let get = world.get(0, b"k", None);
    world.settle();
    assert_eq!(found(&world, get), ["b", "c"]);
    let all = world.owned(0, b"k");
    assert!((1..3).all(|index| world.owned(index, b"k").compare(&all) == Comparison::Equal));
}

#[test]
fn a_failed_own_copy_asks_for_an_incarnation_and_stops_stamping_until_it_has_one() {
    let mut world = World::new(3);
    world.put(0, b"k", &set("v1"));
    world.finish_store(0, 0, Err(StoreFailure::Unknown));
    assert_eq!(world.nodes[0].incarnations_needed, 1);
    world.settle();
    // Other owners are there: the write goes to one of them.
    let put = world.put(0, b"k", &set("v2"));
    world.settle();
    let ClientReply::Written { dot, .. } = world.told[&put] else { panic!("{:?}", world.told[&put]) };
    assert_eq!(dot.actor.node(), node(1).raw());
    world.renew(0);
    let put = world.put(0, b"k", &set("v3"));
    world.settle();
    let ClientReply::Written { dot, .. } = world.told[&put] else { panic!("{:?}", world.told[&put]) };
    assert_eq!((dot.actor.node(), dot.actor.incarnation()), (node(0).raw(), 2));
}

/// The fallbacks were silent a short while ago, and answer again: nobody else is left.
#[test]
fn who_was_silent_is_asked_when_nobody_else_is_left() {
    let mut world = World::new(5);
    world.cuts.extend([(3, 0), (4, 0)]);
    for owner in [1, 2] {
        world.set_up(owner, false);
    }
    let first = world.put(0, b"k", &set("1"));
    world.wait(300);
    assert!(!world.told.contains_key(&first), "{:?}", world.told[&first]);
    world.cuts.clear();
    let second = world.put(0, b"k", &set("2"));
    world.settle();
    assert!(matches!(world.told[&second], ClientReply::Written { .. }), "{:?}", world.told[&second]);
}

#[test]
fn a_fallback_that_has_become_a_replica_keeps_what_it_hands_off() {
    let mut world = World::new(4);
    world.set_up(2, false);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    assert!(values(&world.owned(3, b"k")).is_empty());
    for node in &mut world.nodes {
        std::mem::swap(&mut node.ring.owners[0], &mut node.ring.fallbacks[0]);
    }
    world.set_up(2, true);
    world.wait(3_000);
    (2..4).for_each(|replica| assert_eq!(values(&world.owned(replica, b"k")), ["v"], "{replica}"));
}

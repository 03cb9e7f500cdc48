//! The read fast path: digest reads are batched into one message, and any unusual case falls back to a single read.

use annulus_cluster::data_plane::event::Event;
use annulus_cluster::data_plane::message::{Message, QUESTIONS_MAX, Unverified};

use crate::data_plane::world::{ClientReply, World, WriteOptions, node, values};

/// Three owners that have the keys `0`, `1` and so on, with the value "old".
fn world_with(keys: usize) -> World {
    let mut world = World::new(3);
    for one in &mut world.nodes {
        one.store.is_in_memory = true;
    }
    (0..keys).for_each(|key| set(&mut world, 0, &key.to_string(), "old"));
    world.settle();
    world
}

fn set(world: &mut World, index: usize, key: &str, value: &str) {
    world.put(index, key.as_bytes(), &WriteOptions { value: Some(value.as_bytes()), ..WriteOptions::default() });
}

fn found(world: &World, client: u64) -> Vec<String> {
    match &world.told[&client] {
        ClientReply::Found { object, is_stale_possible: false } => values(object),
        other => panic!("{other:?}"),
    }
}

/// How many questions each message has that is on its way.
fn digest_requests(world: &World) -> Vec<usize> {
    let count = |bytes| match Unverified::new(bytes).check(usize::MAX).unwrap().1 {
        Message::BundleRead(digest_requests) => digest_requests.iter().count(),
        other => panic!("{other:?}"),
    };
    world.packets.iter().map(|packet| count(&packet.bytes)).collect()
}

/// A reads key `0`, and its question is on its way: the client, and who is asked.
fn ask(world: &mut World) -> (u64, usize) {
    let client = world.get(0, b"0", None);
    world.handle(0, Event::TurnEnds);
    (client, world.packets[0].to)
}

fn in_flight(world: &World) -> usize {
    world.nodes[0].shard.as_ref().unwrap().in_flight().0
}

#[test]
fn the_reads_of_a_turn_share_few_messages() {
    let mut world = world_with(QUESTIONS_MAX + 2);
    let keys = 0..QUESTIONS_MAX + 3;
    let clients: Vec<u64> = keys.map(|key| world.get(0, key.to_string().as_bytes(), None)).collect();
    assert_eq!((digest_requests(&world), in_flight(&world)), (vec![QUESTIONS_MAX], clients.len()));
    world.handle(0, Event::TurnEnds);
    assert_eq!(digest_requests(&world), [QUESTIONS_MAX, 3]);
    (0..4).for_each(|_| world.deliver(0));
    let (absent, present) = clients.split_last().unwrap();
    assert!(present.iter().all(|client| found(&world, *client) == ["old"]) && found(&world, *absent).is_empty());
    assert_eq!((world.packets.len(), in_flight(&world)), (0, 0));
}

#[test]
fn a_newer_value_is_fetched_and_repairs_the_reader() {
    let mut world = world_with(2);
    world.cuts.insert((1, 0));
    set(&mut world, 1, "0", "new");
    world.settle();
    world.cuts.clear();
    let clients = [world.get(0, b"0", None), world.get(0, b"1", None)];
    world.handle(0, Event::TurnEnds);
    world.settle();
    assert_eq!(clients.map(|client| found(&world, client)), [["new"], ["old"]]);
    assert_eq!(values(&world.owned(0, b"0")), ["new"]);
}

#[test]
fn an_owner_that_is_bootstrapping_does_not_count_though_it_has_the_same() {
    let mut world = world_with(1);
    world.quorum.pr = 2;
    let (client, asked) = ask(&mut world);
    world.nodes[asked].ring.lacking.insert(node(asked));
    (0..2).for_each(|_| world.deliver(0));
    assert!(!world.told.contains_key(&client));
    world.settle();
    assert_eq!(found(&world, client), ["old"]);
}

#[test]
fn the_third_owner_is_asked_where_the_second_cannot_tell() {
    for trouble in ["silent", "unreachable", "unsent", "other cores"] {
        let mut world = world_with(1);
        let (client, asked) = ask(&mut world);
        let mut packet = world.packets.pop_front().unwrap();
        match trouble {
            "silent" => world.tick(20),
            "unreachable" => world.handle(0, Event::Unreachable { peer: node(asked) }),
            "unsent" => world.handle(0, Event::Unsent { to: node(asked), message: &packet.bytes }),
            _ => {
                // The question's partition is behind the header, and is none of that core's.
                packet.bytes[44] += 1;
                world.packets.push_back(packet);
            }
        }
        world.settle();
        assert_eq!(found(&world, client), ["old"], "{trouble}");
        world.wait(1_100);
        assert_eq!(in_flight(&world), 0);
    }
}

#[test]
fn a_late_answer_counts() {
    let mut world = world_with(1);
    let (client, asked) = ask(&mut world);
    let late = world.packets.pop_front().unwrap();
    world.cuts.insert((0, 3 - asked));
    world.wait(300);
    world.packets.push_back(late);
    world.settle();
    assert_eq!(found(&world, client), ["old"]);
}

/// The result of a read that its client follows with a write. `others`: whether the other replicas have the key.
fn read_before_a_write(others: bool) -> Vec<String> {
    let mut world = world_with(0);
    world.cuts.extend([(0, 1), (0, 2)].into_iter().filter(|_| !others));
    set(&mut world, 0, "0", "old");
    world.settle();
    world.cuts.clear();
    let client = world.get(0, b"0", None);
    set(&mut world, 0, "0", "new");
    world.handle(0, Event::TurnEnds);
    world.settle();
    found(&world, client)
}

#[test]
fn a_read_does_not_see_the_write_behind_it() {
    assert_eq!([true, false].map(read_before_a_write), [["old"], ["old"]]);
}

#[test]
fn an_older_node_is_asked_one_by_one() {
    let mut world = world_with(1);
    world.nodes[0].ring.has_bundles = false;
    let client = world.get(0, b"0", None);
    let sent = Unverified::new(&world.packets[0].bytes).check(usize::MAX).unwrap().1;
    assert!(matches!(sent, Message::VersionRead { .. }));
    world.settle();
    assert_eq!(found(&world, client), ["old"]);
}

#[cfg(feature = "mutations")]
#[test]
fn a_write_that_overtakes_a_digest_read_is_seen() {
    use annulus_cluster::base::mutation::{Mutation, switch};

    let _on = switch(Some(Mutation::WriteOvertakesQuestion));
    assert_eq!(read_before_a_write(true), ["new"]);
}

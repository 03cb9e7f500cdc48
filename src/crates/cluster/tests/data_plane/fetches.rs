//! A read whose fetch returns other versions than the replica has reported.

use annulus_cluster::base::ids::Home;
use annulus_cluster::data_plane::event::Event;

use crate::data_plane::world::{ClientReply, World, WriteOptions, assert_holds_but_for, hash, key, node, values};

const KEY: &[u8] = b"k";

/// Writes through node 1, while node 0 hears nothing of it unless `reaches_all`.
fn put(world: &mut World, value: &[u8], reaches_all: bool) {
    if !reaches_all {
        world.cuts.insert((1, 0));
    }
    world.put(1, KEY, &WriteOptions { value: Some(value), ..WriteOptions::default() });
    world.settle();
    world.cuts.remove(&(1, 0));
}

/// Delivers packets until a node reads an object from its disk, and returns that node.
fn run_until_fetch(world: &mut World) -> usize {
    loop {
        if let Some(index) = (1..3).find(|index| !world.nodes[*index].store.loads.is_empty()) {
            return index;
        }
        world.deliver(0);
    }
}

fn has_found(world: &World, read: u64, value: &str) -> bool {
    matches!(world.told.get(&read), Some(ClientReply::Found { object, .. }) if values(object) == [value])
}

#[test]
fn a_read_asks_the_next_replica_if_the_first_has_lost_the_object() {
    assert_holds_but_for(&["fetch-not-repeated"], || {
        let mut world = World::new(3);
        put(&mut world, b"v", true);
        let dot = world.owned(0, KEY).siblings()[0].dot;
        let read = world.get(0, KEY, None);
        // The local disk fails the read.
        world.finish_load(0, 0, false);
        let fetched = run_until_fetch(&mut world);
        world.nodes[fetched].store.forget(Home::Owned(key(KEY).partition), hash(KEY), dot);
        world.settle();
        has_found(&world, read, "v")
    });
}

#[test]
fn a_retried_read_takes_no_object_of_its_earlier_attempt() {
    assert_holds_but_for(&["retried-read-keeps-id"], || {
        let mut world = World::new(3);
        world.cuts.extend([(0, 2), (2, 0)]);
        put(&mut world, b"old", false);
        let read = world.get(0, KEY, None);
        world.handle(0, Event::Unreachable { peer: node(2) });
        world.tick(1);
        assert_eq!(run_until_fetch(&mut world), 1);
        world.finish_load(1, 0, true);
        let old_object = world.packets.pop_back().expect("the object is on its way");
        for peer in [node(1), node(2)] {
            world.handle(0, Event::Unreachable { peer });
        }
        world.tick(1);
        put(&mut world, b"new", false);
        while world.packets.is_empty() {
            world.tick(1);
        }
        assert_eq!(run_until_fetch(&mut world), 1);
        world.packets.push_front(old_object);
        world.deliver(0);
        world.settle();
        has_found(&world, read, "new")
    });
}

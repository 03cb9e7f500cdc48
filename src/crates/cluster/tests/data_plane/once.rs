//! Exhaustive small cases of at-most-once execution: a forwarded write, and a delete that reads first, in every order
//! of packets, each of which may also be lost or duplicated.

use std::collections::BTreeSet;

use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::StoreFailure;
use annulus_object::{Context, Dot};

use crate::data_plane::orders::{Choices, explore};
use crate::data_plane::world::{ClientReply, World, WriteOptions, values};

const HOUR_MS: i64 = 3_600_000;

#[derive(Clone, Copy)]
enum Move {
    Deliver(usize),
    Lose(usize),
    Double(usize),
    Store(usize),
    Read(usize),
}

/// The possible next moves. Disk operations complete at once; other tests cover late ones. A link's packets keep their
/// order, except for duplicates, which arrive last.
fn moves(world: &World, mishaps: usize, with_doubles: bool) -> Vec<Move> {
    for (index, node) in world.nodes.iter().enumerate() {
        if !node.store.writes.is_empty() {
            return vec![Move::Store(index)];
        }
        if !node.store.loads.is_empty() {
            return vec![Move::Read(index)];
        }
    }
    let mut links = BTreeSet::new();
    let packets = world.packets.iter().enumerate();
    let firsts = packets.filter(|(_, packet)| links.insert((packet.from, packet.to))).map(|(index, _)| index);
    let all = |index| match mishaps {
        0 => vec![Move::Deliver(index)],
        _ if with_doubles => vec![Move::Deliver(index), Move::Lose(index), Move::Double(index)],
        _ => vec![Move::Deliver(index), Move::Lose(index)],
    };
    firsts.flat_map(all).collect()
}

fn walk(world: &mut World, choices: &mut Choices, (mut mishaps, with_doubles): (usize, bool)) {
    loop {
        let moves = moves(world, mishaps, with_doubles);
        if moves.is_empty() {
            return;
        }
        match moves[choices.choose(moves.len())] {
            Move::Deliver(index) => world.deliver(index),
            Move::Lose(index) => {
                mishaps -= 1;
                world.packets.remove(index);
            }
            Move::Double(index) => {
                mishaps -= 1;
                let double = world.packets[index].clone();
                world.packets.push_back(double);
                world.deliver(index);
            }
            Move::Store(index) => world.finish_store(index, 0, Ok::<(), StoreFailure>(())),
            Move::Read(index) => world.finish_load(index, 0, true),
        }
    }
}

/// Every dot that any owner has as a sibling of the key.
fn dots(world: &World) -> BTreeSet<Dot> {
    let objects = (0..3).map(|owner| world.owned(owner, b"k"));
    objects.flat_map(|object| object.siblings().iter().map(|sibling| sibling.dot).collect::<Vec<_>>()).collect()
}

#[test]
#[ignore = "slow"]
fn a_write_that_is_passed_on_is_executed_once_in_every_order() {
    // With clocks that are right, and with an owner an hour ahead.
    for (skew_ms, mishaps) in [(0, 2), (HOUR_MS, 1)] {
        let (mut written, mut in_doubt) = (0, 0);
        let walks = explore(|choices| {
            let mut world = World::new(4);
            world.nodes[0].skew_ms = skew_ms;
            let put = world.put(3, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
            walk(&mut world, choices, (mishaps, true));
            world.wait_in_steps(1100, 110);
            assert!(dots(&world).len() <= 1, "executed more than once: {:?}", dots(&world));
            match &world.told[&put] {
                ClientReply::Written { dot, .. } => {
                    written += 1;
                    assert_eq!(dots(&world), BTreeSet::from([*dot]));
                }
                told => {
                    in_doubt += 1;
                    assert_eq!(*told, ClientReply::Failed(Failure::InDoubt));
                }
            }
            assert!((0..4).all(|index| world.nodes[index].shard.as_ref().unwrap().in_flight().0 == 0));
        });
        assert!(walks > 40 && written > 20 && in_doubt > 0, "{walks} walks, {written} written, {in_doubt} in doubt");
    }
}

#[test]
#[ignore = "slow"]
fn a_repeatable_write_that_is_passed_on_is_acknowledged_in_every_order() {
    let mut counts = [0; 3];
    let walks = explore(|choices| {
        let mut world = World::new(4);
        let context = Some(Context::default());
        let put = world.put(
            3,
            b"k",
            &WriteOptions { value: Some(b"v"), context, is_repeatable: true, ..WriteOptions::default() },
        );
        walk(&mut world, choices, (2, true));
        world.wait_in_steps(1100, 110);
        let ClientReply::Written { dot, .. } = world.told[&put] else { panic!("{:?}", world.told[&put]) };
        let there = dots(&world);
        assert!(there.contains(&dot), "{dot:?} was acknowledged: {there:?}");
        counts[there.len()] += 1;
        assert!((0..4).all(|index| world.nodes[index].shard.as_ref().unwrap().in_flight().0 == 0));
    });
    assert!(walks > 40 && counts[1] > counts[2] && counts[2] > 0, "executed once, and twice: {counts:?}");
}

#[test]
#[ignore = "slow"]
fn a_plain_delete_replaces_what_other_owners_have_in_every_order() {
    let (mut written, mut refused) = (0, 0);
    let walks = explore(|choices| {
        let mut world = World::new(3);
        // The owner that is to delete misses it.
        world.cuts.insert((1, 0));
        let put = world.put(1, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
        world.settle();
        assert!(matches!(world.told[&put], ClientReply::Written { .. }) && world.owned(0, b"k").is_empty());
        world.cuts.clear();
        let delete = world.put(0, b"k", &WriteOptions::default());
        walk(&mut world, choices, (2, false));
        world.wait_in_steps(1100, 110);
        match &world.told[&delete] {
            ClientReply::Written { .. } => {
                written += 1;
                world.wait_in_steps(8000, 250);
                let left: Vec<Vec<String>> = (0..3).map(|owner| values(&world.owned(owner, b"k"))).collect();
                assert!(!left.iter().flatten().any(|value| value == "v"), "what was deleted is there: {left:?}");
            }
            ClientReply::Failed(Failure::NoReplicas) => {
                refused += 1;
                assert_eq!(values(&world.owned(1, b"k")), ["v"]);
            }
            told => assert_eq!(*told, ClientReply::Failed(Failure::InDoubt)),
        }
    });
    assert!(walks > 200 && written > 100 && refused > 0, "{walks} walks, {written} deleted, {refused} refused");
}

//! The pace of hinted handoff and anti-entropy: it follows the share of time for background work, and does not fall with
//! the distance between the nodes.

use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::event::StoreFailure;
use annulus_cluster::shard::Shard;

use crate::data_plane::exchanges::sum;
use crate::data_plane::world::{PARTITION, World, WriteOptions, node, quiet_limits};

const HINTS: u64 = 600;

fn shard(world: &mut World, index: usize) -> &mut Shard {
    world.nodes[index].shard.as_mut().unwrap()
}

/// Three nodes that measure their round trips.
fn three_nodes(limits: Limits) -> World {
    let mut world = World::with_limits(3, limits);
    world.nodes.iter_mut().for_each(|it| it.ring.members = (0..3).map(node).collect());
    world.follow_all();
    world
}

/// Lets `ms` pass, in which a message takes `one_way_ms`. Returns the most hints that node 0 had in flight.
fn wait_with_delay(world: &mut World, ms: u64, one_way_ms: u64) -> usize {
    let mut most = 0;
    for _ in 0..ms / one_way_ms {
        let arriving = world.packets.len();
        world.tick(one_way_ms);
        (0..arriving).for_each(|_| world.deliver(0));
        for index in 0..world.nodes.len() {
            while !world.nodes[index].store.writes.is_empty() {
                world.finish_store(index, 0, Ok(()));
            }
            while !world.nodes[index].store.loads.is_empty() {
                world.finish_load(index, 0, true);
            }
        }
        most = most.max(shard(world, 0).in_flight().2);
    }
    most
}

/// Node 0 keeps hints for node 2, which is back, but has no share of time for them.
fn with_hints(one_way_ms: u64) -> World {
    let mut world = three_nodes(quiet_limits());
    wait_with_delay(&mut world, 5_000, one_way_ms);
    shard(&mut world, 0).set_background_share(0);
    world.set_up(2, false);
    world.cuts.extend([(0, 2), (2, 0)]);
    for number in 0..HINTS {
        world.put(0, &number.to_be_bytes(), &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    }
    wait_with_delay(&mut world, 3_000, one_way_ms);
    world.cuts.clear();
    world.set_up(2, true);
    assert_eq!(wait_with_delay(&mut world, 3_000, one_way_ms), 0, "a pause admits no hint");
    world
}

#[test]
fn the_hint_window_follows_share_and_round_trip() {
    for (one_way_ms, share, window) in [(5, 1_000, 128), (5, 50, 7), (75, 50, 52)] {
        let mut world = with_hints(one_way_ms);
        shard(&mut world, 0).set_background_share(share);
        assert_eq!(wait_with_delay(&mut world, 5_000, one_way_ms), window);
        assert_eq!(sum(&world, |counters| counters.hints_handed_over), HINTS);
    }
}

#[test]
fn occasional_refusals_do_not_stall_a_long_pass() {
    let mut world = with_hints(5);
    shard(&mut world, 0).set_background_share(1);
    for _ in 0..60 {
        // The next hint that reaches the target is not stored.
        for _ in 0..4 {
            world.tick(5);
            (0..world.packets.len()).for_each(|_| world.deliver(0));
            while !world.nodes[2].store.writes.is_empty() {
                world.finish_store(2, 0, Err(StoreFailure::Refused));
            }
            while !world.nodes[0].store.loads.is_empty() {
                world.finish_load(0, 0, true);
            }
        }
        wait_with_delay(&mut world, 380, 5);
    }
    let failures = sum(&world, |counters| counters.hint_failures);
    assert!(failures >= 10, "{failures}");
    assert_eq!(sum(&world, |counters| counters.hints_handed_over), HINTS);
}

#[test]
fn all_pairs_are_compared_each_minute_between_data_centres() {
    for one_way_ms in [40, 75, 250] {
        let mut world = three_nodes(Limits::default());
        world.nodes.iter_mut().for_each(|node| node.store.last_partition = PARTITION + 1_023);
        wait_with_delay(&mut world, 90_000, one_way_ms);
        let before = sum(&world, |counters| counters.exchanges_equal);
        wait_with_delay(&mut world, 60_000, one_way_ms);
        let compared = sum(&world, |counters| counters.exchanges_equal) - before;
        assert!(compared.abs_diff(3 * 1_024) <= 30, "{compared} pairs at {one_way_ms} ms");
        assert_eq!(sum(&world, |counters| counters.exchanges_failed), 0);
    }
}

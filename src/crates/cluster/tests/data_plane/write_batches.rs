//! Write batches: the messages that they save, and the outcomes that an acknowledgement must not hide.

use annulus_cluster::data_plane::event::StoreFailure;
use annulus_object::Clock;

use crate::data_plane::world::{BEGIN_MS, World, WriteOptions, assert_holds_but_for};

fn set(world: &mut World, key: &[u8]) -> u64 {
    world.put(0, key, &WriteOptions { value: Some(b"v"), ..WriteOptions::default() })
}

/// Two writes of node 0, whose batch only node 1 has received. Returns their clients.
fn send_two_to_one_replica(world: &mut World) -> [u64; 2] {
    world.cuts.insert((0, 2));
    let clients = [set(world, b"a"), set(world, b"b")];
    world.end_turn(0);
    world.deliver(0);
    clients
}

#[test]
fn the_writes_of_an_iteration_share_a_message_and_its_acknowledgement() {
    for (writes, batches) in [(1, 1), (2, 1), (64, 1), (65, 2), (200, 4)] {
        let mut world = World::with_write_batches(3);
        let clients: Vec<u64> = (0..writes).map(|number: u8| set(&mut world, &[number])).collect();
        world.settle();
        assert!(clients.iter().all(|client| world.is_written(*client)));
        assert!((0..writes).all(|number| !world.owned(2, &[number]).is_empty()));
        assert_eq!(world.sent.len(), 4 * batches, "{writes} writes");
    }
}

#[test]
fn a_batch_is_acknowledged_after_its_last_write() {
    assert_holds_but_for(&["batch-acked-at-first-write"], || {
        let mut world = World::with_write_batches(3);
        send_two_to_one_replica(&mut world);
        world.finish_store(1, 0, Ok(()));
        world.packets.is_empty()
    });
}

#[test]
fn a_failed_write_does_not_count_beside_a_stored_one() {
    assert_holds_but_for(&["batch-hides-outcome"], || {
        let mut world = World::with_write_batches(3);
        let [stored, failed] = send_two_to_one_replica(&mut world);
        world.finish_store(1, 0, Ok(()));
        world.finish_store(1, 0, Err(StoreFailure::Unknown));
        world.settle();
        world.is_written(stored) && !world.is_written(failed)
    });
}

#[test]
fn a_replica_with_other_routes_does_not_count_for_a_strict_quorum() {
    assert_holds_but_for(&["batch-hides-routes", "fast-path-ignores-routes"], || {
        let mut world = World::with_write_batches(3);
        // With W 2 the writes would also wait because that replica may be partial.
        world.quorum.w = 1;
        world.quorum.pw = 2;
        world.nodes[1].ring.fingerprint = 2;
        let clients = send_two_to_one_replica(&mut world);
        world.step_disks();
        world.deliver(0);
        !clients.iter().any(|client| world.is_written(*client))
    });
}

#[test]
fn a_batch_and_its_acknowledgement_carry_eviction_horizons() {
    let horizon = Clock::from_unix_ms(BEGIN_MS - 1_000, 0);
    for (evicting, learning) in [(0, 1), (1, 0)] {
        assert_holds_but_for(&["batch-lacks-horizons"], || {
            let mut world = World::with_write_batches(3);
            world.nodes[evicting].store.eviction_horizon = Some(horizon);
            world.nodes[learning].store.eviction_horizon = Some(Clock::ZERO);
            send_two_to_one_replica(&mut world);
            world.settle();
            world.nodes[learning].store.eviction_horizon == Some(horizon)
        });
    }
}

#[test]
fn only_blind_values_of_a_key_share_a_batch() {
    let messages = |has_context: bool| {
        let mut world = World::with_write_batches(3);
        set(&mut world, b"k");
        let context = has_context.then(|| world.owned(0, b"k").context().clone());
        world.put(0, b"k", &WriteOptions { value: Some(b"w"), context, ..WriteOptions::default() });
        world.end_turn(0);
        world.sent.len()
    };
    assert_eq!(messages(false), 2);
    assert_holds_but_for(&["batch-repeats-key"], || messages(true) == 4);
}

#[test]
fn a_prepare_does_not_overtake_the_copy_of_a_write() {
    assert_holds_but_for(&["message-overtakes-batch"], || {
        let mut world = World::with_write_batches(3);
        set(&mut world, b"k");
        world.prepare(0, b"k");
        world.end_turn(0);
        let replica = world.packets[0].to;
        world.deliver(0);
        !world.owned(replica, b"k").is_empty()
    });
}

#[test]
fn the_writes_of_a_lost_batch_go_to_a_fallback() {
    assert_holds_but_for(&["fast-path-never-late"], || {
        let mut world = World::with_write_batches(4);
        world.cuts.extend([(0, 1), (0, 2)]);
        let clients = [set(&mut world, b"a"), set(&mut world, b"b")];
        world.wait(900);
        clients.iter().all(|client| world.is_written(*client))
    });
}

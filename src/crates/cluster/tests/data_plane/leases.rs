//! The lease of a prepared CASPaxos round: renewals, large transfers, and writes that come too late.
//!
//! Node 0 is the first acceptor, and node 3 is no replica.

use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::Event;
use annulus_object::{Clock, Context};

use crate::data_plane::world::{ClientReply, Packet, World, WriteOptions, node, values};

const NOT_CARRIED_OUT: ClientReply = ClientReply::Failed(Failure::NotCoordinating);

/// Four nodes, and the prepared round of one of them.
fn held_by(holder: usize) -> (World, u64) {
    let mut world = World::new(4);
    let round = world.prepare(holder, b"k");
    world.settle();
    assert!(is_prepared(&world, round));
    (world, round)
}

fn is_prepared(world: &World, round: u64) -> bool {
    matches!(world.told.get(&round), Some(ClientReply::Found { .. }))
}

fn renew_for(world: &mut World, holder: usize, round: u64, ms: u64) {
    for _ in 0..ms / 100 {
        world.wait(100);
        world.renew_lease(holder, b"k", round);
        world.settle();
    }
}

fn begin_write(world: &mut World, holder: usize, round: u64, value: &[u8]) -> u64 {
    let context = match &world.told[&round] {
        ClientReply::Found { object, .. } => Context::clone(object.context()),
        other => panic!("{other:?}"),
    };
    let options = WriteOptions { value: Some(value), context: Some(context), ..WriteOptions::default() };
    world.write(holder, b"k", &options, Some(round))
}

fn write(world: &mut World, holder: usize, round: u64) -> ClientReply {
    let write = begin_write(world, holder, round, b"v");
    world.wait(40);
    world.told[&write].clone()
}

/// Whether the holder writes after three deadlines, and the waiter then reads that write.
fn waits_for_renewed_lease(holder: usize, waiter: usize) -> bool {
    let (mut world, round) = held_by(holder);
    let waiting = world.prepare(waiter, b"k");
    renew_for(&mut world, holder, round, 3_000);
    matches!(write(&mut world, holder, round), ClientReply::Written { .. })
        && matches!(&world.told[&waiting], ClientReply::Found { object, .. } if values(object) == ["v"])
}

#[test]
fn rounds_of_any_node_wait_for_a_renewed_lease() {
    for holder in 0..4 {
        for waiter in 0..4 {
            assert!(waits_for_renewed_lease(holder, waiter), "{holder} holds, {waiter} waits");
        }
    }
}

#[test]
fn a_waiter_gets_the_key_when_the_holder_dies() {
    for (holder, waiter, within_ms) in [(1, 0, 440), (1, 2, 440), (3, 1, 440), (0, 1, 540), (0, 3, 540)] {
        let (mut world, round) = held_by(holder);
        let waiting = world.prepare(waiter, b"k");
        renew_for(&mut world, holder, round, 2_000);
        world.crash(holder);
        world.wait(within_ms);
        assert!(is_prepared(&world, waiting), "{holder} holds, {waiter} waits");
    }
}

#[test]
fn a_node_that_its_acceptor_still_avoids_gets_a_whole_lease() {
    let mut world = World::new(4);
    world.nodes[0].ring.down.insert(node(1));
    let round = world.prepare(1, b"k");
    world.wait(200);
    assert!(matches!(write(&mut world, 1, round), ClientReply::Written { .. }));
}

#[test]
fn a_lease_that_has_ended_is_not_renewed_and_its_write_is_not_carried_out() {
    for (holder, is_paused) in [(0, false), (0, true), (1, false), (1, true)] {
        let (mut world, round) = held_by(holder);
        match is_paused {
            true => world.steady_us += 500_000,
            false => world.wait(500),
        }
        world.renew_lease(holder, b"k", round);
        assert!(world.packets.is_empty());
        assert_eq!(write(&mut world, holder, round), NOT_CARRIED_OUT);
    }
}

#[test]
fn an_older_acceptor_is_sent_no_renewal() {
    let (mut world, round) = held_by(1);
    world.nodes[1].ring.knows_conflicts = false;
    renew_for(&mut world, 1, round, 600);
    assert_eq!(write(&mut world, 1, round), NOT_CARRIED_OUT);
}

#[test]
fn a_write_that_cannot_reach_its_acceptor_is_not_in_doubt() {
    let (mut world, round) = held_by(1);
    world.crash(0);
    world.handle(1, Event::Unreachable { peer: node(0) });
    assert_eq!(write(&mut world, 1, round), NOT_CARRIED_OUT);

    let (mut world, round) = held_by(3);
    let write = begin_write(&mut world, 3, round, b"v");
    let packet = world.packets.pop_back().unwrap();
    world.handle(3, Event::Unsent { to: node(0), message: &packet.bytes });
    assert_eq!(world.told[&write], ClientReply::Failed(Failure::Busy));
}

/// The result of a write after the two other acceptors have promised a higher ballot, unseen by the holder.
fn write_after_preemption() -> ClientReply {
    let (mut world, round) = held_by(0);
    world.nodes[1].ring.down.insert(node(0));
    let rival = world.prepare(1, b"k");
    renew_for(&mut world, 0, round, 200);
    assert!(is_prepared(&world, rival));
    write(&mut world, 0, round)
}

#[test]
fn a_renewal_finds_out_that_the_promises_are_lost() {
    assert_eq!(write_after_preemption(), NOT_CARRIED_OUT);
}

fn write_below_watermark() -> ClientReply {
    let (mut world, round) = held_by(0);
    renew_for(&mut world, 0, round, 1_000);
    world.nodes[0].store.low = Clock::from_unix_ms(world.now(0).unix_ms, 0);
    write(&mut world, 0, round)
}

#[test]
fn a_ballot_that_the_hint_watermark_has_passed_is_not_written() {
    assert_eq!(write_below_watermark(), NOT_CARRIED_OUT);
}

/// Delivers packets for some time, except the large ones that are next on their links, and those behind them.
fn transfer_slowly(world: &mut World, ms: u64) {
    let mut delayed: Vec<Packet> = Vec::new();
    for _ in 0..ms / 20 {
        world.tick(20);
        loop {
            while let Some(packet) = world.packets.pop_front() {
                let is_behind = delayed.iter().any(|ahead| (ahead.from, ahead.to) == (packet.from, packet.to));
                if is_behind || packet.bytes.len() > 1 << 20 {
                    delayed.push(packet);
                } else {
                    world.handle(packet.to, Event::Message { from: node(packet.from), bytes: &packet.bytes });
                }
            }
            if !world.step_disks() {
                break;
            }
        }
    }
    for packet in delayed {
        world.handle(packet.to, Event::Message { from: node(packet.from), bytes: &packet.bytes });
    }
}

#[test]
fn the_transfers_of_a_large_object_cost_no_lease_and_no_deadline() {
    let (mut world, round) = held_by(3);
    let waiters = [1, 2].map(|waiter| world.prepare(waiter, b"k"));
    let large = begin_write(&mut world, 3, round, &vec![b'x'; 8 << 20]);
    // To the first acceptor, from there to the others, and then to the first waiter.
    for _ in 0..3 {
        transfer_slowly(&mut world, 1_200);
    }
    assert!(matches!(world.told[&large], ClientReply::Written { .. }));
    assert!(is_prepared(&world, waiters[0]) && !world.told.contains_key(&waiters[1]));
    assert!(matches!(write(&mut world, 1, waiters[0]), ClientReply::Written { .. }));
    assert!(is_prepared(&world, waiters[1]));
    // The value is small again, and so is the lease.
    let next = world.prepare(0, b"k");
    world.wait(440);
    assert!(is_prepared(&world, next));
}

#[test]
fn a_lost_connection_ends_the_wait_for_a_transfer() {
    let (mut world, round) = held_by(3);
    let waiting = world.prepare(1, b"k");
    begin_write(&mut world, 3, round, &vec![b'x'; 8 << 20]);
    world.packets.pop_back();
    world.crash(3);
    world.wait(600);
    assert!(!world.told.contains_key(&waiting));
    world.handle(0, Event::Unreachable { peer: node(3) });
    world.wait(440);
    assert!(is_prepared(&world, waiting));
}

#[test]
fn the_extension_for_a_large_write_ends_with_its_commit() {
    for (holder, waiter) in [(0, 1), (3, 3)] {
        let (mut world, round) = held_by(holder);
        let large = begin_write(&mut world, holder, round, &vec![b'x'; 8 << 20]);
        world.wait(40);
        assert!(matches!(world.told[&large], ClientReply::Written { .. }));
        world.crash(0);
        let waiting = world.prepare(waiter, b"k");
        world.wait(540);
        assert!(is_prepared(&world, waiting), "{holder} has written, {waiter} waits");
    }
}

#[test]
fn rounds_behind_slow_holders_stay_with_their_proposer_and_end_busy() {
    let (mut world, first) = held_by(0);
    let rounds = [first, world.prepare(1, b"k"), world.prepare(2, b"k"), world.prepare(3, b"k")];
    for holder in 0..3 {
        world.wait(340);
        assert!(!is_prepared(&world, rounds[holder + 1]), "a second proposer preempts {holder}");
        assert!(matches!(write(&mut world, holder, rounds[holder]), ClientReply::Written { .. }));
    }
    assert_eq!(world.told[&rounds[3]], ClientReply::Failed(Failure::Busy));
}

#[test]
fn an_abandoned_round_leaves_the_queue() {
    let (mut world, round) = held_by(0);
    world.cuts.extend([(0, 3), (3, 1), (3, 2)]);
    world.prepare(3, b"k");
    world.wait(360);
    assert!(matches!(write(&mut world, 0, round), ClientReply::Written { .. }));
    let next = world.prepare(0, b"k");
    world.wait(40);
    assert!(is_prepared(&world, next));
}

#[test]
fn three_nodes_that_forward_in_a_cycle_do_not_wait_for_each_other() {
    let (mut world, round) = held_by(0);
    begin_write(&mut world, 0, round, &vec![b'x'; 1 << 20]);
    // A lease has just been extended, and each node takes the next for the proposer.
    world.nodes[1].ring.down.insert(node(0));
    let rounds = [0, 1, 2].map(|own| {
        world.nodes[own].ring.demoted = Some(node(own));
        let round = world.prepare(own, b"k");
        world.nodes[own].ring.demoted = None;
        round
    });
    world.nodes[1].ring.down.clear();
    world.wait(600);
    assert!(rounds.iter().any(|round| is_prepared(&world, *round)), "{:?}", rounds.map(|it| world.told.get(&it)));
}

#[test]
fn a_late_write_does_not_take_the_ballot_of_its_senders_next_round() {
    let (mut world, round) = held_by(3);
    let abandoned = begin_write(&mut world, 3, round, b"late");
    let late = world.packets.pop_back().unwrap();
    world.handle(3, Event::Unreachable { peer: node(0) });
    world.wait(40);
    assert_eq!(world.told[&abandoned], ClientReply::Failed(Failure::InDoubt));
    let next = world.prepare(3, b"k");
    world.wait(40);
    world.handle(0, Event::Message { from: node(3), bytes: &late.bytes });
    assert!(matches!(write(&mut world, 3, next), ClientReply::Written { .. }));
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    use super::*;

    #[test]
    fn waiters_ignore_the_lease() {
        let _on = switch(Some(Mutation::WaitersIgnoreLease));
        assert!(!waits_for_renewed_lease(1, 0) && !waits_for_renewed_lease(1, 2));
    }

    #[test]
    fn a_renewal_skips_the_promises() {
        let _on = switch(Some(Mutation::RenewalSkipsPromises));
        assert_eq!(write_after_preemption(), ClientReply::Failed(Failure::InDoubt));
    }

    #[test]
    fn a_ballot_below_the_watermark() {
        let _on = switch(Some(Mutation::BallotBelowWatermark));
        assert!(matches!(write_below_watermark(), ClientReply::Written { .. }));
    }
}

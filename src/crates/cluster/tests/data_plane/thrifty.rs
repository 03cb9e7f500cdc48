//! Thrifty and piggybacked prepares: the messages that they save, and the cases in which they must ask again.

use annulus_cluster::data_plane::effect::Failure;

use crate::data_plane::world::{ClientReply, Packet, World, WriteOptions, assert_holds_but_for, values};

/// Three acceptors whose restart no longer pushes ballots ahead. Node 0 proposes.
fn world() -> World {
    let mut world = World::new(3);
    world.nodes.iter_mut().for_each(|node| node.store.is_in_memory = true);
    world.wait(1_000);
    world
}

fn found(world: &World, round: u64) -> Vec<String> {
    let ClientReply::Found { object, .. } = &world.told[&round] else { panic!("{:?}", world.told[&round]) };
    values(object)
}

fn write(world: &mut World, node: usize, round: u64) -> u64 {
    let ClientReply::Found { object, .. } = &world.told[&round] else { panic!("it is not prepared") };
    let options = WriteOptions { value: Some(b"v"), context: Some(object.context().clone()), ..Default::default() };
    world.write(node, b"k", &options, Some(round))
}

fn is_written(world: &mut World, node: usize, round: u64) -> bool {
    let write = write(world, node, round);
    world.settle();
    matches!(world.told.get(&write), Some(ClientReply::Written { .. }))
}

#[test]
fn a_prepare_takes_one_round_trip_to_one_acceptor() {
    for node in 0..3 {
        let mut world = world();
        for expected in [&[][..], &["v"]] {
            world.sent.clear();
            let round = world.prepare(node, b"k");
            world.settle();
            assert_eq!(found(&world, round), expected);
            assert_eq!(world.sent.len(), 2, "through node {node}");
            assert!(is_written(&mut world, node, round), "{:?}", world.told);
            // Two accepts, two acknowledgements, and the notice for the first acceptor.
            assert_eq!(world.sent.len(), 2 + 4 + usize::from(node > 0), "through node {node}");
        }
    }
}

#[test]
fn a_silent_acceptor_delays_a_prepare_only_until_the_hedge() {
    for silent in [1, 2] {
        let mut world = world();
        world.cuts.insert((0, silent));
        let round = world.prepare(0, b"k");
        world.wait(30);
        assert!(found(&world, round).is_empty());
    }
}

#[test]
fn an_idle_core_wakes_up_for_the_hedge_of_a_prepare() {
    let mut world = world();
    world.prepare(0, b"k");
    let until_us = world.now(0).steady_us + 30_000;
    assert!(world.nodes[0].shard.as_ref().expect("it runs").next_due_us(until_us).is_some());
}

/// Begins a round on node 0, whose first acceptor has other routes for a moment, and a value that node 0 lacks. That
/// acceptor stores a newer value before its object reaches node 0, and the other one is cut off. Returns the round, and the
/// reply with that object.
fn prepare_beside_withheld_promise(world: &mut World) -> (u64, Packet) {
    world.nodes[2].ring.owners.swap(0, 2);
    world.cuts.extend([(1, 0), (2, 0)]);
    let earlier = world.prepare(2, b"k");
    world.wait(30);
    assert!(is_written(world, 2, earlier));
    world.cuts.clear();
    // The ballot is above both values, or the round would begin anew.
    world.nodes[0].skew_ms = 5;
    let round = world.prepare(0, b"k");
    let first = world.packets[0].to;
    world.nodes[first].ring.fingerprint += 1;
    world.deliver(0);
    world.nodes[first].ring.fingerprint -= 1;
    // Its versions go to node 0, which asks for the object.
    world.deliver(0);
    world.deliver(0);
    world.step_disks();
    let object_reply = world.packets.pop_front().expect("the object is on its way");
    assert!(object_reply.from == first && world.packets.is_empty());
    world.cuts.insert((first, 0));
    world.put(first, b"k", &WriteOptions { value: Some(b"new"), ..WriteOptions::default() });
    world.settle();
    world.cuts = [(0, 3 - first)].into();
    (round, object_reply)
}

#[test]
fn a_round_does_not_wait_for_an_acceptor_that_has_withheld_its_promise() {
    assert_holds_but_for(&["prepare-asks-twice"], || {
        let mut world = world();
        let (round, object_reply) = prepare_beside_withheld_promise(&mut world);
        world.packets.push_back(object_reply);
        world.settle();
        world.wait_in_steps(5, 1);
        world.told.contains_key(&round) && found(&world, round).contains(&"new".to_owned())
    });
}

#[test]
fn a_slow_fetch_hides_no_version_that_an_acceptor_has_reported() {
    assert_holds_but_for(&["prepare-asks-twice"], || {
        let mut world = world();
        let (round, object_reply) = prepare_beside_withheld_promise(&mut world);
        // The hedge is due before the object arrives.
        let sent = world.sent.len();
        while world.sent.len() == sent {
            world.wait_in_steps(1, 1);
        }
        world.packets.push_back(object_reply);
        world.settle();
        world.wait(500);
        found(&world, round).contains(&"new".to_owned())
    });
}

/// The values that a round through node 1 finds, if the proposer alone lacks an acknowledged write.
fn read_beside_stale_proposer() -> Vec<String> {
    let mut world = world();
    world.cuts.insert((1, 0));
    world.put(1, b"k", &WriteOptions { value: Some(b"new"), ..WriteOptions::default() });
    world.settle();
    world.tick(2);
    world.cuts.clear();
    let round = world.prepare(1, b"k");
    world.settle();
    world.wait_in_steps(1, 1);
    found(&world, round)
}

/// Whether an earlier round, which nodes 1 and 2 have promised, can still write after a piggybacked prepare at node 1.
fn earlier_round_writes() -> bool {
    let mut world = world();
    world.nodes[2].ring.owners.swap(0, 2);
    world.cuts.insert((2, 0));
    let earlier = world.prepare(2, b"k");
    world.wait(30);
    let later = world.prepare(1, b"k");
    world.settle();
    assert!(found(&world, earlier).is_empty() && found(&world, later).is_empty());
    is_written(&mut world, 2, earlier)
}

#[test]
fn a_node_with_other_versions_forwards_its_round_again() {
    assert_eq!(read_beside_stale_proposer(), ["new"]);
}

#[test]
fn a_piggybacked_prepare_preempts_earlier_rounds() {
    assert!(!earlier_round_writes());
}

#[test]
fn a_piggybacked_promise_waits_for_the_clock_like_any_other() {
    let mut world = world();
    (1..3).for_each(|node| world.nodes[node].store.keeps_clock = false);
    let round = world.prepare(1, b"k");
    world.wait(30);
    assert!(!world.told.contains_key(&round));
    world.nodes[1].store.keeps_clock = true;
    world.wait(30);
    assert!(found(&world, round).is_empty());
}

#[test]
fn an_accept_lets_the_next_round_begin_although_its_node_lacks_the_write() {
    let mut world = world();
    let (first, second) = (world.prepare(1, b"k"), world.prepare(2, b"k"));
    world.settle();
    assert!(!world.told.contains_key(&second));
    world.cuts.insert((1, 2));
    world.sent.clear();
    assert!(is_written(&mut world, 1, first));
    assert_eq!(found(&world, second), ["v"]);
    assert!(world.sent.iter().all(|packet| packet.from != 2), "it is not forwarded again");
    world.sent.clear();
    write(&mut world, 2, second);
    assert_eq!(world.sent.len(), 1, "the write of a contended key goes through the first acceptor");
}

#[test]
fn the_notice_of_a_commit_frees_the_key_if_the_accept_was_lost() {
    let mut world = world();
    let (first, second) = (world.prepare(1, b"k"), world.prepare(2, b"k"));
    world.settle();
    write(&mut world, 1, first);
    world.packets.retain(|packet| packet.to != 0);
    world.settle();
    assert_eq!(found(&world, second), ["v"]);
}

#[test]
fn a_write_that_needs_three_disks_is_prepared_on_all() {
    let mut world = world();
    world.quorum.dw = 3;
    world.prepare(0, b"k");
    assert_eq!(world.packets.iter().filter(|packet| packet.from == 0).count(), 2);
}

#[test]
fn a_late_write_is_refused_and_not_in_doubt() {
    let mut world = world();
    let paused = world.prepare(1, b"k");
    world.wait(200);
    world.crash(0);
    world.restart(0, true);
    let late = write(&mut world, 1, paused);
    world.settle();
    assert_eq!(world.told[&late], ClientReply::Failed(Failure::NotCoordinating));
}

/// Whether the next round takes a write of node 1 for committed, if only the first acceptor stores it or all do.
fn is_taken_for_committed() -> [bool; 2] {
    [false, true].map(|is_stored| {
        let mut world = world();
        let round = world.prepare(1, b"k");
        world.settle();
        world.cuts.extend([(1, 2), (0, 1)].into_iter().filter(|_| !is_stored));
        assert_eq!(is_written(&mut world, 1, round), is_stored);
        let next = world.prepare(2, b"k");
        world.settle();
        matches!(world.told[&next], ClientReply::Found { is_stale_possible: false, .. })
    })
}

#[test]
fn the_first_acceptor_learns_of_a_commit_from_the_coordinator() {
    assert_eq!(is_taken_for_committed(), [false, true]);
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    #[test]
    fn versions_unchecked() {
        let _on = switch(Some(Mutation::PiggybackedVersionsUnchecked));
        assert!(super::read_beside_stale_proposer().is_empty());
    }

    #[test]
    fn commit_reported_early() {
        let _on = switch(Some(Mutation::CommitReportedEarly));
        assert_eq!(super::is_taken_for_committed(), [true, true]);
    }

    #[test]
    fn ballot_not_promised() {
        let _on = switch(Some(Mutation::PiggybackedBallotNotPromised));
        assert!(super::earlier_round_writes());
    }
}

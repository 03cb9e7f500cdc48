//! Conditional accepts: one round trip, and no lost update beside stale copies, classic rounds, SETs and failures.
//!
//! Each command appends a letter to one key, so a value shows which commands it includes.

mod schedules;

use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::{Event, Quorum};
use annulus_object::{Context, Fullness, Object};

use crate::data_plane::world::{ClientReply, Packet, World, WriteOptions, assert_holds_but_for, node, values};

const KEY: &[u8] = b"k";

/// Replicas whose restart no longer pushes ballots ahead, and which have just heard from each other.
fn world_of(replicas: u8) -> World {
    let mut world = World::with_write_batches(replicas.into());
    let majority = replicas / 2 + 1;
    world.quorum = Quorum { n: replicas, r: majority, w: majority, pr: 0, pw: 0, dw: majority };
    for member in &mut world.nodes {
        member.store.is_in_memory = true;
        member.ring.owners = (0..replicas.into()).map(node).collect();
        member.ring.members = member.ring.owners.clone();
        member.ring.fallbacks.clear();
    }
    world.follow_all();
    world.wait(1_000);
    exchange_writes(&mut world);
    world
}

fn exchange_writes(world: &mut World) {
    for index in 0..world.nodes.len() {
        world.put(index, &[index as u8], &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
        world.settle();
    }
}

fn appended(object: &Object, letter: char) -> String {
    format!("{}{letter}", values(object).concat())
}

/// Sends a command as a conditional accept, if the node would.
fn try_append(world: &mut World, index: usize, letter: char) -> Option<u64> {
    let object = world.read_if_free(index, KEY)?;
    let value = appended(&object, letter);
    let context = Some(object.context().clone());
    let options = WriteOptions { value: Some(value.as_bytes()), context, ..WriteOptions::default() };
    let client = world.accept_if_unchanged(index, KEY, &options, object.latest().map(|sibling| sibling.dot));
    world.end_turn(index);
    Some(client)
}

fn append(world: &mut World, index: usize, letter: char) -> u64 {
    try_append(world, index, letter).expect("the key is free")
}

/// Sends the accept of a classic round, and returns whether it commits.
fn commits(world: &mut World, index: usize, round: u64, letter: char) -> bool {
    let Some(ClientReply::Found { object, .. }) = world.told.get(&round) else { return false };
    let value = appended(object, letter);
    let context = Some(object.context().clone());
    let options = WriteOptions { value: Some(value.as_bytes()), context, ..WriteOptions::default() };
    let client = world.write(index, KEY, &options, Some(round));
    world.settle();
    world.is_written(client)
}

fn is_refused(world: &World, client: u64) -> bool {
    world.told.get(&client) == Some(&ClientReply::Failed(Failure::NotCoordinating))
}

fn value_on(world: &World, index: usize) -> String {
    values(&world.owned(index, KEY)).join(",")
}

/// Takes the packets that are on their way out of the network.
fn delay(world: &mut World) -> Vec<Packet> {
    world.packets.drain(..).collect()
}

/// Commits "a" through node 1, out of reach of some replicas.
fn world_with_stale(replicas: u8, stale: &[usize]) -> World {
    let mut world = world_of(replicas);
    world.cuts.extend(stale.iter().map(|index| (1, *index)));
    world.put(1, KEY, &WriteOptions { value: Some(b"a"), ..WriteOptions::default() });
    world.settle();
    world.cuts.clear();
    world.tick(2);
    world
}

#[test]
fn a_command_takes_one_round_trip_through_any_replica() {
    for index in 0..3 {
        let mut world = world_of(3);
        for letter in ['a', 'b', 'c'] {
            world.sent.clear();
            let client = append(&mut world, index, letter);
            world.settle();
            assert!(world.is_written(client));
            assert_eq!(world.sent.len(), 4);
        }
        assert!((0..3).all(|replica| value_on(&world, replica) == "abc"));
    }
}

#[test]
fn a_command_on_a_stale_copy_is_refused_and_stored_nowhere() {
    assert_holds_but_for(&["base-not-checked", "proposer-stores-at-once"], || {
        let mut world = world_with_stale(3, &[0]);
        let client = append(&mut world, 0, 'b');
        world.settle();
        is_refused(&world, client) && (0..3).all(|replica| !value_on(&world, replica).contains('b'))
    });
}

#[test]
fn a_stale_replica_gets_the_write_without_its_condition() {
    let mut world = world_with_stale(3, &[2]);
    let client = append(&mut world, 0, 'b');
    world.settle();
    assert!(world.is_written(client));
    assert_eq!(value_on(&world, 2), "ab");
}

#[test]
fn two_stale_replicas_of_five_do_not_commit() {
    assert_holds_but_for(&["conditional-without-majority"], || {
        let mut world = world_with_stale(5, &[3, 4]);
        let client = try_append(&mut world, 3, 'b');
        world.settle();
        client.is_none_or(|client| !world.is_written(client))
    });
}

#[test]
fn a_replica_without_its_data_does_not_confirm_an_absent_key() {
    assert_holds_but_for(&["partial-replica-says-yes"], || {
        let mut world = world_with_stale(3, &[0]);
        world.nodes[2].store.wipe();
        // The proposer does not know that yet.
        world.nodes[2].ring.lacking.insert(node(2));
        world.nodes[2].ring.is_part = true;
        let client = append(&mut world, 0, 'b');
        world.settle();
        is_refused(&world, client)
    });
}

#[test]
fn commands_that_cross_are_all_refused_or_one_commits() {
    for proposers in [&[0, 1][..], &[0, 1, 2]] {
        let mut world = world_of(3);
        let clients: Vec<u64> = proposers.iter().map(|index| append(&mut world, *index, 'a')).collect();
        world.wait(20);
        let refused = clients.iter().filter(|client| is_refused(&world, **client)).count();
        let written = clients.iter().filter(|client| world.is_written(**client)).count();
        assert_eq!((written, refused), if proposers.len() == 2 { (1, 1) } else { (0, 3) });
    }
}

#[test]
fn a_round_that_has_waited_for_a_hold_sees_its_write() {
    assert_holds_but_for(&["prepare-misses-own-accept"], || {
        let mut world = world_of(3);
        let winner = append(&mut world, 0, 'a');
        world.tick(1);
        let loser = append(&mut world, 2, 'b');
        let mut yes = Vec::new();
        while world.step() {
            yes.extend(world.packets.iter().filter(|packet| (packet.from, packet.to) == (1, 0)).cloned());
            world.packets.retain(|packet| (packet.from, packet.to) != (1, 0));
        }
        assert!(is_refused(&world, loser));
        let round = world.prepare(2, KEY);
        world.settle();
        world.packets.extend(yes);
        world.wait_in_steps(5, 1);
        assert!(world.is_written(winner));
        matches!(&world.told[&round], ClientReply::Found { object, .. } if values(object) == ["a"])
    });
}

#[test]
fn three_durable_copies_need_a_classic_round() {
    let mut world = world_of(3);
    world.quorum.dw = 3;
    assert_eq!(try_append(&mut world, 0, 'a'), None);
}

#[test]
fn a_command_that_was_not_sent_may_run_again() {
    let mut world = world_of(3);
    let client = append(&mut world, 0, 'a');
    for packet in delay(&mut world) {
        world.handle(0, Event::Unsent { to: node(packet.to), message: &packet.bytes });
    }
    assert!(is_refused(&world, client));
}

#[test]
fn a_promise_from_before_a_restart_holds() {
    assert_holds_but_for(&["conditional-ballot-not-above-promise"], || {
        let mut world = world_of(3);
        // Node 0 has the slower clock, and hears nothing of the round that nodes 1 and 2 promise.
        world.nodes[0].skew_ms = -20;
        world.tick(10);
        world.nodes[2].ring.owners.swap(0, 2);
        world.cuts.insert((2, 0));
        let round = world.prepare(2, KEY);
        world.wait_in_steps(30, 5);
        assert!(matches!(world.told[&round], ClientReply::Found { .. }));
        world.nodes[0].skew_ms = -50;
        world.crash(1);
        world.restart(1, false);
        let client = append(&mut world, 0, 'a');
        world.settle();
        world.cuts.clear();
        !(world.is_written(client) && commits(&mut world, 2, round, 'b'))
    });
}

#[test]
fn a_promise_that_a_restart_would_lose_is_not_given() {
    for forgetful in [&[0][..], &[1, 2]] {
        assert_holds_but_for(&["conditional-ballot-not-kept"], || {
            let mut world = world_of(3);
            for index in forgetful {
                world.nodes[*index].store.keeps_clock = false;
            }
            let client = append(&mut world, 0, 'a');
            world.settle();
            is_refused(&world, client)
        });
    }
}

#[test]
fn a_prepared_round_is_not_preempted() {
    assert_holds_but_for(&["conditional-preempts-round"], || {
        let mut world = world_of(3);
        let round = world.prepare(0, KEY);
        let unasked = 3 - world.packets[0].to;
        world.settle();
        world.tick(2);
        let client = append(&mut world, unasked, 'a');
        world.settle();
        is_refused(&world, client) && commits(&mut world, 0, round, 'b')
    });
}

#[test]
fn a_node_that_hears_nothing_sends_nothing() {
    assert_holds_but_for(&["conditional-to-silent-replicas"], || {
        let mut world = world_of(3);
        world.tick(200);
        try_append(&mut world, 0, 'a').is_none()
    });
}

#[test]
fn a_prepare_does_not_leave_a_proposal_in_doubt() {
    assert_holds_but_for(&["proposer-does-not-hold"], || {
        let mut world = world_of(3);
        let client = append(&mut world, 1, 'a');
        let entries = delay(&mut world);
        world.cuts.insert((0, 2));
        world.tick(2);
        world.prepare(0, KEY);
        world.wait_in_steps(30, 5);
        world.cuts.insert((1, 0));
        world.packets.extend(entries.into_iter().filter(|packet| packet.to == 2));
        world.settle();
        world.is_written(client)
    });
}

#[test]
fn a_late_yes_does_not_commit_beside_a_later_round() {
    assert_holds_but_for(&["own-accept-unchecked"], || {
        let mut world = world_of(3);
        let client = append(&mut world, 1, 'a');
        let entries = delay(&mut world);
        world.wait(700);
        world.cuts.insert((0, 2));
        let round = world.prepare(0, KEY);
        world.wait_in_steps(30, 5);
        world.packets.extend(entries.into_iter().filter(|packet| packet.to == 2));
        world.settle();
        assert!(commits(&mut world, 0, round, 'b'));
        !world.is_written(client)
    });
}

#[test]
fn a_set_that_arrives_before_the_first_yes_is_reported() {
    assert_holds_but_for(&["own-accept-misses-set"], || {
        let mut world = world_of(3);
        let client = append(&mut world, 0, 'a');
        let entries = delay(&mut world);
        world.cuts.insert((1, 2));
        let set = world.put(1, KEY, &WriteOptions { value: Some(b"s"), ..WriteOptions::default() });
        world.settle();
        assert!(world.is_written(set));
        world.cuts.insert((0, 1));
        world.packets.extend(entries.into_iter().filter(|packet| packet.to == 2));
        world.settle();
        world.conflicts.iter().any(|(conflicting, _)| *conflicting == client)
    });
}

/// A command of node 0 that node 1 has stored, whose acknowledgement is lost, and that node 2 has refused.
fn with_lost_yes() -> (World, u64) {
    let mut world = world_of(3);
    world.nodes[2].store.keeps_clock = false;
    world.cuts.insert((1, 0));
    let client = append(&mut world, 0, 'a');
    world.settle();
    world.cuts.clear();
    assert_eq!(value_on(&world, 1), "a");
    (world, client)
}

#[test]
fn a_command_that_a_dead_replica_may_have_is_in_doubt() {
    assert_holds_but_for(&["uncertain-proposal-repeated"], || {
        let (mut world, client) = with_lost_yes();
        world.set_up(1, false);
        // The other replica is asked again for one lease of 400 ms.
        world.wait(450);
        world.told[&client] == ClientReply::Failed(Failure::InDoubt)
    });
}

#[test]
fn a_replica_that_has_refused_is_asked_again_while_an_answer_is_missing() {
    for is_dead in [true, false] {
        let (mut world, client) = with_lost_yes();
        world.cuts.extend([(0, 1), (1, 0)]);
        world.set_up(1, !is_dead);
        world.wait(120);
        assert!(!world.told.contains_key(&client), "{:?}", world.told[&client]);
        world.nodes[2].store.keeps_clock = true;
        world.wait(120);
        assert!(world.is_written(client), "{:?}", world.told.get(&client));
        assert!((0..3).all(|replica| value_on(&world, replica) == "a"));
    }
}

#[test]
fn a_yes_is_repeated_after_a_broken_connection() {
    let (mut world, client) = with_lost_yes();
    world.handle(0, Event::Unreachable { peer: node(1) });
    world.wait(200);
    assert!(world.is_written(client), "{:?}", world.told[&client]);
    assert_eq!(value_on(&world, 0), "a");
}

#[test]
fn a_plain_value_counts_as_a_base_once_it_is_on_the_disk() {
    assert_holds_but_for(&["unsynced-base-counts"], || {
        let mut world = world_of(3);
        world.nodes[0].store.reports_unsynced = true;
        world.put(0, KEY, &WriteOptions { value: Some(b"s"), ..WriteOptions::default() });
        let client = append(&mut world, 0, 'a');
        world.settle();
        is_refused(&world, client)
    });
}

#[test]
fn full_nodes_take_no_part() {
    for full in [&[0][..], &[1, 2]] {
        let mut world = world_of(3);
        for index in full {
            world.nodes[*index].store.fullness = Some(Fullness::Memory);
        }
        let client = append(&mut world, 0, 'a');
        world.settle();
        assert!(is_refused(&world, client), "full: {full:?}");
        assert!((0..3).all(|replica| value_on(&world, replica).is_empty()));
    }
}

#[test]
fn one_full_replica_leaves_no_command_in_doubt() {
    assert_holds_but_for(&["ballot-beside-full-replica"], || {
        let mut world = world_of(3);
        world.nodes[1].store.fullness = Some(Fullness::Memory);
        world.wait(10);
        world.nodes[2].skew_ms = 20;
        let attempt = try_append(&mut world, 2, 'a');
        world.settle();
        assert!(attempt.is_none_or(|client| is_refused(&world, client)));
        let round = world.prepare(2, KEY);
        world.settle();
        // The full replica would refuse the value.
        world.cuts.insert((0, 1));
        commits(&mut world, 2, round, 'a')
    });
}

#[test]
fn a_write_beside_a_full_replica_is_refused_unsent() {
    let mut world = world_of(3);
    world.nodes[1].store.fullness = Some(Fullness::Memory);
    world.wait(10);
    world.sent.clear();
    let options = WriteOptions { value: Some(b"v"), context: Some(Context::default()), ..WriteOptions::default() };
    let client = world.accept_if_unchanged(2, KEY, &options, None);
    world.end_turn(2);
    assert!(is_refused(&world, client) && world.sent.is_empty());
}

#[test]
fn only_a_write_beyond_the_limit_of_a_batch_is_refused_unsent() {
    for (bytes, is_beyond) in [(47 << 10, false), (48 << 10, true)] {
        let mut world = world_of(3);
        world.sent.clear();
        let value = vec![b'x'; bytes];
        let options =
            WriteOptions { value: Some(&value), context: Some(Context::default()), ..WriteOptions::default() };
        let client = world.accept_if_unchanged(0, KEY, &options, None);
        world.end_turn(0);
        assert_eq!((is_refused(&world, client), world.sent.is_empty()), (is_beyond, is_beyond));
    }
}

#[test]
fn a_key_stays_classic_for_a_while_after_the_write_of_another_node() {
    let mut world = world_of(3);
    append(&mut world, 1, 'a');
    world.settle();
    assert!(world.read_if_free(0, KEY).is_none());
    world.wait(30);
    exchange_writes(&mut world);
    let client = append(&mut world, 0, 'b');
    world.settle();
    assert!(world.is_written(client));
}

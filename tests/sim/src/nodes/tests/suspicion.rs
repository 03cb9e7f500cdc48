//! Single requests that meet silent peers in an otherwise idle cluster.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::Client;
use super::scripted::{LASTING, cluster, three_nodes};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::{Scenario, Shape};

pub(super) const CART: &str = "preset cart cut-off-after 125ms";
const KEY: &str = "cart:k";

/// Gives carts a policy, and lets the nodes measure their round trips.
pub(super) fn with_keyspace(mut world: World, policy: &str) -> World {
    world.script(0, &format!("DYN.ADMIN KEYSPACE SET cart: {policy}")).unwrap();
    world.wait_for_equal_keyspaces().unwrap();
    world.run_for(SECOND);
    world
}

/// A healthy cluster, and its nodes: first the replicas of [`KEY`] in their order.
pub(super) fn five_nodes(policy: &str) -> (World, [usize; 5]) {
    let world = with_keyspace(cluster::<5>(1).0, policy);
    let replicas = world.replicas_of(KEY);
    let nodes: Vec<usize> = replicas.iter().copied().chain((0..5).filter(|node| !replicas.contains(node))).collect();
    (world, nodes.try_into().unwrap())
}

/// Drops all packets between some nodes and the others. No connection is reset.
pub(super) fn cut_for(world: &mut World, side: &[usize], time: Instant) {
    for &node in side {
        for other in (0..5).filter(|other| !side.contains(other)) {
            world.network.links[node][other].cut_until = world.now + time;
            world.network.links[other][node].cut_until = world.now + time;
        }
    }
}

fn begin(world: &mut World, node: usize, commands: &str) -> Client {
    let client = world.client(node, 0);
    world.say(client, commands);
    client
}

/// The last reply to a pipeline, and its latency in milliseconds.
fn timed(world: &mut World, node: usize, commands: &str) -> (String, u64) {
    let (began, client) = (world.now, begin(world, node, commands));
    let reply = world.receive(client, commands.split(';').count()).pop().unwrap();
    (reply, (world.now - began) / MILLISECOND)
}

/// The same at a replica that has just been cut off for a time.
fn at_isolated_replica(policy: &str, time: Instant, commands: &str) -> (String, u64) {
    let (mut world, [_, replica, ..]) = five_nodes(policy);
    cut_for(&mut world, &[replica], time);
    timed(&mut world, replica, commands)
}

/// Asserts that an execution has a good result, and that a deliberate bug spoils it.
#[track_caller]
fn assert_catches(bug: Mutation, execution: impl Fn() -> (String, u64), is_good: impl Fn(&str, u64) -> bool) {
    for bug in [None, Some(bug)] {
        let _on = switch(bug);
        let (reply, ms) = execution();
        assert_eq!(is_good(&reply, ms), bug.is_none(), "{reply} after {ms} ms with {bug:?}");
    }
}

#[test]
#[ignore = "slow"]
fn requests_in_flight_are_served_at_the_cut_off() {
    for (policy, after_ms) in [(CART, 125), ("preset cart", 1000)] {
        for side in [&[0][..], &[0, 1]] {
            let (mut world, _) = five_nodes(policy);
            let commands = ["GET cart:a#", "SET cart:b# v", "HSET cart:c# f v", "DEL cart:d#"];
            let commands = commands.map(|command| (0..12).map(move |key| command.replace('#', &key.to_string())));
            cut_for(&mut world, side, LASTING);
            world.run_for(10 * MILLISECOND);
            let clients: Vec<_> = commands.into_iter().flatten().map(|it| (begin(&mut world, 0, &it), it)).collect();
            world.run_for((after_ms + 175) * MILLISECOND);
            for (client, command) in clients {
                let reply = world.replies(client).pop();
                assert!(
                    reply.as_ref().is_some_and(|it| !it.starts_with('-')),
                    "{policy}, {side:?}, {command}: {reply:?}"
                );
            }
        }
    }
}

#[test]
fn a_request_outlasts_a_cut_off_at_its_deadline() {
    let execution = || {
        let (mut world, [.., outsider]) = five_nodes("preset cart");
        cut_for(&mut world, &[outsider], LASTING);
        timed(&mut world, outsider, "GET cart:k")
    };
    assert_catches(Mutation::DeadlineBeforeCutOff, execution, |reply, _| reply == "$-1");
}

#[test]
fn a_shorter_silence_shrinks_no_quorum() {
    let execution = || at_isolated_replica("preset cart", 500 * MILLISECOND, "SET cart:k v; WAIT 1 0");
    assert_catches(Mutation::SuspicionShrinksQuorum, execution, |reply, ms| reply == ":1" && ms >= 500);
}

#[test]
fn a_quorum_of_the_client_does_not_shrink() {
    let execution = || at_isolated_replica(CART, LASTING, "DYN.PUT cart:k v W 2");
    assert_catches(Mutation::ClientQuorumShrinks, execution, |reply, _| reply.starts_with("-INDOUBT"));
}

#[test]
fn wait_reports_a_quorum_that_has_shrunk() {
    let execution = || at_isolated_replica(CART, LASTING, "SET cart:k v; WAIT 1 0");
    assert_catches(Mutation::WaitIgnoresShrunkWrite, execution, |reply, ms| reply == ":0" && ms < 200);
}

#[test]
fn a_write_is_not_forwarded_to_a_replica_that_has_fallen_silent() {
    let execution = || {
        let (mut world, [first, .., outsider]) = five_nodes("w 2");
        world.machines[first].paused_until = LASTING;
        world.run_for(10 * MILLISECOND);
        timed(&mut world, outsider, "SET cart:k v")
    };
    assert_catches(Mutation::ForwardWithoutPing, execution, |reply, ms| reply == "+OK" && ms < 200);
}

#[test]
#[ignore = "slow"]
fn an_acceptor_releases_a_holder_that_hears_nothing() {
    let execution = || {
        let (mut world, [first, .., holder]) = five_nodes("w 2");
        // The holder cannot leave this acceptor, because the others are no majority for it.
        for links in &mut world.network.links[..5] {
            links[holder].cut_until = LASTING;
        }
        begin(&mut world, holder, "INCR cart:k");
        world.run_for(20 * MILLISECOND);
        timed(&mut world, first, "INCR cart:k")
    };
    for bug in [Mutation::SuspectKeepsLease, Mutation::RequestEndsSilence] {
        assert_catches(bug, execution, |reply, ms| reply == ":1" && ms < 200);
    }
}

/// Sends an increment through a node that is no replica, and runs until its accept waits for the disks.
fn accept_in_flight(policy: &str, increment: &str) -> (World, [usize; 5], Client) {
    let (mut world, nodes) = five_nodes(policy);
    timed(&mut world, nodes[4], increment);
    let client = delay_accept(&mut world, nodes[4], increment);
    (world, nodes, client)
}

fn delay_accept(world: &mut World, node: usize, command: &str) -> Client {
    world.run_for(10 * MILLISECOND);
    for machine in &mut world.machines {
        machine.slow_disk = (world.now + 10 * MILLISECOND, 60 * MILLISECOND);
    }
    let client = begin(world, node, command);
    world.run_for(10 * MILLISECOND);
    client
}

#[test]
fn an_accept_through_a_suspect_is_settled_by_its_receipt() {
    let (mut world, [first, ..], client) = accept_in_flight("w 2", "HINCRBY cart:k milk 1");
    world.machines[first].paused_until = LASTING;
    world.run_for(250 * MILLISECOND);
    assert_eq!((world.replies(client), world.count(Metric::WritesRechecked)), (vec![":2".to_owned()], 1));
}

#[test]
fn the_expiry_of_a_collection_is_settled_by_its_receipt() {
    for (policy, command, expiry) in
        [("w 2", "EXPIREAT cart:k 4102444800 GT", ":4102444800"), ("conflicts merge", "PERSIST cart:k", ":-1")]
    {
        let (mut world, [first, .., outsider]) = five_nodes(policy);
        world.script(outsider, "RPUSH cart:k 1; EXPIRE cart:k 500").unwrap();
        // After this extension, the next one takes a single round.
        world.script(outsider, "EXPIRE cart:k 1000").unwrap();
        let client = delay_accept(&mut world, outsider, command);
        world.crash(first, LASTING, false);
        world.run_for(SECOND);
        assert_eq!((world.replies(client), world.count(Metric::WritesRechecked)), (vec![":1".to_owned()], 1));
        assert_eq!(world.ask(client, "EXPIRETIME cart:k; LPOP cart:k"), [expiry, "$1 1"]);
    }
}

#[test]
fn a_round_that_has_sent_its_accept_is_not_deferred() {
    let execution = || {
        let (mut world, [first, .., outsider], client) = accept_in_flight(CART, "HINCRBY cart:k milk 1");
        cut_for(&mut world, &[outsider], 400 * MILLISECOND);
        world.receive(client, 1);
        world.mend().unwrap();
        timed(&mut world, first, "HGET cart:k milk")
    };
    assert_catches(Mutation::SentAcceptRefused, execution, |reply, _| reply == "$1 2");
}

#[test]
fn a_read_with_the_clients_own_r_waits_beyond_the_cut_off() {
    let (mut world, [first, replica, third, ..]) = five_nodes(CART);
    timed(&mut world, first, "SET cart:k v");
    world.run_for(10 * MILLISECOND);
    cut_for(&mut world, &[first, third], 650 * MILLISECOND);
    let (reply, ms) = timed(&mut world, replica, "DYN.CONSISTENCY R 2; GET cart:k");
    assert!(reply == "$1 v" && (650..750).contains(&ms), "{reply} after {ms} ms");
}

#[test]
fn an_increment_through_a_suspect_is_settled_by_its_receipt() {
    let (mut world, [first, .., outsider], client) = accept_in_flight(CART, "INCR cart:k");
    world.network.links[first][outsider].cut_until = world.now + 400 * MILLISECOND;
    world.run_for(350 * MILLISECOND);
    assert_eq!((world.replies(client), world.count(Metric::WritesRechecked)), (vec![":2".to_owned()], 1));
    assert_eq!(timed(&mut world, outsider, "INCR cart:k").0, ":3");
}

#[test]
fn an_exact_write_without_a_receipt_waits_for_its_proposer_beyond_the_cut_off() {
    let (mut world, [first, .., outsider]) = five_nodes(CART);
    timed(&mut world, outsider, "INCR cart:k");
    let client = delay_accept(&mut world, outsider, "GETDEL cart:k");
    world.network.links[first][outsider].cut_until = world.now + 400 * MILLISECOND;
    world.run_for(350 * MILLISECOND);
    assert_eq!(world.replies(client).pop(), None);
    assert_eq!(world.receive(client, 1), ["$1 1"]);
}

#[test]
fn a_delete_that_waits_for_its_w_takes_a_fallback_that_returns() {
    let (mut world, [first, _, third, fallback, last]) = five_nodes("w 3");
    timed(&mut world, first, "SET cart:k v");
    cut_for(&mut world, &[fallback], 2200 * MILLISECOND);
    cut_for(&mut world, &[third, last], LASTING);
    world.run_for(2 * SECOND);
    assert_eq!(timed(&mut world, first, "DEL cart:k").0, ":1");
}

#[test]
fn a_cart_is_served_by_a_node_whose_replicas_do_not_reach_each_other() {
    let (mut world, [first, second, third, outsider, _]) = five_nodes(CART);
    timed(&mut world, outsider, "HSET cart:k milk 1 tea 1");
    cut_for(&mut world, &[third], LASTING);
    world.cut(first, &[second]);
    world.run_for(10 * MILLISECOND);
    for (commands, expected, most_ms) in [("HINCRBY cart:k milk 1", ":2", 700), ("HDEL cart:k tea", ":1", 300)] {
        let (reply, ms) = timed(&mut world, outsider, commands);
        assert!(reply == expected && ms < most_ms, "{commands}: {reply} after {ms} ms");
    }
    assert!(timed(&mut world, outsider, "HSETNX cart:k egg 1").0.starts_with("-NOQUORUM"));
    assert_eq!(timed(&mut world, outsider, "HSETNX cart:k egg 1; HINCRBY cart:k milk 1").0, ":3");
    world.mend().unwrap();
    assert_eq!(timed(&mut world, third, "HGETALL cart:k").0, "*2 $4 milk $1 3");
}

#[test]
fn a_fallback_in_a_second_zone_stands_in_for_slow_disks_in_time() {
    let shape = Shape {
        scenario: Scenario::Stretched,
        founders: 6,
        machines: 6,
        distances: [10 * MILLISECOND; 3],
        ..three_nodes()
    };
    let (world, [first, second, third]) = World::founded(shape, KEY).unwrap();
    let mut world = with_keyspace(world, "w 2");
    timed(&mut world, first, "SET cart:k old");
    for replica in [second, third] {
        world.machines[replica].slow_disk = (LASTING, 20 * SECOND);
    }
    // After 500 ms a copy in the coordinator's own zone would be enough.
    let (reply, ms) = timed(&mut world, first, "SET cart:k new");
    assert!(reply == "+OK" && (100..400).contains(&ms), "{reply} after {ms} ms");
}

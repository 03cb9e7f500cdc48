//! Collections that are written on both sides of a network partition.

use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_engine::ObjectFound;
use annulus_object::ObjectView;

use super::connections::{Client, array, bulk, integer};
use super::keyspaces::with_keyspaces;
use super::scripted::{Outcome, three_nodes};
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

#[test]
#[ignore = "slow"]
fn a_fallback_removes_an_element_that_only_another_fallback_has() -> Outcome {
    let (mut world, replicas) = World::founded(Shape { founders: 5, machines: 5, ..three_nodes() }, "k")?;
    let others: Vec<usize> = (0..5).filter(|node| !replicas.contains(node)).collect();
    let (adder, remover) = (others[0], others[1]);
    world.script(adder, "DYN.ADMIN KEYSPACE SET k preset cart")?;
    world.run_until(world.now + 5 * SECOND)?;
    others.iter().for_each(|node| world.cut(*node, &replicas));
    world.cut(adder, &[remover]);
    world.run_until(world.now + 10 * SECOND)?;
    assert_eq!(world.script(adder, "SADD k tea")?, ":1");
    world.network.links[adder][remover].cut_until = world.now;
    world.network.links[remover][adder].cut_until = world.now;
    world.run_until(world.now + 30 * SECOND)?;
    assert_eq!(world.try_script(remover, "SREM k tea")?, ":1");
    assert_eq!(world.try_script(adder, "SISMEMBER k tea")?, ":0");
    Ok(())
}

/// Node 0 alone on one side of a network partition, with the keyspace `cart:`.
pub(super) fn split_carts(before: &str) -> (World, [Client; 3]) {
    let (mut world, clients) = with_keyspaces(&["cart: preset cart"]);
    assert!(world.ask(clients[1], before).iter().all(|reply| !reply.starts_with('-')));
    world.isolate(0);
    (world, clients)
}

#[test]
fn only_carts_are_written_without_a_majority() {
    let (mut world, [minority, majority, _]) = split_carts("HSET cart:1 milk 1 eggs 1; RPUSH cart:q a");
    for command in ["HSET other f v", "LPOP cart:q", "EXPIRE cart:q 9", "HSETNX cart:1 tea 1"] {
        assert!(world.ask(minority, command)[0].starts_with("-NOQUORUM "), "{command}");
    }
    assert_eq!(world.ask(minority, "HINCRBY cart:1 milk 2; HDEL cart:1 eggs; HSET cart:1 tea 1"), [":3", ":1", ":1"]);
    assert_eq!(world.ask(majority, "HINCRBY cart:1 milk 4; HSET cart:1 rice 1"), [":5", ":1"]);
    world.reconnect();
    let said = world.ask(majority, "DYN.CONSISTENCY R 3; HGETALL cart:1");
    assert_eq!(said[1], array(&["milk", "7", "rice", "1", "tea", "1"]));
}

#[test]
fn a_stored_collection_outlasts_a_concurrent_delete() {
    let (mut world, [minority, majority, _]) = split_carts("SADD cart:1 milk");
    assert_eq!(world.ask(minority, "DEL cart:1"), [":1"]);
    assert_eq!(world.ask(majority, "SUNIONSTORE cart:1 cart:1"), [":1"]);
    world.reconnect();
    assert_eq!(world.ask(majority, "DYN.CONSISTENCY R 3; SMEMBERS cart:1")[1], array(&["milk"]));
}

/// Cuts a client's node off at each step of an increment. Returns whether the increment ever counts twice.
fn cut_increment_counts_twice() -> bool {
    (0..1600).step_by(100).any(|delay_us| {
        let (mut world, [minority, majority, _]) = with_keyspaces(&["cart: preset cart"]);
        assert_eq!(world.ask(minority, "HSET cart:1 milk 0"), [":1"]);
        world.say(minority, "HINCRBY cart:1 milk 1");
        world.run_for(delay_us);
        world.isolate(0);
        let is_acknowledged = world.receive(minority, 1)[0].starts_with(':');
        world.reconnect();
        let count = world.ask(majority, "DYN.CONSISTENCY R 3; HGET cart:1 milk").remove(1);
        assert!(count != bulk("0") || !is_acknowledged, "the increment is lost after {delay_us} µs");
        count == bulk("2")
    })
}

#[test]
#[ignore = "slow"]
fn a_write_in_doubt_is_not_deferred_too() {
    assert!(!cut_increment_counts_twice());
    let _on = switch(Some(Mutation::DeferAfterDoubt));
    assert!(cut_increment_counts_twice());
}

#[test]
fn deferred_deletes_and_expiries_hold() {
    let (mut world, [minority, majority, _]) = split_carts("HSET cart:1 old 1; EXPIRE cart:1 99; HSET cart:2 old 1");
    for (command, reply) in [
        ("DEL cart:1", ":1"),
        ("DEL cart:1", ":0"),
        ("SADD cart:1 x", "-NOQUORUM "),
        ("HSET cart:1 a 1", ":1"),
        ("EXPIRE cart:2 5", ":1"),
    ] {
        assert!(world.ask(minority, command)[0].starts_with(reply), "{command}");
    }
    assert_eq!(world.ask(majority, "HSET cart:1 b 1"), [":1"]);
    world.run_for(6 * SECOND);
    world.reconnect();
    let said = world.ask(minority, "DYN.CONSISTENCY R 3; HKEYS cart:1; TTL cart:1; EXISTS cart:2");
    assert_eq!(said[1..], [&array(&["b", "a"]), ":-1", ":0"]);
}

#[test]
#[ignore = "slow"]
fn a_side_that_has_not_seen_a_cart_only_shortens_its_expiry() {
    for (blind, seconds) in [
        ("SADD cart:1 b", 5000),
        ("SADD cart:1 b; SREM cart:1 b; SADD cart:1 c", 5000),
        ("SADD cart:1 b; EXPIRE cart:1 300", 300),
    ] {
        let (mut world, [minority, majority, _]) = with_keyspaces(&["cart: preset cart ttl 10min"]);
        world.isolate(0);
        assert_eq!(world.ask(majority, "SADD cart:1 a; EXPIRE cart:1 5000"), [":1"; 2]);
        for command in blind.split("; ") {
            assert_eq!(world.ask(minority, command), [":1"], "{command}");
        }
        world.reconnect();
        let said = world.ask(majority, "DYN.CONSISTENCY R 3; SCARD cart:1; TTL cart:1");
        let left = integer(&said[2]);
        assert!(said[1] == ":2" && (seconds - 30..=seconds).contains(&left), "{blind}: {said:?}");
    }
}

impl World {
    /// Runs until each of three replicas has so many versions of a key.
    fn run_to_versions(&mut self, key: &str, count: usize) {
        let deadline = self.now + 900 * SECOND;
        while (0..3).any(|node| self.stored_versions(node, key).siblings.len() != count) {
            assert!(self.now < deadline, "{key} has {:?}", self.stored_versions(0, key));
            self.run_for(SECOND);
        }
    }

    pub(super) fn run_to_fold(&mut self, key: &str) {
        self.run_to_versions(key, 1);
    }

    pub(super) fn run_to_purge(&mut self, key: &str) {
        self.run_to_versions(key, 0);
    }

    /// Stores one node's object of a key at another, like a repair that has got through one way. Both have one core.
    fn copy_object(&mut self, name: &str, from: usize, to: usize) {
        let (partition, mut object) = (self.partition_of(name), Vec::new());
        for node in [from, to] {
            let core = &mut self.machines[node].process.as_mut().expect("the node runs").cores[0];
            let engine = core.shard.as_mut().expect("the node serves").engine();
            let key = engine.key(name.as_bytes(), partition);
            if node == from {
                assert!(matches!(engine.object(&key, &mut object), ObjectFound::Here { .. }));
            } else {
                engine.merge(&key, &ObjectView::check(&object).unwrap(), 0).unwrap();
            }
        }
        self.run_for(SECOND);
    }

    /// Sends a pipeline once for each number, which stands for `$n`. No command may fail.
    pub(super) fn send_each(&mut self, client: Client, commands: &str, numbers: Range<usize>) {
        for number in numbers {
            for command in commands.replace("$n", &number.to_string()).split("; ") {
                self.say(client, command);
                let reply = self.receive(client, 1).remove(0);
                assert!(!reply.starts_with('-'), "{command}: {reply}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_cut_off_cart_takes_any_number_of_writes_in_the_space_of_its_contents() {
    let (mut world, [minority, majority, _]) = split_carts("HSET cart:1 milk 0");
    let sizes = [100..140, 140..200].map(|numbers| {
        world.send_each(minority, "HINCRBY cart:1 milk 1; HSET cart:1 $n x last $n; HDEL cart:1 $n", numbers);
        integer(&world.ask_last(minority, "MEMORY USAGE cart:1"))
    });
    assert_eq!(sizes[0], sizes[1]);
    world.send_each(majority, "HINCRBY cart:1 milk 1", 0..50);
    world.lose_power(0);
    world.run_to("the restart", |world| world.serving_nodes().len() == 3).unwrap();
    world.run_to_true_liveness();
    let minority = world.client(0, 0);
    world.send_each(minority, "HINCRBY cart:1 milk 1", 0..5);
    world.reconnect();
    world.run_to_fold("cart:1");
    assert_eq!(world.ask_last(majority, "HGETALL cart:1"), array(&["milk", "155", "last", "199"]));
    assert_eq!(world.ask(majority, "DEL cart:1; EXISTS cart:1"), [":1", ":0"]);
    assert_eq!(world.ask(majority, "DBSIZE"), [":0"]);
    world.run_to_purge("cart:1");
    assert_eq!([0, 1, 2].map(|node| world.node(node).metrics.sum(Metric::PinnedKeys)), [0; 3]);
}

/// The majority folds a run of node 0 and sends `between`. Node 0 hears of neither, and adds 5 to its 70 increments.
fn count_after_partial_fold(mut world: World, [minority, majority, _]: [Client; 3], between: &str) -> String {
    world.send_each(minority, "HINCRBY cart:1 milk 1", 0..70);
    world.copy_object("cart:1", 0, 1);
    world.send_each(majority, between, 0..1);
    world.send_each(minority, "HINCRBY cart:1 milk 1", 0..5);
    world.reconnect();
    world.run_to_fold("cart:1");
    world.ask_last(majority, "HGET cart:1 milk")
}

#[test]
#[ignore = "slow"]
fn the_rest_of_a_run_counts_once() {
    let count = |between| {
        let (world, clients) = split_carts("HSET cart:1 tea 1");
        count_after_partial_fold(world, clients, between)
    };
    assert_eq!(count("HINCRBY cart:1 milk 100"), bulk("175"));
    assert_eq!(count("DEL cart:1"), bulk("5"));
    // The string has replaced the mark, so the run applies whole.
    let whole = count("SET cart:1 text; DEL cart:1");
    assert!((6..75).any(|sum| whole == bulk(&sum.to_string())), "{whole}");
    let _on = switch(Some(Mutation::DeleteDropsMarks));
    assert_eq!(count("DEL cart:1"), whole);
}

#[test]
#[ignore = "slow"]
fn the_rest_of_a_run_counts_once_in_a_tree() {
    let mut world = World::scripted(three_nodes());
    world.machines[0].sizes.cache_bytes = 1 << 20;
    world.found().unwrap();
    let clients = [0, 1, 2].map(|node| world.client(node, 0));
    world.isolate(0);
    let fields: String = (0..100).map(|field| format!(" {field} value")).collect();
    assert_eq!(world.ask(clients[1], &format!("HSET cart:1{fields}; OBJECT ENCODING cart:1"))[1], bulk("hashtable"));
    world.begin(0, "DYN.ADMIN KEYSPACE SET cart: preset cart");
    world.script(0, "HSET cart:1 tea 1").unwrap();
    assert_eq!(count_after_partial_fold(world, clients, "HLEN cart:1; HINCRBY cart:1 milk 100"), bulk("175"));
}

#[test]
fn an_increment_is_added_to_a_concurrent_value_whichever_side_has_the_majority() {
    let sums = || {
        let (mut world, clients) = split_carts("HINCRBY cart:0 milk 1; HINCRBY cart:1 milk 1");
        for side in [0, 1] {
            world.ask(clients[side], &format!("HSET cart:{side} milk 10; HINCRBY cart:{} milk 2", 1 - side));
        }
        world.reconnect();
        world.ask(clients[2], "DYN.CONSISTENCY R 3; HGET cart:0 milk; HGET cart:1 milk").split_off(1)
    };
    assert_eq!(sums(), [bulk("12"), bulk("12")]);
    let _on = switch(Some(Mutation::ExactIncrementIsValue));
    assert_ne!(sums(), [bulk("12"), bulk("12")]);
}

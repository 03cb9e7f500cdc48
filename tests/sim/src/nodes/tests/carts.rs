//! Collections that are written on both sides of a network partition.

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::{Client, array, bulk, integer};
use super::keyspaces::with_keyspaces;
use super::scripted::{Outcome, three_nodes};
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

#[test]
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
fn split_carts(before: &str) -> (World, [Client; 3]) {
    let (mut world, clients) = with_keyspaces(&["cart: preset cart"]);
    assert!(world.ask(clients[1], before).iter().all(|reply| !reply.starts_with('-')));
    world.isolate(0);
    (world, clients)
}

#[test]
fn only_carts_are_written_without_a_majority() {
    let (mut world, [minority, majority, _]) =
        split_carts("HSET cart:1 milk 1 eggs 1; RPUSH cart:q a; HSET cart:t f v; EXPIRE cart:t 99");
    for command in ["HSET other f v", "LPOP cart:q", "EXPIRE cart:q 9", "HSETNX cart:1 tea 1", "EXPIRE cart:t 999"] {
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

#[test]
fn a_cart_takes_a_limited_number_of_deferred_writes() {
    let (mut world, [minority, ..]) = split_carts("SADD cart:1 first");
    let said: Vec<String> =
        (0..70).map(|member| world.ask(minority, &format!("SADD cart:1 {member}")).remove(0)).collect();
    let taken = said.iter().take_while(|reply| *reply == ":1").count();
    assert!(taken >= 60 && said[taken].starts_with("-NOQUORUM the key has taken as many writes"), "{said:?}");
    assert_eq!(world.ask(minority, "SCARD cart:1"), [format!(":{}", taken + 1)]);
}

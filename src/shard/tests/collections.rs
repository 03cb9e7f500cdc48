//! Collections beside the other features: several cores, pipelines, a cluster, network partitions and blocked clients.

use annulus_cluster::base::mutation::{COMPILED_IN, Mutation, switch};

use super::keyspaces::fleet_with;
use super::nodes::Fleet;
use super::transactions::fleet_of;
use super::*;

fn array(elements: &[&str]) -> String {
    format!("*{}|{}", elements.len(), elements.iter().map(|element| bulk(element)).collect::<String>())
}

/// Node 0 alone on one side of a network partition, with the keyspace `cart:`.
fn split_carts(before: &str) -> (Fleet, [(usize, usize); 3]) {
    let (mut fleet, clients) = fleet_with(&["cart: preset cart"]);
    assert!(fleet.ask(clients[1], before).iter().all(|reply| !reply.starts_with('-')));
    fleet.cut_off(0);
    fleet.publish();
    (fleet, clients)
}

#[test]
fn a_pipeline_on_a_busy_collection_sees_each_of_its_writes() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    let commands =
        "RPUSH q a; RPUSH q b; RPUSH q c; LPOP q; DBSIZE; RPUSH q d; RPUSH q e; GET q; LTRIM q 1 0; EXISTS q; SADD q x";
    let said = node.ask(client, commands);
    assert_eq!(said[..7], [":1|", ":2|", ":3|", &bulk("a"), ":1|", ":3|", ":4|"]);
    assert!(said[7].starts_with("-WRONGTYPE "), "{said:?}");
    assert_eq!(said[8..], ["+OK|", ":0|", ":1|"]);
    let failing = "EVAL error(redis.call('sadd',KEYS[1],'lost')) 1 q";
    let said = node.ask(client, &format!("SADD q y; SADD q z; {failing}; SMEMBERS q"));
    assert!(said[2].starts_with('-') && said[3] == array(&["x", "y", "z"]), "{said:?}");
}

#[test]
fn blocked_clients_are_served_in_order_on_any_core() {
    let mut node = Cluster::new(2, 1 << 20);
    let [first, second, third, producer] = [0, 1, 0, 1].map(|core| node.connect(core));
    for client in [first, second, third] {
        assert!(node.ask(client, "BRPOP other q 0; PING").is_empty());
    }
    node.expect(producer, "LPUSH q a b", &[":2|"]);
    assert_eq!(
        [first, second].map(|client| node.replies(client)),
        ["a", "b"].map(|job| [array(&["q", job]), "+PONG|".into()])
    );
    let list = node.ask(producer, "CLIENT LIST").remove(0);
    let blocked = list.split("id=").find(|line| line.contains("flags=b")).unwrap().split(' ').next().unwrap();
    node.expect(producer, &format!("CLIENT UNBLOCK {blocked} ERROR"), &[":1|"]);
    assert!(node.replies(third)[0].starts_with("-UNBLOCKED "));
    node.expect(producer, "LPUSH q c; LLEN q", &[":1|", ":1|"]);
}

#[test]
fn a_new_blocking_pop_does_not_overtake_a_blocked_client() {
    for (pop, push, reply) in
        [("BLPOP q 0", "RPUSH q", &["q", "a"][..]), ("BZPOPMIN q 0", "ZADD q 1", &["q", "a", "1"])]
    {
        for core in [0, 1] {
            let mut node = Cluster::new(2, 1 << 20);
            let [first, second] = [1 - core, core].map(|core| node.connect(core));
            assert!(node.ask(first, pop).is_empty());
            node.ask(second, &format!("{push} a; {pop}"));
            assert_eq!(node.replies(first), [array(reply)], "{pop} on core {core}");
            node.expect(first, &format!("{push} a"), &[":1|"]);
            assert_eq!(node.replies(second).last(), Some(&array(reply)), "{pop} on core {core}");
        }
    }
}

#[test]
fn a_pop_that_has_left_an_element_to_another_client_times_out() {
    let mut node = Cluster::new(1, 1 << 20);
    let [first, second, third] = [0; 3].map(|core| node.connect(core));
    assert!(node.ask(first, "BLPOP q 0").is_empty() && node.ask(second, "BLPOP q 0").is_empty());
    assert_eq!(node.ask(third, "RPUSH q a; BLPOP q 30"), [":1|"]);
    node.now.steady_ns += 31_000_000_000;
    node.settle();
    assert_eq!([first, third].map(|client| node.replies(client)), [[array(&["q", "a"])], ["*-1|".into()]]);
}

#[test]
fn a_blocked_client_times_out() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    assert!(node.ask(client, "BZPOPMIN z 30").is_empty());
    node.now.steady_ns += 31_000_000_000;
    node.settle();
    assert_eq!(node.replies(client), ["*-1|"]);
}

#[test]
fn an_emptied_collection_is_no_key() {
    let (mut fleet, clients) = fleet_of(3);
    let at = (0, clients[0]);
    assert_eq!(fleet.ask(at, "RPUSH q a; EXPIRE q 999; HSET h f v"), [":1|"; 3]);
    assert_eq!(fleet.ask(at, "LPOP q"), [bulk("a")]);
    let said = fleet.ask(at, "EXISTS q; TYPE q; TTL q; DBSIZE; KEYS *; RANDOMKEY; MGET h");
    assert_eq!(said, [":0|", "+none|", ":-2|", ":1|", &array(&["h"]), &bulk("h"), "*1|$-1|"]);
    assert_eq!(
        [fleet.scan(at, "TYPE hash").0, fleet.scan(at, "TYPE list").0],
        [Ok(vec!["h".to_owned()]), Ok(Vec::new())]
    );
    assert!(fleet.ask(at, "DYN.GET h")[0].starts_with("-WRONGTYPE "));
    assert_eq!(fleet.ask(at, "SADD q x; TTL q"), [":1|", ":-1|"]);
    assert_eq!(fleet.ask(at, "DBSIZE"), [":2|"]);
}

#[test]
fn only_carts_are_written_without_a_majority() {
    let (mut fleet, [minority, majority, _]) =
        split_carts("HSET cart:1 milk 1 eggs 1; RPUSH cart:q a; HSET cart:t f v; EXPIRE cart:t 99");
    for command in ["HSET other f v", "LPOP cart:q", "EXPIRE cart:q 9", "HSETNX cart:1 tea 1", "EXPIRE cart:t 999"] {
        assert!(fleet.ask(minority, command)[0].starts_with("-NOQUORUM "), "{command}");
    }
    assert_eq!(
        fleet.ask(minority, "HINCRBY cart:1 milk 2; HDEL cart:1 eggs; HSET cart:1 tea 1"),
        [":3|", ":1|", ":1|"]
    );
    assert_eq!(fleet.ask(majority, "HINCRBY cart:1 milk 4; HSET cart:1 rice 1"), [":5|", ":1|"]);
    fleet.heal();
    let said = fleet.ask(majority, "DYN.CONSISTENCY R 3; HGETALL cart:1");
    assert_eq!(said[1], array(&["milk", "7", "rice", "1", "tea", "1"]));
}

#[test]
fn a_stored_collection_outlasts_a_concurrent_delete() {
    let (mut fleet, [minority, majority, _]) = split_carts("SADD cart:1 milk");
    assert_eq!(fleet.ask(minority, "DEL cart:1"), [":1|"]);
    assert_eq!(fleet.ask(majority, "SUNIONSTORE cart:1 cart:1"), [":1|"]);
    fleet.heal();
    assert_eq!(fleet.ask(majority, "DYN.CONSISTENCY R 3; SMEMBERS cart:1")[1], array(&["milk"]));
}

/// Cuts a client's node off at each step of an increment. Returns whether the increment ever counts twice.
fn cut_increment_counts_twice() -> bool {
    (0..16).any(|turns| {
        let (mut fleet, [minority, majority, _]) = fleet_with(&["cart: preset cart"]);
        assert_eq!(fleet.ask(minority, "HSET cart:1 milk 0"), [":1|"]);
        fleet.nodes[0].say(minority.1, "HINCRBY cart:1 milk 1");
        for _ in 0..turns {
            fleet.turn();
        }
        fleet.cut_off(0);
        fleet.publish();
        fleet.settle();
        let is_acknowledged = fleet.nodes[0].replies(minority.1)[0].starts_with(':');
        fleet.heal();
        let count = fleet.ask(majority, "DYN.CONSISTENCY R 3; HGET cart:1 milk").remove(1);
        assert!(count != bulk("0") || !is_acknowledged, "the increment is lost after {turns} turns");
        count == bulk("2")
    })
}

#[test]
fn a_write_in_doubt_is_not_deferred_too() {
    assert!(!cut_increment_counts_twice());
    if COMPILED_IN {
        let _on = switch(Some(Mutation::DeferAfterDoubt));
        assert!(cut_increment_counts_twice());
    }
}

#[test]
fn deferred_deletes_and_expiries_hold() {
    let (mut fleet, [minority, majority, _]) = split_carts("HSET cart:1 old 1; EXPIRE cart:1 99; HSET cart:2 old 1");
    for (command, reply) in [
        ("DEL cart:1", ":1|"),
        ("DEL cart:1", ":0|"),
        ("SADD cart:1 x", "-NOQUORUM "),
        ("HSET cart:1 a 1", ":1|"),
        ("EXPIRE cart:2 5", ":1|"),
    ] {
        assert!(fleet.ask(minority, command)[0].starts_with(reply), "{command}");
    }
    assert_eq!(fleet.ask(majority, "HSET cart:1 b 1"), [":1|"]);
    for node in &mut fleet.nodes {
        node.now = Now { unix_ms: node.now.unix_ms + 6000, steady_ns: node.now.steady_ns + 6_000_000_000 };
    }
    fleet.heal();
    let said = fleet.ask(minority, "DYN.CONSISTENCY R 3; HKEYS cart:1; TTL cart:1; EXISTS cart:2");
    assert_eq!(said[1..], [&array(&["b", "a"]), ":-1|", ":0|"]);
}

#[test]
fn a_side_that_has_not_seen_a_cart_only_shortens_its_expiry() {
    for (blind, seconds) in [
        ("SADD cart:1 b", 5000),
        ("SADD cart:1 b; SREM cart:1 b; SADD cart:1 c", 5000),
        ("SADD cart:1 b; EXPIRE cart:1 300", 300),
    ] {
        let (mut fleet, [minority, majority, _]) = fleet_with(&["cart: preset cart ttl 10min"]);
        fleet.cut_off(0);
        fleet.publish();
        assert_eq!(fleet.ask(majority, "SADD cart:1 a; EXPIRE cart:1 5000"), [":1|"; 2]);
        for command in blind.split("; ") {
            assert_eq!(fleet.ask(minority, command), [":1|"], "{command}");
        }
        fleet.heal();
        let said = fleet.ask(majority, "DYN.CONSISTENCY R 3; SCARD cart:1; TTL cart:1");
        let left: u64 = said[2].trim_matches([':', '|']).parse().unwrap();
        assert!(said[1] == ":2|" && (seconds - 30..=seconds).contains(&left), "{blind}: {said:?}");
    }
}

#[test]
fn a_cart_takes_a_limited_number_of_deferred_writes() {
    let (mut fleet, [minority, ..]) = split_carts("SADD cart:1 first");
    let said: Vec<String> =
        (0..70).map(|member| fleet.ask(minority, &format!("SADD cart:1 {member}")).remove(0)).collect();
    let taken = said.iter().take_while(|reply| *reply == ":1|").count();
    assert!(taken >= 60 && said[taken].starts_with("-NOQUORUM the key has taken as many writes"), "{said:?}");
    assert_eq!(fleet.ask(minority, "SCARD cart:1"), [format!(":{}|", taken + 1)]);
}

//! Reads and writes through any node: quorums, hinted handoff, siblings and WAIT.

use annulus::node::telemetry::metrics::Metric;

use super::connections::{bulk, context_in};
use super::scripted::{cluster, cluster_with};
use crate::clock::SECOND;

#[test]
fn a_node_that_is_cut_off_serves_if_it_is_told_to() {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    assert_eq!(world.ask(clients[0], "SET k v; WAIT 0 0"), ["+OK", ":1"]);
    world.isolate(0);
    assert_eq!(world.ask(clients[0], "WAIT 0 0"), [":0"], "a write that was under way is kept here alone");
    assert_eq!(world.ask(clients[0], "GET k; SET k alone; GET k; WAIT 0 0"), [&bulk("v"), "+OK", &bulk("alone"), ":0"]);
    assert_eq!(world.ask(clients[1], "SET k two; WAIT 0 0"), ["+OK", ":1"], "the others are enough for W");
    world.reconnect();
    let found = world.ask(clients[2], "DYN.GET k R 3").remove(0);
    assert!(found.contains(&bulk("alone")) && found.contains(&bulk("two")), "{found}");
}

/// More keys than the protocol has room for: the rest of the command waits, and nobody is refused.
#[test]
#[ignore = "slow"]
fn a_command_on_more_keys_than_there_is_room_for_is_served() {
    for cores in [1, 2] {
        let (mut world, [client, ..]) = cluster::<3>(cores);
        let keys: Vec<String> = (0..10_000).map(|number| format!("k{number}")).collect();
        let pairs: Vec<String> = keys.iter().map(|key| format!("{key} v")).collect();
        assert_eq!(world.ask(client, &format!("MSET {}", pairs.join(" "))), ["+OK"]);
        let found = world.ask(client, &format!("MGET {}", keys.join(" ")));
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with("*10000 ") && found[0].matches("$1 v").count() == 10_000, "{:.200}", found[0]);
        assert_eq!(world.ask(client, &format!("DEL {}; EXISTS k7", keys.join(" "))), [":10000", ":0"]);
    }
}

#[test]
#[ignore = "slow"]
fn what_one_node_took_every_node_gives() {
    let (mut world, clients) = cluster::<3>(2);
    for number in 0..50 {
        let said = world.ask(clients[number % 3], &format!("SET key:{number} {number}; GET key:{number}"));
        assert_eq!(said, ["+OK", &bulk(&number.to_string())]);
    }
    for (node, client) in clients.into_iter().enumerate() {
        for number in 0..50 {
            assert_eq!(world.ask(client, &format!("GET key:{number}")), [bulk(&number.to_string())]);
        }
        assert_eq!(
            world.ask(client, &format!("DEL gone:{node}; SET gone:{node} x; DEL gone:{node}; GET gone:{node}")),
            [":0", "+OK", ":1", "$-1"]
        );
    }
}

#[test]
fn writes_go_on_without_a_node_and_reach_it_when_it_is_back() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    assert_eq!(world.ask(client, "SET before 1"), ["+OK"]);
    world.cut(2, &[0, 1]);
    for number in 0..30 {
        assert_eq!(world.ask(client, &format!("SET key:{number} {number}")), ["+OK"], "key:{number}");
    }
    world.isolate(2);
    for number in 30..60 {
        assert_eq!(world.ask(client, &format!("SET key:{number} {number}")), ["+OK"], "key:{number}");
    }
    assert_eq!((world.count(Metric::HintsOwn), world.count(Metric::HintsKept)), (60, 60));
    world.mend().unwrap();
    assert_eq!(world.count(Metric::HintsKept), 0, "handed over");
    world.run_to("all keys, without a read", |world| world.machines[2].count(Metric::Keys) == 61).unwrap();
    let other = world.client(2, 0);
    assert_eq!(world.ask(other, "GET key:3"), [bulk("3")]);
}

#[test]
fn wait_guarantees_nothing_of_a_write_in_doubt() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    assert_eq!(world.ask(client, "SET k v; WAIT 1 0; WAITAOF 1 1 0"), ["+OK", ":1", "*2 :1 :1"]);
    world.silence(0);
    let said = world.ask(client, "SET k w; WAIT 1 0; WAITAOF 1 1 0; PING");
    assert!(said[0].starts_with("-INDOUBT "), "{said:?}");
    assert_eq!(said[1..], [":0", "*2 :0 :0", "+PONG"]);
    world.mend().unwrap();
    assert_eq!(world.ask(client, "WAIT 1 0; SET k x; WAIT 1 0"), [":0", "+OK", ":1"]);
}

#[test]
fn what_needs_no_other_node_is_answered_at_once() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    let said = world.ask(client, "SET k v WHAT; EXPIRE k ten; SET k v; GETRANGE k a 1; GET k");
    assert_eq!(said[0], "-ERR syntax error");
    assert_eq!(said[1], "-ERR value is not an integer or out of range");
    assert_eq!(said[2..], ["+OK", "-ERR value is not an integer or out of range", &bulk("v")]);
}

#[test]
fn expiries_are_changed_by_what_was_read() {
    let (mut world, clients) = cluster::<3>(1);
    assert_eq!(world.ask(clients[0], "SET k v; PEXPIRE k 5000000; SET k w KEEPTTL"), ["+OK", ":1", "+OK"]);
    assert_eq!(world.ask(clients[1], "GET k; PERSIST k; TTL k"), [&bulk("w"), ":1", ":-1"]);
    assert_eq!(world.ask(clients[2], "TTL k; EXPIRE k -1; EXISTS k; PERSIST k"), [":-1", ":1", ":0", ":0"]);
}

#[test]
fn siblings_stay_until_a_context_that_has_seen_them_replaces_them() {
    let (mut world, clients) = cluster::<3>(1);
    let first = world.ask(clients[0], "DYN.PUT k one");
    let second = world.ask(clients[1], &format!("DYN.PUT k two CONTEXT {}", context_in(&first[0])));
    // It has seen the first only: what stands now is beside it.
    world.ask(clients[2], &format!("DYN.PUT k three CONTEXT {}", context_in(&first[0])));
    let both = world.ask(clients[0], "DYN.GET k");
    assert!(both[0].starts_with("*3 ") && both[0].ends_with(" $5 three $3 two"), "{both:?}");
    assert_eq!(world.ask(clients[0], "GET k"), [bulk("three")]);
    let third = world.ask(clients[1], &format!("DYN.DEL k CONTEXT {}", context_in(&second[0])));
    let after = world.ask(clients[0], "DYN.GET k R 3");
    assert!(after[0].starts_with("*2 ") && after[0].ends_with(" $5 three"), "{after:?}");
    assert_ne!(context_in(&third[0]), context_in(&second[0]));
    world.ask(clients[1], &format!("DYN.PUT k all CONTEXT {}", context_in(&after[0])));
    let whole = world.ask(clients[2], "DYN.GET k");
    assert!(whole[0].starts_with("*2 ") && whole[0].ends_with(" $3 all"), "{whole:?}");
    let refused = world.ask(clients[0], &format!("DYN.PUT other x CONTEXT {}", context_in(&whole[0])));
    assert!(refused[0].starts_with("-ERR the context is damaged, or belongs to another key"), "{refused:?}");
}

#[test]
fn who_asks_for_it_gets_the_context_with_every_get_and_set() {
    for (nodes, mut world) in [(1, cluster::<1>(2).0), (3, cluster::<3>(2).0)] {
        let client = world.client(0, 0);
        assert_eq!(world.ask(client, "SET k v; HELLO 3; DYN.CONSISTENCY ATTRIBUTES yes")[2], "+OK");
        let said = world.ask(client, "GET k; SET k w; GET k; MGET k k; STRLEN k; DYN.GET k");
        let seen = context_in(&said[5]);
        let attribute = format!("|1 $7 context ${} {seen} ", seen.len());
        assert!(said[0].ends_with(" $1 v") && !said[0].starts_with(&attribute), "{said:?}");
        assert_eq!(said[1..3], [format!("{attribute}+OK"), format!("{attribute}$1 w")], "{nodes} nodes");
        assert_eq!(said[3..5], ["*2 $1 w $1 w", ":1"]);
    }
}

#[test]
fn a_connection_never_makes_siblings_of_its_own_pipelined_writes() {
    let (mut world, [client, ..]) = cluster::<3>(2);
    let writes: Vec<String> = (0..40).map(|number| format!("SET k {number}")).collect();
    assert!(world.ask(client, &writes.join("; ")).iter().all(|reply| reply == "+OK"));
    let found = world.ask(client, "DYN.GET k R 3");
    assert!(found[0].starts_with("*2 ") && found[0].ends_with(" $2 39"), "{found:?}");
    assert_eq!(world.ask(client, "WAIT 5 0; DYN.CONSISTENCY W 3; WAIT 5 0"), [":1", "+OK", ":1"]);
    let other = world.client(0, 0);
    assert_eq!(
        world.ask(other, "DYN.CONSISTENCY W 3; SET k v; WAIT 5 0; WAITAOF 1 5 0"),
        ["+OK", "+OK", ":2", "*2 :1 :2"]
    );
}

/// One node touches a key while another concurrently overwrites it. Checks the value after they reconnect.
#[test]
fn touching_an_old_value_does_not_hide_a_newer_one() {
    for touch in ["EXPIRE k 5000", "PERSIST k", "GETEX k EX 5000"] {
        let (mut world, clients) = cluster::<3>(1);
        assert_eq!(world.ask(clients[0], "SET k old EX 9000; DYN.CONSISTENCY R 1 W 1"), ["+OK", "+OK"]);
        // Without that the touch needs a majority.
        let relaxed = "GET k; DYN.CONSISTENCY R 1 W 1; CONFIG SET relaxed-commands yes";
        assert_eq!(world.ask(clients[1], relaxed), [&bulk("old"), "+OK", "+OK"]);
        world.isolate(1);
        assert_eq!(world.ask(clients[0], "SET k new"), ["+OK"]);
        // The touch is the later write of the two, and so is one that follows it.
        world.run_for(SECOND);
        let said = world.ask(clients[1], &format!("{touch}; EXPIRE k 4000; GET k"));
        assert!(said.len() == 3 && !said[0].starts_with('-') && said[1..] == [":1", &bulk("old")], "{said:?}");
        world.mend().unwrap();
        for (node, client) in clients.into_iter().enumerate() {
            let said = world.ask(client, "DYN.CONSISTENCY R 2 W 2; GET k; TTL k; DYN.GET k");
            assert_eq!(said[1..3], [&bulk("new"), ":-1"], "{touch}, node {node}");
            assert!(
                said[3].starts_with("*3 ") && said[3].ends_with(" $3 new $3 old"),
                "{touch}, node {node}: {said:?}"
            );
        }
        // A touch of the visible value supersedes both siblings.
        let client = world.client(0, 0);
        let said = world.ask(client, "EXPIRE k 100; GET k; TTL k; DYN.GET k");
        assert_eq!(said[..3], [":1", &bulk("new"), ":100"]);
        assert!(said[3].starts_with("*2 ") && said[3].ends_with(" $3 new"), "{said:?}");
    }
}

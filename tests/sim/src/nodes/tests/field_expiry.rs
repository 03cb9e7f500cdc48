//! Scripted executions with hash fields that expire (rules H1 to H3).

mod model;

use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::Mutation;
use annulus_object::Fullness;

use super::connections::{Client, array};
use super::full_nodes::assert_catches;
use super::scripted::three_nodes;
use super::trees::with_elements;
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;
use crate::nodes::trees::full_nodes::REPORTED;
use crate::versions::RollingUpgrade;

/// With so many fields a hash is packed, and has pages.
const SIZES: [usize; 2] = [2, 200];

/// A cluster with small pages, and a client of each node.
fn founded(nodes: usize) -> (World, Vec<Client>) {
    let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
    world.found().unwrap();
    let clients: Vec<Client> = (0..nodes).map(|node| world.client(node, 0)).collect();
    for client in &clients {
        assert_eq!(world.ask(*client, "CONFIG SET page-size 32"), ["+OK"]);
    }
    (world, clients)
}

/// A command that sets fields of `k` to 1.
fn hsetex(seconds: usize, fields: Range<usize>) -> String {
    let command = format!("HSETEX k EX {seconds} FIELDS {}", fields.len());
    fields.fold(command, |command, field| format!("{command} {field} 1"))
}

fn read_without_a_majority() {
    for count in SIZES {
        let (mut world, clients) = founded(3);
        world.ask(clients[0], &format!("HSET k kept v; {}", hsetex(2, 0..count)));
        world.run_for(SECOND);
        world.isolate(0);
        world.run_for(2 * SECOND);
        let stored = world.stored_versions(0, "k").siblings;
        assert_eq!(world.ask_last(clients[0], "DYN.CONSISTENCY R 1; HLEN k"), ":1", "HLEN counts expired fields");
        let pair = array(&["kept", "v"]);
        for (read, expected) in [
            ("HGETALL k", &*pair),
            ("HRANDFIELD k", "$4 kept"),
            ("HRANDFIELD k 5 WITHVALUES", &pair),
            ("HRANDFIELD k -3", &array(&["kept"; 3])),
            ("HSCAN k 0 COUNT 1000", &format!("*2 $1 0 {pair}")),
            ("HEXISTS k 1", ":0"),
            ("HSTRLEN k 1", ":0"),
        ] {
            assert_eq!(world.ask(clients[0], read), [expected], "{read}");
        }
        assert_eq!(world.stored_versions(0, "k").siblings, stored);
    }
}

#[test]
fn reads_skip_expired_fields_and_write_nothing() {
    read_without_a_majority();
    assert_catches(read_without_a_majority, Mutation::ExpiredFieldCounted, "HLEN counts expired fields");
}

#[test]
#[ignore = "slow"]
fn watch_sees_each_expiry_of_a_field() {
    for (nodes, count) in [1, 3].into_iter().flat_map(|nodes| SIZES.map(|count| (nodes, count))) {
        for exec in ["MULTI; HEXISTS k kept; EXEC", "MULTI; INCR a; INCR b; EXEC"] {
            let (mut world, clients) = founded(nodes);
            let (writer, watcher) = (clients[0], clients[nodes - 1]);
            world.ask(writer, &format!("HSET k kept v; {}", hsetex(1000, 0..count)));
            world.ask(writer, "HPEXPIRE k 800 FIELDS 1 0; HPEXPIRE k 2000 FIELDS 1 1");
            for field in 0..2 {
                assert_eq!(world.ask_last(watcher, &format!("WATCH k; HEXISTS k {field}")), ":1");
                let has_expired = |world: &mut World| world.ask(watcher, &format!("HEXISTS k {field}")) == [":0"];
                world.run_to("the expiry", has_expired).unwrap();
                assert_eq!(world.ask_last(watcher, exec), "*-1", "{count} fields, {nodes} nodes: {exec}");
                assert!(world.ask_last(watcher, &format!("WATCH k; {exec}")).contains(':'));
            }
        }
    }
}

/// Of two nodes neither can tell whose clock is wrong, so one that starts with a wrong clock reads by it.
fn write_with_a_fast_clock() {
    for count in SIZES {
        let (mut world, mut clients) = founded(2);
        let [fast, other] = world.replicas_of("k")[..] else { panic!("both nodes are replicas") };
        world.ask(clients[other], &format!("HSET k kept v; {}", hsetex(15, 0..count)));
        world.restart_with_clock_step(fast, 20_000).unwrap();
        world.run_for(5 * SECOND);
        clients[fast] = world.client(fast, 0);
        assert_eq!(world.ask(clients[fast], "HSET k new v; HLEN k"), [":1", ":2"]);
        assert_eq!(world.ask(clients[other], "HLEN k"), [format!(":{}", count + 2)], "fields are destroyed");
    }
}

#[test]
fn one_fast_clock_removes_no_field() {
    write_with_a_fast_clock();
    assert_catches(write_with_a_fast_clock, Mutation::FieldPurgedByOwnClock, "fields are destroyed");
}

fn outlive_all_fields() {
    for (nodes, count) in [1, 3].into_iter().zip(SIZES) {
        let (mut world, clients) = founded(nodes);
        let replies = world.ask(clients[0], &format!("{}; TTL k; EXPIRE k 100 NX; TTL k", hsetex(2, 0..count)));
        assert_eq!(replies, [":1", ":-1", ":1", ":100"]);
        world.run_for(2 * SECOND);
        assert_eq!(world.ask(clients[0], "EXISTS k; KEYS *"), [":0", "*0"], "an empty hash exists");
        world.run_to("DBSIZE 0", |world| world.ask(clients[0], "DBSIZE") == [":0"]).unwrap();
        assert_eq!(world.ask(clients[0], "HSET k 0 v; TTL k"), [":1", ":-1"]);
    }
}

#[test]
fn a_hash_expires_with_its_last_field() {
    outlive_all_fields();
    assert_catches(outlive_all_fields, Mutation::EmptyHashStays, "an empty hash exists");
}

#[test]
#[ignore = "slow"]
fn the_sweeper_removes_the_expired_fields_of_a_cold_hash_on_full_nodes() {
    for nodes in [1, 3] {
        let (mut world, clients) = founded(nodes);
        world.ask(clients[0], &format!("{}; {}", hsetex(8, 0..300), hsetex(1000, 300..301)));
        world.run_for(3 * SECOND);
        world.restart_all().unwrap();
        (0..nodes).for_each(|node| world.fill(node, Fullness::Memory));
        world.run_to_count(Metric::FieldsSwept, 299).unwrap();
        let client = world.client(0, 0);
        assert!(world.ask_last(client, "DYN.SALVAGE k").ends_with("kept-elements :1"));
        assert_eq!(world.ask(client, "HKEYS k; TTL k"), [&array(&["300"]), ":-1"]);
    }
}

#[test]
fn a_write_removes_some_expired_fields() {
    for (count, stored) in SIZES.into_iter().zip([1, 137]) {
        let (mut world, clients) = founded(1);
        world.ask(clients[0], &format!("HSET k kept 1; {}", hsetex(1, 0..count)));
        world.run_for(SECOND);
        let reply = world.ask_last(clients[0], "HSET k kept 2; DYN.SALVAGE k");
        assert!(reply.ends_with(&format!("kept-elements :{stored}")), "{reply}");
    }
}

#[test]
fn a_full_node_changes_and_removes_expiries_but_adds_none() {
    for nodes in [1, 3] {
        let (mut world, clients) = founded(nodes);
        world.ask(clients[0], &format!("HSET k plain v; {}", hsetex(100, 0..50)));
        (0..nodes).for_each(|node| world.fill(node, Fullness::Memory));
        world.run_for(REPORTED);
        for growth in ["HEXPIRE k 9 FIELDS 2 0 plain", "HSETEX k EX 9 FIELDS 1 new v", "HSET k new v"] {
            assert!(world.ask_last(clients[0], growth).starts_with("-OOM"), "{growth}");
        }
        let served = "HEXPIRE k 9 FIELDS 1 1; HPERSIST k FIELDS 1 2; HGETDEL k FIELDS 1 3; EXPIRE k 50";
        assert_eq!(world.ask(clients[0], served), ["*1 :1", "*1 :1", "*1 $1 1", ":1"]);
        assert_eq!(world.ask(clients[0], "HTTL k FIELDS 5 1 2 3 plain new"), ["*5 :9 :-1 :-2 :-1 :-2"]);
    }
}

#[test]
fn no_field_gets_an_expiry_beside_an_older_member() {
    let mut world = World::scripted(three_nodes());
    world.upgrade = RollingUpgrade::with_one_older(3, 2, 9);
    world.found().unwrap();
    let client = world.client(0, 0);
    for command in ["HSET k a 1; HEXPIRE k 9 FIELDS 1 a", "MULTI; HSETEX k EX 9 FIELDS 1 a 2; EXEC"] {
        assert!(world.ask_last(client, command).contains("upgrade all members"), "{command}");
    }
    world.say_bytes(client, &[b"HSET", b"k", b"a", b"\xFD\x3B\x8E\x15\xA7\x62\xC9\x4F is the marker"]);
    assert!(world.receive(client, 1)[0].contains("upgrade all members"));
    assert_eq!(world.ask(client, "HTTL k FIELDS 1 a; HGETDEL k FIELDS 1 a"), ["*1 :-1", "*1 $1 1"]);
    world.finish_upgrade().unwrap();
    assert_eq!(world.script(0, "HSETEX k EX 9 FIELDS 1 a 2").unwrap(), ":1");
}

/// The minority has the hash without expiries, and a policy that merges. The majority has neither.
#[test]
fn a_hash_keeps_its_field_expiries_when_its_keyspace_begins_to_merge() {
    for count in SIZES {
        let (mut world, clients) = founded(3);
        world.ask(clients[2], "HSET k 0 1");
        world.cut(2, &[0, 1]);
        world.script(0, &hsetex(1000, 0..count)).unwrap();
        world.begin(2, "DYN.ADMIN KEYSPACE SET k preset cart");
        world.script(2, "HSET k deferred v").unwrap();
        world.script(2, "HINCRBY k 0 5").unwrap();
        world.mend().unwrap();
        world.wait_for_equal_keyspaces().unwrap();
        world.run_to_fold("k");
        let replies = world.ask(clients[0], "HINCRBY k 0 1; HGET k deferred; TTL k; HPERSIST k FIELDS 1 0");
        assert_eq!(replies, [":7", "$1 v", ":-1", "*1 :1"]);
        assert!(world.ask_last(clients[0], "HEXPIRE k 9 FIELDS 1 0").contains("conflicts merge"));
        assert_eq!(world.ask(clients[0], "COPY k k3; HPERSIST k3 FIELDS 2 0 1"), [":1", "*2 :-1 :1"]);
        world.isolate(2);
        assert!(world.ask_last(clients[2], "HSET k late v").starts_with("-NOQUORUM"));
        world.ask(clients[0], &with_elements(&format!("HPERSIST k FIELDS {count}"), 0..count));
        assert_eq!(world.ask(clients[0], "TTL k; HGET k 1; COPY k k2"), [":-1", "$1 1", ":1"]);
    }
}

#[test]
#[ignore = "slow"]
fn only_a_write_of_fields_outlasts_a_concurrent_delete() {
    for (count, command, exists) in
        [(200, None, ":0"), (2, Some("EXPIRE k 1000"), ":0"), (2, Some("HSET k kept v; EXPIRE k 1000"), ":1")]
    {
        let (mut world, clients) = founded(3);
        let [first, _, last] = world.replicas_of("k")[..] else { panic!("all nodes are replicas") };
        world.ask(clients[first], &format!("HSET k kept v; {}", hsetex(20, 0..count)));
        world.run_for(3 * SECOND);
        world.isolate(last);
        assert_eq!(world.ask_last(clients[last], "DYN.CONSISTENCY R 1 W 1; DEL k"), ":1");
        if let Some(command) = command {
            assert_eq!(world.ask_last(clients[first], command), ":1");
        } else {
            world.run_to_count(Metric::FieldsSwept, 199).unwrap();
        }
        world.mend().unwrap();
        world.ask(clients[first], "DYN.CONSISTENCY R 3; EXISTS k");
        world.run_for(5 * SECOND);
        assert_eq!(world.ask(clients[first], "EXISTS k"), [exists], "{command:?}");
    }
}

#[test]
fn full_disks_change_and_remove_expiries() {
    let (mut world, clients) = founded(3);
    world.ask(clients[0], &hsetex(100, 0..50));
    (0..3).for_each(|node| world.fill(node, Fullness::Disk));
    world.run_for(REPORTED);
    for served in ["HPERSIST k FIELDS 1 2", "HEXPIRE k 9 FIELDS 1 1"] {
        assert_eq!(world.ask(clients[0], served), ["*1 :1"], "{served}");
    }
    assert!(world.ask_last(clients[0], "HEXPIRE k 9 FIELDS 1 2").starts_with("-MISCONF"));
}

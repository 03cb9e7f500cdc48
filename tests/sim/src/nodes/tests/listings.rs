//! Commands on all keys of a cluster: every key appears once, through any node, or an error says why not.

use std::collections::BTreeSet;

use annulus::node::slot;
use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::placement::route::Routes;
use annulus_object::mutation::{Mutation, switch};

use super::connections::{Client, array, bulk, context_in, integer};
use super::scripted::{cluster, cluster_with, three_nodes};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::machine::node_id;
use crate::nodes::shape::Shape;

/// One pipeline, because a node routes around a peer once that has failed to answer.
const LISTINGS: &str = "DBSIZE; RANDOMKEY; KEYS *; SCAN 0 COUNT 100000";

impl World {
    /// All that a chain of cursors shows, or the error that ends it; and the number of commands.
    fn scan(&mut self, client: Client, options: &str) -> (Result<Vec<String>, String>, usize) {
        let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
        for commands in 1..5000 {
            let said = self.ask(client, &format!("SCAN {cursor} {options}")).remove(0);
            if said.starts_with('-') {
                return (Err(said), commands);
            }
            let (head, keys) = said.strip_prefix("*2 ").unwrap().split_once(" *").unwrap();
            cursor = head.split_once(' ').unwrap().1.to_owned();
            found.extend(texts(&format!("*{keys}")));
            if cursor == "0" {
                return (Ok(found), commands);
            }
        }
        panic!("a chain of cursors has no end");
    }
}

/// The strings of a flat array.
fn texts(array: &str) -> Vec<String> {
    array.split(' ').skip(2).step_by(2).map(str::to_owned).collect()
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

/// Sets 200 keys through all nodes, of which some are deleted or expire. Adds the sorted names of the others.
fn fill<const NODES: usize>((mut world, clients): (World, [Client; NODES])) -> (World, [Client; NODES], Vec<String>) {
    let write = |number: usize| match number % 10 {
        8 => format!("SET key:{number} x; DEL key:{number}"),
        9 => format!("SET key:{number} x PX 5"),
        _ => format!("SET key:{number} x"),
    };
    for (node, client) in clients.into_iter().enumerate() {
        let commands: Vec<String> = (node..200).step_by(NODES).map(write).collect();
        assert!(world.ask(client, &commands.join(";")).iter().all(|reply| reply == "+OK" || reply == ":1"));
    }
    let keys = (0..200).filter(|number| number % 10 < 8).map(|number| format!("key:{number}"));
    (world, clients, sorted(keys.collect()))
}

/// Checks the replies to [`LISTINGS`] while the third node does not answer.
fn assert_only_quorums_list(said: &[String], keys: &[String]) {
    let error = format!("-NOQUORUM node {} core ", node_id(2));
    assert!(said[..2].iter().all(|reply| reply.starts_with(&error)) && said[3].starts_with("*2 "), "{said:?}");
    assert_eq!(sorted(texts(&said[2])), keys);
}

/// A node misses writes and deletes, and returns while their hints cannot reach it. Returns whether a listing is exact.
fn lists_exactly_beside_a_stale_replica(seed: usize, bug: Option<Mutation>) -> bool {
    let (mut world, clients, mut keys) = fill(cluster::<3>(2));
    let [stale, writer, other] = [0, 1, 2].map(|node| (node + seed) % 3);
    world.isolate(stale);
    let deleted: Vec<_> = keys.drain(..40).collect();
    let new: Vec<_> = (0..600).map(|number| format!("new:{seed}:{number}")).collect();
    let writes = format!("DEL {}; MSET {} x", deleted.join(" "), new.join(" x "));
    assert_eq!(world.ask(clients[writer], &writes), [":40", "+OK"]);
    assert!(world.ask(clients[stale], "KEYS *; SCAN 0").iter().all(|reply| reply.starts_with("-NOQUORUM too few")));
    world.mend_link(stale, other);
    let is_up = |world: &World, node, peer| world.node(node).view.get().routes.is_up(node_id(peer));
    world.run_to("the return", |world| is_up(world, other, stale) && is_up(world, stale, other)).unwrap();
    let (client, _switched) = (clients[[other, stale][seed / 2 % 2]], switch(bug));
    let found = match seed % 2 {
        0 => world.scan(client, "COUNT 4").0.unwrap(),
        _ => texts(&world.ask(client, "KEYS *")[0]),
    };
    sorted(found) == sorted([keys, new].concat())
}

#[test]
#[ignore = "slow"]
fn a_stale_replica_neither_hides_a_new_key_nor_shows_a_deleted_one() {
    (0..4).for_each(|seed| assert!(lists_exactly_beside_a_stale_replica(seed, None), "seed {seed}"));
    for bug in
        [Mutation::ListingDropsDisputedKeys, Mutation::ListingKeepsDisputedKeys, Mutation::ScanFollowsFarthestReplica]
    {
        assert!((0..4).any(|seed| !lists_exactly_beside_a_stale_replica(seed, Some(bug))), "{bug:?}");
    }
}

#[test]
fn a_stale_replica_and_an_empty_one_are_no_quorum() {
    let (mut world, clients, _) = fill(cluster::<3>(1));
    world.isolate(2);
    assert_eq!(world.ask(clients[0], "SET missed x"), ["+OK"]);
    world.halt(0);
    world.crash(1, SECOND, true);
    world.machines[1].replace_disk();
    world.mend_link(1, 2);
    world.run_to("the return", |world| world.node(2).view.get().routes.is_up(node_id(1))).unwrap();
    world.run_for(5 * SECOND);
    let said = world.ask(clients[2], "GET missed; KEYS *; SCAN 0");
    assert!(said.iter().all(|reply| reply.starts_with("-NOQUORUM")), "{said:?}");
}

#[test]
fn a_cut_off_node_that_serves_lists_only_for_a_client_without_pr() {
    let (mut world, clients, keys) = fill(cluster_with::<3>(1, &[("when-cut-off", "serve")]));
    world.isolate(0);
    assert_eq!(sorted(world.scan(clients[0], "COUNT 100").0.unwrap()), keys);
    assert!(world.ask_last(clients[0], "DYN.CONSISTENCY R 2 PR 2; SCAN 0").starts_with("-NOQUORUM too few"));
}

/// The range of the keys `k:…`, as soon as its index is built.
fn range(world: &mut World, client: Client) -> String {
    let mut replies = (0..20).map(|_| world.ask_last(client, "DYN.RANGE [k: [k:99"));
    replies.find(|reply| !reply.contains("% built")).expect("the build ends")
}

#[test]
#[ignore = "slow"]
fn every_key_is_shown_once_on_every_base_port() {
    let (mut world, clients, keys) = fill(cluster::<4>(2));
    for client in clients {
        for options in ["COUNT 7", "COUNT 1000000", "MATCH key:* TYPE string"] {
            let (found, commands) = world.scan(client, options);
            assert_eq!(sorted(found.unwrap()), keys, "{options}");
            assert_eq!(commands == 1, options == "COUNT 1000000", "{options}");
        }
        assert_eq!(world.scan(client, "TYPE list COUNT 100").0, Ok(Vec::new()));
        let some: Vec<String> = keys.iter().filter(|key| key.starts_with("key:11")).cloned().collect();
        assert_eq!(sorted(world.scan(client, "MATCH key:11*").0.unwrap()), some);
        let said = world.ask(client, "KEYS *; KEYS key:11*; KEYS nothing; SCAN x; SCAN 18446744073709551615");
        assert_eq!(sorted(texts(&said[0])), keys);
        assert_eq!(sorted(texts(&said[1])), some);
        assert_eq!(said[2..], ["*0", "-ERR invalid cursor", "-ERR invalid cursor"]);
        // Expired keys are counted until they are removed, as on a standalone node.
        let counted: usize = world.ask(client, "DBSIZE")[0][1..4].parse().unwrap();
        assert!((keys.len()..=keys.len() + 20).contains(&counted), "{counted}");
    }
}

#[test]
fn what_the_cores_ports_show_adds_up() {
    let (mut world, clients, keys) = fill(cluster::<4>(2));
    let whole = world.ask(clients[0], "DBSIZE");
    clients.iter().for_each(|client| assert_eq!(world.ask(*client, "DBSIZE"), whole));
    let (mut scanned, mut listed, mut counted, mut picked) = (Vec::new(), Vec::new(), 0, 0);
    for (node, core) in (0..4).flat_map(|node| [(node, 0), (node, 1)]) {
        let client = world.core_client(node, core);
        let own = world.scan(client, "COUNT 5").0.unwrap();
        let said = world.ask(client, "KEYS *; DBSIZE; RANDOMKEY");
        assert_eq!(sorted(texts(&said[0])), sorted(own.clone()));
        picked += usize::from(own.iter().any(|key| bulk(key) == said[2]));
        scanned.extend(own);
        listed.extend(texts(&said[0]));
        counted += integer(&said[1]);
    }
    assert_eq!((sorted(scanned), sorted(listed)), (keys.clone(), keys));
    assert_eq!((format!(":{counted}"), picked), (whole[0].clone(), 8));
}

/// With `announce = "node"` cluster clients ask every base port, and add up; nobody is told of a core's port.
#[test]
fn what_nodes_show_that_are_announced_as_one_adds_up() {
    let (mut world, clients, keys) = fill(cluster_with::<4>(2, &[("announce", "node")]));
    let (mut scanned, mut listed, mut counted) = (Vec::new(), Vec::new(), 0);
    let core = world.core_client(1, 1);
    let whole = world.ask(core, "DBSIZE").remove(0);
    for client in clients {
        let own = world.scan(client, "COUNT 5").0.unwrap();
        let said = world.ask(client, "KEYS *; DBSIZE; RANDOMKEY");
        assert_eq!(sorted(texts(&said[0])), sorted(own.clone()));
        assert!(own.len() > 10 && own.iter().any(|key| bulk(key) == said[2]), "{said:?}");
        scanned.extend(own);
        listed.extend(texts(&said[0]));
        counted += integer(&said[1]);
    }
    assert_eq!(sorted(world.scan(core, "COUNT 50").0.unwrap()), keys);
    assert_eq!((sorted(scanned), sorted(listed), format!(":{counted}")), (keys.clone(), keys, whole));
}

#[test]
fn every_port_shows_everything_where_nobody_is_announced() {
    let (mut world, clients, keys) = fill(cluster_with::<3>(2, &[("announce", "off")]));
    let core = world.core_client(0, 1);
    for client in [core, clients[2]] {
        assert_eq!(sorted(world.scan(client, "COUNT 50").0.unwrap()), keys);
        assert_eq!(sorted(texts(&world.ask(client, "KEYS *")[0])), keys);
    }
}

#[test]
#[ignore = "slow"]
fn random_keys_and_slots_are_found_wherever_they_are() {
    let (mut world, clients, keys) = fill(cluster::<4>(1));
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        let said = world.ask(clients[0], "RANDOMKEY; RANDOMKEY; RANDOMKEY");
        seen.extend(said.iter().map(|key| texts(&format!("*1 {key}")).remove(0)));
    }
    assert!(seen.iter().all(|key| keys.contains(key)));
    let of = |key: &String| world.replicas_of(key)[0];
    assert_eq!(seen.iter().map(of).collect::<BTreeSet<_>>().len(), 4, "of every node");
    for key in keys.iter().take(40) {
        let slot = slot::of_key(key.as_bytes());
        let commands =
            format!("CLUSTER COUNTKEYSINSLOT {slot}; CLUSTER GETKEYSINSLOT {slot} 10; CLUSTER GETKEYSINSLOT {slot} x");
        for client in &clients {
            let said = world.ask(*client, &commands);
            let own: Vec<String> = keys.iter().filter(|key| slot::of_key(key.as_bytes()) == slot).cloned().collect();
            assert_eq!(said[0], format!(":{}", own.len()));
            assert_eq!(sorted(texts(&said[1])), own);
            assert_eq!(said[2], "-ERR Invalid number of keys");
        }
    }
    assert_eq!(world.ask(clients[1], "FLUSHALL BOGUS; FLUSHDB SYNC ASYNC"), ["-ERR syntax error"; 2]);
    assert_eq!(sorted(texts(&world.ask(clients[2], "KEYS *")[0])), keys);
}

#[test]
fn a_key_is_shown_as_long_as_a_sibling_of_it_has_a_value() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    let first = context_in(&world.ask(client, "DYN.PUT k one")[0]);
    world.ask(client, &format!("DYN.PUT k two CONTEXT {first}"));
    // It has seen the first only, so its tombstone stands beside the second, and is the newest.
    world.ask(client, &format!("DYN.DEL k CONTEXT {first}"));
    let other = world.client(1, 0);
    for client in [client, other] {
        assert_eq!(world.ask(client, "GET k; KEYS *; DBSIZE; RANDOMKEY"), ["$3 two", "*1 $1 k", ":1", "$1 k"]);
        assert_eq!(world.scan(client, "").0, Ok(vec!["k".to_owned()]));
    }
    let last = context_in(&world.ask(client, "DYN.GET k R 3")[0]);
    world.ask(client, &format!("DYN.DEL k CONTEXT {last}"));
    assert_eq!(world.ask(other, "GET k; KEYS *; DBSIZE; RANDOMKEY"), ["$-1", "*0", ":0", "$-1"]);
    assert_eq!(world.scan(other, "").0, Ok(Vec::new()));
}

#[test]
fn a_key_counts_until_its_last_sibling_expires() {
    for database in [0, 3] {
        let (mut world, [client, ..]) = cluster::<3>(1);
        world.ask(client, &format!("SELECT {database}"));
        for (value, seconds) in [("one", "4"), ("two", "2")] {
            world.say_bytes(client, &["DYN.PUT", "k", value, "CONTEXT", "", "EX", seconds].map(str::as_bytes));
            world.receive(client, 1);
        }
        world.run_for(3 * SECOND);
        assert_eq!(world.ask(client, "GET k; DBSIZE; RANDOMKEY"), ["$3 one", ":1", "$1 k"]);
        world.run_for(2 * SECOND);
        assert_eq!(world.ask(client, "GET k; DBSIZE; RANDOMKEY"), ["$-1", ":0", "$-1"]);
    }
}

#[test]
fn a_node_that_is_missed_is_named_until_others_cover_what_it_did() {
    let (mut world, clients, keys) = fill(cluster::<3>(2));
    let client = clients[0];
    // The node dies while it owes its replies. If it died earlier, a probe might find that out before the listings do.
    world.machines[2].paused_until = world.now + SECOND;
    // On a core's port nobody else is asked.
    let own = world.core_client(0, 1);
    world.say(own, "DBSIZE");
    world.say(client, LISTINGS);
    world.run_for(30 * MILLISECOND);
    world.halt(2);
    assert_only_quorums_list(&world.receive(client, LISTINGS.split(';').count()), &keys);
    assert!(world.receive(own, 1)[0].starts_with(':'));
    assert_eq!(world.ask(client, "SET after x; GET after"), ["+OK", &bulk("x")]);
    world.isolate(2);
    let all = sorted(keys.into_iter().chain(["after".to_owned()]).collect());
    for client in clients.into_iter().take(2) {
        assert_eq!(sorted(world.scan(client, "COUNT 10").0.unwrap()), all);
        assert_eq!(sorted(texts(&world.ask(client, "KEYS *")[0])), all);
    }
}

#[test]
fn a_partition_without_a_reachable_replica_is_not_listed_as_empty() {
    let (mut world, clients, _) = fill(cluster::<5>(1));
    world.isolate(0);
    for said in world.ask(clients[0], "KEYS *; DBSIZE; SCAN 0; RANDOMKEY") {
        assert!(said.starts_with("-NOQUORUM no replica of partition "), "{said}");
    }
}

#[test]
fn a_node_that_says_nothing_keeps_nobody_waiting_for_long() {
    let (mut world, clients, keys) = fill(cluster::<3>(1));
    let client = clients[0];
    world.silence(2);
    let began = world.now;
    assert_only_quorums_list(&world.ask(client, LISTINGS), &keys);
    assert!(world.now - began < 6 * SECOND);
    world.reconnect();
    assert_eq!(sorted(texts(&world.ask(client, "KEYS *")[0])), keys);
}

#[test]
fn an_emptied_collection_is_no_key() {
    let (mut world, clients) = cluster::<3>(2);
    let client = clients[0];
    assert_eq!(world.ask(client, "RPUSH q a; EXPIRE q 999; HSET h f v"), [":1"; 3]);
    assert_eq!(world.ask(client, "LPOP q"), [bulk("a")]);
    let said = world.ask(client, "EXISTS q; TYPE q; TTL q; DBSIZE; KEYS *; RANDOMKEY; MGET h");
    assert_eq!(said, [":0", "+none", ":-2", ":1", &array(&["h"]), &bulk("h"), "*1 $-1"]);
    assert_eq!(
        [world.scan(client, "TYPE hash").0, world.scan(client, "TYPE list").0],
        [Ok(vec!["h".to_owned()]), Ok(Vec::new())]
    );
    assert!(world.ask(client, "DYN.GET h")[0].starts_with("-WRONGTYPE "));
    assert_eq!(world.ask(client, "SADD q x; TTL q"), [":1", ":-1"]);
    assert_eq!(world.ask(client, "DBSIZE"), [":2"]);
}

#[test]
#[ignore = "slow"]
fn every_node_of_a_cluster_serves_every_database() {
    let (mut world, clients) = cluster::<4>(2);
    let mut expected = Vec::new();
    for number in 0..120 {
        let node = number % 4;
        let commands = format!("SELECT 5; SET key:{number} five; SELECT 0; SET only:{number} zero");
        assert_eq!(world.ask(clients[node], &commands), ["+OK"; 4]);
        expected.push(format!("key:{number}"));
    }
    expected.sort();
    for client in clients {
        let said = world.ask(
            client,
            "SELECT 5; DBSIZE; KEYS *; GET key:7; GET only:7; RANDOMKEY; SELECT 0; DBSIZE; GET key:7; SELECT 5",
        );
        assert_eq!((said[1].as_str(), sorted(texts(&said[2]))), (":120", expected.clone()));
        assert_eq!(
            (said[3].as_str(), said[4].as_str(), said[7].as_str(), said[8].as_str()),
            ("$4 five", "$-1", ":120", "$-1")
        );
        assert!(said[5].contains(" key:"), "{said:?}");
    }
    // Key by key, also where the members have agreed that others have keys.
    assert_eq!(world.ask(clients[1], "FLUSHDB; DBSIZE; SELECT 0; DBSIZE"), ["+OK", ":0", "+OK", ":120"]);
    assert_eq!(world.ask(clients[2], "DBSIZE"), [":0"]);
    assert_eq!(world.ask(clients[2], "SET last five; SELECT 0; FLUSHDB"), ["+OK"; 3]);
    assert_eq!(world.ask(clients[2], "DBSIZE; SELECT 5; DBSIZE; DEL last"), [":0", "+OK", ":1", ":1"]);
    world.cut(0, &[1, 2, 3]);
    let said = world.ask(clients[3], "SELECT 0; FLUSHDB; PING");
    assert!(said[1].starts_with("-ERR FLUSHALL needs every member") && said[2] == "+PONG", "{said:?}");
}

#[test]
fn a_cluster_lists_each_key_once_on_any_port_or_says_why_not() {
    let (mut world, _) = cluster::<4>(2);
    let (base, core) = (world.client(0, 0), world.core_client(1, 1));
    let keys: Vec<String> = (0..60).map(|number| format!("k:{number:02}")).collect();
    world.ask(base, &format!("MSET other v {} v", keys.join(" v ")));
    for client in [base, core] {
        assert_eq!(range(&mut world, client), array(&keys));
    }
    assert_eq!(world.ask(core, "DYN.RANGE [k: (k:50 COUNT 7 REV"), [array(&Vec::from_iter(keys[43..50].iter().rev()))]);
    let mut scanned = world.scan(base, "MATCH k:* COUNT 1000").0.unwrap();
    scanned.sort();
    assert_eq!(scanned, keys);
    assert!(world.ask(base, "KEYS k:*")[0].starts_with("*60 "));
    world.isolate(3);
    assert_eq!(range(&mut world, base), array(&keys));
    let alone = world.client(3, 0);
    assert!(world.ask(alone, "DYN.RANGE [k: [k:99")[0].starts_with("-NOQUORUM too few replicas of partition"));
}

#[test]
fn flushdb_deletes_a_key_that_has_expired_only_by_some_clocks() {
    let (mut world, clients) = cluster::<3>(1);
    world.ask(clients[0], "SELECT 1; SET k v PX 20");
    world.run_for(30 * MILLISECOND);
    assert_eq!(world.ask(clients[0], "FLUSHDB"), ["+OK"]);
    world.machines[1].clock.jump(world.now, -400);
    assert_eq!(world.ask_last(clients[1], "SELECT 1; GET k"), "$-1");
}

#[test]
fn flushdb_finds_the_only_replica_of_a_key_on_any_core() {
    let mut world = World::scripted(Shape { copies: 1, partitions: 16, ..three_nodes() });
    world.machines.iter_mut().for_each(|machine| machine.cores = 3);
    world.found().unwrap();
    let client = world.client(0, 0);
    let pairs: String = (0..100).map(|number| format!(" key{number} v")).collect();
    let replies = world.ask(client, &format!("SELECT 1; MSET{pairs}; FLUSHDB; DBSIZE"));
    assert_eq!(replies, ["+OK", "+OK", "+OK", ":0"]);
}

#[test]
#[ignore = "slow"]
fn many_cores_list_over_the_links_of_their_partitions() {
    const CORES: u16 = 8;
    let (mut world, _, keys) = fill(cluster::<3>(CORES));
    world.run_for(SECOND);
    let clients: Vec<Client> = (0..CORES).map(|core| world.client(0, core)).collect();
    let expect_all_keys = |world: &mut World| {
        for &client in &clients {
            assert_eq!(world.ask_last(client, "DBSIZE"), format!(":{}", keys.len()));
            assert_eq!(sorted(texts(&world.ask_last(client, "KEYS *"))), keys);
            assert_eq!(sorted(world.scan(client, "COUNT 100").0.unwrap()), keys);
        }
    };
    expect_all_keys(&mut world);
    world.run_for(SECOND);
    let links = world.node(0).metrics.sum(Metric::LinksOpen);
    // Two other nodes, and both ends may have dialled.
    assert!((2 * u64::from(CORES)..=4 * u64::from(CORES)).contains(&links), "{links} links");

    world.lose_power(2);
    let reply = world.ask_last(clients[3], "DBSIZE");
    assert!(reply.starts_with("-NOQUORUM"), "{reply}");
    world.run_to_true_liveness();
    expect_all_keys(&mut world);
}

#[test]
fn a_listing_sees_the_earlier_writes_of_its_pipeline_and_no_later_one() {
    let (mut world, clients) = cluster::<3>(2);
    for (number, client) in (0..12).zip(clients.into_iter().cycle()) {
        let key = format!("key:{number}");
        let said = world.ask(client, &format!("INCR {key}; KEYS *; DEL {key}; KEYS *; SET {key} v; KEYS *; DEL {key}"));
        assert_eq!([&said[1], &said[3], &said[5]], [&array(&[&key]), "*0", &array(&[&key])]);
    }
}

/// A node misses the deletes of the first and last keys and some new keys, and returns while their hints cannot reach it.
/// Returns whether every page of a range is exact.
fn ranges_exactly_beside_a_stale_replica(bug: Option<Mutation>) -> bool {
    let (mut world, clients) = cluster::<3>(2);
    let name = |number: usize| format!("k:{number:03}");
    let names = |numbers: &mut dyn Iterator<Item = usize>| numbers.map(name).collect::<Vec<_>>();
    world.ask(clients[0], "DYN.ADMIN KEYSPACE SET k: index ordered");
    world.ask(clients[0], &format!("MSET {} x", names(&mut (0..300).step_by(2)).join(" x ")));
    world.run_for(SECOND);
    world.isolate(0);
    let deleted = names(&mut (0..100).chain(200..300).step_by(2));
    let new = names(&mut (101..200).step_by(2));
    let writes = format!("DEL {}; MSET {} x", deleted.join(" "), new.join(" x "));
    assert_eq!(world.ask(clients[1], &writes), [":100", "+OK"]);
    assert!(world.ask_last(clients[0], "DYN.RANGE [k: (k:z").starts_with("-NOQUORUM too few"));
    world.mend_link(0, 2);
    let is_up = |world: &World, node, peer| world.node(node).view.get().routes.is_up(node_id(peer));
    world.run_to("the return", |world| is_up(world, 2, 0) && is_up(world, 0, 2)).unwrap();
    let _switched = switch(bug);
    [
        (0, "COUNT 3", names(&mut (100..103))),
        (2, "COUNT 7 REV", names(&mut (193..200).rev())),
        (0, "", names(&mut (100..200))),
    ]
    .into_iter()
    .all(|(node, options, keys)| {
        world.ask_last(clients[node], &format!("DYN.RANGE [k: (k:z {options}")) == array(&keys)
    })
}

#[test]
#[ignore = "slow"]
fn a_range_is_a_quorum_read() {
    assert!(ranges_exactly_beside_a_stale_replica(None));
    for bug in [Mutation::ListingDropsDisputedKeys, Mutation::ListingKeepsDisputedKeys] {
        assert!(!ranges_exactly_beside_a_stale_replica(Some(bug)), "{bug:?}");
    }
}

#[test]
fn a_listing_needs_the_quorum_of_its_keyspace() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.ask(client, "DYN.ADMIN KEYSPACE SET k: pr all; MSET k:a 1 other 2");
    world.isolate(2);
    let said = world.ask(client, "KEYS k:*; SCAN 0 MATCH k:*; DYN.RANGE [k: (k:z; KEYS o*");
    assert!(said[..3].iter().all(|reply| reply.starts_with("-NOQUORUM too few")), "{said:?}");
    assert_eq!(said[3], array(&["other"]));
}

#[test]
fn a_range_is_served_while_the_new_replicas_are_partial() {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.found().unwrap();
    world.script(0, "DYN.ADMIN KEYSPACE SET k: index ordered").unwrap();
    world.script(0, "MSET k:a 1 k:b 2").unwrap();
    // The new replicas have to catch up with each other too, so this keeps them partial.
    world.cut(1, &[2]);
    (1..3).for_each(|node| world.ask_to_join(node));
    world.run_to("the joins", |world| world.node(0).view.get().active().count() == 3).unwrap();
    assert_eq!(world.script(0, "DYN.RANGE [k: (k:z").unwrap(), array(&["k:a", "k:b"]));
    let view = world.node(0).view.get();
    assert!((0..4).all(|partition| view.routes.standing(partition).whole.count_ones() == 1));
}

#[test]
fn a_deleted_key_is_not_listed_when_its_read_fails() {
    let mut world = World::scripted(Shape { partitions: 1, ..three_nodes() });
    world.found().unwrap();
    let clients = [0, 1].map(|node| world.client(node, 0));
    world.ask(clients[0], "SET k v");
    world.isolate(0);
    assert_eq!(world.ask(clients[1], "DEL k"), [":1"]);
    world.mend_link(0, 2);
    let is_up = |world: &World, node, peer| world.node(node).view.get().routes.is_up(node_id(peer));
    world.run_to("the return", |world| is_up(world, 2, 0) && is_up(world, 0, 2)).unwrap();
    world.ask(clients[0], "KEYS other");
    // The other replica's list arrives, but no later request reaches it.
    world.delay_messages_of(2, 100 * MILLISECOND);
    world.say(clients[0], "KEYS *");
    world.run_for(50 * MILLISECOND);
    world.silence(0);
    let said = world.receive(clients[0], 1).remove(0);
    // Anti-entropy may have repaired the stale replica.
    assert!(said.starts_with("-NOQUORUM ") || said == "*0", "{said}");
}

//! Keyspaces: their admin commands, and the effect of each field of a policy.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Membership;

use super::nodes::Fleet;
use super::*;
use crate::node::shared::admin_request::{AdminMode, Configured, Fulfilled};
use crate::node::telemetry::metrics;

/// A reply's texts and numbers, separated by blanks.
fn flat(reply: &str) -> String {
    let is_header = |part: &&str| part.starts_with(['*', '%', '$']) && *part != "$-1";
    let parts = reply.split_terminator('|').filter(|part| !is_header(part));
    parts.map(|part| part.strip_prefix(':').unwrap_or(part).replace("$-1", "-")).collect::<Vec<_>>().join(" ")
}

/// Runs DYN.ADMIN KEYSPACE on core 0, and does the control plane's part of it in `map`. Returns the reply.
fn configure(node: &mut Cluster, map: &mut Membership, words: &str) -> String {
    let client = node.connect(0);
    node.say(client, &format!("DYN.ADMIN KEYSPACE {words}"));
    node.turns(0, 3);
    if let Some((core, operation)) = node.operations.pop() {
        let AdminMode::Configure(change) = operation.mode() else { panic!("{operation:?}") };
        let before = map.settings().clone();
        let result = before.allow(change).map(|()| {
            map.configure(map.epoch().next(), NodeId::new(1), change);
            node.node.publish_settings(map.settings());
            let after = map.settings().clone();
            Fulfilled::Configured(Box::new(Configured { change, before, after, unaware: Vec::new() }))
        });
        node.cores[core].shard.on_operated(operation.token, result.map_err(Into::into));
    }
    (0..3).for_each(|_| (0..node.cores.len()).for_each(|core| node.turns(core, 1)));
    flat(&node.replies(client).remove(0))
}

/// A node of two cores with these keyspaces, and a client.
fn node_with(keyspaces: &[&str]) -> (Cluster, usize) {
    let (mut node, mut map) = (Cluster::new(2, 1 << 20), Membership::default());
    for words in keyspaces {
        assert!(configure(&mut node, &mut map, &format!("SET {words}")).starts_with("prefix "), "{words}");
    }
    let client = node.connect(0);
    (node, client)
}

/// Three nodes with these keyspaces, and a client of each.
pub(super) fn fleet_with(keyspaces: &[&str]) -> (Fleet, [(usize, usize); 3]) {
    let (mut fleet, mut map) = (Fleet::new(3, 1), Membership::default());
    for words in keyspaces {
        assert!(configure(&mut fleet.nodes[0], &mut map, &format!("SET {words}")).starts_with("prefix "), "{words}");
    }
    fleet.settings = map.settings().clone();
    fleet.publish();
    let clients = [0, 1, 2].map(|node| (node, fleet.nodes[node].connect(0)));
    (fleet, clients)
}

/// The sum of a counter over all nodes.
fn total(fleet: &mut Fleet, name: &str) -> u64 {
    fleet.settle();
    let of_node = |node: &mut Cluster| {
        let table = Arc::clone(&node.cores[0].shard.core.cluster.keyspaces);
        node.cores[0].shard.publish_keyspace_usage(&table);
        let text = metrics::render(&node.node.metrics);
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
    };
    fleet.nodes.iter_mut().map(of_node).sum()
}

/// The values in the reply of a DYN.GET that asks all replicas.
fn siblings(fleet: &mut Fleet, at: (usize, usize), key: &str) -> Vec<String> {
    let reply = flat(&fleet.ask(at, &format!("DYN.GET {key} R 3")).remove(0));
    reply.split(' ').skip(1).map(str::to_owned).collect()
}

#[test]
fn the_longest_prefix_of_the_database_gives_the_policy() {
    let (mut fleet, [client, ..]) =
        fleet_with(&["s: preset timestamp ttl 30min", "s:hot: preset read-mostly index hash", "s: db 2 w 1 pw 1"]);
    let mut policy = |commands: &str| flat(&fleet.ask(client, commands).pop().unwrap());
    assert_eq!(
        policy("DYN.KEYSPACE s:1"),
        "prefix s: db 0 preset timestamp n 3 r 2 w 2 pr 0 pw 0 dw 2 when_cut_off refuse conflicts lww durability sync \
         ttl 30min index auto"
    );
    assert_eq!(
        policy("DYN.KEYSPACE s:hot:1"),
        "prefix s:hot: db 0 preset read-mostly n 3 r 1 w 3 pr 0 pw 0 dw 3 when_cut_off refuse conflicts siblings \
         durability sync ttl - index hash"
    );
    assert!(policy("DYN.KEYSPACE s").starts_with("prefix - db 0 preset - n 3 r 2 w 2 "));
    assert!(policy("SELECT 2; DYN.KEYSPACE s:1").starts_with("prefix s: db 2 preset - n 3 r 2 w 1 pr 0 pw 1 dw 1 "));
}

#[test]
fn bad_input_is_refused_by_name_and_changes_nothing() {
    let (mut fleet, _) = fleet_with(&[]);
    let mut map = Membership::default();
    for (words, error) in [
        ("SET a r 4", "r cannot be '4': the replication factor is 3"),
        ("SET a w 0", "w cannot be '0'"),
        ("SET a pw -1", "pw cannot be '-1'"),
        ("SET a preset basket", "preset cannot be 'basket': choose one of cart, timestamp,"),
        ("SET a preset", "'preset' has no value"),
        ("SET a r 1 R 2", "r is given twice"),
        ("SET a colour red", "a keyspace has no field 'colour'"),
        ("SET a ttl soon", "ttl: "),
        ("SET a ttl 0s", "ttl cannot be '0s'"),
        ("SET a db 16", "db cannot be '16'"),
        ("SET a copies 2", "all keyspaces have the same replication factor"),
        ("SET a eviction allkeys-lru", "a keyspace cannot evict"),
        ("SET a durability memory", "durability cannot be 'memory'"),
        ("SET a durability interval dw 1", "dw must be 0"),
        (&format!("SET {}", "p".repeat(65)), "the prefix has 65 bytes"),
        ("DROP a ttl 1s", "DROP takes a prefix and db"),
        ("DROP a", "there is no such keyspace"),
        ("MAKE a", "KEYSPACE cannot be 'MAKE'"),
    ] {
        let reply = configure(&mut fleet.nodes[0], &mut map, words);
        assert!(reply.starts_with(&format!("-ERR {error}")), "{words}: {reply}");
    }
    assert!(map.settings().is_empty());
}

#[test]
fn there_are_at_most_64_keyspaces() {
    let (mut node, mut map) = (Cluster::new(1, 0), Membership::default());
    let mut is_done = |words: &str| configure(&mut node, &mut map, words).starts_with("prefix ");
    assert!((0..64).all(|number| is_done(&format!("SET {number}:"))));
    assert!(!is_done("SET 64:") && is_done("SET 63: ttl 1s"));
    assert!(is_done("DROP 0:") && is_done("SET 64:"));
}

#[test]
fn a_change_that_weakens_a_guarantee_says_so() {
    let (mut fleet, _) = fleet_with(&[]);
    let mut map = Membership::default();
    for (words, expected) in [
        ("SET a pw 2", &[][..]),
        ("SET a", &["PR or PW falls"]),
        ("SET a preset read-mostly", &["reads with R = 1 can miss earlier writes with W = 2"]),
        ("SET a r 1 w 2", &["R + W is not above N (1 + 2, 3)", "W falls from 3 to 2"]),
        ("SET b preset cart", &["a node that is cut off keeps serving"]),
        ("SET c preset timestamp ttl 1h", &["only the last by the nodes' clocks is kept", "now expire after 1h"]),
        ("SET c preset timestamp ttl 2h", &[]),
        ("SET d durability interval", &["acknowledged before they are on stable storage"]),
        ("SET e w 3", &[]),
        ("DROP e", &["W falls from 3 to 2"]),
    ] {
        let reply = configure(&mut fleet.nodes[0], &mut map, words);
        let warnings = reply.split_once(" warnings").unwrap().1;
        assert_eq!(warnings.is_empty(), expected.is_empty(), "{words}: {warnings}");
        assert!(expected.iter().all(|text| warnings.contains(text)), "{words}: {warnings}");
    }
}

#[test]
fn a_new_value_gets_the_default_time_to_live() {
    let (mut node, client) = node_with(&["s: ttl 100s"]);
    let (mut fleet, [at, ..]) = fleet_with(&["s: ttl 100s"]);
    for (commands, ttl) in [
        ("SET s:1 v; TTL s:1", 100),
        ("SET s:1 v EX 500; TTL s:1", 500),
        ("SET s:1 w KEEPTTL; APPEND s:1 x; TTL s:1", 500),
        ("PERSIST s:1; APPEND s:1 y; TTL s:1", -1),
        ("GETSET s:1 v; TTL s:1", 100),
        ("INCR s:2; TTL s:2", 100),
        ("SET s:3 v NX; TTL s:3", 100),
        ("SET s:4 v KEEPTTL; TTL s:4", 100),
        ("MSET s:5 v other v; TTL s:5", 100),
        ("TTL other", -1),
        ("DYN.PUT s:6 v; TTL s:6", 100),
        ("MULTI; SET s:7 v; EXEC; TTL s:7", 100),
        ("SELECT 1; SET s:1 v; TTL s:1", -1),
    ] {
        let expected = Some(format!(":{ttl}|"));
        assert_eq!(node.ask(client, commands).pop(), expected, "{commands} on a standalone node");
        assert_eq!(fleet.ask(at, commands).pop(), expected, "{commands}");
    }
}

#[test]
fn the_request_wins_over_the_connection_and_that_over_the_keyspace() {
    let (mut fleet, [client, ..]) = fleet_with(&["all: preset read-mostly"]);
    assert_eq!(fleet.ask(client, "SET all:1 v; WAIT 0 0"), ["+OK|", ":1|"], "WAIT covers the node's W too");
    fleet.cut_off(2);
    fleet.publish();
    let mut first_word = |commands: &str| flat(&fleet.ask(client, commands).pop().unwrap())[..3].to_owned();
    assert_eq!(first_word("SET other v"), "+OK");
    assert_eq!(first_word("SET all:1 w"), "-NO");
    assert_eq!(first_word("DYN.CONSISTENCY W 2; SET all:1 w"), "+OK");
    assert_eq!(first_word("DYN.PUT all:1 w W 3"), "-NO");
}

#[test]
fn a_node_that_is_cut_off_serves_only_the_keyspaces_that_allow_it() {
    let (mut fleet, [client, ..]) = fleet_with(&["cart: preset cart", "read: preset read-mostly"]);
    assert_eq!(fleet.ask(client, "SET read:1 v"), ["+OK|"]);
    fleet.cut_off(0);
    fleet.publish();
    assert_eq!(fleet.ask(client, "SET cart:1 v; GET cart:1; WAIT 0 0"), ["+OK|", &bulk("v"), ":0|"]);
    assert_eq!(fleet.ask(client, "GET read:1"), [bulk("v")]);
    for command in ["GET other", "SET other v", "INCR cart:2"] {
        assert!(fleet.ask(client, command)[0].starts_with("-NOQUORUM"), "{command}");
    }
}

#[test]
fn the_last_writer_wins_across_a_network_partition_and_the_loser_is_counted() {
    let (mut fleet, [alone, other, third]) = fleet_with(&["lww: preset cart conflicts lww", "both: preset cart"]);
    fleet.cut_off(0);
    fleet.publish();
    assert_eq!(fleet.ask(alone, "SET lww:1 early; SET both:1 early; SET lww:2 early"), ["+OK|"; 3]);
    fleet.nodes.iter_mut().for_each(|node| node.now.unix_ms += 1000);
    assert_eq!(fleet.ask(other, "SET lww:1 late; SET both:1 late; DEL lww:2"), ["+OK|", "+OK|", ":0|"]);
    fleet.heal();
    fleet.settle();
    assert_eq!(siblings(&mut fleet, third, "both:1"), ["late", "early"]);
    assert_eq!(siblings(&mut fleet, third, "lww:1"), ["late"]);
    assert_eq!(siblings(&mut fleet, third, "lww:2"), [""; 0], "a DEL wins although it found nothing");
    let discarded = total(&mut fleet, r#"annulus_lww_discarded_total{keyspace="lww:""#);
    assert!((2..=6).contains(&discarded), "each of two writes counts on 1 to N replicas: {discarded}");
    assert_eq!(total(&mut fleet, r#"annulus_lww_discarded_total{keyspace="both:""#), 0);
    let listed = flat(&fleet.ask(alone, "DYN.ADMIN KEYSPACES").remove(0));
    assert!(listed.contains(r#""lww:": concurrent writes were discarded"#), "{listed}");
    assert!(listed.contains(r#""both:": concurrent writes have left siblings"#), "{listed}");
}

#[test]
fn writes_with_a_stale_context_leave_no_siblings_under_last_writer_wins() {
    let (mut fleet, [client, ..]) = fleet_with(&["lww: conflicts lww"]);
    let empty = |key: &str, value: &str| {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, &["DYN.PUT", key, value, "CONTEXT", ""]);
        bytes
    };
    for (key, expected) in [("lww:1", &["second"][..]), ("other", &["second", "first"])] {
        fleet.nodes[0].clients[client.1].wire.extend([empty(key, "first"), empty(key, "second")].concat());
        assert_eq!(fleet.ask(client, "").len(), 2);
        assert_eq!(siblings(&mut fleet, client, key), expected);
    }
}

#[test]
fn an_interval_keyspace_is_acknowledged_before_its_commit() {
    let (mut fleet, [at, ..]) = fleet_with(&["fast: durability interval"]);
    assert_eq!(fleet.ask(at, "SET warm up; INCR warm:1; WAITAOF 0 0 0")[2], "*2|:1|:1|");
    fleet.nodes.iter_mut().for_each(|node| node.completions_max = 0);
    let waiting = ["SET other v", "INCR fast:2", "DYN.PUT fast:3 v DW 1"].map(|command| {
        let client = fleet.nodes[0].connect(0);
        fleet.nodes[0].say(client, command);
        client
    });
    fleet.nodes[0].say(at.1, "SET fast:1 v; WAITAOF 0 0 0");
    (0..50).for_each(|_| _ = fleet.turn());
    assert_eq!(fleet.nodes[0].replies(at.1), ["+OK|", "*2|:0|:0|"]);
    assert!(waiting.iter().all(|client| fleet.nodes[0].replies(*client).is_empty()), "these wait for the disk");
    fleet.nodes.iter_mut().for_each(|node| node.completions_max = usize::MAX);
    fleet.settle();
    assert!(waiting.iter().all(|client| !fleet.nodes[0].replies(*client)[0].starts_with('-')));
}

#[test]
fn an_interval_keyspace_works_on_a_standalone_node() {
    let (mut node, client) = node_with(&["fast: durability interval"]);
    assert_eq!(node.ask(client, "SET fast:0 v; SET fast:1 v; SET fast:2 v"), ["+OK|"; 3]);
    node.completions_max = 0;
    node.say(client, "SET fast:0 w; SET fast:1 w; SET fast:2 w; GET fast:1; SET other v");
    (0..20).for_each(|turn| node.turns(turn % 2, 1));
    assert_eq!(node.replies(client), ["+OK|", "+OK|", "+OK|", &bulk("w")]);
    let exact = ["INCR fast:3", "SET fast:4 v NX", "DEL fast:0"].map(|command| {
        let client = node.connect(0);
        node.say(client, command);
        client
    });
    (0..20).for_each(|turn| node.turns(turn % 2, 1));
    assert!(exact.iter().all(|client| node.replies(*client).is_empty()), "exact commands wait for the disk");
}

#[test]
fn the_use_of_a_keyspace_is_counted_and_its_prefix_is_escaped() {
    let (mut fleet, [client, ..]) = fleet_with(&["a\"\\\u{7}"]);
    let commands = "SET a\"\\\u{7}1 12345; GET a\"\\\u{7}1; MGET a\"\\\u{7}1 a\"\\\u{7}2 other; SET other v";
    assert_eq!(fleet.ask(client, commands).len(), 4);
    let labels = r#"{keyspace="a\\\"\\\\\\x07",db="0"}"#;
    let counts = ["reads", "writes"].map(|name| total(&mut fleet, &format!("annulus_keyspace_{name}_total{labels}")));
    assert_eq!(counts, [3, 1]);
    let listed = flat(&fleet.ask(client, "DYN.ADMIN KEYSPACES").remove(0));
    assert!(listed.contains(r#"prefix a\"\\\x07 db 0 reads 3 writes 1 "#), "{listed}");
}

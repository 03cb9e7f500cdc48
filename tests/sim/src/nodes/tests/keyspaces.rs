//! Keyspaces in a cluster: their admin commands, and the effect of each field of a policy.

use annulus::node::telemetry::metrics;
use annulus_cluster::placement::route::Routes;

use super::connections::{Client, bulk};
use super::scripted::{LASTING, cluster, three_nodes};
use crate::clock::MILLISECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

/// A reply's texts and numbers, separated by blanks.
fn flat(reply: &str) -> String {
    let is_header = |part: &&str| part.starts_with(['*', '%', '$']) && *part != "$-1";
    let parts = reply.split_terminator(' ').filter(|part| !is_header(part));
    parts.map(|part| part.strip_prefix(':').unwrap_or(part).replace("$-1", "-")).collect::<Vec<_>>().join(" ")
}

fn configure(world: &mut World, client: Client, words: &str) -> String {
    flat(&world.ask_last(client, &format!("DYN.ADMIN KEYSPACE {words}")))
}

/// Three nodes with these keyspaces, and a client of each.
pub(super) fn with_keyspaces(keyspaces: &[&str]) -> (World, [Client; 3]) {
    let (mut world, clients) = cluster(1);
    for words in keyspaces {
        assert!(configure(&mut world, clients[0], &format!("SET {words}")).starts_with("prefix "), "{words}");
    }
    (world, clients)
}

/// The sum of a counter over all nodes.
fn total(world: &World, name: &str) -> u64 {
    let of_node = |node: usize| {
        let text = metrics::render(&world.node(node).metrics);
        let lines = text.lines().filter(|line| line.starts_with(name));
        lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>()
    };
    (0..3).map(of_node).sum()
}

/// The values in the reply of a DYN.GET that asks all replicas.
fn siblings(world: &mut World, client: Client, key: &str) -> Vec<String> {
    let reply = flat(&world.ask(client, &format!("DYN.GET {key} R 3")).remove(0));
    reply.split(' ').skip(1).map(str::to_owned).collect()
}

#[test]
fn the_longest_prefix_of_the_database_gives_the_policy() {
    let (mut world, [client, ..]) =
        with_keyspaces(&["s: preset timestamp ttl 30min", "s:hot: preset read-mostly index hash", "s: db 2 w 1 pw 1"]);
    let mut policy = |commands: &str| flat(&world.ask_last(client, commands));
    assert_eq!(
        policy("DYN.KEYSPACE s:1"),
        "prefix s: db 0 preset timestamp n 3 r 2 w 2 pr 0 pw 0 dw 2 when_cut_off refuse conflicts lww durability sync \
         ttl 30min index auto cut_off_after 1s compression none"
    );
    assert_eq!(
        policy("DYN.KEYSPACE s:hot:1"),
        "prefix s:hot: db 0 preset read-mostly n 3 r 1 w 3 pr 0 pw 0 dw 3 when_cut_off refuse conflicts siblings \
         durability sync ttl - index hash cut_off_after 1s compression none"
    );
    assert!(policy("DYN.KEYSPACE s").starts_with("prefix - db 0 preset - n 3 r 2 w 2 "));
    assert!(policy("SELECT 2; DYN.KEYSPACE s:1").starts_with("prefix s: db 2 preset - n 3 r 2 w 1 pr 0 pw 1 dw 1 "));
}

#[test]
fn bad_input_is_refused_by_name_and_changes_nothing() {
    let (mut world, [client, ..]) = cluster::<3>(1);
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
        ("SET a cut-off-after soon", "cut-off-after: "),
        ("SET a cut-off-after 124ms", "cut-off-after cannot be '124ms'"),
        ("SET a cut-off-after 66s", "cut-off-after cannot be '66s'"),
        ("DROP a cut-off-after 1s", "DROP takes a prefix and db"),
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
        let reply = configure(&mut world, client, words);
        assert!(reply.starts_with(&format!("-ERR {error}")), "{words}: {reply}");
    }
    assert!(world.node(0).view.get().routes.keyspaces().list().is_empty());
}

#[test]
fn a_change_that_weakens_a_guarantee_says_so() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    for (words, expected) in [
        ("SET a pw 2", &[][..]),
        ("SET a", &["PR or PW falls"]),
        ("SET a preset read-mostly", &["reads with R = 1 can miss earlier writes with W = 2"]),
        ("SET a r 1 w 2", &["R + W is not above N (1 + 2, 3)", "W falls from 3 to 2"]),
        ("SET b preset cart", &["a node that is cut off keeps serving"]),
        ("SET b preset cart cut-off-after 125ms", &["if other nodes pause for 125 ms"]),
        ("SET b cut-off-after 125ms", &[]),
        ("SET f cut-off-after 125ms", &["no effect without `when-cut-off serve`"]),
        ("SET c preset timestamp ttl 1h", &["only the last by the nodes' clocks is kept", "now expire after 1h"]),
        ("SET c preset timestamp ttl 2h", &[]),
        ("SET d durability interval", &["acknowledged before they are on stable storage"]),
        ("SET e w 3", &[]),
        ("DROP e", &["W falls from 3 to 2"]),
    ] {
        let reply = configure(&mut world, client, words);
        let warnings = reply.split_once(" warnings").unwrap().1.rsplit_once(" cut_off_after ").unwrap().0;
        assert_eq!(warnings.is_empty(), expected.is_empty(), "{words}: {warnings}");
        assert!(expected.iter().all(|text| warnings.contains(text)), "{words}: {warnings}");
    }
}

#[test]
fn a_new_value_gets_the_default_time_to_live() {
    // A sole founder is standalone until another node starts.
    let mut node = World::scripted(Shape { founders: 1, ..three_nodes() });
    node.machines[0].cores = 2;
    node.start(0);
    node.run_to("the first node", |node| node.unsettled(1).is_none()).unwrap();
    let standalone = node.client(0, 0);
    configure(&mut node, standalone, "SET s: ttl 100s");
    let (mut world, [client, ..]) = with_keyspaces(&["s: ttl 100s"]);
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
        let expected = Some(format!(":{ttl}"));
        assert_eq!(node.ask(standalone, commands).pop(), expected, "{commands} on a standalone node");
        assert_eq!(world.ask(client, commands).pop(), expected, "{commands}");
    }
}

#[test]
fn the_request_wins_over_the_connection_and_that_over_the_keyspace() {
    let (mut world, [client, ..]) = with_keyspaces(&["all: preset read-mostly"]);
    assert_eq!(world.ask(client, "SET all:1 v; WAIT 0 0"), ["+OK", ":1"], "WAIT covers the node's W too");
    world.isolate(2);
    let mut first_word = |commands: &str| flat(&world.ask_last(client, commands))[..3].to_owned();
    assert_eq!(first_word("SET other v"), "+OK");
    assert_eq!(first_word("SET all:1 w"), "-NO");
    assert_eq!(first_word("DYN.CONSISTENCY W 2; SET all:1 w"), "+OK");
    assert_eq!(first_word("DYN.PUT all:1 w W 3"), "-NO");
}

#[test]
fn a_node_that_is_cut_off_serves_only_the_keyspaces_that_allow_it() {
    let (mut world, [client, ..]) = with_keyspaces(&["cart: preset cart", "read: preset read-mostly"]);
    assert_eq!(world.ask(client, "SET read:1 v"), ["+OK"]);
    world.isolate(0);
    assert_eq!(world.ask(client, "SET cart:1 v; GET cart:1; WAIT 0 0"), ["+OK", &bulk("v"), ":0"]);
    assert_eq!(world.ask(client, "GET read:1"), [bulk("v")]);
    for command in ["GET other", "SET other v", "INCR cart:2"] {
        assert!(world.ask(client, command)[0].starts_with("-NOQUORUM"), "{command}");
    }
}

#[test]
fn the_last_writer_wins_across_a_network_partition_and_the_loser_is_counted() {
    let (mut world, [alone, other, third]) = with_keyspaces(&["lww: preset cart conflicts lww", "both: preset cart"]);
    world.isolate(0);
    assert_eq!(world.ask(alone, "SET lww:1 early; SET both:1 early; SET lww:2 early"), ["+OK"; 3]);
    assert_eq!(world.ask(other, "SET lww:1 late; SET both:1 late; DEL lww:2"), ["+OK", "+OK", ":0"]);
    world.reconnect();
    assert_eq!(siblings(&mut world, third, "both:1"), ["late", "early"]);
    assert_eq!(siblings(&mut world, third, "lww:1"), ["late"]);
    assert_eq!(siblings(&mut world, third, "lww:2"), [""; 0], "a DEL wins although it found nothing");
    let discarded = total(&world, r#"annulus_lww_discarded_total{keyspace="lww:""#);
    assert!((2..=6).contains(&discarded), "each of two writes counts on 1 to N replicas: {discarded}");
    assert_eq!(total(&world, r#"annulus_lww_discarded_total{keyspace="both:""#), 0);
    let listed = flat(&world.ask(alone, "DYN.ADMIN KEYSPACES").remove(0));
    assert!(listed.contains(r#""lww:": concurrent writes were discarded"#), "{listed}");
    assert!(listed.contains(r#""both:": concurrent writes have left siblings"#), "{listed}");
}

#[test]
fn writes_with_a_stale_context_leave_no_siblings_under_last_writer_wins() {
    let (mut world, [client, ..]) = with_keyspaces(&["lww: conflicts lww"]);
    for (key, expected) in [("lww:1", &["second"][..]), ("other", &["second", "first"])] {
        for value in ["first", "second"] {
            world.say_bytes(client, &["DYN.PUT", key, value, "CONTEXT", ""].map(str::as_bytes));
        }
        assert_eq!(world.receive(client, 2).len(), 2);
        assert_eq!(siblings(&mut world, client, key), expected);
    }
}

#[test]
fn an_interval_keyspace_is_acknowledged_before_its_commit() {
    let (mut world, [client, ..]) = with_keyspaces(&["fast: durability interval"]);
    assert_eq!(world.ask(client, "SET warm up; INCR warm:1; WAITAOF 0 0 0")[2], "*2 :1 :1");
    world.machines.iter_mut().for_each(|machine| machine.slow_disk = (LASTING, 200 * MILLISECOND));
    let waiting = ["SET other v", "INCR fast:2", "DYN.PUT fast:3 v DW 1"].map(|command| {
        let client = world.client(0, 0);
        world.say(client, command);
        client
    });
    world.say(client, "SET fast:1 v; WAITAOF 0 0 0");
    world.run_for(50 * MILLISECOND);
    assert_eq!(world.replies(client), ["+OK", "*2 :0 :0"]);
    assert!(waiting.iter().all(|client| world.replies(*client).is_empty()), "these wait for the disk");
    world.reconnect();
    assert!(waiting.iter().all(|client| !world.receive(*client, 1)[0].starts_with('-')));
}

#[test]
fn the_use_of_a_keyspace_is_counted_and_its_prefix_is_escaped() {
    let (mut world, [client, ..]) = with_keyspaces(&["a\"\\\u{7}"]);
    let commands = "SET a\"\\\u{7}1 12345; GET a\"\\\u{7}1; MGET a\"\\\u{7}1 a\"\\\u{7}2 other; SET other v";
    assert_eq!(world.ask(client, commands).len(), 4);
    let labels = r#"{keyspace="a\\\"\\\\\\x07",db="0"}"#;
    let counts = ["reads", "writes"].map(|name| total(&world, &format!("annulus_keyspace_{name}_total{labels}")));
    assert_eq!(counts, [3, 1]);
    let listed = flat(&world.ask(client, "DYN.ADMIN KEYSPACES").remove(0));
    assert!(listed.contains(r#"prefix a\"\\\x07 db 0 reads 3 writes 1 "#), "{listed}");
}

#[test]
fn deletes_that_wait_for_all_replicas_stay_exact() {
    let (mut world, [first, second, _]) = with_keyspaces(&["all: preset read-mostly"]);
    assert_eq!(world.ask(first, "SET all:1 v"), ["+OK"]);
    world.isolate(2);
    for client in [first, second] {
        world.say(client, "DEL all:1");
    }
    world.run_for(5 * MILLISECOND);
    world.reconnect();
    let mut replies = [first, second].map(|client| world.receive(client, 1).remove(0));
    replies.sort();
    assert_eq!(replies, [":0", ":1"]);
}

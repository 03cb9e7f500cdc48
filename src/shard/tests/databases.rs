//! Databases: each has its own keys, for every command and wherever it is executed.

use std::collections::BTreeSet;

use annulus_object::Database;

use super::nodes::Fleet;
use super::*;

/// The keys that KEYS has told, ascending.
fn keys(reply: &str) -> Vec<String> {
    let mut keys: Vec<String> = reply.split('|').skip(2).step_by(2).map(str::to_owned).collect();
    keys.sort();
    keys
}

/// The keys that a full SCAN iteration returns.
fn scanned(cluster: &mut Cluster, client: usize) -> Vec<String> {
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    for _ in 0..1000 {
        let said = cluster.ask(client, &format!("SCAN {cursor} COUNT 7")).remove(0);
        let (head, rest) = said.strip_prefix("*2|").unwrap().split_once("|*").unwrap();
        cursor = head.split_once('|').unwrap().1.to_owned();
        found.extend(keys(rest.split_once('|').map_or("", |_| rest)));
        if cursor == "0" {
            return found.into_iter().collect();
        }
    }
    panic!("a chain of cursors has no end");
}

#[test]
fn each_database_has_its_own_keys() {
    for cache_bytes in [0, 1 << 20] {
        let mut cluster = Cluster::new(2, cache_bytes);
        let [client, other] = [0, 1].map(|core| cluster.connect(core));
        let (here, there) = (key_of(0, 0), key_of(1, 0));
        // In one pipeline, so that what follows a SELECT was looked at before it.
        cluster.expect(
            client,
            &format!("SET {here} zero; SET {there} zero; SELECT 3; GET {here}; SET {here} three; MSET {there} three x 1; GET {here}"),
            &["+OK|", "+OK|", "+OK|", "$-1|", "+OK|", "+OK|", "$5|three|"],
        );
        cluster.expect(
            client,
            &format!("SELECT 0; GET {here}; MGET {here} {there} x; SELECT 3; MGET {here} {there} x; EXISTS x {here} y"),
            &["+OK|", "$4|zero|", "*3|$4|zero|$4|zero|$-1|", "+OK|", "*3|$5|three|$5|three|$1|1|", ":2|"],
        );
        cluster.expect(
            client,
            "INCR n; EXPIRE n 100; TTL n; APPEND x 2; GETSET x 5; SET gone 1 PX 5; STRLEN x; TYPE x; DEL n gone",
            &[":1|", ":1|", ":100|", ":2|", "$2|12|", "+OK|", ":1|", "+string|", ":2|"],
        );
        let [mut three, mut zero] =
            [vec![here.clone(), there.clone(), "x".to_owned()], vec![here.clone(), there.clone()]];
        three.sort();
        zero.sort();
        cluster.expect(other, "SELECT 3", &["+OK|"]);
        for asks in [client, other] {
            let said = cluster
                .ask(asks, "DBSIZE; KEYS *; KEYS ?; SELECT 0; DBSIZE; KEYS *; SELECT 7; DBSIZE; KEYS *; RANDOMKEY");
            assert_eq!((said[0].as_str(), said[2].as_str(), said[4].as_str()), (":3|", "*1|$1|x|", ":2|"));
            assert_eq!((keys(&said[1]), keys(&said[5])), (three.clone(), zero.clone()));
            assert_eq!(said[7..], [":0|", "*0|", "$-1|"]);
            for (database, expected) in [(0, &zero), (3, &three), (7, &Vec::new())] {
                cluster.expect(asks, &format!("SELECT {database}"), &["+OK|"]);
                assert_eq!(&scanned(&mut cluster, asks), expected);
                let random: BTreeSet<String> = cluster.ask(asks, &"RANDOMKEY;".repeat(60)).into_iter().collect();
                let random: Vec<String> =
                    random.iter().filter_map(|said| said.split('|').nth(1)).map(str::to_owned).collect();
                assert!(random.iter().all(|key| key.is_empty() || expected.contains(key)), "{random:?}");
                assert_eq!(random.len(), expected.len().max(1), "each comes up sooner or later");
            }
            cluster.expect(asks, "SELECT 3", &["+OK|"]);
        }
        cluster.cores.iter_mut().for_each(|core| core.shard.publish());
        let info = cluster.ask(client, "INFO keyspace; CLIENT INFO; RESET; CLIENT INFO; DBSIZE");
        assert!(info[0].contains("db0:keys=2,expires=0,avg_ttl=0|db3:keys=3,expires=0,"), "{info:?}");
        assert!(info[1].contains(" db=3 ") && info[3].contains(" db=0 ") && info[4] == ":2|", "{info:?}");
    }
}

#[test]
fn flushdb_deletes_one_database() {
    let mut cluster = Cluster::new(2, 0);
    let [client, other] = [0, 1].map(|core| cluster.connect(core));
    for database in [0, 1, 2] {
        cluster.expect(client, &format!("SELECT {database}"), &["+OK|"]);
        let set: String = (0..3000).map(|number| format!("SET key:{number} {database};")).collect();
        assert!(cluster.ask(client, &set).iter().all(|said| said == "+OK|"));
    }
    // The client's writes before FLUSHDB are deleted, and those after it stay.
    cluster.expect(
        client,
        "SELECT 1; SET before 1; FLUSHDB; SET behind 1; DBSIZE; KEYS *",
        &["+OK|", "+OK|", "+OK|", "+OK|", ":1|", "*1|$6|behind|"],
    );
    cluster.expect(
        other,
        "DBSIZE; FLUSHDB ASYNC; DBSIZE; SELECT 2; DBSIZE",
        &[":3000|", "+OK|", ":0|", "+OK|", ":3000|"],
    );
    cluster.expect(
        other,
        "GET key:5; FLUSHDB NOW; FLUSHALL; DBSIZE; SELECT 1; DBSIZE",
        &["$1|2|", "-ERR syntax error|", "+OK|", ":0|", "+OK|", ":0|"],
    );
    cluster.expect(other, "SELECT 0; SET a 1; FLUSHDB; DBSIZE", &["+OK|", "+OK|", "+OK|", ":0|"]);
    assert!(cluster.cores.iter().all(|core| core.shard.routing.is_idle() && core.shard.core.jobs.is_empty()));
}

#[test]
fn databases_are_numbered_as_in_redis() {
    let mut cluster = Cluster::new(1, 0);
    let client = cluster.connect(0);
    let (range, number) = ("-ERR DB index is out of range|", "-ERR value is not an integer or out of range|");
    cluster.expect(
        client,
        "SELECT 15; SELECT 16; SELECT -1; SELECT x; SELECT 99999999999; CONFIG GET databases; SET a 1",
        &["+OK|", range, range, number, number, "*2|$9|databases|$2|16|", "+OK|"],
    );
    let said = cluster.ask(client, "HELLO 2; GET a; SELECT 0; GET a");
    assert_eq!(said[1..], ["$1|1|", "+OK|", "$-1|"], "HELLO leaves the database as it is");
}

/// A stored name is nobody's business, and nobody meets another's by it.
#[test]
fn a_key_may_look_like_a_stored_name() {
    let mut cluster = Cluster::new(2, 0);
    let client = cluster.connect(0);
    let mut name = Vec::new();
    Database::new(3).unwrap().push_name(b"k", &mut name);
    let say = |cluster: &mut Cluster, command: &[&[u8]]| {
        let wire = &mut cluster.clients[client].wire;
        wire.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
        for arg in command {
            wire.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            wire.extend_from_slice(arg);
            wire.extend_from_slice(b"\r\n");
        }
        cluster.settle();
        cluster.replies(client)
    };
    cluster.expect(
        client,
        "SELECT 3; SET k three; CONFIG SET slowlog-log-slower-than 0; GET k; SELECT 0",
        &["+OK|", "+OK|", "+OK|", "$5|three|", "+OK|"],
    );
    for command in [&[&b"GET"[..], &name][..], &[b"MGET", &name], &[b"DEL", &name]] {
        assert!(["$-1|", "*1|$-1|", ":0|"].contains(&say(&mut cluster, command)[0].as_str()));
    }
    assert_eq!(say(&mut cluster, &[b"SET", &name, b"zero"]), ["+OK|"]);
    assert_eq!(say(&mut cluster, &[b"GET", &name]), ["$4|zero|"]);
    cluster.expect(client, "DBSIZE; SELECT 3; DBSIZE; GET k", &[":1|", "+OK|", ":1|", "$5|three|"]);
    let slow = cluster.ask(client, "SLOWLOG GET -1").remove(0);
    assert!(slow.contains("|*2|$3|GET|$1|k|"), "{slow}");
    let long = vec![b'k'; usize::from(u16::MAX) - Database::NAME_BYTES + 1];
    assert_eq!(say(&mut cluster, &[b"SET", &long, b"x"]), ["-ERR the key has 65527 bytes; a key has at most 65526|"]);
    assert_eq!(say(&mut cluster, &[b"MSET", &long, b"x"]), ["-ERR a key has 65527 bytes; a key has at most 65526|"]);
    assert_eq!(say(&mut cluster, &[b"SET", &long[1..], b"x"]), ["+OK|"]);
    assert_eq!(say(&mut cluster, &[b"STRLEN", &long[1..]]), [":1|"]);
}

#[test]
fn flushdb_repeats_deletes_that_end_in_doubt() {
    let counters = |fleet: &Fleet, node: usize| fleet.nodes[node].cores[0].shard.execution.protocol_counters();
    let accepts = |fleet: &Fleet| (0..3).map(|node| counters(fleet, node).puts).sum::<u64>();
    let run_until = |fleet: &mut Fleet, holds: &dyn Fn(&Fleet) -> bool| {
        assert!((0..10_000).any(|_| (fleet.turn(), holds(fleet)).1));
    };
    let mut fleet = Fleet::new(3, 1);
    let at = (0, fleet.nodes[0].connect(0));
    assert_eq!(fleet.ask(at, "SELECT 5; INCR a"), ["+OK|", ":1|"]);
    let before = accepts(&fleet);
    fleet.nodes[0].say(at.1, "FLUSHDB");
    run_until(&mut fleet, &|fleet| accepts(fleet) > before);
    fleet.nodes.iter().for_each(|node| super::failures::fail_next(node, 0));
    run_until(&mut fleet, &|fleet| counters(fleet, 0).in_doubt > 0);
    assert_eq!(fleet.ask(at, "DBSIZE"), ["+OK|", ":0|"]);
}

/// Many programs send SELECT and do not look at the answer.
#[test]
fn a_member_that_is_not_upgraded_keeps_everybody_in_database_0() {
    let mut fleet = Fleet::new(3, 1);
    fleet.old = Some(2);
    fleet.publish();
    let client = (0, fleet.nodes[0].connect(0));
    assert_eq!(fleet.ask(client, "SET session 1"), ["+OK|"]);
    let said = fleet.ask(client, "SELECT 1; SET cache x; MGET a b; FLUSHDB; DBSIZE; PING; SELECT 0; GET session");
    assert!(
        said[0].starts_with("-ERR databases other than 0 need all members") && said[0].contains("000000000003"),
        "{said:?}"
    );
    assert!(said[1..5].iter().all(|reply| reply.starts_with("-ERR nothing was done: SELECT")), "{said:?}");
    assert_eq!(said[5..], ["+PONG|", "+OK|", "$1|1|"]);
    // One refusal does not hide another.
    let said = fleet.ask(client, "SELECT 1; MULTI; EXEC; FLUSHDB; SELECT 0; EXISTS session");
    assert!(said[3].starts_with("-ERR nothing was done: SELECT") && said[5] == ":1|", "{said:?}");
    fleet.old = None;
    fleet.publish();
    assert_eq!(fleet.ask(client, "SELECT 1; SET cache x; DBSIZE"), ["+OK|", "+OK|", ":1|"]);
}

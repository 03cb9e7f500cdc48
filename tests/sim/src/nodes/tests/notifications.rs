//! Keyspace notifications: rules K1 to K3. `tests/node/notifications.rs` compares each command's events with Valkey's.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::{Client, array, integer};
use super::interception::MessageKind;
use super::scripted::{cluster, cluster_with, three_nodes};
use crate::clock::{MILLISECOND, SECOND};
use crate::faults::{Kind, Kinds};
use crate::nodes::shape::Shape;
use crate::nodes::{NOTIFICATION_SEEDS, World};
use crate::{Options, run};

const NONE: [&str; 0] = [];

/// Turns classes on, and returns a subscriber at a node.
fn listen(world: &mut World, node: usize, classes: &str) -> Client {
    let client = world.client(node, 0);
    if world.shape.is_standalone() {
        world.set_standalone_event_classes(&format!("E{}", classes.replace('A', "g$lshzxetd")));
        world.ask(client, "PSUBSCRIBE __key*");
        return client;
    }
    assert_eq!(
        world.ask(client, &format!("CONFIG SET notify-keyspace-events E{classes}; PSUBSCRIBE __key*"))[0],
        "+OK"
    );
    client
}

/// The events that have arrived, each as its name and its key.
fn heard(world: &mut World, subscriber: Client) -> Vec<String> {
    let event = |message: &String| {
        let words: Vec<_> = message.split_once("__:").expect(message).1.split(' ').collect();
        format!("{} {}", words[0], words[2])
    };
    world.replies(subscriber).iter().map(event).collect()
}

fn each(count: usize, text: &str) -> Vec<String> {
    (0..count).map(|number| text.replace('#', &format!("{number:04}"))).collect()
}

#[test]
fn the_setting_belongs_to_the_cluster() {
    let (mut world, [first, second, _]) = cluster::<3>(2);
    let setting = |value| [array(&["notify-keyspace-events", value])];
    for (classes, error) in [("En", "no class 'n'"), ("Eq", "Invalid event class")] {
        let replies =
            world.ask(first, &format!("CONFIG SET timeout 900 notify-keyspace-events {classes}; CONFIG GET timeout"));
        assert!(replies[0].contains(error) && replies[1].ends_with(" 0"), "{replies:?}");
    }
    let replies = world.ask(first, "CONFIG SET timeout 900 notify-keyspace-events KEA; CONFIG GET notify* timeout");
    assert_eq!(replies[1], array(&["notify-keyspace-events", "AKE", "timeout", "900"]));
    assert_eq!(world.ask(second, "CONFIG GET notify*"), setting("AKE"));
    assert_eq!(world.ask_last(second, "MULTI; CONFIG SET notify-keyspace-events Ex; EXEC"), "*1 +OK");
    (0..3).for_each(|node| world.lose_power(node));
    world.mend().unwrap();
    let client = world.client(2, 0);
    assert_eq!(world.ask(client, "CONFIG GET notify*"), setting("xE"));
}

#[test]
fn a_key_with_siblings_expires_with_its_last_value() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    let subscriber = listen(&mut world, 2, "x");
    let mut put = |key: &str, value: &str, seconds: &str| {
        world.say_bytes(client, &["DYN.PUT", key, value, "CONTEXT", "", "EX", seconds].map(str::as_bytes));
        super::connections::context_in(&world.receive(client, 1)[0])
    };
    put("expires", "milk", "3");
    put("expires", "bread", "1");
    put("deleted", "milk", "1");
    let context = put("deleted", "bread", "100");
    world.run_for(2 * SECOND);
    world.ask(client, &format!("DYN.DEL deleted CONTEXT {context}"));
    assert!(heard(&mut world, subscriber).is_empty());
    world.run_for(3 * SECOND);
    assert_eq!(heard(&mut world, subscriber), ["expired expires"]);
}

fn check_commands<const NODES: usize>() {
    let (mut world, clients) = cluster::<NODES>(2);
    let subscriber = listen(&mut world, NODES - 1, "Am");
    let large = format!("SET a {}; APPEND a 1; DEL a", "x".repeat(20_000));
    for (commands, events) in [
        ("SET a 1; SET a 2; SET a 3; RENAME a b; INCR a", "set a,set a,set a,rename_from a,rename_to b,incrby a"),
        (&large, "set a,append a,del a"),
        ("RPUSH l 1; LPUSH l 2; RPOP l; LPOP l; LPOP l", "rpush l,lpush l,rpop l,lpop l,del l"),
        ("DYN.PUT a 1 EX 100; DYN.DEL a", "set a,expire a,del a"),
        ("GET a; HGET a f; GET b", "keymiss a,keymiss a"),
        ("SUNION a l", "keymiss a,keymiss l"),
        ("EVAL redis.call('set','a',1)error() 1 a; EVAL redis.call('set','a',1)error() 2 a b", ""),
        ("EVAL redis.call('incr','a')redis.call('incr','b') 1 a", "incrby a,incrby b"),
        ("MULTI; INCR a; EVAL redis.call('del','a')error() 1 a; EXEC", "incrby a"),
        ("MULTI; INCR b; EVAL redis.call('del','a')error() 1 a; EXEC", "incrby b"),
        ("WATCH a; INCR a; MULTI; DEL a; EXEC", "incrby a"),
        ("SELECT 1; SET a 1; FLUSHDB; SELECT 0; FLUSHALL", "set a"),
    ] {
        world.ask(clients[0], commands);
        assert_eq!(heard(&mut world, subscriber).join(","), events, "{NODES} nodes: {commands:.80}");
    }
    let worker = world.client(0, 1);
    world.say(worker, "BLMOVE l m LEFT LEFT 0");
    world.run_for(100 * MILLISECOND);
    world.ask(clients[0], "RPUSH l 1");
    world.run_for(100 * MILLISECOND);
    assert_eq!(heard(&mut world, subscriber), ["rpush l", "lpush m", "lpop l", "del l"]);
}

#[test]
fn only_changes_that_stay_are_announced() {
    check_commands::<1>();
    check_commands::<3>();
}

#[test]
fn commands_that_wait_for_pages_or_a_thread_are_announced_once() {
    let mut world = World::scripted(three_nodes());
    world.long_commands.arguments_max = Some(6);
    world.found().unwrap();
    let (subscriber, clients) = (listen(&mut world, 2, "A"), [0, 1].map(|node| world.client(node, 0)));
    world.ask(clients[0], &format!("SADD s {}", each(600, "member#").join(" ")));
    world.run_for(SECOND);
    world.ask(clients[1], "MULTI; SADD s x; SREM s member0001; SREM s member0400; EXEC; EXPIRE s 100; SPOP s 600");
    assert_eq!(heard(&mut world, subscriber), ["sadd s", "sadd s", "srem s", "srem s", "expire s", "spop s", "del s"]);
}

#[test]
#[ignore = "slow"]
fn seeds_with_events_fields_and_libraries_are_clean() {
    for seed in NOTIFICATION_SEEDS.take(4) {
        let report = run(seed, &Options::whole_nodes());
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.nodes.unwrap().messages > 0, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn libraries_outlast_a_lost_disk() {
    let options = Options { kinds: Kinds::of(&[Kind::Wipe]), ..Options::whole_nodes() };
    let has_lost_disk = |seed| {
        let report = run(seed, &options);
        assert_eq!(report.violation, None, "seed {seed}");
        report.injected.of(Kind::Wipe) > 0
    };
    assert!(NOTIFICATION_SEEDS.skip(1).take(10).any(has_lost_disk));
}

#[test]
#[ignore = "slow"]
fn each_checker_of_the_seeded_workload_finds_a_bug() {
    for (mutation, finding) in [
        (Mutation::EventBeforeCommit, "an event too many"),
        (Mutation::ReadAnswersEarly, " fields of "),
        (Mutation::FunctionRefusedLocally, "a wrong call"),
    ] {
        let options = Options { kinds: Kinds::of(&[Kind::Split]), mutation: Some(mutation), ..Options::whole_nodes() };
        // The first seed has no faults.
        let violation = NOTIFICATION_SEEDS.skip(1).take(40).find_map(|seed| run(seed, &options).violation);
        assert!(violation.as_ref().is_some_and(|it| it.text.contains(finding)), "{mutation:?}: {violation:?}");
    }
}

#[test]
fn the_events_of_a_round_in_flight_count_as_memory() {
    const EVENT_BYTES: u64 = 300 * 4000;
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.ask(client, "CONFIG SET notify-keyspace-events E$; EVAL return 0");
    let memory = |world: &World| world.node(0).metrics.sum(Metric::MemoryBytes);
    let before = memory(&world);
    world.hold(|message| message.kind == MessageKind::Accept);
    let script = b"for i = 1, 300 do redis.call('incr', KEYS[1]) end return 1";
    world.say_bytes(client, &[b"EVAL", script, b"1", &[b'k'; 4000]]);
    world.run_to("the events to count", |world| memory(world) > before + EVENT_BYTES).unwrap();
    assert_eq!(world.replies(client), NONE);
    world.deliver_held();
    assert_eq!(world.receive(client, 1), [":1"]);
    world.run_to("their release", |world| memory(world) < before + EVENT_BYTES).unwrap();
}

fn check_expiry<const NODES: usize>() {
    let (mut world, clients) = cluster::<NODES>(2);
    world.ask(clients[0], &each(150, "SET cold# 1 EX 6").join("; "));
    // After a restart the names are only on the disk.
    (0..NODES).for_each(|node| world.lose_power(node));
    world.mend().unwrap();
    let (subscriber, client) = (listen(&mut world, 0, "x"), world.client(0, 0));
    world.ask(client, "SET renewed 1 PX 500; PERSIST renewed; SET deleted 1 PX 500; DEL deleted");
    world.ask(client, &each(150, "HSET hot# f v; PEXPIRE hot# 500").join("; "));
    world.run_for(7 * SECOND);
    let mut events = heard(&mut world, subscriber);
    events.sort();
    assert_eq!(events, [each(150, "expired cold#"), each(150, "expired hot#")].concat());
    assert_eq!((world.count(Metric::KeyspaceEvents), world.count(Metric::KeyspaceEventsDropped)), (300, 0));
}

#[test]
#[ignore = "slow"]
fn each_expiry_is_announced_once() {
    check_expiry::<1>();
    check_expiry::<3>();
}

fn check_expiry_before_write<const NODES: usize>() {
    let (mut world, clients) = cluster::<NODES>(2);
    let subscribers = [0, NODES - 1].map(|node| listen(&mut world, node, "x$"));
    world.run_for(SECOND);
    let writes = [
        ("INCR k", "incrby k"),
        ("SET k 2", "set k"),
        ("SET k 2 NX", "set k"),
        ("EVAL <calls> 2 other k GET,other INCR,k", "incrby k"),
        ("EVAL <calls> 0 INCR,k", "incrby k"),
    ];
    // After the longer pause a replica has announced the expiry already.
    for pause in [13 * MILLISECOND, 400 * MILLISECOND] {
        for (client, (write, event)) in clients.into_iter().flat_map(|client| writes.map(|write| (client, write))) {
            world.say(client, "SET k 1 PX 10");
            world.run_for(pause);
            world.receive(client, 1);
            world.ask(client, write);
            world.run_for(300 * MILLISECOND);
            for subscriber in subscribers {
                assert_eq!(heard(&mut world, subscriber), ["set k", "expired k", event], "{write} after {pause}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_expiry_is_announced_once_and_before_the_write_that_meets_it() {
    check_expiry_before_write::<1>();
    check_expiry_before_write::<3>();
    check_expiry_before_write::<5>();
}

#[test]
#[ignore = "slow"]
fn expired_fields_are_announced_when_they_are_removed() {
    let (mut world, _) = World::founded(three_nodes(), "large").unwrap();
    let client = world.client(0, 0);
    world.ask(client, &format!("HSET small f 1 g 1; HSET large f 1 {}", each(600, "field# 1").join(" ")));
    let subscriber = listen(&mut world, 1, "h");
    world.ask(client, "HPEXPIRE small 100 FIELDS 1 f");
    world.ask(client, "HPEXPIRE large 100 FIELDS 1 f");
    world.run_to_count(Metric::FieldsSwept, 1).unwrap();
    world.run_for(SECOND);
    world.ask(client, "HSET small g 2");
    assert_eq!(
        heard(&mut world, subscriber),
        ["hexpire small", "hexpire large", "hexpired small", "hexpired large", "hset small"]
    );
    for write in
        ["HSET small f 1", "HSETNX small f 1", "HSETEX small FIELDS 1 f 1", "HINCRBY small f 1", "HDEL small f"]
    {
        world.ask(client, "HSETEX small PX 100 FIELDS 1 f 1");
        // The write may come before or after the field's timer.
        world.run_for(100 * MILLISECOND);
        world.ask(client, write);
        world.run_for(6 * SECOND);
        let events = heard(&mut world, subscriber);
        assert_eq!(events.iter().filter(|event| *event == "hexpired small").count(), 1, "{write}: {events:?}");
    }
}

#[test]
fn a_field_beyond_the_memory_for_timers_expires_without_a_timely_event() {
    const HASHES: u64 = 150;
    let (mut world, [client]) = cluster_with::<1>(1, &[("memory-limit", "16mb")]);
    let subscriber = listen(&mut world, 0, "h");
    let key = |number: u64| format!("{number:08000}");
    for number in 0..HASHES {
        let key = key(number);
        world.ask(client, &format!("HSET {key} kept 1; HSETEX {key} PX {} FIELDS 1 f 1", 10_000 + 10 * number));
    }
    world.run_for(13 * SECOND);
    let announced = heard(&mut world, subscriber).iter().filter(|event| event.starts_with("hexpired")).count();
    let dropped = world.count(Metric::KeyspaceEventsDropped);
    assert!((1..HASHES / 2).contains(&dropped), "{announced} announced, {dropped} dropped");
    assert_eq!(announced as u64 + dropped, HASHES);
    assert_eq!(world.ask(client, &format!("HLEN {}", key(HASHES - 1))), [":1"]);
}

#[test]
fn events_beyond_the_limit_are_dropped_and_counted() {
    let (mut world, [client]) = cluster::<1>(1);
    let subscriber = listen(&mut world, 0, "$");
    world.close_client(subscriber);
    world.run_for(SECOND);
    world.say_bytes(
        client,
        &[b"EVAL", b"for i = 1, 1200 do redis.call('incr', KEYS[1]) end return 1", b"1", &[b'k'; 60_000]],
    );
    assert_eq!(world.receive(client, 1), [":1"]);
    world.run_for(SECOND);
    let dropped = world.count(Metric::KeyspaceEventsDropped);
    assert!(dropped > 0);
    assert_eq!(world.count(Metric::KeyspaceEvents) + dropped, 1200);
}

#[test]
fn events_that_wait_for_the_log_have_the_limit_of_the_queue() {
    let (mut world, [client]) = cluster_with::<1>(1, &[("memory-limit", "16mb")]);
    let subscriber = listen(&mut world, 0, "$");
    // Each script has more events than twice the limit.
    for key in *b"abc" {
        let script = b"for i = 1, 300 do redis.call('incr', KEYS[1]) end return 1";
        world.say_bytes(client, &[b"EVAL", script, b"1", &[key; 8000]]);
    }
    assert_eq!(world.receive(client, 3), [":1"; 3]);
    world.run_for(SECOND);
    let published = world.replies(subscriber).len() as u64;
    assert!((131..=3 * 131).contains(&published), "{published}");
    assert_eq!(world.count(Metric::KeyspaceEventsDropped), 900 - published);
    world.ask(client, "SET k 1");
    assert_eq!(heard(&mut world, subscriber), ["set k"]);
}

#[test]
fn publishing_keeps_pace_with_a_burst() {
    let (mut world, [client]) = cluster::<1>(1);
    let subscriber = listen(&mut world, 0, "$");
    world.close_client(subscriber);
    let before = world.tally.turns;
    world.say_bytes(client, &[b"EVAL", b"for i = 1, 300 do redis.call('incr', KEYS[1]) end", b"1", &[b'k'; 17_000]]);
    world.run_to_count(Metric::KeyspaceEvents, 299).unwrap();
    let iterations = world.tally.turns - before;
    assert!(iterations < 150, "{iterations} iterations for 300 chunks of the queue");
}

#[test]
fn pipelined_sets_without_events_supersede_each_other() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    listen(&mut world, 0, "x");
    let before = world.count(Metric::ReplicatedPuts);
    assert_eq!(world.ask(client, &each(100, "SET k #").join("; ")), ["+OK"; 100]);
    assert!((1..20).contains(&(world.count(Metric::ReplicatedPuts) - before)));
    assert_eq!(world.ask(client, "GET k"), ["$4 0099"]);
}

#[test]
fn only_the_reads_of_clients_announce_a_miss() {
    let (mut world, [client, ..]) = cluster_with::<3>(1, &[("transactions", "per-key")]);
    let subscriber = listen(&mut world, 0, "$m");
    assert_eq!(world.ask(client, "MSETNX b 1 c 1; MSETNX a 1 b 1"), [":1", ":0"]);
    assert!(world.ask_last(client, "HELLO 3; DYN.CONSISTENCY ATTRIBUTES yes; GET d").starts_with('|'));
    assert_eq!(heard(&mut world, subscriber), ["set b", "set c", "keymiss d"]);
}

#[test]
fn a_key_that_is_too_long_for_a_channel_is_only_a_payload() {
    let (mut world, [client]) = cluster::<1>(1);
    let subscriber = listen(&mut world, 0, "K$");
    let longest = "k".repeat(annulus::limits::CHANNEL_BYTES_MAX - "__keyspace@0__:".len());
    world.ask(client, &format!("SET {longest} 1"));
    assert_eq!(heard(&mut world, subscriber), [format!("{longest} set"), format!("set {longest}")]);
    world.ask(client, &format!("SET {longest}k 1"));
    assert_eq!(heard(&mut world, subscriber), [format!("set {longest}k")]);
    world.run_to_count(Metric::KeyspaceEventsDropped, 0).unwrap();
}

/// The events of a session whose first replica misses a write.
fn events_at_stale_replica(write: &str) -> Vec<String> {
    let (mut world, [first, second, _]) = World::founded(three_nodes(), "session").unwrap();
    let (subscriber, client) = (listen(&mut world, second, "x"), world.client(second, 0));
    world.ask(client, "SET session 1 PX 300");
    world.hold(move |message| message.to == first && message.kind == MessageKind::Replicate);
    world.ask(client, write);
    world.run_for(SECOND);
    heard(&mut world, subscriber)
}

#[test]
fn a_stale_replica_ends_no_renewed_session() {
    assert_eq!(events_at_stale_replica("SET session 2 EX 100"), NONE);
    assert_eq!(events_at_stale_replica("DYN.DEL session"), NONE);
    let _switched = switch(Some(Mutation::ExpiredByStaleReplica));
    assert_eq!(events_at_stale_replica("SET session 2 EX 100"), ["expired session"]);
}

#[test]
fn the_next_replica_announces_for_one_that_is_cut_off() {
    let (mut world, [first, second, _]) = World::founded(three_nodes(), "session").unwrap();
    let (subscriber, client) = (listen(&mut world, second, "x"), world.client(second, 0));
    world.isolate(first);
    world.ask(client, "SET session 1 PX 300");
    world.run_for(SECOND);
    assert_eq!(heard(&mut world, subscriber), ["expired session"]);
}

#[test]
fn each_eviction_is_announced_once() {
    for nodes in [1, 3] {
        let mut world = World::scripted(Shape { founders: nodes, machines: nodes, is_cache: true, ..three_nodes() });
        world.found().unwrap();
        let (subscriber, client) = (listen(&mut world, 0, "e"), world.client(0, 0));
        let keys = each(400, "key#");
        for key in &keys {
            world.say(client, &format!("SET {key} {}", "x".repeat(4000)));
            assert_eq!(world.receive(client, 1), ["+OK"]);
        }
        world.run_for(SECOND);
        let replies = world.ask(client, &each(keys.len(), "EXISTS key#").join("; "));
        let gone = keys.iter().zip(replies).filter(|(_, reply)| integer(reply) == 0);
        let expected: Vec<_> = gone.map(|(key, _)| format!("evicted {key}")).collect();
        let mut events = heard(&mut world, subscriber);
        events.sort();
        assert!(!expected.is_empty());
        assert_eq!(events, expected);
    }
}

/// The events of 40 writes that a client gets which subscribes at every primary.
fn events_at_all_primaries<const NODES: usize>(announce: &str) -> Vec<String> {
    let (mut world, clients) = cluster_with::<NODES>(2, &[("announce", announce)]);
    listen(&mut world, 0, "A");
    let subscribers: Vec<_> = match announce {
        "core" => (0..2 * NODES).map(|at| world.core_client(at / 2, at as u16 % 2)).collect(),
        _ => (0..NODES).map(|node| world.client(node, 1)).collect(),
    };
    world.race(&subscribers, |_| "PSUBSCRIBE __key*".to_owned());
    world.ask(clients[0], &each(40, "SET key# 1").join("; "));
    let mut events: Vec<_> = subscribers.iter().flat_map(|client| heard(&mut world, *client)).collect();
    events.sort();
    events
}

#[test]
fn a_cluster_client_gets_each_event_at_one_primary() {
    for announce in ["core", "node"] {
        assert_eq!(events_at_all_primaries::<1>(announce), each(40, "set key#"));
        assert_eq!(events_at_all_primaries::<3>(announce), each(40, "set key#"));
    }
    let _switched = switch(Some(Mutation::EventAtEveryPrimary));
    assert_eq!(events_at_all_primaries::<3>("core").len(), 6 * 40);
}

//! Commands on all keys beside intents (rule TX27).

use annulus_cluster::base::mutation::Mutation;
use annulus_cluster::placement::route::Routes;

use super::{Fate, assert_catches, prepared};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::machine::node_id;
use crate::nodes::shape::Shape;
use crate::nodes::tests::connections::{Client, array, bulk};
use crate::nodes::tests::scripted::three_nodes;

const SETUP: &str = "DYN.ADMIN KEYSPACE SET k: index ordered; SET k:a 1";

/// The listings, each with its reply if this is the only key. The first four read all replicas.
fn listings(key: &str) -> [(&'static str, String); 6] {
    [
        ("KEYS *", array(&[key])),
        ("KEYS k:*", array(&[key])),
        ("SCAN 0 COUNT 1000 TYPE string", format!("*2 $1 0 {}", array(&[key]))),
        ("DYN.RANGE [k: [k:z", array(&[key])),
        ("RANDOMKEY", bulk(key)),
        ("DBSIZE", ":1".to_owned()),
    ]
}

/// The coordinator of a RENAME has died, and the others know.
fn orphaned(fate: Fate) -> (World, Client) {
    let (mut world, [_, client, _]) = prepared(three_nodes(), SETUP);
    world.orphan_intents("RENAME k:a k:b", &["k:a", "k:b"], fate);
    world.ask(client, "DBSIZE");
    world.run_for(SECOND / 2);
    assert!((1..3).any(|node| world.has_intent(node, "k:b")), "the sweeper comes later");
    (world, client)
}

#[test]
#[ignore = "slow"]
fn a_listing_shows_a_transaction_right_after_its_reply() {
    let script = || {
        let (mut world, clients) = prepared(three_nodes(), SETUP);
        for (listing, expected) in listings("k:b") {
            for lister in clients {
                world.say(clients[0], "RENAME k:a k:b");
                assert_eq!(world.receive(clients[0], 1), ["+OK"]);
                assert_eq!(world.ask_last(lister, listing), expected, "{listing} is wrong");
                world.ask(clients[0], "RENAME k:b k:a");
            }
            assert_eq!(
                world.ask_last(clients[0], &format!("RENAME k:a k:b; {listing}")),
                expected,
                "pipelined {listing}"
            );
            world.ask(clients[0], "RENAME k:b k:a");
        }
    };
    assert_catches(script, Mutation::ListingMissesCommit, "is wrong");
}

/// Lets a slow node create a key in a transaction, and then pipelines a listing at the replica that answers it. Each of some
/// connections sends it `count` times.
fn list_after_copy(world: &mut World, key: &str, listing: &str, connections: usize, count: usize) -> Vec<String> {
    let replicas = world.replicas_of(key);
    let listers: Vec<Client> = (0..connections).map(|_| world.client(replicas[0], 0)).collect();
    let writer = world.client(replicas[2], 0);
    world.delay_messages_of(replicas[2], 30 * MILLISECOND);
    world.say(writer, &format!("MULTI; INCR k:a; COPY k:a {key}; EXEC"));
    assert!(world.receive(writer, 4)[3].ends_with(" :1"));
    for lister in &listers {
        world.say(*lister, &vec![listing; count].join("; "));
    }
    listers.iter().flat_map(|lister| world.receive(*lister, count)).collect()
}

#[test]
fn thousands_of_listings_wait_for_a_transaction() {
    let script = || {
        let (mut world, _) = prepared(Shape { partitions: 1, ..three_nodes() }, SETUP);
        let replies = list_after_copy(&mut world, "k:b", "DBSIZE", 1, 3000);
        let stale = replies.iter().filter(|reply| *reply != ":2").count();
        assert!(stale <= 1024, "more than 1,024 have to wait");
        assert_eq!(stale, 0);
    };
    assert_catches(script, Mutation::ListingMissesCommit, "have to wait");
}

#[test]
fn a_listing_without_room_to_wait_is_refused() {
    let (mut world, _) = prepared(Shape { partitions: 1, ..three_nodes() }, SETUP);
    // It asks only one replica, which parses the count after the wait.
    let long_listing = format!("CLUSTER GETKEYSINSLOT 0 {}", "z".repeat(60_000));
    // One connection's commands in flight cannot fill the room.
    let mut replies = list_after_copy(&mut world, "k:b", &long_listing, 8, 100);
    replies.sort();
    replies.dedup();
    let [refusal, answer] = &replies[..] else { panic!("{replies:?}") };
    assert_eq!(answer, "-ERR Invalid number of keys");
    assert!(refusal.starts_with("-BUSY too many"), "{refusal}");
    assert_eq!(list_after_copy(&mut world, "k:c", "DBSIZE", 1, 1), [":3"], "the room is free again");
}

#[test]
fn no_listing_shows_an_aborted_key() {
    let script = || {
        let (mut world, client) = orphaned(Fate::Aborted);
        assert!(world.ask_last(client, "DYN.ADMIN KEY k:b").contains(" intent "));
        for (listing, expected) in listings("k:a").into_iter().rev() {
            assert_eq!(world.ask_last(client, listing), expected, "{listing} is wrong");
        }
    };
    assert_catches(script, Mutation::ListingShowsIntent, "is wrong");
}

#[test]
fn listings_and_a_backup_find_the_commit_of_a_dead_coordinator() {
    let (mut world, client) = orphaned(Fate::Committed);
    for (listing, expected) in listings("k:b").into_iter().rev() {
        assert_eq!(world.ask_last(client, listing), expected, "{listing}");
    }
    let mut listed = 0;
    for partition in 0..world.shape.partitions as u16 {
        let engine = world.machines[1].process.as_mut().unwrap().cores[0].shard.as_mut().unwrap().engine();
        engine.scan_versions(partition, 0, 100, 0, |_, _| listed += 1);
    }
    assert_eq!(listed, 2, "a backup reads both keys, and no commit record");
    let dumps = "DYN.BACKUP DUMP k:a; DYN.BACKUP DUMP k:b; DUMP k:a; DUMP k:b";
    let with_intents = world.ask(client, dumps);
    assert!(with_intents.iter().all(|reply| reply.starts_with('$')), "{with_intents:?}");
    world.run_to_cleanup();
    assert_eq!(world.ask(client, dumps), with_intents);
}

#[test]
fn flushdb_deletes_a_key_that_has_only_its_intent() {
    let script = || {
        let (mut world, [_, client, _]) = prepared(three_nodes(), "SET a 1");
        world.orphan_intents("MOVE a 1", &["a"], Fate::Committed);
        world.ask(client, "SELECT 1; DBSIZE");
        assert_eq!(world.ask(client, "FLUSHDB; GET a"), ["+OK", "$-1"], "the key stays");
    };
    assert_catches(script, Mutation::ListingMissesCommit, "the key stays");
}

#[test]
#[ignore = "slow"]
fn listings_find_the_key_that_a_large_delete_leaves() {
    let (mut world, [first, client, _]) = prepared(Shape { partitions: 1, ..three_nodes() }, SETUP);
    let keys: Vec<_> = (0..400).map(|number| format!("k:{number}")).collect();
    assert_eq!(world.ask(first, &format!("MSET {} 1", keys.join(" 1 "))), ["+OK"]);
    world.orphan_intents(&format!("MULTI; INCR k:a; DEL {}; EXEC", keys.join(" ")), &["k:a"], Fate::Committed);
    world.run_to("the outcome", |world| world.ask(client, "DBSIZE") == [":1"]).unwrap();
    for (listing, expected) in listings("k:a").into_iter().rev() {
        assert_eq!(world.ask_last(client, listing), expected, "{listing}");
    }
}

/// A client of the only node that is left after a committed RENAME. That node has an intent.
fn alone_with_intent(setup: &str) -> (World, Client) {
    let (mut world, clients) = prepared(three_nodes(), setup);
    world.orphan_intents("RENAME k:a k:b", &["k:a", "k:b"], Fate::Committed);
    let left = (1..3).find(|node| world.has_intent(*node, "k:b")).unwrap();
    world.halt(3 - left);
    let is_up = |world: &World, node| world.node(left).view.get().routes.is_up(node_id(node));
    world.run_to("the failures", |world| !is_up(world, 0) && !is_up(world, 3 - left)).unwrap();
    (world, clients[left])
}

#[test]
fn a_listing_without_the_outcome_fails_unless_it_may_be_stale() {
    let (mut world, client) = alone_with_intent(SETUP);
    for (listing, _) in listings("k:b") {
        let said = world.ask_last(client, listing);
        assert!(said.starts_with("-NOQUORUM "), "{listing}: {said}");
    }
    assert_eq!(world.ask_last(client, "SELECT 1; DBSIZE"), ":0", "the intents are in another database");
    assert!(world.ask_last(client, "SELECT 0; DYN.CONSISTENCY R 1; DBSIZE").starts_with(':'));
    let (mut world, client) = alone_with_intent("DYN.ADMIN KEYSPACE SET k: when-cut-off serve; SET k:a 1");
    assert!(world.ask_last(client, "DBSIZE").starts_with(':'));
}

//! Scripted executions in which a cluster's transactions meet other features (rules TX18 to TX28). Node 0 coordinates.

mod listings;
mod snapshots;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::Mutation;
use annulus_object::retention::PINNED_MS;
use annulus_object::{Clock, Fullness};

use super::connections::{Client, array, bulk, integer};
use super::scripted::three_nodes;
use super::trees::with_elements;
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::machine::client_address;
use crate::nodes::shape::Shape;
use crate::nodes::trees::full_nodes::REPORTED;
use crate::versions::RollingUpgrade;

/// Whether a coordinator dies before its commit, or after its reply.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Aborted,
    Committed,
}

/// Asserts that a script passes, and that a deliberate bug makes it fail with this text.
fn assert_catches(script: fn(), bug: Mutation, text: &str) {
    script();
    super::full_nodes::assert_catches(script, bug, text);
}

/// A cluster after some commands, and clients of its first nodes.
fn prepared(shape: Shape, commands: &str) -> (World, [Client; 3]) {
    let mut world = World::scripted(shape);
    world.found().unwrap();
    for command in commands.split("; ") {
        world.script(0, command).unwrap();
    }
    world.run_for(SECOND);
    let clients = [0, 1, 2].map(|node| world.client(node, 0));
    (world, clients)
}

impl World {
    fn has_intent(&mut self, node: usize, key: &str) -> bool {
        self.stored_versions(node, key).siblings.iter().any(|version| version.ends_at_ms == PINNED_MS)
    }

    /// Runs a transaction until another node than its coordinator has the intent of each key.
    fn write_intents(&mut self, transaction: &str, keys: &[&str]) -> Client {
        let client = self.client(0, 0);
        self.say(client, transaction);
        let is_stored = |world: &mut Self, key| (1..world.shape.founders).any(|node| world.has_intent(node, key));
        self.run_to("the intents", |world| keys.iter().all(|key| is_stored(world, key))).unwrap();
        client
    }

    /// Runs a transaction, and stops its coordinator before the cleanup.
    fn orphan_intents(&mut self, transaction: &str, keys: &[&str], fate: Fate) {
        let client = self.write_intents(transaction, keys);
        if fate == Fate::Committed {
            let replies = self.receive(client, transaction.split(';').count());
            assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
        }
        self.halt(0);
    }

    /// Runs until no node has an intent or a commit entry.
    fn run_to_cleanup(&mut self) {
        self.run_for(100 * MILLISECOND);
        let is_clean = |world: &mut Self| {
            world.run_for(100 * MILLISECOND);
            world.serving_nodes().into_iter().all(|node| world.node(node).metrics.sum(Metric::PinnedKeys) == 0)
        };
        self.run_to("the cleanup", is_clean).unwrap();
    }
}

/// One element goes back and forth between two lists, each of which it creates anew.
fn move_during_flush() {
    let (mut world, clients) = prepared(Shape { partitions: 1, ..three_nodes() }, "RPUSH a 1");
    let replicas = world.replicas_of("a");
    let (mover, flusher) = (clients[replicas[0]], clients[replicas[2]]);
    world.delay_messages_of(replicas[2], 30 * MILLISECOND);
    world.say(flusher, "FLUSHALL");
    let mut moves = ["RENAME a b", "RENAME b a"].into_iter().cycle();
    let mut replies = Vec::new();
    while replies.is_empty() {
        world.say(mover, moves.next().unwrap());
        let reply = world.receive(mover, 1).remove(0);
        assert!(reply == "+OK" || reply == "-ERR no such key", "{reply}");
        replies = world.replies(flusher);
    }
    assert_eq!(replies, ["+OK"]);
    assert_eq!(world.ask(mover, "EXISTS a b; DBSIZE"), [":0"; 2], "a value has crossed the flush");
    let began = world.now;
    assert_eq!(world.ask(mover, "SET a 1; RENAME a b; GET b"), ["+OK", "+OK", "$1 1"]);
    assert!(world.now - began < SECOND);
}

#[test]
fn no_transaction_carries_a_value_across_a_flush() {
    assert_catches(move_during_flush, Mutation::TransactionsDuringFlush, "crossed the flush");
}

#[test]
fn a_flush_that_deletes_key_by_key_ends_the_pause() {
    let script = || {
        let (mut world, [first, second, _]) = prepared(three_nodes(), "SET b 1");
        world.ask(first, "SELECT 1; SET a 1");
        assert_eq!(world.ask(second, "FLUSHDB"), ["+OK"]);
        let began = world.now;
        assert_eq!(world.ask(first, "RENAME a b"), ["+OK"]);
        assert!(world.now - began < SECOND, "the pause goes on");
        assert_eq!(world.ask(second, "FLUSHALL; SELECT 1; DBSIZE"), ["+OK", "+OK", ":0"]);
    };
    assert_catches(script, Mutation::FlushNotWithdrawn, "the pause goes on");
}

#[test]
fn transactions_resume_when_the_leader_of_a_flush_dies() {
    let (mut world, [leader, client, _]) = prepared(three_nodes(), "SET a 1");
    world.say(leader, "FLUSHALL");
    world.run_to("the proposal", |world| world.node(1).view.get().question.is_some()).unwrap();
    world.halt(0);
    assert_eq!(world.ask(client, "RENAME a b; GET b"), ["+OK", "$1 1"]);
}

#[test]
fn the_sweeper_ends_the_transactions_of_a_dead_coordinator() {
    for (fate, values) in [(Fate::Aborted, ["$1 1", "$-1"]), (Fate::Committed, ["$-1", "$1 1"])] {
        let (mut world, [_, client, _]) = prepared(three_nodes(), "SET a 1");
        world.orphan_intents("RENAME a b", &["a", "b"], fate);
        world.run_to_cleanup();
        assert_eq!(world.ask(client, "GET a; GET b"), values);
    }
}

#[test]
fn one_scan_finds_more_intents_than_the_disk_reads_at_once() {
    let script = || {
        let (mut world, _) = prepared(three_nodes(), "SET a 1");
        let keys: Vec<_> = (0..40).map(|number| format!("{{k}}{number}")).collect();
        let names: Vec<_> = keys.iter().map(String::as_str).collect();
        world.orphan_intents(&format!("MSETNX {} 1", keys.join(" 1 ")), &names, Fate::Committed);
        world.run_for(50 * MILLISECOND);
        for node in 1..3 {
            world.halt(node);
            world.machines[node].sizes.limits.reads_max = 2;
            world.machines[node].sizes.cache_bytes = 0;
            world.start(node);
        }
        // The first scan may precede the majority, and the third would sweep the commit record.
        world.run_for(8 * SECOND);
        assert!(!names.iter().any(|key| world.has_intent(1, key)), "an intent stays");
    };
    assert_catches(script, Mutation::PinnedScanSkipsKeys, "an intent stays");
}

/// No node has a majority while one of the images expires.
#[test]
fn only_images_expire() {
    let script = || {
        let transaction = "MULTI; INCR {b}a; PEXPIRE {b}a 2000; INCR b; PERSIST b; EXEC";
        for (fate, values) in [(Fate::Aborted, ["$1 1", "$-1"]), (Fate::Committed, ["$-1", "$1 2"])] {
            let (mut world, _) = prepared(three_nodes(), "SET {b}a 1; SET b 1 PX 3000");
            world.orphan_intents(transaction, &["b"], fate);
            // The intents reach the disks.
            world.run_for(50 * MILLISECOND);
            world.halt(1);
            world.halt(2);
            world.run_for(60 * SECOND);
            (0..3).for_each(|node| world.start(node));
            world.mend().unwrap();
            let client = world.client(1, 0);
            assert_eq!(world.ask(client, "GET {b}a; GET b"), values, "{fate:?}");
        }
    };
    assert_catches(script, Mutation::IntentExpires, "Aborted");
}

/// The third node is cut off, and writes before the transaction.
fn beside_cut_off_write(setup: &str, write: &str, transaction: &str, fate: Fate) -> (World, Client) {
    let (mut world, [_, client, cut_off]) = prepared(three_nodes(), setup);
    world.isolate(2);
    assert!(!world.ask_last(cut_off, write).starts_with('-'));
    world.run_for(SECOND);
    world.orphan_intents(transaction, &["k:a", "k:b"], fate);
    world.mend_link(1, 2);
    let has_arrived = |world: &mut World| {
        world.run_for(10 * MILLISECOND);
        let written = world.stored_versions(2, "k:a").context;
        world.stored_versions(1, "k:a").context.includes(&written)
    };
    world.run_to("the hint", has_arrived).unwrap();
    world.run_for(SECOND);
    (world, client)
}

#[test]
fn a_deferred_write_outlasts_a_commit_and_a_rollback() {
    for (fate, members) in [(Fate::Aborted, "*2 :1 :1"), (Fate::Committed, "*2 :0 :1")] {
        let setup = "DYN.ADMIN KEYSPACE SET k: preset cart; SADD k:a old";
        let (mut world, client) = beside_cut_off_write(setup, "SADD k:a new", "SMOVE k:a k:b old", fate);
        assert_eq!(world.ask(client, "SMISMEMBER k:a old new"), [members]);
        assert_eq!(integer(&world.ask_last(client, "SCARD k:b")), usize::from(fate == Fate::Committed));
    }
}

#[test]
#[ignore = "slow"]
fn a_rollback_undoes_no_concurrent_write() {
    let script = || {
        for (conflicts, write, value) in
            [("lww", "SET k:a 2", "$1 2"), ("lww", "DEL k:a", "$-1"), ("siblings", "DEL k:a", "$-1")]
        {
            let setup = format!("DYN.ADMIN KEYSPACE SET k: conflicts {conflicts} when-cut-off serve; SET k:b 1");
            let setup = if write.starts_with("DEL") { setup + "; SET k:a 1" } else { setup };
            let (mut world, client) = beside_cut_off_write(&setup, write, "RENAME k:b k:a", Fate::Aborted);
            assert_eq!(world.ask(client, "GET k:a; GET k:b"), [value, "$1 1"], "{write} is undone");
        }
    };
    assert_catches(script, Mutation::LwwTakesIntent, "is undone");
}

#[test]
fn a_cache_that_has_evicted_a_commit_record_returns_no_replaced_value() {
    let script = || {
        let shape = Shape { is_cache: true, partitions: 16, ..three_nodes() };
        let (mut world, [_, client, _]) = prepared(shape, "MSET a 1 b 1");
        world.orphan_intents("MULTI; INCR a; INCR b; EXEC", &["a", "b"], Fate::Committed);
        let kept = ["a", "b"].map(|key| world.partition_of(key));
        for machine in &mut world.machines[1..3] {
            let engine = machine.process.as_mut().unwrap().cores[0].shard.as_mut().unwrap().engine();
            let horizon = Clock::from_unix_ms(engine.clock().unix_ms() + 10, 0);
            for partition in (0..16).filter(|partition| !kept.contains(partition)) {
                engine.raise_eviction_horizon(partition, horizon);
            }
        }
        assert_eq!(world.ask(client, "GET a; GET b"), ["$-1"; 2], "a value is back");
        assert_eq!(world.ask(client, "SET a 3; RENAME a b; GET b"), ["+OK", "+OK", "$1 3"]);
    };
    assert_catches(script, Mutation::EvictedRecordAborts, "a value is back");
}

#[test]
fn transactions_go_on_while_their_keys_and_commit_records_move() {
    let shape = Shape { founders: 4, machines: 4, ..three_nodes() };
    let (mut world, clients) = prepared(shape, "MSET a 0 b 0");
    let leaver = world.replicas_of("a")[0];
    world.script(0, &format!("DYN.ADMIN WEIGHT {} 1", client_address(leaver))).unwrap();
    let mut commits = 0;
    let has_moved = |world: &mut World| {
        let mut replies = world.race(&clients, |_| "MULTI; INCR a; DECR b; EXEC".to_owned());
        replies.sort_by_key(|reply| (reply.len(), reply.clone()));
        for reply in replies {
            commits += 1;
            assert_eq!(reply, format!("*2 :{commits} :-{commits}"));
        }
        world.run_for(50 * MILLISECOND);
        world.stored_versions(leaver, "a").siblings.is_empty()
    };
    world.run_to("the handoff", has_moved).unwrap();
    world.run_to_cleanup();
}

#[test]
#[ignore = "slow"]
fn a_full_cluster_drains_a_queue_by_moves() {
    let script = || {
        for fullness in [Fullness::Memory, Fullness::Disk] {
            let (mut world, clients) = prepared(three_nodes(), &with_elements("RPUSH k", 0..60));
            (0..3).for_each(|node| world.fill(node, fullness));
            world.run_for(REPORTED);
            let refused = world.ask_last(clients[0], "COPY k copy");
            assert!(refused.starts_with("-OOM") || refused.starts_with("-MISCONF"), "{refused}");
            for job in 0..60 {
                let replies = world.ask(clients[job % 3], "LMOVE k active LEFT RIGHT; LPOP active");
                assert_eq!(replies, [bulk(&job.to_string()), bulk(&job.to_string())], "the queue is stuck");
            }
            world.run_to_cleanup();
        }
    };
    assert_catches(script, Mutation::AdmittedWriteRefused, "the queue is stuck");
}

/// A SET comes a little later each time, until it aborts the batch, whose next attempt fails its WATCH.
#[test]
#[ignore = "slow"]
fn a_rollback_finds_the_pages_of_its_tree() {
    let script = || {
        let (mut world, [client, other, _]) = prepared(three_nodes(), "SET a 1");
        world.push_and_trim(0, 0..100).unwrap();
        let transaction = format!("MULTI; RPOP k 50; {}; EXEC", with_elements("RPUSH k", 50..100));
        let is_rolled_back = (0..100).any(|delay| {
            world.ask(client, "WATCH a");
            let retries = world.count(Metric::TransactionRetries);
            world.say(client, &transaction);
            world.run_for(20 * delay);
            world.ask(other, "SET a 2");
            world.receive(client, 4)[3] == "*-1" && world.count(Metric::TransactionRetries) > retries
        });
        assert!(is_rolled_back);
        world.run_for(SECOND / 2);
        world.restart_all().unwrap();
        world.expect_list(0..100).unwrap();
        world.orphan_intents("RENAME a k", &["a", "k"], Fate::Aborted);
        world.run_for(15 * SECOND);
        world.expect_list(0..100).unwrap();
    };
    assert_catches(script, Mutation::ImageCheckpointedEarly, "torn");
}

#[test]
#[ignore = "slow"]
fn the_tree_of_a_key_that_always_has_an_intent_is_freed() {
    let script = || {
        let (mut world, [client, ..]) = prepared(Shape { latency: 5 * MILLISECOND, ..three_nodes() }, "SET a 1");
        world.push_and_trim(0, 0..100).unwrap();
        let (freed, deadline) = (world.count(Metric::PagesFreed), world.now + 15 * SECOND);
        while world.count(Metric::PagesFreed) == freed {
            assert!(world.now < deadline, "the pages stay");
            world.say(client, "COPY a k REPLACE");
            assert_eq!(world.receive(client, 1), [":1"]);
        }
    };
    assert_catches(script, Mutation::IntentKeepsEveryTree, "the pages stay");
}

/// The simulator checks each message for an older node.
fn transact_during_upgrade() {
    let mut world = World::scripted(three_nodes());
    world.upgrade = RollingUpgrade::with_one_older(3, 2, 9);
    world.found().unwrap();
    let client = world.client(0, 0);
    assert_eq!(world.ask_last(client, "MULTI; INCR a; INCR b; EXEC"), "*2 :1 :1");
    let refused = world.ask_last(client, "RENAME a c");
    assert!(refused.starts_with('-') && refused.contains("upgrade"), "{refused}");
    world.upgrade.install(2);
    world.stop(2, MILLISECOND);
    world.heal().unwrap();
    world.script(0, "RENAME a c").unwrap();
    assert_eq!(world.ask(client, "MGET b c"), [array(&["1", "1"])]);
}

#[test]
fn transactions_wait_for_the_last_upgrade() {
    assert_catches(transact_during_upgrade, Mutation::IntentsBesideOlderMember, "version");
}

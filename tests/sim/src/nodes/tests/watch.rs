//! WATCH of an absent key, on a standalone node and through the nodes of a cluster.

use annulus_cluster::base::mutation::{Mutation, switch};

use super::connections::Client;
use super::scripted::{cluster, cluster_with, three_nodes};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::Shape;

/// A version is purged within this time after its expiry.
const PURGED: Instant = 12 * SECOND;

/// Pipelines that create the key `@`, and leave it absent.
const CHANGES: &[&str] = &[
    "SET @ 1; DEL @",
    "SET @ 1 PX 5",
    "INCR @; DEL @; DEL @",
    "INCR @; EXPIRE @ 0",
    "RPUSH @ a; LPOP @",
    "SADD @ a; SADD @ b; DEL @",
    "MULTI; SET @ 1; DEL @; EXEC",
    "MULTI; INCR @; GETDEL @; EXEC",
    "MULTI; HSET @ a 1; HDEL @ a; EXEC",
    "EVAL redis.call('set',KEYS[1],1)redis.call('del',KEYS[1]) 1 @",
    "SET @ 1; FLUSHALL",
];

/// Commands that change nothing about an absent key.
const NO_CHANGES: &str = "DEL @; UNLINK @; GETDEL @; EXPIRE @ 0; SET @ 1 XX; LPOP @; LTRIM @ 1 0; RPUSHX @ a; SREM @ a; \
                          HDEL @ a; ZADD @ XX 1 a; SINTERSTORE @ none; WATCH @; GET @; MULTI; DEL @; EXEC; SET other 1";

impl World {
    /// Whether a client's transaction runs.
    fn commits(&mut self, client: Client) -> bool {
        match self.ask_last(client, "MULTI; PING; EXEC").as_str() {
            "*1 +PONG" => true,
            "*-1" => false,
            other => panic!("EXEC replies {other}"),
        }
    }

    /// Sends a pipeline with a key in place of `@`. No command may fail.
    fn ask_on(&mut self, client: Client, commands: &str, key: &str) {
        let replies = self.ask(client, &commands.replace('@', key));
        assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{commands}: {replies:?}");
    }
}

/// The changes that a watcher misses, although a later watcher has come and gone.
fn missed_changes<const NODES: usize>() -> Vec<&'static str> {
    let (mut world, _) = cluster::<NODES>(2);
    let [watcher, later, writer] = [(0, 0), (0, 1), (NODES - 1, 1)].map(|(node, core)| world.client(node, core));
    let mut missed = Vec::new();
    for (number, change) in CHANGES.iter().enumerate() {
        let key = &format!("k{number}");
        world.ask_on(watcher, "WATCH @", key);
        world.ask_on(writer, change, key);
        world.ask_on(later, "WATCH @", key);
        assert!(world.commits(later), "{change}");
        if world.commits(watcher) {
            missed.push(*change);
        }
    }
    missed
}

#[test]
#[ignore = "slow"]
fn a_key_that_is_created_and_removed_fails_the_transaction() {
    for script in [missed_changes::<1>, missed_changes::<4>] {
        assert_eq!(script(), [""; 0]);
        let switched = switch(Some(Mutation::WatchComparesLiveVersions));
        assert_eq!(script(), CHANGES);
        drop(switched);
        let _switched = switch(Some(Mutation::SetAndDeleteLeavesNoTrace));
        assert!(script().contains(&"MULTI; INCR @; GETDEL @; EXEC"));
    }
}

/// Whatever has removed a key before WATCH, it stays unchanged while that version is purged.
fn commit_on_untouched_keys<const NODES: usize>() {
    let (mut world, clients) = cluster::<NODES>(2);
    let mut watchers = Vec::new();
    for (number, past) in CHANGES.iter().rev().enumerate() {
        // In a cluster a delete replaces an expired value by a tombstone, which counts as a change.
        if NODES > 1 && past.contains("PX") {
            continue;
        }
        let (watcher, key) = (world.client(number % NODES, 1), format!("k{number}"));
        world.ask_on(clients[0], past, &key);
        world.ask_on(watcher, "WATCH @; GET @", &key);
        world.ask_on(clients[NODES - 1], NO_CHANGES, &key);
        watchers.push((watcher, key, past));
    }
    world.run_for(PURGED);
    for (watcher, key, past) in watchers {
        world.ask_on(clients[0], NO_CHANGES, &key);
        assert!(world.commits(watcher), "{NODES} nodes, after {past}");
    }
}

#[test]
#[ignore = "slow"]
fn an_untouched_absent_key_fails_no_transaction() {
    commit_on_untouched_keys::<1>();
    commit_on_untouched_keys::<4>();
}

/// Whether a transaction runs after a long WATCH of more keys than the ticks of a gap begin rereads for.
fn commits_on_many_absent_keys() -> bool {
    let (mut world, [watcher, ..]) = cluster::<3>(1);
    world.machines[0].process.as_mut().unwrap().cores[0].shard.as_mut().unwrap().limit_rereads(1);
    let keys: String = (0..400).map(|number| format!(" k{number}")).collect();
    assert_eq!(world.ask(watcher, &format!("WATCH{keys}")), ["+OK"]);
    world.run_for(PURGED);
    world.commits(watcher)
}

#[test]
#[ignore = "slow"]
fn many_untouched_absent_keys_fail_no_transaction() {
    assert!(commits_on_many_absent_keys());
    let _on = annulus::deliberate_bug("rereads-wait-for-tick").unwrap().switch_on();
    assert!(!commits_on_many_absent_keys());
}

#[test]
fn watch_deletes_no_value_that_has_expired_by_its_own_clock_alone() {
    let (mut world, clients) = cluster::<2>(1);
    world.ask(clients[0], "SET k v EX 600");
    world.restart_with_clock_step(1, 3_600_000).unwrap();
    world.heal().unwrap();
    let watcher = world.client(1, 0);
    assert_eq!(world.ask(watcher, "WATCH k; GET k"), ["+OK", "$-1"]);
    assert_eq!(world.ask(clients[0], "GET k"), ["$1 v"]);
}

/// Whether a transaction of node 0 runs, if these events follow its WATCH of `k`. They get a client of node 1.
fn commits_after(shape: Shape, events: fn(&mut World, Client)) -> bool {
    let (mut world, _) = World::founded(shape, "k").unwrap();
    let [watcher, writer] = [0, 1].map(|node| world.client(node, 0));
    world.ask_on(watcher, "WATCH @", "k");
    events(&mut world, writer);
    world.commits(watcher)
}

#[test]
#[ignore = "slow"]
fn a_value_is_noticed_before_it_is_purged() {
    assert!(!commits_after(three_nodes(), |world, writer| {
        world.ask_on(writer, "SET @ 1 PX 5", "k");
        world.run_for(PURGED);
    }));
}

#[test]
#[ignore = "slow"]
fn a_watcher_that_was_cut_off_for_long_fails() {
    let events = |world: &mut World, writer| {
        world.isolate(0);
        world.ask_on(writer, "SET @ 1 PX 5", "k");
        world.run_for(PURGED);
        world.mend().unwrap();
    };
    assert!(!commits_after(three_nodes(), events));
    let _switched = switch(Some(Mutation::WatchIgnoresGap));
    assert!(commits_after(three_nodes(), events));
}

#[test]
#[ignore = "slow"]
fn a_write_without_a_majority_fails_the_transaction_once_its_node_is_back() {
    let events = |world: &mut World, writer| {
        world.isolate(1);
        world.ask_on(writer, "DYN.CONSISTENCY W 1; SET @ 1 PX 5", "k");
        world.run_for(PURGED);
        world.mend().unwrap();
    };
    assert!(!commits_after(three_nodes(), events));
    let _switched = switch(Some(Mutation::WatchIgnoresReturn));
    assert!(commits_after(three_nodes(), events));
}

#[test]
fn the_return_of_a_member_fails_no_short_transaction() {
    let (mut world, _) = World::founded(three_nodes(), "k").unwrap();
    let watcher = world.client(0, 0);
    let reaches_all = |world: &mut World| world.node(0).view.get().members.iter().all(|member| member.is_up);
    world.crash(1, 3 * SECOND, false);
    world.run_to("the member's absence", |world| !reaches_all(world)).unwrap();
    assert_eq!(world.ask(watcher, "WATCH k"), ["+OK"]);
    world.run_to("the member's return", reaches_all).unwrap();
    world.run_for(SECOND);
    assert_eq!(world.ask_last(watcher, "MULTI; INCR a; INCR b; EXEC"), "*2 :1 :1");
}

#[test]
#[ignore = "slow"]
fn a_member_that_stays_away_fails_no_transaction() {
    assert!(commits_after(three_nodes(), |world, _| {
        world.isolate(1);
        world.run_for(PURGED);
    }));
}

/// The replies to a short-lived and a long-lived write, whose quorums take seconds. Meanwhile their node's wall clock
/// steps forward, as after a suspension of its machine.
fn replies_to_slow_writes(step_ms: i64) -> Vec<String> {
    let (mut world, clients) = cluster_with::<3>(1, &[("deadline", "30s")]);
    world.ask(clients[0], "SET warm 1");
    for machine in &mut world.machines {
        machine.slow_disk = (world.now + 5 * MILLISECOND, 7 * SECOND);
    }
    world.say(clients[0], "SET {k}short 1 PX 5; SET {k}long 1 EX 600");
    world.run_for(100 * MILLISECOND);
    world.machines[0].clock.jump(world.now, step_ms);
    world.receive(clients[0], 2)
}

#[test]
#[ignore = "slow"]
fn a_write_that_may_be_purged_unseen_is_not_acknowledged() {
    assert_eq!(replies_to_slow_writes(0), ["+OK"; 2], "a write has until its deadline");
    let replies = replies_to_slow_writes(40_000);
    assert!(replies[0].starts_with("-INDOUBT") && replies[1] == "+OK", "{replies:?}");
    let _switched = switch(Some(Mutation::LateWriteAcknowledged));
    assert_eq!(replies_to_slow_writes(40_000), ["+OK"; 2]);
}

#[test]
#[ignore = "slow"]
fn a_slow_clock_does_not_shorten_the_life_of_a_tombstone() {
    let is_acknowledged_and_noticed = |change: &str| {
        let (mut world, _) = World::founded(three_nodes(), "k").unwrap();
        // No two clocks agree, so the writer's node keeps the one with which it starts.
        world.machines[2].clock.jump(world.now, 30_000);
        world.restart_with_clock_step(1, -30_000).unwrap();
        world.heal().unwrap();
        let [watcher, writer] = [0, 1].map(|node| world.client(node, 0));
        world.ask_on(watcher, "WATCH @", "k");
        world.run_for(PURGED);
        let reply = world.ask_last(writer, change);
        !reply.starts_with('-') && !world.commits(watcher)
    };
    for change in ["SET k 1 PX 1", "MULTI; SET k 1; DEL k; EXEC", "MULTI; INCR k; DEL k; EXEC"] {
        assert!(is_acknowledged_and_noticed(change), "{change}");
    }
    let _switched = switch(Some(Mutation::TombstoneEndsByOwnClock));
    assert!(!is_acknowledged_and_noticed("SET k 1 PX 1"));
}

#[test]
#[ignore = "slow"]
fn a_flush_or_an_eviction_hides_no_change() {
    let cache = || Shape { is_cache: true, ..three_nodes() };
    let flush = |world: &mut World, writer| world.ask_on(writer, "SET @ 1; FLUSHALL", "k");
    let evict = |world: &mut World, writer| {
        world.ask_on(writer, "SET @ 1", "k");
        let core = &mut world.machines[1].process.as_mut().unwrap().cores[0];
        let engine = core.shard.as_mut().unwrap().engine();
        let horizon = engine.clock();
        for partition in 0..world.shape.partitions as u16 {
            engine.raise_eviction_horizon(partition, horizon);
        }
        world.run_for(SECOND);
    };
    assert!(!commits_after(three_nodes(), flush) && !commits_after(cache(), evict));
    let _switched = switch(Some(Mutation::WatchIgnoresHorizons));
    assert!(commits_after(three_nodes(), flush) && commits_after(cache(), evict));
}

#[test]
fn a_setbit_that_changes_nothing_is_no_change() {
    let (mut world, [watcher, other, _]) = cluster::<3>(1);
    for (bit, reply) in [(0, "*1 +OK"), (1, "*-1")] {
        world.ask(watcher, "SET a 1; WATCH a");
        assert_eq!(world.ask(other, &format!("SETBIT a 0 {bit}")), [":0"]);
        assert_eq!(world.ask_last(watcher, "MULTI; SET b 1; EXEC"), reply);
    }
}

/// Whether two distant watchers behind a write get no error, however their rounds interleave. The first acceptor passes a
/// key on before its last write is committed, so each of these rounds has to write again.
fn two_watchers_succeed() -> bool {
    let shape = Shape { distances: [40 * MILLISECOND; 3], has_small_pages: false, ..three_nodes() };
    let (mut world, replicas) = World::founded(shape, "k").unwrap();
    let [_, second, third] = replicas.map(|node| world.client(node, 0));
    (0..240).step_by(10).all(|delay_ms| {
        world.say(second, "UNWATCH; INCR k; WATCH k");
        world.run_for(delay_ms * MILLISECOND);
        world.say(third, "UNWATCH; WATCH k");
        world.run_for(5 * SECOND);
        [second, third].iter().all(|client| world.replies(*client).last().is_some_and(|reply| reply == "+OK"))
    })
}

#[test]
#[ignore = "slow"]
fn two_watchers_do_not_keep_each_other_waiting_until_their_deadlines() {
    assert!(two_watchers_succeed());
    let _switched = switch(Some(Mutation::WatchRepeatsUntilDeadline));
    assert!(!two_watchers_succeed());
}

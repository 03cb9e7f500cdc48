//! Writes in doubt beside values of DYN.PUT, the extension of an expiry, and the seeds of the aimed workload.

use annulus::node::telemetry::metrics::Metric;
use annulus_object::retention::recorded_expiry;

use super::scripted::{Outcome, cluster, cluster_with};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::aimed::SEEDS;
use crate::seeds::{Consumer, Random};
use crate::{Options, run};

#[test]
#[ignore = "slow"]
fn every_aimed_case_is_clean() {
    for seed in SEEDS.take(120) {
        assert_eq!(run(seed, &Options::whole_nodes()).violation, None, "seed {seed}");
    }
}

fn is_retained(world: &mut World, key: &str) -> bool {
    world.stored_versions(0, key).siblings.iter().any(|version| recorded_expiry(version.ends_at_ms).is_some())
}

#[test]
fn only_the_first_extension_of_an_expiry_takes_a_second_round() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    for (key, creation) in [("set", "SET set v EX 100"), ("hash", "HSET hash f v; EXPIRE hash 100")] {
        world.ask(client, creation);
        let rounds_of = |world: &mut World, seconds: u64| {
            let before = world.count(Metric::Claims);
            assert_eq!(world.ask(client, &format!("EXPIRE {key} {seconds}")), [":1"]);
            (world.count(Metric::Claims) - before, is_retained(world, key))
        };
        assert_eq!([50, 200, 300].map(|seconds| rounds_of(&mut world, seconds)), [(1, false), (2, true), (1, true)]);
    }
}

#[test]
fn a_watched_multi_that_extends_an_expiry_does_not_abort_itself() {
    let (mut world, clients) = cluster::<3>(1);
    for (client, write) in clients.into_iter().zip(["SET k b EX 200", "SET k b", "EXPIRE k 200"]) {
        world.ask(client, "DEL k; SET k a EX 100");
        let reply = world.ask_last(client, &format!("WATCH k; MULTI; {write}; EXEC"));
        assert!(reply.starts_with("*1 "), "{write}: {reply}");
    }
}

#[test]
fn one_of_two_watched_multis_that_extend_an_expiry_succeeds() {
    let (mut world, clients) = cluster::<3>(1);
    for (step, rivals) in [[0, 1], [1, 2], [2, 0]].into_iter().cycle().take(18).enumerate() {
        let key = format!("key{step}");
        let rivals = rivals.map(|node| clients[node]);
        world.ask(clients[0], &format!("DYN.CONSISTENCY W 3; SET {key} old EX 100"));
        for client in rivals {
            world.ask(client, &format!("WATCH {key}; MULTI; SET {key} new EX 200"));
        }
        for client in rivals {
            world.say(client, "EXEC");
            world.run_for(50 * step as u64);
        }
        let replies = rivals.map(|client| world.receive(client, 1).concat());
        assert_eq!(replies.iter().filter(|reply| reply.starts_with("*1 ")).count(), 1, "{step}: {replies:?}");
    }
}

#[test]
fn a_watched_multi_that_extends_a_hash_notices_a_new_expiry_of_its_key() {
    let (mut world, clients) = cluster::<3>(1);
    for step in 0..30 {
        let key = format!("key{step}");
        let watcher = clients[step % 3];
        let rival = clients[(step + 1) % 3];
        world.ask(rival, &format!("DYN.CONSISTENCY W 3; HSETEX {key} EX 1000 FIELDS 1 f 1"));
        world.ask(watcher, &format!("WATCH {key}; MULTI; TTL {key}; HSET {key} g 1"));
        world.say(watcher, "EXEC");
        world.run_for(world.shape.latency * (step as u64 / 3) / 2);
        world.ask(rival, &format!("EXPIRE {key} 5000"));
        let executed = world.receive(watcher, 1).concat();
        assert!(executed == "*-1" || executed.starts_with("*2 :-1"), "{step}: {executed}");
    }
}

#[test]
fn a_delete_without_a_majority_leaves_an_acknowledged_increment_of_the_other_side() -> Outcome {
    let (mut world, [alone, other, _]) = cluster::<3>(1);
    world.isolate(0);
    world.run_to_true_liveness();
    for (number, delete) in ["SET $k new; DYN.DEL $k", "SET $k new; SET $k gone PXAT 1"].into_iter().enumerate() {
        assert_eq!(world.ask_last(other, &format!("INCR k{number}")), ":1");
        let delete = delete.replace("$k", &format!("k{number}"));
        let reply = world.ask_last(alone, &format!("DYN.CONSISTENCY R 1 W 1; {delete}"));
        assert!(!reply.starts_with('-'), "{delete}: {reply}");
    }
    world.mend()?;
    assert_eq!(world.ask_last(other, "DYN.CONSISTENCY R 3; MGET k0 k1"), "*2 $1 1 $1 1");
    Ok(())
}

/// The stall lets the lease of the preparatory write end, so that a rival passes it.
#[test]
fn a_watched_multi_that_extends_an_expiry_notices_a_write_during_its_stall() {
    let (mut world, clients) = cluster::<3>(1);
    for step in 0..60 {
        let key = format!("key{step}");
        let replicas = world.replicas_of(&key);
        let stalled = replicas[step % 3];
        let rival = clients[replicas[(step + 1) % 3]];
        world.ask(rival, &format!("DYN.CONSISTENCY W 3; SET {key} old EX 100"));
        world.ask(clients[stalled], &format!("WATCH {key}; MULTI; SET {key} mine EX 200"));
        world.say(clients[stalled], "EXEC");
        world.run_for(world.shape.latency * (step as u64 / 3) / 4);
        world.machines[stalled].paused_until = world.now + 600 * MILLISECOND;
        let appended = world.ask_last(rival, &format!("APPEND {key} +"));
        let executed = world.receive(clients[stalled], 1).concat();
        assert!(appended != ":4" || !executed.starts_with("*1 "), "{step}: EXEC has replaced the changed key");
        world.run_for(2 * SECOND);
    }
}

/// How often a command returns a token that a SET at another node writes at about the same time, for several delays of the
/// SET's links and of the first command. A third node may send a rival command.
fn deliveries_of_tokens(command: &str, rival: Option<&str>) -> Vec<usize> {
    let (mut world, clients) = cluster::<3>(1);
    let deliveries = |step: u64| {
        let key = format!("key{step}");
        let mut random = Random::new(step, Consumer::Faults, 0);
        let poll = command.replace("$k", &key);
        let mut replicas = world.replicas_of(&key);
        random.shuffle(&mut replicas);
        let consumer = clients[replicas[0]];
        let producer = clients[replicas[1]];
        for link in &mut world.network.links[replicas[1]] {
            link.slow_until = world.now + 10 * MILLISECOND;
            link.slow_delay = *random.pick(&[0, MILLISECOND / 2, 2 * MILLISECOND]);
        }
        world.say(producer, &format!("SET {key} token"));
        world.run_for(random.waiting(MILLISECOND / 4));
        if let Some(rival) = rival {
            world.begin(replicas[2], &rival.replace("$k", &key));
        }
        let mut polls = Vec::new();
        while world.replies(producer).is_empty() {
            world.say(consumer, &poll);
            polls.extend(world.receive(consumer, 1));
        }
        polls.extend(world.ask(consumer, &poll));
        polls.iter().filter(|reply| *reply == "$5 token").count()
    };
    (0..100).map(deliveries).collect()
}

#[test]
fn a_set_that_a_poll_has_consumed_is_not_written_again() {
    for command in ["GETDEL $k", "GETSET $k taken"] {
        assert_eq!(deliveries_of_tokens(command, None), [1; 100], "{command}");
        // A rival SET may replace the token before a poll gets it.
        let rival = Some("SET $k rival");
        let deliveries = deliveries_of_tokens(command, rival);
        assert_eq!(deliveries.iter().max(), Some(&1), "{command}: {deliveries:?}");
        let _on = annulus::deliberate_bug("consumed-set-repeated").unwrap().switch_on();
        assert!(deliveries_of_tokens(command, rival).contains(&2), "{command}");
    }
}

#[test]
#[ignore = "slow"]
fn a_retained_value_is_absent_after_its_expiry_and_is_collected_later() {
    let (mut world, [client, ..]) = cluster::<3>(1);
    world.ask(client, "SET s v PX 300; HSET h f v; PEXPIRE h 300");
    assert_eq!(world.ask(client, "PEXPIRE s 600; PEXPIRE h 600"), [":1", ":1"]);
    assert!(is_retained(&mut world, "s") && is_retained(&mut world, "h"));
    world.run_for(SECOND);
    assert_eq!(world.ask(client, "GET s; HLEN h; DBSIZE; KEYS *; TTL s"), ["$-1", ":0", ":0", "*0", ":-2"]);
    assert_eq!(world.ask(client, "HSET h g w; HLEN h; TTL h"), [":1", ":1", ":-1"]);
    let deadline = world.now + 400 * SECOND;
    while is_retained(&mut world, "s") {
        assert!(world.now < deadline, "tombstone GC purges a retained value");
        world.run_for(5 * SECOND);
    }
}

fn add_sibling(world: &mut World, node: usize, key: &str, value: &str) {
    let client = world.client(node, 0);
    world.say_bytes(client, &["DYN.PUT", key, value, "CONTEXT", ""].map(str::as_bytes));
    assert!(!world.receive(client, 1)[0].starts_with('-'));
}

/// The values of a key on all replicas, the newest first.
fn siblings(world: &mut World, key: &str) -> String {
    let reply = world.script(0, &format!("DYN.GET {key} R 3")).unwrap();
    reply.split(' ').skip(4).step_by(2).collect::<Vec<_>>().join(" ")
}

/// The values that are left after an APPEND in doubt on the siblings milk and bread, and an exact read at another node, for
/// several keys. `add_siblings` gets the key's replicas.
fn siblings_after_doubt(add_siblings: impl Fn(&mut World, &str, &[usize])) -> Vec<String> {
    let (mut world, _) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    let left = (0..60).filter_map(|attempt| {
        let key = format!("key{attempt}");
        let replicas = world.replicas_of(&key);
        add_siblings(&mut world, &key, &replicas);
        if !world.try_to_leave_in_doubt(replicas[0], &format!("APPEND {key} +")).unwrap() {
            return None;
        }
        assert_eq!(world.script(replicas[1], &format!("SETNX {key} eggs")).unwrap(), ":0");
        // The proposer gives up. Otherwise it would find no receipt, and run the APPEND again.
        world.wait_for_replies().unwrap();
        world.end_doubt().unwrap();
        Some(siblings(&mut world, &key))
    });
    let left: Vec<String> = left.take(6).collect();
    assert_eq!(left.len(), 6, "half of the accepts are cut off");
    left
}

#[test]
#[ignore = "slow"]
fn a_change_in_doubt_replaces_all_values_of_dyn_put_or_none() {
    let beside_paxos_value = |world: &mut World, key: &str, replicas: &[usize]| {
        world.isolate(replicas[2]);
        add_sibling(world, replicas[2], key, "milk");
        world.run_for(SECOND);
        world.script(replicas[0], &format!("SETNX {key} bread")).unwrap();
        world.mend().unwrap();
        assert_eq!(siblings(world, key), "bread milk");
        world.run_for(50 * MILLISECOND);
    };
    assert_eq!(siblings_after_doubt(beside_paxos_value), ["bread+"; 6]);
    let _on = annulus::deliberate_bug("read-supersedes-merge").unwrap().switch_on();
    assert!(siblings_after_doubt(beside_paxos_value).contains(&"bread".to_owned()));
}

#[test]
#[ignore = "slow"]
fn the_cleanup_of_an_intent_drops_no_value_of_dyn_put() {
    let beside_intent = |world: &mut World, key: &str, replicas: &[usize]| {
        let client = world.client(replicas[0], 0);
        world.say(client, &format!("MULTI; SET {key} milk; INCR {{{key}}}other; EXEC"));
        assert_eq!(world.receive(client, 4)[3], "*2 +OK :1");
        add_sibling(world, replicas[0], key, "bread");
    };
    let left = siblings_after_doubt(beside_intent);
    assert!(left.iter().all(|values| values == "bread+" || values == "bread milk"), "{left:?}");
    let _on = annulus::deliberate_bug("cleanup-supersedes-merge").unwrap().switch_on();
    assert!(siblings_after_doubt(beside_intent).contains(&"milk".to_owned()));
}

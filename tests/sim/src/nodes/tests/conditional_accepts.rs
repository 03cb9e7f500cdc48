//! Commands that run on their node's own copy. The cluster crate's tests have the rules of the protocol.

use annulus::node::telemetry::metrics::Metric;

use super::connections::Client;
use super::interception::MessageKind::{Prepare, Replicate};
use super::scripted::cluster;
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;

/// Three nodes whose start no longer pushes ballots ahead.
fn settled_cluster(cores: u16) -> (World, [Client; 3]) {
    let (mut world, clients) = cluster(cores);
    world.run_for(5 * SECOND);
    (world, clients)
}

/// Sends a command, and lets so little time pass that the other replicas do not count as silent afterwards (rule C8).
fn ask_briskly(world: &mut World, client: Client, command: &str) -> String {
    world.say(client, command);
    let reply = world.receive(client, 1).remove(0);
    world.run_for(5 * MILLISECOND);
    reply
}

/// A counter of node 0, once its cores have published it.
fn published(world: &mut World, metric: Metric) -> u64 {
    world.run_for(SECOND);
    world.node(0).metrics.sum(metric)
}

#[test]
fn uncontended_writes_need_no_prepare() {
    let (mut world, clients) = settled_cluster(2);
    for (node, client) in clients.into_iter().enumerate() {
        assert_eq!(ask_briskly(&mut world, client, &format!("SET {{{node}}}s 1")), "+OK");
        world.hold(|message| message.kind == Prepare);
        let commands = "INCR $s; HSET $h f v; RPUSH $l a; LPOP $l; SET $lock me NX PX 900; DEL $lock";
        for (command, reply) in commands.split("; ").zip([":2", ":1", ":1", "$1 a", "+OK", ":1"]) {
            assert_eq!(
                ask_briskly(&mut world, client, &command.replace('$', &format!("{{{node}}}"))),
                reply,
                "{command}"
            );
        }
    }
    assert_eq!(published(&mut world, Metric::ClaimsAgain), 0);
}

/// The reply to a command through node 0, which alone lacks the last SET of its key.
fn reply_beside_stale_copy(command: &str) -> String {
    let (mut world, [stale, other, _]) = settled_cluster(1);
    assert_eq!(ask_briskly(&mut world, stale, "SET k 1"), "+OK");
    world.hold(|message| message.kind == Replicate && message.to == 0);
    assert_eq!(ask_briskly(&mut world, other, "SET k 5"), "+OK");
    ask_briskly(&mut world, stale, command)
}

#[test]
fn a_stale_copy_decides_no_reply() {
    assert_eq!(reply_beside_stale_copy("INCR k"), ":6");
    assert_eq!(reply_beside_stale_copy("SET k 7 IFEQ 5"), "+OK");
    let _on = annulus::deliberate_bug("stale-copy-answers").unwrap().switch_on();
    assert_eq!(reply_beside_stale_copy("SET k 7 IFEQ 5"), "$-1");
}

/// The replies to some commands, with a pause before each. The first `nodes` nodes take turns, five commands at a time.
fn replies_with_pause(commands: &str, cores: u16, nodes: usize, pause: u64) -> Vec<String> {
    let (mut world, clients) = settled_cluster(cores);
    let mut replies = Vec::new();
    for (index, command) in commands.split("; ").enumerate() {
        let client = clients[index / 5 % nodes];
        let key = command.split(' ').nth(1).expect("every command has a key");
        // This write lets the key's core hear from the other replicas.
        assert_eq!(ask_briskly(&mut world, client, &format!("SET {{{key}}}other 1")), "+OK");
        world.run_for(pause);
        replies.push(format!("{command:.40}: {}", ask_briskly(&mut world, client, command)));
    }
    replies
}

#[test]
fn commands_reply_as_they_do_in_classic_rounds() {
    let large = "x".repeat(3_000);
    let commands = format!(
        "SET s 1 NX; SET s 2 NX; SET s 3 GET; INCR s; INCRBY s one; APPEND s x; INCR s; GETDEL s; GETDEL s; DEL s; \
         SET t 1 NX EX 100; INCR t; EXPIRE t 200; EXPIRE t 50; PERSIST t; TTL t; EXPIRE t 0; EXISTS t; \
         HSET h f 1 g 2; HSET h f; HINCRBY h f 2; HDEL h g; EXPIRE h 100; HGETALL h; INCR h; HDEL h f; EXISTS h; \
         LPOP l; RPUSH l a {large}; RPUSH l {large} {large}; RPUSH l {large} {large} b; LPOP l; RPOP l; LLEN l"
    );
    // After this pause no replica has replied lately.
    let classic = replies_with_pause(&commands, 1, 1, 200 * MILLISECOND);
    assert_eq!(classic.last().unwrap(), "LLEN l: :5");
    for (cores, nodes) in [(1, 1), (2, 1), (2, 3)] {
        // The longer pause ends a key's contention, so that each node runs on a copy that another node has written.
        for pause in [0, 30 * MILLISECOND] {
            assert_eq!(replies_with_pause(&commands, cores, nodes, pause), classic, "{cores} cores, {nodes} nodes");
        }
    }
}

#[test]
fn the_commands_of_one_iteration_share_a_write() {
    let (mut world, [client, ..]) = settled_cluster(1);
    assert_eq!(ask_briskly(&mut world, client, "SET other 1"), "+OK");
    world.hold(|message| message.kind == Prepare);
    world.say(client, "INCR rate; EXPIRE rate 60");
    assert_eq!(world.receive(client, 2), [":1", ":1"]);
    assert_eq!(published(&mut world, Metric::Claims), 1);
}

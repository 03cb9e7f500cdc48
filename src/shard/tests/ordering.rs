//! The order across keys of one connection's commands: which commands wait for earlier ones, and which do not.

use super::nodes::Fleet;
use super::*;

/// Commands of a client that its core has dispatched.
fn dispatched(node: &mut Cluster, client: usize) -> u64 {
    let Client { core, connection, .. } = node.clients[client];
    let clients = &mut node.cores[core].shard.clients;
    clients.session(clients.of(connection)).requester.client.commands
}

/// How many commands of a pipeline wait while no other node answers. All of them run afterwards.
fn waiting(fleet: &mut Fleet, setup: &str, pipeline: &str) -> u64 {
    let client = fleet.nodes[0].connect(0);
    fleet.ask((0, client), setup);
    let all = dispatched(&mut fleet.nodes[0], client) + pipeline.split(';').count() as u64;
    fleet.nodes[0].say(client, pipeline);
    fleet.nodes[0].turns(0, 5);
    let waiting = all - dispatched(&mut fleet.nodes[0], client);
    fleet.settle();
    assert!(dispatched(&mut fleet.nodes[0], client) >= all, "{pipeline}");
    let replies = fleet.nodes[0].replies(client);
    assert!(!replies.iter().any(|reply| reply.starts_with('-')), "{pipeline}: {replies:?}");
    assert!(!setup.contains("REPLY OFF") || replies.is_empty(), "{pipeline}: {replies:?}");
    waiting
}

#[test]
fn in_a_cluster_only_the_named_commands_wait() {
    let mut fleet = Fleet::new(3, 1);
    let cases = [
        ("SET a 1; SET b 1; GET c; INCR d; DEL e; PING", 0),
        ("SET a 1; EXPIRE a 90; SET b 1; EXPIRE b 90; SET c 1", 0),
        ("INCR a; INCR b; SET c 1 NX; GET d", 0),
        ("SET a 1; PUBLISH m 1; PING", 2),
        ("GET a; SPUBLISH m 1", 1),
        ("SET a 1; SCRIPT FLUSH", 1),
        ("SET a 1; MULTI; PUBLISH m 1; EXEC", 1),
        ("INCR a; SET b 1; GET c", 2),
        ("DEL a; MSET b 1 c 1", 1),
        ("DEL a b; SETEX c 90 1", 1),
        ("SETNX a 1; DYN.PUT b 1", 1),
        ("GETDEL a; DYN.DEL b", 1),
        ("MSETNX x 1; SET b 1", 1),
        ("EVAL return(redis.call('INCR',KEYS[1])) 1 n; SET b 1", 1),
        ("MULTI; SET a 1; EXEC; SET b 1", 1),
        ("INCR a; MULTI; INCR b; EXEC", 1),
        ("INCR a; DEL a; SET a 1", 0),
        ("INCR b; INCR a; SET a 1", 1),
        ("INCR a; INCR b; SET a 1", 1),
        ("DEL a b; SET a 1", 1),
        ("INCR a; MSET a 1 b 1", 1),
        ("INCR a; SELECT 1; SET a 1", 1),
        ("INCR a; MULTI; GET b; EXEC", 0),
        ("MULTI; GET a; EXEC; SET b 1", 0),
        ("GET a; COPY a b", 1),
        ("COPY a b; GET c", 1),
        ("COPY a b; COPY c d; MULTI; SET e 1; COPY e f; EXEC; EVAL return 2 a b", 0),
        ("MULTI; INCR a; INCR b; EXEC; COPY a c", 0),
        ("MULTI; INCR a; SET b 1; EXEC; COPY a c", 0),
        ("MULTI; SET a 1; SET b 1; EXEC; COPY a c", 1),
        ("DYN.CONSISTENCY TRANSACTIONS per-key; MULTI; SET a 1; SET b 1; EXEC; GET c", 0),
        ("GET a; EVAL return(redis.call('INCR',KEYS[1])) 1 n; GET b", 0),
    ];
    for setup in ["PING", "CLIENT REPLY OFF"] {
        for (pipeline, expected) in cases {
            assert_eq!(waiting(&mut fleet, setup, pipeline), expected, "{setup}; {pipeline}");
        }
    }
    assert_eq!(waiting(&mut fleet, "CLIENT REPLY SKIP", "INCR a; SET b 1"), 1);
}

#[test]
fn with_strict_order_every_command_waits() {
    let (mut fleet, pipeline) = (Fleet::new(3, 1), "SET a 1; GET b; SET c 1");
    let cases = [
        ("DYN.CONSISTENCY ORDER strict", 2),
        ("DYN.CONSISTENCY ORDER strict; DYN.CONSISTENCY R 2; CLIENT REPLY OFF", 2),
        ("DYN.CONSISTENCY ORDER strict; RESET", 0),
        ("CONFIG SET command-order strict", 2),
        ("DYN.CONSISTENCY ORDER key", 0),
    ];
    for (setup, expected) in cases {
        assert_eq!(waiting(&mut fleet, setup, pipeline), expected, "{setup}");
    }
}

#[test]
fn a_publish_does_not_wait_for_earlier_ones() {
    let mut node = Cluster::new(2, 0);
    let [publisher, subscriber] = [0, 1].map(|core| node.connect(core));
    node.ask(subscriber, "SUBSCRIBE m");
    node.say(publisher, "PUBLISH m 1; SPUBLISH m 2; PUBLISH m 3");
    node.turns(0, 1);
    assert_eq!(dispatched(&mut node, publisher), 3);
}

#[test]
fn on_a_standalone_node_commands_wait_for_other_cores_and_not_for_the_log() {
    let mut node = Cluster::new(2, 1 << 20);
    let client = node.connect(0);
    let (a, b, there) = (key_of(0, 0), key_of(0, 1), key_of(1, 0));
    node.ask(client, &format!("SET {a} 1"));
    let cases = [
        (format!("INCR {a}; SET {b} 1; DEL {a} {b}; MSET {a} 1 {b} 1; PUBLISH m 1"), 0),
        (format!("MULTI; INCR {a}; EXEC; MULTI; INCR {b}; EXEC; SET {a} 1"), 0),
        (format!("DYN.CONSISTENCY ORDER strict; SET {a} 1; SET {b} 1; DYN.CONSISTENCY ORDER key"), 0),
        (format!("INCR {there}; SET {b} 1"), 1),
        (format!("DEL {a} {there}; SET {b} 1"), 1),
        (format!("MULTI; INCR {there}; EXEC; SET {b} 1"), 1),
        (format!("SET {there} 1; PUBLISH m 1"), 1),
    ];
    for (pipeline, waiting) in cases {
        let (count, before) = (pipeline.split(';').count(), dispatched(&mut node, client));
        node.say(client, &pipeline);
        node.begin(0);
        node.arrive(client);
        assert_eq!(count as u64 - (dispatched(&mut node, client) - before), waiting, "{pipeline}");
        node.end(0);
        node.settle();
        assert_eq!(node.replies(client).len(), count);
    }
}

#[test]
fn a_plain_write_waits_for_an_exact_command_that_reads_the_disk() {
    let mut node = Cluster::new(1, 0);
    let client = node.connect(0);
    node.ask(client, "SET n 1");
    let before = dispatched(&mut node, client);
    node.say(client, "INCR n; SET done 1");
    node.begin(0);
    node.arrive(client);
    assert_eq!(dispatched(&mut node, client) - before, 1);
    node.settle();
    assert_eq!(node.replies(client), [":2|", "+OK|"]);
}

#[test]
fn a_command_that_waited_for_a_long_reply_runs_when_that_is_read() {
    let mut node = Cluster::new(2, 0);
    let (client, there) = (node.connect(0), key_of(1, 0));
    node.ask(client, &format!("SET {there} {}", "x".repeat(500_000)));
    let replies = node.ask(client, &format!("MGET{}; PUBLISH m 1", format!(" {there}").repeat(10)));
    assert_eq!(replies.last().map(String::as_str), Some(":0|"));
}

#[test]
fn a_flush_waits_for_earlier_commands_that_get_no_reply() {
    let mut fleet = Fleet::new(3, 1);
    let client = fleet.nodes[0].connect(0);
    fleet.nodes[0].say(client, "CLIENT REPLY OFF; SET a 1; FLUSHALL; SET b 1");
    fleet.nodes[0].turns(0, 5);
    assert!(fleet.nodes[0].operations.is_empty());
    fleet.settle();
    assert_eq!((fleet.nodes[0].operations.len(), dispatched(&mut fleet.nodes[0], client)), (1, 3));
}

#[test]
fn a_pipeline_that_waits_again_and_again_is_received_no_faster_than_it_runs() {
    let mut node = Cluster::new(2, 0);
    let client = node.connect(0);
    node.bytes_max = 16 << 10;
    node.say(client, &format!("DYN.CONSISTENCY ORDER strict;{}", format!("GET {};", key_of(1, 0)).repeat(50_000)));
    for _ in 0..200 {
        node.turns(0, 1);
        node.turns(1, 1);
    }
    assert!(node.replies(client).len() > 100);
    assert!(node.cores[0].shard.clients.session(0).input.len() < 128 << 10);
}

//! Request durations: they include every wait, and count every command once.

use std::time::Duration;

use super::*;
use crate::config::runtime::CommandOrder;

/// The number of a core's timed requests, and the sum of their durations in microseconds.
fn timed(cluster: &Cluster, core: usize) -> (u64, u64) {
    let requests = &cluster.cores[core].shard.core.counts.requests;
    (requests.count(), requests.sum_us)
}

#[test]
fn a_reply_without_a_wait_takes_as_long_as_its_iteration() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    // A command arrives with its last byte.
    cluster.clients[client].wire.extend_from_slice(b"*1\r\n$4\r\nPI");
    cluster.turns(0, 10);
    cluster.clients[client].wire.extend_from_slice(b"NG\r\n");
    cluster.say(client, "GET k; NOSUCH");
    cluster.turn(0);
    cluster.cores[0].shard.time_requests(Duration::from_micros(70));
    assert_eq!(timed(&cluster, 0), (3, 3 * 70));
}

#[test]
fn the_waits_for_the_disk_and_behind_other_commands_count() {
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    cluster.expect(client, "SET warm up", &["+OK|"]);
    cluster.cores[0].shard.core.runtime.command_order = CommandOrder::Strict;
    let before = timed(&cluster, 0);
    cluster.completions_max = 0;
    cluster.say(client, "FLUSHDB; PING");
    cluster.turns(0, 50);
    assert_eq!(timed(&cluster, 0), before);
    cluster.completions_max = usize::MAX;
    cluster.settle();
    assert_eq!(cluster.replies(client), ["+OK|", "+PONG|"]);
    let (count, sum_us) = timed(&cluster, 0);
    assert_eq!(count - before.0, 2);
    assert!((2 * 50_000..2 * 60_000).contains(&(sum_us - before.1)), "{sum_us}");
}

#[test]
fn each_command_counts_once_on_the_core_of_its_client() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let client = cluster.connect(0);
    let (here, there) = (key_of(0, 0), key_of(1, 0));
    let commands = format!(
        "SET {here} 1; SET {there} 2; WAIT 0 0; MGET {here} {there}; MGET {here}; DBSIZE; MULTI; INCR {there}; EXEC; \
         CLIENT REPLY SKIP; SET {there} 3; SUBSCRIBE a b"
    );
    cluster.ask(client, &commands);
    let publisher = cluster.connect(1);
    cluster.ask(publisher, "PUBLISH a message");
    assert_eq!((timed(&cluster, 0).0, timed(&cluster, 1).0), (commands.split(';').count() as u64, 1));
}

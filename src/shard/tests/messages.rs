//! Pub/Sub: the recipients, format and order of messages, and when a subscriber is disconnected.

use super::*;
use crate::limits;
use crate::node::shared::subscriptions::Kind;
use crate::node::telemetry::metrics::Metric;

/// A message as a subscriber gets it.
fn message(begin: char, parts: &[&str]) -> String {
    format!("{begin}{}|{}", parts.len(), parts.iter().map(|part| bulk(part)).collect::<String>())
}

/// The confirmation of a subscription or its end.
fn confirmed(verb: &str, name: &str, count: usize) -> String {
    format!("*3|{}{}:{count}|", bulk(verb), bulk(name))
}

#[test]
fn a_message_reaches_the_subscribers_of_every_core() {
    let mut cluster = Cluster::new(2, 0);
    let [here, there, publisher] = [0, 1, 0].map(|core| cluster.connect(core));
    cluster.expect(publisher, "PUBLISH news 0; SPUBLISH news 0", &[":0|", ":0|"]);
    cluster.expect(
        here,
        "SUBSCRIBE news other; PSUBSCRIBE n?ws; SSUBSCRIBE news; SUBSCRIBE news",
        &[
            &confirmed("subscribe", "news", 1),
            &confirmed("subscribe", "other", 2),
            &confirmed("psubscribe", "n?ws", 3),
            &confirmed("ssubscribe", "news", 1),
            &confirmed("subscribe", "news", 3),
        ],
    );
    cluster.say(there, "HELLO 3; SUBSCRIBE news; GET k");
    cluster.settle();
    assert_eq!(cluster.replies(there)[1..], [confirmed("subscribe", "news", 1).replacen('*', ">", 1), "_|".into()]);
    cluster.expect(publisher, "PUBLISH news 1; PUBLISH nobody 2; SPUBLISH news 3", &[":3|", ":0|", ":1|"]);
    let expected = [
        message('*', &["message", "news", "1"]),
        message('*', &["pmessage", "n?ws", "news", "1"]),
        message('*', &["smessage", "news", "3"]),
    ];
    assert_eq!(cluster.replies(here), expected);
    assert_eq!(cluster.replies(there), [message('>', &["message", "news", "1"])]);
    cluster.expect(
        publisher,
        "PUBSUB CHANNELS; PUBSUB CHANNELS o*; PUBSUB NUMSUB news none; PUBSUB NUMPAT; PUBSUB SHARDCHANNELS; PUBSUB SHARDNUMSUB news",
        &["*2|$4|news|$5|other|", "*1|$5|other|", "*4|$4|news|:2|$4|none|:0|", ":1|", "*1|$4|news|", "*2|$4|news|:1|"],
    );
}

#[test]
fn in_resp2_a_subscriber_only_listens() {
    let mut cluster = Cluster::new(1, 0);
    let client = cluster.connect(0);
    cluster.expect(
        client,
        "UNSUBSCRIBE; PUNSUBSCRIBE x",
        &["*3|$11|unsubscribe|$-1|:0|", &confirmed("punsubscribe", "x", 0)],
    );
    let barred = |name| {
        format!(
            "-ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context|"
        )
    };
    cluster.expect(
        client,
        "SUBSCRIBE a b; GET k; CLIENT ID; PUBLISH a 1; PING; PING x; UNSUBSCRIBE; GET k; PING",
        &[
            &confirmed("subscribe", "a", 1),
            &confirmed("subscribe", "b", 2),
            &barred("get"),
            &barred("client|id"),
            &barred("publish"),
            "*2|$4|pong|$0||",
            "*2|$4|pong|$1|x|",
            &confirmed("unsubscribe", "a", 1),
            &confirmed("unsubscribe", "b", 0),
            "$-1|",
            "+PONG|",
        ],
    );
    // RESET ends every subscription, and says nothing of them.
    cluster.expect(
        client,
        "PSUBSCRIBE *; SSUBSCRIBE s; RESET; PUBLISH a 1; PING",
        &[&confirmed("psubscribe", "*", 1), &confirmed("ssubscribe", "s", 1), "+RESET|", ":0|", "+PONG|"],
    );
    assert!(cluster.cores[0].shard.core.listeners.is_empty());
    assert_eq!(cluster.node.audience.clients(), 0);
}

#[test]
fn a_message_comes_behind_the_replies_that_a_client_waits_for() {
    let mut cluster = Cluster::new(2, 0);
    let [client, publisher] = [0; 2].map(|_| cluster.connect(0));
    let there = key_of(1, 0);
    cluster.say(client, &format!("HELLO 3; GET {there}; SUBSCRIBE a"));
    // The other core does not turn, so GET is not answered yet.
    cluster.turns(0, 3);
    cluster.say(publisher, "PUBLISH a 1");
    cluster.turns(0, 3);
    assert_eq!((cluster.replies(client).len(), cluster.replies(publisher)), (1, vec![":1|".to_owned()]));
    cluster.settle();
    let confirmation = confirmed("subscribe", "a", 1).replacen('*', ">", 1);
    assert_eq!(cluster.replies(client), ["_|", &confirmation, &message('>', &["message", "a", "1"])]);
    // A client with replies turned off still gets messages.
    cluster.expect(client, "CLIENT REPLY OFF; PING; PUBLISH a 2", &[&message('>', &["message", "a", "2"])]);
}

#[test]
fn subscriptions_end_with_the_connection() {
    let mut cluster = Cluster::new(2, 0);
    for (core, end) in [(0, "QUIT"), (1, "UNKNOWN")] {
        let client = cluster.connect(core);
        cluster.say(client, "SUBSCRIBE a b; PSUBSCRIBE c*; SSUBSCRIBE d");
        cluster.settle();
        assert_eq!((cluster.node.audience.clients(), cluster.node.audience.len(Kind::Channel)), (1, 2));
        cluster.say(client, end);
        cluster.clients[client].fin = true;
        cluster.settle();
        assert!(cluster.clients[client].closed);
        assert_eq!(cluster.node.audience.clients(), 0);
        assert!(Kind::ALL.iter().all(|kind| cluster.node.audience.len(*kind) == 0));
        assert!(cluster.cores[core].shard.core.listeners.is_empty());
    }
}

#[test]
fn a_subscriber_that_does_not_read_is_closed_and_others_go_on() {
    let mut cluster = Cluster::new(2, 0);
    // Before its first turn a core does not know what time it is.
    cluster.settle();
    let [slow, good, publisher] = [0, 0, 1].map(|core| cluster.connect(core));
    for client in [slow, good] {
        cluster.expect(client, "SUBSCRIBE a", &[&confirmed("subscribe", "a", 1)]);
    }
    cluster.clients[slow].reads = false;
    let payload = "x".repeat(1 << 20);
    let mut sent = 0;
    while !cluster.clients[slow].closed {
        sent += 1;
        cluster.say(publisher, &format!("PUBLISH a {payload}"));
        // Publishers wait for it until it has read nothing for a second.
        cluster.settle();
        cluster.turns(0, if sent == 1 { 1000 } else { 0 });
        assert!(sent <= 33, "the limit is 32 MiB");
    }
    assert_eq!((sent, cluster.replies(good).len()), (32, 32));
    assert_eq!(cluster.ask(publisher, "PUBLISH a x").pop().unwrap(), ":1|");
    cluster.cores[0].shard.publish();
    assert_eq!(cluster.node.metrics.sum(Metric::ConnectionsSlowClosed), 1);
    // Above the soft limit it has its time.
    let limit = ["CONFIG", "SET", "client-output-buffer-limit", "pubsub 32mb 1mb 2"];
    encode_command(&mut cluster.clients[publisher].wire, &limit);
    cluster.settle();
    cluster.clients[good].reads = false;
    cluster.say(publisher, &format!("PUBLISH a {payload}"));
    cluster.turns(0, 1500);
    cluster.turns(1, 100);
    cluster.turns(0, 1500);
    assert!(!cluster.clients[good].closed);
    cluster.turns(0, 3000);
    assert!(cluster.clients[good].closed);
    cluster.drain();
}

#[test]
fn a_subscriber_may_be_idle() {
    let mut cluster = Cluster::new(1, 0);
    let [subscriber, idle] = [0; 2].map(|_| cluster.connect(0));
    cluster.expect(idle, "CONFIG SET timeout 1", &["+OK|"]);
    cluster.expect(subscriber, "SUBSCRIBE a", &[&confirmed("subscribe", "a", 1)]);
    cluster.turns(0, 5000);
    assert!(cluster.clients[idle].closed && !cluster.clients[subscriber].closed);
}

#[test]
fn too_many_and_too_long_names_are_refused() {
    let mut cluster = Cluster::new(1, 0);
    let client = cluster.connect(0);
    let long = "x".repeat(limits::CHANNEL_BYTES_MAX + 1);
    for command in ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"] {
        let said = cluster.ask(client, &format!("{command} a {long}"));
        assert!(said[0].ends_with("has 4097 bytes; it has at most 4096|") && said.len() == 1, "{said:?}");
    }
    assert!(cluster.ask(client, &format!("PUBLISH {long} x"))[0].starts_with("-ERR the name of a channel"));
    let patterns: String = (0..limits::PATTERNS_MAX).map(|number| format!(" {number}*")).collect();
    assert_eq!(cluster.ask(client, &format!("PSUBSCRIBE{patterns}")).len(), limits::PATTERNS_MAX);
    let said = cluster.ask(client, "PSUBSCRIBE one-more");
    assert_eq!(said, ["-ERR one connection subscribes to at most 1024 patterns; this would make 1025|"]);
    cluster.expect(client, "SUBSCRIBE a", &[&confirmed("subscribe", "a", limits::PATTERNS_MAX + 1)]);
}

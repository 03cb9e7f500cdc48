//! Pub/Sub backpressure: in a burst, publishers wait for links and for subscribers that read, and only briefly for
//! anything else.

use super::nodes::Fleet;
use super::*;
use crate::limits::{MESSAGES_WINDOW_BYTES, SUBSCRIBER_BACKLOG_BYTES};
use crate::node::telemetry::metrics::Metric;

/// A node and one of its clients.
type At = (usize, usize);

/// One publisher's numbered messages, and a subscriber that checks them.
struct Burst {
    publisher: At,
    subscriber: At,
    padding: String,
    count: usize,
    sent: usize,
    heard: usize,
    /// The subscriber ends one send in so many turns.
    reads_every: usize,
    turns: usize,
}

impl Burst {
    fn new(fleet: &mut Fleet, (node, core): (usize, usize), total_bytes: usize, message_bytes: usize) -> Self {
        let (publisher, subscriber) = ((0, fleet.nodes[0].connect(0)), (node, fleet.nodes[node].connect(core)));
        assert_eq!(fleet.ask(subscriber, "SUBSCRIBE a").len(), 1);
        let (padding, count) = ("x".repeat(message_bytes), total_bytes / message_bytes);
        Self { publisher, subscriber, padding, count, sent: 0, heard: 0, reads_every: 1, turns: 0 }
    }

    fn send(&mut self, fleet: &mut Fleet, until_bytes: usize) {
        let wire = &mut fleet.nodes[self.publisher.0].clients[self.publisher.1].wire;
        while self.sent < self.count && wire.len() < until_bytes {
            encode_command(wire, &["PUBLISH", "a", &format!("{:08}{}", self.sent, self.padding)]);
            self.sent += 1;
        }
    }

    fn turn(&mut self, fleet: &mut Fleet) {
        self.turns += 1;
        assert!(self.turns < 50_000, "{} of {} messages were heard", self.heard, self.count);
        self.send(fleet, 1 << 20);
        fleet.nodes[self.subscriber.0].clients[self.subscriber.1].reads = self.turns.is_multiple_of(self.reads_every);
        fleet.turn();
        let subscriber = &mut fleet.nodes[self.subscriber.0].clients[self.subscriber.1];
        assert!(!subscriber.closed, "a subscriber that reads is not closed");
        let head = format!("*3\r\n$7\r\nmessage\r\n$1\r\na\r\n${}\r\n", 8 + self.padding.len());
        let bytes = head.len() + 8 + self.padding.len() + 2;
        for message in subscriber.output.chunks_exact(bytes) {
            assert!(message.starts_with(format!("{head}{:08}", self.heard).as_bytes()), "message {}", self.heard);
            self.heard += 1;
        }
        subscriber.output.drain(..subscriber.output.len() / bytes * bytes);
    }

    /// Turns until the subscriber has every message; gives the most bytes that waited in a link or for a client.
    fn finish(&mut self, fleet: &mut Fleet) -> usize {
        let mut most = 0;
        while self.heard < self.count {
            self.turn(fleet);
            for Core { shard, .. } in fleet.nodes.iter().flat_map(|node| &node.cores) {
                let unread = shard
                    .clients
                    .sessions
                    .iter()
                    .map(|session| session.requester.replies.unread_bytes().max(session.input.len() / 2));
                most = shard.links.peers.links().map(|link| link.queued_bytes).chain(unread).fold(most, usize::max);
            }
        }
        most
    }
}

fn dropped(fleet: &mut Fleet) -> u64 {
    fleet.nodes.iter_mut().flat_map(|node| &mut node.cores).for_each(|core| core.shard.publish());
    fleet.nodes.iter().map(|node| node.node.metrics.sum(Metric::MessagesDropped)).sum()
}

#[test]
#[ignore = "slow"]
fn a_burst_reaches_a_subscriber_on_another_core_of_another_node_whole() {
    for (total_bytes, message_bytes) in [(20 << 20, 200), (200 << 20, 100_000), (64 << 20, 8 << 20)] {
        let mut fleet = Fleet::new(2, 2);
        let most = Burst::new(&mut fleet, (1, 1), total_bytes, message_bytes).finish(&mut fleet);
        let bound = MESSAGES_WINDOW_BYTES as usize + SUBSCRIBER_BACKLOG_BYTES + 2 * message_bytes;
        assert!(most <= bound, "{most} bytes waited, with messages of {message_bytes}");
        assert_eq!(dropped(&mut fleet), 0);
    }
}

#[test]
#[ignore = "slow"]
fn publishers_keep_the_pace_of_a_slow_subscriber_wherever_it_is() {
    for (nodes, place) in [(1, (0, 0)), (1, (0, 1)), (2, (1, 0)), (2, (1, 1))] {
        let mut fleet = Fleet::new(nodes, 2);
        let mut burst = Burst::new(&mut fleet, place, 40 << 20, 10_000);
        // 1 MiB in 0.3 s: longer than a probe is held.
        burst.reads_every = 150;
        let most = burst.finish(&mut fleet);
        assert!(most < 4 << 20, "{most} bytes waited for {place:?}");
    }
}

#[test]
fn a_transaction_of_more_messages_than_a_link_takes_arrives_whole() {
    let mut fleet = Fleet::configured(2, 1, |config| config.memory_limit_bytes = 1 << 30);
    let mut burst = Burst::new(&mut fleet, (1, 0), 40 << 20, 50_000);
    fleet.nodes[0].say(burst.publisher.1, "MULTI");
    burst.send(&mut fleet, usize::MAX);
    fleet.nodes[0].say(burst.publisher.1, "EXEC");
    assert!(burst.finish(&mut fleet) < 4 << 20);
}

#[test]
fn other_clients_are_served_during_a_burst() {
    let mut fleet = Fleet::new(2, 1);
    let mut burst = Burst::new(&mut fleet, (1, 0), 1 << 30, 1000);
    let other = fleet.nodes[0].connect(0);
    (0..20).for_each(|_| burst.turn(&mut fleet));
    let long = format!("SET k {}", "v".repeat(200_000));
    for (command, reply) in [("SET k v", "+OK|"), (&long, "+OK|"), ("PUBLISH b 1", ":0|")].repeat(3) {
        let began = burst.turns;
        fleet.nodes[0].say(other, command);
        while fleet.nodes[0].clients[other].output.is_empty() {
            burst.turn(&mut fleet);
        }
        assert_eq!(fleet.nodes[0].replies(other), [reply]);
        assert!(burst.turns - began < 50, "{command:.12} took {} turns", burst.turns - began);
    }
}

/// Publishes 64 MiB; gives the milliseconds until the last reply.
fn milliseconds_of_burst(fleet: &mut Fleet, mut turn: impl FnMut(&mut Fleet)) -> u64 {
    let (publisher, began_ns) = (fleet.nodes[0].connect(0), fleet.nodes[0].now.steady_ns);
    let payload = "x".repeat(64 << 10);
    (0..1024).for_each(|_| encode_command(&mut fleet.nodes[0].clients[publisher].wire, &["PUBLISH", "a", &payload]));
    let (mut answered, mut passed_ms) = (0, 0);
    while answered < 1024 && passed_ms < 20_000 {
        turn(fleet);
        answered += fleet.nodes[0].replies(publisher).len();
        passed_ms = (fleet.nodes[0].now.steady_ns - began_ns) / 1_000_000;
        let mut links = fleet.nodes[0].cores[0].shard.links.peers.links();
        assert!(links.all(|link| link.queued_bytes < 9 << 20));
    }
    passed_ms
}

#[test]
fn a_subscriber_that_does_not_read_holds_publishers_for_a_second() {
    let mut fleet = Fleet::new(2, 1);
    let subscriber = fleet.nodes[1].connect(0);
    fleet.ask((1, subscriber), "SUBSCRIBE a");
    fleet.nodes[1].clients[subscriber].reads = false;
    let took_ms = milliseconds_of_burst(&mut fleet, |fleet| _ = fleet.turn());
    // The link carries one chunk in a turn, so two of these seconds are the transfer.
    assert!(took_ms < 3500, "{took_ms} ms");
    assert!(fleet.nodes[1].clients[subscriber].closed);
}

#[test]
fn a_node_that_does_not_answer_holds_publishers_once_and_not_for_long() {
    let mut fleet = Fleet::new(2, 1);
    let client = (0, fleet.nodes[0].connect(0));
    assert_eq!(fleet.ask(client, "PUBLISH a 1"), [":0|"]);
    // The other node is paused: it has no turn, and no send to it ends.
    let paused = |fleet: &mut Fleet| _ = fleet.nodes[0].turn(0);
    let took_ms = [0; 2].map(|_| milliseconds_of_burst(&mut fleet, paused));
    assert!(took_ms[0] < 1500 && took_ms[1] < 200, "{took_ms:?} ms");
    assert!(dropped(&mut fleet) > 0);
}

#[test]
fn a_core_that_takes_no_requests_holds_publishers_not_for_long() {
    let mut fleet = Fleet::new(1, 2);
    let subscriber = fleet.nodes[0].connect(1);
    fleet.ask((0, subscriber), "SUBSCRIBE a");
    let publisher = fleet.nodes[0].connect(0);
    let publish = format!("PUBLISH a {};", "x".repeat(1 << 20));
    fleet.nodes[0].say(publisher, &publish.repeat(4));
    let published = |fleet: &mut Fleet| fleet.nodes[0].cores[0].shard.clients.session(0).requester.client.commands;
    fleet.nodes[0].turns(0, 500);
    assert_eq!(published(&mut fleet), 2);
    fleet.nodes[0].turns(0, 2000);
    assert_eq!(published(&mut fleet), 4);
}

#[test]
fn a_node_that_is_back_gets_bursts_whole_again() {
    let mut fleet = Fleet::new(2, 1);
    let client = (0, fleet.nodes[0].connect(0));
    assert_eq!(fleet.ask(client, "PUBLISH a 1"), [":0|"]);
    fleet.cut_off(1);
    assert!(milliseconds_of_burst(&mut fleet, |fleet| _ = fleet.turn()) < 200);
    fleet.heal();
    (0..3000).for_each(|_| _ = fleet.turn());
    Burst::new(&mut fleet, (1, 0), 20 << 20, 10_000).finish(&mut fleet);
}

#[test]
fn a_publisher_may_go_while_it_waits() {
    let mut fleet = Fleet::new(2, 1);
    let mut burst = Burst::new(&mut fleet, (1, 0), 20 << 20, 10_000);
    burst.reads_every = usize::MAX;
    (0..100).for_each(|_| burst.turn(&mut fleet));
    let node = &mut fleet.nodes[0];
    assert!(node.cores[0].shard.routing.parts.windows.is_full());
    node.cores[0].shard.on_ended(node.clients[burst.publisher.1].connection, false);
    (0..2000).for_each(|_| _ = fleet.turn());
    assert!(fleet.nodes[0].cores[0].shard.clients.is_empty());
}

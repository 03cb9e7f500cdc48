//! Pub/Sub between real nodes, one of which is killed and restarted.

use crate::relayed_cluster::Cluster;
use std::io::{ErrorKind, Write};
use std::time::Duration;
use support::directory::Directory;
use support::node::Options;
use support::resp::{Client, Reply, encode};
use support::wait_until;

const NODES: usize = 3;

/// A client that gets the messages of a channel.
struct Subscriber {
    client: Client,
    /// What came, as numbers.
    heard: Vec<usize>,
}

impl Subscriber {
    fn new(cluster: &Cluster, node: usize) -> Self {
        let mut client = cluster.client(node);
        assert_eq!(client.words("SUBSCRIBE numbers").to_string(), r#"*["subscribe", "numbers", :1]"#);
        Self { client, heard: Vec::new() }
    }

    /// Takes what has come so far.
    fn listen(&mut self) {
        self.client.set_timeout(Duration::from_millis(1));
        loop {
            match self.client.read_reply() {
                Ok(message) => {
                    let [kind, channel, number] = message.items() else { panic!("no message: {message}") };
                    assert_eq!((kind.bytes(), channel.bytes()), (&b"message"[..], &b"numbers"[..]));
                    self.heard.push(String::from_utf8_lossy(number.bytes()).parse().expect("a number"));
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return,
                Err(error) => panic!("a subscriber was closed: {error}"),
            }
        }
    }
}

/// Publishes the next numbers until every subscriber has heard the first of them or a later one.
fn publish_until_heard(publisher: &mut Client, next: &mut usize, subscribers: &mut [Subscriber]) {
    let first = *next;
    wait_until("all subscribers to hear of a new message", || {
        // This node has one subscriber of its own.
        assert_eq!(publisher.words(&format!("PUBLISH numbers {next}")), Reply::Integer(1));
        *next += 1;
        subscribers.iter_mut().for_each(Subscriber::listen);
        subscribers.iter().all(|subscriber| subscriber.heard.last().is_some_and(|last| *last >= first))
    });
}

#[test]
#[ignore = "slow"]
fn subscribers_of_all_nodes_hear_of_it_while_one_dies_and_comes_back() {
    let mut cluster = Cluster::start("messages", NODES);
    cluster.wait_members(&[0, 1, 2], NODES, NODES);
    let mut subscribers: Vec<Subscriber> = (0..NODES).map(|node| Subscriber::new(&cluster, node)).collect();
    let (mut publisher, mut next) = (cluster.client(0), 0);
    publish_until_heard(&mut publisher, &mut next, &mut subscribers);
    // As clients of Redis Sentinel do that wait to be told of another master.
    let mut watcher = cluster.client(1);
    watcher.words("SUBSCRIBE +switch-master");
    cluster.kill(2);
    let switched = watcher.read_reply().expect("a message in time").items()[2].clone();
    let words: Vec<String> = String::from_utf8_lossy(switched.bytes()).split(' ').map(str::to_owned).collect();
    let port = |number: usize| cluster.ports()[number].to_string();
    assert_eq!((words.len(), &words[2]), (5, &port(2)), "{words:?}");
    assert!([port(0), port(1)].contains(&words[4]), "{words:?}");
    let lost = subscribers.pop().expect("one for each node");
    publish_until_heard(&mut publisher, &mut next, &mut subscribers);
    cluster.restart(2);
    cluster.wait_members(&[0, 1, 2], NODES, NODES);
    subscribers.push(Subscriber::new(&cluster, 2));
    publish_until_heard(&mut publisher, &mut next, &mut subscribers);
    // And from the node that was away.
    assert_eq!(cluster.client(2).words(&format!("PUBLISH numbers {next}")), Reply::Integer(1));
    wait_until("its message to arrive", || {
        subscribers.iter_mut().for_each(Subscriber::listen);
        subscribers.iter().all(|subscriber| subscriber.heard.last() == Some(&next))
    });
    for subscriber in subscribers.iter().chain([&lost]) {
        let heard = &subscriber.heard;
        assert!(heard.is_sorted_by(|one, next| one < next), "each message at most once, in order: {heard:?}");
    }
    println!(
        "{} messages were published; the subscribers heard {:?}",
        next + 1,
        subscribers.iter().map(|one| one.heard.len()).collect::<Vec<_>>()
    );
}

/// Publishes numbered messages in one pipeline, as fast as the node takes them, and checks that the subscriber gets all in order.
fn assert_burst_arrives(publisher: &mut Client, subscriber: &mut Client, count: usize, bytes: usize) {
    let payload = |number: usize| format!("{number:08}{}", "x".repeat(bytes - 8));
    let mut writer = std::io::BufWriter::with_capacity(1 << 20, publisher.writer());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            for number in 0..count {
                let mut command = Vec::new();
                encode(&mut command, &[b"PUBLISH", b"numbers", payload(number).as_bytes()]);
                writer.write_all(&command).expect("the node takes the pipeline");
            }
            writer.flush().expect("the node takes the pipeline");
        });
        scope
            .spawn(|| (0..count).for_each(|_| assert_eq!(publisher.read_reply().expect("a reply"), Reply::Integer(0))));
        for number in 0..count {
            let message = subscriber.read_reply().expect("the next message");
            assert!(message.items()[2].bytes() == payload(number).as_bytes(), "message {number} is missing");
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_burst_reaches_a_subscriber_on_another_node_whole() {
    let cluster = Cluster::start("burst", 2);
    let (mut publisher, mut subscriber) = (cluster.client(0), Subscriber::new(&cluster, 1).client);
    assert_burst_arrives(&mut publisher, &mut subscriber, 100_000, 200);
    assert_burst_arrives(&mut publisher, &mut subscriber, 200, 1_000_000);
}

#[test]
#[ignore = "slow"]
fn pubsub_counts_the_subscribers_of_all_nodes_that_answer() {
    let mut cluster = Cluster::start("subscriber-counts", NODES);
    cluster.wait_members(&[0, 1, 2], NODES, NODES);
    let _subscribers = [1, 2, 2].map(|node| Subscriber::new(&cluster, node));
    let mut patterns = [1, 2].map(|node| cluster.client(node));
    patterns.iter_mut().for_each(|client| drop(client.words("PSUBSCRIBE n*")));
    let mut asker = cluster.client(0);
    let counts = |asker: &mut Client| asker.words("PUBSUB NUMSUB numbers other").to_string();
    wait_until("all nodes are asked", || counts(&mut asker) == r#"*["numbers", :3, "other", :0]"#);
    assert_eq!(asker.words("PUBSUB CHANNELS n*").to_string(), r#"*["numbers"]"#);
    assert_eq!(asker.words("PUBSUB NUMPAT"), Reply::Integer(1), "both clients have the same pattern");
    let script =
        b"local n = 0 for i = 1, 200 do n = n + redis.call('pubsub', 'numsub', 'c' .. i, 'numbers')[4] end return n";
    assert_eq!(asker.command(&[b"EVAL", script, b"0"]), Reply::Integer(600));
    let publish = b"return redis.call('publish', 'numbers', 1)";
    assert_eq!(cluster.client(2).command(&[b"EVAL", publish, b"0"]), Reply::Integer(3));
    cluster.kill(2);
    wait_until("the dead node adds nothing", || counts(&mut asker) == r#"*["numbers", :1, "other", :0]"#);
}

#[test]
fn the_port_of_a_core_counts_only_its_own_subscribers() {
    let directory = Directory::new("core-subscribers");
    let node = Options::new(directory.path()).cores(2).durability("memory").start();
    let mut subscriber = Client::connect(node.core_port(1));
    subscriber.words("SUBSCRIBE room");
    let count = |mut client: Client| client.words("PUBSUB NUMSUB room").items()[1].integer();
    assert_eq!([0, 1].map(|core| count(Client::connect(node.core_port(core)))), [0, 1]);
    assert_eq!(count(node.client()), 1);
}

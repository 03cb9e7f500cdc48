//! Pub/Sub between nodes.

use super::connections::array;
use super::scripted::{cluster, cluster_with};

#[test]
fn a_message_reaches_every_node_that_answers() {
    let (mut world, [publisher, ..]) = cluster::<3>(2);
    let subscribers = [(0, 1), (1, 0), (1, 1), (2, 1)].map(|(node, core)| (node, world.client(node, core)));
    for (_, client) in subscribers {
        assert_eq!(world.ask(client, "SUBSCRIBE a"), ["*3 $9 subscribe $1 a :1"]);
    }
    let long = "x".repeat(200_000);
    assert_eq!(world.ask(publisher, &format!("PUBLISH a {long}; PUBLISH a 1; PUBLISH a 2")), [":1"; 3]);
    let expected = [&long, "1", "2"].map(|text| array(&["message", "a", text]));
    for (node, client) in &subscribers {
        assert_eq!(world.replies(*client), expected, "node {node}");
    }
    // One node goes, misses what is said meanwhile, and comes back.
    world.isolate(2);
    assert_eq!(world.ask(publisher, "PUBLISH a 3"), [":1"]);
    world.reconnect();
    assert_eq!(world.ask(publisher, "PUBLISH a 4"), [":1"]);
    for (node, client) in &subscribers {
        let texts: &[&str] = if *node == 2 { &["4"] } else { &["3", "4"] };
        let expected: Vec<String> = texts.iter().map(|text| array(&["message", "a", text])).collect();
        assert_eq!(world.replies(*client), expected, "node {node}");
    }
}

#[test]
fn cluster_clients_name_sharded_channels_of_one_slot() {
    let (mut world, [client, ..]) = cluster_with::<3>(1, &[("announce", "node")]);
    assert_eq!(world.ask(client, "SSUBSCRIBE a b"), ["-CROSSSLOT Keys in request don't hash to the same slot"]);
    assert_eq!(world.ask(client, "SSUBSCRIBE {a}1 {a}2").len(), 2);
    assert_eq!(world.ask(client, "SUBSCRIBE a b").len(), 2);
}

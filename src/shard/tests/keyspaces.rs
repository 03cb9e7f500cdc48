//! Keyspaces on a standalone node.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Membership;

use super::*;
use crate::node::shared::admin_request::{AdminMode, Configured, Fulfilled};

/// A reply's texts and numbers, separated by blanks.
fn flat(reply: &str) -> String {
    let is_header = |part: &&str| part.starts_with(['*', '%', '$']) && *part != "$-1";
    let parts = reply.split_terminator('|').filter(|part| !is_header(part));
    parts.map(|part| part.strip_prefix(':').unwrap_or(part).replace("$-1", "-")).collect::<Vec<_>>().join(" ")
}

/// Runs DYN.ADMIN KEYSPACE on core 0, and does the control plane's part of it in `map`. Returns the reply.
pub(super) fn configure(node: &mut Cluster, map: &mut Membership, words: &str) -> String {
    let client = node.connect(0);
    node.say(client, &format!("DYN.ADMIN KEYSPACE {words}"));
    node.turns(0, 3);
    if let Some((core, operation)) = node.operations.pop() {
        let AdminMode::Configure(change) = operation.mode() else { panic!("{operation:?}") };
        let before = map.settings().clone();
        let result = before.allow(change).map(|()| {
            map.configure(map.epoch().next(), NodeId::new(1), change);
            node.node.publish_settings(map.settings());
            let after = map.settings().clone();
            Fulfilled::Configured(Box::new(Configured { change, before, after, unaware: Vec::new() }))
        });
        node.cores[core].shard.on_operated(operation.token, result.map_err(Into::into));
    }
    (0..3).for_each(|_| (0..node.cores.len()).for_each(|core| node.turns(core, 1)));
    flat(&node.replies(client).remove(0))
}

/// A node of two cores with these keyspaces, and a client.
fn node_with(keyspaces: &[&str]) -> (Cluster, usize) {
    let (mut node, mut map) = (Cluster::new(2, 1 << 20), Membership::default());
    for words in keyspaces {
        assert!(configure(&mut node, &mut map, &format!("SET {words}")).starts_with("prefix "), "{words}");
    }
    let client = node.connect(0);
    (node, client)
}

#[test]
fn there_are_at_most_64_keyspaces() {
    let (mut node, mut map) = (Cluster::new(1, 0), Membership::default());
    let mut is_done = |words: &str| configure(&mut node, &mut map, words).starts_with("prefix ");
    assert!((0..64).all(|number| is_done(&format!("SET {number}:"))));
    assert!(!is_done("SET 64:") && is_done("SET 63: ttl 1s"));
    assert!(is_done("DROP 0:") && is_done("SET 64:"));
}

#[test]
fn an_interval_keyspace_works_on_a_standalone_node() {
    let (mut node, client) = node_with(&["fast: durability interval"]);
    assert_eq!(node.ask(client, "SET fast:0 v; SET fast:1 v; SET fast:2 v"), ["+OK|"; 3]);
    node.completions_max = 0;
    node.say(client, "SET fast:0 w; SET fast:1 w; SET fast:2 w; GET fast:1; SET other v");
    (0..20).for_each(|turn| node.turns(turn % 2, 1));
    assert_eq!(node.replies(client), ["+OK|", "+OK|", "+OK|", &bulk("w")]);
    let exact = ["INCR fast:3", "SET fast:4 v NX", "DEL fast:0"].map(|command| {
        let client = node.connect(0);
        node.say(client, command);
        client
    });
    (0..20).for_each(|turn| node.turns(turn % 2, 1));
    assert!(exact.iter().all(|client| node.replies(*client).is_empty()), "exact commands wait for the disk");
}

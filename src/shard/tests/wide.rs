//! Commands on all keys of a cluster: under unusual views, and with malformed bytes from other nodes.

use annulus_cluster::control_plane::membership::Role;
use annulus_net::resp::Protocol;

use super::nodes::{Fleet, node_id};
use super::{Random, bulk, encode};
use crate::config::Announce;
use crate::node::view::cluster_view::ClusterView;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::routing::mesh::RequestFlags;
use crate::shard::routing::remote;

impl Fleet {
    fn send(&mut self, from: usize, to: usize, channel: Channel, bytes: &[u8]) {
        let view = self.nodes[from].node.view.get();
        let address = view.member(node_id(to)).and_then(|member| member.address);
        let peer = PeerCore { node: node_id(to), core: 0 };
        let shard = &mut self.nodes[from].cores[0].shard;
        shard.links.send(&shard.core, peer, address, channel, bytes);
    }
}

/// The strings of a flat array.
fn texts(array: &str) -> Vec<String> {
    let parts: Vec<&str> = array.split('|').skip(1).filter(|part| !part.is_empty()).collect();
    parts.chunks(2).map(|pair| pair[1].to_owned()).collect()
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

/// A fleet, a client of each node, and the sorted names of its keys.
fn filled(nodes: usize, cores: u16) -> (Fleet, Vec<usize>, Vec<String>) {
    let mut fleet = Fleet::new(nodes, cores);
    let clients: Vec<usize> = (0..nodes).map(|node| fleet.nodes[node].connect(0)).collect();
    let keys: Vec<String> = (0..160).map(|number| format!("key:{number}")).collect();
    assert_eq!(fleet.ask((0, clients[0]), &format!("MSET {} x", keys.join(" x "))), ["+OK|"]);
    (fleet, clients, sorted(keys))
}

#[test]
fn nobody_serves_keys_before_somebody_owns_them() {
    let mut fleet = Fleet::new(3, 1);
    fleet.publish_as(|_| Role::Joining);
    let client = fleet.nodes[0].connect(0);
    for command in ["SET k v", "GET k", "DYN.GET k", "MSET a 1 b 2", "DBSIZE", "SCAN 0"] {
        let said = fleet.ask((0, client), command);
        assert!(said.len() == 1 && said[0].starts_with("-CLUSTERDOWN "), "{command}: {said:?}");
    }
    assert_eq!(fleet.ask((0, client), "PING"), ["+PONG|"]);
    fleet.publish();
    assert_eq!(fleet.ask((0, client), "GET k; SET k v; GET k"), ["$-1|", "+OK|", &bulk("v")]);
}

#[test]
fn a_node_that_owns_nothing_shows_nothing_where_nodes_are_announced() {
    let mut fleet = Fleet::configured(3, 1, |config| config.announce = Announce::Node);
    let at = (2, fleet.nodes[2].connect(0));
    fleet.ask(at, "SET k v");
    fleet.publish_as(|node| if node == 2 { Role::Joining } else { Role::Active });
    assert_eq!(fleet.ask(at, "GET k; SCAN 0; DBSIZE; KEYS *"), [&bulk("v"), "*2|$1|0|*0|", ":0|", "*0|"]);
}

#[test]
fn nodes_with_different_views_leave_no_partition_out() {
    let (mut fleet, clients, keys) = filled(3, 1);
    let before = fleet.ask((0, clients[0]), "DBSIZE");
    let unaware = fleet.nodes[1].node.view.get();
    fleet.cut_off(2);
    fleet.publish();
    let number = fleet.nodes[1].node.view.get().number + 1;
    fleet.nodes[1].node.view.publish(ClusterView { number, ..ClusterView::clone(&unaware) });
    assert_eq!(sorted(texts(&fleet.ask((0, clients[0]), "KEYS *")[0])), keys);
    assert_eq!(fleet.ask((0, clients[0]), "DBSIZE"), before);
}

/// A command as another node would send it.
fn message(token: u64, partition: u16, command: &str) -> Vec<u8> {
    let args: Vec<&[u8]> = command.split_whitespace().map(str::as_bytes).collect();
    let mut bytes = Vec::new();
    remote::encode_command(&mut bytes, token, RequestFlags::new(Protocol::Resp2, partition), &args);
    bytes
}

#[test]
fn noise_between_nodes_harms_nobody() {
    let (mut fleet, clients, keys) = filled(2, 2);
    let whole = message(7, remote::step_until(3), "SCAN 0 COUNT 10 MATCH key:*");
    let mut random = Random(11);
    for channel in [Channel::Command, Channel::Reply] {
        for end in 0..=whole.len() {
            fleet.send(0, 1, channel, &whole[..end]);
        }
        for _ in 0..300 {
            let mut bytes = whole.clone();
            (0..=random.below(4)).for_each(|_| {
                let at = random.below(bytes.len());
                bytes[at] = random.below(256) as u8;
            });
            fleet.send(0, 1, channel, &bytes);
            let garbage: Vec<u8> = (0..random.below(60)).map(|_| random.below(256) as u8).collect();
            fleet.send(0, 1, channel, &garbage);
        }
        fleet.settle();
    }
    let forbidden =
        ["SET k v", "FLUSHALL", "DEL key:1", "SHUTDOWN", "CONFIG SET maxclients 1", "DEBUG x", "GET key:1", "SCAN 0"];
    for command in forbidden.into_iter().chain(["SCAN 0 COUNT 0", "SCAN", "KEYS", "CLUSTER COUNTKEYSINSLOT 99999"]) {
        fleet.send(0, 1, Channel::Command, &message(7, remote::step_until(3), command));
        fleet.send(0, 1, Channel::Command, &message(7, u16::MAX, command));
        fleet.send(0, 1, Channel::Command, &message(7, 0, command));
    }
    fleet.send(0, 1, Channel::Command, &[&[0; 12][..], b"PING\r\n"].concat());
    fleet.send(0, 1, Channel::Command, &[&[0; 12][..], &encode("DBSIZE; DBSIZE")].concat());
    fleet.settle();
    for at in clients.into_iter().enumerate() {
        assert_eq!(sorted(texts(&fleet.ask(at, "KEYS *")[0])), keys);
    }
}

#[test]
fn a_reply_that_is_none_is_told_as_an_error_and_the_right_one_then_counts_for_nothing() {
    let (mut fleet, clients, keys) = filled(2, 1);
    let mut token = 0;
    for (command, wrong) in [
        ("DBSIZE", "+OK\r\n"),
        ("DBSIZE", ":-1\r\n"),
        ("DBSIZE", ":1\r\n:2\r\n"),
        ("KEYS *", "*1\r\n:1\r\n"),
        ("KEYS *", "*2\r\n$1\r\na\r\n"),
        ("RANDOMKEY", "*0\r\n"),
        ("RANDOMKEY", ""),
    ] {
        token += 1;
        fleet.nodes[0].say(clients[0], command);
        fleet.nodes[0].turn(0);
        // Nobody's, or nobody else's.
        fleet.send(1, 0, Channel::Reply, &[&999u64.to_le_bytes()[..], wrong.as_bytes()].concat());
        fleet.send(1, 0, Channel::Reply, &[&u64::to_le_bytes(token)[..], wrong.as_bytes()].concat());
        fleet.settle();
        let said = fleet.nodes[0].replies(clients[0]);
        assert_eq!(said.len(), 1, "{command} {wrong:?}");
        assert!(
            said[0].starts_with("-ERR node ") && said[0].contains("unexpected reply to this command"),
            "{command} {wrong:?}: {said:?}"
        );
    }
    assert_eq!(sorted(texts(&fleet.ask((0, clients[0]), "KEYS *")[0])), keys);
}

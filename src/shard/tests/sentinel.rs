//! SENTINEL in a cluster: the master that nodes name, `+switch-master`, and referrals.

use std::net::Ipv4Addr;

use super::nodes::Fleet;

/// The node that `asked` names as the master of the test's host.
fn master(fleet: &mut Fleet, asked: usize) -> usize {
    let client = (asked, fleet.nodes[asked].connect(0));
    let reply = fleet.ask(client, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").remove(0);
    (0..fleet.nodes.len()).find(|node| reply.ends_with(&format!("|{}|", port(*node, asked)))).unwrap()
}

/// All nodes of a fleet listen at the same port, and announce others.
fn port(node: usize, asked: usize) -> usize {
    if node == asked { 7379 } else { 7379 + 100 * node }
}

/// Subscribes at `node`, publishes the view that `change` leads to, and returns the texts of the messages for `mymaster`.
fn heard(fleet: &mut Fleet, node: usize, change: impl FnOnce(&mut Fleet)) -> Vec<String> {
    let watcher = fleet.nodes[node].connect(0);
    fleet.ask((node, watcher), "SUBSCRIBE +switch-master");
    change(fleet);
    fleet.publish();
    fleet.settle();
    let messages = fleet.nodes[node].replies(watcher);
    let texts = messages.iter().map(|message| message.rsplit('|').nth(1).unwrap().to_owned());
    let (queues, usual): (Vec<_>, Vec<_>) = texts.partition(|text| text.starts_with("queues "));
    assert!(queues.len() <= 1, "{queues:?}");
    usual
}

fn switch(old: usize, new: usize, asked: usize) -> String {
    format!("mymaster 127.0.0.1 {} 127.0.0.1 {}", port(old, asked), port(new, asked))
}

#[test]
fn the_master_learns_of_a_client_that_asked_another_node() {
    let named = master(&mut Fleet::new(3, 2), 0);
    let (mut fleet, asked) = (Fleet::new(3, 2), (named + 1) % 3);
    assert_eq!(master(&mut fleet, asked), named);
    for (node, cluster) in fleet.nodes.iter().enumerate() {
        let knows = cluster.node.health.has_sentinel_client(Ipv4Addr::LOCALHOST.into());
        assert_eq!(knows, node == named || node == asked, "node {node}");
    }
    let client = (asked, fleet.nodes[asked].connect(1));
    assert_eq!(fleet.ask(client, "CONFIG SET sentinel-master self"), ["+OK|"]);
    assert_eq!(master(&mut fleet, asked), asked);
}

#[test]
fn subscribers_hear_of_every_lost_node_unless_theirs_is_cut_off() {
    for lost in 0..3 {
        let (mut fleet, asked) = (Fleet::new(3, 1), (lost + 1) % 3);
        let messages = heard(&mut fleet, asked, |fleet| fleet.cut_off(lost));
        assert_eq!(messages, [switch(lost, master(&mut fleet, asked), asked)]);
        assert!(heard(&mut Fleet::new(3, 1), lost, |fleet| fleet.cut_off(lost)).is_empty());
    }
}

#[test]
fn a_demotion_moves_only_the_clients_of_that_node_and_they_return() {
    let mut fleet = Fleet::new(3, 1);
    let first = master(&mut fleet, 0);
    let other = (first + 1) % 3;
    assert!(heard(&mut fleet, other, |fleet| fleet.demoted = Some(other)).is_empty());
    let messages = heard(&mut fleet, other, |fleet| fleet.demoted = Some(first));
    let second = master(&mut fleet, first);
    assert_ne!(second, first);
    assert_eq!(messages, [switch(first, second, other)]);
    assert_eq!(heard(&mut fleet, first, |fleet| fleet.demoted = None), [switch(second, first, first)]);
}

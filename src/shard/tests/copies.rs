//! DYN.ADMIN COPIES, and the quorums of a node whose replication factor has changed.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Membership, Role, SettingChange, Settings};
use annulus_net::resp::Protocol;
use annulus_object::Database;
use annulus_object::keyspace::{KeyspaceName, Policy, Replicas};

use super::*;
use crate::commands::admin::write_configured;
use crate::node::shared::admin_request::Configured;
use crate::node::view::cluster_view::{ClusterView, CopiesChange, CopiesWait, example};

/// A view of five members.
fn view(number: u64, copies: u8) -> ClusterView {
    example::view(77, number, 1024, copies, &[1, 2, 3, 4, 77].map(|node| example::member(node, 1, Role::Active, true)))
}

#[test]
fn bad_requests_are_refused_by_name() {
    let mut node = Cluster::new(1, 0);
    let client = node.connect(0);
    for (words, error) in [
        ("0", "the replication factor cannot be '0': choose 1 to 16"),
        ("17 WAIT", "the replication factor cannot be '17'"),
        ("five", "the replication factor cannot be 'five'"),
        ("5 NOW", "give one number"),
        ("1", "this node belongs to no cluster"),
    ] {
        let reply = node.ask(client, &format!("DYN.ADMIN COPIES {words}")).remove(0);
        assert!(reply.starts_with(&format!("-ERR {error}")), "{reply}");
    }
    assert!(node.operations.is_empty());
}

#[test]
fn quorums_and_their_bounds_follow_the_factor_and_wait_does_not() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    node.expect(client, "SET k v", &["+OK|"]);
    node.node.view.publish(view(2, 3));
    assert!(node.ask(client, "DYN.CONSISTENCY W 4")[0].starts_with("-ERR W must be an integer from 1 to 3"));
    let change = CopiesChange { target: 5, waits_for: CopiesWait::Answer(NodeId::new(2)) };
    node.node.view.publish(ClusterView { copies_change: Some(change), ..view(3, 4) });
    let told = node.ask(client, "DYN.ADMIN COPIES; INFO annulus").concat();
    for part in [
        "|copies|:4|$13|copies_wanted|:4|$13|copies_target|:5|$18|copies_at_founding|:3|$11|read_quorum|:3|",
        "|the return or removal of 10.0.0.2:7379|",
        "|in_force_w:3|",
    ] {
        assert!(told.contains(part), "{part} in {told}");
    }
    node.expect(client, "WAIT 1 1; DYN.CONSISTENCY W 4", &[":1|", "+OK|"]);
}

#[test]
fn the_reply_names_the_guarantees_that_a_change_weakens() {
    let node = Cluster::new(1, 0).node;
    let reply = |copies: u8, (r, w): (Replicas, Replicas)| {
        let (mut map, mut out, change) = (Membership::default(), Vec::new(), SettingChange::Copies(copies));
        let name = KeyspaceName::new(Database::ZERO, b"a:").unwrap();
        for change in
            [SettingChange::Keyspace(name, Some(Policy { r: Some(r), w: Some(w), ..Policy::DEFAULT })), change]
        {
            map.configure(map.epoch().next(), NodeId::new(1), change);
        }
        node.publish_settings(map.settings());
        let configured =
            Configured { change, before: Settings::default(), after: map.settings().clone(), unaware: Vec::new() };
        write_configured(&node, Protocol::Resp2, &configured, &mut out);
        String::from_utf8(out).unwrap()
    };
    let majorities = (Replicas::Majority, Replicas::Majority);
    assert!(reply(5, majorities).ends_with("warnings\r\n*0\r\n"));
    assert!(reply(2, majorities).contains("falls from 3 to 2, which weakens durability"));
    assert!(reply(5, (Replicas::Count(2), Replicas::Count(2))).contains("R + W is not above N (2 + 2, 5)"));
    assert!(reply(5, (Replicas::Count(1), Replicas::All)).contains("R or W is below a majority"));
}

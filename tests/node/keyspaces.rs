//! Keyspaces on real nodes: a change reaches every member, and survives restarts and the loss of a disk.

use crate::relayed_cluster::Cluster;
use support::directory::Directory;
use support::figures::fields;
use support::node::Options;
use support::resp::{Client, Reply};
use support::wait_until;

/// The default time to live of the key `s:1`.
fn ttl(client: &mut Client) -> Reply {
    fields(&client.words("DYN.KEYSPACE s:1"))["ttl"].clone()
}

#[test]
fn a_standalone_node_keeps_its_keyspaces() {
    let directory = Directory::new("keyspaces");
    let options = Options::new(directory.path()).cores(2);
    let mut node = options.start();
    assert_eq!(node.client().words("DYN.ADMIN KEYSPACE SET s: ttl 1h").error(), None);
    node.kill();
    let mut node = options.start();
    let mut client = node.client();
    client.words("SET s:1 v").expect_ok();
    assert!((3500..=3600).contains(&client.words("TTL s:1").integer()));
    assert_eq!(client.words("DYN.ADMIN KEYSPACE DROP s:").error(), None);
    assert!(ttl(&mut client).is_null());
    wait_until("the log line", || node.said().contains("a keyspace is dropped"));
    node.stop();
}

#[test]
#[ignore = "slow"]
fn every_member_learns_a_keyspace() {
    let mut cluster = Cluster::start("cluster-keyspaces", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    cluster.kill(2);
    let reply = fields(&cluster.client(0).words("DYN.ADMIN KEYSPACE SET s: ttl 1h"));
    assert!(reply["warnings"].to_string().contains("not confirmed yet by"), "{reply:?}");
    cluster.wipe(2);
    cluster.restart(2);
    for node in 0..3 {
        wait_until("the keyspace", || !ttl(&mut cluster.client(node)).is_null());
    }
}

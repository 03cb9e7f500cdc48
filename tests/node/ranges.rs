//! An ordered index on a real node: it is built again after a crash, and its use is shown.

use support::directory::Directory;
use support::figures::fields;
use support::node::Options;
use support::wait_until;

#[test]
fn a_restart_builds_the_index_of_a_keyspace_without_a_query() {
    let directory = Directory::new("ranges");
    let options = Options::new(directory.path()).cores(2);
    let mut node = options.start();
    assert_eq!(node.client().words("DYN.ADMIN KEYSPACE SET r: index ordered").error(), None);
    node.client().words("MSET r:3 v r:1 v r:2 v s:1 v").expect_ok();
    node.kill();
    let mut node = options.start();
    let (mut client, mut operator) = (node.client(), node.client());
    let mut shown = |section: &str, field: &str| {
        let sections = fields(&operator.words("DYN.ADMIN KEYSPACES"));
        sections[section].items().first().map(|row| fields(row)[field].clone())
    };
    wait_until("all keys in the index", || {
        let mut index = |field| shown("ordered_indexes_on_this_node", field);
        index("keys").is_some_and(|keys| keys.integer() == 3) && index("state").is_some_and(|it| it.bytes() == b"ready")
    });
    assert_eq!(client.words("SCAN 0 MATCH r:*").error(), None);
    assert_eq!(client.words("KEYS r:*").items().len(), 3);
    let reply = client.words("DYN.RANGE (r:1 (r; REV");
    assert_eq!(reply.items().iter().map(|key| key.bytes()).collect::<Vec<_>>(), [b"r:3", b"r:2"]);
    wait_until("three counted scans", || shown("use_on_this_node", "scans").is_some_and(|scans| scans.integer() == 3));
    node.stop();
}

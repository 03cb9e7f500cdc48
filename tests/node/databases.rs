//! Databases in a cluster of real nodes: each node serves each of them, also after a restart and from a new disk, and FLUSHDB deletes
//! one of them everywhere.

use crate::relayed_cluster::Cluster;
use std::collections::BTreeSet;
use support::resp::{Client, Reply};
use support::wait_until;

const KEYS: i64 = 300;

/// A client that has chosen a database.
fn select(cluster: &Cluster, node: usize, database: u8) -> Client {
    let mut client = cluster.client(node);
    client.words(&format!("SELECT {database}")).expect_ok();
    client
}

/// Waits until every node counts so many keys in databases 0 and 3. A node may miss the link to a core for a moment.
fn wait_sizes(cluster: &Cluster, sizes: [i64; 2]) {
    for node in 0..3 {
        for (database, expected) in [0, 3].into_iter().zip(sizes) {
            let mut client = select(cluster, node, database);
            let mut last = Reply::Integer(-1);
            wait_until(&format!("node {node} to have {expected} keys in database {database}"), || {
                last = client.words("DBSIZE");
                last == Reply::Integer(expected)
            });
            let shown = client.words("KEYS *");
            assert_eq!(shown.items().len() as i64, expected, "{shown}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_node_of_a_cluster_has_all_databases() {
    let mut cluster = Cluster::start("cluster-databases", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    for (node, database) in [(0, 0), (1, 3)] {
        let mut client = select(&cluster, node, database);
        (0..KEYS).for_each(|number| client.words(&format!("SET key-{number} {database}")).expect_ok());
    }
    wait_sizes(&cluster, [KEYS; 2]);
    (0..3).for_each(|number| cluster.kill(number));
    (0..3).for_each(|number| cluster.restart(number));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    wait_sizes(&cluster, [KEYS; 2]);
    assert_eq!(select(&cluster, 2, 3).words("GET key-7").bytes(), b"3");
    assert_eq!(cluster.client(2).words("GET key-7").bytes(), b"0");
    // What the others send to a new disk is counted by database, too.
    cluster.kill(1);
    cluster.wipe(1);
    cluster.restart(1);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    cluster.wait_converged();
    let mut client = cluster.client(1);
    wait_until("the new disk to have all databases", || {
        let info = String::from_utf8_lossy(client.words("INFO keyspace").bytes()).into_owned();
        info.contains(&format!("db0:keys={KEYS},")) && info.contains(&format!("db3:keys={KEYS},"))
    });
    // The wiped node may have answered under a new number at first. FLUSHDB needs it seen under its old one.
    cluster.wait_members(&[0, 1, 2], 3, 3);
    // The members agree that another database has keys, and nothing goes at once.
    cluster.client(0).words("FLUSHDB").expect_ok();
    wait_sizes(&cluster, [0, KEYS]);
    let mut client = select(&cluster, 2, 3);
    client.words("FLUSHDB").expect_ok();
    assert!(client.words("GET key-7").is_null());
    wait_sizes(&cluster, [0, 0]);
}

/// The keys of a whole SCAN, and its number of calls.
fn scan(client: &mut Client, count: usize) -> (BTreeSet<Vec<u8>>, usize) {
    let mut keys = BTreeSet::new();
    let mut cursor = "0".to_owned();
    for calls in 1..10_000 {
        let reply = client.words(&format!("SCAN {cursor} COUNT {count}"));
        let [next, page] = reply.items() else { panic!("no page: {reply}") };
        keys.extend(page.items().iter().map(|key| key.bytes().to_vec()));
        cursor = String::from_utf8_lossy(next.bytes()).into_owned();
        if cursor == "0" {
            return (keys, calls);
        }
    }
    panic!("the SCAN does not end");
}

#[test]
#[ignore = "slow"]
fn a_small_database_takes_one_scan_beside_a_large_one() {
    let cluster = Cluster::start("small-database", 5);
    cluster.wait_members(&[0, 1, 2, 3, 4], 5, 5);
    let [mut large, mut small] = [0, 3].map(|database| select(&cluster, 0, database));
    let pairs: String = (0..5000).map(|number| format!(" key-{number} 1")).collect();
    large.words(&format!("MSET{pairs}")).expect_ok();
    small.words("MSET a 1 b 2 c 3").expect_ok();
    assert_eq!(scan(&mut small, 10), ([b"a", b"b", b"c"].map(|key| key.to_vec()).into(), 1));
    assert_eq!(scan(&mut large, 100).0.len(), 5000);
    small.words("FLUSHDB").expect_ok();
    assert_eq!(scan(&mut small, 10), (BTreeSet::new(), 1));
    assert_eq!(scan(&mut large, 1000).0.len(), 5000);
}

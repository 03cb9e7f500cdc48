//! Clients that hold memory for which others wait.

use super::Cluster;

const VALUE_BYTES: usize = 200_000;

/// A core whose working memory is full of the first client's unread reply, and a client whose GET waits for it.
fn with_stalled_reader() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(1, 8 << 20);
    cluster.node.memory_budget.set_capacity(VALUE_BYTES / 2);
    let (stalled, waiting) = (cluster.connect(0), cluster.connect(0));
    cluster.expect(waiting, &format!("SET large {}", "x".repeat(VALUE_BYTES)), &["+OK|"]);
    cluster.clients[stalled].reads = false;
    cluster.expect(stalled, "GET large", &[]);
    cluster.expect(waiting, "GET large", &[]);
    (cluster, stalled, waiting)
}

fn expect_value(cluster: &mut Cluster, client: usize) {
    cluster.settle();
    assert!(cluster.replies(client) == [format!("${VALUE_BYTES}|{}|", "x".repeat(VALUE_BYTES))]);
}

#[test]
fn only_large_commands_wait_for_a_slow_reader() {
    let (mut cluster, stalled, waiting) = with_stalled_reader();
    let other = cluster.connect(0);
    cluster.expect(other, "SET small 1; DBSIZE; GET small", &["+OK|", ":2|", "$1|1|"]);
    cluster.clients[stalled].reads = true;
    expect_value(&mut cluster, waiting);
    expect_value(&mut cluster, stalled);
    let budget = &cluster.node.memory_budget;
    assert_eq!((budget.reserved_bytes(), budget.unread.total()), (0, 0));
}

#[test]
fn a_client_that_does_not_read_is_closed_only_while_others_wait() {
    let (mut cluster, stalled, waiting) = with_stalled_reader();
    cluster.clients[waiting].reads = false;
    for _ in 0..3 {
        cluster.now.steady_ns += 10_000_000_000;
        cluster.settle();
    }
    assert!(cluster.clients[stalled].closed);
    cluster.clients[waiting].reads = true;
    expect_value(&mut cluster, waiting);
}

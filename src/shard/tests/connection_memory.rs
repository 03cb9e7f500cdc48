//! What a connection holds between its commands counts against `memory-limit`.

use super::*;
use crate::node::telemetry::metrics::Metric;

const LIMIT_BYTES: usize = 32 << 20;

fn small_node() -> Cluster {
    let environment = Environment { affinity: vec![0], cpu_quota: None, memory_bytes: 1 << 30 };
    let mut config = Config::build(&Sources::none(), &environment).unwrap();
    config.memory_limit_bytes = LIMIT_BYTES as u64;
    Cluster::open_with(config, (NODE_ID, 1), true, (MemoryDisk::new(1), limits()), 1 << 20)
}

fn memory_bytes(cluster: &mut Cluster) -> usize {
    cluster.settle();
    cluster.cores[0].shard.publish();
    cluster.node.metrics.sum(Metric::MemoryBytes) as usize
}

/// A hundred names of 4,000 bytes.
fn long_names(batch: usize) -> String {
    (0..100).map(|number| format!(" {:04000}", 100 * batch + number)).collect()
}

#[test]
fn subscriptions_get_a_quarter_of_the_limit() {
    let mut cluster = small_node();
    let [greedy, other] = [0; 2].map(|core| cluster.connect(core));
    let before = memory_bytes(&mut cluster);
    let mut subscribe = |client, batch| cluster.ask(client, &format!("SUBSCRIBE{}", long_names(batch)));
    let refused = (0..100).find(|batch| subscribe(greedy, *batch)[0].starts_with("-OOM subscriptions")).unwrap();
    assert_eq!(refused, 19);
    assert_eq!(subscribe(greedy, 0).len(), 100, "a repeated subscription takes no memory");
    assert_eq!(subscribe(other, 0).len(), 100, "subscribers share a name");
    let counted = memory_bytes(&mut cluster) - before;
    assert!((refused * 400_000..=LIMIT_BYTES / 4).contains(&counted), "{counted}");
    cluster.ask(greedy, "UNSUBSCRIBE");
    cluster.ask(other, "RESET");
    assert_eq!(cluster.node.audience.bytes(), 0);
}

#[test]
fn the_keys_of_blocked_clients_are_counted_and_limited() {
    let mut cluster = small_node();
    let before = memory_bytes(&mut cluster);
    let mut is_refused = |batch: &usize| {
        let client = cluster.connect(0);
        let replies = cluster.ask(client, &format!("BLPOP{} 0", long_names(*batch)));
        replies.first().is_some_and(|reply| reply.starts_with("-OOM the keys of blocked clients"))
    };
    assert_eq!((0..100).find(&mut is_refused), Some(4));
    assert!(memory_bytes(&mut cluster) - before > 4 * 400_000);
    let small = cluster.connect(0);
    assert_eq!(cluster.ask(small, "RPUSH jobs a; BLPOP jobs 0"), [":1|", "*2|$4|jobs|$1|a|"]);
    cluster.clients.iter_mut().for_each(|client| client.fin = true);
    cluster.settle();
    assert_eq!(cluster.cores[0].shard.core.transactions.taken_bytes(), 0);
}

#[test]
#[ignore = "slow"]
fn an_mget_of_very_many_keys_holds_no_more_values_than_fit() {
    let mut cluster = small_node();
    let client = cluster.connect(0);
    cluster.ask(client, &format!("SET k {}", "v".repeat(100_000)));
    let reply = cluster.ask(client, &format!("MGET{}", " k".repeat(5000))).remove(0);
    assert!(reply.starts_with("-ERR the values of these keys do not fit"), "{}", &reply[..100.min(reply.len())]);
}

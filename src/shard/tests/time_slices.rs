//! No event-loop iteration runs all that a client has sent.

use super::*;
use crate::commands::table;
use crate::node::telemetry::metrics::Metric;

const COMMANDS: usize = 300;

/// Lets each command take at least half of the default `time-slice`.
fn slow_down_commands() {
    STOPWATCH_STEP_NS.set(1_000_000);
}

#[test]
fn a_pipeline_of_slow_commands_lets_other_clients_take_turns() {
    // With two cores the pipeline arrives through the queue between them.
    for cores in [1, 2] {
        let mut cluster = Cluster::new(cores, 1 << 20);
        let owner = usize::from(cores - 1);
        let [heavy, light] = [0, owner].map(|core| cluster.connect(core));
        let [counter, absent] = [0, 1].map(|number| key_of(1, number));
        slow_down_commands();
        cluster.say(heavy, &format!("INCR {counter};").repeat(COMMANDS));
        cluster.turns(0, 1);
        cluster.say(light, &format!("GET {absent}"));
        cluster.turns(owner, 3);
        assert_eq!(cluster.replies(light), ["$-1|"]);
        let writes = cluster.cores[owner].shard.core.latency.calls(table::lookup(b"incr").unwrap().number());
        assert!((1..20).contains(&writes), "{writes} commands have run before the GET's reply");
        cluster.settle();
        let counts: Vec<_> = (1..=COMMANDS).map(|count| format!(":{count}|")).collect();
        assert_eq!(cluster.replies(heavy), counts);
    }
}

#[test]
fn a_pipeline_of_large_transactions_takes_several_iterations() {
    const TRANSACTIONS: u64 = 4;
    let mut cluster = Cluster::new(1, 1 << 20);
    let client = cluster.connect(0);
    cluster.ask(client, "CONFIG SET transactions strict");
    // No two of them fit into one batch.
    let keys: String = (0..crate::limits::FULL_BATCH_KEYS / 2 + 1).map(|number| format!(" k{number}")).collect();
    cluster.say(client, &format!("EXISTS{keys};").repeat(TRANSACTIONS as usize));
    cluster.begin(0);
    cluster.arrive(client);
    slow_down_commands();
    cluster.end(0);
    let batches = cluster.cores[0].shard.core.counts.get(Metric::TransactionBatches);
    assert!((1..TRANSACTIONS).contains(&batches), "{batches}");
    cluster.settle();
    assert_eq!(cluster.replies(client), [":0|"; TRANSACTIONS as usize]);
}

#[test]
fn a_connection_has_few_heavy_commands_in_flight() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let client = cluster.connect(0);
    let key = key_of(1, 0);
    cluster.say(client, &format!("RPUSH {key}{};", " x".repeat(998)).repeat(50));
    cluster.turns(0, 10);
    assert_eq!(cluster.cores[0].shard.clients.session(0).requester.replies.outstanding(), 9);
    cluster.settle();
    assert_eq!(cluster.replies(client).pop().unwrap(), format!(":{}|", 50 * 998));
}

#[test]
#[ignore = "slow"]
fn a_command_with_very_many_keys_takes_several_iterations_and_keeps_its_place() {
    const KEYS: usize = 5000;
    let keys: String = (0..KEYS).map(|number| format!(" k{number}")).collect();
    let pairs: String = (0..KEYS).map(|number| format!(" k{number} {number}")).collect();
    let values: String = (1..KEYS).map(|number| bulk(&number.to_string())).collect();
    for (cores, database) in [(1, 0), (2, 3)] {
        let mut cluster = Cluster::new(cores, 1 << 20);
        let client = cluster.connect(0);
        cluster.ask(client, &format!("SELECT {database}"));
        cluster.say(
            client,
            &format!("SET k1 old; MSET{pairs}; DEL k0; RPUSH list a; MGET{keys} list; DEL{keys} k1; DBSIZE"),
        );
        let mut key_counts = std::collections::BTreeSet::new();
        for _ in 0..100 {
            (0..usize::from(cores)).for_each(|core| cluster.turns(core, 1));
            key_counts.insert(cluster.cores.iter_mut().map(|core| core.shard.engine().keys()).sum::<u64>());
        }
        assert!(key_counts.range(10..KEYS as u64 - 10).count() > 0, "{key_counts:?}");
        cluster.settle();
        let all = format!("*{}|$-1|{values}$-1|", KEYS + 1);
        assert_eq!(cluster.replies(client), ["+OK|", "+OK|", ":1|", ":1|", &all, &format!(":{}|", KEYS - 1), ":1|"]);
    }
}

//! Transactions, scripts and MSETNX beside other clients, on several cores. `tests/commands` compares their
//! replies with Redis.

use super::nodes::Fleet;
use super::*;
use crate::node::telemetry::metrics::Metric;

fn last(mut replies: Vec<String>) -> String {
    replies.pop().unwrap()
}

#[test]
fn a_change_of_any_watched_key_stops_the_whole_transaction() {
    // Without a cache every value comes from the disk.
    let mut cluster = Cluster::new(2, 0);
    let [client, other] = [0, 1].map(|core| cluster.connect(core));
    let (written, looked, beside) = (key_of(0, 0), key_of(1, 0), key_of(1, 1));
    let transaction = format!("MULTI; INCR {beside}; INCR {written}; EXEC");
    for key in [&written, &looked] {
        for change in [format!("SET {key} 1"), format!("DEL {key}"), format!("EXPIRE {key} 99"), "FLUSHALL".to_owned()]
        {
            cluster.expect(
                client,
                &format!("MSET {written} 1 {looked} 1; WATCH {written} {looked}"),
                &["+OK|", "+OK|"],
            );
            cluster.ask(other, &change);
            assert_eq!(last(cluster.ask(client, &transaction)), "*-1|", "{change}");
            cluster.expect(client, &format!("EXISTS {beside}"), &[":0|"]);
        }
    }
    let said = cluster.ask(client, &format!("WATCH {written} {looked}; {transaction}; GET {beside}"));
    assert_eq!(said[4..], ["*2|:1|:1|", "$1|1|"]);
    assert!(cluster.cores.iter().all(|core| core.shard.routing.is_idle()));
}

#[test]
fn a_watch_that_was_refused_protects_all_the_same() {
    let mut cluster = Cluster::new(1, 0);
    let client = cluster.connect(0);
    let said = cluster.ask(client, &format!("WATCH a {}; MULTI; SET a 1; EXEC; GET a", "k".repeat(70_000)));
    assert!(said[0].starts_with("-ERR a key has 70000 bytes"), "{said:?}");
    assert_eq!(said[3..], ["*-1|", "$-1|"]);
}

#[test]
fn who_wants_no_replies_gets_no_part_of_one() {
    let mut cluster = Cluster::new(2, 0);
    let client = cluster.connect(0);
    let commands = "CLIENT REPLY OFF; MULTI; INCR n; PING; EXEC; MSETNX a 1 b 2; CLIENT REPLY ON; MGET n b";
    cluster.expect(client, commands, &["+OK|", "*2|$1|1|$1|2|"]);
    cluster.expect(client, "CLIENT REPLY SKIP; WATCH n; PING", &["+PONG|"]);
}

#[test]
fn a_message_of_a_transaction_follows_its_writes_and_its_reply() {
    let mut cluster = Cluster::new(2, 0);
    let client = cluster.connect(0);
    cluster.ask(client, "HELLO 3; SUBSCRIBE news");
    let said = cluster.ask(client, "MULTI; PUBLISH news 1; SET a 1; DBSIZE; EXEC");
    assert_eq!(said[4..], ["*3|:1|+OK|:1|", ">3|$7|message|$4|news|$1|1|"]);
}

#[test]
fn every_end_of_a_transaction_releases_its_watched_keys() {
    let mut cluster = Cluster::new(2, 0);
    let watching_cores = |cluster: &Cluster| {
        cluster.cores.iter().filter(|core| !core.shard.execution.observers.watches.is_empty()).count()
    };
    for end in ["UNWATCH", "MULTI; EXEC", "MULTI; DISCARD", "MULTI; UNKNOWN; EXEC", "RESET", "QUIT"] {
        let client = cluster.connect(0);
        cluster.expect(client, &format!("WATCH {0} {1} {1}", key_of(0, 0), key_of(1, 0)), &["+OK|"]);
        assert_eq!(watching_cores(&cluster), 2);
        cluster.ask(client, end);
        cluster.now.steady_ns += 1_000_000_000;
        cluster.settle();
        assert_eq!(watching_cores(&cluster), 0, "{end}");
    }
}

#[test]
fn the_setting_chooses_the_commands_that_are_transactions() {
    let mut cluster = Cluster::new(2, 0);
    let client = cluster.connect(0);
    let commands =
        ["COPY a b", "EVAL return 2 a b", "MSETNX a 1 b 2", "SINTER s t", "MGET a b", "DEL a b", "MSET a 1 b 2"];
    for (mode, atomic) in [("per-key", 2), ("auto", 4), ("strict", 7)] {
        cluster.expect(client, &format!("CONFIG SET transactions {mode}"), &["+OK|"]);
        for (index, command) in commands.into_iter().enumerate() {
            let trace = last(cluster.ask(client, &format!("DYN.TRACE {command}")));
            assert_eq!(trace.contains("|transaction|"), index < atomic, "{mode}, {command}: {trace}");
        }
        assert_eq!(last(cluster.ask(client, "WATCH x y; MULTI; SET x 1; SET y 1; EXEC")), "*2|+OK|+OK|");
    }
    assert!(last(cluster.ask(client, "CONFIG SET transactions yes")).contains("auto, strict, per-key"));
}

#[test]
fn a_deep_pipeline_of_transactions_ends_after_its_client_has_closed() {
    let mut cluster = Cluster::new(2, 0);
    let [client, other] = [0, 1].map(|core| cluster.connect(core));
    let (a, b, count) = (key_of(0, 0), key_of(1, 0), crate::limits::SESSION_TRANSACTIONS_MAX + 10);
    cluster.say(client, &format!("MULTI; INCR {a}; INCR {b}; EXEC;").repeat(count));
    cluster.clients[client].fin = true;
    cluster.turns(0, 3);
    assert_eq!(cluster.cores[0].shard.clients.session(0).requester.transactions, count - 10);
    cluster.settle();
    assert_eq!(last(cluster.replies(client)), format!("*2|:{count}|:{count}|"));
    assert!(last(cluster.ask(other, "INFO commandstats")).contains(&format!("cmdstat_exec:calls={count},")));
    assert!(cluster.cores.iter().all(|core| core.shard.routing.is_idle()));
}

#[test]
fn beside_an_older_member_only_new_forms_are_refused() {
    let mut fleet = Fleet::new(3, 1);
    fleet.old = Some(2);
    fleet.publish();
    let at = (0, fleet.nodes[0].connect(0));
    assert_eq!(last(fleet.ask(at, "MULTI; SET a 1; SET b 1; EXEC; SINTER s t")), "*0|");
    for command in ["RENAME a b", "BRPOPLPUSH s t 0", "MULTI; COPY a c; EXEC", "EVAL redis.call('del','a') 0"] {
        assert!(last(fleet.ask(at, command)).contains("older version"), "{command}");
    }
    assert_eq!(fleet.ask(at, "EXISTS a b c"), [":2|"]);
}

#[test]
fn only_auto_runs_a_multi_of_very_many_keys_key_by_key() {
    let mut cluster = Cluster::new(1, 0);
    let client = cluster.connect(0);
    let keys: String = (0..crate::limits::BATCH_KEYS_MAX).map(|number| format!(" k{number}")).collect();
    for (mode, reply, fallbacks) in [("strict", "*2|:1|:0|", 0), ("auto", "*2|:2|:0|", 1)] {
        let commands = format!("CONFIG SET transactions {mode}; MULTI; INCR n; EXISTS{keys}; EXEC");
        assert_eq!(last(cluster.ask(client, &commands)), reply, "{mode}");
        cluster.ask(client, "INFO server");
        assert_eq!(cluster.node.metrics.sum(Metric::TransactionFallbacks), fallbacks);
    }
}

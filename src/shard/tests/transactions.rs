//! Transactions, scripts and MSETNX beside other clients, on several cores. `tests/commands` compares their
//! replies with Redis.

use super::*;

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

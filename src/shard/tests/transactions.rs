//! Transactions, scripts and MSETNX beside other clients, on several cores and nodes. `tests/commands` compares their
//! replies with Redis.

use super::nodes::Fleet;
use super::*;

fn last(mut replies: Vec<String>) -> String {
    replies.pop().unwrap()
}

/// Lets a client of each node say something at once; the last reply of each.
pub(super) fn race(fleet: &mut Fleet, clients: &[usize], commands: impl Fn(usize) -> String) -> Vec<String> {
    let mut said = vec![Vec::new(); clients.len()];
    clients.iter().enumerate().for_each(|(node, client)| fleet.nodes[node].say(*client, &commands(node)));
    for _ in 0..100_000 {
        fleet.turn();
        clients.iter().enumerate().for_each(|(node, client)| said[node].extend(fleet.nodes[node].replies(*client)));
        if said.iter().enumerate().all(|(node, said)| said.len() == commands(node).split(';').count()) {
            return said.into_iter().map(last).collect();
        }
    }
    panic!("not all were answered: {said:?}");
}

pub(super) fn fleet_of(nodes: usize) -> (Fleet, Vec<usize>) {
    let mut fleet = Fleet::new(nodes, 2);
    let clients = (0..nodes).map(|node| fleet.nodes[node].connect(node % 2)).collect();
    (fleet, clients)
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
fn of_clients_that_watch_one_key_on_all_nodes_one_writes_it() {
    let (mut fleet, clients) = fleet_of(4);
    for round in 1..=20 {
        race(&mut fleet, &clients, |_| "WATCH n; GET n".to_owned());
        let mut said = race(&mut fleet, &clients, |_| format!("MULTI; SET n {round}; INCR wins; EXEC"));
        said.sort();
        assert_eq!(said, ["*-1|", "*-1|", "*-1|", &format!("*2|+OK|:{round}|")]);
    }
}

#[test]
fn nobody_comes_between_the_commands_of_one_key() {
    let (mut fleet, clients) = fleet_of(4);
    let script = "EVAL return{redis.call('incr',KEYS[1]),redis.call('incr',KEYS[1])} 1 n";
    for round in 0..20 {
        let commands = |node: usize| if node < 2 { "MULTI; INCR n; INCR n; EXEC" } else { script }.to_owned();
        let said = race(&mut fleet, &clients, commands);
        for first in (1..8).step_by(2).map(|step| round * 8 + step) {
            assert!(said.contains(&format!("*2|:{first}|:{}|", first + 1)), "{said:?}");
        }
    }
}

#[test]
fn of_clients_that_want_a_common_key_one_gets_all_and_the_others_none() {
    let (mut fleet, clients) = fleet_of(3);
    for round in 0..20 {
        // Each sets its own key first, and has to take it back.
        let said = race(&mut fleet, &clients, |node| format!("MSETNX z{round} {node} a{round}:{node} mine"));
        assert_eq!(said.iter().filter(|reply| *reply == ":1|").count(), 1, "{said:?}");
        assert_eq!(race(&mut fleet, &clients, |node| format!("EXISTS a{round}:{node}")), said);
    }
}

#[test]
fn without_most_owners_a_transaction_sets_but_does_not_count() {
    let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
    let clients = [fleet.nodes[0].connect(0)];
    fleet.ask((0, clients[0]), "SET n 1");
    fleet.cut_off(0);
    fleet.publish();
    let mut ask = |commands: &str| last(fleet.ask((0, clients[0]), commands));
    assert_eq!(ask("MULTI; SET a 1; SET a 2 EX 99; EXEC"), "*2|+OK|+OK|");
    let said = last(race(&mut fleet, &clients, |_| "MULTI; INCR n; SET n 5; GET a; EXEC".to_owned()));
    assert!(said.matches("-NOQUORUM ").count() == 2 && said.ends_with("|$1|2|"), "{said}");
    assert_eq!(race(&mut fleet, &clients, |_| "WATCH n; MULTI; SET n 7; EXEC".to_owned()), ["*-1|"]);
    assert_eq!(fleet.ask((0, clients[0]), "GET n"), ["$1|1|"]);
}

#[test]
fn a_script_that_does_not_end_is_ended_and_changes_nothing() {
    let (mut fleet, clients) = fleet_of(3);
    let script = "EVAL redis.call('set',KEYS[1],9)repeat(type)(1)until(false) 1 n";
    let said = fleet.ask((0, clients[0]), &format!("CONFIG SET busy-reply-threshold 1; {script}; INCR n"));
    assert!(said[1].starts_with("-BUSY ") && said[2] == ":1|", "{said:?}");
}

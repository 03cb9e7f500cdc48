//! Transactions, scripts and MSETNX beside the clients of other nodes.

use super::scripted::{cluster, cluster_with};

#[test]
#[ignore = "slow"]
fn of_clients_that_watch_one_key_on_all_nodes_one_writes_it() {
    let (mut world, clients) = cluster::<4>(2);
    for round in 1..=20 {
        world.race(&clients, |_| "WATCH n; GET n".to_owned());
        let mut said = world.race(&clients, |_| format!("MULTI; SET n {round}; INCR wins; EXEC"));
        said.sort();
        assert_eq!(said, ["*-1", "*-1", "*-1", &format!("*2 +OK :{round}")]);
    }
}

#[test]
#[ignore = "slow"]
fn nobody_comes_between_the_commands_of_one_key() {
    let (mut world, clients) = cluster::<4>(2);
    let script = "EVAL return{redis.call('incr',KEYS[1]),redis.call('incr',KEYS[1])} 1 n";
    for round in 0..20 {
        let commands = |node: usize| if node < 2 { "MULTI; INCR n; INCR n; EXEC" } else { script }.to_owned();
        let said = world.race(&clients, commands);
        for first in (1..8).step_by(2).map(|step| round * 8 + step) {
            assert!(said.contains(&format!("*2 :{first} :{}", first + 1)), "{said:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn of_clients_that_want_a_common_key_one_gets_all_and_the_others_none() {
    for mode in ["auto", "per-key"] {
        let (mut world, clients) = cluster_with::<3>(2, &[("transactions", mode)]);
        for round in 0..20 {
            // In per-key mode each sets its own key first, and has to take it back.
            let said = world.race(&clients, |node| format!("MSETNX z{round} {node} a{round}:{node} mine"));
            assert_eq!(said.iter().filter(|reply| *reply == ":1").count(), 1, "{said:?}");
            assert_eq!(world.race(&clients, |node| format!("EXISTS a{round}:{node}")), said);
        }
    }
}

#[test]
#[ignore = "slow"]
fn without_most_owners_a_transaction_sets_but_does_not_count() {
    let (mut world, clients) = cluster_with::<3>(1, &[("when-cut-off", "serve")]);
    world.ask(clients[0], "SET n 1");
    world.isolate(0);
    assert_eq!(world.ask_last(clients[0], "MULTI; SET a 1; SET a 2 EX 99; EXEC"), "*2 +OK +OK");
    let said = world.ask_last(clients[0], "MULTI; INCR n; SET n 5; GET a; EXEC");
    assert!(said.starts_with("-NOQUORUM "), "{said}");
    assert_eq!(world.ask_last(clients[0], "MULTI; SET b 5; GET a; EXEC"), "*2 +OK $1 2");
    assert_eq!(world.ask_last(clients[0], "WATCH n; MULTI; SET n 7; EXEC"), "*-1");
    assert_eq!(world.ask(clients[0], "GET n"), ["$1 1"]);
}

#[test]
#[ignore = "slow"]
fn a_script_that_does_not_end_is_ended_and_changes_nothing() {
    let (mut world, clients) = cluster::<3>(2);
    let script = "EVAL redis.call('set',KEYS[1],9)repeat(type)(1)until(false) 1 n";
    let said = world.ask(clients[0], &format!("CONFIG SET busy-reply-threshold 1; {script}; INCR n"));
    assert!(said[1].starts_with("-BUSY ") && said[2] == ":1", "{said:?}");
}

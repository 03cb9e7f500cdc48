//! CASPaxos commands on one key: concurrent with each other, with plain commands, and after one with an unknown
//! outcome.

use super::nodes::Fleet;
use super::transactions::{fleet_of, race};
use super::*;

#[test]
fn a_long_pipeline_on_one_key_is_carried_out_whole() {
    let (mut fleet, clients) = fleet_of(4);
    let said = race(&mut fleet, &clients, |_| ["GET n; EXPIRE n 999; INCR n"; 1000].join(";"));
    assert!(said.contains(&":4000|".to_owned()), "{said:?}");
}

#[test]
fn a_paxos_round_that_runs_again_stays_before_the_next_command_of_its_client() {
    let (mut fleet, clients) = fleet_of(3);
    for (round, node) in (0..60).map(|round| (round, round % 3)) {
        fleet.nodes[node].say(clients[node], &format!("GETSET k first{round}; GETSET k second{round}"));
        (0..round / 3 % 5).for_each(|_| _ = fleet.turn());
        fleet.ask(((node + 1) % 3, clients[(node + 1) % 3]), "SET k other");
        let said = fleet.nodes[node].replies(clients[node]);
        assert!(said.len() == 2 && said[0].starts_with('$') && said[0] != bulk(&format!("second{round}")), "{said:?}");
    }
}

#[test]
fn an_increment_undoes_no_set_and_no_delete_of_the_same_moment() {
    let (mut fleet, clients) = fleet_of(3);
    for round in 0..90 {
        let (counts, resets, reset) = (round % 3, (round + 1) % 3, ["SET n 0", "DEL n"][round % 2]);
        fleet.ask((counts, clients[counts]), "SET n 100; INCR n");
        fleet.nodes[counts].say(clients[counts], "INCR n");
        (0..round / 6).for_each(|_| _ = fleet.turn());
        fleet.ask((resets, clients[resets]), reset);
        let shown = fleet.ask((counts, clients[counts]), "GET n").pop().unwrap();
        assert!(["$-1|", "$1|0|", "$1|1|"].contains(&shown.as_str()), "{shown} after {reset} in round {round}");
    }
}

/// Cuts node 0 off at every step of an INCR.
#[test]
fn an_increment_in_doubt_does_not_bring_back_a_counter_that_was_taken_since() {
    let (mut fleet, clients) = fleet_of(3);
    let mut in_doubt = 0;
    for round in 0..40 {
        let ask = |fleet: &mut Fleet, node: usize, command: &str| {
            race(fleet, &clients, |other| if other == node { format!("{command} n{round}") } else { "PING".to_owned() })
                .remove(node)
        };
        assert_eq!(ask(&mut fleet, 0, "INCR"), ":1|");
        let counter = fleet.nodes[0].connect(0);
        fleet.nodes[0].say(counter, &format!("INCR n{round}"));
        (0..1 + round % 8).for_each(|_| _ = fleet.turn());
        fleet.cut_off(0);
        fleet.publish();
        assert!(ask(&mut fleet, 1, "GETDEL").starts_with("$1|"));
        fleet.settle();
        in_doubt += usize::from(fleet.nodes[0].replies(counter)[0].starts_with("-INDOUBT"));
        fleet.heal();
        assert_eq!(ask(&mut fleet, 0, "GET"), "$-1|", "round {round}");
    }
    assert!(in_doubt >= 3, "only {in_doubt} increments ended in doubt");
}

#[test]
fn a_session_is_prolonged_where_most_copies_are_away() {
    let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
    let client = (0, fleet.nodes[0].connect(0));
    assert_eq!(fleet.ask(client, "SET session 1 NX EX 5"), ["+OK|"]);
    fleet.cut_off(0);
    fleet.publish();
    assert_eq!(fleet.ask(client, "EXPIRE session 500; TTL session; DEL session"), [":1|", ":500|", ":1|"]);
}

#[test]
fn an_expire_does_not_undo_a_delete_on_the_other_side_of_a_split() {
    let sides = (0..3).flat_map(|reader| [(reader, (0, 1)), (reader, (1, 0))]);
    let histories: [&[&str]; 3] = [&[], &["APPEND session a"], &["SET session bob XX EX 100", "EXPIRE session 200"]];
    for ((reader, (deletes, expires)), history) in sides.flat_map(|sides| histories.map(|history| (sides, history))) {
        let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
        let clients: Vec<(usize, usize)> = (0..3).map(|node| (node, fleet.nodes[node].connect(0))).collect();
        assert_eq!(fleet.ask(clients[0], "SET session ann EX 100"), ["+OK|"]);
        history.iter().for_each(|command| drop(fleet.ask(clients[0], command)));
        fleet.cut_off(0);
        fleet.publish();
        assert_eq!(fleet.ask(clients[deletes], "DEL session"), [":1|"]);
        assert_eq!(fleet.ask(clients[expires], "EXPIRE session 500"), [":1|"]);
        fleet.heal();
        for node in (0..6).map(|step| (reader + step) % 3) {
            let client = (node, fleet.nodes[node].connect(0));
            assert_eq!(fleet.ask(client, "DYN.CONSISTENCY R 3; GET session")[1], "$-1|", "node {node}, {history:?}");
        }
        assert_eq!(fleet.ask(clients[reader], "SET session bob NX"), ["+OK|"]);
    }
}

#[test]
fn an_expire_on_the_other_side_of_a_split_hides_no_increment() {
    let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
    let clients: Vec<(usize, usize)> = (0..3).map(|node| (node, fleet.nodes[node].connect(0))).collect();
    assert_eq!(fleet.ask(clients[0], "SET n 1"), ["+OK|"]);
    fleet.cut_off(0);
    fleet.publish();
    assert_eq!(fleet.ask(clients[1], "INCR n"), [":2|"]);
    assert_eq!(fleet.ask(clients[0], "EXPIRE n 500"), [":1|"]);
    fleet.heal();
    assert_eq!(fleet.ask(clients[2], "DYN.CONSISTENCY R 3; GET n")[1], bulk("2"));
}

#[test]
fn an_increment_outlives_a_delete_on_the_other_side_of_a_split() {
    let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
    let clients: Vec<(usize, usize)> = (0..3).map(|node| (node, fleet.nodes[node].connect(0))).collect();
    assert_eq!(fleet.ask(clients[0], "SET n 1"), ["+OK|"]);
    fleet.cut_off(0);
    fleet.publish();
    assert_eq!(fleet.ask(clients[0], "DEL n"), [":1|"]);
    assert_eq!(fleet.ask(clients[1], "INCR n"), [":2|"]);
    assert_eq!(fleet.ask(clients[1], "EXPIRE n 500"), [":1|"]);
    fleet.heal();
    assert_eq!(fleet.ask(clients[2], "DYN.CONSISTENCY R 3; GET n")[1], bulk("2"));
}

/// Sends the SET at every step of the other command.
#[test]
fn a_rewrite_leaves_no_older_value_beside_a_set_that_expires() {
    let (mut fleet, clients) = fleet_of(3);
    for round in 0..144 {
        let (rewrites, sets) = (round % 3, round / 3 % 3);
        let rewriter = fleet.nodes[rewrites].connect(0);
        fleet.ask((sets, clients[sets]), "SET k 70000");
        fleet.nodes[rewrites].say(rewriter, ["EXPIRE k 3600", "INCR k"][round / 9 % 2]);
        (0..round / 18).for_each(|_| _ = fleet.turn());
        assert_eq!(fleet.ask((sets, clients[sets]), "SET k 1 EX 50"), ["+OK|"]);
        let versions = fleet.ask((sets, clients[sets]), "DYN.GET k R 3").remove(0);
        assert!(versions.ends_with("|$1|1|") || versions.ends_with("|$1|2|"), "round {round}: {versions}");
        assert!(!versions.contains("|7000"), "round {round}: {versions}");
    }
}

#[test]
fn a_set_that_fails_in_a_transaction_leaves_the_value_to_the_next_command() {
    let (mut fleet, clients) = fleet_of(3);
    for failing in ["SETEX k 0 v", "SET k v EX x", "SET k v EX", "SET k v EX 9223372036854775807", "SET k v WHAT 1"] {
        let said = fleet.ask((0, clients[0]), &format!("SET k 41; MULTI; {failing}; SET k 7 NX; INCR k; EXEC"));
        assert!(said[5].starts_with("*3|-ERR") && said[5].ends_with("|$-1|:42|"), "{failing}: {said:?}");
    }
}

/// Node 0 alone has the SET, and is cut off again at every step of an EXPIRE.
#[test]
fn a_paxos_round_in_doubt_takes_no_plain_write_with_it() {
    let mut in_doubt = 0;
    for round in 0..48 {
        let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
        let clients: Vec<usize> = (0..3).map(|node| fleet.nodes[node].connect(0)).collect();
        let (key, other) = (format!("k{}", round % 3), fleet.nodes[0].connect(0));
        let ask = |fleet: &mut Fleet, node: usize, command: String| {
            race(fleet, &clients, |at| if at == node { command.clone() } else { "PING".to_owned() }).remove(node)
        };
        assert_eq!(ask(&mut fleet, 0, format!("INCR {key}")), ":1|");
        fleet.cut_off(0);
        fleet.publish();
        assert_eq!(ask(&mut fleet, 0, format!("SET {key} 1000")), "+OK|");
        fleet.heal();
        fleet.nodes[0].say(other, &format!("EXPIRE {key} 999"));
        (0..1 + round / 3).for_each(|_| _ = fleet.turn());
        fleet.cut_off(0);
        fleet.publish();
        ask(&mut fleet, 1, format!("INCR {key}"));
        fleet.settle();
        in_doubt += usize::from(fleet.nodes[0].replies(other)[0].starts_with("-INDOUBT"));
        fleet.heal();
        let versions = ask(&mut fleet, 1, format!("DYN.GET {key} R 3"));
        assert!(versions.contains("|1000|") || versions.contains("|1001|"), "round {round}: {versions}");
    }
    assert!(in_doubt >= 1, "no Paxos round ended in doubt");
}

#[test]
fn a_plain_write_does_not_wait_out_a_paxos_round_that_cannot_succeed() {
    let mut fleet = Fleet::configured(3, 1, |config| config.when_cut_off = crate::config::WhenCutOff::Serve);
    let clients = [fleet.nodes[0].connect(0)];
    fleet.cut_off(0);
    fleet.publish();
    let mut turns_of = |commands: &str| {
        fleet.nodes[0].say(clients[0], commands);
        let has_reply = |_: &u32| {
            fleet.turn();
            !fleet.nodes[0].replies(clients[0]).is_empty()
        };
        (1..100_000).find(has_reply).unwrap()
    };
    let (alone, before_a_write) = (turns_of("INCR k"), turns_of("INCR k; SET k 1"));
    assert!(before_a_write * 10 < alone, "{before_a_write} turns, and {alone} where nobody waits");
}

#[test]
fn of_concurrent_restores_of_a_new_key_exactly_one_succeeds() {
    let mut fleet = Fleet::new(3, 1);
    let clients: Vec<usize> = (0..3).map(|node| fleet.nodes[node].connect(0)).collect();
    let payloads = [b"a", b"b", b"c"].map(|element| annulus_rdb::dump(&annulus_rdb::Value::List(vec![element.into()])));
    for (node, payload) in payloads.iter().enumerate() {
        let wire = &mut fleet.nodes[node].clients[clients[node]].wire;
        annulus_net::resp::writer::array_header(wire, 4);
        [&b"RESTORE"[..], b"k", b"0", payload].iter().for_each(|word| annulus_net::resp::writer::bulk(wire, word));
    }
    fleet.settle();
    let replies: Vec<String> = (0..3).flat_map(|node| fleet.nodes[node].replies(clients[node])).collect();
    assert_eq!(replies.iter().filter(|reply| reply.starts_with("-BUSYKEY")).count(), 2, "{replies:?}");
    let winner = replies.iter().position(|reply| reply == "+OK|").unwrap();
    let payload = format!("${}|{}|", payloads[winner].len(), String::from_utf8_lossy(&payloads[winner]));
    assert_eq!(fleet.ask((0, clients[0]), "DUMP k"), [payload]);
}

//! A CASPaxos round that another command or a network partition interrupts, at each of its turns.

use super::nodes::Fleet;
use super::*;

/// Lets a client of each node say something at once; the last reply of each.
fn race(fleet: &mut Fleet, clients: &[usize], commands: impl Fn(usize) -> String) -> Vec<String> {
    let mut said = vec![Vec::new(); clients.len()];
    clients.iter().enumerate().for_each(|(node, client)| fleet.nodes[node].say(*client, &commands(node)));
    for _ in 0..100_000 {
        fleet.turn();
        clients.iter().enumerate().for_each(|(node, client)| said[node].extend(fleet.nodes[node].replies(*client)));
        if said.iter().enumerate().all(|(node, said)| said.len() == commands(node).split(';').count()) {
            return said.into_iter().flat_map(|mut said| said.pop()).collect();
        }
    }
    panic!("not all were answered: {said:?}");
}

fn fleet_of(nodes: usize) -> (Fleet, Vec<usize>) {
    let mut fleet = Fleet::new(nodes, 2);
    let clients = (0..nodes).map(|node| fleet.nodes[node].connect(node % 2)).collect();
    (fleet, clients)
}

#[test]
#[ignore = "slow"]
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
#[ignore = "slow"]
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
#[ignore = "slow"]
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

/// Sends the SET at every step of the other command.
#[test]
#[ignore = "slow"]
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

/// Node 0 alone has the SET, and is cut off again at every step of an EXPIRE.
#[test]
#[ignore = "slow"]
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

//! Commands that claim one key beside each other, beside plain commands, and after one that ended in doubt.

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
fn a_claim_that_runs_again_stays_before_the_next_command_of_its_client() {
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
        // This waits behind the increment until that has ended.
        ask(&mut fleet, 0, "GET");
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

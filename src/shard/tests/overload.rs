//! Overload: fair queueing among connections, the admission window, and load shedding.

use super::nodes::Fleet;
use super::*;
use crate::node::telemetry::metrics::Metric;

const BUSY: &str = "-BUSY the node is overloaded; nothing was done: send it again later|";

fn sets(prefix: &str, count: usize) -> String {
    (0..count).map(|number| format!("SET {prefix}{number} v;")).collect()
}

/// Three nodes. The first has two clients, and the given `shed-after`.
fn fleet(cores: u16, shed_after: &str) -> (Fleet, [usize; 2]) {
    let mut fleet = Fleet::new(3, cores);
    let clients = [0; 2].map(|core| fleet.nodes[0].connect(core));
    let said = fleet.ask((0, clients[0]), &format!("CONFIG SET shed-after {shed_after}; CONFIG GET shed-after"));
    assert_eq!(said, ["+OK|", &format!("*2|$10|shed-after|{}", bulk(shed_after))]);
    assert_eq!(fleet.ask((0, clients[0]), &sets("warm", 20)), ["+OK|"; 20]);
    (fleet, clients)
}

/// Runs the nodes until a client has so many replies.
fn collect(fleet: &mut Fleet, client: usize, count: usize) -> Vec<String> {
    let mut said = Vec::new();
    for _ in 0..20_000 {
        fleet.turn();
        said.extend(fleet.nodes[0].replies(client));
        if said.len() >= count {
            return said;
        }
    }
    panic!("{} of {count} replies", said.len());
}

/// Sends commands while the other nodes stand still for half a second, and returns the replies.
fn ask_overloaded(fleet: &mut Fleet, client: usize, commands: &str) -> Vec<String> {
    let filler = fleet.nodes[0].connect(0);
    fleet.nodes[0].say(filler, &format!("CLIENT NO-EVICT ON; {}", sets("filler", 4000)));
    let second = fleet.nodes[0].connect(0);
    fleet.nodes[0].say(second, &format!("CLIENT NO-EVICT ON; {}", sets("second", 4000)));
    fleet.nodes[0].turns(0, 400);
    // The first command of an idle connection does not wait.
    fleet.nodes[0].say(client, &format!("PING; {commands}; PING"));
    fleet.nodes[0].turns(0, 100);
    let (mut said, mut exempt) = (Vec::new(), Vec::new());
    for _ in 0..20_000 {
        if said.len() > 1 && said.last().is_some_and(|last| last == "+PONG|") && exempt.len() == 8002 {
            assert!(!exempt.iter().any(|reply| reply == BUSY));
            return said[1..said.len() - 1].to_vec();
        }
        fleet.turn();
        said.extend(fleet.nodes[0].replies(client));
        exempt.extend([filler, second].into_iter().flat_map(|other| fleet.nodes[0].replies(other)));
    }
    panic!("{said:?}");
}

#[test]
#[ignore = "slow"]
fn a_light_client_does_not_wait_for_a_deep_pipeline() {
    for cores in [1, 2] {
        let (mut fleet, [heavy, light]) = fleet(cores, "0");
        fleet.nodes[0].say(heavy, &sets("k", 10_000));
        fleet.turn();
        fleet.nodes[0].say(light, "SET a 1; SET b 2; GET a");
        assert_eq!(collect(&mut fleet, light, 3), ["+OK|", "+OK|", &bulk("1")]);
        let done = fleet.nodes[0].replies(heavy).len();
        assert!(done < 4000, "{done} with {cores} cores");
        assert!(collect(&mut fleet, heavy, 10_000 - done).iter().all(|reply| reply == "+OK|"));
    }
}

#[test]
#[ignore = "slow"]
fn pipelines_share_the_core_equally() {
    let (mut fleet, [first, second]) = fleet(1, "0");
    fleet.nodes[0].say(first, &sets("a", 5000));
    fleet.nodes[0].say(second, &sets("b", 5000));
    let of_first = collect(&mut fleet, first, 3000).len();
    let of_second = fleet.nodes[0].replies(second).len();
    assert!(of_first.abs_diff(of_second) < 1000, "{of_first} and {of_second}");
}

#[test]
fn requests_that_wait_for_silent_nodes_do_not_block_a_local_read() {
    let (mut fleet, [heavy, light]) = fleet(1, "0");
    assert_eq!(fleet.ask((0, light), "SET k v; DYN.CONSISTENCY R 1"), ["+OK|", "+OK|"]);
    fleet.nodes[0].say(heavy, &sets("k", 3000));
    fleet.nodes[0].turns(0, 2);
    assert!(fleet.nodes[0].cores[0].shard.execution.is_stalled());
    fleet.nodes[0].say(light, "GET k");
    fleet.nodes[0].turns(0, 3);
    assert_eq!(fleet.nodes[0].replies(light), [bulk("v")]);
}

#[test]
#[ignore = "slow"]
fn nothing_is_shed_by_default_or_in_a_short_burst() {
    let (mut patient, [client, _]) = fleet(1, "0");
    assert_eq!(ask_overloaded(&mut patient, client, "SET k v; GET k"), ["+OK|", &bulk("v")]);
    let (mut shedding, [client, _]) = fleet(1, "1ms");
    shedding.nodes[0].say(client, &sets("k", 1000));
    assert_eq!(collect(&mut shedding, client, 1000), ["+OK|"; 1000]);
}

#[test]
#[ignore = "slow"]
fn a_shed_command_has_no_effect_and_the_connection_keeps_its_state() {
    let (mut fleet, [client, other]) = fleet(1, "50ms");
    let commands = "SET a 1; INCR n; MSET b 1 c 1; GET a; PUBLISH c m; SELECT 1; DEL a; WAIT 1 0; ECHO x";
    let said = ask_overloaded(&mut fleet, client, commands);
    assert_eq!(said[..7], [BUSY, BUSY, BUSY, BUSY, BUSY, "+OK|", BUSY]);
    assert!(said[7].starts_with(':') && said[8] == bulk("x"), "{said:?}");
    assert_eq!(fleet.ask((0, other), "EXISTS a n b c"), [":0|"]);
    assert_eq!(fleet.ask((0, client), "SET a 2; SELECT 0; GET a"), ["+OK|", "+OK|", "$-1|"]);
    fleet.nodes[0].cores[0].shard.publish();
    assert_eq!(fleet.nodes[0].node.metrics.sum(Metric::CommandsShed), 6);
    assert!(fleet.nodes[0].node.metrics.sum(Metric::AdmissionWindow) >= 64);
}

#[test]
#[ignore = "slow"]
fn a_transaction_is_shed_whole() {
    let (mut fleet, [client, _]) = fleet(1, "50ms");
    let said = ask_overloaded(&mut fleet, client, "MULTI; SET a 1; INCR b; EXEC; WATCH a");
    assert_eq!(said, ["+OK|", "+QUEUED|", "+QUEUED|", BUSY, BUSY]);
    let said = fleet.ask((0, client), "MULTI; SET a 2; EXEC; EXISTS a b");
    assert_eq!(said, ["+OK|", "+QUEUED|", "*-1|", ":0|"], "a refused WATCH protects its transaction");
}

#[test]
#[ignore = "slow"]
fn a_shed_write_does_not_clear_the_doubt_about_an_earlier_one() {
    let (mut fleet, [client, _]) = fleet(1, "50ms");
    fleet.silent.extend([1, 2]);
    fleet.nodes[0].say(client, "SET k v; WAIT 1 0");
    let said = collect(&mut fleet, client, 2);
    assert!(said[0].starts_with("-INDOUBT ") && said[1] == ":0|", "{said:?}");
    fleet.silent.clear();
    (0..4000).for_each(|_| _ = fleet.turn());
    assert_eq!(ask_overloaded(&mut fleet, client, "SET k w; WAIT 1 0"), [BUSY, ":0|"]);
}

#[test]
#[ignore = "slow"]
fn a_command_without_a_reply_is_not_shed() {
    let (mut fleet, [client, _]) = fleet(1, "50ms");
    assert_eq!(ask_overloaded(&mut fleet, client, "SET a 1; CLIENT REPLY SKIP; SET b 1"), [BUSY]);
    assert_eq!(fleet.ask((0, client), "GET a; GET b"), ["$-1|", &bulk("1")]);
}

//! The workloads of `annulus-load torture` that record a history, on three real nodes of which one fails and returns.

use support::directory::Directory;
use support::figures::Figures;
use support::local_cluster::LocalCluster;
use support::machine;
use support::node::free_ports_for;
use support::resp::Client;
use support::torture::Torture;
use support::wait_until;

/// The test ends the load long before these 120 seconds.
/// The timeout is long because a FLUSHDB that outlasts it goes on deleting, also the keys of the next round.
const LOAD: &str = "--workload consistency --flush --level strict --clock-skew 0 --seconds 120 --timeout 15000";
/// The first node serves this many commands before the kill, with the third one down, and after its restart.
const PHASE_COMMANDS: u64 = 1_500;
/// A kill may leave a FLUSHALL in doubt. The load then only repeats it, on a new connection each time, until the node
/// is back. So a phase also ends after this many connections, several times as many as its rounds open.
const PHASE_CONNECTIONS: u64 = 100;

fn await_phase(port: u16, length: u64) {
    let mut client = Client::connect(port);
    let mut served = || {
        let stats = Figures::of_section(&mut client, "stats");
        (stats.get("total_commands_processed"), stats.get("total_connections_received"))
    };
    // Each look is a command too.
    let ((commands_before, connections_before), mut looks) = (served(), 0);
    wait_until("the load goes on", || {
        looks += 1;
        let (commands, connections) = served();
        commands >= commands_before + looks + length || connections >= connections_before + PHASE_CONNECTIONS
    });
}

#[test]
#[ignore = "needs the whole machine"]
fn histories_have_a_legal_order_while_a_node_is_killed() {
    Torture::prepare();
    let _alone = machine::alone();
    let directory = Directory::new("consistency");
    let port = free_ports_for(3);
    let cluster = LocalCluster::start(&directory.path().join("cluster"), port, 3);
    let load = Torture::start(&[port, port + 100, port + 200], directory.path(), LOAD);
    for command in ["kill 2", "heal 2"] {
        await_phase(port, PHASE_COMMANDS);
        cluster.tell(command);
    }
    await_phase(port, PHASE_COMMANDS);
    let outcome = load.end();
    assert!(outcome.count("acknowledged") >= 300, "the load completed no round");
    assert!(outcome.count("undecided") * 10 <= outcome.count("keys"), "too many searches exceeded their budget");
}

#[test]
#[ignore = "needs the whole machine"]
fn transactions_are_strictly_serializable_while_a_node_is_killed() {
    Torture::prepare();
    let _alone = machine::alone();
    let directory = Directory::new("serializable");
    let port = free_ports_for(3);
    let cluster = LocalCluster::start(&directory.path().join("cluster"), port, 3);
    let options = "--workload bank,list-append --seconds 120";
    let load = Torture::start(&[port, port + 100, port + 200], directory.path(), options);
    for command in ["kill 2", "heal 2"] {
        await_phase(port, PHASE_COMMANDS / 3);
        cluster.tell(command);
    }
    await_phase(port, PHASE_COMMANDS / 3);
    let outcome = load.end();
    assert!(outcome.count("acknowledged") > outcome.count("refused") + outcome.count("in_doubt"));
}

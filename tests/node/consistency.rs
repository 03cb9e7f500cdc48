//! The consistency workload of `annulus-load torture` on three real nodes, one of which is killed and restarted.

use std::thread::sleep;
use std::time::Duration;

use support::directory::Directory;
use support::local_cluster::LocalCluster;
use support::machine;
use support::node::free_ports;
use support::torture::Torture;

/// The test ends the load long before these 120 seconds.
const LOAD: &str = "--workload consistency --flush --level strict --clock-skew 0 --seconds 120";
/// The load runs this long before the kill, with the node down, and after its restart.
const PHASE: Duration = Duration::from_secs(2);

#[test]
fn histories_have_a_legal_order_while_a_node_is_killed() {
    Torture::prepare();
    let _alone = machine::alone();
    let directory = Directory::new("consistency");
    let port = free_ports();
    let cluster = LocalCluster::start(&directory.path().join("cluster"), port, 3);
    let load = Torture::start(&[port, port + 100, port + 200], directory.path(), LOAD);
    for command in ["kill 2", "heal 2"] {
        sleep(PHASE);
        cluster.tell(command);
    }
    sleep(PHASE);
    let outcome = load.end();
    assert!(outcome.count("acknowledged") >= 300, "the load completed no round");
    assert!(outcome.count("undecided") * 10 <= outcome.count("keys"), "too many searches exceeded their budget");
}

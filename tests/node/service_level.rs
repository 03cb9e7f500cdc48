//! `annulus-load torture --service-level` on three real nodes. A loaded machine may miss the level, but loses nothing.

use support::directory::Directory;
use support::local_cluster::LocalCluster;
use support::node::free_ports_for;
use support::torture::Torture;

#[test]
#[ignore = "slow"]
fn each_fault_is_reported_and_carts_and_queues_lose_nothing() {
    Torture::prepare();
    let directory = Directory::new("service-level");
    let (port, dev) = (free_ports_for(3), directory.path().join("cluster"));
    let _cluster = LocalCluster::start(&dev, port, 3);
    let options = "--service-level stop,split --fault-seconds 0.6 --workload cart,queue --keys 2 --timeout 20000";
    let options = format!("--dev {} {options}", dev.display());
    let load = Torture::start(&[port, port + 100, port + 200], directory.path(), &options);
    let report = load.finish_allowing(&["the service level was missed"]);
    assert_eq!(report["cart_policy"], "preset cart cut-off-after 125ms");
    let rows = report["service_level"]["rows"].as_array().unwrap();
    for fault in ["stop", "split"] {
        assert_eq!(report["faults"][fault], 1);
    }
    assert!(rows.iter().any(|row| row["fault"] != "none" && row["due"] != 0), "{report}");
    assert!(rows.iter().any(|row| row["fault"] != "none" && row["excluded"] != 0), "{report}");

    let options = format!("--dev {} --service-level cut --workload cart --count 30 --timeout 20000", dev.display());
    let load = Torture::start(&[port, port + 100, port + 200], directory.path(), &options);
    let too_short = "the load ended before the fault `cut` was measured: raise --count";
    let report = load.finish_allowing(&["the service level was missed", &format!("faults: {too_short}")]);
    assert_eq!(report["fault_driver"], too_short);
}

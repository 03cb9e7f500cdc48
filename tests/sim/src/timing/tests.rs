//! Short runs, checked against results that follow from the model.

use super::cluster::Route;
use super::distributions::Zipf;
use super::{LINK, coordination, imbalance};
use crate::seeds::{Consumer, Random};

#[test]
fn a_link_has_its_median_and_its_tail() {
    let mut random = Random::new(1, Consumer::Network, 0);
    let mut delays: Vec<u64> = (0..20_000).map(|_| LINK.draw(&mut random)).collect();
    delays.sort_unstable();
    for (rank, deviations) in [(10_000, 0.0), (19_800, 2.326)] {
        let expected = LINK.median_us * (LINK.sigma * deviations).exp();
        assert!((delays[rank] as f64 / expected - 1.0).abs() < 0.05, "{} for {expected}", delays[rank]);
    }
}

#[test]
#[ignore = "slow"]
fn latency_follows_the_hops_and_a_seed_repeats() {
    let results = coordination::run(1, 2_000);
    assert_eq!(results, coordination::run(1, 2_000));
    let hop_ms = LINK.median_us * (LINK.sigma.powi(2) / 2.0).exp() / 1e3;
    let hops = |route: &str, operation: &str| results[route][operation]["mean_ms"].as_f64().unwrap() / hop_ms;
    // The balancer adds a round trip, and nine of ten nodes forward the request.
    assert!((3.9..4.5).contains(&hops("cluster_client", "read")), "{results}");
    assert!((7.6..8.5).contains(&hops("balancer", "read")), "{results}");
    assert!(hops("cluster_client", "write") > hops("cluster_client", "read"), "{results}");
}

#[test]
#[ignore = "slow"]
fn one_key_loads_only_its_replicas() {
    let loads = imbalance::node_loads(1, Route::ClusterClient, &Zipf::new(1, 1.0), 1_000.0, 200);
    assert_eq!(loads.iter().filter(|load| **load > 0).count(), 3, "{loads:?}");
}

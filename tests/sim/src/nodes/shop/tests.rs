//! Short runs on six nodes.

use super::*;

/// Its network partition outlasts `cut-off-after`.
const SHORT: Case = Case {
    nodes: 6,
    partitions: 16,
    updates: 1_000,
    people_per_second: 100,
    robots: ROBOTS,
    has_faults: true,
    policy: Some(CART_POLICY),
    merger: Merger::Client,
};

#[test]
#[ignore = "slow"]
fn robots_and_faults_make_versions_and_lose_nothing() {
    let results = SHORT.run(1).unwrap();
    assert!(results["reads"][1] != 0 && results["lost"] == 0, "{results}");
    assert!(results["errors"].as_object().unwrap().keys().all(|error| error == "disconnected"), "{results}");
}

#[test]
#[ignore = "slow"]
fn sets_that_the_store_merges_lose_nothing() {
    let results = Case { merger: Merger::Store, ..SHORT }.run(1).unwrap();
    assert!(results["failed"].as_u64().unwrap() < 20 && results["lost"] == 0, "{results}");
}

#[test]
#[ignore = "slow"]
fn last_writer_wins_loses_items() {
    let case = Case { policy: Some("conflicts lww"), updates: 300, has_faults: false, ..SHORT };
    assert_ne!(case.run(1).unwrap()["lost"], 0);
}

//! Figure 6 of the Dynamo paper: the requests that each node receives in the 48 windows of a day.
//!
//! The paper explains its curve by more popular keys at higher load, so the number of keys follows the load here. Every
//! window has its own popular keys, and the same number of requests, so that sampling noise does not depend on the load.

use std::f64::consts::TAU;

use serde_json::{Value, json};

use super::both;
use super::cluster::{Cluster, Route, read_or_write};
use super::distributions::Zipf;
use super::node::Outcome;
use crate::seeds::{Consumer, Random};

/// In each window.
pub(super) const REQUESTS: u64 = 10_000;
const WINDOWS: u64 = 48;
const PEAK_PER_SECOND: f64 = 80_000.0;
const PEAK_KEYS: f64 = 1e6;
/// The paper's lowest load, as a share of its peak.
const TROUGH: f64 = 0.125;
/// The most popular key stays below the 5 % of requests from which a server would rotate its reads over the replicas.
const ZIPF_EXPONENT: f64 = 0.9;

pub(super) fn run(seed: u64, requests: u64) -> Value {
    let window = |window: u64| {
        let load = TROUGH + (1.0 - TROUGH) * (1.0 - (TAU * window as f64 / WINDOWS as f64).cos()) / 2.0;
        let popularity = Zipf::new((PEAK_KEYS * load) as usize, ZIPF_EXPONENT);
        let seed = Random::new(seed, Consumer::Shape, window).bits();
        let [balancer, client] = both([Route::Balancer, Route::ClusterClient], |route| {
            node_loads(seed, route, &popularity, PEAK_PER_SECOND * load, requests)
        });
        json!({ "load": load, "balancer": balancer, "cluster_client": client })
    };
    let windows: Vec<Value> = (0..WINDOWS).map(window).collect();
    json!({ "requests": requests, "peak_keys": PEAK_KEYS, "zipf_exponent": ZIPF_EXPONENT, "windows": windows })
}

pub(super) fn node_loads(seed: u64, route: Route, popularity: &Zipf, per_second: f64, requests: u64) -> Vec<u64> {
    let mut cluster = Cluster::new(seed, route);
    let mut random = Random::new(seed, Consumer::Workload, 0);
    let first_key = random.below(1 << 48);
    let mut load = (0..requests).map(|_| (first_key + popularity.draw(&mut random), read_or_write(&mut random)));
    cluster.open_loop(per_second, &mut load, &mut |reply| {
        assert!(!matches!(reply.outcome, Outcome::Failed), "a request failed in a healthy cluster");
    });
    cluster.loads()
}

//! Table 2 of the Dynamo paper: latency through a load balancer, and from a client that knows the ring.
//!
//! Dynamo's client coordinates the request itself. Ours sends it to a replica, which coordinates it.

use serde_json::{Value, json};

use super::both;
use super::cluster::{Cluster, Route, blind_write, read_or_write};
use super::node::Outcome;
use crate::clock::{Instant, MILLISECOND};
use crate::seeds::{Consumer, Random};

pub(super) const REQUESTS: u64 = 300_000;
const REQUESTS_PER_KEY: u64 = 10;
const PER_SECOND: f64 = 60_000.0;

pub(super) fn run(seed: u64, requests: u64) -> Value {
    let [balancer, client] = both([Route::Balancer, Route::ClusterClient], |route| measure(seed, route, requests));
    json!({ "requests": requests, "per_second": PER_SECOND, "balancer": balancer, "cluster_client": client })
}

fn measure(seed: u64, route: Route, requests: u64) -> Value {
    let mut cluster = Cluster::new(seed, route);
    let keys = requests / REQUESTS_PER_KEY;
    cluster.open_loop(PER_SECOND, &mut (0..keys).map(|key| (key, blind_write())), &mut drop);
    let mut random = Random::new(seed, Consumer::Workload, 0);
    let mut load = (0..requests).map(|_| (random.below(keys), read_or_write(&mut random)));
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    cluster.open_loop(PER_SECOND, &mut load, &mut |reply| match reply.outcome {
        Outcome::Found => reads.push(reply.latency_us),
        Outcome::Written => writes.push(reply.latency_us),
        Outcome::Failed => panic!("a request failed in a healthy cluster"),
    });
    json!({ "read": summary(reads), "write": summary(writes) })
}

fn summary(mut latencies: Vec<Instant>) -> Value {
    latencies.sort_unstable();
    let mean = latencies.iter().sum::<Instant>() as f64 / latencies.len() as f64;
    let p999 = latencies[(latencies.len() * 999).div_ceil(1000) - 1] as f64;
    json!({ "mean_ms": mean / MILLISECOND as f64, "p999_ms": p999 / MILLISECOND as f64 })
}

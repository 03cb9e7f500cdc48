//! The timing mode (`sim --experiment`): a queueing model around the production replication protocol, for the
//! experiments in section 6 of the Dynamo paper (DeCandia et al. 2007).
//!
//! ```text
//! open-loop clients ── links ──▶ node: queue ─▶ Shard, with service times ─▶ plain store, with group commit
//!                                  ▲── links ──▶ other nodes
//! ```
//!
//! Each node has one core, the production ring and the default limits. RESP, the engine, hot-key detection and the
//! control plane are not run, and nothing fails. Section 6.3 needs them, and runs on whole nodes (`nodes::shop`).
//!
//! Invariant: a result is a function of the seed and the size. The distributions use floating point, so the last digits
//! may depend on the maths library.

mod cluster;
mod coordination;
pub(crate) mod distributions;
mod founding;
mod imbalance;
mod node;
#[cfg(test)]
mod tests;

use serde_json::{Value, json};

use crate::clock::Instant;
use crate::nodes::shop;
use distributions::LogNormal;

/// The size of the paper's typical cluster.
pub(crate) const NODES: usize = 30;
const PARTITIONS: u16 = 1024;
/// One way between any two machines.
const LINK: LogNormal = LogNormal { median_us: 500.0, sigma: 0.5 };
/// One group commit.
const COMMIT: LogNormal = LogNormal { median_us: 500.0, sigma: 0.8 };
/// The service time of an event-loop iteration, and of each request, message or disk completion in it.
const ITERATION_US: Instant = 10;
const EVENT_US: Instant = 5;

/// An experiment of the paper.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Experiment {
    /// Figure 6: nodes out of balance over a day
    Imbalance,
    /// Table 2: a load balancer against a cluster client
    Coordination,
    /// Section 6.3: versions per read of a shopping cart
    Versions,
}

impl Experiment {
    /// Runs `percent` % of the full number of requests. Returns the results and the parameters of the model.
    #[must_use]
    pub fn run(self, seed: u64, percent: u64) -> Value {
        let mut results = match self {
            Self::Imbalance => imbalance::run(seed, imbalance::REQUESTS * percent / 100),
            Self::Coordination => coordination::run(seed, coordination::REQUESTS * percent / 100),
            Self::Versions => return shop::run(seed, shop::UPDATES * percent / 100),
        };
        results["model"] = json!({
            "nodes": NODES,
            "link_us": LINK.median_us,
            "link_sigma": LINK.sigma,
            "commit_us": COMMIT.median_us,
            "commit_sigma": COMMIT.sigma,
            "iteration_us": ITERATION_US,
            "event_us": EVENT_US,
        });
        results
    }
}

/// Runs the two sides of a comparison on a thread each.
pub(crate) fn both<C: Send, R: Send>([first, second]: [C; 2], run: impl Fn(C) -> R + Sync) -> [R; 2] {
    std::thread::scope(|scope| {
        let other = scope.spawn(|| run(second));
        [run(first), other.join().expect("the other side does not panic")]
    })
}

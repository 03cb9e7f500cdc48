//! Measures how the control plane scales: up to a thousand nodes run the production failure detector, gossip and
//! membership exchange under virtual time.
//!
//! Every node is a [`annulus_cluster::control_plane::node::ControlNode`] with its own map, in which all nodes are
//! Active. The seed determines network delay and loss ([`world`]). For each size, [`measure`] finds the idle traffic
//! per node and second, the time to detect a crash, and the time until all maps converge after a join and after a
//! changed entry.
//!
//! Cores, disks and clients are not simulated, and a node runs late only if it is made to stall.
//!
//! Invariant: the same options give the same numbers, wall time excepted.

mod announced;
#[path = "../../../src/crates/cluster/tests/support/control_planes.rs"]
mod control_planes;
pub mod measure;
pub mod report;
pub mod world;

#[cfg(test)]
mod tests;

pub use report::{Report, Row};

/// What to measure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The seed of all randomness.
    pub seed: u64,
    /// The cluster sizes, ascending.
    pub sizes: Vec<usize>,
    /// Datagrams that are lost, of a million.
    pub loss_per_million: u64,
    /// How long idle gossip traffic is measured.
    pub quiet_s: u64,
    /// The number of crashes, of joins and of changes.
    pub rounds: usize,
    /// Paces the control plane for at most this many members, whatever the real size, to show the effect of pacing.
    pub paced_for: Option<usize>,
    /// The length of a stall. At any time, a changing one percent of the nodes is stalled.
    pub stall_s: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            seed: 1,
            sizes: vec![10, 100, 1000],
            loss_per_million: 1_000,
            quiet_s: 60,
            rounds: 3,
            paced_for: None,
            stall_s: 0,
        }
    }
}

/// Measures every size.
#[must_use]
pub fn run(options: &Options) -> Report {
    let rows = options.sizes.iter().map(|size| measure::measure(*size, options)).collect();
    Report { options: options.clone(), rows }
}

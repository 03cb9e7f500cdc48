//! The cluster as this node sees it: members, replicas, quorums, health, and the topology that cluster clients get.

pub mod announced;
pub mod bootstrap_progress;
pub mod clock_skews;
pub mod cluster_view;
pub mod coverage;
pub(crate) mod health;
pub mod quorums;
pub mod topology;

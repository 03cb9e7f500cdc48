//! Metrics, latency histograms and logging.

pub mod alerts;
pub mod control_counts;
pub mod core_facts;
pub(crate) mod dashboard;
pub mod databases;
#[cfg(feature = "testing")]
pub(crate) mod heap;
pub(crate) mod hot_keys;
pub(crate) mod keyspaces;
pub mod latency;
pub(crate) mod load_history;
pub mod logging;
pub mod metrics;
pub(crate) mod ordered_indexes;
#[cfg(feature = "testing")]
pub(crate) mod peaks;
pub(crate) mod recent_log;
pub(crate) mod slow_commands;
pub(crate) mod slow_requests;

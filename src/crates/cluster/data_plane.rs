//! The types that all parts of a core's data plane share: events, effects, messages, versions and the store.

pub(crate) mod avoided_nodes;
pub mod cut_off;
pub(crate) mod dot_assignment;
pub mod effect;
pub mod event;
pub(crate) mod event_context;
pub(crate) mod fullness;
pub(crate) mod latency;
pub(crate) mod local_versions;
pub mod message;
pub mod quorum;
pub(crate) mod retry_budget;
pub mod store;
pub(crate) mod suspicion;
pub mod token;
pub(crate) mod versions;

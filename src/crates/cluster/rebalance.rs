//! Rebalancing: which replicas are complete, partition bootstrap and handoff, and whether the data is safe meanwhile.

pub(crate) mod handoff;
pub mod replica_states;
pub mod safety;

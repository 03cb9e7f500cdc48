//! Tombstone GC: each partition has a horizon, below which every replica has seen every delete. A cache also has
//! eviction horizons.

pub(crate) mod clocks;
pub(crate) mod eviction;
pub(crate) mod horizon;
pub(crate) mod purged_versions;

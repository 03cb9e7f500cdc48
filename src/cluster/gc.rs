//! Tombstone GC: each partition has a horizon, below which every replica has seen every delete.

pub(crate) mod clocks;
pub(crate) mod horizon;
pub(crate) mod purged_versions;

//! Garbage collection of tombstones, expired versions, causal contexts and delivered hints.

pub(crate) mod context_pruning;
pub(crate) mod hint_watermark;
pub(crate) mod horizon;
pub(crate) mod purge;

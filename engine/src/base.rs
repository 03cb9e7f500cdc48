//! Small containers and helpers that know nothing of the store.

pub(crate) mod join;
pub(crate) mod keyed_hash;
pub(crate) mod prefetch;
pub(crate) mod slab;

//! Identifiers, limits and containers that both planes use.

pub(crate) mod budget;
pub mod checked_bytes;
pub mod counters;
pub mod feature;
pub mod ids;
pub mod limits;
pub mod random;
pub(crate) mod slab;
pub(crate) mod timers;

pub use annulus_object::mutation;

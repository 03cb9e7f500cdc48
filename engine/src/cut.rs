//! A cut: one moment in the writes of all cores of a node, at which a backup reads their stores.
//!
//! The cut is the store to an atomic variable (see `shared`). Each core tests that variable before every write, so a write that is
//! acknowledged before the cut is in its core's view (see `view`), and one that begins after the cut is not. No core
//! pauses, and an idle one need not wake up.
//!
//! Invariant: ids rise, so the view of an earlier cut never passes for that of a later one.

mod changes;
mod evacuation;
mod reads;
mod shared;
mod view;
mod views;

use std::fmt;

pub(crate) use evacuation::{Evacuated, Evacuation};
pub use reads::KeyAtCut;
pub use shared::Cuts;
pub use view::ViewLost;
pub(crate) use views::Views;

const ID_MAX: u64 = (1 << 62) - 1;

/// Names a cut. In a cluster all members use the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CutId(u64);

impl CutId {
    /// The inverse of [`CutId::number`].
    pub fn new(number: u64) -> Option<Self> {
        (1..=ID_MAX).contains(&number).then_some(Self(number))
    }

    /// A later cut has a higher one. It is never 0.
    pub fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for CutId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

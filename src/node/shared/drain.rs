//! The state of this node's drain that its cores, its operator and its control plane share. `control::drain` has the steps.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

#[derive(Debug, Default)]
pub(crate) struct NodeDrain {
    is_requested: AtomicBool,
    has_left: AtomicBool,
}

impl NodeDrain {
    /// Begins or cancels a drain after which the node goes on running.
    pub(crate) fn request(&self, is_requested: bool) {
        self.is_requested.store(is_requested, Release);
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested.load(Acquire)
    }

    /// Notes that the other members no longer count on this node, so that its cores may close their stores.
    pub(crate) fn note_left(&self) {
        self.has_left.store(true, Release);
    }

    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Acquire)
    }
}

//! Lets the large batches of a node's transactions run one at a time, once they have run out of leases (rule TX35). It is a
//! mutex that nobody blocks on: the coordinators poll it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Debug, Default)]
pub(crate) struct LeaseTurn {
    is_taken: AtomicBool,
}

impl LeaseTurn {
    pub(crate) fn try_take(self: &Arc<Self>) -> Option<LeaseTurnGuard> {
        let was_taken = self.is_taken.swap(true, Relaxed);
        if was_taken { None } else { Some(LeaseTurnGuard(Arc::clone(self))) }
    }
}

/// The turn ends when this is dropped.
#[derive(Debug)]
pub(crate) struct LeaseTurnGuard(Arc<LeaseTurn>);

impl Drop for LeaseTurnGuard {
    fn drop(&mut self) {
        self.0.is_taken.store(false, Relaxed);
    }
}

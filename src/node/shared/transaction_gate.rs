//! Keeps the transactions of a standalone node apart from a FLUSHALL, a snapshot or a backup's cut, which reach each core at
//! its own moment (rule TX20). It is a readers-writer lock that nobody blocks on: the cores poll it.
//!
//! Invariant: a core enters before it tests the gate, and a command closes the gate before it tests for cores. So one of
//! them sees the other, as in Dekker's algorithm.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

#[derive(Debug, Default)]
pub(crate) struct TransactionGate {
    /// The parts of such commands that have yet to run.
    parts: AtomicUsize,
    /// The cores that run a batch, or clean up after one.
    busy_cores: AtomicUsize,
}

impl TransactionGate {
    /// Lets no batch begin until so many cores have called [`TransactionGate::end_part`].
    pub(crate) fn close(&self, parts: usize) {
        self.parts.fetch_add(parts, SeqCst);
    }

    pub(crate) fn end_part(&self) {
        // A part that another node has sent was not counted.
        let _ = self.parts.try_update(SeqCst, SeqCst, |parts| parts.checked_sub(1));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.parts() > 0
    }

    /// The parts that keep the gate closed.
    pub(crate) fn parts(&self) -> usize {
        self.parts.load(SeqCst)
    }

    pub(crate) fn enter(&self) {
        self.busy_cores.fetch_add(1, SeqCst);
    }

    pub(crate) fn leave(&self) {
        assert!(self.busy_cores.fetch_sub(1, SeqCst) > 0, "the core has entered");
    }

    /// Whether no core is busy. This writes, so that a core which enters later also sees the caller's cluster view.
    pub(crate) fn is_empty(&self) -> bool {
        self.busy_cores.compare_exchange(0, 0, SeqCst, SeqCst).is_ok()
    }
}

//! The node-wide part of client tracking: each client's core for REDIRECT, and the counts for INFO.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

/// A client of any core of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientRef {
    pub(crate) id: u64,
    pub(crate) core: u16,
}

/// A sum to which each core or client contributes a share.
#[derive(Debug, Default)]
pub(crate) struct Total(AtomicUsize);

impl Total {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn change_share(&self, from: usize, to: usize) {
        if from != to {
            self.0.fetch_add(to.wrapping_sub(from), Ordering::AcqRel);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct NodeTracking {
    cores: Mutex<BTreeMap<u64, u16>>,
    /// The clients that have tracking on.
    pub(crate) clients: Total,
    pub(crate) keys: Total,
    /// Pairs of a key and a client.
    pub(crate) items: Total,
    /// Distinct prefixes.
    pub(crate) prefixes: Total,
    /// The memory that the prefixes of all clients take on each core.
    pub(crate) prefix_bytes: Total,
}

impl NodeTracking {
    fn cores(&self) -> MutexGuard<'_, BTreeMap<u64, u16>> {
        self.cores.lock().expect("a panic ends the process")
    }

    pub(crate) fn on_connected(&self, client: ClientRef) {
        self.cores().insert(client.id, client.core);
    }

    pub(crate) fn on_closed(&self, id: u64) {
        self.cores().remove(&id);
    }

    pub(crate) fn find_client(&self, id: u64) -> Option<ClientRef> {
        self.cores().get(&id).map(|core| ClientRef { id, core: *core })
    }
}

//! The control plane's counters, published for other threads.
//!
//! Invariant: only the control thread writes.

use std::sync::Mutex;

use annulus_cluster::control_plane::node::NodeCounts;

/// The published counters.
#[derive(Debug, Default)]
pub struct ControlStatus(Mutex<ControlCounts>);

/// The counts at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ControlCounts {
    /// Datagrams received.
    pub datagrams_in: u64,
    /// Datagrams sent.
    pub datagrams_out: u64,
    /// Datagrams that the kernel refused to send.
    pub datagrams_unsent: u64,
    /// Times that the map could not be stored.
    pub failed_stores: u64,
    /// The membership protocol's counters.
    pub node: NodeCounts,
}

impl ControlStatus {
    /// Reads the current values.
    pub fn counts(&self) -> ControlCounts {
        *self.0.lock().expect("a panic ends the process")
    }

    pub(crate) fn note(&self, counts: &ControlCounts) {
        *self.0.lock().expect("a panic ends the process") = *counts;
    }
}

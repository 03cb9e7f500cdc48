//! The state that a node's backup threads share with each other and with the metrics.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize};

#[derive(Debug, Default)]
pub(crate) struct Backups {
    /// The start of the newest backup in the store, in Unix milliseconds; 0 while none is known.
    pub(crate) newest_ms: AtomicU64,
    /// This node's runs that have failed.
    pub(crate) failed: AtomicU64,
    pub(crate) uploaded_bytes: AtomicU64,
    /// Held during a run.
    pub(crate) running: Mutex<()>,
    /// The DYN.ADMIN BACKUP requests in progress.
    pub(crate) requests: AtomicUsize,
}

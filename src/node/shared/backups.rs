//! The state that a node's backup threads share with each other and with the metrics.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use annulus_engine::Cuts;

use super::snapshot_cut::SnapshotCut;
use super::uploads::Uploads;

#[derive(Debug)]
pub(crate) struct Backups {
    /// The cuts that are being read, which the cores' engines follow.
    pub(crate) cuts: Arc<Cuts>,
    pub(crate) snapshot_cut: SnapshotCut,
    pub(crate) uploads: Uploads,
    /// The start of the newest backup in the store, in Unix milliseconds; 0 while none is known.
    pub(crate) newest_ms: AtomicU64,
    /// This node's runs that have failed.
    pub(crate) failed: AtomicU64,
    pub(crate) uploaded_bytes: AtomicU64,
    /// Held during a run.
    pub(crate) running: Mutex<()>,
    /// The DYN.ADMIN BACKUP requests and the RDB downloads in progress.
    pub(crate) requests: AtomicUsize,
    errors: Mutex<BackupErrors>,
    /// The time and the error of this node's last deletion of old backups, if that has failed.
    retention_error: Mutex<Option<(u64, String)>>,
}

#[derive(Debug, Default)]
pub(crate) struct BackupErrors {
    /// The fault that the last look at the store has found.
    pub(crate) of_store: Option<String>,
    /// The time and the error of this node's last run, if that has failed or the newest run has vanished.
    pub(crate) of_run: Option<(u64, String)>,
}

impl Backups {
    pub(crate) fn new(partitions: u32) -> Self {
        Self {
            cuts: Arc::new(Cuts::new(partitions)),
            snapshot_cut: SnapshotCut::default(),
            uploads: Uploads::default(),
            newest_ms: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            uploaded_bytes: AtomicU64::new(0),
            running: Mutex::new(()),
            requests: AtomicUsize::new(0),
            errors: Mutex::default(),
            retention_error: Mutex::default(),
        }
    }

    /// No holder blocks, so a core may take it.
    pub(crate) fn errors(&self) -> MutexGuard<'_, BackupErrors> {
        self.errors.lock().expect("a panic ends the process")
    }

    /// No holder blocks, so a core may take it.
    pub(crate) fn retention_error(&self) -> MutexGuard<'_, Option<(u64, String)>> {
        self.retention_error.lock().expect("a panic ends the process")
    }

    /// The gravest fault that lasts now. A later run of any node ends that of a failed run, and that of a failed deletion,
    /// which that node then tries itself.
    pub(crate) fn error(&self) -> Option<String> {
        let newest_ms = self.newest_ms.load(Ordering::Relaxed);
        let if_current = |error: &Option<(u64, String)>| match error {
            Some((at_ms, text)) if *at_ms >= newest_ms => Some(text.clone()),
            _ => None,
        };
        let of_retention = if_current(&self.retention_error());
        let errors = self.errors();
        errors.of_store.clone().or_else(|| if_current(&errors.of_run)).or(of_retention)
    }

    /// The age of the newest backup, if one is known.
    pub(crate) fn age_s(&self, now_ms: u64) -> Option<u64> {
        let newest_ms = self.newest_ms.load(Ordering::Relaxed);
        (newest_ms > 0).then(|| now_ms.saturating_sub(newest_ms) / 1000)
    }
}

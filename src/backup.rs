//! Scheduled, incremental backups to a directory or an S3-compatible store.
//!
//! One node makes a *run*. Its threads are clients of its own cores, so a run sees what a quorum read sees, and holds
//! one copy of each key.
//!
//! ```text
//! schedule, admin ─▶ run ─▶ partition: list a majority's versions, compare with the last run's index ─▶ layer ─▶ store
//!                     │        └─▶ read the changed keys; collection: the changed pages of a large one
//!                     ├─▶ scrub: checks the layers of earlier runs
//!                     └─▶ manifest, written last ─▶ retention       contents, salvage: read a run's keys again
//! ```
//!
//! A run compares versions. Uploading files would store every replica, anew after each compaction. "Newer than the last
//! run" would miss late repairs, and deletes whose tombstones are purged.
//!
//! ```text
//! runs/RUN                   manifest: each partition's layers, the keyspaces, the users and the function libraries
//! checkpoints/RUN            the manifest of an unfinished run
//! data/PARTITION/RUN.index   layer: the entries that the run has changed or removed
//! data/PARTITION/RUN.N       their contents
//! ```
//!
//! Invariant: an object that a manifest names never changes, and is stored before the manifest.

pub(crate) mod admin;
mod backend;
pub(crate) mod cluster;
mod collection;
pub(crate) mod contents;
mod credentials;
pub(crate) mod layer;
pub(crate) mod manifest;
mod partition;
pub(crate) mod retention;
pub(crate) mod run;
pub(crate) mod salvage;
pub(crate) mod schedule;
mod scrub;
pub(crate) mod session;
pub(crate) mod store;
pub(crate) mod target;

use std::time::SystemTime;

use annulus_rdb::Spool;

/// Why a backup cannot be made or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BackupError {
    /// The store cannot be reached, or refuses a request.
    #[error("{0}")]
    Store(String),
    /// An object's name, and its fault.
    #[error("the object {0} {1}")]
    Damaged(String, &'static str),
    /// A read from the cluster has failed. Other replicas may succeed.
    #[error("{0}")]
    Read(String),
    /// One key cannot be read, although its replicas answer.
    #[error("{0}")]
    Key(String),
    #[error(
        "backup-to has the backups of another cluster, or of this one before it was rebuilt: restore them if you need \
         them; then choose an empty place, or take this one over with `annulus admin backup now --force`"
    )]
    OtherCluster,
    /// Another attempt would fail too.
    #[error("{0}")]
    Refused(String),
}

impl BackupError {
    fn malformed(object: &str) -> Self {
        Self::Damaged(object.to_owned(), "is malformed")
    }

    fn unexpected_reply() -> Self {
        Self::Read("a node's reply has an unexpected form".to_owned())
    }
}

pub(crate) fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Holds a stream's entries during a restore, an import or an export: 32 MiB in memory, and the rest in an unnamed file.
pub(crate) fn spool() -> Spool {
    Spool::new(32 << 20, tempfile::tempfile)
}

//! The stored form of backups, which the server and `annulus-inspect` share. The caller supplies the [`store::Objects`].
//!
//! ```text
//! runs/RUN                   manifest: each partition's layers, the keyspaces, the users and the function libraries;
//!                            of a consistent run also the time of its cut
//! checkpoints/RUN            the manifest of an unfinished run; at first it only marks that the run has begun
//! data/PARTITION/RUN.index   layer: the entries that the run has changed or removed
//! data/PARTITION/RUN.N       their contents
//! deltas/RUN                 manifest of a run that has only the changes since the run before it
//! packs/RUN.N                the objects of all its layers, one after the other
//! ```
//!
//! Invariant: an object that a manifest names never changes, and is stored before the manifest.

pub mod catalog;
pub mod contents;
pub mod delta;
pub mod layer;
pub mod manifest;
mod packs;
pub mod parts;
pub mod salvage;
pub mod store;

use annulus_rdb::Spool;

/// Why a backup cannot be made or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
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
    /// The newest run in the store is of another cluster.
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

    /// A read whose reply does not parse.
    pub fn unexpected_reply() -> Self {
        Self::Read("a node's reply has an unexpected form".to_owned())
    }
}

/// Holds a stream's entries during a restore, an import or an export: 32 MiB in memory, and the rest in an unnamed file.
pub fn spool() -> Spool {
    Spool::new(32 << 20, tempfile::tempfile)
}

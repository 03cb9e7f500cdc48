//! Errors of `node.meta`, and their remedies.

use std::io;
use std::path::PathBuf;

use super::{FILE_NAME, FORMAT_VERSION};

/// The reason why `node.meta` is unusable. Re-initialising the same directory fixes none of these.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The file system failed.
    #[error("cannot {action} {}: {error}", .path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        #[source]
        error: io::Error,
    },
    /// The directory holds logs but no `node.meta`: without its hash key they cannot be read.
    #[error("{} holds logs but no {FILE_NAME}; restore that file from a backup, or use another data directory", .0.display())]
    Missing(PathBuf),
    /// The file has the wrong size.
    #[error("{FILE_NAME} has {found} bytes instead of {expected}; restore it from a backup")]
    WrongSize {
        /// The actual size in bytes.
        found: u64,
        /// The expected size in bytes.
        expected: u64,
    },
    /// The file is not ours.
    #[error("{FILE_NAME} was not written by this program; use another data directory")]
    Foreign,
    /// A later version of this program wrote it.
    #[error("{FILE_NAME} has format {found}, this version knows up to {FORMAT_VERSION}; use the newer version")]
    NewerFormat {
        /// Its format version.
        found: u32,
    },
    /// No two copies agree.
    #[error(
        "{FILE_NAME} is damaged: of its four copies {valid} are readable and no two agree; restore it from a backup"
    )]
    Damaged {
        /// Number of copies with a valid checksum.
        valid: usize,
    },
    /// An earlier save failed, so the file's content is uncertain until the next start.
    #[error("an earlier save of {FILE_NAME} failed; restart the node")]
    Poisoned,
    /// Every incarnation of the node was used.
    #[error(
        "every incarnation of this node was used: have it removed from the cluster, and start it with an empty directory"
    )]
    IncarnationsUsedUp,
    /// The system's random number source failed.
    #[error("the system gives no random bytes: {0}")]
    Random(String),
}

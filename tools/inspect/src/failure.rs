//! Errors that stop the tool, with advice for the operator. Damage is a finding, not an error.

use std::io;
use std::path::{Path, PathBuf};

use annulus_backup_format::BackupError;
use annulus_node_meta::MetaError;

/// An error that prevents a trustworthy result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The file system failed.
    #[error("cannot {action} {}: {error}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// A file of a live directory vanished on every attempt.
    #[error("{} is gone: the node removes files faster than they can be read; run this again, or on a copy", .0.display())]
    Vanished(PathBuf),
    /// The path is not an Annulus file or data directory.
    #[error("{} is {what}; give a data directory, a partition file (*.part) or a segment (*.log)", path.display())]
    Foreign {
        /// The file or directory.
        path: PathBuf,
        /// A description of the path's contents.
        what: &'static str,
    },
    /// The file has a newer format than this tool reads.
    #[error(
        "{} has format {found}, and this version reads up to {supported}; use the annulus-inspect of the version that wrote it",
        path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest supported format version.
        supported: u32,
    },
    /// The file is shorter than its header.
    #[error(
        "{} has {available} bytes, and its header alone takes {needed}: nothing can be read; take it from a copy or a replica",
        path.display()
    )]
    Truncated {
        /// The file.
        path: PathBuf,
        /// Bytes of the header.
        needed: u64,
        /// Bytes of the file.
        available: u64,
    },
    /// `node.meta` cannot be used.
    #[error("{}: {error}", path.display())]
    Meta {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        error: MetaError,
    },
    /// A backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// The output was closed or is full.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

impl Failure {
    pub(crate) fn several_values() -> Self {
        Self::Usage("the key has several values: --raw writes one; leave it out, or use --json".to_owned())
    }

    /// Whether it is a damaged manifest, without which nothing of a backup's run can be read.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Backup(BackupError::Damaged(..)))
    }

    /// Wraps a file system error. A missing file becomes `Vanished`, so that the caller can list the directory again.
    pub(crate) fn io(action: &'static str, path: &Path, error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::Vanished(path.to_owned()),
            _ => Self::Io { action, path: path.to_owned(), error },
        }
    }
}

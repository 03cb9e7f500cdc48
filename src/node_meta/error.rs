//! Errors of `node.meta`, and their remedies.

use std::fmt;
use std::io;
use std::path::PathBuf;

use super::{FILE_NAME, FORMAT_VERSION};

/// The reason why `node.meta` is unusable. Re-initialising the same directory fixes none of these.
#[derive(Debug)]
pub enum MetaError {
    /// The file system failed.
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// The directory holds logs but no `node.meta`: without its hash key they cannot be read.
    Missing(PathBuf),
    /// The file has the wrong size.
    WrongSize {
        /// The actual size in bytes.
        found: u64,
        /// The expected size in bytes.
        expected: u64,
    },
    /// The file is not ours.
    Foreign,
    /// A later version of this program wrote it.
    NewerFormat {
        /// Its format version.
        found: u32,
    },
    /// No two copies agree.
    Damaged {
        /// Number of copies with a valid checksum.
        valid: usize,
    },
    /// An earlier save failed, so the file's content is uncertain until the next start.
    Poisoned,
    /// Every incarnation of the node was used.
    IncarnationsUsedUp,
    /// The system's random number source failed.
    Random(String),
}

impl fmt::Display for MetaError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { action, path, error } => write!(formatter, "cannot {action} {}: {error}", path.display()),
            Self::Missing(directory) => write!(
                formatter,
                "{} holds logs but no {FILE_NAME}; restore that file from a backup, or use another data directory",
                directory.display()
            ),
            Self::WrongSize { found, expected } => {
                write!(formatter, "{FILE_NAME} has {found} bytes instead of {expected}; restore it from a backup")
            }
            Self::Foreign => {
                write!(formatter, "{FILE_NAME} was not written by this program; use another data directory")
            }
            Self::NewerFormat { found } => write!(
                formatter,
                "{FILE_NAME} has format {found}, this version knows up to {FORMAT_VERSION}; use the newer version"
            ),
            Self::Damaged { valid } => write!(
                formatter,
                "{FILE_NAME} is damaged: of its four copies {valid} are readable and no two agree; restore it from a backup"
            ),
            Self::Poisoned => write!(formatter, "an earlier save of {FILE_NAME} failed; restart the node"),
            Self::IncarnationsUsedUp => formatter.write_str(
                "every incarnation of this node was used: have it removed from the cluster, and start it with an empty directory",
            ),
            Self::Random(text) => write!(formatter, "the system gives no random bytes: {text}"),
        }
    }
}

impl std::error::Error for MetaError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { error, .. } => Some(error),
            _ => None,
        }
    }
}

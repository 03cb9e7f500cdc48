//! Atomic replacement of a small file: write a temporary file, fsync, rename, fsync the directory.
//!
//! [`annulus_node_meta::small_file`] has the format.
//!
//! Invariant: after a crash the file has either its old or its new content, never a partial write.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use annulus_node_meta::small_file::FrameError;
pub(crate) use annulus_node_meta::small_file::Kind;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WholeFileError {
    /// The file system failed.
    #[error("{path} cannot be read: {error}", path = path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The file is truncated, or has a wrong checksum or magic number.
    #[error("{path} is damaged", path = .0.display())]
    Damaged(PathBuf),
    /// A later version of this program wrote it.
    #[error("{path} has format {found}, this version knows up to {known}; use the newer version", path = path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
        /// The newest supported format.
        known: u32,
    },
}

/// Reads the content of a file in `directory`; `None` if the file does not exist.
pub(crate) fn read(directory: &Path, kind: &Kind) -> Result<Option<Vec<u8>>, WholeFileError> {
    let path = directory.join(kind.name());
    let io = |error| WholeFileError::Io { path: path.clone(), error };
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io)?,
    };
    let mut bytes = Vec::new();
    file.take(kind.bytes_max()).read_to_end(&mut bytes).map_err(io)?;
    match kind.decode(bytes) {
        Ok(content) => Ok(Some(content)),
        Err(FrameError::Newer { found, known }) => Err(WholeFileError::Newer { path, found, known }),
        Err(_) => Err(WholeFileError::Damaged(path)),
    }
}

/// Replaces the file in `directory`. It is durable when this returns. An error leaves no partial file.
pub(crate) fn write(directory: &Path, kind: &Kind, content: &[u8]) -> io::Result<()> {
    let beside = directory.join(format!("{}.new", kind.name()));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
    file.write_all(&kind.encode(content))?;
    file.sync_all()?;
    fs::rename(&beside, directory.join(kind.name()))?;
    File::open(directory)?.sync_all()
}

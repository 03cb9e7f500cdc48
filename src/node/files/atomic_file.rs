//! Atomic replacement of a small file: write a temporary file, fsync, rename, fsync the directory.
//!
//! ```text
//! offset  bytes  (little endian)
//!      0      8  magic
//!      8      4  CRC-32 of everything after this field
//!     12      4  format version
//!     16      8  bytes that follow
//!     24         the content
//! ```
//!
//! Invariant: after a crash the file has either its old or its new content, never a partial write.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytemuck::{Pod, Zeroable};

/// End of the CRC field. The CRC covers everything after it.
pub(crate) const CRC_END: usize = 12;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
pub(crate) struct Header {
    pub(crate) magic: [u8; 8],
    pub(crate) crc: u32,
    pub(crate) version: u32,
    pub(crate) content_bytes: u64,
}

const HEADER_BYTES: usize = size_of::<Header>();

/// A file's name and format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    /// Its name in the data directory.
    pub(crate) name: &'static str,
    pub(crate) magic: [u8; 8],
    /// The format version that is written, and the newest that is read.
    pub(crate) version: u32,
    pub(crate) bytes_max: u64,
}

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
    let path = directory.join(kind.name);
    let io = |error| WholeFileError::Io { path: path.clone(), error };
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io)?,
    };
    let mut bytes = Vec::new();
    file.take(kind.bytes_max).read_to_end(&mut bytes).map_err(io)?;
    let damaged = || WholeFileError::Damaged(path.clone());
    let (head, content) = bytes.split_at_checked(HEADER_BYTES).ok_or_else(damaged)?;
    let header: Header = bytemuck::pod_read_unaligned(head);
    if header.magic != kind.magic || header.crc != crc32fast::hash(&bytes[CRC_END..]) {
        return Err(damaged());
    }
    if !(1..=kind.version).contains(&header.version) {
        return Err(WholeFileError::Newer { path, found: header.version, known: kind.version });
    }
    if header.content_bytes != content.len() as u64 {
        return Err(damaged());
    }
    Ok(Some(bytes.split_off(HEADER_BYTES)))
}

/// Replaces the file in `directory`. It is durable when this returns. An error leaves no partial file.
pub(crate) fn write(directory: &Path, kind: &Kind, content: &[u8]) -> io::Result<()> {
    let content_bytes = content.len() as u64;
    let mut header = Header { magic: kind.magic, crc: 0, version: kind.version, content_bytes };
    let mut bytes = [bytemuck::bytes_of(&header), content].concat();
    header.crc = crc32fast::hash(&bytes[CRC_END..]);
    bytes[..HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
    let beside = directory.join(format!("{}.new", kind.name));
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(&beside, directory.join(kind.name))?;
    File::open(directory)?.sync_all()
}

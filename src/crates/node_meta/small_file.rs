//! The frame of the small files beside `node.meta`, which a node replaces as a whole.
//!
//! ```text
//! offset  bytes  (little endian)
//!      0      8  magic
//!      8      4  CRC-32 of everything after this field
//!     12      4  format version
//!     16      8  bytes that follow
//!     24         the content
//! ```

use bytemuck::{Pod, Zeroable};

/// End of the CRC field. The CRC covers everything after it.
const CRC_END: usize = 12;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    magic: [u8; 8],
    crc: u32,
    version: u32,
    content_bytes: u64,
}

const HEADER_BYTES: usize = size_of::<Header>();

/// A file's name and format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    name: &'static str,
    magic: [u8; 8],
    version: u32,
    bytes_max: u64,
}

/// Why a file has no usable content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameError {
    /// It is truncated, or has a wrong checksum or magic number.
    Damaged,
    /// A later version wrote it.
    Newer {
        /// Its format.
        found: u32,
        /// The newest supported format.
        known: u32,
    },
}

impl Kind {
    /// The membership map, which has at most 3 MiB.
    pub const MEMBERS: Self = Self { name: "members", magic: *b"ANNLMAP\0", version: 4, bytes_max: 8 << 20 };
    /// The replica states: every partition of up to a few thousand nodes.
    pub const REPLICA_STATES: Self = Self { name: "holdings", magic: *b"ANNLHLD\0", version: 1, bytes_max: 1 << 30 };
    /// The users and the function libraries.
    pub const USERS: Self = Self { name: "users", magic: *b"ANNLUSR\0", version: 2, bytes_max: 64 << 20 };
    /// The watermarks that reveal a rollback of the directory.
    pub const WATERMARKS: Self = Self { name: "watermarks", magic: *b"ANNLWMK\0", version: 1, bytes_max: 1 << 20 };
    /// The directory in which the node has seen backups.
    pub const BACKUP_DIRECTORY: Self =
        Self { name: "backup-directory", magic: *b"ANNBKDIR", version: 1, bytes_max: 1 << 16 };

    /// Its name in the data directory.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The format version that is written, and the newest that is read.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// No intact file is longer.
    pub const fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// The same file in another format version.
    pub const fn with_version(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// Checks a file's bytes, and returns its content.
    pub fn decode(&self, mut bytes: Vec<u8>) -> Result<Vec<u8>, FrameError> {
        let (head, content) = bytes.split_at_checked(HEADER_BYTES).ok_or(FrameError::Damaged)?;
        let header: Header = bytemuck::pod_read_unaligned(head);
        if header.magic != self.magic || header.crc != crc32fast::hash(&bytes[CRC_END..]) {
            return Err(FrameError::Damaged);
        }
        if !(1..=self.version).contains(&header.version) {
            return Err(FrameError::Newer { found: header.version, known: self.version });
        }
        if header.content_bytes != content.len() as u64 {
            return Err(FrameError::Damaged);
        }
        Ok(bytes.split_off(HEADER_BYTES))
    }

    /// The bytes of a file with this content.
    pub fn encode(&self, content: &[u8]) -> Vec<u8> {
        let content_bytes = content.len() as u64;
        let mut header = Header { magic: self.magic, crc: 0, version: self.version, content_bytes };
        let mut bytes = [bytemuck::bytes_of(&header), content].concat();
        header.crc = crc32fast::hash(&bytes[CRC_END..]);
        bytes[..HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
        bytes
    }
}

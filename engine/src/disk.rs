//! The engine's disk interface. Production implements it on the core's io_uring, tests in memory.
//!
//! Everything off the hot path uses plain async calls. The hot path uses [`File::start_write`] / [`File::start_read`],
//! whose completions the core's event loop passes to `Engine::on_completion`.
//!
//! Offsets and lengths are multiples of 4096. Paths are absolute or relative to the data directory.

pub(crate) mod buffer;
pub mod memory;
pub(crate) mod watermarks;

use crate::disk::buffer::AlignedBuffer;

/// Identifies an operation between its start and its completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OperationId(pub u64);

/// The completion of a started operation.
#[derive(Debug)]
pub struct Completion {
    /// The operation that completed.
    pub operation: OperationId,
    /// The result. A partial read or write is an error.
    pub result: Result<(), DiskError>,
    /// The buffer given at the start.
    pub buffer: AlignedBuffer,
}

/// The error of a disk operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// No such file.
    #[error("there is no such file")]
    NotFound,
    /// The name is taken.
    #[error("the file exists already")]
    Exists,
    /// No space is left.
    #[error("no space is left on the disk")]
    Full,
    /// Any other error.
    #[error("{what} failed: {}", std::io::Error::from_raw_os_error(*.errno))]
    Io {
        /// The system's error number.
        errno: i32,
        /// Which operation.
        what: &'static str,
    },
    /// A short read or write.
    #[error("{what} moved {bytes} of {expected} bytes")]
    Short {
        /// Which operation.
        what: &'static str,
        /// Bytes transferred.
        bytes: u64,
        /// Bytes requested.
        expected: u64,
    },
}

impl DiskError {
    /// Whether hard links are impossible here: across file systems, or on one without support for them.
    pub(crate) fn is_no_link(&self) -> bool {
        // Linux error numbers, the same on all architectures.
        const EPERM: i32 = 1;
        const EXDEV: i32 = 18;
        const EMLINK: i32 = 31;
        const EOPNOTSUPP: i32 = 95;
        matches!(self, DiskError::Io { errno: EPERM | EXDEV | EMLINK | EOPNOTSUPP, .. })
    }
}

/// How a file is opened; always for direct I/O.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Read and write, created if missing. Writes are durable only after [`File::sync`].
    Prepare,
    /// An existing log segment. Every write is durable when it completes.
    Log,
    /// For reading.
    Read,
}

/// Space of the file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Total capacity.
    pub total_bytes: u64,
    /// Free space.
    pub available_bytes: u64,
}

/// What a core's background work needs of the disk, which the clients of all cores share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackgroundDemand {
    /// The core has served clients within the last second.
    pub has_clients: bool,
    /// The core has clients and its background work keeps up, so that work takes small steps.
    pub is_gentle: bool,
    /// Writers wait for the work, disk space is short, or the node stops. Nothing should hold the work back.
    pub is_urgent: bool,
    /// The bytes that should have been read or written by now.
    pub overdue_bytes: u64,
}

/// A data directory.
pub trait Disk: Clone + 'static {
    /// Its open files.
    type File: File;

    /// Creates a directory and its parents.
    async fn create_directory(&self, path: &str) -> Result<(), DiskError>;
    /// The names in a directory, sorted; empty if the directory does not exist.
    async fn list(&self, directory: &str) -> Result<Vec<String>, DiskError>;
    /// Opens a file.
    async fn open(&self, path: &str, mode: OpenMode) -> Result<Self::File, DiskError>;
    /// Removes a file.
    async fn remove(&self, path: &str) -> Result<(), DiskError>;
    /// Removes files in order, stopping at the first failure. Missing files are skipped.
    async fn remove_many(&self, paths: Vec<String>) -> Result<(), DiskError>;
    /// Drops open files. The last close of a removed file frees its blocks, which a disk may do outside the event loop.
    async fn close_many(&self, files: Vec<Self::File>) {
        drop(files);
    }
    /// Creates a hard link; `to` must not exist.
    async fn link(&self, from: &str, to: &str) -> Result<(), DiskError>;
    /// Removes an empty directory.
    async fn remove_directory(&self, path: &str) -> Result<(), DiskError>;
    /// Makes creations and removals in a directory durable.
    async fn sync_directory(&self, path: &str) -> Result<(), DiskError>;
    /// Writes several buffers, in order; durable only after a sync.
    async fn write_many(&self, writes: Vec<(Self::File, u64, AlignedBuffer)>) -> Result<(), DiskError>;
    /// As [`File::sync`] for several files. Concurrent syncs cost the device little more than one.
    async fn sync_many(&self, files: Vec<Self::File>) -> Result<(), DiskError>;
    /// Sets whether background I/O may be slowed down to reduce the latency of client I/O.
    fn set_gentle(&self, _is_gentle: bool) {}
    /// Tells the disk at every tick how much it may slow down background I/O.
    fn set_demand(&self, demand: BackgroundDemand) {
        self.set_gentle(demand.is_gentle);
    }
    /// Space of its file system.
    fn space(&self) -> Result<Space, DiskError>;
}

/// An open file; clones are the same file.
pub trait File: Clone + 'static {
    /// Its length.
    async fn size(&self) -> Result<u64, DiskError>;
    /// Sets the length to `bytes` and writes zeros throughout, so that later writes change no metadata. Durable only
    /// after [`File::sync`].
    async fn fill_zeros(&self, bytes: u64) -> Result<(), DiskError>;
    /// Truncates the file to `bytes`, at most its length. Durable only after [`File::sync`].
    async fn truncate(&self, bytes: u64) -> Result<(), DiskError>;
    /// Makes earlier writes durable.
    async fn sync(&self) -> Result<(), DiskError>;
    /// Reads; fewer bytes only at the end of the file.
    async fn read_at(&self, offset: u64, bytes: usize) -> Result<AlignedBuffer, DiskError>;
    /// Writes the buffer from byte `skip` on, to `offset`; returns the buffer.
    async fn write_at(&self, offset: u64, buffer: AlignedBuffer, skip: usize) -> Result<AlignedBuffer, DiskError>;
    /// Starts to write the buffer from byte `skip` on, to `offset`.
    fn start_write(&self, operation: OperationId, offset: u64, buffer: AlignedBuffer, skip: usize);
    /// Starts to read `buffer.len()` bytes.
    fn start_read(&self, operation: OperationId, offset: u64, buffer: AlignedBuffer);
}

//! The engine's errors. Each type states whether the store remains usable.

use crate::disk::DiskError;
use crate::format::segment::SegmentError;

/// A failure to open the store. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A disk operation failed.
    #[error("{path}: {error}")]
    Disk {
        /// Which file or directory.
        path: String,
        /// The disk's error.
        error: DiskError,
    },
    /// A segment belongs to another store or has a newer format.
    #[error("{path}: {error}; if it does not belong here, move it away")]
    Segment {
        /// Which file.
        path: String,
        /// The cause.
        error: SegmentError,
    },
    /// A partition file belongs to another store or has a newer format.
    #[error("{path}: {error}; if it does not belong here, move it away")]
    PartitionFile {
        /// Which file.
        path: String,
        /// The cause.
        error: crate::format::sealed_run::RunError,
    },
    /// During a change of the core count, keys deleted by FLUSHALL could not be purged from a partition's files.
    #[error(
        "partition {0}: the keys that FLUSHALL deleted cannot be purged from its files now; the log says why; try again"
    )]
    Purge(u16),
    /// A partition has more files than the index can address.
    #[error("partition {0} has too many files")]
    TooManyPartitionFiles(u16),
    /// An intact frame contains an invalid record: a newer version wrote it, or this one has a bug.
    #[error("{path}: {error}")]
    Frame {
        /// Which file.
        path: String,
        /// The cause.
        error: crate::format::frame::FrameError,
    },
    /// Files or records assign one hint partition to two nodes, or two hint partitions to one node.
    #[error("{path}: partition {partition} holds hints for another node; this file does not belong here: move it away")]
    HintsOfTwo {
        /// Which partition.
        partition: u16,
        /// The file that shows the conflict.
        path: String,
    },
    /// The hints that must move to other cores do not fit in memory.
    #[error(
        "{0} bytes of hints for other nodes have to move to other cores, more than memory holds: let them be handed over with the old number of cores first"
    )]
    TooManyHints(usize),
    /// The log has more segments than the index can address.
    #[error("the log has {0} segments; at most {max} can be used", max = crate::index::Place::LOG_FILES)]
    TooManySegments(usize),
}

impl Error {
    /// Wraps the error of a disk operation on `path`.
    pub(crate) fn at(path: &str) -> impl Fn(DiskError) -> Self + Copy {
        move |error| Self::Disk { path: path.to_owned(), error }
    }
}

/// The reason for rejecting a write. The store remains usable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The memory limit is reached and the key is new.
    #[error("the memory limit is reached")]
    OutOfMemory,
    /// The disk watermark is reached.
    #[error("the disk is nearly full")]
    DiskFull,
    /// The disk failed twice.
    #[error("the store is read-only")]
    ReadOnly,
    /// Backpressure: buffers are full, or the store waits for a new incarnation. Retry after the next event.
    #[error("the log's buffers are full")]
    Stall,
    /// The record is too long.
    #[error("the value and its key take {bytes} bytes; at most {max} are stored")]
    TooLarge {
        /// Bytes of the record.
        bytes: usize,
        /// The limit.
        max: usize,
    },
}

/// A failure to read a record. The record is left in place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// A disk operation failed.
    #[error("{0}")]
    Disk(DiskError),
    /// The stored bytes are corrupt and are not returned.
    #[error("the record is damaged ({0})")]
    Corrupt(crate::format::record::RecordError),
    /// The record is intact, but is not the one that the index expects.
    #[error("another record lies where it should be")]
    Misplaced,
    /// The key was deleted before the read began.
    #[error("the key is gone")]
    Gone,
}

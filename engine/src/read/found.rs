//! Results of reads: records, read plans, and metadata from the index.
//!
//! Invariant: the bytes of a [`Record`] have been verified.

use std::ops::Range;
use std::rc::Rc;

use annulus_object::{Clock, Dot};

use crate::ReadError;
use crate::format::record::RecordRef;
use crate::index::{IndexHash, Place};
use crate::log::instance::Commit;

/// A complete, verified record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    bytes: Rc<[u8]>,
    /// If read from disk: its location and the file's generation, since file numbers are reused.
    pub(super) place: Option<(Place, u64)>,
}

impl Record {
    pub(crate) fn new(bytes: Rc<[u8]>) -> Self {
        Self { bytes, place: None }
    }

    pub(super) fn read_at(place: (Place, u64), bytes: Rc<[u8]>) -> Self {
        Self { bytes, place: Some(place) }
    }

    /// A parsed view of the record.
    pub fn view(&self) -> RecordRef<'_> {
        RecordRef::checked_before(&self.bytes)
    }

    /// Its key.
    pub fn key(&self) -> &[u8] {
        self.view().key()
    }

    /// Its value; with siblings, that of the visible one.
    pub fn value(&self, now_ms: u64) -> &[u8] {
        self.view().value(now_ms)
    }

    /// Its dot.
    pub fn dot(&self) -> Dot {
        self.view().dot()
    }

    /// True if the record has a visible value: some sibling is neither a tombstone nor expired.
    pub fn is_shown(&self, now_ms: u64) -> bool {
        self.view().is_shown(now_ms)
    }
}

/// The disk location from which a record must be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadPlan {
    pub(super) file: u16,
    /// The file's generation.
    pub(super) file_use: u64,
    pub(super) offset: u64,
    pub(super) bytes: usize,
    pub(crate) hash: IndexHash,
    pub(super) clock: Clock,
    pub(crate) partition: u16,
}

impl ReadPlan {
    /// The number and the generation of its file.
    pub(crate) fn file_and_use(&self) -> (u16, u64) {
        (self.file, self.file_use)
    }

    /// A key that sorts the plans of one partition by file, and in each file by offset.
    #[must_use]
    pub fn position(&self) -> (u16, u64) {
        (self.file, self.offset)
    }

    /// Whether both name the same record.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (self.file_and_use(), self.offset) == (other.file_and_use(), other.offset)
    }

    /// The size of its record, or a little more.
    pub(crate) fn record_bytes(&self) -> usize {
        self.bytes
    }

    /// The whole blocks that hold its record, in a file of this length.
    pub(crate) fn blocks(&self, file_bytes: u64) -> Range<u64> {
        let start = self.offset & !4095;
        assert!(start < file_bytes, "the index names records that were read or written");
        start..(self.offset + self.bytes as u64).next_multiple_of(4096).min(file_bytes)
    }

    /// Extracts and verifies its record from those blocks.
    pub(crate) fn record_in<'a>(&self, blocks: &'a [u8]) -> Result<RecordRef<'a>, ReadError> {
        let start = usize::try_from(self.offset % 4096).expect("below 4096");
        let record = RecordRef::check(blocks.get(start..).unwrap_or_default()).map_err(ReadError::Corrupt)?;
        if IndexHash::of(record.hash()) != self.hash || record.dot().clock != self.clock {
            return Err(ReadError::Misplaced);
        }
        Ok(record)
    }
}

/// The result of a lookup without I/O.
#[derive(Debug)]
pub enum Found<'a> {
    /// No such key, or it has expired.
    Absent {
        /// The delete that this depends on, while it is not durable.
        after: Option<Commit>,
    },
    /// The record is in memory.
    Here {
        /// The record.
        record: RecordRef<'a>,
        /// The write that this depends on, while it is not durable.
        after: Option<Commit>,
    },
    /// The record must be read from disk.
    OnDisk(ReadPlan),
}

/// The metadata of a key that is available without reading its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Description {
    /// Clock of its version.
    pub clock: Clock,
    /// The expiry time; 0 for none, and when `needs_record` is set.
    pub expires_at_ms: u64,
    /// Bytes of its record, rounded up by at most 6.25 % and 256.
    pub record_bytes: usize,
    /// The key has siblings, an empty collection, a pinned version such as an intent, or an expiry that the index
    /// has clamped. Only the record shows whether a value is visible, and when it expires.
    pub needs_record: bool,
    /// The write that this depends on, while it is not durable.
    pub after: Option<Commit>,
}

/// One key of a scan.
#[derive(Debug, Clone)]
pub enum ScanEntry {
    /// Its record.
    InMemory(Rc<Record>),
    /// Where to read its record.
    OnDisk(ReadPlan),
}

impl ScanEntry {
    /// The size of its record, or a little more.
    #[must_use]
    pub fn record_bytes(&self) -> usize {
        match self {
            Self::InMemory(record) => record.bytes.len(),
            Self::OnDisk(plan) => plan.record_bytes(),
        }
    }
}

/// One batch of a scan.
#[derive(Debug)]
pub struct ScanBatch {
    /// Keys that are not durable yet, then the others in the order of their hashes.
    pub entries: Vec<ScanEntry>,
    /// The hash at which to resume; `None` at the partition's end.
    pub next: Option<u64>,
}

//! A sealed run: immutable records of one partition, followed by a footer that indexes them in hash order. Like
//! Bitcask's hint files, the footers let recovery rebuild the index without reading the records.
//!
//! ```text
//! partition file   header 4096 │ run │ run │ … │ (what an interrupted append left)
//! run              records, back to back │ footer │ zeros │ trailer 160, the end of a block
//! footer           entries 24 × n, sorted by hash │ actors 16 × a │ extras of the entries that have any, in their order
//! entry            as in the index: hash 64 │ clock 56, hash 8 │ place 38, size class 8, actor slot 12, flags 6
//! actor            actor u64 │ context floor u64
//! extra            expires_at_ms u64 │ actor u64 │ floor u64 │ has_actor u32 │ context u32 │ (actor u64 │ clock u64) × context
//!                  │ of siblings: count u32 │ zeros 4 │ (actor u64 │ clock 56, zeros 7, deletes 1) × count
//!                  │ where has_actor has its second bit set: when the version ends u64, or each of the siblings; of a sibling
//!                  that never ends its top bit is set, and the rest is when the value expires
//!                  │ the second byte of has_actor is the key's database, or 16 for an empty collection
//! ```
//!
//! An entry's place is an offset in the file (its file number is zero). Its actor slot indexes the footer's actors, or
//! is [`ACTOR_IN_SIDE_TABLE`] if the actor is in its extra. An entry with siblings has an extra with their dots. The
//! trailer ends the last block, so a reader finds the last run from the end of the file, and each run starts where the
//! previous one ends.
//!
//! A run has format 2 if it has siblings, 3 with a value dot, 4 with a purge time, 5 with a key outside database 0, 6
//! with a typed value, 7 with a merging collection in the cumulative format, and otherwise 1.
//! The footer does not show value dots: format 3 makes releases that cannot read such records reject the
//! run explicitly. In a run of format 1, entries with siblings do not list them, so its records must be read.
//!
//! This module does no I/O, and does not know which runs are superseded.
//!
//! Invariant: an accepted footer lists every record of its run once, in hash order.

mod builder;
mod footer;
mod trailer;

pub(crate) use builder::encode_footer;
pub use builder::{FooterBuilder, RunFields, encode_ending};
pub use footer::{FooterEntry, FooterRef};
pub use trailer::{PartitionFileHeader, Replayed, TRAILER_BYTES, Trailer};

pub use crate::index::ACTOR_IN_SIDE_TABLE;

/// The format of a run without siblings, and of the header of every file.
pub const FORMAT_PLAIN: u32 = 1;
/// The format of a run with siblings.
pub const FORMAT_SIBLINGS: u32 = 2;
/// The format of a run with a value dot: a version that keeps the value of an earlier write.
pub const FORMAT_VALUE_DOTS: u32 = 3;
/// The format of a run with a version that has a purge time.
pub const FORMAT_ENDS: u32 = 4;
/// The format of a run with a key outside database 0.
pub const FORMAT_DATABASES: u32 = 5;
/// The format of a run with a typed value.
pub const FORMAT_TYPED: u32 = 6;
/// The format of a run with a value in the cumulative format.
const FORMAT_CUMULATIVE: u32 = 7;
/// A run with an intent, a commit record or a redo record.
const FORMAT_TRANSACTIONAL: u32 = 8;
/// The newest format that is read.
pub const FORMAT_NEWEST: u32 = FORMAT_TRANSACTIONAL;
/// Bytes of a partition file's header; runs begin and end at multiples of it.
pub const RUN_BLOCK_BYTES: usize = crate::format::frame::BLOCK_BYTES;
/// Bytes of an entry of the footer.
pub const ENTRY_BYTES: usize = crate::index::SLOT_BYTES;

/// An error in decoding a partition file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The input is too short.
    #[error("{needed} bytes are needed, {available} are there")]
    Truncated {
        /// Bytes needed.
        needed: u64,
        /// Bytes given.
        available: u64,
    },
    /// The bytes are not part of a partition file.
    #[error("this is not part of an Annulus partition file")]
    Foreign,
    /// Written by a newer version; this one leaves it alone.
    #[error("it has format {found}; this version reads up to {supported}")]
    Newer {
        /// The format in the file.
        found: u32,
        /// The newest supported format.
        supported: u32,
    },
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Damaged,
    /// An intact trailer, but written for another offset.
    #[error("it was written for offset {written_for}, not {found_at}")]
    Misplaced {
        /// The offset that the trailer records.
        written_for: u64,
        /// Its actual offset.
        found_at: u64,
    },
    /// An intact footer of format 1 that does not list the siblings of some records; the records must be read.
    #[error("its list of siblings is missing")]
    SiblingsUnknown,
    /// Invalid contents.
    #[error("its contents are impossible: {0}")]
    Contents(&'static str),
}

#[cfg(test)]
mod tests;

//! Dotted version vectors (Preguiça et al. 2010): the dots, contexts and objects that the storage engine and the
//! cluster protocol share. They take the place of Dynamo's vector clocks (DeCandia et al. 2007, section 4.4).
//!
//! An [`Object`] is the state of one key, an element of a lattice. It records, for every [`Dot`] ever issued for the
//! key, whether it is unseen, live (a sibling), or dead (seen and replaced):
//!
//! ```text
//! unseen  <  live(payload)  <  dead            per dot
//! ```
//!
//! and merging two objects takes the larger state of every dot. That makes [`Object::merge`]
//! commutative, associative and idempotent, so states may be merged in any order and any number of
//! times: recovery, compaction, transfer and repair are the same operation. The [`Context`] is the
//! set of dots that have been seen; it is kept as a floor and one clock per actor.
//!
//! This crate does no I/O, reads no clock, knows neither files nor peers, and never limits how many siblings a merge
//! may yield (limits apply to new client writes, and are checked elsewhere).
//!
//! Invariants: every sibling's dot is covered by its object's context; contexts are in normal form,
//! so that equal sets are equal values; decoding accepts exactly what encoding produces.
#![forbid(unsafe_code)]

mod context;
mod database;
mod deletes;
mod dot;
mod key_map;
pub mod keyspace;
pub mod lww;
pub mod mutation;
mod object;
mod request;
pub mod retention;
pub mod value;
mod value_dot;
mod view;

use annulus_base::bytes::{Reader, Truncated, VarintError};

pub use context::{CONTEXT_ENTRIES_MAX, Context};
pub use database::Database;
pub use dot::{Actor, Clock, Dot, HybridClock};
pub use key_map::{BuildPassThrough, KeyMap, PassThrough};
pub use object::{Comparison, Object, Sibling};
pub use request::{Fullness, Key, Write, core_among};
pub use view::{ContextView, ObjectView, SiblingRef, Version, encode_object, encode_single, shown};

/// Why bytes are not a valid encoding of a context or an object. Nothing was changed; the caller drops the bytes and
/// reports their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The input is shorter than its length fields require.
    Truncated,
    /// Bytes follow the end of the encoding.
    Trailing,
    /// The first byte names a format that this build does not know.
    Format(u8),
    /// More context entries than [`CONTEXT_ENTRIES_MAX`].
    TooManyEntries,
    /// A clock beyond [`Clock::MAX`].
    ClockRange,
    /// Entries or siblings are unsorted or duplicated, or the floor already covers an entry.
    Order,
    /// A sibling that its own context does not cover.
    Uncovered,
    /// A flag or length that no encoder writes.
    Field,
}

impl std::fmt::Display for DecodeError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DecodeError::Truncated => formatter.write_str("the bytes end too early"),
            DecodeError::Trailing => formatter.write_str("bytes follow the end"),
            DecodeError::Format(format) => write!(formatter, "unknown format {format}"),
            DecodeError::TooManyEntries => formatter.write_str("too many context entries"),
            DecodeError::ClockRange => formatter.write_str("a clock is out of range"),
            DecodeError::Order => formatter.write_str("entries are not in order"),
            DecodeError::Uncovered => formatter.write_str("a sibling is outside its context"),
            DecodeError::Field => formatter.write_str("a field has an impossible value"),
        }
    }
}

impl std::error::Error for DecodeError {}

impl From<Truncated> for DecodeError {
    #[inline]
    fn from(Truncated: Truncated) -> Self {
        Self::Truncated
    }
}

impl From<VarintError> for DecodeError {
    fn from(error: VarintError) -> Self {
        if error == VarintError::Truncated { Self::Truncated } else { Self::Field }
    }
}

#[inline]
fn read_clock(reader: &mut Reader<'_>) -> Result<Clock, DecodeError> {
    Clock::from_raw(reader.u64()?).ok_or(DecodeError::ClockRange)
}

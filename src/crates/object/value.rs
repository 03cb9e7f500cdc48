//! Typed values. A string is stored as it is, and any other value begins with a marker. So replication, hints and
//! snapshots carry collections like strings.
//!
//! ```text
//! typed value   marker 8 │ type u8 │ flags u8 │ body
//! type 0        the bytes of a string that begins with the marker itself; with flag 64, a section of receipts and then a stored string
//! types 1 to 4  a list, set, hash or sorted set: see `collection`; then sections
//! types 5, 6    a page and the anchor of a large collection: see `tree`
//! types 7, 8    an intent and a commit record: see `transaction`
//! type 9        a chunk of a redo record: see `redo`
//! type 10       a stream, with the body of a list: see `stream`
//! type 11       a compressed string: see `compression`
//! section       tag u8 │ bytes u32 │ contents       1 receipts, 2 versions of elements, 3 deferred changes, 4 tree, 5 redo log,
//!                                                   6 lifetime and marks, 7 the runs that were folded into a tree, 8 long redo log
//! flags         1 the write only removed elements; 2 a deferred write; 4 the root of a tree; 8 stable; 16 cumulative;
//!               32 a hash with field expiries: see `field_expiry`; 64 a string with receipts; 128 a compressed page
//! ```
//!
//! Numbers are little endian. A store that predates collections could hold a string with the marker. That case is
//! ignored, as in [`crate::Database`]: the marker has 63 random bits, and begins with a byte that is invalid in UTF-8.
//!
//! Invariant: no client's string is ever read as a collection.

use annulus_base::bytes::Reader;

mod collection;
pub mod compression;
pub mod decimal;
mod edit;
mod elements;
pub mod field_expiry;
pub mod or_map;
mod receipts;
pub mod redo;
pub mod stream;
#[cfg(test)]
mod tests;
pub mod transaction;
pub mod tree;
pub mod work;

pub use collection::{Collection, Element};
pub use edit::{CollectionMut, MapEditor, pack};
pub use elements::{ElementRange, Elements, Lookup};
pub use receipts::{Outcome, Receipt, Receipts, is_string_with_receipts, without_receipts};

/// It must never change: data is stored under it.
const MARKER: [u8; 8] = [0xFE, 0x61, 0xD3, 0x9A, 0x07, 0xC4, 0x5E, 0xB2];
const TYPE_AT: usize = MARKER.len();
const FLAGS_AT: usize = TYPE_AT + 1;
const BODY_AT: usize = FLAGS_AT + 1;
const ONLY_REMOVED: u8 = 1;
const DEFERRED: u8 = 2;
const PAGED: u8 = 4;
const STABLE: u8 = 8;
const CUMULATIVE: u8 = 16;
const FIELD_EXPIRIES: u8 = 32;
const STRING_RECEIPTS: u8 = 64;
const COMPRESSED_PAGE: u8 = 128;
const PAGE_TYPE: u8 = 5;
const ANCHOR_TYPE: u8 = 6;
const INTENT_TYPE: u8 = 7;
const COMMIT_RECORD_TYPE: u8 = 8;
const REDO_TYPE: u8 = 9;
const STREAM_TYPE: u8 = 10;
const COMPRESSED_STRING_TYPE: u8 = 11;

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectionType {
    /// Elements by position. A [`stream`] has this layout too.
    List = 1,
    /// Distinct labels.
    Set = 2,
    /// Distinct labels, each with a value.
    Hash = 3,
    /// Distinct labels in the order of their scores.
    SortedSet = 4,
}

impl CollectionType {
    /// All types.
    pub const ALL: [Self; 4] = [Self::List, Self::Set, Self::Hash, Self::SortedSet];

    /// The name that TYPE replies with.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Set => "set",
            Self::Hash => "hash",
            Self::SortedSet => "zset",
        }
    }

    /// The layout of a stored type.
    #[inline]
    fn of_byte(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte).wrapping_sub(1)).copied().or((byte == STREAM_TYPE).then_some(Self::List))
    }

    /// Whether concurrent writes can be merged: see [`or_map`].
    #[must_use]
    pub fn is_mergeable(self) -> bool {
        matches!(self, Self::Set | Self::Hash)
    }
}

/// A parsed value.
#[derive(Debug, Clone, Copy)]
pub enum TypedValue<'a> {
    /// A string.
    String(&'a [u8]),
    /// A collection. In a cluster it may be empty, and its key then counts as absent.
    Collection(Collection<'a>),
    /// The root of a large collection: see [`tree`].
    Paged(CollectionType),
    /// A newer version has written it, or it is a page, an anchor or a [compressed](compression) string.
    Unknown,
}

impl<'a> TypedValue<'a> {
    /// Parses a stored value.
    #[inline]
    #[must_use]
    pub fn of(stored: &'a [u8]) -> Self {
        if is_typed(stored) { Self::of_typed(stored) } else { Self::String(stored) }
    }

    fn of_typed(stored: &'a [u8]) -> Self {
        match stored[TYPE_AT..] {
            [0, 0, ..] => Self::String(&stored[BODY_AT..]),
            [0, STRING_RECEIPTS, ..] => match receipts::split_string(stored) {
                Some((_, string)) if !is_typed(string) => Self::String(string),
                Some((_, escaped)) if escaped[TYPE_AT..].starts_with(&[0, 0]) => Self::String(&escaped[BODY_AT..]),
                _ => Self::Unknown,
            },
            _ if has_flag(stored, PAGED) => tree::type_of_root(stored).map_or(Self::Unknown, Self::Paged),
            _ => Collection::parse(stored).map_or(Self::Unknown, Self::Collection),
        }
    }

    /// The name of its layout. Only [`type_name`] tells a stream from a list.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Collection(collection) => collection.of_type().name(),
            Self::Paged(of_type) => of_type.name(),
            Self::Unknown => "unknown",
        }
    }

    /// The type of a collection, packed or paged.
    #[inline]
    #[must_use]
    pub fn collection_type(self) -> Option<CollectionType> {
        match self {
            Self::Collection(collection) => Some(collection.of_type()),
            Self::Paged(of_type) => Some(of_type),
            Self::String(_) | Self::Unknown => None,
        }
    }
}

/// Whether a stored value begins with the marker. A release without collections must refuse it.
#[inline]
#[must_use]
pub fn is_typed(stored: &[u8]) -> bool {
    stored.starts_with(&MARKER)
}

/// Whether a stored value is a stream, packed or paged.
#[inline]
#[must_use]
pub fn is_stream(stored: &[u8]) -> bool {
    is_typed(stored) && stored.get(TYPE_AT) == Some(&STREAM_TYPE)
}

/// The name that TYPE replies with.
#[must_use]
pub fn type_name(stored: &[u8]) -> &'static str {
    if is_stream(stored) {
        "stream"
    } else if is_string(stored) {
        "string"
    } else {
        TypedValue::of(stored).type_name()
    }
}

/// Whether a stored value is a string, plain or compressed.
#[inline(always)]
#[must_use]
pub fn is_string(stored: &[u8]) -> bool {
    !is_typed(stored)
        || stored.get(TYPE_AT) == Some(&0) && matches!(TypedValue::of_typed(stored), TypedValue::String(_))
        || compression::is_compressed_string(stored)
}

/// The stored form of a string, if that is not the string itself.
#[inline]
#[must_use]
pub fn escaped(string: &[u8]) -> Option<Vec<u8>> {
    is_typed(string).then(|| [&MARKER[..], &[0, 0], string].concat())
}

/// The collection in a stored value, if it is one.
#[inline]
#[must_use]
pub fn collection_of(stored: &[u8]) -> Option<Collection<'_>> {
    is_typed(stored).then(|| Collection::parse(stored)).flatten()
}

/// Whether the key of a stored value counts as absent: it is a collection without elements, a page or an anchor.
#[inline]
#[must_use]
pub fn is_hidden(stored: &[u8]) -> bool {
    is_typed(stored) && is_hidden_typed(stored)
}

#[inline(never)]
fn is_hidden_typed(stored: &[u8]) -> bool {
    is_internal(stored) || collection::has_count_zero(stored) && collection_of(stored).is_some() && !is_deferred(stored)
}

/// Whether a stored value is a page or an anchor.
#[inline]
#[must_use]
pub fn is_internal(stored: &[u8]) -> bool {
    is_typed(stored) && matches!(stored.get(TYPE_AT), Some(&(PAGE_TYPE | ANCHOR_TYPE | COMMIT_RECORD_TYPE | REDO_TYPE)))
}

/// Whether a stored value is an intent, a commit record or a chunk of a redo record. A release without transactions must
/// refuse it.
#[inline]
#[must_use]
pub fn is_transactional(stored: &[u8]) -> bool {
    is_typed(stored) && matches!(stored.get(TYPE_AT), Some(INTENT_TYPE..=REDO_TYPE))
}

/// Whether a stored value is a hash with field expiries, packed or paged.
#[inline]
#[must_use]
pub fn has_field_expiries(stored: &[u8]) -> bool {
    has_flag(stored, FIELD_EXPIRIES)
}

/// Whether a stored value came with protocol 10. An older release must refuse it.
#[inline]
#[must_use]
pub fn needs_protocol_10(stored: &[u8]) -> bool {
    is_transactional(stored) || is_stream(stored) || has_field_expiries(stored)
}

/// Whether a stored value is the root of a large collection.
#[inline]
#[must_use]
pub fn is_paged(stored: &[u8]) -> bool {
    has_flag(stored, PAGED)
}

/// Whether a replica acknowledges a value only from stable storage, also with `interval` durability. A checkpoint needs
/// that of its root and its pages (rules P1 and P2).
#[inline]
#[must_use]
pub fn is_stable(stored: &[u8]) -> bool {
    has_flag(stored, STABLE)
}

/// Marks a root that a checkpoint follows as [stable](is_stable).
pub fn set_stable(root: &mut [u8]) {
    root[FLAGS_AT] |= STABLE;
}

/// Whether a stored value is a [`transaction::Intent`].
#[inline]
#[must_use]
pub fn is_intent(stored: &[u8]) -> bool {
    is_typed(stored) && stored.get(TYPE_AT) == Some(&INTENT_TYPE)
}

/// Whether a stored value holds changes that are yet to be folded into its key's collection: see [`or_map`].
#[inline]
#[must_use]
pub fn is_deferred(stored: &[u8]) -> bool {
    has_flag(stored, DEFERRED)
}

/// Whether a merging collection or a deferred write has the format with runs, running totals and lifetimes: see
/// [`or_map`]. A release without them must refuse it.
#[inline]
#[must_use]
pub fn is_cumulative(stored: &[u8]) -> bool {
    has_flag(stored, CUMULATIVE)
}

/// Whether the write of a stored value has only removed elements, so that a full node takes it like a delete.
#[inline]
#[must_use]
pub fn only_removes(stored: &[u8]) -> bool {
    has_flag(stored, ONLY_REMOVED)
}

/// Records whether the write of a collection only removes elements.
pub fn set_only_removes(collection: &mut [u8], only_removes: bool) {
    collection[FLAGS_AT] = collection[FLAGS_AT] & !ONLY_REMOVED | if only_removes { ONLY_REMOVED } else { 0 };
}

#[inline]
fn has_flag(stored: &[u8], flag: u8) -> bool {
    is_typed(stored) && stored.get(FLAGS_AT).is_some_and(|flags| flags & flag != 0)
}

/// The tag of a section.
#[derive(Debug, Clone, Copy)]
enum Section {
    Receipts = 1,
    Versions = 2,
    Changes = 3,
    Tree = 4,
    RedoLog = 5,
    Merge = 6,
    FoldedRuns = 7,
    LongRedoLog = 8,
}

impl Section {
    const HEADER_BYTES: usize = 5;

    fn append(self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        out.extend_from_slice(&[self as u8, 0, 0, 0, 0]);
        let start = out.len();
        write(out);
        let bytes = u32::try_from(out.len() - start).expect("a value is below 4 GiB");
        out[start - 4..start].copy_from_slice(&bytes.to_le_bytes());
    }

    fn find<'a>(self, collection: &Collection<'a>) -> Option<Reader<'a>> {
        self.find_in(collection.sections)
    }

    fn find_in(self, sections: &[u8]) -> Option<Reader<'_>> {
        Self::all_in(sections).find(|(tag, _)| *tag == self as u8).map(|(_, contents)| contents)
    }

    /// The tag and the contents of each section.
    fn all_in(sections: &[u8]) -> impl Iterator<Item = (u8, Reader<'_>)> {
        let mut sections = Reader::new(sections);
        std::iter::from_fn(move || {
            let (tag, bytes) = (sections.u8().ok()?, sections.u32().ok()?);
            Some((tag, Reader::new(sections.take(bytes as usize).ok()?)))
        })
    }
}

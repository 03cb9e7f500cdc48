//! A view of a packed collection. Commands read and edit this form directly, so nothing is decoded or encoded.
//!
//! ```text
//! body      count u32 │ count fingerprints u8, unless it is a list │ count ends u32 │ elements
//! element   list, set: label │ hash: bytes of the label (LEB128), label, value │ sorted set: score f64, label
//! ```
//!
//! An end is the offset behind its element, so access by position takes constant time. A fingerprint is one byte of a
//! label's hash, and a lookup searches the fingerprints. A sorted set is ordered by score and then by label; hashes and
//! sets keep the order of insertion.
//!
//! Invariant: no bytes make a read panic.

use std::ops::Range;

use super::field_expiry::SUMMARY_BYTES;
use super::{
    BODY_AT, CUMULATIVE, CollectionType, DEFERRED, Elements, FIELD_EXPIRIES, FLAGS_AT, Lookup, MARKER, ONLY_REMOVED,
    TYPE_AT,
};

pub(super) const HEADER_BYTES: usize = BODY_AT + 4;
const SCORE_BYTES: usize = 8;
/// For more lookups than this, a hash table is built.
pub(super) const SEARCHES_MAX: usize = 64;

/// An element of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Element<'a> {
    /// The field of a hash, the member of a set, or the element of a list.
    pub label: &'a [u8],
    /// The [stored value](super::field_expiry::Field::of) of a field, or a score in little-endian bytes; else empty.
    pub value: &'a [u8],
}

impl<'a> Element<'a> {
    /// The most bytes that an element takes beside its label and value.
    pub const OVERHEAD_BYTES: usize = 1 + 4 + SCORE_BYTES;

    /// An element of a list or a set.
    #[inline]
    #[must_use]
    pub const fn bare(label: &'a [u8]) -> Self {
        Self { label, value: &[] }
    }

    /// The score of a sorted set's member. As in Redis, that of a set's member is 1.
    #[inline]
    #[must_use]
    pub fn score(&self) -> f64 {
        self.value.try_into().map_or(1.0, f64::from_le_bytes)
    }

    /// Whether it precedes another member of a sorted set.
    #[inline]
    pub(super) fn sorts_before(&self, other: &Element<'_>) -> bool {
        (self.score(), self.label) < (other.score(), other.label)
    }

    #[inline]
    pub(super) fn encoded_bytes(&self, of_type: CollectionType) -> usize {
        let bits = (self.label.len() | 1).ilog2() as usize;
        self.label.len() + self.value.len() + if of_type == CollectionType::Hash { 1 + bits / 7 } else { 0 }
    }

    /// Whether its value is one that the elements of a type have.
    #[inline]
    pub(super) fn fits(&self, of_type: CollectionType) -> bool {
        let is_scored = of_type == CollectionType::SortedSet;
        of_type == CollectionType::Hash || self.value.len() == usize::from(is_scored) * SCORE_BYTES
    }

    /// Fills `out`, which has [`Element::encoded_bytes`].
    #[inline]
    pub(super) fn encode(&self, of_type: CollectionType, out: &mut [u8]) {
        let (length, rest) = out.split_at_mut(out.len() - self.label.len() - self.value.len());
        let last = length.len().saturating_sub(1);
        for (at, byte) in length.iter_mut().enumerate() {
            *byte = (self.label.len() >> (7 * at)) as u8 & 0x7F | if at < last { 0x80 } else { 0 };
        }
        let is_scored = of_type == CollectionType::SortedSet;
        assert!(self.fits(of_type), "the command has checked the type");
        let (first, second) = if is_scored { (self.value, self.label) } else { (self.label, self.value) };
        rest[..first.len()].copy_from_slice(first);
        rest[first.len()..].copy_from_slice(second);
    }

    #[inline]
    fn decode(of_type: CollectionType, bytes: &'a [u8]) -> Option<Self> {
        match of_type {
            CollectionType::List | CollectionType::Set => Some(Self::bare(bytes)),
            CollectionType::SortedSet => {
                bytes.split_at_checked(SCORE_BYTES).map(|(value, label)| Self { label, value })
            }
            CollectionType::Hash => {
                let (length, rest) = bytes.split_at(1 + bytes.iter().take(4).position(|byte| *byte < 0x80)?);
                let length = length.iter().rev().fold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7F));
                rest.split_at_checked(length).map(|(label, value)| Self { label, value })
            }
        }
    }
}

/// One byte of a label's hash. It must never change: it is stored.
#[inline]
pub(super) fn fingerprint(label: &[u8]) -> u8 {
    let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let (words, rest) = label.as_chunks::<8>();
    let hash = words.iter().fold(label.len() as u64, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    (mix(hash, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte))) >> 56) as u8
}

/// A collection in its stored form.
#[derive(Debug, Clone, Copy)]
pub struct Collection<'a> {
    of_type: CollectionType,
    /// The value without its sections.
    packed: &'a [u8],
    fingerprints: &'a [u8],
    ends: &'a [[u8; 4]],
    elements: &'a [u8],
    pub(super) sections: &'a [u8],
}

/// The stored form of an empty collection.
pub(super) const fn empty_header(of_type: CollectionType) -> [u8; HEADER_BYTES] {
    let [a, b, c, d, e, f, g, h] = MARKER;
    [a, b, c, d, e, f, g, h, of_type as u8, 0, 0, 0, 0, 0]
}

static EMPTY: [[u8; HEADER_BYTES]; 4] = {
    let [list, set, hash, sorted_set] = CollectionType::ALL;
    [empty_header(list), empty_header(set), empty_header(hash), empty_header(sorted_set)]
};

/// Whether a stored value, read as a collection, has no element. That needs only its header.
#[inline]
pub(super) fn has_count_zero(stored: &[u8]) -> bool {
    stored.first_chunk::<HEADER_BYTES>().and_then(|header| header.last_chunk()) == Some(&[0; 4])
}

impl<'a> Collection<'a> {
    /// A collection without elements, which stands for a missing key.
    #[must_use]
    pub fn empty(of_type: CollectionType) -> Self {
        Self {
            of_type,
            packed: &EMPTY[of_type as usize - 1],
            fingerprints: &[],
            ends: &[],
            elements: &[],
            sections: &[],
        }
    }

    #[inline]
    pub(super) fn parse(stored: &'a [u8]) -> Option<Self> {
        let (header, rest) = stored.split_first_chunk::<HEADER_BYTES>()?;
        let of_type = CollectionType::of_byte(header[TYPE_AT])?;
        let count = u32::from_le_bytes(*header.last_chunk()?) as usize;
        let (fingerprints, rest) = rest.split_at_checked(if of_type == CollectionType::List { 0 } else { count })?;
        let (ends, rest) = rest.split_at_checked(4 * count)?;
        let ends = ends.as_chunks().0;
        let (elements, mut sections) =
            rest.split_at_checked(ends.last().map_or(0, |end| u32::from_le_bytes(*end) as usize))?;
        match header[FLAGS_AT] & !(ONLY_REMOVED | DEFERRED | CUMULATIVE) {
            0 => {}
            FIELD_EXPIRIES if of_type == CollectionType::Hash => sections = sections.get(SUMMARY_BYTES..)?,
            _ => return None,
        }
        let packed = &stored[..stored.len() - sections.len()];
        Some(Self { of_type, packed, fingerprints, ends, elements, sections })
    }

    /// Its type.
    #[inline]
    #[must_use]
    pub fn of_type(&self) -> CollectionType {
        self.of_type
    }

    /// Whether it is a stream, and no list.
    #[inline]
    #[must_use]
    pub fn is_stream(&self) -> bool {
        self.packed[TYPE_AT] == super::STREAM_TYPE
    }

    /// Its stored form without sections.
    #[inline]
    #[must_use]
    pub fn packed(&self) -> &'a [u8] {
        self.packed
    }

    /// The number of elements.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether it has no elements.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The offset of an element among the elements, or of their end.
    #[inline]
    pub(super) fn offset(&self, position: usize) -> usize {
        position.checked_sub(1).map_or(0, |before| u32::from_le_bytes(self.ends[before]) as usize)
    }

    /// The element at a position below [`Collection::len`] (asserted).
    #[inline]
    #[must_use]
    pub fn at(&self, position: usize) -> Element<'a> {
        let bytes = self.elements.get(self.offset(position)..self.offset(position + 1));
        bytes.and_then(|bytes| Element::decode(self.of_type, bytes)).unwrap_or(Element::bare(&[]))
    }

    /// The elements at some positions.
    #[inline]
    pub fn range(
        self,
        positions: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Element<'a>> + ExactSizeIterator + Clone {
        positions.map(move |position| self.at(position))
    }

    /// All elements.
    #[inline]
    pub fn iter(self) -> impl DoubleEndedIterator<Item = Element<'a>> + ExactSizeIterator + Clone {
        self.range(0..self.len())
    }

    /// The position of a label. A list has no lookup.
    #[inline]
    #[must_use]
    pub fn position(&self, label: &[u8]) -> Option<usize> {
        memchr::memchr_iter(fingerprint(label), self.fingerprints).find(|position| self.at(*position).label == label)
    }

    /// The element with a label.
    #[inline]
    #[must_use]
    pub fn get(&self, label: &[u8]) -> Option<Element<'a>> {
        self.position(label).map(|position| self.at(position))
    }

    /// The number of leading elements for which `is_before` holds, by binary search.
    #[inline]
    pub fn partition_point(&self, is_before: impl Fn(Element<'a>) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if is_before(self.at(middle)) { (middle + 1, high) } else { (low, middle) };
        }
        low
    }

    /// Its stored form without sections, and without the elements at ascending, distinct positions.
    pub(super) fn without(&self, positions: &[usize]) -> Vec<u8> {
        let count = self.len() - positions.len();
        let removed_bytes: usize = positions.iter().map(|at| self.offset(at + 1) - self.offset(*at)).sum();
        let ends_at = HEADER_BYTES + self.fingerprints.len().min(count);
        let elements_at = ends_at + 4 * count;
        let mut packed = Vec::with_capacity(elements_at + self.elements.len() - removed_bytes);
        packed.extend_from_slice(&self.packed[..BODY_AT]);
        packed.extend_from_slice(&(count as u32).to_le_bytes());
        packed.resize(elements_at, 0);
        let mut start = 0;
        // Each pass copies the elements between two removed ones.
        for (removed, end) in positions.iter().copied().chain([self.len()]).enumerate() {
            let shift = self.offset(start) - (packed.len() - elements_at);
            for old in start..end {
                let (new, new_end) = (old - removed, (self.offset(old + 1) - shift) as u32);
                packed[ends_at + 4 * new..][..4].copy_from_slice(&new_end.to_le_bytes());
                if let Some(fingerprint) = self.fingerprints.get(old) {
                    packed[HEADER_BYTES + new] = *fingerprint;
                }
            }
            packed.extend_from_slice(&self.elements[self.offset(start)..self.offset(end)]);
            start = end + 1;
        }
        packed.extend_from_slice(self.summary_bytes());
        super::work::count_copy(packed.len());
        packed
    }

    /// Prepares for `count` lookups, in time linear in that number and the collection's length.
    #[must_use]
    pub fn lookup(self, count: usize) -> Lookup<'a> {
        let table = || self.iter().map(|element| (element.label, element.value)).collect();
        Lookup { elements: Elements::Packed(self), table: (count.min(self.len()) > SEARCHES_MAX).then(table) }
    }
}

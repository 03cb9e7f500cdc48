//! A node of the tree. A leaf is a packed collection of elements, and an inner node a packed list of pointers.
//!
//! ```text
//! pointer   page number u48 │ count of elements u48 │ version u96 │ separator
//! ```
//!
//! Invariant: a child has the sort keys from its separator up to the next one. A node's first separator is ignored.

use std::ops::Range;

use super::eviction::UsageCount;
use super::order::{Order, SortKey, separator};
use super::{PageId, TreeVersion, UNCOMMITTED};
use crate::DecodeError;
use crate::value::collection::HEADER_BYTES;
use crate::value::{BODY_AT, Collection, CollectionMut, CollectionType, Element};

const COUNT_AT: usize = 6;
const VERSION_AT: usize = 12;
const POINTER_BYTES: usize = 24;
/// The fewest pointers in each part of a split.
pub(super) const FAN_OUT_MIN: usize = 4;
/// Bytes of an element in a packed collection beside its contents.
const SLOT_BYTES: usize = 5;
/// The most cache lines to prefetch of a leaf, and of an inner node's prefixes.
const PREFETCHED_LINES: usize = 32;

#[derive(Debug, Clone, Copy)]
pub(super) struct Pointer<'a> {
    pub(super) id: PageId,
    pub(super) count: usize,
    pub(super) separator: &'a [u8],
}

impl Pointer<'_> {
    pub(super) fn encode(&self) -> SortKey {
        let mut bytes = SortKey::new();
        bytes.extend_from_slice(&encode_numbers(self.id, self.count));
        bytes.extend_from_slice(self.separator);
        bytes
    }
}

/// How a split distributes the elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    Evenly,
    /// Only the last part has room: a list grows at its back.
    FromFront,
    /// Only the first part has room.
    FromBack,
}

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) version: TreeVersion,
    /// 0 for a leaf.
    pub(super) height: u8,
    /// Only [`Node::splice`] changes its number of entries, or a separator.
    pub(super) packed: Vec<u8>,
    /// The first eight bytes of each separator of an inner node, as numbers. A search among them parses no pointer.
    prefixes: Vec<u64>,
    pub(super) usage: UsageCount,
    /// Its place among the tree's dirty nodes.
    pub(super) dirty: Option<u32>,
}

impl Node {
    pub(super) fn new(version: TreeVersion, height: u8, packed: Vec<u8>) -> Self {
        let prefixes = match Collection::parse(&packed) {
            Some(pointers) if height > 0 => pointers.iter().map(prefix_of_pointer).collect(),
            _ => Vec::new(),
        };
        Self { version, height, packed, prefixes, usage: UsageCount::new(height), dirty: None }
    }

    /// The same node with another version.
    pub(super) fn with_version(self, version: TreeVersion) -> Self {
        Self { version, ..self }
    }

    /// The same node with another place among the dirty nodes.
    pub(super) fn with_dirty(self, dirty: Option<u32>) -> Self {
        Self { dirty, ..self }
    }

    /// Replaces the entries at some positions.
    #[inline]
    pub(super) fn splice<'e>(&mut self, positions: Range<usize>, new: impl Iterator<Item = Element<'e>> + Clone) {
        if self.height > 0 {
            self.prefixes.splice(positions.clone(), new.clone().map(prefix_of_pointer));
        }
        CollectionMut::new(&mut self.packed).splice(positions, new);
    }

    /// `leaf_type` is ignored above the leaves.
    pub(super) fn empty(leaf_type: CollectionType, height: u8) -> Self {
        let of_type = if height == 0 { leaf_type } else { CollectionType::List };
        Self::new(UNCOMMITTED, height, Collection::empty(of_type).packed().to_vec())
    }

    /// Checks a node that was read from storage.
    pub(super) fn checked(self) -> Result<Self, DecodeError> {
        let view = Collection::parse(&self.packed).filter(|view| view.sections.is_empty()).ok_or(DecodeError::Field)?;
        let has_pointers = || !view.is_empty() && view.iter().all(|pointer| pointer.label.len() >= POINTER_BYTES);
        let is_valid = (0..view.len()).all(|at| view.offset(at) <= view.offset(at + 1))
            && (self.height == 0 || view.of_type() == CollectionType::List && has_pointers());
        if is_valid { Ok(self) } else { Err(DecodeError::Field) }
    }

    /// Whether an entry from a stored patch keeps it sound.
    #[inline]
    pub(super) fn takes(&self, entry: &Element<'_>) -> bool {
        entry.fits(self.view().of_type()) && (self.height == 0 || entry.label.len() >= POINTER_BYTES)
    }

    #[inline]
    pub(super) fn view(&self) -> Collection<'_> {
        Collection::parse(&self.packed).expect("nodes are checked when they are loaded")
    }

    /// Loads its first cache lines at once. A search would wait for them one after the other. At 400,000 fields HGET
    /// takes about 15 % less CPU with this.
    #[inline]
    pub(super) fn prefetch(&self) -> &Self {
        // A node that was just edited is in the cache.
        if self.version == UNCOMMITTED {
            return self;
        }
        if self.height == 0 {
            let lines = self.packed.as_chunks::<64>().0.iter().take(PREFETCHED_LINES);
            std::hint::black_box(lines.fold(0, |all, line| all | line[63]));
        } else {
            let lines = self.prefixes.as_chunks::<8>().0.iter().take(PREFETCHED_LINES);
            std::hint::black_box(lines.fold(0, |all, line| all | line[7]));
        }
        self
    }

    /// The number of elements in and below it.
    pub(super) fn count(&self) -> usize {
        if self.height == 0 { self.view().len() } else { self.pointers().map(|pointer| pointer.count).sum() }
    }

    /// The change of its count if the entries at some positions give way to `added` elements, which only a leaf takes.
    pub(super) fn growth(&self, positions: Range<usize>, added: usize) -> isize {
        let removed = if self.height == 0 { positions.len() } else { positions.map(|at| self.pointer(at).count).sum() };
        added.cast_signed() - removed.cast_signed()
    }

    pub(super) fn pointers(&self) -> impl Iterator<Item = Pointer<'_>> {
        self.view().iter().map(decode_pointer)
    }

    /// The children that have some of these ranks, each with its share as its own ranks.
    pub(super) fn children_in(&self, ranks: Range<usize>) -> impl Iterator<Item = (Pointer<'_>, Range<usize>)> {
        let shares = self.pointers().scan(0, move |first, pointer| {
            let start = std::mem::replace(first, *first + pointer.count);
            let share = || ranks.start.saturating_sub(start)..(ranks.end - start).min(pointer.count);
            (start < ranks.end).then(|| (pointer, share()))
        });
        shares.filter(|(_, share)| !share.is_empty())
    }

    #[inline(always)]
    pub(super) fn pointer(&self, position: usize) -> Pointer<'_> {
        decode_pointer(Element::bare(&self.packed[self.pointer_bytes(position)]))
    }

    /// The place of a pointer in `packed`. An inner node is a checked list, so its header need not be parsed.
    #[inline(always)]
    fn pointer_bytes(&self, position: usize) -> Range<usize> {
        debug_assert!(self.height > 0, "a leaf has no pointers");
        assert!(position < self.prefixes.len(), "the node has this pointer");
        // The count, and then the end of each element.
        let words = self.packed[BODY_AT..].as_chunks::<4>().0;
        let word = |at: usize| u32::from_le_bytes(words[at]) as usize;
        let first = HEADER_BYTES + 4 * self.prefixes.len();
        first + if position == 0 { 0 } else { word(position) }..first + word(position + 1)
    }

    /// The position of an inner node's last child.
    #[inline]
    pub(super) fn last_child(&self) -> usize {
        self.prefixes.len() - 1
    }

    /// The position of the child in which a sort key belongs.
    #[inline]
    pub(super) fn child_for(&self, key: &[u8]) -> usize {
        debug_assert!(self.view().iter().map(prefix_of_pointer).eq(self.prefixes.iter().copied()));
        let prefix = prefix_of(key);
        // The first separator is ignored.
        let mut low = 1 + self.prefixes[1..].partition_point(|other| *other < prefix);
        if self.prefixes.get(low) == Some(&prefix) {
            let mut high = low + self.prefixes[low..].partition_point(|other| *other == prefix);
            while low < high {
                let middle = low.midpoint(high);
                (low, high) = if self.pointer(middle).separator <= key { (middle + 1, high) } else { (low, middle) };
            }
        }
        low - 1
    }

    /// The position of the child with a rank, and the rank within that child. The rank behind the last element belongs
    /// to the last child.
    #[inline]
    pub(super) fn child_at(&self, mut rank: usize) -> (usize, usize) {
        let last = self.last_child();
        for position in 0..last {
            match rank.checked_sub(self.pointer(position).count) {
                Some(left) => rank = left,
                None => return (position, rank),
            }
        }
        (last, rank)
    }

    /// The separator between the entry at a position and the one before it.
    pub(super) fn separator_at(&self, position: usize, order: Order) -> SortKey {
        match self.height {
            0 => separator(&order.key(self.view().at(position - 1)), order.key(self.view().at(position))),
            _ => self.pointer(position).separator.into(),
        }
    }

    /// Gives a version to this node, and to its uncommitted pointers. These are all among `changed`.
    pub(super) fn commit(&mut self, changed: impl Iterator<Item = usize>, version: TreeVersion) {
        self.version = version;
        self.dirty = None;
        let is_inner = self.height > 0;
        for position in changed.take_while(|_| is_inner) {
            let Pointer { id, count, .. } = self.pointer(position);
            if id.version == UNCOMMITTED {
                self.set_pointer(position, PageId { version, ..id }, count);
            }
        }
    }

    /// Changes a pointer in place. It keeps its separator.
    #[inline]
    pub(super) fn set_pointer(&mut self, position: usize, id: PageId, count: usize) {
        let start = self.pointer_bytes(position).start;
        self.packed[start..][..POINTER_BYTES].copy_from_slice(&encode_numbers(id, count));
    }

    /// An estimate of its memory.
    pub(super) fn memory_bytes(&self) -> usize {
        2 * size_of::<Self>() + self.packed.capacity() + self.prefixes.capacity() * size_of::<u64>()
    }

    /// The positions of the parts into which it is split; none if it stays whole.
    pub(super) fn parts(&self, bytes_max: usize, fill: Fill) -> Vec<Range<usize>> {
        let (view, bytes) = (self.view(), self.packed.len());
        let (fewest, fill) = if self.height == 0 { (1, fill) } else { (FAN_OUT_MIN, Fill::Evenly) };
        let length = view.len();
        if bytes <= bytes_max || length < 2 * fewest {
            return Vec::new();
        }
        let target = if fill == Fill::Evenly { bytes / bytes.div_ceil(bytes_max) } else { bytes_max };
        let (mut parts, mut start, mut part_bytes) = (Vec::new(), 0, 0);
        for step in 0..length {
            let position = if fill == Fill::FromBack { length - 1 - step } else { step };
            let entry_bytes = view.offset(position + 1) - view.offset(position) + SLOT_BYTES;
            let is_full = part_bytes + entry_bytes / 2 > target || part_bytes + entry_bytes > bytes_max;
            if is_full && step - start >= fewest && length - step >= fewest {
                parts.push(start..step);
                (start, part_bytes) = (step, 0);
            }
            part_bytes += entry_bytes;
        }
        parts.push(start..length);
        if fill == Fill::FromBack {
            parts = parts.into_iter().rev().map(|part| length - part.end..length - part.start).collect();
        }
        parts
    }
}

/// The first eight bytes of a sort key or a separator, padded with zeros. Of two keys, the one with the lower prefix is the lower.
#[inline]
fn prefix_of(key: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

/// The prefix of a pointer's separator. The pointer need not be checked yet.
#[inline]
fn prefix_of_pointer(pointer: Element<'_>) -> u64 {
    prefix_of(pointer.label.get(POINTER_BYTES..).unwrap_or_default())
}

#[inline]
fn decode_pointer(element: Element<'_>) -> Pointer<'_> {
    let (numbers, separator) = element.label.split_first_chunk::<POINTER_BYTES>().expect("nodes are checked");
    let word = |at: usize| u64::from_le_bytes(*numbers[at..].first_chunk().expect("a pointer is longer")) << 16 >> 16;
    let version = u128::from_le_bytes(*numbers.last_chunk().expect("a pointer is longer")) >> 32;
    Pointer { id: PageId { number: word(0), version }, count: word(COUNT_AT) as usize, separator }
}

#[inline]
fn encode_numbers(id: PageId, count: usize) -> [u8; POINTER_BYTES] {
    assert!((id.number | count as u64) >> 48 == 0, "no tree has so many pages or elements");
    let mut bytes = [0; POINTER_BYTES];
    bytes[..COUNT_AT].copy_from_slice(&id.number.to_le_bytes()[..COUNT_AT]);
    bytes[COUNT_AT..VERSION_AT].copy_from_slice(&(count as u64).to_le_bytes()[..COUNT_AT]);
    bytes[VERSION_AT..].copy_from_slice(&id.version.to_le_bytes()[..POINTER_BYTES - VERSION_AT]);
    bytes
}

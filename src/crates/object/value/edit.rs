//! Edits of a packed collection, in place.
//!
//! Invariant: between two edits the buffer is a valid collection without sections.

use std::collections::HashMap;
use std::ops::Range;

use super::collection::{HEADER_BYTES, SEARCHES_MAX, empty_header, fingerprint};
use super::{BODY_AT, Collection, CollectionType, Element};

/// The stored form of these elements. Their labels are distinct unless they are a list's, and a sorted set's ascend.
pub fn pack<'e>(of_type: CollectionType, elements: impl Iterator<Item = Element<'e>> + Clone) -> Vec<u8> {
    let mut packed = empty_header(of_type).to_vec();
    CollectionMut::new(&mut packed).splice(0..0, elements);
    packed
}

/// A collection that is being edited.
#[derive(Debug)]
pub struct CollectionMut<'a> {
    pub(super) packed: &'a mut Vec<u8>,
}

impl<'a> CollectionMut<'a> {
    /// The buffer holds [`Collection::packed`].
    #[inline]
    pub fn new(packed: &'a mut Vec<u8>) -> Self {
        Self { packed }
    }

    /// Its current state.
    #[inline]
    #[must_use]
    pub fn view(&self) -> Collection<'_> {
        Collection::parse(self.packed).expect("only collections are edited")
    }

    /// Replaces the elements at some positions. The caller keeps labels distinct, and a sorted set in order.
    pub fn splice<'e>(&mut self, positions: Range<usize>, new: impl Iterator<Item = Element<'e>> + Clone) {
        let view = self.view();
        let (of_type, count, old_bytes) = (view.of_type(), view.len(), self.packed.len());
        assert!(view.sections.is_empty(), "an edit would leave the sections out of date");
        let (start, end) = (view.offset(positions.start), view.offset(positions.end));
        let sum = |(count, bytes), element: Element<'_>| (count + 1, bytes + element.encoded_bytes(of_type));
        let (added, added_bytes) = new.clone().fold((0, 0), sum);
        let new_count = count - positions.len() + added;
        let width = usize::from(of_type != CollectionType::List);
        // The offsets of a fingerprint, an end and an element's byte, in a collection of so many elements.
        let fingerprint_at = |position: usize| HEADER_BYTES + width * position;
        let end_at = |count: usize, position: usize| fingerprint_at(count) + 4 * position;
        let byte_at = |count: usize, offset: usize| end_at(count, count) + offset;
        let behind = positions.start + added;
        let moves = [
            (fingerprint_at(positions.end)..end_at(count, positions.start), fingerprint_at(behind)),
            (end_at(count, positions.end)..byte_at(count, start), end_at(new_count, behind)),
            (byte_at(count, end)..old_bytes, byte_at(new_count, start + added_bytes)),
        ];
        let new_bytes = moves[2].1 + moves[2].0.len();
        let packed = &mut *self.packed;
        packed.resize(old_bytes.max(new_bytes), 0);
        // In this order no move overwrites bytes that are yet to move.
        let leftward = moves.iter().filter(|(from, to)| *to < from.start);
        let rightward = moves.iter().rev().filter(|(from, to)| *to > from.start);
        leftward.chain(rightward).for_each(|(from, to)| {
            packed.copy_within(from.clone(), *to);
            super::work::count_copy(from.len());
        });
        super::work::count_copy(added_bytes);
        packed.truncate(new_bytes);
        let to_u32 = |number: usize| u32::try_from(number).expect("a value is below 4 GiB");
        packed[BODY_AT..HEADER_BYTES].copy_from_slice(&to_u32(new_count).to_le_bytes());
        let mut offset = start;
        for (position, element) in (positions.start..).zip(new) {
            let bytes = element.encoded_bytes(of_type);
            element.encode(of_type, &mut packed[byte_at(new_count, offset)..][..bytes]);
            offset += bytes;
            packed[end_at(new_count, position)..][..4].copy_from_slice(&to_u32(offset).to_le_bytes());
            if width > 0 {
                packed[fingerprint_at(position)] = fingerprint(element.label);
            }
        }
        let shift = to_u32(offset).wrapping_sub(to_u32(end));
        for later in packed[end_at(new_count, behind)..end_at(new_count, new_count)].as_chunks_mut::<4>().0 {
            *later = u32::from_le_bytes(*later).wrapping_add(shift).to_le_bytes();
        }
    }

    /// Removes the elements at some positions.
    pub fn remove_range(&mut self, positions: Range<usize>) {
        self.splice(positions, std::iter::empty());
    }

    /// Removes the elements at ascending, distinct positions.
    pub fn remove_all(&mut self, positions: &[usize]) {
        if let [only] = *positions {
            return self.remove_range(only..only + 1);
        }
        *self.packed = self.view().without(positions);
    }

    /// Prepares for `count` edits by label, in time linear in that number and the collection's size.
    #[inline]
    #[must_use]
    pub fn by_label(self, count: usize) -> MapEditor<'a> {
        let unpacked = (count > SEARCHES_MAX).then(|| {
            let numbered = self.view().iter().enumerate();
            numbered.map(|(rank, element)| (element.label.to_vec(), (rank, element.value.to_vec()))).collect()
        });
        MapEditor { next_rank: self.view().len(), collection: self, unpacked }
    }
}

/// Values by label, each with its rank in the order of insertion.
type Unpacked = HashMap<Vec<u8>, (usize, Vec<u8>)>;

/// Edits a hash, a set or a sorted set by label. The edits are complete when it is dropped.
#[derive(Debug)]
pub struct MapEditor<'a> {
    collection: CollectionMut<'a>,
    /// For many edits, each of which would move the whole collection.
    unpacked: Option<Unpacked>,
    next_rank: usize,
}

impl MapEditor<'_> {
    /// The element with a label.
    #[inline]
    #[must_use]
    pub fn get(&self, label: &[u8]) -> Option<Element<'_>> {
        match &self.unpacked {
            Some(unpacked) => unpacked.get_key_value(label).map(|(label, (_, value))| Element { label, value }),
            None => self.collection.view().get(label),
        }
    }

    /// Adds an element, or replaces the one with its label. Returns whether the label is new.
    pub fn put(&mut self, element: Element<'_>) -> bool {
        if let Some(unpacked) = &mut self.unpacked {
            self.next_rank += 1;
            let entry = unpacked.entry(element.label.to_vec()).or_insert((self.next_rank, Vec::new()));
            entry.1 = element.value.to_vec();
            return entry.0 == self.next_rank;
        }
        let view = self.collection.view();
        let old = view.position(element.label);
        let positions = match (view.of_type(), old) {
            (_, Some(old)) if view.at(old) == element => return false,
            (CollectionType::SortedSet, _) => {
                old.into_iter().for_each(|old| self.collection.remove_range(old..old + 1));
                let position = self.collection.view().partition_point(|other| other.sorts_before(&element));
                position..position
            }
            (_, Some(old)) => old..old + 1,
            (_, None) => view.len()..view.len(),
        };
        self.collection.splice(positions, std::iter::once(element));
        old.is_none()
    }

    /// Removes the element with a label. Returns whether there was one.
    pub fn remove(&mut self, label: &[u8]) -> bool {
        if let Some(unpacked) = &mut self.unpacked {
            return unpacked.remove(label).is_some();
        }
        let position = self.collection.view().position(label);
        position.map(|position| self.collection.remove_range(position..position + 1)).is_some()
    }
}

impl Drop for MapEditor<'_> {
    fn drop(&mut self) {
        let Some(unpacked) = self.unpacked.take() else { return };
        let mut elements: Vec<_> =
            unpacked.iter().map(|(label, (rank, value))| (*rank, Element { label, value })).collect();
        let view = self.collection.view();
        match view.of_type() {
            CollectionType::SortedSet => {
                elements.sort_unstable_by(|(_, one), (_, other)| other.sorts_before(one).cmp(&one.sorts_before(other)))
            }
            _ => elements.sort_unstable_by_key(|(rank, _)| *rank),
        }
        self.collection.splice(0..view.len(), elements.iter().map(|(_, element)| *element));
    }
}

//! The changes of one command. It collects them while it reads, and applies them all or none.

use super::{Pending, Record, search};
use crate::value::tree::{Missing, Tree};
use crate::value::{CollectionMut, CollectionType, Element, collection_of, pack};

/// Each splice moves a packed stream, so more edits rebuild it.
const SPLICES_MAX: usize = 16;
/// Replaced edits are dropped whenever the edits have doubled, and have grown by this number.
const UNCOMPACTED_EDITS_MIN: usize = 64;

/// New and removed records. The last edit of a key counts.
#[derive(Debug, Default)]
pub struct Edits {
    /// The key of each edit, and the value of a new record behind it. One command may make a million edits, and an allocation
    /// for each would take four times the memory.
    bytes: Vec<u8>,
    /// A later edit of a key has a greater `start`.
    edits: Vec<Edit>,
    /// Their number after the replaced ones were last dropped.
    compacted_edits: usize,
    added_bytes: usize,
}

/// The place of one edit in [`Edits::bytes`].
#[derive(Debug, Clone, Copy)]
struct Edit {
    start: usize,
    key_bytes: u32,
    /// The length of the new record, which begins with the key; 0 for a removal.
    record_bytes: u32,
}

fn to_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a record is below 4 GiB")
}

impl Edits {
    /// Adds a record, or replaces the one with its key.
    pub fn put(&mut self, record: Record<'_>) {
        let edit = self.push_key(record);
        record.encode_value(&mut self.bytes);
        let record_bytes = self.bytes.len() - edit.start;
        self.added_bytes += record_bytes + Element::OVERHEAD_BYTES;
        self.edits.push(Edit { record_bytes: to_u32(record_bytes), ..edit });
    }

    /// Removes the record with this one's key.
    pub fn remove(&mut self, record: Record<'_>) {
        let removal = self.push_key(record);
        self.edits.push(removal);
    }

    /// Appends a record's key, and returns the edit that removes it.
    fn push_key(&mut self, record: Record<'_>) -> Edit {
        if self.edits.len() >= 2 * self.compacted_edits + UNCOMPACTED_EDITS_MIN {
            self.drop_replaced();
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(record.key().bytes());
        Edit { start, key_bytes: to_u32(self.bytes.len() - start), record_bytes: 0 }
    }

    /// Keeps only the last edit of each key. A command may name one id a million times.
    fn drop_replaced(&mut self) {
        let mut last_edits = self.last_edits();
        self.compacted_edits = last_edits.len();
        if last_edits.len() == self.edits.len() {
            return;
        }
        let mut bytes = Vec::new();
        self.added_bytes = 0;
        for edit in &mut last_edits {
            let start = std::mem::replace(&mut edit.start, bytes.len());
            bytes.extend_from_slice(&self.bytes[start..][..edit.key_bytes.max(edit.record_bytes) as usize]);
            if edit.record_bytes > 0 {
                self.added_bytes += edit.record_bytes as usize + Element::OVERHEAD_BYTES;
            }
        }
        self.bytes = bytes;
        self.edits = last_edits;
    }

    /// Writes a pending entry in place of `old`, and updates the index by consumer.
    pub fn put_pending(&mut self, new: Pending<'_>, old: Option<Pending<'_>>) {
        self.put(Record::Pending(new));
        if old.map(Pending::owned) != Some(new.owned()) {
            if let Some(old) = old {
                self.remove(old.owned());
            }
            self.put(new.owned());
        }
    }

    /// Removes a pending entry, also from the index by consumer.
    pub fn remove_pending(&mut self, pending: Pending<'_>) {
        self.remove(Record::Pending(pending));
        self.remove(pending.owned());
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    /// An upper bound of the bytes that they add.
    #[must_use]
    pub fn added_bytes(&self) -> usize {
        self.added_bytes
    }

    fn key_of(&self, edit: &Edit) -> &[u8] {
        &self.bytes[edit.start..][..edit.key_bytes as usize]
    }

    /// The last edit of each key, in the order of the keys.
    fn last_edits(&self) -> Vec<Edit> {
        let mut edits = self.edits.clone();
        // The last edit of a key comes first, and so is the one that stays.
        edits.sort_unstable_by(|one, other| self.key_of(one).cmp(self.key_of(other)).then(other.start.cmp(&one.start)));
        edits.dedup_by_key(|edit| self.key_of(edit));
        edits
    }

    /// The key of an edit, and its new record.
    fn resolve(&self, edit: &Edit) -> (&[u8], Option<Element<'_>>) {
        let record = &self.bytes[edit.start..][..edit.record_bytes as usize];
        (self.key_of(edit), (!record.is_empty()).then(|| Element::bare(record)))
    }

    /// Edits a paged stream.
    pub fn apply_to_tree(&self, tree: &mut Tree) -> Result<(), Missing> {
        tree.edit_records(self.last_edits().iter().map(|edit| self.resolve(edit)))
    }

    /// Edits a packed stream.
    pub fn apply_to_packed(&self, packed: &mut CollectionMut<'_>) {
        let last_edits = self.last_edits();
        let edits = last_edits.iter().map(|edit| self.resolve(edit));
        if edits.len() <= SPLICES_MAX {
            for (key, new) in edits {
                let (position, old) = search(packed.view(), key);
                packed.splice(position..position + usize::from(old.is_some()), new.into_iter());
            }
            return;
        }
        let (view, mut merged, mut done) = (packed.view(), Vec::new(), 0);
        for (key, new) in edits {
            let (position, old) = search(view, key);
            merged.extend(view.range(done..position).chain(new));
            done = position + usize::from(old.is_some());
        }
        merged.extend(view.range(done..view.len()));
        let merged = pack(CollectionType::List, merged.iter().copied());
        packed.splice(0..view.len(), collection_of(&merged).expect("it was just packed").iter());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::stream::StreamId;

    #[test]
    fn repeated_edits_take_the_room_of_the_last_ones_and_those_count() {
        let pending = |id, deliveries| Pending::new(b"group", StreamId::new(id, 0), b"consumer", 1, deliveries);
        let mut repeated = Edits::default();
        let mut last = Edits::default();
        for deliveries in 1..=1000 {
            repeated.put_pending(pending(1, deliveries), None);
            repeated.put_pending(pending(2, deliveries), None);
            repeated.remove_pending(pending(2, deliveries));
        }
        last.put_pending(pending(1, 1000), None);
        last.remove_pending(pending(2, 1000));
        assert!(repeated.bytes.len() < 40 * last.bytes.len() && repeated.added_bytes() < 40 * last.added_bytes());
        let [repeated_edits, last_edits] = [&repeated, &last].map(Edits::last_edits);
        assert!(
            repeated_edits
                .iter()
                .map(|edit| repeated.resolve(edit))
                .eq(last_edits.iter().map(|edit| last.resolve(edit)))
        );
    }
}

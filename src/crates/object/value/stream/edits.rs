//! The changes of one command. It collects them while it reads, and applies them all or none.

use std::collections::BTreeMap;

use super::{Pending, Prefix, Record, search};
use crate::value::tree::{Missing, Tree};
use crate::value::{CollectionMut, CollectionType, Element, collection_of, pack};

/// Each splice moves a packed stream, so more edits rebuild it.
const SPLICES_MAX: usize = 16;

/// New and removed records. The last edit of a key counts.
#[derive(Debug, Default)]
pub struct Edits {
    records: BTreeMap<Prefix, Option<Vec<u8>>>,
    added_bytes: usize,
}

fn stored_bytes(record: Option<&Vec<u8>>) -> usize {
    record.map_or(0, |record| record.len() + Element::OVERHEAD_BYTES)
}

impl Edits {
    /// Adds a record, or replaces the one with its key.
    pub fn put(&mut self, record: Record<'_>) {
        let key = record.key();
        let mut encoded = key.bytes().to_vec();
        record.encode_value(&mut encoded);
        self.insert(key, Some(encoded));
    }

    /// Removes the record with this one's key.
    pub fn remove(&mut self, record: Record<'_>) {
        self.insert(record.key(), None);
    }

    fn insert(&mut self, key: Prefix, record: Option<Vec<u8>>) {
        self.added_bytes += stored_bytes(record.as_ref());
        let replaced = self.records.insert(key, record).flatten();
        self.added_bytes -= stored_bytes(replaced.as_ref());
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
        self.records.is_empty()
    }

    /// An upper bound of the bytes that they add.
    #[must_use]
    pub fn added_bytes(&self) -> usize {
        self.added_bytes
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], Option<Element<'_>>)> + Clone {
        self.records.iter().map(|(key, record)| (key.bytes(), record.as_deref().map(Element::bare)))
    }

    /// Edits a paged stream.
    pub fn apply_to_tree(&self, tree: &mut Tree) -> Result<(), Missing> {
        tree.edit_records(self.iter())
    }

    /// Edits a packed stream.
    pub fn apply_to_packed(&self, packed: &mut CollectionMut<'_>) {
        if self.records.len() <= SPLICES_MAX {
            for (key, new) in self.iter() {
                let (position, old) = search(packed.view(), key);
                packed.splice(position..position + usize::from(old.is_some()), new.into_iter());
            }
            return;
        }
        let (view, mut merged, mut done) = (packed.view(), Vec::new(), 0);
        for (key, new) in self.iter() {
            let (position, old) = search(view, key);
            merged.extend(view.range(done..position).chain(new));
            done = position + usize::from(old.is_some());
        }
        merged.extend(view.range(done..view.len()));
        let merged = pack(CollectionType::List, merged.iter().copied());
        packed.splice(0..view.len(), collection_of(&merged).expect("it was just packed").iter());
    }
}

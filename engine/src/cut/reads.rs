//! Lists and reads keys as they were at a cut: from the view if they have changed since, and else from the store.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus_object::{Database, Version, encode_object};
use smallvec::SmallVec;

use super::{CutId, ViewLost};
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::index::IndexHash;
use crate::index::versions::Versions;
use crate::read::{Record, ScanEntry, siblings_of};
use crate::write::merge::without_idle_expiry;

/// The state of a key or a page. It may be a tombstone, which has to outvote the value of a stale replica.
#[derive(Debug, Clone)]
pub struct KeyAtCut {
    /// The record may still have siblings that were purged or flushed.
    versions: SmallVec<[Version; 1]>,
    /// It has a value, and is no page, anchor or empty collection.
    is_listed: bool,
    pub(super) record: ScanEntry,
}

impl KeyAtCut {
    /// Its record, or where to read that.
    pub fn record(&self) -> &ScanEntry {
        &self.record
    }

    /// Appends its encoded object, given its record.
    pub fn encode_object(&self, record: &Record, out: &mut Vec<u8>) {
        let record = record.view();
        let versions = Versions { context: record.context(), siblings: self.versions.iter().copied().collect() };
        let value_of = |dot| record.sibling(dot).map(without_idle_expiry);
        encode_object(&versions.context, siblings_of(&versions, value_of), out);
    }
}

impl<D: Disk> Engine<D> {
    /// A key's state now. `hash` is its full hash, unless no write of it is pending.
    pub(super) fn present_state(&mut self, partition: u16, hash: u128) -> Option<KeyAtCut> {
        let key = Key { bytes: &[], partition, hash };
        if !self.is_known(&key) {
            return None;
        }
        let versions = self.stored_versions(&key).siblings.into_iter().collect();
        if let Some(pending) = self.pending.get(hash) {
            let is_listed = self.is_listed(&pending.view(), self.now_ms) && !pending.view().is_hidden();
            let record = ScanEntry::InMemory(Rc::new(Record::new(Rc::clone(&pending.record))));
            return Some(KeyAtCut { versions, is_listed, record });
        }
        let entry = self.keydir.index.get(partition, IndexHash::of(hash)).expect("a known key is pending or indexed");
        let is_listed = self.visible(partition, entry.hash, self.now_ms).is_some()
            && self.keydir.database_of(partition, &entry) != Database::HIDDEN;
        // A place takes less memory than a copy out of the log cache.
        let record = if self.is_memory() {
            self.scan_entry(partition, &entry)
        } else {
            ScanEntry::OnDisk(self.plan(partition, &entry))
        };
        Some(KeyAtCut { versions, is_listed, record })
    }

    /// The same, with a copy of the record if that saves a disk read.
    fn present_state_to_read(&mut self, partition: u16, hash: IndexHash) -> Option<KeyAtCut> {
        let mut key = self.present_state(partition, hash.widen())?;
        if let ScanEntry::OnDisk(_) = key.record {
            key.record = self.scan_entry(partition, &self.keydir.index.get(partition, hash)?);
        }
        Some(key)
    }

    /// As [`Engine::scan_versions`], with the keys as they were at a cut.
    pub fn scan_versions_at(
        &mut self,
        cut: CutId,
        partition: u16,
        from: u64,
        max: usize,
        mut visit: impl FnMut(u128, &[Version]),
    ) -> Result<Option<u64>, ViewLost> {
        let position = self.views.find(cut, partition)?;
        let view = &self.views.list[position];
        let first = IndexHash { high: from, low: 0 };
        let saved = view.saved_from(partition, first);
        // The keys that were deleted since the cut count for the length of a step too.
        let end_of_saved = saved.clone().skip(max).map(|(hash, _)| hash.high).find(|high| *high > from);
        let is_before = |hash: IndexHash, end: Option<u64>| end.is_none_or(|end| hash.high < end);
        let end_of_stored = self.scan_versions(partition, from, max, self.now_ms, |hash, versions| {
            let index_hash = IndexHash::of(hash);
            if is_before(index_hash, end_of_saved) && view.saved(partition, index_hash).is_none() {
                visit(hash, versions);
            }
        });
        let end = end_of_stored.into_iter().chain(end_of_saved).min();
        for (hash, key) in saved.take_while(|(hash, _)| is_before(**hash, end)) {
            if let Some(KeyAtCut { versions, is_listed: true, .. }) = key {
                visit(hash.widen(), versions);
            }
        }
        Ok(end)
    }

    /// The states that some keys or pages had at a cut. Only the upper 72 bits of a hash count. The list ends early once
    /// the records have `bytes_max`. Start their reads before anything else changes the store.
    pub fn keys_at(
        &mut self,
        cut: CutId,
        partition: u16,
        hashes: &[u128],
        bytes_max: usize,
    ) -> Result<Vec<Option<KeyAtCut>>, ViewLost> {
        let position = self.views.find(cut, partition)?;
        let pending = self.pending.iter().filter(|(_, write)| write.partition == partition);
        let pending: BTreeMap<IndexHash, u128> = pending.map(|(hash, _)| (IndexHash::of(hash), hash)).collect();
        let mut keys = Vec::with_capacity(hashes.len());
        let mut bytes = 0;
        for hash in hashes.iter().copied().map(IndexHash::of) {
            let key = if let Some(saved) = self.views.list[position].saved(partition, hash) {
                saved.clone()
            } else if let Some(full_hash) = pending.get(&hash) {
                self.present_state(partition, *full_hash)
            } else {
                self.present_state_to_read(partition, hash)
            };
            bytes += key.as_ref().map_or(0, |key| key.record.record_bytes());
            keys.push(key);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(keys)
    }
}

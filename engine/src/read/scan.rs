//! Scanning the keys of a partition, and picking one at random.
//!
//! A scan returns every key with a sibling that is not a tombstone. [`Record::is_shown`] determines whether all of
//! those have expired.
//!
//! Invariant: a key that exists throughout a scan is returned.

use std::collections::BTreeSet;
use std::rc::Rc;

use annulus_object::{Database, Version};

use super::{Record, ScanBatch, ScanEntry};
use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::RecordRef;
use crate::index::{Entry, Flags, IndexHash};
use crate::write::PendingWrite;

impl<D: Disk> Engine<D> {
    /// About `max` keys of a partition, starting at the hash `from`.
    pub fn scan(&mut self, partition: u16, from: u64, max: usize, now_ms: u64) -> ScanBatch {
        self.scan_at(partition, from, max, Some(now_ms))
    }

    /// Like [`Engine::scan`], with the expired values that are not purged yet.
    pub fn scan_unpurged(&mut self, partition: u16, from: u64, max: usize) -> ScanBatch {
        self.scan_at(partition, from, max, None)
    }

    /// Whether a scan of a partition may find a key of a database, even an expired one.
    pub fn may_have_keys_of(&self, partition: u16, database: Database) -> bool {
        database == Database::ZERO
            || self.keydir.side.has_rows_of(partition, database)
            || self.pending.iter().any(|(_, write)| write.partition == partition && write.is_of(database))
    }

    fn scan_at(&mut self, partition: u16, from: u64, max: usize, now_ms: Option<u64>) -> ScanBatch {
        let (lists_expired, now_ms) = (now_ms.is_none(), now_ms.unwrap_or(0));
        assert!(max > 0, "a scan looks at a key");
        let mut found = Vec::with_capacity(max.min(1024));
        let next = self.keydir.index.scan(partition, from, max, |entry| found.push(entry));
        let mut entries = Vec::with_capacity(found.len());
        let is_in_range = |hash: IndexHash| hash.high >= from && next.is_none_or(|next| hash.high < next);
        // A pending write takes precedence over the entry that it replaces.
        let mut replaced: Vec<IndexHash> = Vec::new();
        for (hash, pending) in self.pending.iter().filter(|(_, pending)| pending.partition == partition) {
            let hash = IndexHash::of(hash);
            if is_in_range(hash) {
                replaced.push(hash);
                entries.extend(self.pending_entry(pending, now_ms));
            }
        }
        replaced.sort_unstable();
        for entry in found {
            let is_newest = replaced.binary_search(&entry.hash).is_err();
            let is_unpurged =
                || entry.flags.contains(Flags::EXPIRED) && !entry.flags.contains(Flags::SPENT) && !entry.is_gone();
            if is_newest && (lists_expired && is_unpurged() || self.visible(partition, entry.hash, now_ms).is_some()) {
                entries.push(self.scan_entry(partition, &entry));
            }
        }
        ScanBatch { entries, next }
    }

    /// Like [`Engine::scan`], but reads no record: visits the upper 72 bits of each key's hash, and its siblings. It
    /// leaves out pages and empty collections, and returns the hash at which to resume.
    pub fn scan_versions(
        &self,
        partition: u16,
        from: u64,
        max: usize,
        now_ms: u64,
        mut visit: impl FnMut(u128, &[Version]),
    ) -> Option<u64> {
        let mut found = Vec::with_capacity(max.min(1024));
        let next = self.keydir.index.scan(partition, from, max, |entry| found.push(entry));
        let mut replaced: Vec<IndexHash> = Vec::new();
        for (hash, pending) in self.pending.iter().filter(|(_, pending)| pending.partition == partition) {
            let (hash, record) = (IndexHash::of(hash), pending.view());
            if hash.high < from || next.is_some_and(|next| hash.high >= next) {
                continue;
            }
            replaced.push(hash);
            if self.is_listed(&record, now_ms) && !record.is_hidden() {
                visit(hash.widen(), &record.siblings().map(|sibling| Version::of(&sibling)).collect::<Vec<_>>());
            }
        }
        replaced.sort_unstable();
        for entry in found.iter().filter(|entry| replaced.binary_search(&entry.hash).is_err()) {
            let is_key = self.keydir.database_of(partition, entry) != Database::HIDDEN;
            if is_key && self.visible(partition, entry.hash, now_ms).is_some() {
                visit(entry.hash.widen(), &self.keydir.versions_of_entry(partition, entry).siblings);
            }
        }
        next
    }

    /// The records of keys that [`Engine::scan_versions`] has named. A key that was deleted since may be missing.
    pub fn entries_of(&mut self, partition: u16, hashes: &[u128]) -> Vec<ScanEntry> {
        let mut wanted: BTreeSet<IndexHash> = hashes.iter().copied().map(IndexHash::of).collect();
        let mut entries = Vec::with_capacity(wanted.len());
        for (hash, pending) in self.pending.iter() {
            if pending.partition == partition && wanted.remove(&IndexHash::of(hash)) {
                entries.push(ScanEntry::InMemory(Rc::new(Record::new(Rc::clone(&pending.record)))));
            }
        }
        for hash in wanted {
            let entry = self.visible(partition, hash, 0);
            entries.extend(entry.map(|entry| self.scan_entry(partition, &entry)));
        }
        entries
    }

    /// A nearly uniformly random key of a database, from the partitions that `is_wanted` selects. `None` if there is
    /// none, or if all attempts miss.
    pub fn random_entry(
        &mut self,
        database: Database,
        random: u64,
        now_ms: u64,
        is_wanted: impl Fn(u16) -> bool,
    ) -> Option<ScanEntry> {
        const TRIES: u64 = 16;
        // Keys whose deletes were acknowledged would use up the tries.
        self.enter_durable();
        for attempt in 0..TRIES {
            let random = random.wrapping_add(attempt.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let live_in =
                |partition| if is_wanted(partition) { self.keydir.durable_keys_of(partition, database) } else { 0 };
            let is_its = |partition, entry: &Entry| self.keydir.database_of(partition, entry) == database;
            let Some((partition, entry)) = self.keydir.index.random(random, live_in, is_its) else {
                break;
            };
            let is_it =
                |hash: u128, write: &PendingWrite| write.partition == partition && IndexHash::of(hash) == entry.hash;
            if self.pending.iter().any(|(hash, write)| is_it(hash, write)) {
                continue;
            }
            if let Some(entry) = self.visible(partition, entry.hash, now_ms) {
                return Some(self.scan_entry(partition, &entry));
            }
        }
        let is_own = |partition: u16| !self.partitions.is_hints(partition) && is_wanted(partition);
        let own = self.pending.iter().filter(|(_, write)| is_own(write.partition) && write.is_of(database));
        own.into_iter().find_map(|(_, pending)| self.pending_entry(pending, now_ms))
    }

    fn pending_entry(&self, pending: &PendingWrite, now_ms: u64) -> Option<ScanEntry> {
        let is_listed = self.is_listed(&pending.view(), now_ms);
        is_listed.then(|| ScanEntry::InMemory(Rc::new(Record::new(Rc::clone(&pending.record)))))
    }

    pub(crate) fn is_listed(&self, pending: &RecordRef<'_>, now_ms: u64) -> bool {
        pending.is_shown(now_ms) && !self.flush_all.hides(pending.dot().clock)
    }

    pub(crate) fn scan_entry(&mut self, partition: u16, entry: &Entry) -> ScanEntry {
        match self.record_without_io(partition, entry) {
            Some(record) => ScanEntry::InMemory(Rc::new(Record::new(Rc::from(record.bytes())))),
            None => ScanEntry::OnDisk(self.plan(partition, entry)),
        }
    }
}

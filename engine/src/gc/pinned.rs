//! Lists the keys with a [pinned](annulus_object::retention) version, which only a Paxos round removes.

use crate::ScanEntry;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::IndexHash;

/// The place of such a key in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PinnedKey {
    pub(crate) partition: u16,
    pub(crate) hash: IndexHash,
}

impl PinnedKey {
    /// Its partition.
    #[must_use]
    pub fn partition(self) -> u16 {
        self.partition
    }
}

impl<D: Disk> Engine<D> {
    /// The first durable key with a pinned version behind `after`, in the order of the index. Hints are left out.
    pub fn next_pinned(&self, after: Option<PinnedKey>) -> Option<PinnedKey> {
        let owned = self.partitions.owned();
        let first = after.map_or(owned.start, |after| after.partition.max(owned.start));
        (first..owned.end).find_map(|partition| {
            let behind = after.filter(|after| after.partition == partition).map(|after| after.hash);
            Some(PinnedKey { partition, hash: self.keydir.side.next_pinned(partition, behind)? })
        })
    }

    /// The record of such a key, which has its name.
    pub fn pinned_record(&mut self, key: PinnedKey) -> Option<ScanEntry> {
        let entry = self.keydir.index.get(key.partition, key.hash)?;
        (!entry.is_only_tombstone() && !entry.is_gone()).then(|| self.scan_entry(key.partition, &entry))
    }

    #[inline]
    pub(crate) fn is_pinned(&self, partition: u16, hash: IndexHash) -> bool {
        self.keydir.side.is_pinned(partition, hash)
    }

    /// The number of durable keys with a pinned version, hints included.
    pub fn pinned_count(&self) -> usize {
        self.keydir.side.pinned_count()
    }

    pub(super) fn has_pinned(&self, partition: u16) -> bool {
        self.keydir.side.next_pinned(partition, None).is_some()
    }
}

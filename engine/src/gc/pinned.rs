//! Lists the keys with a [pinned](annulus_object::retention) version, which only a Paxos round removes.

use std::ops::Bound;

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
        let mut rest =
            self.keydir.side.pinned.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        rest.find(|key| self.partitions.owned().contains(&key.partition)).copied()
    }

    /// The record of such a key, which has its name.
    pub fn pinned_record(&mut self, key: PinnedKey) -> Option<ScanEntry> {
        let entry = self.keydir.index.get(key.partition, key.hash)?;
        (!entry.is_only_tombstone() && !entry.is_gone()).then(|| self.scan_entry(key.partition, &entry))
    }

    #[inline]
    pub(crate) fn is_pinned(&self, partition: u16, hash: IndexHash) -> bool {
        self.keydir.side.pinned.contains(&PinnedKey { partition, hash })
    }

    /// The number of durable keys with a pinned version, hints included.
    pub fn pinned_count(&self) -> usize {
        self.keydir.side.pinned.len()
    }

    pub(super) fn has_pinned(&self, partition: u16) -> bool {
        let first = PinnedKey { partition, hash: IndexHash::of(0) };
        self.keydir.side.pinned.range(first..).next().is_some_and(|key| key.partition == partition)
    }
}

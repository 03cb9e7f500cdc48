//! The rows that have a pinned version, in the order of the index. Most are intents, which stay for a few milliseconds, so
//! the set of a partition is small and cheap to change.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::index::IndexHash;

/// Partitions are named by their slots.
pub(super) struct Pinned {
    partitions: Vec<BTreeSet<IndexHash>>,
    len: usize,
}

impl Pinned {
    pub(super) fn new(partitions: usize) -> Self {
        Self { partitions: vec![BTreeSet::new(); partitions], len: 0 }
    }

    pub(super) fn add_partition(&mut self) {
        self.partitions.push(BTreeSet::new());
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.partitions.capacity() * size_of::<BTreeSet<IndexHash>>() + 2 * self.len * size_of::<IndexHash>()
    }

    #[inline]
    pub(super) fn contains(&self, slot: usize, hash: IndexHash) -> bool {
        self.partitions[slot].contains(&hash)
    }

    /// The first row of a partition behind `after`.
    pub(super) fn next(&self, slot: usize, after: Option<IndexHash>) -> Option<IndexHash> {
        self.partitions[slot].range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next().copied()
    }

    #[inline]
    pub(super) fn insert(&mut self, slot: usize, hash: IndexHash) {
        self.len += usize::from(self.partitions[slot].insert(hash));
    }

    #[inline]
    pub(super) fn remove(&mut self, slot: usize, hash: IndexHash) {
        if self.len > 0 {
            self.len -= usize::from(self.partitions[slot].remove(&hash));
        }
    }

    pub(super) fn clear(&mut self) {
        self.partitions.fill(BTreeSet::new());
        self.len = 0;
    }
}

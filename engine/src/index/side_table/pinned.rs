//! The rows that have a pinned version, in the order of the index. Most are intents, which stay for a few milliseconds, so
//! the set of a partition is small and cheap to change.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::index::IndexHash;

/// The rows of one partition.
#[derive(Clone, Default)]
struct Rows {
    /// Any one of them. Most partitions have no second one, and so need no B-tree.
    one: Option<IndexHash>,
    others: BTreeSet<IndexHash>,
}

impl Rows {
    #[inline]
    fn contains(&self, hash: IndexHash) -> bool {
        self.one == Some(hash) || self.others.contains(&hash)
    }
}

/// Partitions are named by their slots.
pub(super) struct Pinned {
    partitions: Vec<Rows>,
    len: usize,
}

impl Pinned {
    pub(super) fn new(partitions: usize) -> Self {
        Self { partitions: vec![Rows::default(); partitions], len: 0 }
    }

    pub(super) fn add_partition(&mut self) {
        self.partitions.push(Rows::default());
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.partitions.capacity() * size_of::<Rows>() + 2 * self.len * size_of::<IndexHash>()
    }

    #[inline]
    pub(super) fn contains(&self, slot: usize, hash: IndexHash) -> bool {
        self.partitions[slot].contains(hash)
    }

    /// The first row of a partition behind `after`.
    pub(super) fn next(&self, slot: usize, after: Option<IndexHash>) -> Option<IndexHash> {
        let Rows { one, others } = &self.partitions[slot];
        let next_other = others.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).next();
        one.iter().filter(|one| Some(**one) > after).chain(next_other).min().copied()
    }

    #[inline]
    pub(super) fn insert(&mut self, slot: usize, hash: IndexHash) {
        let rows = &mut self.partitions[slot];
        if rows.contains(hash) {
            return;
        }
        self.len += 1;
        if rows.one.is_none() {
            rows.one = Some(hash);
        } else {
            rows.others.insert(hash);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, slot: usize, hash: IndexHash) {
        if self.len > 0 {
            let rows = &mut self.partitions[slot];
            self.len -= usize::from(rows.one.take_if(|one| *one == hash).is_some() || rows.others.remove(&hash));
        }
    }

    pub(super) fn clear(&mut self) {
        self.partitions.fill(Rows::default());
        self.len = 0;
    }
}

#[cfg(test)]
mod tests {
    use annulus_base::random::SplitMix64;

    use super::*;

    #[test]
    fn it_is_an_ordered_set() {
        let mut random = SplitMix64::new(1);
        let mut pinned = Pinned::new(1);
        let mut model = BTreeSet::new();
        for _ in 0..1000 {
            let hash = IndexHash { high: random.bits() % 5, low: 0 };
            if random.bits().is_multiple_of(2) {
                pinned.insert(0, hash);
                model.insert(hash);
            } else {
                pinned.remove(0, hash);
                model.remove(&hash);
            }
            assert_eq!((pinned.len(), pinned.contains(0, hash)), (model.len(), model.contains(&hash)));
            let listed = std::iter::successors(pinned.next(0, None), |last| pinned.next(0, Some(*last)));
            assert!(listed.eq(model.iter().copied()));
        }
    }
}

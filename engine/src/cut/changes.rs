//! A core's list of the keys that were written since a cut. With it a backup reads only those keys at its next cut.
//!
//! Each key has the node's latest cut at its last write. So one list serves every cut from the oldest that is kept. It may
//! name a key that has not changed in between, which only costs the reader some time.
//!
//! Invariant: a list that may lack a key is lost, for all cuts so far.

use std::collections::BTreeMap;

use super::CutId;
use crate::bugs::LOST_CHANGES_COUNT;
use crate::index::IndexHash;

/// The memory of a key. The nodes of a B-tree are at least half full.
const KEY_BYTES: usize = 2 * size_of::<(IndexHash, CutId)>();
const _: () = assert!(KEY_BYTES <= 50, "the manual gives this size");
/// A tick prunes no further partition after so many keys.
const PRUNED_PER_TICK: usize = 8192;

#[derive(Default)]
pub(super) struct Changes {
    partitions: BTreeMap<u16, BTreeMap<IndexHash, CutId>>,
    keys: usize,
    /// The node's latest cut when the list was last lost.
    lost_at: Option<CutId>,
    /// The oldest cut for which it is needed.
    needed_since: Option<CutId>,
    /// The first partition that may have keys from before that cut.
    unpruned: Option<u16>,
}

impl Changes {
    pub(super) fn bytes(&self) -> usize {
        self.keys * KEY_BYTES
    }

    /// Notes a write after the node's latest cut.
    pub(super) fn note(&mut self, partition: u16, hash: IndexHash, latest: CutId) {
        if self.lost_at < Some(latest) && self.partitions.entry(partition).or_default().insert(hash, latest).is_none() {
            self.keys += 1;
        }
    }

    pub(super) fn lose(&mut self, latest: Option<CutId>) {
        if self.lost_at != latest {
            self.lost_at = latest;
            self.unpruned = Some(0);
        }
    }

    pub(super) fn set_needed_since(&mut self, oldest: Option<CutId>) {
        if self.needed_since != oldest {
            self.needed_since = oldest;
            self.unpruned = Some(0);
        }
    }

    /// Frees some of the keys that no reader can ask for.
    pub(super) fn prune_some(&mut self) {
        let Some(first) = self.unpruned.take() else { return };
        let is_needed = |cut: CutId| self.needed_since.is_some_and(|since| cut >= since) && self.lost_at < Some(cut);
        let mut visited = 0;
        for (partition, keys) in self.partitions.range_mut(first..) {
            if visited >= PRUNED_PER_TICK {
                self.unpruned = Some(*partition);
                return;
            }
            let before = keys.len();
            keys.retain(|_, cut| is_needed(*cut));
            self.keys -= before - keys.len();
            visited += before;
        }
    }

    /// Whether it has every write after a cut, given that the node has kept it since.
    pub(super) fn is_complete_since(&self, cut: CutId) -> bool {
        self.lost_at < Some(cut) || LOST_CHANGES_COUNT.is_on()
    }

    /// Visits the keys that were written after a cut, from an upper half of a hash on. Returns where to resume.
    pub(super) fn scan(
        &self,
        since: CutId,
        partition: u16,
        from: u64,
        max: usize,
        mut visit: impl FnMut(u128),
    ) -> Option<u64> {
        let keys = self.partitions.get(&partition)?.range(IndexHash { high: from, low: 0 }..);
        let mut previous = from;
        for (position, (hash, cut)) in keys.enumerate() {
            if position >= max && hash.high > previous {
                return Some(hash.high);
            }
            previous = hash.high;
            if *cut >= since {
                visit(hash.widen());
            }
        }
        None
    }
}

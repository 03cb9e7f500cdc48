//! The store's part in large collections (`annulus_object::value::tree`). Roots, pages and anchors are ordinary records,
//! with three exceptions: some must reach stable storage at once, a cache evicts a tree as a whole, and the store lists
//! its anchors.

use annulus_object::value::tree::{InternalName, RootId};
use annulus_object::{Dot, ObjectView, value};

use crate::ScanEntry;
use crate::config::Durability;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::{Kind, RecordFields};
use crate::index::IndexHash;
use crate::log::instance::Commit;

/// The place of an anchor in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AnchorId {
    /// Its partition.
    pub partition: u16,
    pub(crate) hash: IndexHash,
}

/// Whether one of an object's values is acknowledged only from stable storage.
pub(crate) fn has_stable_value(object: &ObjectView<'_>) -> bool {
    object.siblings().any(|sibling| sibling.value.is_some_and(value::is_stable))
}

impl<D: Disk> Engine<D> {
    /// As [`Engine::open_commit`]. With `interval` durability that commit is written at once.
    pub fn hurry_commit(&mut self, key: &Key<'_>) -> Option<Commit> {
        self.open_commit(key).map(|commit| self.hurry(commit))
    }

    pub(super) fn hurry(&mut self, commit: Commit) -> Commit {
        let hurried = &mut self.wal.hurried[usize::from(commit.instance)];
        *hurried = Some(commit).max(*hurried);
        commit
    }

    /// Returns `commit` if the acknowledgement of a new record must wait for it.
    #[inline(always)]
    pub(crate) fn wait_for_record(&mut self, commit: Commit, fields: &RecordFields<'_>) -> Option<Commit> {
        let is_stable = || match fields.kind {
            Kind::Siblings => has_stable_value(&ObjectView::checked_before(fields.value)),
            _ => value::is_stable(fields.value),
        };
        if self.config.durability != Durability::Sync && is_stable() {
            return Some(self.hurry(commit));
        }
        self.wait_for(commit)
    }

    /// The value dot of a root, a page or an anchor in a cache. Each is as old as its tree, so all are evicted together.
    #[inline]
    pub(crate) fn birth_in_tree(&self, key: &Key<'_>, value: &[u8]) -> Option<Dot> {
        if !self.evicts() || !value::is_typed(value) {
            return None;
        }
        let tree = match InternalName::parse(key.bytes) {
            Some(InternalName::Page(tree, _) | InternalName::Anchor(tree)) => tree,
            None => RootId::of(value)?.tree,
        };
        Some(Dot::new(tree.birth(), self.dots.actor))
    }

    /// The first durable anchor behind `after` in the order of the index. Hints are left out.
    pub fn next_anchor(&self, after: Option<AnchorId>) -> Option<AnchorId> {
        self.keydir.side.anchors_after(after).find(|anchor| self.partitions.owned().contains(&anchor.partition))
    }

    /// The upper 72 bits of the hashes of a partition's durable anchors, ascending from those whose upper half is `from`.
    pub fn anchor_hashes(&self, partition: u16, from: u64) -> impl Iterator<Item = u128> {
        let first = AnchorId { partition, hash: IndexHash { high: from, low: 0 } };
        let anchors = self.keydir.side.anchors_from(first).take_while(move |anchor| anchor.partition == partition);
        anchors.map(|anchor| anchor.hash.widen())
    }

    /// Whether a key with this hash has a durable record, which may be a tombstone.
    pub fn is_indexed(&self, partition: u16, hash: u128) -> bool {
        self.keydir.index.get(partition, IndexHash::of(hash)).is_some()
    }

    /// The record of an anchor, which has its name.
    pub fn anchor_record(&mut self, anchor: AnchorId) -> Option<ScanEntry> {
        let entry = self.keydir.index.get(anchor.partition, anchor.hash).filter(|entry| !entry.is_tombstone())?;
        Some(self.scan_entry(anchor.partition, &entry))
    }

    /// The number of durable records that hold no key: pages, anchors and empty collections.
    pub fn hidden_records(&self) -> u64 {
        self.hidden_keys().keys
    }

    /// The number of durable anchors, hints included.
    pub fn anchor_count(&self) -> usize {
        self.keydir.side.anchor_count()
    }
}

//! Storage for hinted handoff (Dynamo, DeCandia et al. 2007, section 4.6): objects kept until their target replica has
//! them.
//!
//! Each target node has its own hint partition, numbered after the cluster's partitions, with ordinary records, files
//! and index. A hint's *name* replaces its key's hash, so that one key can be stored for several targets and for this
//! node too. The name encodes the key's home partition and the target:
//!
//! ```text
//! hash of the key, its upper 58 bits │ partition of the key 14 │ zeros 8 │ target 48
//! ```
//!
//! The index holds the first 72 bits, and the rest is the same for all hints of a partition, so listing hints reads no
//! record. The target is in every record and file name, so no mapping is stored: a partition number belongs to its
//! target while any of its data is on disk. Among one target's hints, two keys of one partition that share 58 bits of
//! hash are not distinguished.
//!
//! **Dropping** a hint is not logged: the hint leaves the index, and its record disappears with its file. Until then
//! recovery finds it again. Recovery skips hints below the hint watermark that other nodes were given
//! (`gc::hint_watermark`). The rest are handed off again, which is idempotent.
//!
//! Invariant: a hint partition has one target, and a target has one hint partition.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus_object::{Clock, Dot};

use crate::Record;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::index::IndexHash;
use crate::log::instance::{Commit, LogInstance};
use crate::partition_files::{DIRECTORY, hints_path, partition_path};
use crate::read::ObjectFound;
use crate::recovery::MovedHint;

/// Bits of a node id.
const TARGET_BITS: u32 = 48;
const PARTITION_SHIFT: u32 = 56;
const PARTITION_BITS: u32 = 14;
const HASH_SHIFT: u32 = PARTITION_SHIFT + PARTITION_BITS;

/// The nodes that this core keeps hints for.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// The first hint partition; the others follow in the order of `slots`.
    first: u16,
    slots: Vec<HintSlot>,
    by_target: BTreeMap<u64, u16>,
    /// Hints dropped while log writes were in flight, with each instance's first commit after the drop. Nothing is
    /// stored under such a name until all earlier commits have ended.
    dropped: BTreeMap<u128, [u64; 2]>,
    /// While the store opens with a changed core count: the hints that now belong to this core, by name.
    pub(crate) moved: BTreeMap<u128, MovedHint>,
    /// Bytes of the records that `moved` was built from.
    pub(crate) moved_bytes: usize,
}

/// The state of one hint partition.
#[derive(Debug)]
pub(crate) struct HintSlot {
    /// `None` if the partition is free.
    target: Option<u64>,
    /// Keys that pending writes add.
    added: u64,
    /// The oldest version of any hint since the partition was last empty.
    pub(crate) oldest: Clock,
}

/// The name of a hint.
fn name_of(hash: u128, partition: u16, target: u64) -> u128 {
    assert!(partition < 1 << PARTITION_BITS, "the key is of a partition of the cluster");
    assert!(target < 1 << TARGET_BITS, "a node id has 48 bits");
    hash >> HASH_SHIFT << HASH_SHIFT | u128::from(partition) << PARTITION_SHIFT | u128::from(target)
}

/// The name of a hint, rebuilt from its index hash.
fn name_in_index(hash: IndexHash, target: u64) -> u128 {
    hash.widen() | u128::from(target)
}

/// The home partition of a hint's key. A hint's record has its name in place of the key's hash.
pub fn home_of(name: u128) -> u16 {
    (name >> PARTITION_SHIFT) as u16 & ((1 << PARTITION_BITS) - 1)
}

/// The node that a hint is kept for.
pub fn target_of(name: u128) -> u64 {
    name as u64 & ((1 << TARGET_BITS) - 1)
}

impl<D: Disk> Engine<D> {
    /// Returns the hint partition of a node (48-bit id), creating it if needed. `None` if the limit of hint partitions
    /// is reached.
    pub fn add_hint_partition(&mut self, target: u64) -> Option<u16> {
        assert!(!self.config.is_alone && target < 1 << TARGET_BITS, "hints are for other nodes of a cluster");
        if let Some(partition) = self.hint_partition(target) {
            return Some(partition);
        }
        let free = self.partitions.hints().zip(&self.hints.slots).find(|(_, slot)| slot.target.is_none());
        if free.is_none() && self.hints.slots.len() >= self.config.limits.hint_partitions_max {
            return None;
        }
        let partition = free.map(|(partition, _)| partition).or_else(|| self.grow_hints())?;
        self.hints.assign(partition, target);
        Some(partition)
    }

    /// The hint partition of a node.
    pub fn hint_partition(&self, target: u64) -> Option<u16> {
        self.hints.by_target.get(&target).copied()
    }

    /// The nodes for which this core has hints, ascending, with the number of hints.
    pub fn hint_targets(&self) -> impl Iterator<Item = (u64, u64)> {
        let counts = self.hints.by_target.keys().map(|target| (*target, self.hint_count(*target)));
        counts.filter(|(_, count)| *count > 0)
    }

    /// Number of hints for a node, including those that are not yet durable.
    pub fn hint_count(&self, target: u64) -> u64 {
        let Some(partition) = self.hint_partition(target) else { return 0 };
        self.keydir.index.len_in(partition) as u64 + self.hints.slot(partition).map_or(0, |slot| slot.added)
    }

    /// The key under which `key`'s hint for a node is stored, for [`Engine::versions`], [`Engine::merge`] and other
    /// methods that take a key. `None` if the node has no hint partition.
    pub fn hint_key<'a>(&self, key: &Key<'a>, target: u64) -> Option<Key<'a>> {
        let partition = self.hint_partition(target)?;
        Some(Key { bytes: key.bytes, partition, hash: name_of(key.hash, key.partition, target) })
    }

    /// Visits the nodes for which a hint of `key` is stored, ascending.
    #[inline(always)]
    pub fn hinted_for(&self, key: &Key<'_>, mut visit: impl FnMut(u64)) {
        if self.hints.by_target.is_empty() {
            return;
        }
        for target in self.hints.by_target.keys() {
            let hint = self.hint_key(key, *target).expect("the target has a partition");
            if self.has_hint(&hint) {
                visit(*target);
            }
        }
    }

    #[inline(never)]
    fn has_hint(&self, hint: &Key<'_>) -> bool {
        let is_pending = self.pending.get(hint.hash).is_some() || self.waiting_merges.is_waiting(hint.hash);
        is_pending || self.keydir.index.get(hint.partition, IndexHash::of(hint.hash)).is_some()
    }

    /// Visits at most `max` hints of a node in name order, starting at `from`, including those not yet durable. `visit`
    /// receives the key's home partition, the hint's name, and its newest dot.
    pub fn hints(&self, target: u64, from: u128, max: usize, mut visit: impl FnMut(u16, u128, Dot)) {
        let Some(partition) = self.hint_partition(target) else { return };
        let mut found: Vec<(u128, Dot)> = Vec::new();
        let mut next = Some((from >> 64) as u64);
        while let Some(high) = next.filter(|_| found.len() < max) {
            next = self.keydir.index.scan(partition, high, max.max(1), |entry| {
                let name = name_in_index(entry.hash, target);
                if name >= from {
                    found.push((name, self.keydir.dot_of(partition, &entry)));
                }
            });
        }
        let end = next.and(found.last()).map_or(u128::MAX, |(last, _)| *last);
        for (name, write) in self.pending.iter().filter(|(_, write)| write.partition == partition) {
            if (from..=end).contains(&name) {
                let dot = write.view().dot();
                match found.binary_search_by_key(&name, |(name, _)| *name) {
                    Ok(index) => found[index].1 = dot,
                    Err(index) => found.insert(index, (name, dot)),
                }
            }
        }
        debug_assert!(found.is_sorted_by(|(a, _), (b, _)| a < b), "hints are shown once, in the order of their names");
        found.truncate(max);
        found.into_iter().for_each(|(name, dot)| visit(home_of(name), name, dot));
    }

    /// Appends the key and the encoded object of the hint called `name`; `fetched` as for [`Engine::object_with`].
    pub fn hint_object(
        &mut self,
        target: u64,
        name: u128,
        fetched: Option<&Rc<Record>>,
        (key_out, object_out): (&mut Vec<u8>, &mut Vec<u8>),
    ) -> ObjectFound {
        let Some(partition) = self.hint_partition(target) else { return ObjectFound::Absent { after: None } };
        self.object_by_hash((partition, name), fetched, key_out, object_out)
    }

    /// Drops a hint after its handoff, and returns whether it did. `dot` is the newest dot that was delivered. The hint
    /// stays if its newest dot differs, or if a write or merge of it is pending.
    pub fn forget(&mut self, hint: &Key<'_>, dot: Dot) -> bool {
        assert!(self.partitions.is_hints(hint.partition), "only hints are dropped");
        assert_eq!(
            self.hint_partition(target_of(hint.hash)),
            Some(hint.partition),
            "the hint is in its target's partition"
        );
        if self.pending.get(hint.hash).is_some() || self.waiting_merges.is_waiting(hint.hash) {
            return false;
        }
        let (partition, hash) = (hint.partition, IndexHash::of(hint.hash));
        // Some siblings may have been purged since the hint was written.
        let known =
            self.keydir.index.get(partition, hash).map(|entry| self.keydir.versions_of_entry(partition, &entry));
        if known.and_then(|versions| versions.latest()).is_none_or(|latest| latest.dot != dot) {
            return false;
        }
        self.remove_entry(partition, hash);
        self.counts.hints_forgotten += 1;
        // An older record of the hint may still be in flight in the other instance.
        if !self.wal.is_quiet() {
            let first = [0, 1].map(|instance: usize| self.wal.instances[instance].next_ordinal());
            self.hints.dropped.insert(hint.hash, first);
        }
        true
    }

    /// Adds a hint partition without a target.
    fn grow_hints(&mut self) -> Option<u16> {
        let partition = self.partitions.add_hints()?;
        self.keydir.add_hints();
        self.partition_files.add_hints();
        self.hints.slots.push(HintSlot { target: None, added: 0, oldest: Clock::MAX });
        Some(partition)
    }

    /// Sets a hint partition's target from a file or record on disk. Returns false on a conflict with an earlier one.
    pub(crate) fn adopt_hints(&mut self, partition: u16, target: u64) -> bool {
        while !self.partitions.hints().contains(&partition) {
            if self.grow_hints().is_none() {
                return false;
            }
        }
        let known = self.hints.slot(partition).and_then(|slot| slot.target);
        match (known, self.hint_partition(target)) {
            (None, None) => self.hints.assign(partition, target),
            (Some(known), Some(other)) if (known, other) == (target, partition) => {}
            _ => return false,
        }
        true
    }

    /// Recounts the hints that pending writes add.
    pub(crate) fn recount_hints(&mut self) {
        self.hints.slots.iter_mut().for_each(|slot| slot.added = 0);
        let hints = self.pending.iter().filter(|(_, write)| self.partitions.is_hints(write.partition));
        let new = hints.filter(|(hash, write)| self.keydir.index.get(write.partition, IndexHash::of(*hash)).is_none());
        new.for_each(|(_, write)| self.hints.note_added(write.partition, true));
    }

    /// The path of a partition's file.
    pub(crate) fn partition_file_path(&self, partition: u16, number: u64) -> String {
        match self.hints.target(partition) {
            Some(target) => hints_path(&self.config.directory(), partition, target, number),
            None => partition_path(partition, number),
        }
    }

    /// The directories that hold partition files.
    pub(crate) fn partition_directories(&self) -> Vec<String> {
        let of_hints = (!self.hints.slots.is_empty()).then(|| self.config.directory());
        std::iter::once(DIRECTORY.to_owned()).chain(of_hints).collect()
    }
}

impl Hints {
    pub(crate) fn new(first: u16) -> Self {
        Self { first, ..Self::default() }
    }

    /// The state of a hint partition; `None` for a data partition.
    #[inline]
    fn slot(&self, partition: u16) -> Option<&HintSlot> {
        partition.checked_sub(self.first).map(|slot| &self.slots[usize::from(slot)])
    }

    /// The state of a hint partition; `None` for a data partition.
    #[inline]
    pub(crate) fn slot_mut(&mut self, partition: u16) -> Option<&mut HintSlot> {
        partition.checked_sub(self.first).map(|slot| &mut self.slots[usize::from(slot)])
    }

    /// The target of a hint partition that has records; `None` for a data partition.
    fn target(&self, partition: u16) -> Option<u64> {
        self.slot(partition).map(|slot| slot.target.expect("a partition with hints has a target"))
    }

    fn assign(&mut self, partition: u16, target: u64) {
        let known = self.slots[usize::from(partition - self.first)].target.replace(target);
        let other = self.by_target.insert(target, partition);
        assert!(known.is_none() && other.is_none(), "a partition for hints has one target, and a target one partition");
    }

    /// The name of the hint with this index hash; `None` in a data partition.
    pub(crate) fn name_of(&self, partition: u16, hash: IndexHash) -> Option<u128> {
        self.target(partition).map(|target| name_in_index(hash, target))
    }

    /// Counts a hint that a pending write adds, or uncounts it (`adds` false) when the write has become durable.
    pub(crate) fn note_added(&mut self, partition: u16, adds: bool) {
        if let Some(HintSlot { added, .. }) = self.slot_mut(partition) {
            *added = if adds { *added + 1 } else { added.saturating_sub(1) };
        }
    }

    /// Stops tracking dropped hints once no older write is in flight in `logs`.
    pub(crate) fn prune_dropped(&mut self, logs: &[LogInstance; 2]) {
        if !self.dropped.is_empty() {
            self.dropped.retain(|_, first| !logs.iter().zip(first).all(|(log, first)| log.is_durable_before(*first)));
        }
    }

    /// Whether a hint was dropped while older records of it may still be in flight.
    #[inline]
    pub(crate) fn is_drop_pending(&self, name: u128) -> bool {
        !self.dropped.is_empty() && self.dropped.contains_key(&name)
    }

    /// Whether a record that has become durable belongs to a hint that was dropped after it was written.
    #[inline]
    pub(crate) fn was_dropped(&self, name: u128, commit: Commit) -> bool {
        if self.dropped.is_empty() {
            return false;
        }
        let first = self.dropped.get(&name);
        first.is_some_and(|first| commit.ordinal < first[usize::from(commit.instance)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_says_all_and_the_index_has_what_is_not_the_same_for_all() {
        let hash = 0x0123_4567_89ab_cdef_1122_3344_5566_7788_u128;
        for (partition, target) in [(0, 1), (16_383, (1 << 48) - 1), (1027, 0xabc)] {
            let name = name_of(hash, partition, target);
            assert_eq!((home_of(name), target_of(name)), (partition, target));
            assert_eq!(name >> HASH_SHIFT, hash >> HASH_SHIFT);
            assert_eq!(name_in_index(IndexHash::of(name), target), name);
        }
    }
}

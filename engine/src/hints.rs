//! Hints: objects that this core keeps for other nodes, until those have them.
//!
//! Each target has a partition of its own, numbered from the number of the cluster's partitions on, whose records, files and
//! index are like any other's. A hint's *name* takes the place of its key's hash, so that the same key may be kept for several
//! nodes, and be this node's own as well; it says which partition of the cluster the key is of, and for whom it is kept:
//!
//! ```text
//! hash of the key, its upper 58 bits │ partition of the key 14 │ zeros 8 │ target 48
//! ```
//!
//! Of that the index knows the first 72 bits, and the rest is the same for all hints of a partition: whatever lists hints needs
//! no record. The target is in every record and in the names of files, so numbers need no list on disk: a number is its
//! target's as long as anything of it is on the disk. Two keys of one partition that share 58 bits of hash are not told apart
//! among the hints of a node.
//!
//! **Forgetting** is not written: a hint leaves the index, and its record goes when its file does. Until then a start finds it
//! again. What is so old that others were told that it is gone (`gc::hint_watermark`), the start passes over; the rest is handed over once more, which
//! changes nothing there.
//!
//! Invariant: a partition for hints has one target, and a target one partition.

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus_object::{Clock, Dot};

use crate::Record;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::index::IndexHash;
use crate::log::instance::Commit;
use crate::partition_files::{DIRECTORY, hints_path, partition_path};
use crate::read::ObjectFound;
use crate::recovery::MovedHint;

/// A node id has so many bits.
const TARGET_BITS: u32 = 48;
const PARTITION_SHIFT: u32 = 56;
const PARTITION_BITS: u32 = 14;
const HASH_SHIFT: u32 = PARTITION_SHIFT + PARTITION_BITS;

/// The nodes that this core keeps hints for.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// By the partitions' slots among those for hints; `None` is free.
    targets: Vec<Option<u64>>,
    by_target: BTreeMap<u64, u16>,
    /// Keys that pending writes add, by slot.
    added: Vec<u64>,
    /// The oldest version of any hint since there was none, by slot.
    oldest: Vec<Clock>,
    /// Names that were forgotten while something was in flight: of each instance the first commit that is not older. Nothing of
    /// them is stored before all older ones have ended.
    dropped: BTreeMap<u128, [u64; 2]>,
    /// While a store opens with another number of cores: the hints that belong to this core now, by name.
    pub(crate) moved: BTreeMap<u128, MovedHint>,
    /// Bytes of the records that this came from.
    pub(crate) moved_bytes: usize,
}

/// The name of a hint.
fn name_of(hash: u128, partition: u16, target: u64) -> u128 {
    assert!(partition < 1 << PARTITION_BITS, "the key is of a partition of the cluster");
    assert!(target < 1 << TARGET_BITS, "a node id has 48 bits");
    hash >> HASH_SHIFT << HASH_SHIFT | u128::from(partition) << PARTITION_SHIFT | u128::from(target)
}

/// The same, from what the index knows of it.
fn name_in_index(hash: IndexHash, target: u64) -> u128 {
    u128::from(hash.high) << 64 | u128::from(hash.low) << PARTITION_SHIFT | u128::from(target)
}

/// The partition of the key of a hint.
pub(crate) fn home_of(name: u128) -> u16 {
    (name >> PARTITION_SHIFT) as u16 & ((1 << PARTITION_BITS) - 1)
}

/// The node that a hint is kept for.
pub(crate) fn target_of(name: u128) -> u64 {
    name as u64 & ((1 << TARGET_BITS) - 1)
}

impl<D: Disk> Engine<D> {
    /// The partition for hints of a node (48 bits), made if there is none; `None` when there are as many as there may be.
    pub fn add_hint_partition(&mut self, target: u64) -> Option<u16> {
        assert!(!self.config.is_alone && target < 1 << TARGET_BITS, "hints are for other nodes of a cluster");
        if let Some(partition) = self.hint_partition(target) {
            return Some(partition);
        }
        let free = self.hints.targets.iter().position(Option::is_none);
        if free.is_none() && self.hints.targets.len() >= self.config.limits.hint_partitions_max {
            return None;
        }
        let partition = match free {
            Some(slot) => self.partitions.hints().start + u16::try_from(slot).expect("partitions are counted in u16"),
            None => self.grow_hints()?,
        };
        self.name_hints(partition, target);
        Some(partition)
    }

    /// The partition for hints of a node.
    pub fn hint_partition(&self, target: u64) -> Option<u16> {
        self.hints.by_target.get(&target).copied()
    }

    /// The name of the hint that the index knows by this hash; `None` in a partition of the cluster.
    pub(crate) fn name_of_hint(&self, partition: u16, hash: IndexHash) -> Option<u128> {
        let target = self.partitions.is_hints(partition).then(|| self.hints.targets[self.hint_slot(partition)])?;
        Some(name_in_index(hash, target.expect("a partition with hints has a target")))
    }

    /// Nodes for which this core keeps anything, ascending, and of how many keys.
    pub fn hint_targets(&self) -> impl Iterator<Item = (u64, u64)> {
        let counts = self.hints.by_target.keys().map(|target| (*target, self.hint_count(*target)));
        counts.filter(|(_, count)| *count > 0)
    }

    /// How many keys are kept for a node, with those that are not durable yet.
    pub fn hint_count(&self, target: u64) -> u64 {
        let Some(partition) = self.hint_partition(target) else { return 0 };
        self.keydir.index.len_in(partition) as u64 + self.hints.added[self.hint_slot(partition)]
    }

    /// A key's hint for a node, for [`Engine::versions`], [`Engine::merge`] and whatever else takes a key. `None` where the node
    /// has no partition for hints.
    pub fn hint_key<'a>(&self, key: &Key<'a>, target: u64) -> Option<Key<'a>> {
        let partition = self.hint_partition(target)?;
        Some(Key { bytes: key.bytes, partition, hash: name_of(key.hash, key.partition, target) })
    }

    /// Shows `visit` the nodes for which something of a key is kept, ascending.
    pub fn hinted_for(&self, key: &Key<'_>, mut visit: impl FnMut(u64)) {
        for target in self.hints.by_target.keys() {
            let hint = self.hint_key(key, *target).expect("the target has a partition");
            if self.has_hint(&hint) {
                visit(*target);
            }
        }
    }

    fn has_hint(&self, hint: &Key<'_>) -> bool {
        let is_pending = self.pending.get(hint.hash).is_some() || self.waiting_merges.is_waiting(hint.hash);
        is_pending || self.keydir.index.get(hint.partition, IndexHash::of(hint.hash)).is_some()
    }

    /// Shows `visit` at most `max` hints of a node, in the order of their names, from the first at or behind `from`: the
    /// partition of the key, the hint's name, and its newest dot. What is not durable yet is among them.
    pub fn hints(&self, target: u64, from: u128, max: usize, mut visit: impl FnMut(u16, u128, Dot)) {
        let Some(partition) = self.hint_partition(target) else { return };
        let mut found: Vec<(u128, Dot)> = Vec::new();
        let mut next = Some((from >> 64) as u64);
        while let Some(high) = next.filter(|_| found.len() < max) {
            next = self.keydir.index.scan(partition, high, max.max(1), |entry| {
                let name = name_in_index(entry.hash, target);
                if name >= from {
                    let (actor, _) = self.keydir.version_of(partition, &entry);
                    found.push((name, Dot::new(entry.clock, actor)));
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

    /// Appends the key of a hint that is known by its name, and its encoded object; `fetched` as for
    /// [`Engine::object_with`].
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

    /// Forgets a hint that was handed over. `dot` is the newest dot that was handed over: a hint with another one stays. It also
    /// stays while a write of it is in flight or waits to be merged. Returns whether it was forgotten.
    pub fn forget(&mut self, hint: &Key<'_>, dot: Dot) -> bool {
        assert!(self.partitions.is_hints(hint.partition), "only hints are forgotten");
        assert_eq!(
            self.hint_partition(target_of(hint.hash)),
            Some(hint.partition),
            "the hint is in its target's partition"
        );
        if self.pending.get(hint.hash).is_some() || self.waiting_merges.is_waiting(hint.hash) {
            return false;
        }
        let (partition, hash) = (hint.partition, IndexHash::of(hint.hash));
        // Siblings of it may have ended since it was written.
        let known =
            self.keydir.index.get(partition, hash).map(|entry| self.keydir.versions_of_entry(partition, &entry));
        if known.and_then(|versions| versions.latest()).is_none_or(|latest| latest.dot != dot) {
            return false;
        }
        self.remove_entry(partition, hash);
        self.counts.hints_forgotten += 1;
        // An older record of it may still be on its way in the other instance.
        if !self.wal.is_quiet() {
            let first = [0, 1].map(|instance: usize| self.wal.instances[instance].next_ordinal());
            self.hints.dropped.insert(hint.hash, first);
        }
        true
    }

    /// Lets go of forgotten names of which nothing older is on its way any more.
    pub(crate) fn prune_dropped_hints(&mut self) {
        if !self.hints.dropped.is_empty() {
            let logs = &self.wal.instances;
            let is_open = |first: &[u64; 2]| !logs.iter().zip(first).all(|(log, first)| log.is_durable_before(*first));
            self.hints.dropped.retain(|_, first| is_open(first));
        }
    }

    fn hint_slot(&self, partition: u16) -> usize {
        usize::from(partition - self.partitions.hints().start)
    }

    /// One more partition for hints, without a target.
    fn grow_hints(&mut self) -> Option<u16> {
        let partition = self.partitions.add_hints()?;
        self.keydir.add_hints();
        self.partition_files.add_hints();
        self.hints.targets.push(None);
        self.hints.added.push(0);
        self.hints.oldest.push(Clock::MAX);
        Some(partition)
    }

    fn name_hints(&mut self, partition: u16, target: u64) {
        let slot = self.hint_slot(partition);
        let known = self.hints.targets[slot].replace(target);
        let other = self.hints.by_target.insert(target, partition);
        assert!(known.is_none() && other.is_none(), "a partition for hints has one target, and a target one partition");
    }

    /// Notes the target of a partition for hints, as a file or a record on the disk says. False if another one says otherwise.
    pub(crate) fn adopt_hints(&mut self, partition: u16, target: u64) -> bool {
        while !self.partitions.hints().contains(&partition) {
            if self.grow_hints().is_none() {
                return false;
            }
        }
        let known = self.hints.targets[self.hint_slot(partition)];
        match (known, self.hint_partition(target)) {
            (None, None) => self.name_hints(partition, target),
            (Some(known), Some(other)) if (known, other) == (target, partition) => {}
            _ => return false,
        }
        true
    }

    /// A hint enters the index; this is its oldest version.
    pub(crate) fn note_oldest_hint(&mut self, partition: u16, oldest: Clock) {
        let slot = self.hint_slot(partition);
        let known = &mut self.hints.oldest[slot];
        *known = oldest.min(*known);
    }

    /// The oldest version of a hint that there was since there was none.
    pub(crate) fn oldest_hint_since_none(&self, partition: u16) -> Clock {
        self.hints.oldest[self.hint_slot(partition)]
    }

    /// There is none.
    pub(crate) fn reset_oldest_hint(&mut self, partition: u16) {
        let slot = self.hint_slot(partition);
        self.hints.oldest[slot] = Clock::MAX;
    }

    /// A pending write adds a key, or ceases to: it has become durable.
    pub(crate) fn note_added_hint(&mut self, partition: u16, adds: bool) {
        if self.partitions.is_hints(partition) {
            let slot = self.hint_slot(partition);
            let added = &mut self.hints.added[slot];
            *added = if adds { *added + 1 } else { added.saturating_sub(1) };
        }
    }

    /// Counts anew which hints pending writes add.
    pub(crate) fn recount_hints(&mut self) {
        self.hints.added.fill(0);
        let hints = self.pending.iter().filter(|(_, write)| self.partitions.is_hints(write.partition));
        let new = hints.filter(|(hash, write)| self.keydir.index.get(write.partition, IndexHash::of(*hash)).is_none());
        let slots: Vec<usize> = new.map(|(_, write)| self.hint_slot(write.partition)).collect();
        slots.into_iter().for_each(|slot| self.hints.added[slot] += 1);
    }

    /// The path of a partition's file.
    pub(crate) fn partition_file_path(&self, partition: u16, number: u64) -> String {
        if !self.partitions.is_hints(partition) {
            return partition_path(partition, number);
        }
        let target = self.hints.targets[self.hint_slot(partition)];
        let target = target.expect("a partition for hints that has records has a target");
        hints_path(&self.config.directory(), partition, target, number)
    }

    /// Where partitions' files are.
    pub(crate) fn partition_directories(&self) -> Vec<String> {
        let of_hints = (!self.hints.targets.is_empty()).then(|| self.config.directory());
        std::iter::once(DIRECTORY.to_owned()).chain(of_hints).collect()
    }
}

impl Hints {
    /// Whether a name was forgotten and older records of it may be on their way.
    #[inline]
    pub(crate) fn is_drop_pending(&self, name: u128) -> bool {
        !self.dropped.is_empty() && self.dropped.contains_key(&name)
    }

    /// Whether a record that has become durable is of a hint that was forgotten since it was written.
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

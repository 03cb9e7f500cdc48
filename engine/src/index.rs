//! The in-memory hash index of one core (Bitcask's keydir): each key's current version and its location.
//!
//! Each partition has a hash-ordered table of 24-byte slots (see `index/table.rs`). A slot holds 72 bits of the key's
//! keyed hash, not the key. The index cannot distinguish two keys of a partition that share these bits. Among n keys
//! some pair collides with probability n² / 2^73, about 10^-10 for a million, and the hash is keyed, so clients cannot
//! provoke it. Readers compare full keys.
//!
//! The index neither merges nor orders versions, and has no clock: an expired value is live here until its entry is
//! changed.
//!
//! Invariant: at most one entry per hash and partition; the counts equal a recount at any moment.

mod actors;
pub(crate) mod databases;
pub(crate) mod directory;
mod entry;
pub(crate) mod side_table;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod update;
pub(crate) mod versions;

pub use actors::{ACTOR_IN_SIDE_TABLE, ActorTable, ActorTableFull};
pub use entry::{
    ACTOR_SLOTS, Entry, Flags, GONE_CLASS, IndexHash, Place, SIZE_CLASS_UNIT_BYTES, SLOT_BYTES, TOMBSTONE_CLASS,
    class_bytes, size_class,
};
pub(crate) use table::{Slot, Table, fast_range};

pub(crate) use entry::PackedEntry;
use std::ops::Range;

use crate::partitions::Partitions;

/// One core's index over its partitions. All methods panic for a partition that it does not have.
pub struct Index {
    partitions: Partitions,
    tables: Vec<PartitionTable>,
    len: usize,
    /// Excludes hints, which are keys of other nodes.
    live: usize,
    slot_bytes: usize,
}

struct PartitionTable {
    table: Table<PackedEntry>,
    live: usize,
}

impl Index {
    /// An empty index over `partitions`.
    #[must_use]
    pub fn new(partitions: Range<u16>) -> Index {
        Index::over(&Partitions::new(partitions, u16::MAX))
    }

    /// An empty index over a core's data and hint partitions.
    pub(crate) fn over(partitions: &Partitions) -> Index {
        let tables = partitions.all().map(|partition| PartitionTable { table: Table::new(partition), live: 0 });
        Index { partitions: partitions.clone(), tables: tables.collect(), len: 0, live: 0, slot_bytes: 0 }
    }

    /// Adds a hint partition.
    pub(crate) fn add_hints(&mut self) {
        let partition = self.partitions.add_hints().expect("a hint partition number is free");
        self.tables.push(PartitionTable { table: Table::new(partition), live: 0 });
    }

    /// The partitions of the cluster that the index covers.
    #[must_use]
    pub fn partitions(&self) -> Range<u16> {
        self.partitions.owned()
    }

    /// The entry of `hash`, tombstones included.
    #[must_use]
    #[inline(always)]
    pub fn get(&self, partition: u16, hash: IndexHash) -> Option<Entry> {
        self.table(partition).table.get(hash).map(|slot| slot.unpack())
    }

    /// Prefetches for [`Index::get`]: first the chunk pointer, then (`is_near`) the slots.
    #[inline]
    pub(crate) fn prefetch(&self, partition: u16, hash: IndexHash, is_near: bool) {
        let table = &self.table(partition).table;
        if is_near {
            table.prefetch_slots(hash);
        } else {
            table.prefetch_chunk(hash);
        }
    }

    /// Makes room for `more` entries of `partition`, so that its table grows once.
    pub(crate) fn reserve(&mut self, partition: u16, more: usize) {
        let of = self.table_mut(partition);
        let bytes = of.table.bytes();
        of.table.reserve(more);
        let grown = of.table.bytes().wrapping_sub(bytes);
        self.slot_bytes = self.slot_bytes.wrapping_add(grown);
    }

    /// Shrinks a partition's table to its entries.
    pub(crate) fn fit(&mut self, partition: u16) {
        let of = self.table_mut(partition);
        let bytes = of.table.bytes();
        of.table.fit();
        let grown = of.table.bytes().wrapping_sub(bytes);
        self.slot_bytes = self.slot_bytes.wrapping_add(grown);
    }

    /// Stores `entry` and returns the one of the same hash that it replaced. Asserts that the
    /// fields of `entry` are in range.
    #[inline]
    pub fn insert(&mut self, partition: u16, entry: Entry) -> Option<Entry> {
        let packed = entry.pack();
        let table = &mut self.table_mut(partition).table;
        // A write has nearly always just looked its key up.
        if let Some(slot) = table.get_mut_if_found_before(entry.hash) {
            let old = std::mem::replace(slot, packed);
            self.account(partition, !old.is_tombstone(), !entry.is_tombstone());
            return Some(old.unpack());
        }
        let bytes = table.bytes();
        let old = table.insert(packed);
        let grown = table.bytes().wrapping_sub(bytes);
        self.account(partition, old.is_some_and(|old| !old.is_tombstone()), !entry.is_tombstone());
        self.len += usize::from(old.is_none());
        self.slot_bytes = self.slot_bytes.wrapping_add(grown);
        old.map(PackedEntry::unpack)
    }

    /// Stores `entry` if the key's entry has the same flags, and `is_older`. Returns the one that it replaced.
    #[inline(always)]
    pub(crate) fn replace_if(
        &mut self,
        partition: u16,
        entry: Entry,
        is_older: impl FnOnce(&Entry) -> bool,
    ) -> Option<Entry> {
        let slot = self.table_mut(partition).table.get_mut(entry.hash)?;
        let old = slot.unpack();
        if old.flags != entry.flags || !is_older(&old) {
            return None;
        }
        *slot = entry.pack();
        Some(old)
    }

    /// Stores `entry` in place of the key's entry. Neither is a tombstone (asserted), so no count changes.
    #[inline(always)]
    pub(crate) fn replace_live(&mut self, partition: u16, entry: Entry) {
        let slot = self.table_mut(partition).table.get_mut(entry.hash).expect("the key is indexed");
        assert!(!slot.is_tombstone() && !entry.is_tombstone(), "a tombstone would change the number of keys");
        *slot = entry.pack();
    }

    /// Removes the entry of `hash` and returns it.
    pub fn remove(&mut self, partition: u16, hash: IndexHash) -> Option<Entry> {
        let of = self.table_mut(partition);
        let bytes = of.table.bytes();
        let removed = of.table.remove(hash)?.unpack();
        let grown = of.table.bytes().wrapping_sub(bytes);
        self.account(partition, !removed.is_tombstone(), false);
        self.len -= 1;
        self.slot_bytes = self.slot_bytes.wrapping_add(grown);
        Some(removed)
    }

    /// Lets `change` alter the entry of `hash` in place, and returns the altered entry; `None` when
    /// there is no such entry. Asserts that the hash stays as it is.
    pub fn update(&mut self, partition: u16, hash: IndexHash, change: impl FnOnce(&mut Entry)) -> Option<Entry> {
        let slot = self.table_mut(partition).table.get_mut(hash)?;
        let mut entry = slot.unpack();
        let was_live = !entry.is_tombstone();
        change(&mut entry);
        assert!(entry.hash == hash, "an update leaves the hash as it is");
        *slot = entry.pack();
        self.account(partition, was_live, !entry.is_tombstone());
        Some(entry)
    }

    /// Raises the clock of the entry of `hash`, which exists (asserted).
    #[inline]
    pub(crate) fn advance(&mut self, partition: u16, hash: IndexHash, clock: annulus_object::Clock) {
        self.table_mut(partition).table.get_mut(hash).expect("the key is indexed").advance(clock);
    }

    /// Visits the entries of `partition` whose hash's upper 64 bits are at least `from`, in hash order, tombstones
    /// included. Stops after `max`, but never between entries with equal upper bits. Returns the next cursor, `None` at
    /// the end. An entry that is present throughout a scan is visited exactly once, however the table changes between
    /// calls.
    pub fn scan(&self, partition: u16, from: u64, max: usize, mut visit: impl FnMut(Entry)) -> Option<u64> {
        assert!(max > 0, "a scan that visits nothing does not advance");
        let mut last = None;
        for (visited, slot) in self.table(partition).table.iter_from(from).enumerate() {
            if visited >= max && last != Some(slot.high()) {
                return Some(slot.high());
            }
            last = Some(slot.high());
            visit(slot.unpack());
        }
        None
    }

    /// Removes the entries of `partition` for which `keep` returns false; returns how many.
    pub fn retain(&mut self, partition: u16, mut keep: impl FnMut(&Entry) -> bool) -> usize {
        let of = self.table_mut(partition);
        let (bytes, len, live) = (of.table.bytes(), of.table.len(), of.live);
        let mut live_left = 0;
        of.table.retain(|slot| {
            let kept = keep(&slot.unpack());
            live_left += usize::from(kept && !slot.is_tombstone());
            kept
        });
        of.live = live_left;
        let removed = len - of.table.len();
        assert!(live_left <= of.table.len(), "live entries are among those that are left");
        let grown = of.table.bytes().wrapping_sub(bytes);
        self.len -= removed;
        if !self.partitions.is_hints(partition) {
            self.live -= live - live_left;
        }
        self.slot_bytes = self.slot_bytes.wrapping_add(grown);
        removed
    }

    /// Removes every entry of `partition` and frees its table.
    pub fn clear_partition(&mut self, partition: u16) {
        self.retain(partition, |_| false);
        assert!(self.len_in(partition) == 0 && self.live_in(partition) == 0);
    }

    /// Removes every entry, and frees all tables.
    pub fn clear(&mut self) {
        for of in &mut self.tables {
            of.table.clear();
            of.live = 0;
        }
        (self.len, self.live, self.slot_bytes) = (0, 0, 0);
    }

    /// Picks a live entry that satisfies `is_wanted`, with its partition, using 64 `random` bits; `None` if there is
    /// none. `live_in` returns the number of such entries in a partition. Nearly uniform: an entry after a gap is
    /// somewhat likelier. Costs two passes over the partitions' counts, plus skipping unwanted entries.
    #[must_use]
    pub fn random(
        &self,
        random: u64,
        live_in: impl Fn(u16) -> usize,
        is_wanted: impl Fn(u16, &Entry) -> bool,
    ) -> Option<(u16, Entry)> {
        let mut rank = fast_range(random, self.partitions.owned().map(&live_in).sum());
        for partition in self.partitions.owned() {
            let live = live_in(partition);
            if rank < live {
                // Other bits than those that chose the partition.
                let position = random.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
                let around = self.table(partition).table.iter_around(position);
                let live = around.filter(|slot| !slot.is_tombstone()).map(|slot| slot.unpack());
                let mut wanted = live.filter(|entry| is_wanted(partition, entry));
                return Some((partition, wanted.next().expect("the partition has a live entry")));
            }
            rank -= live;
        }
        None
    }

    /// Entries, tombstones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Entries that are not tombstones, hints left out.
    #[must_use]
    pub fn live(&self) -> usize {
        self.live
    }

    /// Entries that are tombstones, hints left out.
    #[must_use]
    pub fn tombstones(&self) -> usize {
        let hints: usize = self.partitions.hints().map(|partition| self.len_in(partition)).sum();
        self.len - hints - self.live
    }

    /// Entries of `partition`, tombstones included.
    #[must_use]
    pub fn len_in(&self, partition: u16) -> usize {
        self.table(partition).table.len()
    }

    /// Entries of `partition` that are not tombstones.
    #[must_use]
    pub fn live_in(&self, partition: u16) -> usize {
        self.table(partition).live
    }

    /// Bytes of memory in use: all slots, filled or not, and the tables themselves.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.slot_bytes + self.tables.capacity() * size_of::<PartitionTable>()
    }

    #[inline(always)]
    fn table(&self, partition: u16) -> &PartitionTable {
        self.tables.get(self.partitions.slot(partition)).expect("the partition is this core's")
    }

    #[inline(always)]
    fn table_mut(&mut self, partition: u16) -> &mut PartitionTable {
        self.tables.get_mut(self.partitions.slot(partition)).expect("the partition is this core's")
    }

    #[inline(always)]
    fn account(&mut self, partition: u16, was_live: bool, is_live: bool) {
        if was_live != is_live {
            let of = self.table_mut(partition);
            of.live = of.live + usize::from(is_live) - usize::from(was_live);
            assert!(of.live <= of.table.len(), "live entries are among all entries");
            if !self.partitions.is_hints(partition) {
                self.live = self.live + usize::from(is_live) - usize::from(was_live);
            }
        }
    }
}

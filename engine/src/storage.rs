//! Stores, finds and releases the record of an index entry, in the memory store or in files.
//!
//! With memory durability an entry's place is a number in the memory store; otherwise it is an offset in a log
//! segment or a partition file. Other modules call this one instead of testing the durability. The exceptions are the
//! hot paths of `read` and `write`, and the entry points of work that needs files, such as a snapshot.
//!
//! Invariant: with files, each index entry is counted once, by the segment or partition that it points into.

use std::borrow::Cow;
use std::rc::Rc;

use annulus_object::{Clock, Dot};

use crate::config::Durability;
use crate::disk::Disk;
use crate::engine::{Engine, Key, keyed_hash};
use crate::error::Refusal;
use crate::format::record::{self, RecordFields, RecordRef};
use crate::index::update::{FieldsView, RecordLists};
use crate::index::{Entry, Flags, IndexHash, Place};
use crate::log::instance::Commit;
use crate::log::segments::Segments;
use crate::memory_store::Indexed;
use crate::partition_files::PartitionFiles;
use crate::read::{ReadCaches, ReadPlan, Record, plan};
use crate::write::KeyPresence;
use crate::write::fullness::SpaceCheck;

/// The store that has room for a new record.
#[derive(Clone, Copy)]
pub(crate) enum Destination {
    Memory,
    Log { instance: u8 },
}

impl<D: Disk> Engine<D> {
    /// True when nothing is logged.
    #[inline]
    pub(crate) fn is_memory(&self) -> bool {
        self.config.durability == Durability::Memory
    }

    /// Checks that there is room for a record of `bytes`, whose newest version is `value`, or a delete.
    #[inline(always)]
    pub(crate) fn destination_for(
        &mut self,
        bytes: usize,
        value: Option<&[u8]>,
        check: SpaceCheck,
    ) -> Result<Destination, Refusal> {
        if self.is_memory() {
            return Ok(Destination::Memory);
        }
        Ok(Destination::Log { instance: self.instance_for(bytes, value, check)? })
    }

    /// Stores a key's new record and makes it visible. Returns the commit that the reply has to wait for.
    #[inline(always)]
    pub(crate) fn store_record(
        &mut self,
        key: &Key<'_>,
        fields: &RecordFields<'_>,
        bytes: usize,
        destination: Destination,
        presence: &KeyPresence,
    ) -> Option<Commit> {
        match destination {
            Destination::Memory => {
                self.save_before_write(key);
                // The entry of a rewrite in a cache needs a flag.
                let old = presence.entry.filter(|_| fields.value_dot.is_none() || !self.evicts());
                // So does an empty collection, before and after.
                let old = old.filter(|old| {
                    !annulus_object::value::is_hidden(fields.value) && !self.keydir.is_entry_hidden(key.partition, old)
                });
                if !old.is_some_and(|old| self.memory_store.write_in_place(&mut self.keydir, key, fields, bytes, &old))
                {
                    self.enter_in_memory(key.partition, record::in_memory(fields));
                }
                None
            }
            Destination::Log { instance } => {
                let commit = self.append(key, fields, (bytes, instance), presence);
                self.wait_for_record(commit, fields)
            }
        }
    }

    /// Replaces an entry's record by the result of `rewrite`, if any. Returns false and does nothing if the record is
    /// in a file: only a compaction rewrites those.
    pub(crate) fn rewrite_now(
        &mut self,
        partition: u16,
        entry: &Entry,
        rewrite: impl FnOnce(&RecordRef<'_>) -> Option<Vec<u8>>,
    ) -> bool {
        if !self.is_memory() {
            return false;
        }
        if let Some(record) = rewrite(&self.record_in_memory(partition, entry, None)) {
            self.save_before_removal(partition, entry.hash);
            self.enter_in_memory(partition, record);
        }
        true
    }

    /// An entry's record, if it needs no disk read. A record of the memory store has no checksum.
    pub(crate) fn record_without_io(&mut self, partition: u16, entry: &Entry) -> Option<RecordRef<'_>> {
        if self.is_memory() {
            return Some(self.record_in_memory(partition, entry, None));
        }
        self.bytes_in_log_cache(entry).map(RecordRef::checked_before)
    }

    /// As [`Engine::stored_record`], for durable state only. The record cache is used only if the full `hash` is given.
    #[inline(always)]
    pub(crate) fn indexed_record<'a>(
        &'a mut self,
        (partition, entry): (u16, &Entry),
        hash: Option<u128>,
        wanted: &[Dot],
        fetched: Option<&'a Rc<Record>>,
    ) -> Result<RecordRef<'a>, ReadPlan> {
        if self.is_memory() {
            return Ok(self.record_in_memory(partition, entry, hash));
        }
        let ReadCaches { records: cache, log: log_cache, log_hits } = &mut self.caches;
        let (segments, partition_files) = (&self.wal.segments, &self.partition_files);
        let serves = |record: &RecordRef<'_>| {
            let has = |dot: &Dot| record.sibling(*dot).is_some_and(|sibling| sibling.value.is_some());
            IndexHash::of(record.hash()) == entry.hash && wanted.iter().all(has)
        };
        if let Some(record) = fetched.map(|fetched| fetched.view()).filter(serves) {
            return Ok(record);
        }
        let in_log = (!entry.place.is_cold()).then(|| segments.get(entry.place.file));
        if let Some((bytes, _)) = in_log.and_then(|segment| log_cache.bytes(&segment.log_cache, entry.place.offset())) {
            *log_hits += 1;
            return Ok(RecordRef::checked_before(bytes));
        }
        let cached = hash.and_then(|hash| cache.get(hash)).map(|bytes| RecordRef::checked_before(bytes));
        if let Some(record) = cached.filter(serves) {
            return Ok(record);
        }
        Err(plan(segments, partition_files, partition, entry))
    }

    /// As [`Engine::record_without_io`], but always with a checksum.
    pub(crate) fn checksummed_record(&mut self, partition: u16, entry: &Entry) -> Option<Cow<'_, [u8]>> {
        let has_checksum = !self.is_memory();
        let mut bytes = Cow::Borrowed(self.record_without_io(partition, entry)?.bytes());
        if !has_checksum {
            record::add_checksum(bytes.to_mut());
        }
        Some(bytes)
    }

    /// The memory at which an entry's record begins, if it needs no disk read. The record may lack its header.
    #[inline(always)]
    pub(crate) fn record_memory(&self, entry: &Entry) -> Option<&[u8]> {
        if self.is_memory() {
            return Some(self.memory_store.memory(entry.place.raw()));
        }
        self.bytes_in_log_cache(entry)
    }

    #[inline(always)]
    fn bytes_in_log_cache(&self, entry: &Entry) -> Option<&[u8]> {
        let segment = (!entry.place.is_cold()).then(|| self.wal.segments.get(entry.place.file))?;
        self.caches.log.bytes(&segment.log_cache, entry.place.offset()).map(|(bytes, _)| bytes)
    }

    pub(crate) fn is_in_partition_file(&self, entry: &Entry) -> bool {
        !self.is_memory() && entry.place.is_cold()
    }

    /// Whether a purged key keeps its index entry, to hide older records of the key from a recovery. The memory store
    /// has no older records, and a hint is always purged entirely.
    pub(crate) fn keeps_purged_entries(&self, partition: u16) -> bool {
        !self.is_memory() && !self.partitions.is_hints(partition)
    }

    /// Whether a deleted key needs a tombstone: a replica or the log could bring its value back.
    #[inline]
    pub(crate) fn needs_tombstones(&self) -> bool {
        !(self.is_memory() && self.config.is_alone)
    }

    /// Whether the disk has records that a flush marker deletes, ignoring the segments in `but`.
    pub(crate) fn hides_anything(&self, marker: Clock, but: &[u16]) -> bool {
        let in_files = self.partition_files.iter().filter_map(|(_, set)| set.min_clock()).min();
        !self.is_memory() && (self.wal.replayed_from(but) <= marker || in_files.is_some_and(|min| min <= marker))
    }

    /// Removes a key from the key directory, and releases its record.
    pub(crate) fn remove_entry(&mut self, partition: u16, hash: IndexHash) {
        self.save_before_removal(partition, hash);
        let entry = self.keydir.remove(partition, hash);
        self.release_record(partition, &entry);
    }

    /// Releases the record of an entry that has left the index: memory is freed, bytes in a file become garbage.
    #[inline]
    pub(crate) fn release_record(&mut self, partition: u16, entry: &Entry) {
        if self.is_memory() {
            self.memory_store.remove(entry.place.raw());
        } else {
            self.lost(partition, entry);
        }
    }

    /// Makes a stored record the key's newest. Returns its entry and the one that it replaced.
    #[inline]
    pub(crate) fn enter(
        &mut self,
        partition: u16,
        record: &FieldsView<'_>,
        place: Place,
        bytes: usize,
    ) -> (Entry, Option<Entry>) {
        let (entry, old) = self.keydir.insert(partition, record, place, bytes);
        if old.is_some_and(|old| old.is_gone() || old.flags.contains(Flags::HIDES)) {
            self.note_shadowed_records(partition, entry.hash);
        }
        if let Some(slot) = self.hints.slot_mut(partition) {
            slot.oldest = slot.oldest.min(record.dots().next().unwrap_or(record.dot).clock);
        }
        (entry, old)
    }

    /// Stores a key's newest record in the memory store and frees the previous one.
    pub(crate) fn enter_in_memory(&mut self, partition: u16, encoded: Vec<u8>) {
        if self.evicts() && RecordRef::checked_before(&encoded).has_value_dots() {
            return self.enter_rewrite(partition, encoded);
        }
        self.enter_record(partition, encoded);
    }

    /// As [`Engine::enter_in_memory`], for any record as it is. Returns its entry.
    #[inline]
    pub(crate) fn enter_record(&mut self, partition: u16, encoded: Vec<u8>) -> Entry {
        let record = RecordRef::checked_before(&encoded);
        self.index_name(&record);
        let (lists, bytes) = (RecordLists::of(&record), record.total_bytes());
        let view = FieldsView::of_record(&record, &lists);
        let place = Place::from_raw(self.memory_store.insert(encoded));
        let (entry, old) = self.enter(partition, &view, place, bytes);
        if let Some(old) = old {
            assert!(old.place != place, "a record is stored before the one that it replaces goes");
            self.memory_store.remove(old.place.raw());
        }
        entry
    }

    /// An entry's record in the memory store. `hash` is the key's full hash, if known.
    #[inline]
    pub(crate) fn record_in_memory(&mut self, partition: u16, entry: &Entry, hash: Option<u128>) -> RecordRef<'_> {
        let (actor, floor) = self.keydir.version_of(partition, entry);
        let indexed = Indexed { partition, dot: Dot::new(entry.clock, actor), floor };
        let hash = hash.or_else(|| self.hints.name_of(partition, entry.hash));
        self.memory_store
            .get(entry.place.raw(), indexed, |key| hash.unwrap_or_else(|| keyed_hash(&self.config.hash_key, key)))
    }

    /// Accounts for an entry added to the index, in its segment or partition.
    #[inline(always)]
    pub(crate) fn gained(&mut self, partition: u16, entry: &Entry) {
        gained(&mut self.wal.segments, &mut self.partition_files, partition, entry);
    }

    /// Accounts for an entry removed from the index, in its segment or partition.
    #[inline(always)]
    pub(crate) fn lost(&mut self, partition: u16, entry: &Entry) {
        lost(&mut self.wal.segments, &mut self.partition_files, partition, entry);
    }

    /// Changes an index entry, and accounts for its new place or size. Returns the changed entry.
    pub(crate) fn update_entry(&mut self, partition: u16, entry: &Entry, change: impl FnOnce(&mut Entry)) -> Entry {
        let updated = self.keydir.index.update(partition, entry.hash, change).expect("the key is indexed");
        self.lost(partition, entry);
        self.gained(partition, &updated);
        updated
    }

    /// The generation of a file number: the segment's sequence or the partition file's id. `None` if the number is
    /// unused.
    pub(crate) fn file_use(&self, partition: u16, file: u16) -> Option<u64> {
        file_use(&self.wal.segments, &self.partition_files, partition, file)
    }

    /// The number of index entries that the files account for. Between index updates it equals the index's length.
    pub(crate) fn counted_entries(&self) -> u64 {
        let in_log =
            self.wal.segments.iter().map(|(_, segment)| u64::from(segment.live) - u64::from(segment.has_flush_marker));
        in_log.sum::<u64>() + self.partition_files.iter().map(|(_, set)| set.live()).sum::<u64>()
    }

    /// Approximate bytes of the records that the index points to, in the log and in partition files.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.wal.segments.live_bytes() + self.partition_files.live_bytes()
    }

    /// Drops all data of one of this core's data partitions. No write to it may be in flight (asserted).
    ///
    /// Its records are soon removed from disk (`compaction::dropped_partitions`). A restart before that recovers them.
    pub fn drop_partition(&mut self, partition: u16) {
        assert!(self.partitions.owned().contains(&partition), "hints are dropped one by one");
        assert!(!self.is_arriving(partition), "a partition is not dropped while it is being received");
        self.views.lose_partition(partition);
        self.redo.forget_partition(partition);
        self.drop_entries(partition, |_| true);
        self.gc.set_horizon(partition, Clock::ZERO);
        if !self.is_memory() {
            self.schedule_cleanup(partition);
        }
        assert!(!self.has_any(partition), "a partition that was given up is empty");
    }

    /// Removes the entries of a partition that `goes` selects, and releases their records.
    pub(crate) fn drop_entries(&mut self, partition: u16, goes: impl Fn(&Entry) -> bool) {
        let is_memory = self.is_memory();
        let has_dropped = self.keydir.retain(partition, |entry| {
            let goes = goes(entry);
            if goes && is_memory {
                self.memory_store.remove(entry.place.raw());
            } else if goes {
                lost(&mut self.wal.segments, &mut self.partition_files, partition, entry);
            }
            !goes
        });
        if has_dropped {
            self.keydir.rebuild_tree(partition);
        }
    }
}

/// As [`Engine::file_use`], for callers that borrow the engine's fields separately.
pub(crate) fn file_use<F>(segments: &Segments<F>, files: &PartitionFiles<F>, partition: u16, file: u16) -> Option<u64> {
    if file < Place::LOG_FILES {
        return segments.sequence(file);
    }
    files.set(partition).get(file).map(|file| file.id)
}

/// As [`Engine::gained`], for callers that borrow the engine's fields separately.
#[inline(always)]
pub(crate) fn gained<F>(segments: &mut Segments<F>, files: &mut PartitionFiles<F>, partition: u16, entry: &Entry) {
    if entry.place.is_cold() {
        files.set_mut(partition).gained(entry.live_class());
    } else {
        segments.gained(entry.place.file, entry.live_class());
    }
}

/// As [`Engine::lost`], for callers that borrow the engine's fields separately.
#[inline(always)]
fn lost<F>(segments: &mut Segments<F>, files: &mut PartitionFiles<F>, partition: u16, entry: &Entry) {
    if entry.place.is_cold() {
        files.set_mut(partition).lost(entry.live_class());
    } else {
        segments.lost(entry.place.file, entry.live_class());
    }
}

//! Records that cannot be read, and their repair from other replicas.
//!
//! A damaged record has lost its bytes, not its versions: the index and the Merkle tree keep its dots. So the replica
//! stays complete, and the GC horizon never makes the key look deleted. The repair writes the same versions again, with
//! another replica's values.
//!
//! ```text
//! a read, the scrub or a compaction finds it ──▶ listed ──▶ a merge brings all its values ──▶ written anew ──▶ the bad bytes go
//!                                                   └─────▶ or the key is replaced or deleted ─────────────────────┘
//! ```
//!
//! The list is in memory and bounded. Records that are not on it are found again, at the latest by the compaction of
//! their file.
//!
//! Invariant: a file with damage is removed only when the index points at none of its bad bytes.

use std::collections::BTreeMap;

use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::frame::BLOCK_BYTES;
use crate::index::{Entry, Flags, IndexHash, Place};
use crate::log::instance::{LARGE, SMALL};

/// The maximum number of damaged records that a core lists.
const RECORDS_MAX: usize = 16_384;
/// The time between two reviews of the list.
const REVIEW_US: u64 = 100_000;

/// The damaged records of a core.
#[derive(Debug, Default)]
pub(crate) struct Damage {
    /// By partition and key: where the record lies, and in which use of that file.
    records: BTreeMap<(u16, IndexHash), (Place, Option<u64>)>,
    next_review_us: u64,
}

impl Damage {
    pub(crate) fn has_room(&self) -> bool {
        self.records.len() < RECORDS_MAX
    }

    /// Whether a partition has a listed record.
    pub(crate) fn is_in_partition(&self, partition: u16) -> bool {
        self.first_partition_from(partition) == Some(partition)
    }

    /// Takes a key's record off the list.
    pub(crate) fn remove(&mut self, partition: u16, hash: IndexHash) {
        self.records.remove(&(partition, hash));
    }

    fn first_partition_from(&self, from: u16) -> Option<u16> {
        self.records.range((from, IndexHash::of(0))..).next().map(|((partition, _), _)| *partition)
    }
}

impl<D: Disk> Engine<D> {
    /// Whether the newest durable record of a key is known to be unreadable.
    pub fn is_damaged(&self, key: &Key<'_>) -> bool {
        self.damaged_entry(key.partition, IndexHash::of(key.hash)).is_some()
    }

    /// The first of the core's own partitions, at or after `from`, with damaged records or files.
    pub fn damaged_partition_from(&self, from: u16) -> Option<u16> {
        let owned = self.partitions.owned();
        let listed = self.damage.first_partition_from(from).filter(|partition| owned.contains(partition));
        if self.partition_files.totals().damaged == 0 {
            return listed;
        }
        let mut before = from.max(owned.start)..listed.unwrap_or(owned.end);
        before.find(|partition| self.partition_files.set(*partition).damaged).or(listed)
    }

    /// The hashes (upper 72 bits) of a partition's keys with damaged records, ascending from `from`.
    pub fn damaged_keys(&self, partition: u16, from: u128) -> impl Iterator<Item = u128> {
        let range = (partition, IndexHash::of(from))..=(partition, IndexHash::of(u128::MAX));
        self.damage.records.range(range).map(|((_, hash), _)| hash.widen())
    }

    /// Allows a compaction to replace a partition's damaged files: the caller knows that no operator needs them. Does
    /// nothing while a record of the partition awaits repair.
    pub fn discard_damaged_files(&mut self, partition: u16) {
        let waits = self.damage.is_in_partition(partition) || !self.damage.has_room();
        if self.partition_files.set(partition).damaged && !waits {
            let set = self.partition_files.set_mut(partition);
            set.must_compact |= !std::mem::replace(&mut set.is_repaired, true);
            self.pacing.compacts_purged = true;
        }
    }

    /// Partitions with damaged records or files.
    pub(crate) fn partitions_damaged(&self) -> u64 {
        let next = |partition: &u16| self.damage.first_partition_from(partition.checked_add(1)?);
        let listed = std::iter::successors(self.damage.first_partition_from(0), next);
        let in_log_only = listed.filter(|partition| !self.partition_files.set(*partition).has_bad_bytes()).count();
        self.partition_files.totals().damaged + in_log_only as u64
    }

    /// Lists the record at a place, if it still is its key's newest.
    pub(crate) fn list_damaged(&mut self, partition: u16, hash: IndexHash, place: Place) {
        if self.damage.has_room() && self.keydir.index.get(partition, hash).is_some_and(|entry| entry.place == place) {
            self.damage.records.insert((partition, hash), (place, self.file_use(partition, place.file)));
        }
    }

    /// Marks the file of a place as damaged. Its next compaction reads only the records that the index names.
    pub(crate) fn mark_file_damaged(&mut self, partition: u16, place: Place) {
        if place.is_cold() {
            let set = self.partition_files.set_mut(partition);
            (set.damaged, set.is_repaired) = (true, false);
        } else {
            self.mark_segment_damaged(place.file);
        }
    }

    fn mark_segment_damaged(&mut self, segment: u16) {
        if !std::mem::replace(&mut self.wal.segments.get_mut(segment).damaged, true) {
            self.append_behind_damage(segment);
        }
    }

    /// Schedules a damaged file to be replaced once none of its records awaits repair. The index still knows every
    /// record's place; recovery would have to find them through the damaged headers, footers and lengths.
    pub(crate) fn schedule_rewrite(&mut self, partition: u16, file: u16) {
        if file < Place::LOG_FILES {
            self.mark_segment_damaged(file);
            self.pacing.force_flush_through = self.pacing.force_flush_through.max(self.wal.segments.get(file).sequence);
        } else {
            self.partition_files.set_mut(partition).needs_rewrite = true;
        }
    }

    /// Appends an empty frame, because recovery would take a damaged last frame for a torn write and not report it.
    fn append_behind_damage(&mut self, segment: u16) {
        let may_write = !self.failures.read_only && !self.failures.awaits_incarnation && !self.closing;
        let log =
            self.wal.instances.iter_mut().find(|log| log.active_file().or(log.sealed.back().copied()) == Some(segment));
        if let Some(log) =
            log.filter(|log| may_write && log.is_quiet() && log.room(&self.wal.segments) >= BLOCK_BYTES as u64)
        {
            log.append_empty(self.now_us);
        }
    }

    /// The partitions and entries of the listed records in a segment of the log.
    pub(crate) fn damaged_in_segment(&self, segment: u16) -> impl Iterator<Item = (u16, Entry)> {
        let listed = self.damage.records.iter().filter(move |(_, (place, _))| place.file == segment);
        listed.filter_map(|((partition, hash), _)| Some((*partition, self.damaged_entry(*partition, *hash)?)))
    }

    /// Whether a segment has a listed record that another replica can repair. No replica has a purged key.
    pub(crate) fn waits_for_repair(&self, segment: u16) -> bool {
        self.damaged_in_segment(segment).any(|(_, entry)| !entry.is_gone())
    }

    /// Lists the records of a partition that lie at bad places; returns how many there are.
    pub(crate) fn list_damaged_at(&mut self, partition: u16, is_bad: impl Fn(Place) -> bool) -> usize {
        let mut found = Vec::new();
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
            if is_bad(entry.place) && found.len() < RECORDS_MAX {
                found.push((entry.hash, entry.place));
            }
        });
        found.iter().for_each(|(hash, place)| self.list_damaged(partition, *hash, *place));
        found.len()
    }

    /// The entry of a key while it points at a listed record.
    pub(crate) fn damaged_entry(&self, partition: u16, hash: IndexHash) -> Option<Entry> {
        let listed = *self.damage.records.get(&(partition, hash))?;
        let is_listed = |entry: &Entry| (entry.place, self.file_use(partition, entry.place.file)) == listed;
        self.keydir.index.get(partition, hash).filter(is_listed)
    }

    /// Takes rewritten records off the list, and resumes the work that waited for them.
    pub(crate) fn review_damage(&mut self) {
        if self.now_us < self.damage.next_review_us {
            return;
        }
        self.damage.next_review_us = self.now_us + REVIEW_US;
        let listed: Vec<(u16, IndexHash)> = self.damage.records.keys().copied().collect();
        // Damage that awaits repair may block log flushes.
        let can_flush_all_segments = |instance| {
            self.flushable_segments(instance).count() == self.wal.instances[usize::from(instance)].sealed.len()
        };
        let may_force_flush = !listed.is_empty()
            && self.may_flush_log()
            && can_flush_all_segments(SMALL)
            && can_flush_all_segments(LARGE);
        for &(partition, hash) in &listed {
            match self.damaged_entry(partition, hash) {
                // Flush the record, or the older ones that it shadows, out of the log: see `compaction::placeholders`.
                Some(entry)
                    if entry.is_gone() && (!entry.place.is_cold() || entry.clock >= self.wal.replayed_from(&[])) =>
                {
                    if may_force_flush && self.pacing.dropped_partitions.is_none() {
                        self.schedule_cleanup(partition);
                    }
                }
                Some(entry) if entry.is_gone() => self.drop_damaged_purged(partition, &entry),
                Some(_) => {}
                None => self.damage.remove(partition, hash),
            }
        }
        if self.damage.records.len() < listed.len() {
            self.resume_index_build();
        }
        if !listed.is_empty() && self.damage.records.is_empty() {
            tracing::info!(core = self.config.core, "all damaged records that were found are repaired or replaced");
        }
        if self.partition_files.totals().damaged > 0 {
            self.partitions.hints().for_each(|partition| self.discard_damaged_files(partition));
            self.pacing.compacts_purged |=
                self.partition_files.iter().any(|(_, set)| set.needs_rewrite && set.may_compact());
        }
        self.resume_suspended_flush();
    }

    /// Drops the damaged record of a purged key, which no replica can repair. It shadows only older records in its
    /// partition's files, and recovery learns of it from their footers until a compaction replaces all of them at once.
    fn drop_damaged_purged(&mut self, partition: u16, entry: &Entry) {
        assert!(entry.place.is_cold(), "a start would not know of a damaged record in the log");
        self.pacing.compacts_purged = true;
        self.damage.remove(partition, entry.hash);
        self.keydir.index.remove(partition, entry.hash);
        self.lost(partition, entry);
        if entry.flags.contains(Flags::EXTRA) {
            assert!(self.keydir.side.remove(partition, entry.hash), "an entry with the flag has a row");
        }
    }
}

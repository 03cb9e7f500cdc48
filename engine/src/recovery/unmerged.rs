//! Keys whose state is the merge of several concurrent records.
//!
//! A running store writes records that include the key's earlier state. But a write that was reported as failed may
//! still be on disk, as may a dropped hint, or a record that was restored beside others. Recovery *joins* such records:
//! it reads their values and appends the whole state to the log as one record, which is durable before the store opens.
//! Until then the old records stay in place, so a crash meanwhile changes nothing. No other work runs at that time, so
//! log flushes and compactions can assume one record per key. The cost is that a store with such keys cannot open while
//! the disk accepts no writes at all; on a full disk, the segment reserved for deletes takes the records.
//!
//! Invariant: once a store is open, every key's state is in the one record that the index names.

use std::collections::BTreeMap;

use annulus_object::{Clock, Database, Dot, SiblingRef, Version};
use smallvec::SmallVec;

use super::Corruption;
use crate::Error;
use crate::disk::{Disk, File};
use crate::engine::{Engine, Key};
use crate::format::record::{self, RecordRef};
use crate::index::update::FieldsView;
use crate::index::versions::Versions;
use crate::index::{Entry, IndexHash, Place, class_bytes};
use crate::log::instance::{LARGE, SMALL};
use crate::write::merge::{fields_of, highest_dot, without_idle_expiry};
use crate::write::oldest_clock;

/// A record's place and maximum length.
type RecordLocation = (Place, usize);

/// The unmerged keys, and the locations of the records that hold parts of their state.
pub(crate) type UnmergedKeys = BTreeMap<(u16, IndexHash), Vec<RecordLocation>>;

/// The index's view of versions that no record has in this form yet.
fn view_of(hash: u128, database: Database, versions: &Versions) -> FieldsView<'_> {
    let latest = versions.latest();
    FieldsView {
        hash,
        dot: latest.map_or_else(|| highest_dot(&versions.context), |latest| latest.dot),
        floor: versions.context.floor(),
        expires_at_ms: 0,
        ends_at_ms: 0,
        context: versions.context.entries(),
        siblings: Some(&versions.siblings),
        is_tombstone: versions.siblings.iter().all(|version| version.deletes),
        database: if latest.is_some() { database } else { Database::ZERO },
        has_field_expiries: false,
    }
}

impl<D: Disk> Engine<D> {
    /// Merges a record into an entry that is concurrent with it.
    pub(super) fn note_unmerged(&mut self, partition: u16, old: &Entry, view: &FieldsView<'_>, found: RecordLocation) {
        let old_place = (old.place, class_bytes(old.size_class));
        let mut merged = self.keydir.versions_of_entry(partition, old);
        merged.merge(&view.versions());
        self.recovery.unmerged.entry((partition, old.hash)).or_insert_with(|| vec![old_place]).push(found);
        // A tombstone does not record its key's database.
        let database = view.database.max(self.keydir.database_of(partition, old));
        self.enter_versions(partition, (view.hash, database), &merged, found);
        debug_assert!(self.has_merged(partition, view), "the index has the state that all records say together");
    }

    /// Takes the siblings that a FLUSHALL has deleted out of an entry that has others, too.
    pub(super) fn drop_siblings_below_marker(&mut self, partition: u16, entry: &Entry, marker: Clock) {
        let mut versions = self.keydir.versions_of_entry(partition, entry);
        if versions.siblings.first().is_none_or(|oldest| oldest.dot.clock > marker) {
            return;
        }
        versions.apply_flush_all(marker);
        let found = (entry.place, class_bytes(entry.size_class));
        self.recovery.unmerged.entry((partition, entry.hash)).or_insert_with(|| vec![found]);
        let hash = entry.hash.widen();
        self.enter_versions(partition, (hash, self.keydir.database_of(partition, entry)), &versions, found);
    }

    /// Merges only some of a record's versions. If they become the key's state, they get a record of their own.
    pub(super) fn merge_part(&mut self, partition: u16, view: &FieldsView<'_>, part: &Versions, found: RecordLocation) {
        let (place, bytes) = found;
        self.merge_version(partition, &view_of(view.hash, view.database, part), place, bytes);
        let hash = IndexHash::of(view.hash);
        if self.keydir.index.get(partition, hash).is_some_and(|entry| entry.place == place) {
            self.recovery.unmerged.entry((partition, hash)).or_insert_with(|| vec![found]);
        }
    }

    fn enter_versions(
        &mut self,
        partition: u16,
        (hash, database): (u128, Database),
        versions: &Versions,
        (place, bytes): RecordLocation,
    ) {
        self.enter(partition, &view_of(hash, database, versions), place, bytes);
    }

    /// Joins the records of every unmerged key. With `moves` (a migration), the key is first removed from the index,
    /// because its records are in logs that will be deleted.
    pub(super) async fn merge_unmerged(&mut self, moves: bool) -> Result<(), Error> {
        let keys = std::mem::take(&mut self.recovery.unmerged);
        if keys.is_empty() {
            return Ok(());
        }
        tracing::warn!(core = self.config.core, keys = keys.len(), "recovery merges keys that have several records");
        for ((partition, hash), places) in keys {
            // FLUSHALL may have deleted it.
            if let Some(entry) = self.keydir.index.get(partition, hash) {
                self.join_records((partition, &entry), &places, moves).await?;
            }
        }
        self.write_waiting_frames(SMALL).await?;
        self.write_waiting_frames(LARGE).await
    }

    async fn join_records(
        &mut self,
        (partition, entry): (u16, &Entry),
        places: &[RecordLocation],
        moves: bool,
    ) -> Result<(), Error> {
        let versions = self.keydir.versions_of_entry(partition, entry);
        let (mut records, mut unreadable) = (Vec::new(), None);
        for found in places {
            match self.read_record((partition, entry.hash), *found).await? {
                Some(bytes) => records.push(bytes),
                None => unreadable = Some(*found),
            }
        }
        let records: Vec<RecordRef<'_>> = records.iter().map(|bytes| RecordRef::checked_before(bytes)).collect();
        let find = |dot: Dot| records.iter().find_map(|record| record.siblings().find(|sibling| sibling.dot == dot));
        let live = |version: &Version| match find(version.dot) {
            Some(sibling) => Some(without_idle_expiry(sibling)),
            None => version.deletes.then_some(version.tombstone()),
        };
        let siblings: Option<SmallVec<[SiblingRef<'_>; 4]>> = versions.siblings.iter().map(live).collect();
        let (Some(siblings), Some(first)) = (siblings, records.first()) else {
            let lost = unreadable.expect("records that were read have what they were found to have");
            self.note_lost((partition, entry), (lost, moves), "a record of several of a key cannot be read");
            return Ok(());
        };
        let key = Key { bytes: first.key(), partition, hash: first.hash() };
        let mut body = Vec::new();
        let fields = fields_of(&key, &siblings, &versions.context, &mut body);
        let Ok(bytes) = self.check_length(&fields) else {
            self.note_lost((partition, entry), (places[0], moves), "the siblings of a key are too long for one record");
            return Ok(());
        };
        let instance = if bytes <= self.config.limits.small_record_bytes_max { SMALL } else { LARGE };
        if !self.wal.instances[usize::from(instance)].has_room(bytes, &self.config.limits) {
            self.write_waiting_frames(instance).await?;
        }
        if moves {
            self.keydir.index.remove(partition, entry.hash);
            self.keydir.side.remove(partition, entry.hash);
        }
        let log = &mut self.wal.instances[usize::from(instance)];
        let (_, place) = log.append(bytes, oldest_clock(&fields), 0, &self.config.limits);
        record::encode(&fields, place);
        let joined = Versions::of_record(&RecordRef::checked_before(place));
        assert!(joined.includes(&versions), "the new record says all that the old ones said");
        self.recovery.report.joined += 1;
        Ok(())
    }

    /// Reads a record again that recovery has seen; `None` if it is no longer readable.
    pub(super) async fn read_record(
        &self,
        (partition, hash): (u16, IndexHash),
        (place, bytes): RecordLocation,
    ) -> Result<Option<Vec<u8>>, Error> {
        let (file, path, length) = self.file_of(partition, place);
        let start = place.offset() & !4095;
        let end = (place.offset() + bytes as u64).next_multiple_of(4096).min(length);
        let mut read: Vec<u8> = Vec::new();
        while start + (read.len() as u64) < end {
            let at = start + read.len() as u64;
            let step = usize::try_from(end - at).unwrap_or(usize::MAX).min(self.config.limits.recovery_read_bytes);
            let part = file.read_at(at, step).await.map_err(Error::at(&path))?;
            if part.is_empty() {
                break;
            }
            read.extend_from_slice(part.as_slice());
        }
        let from = usize::try_from(place.offset() - start).expect("below a block");
        let record = read.get(from..).and_then(|bytes| RecordRef::check(bytes).ok());
        let record = record.filter(|record| IndexHash::of(record.hash()) == hash);
        Ok(record.map(|record| record.bytes().to_vec()))
    }

    pub(super) fn file_of(&self, partition: u16, place: Place) -> (D::File, String, u64) {
        if place.is_cold() {
            let file = self.partition_files.set(partition).file(place.file);
            return (file.file.clone(), file.path.clone(), file.bytes);
        }
        let segment = self.wal.segments.get(place.file);
        (segment.file.clone(), segment.path.clone(), segment.bytes)
    }

    /// Reports a key whose state cannot be reassembled. Reads of it fail from now on, and its records stay in place.
    fn note_lost(
        &mut self,
        (partition, entry): (u16, &Entry),
        ((place, _), moves): (RecordLocation, bool),
        what: &'static str,
    ) {
        let (_, path, _) = self.file_of(partition, place);
        self.recovery.report.corruption.push(Corruption { path, offset: place.offset(), what });
        self.partition_files.set_mut(partition).damaged = true;
        if !moves {
            self.update_entry(partition, entry, |entry| entry.place = place);
        } else if place.is_cold() {
            // A record in an old log is copied from the entry's place; one in a partition file is not counted yet.
            self.keydir.index.update(partition, entry.hash, |entry| entry.place = place);
        }
    }
}

//! The read path: pending writes → index → memory store, log cache or record cache → disk.
//!
//! A record from disk is verified (checksum, key, version) before it is returned. Its segment is pinned during the
//! read. The read returns the key's state as of the lookup, regardless of later writes.
//!
//! Invariant (I8): bytes with a bad checksum are never returned.

pub(crate) mod cache;
mod found;
pub(crate) mod log_cache;
mod names;
mod objects;
mod scan;

use std::ops::Range;
use std::rc::Rc;

use crate::ReadError;
use crate::admission::Wait;
use crate::base::prefetch::prefetch_bytes;
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Completion, Disk, File, OperationId};
use crate::engine::{Engine, Event, Key};
use crate::format::record::RecordRef;
use crate::index::side_table::EXPIRY_MS_MAX;
use crate::index::{Entry, Flags, IndexHash, Place, class_bytes};
use crate::log::instance::Commit;
use crate::log::segments::Segments;
use crate::partition_files::PartitionFiles;
use crate::read::cache::Cache;
use crate::read::log_cache::LogCache;
use crate::storage::file_use;

pub use found::{Description, Found, ReadPlan, Record, ScanBatch, ScanEntry};
pub use names::NameRead;
pub use objects::ObjectFound;
pub(crate) use objects::{expiries_in, siblings_of};

/// Number of prefetch steps of [`Engine::warm`].
pub const WARM_STEPS: u8 = 3;
/// Bytes of a record to prefetch: the smallest size class. The hardware prefetcher follows longer reads.
const PREFETCH_BYTES: usize = class_bytes(1);

/// See [`Engine::has_memory_to_read`].
const READS_MEMORY_SHARE: usize = 32;

/// The data to prefetch for a key: see [`Engine::warm_keys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The key's versions, from the index.
    Versions,
    /// The versions and the record.
    Read,
    /// The versions, the record, and the structures that a write changes.
    Write,
    /// The structures that a blind write changes.
    Overwrite,
}

/// A read in flight.
pub(crate) struct Reading<F> {
    plan: ReadPlan,
    /// Keeps the file open, because a partition file may be replaced during the read.
    file: F,
    token: u64,
    /// The bytes of the earlier parts of a long read.
    bytes: Vec<u8>,
    /// File offset of the next part.
    next: u64,
    end: u64,
    began_us: u64,
    /// The store has removed the file, which only the view of a cut had kept.
    is_of_removed_file: bool,
    /// The records of a [`NameRead`], with their tokens. The plan then spans all of them.
    names: Vec<(ReadPlan, u64)>,
}

/// The caches of a store with files.
pub(crate) struct ReadCaches {
    pub(crate) log: LogCache,
    pub(crate) log_hits: u64,
    pub(crate) records: Cache,
}

impl ReadCaches {
    /// Divides `bytes` between the two caches; the log cache gets half, up to `log_bytes_max`.
    pub(crate) fn new(bytes: usize, log_bytes_max: usize) -> Self {
        let log_bytes = (bytes / 2).min(log_bytes_max);
        Self { log: LogCache::new(log_bytes), log_hits: 0, records: Cache::new(bytes - log_bytes) }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.log.used_bytes() + self.records.bytes()
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        self.log.capacity_bytes() + self.records.capacity_bytes()
    }

    pub(crate) fn hits(&self) -> u64 {
        self.log_hits + self.records.hits()
    }
}

impl<D: Disk> Engine<D> {
    /// Empties the read caches, and frees their memory until [`Engine::resume_caches`]. Their capacity still counts against the
    /// limit, so that no stored data takes their place.
    pub fn suspend_caches(&mut self) {
        self.caches.log.suspend();
        self.caches.records.suspend();
    }

    /// Lets the suspended read caches fill again.
    pub fn resume_caches(&mut self) {
        self.caches.log.resume();
        self.caches.records.resume();
    }

    /// Looks up a key. Siblings are resolved as by [`crate::format::record::RecordRef::shown`]; if that yields nothing,
    /// the key is absent.
    #[inline]
    pub fn find(&mut self, key: &Key<'_>, now_ms: u64) -> Found<'_> {
        self.find_with(key, now_ms, None)
    }

    /// Looks up a key, using `fetched` if that is still the key's current record.
    pub fn find_with<'a>(&'a mut self, key: &Key<'_>, now_ms: u64, fetched: Option<&'a Rc<Record>>) -> Found<'a> {
        if self.is_memory() {
            return self.find_in_memory(key, now_ms);
        }
        if let Some(pending) = self.pending.get(key.hash) {
            let (record, after) = (pending.view(), self.wait_for(pending.commit));
            if self.flush_all.hides(record.dot().clock) {
                return Found::Absent { after: self.after_flush_all() };
            }
            return match record.is_shown(now_ms) {
                true if record.key() == key.bytes => Found::Here { record, after },
                _ => Found::Absent { after },
            };
        }
        let hash = IndexHash::of(key.hash);
        let Some(entry) = self.visible(key.partition, hash, now_ms) else {
            return Found::Absent { after: self.after_flush_all() };
        };
        // Two siblings may have the same clock; the larger actor wins.
        let dot = self.keydir.dot_of(key.partition, &entry);
        let ReadCaches { records: cache, log: log_cache, log_hits } = &mut self.caches;
        let (segments, partition_files, side) = (&self.wal.segments, &self.partition_files, &self.keydir.side);
        // An earlier record of the key has the same dot if only older siblings have been added or removed since.
        let has_same_siblings = |record: &RecordRef<'_>| {
            if !entry.has_siblings() {
                return !record.has_siblings();
            }
            let siblings = side.get(key.partition, hash).expect("an entry with siblings has a row").siblings;
            record.has_siblings() && record.siblings().map(|one| one.dot).eq(siblings.iter().map(|one| one.dot))
        };
        if let Some(fetched) = fetched {
            let record = fetched.view();
            // The entry's own record may have more siblings: purged ones leave the index first.
            let is_own = |(place, in_use): (Place, u64)| {
                place == entry.place && file_use(segments, partition_files, key.partition, place.file) == Some(in_use)
            };
            if record.dot() == dot && (fetched.place.is_some_and(is_own) || has_same_siblings(&record)) {
                return shown_of(record, key, now_ms);
            }
        }
        let in_log = (!entry.place.is_cold()).then(|| segments.get(entry.place.file));
        let in_cache = in_log.and_then(|segment| log_cache.bytes(&segment.log_cache, entry.place.offset()));
        if let Some((bytes, goes_soon)) = in_cache {
            *log_hits += 1;
            let record = RecordRef::checked_before(bytes);
            if goes_soon {
                // The record is about to leave the log cache but is still being read, so move it to the record cache.
                cache.keep(key.hash, &record);
            }
            return shown_of(record, key, now_ms);
        }
        // The cache may hold an earlier record.
        if let Some(bytes) = cache.get(key.hash) {
            let record = RecordRef::checked_before(bytes);
            if record.dot() == dot && has_same_siblings(&record) {
                return shown_of(record, key, now_ms);
            }
        }
        Found::OnDisk(plan(segments, partition_files, key.partition, &entry))
    }

    /// Without files no write is ever pending.
    #[inline]
    fn find_in_memory(&mut self, key: &Key<'_>, now_ms: u64) -> Found<'_> {
        match self.visible(key.partition, IndexHash::of(key.hash), now_ms) {
            Some(entry) => shown_of(self.record_in_memory(key.partition, &entry, Some(key.hash)), key, now_ms),
            None => Found::Absent { after: None },
        }
    }

    /// The value that [`Engine::find`] would return, for memory durability only (asserted). Avoids rebuilding a short
    /// record's header.
    #[inline]
    pub fn value_in_memory(&self, key: &Key<'_>, now_ms: u64) -> Option<&[u8]> {
        assert!(self.is_memory(), "with files a value may be pending, or on the disk");
        let entry = self.visible(key.partition, IndexHash::of(key.hash), now_ms)?;
        self.memory_store.value(entry.place.raw(), key, now_ms)
    }

    /// Prefetches the memory that a lookup or write of this key needs. Call it for a batch of keys with step 0, then
    /// with step 1, and so on below [`WARM_STEPS`]. Each step follows the pointers that the previous one prefetched, so
    /// the cache misses of all keys overlap.
    #[inline]
    pub fn warm(&self, key: &Key<'_>, step: u8) {
        self.prefetch_for(Need::Write, key, step);
    }

    /// Runs all steps of [`Engine::warm`] for a batch of keys, prefetching only as much as `need` requires.
    pub fn warm_keys<'k, Keys: Iterator<Item = &'k Key<'k>>>(&self, need: Need, keys: impl Fn() -> Keys) {
        // Unrolled, so that each step is a short loop of its own.
        keys().for_each(|key| self.prefetch_for(need, key, 0));
        keys().for_each(|key| self.prefetch_for(need, key, 1));
        keys().for_each(|key| self.prefetch_for(need, key, 2));
    }

    /// Prefetches only the index entries of a batch of keys.
    pub fn warm_entries(&self, keys: &[Key<'_>]) {
        for is_near in [false, true] {
            keys.iter().for_each(|key| self.keydir.index.prefetch(key.partition, IndexHash::of(key.hash), is_near));
        }
    }

    #[inline(always)]
    fn prefetch_for(&self, need: Need, key: &Key<'_>, step: u8) {
        let hash = IndexHash::of(key.hash);
        if step < 2 {
            // With files, the Merkle tree changes only when the write is durable.
            if matches!(need, Need::Write | Need::Overwrite) && self.is_memory() {
                self.keydir.trees.prefetch(key.partition, hash, step == 1);
            }
            // A standalone node seldom needs the side table row before a write is durable.
            if !self.config.is_alone || self.is_memory() {
                self.keydir.side.prefetch(key.partition, hash, step == 1);
            }
            return self.keydir.index.prefetch(key.partition, hash, step == 1);
        }
        // In memory the new record takes the place of the old one.
        if matches!(need, Need::Read | Need::Write) || need == Need::Overwrite && self.is_memory() {
            self.prefetch_record(key.partition, hash);
        } else if !self.config.is_alone {
            self.keydir.side.prefetch_details(key.partition, hash);
        }
    }

    #[inline(always)]
    fn prefetch_record(&self, partition: u16, hash: IndexHash) {
        let Some(entry) = self.keydir.index.get(partition, hash) else {
            return;
        };
        if !self.config.is_alone && entry.flags.contains(Flags::EXTRA) {
            self.keydir.side.prefetch_details(partition, hash);
        }
        if let Some(bytes) = self.record_memory(&entry) {
            prefetch_bytes::<PREFETCH_BYTES>(bytes);
        }
    }

    /// A key's index entry, unless the index shows the key as deleted, expired or flushed.
    #[inline(always)]
    pub(crate) fn visible(&self, partition: u16, hash: IndexHash, now_ms: u64) -> Option<Entry> {
        let entry = self.keydir.index.get(partition, hash)?;
        let hides = entry.is_tombstone() || self.keydir.has_expired(partition, &entry, now_ms);
        let is_gone =
            self.flush_all.hides(entry.clock) || hides && !self.keydir.has_sibling_with_value(partition, &entry);
        (!is_gone).then_some(entry)
    }

    /// The commit of a pending FLUSHALL. A reply that reports a key as absent waits for it.
    pub(crate) fn after_flush_all(&self) -> Option<Commit> {
        self.flush_all.pending.and_then(|marker| self.wait_for(marker.commit))
    }

    /// The commit that determines a key's state, if not yet durable. A reply waits for it only with sync durability.
    pub fn open_commit(&self, key: &Key<'_>) -> Option<Commit> {
        let pending = self.pending.get(key.hash).filter(|pending| !self.flush_all.hides(pending.view().dot().clock));
        pending
            .map(|pending| pending.commit)
            .filter(|commit| self.wal.is_open(*commit))
            .or(self.flush_all.pending.map(|marker| marker.commit))
    }

    /// Whether the disk is writing a key's last record, and no further record waits. The key's next record then becomes
    /// durable no later if it is put when that write has ended.
    pub fn is_last_in_log(&self, key: &Key<'_>) -> bool {
        self.open_commit(key).is_some_and(|commit| !self.wal.instances[usize::from(commit.instance)].has_waiting())
    }

    /// Describes a key without reading its record. Keys with the same 72 bits of hash are not distinguished.
    pub fn describe(&self, key: &Key<'_>, now_ms: u64) -> Option<Description> {
        if let Some(pending) = self.pending.get(key.hash) {
            let record = pending.view();
            let shown = record.shown(now_ms).filter(|_| !self.flush_all.hides(record.dot().clock));
            return shown.map(|shown| Description {
                clock: record.dot().clock,
                expires_at_ms: shown.expires_at_ms,
                record_bytes: record.total_bytes(),
                needs_record: record.is_hidden(),
                after: self.wait_for(pending.commit),
            });
        }
        let entry = self.visible(key.partition, IndexHash::of(key.hash), now_ms)?;
        let expiry = self.keydir.expires_at(key.partition, &entry);
        let needs_record = entry.has_siblings()
            || expiry == Some(EXPIRY_MS_MAX)
            || self.keydir.is_entry_hidden(key.partition, &entry)
            || self.is_pinned(key.partition, entry.hash);
        let expires_at_ms = expiry.filter(|_| !needs_record).unwrap_or(0);
        let record_bytes = class_bytes(entry.size_class);
        Some(Description { clock: entry.clock, expires_at_ms, record_bytes, needs_record, after: None })
    }

    /// The size of a key's record, or a little more, whether or not it shows a value; 0 if there is none.
    #[inline]
    #[must_use]
    pub fn record_bytes(&self, key: &Key<'_>) -> usize {
        if let Some(pending) = self.pending.get(key.hash) {
            return pending.view().total_bytes();
        }
        let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash));
        entry.filter(|entry| !entry.is_gone()).map_or(0, |entry| class_bytes(entry.size_class))
    }

    /// Whether a key whose [`Description`] has an expiry may be a hash with field expiries. The answer is exact for a
    /// record that may need a disk read.
    pub fn may_have_field_expiries(&self, key: &Key<'_>) -> bool {
        self.is_memory()
            || self.pending.get(key.hash).is_some()
            || self.keydir.side.get(key.partition, IndexHash::of(key.hash)).is_some_and(|row| row.has_field_expiries)
    }

    /// Whether a record is short, or the reads in flight take less than their share of the memory limit.
    pub fn has_memory_to_read(&self, plan: &ReadPlan) -> bool {
        plan.bytes <= self.config.limits.small_record_bytes_max
            || self.reading_bytes <= self.config.memory_bytes / READS_MEMORY_SHARE
    }

    /// Starts a disk read, which completes with [`Event::Read`]. Returns `false` if too many reads are in flight: retry
    /// later. If the plan's file is gone and no view of a cut has saved that record, the key's current record is read instead.
    pub fn start_read(&mut self, plan: &ReadPlan, token: u64) -> bool {
        if self.reads.len() >= self.config.limits.reads_max {
            return false;
        }
        let is_file_gone = self.file_use(plan.partition, plan.file) != Some(plan.file_use);
        let removed_file = if is_file_gone { self.views.kept_file(plan).cloned() } else { None };
        let plan = if is_file_gone && removed_file.is_none() { self.current_plan(plan) } else { Some(plan.clone()) };
        let Some(plan) = plan else {
            self.events.push_back(Event::Read { token, result: Err(ReadError::Gone) });
            return true;
        };
        self.begin_read(plan, removed_file, token, Vec::new());
        true
    }

    /// Reads from the plan's file, or from one that the store has removed, which comes with its length.
    fn begin_read(
        &mut self,
        plan: ReadPlan,
        removed_file: Option<(D::File, u64)>,
        token: u64,
        names: Vec<(ReadPlan, u64)>,
    ) {
        let is_of_removed_file = removed_file.is_some();
        let (file, bytes) = removed_file.unwrap_or_else(|| self.pin(&plan));
        let Range { start, end } = plan.blocks(bytes);
        let began_us = self.now_us;
        self.reading_bytes += plan.bytes;
        let reading =
            Reading { plan, file, token, bytes: Vec::new(), next: start, end, began_us, is_of_removed_file, names };
        let number = self.reads.insert(reading);
        self.counts.disk_reads += 1;
        self.read_part(number);
    }

    /// As [`Engine::file_to_read`]. Pins a log segment, so that it is not reused during the read.
    fn pin(&mut self, plan: &ReadPlan) -> (D::File, u64) {
        if plan.file < Place::LOG_FILES {
            self.wal.segments.get_mut(plan.file).pins += 1;
        }
        self.file_to_read(plan)
    }

    /// Returns the file of a current plan, and its length.
    pub(crate) fn file_to_read(&self, plan: &ReadPlan) -> (D::File, u64) {
        if plan.file >= Place::LOG_FILES {
            let file = self.partition_files.set(plan.partition).file(plan.file);
            return (file.file.clone(), file.bytes);
        }
        let segment = self.wal.segments.get(plan.file);
        (segment.file.clone(), segment.bytes)
    }

    /// Where to read an entry's record.
    pub(crate) fn plan(&self, partition: u16, entry: &Entry) -> ReadPlan {
        plan(&self.wal.segments, &self.partition_files, partition, entry)
    }

    /// A plan for the current record of a key whose old file has been reused or replaced.
    fn current_plan(&self, old: &ReadPlan) -> Option<ReadPlan> {
        let entry = self.keydir.index.get(old.partition, old.hash).filter(|entry| !entry.is_only_tombstone())?;
        Some(self.plan(old.partition, &entry))
    }

    fn read_part(&mut self, number: u64) {
        let reading = self.reads.get_mut(number).expect("a read in flight");
        let bytes = usize::try_from(reading.end - reading.next).expect("a record fits memory");
        let bytes = bytes.min(self.config.limits.read_bytes_max);
        let mut buffer = AlignedBuffer::with_capacity(bytes);
        buffer.resize(bytes);
        let operation = OperationId(number + 2);
        self.counts.disk_read_bytes += bytes as u64;
        reading.file.start_read(operation, reading.next, buffer);
    }

    /// Handles the completion of one part of a read.
    pub(crate) fn on_record_read(&mut self, number: u64, completion: Completion) {
        let reading = self.reads.get_mut(number).expect("a read that ended was in flight");
        if completion.result.is_ok() {
            reading.next += completion.buffer.len() as u64;
            if reading.next < reading.end || !reading.bytes.is_empty() {
                reading.bytes.reserve_exact(completion.buffer.len() + (reading.end - reading.next) as usize);
                reading.bytes.extend_from_slice(completion.buffer.as_slice());
                if reading.next < reading.end {
                    return self.read_part(number);
                }
            }
        }
        let reading = self.reads.remove(number).expect("it is there");
        self.reading_bytes -= reading.plan.bytes;
        self.admission.note(Wait::Read, self.now_us.saturating_sub(reading.began_us));
        if reading.plan.file < Place::LOG_FILES && !reading.is_of_removed_file {
            let segment = self.wal.segments.get_mut(reading.plan.file);
            assert_eq!(segment.sequence, reading.plan.file_use, "a segment is not used anew while it is read");
            segment.pins -= 1;
        }
        let blocks = if reading.bytes.is_empty() { completion.buffer.as_slice() } else { &reading.bytes };
        if !reading.names.is_empty() {
            return self.end_name_read(&reading.names, completion.result.is_ok().then_some(blocks));
        }
        let result = match completion.result {
            Err(error) => Err(ReadError::Disk(error)),
            Ok(()) => self.check(&reading.plan, blocks),
        };
        if !reading.is_of_removed_file {
            self.note_read(&reading.plan, result.as_ref().err());
        }
        self.events.push_back(Event::Read { token: reading.token, result });
    }

    /// Adds an unreadable record to the repair list, or removes a readable one from it.
    fn note_read(&mut self, plan: &ReadPlan, error: Option<&ReadError>) {
        let (partition, offset, place) = (plan.partition, plan.offset, Place::at(plan.file, plan.offset));
        let is_listed = self.damaged_entry(partition, plan.hash).is_some_and(|entry| entry.place == place);
        let Some(error) = error else {
            if is_listed {
                self.damage.remove(partition, plan.hash);
            }
            return;
        };
        self.counts.read_failures += 1;
        if !is_listed {
            let path = self.path_of(plan);
            tracing::error!(core = self.config.core, partition, file = %path, offset, %error, "a record cannot be read");
        }
        // An I/O error may be transient, so it neither holds back a compaction nor drops a hint.
        let is_certain = !matches!(error, ReadError::Disk(_));
        let is_same_file = self.file_use(partition, plan.file) == Some(plan.file_use);
        if is_same_file && (is_certain || !self.partitions.is_hints(partition)) {
            self.list_damaged(partition, plan.hash, place);
        }
        if is_same_file && is_certain {
            self.mark_file_damaged(partition, place);
        }
    }

    fn path_of(&self, plan: &ReadPlan) -> String {
        if plan.file < Place::LOG_FILES {
            return self.wal.segments.get(plan.file).path.clone();
        }
        let file = self.partition_files.set(plan.partition).get(plan.file).filter(|file| file.id == plan.file_use);
        file.map_or_else(|| "a file that was replaced".to_owned(), |file| file.path.clone())
    }

    /// Verifies the plan's record in the blocks that were read, and caches it if it is current.
    fn check(&mut self, plan: &ReadPlan, bytes: &[u8]) -> Result<Rc<Record>, ReadError> {
        let record = plan.record_in(bytes)?;
        let bytes: Rc<[u8]> = Rc::from(record.bytes());
        if self.keydir.index.get(plan.partition, plan.hash).is_some_and(|entry| entry.clock == plan.clock) {
            self.caches.records.insert(record.hash(), Rc::clone(&bytes));
        }
        Ok(Rc::new(Record::read_at((Place::at(plan.file, plan.offset), plan.file_use), bytes)))
    }
}

pub(crate) fn plan<F>(segments: &Segments<F>, files: &PartitionFiles<F>, partition: u16, entry: &Entry) -> ReadPlan {
    ReadPlan {
        file: entry.place.file,
        file_use: file_use(segments, files, partition, entry.place.file).expect("places name files that are there"),
        offset: entry.place.offset(),
        bytes: class_bytes(entry.size_class),
        hash: entry.hash,
        clock: entry.clock,
        partition,
    }
}

#[inline(always)]
fn shown_of<'a>(record: RecordRef<'a>, key: &Key<'_>, now_ms: u64) -> Found<'a> {
    if shows(&record, key, now_ms) { Found::Here { record, after: None } } else { Found::Absent { after: None } }
}

/// Whether `record` is visible and belongs to `key` (the 72-bit hash may collide). The caller has already checked the
/// visibility of a single version.
#[inline]
pub(crate) fn shows(record: &RecordRef<'_>, key: &Key<'_>, now_ms: u64) -> bool {
    let shows = record.key() == key.bytes && (!record.has_siblings() || record.is_shown(now_ms));
    assert!(
        shows || IndexHash::of(record.hash()) == IndexHash::of(key.hash),
        "the index names the record of this hash"
    );
    shows
}

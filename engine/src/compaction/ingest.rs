//! Ingest: validates records from another node, writes them as sealed runs, then indexes them.
//!
//! [`Engine::take_records`] queues a batch. The next compaction validates the queued batches, copies their records into
//! one run per partition, and indexes them once they are durable. Only then do the batches complete. Each batch is
//! validated in its own event-loop iteration, because dozens may arrive in one.
//!
//! A record may be in a file but not in the index, if its key was written while the batch was in flight. That is
//! harmless. Until the store closes, the record is garbage, which the partition's next compaction drops. If recovery
//! still finds it, it is merged like any other record, as if it had just arrived. A tombstone or FLUSHALL marker that
//! shadows it is kept as long as the run, because the run's smallest clock is taken into account.
//!
//! Invariants: no part of a batch with a bad record is written; a run has one record per key; a key's entry is replaced
//! only by a record that supersedes it.

use std::collections::{HashSet, VecDeque};

use annulus_object::Dot;
use annulus_object::mutation::{Mutation, mutated};
use smallvec::SmallVec;

use super::Compaction;
use super::output::Sealed;
use crate::Refusal;
use crate::base::keyed_hash::{BuildPassThrough, KeyedHash};
use crate::disk::watermarks::DiskLevel;
use crate::disk::{Disk, DiskError};
use crate::engine::{Engine, Event, keyed_hash};
use crate::format::record::{Kind, RecordError, RecordRef, records_of};
use crate::index::update::{FieldsView, RecordLists};
use crate::index::versions::Relation;
use crate::index::{Entry, IndexHash, Place, class_bytes};
use crate::read::expiries_in;

/// Why a batch of records was rejected. None of its records takes effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TakeError {
    /// There is no record at this byte of the batch.
    #[error("there is no record at byte {offset} of the batch: {error}")]
    Record {
        /// The offset at which a record should begin.
        offset: usize,
        /// The decoding error.
        error: RecordError,
    },
    /// An intact record that this store could not have written for the partition.
    #[error("the record at byte {0} of the batch is not one of this partition")]
    Foreign(usize),
    /// A disk operation failed.
    #[error("{0}")]
    Disk(DiskError),
    /// The store cannot write.
    #[error("{0}")]
    NotStored(&'static str),
}

/// Records of one partition, as received.
struct Batch {
    token: u64,
    partition: u16,
    /// Empty when its records were copied.
    records: Vec<u8>,
    /// The size as received.
    bytes: usize,
    /// Set if validation failed; no record was copied then.
    error: Option<TakeError>,
}

/// The expiry times of a copied record's siblings. A footer may lack them, and ranges read no records.
struct SiblingExpiries {
    partition: u16,
    hash: IndexHash,
    expiries: SmallVec<[(Dot, u64); 2]>,
}

/// The uncompleted batches, oldest first.
#[derive(Default)]
pub(crate) struct Received {
    batches: VecDeque<Batch>,
    /// The number of batches that are input to the running compaction.
    begun: usize,
    /// The number of batches already copied.
    copied: usize,
    /// The keys whose records were copied, and their partitions.
    keys: HashSet<KeyedHash, BuildPassThrough>,
    sibling_expiries: Vec<SiblingExpiries>,
    /// Bytes of all batches.
    bytes: usize,
    /// Bytes of the `begun` batches.
    begun_bytes: usize,
}

impl Received {
    /// Whether a batch waits for the next compaction.
    pub(crate) fn waits(&self) -> bool {
        self.batches.len() > self.begun
    }

    /// Assigns the oldest batches, about `portion` bytes, to the new compaction. Returns their size.
    pub(super) fn begin(&mut self, portion: usize) {
        assert_eq!((self.begun, self.copied), (0, 0), "one compaction runs at a time");
        while let Some(batch) = self.batches.get(self.begun).filter(|_| self.begun_bytes <= portion) {
            self.begun_bytes += batch.bytes + size_of::<Batch>();
            self.begun += 1;
        }
    }

    /// Bytes of the batches that wait.
    fn waiting_bytes(&self) -> usize {
        self.bytes - self.begun_bytes
    }

    pub(super) fn has_more_to_copy(&self) -> bool {
        self.copied < self.begun
    }

    /// Memory in use.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.keys.capacity() * size_of::<KeyedHash>()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether a partition has an uncompleted batch.
    pub(crate) fn has_any_of(&self, partition: u16) -> bool {
        self.batches.iter().any(|batch| batch.partition == partition)
    }

    /// Notes that a record is copied. Returns false if a record of its key already was.
    fn note(&mut self, record: &RecordRef<'_>) -> bool {
        // Keys that the index cannot distinguish count as one. The low bits are free for the partition.
        let hash = IndexHash::of(record.hash()).widen();
        self.keys.insert(KeyedHash::new(hash | u128::from(record.partition())))
    }
}

impl<D: Disk> Engine<D> {
    /// Ingests a partition's records from another node, given back to back. [`Event::Taken`] reports when they are
    /// durable and indexed. Records that the store already knows are skipped. So is a record that is concurrent with
    /// the stored state of its key: anti-entropy finds it later.
    ///
    /// [`Refusal::Stall`] means that too much is queued: try again after the next event.
    pub fn take_records(&mut self, token: u64, partition: u16, bytes: &[u8]) -> Result<(), Refusal> {
        self.make_room(bytes.len());
        self.check_may_take(bytes.len())?;
        if self.is_memory() {
            let result = self.check_records(partition, bytes);
            if result.is_ok() {
                records_of(bytes).for_each(|record| self.take_into_memory(&record));
            }
            self.events.push_back(Event::Taken { token, result });
            return Ok(());
        }
        self.check_may_queue(bytes.len())?;
        self.received.bytes += bytes.len() + size_of::<Batch>();
        let (records, bytes) = (bytes.to_vec(), bytes.len());
        self.received.batches.push_back(Batch { token, partition, records, bytes, error: None });
        self.begin_received();
        Ok(())
    }

    fn check_may_take(&mut self, bytes: usize) -> Result<(), Refusal> {
        if self.failures.read_only || self.pacing.stopped {
            return Err(Refusal::ReadOnly);
        }
        if self.memory_bytes() + bytes > self.config.memory_bytes {
            self.counts.refused_memory += 1;
            return Err(Refusal::OutOfMemory);
        }
        Ok(())
    }

    /// Checks that the disk and the queue have room for a batch.
    fn check_may_queue(&mut self, bytes: usize) -> Result<(), Refusal> {
        if !self.disk_stays_below(DiskLevel::NoTransfers, (self.received.bytes + bytes) as u64) {
            self.counts.refused_disk += 1;
            return Err(Refusal::DiskFull);
        }
        let waiting = self.received.waiting_bytes();
        if waiting > 0 && waiting + bytes > self.config.limits.received_bytes_max {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        Ok(())
    }

    /// Fully validates records from another node, and logs a failure.
    fn check_records(&self, partition: u16, bytes: &[u8]) -> Result<(), TakeError> {
        self.check_each(partition, bytes).inspect_err(|error| {
            tracing::error!(core = self.config.core, partition, %error, "a bootstrap batch from another node is refused");
        })
    }

    fn check_each(&self, partition: u16, bytes: &[u8]) -> Result<(), TakeError> {
        let mut offset = 0;
        while offset < bytes.len() {
            let record = RecordRef::check(&bytes[offset..]).map_err(|error| TakeError::Record { offset, error })?;
            let is_ours = self.partitions.owned().contains(&partition) && record.partition() == partition;
            let is_of_a_key = record.kind() != Kind::Mark
                && record.total_bytes() <= self.config.limits.record_bytes_max()
                && record.hash() == keyed_hash(&self.config.hash_key, record.key());
            if !is_ours || !is_of_a_key {
                return Err(TakeError::Foreign(offset));
            }
            offset += record.total_bytes();
        }
        Ok(())
    }

    /// Whether a record is strictly newer than the stored state of its key.
    fn supersedes_stored(&self, record: &RecordRef<'_>) -> bool {
        let (partition, hash) = (record.partition(), record.hash());
        let is_arriving = self.pending.get(hash).is_some() || self.waiting_merges.is_waiting(hash);
        let is_evicted = record.oldest_clock() <= self.horizon_on_arrival(partition, hash);
        if is_arriving || is_evicted || self.flush_all.hides(record.oldest_clock()) || self.gc.is_purgeable(record) {
            return false;
        }
        self.keydir.index.get(partition, IndexHash::of(hash)).is_none_or(|entry| {
            let lists = RecordLists::of(record);
            self.keydir.relation(partition, &entry, &FieldsView::of_record(record, &lists)) == Relation::Newer
        })
    }

    fn take_into_memory(&mut self, record: &RecordRef<'_>) {
        if self.supersedes_stored(record) {
            self.adopt_clocks(record.siblings().map(|sibling| sibling.dot), self.now_ms);
            self.save_before_transfer(record.partition(), IndexHash::of(record.hash()));
            self.enter_in_memory(record.partition(), record.bytes().to_vec());
            self.counts.records_taken += 1;
        }
    }

    /// Copies the next batch's new records into their partition's runs.
    pub(super) fn copy_received(&mut self, job: &mut Compaction<D::File>) -> Result<(), TakeError> {
        let next = self.received.copied;
        let Some(batch) = self.received.batches.get_mut(next) else { return Ok(()) };
        let (partition, records) = (batch.partition, std::mem::take(&mut batch.records));
        self.received.copied += 1;
        if let Err(error) = self.check_records(partition, &records) {
            self.received.batches[next].error = Some(error);
            return Ok(());
        }
        let (mut cursor, mut has_room) = (self.keydir.begin_prefetch(&records), false);
        for record in records_of(&records) {
            self.keydir.prefetch_next(&mut cursor);
            if self.supersedes_stored(&record) && self.received.note(&record) {
                self.copy(job, &record).map_err(TakeError::NotStored)?;
                if self.ordered.is_in_use() && !mutated(Mutation::BatchNotIndexed) {
                    self.index_received(&record);
                }
                // The run exists now. Its buffer grows once for the batch, with room for a footer.
                if !std::mem::replace(&mut has_room, true)
                    && let Some((_, writer)) = job.writers.range_mut((partition, 0)..=(partition, u16::MAX)).next_back()
                {
                    writer.buffer.reserve(records.len() + records.len() / 8);
                }
            }
        }
        Ok(())
    }

    /// Notes the parts of a record that the ordered indexes need, because it enters the hash index from a footer.
    fn index_received(&mut self, record: &RecordRef<'_>) {
        self.index_name(record);
        if record.kind() == Kind::Siblings {
            let (partition, hash, expiries) = (record.partition(), IndexHash::of(record.hash()), expiries_in(record));
            self.received.sibling_expiries.push(SiblingExpiries { partition, hash, expiries });
        }
    }

    /// Indexes a run's records, except those whose keys have changed in conflict meanwhile. Returns the number
    /// examined.
    pub(super) fn enter_received(&mut self, sealed: &Sealed, entries: impl Iterator<Item = Entry>) -> usize {
        let partition = sealed.partition;
        // Entries arrive in hash order: a table that grew meanwhile would be crowded at its start, with long probes.
        self.keydir.index.reserve(partition, sealed.footer.entries() as usize - sealed.moved);
        let arriving = self.arriving_in(partition);
        let mut count = 0;
        for entry in entries {
            count += 1;
            let mut found = sealed.footer.describe(&entry);
            let view = FieldsView::of_footer(&mut found);
            self.adopt_clocks(view.dots(), self.now_ms);
            let oldest = view.dots().map(|dot| dot.clock).min().unwrap_or(entry.clock);
            let old = self.keydir.index.get(partition, entry.hash);
            let supersedes_stored =
                old.is_none_or(|old| self.keydir.relation(partition, &old, &view) == Relation::Newer);
            if !supersedes_stored || self.flush_all.hides(oldest) || arriving.binary_search(&entry.hash).is_ok() {
                continue;
            }
            self.save_before_transfer(partition, entry.hash);
            let place = Place { file: sealed.place_file, block: entry.place.block };
            let (entry, old) = self.enter(partition, &view, place, class_bytes(entry.size_class));
            self.gained(partition, &entry);
            if let Some(old) = old {
                self.lost(partition, &old);
            }
            self.counts.records_taken += 1;
        }
        count
    }

    /// The sorted index hashes of a partition's keys that have a pending write or a waiting merge.
    fn arriving_in(&self, partition: u16) -> Vec<IndexHash> {
        let pending = self.pending.iter().filter(|(_, write)| write.partition == partition).map(|(hash, _)| hash);
        let mut hashes: Vec<_> = pending.chain(self.waiting_merges.hashes_in(partition)).map(IndexHash::of).collect();
        hashes.sort_unstable();
        hashes
    }

    /// Completes the batches of the current compaction with `result`.
    pub(super) fn end_received(&mut self, result: &Result<(), TakeError>) {
        let count = std::mem::take(&mut self.received.begun);
        (self.received.copied, self.received.begun_bytes) = (0, 0);
        self.received.keys.clear();
        for SiblingExpiries { partition, hash, expiries } in std::mem::take(&mut self.received.sibling_expiries) {
            self.keydir.learn_expiry(partition, hash, &expiries);
        }
        self.end_batches(count, result);
    }

    /// Fails all queued batches.
    pub(super) fn refuse_waiting(&mut self) {
        assert_eq!(self.received.begun, 0, "no batch is being written");
        self.end_batches(self.received.batches.len(), &Err(TakeError::NotStored("the store writes no more")));
    }

    fn end_batches(&mut self, count: usize, result: &Result<(), TakeError>) {
        for Batch { token, bytes, error, .. } in self.received.batches.drain(..count) {
            self.received.bytes -= bytes + size_of::<Batch>();
            let result = error.map_or_else(|| result.clone(), Err);
            self.events.push_back(Event::Taken { token, result });
        }
        assert!(!self.received.batches.is_empty() || self.received.bytes == 0, "the bytes are those of the batches");
    }
}

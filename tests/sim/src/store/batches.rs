//! Batch transfer of records between plain stores. Batches are small, so that runs cover many of them and the events in
//! between.
//!
//! Invariant: a batch holds only records that are on disk, and never changes a record that the receiving disk already
//! has.

use annulus_cluster::base::ids::{Home, PartitionId, StoreToken};
use annulus_cluster::base::mutation::{Mutation, mutated};

use super::objects::{Kept, Place, places};
use super::records::{BatchRecord, read_records, write_record};
use super::{PlainStore, State};
use crate::clock::Instant;
use crate::node::Done;

/// The mean times to read and to store a batch. Both are low-priority background work.
const READ_US: u64 = 400;
const TAKE_US: u64 = 2_000;
/// The maximum number of records in a batch.
const RECORDS_MAX: u64 = 6;

/// A batch being read or stored.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) due: Instant,
    token: StoreToken,
    partition: PartitionId,
    task: Task,
}

#[derive(Debug)]
enum Task {
    /// Reads from the first record whose hash has at least these upper bits.
    Read(u64),
    Take(Vec<BatchRecord>),
}

impl Batch {
    pub(super) fn read(token: StoreToken, partition: PartitionId, from: u64) -> Self {
        Self { due: Instant::MAX, token, partition, task: Task::Read(from) }
    }

    pub(super) fn take(token: StoreToken, partition: PartitionId, records: &[u8]) -> Self {
        Self { due: Instant::MAX, token, partition, task: Task::Take(read_records(records)) }
    }

    pub(super) fn mean_us(&self) -> u64 {
        if let Task::Read(_) = self.task { READ_US } else { TAKE_US }
    }

    fn place(&self, record: &BatchRecord) -> Place {
        (record.hash, Home::Owned(self.partition))
    }

    /// Simulates a crash while the batch is being stored: only a random prefix reaches the disk.
    pub(super) fn tear(self, state: &mut State) {
        let Task::Take(records) = &self.task else { return };
        let count = state.random.index(records.len() + 1);
        for record in &records[..count] {
            state.objects.entry(self.place(record)).or_insert_with(|| kept(record));
        }
    }
}

fn kept(record: &BatchRecord) -> Kept {
    Kept { key: record.key.clone(), object: record.object.clone() }
}

impl PlainStore {
    pub(super) fn begin_batch(&mut self, batch: Batch) {
        self.batches.push(batch);
    }

    pub(super) fn finish_batch(&mut self, batch: &Batch) {
        let done = match &batch.task {
            Task::Read(from) => self.read_batch(batch, *from),
            Task::Take(records) => Done::RecordsTaken { token: batch.token, is_taken: self.take_batch(batch, records) },
        };
        self.done.push_back(done);
    }

    fn read_batch(&self, batch: &Batch, from: u64) -> Done {
        let state = &mut *self.disk.borrow_mut();
        if state.troubles.fails_reads && state.random.one_in(4) {
            state.counts.failed_reads += 1;
            return Done::RecordsRead { token: batch.token, records: None, next: None };
        }
        let (mut records, mut next) = (Vec::new(), None);
        let mut left = state.random.between(1, RECORDS_MAX);
        let objects = state.objects.range(places(u128::from(from) << 64..=u128::MAX));
        for (place, kept) in objects.filter(|(place, _)| place.1 == Home::Owned(batch.partition)) {
            if left == 0 {
                next = Some((place.0 >> 64) as u64);
                break;
            }
            left -= 1;
            // Skip some records, as if they were only in the write-ahead log.
            if !state.random.one_in(8) {
                write_record(place.0, &kept.key, &kept.object, &mut records);
            }
        }
        Done::RecordsRead { token: batch.token, records: Some(records), next }
    }

    fn take_batch(&mut self, batch: &Batch, records: &[BatchRecord]) -> bool {
        let mut state = self.disk.borrow_mut();
        let is_full = state.troubles.read_only || state.troubles.no_writes;
        let fails = std::mem::take(&mut state.troubles.fails_append);
        state.counts.failed_appends += u64::from(fails);
        let count = if is_full || fails { state.random.index(records.len() + 1) } else { records.len() };
        drop(state);
        for record in &records[..count] {
            let place = batch.place(record);
            if mutated(Mutation::BatchReplaces) {
                self.disk.borrow_mut().objects.insert(place, kept(record));
                self.look_again(place);
            } else if !self.visible.contains_key(&place) {
                self.disk.borrow_mut().keep(place, kept(record));
                self.show(place, kept(record));
            }
        }
        count == records.len() && !is_full && !fails
    }
}

//! Atomic writes on several cores of a standalone node (rules TX12 and TX13), by redo logging. The README has the argument.
//!
//! ```text
//! each owner    prepare_write ─┐                     ┌─▶ apply_redo ─▶ logs its records ─┐           ┌─▶ may drop tombstones
//! coordinator                  └▶ log_redo ─▶ durable┘                                   └▶ deletes ─┘
//! ```
//!
//! [`Engine::clean_up_redo`] takes the last three steps in the background, so that they do not delay the next redo record.
//!
//! Invariant: from `apply_redo` until the index has a record or a later one, the pending table has it or a later one.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::redo::RedoChunk;
use annulus_object::{Clock, Write};

use super::atomic::{WriteBatch, key_of};
use super::fullness::SpaceCheck;
use crate::Refusal;
use crate::bugs;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{RecordRef, records_of};
use crate::index::IndexHash;
use crate::log::instance::{Commit, SMALL};

/// The commit of a pending write that is durable in a redo record only. No reply waits for it.
const UNLOGGED: Commit = Commit { instance: SMALL, ordinal: 0 };
/// An upper bound on the bytes of a chunk's record beside those of the redo record.
const CHUNK_OVERHEAD_BYTES: usize = 256;
/// With so many redo records that are not deleted, the next one waits.
const UNDELETED_MAX: usize = 1 << 16;

/// The part of a redo record's state that its cores share.
#[derive(Debug)]
struct Cleanup {
    /// The records that are not yet durable in their owners' logs.
    unstored: AtomicUsize,
    is_deleted: AtomicBool,
    /// Why one of those owners could not store its records.
    refusal: OnceLock<Refusal>,
}

impl Cleanup {
    fn new(records: usize) -> Arc<Self> {
        Arc::new(Self { unstored: records.into(), is_deleted: false.into(), refusal: OnceLock::new() })
    }
}

/// A durable redo record. Each core that owns one of its keys must pass it to [`Engine::apply_redo`], once.
#[derive(Debug, Clone)]
pub struct Redo {
    records: Arc<WriteBatch>,
    cleanup: Arc<Cleanup>,
}

/// Why a redo record has not become durable.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RedoError {
    /// No recovery will find it.
    Refused(Refusal),
    /// A recovery may find it, so its keys must not be written before one.
    InDoubt,
}

/// The key of a chunk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) partition: u16,
    pub(crate) number: u32,
}

/// A redo record on its way to the disk.
struct Writing {
    token: u64,
    id: u64,
    records: WriteBatch,
    /// Of the chunks that the log has taken.
    slots: Vec<Slot>,
    /// The commit of the last of them.
    commit: Commit,
    error: Option<RedoError>,
}

/// A redo record in this core's store.
struct Undeleted {
    slots: Vec<Slot>,
    cleanup: Arc<Cleanup>,
}

impl Undeleted {
    fn is_obsolete(&self) -> bool {
        self.cleanup.unstored.load(Ordering::Acquire) == 0 || mutated(Mutation::RedoDroppedEarly)
    }
}

/// This core's records of a redo record that is not deleted yet.
struct Applied {
    unstored: Vec<Rc<[u8]>>,
    oldest: Clock,
    cleanup: Arc<Cleanup>,
}

#[derive(Default)]
pub(crate) struct RedoState {
    writing: VecDeque<Writing>,
    /// So many of `writing` need no further chunk.
    queued: usize,
    undeleted: Vec<Undeleted>,
    free_slots: Vec<Slot>,
    next_slot: u32,
    applied: Vec<Applied>,
    pub(crate) unstored_bytes: usize,
    /// Why the last cleanup could not write.
    refusal: Option<Refusal>,
    recovered: Option<Redo>,
    /// The next recovery may find a redo record with keys of this core, or an atomic frame that has failed. The core is
    /// read-only then.
    pub(super) is_in_doubt: bool,
}

impl RedoState {
    fn add(&mut self, slots: Vec<Slot>, records: WriteBatch) -> Redo {
        let cleanup = Cleanup::new(records_of(&records.0).count());
        self.undeleted.push(Undeleted { slots, cleanup: Arc::clone(&cleanup) });
        Redo { records: Arc::new(records), cleanup }
    }

    /// Takes the chunks that a recovery has found, and the records of the whole ones, as one redo record.
    pub(crate) fn recover(&mut self, slots: Vec<Slot>, records: WriteBatch) {
        if let Some(last) = slots.iter().map(|slot| slot.number).max() {
            self.next_slot = last.wrapping_add(1);
            self.recovered = Some(self.add(slots, records));
        }
    }

    /// Refuses a FLUSHALL while a redo record has the only durable copy of records that their owner cannot store. That
    /// core would refuse its part, and lose them at the next restart.
    pub(crate) fn check_may_flush(&self) -> Result<(), Refusal> {
        let mut needed =
            self.undeleted.iter().filter(|redo| !redo.is_obsolete() && !mutated(Mutation::FlushDropsNeededRedo));
        needed.find_map(|redo| redo.cleanup.refusal.get().cloned()).map_or(Ok(()), Err)
    }

    /// Counts the applied records of a partition as stored, because other nodes have taken it over.
    pub(crate) fn forget_partition(&mut self, partition: u16) {
        for applied in &mut self.applied {
            let is_dropped = |bytes: &mut Rc<[u8]>| RecordRef::checked_before(bytes).partition() == partition;
            for bytes in applied.unstored.extract_if(.., is_dropped) {
                self.unstored_bytes -= bytes.len();
                applied.cleanup.unstored.fetch_sub(1, Ordering::Release);
            }
        }
    }

    /// The refusal of the last cleanup, unless it was only backpressure.
    fn lasting_refusal(&self) -> Option<&Refusal> {
        self.refusal.as_ref().filter(|refusal| **refusal != Refusal::Stall)
    }
}

impl<D: Disk> Engine<D> {
    /// The redo records that recovery has found, as one. Every core must apply it before it serves or compacts.
    pub fn take_recovered_redo(&mut self) -> Option<Redo> {
        self.redo.recovered.take()
    }

    /// Checks that this core may prepare records for a further redo record: [`Engine::apply_redo`] cannot refuse them.
    pub fn check_redo_room(&mut self) -> Result<(), Refusal> {
        if self.redo.unstored_bytes < self.config.limits.waiting_bytes_max {
            return Ok(());
        }
        Err(self.redo.lasting_refusal().cloned().unwrap_or(Refusal::Stall))
    }

    /// Queues a redo record. All writes that its records depend on must be durable.
    pub fn log_redo(&mut self, token: u64, records: WriteBatch, now_ms: u64) {
        assert!(!records.is_empty() && !self.is_memory(), "a redo record has records, and goes to a disk");
        let id = self.dots.clock.stamp(now_ms, Clock::ZERO).raw();
        self.redo.writing.push_back(Writing { token, id, records, slots: Vec::new(), commit: UNLOGGED, error: None });
    }

    /// Moves queued redo records into the log, and returns the token of the next one that is durable or has failed.
    pub fn poll_redo(&mut self, now_ms: u64) -> Option<(u64, Result<Redo, RedoError>)> {
        while self.redo.queued < self.redo.writing.len() {
            match self.write_next_chunk(now_ms) {
                Ok(()) => {}
                Err(Refusal::Stall) => break,
                Err(refusal) => self.redo.writing[self.redo.queued].error = Some(RedoError::Refused(refusal)),
            }
        }
        let has_ended = |first: &mut Writing| first.error.is_some() || !self.wal.is_open(first.commit);
        let is_queued = self.redo.queued > 0;
        let Writing { token, records, slots, error, .. } = self
            .redo
            .writing
            .pop_front_if(|first| is_queued && (has_ended(first) || mutated(Mutation::ReturnedBeforeDurable)))?;
        self.redo.queued -= 1;
        let redo = self.redo.add(slots, if error.is_none() { records } else { WriteBatch::default() });
        Some((token, error.map_or(Ok(redo), Err)))
    }

    /// Logs a chunk of the first redo record that is not queued, or counts that record as queued.
    fn write_next_chunk(&mut self, now_ms: u64) -> Result<(), Refusal> {
        let chunk_bytes = self.config.limits.small_record_bytes_max - CHUNK_OVERHEAD_BYTES;
        let (redo, partition) = (&mut self.redo, self.config.partitions.start);
        let writing = &redo.writing[redo.queued];
        let chunk = RedoChunk::cut(writing.id, &writing.records.0, chunk_bytes, writing.slots.len());
        let Some(value) = chunk.filter(|_| writing.error.is_none()).map(|chunk| chunk.encode()) else {
            redo.queued += 1;
            return Ok(());
        };
        if redo.undeleted.len() >= UNDELETED_MAX {
            return Err(redo.lasting_refusal().cloned().unwrap_or(Refusal::Stall));
        }
        let slot = redo.free_slots.last().copied().unwrap_or(Slot { partition, number: redo.next_slot });
        let (name, mut batch) = (RedoChunk::name(slot.partition, slot.number), WriteBatch::default());
        let key = self.key(&name, slot.partition);
        self.prepare_write(&mut batch, &key, Write::value(&value, RedoChunk::EXPIRES_AT_MS), now_ms)?;
        let commit = self.write_atomically(&batch, now_ms)?;
        self.hurry(commit);
        self.redo.next_slot += u32::from(self.redo.free_slots.pop().is_none());
        let writing = &mut self.redo.writing[self.redo.queued];
        writing.slots.push(slot);
        writing.commit = commit;
        Ok(())
    }

    /// Makes this core's records of a redo record visible, unless their keys have later ones. Needs no room in the log.
    pub fn apply_redo(&mut self, redo: &Redo) {
        let mut applied = Applied { unstored: Vec::new(), oldest: Clock::MAX, cleanup: Arc::clone(&redo.cleanup) };
        let owned = self.partitions.owned();
        for record in records_of(&redo.records.0).filter(|record| owned.contains(&record.partition())) {
            let bytes = Rc::from(record.bytes());
            // After a crash this core's log may lack the clock.
            self.dots.clock.observe(record.dot().clock);
            self.show(&bytes);
            self.redo.unstored_bytes += bytes.len();
            applied.oldest = applied.oldest.min(record.dot().clock);
            applied.unstored.push(bytes);
        }
        self.wal.redo_from = self.wal.redo_from.min(applied.oldest);
        self.redo.applied.push(applied);
    }

    /// Whether this store durably has a record, or something that replaces it.
    fn has_stored(&self, record: &RecordRef<'_>) -> bool {
        let entry = self.keydir.index.get(record.partition(), IndexHash::of(record.hash()));
        entry.is_some_and(|entry| entry.clock >= record.dot().clock) || self.flush_all.has_deleted(record.dot().clock)
    }

    fn show(&mut self, bytes: &Rc<[u8]>) {
        let record = RecordRef::checked_before(bytes);
        let key = key_of(&record);
        let is_pending = self.pending.get(key.hash).is_some_and(|write| write.view().dot() >= record.dot());
        if !is_pending && !self.has_stored(&record) {
            let counted = self.counted(&key, self.now_ms);
            self.save_before_write(&key);
            self.pending.table.remove_if(key.hash, |_| true);
            self.add_pending(&key, Rc::clone(bytes), UNLOGGED, &counted);
        }
    }

    /// Fails the redo records that a failed frame has a chunk of, and shows the applied records that it has taken along.
    pub(super) fn on_frame_failed(&mut self, commit: Commit) {
        for writing in self.redo.writing.iter_mut().filter(|writing| writing.commit == commit) {
            let is_in_doubt = self.failures.read_only;
            writing.error = Some(if is_in_doubt { RedoError::InDoubt } else { RedoError::Refused(Refusal::DiskFull) });
        }
        let applied = std::mem::take(&mut self.redo.applied);
        if !mutated(Mutation::AppliedRecordRolledBack) {
            applied.iter().flat_map(|applied| &applied.unstored).for_each(|bytes| self.show(bytes));
        }
        self.redo.applied = applied;
    }

    /// Whether [`Engine::clean_up_redo`] has anything left to do, now or when other cores have done their part.
    #[inline]
    pub fn has_redo(&self) -> bool {
        !self.redo.applied.is_empty() || !self.redo.undeleted.is_empty()
    }

    /// Makes this core read-only, because it owns keys of a redo record that the next recovery may find.
    pub fn await_redo_in_doubt(&mut self) {
        self.redo.is_in_doubt = true;
        self.refuse_writes();
    }

    /// Whether a copy of a partition could lack a part of a transaction. The partition may have the chunks of a redo record, one of
    /// its writes that is in no Merkle tree yet, or a key of a commit in doubt. On a read-only core that lasts until the restart.
    ///
    /// With `interval` durability an atomic frame can still be on its way to the disk after the first join, so that counts too.
    pub fn has_unsettled_transaction(&self, partition: u16) -> bool {
        let mut chunks = self.redo.undeleted.iter().flat_map(|redo| &redo.slots);
        let applied = self.redo.applied.iter().flat_map(|applied| &applied.unstored);
        let mut records = applied.map(|bytes| RecordRef::checked_before(bytes));
        self.redo.is_in_doubt && !bugs::DOUBTFUL_COMMIT_COPIED.is_on()
            || !self.wal.atomic.is_empty()
            || chunks.any(|slot| slot.partition == partition) && !bugs::REDO_CHUNKS_HANDED_OFF.is_on()
            || records.any(|record| record.partition() == partition && !self.has_stored(&record))
    }

    /// Whether a transaction stays unsettled until an operator acts, because this core is read-only or its disk is full.
    pub fn has_stuck_transaction(&self) -> bool {
        self.redo.is_in_doubt || self.redo.lasting_refusal().is_some()
    }

    /// Whether this core has applied records to store or obsolete redo records to delete, and its disk lets it.
    pub fn is_cleaning_redo(&self) -> bool {
        let has_work = self.redo.unstored_bytes > 0 || self.redo.undeleted.iter().any(Undeleted::is_obsolete);
        has_work && self.redo.lasting_refusal().is_none()
    }

    /// Logs the applied records, and deletes the redo records that all their cores have stored. Call it once per tick: a
    /// key that many transactions have written meanwhile is logged once.
    pub fn clean_up_redo(&mut self) {
        self.enter_durable();
        self.redo.refusal = None;
        self.store_applied();
        let mut undeleted = std::mem::take(&mut self.redo.undeleted);
        undeleted.retain_mut(|redo| {
            if redo.is_obsolete() {
                redo.slots.retain(|slot| !self.delete_chunk(*slot));
                redo.cleanup.is_deleted.store(redo.slots.is_empty(), Ordering::Release);
            }
            !redo.slots.is_empty()
        });
        self.redo.undeleted = undeleted;
    }

    fn store_applied(&mut self) {
        let mut all = std::mem::take(&mut self.redo.applied);
        all.retain_mut(|applied| {
            let before = applied.unstored.len();
            applied.unstored.retain(|bytes| !self.store_applied_record(bytes));
            applied.cleanup.unstored.fetch_sub(before - applied.unstored.len(), Ordering::Release);
            if let Some(refusal) = self.redo.lasting_refusal().filter(|_| !applied.unstored.is_empty()) {
                applied.cleanup.refusal.get_or_init(|| refusal.clone());
            }
            let is_deleted = applied.cleanup.is_deleted.load(Ordering::Acquire);
            !applied.unstored.is_empty() || !is_deleted && !mutated(Mutation::TombstoneDroppedUnderRedo)
        });
        self.wal.redo_from = all.iter().map(|applied| applied.oldest).min().unwrap_or(Clock::MAX);
        self.redo.applied = all;
    }

    /// Logs a record, unless a later write has replaced it. Returns whether either is durable.
    fn store_applied_record(&mut self, bytes: &Rc<[u8]>) -> bool {
        let record = RecordRef::checked_before(bytes);
        let is_unlogged = |write: &super::PendingWrite| write.commit == UNLOGGED && Rc::ptr_eq(&write.record, bytes);
        if self.has_stored(&record) {
            // A FLUSHALL may have deleted it.
            self.pending.table.remove_if(record.hash(), is_unlogged);
            self.redo.unstored_bytes -= bytes.len();
            return true;
        }
        if self.pending.get(record.hash()).is_some_and(is_unlogged) {
            let may_write = self.check_may_assign_dot().and_then(|()| self.check_may_write(false, true));
            match may_write.and_then(|()| self.instance_for(bytes.len(), None, SpaceCheck::Admitted)) {
                Ok(instance) => {
                    let commit = self.append_encoded(&record, instance);
                    self.pending.table.get_mut(record.hash()).expect("it was just seen").commit = commit;
                }
                Err(refusal) => self.redo.refusal = Some(refusal),
            }
        }
        self.hurry_commit(&key_of(&record));
        false
    }

    /// Returns whether the chunk is durably deleted.
    fn delete_chunk(&mut self, slot: Slot) -> bool {
        let name = RedoChunk::name(slot.partition, slot.number);
        let key = self.key(&name, slot.partition);
        if let Err(refusal) = self.delete(&key, self.now_ms) {
            self.redo.refusal = Some(refusal);
            return false;
        }
        let is_deleted = self.hurry_commit(&key).is_none();
        // After a change of the core count, recovery finds chunks in other partitions too.
        if is_deleted && slot.partition == self.config.partitions.start {
            self.redo.free_slots.push(slot);
        }
        is_deleted
    }
}

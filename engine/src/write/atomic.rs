//! Atomic writes of several keys of one core (rule TX11): their records share one frame of the small log, an *atomic
//! frame*, which a crash keeps or loses as a whole.
//!
//! The records are visible at once, so a later write may carry the effect of one of them. Such a write must not become
//! durable without the others:
//!
//! * Frames of the large log wait for the atomic frames before them.
//! * If the write of an atomic frame fails, or of a frame before it, it is repeated in another segment.
//! * If it cannot be written at all, every later frame fails with it.
//!
//! Invariant: an atomic frame that is reported as failed is not on the disk, or the store is read-only.

use std::collections::VecDeque;
use std::rc::Rc;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::{Dot, Write, retention, value};

use super::commit_of;
use super::fullness::SpaceCheck;
use crate::Refusal;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::{self, Kind, RecordFields, RecordRef, records_of};
use crate::log::instance::{Commit, LARGE, SMALL};

/// Encoded records with their dots, which no store has yet.
#[derive(Debug, Default, Clone)]
pub struct WriteBatch(pub(crate) Vec<u8>);

impl WriteBatch {
    /// Whether it has no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the records of another core.
    pub fn append(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
    }
}

struct AtomicFrame {
    ordinal: u64,
    /// The first frame of the large log that waits for it.
    next_large: u64,
}

/// The atomic frames that are not durable yet.
#[derive(Default)]
pub(crate) struct AtomicFrames {
    open: VecDeque<AtomicFrame>,
    /// The first queued frame has failed once, and may be on the disk.
    pub(crate) is_in_doubt: bool,
}

impl AtomicFrames {
    /// Whether no queued frame of this log instance may fail alone.
    pub(crate) fn depend_on(&self, instance: usize) -> bool {
        instance == usize::from(SMALL) && !self.open.is_empty() && !mutated(Mutation::AtomicFrameSkipped)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(crate) fn on_durable(&mut self, commit: Commit) {
        if commit.instance == SMALL {
            self.is_in_doubt = false;
            while self.open.pop_front_if(|frame| frame.ordinal <= commit.ordinal).is_some() {}
        }
    }
}

pub(super) fn key_of<'a>(record: &RecordRef<'a>) -> Key<'a> {
    Key { bytes: record.key(), partition: record.partition(), hash: record.hash() }
}

impl<D: Disk> Engine<D> {
    /// Adds a key's next record to a batch; a write without a value deletes the key. The store does not change, and the
    /// caller keeps other writers away from the key. A full store takes the write like a delete.
    ///
    /// With memory durability nothing is added: success means that [`Engine::put_admitted`] takes the value.
    pub fn prepare_write(
        &mut self,
        batch: &mut WriteBatch,
        key: &Key<'_>,
        Write { value, expires_at_ms, value_dot }: Write<'_>,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let before = self.before(key, now_ms);
        if value.is_none() && !before.counted.existed {
            return Ok(());
        }
        self.check_may_assign_dot()?;
        self.check_may_write(false, true)?;
        let (kind, value) = value.map_or((Kind::Tombstone, &[][..]), |value| (Kind::Value, value));
        if value.len() > self.cached_value_bytes_max() {
            return Err(Refusal::TooLarge { bytes: value.len(), max: self.cached_value_bytes_max() });
        }
        let mut seen = before.seen.unwrap_or_default();
        seen.raise_floor(self.dots.context_floor);
        let above = value_dot.map_or(before.above, |original| original.clock.max(before.above));
        let bare = RecordFields::bare(key, kind, Dot::new(above.next(), self.dots.actor), seen.floor());
        let ends_at_ms = if value::is_transactional(value) { retention::PINNED_MS } else { 0 };
        let mut fields = RecordFields { expires_at_ms, ends_at_ms, context: seen.entries(), value, value_dot, ..bare };
        let bytes = self.check_length(&fields)?;
        if self.is_memory() {
            return Ok(());
        }
        self.instance_for(bytes, None, SpaceCheck::Admitted)?;
        debug_assert!(self.replaces_all(key, &fields), "a write covers all versions of its key");
        fields.dot.clock = self.dots.clock.stamp(now_ms, above);
        let start = batch.0.len();
        batch.0.resize(start + bytes, 0);
        record::encode(&fields, &mut batch.0[start..]);
        Ok(())
    }

    /// Whether an atomic frame becomes durable only after this earlier commit.
    pub fn is_before_atomic_frames(&self, commit: Commit) -> bool {
        commit.instance == SMALL || !self.wal.is_open(commit)
    }

    /// Whether a batch is short enough for [`Engine::write_atomically`].
    pub fn fits_frame(&self, batch: &WriteBatch) -> bool {
        batch.0.len() <= self.config.limits.frame_bytes_max
    }

    /// Writes a batch that was just prepared in one frame, and makes it visible. A refusal changes nothing.
    pub fn write_atomically(&mut self, batch: &WriteBatch, now_ms: u64) -> Result<Commit, Refusal> {
        assert!(!batch.is_empty() && self.fits_frame(batch), "the records fill at most one frame");
        let (small, bytes) = (usize::from(SMALL), batch.0.len());
        self.check_may_assign_dot()?;
        if self.disk_state.is_space_out() {
            self.reserve_room(SMALL, bytes, None, SpaceCheck::Admitted)?;
        }
        if !self.wal.instances[small].admits(bytes, &self.config.limits) || !self.pending.table.has_room(bytes) {
            self.counts.stalls += 1;
            return Err(Refusal::Stall);
        }
        let reserved = if mutated(Mutation::FrameSplit) { 1 } else { bytes };
        let mut commit = self.wal.instances[small].reserve(reserved, self.now_us, &self.config.limits);
        for record in records_of(&batch.0) {
            let (key, frame) = (key_of(&record), commit);
            let counted = self.counted(&key, now_ms);
            commit = self.append_encoded(&record, SMALL);
            assert!(commit == frame || mutated(Mutation::FrameSplit), "the records share a frame");
            self.add_pending(&key, Rc::from(record.bytes()), commit, &counted);
        }
        if self.wal.atomic.open.back().is_none_or(|last| last.ordinal < commit.ordinal) {
            let next_large = self.wal.instances[usize::from(LARGE)].next_ordinal();
            self.wal.atomic.open.push_back(AtomicFrame { ordinal: commit.ordinal, next_large });
        }
        Ok(commit)
    }

    /// Copies a record into a queued frame. The caller has checked for room.
    pub(super) fn append_encoded(&mut self, record: &RecordRef<'_>, instance: u8) -> Commit {
        assert!(self.partitions.contains(record.partition()), "a core writes records of its own partitions");
        let log = &mut self.wal.instances[usize::from(instance)];
        let (commit, place) = log.append(record.total_bytes(), record.oldest_clock(), self.now_us, &self.config.limits);
        place.copy_from_slice(record.bytes());
        commit
    }

    /// Whether a commit has yet to become durable. If so, it is written at once, also with `interval` durability.
    pub fn await_commit(&mut self, commit: Commit) -> bool {
        self.hurry(commit);
        self.wal.is_open(commit)
    }

    /// Whether the next frame of the large log has to wait.
    pub(super) fn awaits_atomic_frame(&mut self) -> bool {
        let Some(&AtomicFrame { ordinal, next_large }) = self.wal.atomic.open.front() else { return false };
        self.wal.instances[usize::from(LARGE)].first_waiting() >= Some(next_large)
            && !mutated(Mutation::AtomicFrameOvertaken)
            && self.await_commit(Commit { instance: SMALL, ordinal })
    }

    /// Fails the queued frames of both log instances.
    pub(crate) fn fail_all_waiting(&mut self) {
        let frames = std::mem::take(&mut self.wal.atomic);
        // A write that is under way will not be repeated either, and may reach the disk although it fails.
        let in_flight = self.wal.instances[usize::from(SMALL)].in_flight.as_ref();
        let is_in_flight =
            in_flight.zip(frames.open.front()).is_some_and(|(write, first)| write.ordinal == first.ordinal);
        if frames.is_in_doubt || is_in_flight {
            assert!(self.failures.read_only, "no write follows an atomic frame in doubt");
            self.redo.is_in_doubt = true;
        }
        for instance in 0..self.wal.instances.len() {
            while let Some(waiting) = self.wal.instances[instance].pop_waiting() {
                self.roll_back_frame(commit_of(instance, waiting.ordinal), waiting.payload(), waiting.records);
            }
        }
    }
}

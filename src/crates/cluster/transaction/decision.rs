//! The changes of a commit record. A result counts only once its round has written the record.
//!
//! Invariant: a batch gets an entry only while no reader has taken it for aborted.

use annulus_object::Clock;
use annulus_object::value::transaction::{BatchId, CommitRecord, Image};

use crate::base::mutation::{Mutation, mutated};

/// A record whose entries have so many bytes takes no further one.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// What a coordinator learns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// All its intents take effect.
    Committed,
    /// None does.
    Aborted,
    /// All or none do.
    InDoubt,
}

/// What the reader of an intent learns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The intent stands for this image.
    Decided(Image),
    /// The batch has aborted, or it was committed and cleaned up since the read. Only a Paxos write of the reader proves
    /// this image (rules TX7 and TX9).
    Unlisted(Image),
}

/// The record that a round has read. A FLUSHALL or an eviction has removed the versions up to `horizon` (rule TX21).
#[must_use]
pub fn open(stored: Option<CommitRecord>, horizon: Clock) -> CommitRecord {
    let is_lost = stored.is_none() && !mutated(Mutation::EvictedRecordAborts);
    let mut record = stored.unwrap_or_default();
    record.closed = record.closed.max(horizon);
    if is_lost {
        record.forgotten = horizon;
        record.lost = horizon;
    }
    record
}

/// Adds a batch's entry (rule TX5). With `is_repeated`, an earlier round may have added it (rule TX6).
pub fn commit(record: &mut CommitRecord, batch: BatchId, keys: &[Vec<u8>], is_repeated: bool) -> Decision {
    let bytes: usize = record.entries.values().flatten().map(|name| name.len() + 1).sum();
    let is_open = batch.clock() > record.closed || mutated(Mutation::CommitIgnoresClosed);
    if record.entries.contains_key(&batch) || is_open && bytes < RECORD_BYTES_MAX {
        record.entries.insert(batch, keys.to_vec());
        Decision::Committed
    } else if is_repeated && batch.clock() <= record.forgotten && !mutated(Mutation::ForgottenCountsAsAbort) {
        Decision::InDoubt
    } else {
        Decision::Aborted
    }
}

/// Finds a batch's entry, or makes sure that it gets none (rule TX7).
pub fn resolve(record: &mut CommitRecord, batch: BatchId) -> Outcome {
    if record.entries.contains_key(&batch) {
        return Outcome::Decided(Image::After);
    }
    if !mutated(Mutation::AbortWithoutClosing) {
        record.closed = record.closed.max(batch.clock());
    }
    Outcome::Unlisted(if batch.clock() <= record.lost { Image::Absent } else { Image::Before })
}

/// Removes the entry of a batch without intents, whose coordinator may still be in doubt (rule TX10).
pub fn forget(record: &mut CommitRecord, batch: BatchId) {
    record.entries.remove(&batch);
    record.closed = record.closed.max(batch.clock());
    record.forgotten = record.forgotten.max(batch.clock());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(clock: u64) -> BatchId {
        BatchId::new(Clock::from_raw(clock).unwrap(), 1, 0, 0)
    }

    #[test]
    fn the_first_of_a_commit_and_a_reader_decides() {
        let record = &mut open(None, Clock::ZERO);
        assert_eq!(commit(record, batch(1), &[], false), Decision::Committed);
        assert_eq!(resolve(record, batch(2)), Outcome::Unlisted(Image::Before));
        assert_eq!(commit(record, batch(2), &[], true), Decision::Aborted);
        assert_eq!(resolve(record, batch(1)), Outcome::Decided(Image::After));
        assert_eq!(commit(record, batch(1), &[], true), Decision::Committed);
        forget(record, batch(1));
        assert_eq!(commit(record, batch(1), &[], true), Decision::InDoubt);
    }

    #[test]
    fn an_evicted_record_proves_no_abort_and_a_full_one_takes_no_entry() {
        let record = &mut open(None, batch(5).clock());
        assert_eq!(commit(record, batch(5), &[], true), Decision::InDoubt);
        assert_eq!(resolve(record, batch(4)), Outcome::Unlisted(Image::Absent));
        assert_eq!(commit(record, batch(6), &[vec![0; RECORD_BYTES_MAX]], false), Decision::Committed);
        assert_eq!(commit(record, batch(7), &[], false), Decision::Aborted);
    }
}

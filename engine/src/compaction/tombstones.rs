//! Decides when a standalone node compacts a partition in order to drop its tombstones.
//!
//! A log flush has to keep a tombstone if its partition has any older record. A queue deletes most of its pages while they
//! are in the log, so its files get many tombstones and little garbage, and the rule for space never compacts them. A
//! cluster needs none of this: tombstone GC purges the entries, and `forced_flush` counts those.
//!
//! This module only schedules. Whether a tombstone may be dropped is decided when it is copied, as in any compaction.
//!
//! Invariant: a tombstone that a compaction was free to drop, and has kept, causes no further one.

use annulus_object::Clock;

use crate::disk::Disk;
use crate::engine::Engine;
use crate::partition_files::FileSet;

/// A compaction may rewrite so many bytes for each tombstone that it drops.
const REWRITTEN_BYTES_PER_TOMBSTONE: u64 = 4096;

impl<D: Disk> Engine<D> {
    /// The log has no record below this clock, so the tombstones below it shadow only records of their partition's files.
    pub(super) fn droppable_below(&self) -> Clock {
        if self.pacing.keeps_tombstones || !self.config.is_alone {
            return Clock::ZERO;
        }
        self.wal.replayed_from(&[]).min(self.dots.clock.last().next())
    }

    /// Has the partitions checked again when the log has released further tombstones.
    pub(super) fn follow_log_tail(&mut self) {
        let below = self.droppable_below();
        if std::mem::replace(&mut self.pacing.droppable_below, below) < below {
            self.pacing.compacts_purged = true;
        }
    }

    /// The number of a partition's tombstones below a clock, if they are worth a compaction: they are half of the keys in
    /// its files, and pay for the bytes that it rewrites.
    pub(super) fn tombstones_to_drop(&self, partition: u16, set: &FileSet<D::File>, below: Clock) -> Option<u64> {
        let trailers = set.runs().iter().map(|run| &run.trailer);
        let released = trailers.filter(|trailer| (set.tombstones_dropped_below..below).contains(&trailer.clocks.1));
        let stored: u64 = released.map(|trailer| u64::from(trailer.tombstones)).sum();
        // Some of their keys may have been written again.
        let indexed = self.keydir.index.len_in(partition) - self.keydir.index.live_in(partition);
        let tombstones = stored.min(indexed as u64);
        // However small a partition is, its compaction costs a new file and some syncs.
        let cost_bytes = set.live_bytes() + self.config.limits.compaction_seal_bytes as u64;
        let is_worth_it = 2 * tombstones >= set.live() && tombstones * REWRITTEN_BYTES_PER_TOMBSTONE >= cost_bytes;
        is_worth_it.then_some(tombstones)
    }

    /// The number of tombstones that would be worth a compaction if the log had no older record.
    pub(super) fn tombstones_held_by_log(&self) -> u64 {
        let below = self.droppable_below();
        if below == Clock::ZERO {
            return 0;
        }
        let sets = self.partition_files.iter();
        let held = sets.filter(|(partition, set)| self.tombstones_to_drop(*partition, set, below).is_none());
        held.filter_map(|(partition, set)| self.tombstones_to_drop(partition, set, Clock::MAX)).sum()
    }
}

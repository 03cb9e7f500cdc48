//! Undoing expiries that came too early, because the node's time was ahead and has been corrected.
//!
//! In a cluster an expired value is only marked, and keeps its bytes until its expiry has passed on a majority of the nodes.
//! Reads of the key find it by its expiry time, but counts and scans go by the mark. So the mark has to be removed again.
//!
//! Invariant: once a sweep has ended, no value is marked whose expiry is still to come.

use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::Flags;

/// Notices that the time has gone back behind an expiry, and holds the progress of the sweep that follows.
#[derive(Default)]
pub(crate) struct EarlyExpiries {
    /// No mark that was set since the last sweep began has a later expiry.
    latest_ms: u64,
    /// The partitions that the sweep has yet to visit.
    unswept: Vec<u16>,
}

impl EarlyExpiries {
    pub(crate) fn note_expired(&mut self, expires_at_ms: u64) {
        self.latest_ms = self.latest_ms.max(expires_at_ms);
    }
}

impl<D: Disk> Engine<D> {
    /// Sweeps one partition in each tick after the time has gone back. A standalone node follows its clock, as Redis does.
    pub(crate) fn undo_early_expiries(&mut self) {
        if self.config.is_alone {
            return;
        }
        let early = &mut self.gc.early_expiries;
        if early.latest_ms > self.now_ms {
            early.latest_ms = self.now_ms;
            early.unswept = self.partitions.all().collect();
        }
        let Some(partition) = early.unswept.pop() else { return };
        let marked = self.keydir.side.expired_after(partition, self.now_ms);
        for &hash in &marked {
            self.keydir.side.note_unexpired(partition, hash);
            let updated = self.keydir.index.update(partition, hash, |entry| {
                assert!(entry.flags.contains(Flags::EXPIRED) && !entry.is_gone(), "both tables mark a value together");
                entry.flags = entry.flags.without(Flags::TOMBSTONE).without(Flags::EXPIRED);
            });
            assert!(updated.is_some(), "expired keys are indexed");
        }
        if !marked.is_empty() {
            self.recount_pending();
        }
    }
}

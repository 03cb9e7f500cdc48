//! The store's limits as a coordinator sees them. It decides about a write before any replica has it, and the replicas then
//! store an *admitted* write as they store a delete.

use annulus_object::Fullness;

use crate::Refusal;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::index::IndexHash;

/// Tombstones of absent keys may exceed the memory limit by an eighth of it, and by this much.
const TOMBSTONE_SLACK_BYTES: usize = 32 << 20;

/// Whether the memory limit and the disk watermarks apply to a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpaceCheck {
    Required,
    /// The write may exceed the memory limit, and use the disk's reserve for deletes.
    Admitted,
}

impl<D: Disk> Engine<D> {
    /// The limit that the store has reached. A read-only store refuses writes for another reason.
    #[inline]
    pub fn fullness(&self) -> Option<Fullness> {
        if self.failures.read_only {
            None
        } else if self.disk_state.is_space_out() && !self.is_memory() {
            Some(Fullness::Disk)
        } else {
            self.is_out_of_memory().then_some(Fullness::Memory)
        }
    }

    /// Whether the memory limit refuses growth. Queued writes and a compaction do not count here. Their memory is bounded
    /// and comes free soon, and data could grow to the limit in their pauses anyway.
    #[inline]
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.lasting_bytes() > self.config.memory_bytes && !self.can_evict()
    }

    /// The limits that hold even for an admitted write. Clients can repeat a delete of an absent key without end, which
    /// must not use up the memory. `write::reserve` limits its use of a full disk.
    #[inline(always)]
    pub(crate) fn check_admitted(&mut self, adds_tombstone: bool, frees: bool) -> Result<(), Refusal> {
        let slack_bytes = self.config.memory_bytes / 8 + TOMBSTONE_SLACK_BYTES;
        let grows = adds_tombstone && self.memory_bytes().saturating_sub(slack_bytes) > self.config.memory_bytes;
        self.check_may_write(grows, frees || self.disk_state.is_space_out())
    }

    /// Whether the key has an index entry or a pending write, if only of a tombstone. Overwriting it needs no new entry.
    pub fn has_entry(&self, key: &Key<'_>) -> bool {
        self.pending.get(key.hash).is_some() || self.keydir.index.get(key.partition, IndexHash::of(key.hash)).is_some()
    }

    /// Counts a write that was refused before it reached a store.
    pub fn count_refusal(&mut self, fullness: Fullness) {
        if fullness == Fullness::Disk {
            self.counts.refused_disk += 1;
        } else {
            self.counts.refused_memory += 1;
        }
    }

    /// Changes the memory limit.
    #[cfg(feature = "testing")]
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.config.memory_bytes = bytes;
    }
}

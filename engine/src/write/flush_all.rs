//! FLUSHALL of a cluster: everything that was stamped up to a clock is dead, wherever it comes from.
//!
//! The members agree on the clock, and each remembers it beside its stores. So a store is told of it anew at every start, before it serves.
//! It lets go of what is older in memory at once. The mark that it writes besides tells tools, snapshots and compaction.
//!
//! Invariant: the clock only rises, and every later stamp is above it.

use annulus_object::Clock;

use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::Entry;

/// What a store knows of FLUSHALLs of its cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClusterFlushAll {
    /// Everything up to here is dead.
    pub(crate) to: Clock,
    /// The log has no mark of that yet.
    pub(crate) wants_marker: bool,
}

impl<D: Disk> Engine<D> {
    /// Every later stamp is above this clock. Returns the newest stamp so far that this store has made, or met from elsewhere: a write
    /// may have been acknowledged by it.
    pub fn stamp_above(&mut self, clock: Clock) -> Clock {
        let newest = self.clock.last().max(self.highest);
        self.clock.observe(clock);
        newest
    }

    /// Everything that was stamped up to a clock is dead, what comes later from elsewhere too. A lower one changes nothing.
    pub fn flush_to(&mut self, clock: Clock) {
        if clock <= self.cluster_flush_all.to {
            return;
        }
        self.clock.observe(clock);
        self.cluster_flush_all =
            ClusterFlushAll { to: clock, wants_marker: !self.is_memory() && self.hides_anything(clock, &[]) };
        self.drop_up_to(clock);
        self.recount_pending();
        self.write_flush_marker();
    }

    /// Writes the mark that is missing, if there is room.
    pub(crate) fn write_flush_marker(&mut self) {
        if self.cluster_flush_all.wants_marker {
            self.cluster_flush_all.wants_marker = !self.append_flush_marker(self.cluster_flush_all.to);
        }
    }

    /// Whether the disk has records that a mark deletes; some segments are left out.
    pub(crate) fn hides_anything(&self, marker: Clock, but: &[u16]) -> bool {
        let in_files = self.partition_files.iter().filter_map(|(_, set)| set.min_clock()).min();
        self.replayed_from(but) <= marker || in_files.is_some_and(|min| min <= marker)
    }

    /// Takes the siblings that a FLUSHALL deletes out of entries that have others, too.
    pub(crate) fn drop_siblings_up_to(&mut self, partition: u16, clock: Clock) {
        if self.side.len_in(partition) == 0 {
            return;
        }
        let mut left: Vec<Entry> = Vec::new();
        let is_mixed = |entry: &Entry| entry.clock > clock && entry.has_siblings() && !entry.is_gone();
        self.index.scan(partition, 0, usize::MAX, |entry| left.extend(Some(entry).filter(is_mixed)));
        for entry in left {
            self.purge_siblings(partition, &entry, |version| version.dot.clock <= clock);
        }
    }
}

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
use crate::write::PendingFlushMarker;

/// What a store knows of FLUSHALLs of its cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClusterFlushAll {
    /// Everything up to here is dead.
    pub(crate) to: Clock,
    /// The log has no mark of that yet.
    pub(crate) wants_marker: bool,
}

/// The FLUSHALLs that hide or delete versions on this core.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FlushAllState {
    /// A FLUSHALL that is not durable yet. It hides all versions with a clock up to its own.
    pub(crate) pending: Option<PendingFlushMarker>,
    /// Of the cluster.
    pub(crate) cluster: ClusterFlushAll,
    /// The newest durable one, and where it lies.
    pub(crate) marker: Option<(Clock, u16)>,
}

impl FlushAllState {
    /// Whether a FLUSHALL, durable or under way, hides what was stamped at `clock`.
    #[inline]
    pub(crate) fn hides(&self, clock: Clock) -> bool {
        self.pending.is_some_and(|marker| clock <= marker.clock) || self.has_deleted(clock)
    }

    /// Whether a durable FLUSHALL has deleted what was stamped at `clock`.
    #[inline]
    pub(crate) fn has_deleted(&self, clock: Clock) -> bool {
        clock <= self.cluster.to || self.marker.is_some_and(|(marker, _)| clock <= marker)
    }

    /// The newest FLUSHALL, durable or under way.
    pub(crate) fn newest(&self) -> Option<Clock> {
        let pending = self.pending.map(|marker| marker.clock);
        let of_cluster = Some(self.cluster.to).filter(|clock| *clock > Clock::ZERO);
        pending.max(self.marker.map(|(clock, _)| clock)).max(of_cluster)
    }
}

impl<D: Disk> Engine<D> {
    /// Every later stamp is above this clock. Returns the newest stamp so far that this store has made, or met from elsewhere: a write
    /// may have been acknowledged by it.
    pub fn stamp_above(&mut self, clock: Clock) -> Clock {
        let newest = self.dots.clock.last().max(self.dots.highest);
        self.dots.clock.observe(clock);
        newest
    }

    /// Everything that was stamped up to a clock is dead, what comes later from elsewhere too. A lower one changes nothing.
    pub fn flush_to(&mut self, clock: Clock) {
        if clock <= self.flush_all.cluster.to {
            return;
        }
        self.dots.clock.observe(clock);
        self.flush_all.cluster =
            ClusterFlushAll { to: clock, wants_marker: !self.is_memory() && self.hides_anything(clock, &[]) };
        self.drop_up_to(clock);
        self.recount_pending();
        self.write_flush_marker();
    }

    /// Writes the mark that is missing, if there is room.
    pub(crate) fn write_flush_marker(&mut self) {
        if self.flush_all.cluster.wants_marker {
            self.flush_all.cluster.wants_marker = !self.append_flush_marker(self.flush_all.cluster.to);
        }
    }

    /// Whether the disk has records that a mark deletes; some segments are left out.
    pub(crate) fn hides_anything(&self, marker: Clock, but: &[u16]) -> bool {
        let in_files = self.partition_files.iter().filter_map(|(_, set)| set.min_clock()).min();
        self.wal.replayed_from(but) <= marker || in_files.is_some_and(|min| min <= marker)
    }

    /// Takes the siblings that a FLUSHALL deletes out of entries that have others, too.
    pub(crate) fn drop_siblings_up_to(&mut self, partition: u16, clock: Clock) {
        if self.keydir.side.len_in(partition) == 0 {
            return;
        }
        let mut left: Vec<Entry> = Vec::new();
        let is_mixed = |entry: &Entry| entry.clock > clock && entry.has_siblings() && !entry.is_gone();
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| left.extend(Some(entry).filter(is_mixed)));
        for entry in left {
            self.purge_siblings(partition, &entry, |version| version.dot.clock <= clock);
        }
    }
}

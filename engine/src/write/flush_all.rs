//! Cluster-wide FLUSHALL: every version up to a flush clock is deleted, whichever node it comes from.
//!
//! The members agree on the clock, and each persists it outside its stores. So a store receives it again at every
//! start, before it serves. The store drops older versions from memory at once. It also logs a flush marker, for tools,
//! snapshots and compaction.
//!
//! Invariant: the flush clock only rises, and every later dot is above it.

use annulus_object::Clock;

use crate::cut::ViewLost;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::Entry;
use crate::write::PendingFlushMarker;

/// A store's view of cluster-wide FLUSHALLs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClusterFlushAll {
    /// The flush clock: all versions up to it are deleted.
    pub(crate) to: Clock,
    /// The flush marker for `to` has yet to be logged.
    pub(crate) wants_marker: bool,
}

/// The FLUSHALLs that hide or delete versions on this core.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FlushAllState {
    /// A FLUSHALL that is not durable yet. It hides all versions with a clock up to its own.
    pub(crate) pending: Option<PendingFlushMarker>,
    pub(crate) cluster: ClusterFlushAll,
    /// The newest durable flush marker: its clock and its segment.
    pub(crate) marker: Option<(Clock, u16)>,
    /// A refusal by [`Engine::admits_replica_write`] has been logged.
    has_warned: bool,
}

impl FlushAllState {
    /// Whether a durable or pending FLUSHALL hides a version with this clock.
    #[inline]
    pub(crate) fn hides(&self, clock: Clock) -> bool {
        self.pending.is_some_and(|marker| clock <= marker.clock) || self.has_deleted(clock)
    }

    /// Whether a durable FLUSHALL has deleted versions with this clock.
    #[inline]
    pub(crate) fn has_deleted(&self, clock: Clock) -> bool {
        clock <= self.cluster.to || self.marker.is_some_and(|(marker, _)| clock <= marker)
    }

    /// The clock of the newest FLUSHALL, durable or pending.
    #[inline]
    pub(crate) fn newest(&self) -> Option<Clock> {
        // No marker is at clock zero.
        let pending = self.pending.map_or(Clock::ZERO, |marker| marker.clock);
        let durable = self.marker.map_or(Clock::ZERO, |(clock, _)| clock);
        let newest = pending.max(durable).max(self.cluster.to);
        (newest > Clock::ZERO).then_some(newest)
    }
}

impl<D: Disk> Engine<D> {
    /// Makes every later dot greater than `clock`. Returns the highest clock that this store had assigned or observed:
    /// a write with that clock may have been acknowledged.
    pub fn stamp_above(&mut self, clock: Clock) -> Clock {
        let newest = self.dots.clock.last().max(self.dots.highest);
        self.dots.clock.observe(clock);
        newest
    }

    /// Deletes every version up to `clock`, including those that arrive later from other nodes. A lower clock than
    /// before has no effect.
    pub fn flush_to(&mut self, clock: Clock) {
        if clock <= self.flush_all.cluster.to {
            return;
        }
        self.views.lose(ViewLost::FlushAll);
        self.dots.clock.observe(clock);
        self.flush_all.cluster = ClusterFlushAll { to: clock, wants_marker: self.hides_anything(clock, &[]) };
        self.drop_up_to(clock);
        self.recount_pending();
        self.write_flush_marker();
    }

    /// Whether a member may acknowledge a write with this clock. It may not if a FLUSHALL of its standalone time would
    /// delete the write: the other members do not know that marker, so their later writes can be below it.
    #[inline(always)]
    pub fn admits_replica_write(&mut self, clock: Clock) -> bool {
        if self.config.is_alone || !self.flush_all.hides(clock) || clock <= self.flush_all.cluster.to {
            return true;
        }
        self.warn_of_slow_clocks();
        false
    }

    #[cold]
    fn warn_of_slow_clocks(&mut self) {
        if !std::mem::replace(&mut self.flush_all.has_warned, true) {
            tracing::warn!(
                core = self.config.core,
                until_unix_ms = self.flush_all.newest().map(Clock::unix_ms),
                "writes of other members are refused: their clocks are behind this node's last FLUSHALL"
            );
        }
    }

    /// Logs the outstanding flush marker, if there is room.
    pub(crate) fn write_flush_marker(&mut self) {
        if self.flush_all.cluster.wants_marker {
            self.flush_all.cluster.wants_marker = !self.append_flush_marker(self.flush_all.cluster.to);
        }
    }

    /// Removes the siblings that a FLUSHALL deletes from entries that also have newer ones.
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

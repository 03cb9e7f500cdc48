//! Empties a log that mostly keeps keys of which nothing is left.
//!
//! Such an entry ([`crate::index::Flags::GONE`]) goes when its record is drained or compacted, and only when the log has no older
//! records that it could hide. A log is drained as it fills. So where little is written, millions of deleted keys would stay in the
//! index, and a single old value in the instance of large records would hold back those in partition files. Once they are as many as
//! half of what the log has, both instances are emptied: for each key that is written once more, one goes at least. Partition files go
//! the same way once they are a quarter of what these have, also where their bytes are few. Keys that tell more than they need
//! (`gc::context_pruning`) count like these.
//!
//! A few such keys among many others would stay for ever where nothing is written. So a core at rest *sweeps*: it takes all of them, the
//! more seldom the more it has to write again for that.

use super::schedule::estimate;
use crate::disk::Disk;
use crate::engine::Engine;

/// A core is at rest while its log takes fewer bytes a second.
const AT_REST_BYTES: u64 = 16 << 10;
/// Bytes that sweeps may write for each second between two of them: a gigabyte in an hour.
const SWEPT_BYTES: u64 = 300_000;

impl<D: Disk> Engine<D> {
    /// Closes the segments that are written to, if the log is to be emptied. Drains do the rest: see [`Engine::is_flush_forced`].
    pub(super) fn maybe_force_log_flush(&mut self) {
        let is_due = self.now_us >= self.pacing.forced_flush_us + self.config.limits.log_emptied_every_us;
        if !is_due || !self.may_flush_log() || (self.keydir.index.tombstones() == 0 && !self.gc.contexts.has_any()) {
            return;
        }
        self.pacing.sweeps = self.may_sweep();
        self.pacing.compacts_purged = true;
        if !self.is_log_mostly_purged() {
            return self.end_forced_flush_check();
        }
        // One that is written to all the time is drained anyway.
        let is_full = |instance: &usize| {
            let log = &self.wal.instances[*instance];
            log.is_quiet() && log.has_active_records(&self.wal.segments)
        };
        let full: Vec<usize> = (0..self.wal.instances.len()).filter(is_full).collect();
        if let Some(&instance) = full.iter().find(|instance| self.wal.instances[**instance].spares.is_empty()) {
            // The next write would have to wait for one.
            return self.want_segment(instance);
        }
        full.into_iter().for_each(|instance| self.wal.instances[instance].seal(&mut self.wal.segments));
        self.pacing.force_flush_through = self.wal.sequence;
        self.gc.contexts.on_forced_flush();
        self.end_forced_flush_check();
    }

    /// The times until the next look and the next sweep begin.
    fn end_forced_flush_check(&mut self) {
        self.pacing.forced_flush_us = self.now_us;
        if self.pacing.sweeps {
            self.pacing.swept_us = self.now_us;
        }
    }

    fn may_sweep(&self) -> bool {
        let seconds = self.now_us.saturating_sub(self.pacing.swept_us) / 1_000_000;
        let has_purged = self.wal.segments.iter().any(|(_, segment)| segment.purged > 0)
            || self.partition_files.iter().any(|(_, set)| set.purged() > 0);
        let bytes = estimate(self.live_bytes(), self.partitions.len() as u64);
        let is_under_way = self.pacing.sweeps && self.pacing.compacts_purged;
        has_purged && self.pacing.write_rate < AT_REST_BYTES && (is_under_way || seconds >= bytes / SWEPT_BYTES)
    }

    /// Whether as much of the log is there for keys of which nothing is left as for all others; in a sweep, whether anything is.
    fn is_log_mostly_purged(&self) -> bool {
        let used = self.wal.segments.iter().filter(|(_, segment)| !segment.damaged);
        let (purged, live) = used.fold((0, 0), |(purged, live), (_, segment)| {
            (purged + u64::from(segment.purged), live + u64::from(segment.live))
        });
        let replayed_from = self.wal.replayed_from(&[]);
        let held =
            self.partition_files.iter().filter(|(_, set)| set.is_held(replayed_from)).map(|(_, set)| set.purged());
        let purged = purged + held.sum::<u64>() + self.gc.contexts.count_in_log();
        purged > 0 && (self.pacing.sweeps || 2 * purged >= live)
    }

    /// Whether an instance still has what was there when the log was to be emptied.
    pub(super) fn is_flush_forced(&self, instance: u8) -> bool {
        let oldest = self.flushable_segments(instance).next();
        oldest.is_some_and(|file| self.wal.segments.get(file).sequence <= self.pacing.force_flush_through)
    }
}

//! Forces a flush of a log that mostly holds purged keys.
//!
//! A purged entry ([`crate::index::Flags::GONE`]) is removed when its record is flushed or compacted, and only if the
//! log has no older record that it could shadow. The log is normally flushed as it fills. So with few writes, millions
//! of deleted keys would stay in the index, and one old value in the large-record instance would pin those in partition
//! files. Both instances are therefore flushed once purged keys make up half of the log's: at least one key is removed
//! for each key rewritten. Partition files are compacted once a quarter of their keys are purged, however few bytes
//! that frees. Keys with prunable contexts (`gc::context_pruning`) count as purged here, and so do the
//! tombstones of a standalone node that only the log keeps in their files (`tombstones`).
//!
//! Without writes, a few purged keys among many live ones would stay for ever. So an idle core *sweeps*: it removes all
//! of them, at intervals that grow with the amount of data to rewrite.

use super::schedule::estimate;
use crate::disk::Disk;
use crate::engine::Engine;

/// A core is idle while it logs fewer bytes a second than this.
const AT_REST_BYTES: u64 = 16 << 10;
/// Bytes that sweeps may write for each second between two of them: a gigabyte in an hour.
const SWEPT_BYTES: u64 = 300_000;

impl<D: Disk> Engine<D> {
    /// Seals the active segments if a forced flush is due. Log flushes do the rest: see [`Engine::is_flush_forced`].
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
        // An instance under constant writes is flushed anyway.
        let is_full = |instance: &usize| {
            let log = &self.wal.instances[*instance];
            log.is_quiet() && log.has_active_records(&self.wal.segments)
        };
        let full: Vec<usize> = (0..self.wal.instances.len()).filter(is_full).collect();
        if let Some(&instance) = full.iter().find(|instance| self.wal.instances[**instance].spares.is_empty()) {
            // Without a spare segment the next write would have to wait.
            return self.want_segment(instance);
        }
        full.into_iter().for_each(|instance| self.wal.instances[instance].seal(&mut self.wal.segments));
        self.pacing.force_flush_through = self.wal.sequence;
        self.gc.contexts.on_forced_flush();
        self.end_forced_flush_check();
    }

    /// Restarts the intervals until the next check and the next sweep.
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

    /// Whether at least half of the log's keys are purged; during a sweep, whether any is.
    fn is_log_mostly_purged(&self) -> bool {
        let used = self.wal.segments.iter().filter(|(_, segment)| !segment.damaged);
        let (purged, live) = used.fold((0, 0), |(purged, live), (_, segment)| {
            (purged + u64::from(segment.purged), live + u64::from(segment.live))
        });
        let replayed_from = self.wal.replayed_from(&[]);
        let held =
            self.partition_files.iter().filter(|(_, set)| set.is_held(replayed_from)).map(|(_, set)| set.purged());
        let purged = purged + held.sum::<u64>() + self.gc.contexts.count_in_log() + self.tombstones_held_by_log();
        purged > 0 && (self.pacing.sweeps || 2 * purged >= live)
    }

    /// Whether an instance still has segments that a forced flush must cover.
    pub(super) fn is_flush_forced(&self, instance: u8) -> bool {
        let oldest = self.flushable_segments(instance).next();
        oldest.is_some_and(|file| self.wal.segments.get(file).sequence <= self.pacing.force_flush_through)
    }
}

//! Removes the records of dropped (handed-off) partitions from the disk, however few they are.
//!
//! Recovery finds such records again, and the node drops them again if it remembers the handoff. After data loss it
//! does not, and offers them to the replicas, which may have purged the tombstones of some of these keys. So the
//! records are treated like hints: while any can still be removed, this core holds back every GC horizon
//! ([`Engine::low`]).

use super::CompactionInput;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::log::instance::{LARGE, SMALL};

/// Present while records of dropped partitions may be on disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DroppedPartitions {
    /// When the last partition was dropped.
    since_us: u64,
    /// The newest log segment that may hold such records.
    through: u64,
}

impl<D: Disk> Engine<D> {
    /// Schedules a flush of the whole log and a compaction of a partition's files, which leave on disk only the records
    /// that the index points to. No GC horizon rises until then. Repair also uses this, for the records of purged keys.
    pub(crate) fn schedule_cleanup(&mut self, partition: u16) {
        self.partition_files.set_mut(partition).must_compact = true;
        self.pacing.dropped_partitions = Some(DroppedPartitions { since_us: self.now_us, through: self.wal.sequence });
    }

    /// Requests the log flushes and compactions that are still needed.
    pub(super) fn clean_up_dropped_partitions(&mut self) {
        let Some(DroppedPartitions { since_us, through }) = self.pacing.dropped_partitions else { return };
        let is_blocked = |instance: u8| {
            let first = self.wal.instances[usize::from(instance)].sealed.get(self.flushable_segments(instance).count());
            first.is_some_and(|damaged| self.wal.segments.get(*damaged).sequence <= through)
        };
        if self.pacing.stopped || self.failures.read_only || is_blocked(SMALL) || is_blocked(LARGE) {
            // One core that cannot flush its log must not block tombstone GC in the whole cluster.
            tracing::warn!(core = self.config.core, "records of partitions that were handed off cannot be removed");
            self.pacing.dropped_partitions = None;
            return;
        }
        // Partitions are dropped many at a time, so wait and let one log flush serve all. With an empty index a flush
        // is free.
        let waits = !self.keydir.index.is_empty() && self.now_us < since_us + self.config.limits.leftovers_kept_us;
        if waits || !self.may_flush_log() {
            return;
        }
        let is_in_files = self.partition_files.iter().any(|(_, set)| set.must_compact && set.may_compact());
        self.pacing.compacts_purged |= is_in_files;
        self.pacing.force_flush_through = self.pacing.force_flush_through.max(through);
        let is_in_log = [0, 1].map(|instance| self.close_through(instance, through)).contains(&true);
        let is_under_way = self.compaction.as_ref().is_some_and(|job| match &job.input {
            CompactionInput::Partitions { partitions } => {
                partitions.iter().any(|partition| self.partition_files.set(*partition).had_to_compact)
            }
            CompactionInput::LogFlush { .. } | CompactionInput::Received => false,
        });
        if !(is_in_files || is_in_log || is_under_way) {
            self.pacing.dropped_partitions = None;
        }
    }

    /// Seals an instance's active segment if it is no newer than `through`. Returns whether recovery would still replay
    /// such a segment.
    fn close_through(&mut self, instance: usize, through: u64) -> bool {
        let log = &self.wal.instances[instance];
        let (active, mut old) = (log.active_file(), log.replayed(&self.wal.segments).collect::<Vec<_>>());
        old.retain(|file| {
            self.wal.segments.get(*file).sequence <= through
                && (Some(*file) != active || log.has_active_records(&self.wal.segments))
        });
        // A log that is never idle soon fills its segment anyway.
        if active.is_some_and(|active| old.contains(&active)) && log.is_quiet() {
            if log.spares.is_empty() {
                self.want_segment(instance);
            } else {
                self.wal.instances[instance].seal(&mut self.wal.segments);
            }
        }
        !old.is_empty()
    }
}

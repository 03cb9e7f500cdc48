//! Flushes the damaged log records of purged keys, which no replica can repair.
//!
//! Such a record may shadow older records of its key. If it were just dropped, recovery would silently take an older
//! one for the key's value. So the log flush writes a *placeholder*: a tombstone with the versions from the index.
//! Recovery learns of it from its run's footer, as with any damaged record in a partition file.
//!
//! Invariant: a placeholder lacks its key, so its checksum is made wrong and no read returns it.

use annulus_object::Dot;

use super::Compaction;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::{self, Kind, RecordFields, RecordRef};
use crate::index::{Entry, Place};

impl<D: Disk> Engine<D> {
    /// Flushes a segment's damaged records of purged keys without reading them. Returns their places, ascending.
    pub(super) fn flush_purged(&mut self, job: &mut Compaction<D::File>, segment: u16) -> Vec<Place> {
        let hidden_from = self.hidden_from(job);
        let purged: Vec<(u16, Entry)> = self.damaged_in_segment(segment).filter(|(_, entry)| entry.is_gone()).collect();
        for (partition, entry) in &purged {
            let hides_run = self.partition_files.set(*partition).min_clock().is_some_and(|min| min <= entry.clock);
            if entry.clock < hidden_from && !hides_run {
                job.dropped.push((*partition, entry.hash, entry.clock));
            } else if self.copy(job, &RecordRef::checked_before(&self.placeholder(*partition, entry))).is_err() {
                // The log flush keeps the segment, and is retried.
                self.pacing.not_before_us = self.now_us + self.config.limits.compaction_retry_us;
            }
        }
        let mut places: Vec<Place> = purged.iter().map(|(_, entry)| entry.place).collect();
        places.sort_unstable();
        places
    }

    fn placeholder(&self, partition: u16, entry: &Entry) -> Vec<u8> {
        let (actor, floor) = self.keydir.version_of(partition, entry);
        // A version above the GC horizon was purged by its purge time. After a restart it must be purged again: no
        // replica has it.
        let ends_at_ms = if entry.clock > self.floor(partition) { self.gc.passed_ms } else { 0 };
        let key = Key { bytes: &[], partition, hash: entry.hash.widen() };
        let context = self.keydir.extra_of(partition, entry).map_or(&[][..], |extra| extra.context);
        let tombstone = RecordFields::bare(&key, Kind::Tombstone, Dot::new(entry.clock, actor), floor);
        let mut bytes = record::to_vec(&RecordFields { context, ends_at_ms, ..tombstone });
        // A record begins with its checksum.
        bytes[0] ^= 1;
        bytes
    }
}

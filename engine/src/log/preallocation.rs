//! Keeps the whole log of small records allocated, so that serving writes no zeros.
//!
//! A new segment is written twice, first with zeros. A log that has its budget and two spare segments only reuses them.
//!
//! Invariant: segments that no write needs yet never bring the disk near a watermark.

use super::instance::SMALL;
use crate::Error;
use crate::compaction::policy::log_limit_bytes;
use crate::config::Config;
use crate::disk::watermarks::DiskLevel;
use crate::disk::{Disk, DiskError};
use crate::engine::Engine;

/// The segments of a log beyond its budget: the next one, and a reserve for deletes.
const SPARE_SEGMENTS: u64 = 2;
/// A log is allocated in advance only if the disk has room for this many times the logs of all cores.
const FREE_SPACE_TIMES: u64 = 4;
/// Clients often come soon after a start, or after a short break. So a core is idle only after this many checks of the disk.
const IDLE_CHECKS_MIN: u64 = 10;

impl Config {
    /// The bytes of the segments that an instance keeps even if it does not use them.
    pub(crate) fn kept_log_bytes(&self, instance: u8) -> u64 {
        if instance == SMALL { self.hot_log_bytes + SPARE_SEGMENTS * self.segment_bytes(SMALL) } else { 0 }
    }
}

impl<D: Disk> Engine<D> {
    /// Allocates the log's segments for as long as `has_time` says so. The rest is allocated while the core has no
    /// clients. Otherwise, and without this call, the log gets each segment shortly before it needs it.
    pub async fn preallocate_log(&mut self, has_time: impl Fn() -> bool) -> Result<(), Error> {
        self.wal.is_preallocated = !self.is_memory();
        while has_time() && self.lacks_kept_segment() {
            match self.prepare_now(SMALL).await {
                // Another program has taken the space. The store can do without the segment.
                Err(Error::Disk { error: DiskError::Full, .. }) => break,
                result => result?,
            }
        }
        Ok(())
    }

    /// Preallocates one more segment if the core has had no clients for a while. Call it at each check of the disk.
    pub(crate) fn complete_idle_log(&mut self) {
        self.wal.idle_checks = if self.admission.has_clients() { 0 } else { self.wal.idle_checks + 1 };
        if self.wal.idle_checks > IDLE_CHECKS_MIN && !self.closing && self.lacks_kept_segment() {
            self.want_segment(usize::from(SMALL));
        }
    }

    /// Whether the log should get another segment although no write needs it yet.
    fn lacks_kept_segment(&self) -> bool {
        let kept_bytes = self.config.kept_log_bytes(SMALL);
        self.wal.is_preallocated
            && self.wal.allocated_bytes(SMALL) + self.config.segment_bytes(SMALL) <= kept_bytes
            && self.disk_stays_below(DiskLevel::Hurry, FREE_SPACE_TIMES * kept_bytes * u64::from(self.config.cores))
    }

    /// Whether an instance should get a spare segment for its next writes. A log that is at its limit gets no second one.
    #[inline]
    pub(crate) fn needs_spare_segment(&self, instance: usize) -> bool {
        let log = &self.wal.instances[instance];
        log.wants_segment(&self.wal.segments) && (log.spares.is_empty() || !self.is_log_at_limit(instance))
    }

    /// Whether another segment would take an instance beyond 1.5 times its budget and the spare segments.
    fn is_log_at_limit(&self, instance: usize) -> bool {
        let instance = u8::try_from(instance).expect("there are two instances");
        let (budget, segment_bytes) = (self.log_budget(instance), self.config.segment_bytes(instance));
        self.wal.allocated_bytes(instance) + segment_bytes > log_limit_bytes(budget) + SPARE_SEGMENTS * segment_bytes
    }
}

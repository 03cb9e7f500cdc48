//! Recovery cannot tell a damaged last frame of the write-ahead log from a torn write, and drops it without a report. So
//! a log that becomes idle, or is closed, gets an empty frame behind its last records.

use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;

/// A log is idle when it has had no records for this long.
const IDLE_US: u64 = 1_000_000;

impl<D: Disk> Engine<D> {
    /// Queues the empty frames that are due. A full disk keeps its room for removals.
    pub(crate) fn end_idle_logs(&mut self) {
        if !self.takes_values() || self.failures.awaits_incarnation {
            return;
        }
        for (log, written_us) in self.wal.instances.iter_mut().zip(self.wal.last_records_us) {
            let is_due = written_us.is_some_and(|written_us| self.closing || self.now_us >= written_us + IDLE_US);
            if is_due && log.room(&self.wal.segments) >= BLOCK_BYTES as u64 {
                log.append_nothing(self.now_us);
            }
        }
    }
}

//! A store's counters and gauges.

use crate::disk::Disk;
pub use crate::disk::watermarks::DiskLevel;
use crate::engine::Engine;

/// Monotonic counters since the store opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counts {
    /// Frames that became durable.
    pub commits: u64,
    /// Records in them.
    pub records_written: u64,
    /// Bytes written to the log, padding and headers included.
    pub bytes_written: u64,
    /// Bytes of records in them.
    pub record_bytes_written: u64,
    /// Log writes that failed.
    pub write_failures: u64,
    /// Segments made.
    pub segments_created: u64,
    /// Segments reused.
    pub segments_recycled: u64,
    /// Segments removed.
    pub segments_removed: u64,
    /// Records read from the disk.
    pub disk_reads: u64,
    /// Bytes of those reads.
    pub disk_read_bytes: u64,
    /// Reads that failed or returned corrupt bytes.
    pub read_failures: u64,
    /// Records that belonged to another key with the same 72 bits of hash.
    pub hash_collisions: u64,
    /// Keys that expired.
    pub expired: u64,
    /// Keys purged because all their versions had reached their purge time.
    pub ended: u64,
    /// Successful log flushes.
    pub drains: u64,
    /// Log segments flushed.
    pub segments_drained: u64,
    /// Successful compactions of all files of a partition.
    pub compactions: u64,
    /// Log flushes and compactions that were aborted.
    pub compactions_failed: u64,
    /// Runs that were sealed.
    pub runs_sealed: u64,
    /// Records whose index entry a log flush or compaction relocated.
    pub records_moved: u64,
    /// Bytes that compaction read.
    pub compaction_read_bytes: u64,
    /// Bytes that compaction wrote, footers and padding included.
    pub compaction_written_bytes: u64,
    /// Relocated records that hold siblings.
    pub siblings_moved: u64,
    /// Merges that changed the stored object.
    pub merges: u64,
    /// Merges that changed nothing.
    pub merges_unchanged: u64,
    /// Merges that had to wait for a record from the disk.
    pub merge_reads: u64,
    /// Hints dropped.
    pub hints_forgotten: u64,
    /// Records with several siblings that merges wrote.
    pub siblings_written: u64,
    /// Records and frames that compaction could not read.
    pub compaction_damaged_records: u64,
    /// Records ingested from other nodes that changed the stored object.
    pub records_taken: u64,
    /// Records and frames that another node requested and that could not be read.
    pub transfer_damaged_records: u64,
    /// Bytes of files that the scrub has verified.
    pub scrub_bytes: u64,
    /// Damaged places that the scrub has found.
    pub scrub_damage: u64,
    /// Completed scrub cycles.
    pub scrub_cycles: u64,
    /// Damaged records rewritten with the values of another replica.
    pub records_repaired: u64,
    /// Tombstones purged.
    pub tombstones_reaped: u64,
    /// Writes refused for memory.
    pub refused_memory: u64,
    /// Writes refused for the disk.
    pub refused_disk: u64,
    /// Times that a writer had to wait.
    pub stalls: u64,
}

/// A store's gauges and counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Keys.
    pub keys: u64,
    /// Keys that expire.
    pub expiring: u64,
    /// Deleted or expired keys that are not yet purged.
    pub tombstones: u64,
    /// Keys that still store an explicit causal context.
    pub keys_with_context: u64,
    /// Memory of the index.
    pub index_bytes: u64,
    /// Entries of the index, tombstones included.
    pub index_entries: u64,
    /// Memory of the side table: expiry times and contexts.
    pub side_table_bytes: u64,
    /// Memory of cached values.
    pub cache_bytes: u64,
    /// Capacity of the caches.
    pub cache_capacity_bytes: u64,
    /// Cache hits.
    pub cache_hits: u64,
    /// Cache misses.
    pub cache_misses: u64,
    /// Memory of values, with memory durability.
    pub memory_store_bytes: u64,
    /// Everything that counts against the limit.
    pub memory_bytes: u64,
    /// Files of the log.
    pub log_segments: u64,
    /// Segments that a read or a snapshot has pinned against reuse.
    pub log_segments_pinned: u64,
    /// Bytes of all segments.
    pub log_bytes: u64,
    /// Bytes written to the segments that hold live records.
    pub log_tail_bytes_live: u64,
    /// Partition files.
    pub partition_files: u64,
    /// Their sealed runs.
    pub runs: u64,
    /// Their bytes, footers included.
    pub partition_file_bytes: u64,
    /// Bytes of all records that the index points to, in the log and in partition files. An estimate if the records of
    /// one file differ much in length.
    pub live_bytes: u64,
    /// Partitions with damage that is not repaired yet, in their files or in the log.
    pub partitions_damaged: u64,
    /// Current write throttling: microseconds by which log writes are delayed because compaction is behind.
    pub write_delay_us: u64,
    /// Writes that are not durable.
    pub pending_writes: u64,
    /// Their bytes.
    pub pending_bytes: u64,
    /// Frames that are queued or in flight.
    pub pending_commits: u64,
    /// Record reads in flight.
    pub reads_in_flight: u64,
    /// The disk failed twice: nothing more is written.
    pub is_read_only: bool,
    /// The disk watermark that has been reached.
    pub disk_state: DiskLevel,
    /// Free disk space.
    pub disk_available_bytes: u64,
    /// Counted since the start.
    pub counts: Counts,
}

/// The gauges of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionStatus {
    /// Its number.
    pub partition: u16,
    /// Its durable keys. Pages and emptied collections are no keys.
    pub keys: u64,
    /// Deleted or expired keys that are not yet purged.
    pub tombstones: u64,
    /// Number of files.
    pub files: u64,
    /// Sealed runs in them.
    pub runs: u64,
    /// Bytes of the files.
    pub file_bytes: u64,
    /// Bytes of live records in the files; an estimate if records differ much in length.
    pub live_bytes: u64,
    /// It has damage that is not repaired yet, in its files or in the log.
    pub damaged: bool,
}

impl<D: Disk> Engine<D> {
    /// The status of one of this core's partitions. Pending writes are excluded: counting them would scan all of them
    /// for each partition.
    pub fn partition_status(&self, partition: u16) -> PartitionStatus {
        let keys = if self.flush_all.pending.is_some() { 0 } else { self.keydir.shown_keys_in(partition) as u64 };
        let set = self.partition_files.set(partition);
        PartitionStatus {
            partition,
            keys,
            tombstones: (self.keydir.index.len_in(partition) - self.keydir.index.live_in(partition)) as u64,
            files: set.files().count() as u64,
            runs: set.runs().len() as u64,
            file_bytes: set.bytes(),
            live_bytes: set.live_bytes(),
            damaged: set.has_bad_bytes() || self.damage.is_in_partition(partition),
        }
    }
}

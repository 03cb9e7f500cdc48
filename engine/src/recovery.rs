//! Crash recovery: opens a store by merging all records of the write-ahead log and the partition files, in any order.
//!
//! A segment is scanned to its end. After a bad frame, recovery looks for a good one with the same segment
//! sequence. If there is one, acknowledged data was damaged, and that is reported; if not, the bad frame is a torn last
//! write. If the next segment does not chain to a segment's last frame, then either the segment is cut where the chain
//! continues (the later frames were never acknowledged), or frames were lost, which is reported.
//!
//! Accepted frames are synced before they are served, and the log continues in a new segment. If the number of cores
//! has changed, each core reads the old logs of all cores and rewrites the records of its own partitions. If a key's
//! state is spread over several records, they are joined into one (`unmerged`).
//!
//! Invariant: afterwards the index is the merge of all valid records, and every place in it can be read.

mod chain;
mod files;
mod merge;
mod migrate;
mod partitions;
mod progress;
mod reader;
mod redo;
mod runs;
mod unmerged;

use crate::config::Config;
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError};
use crate::engine::Engine;
use crate::gc::hint_watermark::StoredWatermark;
use crate::log::WriteAheadLog;
use crate::log::instance::{LARGE, SMALL};
use crate::log::segments::SegmentState;
use crate::partition_files;
use crate::{Error, work};

use self::partitions::tail_of;

pub use files::is_file_name;
pub(crate) use migrate::MovedHint;
pub use progress::Progress;
pub use redo::redo_records;
use unmerged::UnmergedKeys;

/// Each incarnation of the node has its own range of segment sequences.
const INCARNATION_SHIFT: u32 = 32;

/// The report of a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Segments with data.
    pub segments: u64,
    /// Frames that were accepted.
    pub frames: u64,
    /// Records in them.
    pub records: u64,
    /// Valid sealed runs in partition files.
    pub runs: u64,
    /// Records in those runs.
    pub run_records: u64,
    /// Runs that were rebuilt from their records, because footer or trailer were damaged.
    pub rebuilt_runs: u64,
    /// Runs that a crash had interrupted; the log still has their records.
    pub interrupted_runs: u64,
    /// Keys that were found to have siblings.
    pub siblings: u64,
    /// Keys with several concurrent records, which were rewritten as one.
    pub joined: u64,
    /// Records that this core rewrote because the number of cores has changed.
    pub moved: u64,
    /// Segments that end in a torn write.
    pub torn_tails: u64,
    /// Frames that were never acknowledged and are left out.
    pub disregarded_frames: u64,
    /// Damage to acknowledged data, by segment.
    pub corruption: Vec<Corruption>,
}

/// Damage to acknowledged data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {what} at byte {offset}")]
pub struct Corruption {
    /// The damaged file.
    pub path: String,
    /// The byte offset of the damage.
    pub offset: u64,
    /// The kind of damage.
    pub what: &'static str,
}

/// The one kind of damage that is known to cost no record.
const DAMAGED_HEADER: &str = "the segment's header is damaged; its frames were read";

impl Corruption {
    /// Whether records may be missing because of it.
    #[must_use]
    pub fn may_have_lost_records(&self) -> bool {
        self.what != DAMAGED_HEADER
    }
}

/// The working state of a recovery. Only the report is used once the store is open.
#[derive(Default)]
pub(crate) struct Recovery {
    pub(crate) report: RecoveryReport,
    /// Keys whose state is the merge of several records, and the places of those records.
    unmerged: UnmergedKeys,
    /// Reusable buffers for reading segments.
    scan_buffers: Vec<AlignedBuffer>,
}

/// Opens and reads the segment files during a recovery. It borrows only the log, so it cannot change the index.
struct LogScanner<'a, D: Disk> {
    disk: &'a D,
    config: &'a Config,
    wal: &'a mut WriteAheadLog<D::File>,
    recovery: &'a mut Recovery,
}

impl<D: Disk> Engine<D> {
    /// Opens a core's store.
    pub async fn open(disk: D, config: Config) -> Result<Self, Error> {
        let mut engine = Self::empty(disk, config);
        if engine.is_memory() {
            engine.keydir.build_trees();
            return Ok(engine);
        }
        let directory = engine.config.directory();
        let disk = engine.disk.clone();
        for path in [directory.as_str(), partition_files::DIRECTORY] {
            disk.create_directory(path).await.map_err(Error::at(path))?;
        }
        let watermark = StoredWatermark::read(&disk, &directory).await.map_err(Error::at(&directory))?;
        engine.gc.hint_watermark.restore(watermark);
        engine.gc.hint_watermark.restored =
            StoredWatermark::read_paxos(&disk, &directory).await.map_err(Error::at(&directory))?;
        engine.dots.clock.observe(watermark.clock);
        let below_marker = match engine.config.migrate_from.clone() {
            None => engine.recover_own(&directory).await.map(|()| Vec::new())?,
            Some((layout, cores)) => engine.migrate(layout, &cores).await?,
        };
        engine.recovery.scan_buffers = Vec::new();
        engine.finish_recovery();
        engine.merge_unmerged(false).await?;
        engine.compact_before_start(below_marker).await?;
        engine.prepare_first().await?;
        engine.recover_redo().await?;
        // Only damage that appears between two reads of one recovery could violate this.
        debug_assert_eq!(
            engine.counted_entries(),
            engine.keydir.index.len() as u64,
            "every entry is counted in one file"
        );
        assert!(engine.pending.is_empty() && engine.is_quiet(), "a store that opens has nothing on its way");
        assert!(engine.recovery.unmerged.is_empty(), "every key's state is in one record");
        Ok(engine)
    }

    async fn recover_own(&mut self, directory: &str) -> Result<(), Error> {
        let (core, cores, layout) = (self.config.core, self.config.cores, self.config.layout);
        let found = self.log_scanner().list_segments(directory, (layout, core, cores), SegmentState::Sealed).await?;
        let tails = self.log_scanner().find_tails((layout, core), &found).await?;
        self.recover_partitions(&tails).await?;
        for instance in [SMALL, LARGE] {
            let files: Vec<_> = found.iter().filter(|(_, header)| header.instance == instance).copied().collect();
            let tip = self.recover_instance(&files, tail_of(&tails, core, instance)).await?;
            let log_tail = tip.log_tail;
            let is_in_use = |file: &u16| {
                let segment = self.wal.segments.get(*file);
                segment.sequence >= log_tail && segment.written > 0
            };
            let (mut sealed, spares): (Vec<u16>, Vec<u16>) = files.iter().map(|(file, _)| *file).partition(is_in_use);
            sealed.sort_by_key(|file| self.wal.segments.get(*file).sequence);
            let log_tail = sealed.first().map_or(log_tail, |file| self.wal.segments.get(*file).sequence.max(log_tail));
            let log = &mut self.wal.instances[usize::from(instance)];
            log.continue_after(sealed.into(), tip.crc, tip.ordinal, log_tail);
            self.wal.last_records_us[usize::from(instance)] = tip.has_records.then_some(0);
            self.log_scanner().reuse(instance, spares).await;
        }
        let newest = found.iter().map(|(_, header)| header.sequence).max().unwrap_or(0);
        // If a segment's first write was torn, the disk may hold its frame without the header, and its sequence is
        // unknown. The node takes a new incarnation after every such crash, so that sequence is not reused either.
        let first = u64::from(self.config.actor.incarnation()) << INCARNATION_SHIFT;
        self.wal.sequence = self.wal.sequence.max(newest).max(first);
        Ok(())
    }

    /// Allocates the first small-record segment, so that the first write does not wait.
    async fn prepare_first(&mut self) -> Result<(), Error> {
        if !self.wal.instances[usize::from(SMALL)].spares.is_empty() {
            return Ok(());
        }
        match self.prepare_now(SMALL).await {
            // The store can still be read. Writes are refused until there is room.
            Err(Error::Disk { error: DiskError::Full, path }) => {
                tracing::error!(core = self.config.core, segment = %path, "the disk is full: writes are refused");
                self.disk_state.is_full = true;
                Ok(())
            }
            result => result,
        }
    }

    pub(crate) async fn prepare_now(&mut self, instance: u8) -> Result<(), Error> {
        let path = self.wal.next_segment_path(&self.config.directory(), usize::from(instance));
        let bytes = self.config.segment_bytes(instance);
        let disk = self.disk.clone();
        let prepared = work::prepare(&disk, &path, bytes).await;
        let file = prepared.map_err(|error| {
            let (work::WorkError::Disk(error) | work::WorkError::Sync(error)) = error;
            Error::Disk { path: path.clone(), error }
        })?;
        self.add_spare(instance, path, bytes, file);
        Ok(())
    }

    fn log_scanner(&mut self) -> LogScanner<'_, D> {
        LogScanner { disk: &self.disk, config: &self.config, wal: &mut self.wal, recovery: &mut self.recovery }
    }
}

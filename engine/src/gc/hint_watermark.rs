//! The hint watermark (`low` in the API): this core holds no hint at or below this clock, and will accept none.
//!
//! Other nodes raise GC horizons on that basis, so a hint at or below the watermark must never reappear. But dropping a
//! hint is not logged, and recovery finds its record again. So a watermark is made durable before it is published, and
//! recovery skips the hints up to it.
//!
//! ```text
//! file: two blocks of 4,096 bytes, written in turns; the one with the larger number counts
//! magic 8 │ number u64 │ clock u64 │ CRC-32 of these u32 │ zeros
//! ```
//!
//! A member's snapshot has a second watermark, for hints of Paxos writes only, which covers all that it holds. A majority of
//! the replicas has each acknowledged Paxos write, so a restore needs no such hint. And a hinted root or page would
//! replace a part of the large collection in the replicas' earlier snapshots. Plain siblings of such a write are kept.
//!
//! Invariant: every stored or pending hint is above the watermark. A replica still accepts older writes: see
//! [`Engine::has_unwritten`].

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::{Actor, Clock, Context, Dot};

use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;
use crate::index::versions::Versions;
use crate::work::WorkKind;

/// The file of the hint watermark, beside the core's log.
pub const WATERMARK_FILE: &str = "hints.low";
/// The watermark for hints of Paxos writes, in one block. Only a snapshot writes it.
pub const PAXOS_WATERMARK_FILE: &str = "paxos-hints.low";
const MAGIC: [u8; 8] = *b"ANNLOW01";
/// Bytes before the checksum.
const FIELDS_BYTES: usize = 24;
/// The watermark is kept up to date for this long after it was last requested.
const WANTED_MS: u64 = 180_000;
/// Up to this many hints per node are scanned for the oldest. With more, the oldest clock since the node last had none
/// is used.
const SCANNED_HINTS_MAX: usize = 4096;

/// A core's hint watermark.
#[derive(Debug, Default)]
pub(crate) struct HintWatermark {
    /// Durable, so it may be reported to other nodes.
    published: Clock,
    /// The watermark whose write is in flight.
    writing: Option<Clock>,
    /// The highest watermark whose write was begun. It may be on disk even if the write failed.
    tried: Clock,
    /// The sequence number of the last write.
    number: u64,
    asked_ms: Option<u64>,
    written_ms: u64,
    /// During recovery: hints up to this clock were dropped.
    pub(crate) passed: Clock,
    /// During recovery: hints of Paxos writes up to this clock are from a snapshot.
    pub(crate) restored: Clock,
}

impl HintWatermark {
    /// Whether recovery skips a hint with these versions, because they are Paxos writes from a snapshot.
    pub(crate) fn is_restored_paxos_hint(&self, mut dots: impl Iterator<Item = Dot>) -> bool {
        self.restored > Clock::ZERO && dots.all(|dot| self.is_restored_paxos_write(dot))
    }

    /// The remainder of a hint that has a Paxos value from a snapshot beside other siblings; `None` for any other hint.
    ///
    /// The remainder covers only its own dots. The hint's context would delete the versions that the Paxos write has
    /// replaced, and those are the ones in the replicas' snapshots.
    pub(crate) fn without_restored_paxos_value(&self, mut hint: Versions) -> Option<Versions> {
        if !hint.siblings.iter().any(|version| !version.deletes && self.is_restored_paxos_write(version.dot)) {
            return None;
        }
        hint.siblings.retain(|version| !self.is_restored_paxos_write(version.dot));
        hint.context = Context::default();
        hint.context.keep_only(hint.siblings.iter().map(|version| version.dot));
        (!hint.siblings.is_empty()).then_some(hint)
    }

    fn is_restored_paxos_write(&self, dot: Dot) -> bool {
        dot.actor == Actor::CLAIMS && dot.clock <= self.restored && !mutated(Mutation::RestoreKeepsPaxosHints)
    }

    /// Notes that a write of `clock` begins, and returns the block to write.
    fn begin_write(&mut self, clock: Clock) -> StoredWatermark {
        self.number += 1;
        (self.writing, self.tried) = (Some(clock), clock.max(self.tried));
        StoredWatermark { number: self.number, clock }
    }

    /// Handles the completion of a write.
    pub(crate) fn on_stored(&mut self, core: u16, result: Result<(), DiskError>) {
        let watermark = self.writing.take().expect("a watermark is being written");
        match result {
            Ok(()) => self.published = watermark,
            // It may be on disk anyway: no hint up to it is accepted, so recovery skips no hint that is here now.
            Err(error) => tracing::warn!(core, %error, "the age of the oldest hint cannot be stored"),
        }
    }

    /// Restores the published watermark during recovery.
    pub(crate) fn restore(&mut self, stored: StoredWatermark) {
        (self.published, self.number) = (stored.clock, stored.number);
    }
}

/// One block of the watermark file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredWatermark {
    number: u64,
    pub(crate) clock: Clock,
}

impl StoredWatermark {
    /// The contents of a new file.
    pub(crate) fn first_block(clock: Clock) -> AlignedBuffer {
        Self { number: 0, clock }.encode()
    }

    fn encode(self) -> AlignedBuffer {
        let mut block = AlignedBuffer::with_capacity(BLOCK_BYTES);
        let mut fields = [0; FIELDS_BYTES];
        fields[..8].copy_from_slice(&MAGIC);
        fields[8..16].copy_from_slice(&self.number.to_le_bytes());
        fields[16..].copy_from_slice(&self.clock.raw().to_le_bytes());
        block.extend_from_slice(&fields);
        block.extend_from_slice(&crc32fast::hash(&fields).to_le_bytes());
        block.resize(BLOCK_BYTES);
        block
    }

    fn decode(block: &[u8]) -> Option<Self> {
        let (fields, rest) = block.split_first_chunk::<FIELDS_BYTES>()?;
        let number = |at: usize| u64::from_le_bytes(fields[at..at + 8].try_into().expect("eight bytes"));
        let is_complete = rest.first_chunk() == Some(&crc32fast::hash(fields).to_le_bytes()) && fields[..8] == MAGIC;
        let clock = Clock::from_raw(number(16)).filter(|_| is_complete)?;
        Some(Self { number: number(8), clock })
    }

    /// Durably overwrites the older of the two blocks.
    pub(crate) async fn write<D: Disk>(self, disk: &D, directory: &str) -> Result<(), DiskError> {
        let file = disk.open(&format!("{directory}/{WATERMARK_FILE}"), OpenMode::Prepare).await?;
        let is_new = file.size().await? == 0;
        file.write_at(self.number % 2 * BLOCK_BYTES as u64, self.encode(), 0).await?;
        file.sync().await?;
        if is_new {
            disk.sync_directory(directory).await?;
        }
        Ok(())
    }

    /// Reads a directory's newest watermark, or the default if it has none.
    pub(crate) async fn read<D: Disk>(disk: &D, directory: &str) -> Result<Self, DiskError> {
        Self::read_file(disk, &format!("{directory}/{WATERMARK_FILE}")).await
    }

    /// The same for the hints of Paxos writes.
    pub(crate) async fn read_paxos<D: Disk>(disk: &D, directory: &str) -> Result<Clock, DiskError> {
        Ok(Self::read_file(disk, &format!("{directory}/{PAXOS_WATERMARK_FILE}")).await?.clock)
    }

    async fn read_file<D: Disk>(disk: &D, path: &str) -> Result<Self, DiskError> {
        let file = match disk.open(path, OpenMode::Read).await {
            Err(DiskError::NotFound) => return Ok(Self::default()),
            file => file?,
        };
        let blocks = file.read_at(0, 2 * BLOCK_BYTES).await?;
        Ok(blocks.as_slice().chunks(BLOCK_BYTES).filter_map(Self::decode).max().unwrap_or_default())
    }
}

/// The clock in a watermark's file, which is zero before the first write; `None` if a block is damaged.
///
/// Recovery skips such a block. But the fields fit in one sector, so a crash leaves them whole or unwritten.
pub fn check_watermark(file: &[u8]) -> Option<Clock> {
    let mut newest = StoredWatermark::default();
    for block in file.chunks(BLOCK_BYTES).filter(|block| block.iter().any(|byte| *byte != 0)) {
        newest = newest.max(StoredWatermark::decode(block)?);
    }
    Some(newest.clock)
}

impl<D: Disk> Engine<D> {
    /// The hint watermark: this core holds no hint at or below this clock and will accept none, even after a restart.
    /// Zero while records of a dropped partition are on disk.
    pub fn low(&mut self) -> Clock {
        self.gc.hint_watermark.asked_ms = Some(self.now_ms);
        let is_held = self.pacing.dropped_partitions.is_some() || self.snapshots.is_open();
        if is_held { Clock::ZERO } else { self.gc.hint_watermark.published }
    }

    /// Whether a hint whose newest version is `newest` is above the hint watermark, and so may be accepted.
    pub fn takes_hint(&self, newest: Dot) -> bool {
        newest.clock > self.gc.hint_watermark.published.max(self.gc.hint_watermark.tried)
    }

    /// Whether a call of [`Engine::note_low`] is due.
    pub fn wants_low(&self) -> bool {
        let watermark = &self.gc.hint_watermark;
        let is_asked = watermark.asked_ms.is_some_and(|asked_ms| self.now_ms.abs_diff(asked_ms) < WANTED_MS);
        // A clock that was set back must not stop this.
        is_asked
            && watermark.writing.is_none()
            && self.now_ms.abs_diff(watermark.written_ms) >= self.config.limits.low_every_ms
    }

    /// Computes and stores a new hint watermark. `waiting` is the oldest write that waits outside this store for room
    /// in it.
    pub fn note_low(&mut self, waiting: Option<Clock>) {
        self.gc.hint_watermark.written_ms = self.now_ms;
        // Later dots are then above the watermark.
        self.dots.clock.observe(Clock::from_unix_ms(self.now_ms, 0));
        // A clock that was ahead for a while must not make this core refuse hints for as long.
        let come_ms =
            if self.gc.passed_ms > 0 { self.gc.passed_ms + self.config.limits.passed_after_ms } else { u64::MAX };
        let most_ms = self.dots.clock.last().unix_ms().min(come_ms).saturating_sub(self.config.limits.hint_age_ms);
        let most = Clock::from_unix_ms(most_ms, 0);
        let pending = self.pending.iter().map(|(_, write)| write.view().dot().clock).min();
        let oldest = [self.oldest_hint(), pending, self.waiting_merges.oldest(), waiting].into_iter().flatten().min();
        let below = oldest
            .map_or(Clock::MAX, |oldest| Clock::from_raw(oldest.raw().saturating_sub(1)).expect("it is no later"));
        let watermark = most.min(below);
        if watermark <= self.gc.hint_watermark.published {
            return;
        }
        if self.is_memory() {
            self.gc.hint_watermark.published = watermark;
            return;
        }
        let stored = self.gc.hint_watermark.begin_write(watermark);
        self.queue_work(WorkKind::HintWatermark { directory: self.config.directory(), watermark: stored });
    }

    fn oldest_hint(&mut self) -> Option<Clock> {
        let mut oldest = None;
        for partition in self.partitions.hints() {
            let slot = self.hints.slot_mut(partition).expect("it is a hint partition");
            let mut note = |clock: Clock| oldest = Some(clock.min(oldest.unwrap_or(Clock::MAX)));
            match self.keydir.index.len_in(partition) {
                0 => slot.oldest = Clock::MAX,
                1..=SCANNED_HINTS_MAX => {
                    self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
                        let first = self.keydir.extra_of(partition, &entry).and_then(|extra| extra.siblings.first());
                        note(first.map_or(entry.clock, |first| first.dot.clock));
                    });
                }
                _ => note(slot.oldest),
            }
        }
        oldest
    }

    /// Drops recovered hints that were dropped before: their targets have them, and may have deleted them since.
    pub(crate) fn drop_hints_below_watermark(&mut self) {
        let watermark = self.gc.hint_watermark.published;
        for partition in self.partitions.hints() {
            self.drop_entries(partition, |entry| entry.clock <= watermark);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::{MemoryDisk, block_on};

    #[test]
    fn the_first_format_of_the_paxos_watermark_is_read_and_written() {
        let (disk, clock) = (MemoryDisk::new(1), Clock::from_raw(0x0012_3456_789a_bcde).unwrap());
        let block = StoredWatermark::first_block(clock);
        assert_eq!(block.as_slice(), include_bytes!("../../../tests/fixtures/paxos-hints-1"));
        block_on(disk.create_directory("d")).unwrap();
        assert_eq!(block_on(StoredWatermark::read_paxos(&disk, "d")), Ok(Clock::ZERO));
        let file = block_on(disk.open("d/paxos-hints.low", OpenMode::Prepare)).unwrap();
        block_on(file.write_at(0, block, 0)).unwrap();
        assert_eq!(block_on(StoredWatermark::read_paxos(&disk, "d")), Ok(clock));
    }

    #[test]
    fn the_last_stored_watermark_is_found_whatever_became_of_the_next() {
        let (disk, clock) = (MemoryDisk::new(1), |ms| Clock::from_unix_ms(1_800_000_000_000 + ms, 0));
        block_on(disk.create_directory("d")).unwrap();
        assert_eq!(block_on(StoredWatermark::read(&disk, "d")), Ok(StoredWatermark::default()));
        for number in 1..5 {
            let watermark = StoredWatermark { number, clock: clock(number) };
            block_on(watermark.write(&disk, "d")).unwrap();
            assert_eq!(block_on(StoredWatermark::read(&disk, "d")), Ok(watermark));
        }
        // The write of number 5 is torn.
        disk.flip_bit("d/hints.low", BLOCK_BYTES + 17, 3);
        assert_eq!(block_on(StoredWatermark::read(&disk, "d")), Ok(StoredWatermark { number: 4, clock: clock(4) }));
    }
}

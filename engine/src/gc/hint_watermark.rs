//! What this core says of its hints: that it has none up to a clock, its *low*, and will take none.
//!
//! Others raise the floors of partitions by that. So a hint up to the low must never come back. But forgetting a hint is not written, and
//! a start finds its record again. Therefore a low is on the disk before anybody is told of it, and a start passes over hints up to it.
//!
//! ```text
//! file: two blocks of 4,096 bytes, written in turns; the one with the larger number counts
//! magic 8 │ number u64 │ clock u64 │ CRC-32 of these u32 │ zeros
//! ```
//!
//! Invariant: every hint that is here, or on its way to the disk, is above the low. An owner still takes older writes: see
//! [`Engine::has_unwritten`].

use annulus_object::{Clock, Dot};

use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::engine::Engine;
use crate::format::frame::BLOCK_BYTES;
use crate::index::Entry;
use crate::work::Work;

/// The file, beside the core's log.
pub(crate) const WATERMARK_FILE: &str = "hints.low";
const MAGIC: [u8; 8] = *b"ANNLOW01";
/// Bytes before the checksum.
const FIELDS_BYTES: usize = 24;
/// For so long after somebody has asked it is kept up to date, and so often.
const WANTED_MS: u64 = 180_000;
/// Hints of a node are looked through while they are no more than this. Of more it counts how old the oldest was since there were none.
const SCANNED_HINTS_MAX: usize = 4096;

/// A core's low.
#[derive(Debug, Default)]
pub(crate) struct HintWatermark {
    /// Durable: others may be told.
    published: Clock,
    /// On its way to the disk.
    writing: Option<Clock>,
    /// The highest that a write was begun for: it may be on the disk though that failed.
    tried: Clock,
    /// Of the last write.
    number: u64,
    asked_ms: Option<u64>,
    written_ms: u64,
    /// While a store opens: hints up to here were forgotten.
    pub(crate) passed: Clock,
}

/// What a file of lows says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredWatermark {
    number: u64,
    clock: Clock,
}

impl StoredWatermark {
    pub(crate) fn clock(self) -> Clock {
        self.clock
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

    /// Makes it durable in the place of the one before the last.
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

    /// The last one that a directory has; nothing where it has none.
    pub(crate) async fn read<D: Disk>(disk: &D, directory: &str) -> Result<Self, DiskError> {
        let file = match disk.open(&format!("{directory}/{WATERMARK_FILE}"), OpenMode::Read).await {
            Err(DiskError::NotFound) => return Ok(Self::default()),
            file => file?,
        };
        let blocks = file.read_at(0, 2 * BLOCK_BYTES).await?;
        Ok(blocks.as_slice().chunks(BLOCK_BYTES).filter_map(Self::decode).max().unwrap_or_default())
    }
}

impl<D: Disk> Engine<D> {
    /// No hint that this core keeps is at or below this clock, nor will it take one, over restarts too. Zero while records of a
    /// partition that was given up are on the disk.
    pub fn low(&mut self) -> Clock {
        self.gc.hint_watermark.asked_ms = Some(self.now_ms);
        if self.pacing.dropped_partitions.is_some() { Clock::ZERO } else { self.gc.hint_watermark.published }
    }

    /// Whether a hint may be taken whose newest version is this.
    pub fn takes_hint(&self, newest: Dot) -> bool {
        newest.clock > self.gc.hint_watermark.published.max(self.gc.hint_watermark.tried)
    }

    /// Whether [`Engine::note_low`] has something to do.
    pub fn wants_low(&self) -> bool {
        let watermark = &self.gc.hint_watermark;
        let is_asked = watermark.asked_ms.is_some_and(|asked_ms| self.now_ms.abs_diff(asked_ms) < WANTED_MS);
        // A clock that was set back must not stop this.
        is_asked
            && watermark.writing.is_none()
            && self.now_ms.abs_diff(watermark.written_ms) >= self.config.limits.low_every_ms
    }

    /// Finds out a new low and stores it. `waiting`: the oldest write that waits outside this store for room in it.
    pub fn note_low(&mut self, waiting: Option<Clock>) {
        self.gc.hint_watermark.written_ms = self.now_ms;
        // Later stamps are above it.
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
        self.gc.hint_watermark.number += 1;
        (self.gc.hint_watermark.writing, self.gc.hint_watermark.tried) =
            (Some(watermark), watermark.max(self.gc.hint_watermark.tried));
        let stored = StoredWatermark { number: self.gc.hint_watermark.number, clock: watermark };
        self.work.push_back(Work::store_hint_watermark(self.disk.clone(), self.config.directory(), stored));
    }

    /// The low is on the disk, or not.
    pub(crate) fn on_hint_watermark_stored(&mut self, result: Result<(), DiskError>) {
        let watermark = self.gc.hint_watermark.writing.take().expect("one low is written at a time");
        match result {
            Ok(()) => self.gc.hint_watermark.published = watermark,
            // It may be there nevertheless: no hint up to it is taken, and a start passes over none that is here now.
            Err(error) => {
                tracing::warn!(core = self.config.core, %error, "the age of the oldest hint cannot be stored")
            }
        }
    }

    fn oldest_hint(&mut self) -> Option<Clock> {
        let mut oldest = None;
        for partition in self.partitions.hints() {
            let found = match self.keydir.index.len_in(partition) {
                0 => {
                    self.reset_oldest_hint(partition);
                    None
                }
                1..=SCANNED_HINTS_MAX => {
                    let mut found: Option<Clock> = None;
                    let of = |entry: &Entry| {
                        let extra = self.keydir.extra_of(partition, entry);
                        extra.and_then(|extra| extra.siblings.first()).map_or(entry.clock, |first| first.dot.clock)
                    };
                    self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
                        found = Some(found.map_or(of(&entry), |found| found.min(of(&entry))));
                    });
                    found
                }
                _ => Some(self.oldest_hint_since_none(partition)),
            };
            oldest = oldest.into_iter().chain(found).min();
        }
        oldest
    }

    /// A store that opens takes up what it had told.
    pub(crate) fn restore_hint_watermark(&mut self, stored: StoredWatermark) {
        (self.gc.hint_watermark.published, self.gc.hint_watermark.number) = (stored.clock, stored.number);
        self.dots.clock.observe(stored.clock);
    }

    /// Passes over hints that were forgotten: their targets have them, and may have deleted them since.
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
    fn the_last_low_that_was_stored_is_found_whatever_became_of_the_next() {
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

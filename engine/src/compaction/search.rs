//! Scans the index for the few live records in the segments of a log flush, so that only those are read.
//!
//! When the same keys are overwritten repeatedly, the oldest segments are nearly all garbage. Reading them whole would
//! cost a checksum and an index lookup per dead record. One sequential scan of the index costs far less.
//!
//! Invariant: no index entry starts pointing into a sealed segment, so one scan finds all that point there when it
//! ends.

use std::collections::VecDeque;

use super::input::{InputReader, Layout};
use super::step::CompactionStep;
use super::{Compaction, CompactionInput};
use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::segment::SEGMENT_HEADER_BYTES;
use crate::index::{IndexHash, Place, class_bytes};
use crate::log::segments::Segment;

/// A segment is settled (no longer losing records) if its live count is at most this multiple of the oldest segment's,
/// or at most `SETTLED_LIVE`.
const SETTLED_TIMES: u32 = 2;
const SETTLED_LIVE: u32 = 16;
/// Scanning one index entry takes as long as reading this many bytes of a segment.
const BYTES_PER_ENTRY: u64 = 8;
/// Entries that can be scanned in one [`super::weight`].
const SEARCHED_PER_WEIGHT: usize = 64;
/// Switching to another partition's table takes as long as scanning this many entries.
const ENTRIES_PER_TABLE: usize = 32;

/// The state of an index scan.
#[derive(Debug, Default)]
pub(super) struct IndexSearch {
    /// The segments whose records are looked for.
    segments: Vec<u16>,
    /// The partitions left to scan, and the cursor in the first.
    partitions: VecDeque<u16>,
    from: u64,
    /// Where each record lies, its size class, and its key.
    found: Vec<(Place, u8, IndexHash)>,
}

impl<D: Disk> Engine<D> {
    /// How many of an instance's `most` oldest segments a non-urgent log flush takes. If the oldest has few live
    /// records, segments with many more are still losing theirs: flushed later, they cost fewer reads, runs and syncs.
    pub(super) fn segments_settled(&self, instance: u8, most: usize) -> usize {
        let live = |file: &u16| self.wal.segments.get(*file).live;
        let oldest: Vec<u16> = self.flushable_segments(instance).take(most).collect();
        let live_max = oldest.first().map_or(0, |first| live(first).saturating_mul(SETTLED_TIMES)).max(SETTLED_LIVE);
        let settled = &oldest[..oldest.iter().take_while(|file| live(file) <= live_max).count()];
        if self.worth_searching(settled).is_empty() { most } else { settled.len() }
    }

    /// The segments among `files` whose live records are cheaper to find through the index.
    fn worth_searching(&self, files: &[u16]) -> Vec<u16> {
        let is_sparse = |segment: &Segment<D::File>| {
            // Reading its live records one by one takes no more reads than reading it whole.
            let reads = segment.written / self.read_portion() as u64;
            (1..=reads).contains(&u64::from(segment.live)) && segment.live_bytes() < segment.written / 2
        };
        let sparse: Vec<u16> = files.iter().copied().filter(|file| is_sparse(self.wal.segments.get(*file))).collect();
        let spared_bytes: u64 = sparse.iter().map(|file| self.wal.segments.get(*file).written).sum();
        if spared_bytes > self.keydir.index.len() as u64 * BYTES_PER_ENTRY { sparse } else { Vec::new() }
    }

    /// Prepares the scan for a flush of these segments. It is empty if reading them whole is cheaper and none is
    /// damaged.
    pub(super) fn begin_search(&self, flushed: &[u16]) -> IndexSearch {
        let mut segments = self.worth_searching(flushed);
        segments.extend(flushed.iter().filter(|file| self.wal.segments.get(**file).damaged));
        let partitions = self.partitions.all().filter(|_| !segments.is_empty()).collect();
        IndexSearch { segments, partitions, ..IndexSearch::default() }
    }

    /// Scans a bounded number of entries.
    pub(super) fn search_step(&mut self, job: &mut Compaction<D::File>) -> CompactionStep<D::File> {
        let IndexSearch { segments, partitions, from, found } = &mut job.search;
        let mut left = SEARCHED_PER_WEIGHT * self.step_weight();
        while left > 0
            && let Some(&partition) = partitions.front()
        {
            let mut seen = ENTRIES_PER_TABLE;
            let next = self.keydir.index.scan(partition, *from, left, |entry| {
                seen += 1;
                if segments.contains(&entry.place.file) {
                    found.push((entry.place, entry.size_class, entry.hash));
                }
            });
            left = left.saturating_sub(seen);
            *from = next.unwrap_or_else(|| {
                partitions.pop_front();
                0
            });
        }
        CompactionStep::default()
    }

    /// If the scan is complete, creates the log flush's readers in log order and returns true.
    pub(super) fn maybe_end_search(&mut self, job: &mut Compaction<D::File>) -> bool {
        let CompactionInput::LogFlush { segments: flushed, .. } = &job.input else {
            unreachable!("only a flush searches")
        };
        if !job.search.partitions.is_empty() {
            return false;
        }
        let IndexSearch { segments: searched, mut found, .. } = std::mem::take(&mut job.search);
        found.sort_unstable();
        // A segment without live records is not read.
        let flushed: Vec<u16> = flushed.iter().copied().filter(|file| self.wal.segments.get(*file).live > 0).collect();
        for file in flushed {
            let segment = self.wal.segments.get(file);
            if !searched.contains(&file) {
                let (layout, all) = (Layout::Frames { sequence: segment.sequence }, SEGMENT_HEADER_BYTES as u64);
                job.readers.push_back(InputReader::new(
                    segment.file.clone(),
                    (file, 0),
                    layout,
                    (all, segment.written),
                ));
                continue;
            }
            let [from, to] = [file, file + 1].map(|file| found.partition_point(|(place, ..)| place.file < file));
            let counting = segment.live - u32::from(segment.has_flush_marker);
            assert!(to - from >= counting as usize, "the search has found every record that counts");
            if segment.damaged {
                let (handle, end) = (segment.file.clone(), segment.written);
                let purged = self.flush_purged(job, file);
                let records = found[from..to].iter().filter(|(place, ..)| purged.binary_search(place).is_err());
                let records: VecDeque<_> = records.map(|(place, _, hash)| (place.offset(), *hash)).collect();
                if !records.is_empty() {
                    job.readers.push_back(InputReader::of_listed(handle, (file, 0), records, end));
                }
                continue;
            }
            job.readers.extend(found[from..to].iter().map(|(place, class, _)| {
                let end = segment.written.min(place.offset() + class_bytes(*class) as u64);
                InputReader::of_record(segment.file.clone(), file, (place.offset(), end))
            }));
            job.spared_bytes += segment.written;
        }
        true
    }
}

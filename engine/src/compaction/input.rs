//! Incremental parser of a compaction's input: the frames of a segment, or the runs of a partition file.
//!
//! It verifies only checksums. An unreadable record is skipped and counted; it mattered if the index still points at it
//! at the end.
//!
//! Invariant: every returned record is intact, and comes with the place it was read from.

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::disk::buffer::AlignedBuffer;
use crate::format::frame::{BLOCK_BYTES, CRC_START, FRAME_HEADER_BYTES, FrameHeader};
use crate::format::record::{RECORD_HEADER_BYTES, RecordRef, peek_total_bytes};
use crate::index::IndexHash;
use crate::index::directory::PREFETCH_RECORDS;

/// The layout of the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Frames of the segment with this sequence.
    Frames { sequence: u64 },
    /// Records, back to back, in these ranges. Bytes between the ranges are read and passed over.
    Records { ranges: VecDeque<(u64, u64)> },
    /// A single record. The bytes after it are ignored.
    One,
    /// The records of these keys at these ascending offsets, in a damaged file. A corrupt length cannot hide later
    /// records.
    Listed { records: VecDeque<(u64, IndexHash)> },
}

/// Reads one input file.
#[derive(Debug)]
pub(crate) struct InputReader<F> {
    pub(crate) file: F,
    /// The file number of its places.
    pub(crate) place_file: u16,
    /// The partition of the records; 0 for a segment, which holds records of many.
    pub(crate) partition: u16,
    layout: Layout,
    /// The offset of the next read.
    next: u64,
    end: u64,
    bytes: AlignedBuffer,
    /// Where `bytes` begins in the file.
    start: u64,
    /// Where the next record, or frame, begins.
    at: u64,
    /// Where the records of the present frame or range end, and where the next frame begins.
    within: Option<(u64, u64)>,
    /// Records or frames that could not be read.
    pub(crate) damaged: u64,
    /// The unreadable ranges, ascending. Adjacent ones are joined.
    pub(crate) bad: Vec<(u64, u64)>,
    /// Checksum of the present frame so far, if frames are checked as a whole.
    frame: Option<FrameSum>,
    checks_frames: bool,
}

/// A frame's checksum, computed as its records are parsed.
#[derive(Debug)]
struct FrameSum {
    start: u64,
    expected: u32,
    hasher: crc32fast::Hasher,
    is_complete: bool,
}

/// Offsets and lengths of records whose index entries are prefetched together.
pub(crate) type RecordBatch = SmallVec<[(u64, usize); PREFETCH_RECORDS as usize]>;

/// The next item of the input.
pub(crate) enum Next {
    /// A record of this length at this file offset; [`InputReader::record`] returns it.
    Record { offset: u64, bytes: usize },
    /// More bytes have to be read first.
    NeedsBytes,
    /// The input is exhausted.
    End,
}

impl<F> InputReader<F> {
    /// A reader of the bytes of a file from `from`, the start of a block, to `end`.
    pub(crate) fn new(file: F, (place_file, partition): (u16, u16), layout: Layout, (from, end): (u64, u64)) -> Self {
        assert!(from.is_multiple_of(BLOCK_BYTES as u64) && from <= end);
        Self {
            file,
            place_file,
            partition,
            layout,
            next: from,
            end,
            bytes: AlignedBuffer::default(),
            start: from,
            at: from,
            within: None,
            damaged: 0,
            bad: Vec::new(),
            frame: None,
            checks_frames: false,
        }
    }

    /// A reader of the single record in a segment that begins at `offset` and ends at or before `end`.
    pub(crate) fn of_record(file: F, place_file: u16, (offset, end): (u64, u64)) -> Self {
        assert!(offset < end, "a record lies in what was written of its segment");
        let from = offset - offset % BLOCK_BYTES as u64;
        Self { at: offset, within: Some((end, end)), ..Self::new(file, (place_file, 0), Layout::One, (from, end)) }
    }

    /// A reader of the listed records of a damaged file, which end at or before `end`.
    pub(crate) fn of_listed(file: F, place: (u16, u16), records: VecDeque<(u64, IndexHash)>, end: u64) -> Self {
        let from = records.front().map_or(end, |(offset, _)| *offset);
        Self::new(file, place, Layout::Listed { records }, (from - from % BLOCK_BYTES as u64, end))
    }

    /// Whether it reads listed records of a damaged file.
    pub(crate) fn is_listed(&self) -> bool {
        matches!(self.layout, Layout::Listed { .. })
    }

    /// Whether an offset is in bytes that could not be read.
    pub(crate) fn is_bad(&self, offset: u64) -> bool {
        let behind = self.bad.partition_point(|(_, to)| *to <= offset);
        self.bad.get(behind).is_some_and(|(from, _)| *from <= offset)
    }

    /// Also verifies frame checksums. Compaction does not need that: it uses only records, which have their own.
    pub(crate) fn checking_frames(self) -> Self {
        Self { checks_frames: true, ..self }
    }

    /// The next bytes to read: offset and length, in whole blocks.
    pub(crate) fn wanted(&self, most: usize) -> (u64, usize) {
        let left = usize::try_from(self.end.next_multiple_of(BLOCK_BYTES as u64) - self.next).unwrap_or(most);
        (self.next, left.min(most))
    }

    /// Appends the bytes that `wanted` asked for.
    pub(crate) fn push(&mut self, bytes: &AlignedBuffer) {
        assert_eq!(self.start + self.bytes.len() as u64, self.next, "new bytes follow those that are held");
        // Discard consumed bytes first, in whole blocks, so that the rest stays aligned.
        let done = usize::try_from(self.at.min(self.next) - self.start).expect("the buffer fits memory");
        let done = done & !(BLOCK_BYTES - 1);
        if done > 0 {
            let kept = self.bytes.len() - done;
            self.bytes.as_mut_slice().copy_within(done.., 0);
            self.bytes.resize(kept);
            self.start += done as u64;
        }
        self.bytes.extend_from_slice(bytes.as_slice());
        self.next += bytes.len() as u64;
        if bytes.is_empty() {
            // The file is shorter than it was: there is nothing more to come.
            self.end = self.next;
        }
    }

    /// Where the next record, or frame, begins.
    pub(crate) fn position(&self) -> u64 {
        self.at
    }

    /// The end offset of the input.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Memory in use.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// The record that [`InputReader::next`] reported.
    pub(crate) fn record(&self, offset: u64, bytes: usize) -> RecordRef<'_> {
        RecordRef::checked_before(&self.held(offset)[..bytes])
    }

    /// Replaces `records` by the offsets and lengths of the next few records, up to about `bytes_max`. Returns the
    /// reason if it stopped early. The records stay accessible until the next `push`.
    pub(crate) fn next_batch(&mut self, records: &mut RecordBatch, bytes_max: usize) -> Option<Next> {
        records.clear();
        let mut room = bytes_max;
        while room > 0 && records.len() < records.inline_size() {
            match self.next() {
                Next::Record { offset, bytes } => {
                    records.push((offset, bytes));
                    room = room.saturating_sub(bytes);
                }
                Next::NeedsBytes if self.wanted(1).1 > 0 => return Some(Next::NeedsBytes),
                Next::NeedsBytes | Next::End => return Some(Next::End),
            }
        }
        None
    }

    /// Advances to the next record.
    pub(crate) fn next(&mut self) -> Next {
        loop {
            let Some((end, next)) = self.within else {
                match self.enter() {
                    Some(next) => return next,
                    None => continue,
                }
            };
            if self.at >= end {
                self.within = None;
                self.at = next;
                self.end_frame();
                continue;
            }
            let mut measure = self.measure(end);
            if !matches!(measure, Measure::NeedsBytes) {
                measure = self.end_single(measure);
            }
            match measure {
                Measure::Complete(bytes) => {
                    let offset = self.at;
                    if let Some(mut frame) = self.frame.take() {
                        frame.hasher.update(&self.held(offset)[..bytes]);
                        self.frame = Some(frame);
                    }
                    self.at += bytes as u64;
                    return Next::Record { offset, bytes };
                }
                Measure::NeedsBytes => return Next::NeedsBytes,
                // If the length is corrupt the next record's start is unknown, but the next frame's is known.
                Measure::Damaged(bytes) => {
                    let next = bytes.map_or(end, |bytes| self.at + bytes as u64);
                    self.frame.iter_mut().for_each(|frame| frame.is_complete = false);
                    self.note_bad(self.at, next);
                    self.at = next;
                }
            }
        }
    }

    /// Finishes a record that is read individually. A listed one must match its key, and damage to it does not affect
    /// the bytes after it.
    fn end_single(&mut self, measure: Measure) -> Measure {
        let listed = match &mut self.layout {
            Layout::Frames { .. } | Layout::Records { .. } => return measure,
            Layout::One => None,
            Layout::Listed { records } => records.pop_front(),
        };
        self.within = None;
        match (listed, measure) {
            (None, measure) => measure,
            (Some((at, hash)), Measure::Complete(bytes)) if IndexHash::of(self.record(at, bytes).hash()) == hash => {
                Measure::Complete(bytes)
            }
            (Some(_), _) => Measure::Damaged(Some(1)),
        }
    }

    fn note_bad(&mut self, from: u64, to: u64) {
        self.damaged += 1;
        match self.bad.last_mut() {
            Some(last) if last.1 == from => last.1 = to,
            _ => self.bad.push((from, to)),
        }
    }

    fn end_frame(&mut self) {
        let Some(frame) = self.frame.take() else { return };
        // All records are intact, so the damage is in the header.
        if frame.is_complete && frame.hasher.finalize() != frame.expected {
            self.note_bad(frame.start, frame.start + FRAME_HEADER_BYTES as u64);
        }
    }

    /// Enters the next frame or range. If that is not possible, returns the result for `next`.
    fn enter(&mut self) -> Option<Next> {
        match &mut self.layout {
            Layout::One => Some(Next::End),
            Layout::Listed { records } => {
                let Some((offset, _)) = records.front() else { return Some(Next::End) };
                assert!(self.at <= *offset && *offset < self.end, "listed records ascend, and lie in the file");
                (self.at, self.within) = (*offset, Some((self.end, self.end)));
                None
            }
            Layout::Records { ranges } => {
                let Some((from, end)) = ranges.pop_front() else { return Some(Next::End) };
                // Otherwise earlier records would be skipped, and their file still removed.
                assert!(self.at <= from && from <= end, "ranges ascend");
                self.at = from;
                self.within = Some((end, end));
                None
            }
            Layout::Frames { sequence } => {
                let sequence = *sequence;
                if self.at + FRAME_HEADER_BYTES as u64 > self.end {
                    return Some(Next::End);
                }
                if self.at + FRAME_HEADER_BYTES as u64 > self.next {
                    return Some(Next::NeedsBytes);
                }
                self.enter_frame(sequence);
                None
            }
        }
    }

    fn enter_frame(&mut self, sequence: u64) {
        let header = FrameHeader::peek(self.held(self.at)).ok().filter(|header| header.sequence == sequence);
        let Some(header) = header else {
            let block_end = self.at + BLOCK_BYTES as u64;
            self.note_bad(self.at, block_end);
            self.at = block_end;
            return;
        };
        if self.checks_frames {
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(&self.held(self.at)[CRC_START..FRAME_HEADER_BYTES]);
            self.frame = Some(FrameSum { start: self.at, expected: header.crc, hasher, is_complete: true });
        }
        let records = self.at + FRAME_HEADER_BYTES as u64;
        self.within = Some((records + u64::from(header.payload_bytes), self.at + header.total_bytes() as u64));
        self.at = records;
    }

    fn measure(&self, end: u64) -> Measure {
        let held = self.held(self.at);
        let left = usize::try_from(end - self.at).unwrap_or(usize::MAX);
        if held.len() < RECORD_HEADER_BYTES.min(left) {
            return Measure::NeedsBytes;
        }
        match peek_total_bytes(held) {
            Ok(bytes) if bytes > left => Measure::Damaged(None),
            Ok(bytes) if bytes > held.len() => Measure::NeedsBytes,
            Ok(bytes) if RecordRef::check(&held[..bytes]).is_ok() => Measure::Complete(bytes),
            Ok(bytes) => Measure::Damaged(Some(bytes)),
            Err(_) => Measure::Damaged(None),
        }
    }

    /// The buffered bytes from `offset` on.
    fn held(&self, offset: u64) -> &[u8] {
        let at = usize::try_from(offset - self.start).expect("the buffer fits memory");
        self.bytes.as_slice().get(at..).unwrap_or_default()
    }
}

enum Measure {
    Complete(usize),
    NeedsBytes,
    /// With the record's length, if its length fields agree.
    Damaged(Option<usize>),
}

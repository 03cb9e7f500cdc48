//! Scans one segment for the valid frames of its current use, and the gaps between them.
//!
//! Whether a valid frame is replayed also depends on the next segment, and is not decided here.
//!
//! Invariant: the returned frames are intact, carry the segment's sequence number, and are in ascending order.

use std::ops::Range;

use annulus_engine::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES, FrameHeader, FrameRef};
use annulus_engine::segment::SEGMENT_HEADER_BYTES;

/// A segment that was read.
pub(crate) struct Scanned {
    /// Index among the core's segments.
    pub segment: usize,
    /// Sequence number of the segment's current use.
    pub sequence: u64,
    /// The file's whole blocks.
    pub bytes: Vec<u8>,
    /// Offset and header of every valid frame.
    pub frames: Vec<(usize, FrameHeader)>,
    /// Invalid byte ranges that precede a valid frame.
    pub gaps: Vec<Range<usize>>,
    /// End offset of the last valid frame.
    pub end: usize,
}

impl Scanned {
    /// Finds the frames.
    pub(crate) fn new(segment: usize, sequence: u64, bytes: Vec<u8>) -> Self {
        let mut scanned =
            Self { segment, sequence, bytes, frames: Vec::new(), gaps: Vec::new(), end: SEGMENT_HEADER_BYTES };
        scanned.find_frames();
        scanned
    }

    fn find_frames(&mut self) {
        let mut offset = SEGMENT_HEADER_BYTES;
        let mut bad_at: Option<usize> = None;
        while offset + FRAME_HEADER_BYTES <= self.bytes.len() {
            let last = self.frames.last().map(|(_, header)| *header);
            let frame = FrameRef::check_any(&self.bytes[offset..]).ok().filter(|frame| {
                let header = frame.header();
                let follows = if bad_at.is_some() { is_behind(header, last) } else { is_next(header, last) };
                header.sequence == self.sequence && follows
            });
            let Some(frame) = frame else {
                let is_first = bad_at.replace(bad_at.unwrap_or(offset)).is_none();
                let step = is_first.then(|| step_over(&self.bytes[offset..], self.sequence, last)).flatten();
                offset += step.unwrap_or(BLOCK_BYTES);
                continue;
            };
            self.gaps.extend(bad_at.take().map(|start| start..offset));
            self.frames.push((offset, *frame.header()));
            offset += frame.total_bytes();
            self.end = offset;
        }
    }

    /// The checksum of the frame that precedes the first valid frame.
    pub(crate) fn previous_crc(&self) -> Option<u32> {
        self.frames.first().map(|(_, header)| header.previous_crc)
    }

    /// Whether a torn frame with this sequence number follows the last valid frame.
    pub(crate) fn is_torn(&self) -> bool {
        let behind = &self.bytes[self.end.min(self.bytes.len())..];
        FrameHeader::peek(behind).is_ok_and(|header| header.sequence == self.sequence)
    }

    /// Keeps only the first `frames` frames.
    pub(crate) fn truncate(&mut self, frames: usize) {
        if let Some((offset, _)) = self.frames.get(frames) {
            self.end = *offset;
            self.frames.truncate(frames);
            self.gaps.retain(|gap| gap.end <= self.end);
        }
    }
}

/// Recovers a segment's sequence number from its first intact frame, following frame lengths from the start. An intact
/// frame found any other way proves nothing, because a value may contain a copy of a log.
pub(crate) fn sequence_of_frames(bytes: &[u8]) -> Option<u64> {
    let (mut offset, mut sequence) = (SEGMENT_HEADER_BYTES, None);
    for number in 0.. {
        let frame = bytes.get(offset..)?;
        let header = FrameHeader::peek(frame).ok()?;
        if header.number != number || *sequence.get_or_insert(header.sequence) != header.sequence {
            return None;
        }
        if FrameRef::check_any(frame).is_ok() {
            return sequence;
        }
        offset += header.total_bytes();
    }
    None
}

fn number_after(last: Option<FrameHeader>) -> u32 {
    last.map_or(0, |last| last.number + 1)
}

/// Whether `header` directly follows `last`.
fn is_next(header: &FrameHeader, last: Option<FrameHeader>) -> bool {
    header.number == number_after(last) && last.is_none_or(|last| header.previous_crc == last.crc)
}

/// Whether `header` may follow `last` with a lost frame in between. A core's ordinal, clock ceiling and log tail never
/// decrease, which distinguishes its frames from those of an older log stored as a value.
fn is_behind(header: &FrameHeader, last: Option<FrameHeader>) -> bool {
    header.number > number_after(last)
        && last.is_none_or(|last| {
            let grows = header.ordinal > last.ordinal && header.clock_ceiling >= last.clock_ceiling;
            grows && header.log_tail >= last.log_tail
        })
}

/// The length of a damaged frame, if a valid frame follows at the end given by its header. Its contents are not
/// searched.
fn step_over(bytes: &[u8], sequence: u64, last: Option<FrameHeader>) -> Option<usize> {
    let bad = FrameHeader::peek(bytes).ok().filter(|bad| bad.sequence == sequence && is_next(bad, last))?;
    let follower = FrameRef::check_any(bytes.get(bad.total_bytes()..)?).ok()?;
    let header = follower.header();
    (header.sequence == sequence && header.number == bad.number + 1).then(|| bad.total_bytes())
}

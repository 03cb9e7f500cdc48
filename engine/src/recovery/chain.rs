//! Finds the frames of one instance, segment after segment, by the chain of their checksums, and reports missing ones.
//!
//! Invariant: a merged frame is intact and has its segment's current sequence; damage to acknowledged data is reported.

use super::{Corruption, LogScanner};
use crate::Error;
use crate::disk::Disk;
use crate::disk::buffer::AlignedBuffer;
use crate::format::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES, FrameHeader, FrameRef};
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};

/// A segment that was read.
pub(super) struct Scanned {
    pub(super) file: u16,
    pub(super) header: SegmentHeader,
    pub(super) bytes: AlignedBuffer,
    /// Offset and checksum of every good frame.
    pub(super) frames: Vec<(usize, u32)>,
    /// Where the good frames before the first bad one end.
    pub(super) end: usize,
    /// The checksum of the preceding frame, as recorded in this segment's first frame.
    pub(super) previous_crc: Option<u32>,
}

/// The newest frame of an instance.
#[derive(Default)]
pub(super) struct Tip {
    pub(super) crc: u32,
    pub(super) ordinal: u64,
    pub(super) log_tail: u64,
}

impl<D: Disk> LogScanner<'_, D> {
    /// Returns an instance's log tail, as recorded in its newest frame. `files` are its segments, ordered by sequence.
    pub(super) async fn find_log_tail(&mut self, files: &[(u16, SegmentHeader)]) -> Result<u64, Error> {
        for (file, header) in files.iter().rev() {
            // The segment is scanned again when it is merged.
            self.config.progress.expect(self.wal.segments.get(*file).bytes);
            let scanned = self.scan_segment(*file, *header).await?;
            if let Some((offset, _)) = scanned.frames.last() {
                let frame = FrameRef::check_any(&scanned.bytes.as_slice()[*offset..]).expect("it was checked");
                let log_tail = frame.header().log_tail;
                self.recovery.scan_buffers.push(scanned.bytes);
                return Ok(log_tail);
            }
            self.recovery.scan_buffers.push(scanned.bytes);
        }
        Ok(0)
    }

    /// Reports log files that are missing, truncated, or have a damaged header.
    pub(super) fn report_damaged_files(&mut self, files: &[(u16, SegmentHeader)], log_tail: u64) {
        for (file, header) in files.iter().filter(|(_, header)| header.sequence >= log_tail) {
            let segment = self.wal.segments.get(*file);
            let (path, bytes) = (segment.path.clone(), segment.bytes);
            if segment.header_damaged {
                let what = "the segment's header is damaged; its frames were read";
                self.recovery.report.corruption.push(Corruption { path: path.clone(), offset: 0, what });
            }
            // A segment is allocated at full length before its first write.
            if bytes < header.segment_bytes {
                let what = "the file is shorter than it was made";
                self.recovery.report.corruption.push(Corruption { path, offset: bytes, what });
            }
        }
        if log_tail > 0 && files.iter().all(|(_, header)| header.sequence != log_tail) {
            let path = self.config.directory();
            let what = "the oldest segment is missing, or its header and all its frames are damaged";
            self.recovery.report.corruption.push(Corruption { path, offset: 0, what });
        }
    }

    pub(super) fn report_missing(&mut self, file: u16, offset: usize) {
        let path = self.wal.segments.get(file).path.clone();
        let what = "frames are missing before the next segment";
        self.recovery.report.corruption.push(Corruption { path, offset: offset as u64, what });
    }

    pub(super) async fn scan_segment(&mut self, file: u16, header: SegmentHeader) -> Result<Scanned, Error> {
        let segment = self.wal.segments.get(file);
        let (path, handle, length) = (segment.path.clone(), segment.file.clone(), segment.bytes);
        // Touching fresh memory costs as much as the read, so the buffers are reused.
        let capacity = usize::try_from(length).expect("segments fit memory");
        let mut bytes = self.recovery.scan_buffers.pop().unwrap_or_else(|| AlignedBuffer::with_capacity(capacity));
        bytes.clear();
        self.read_segment(&handle, length, &mut bytes).await.map_err(Error::at(&path))?;
        // The last read may have brought a part of a block.
        bytes.resize(bytes.len().min(capacity));
        let mut scanned =
            Scanned { file, header, bytes, frames: Vec::new(), end: SEGMENT_HEADER_BYTES, previous_crc: None };
        self.find_frames(&mut scanned, &path);
        self.config.progress.advance(length);
        Ok(scanned)
    }

    /// Finds the good frames of a segment, and the damage between them.
    fn find_frames(&mut self, scanned: &mut Scanned, path: &str) {
        let bytes = scanned.bytes.as_slice();
        let mut offset = SEGMENT_HEADER_BYTES;
        let mut last: Option<FrameHeader> = None;
        let mut bad_at: Option<usize> = None;
        while offset + FRAME_HEADER_BYTES <= bytes.len() {
            let frame = FrameRef::check_any(&bytes[offset..]).ok().filter(|frame| {
                let header = frame.header();
                let follows = if bad_at.is_some() { is_behind(header, last) } else { is_next(header, last) };
                header.sequence == scanned.header.sequence && follows
            });
            let Some(frame) = frame else {
                let is_first = bad_at.replace(bad_at.unwrap_or(offset)).is_none();
                let step = is_first.then(|| step_over(&bytes[offset..], scanned.header.sequence, last)).flatten();
                offset += step.unwrap_or(BLOCK_BYTES);
                continue;
            };
            if let Some(bad_at) = bad_at.take() {
                let corruption = Corruption {
                    path: path.to_owned(),
                    offset: bad_at as u64,
                    what: "a damaged frame lies before good ones",
                };
                if !self.recovery.report.corruption.contains(&corruption) {
                    self.recovery.report.corruption.push(corruption);
                }
            }
            let header = frame.header();
            if scanned.frames.is_empty() {
                scanned.previous_crc = Some(header.previous_crc);
            }
            assert!(offset >= scanned.end, "frames do not overlap");
            scanned.frames.push((offset, header.crc));
            last = Some(*header);
            offset += frame.total_bytes();
            scanned.end = offset;
        }
    }

    /// Whether a frame header with this segment's sequence follows the last good frame.
    pub(super) fn is_torn(&self, scanned: &Scanned) -> bool {
        let behind = &scanned.bytes.as_slice()[scanned.end.min(scanned.bytes.len())..];
        let Some(block) = behind.get(..FRAME_HEADER_BYTES) else {
            return false;
        };
        FrameHeader::peek(block).is_ok_and(|header| header.sequence == scanned.header.sequence)
    }

    /// Cuts `before` at the frame to which `next`, the next segment with frames, chains. `empty` is a segment without
    /// frames between them.
    pub(super) fn close_chain(&mut self, before: &mut Scanned, next: &Scanned, empty: Option<(u16, u64)>) {
        let previous_crc = next.previous_crc.expect("the next segment holds a frame");
        assert_eq!(before.header.instance, next.header.instance, "every instance has a chain of its own");
        if let Some(kept) = before.frames.iter().position(|(_, crc)| *crc == previous_crc) {
            self.recovery.report.disregarded_frames += (before.frames.len() - kept - 1) as u64;
            before.end = before.frames.get(kept + 1).map_or(before.end, |(offset, _)| *offset);
            before.frames.truncate(kept + 1);
        } else if before.previous_crc == Some(previous_crc) {
            // The log continued from the segment before this one: this segment's first write had failed.
            self.recovery.report.disregarded_frames += before.frames.len() as u64;
            before.frames.clear();
            before.end = SEGMENT_HEADER_BYTES;
        } else if let Some((file, _)) = empty {
            self.report_missing(file, SEGMENT_HEADER_BYTES);
        } else {
            self.report_missing(before.file, before.end);
        }
    }
}

/// The number of the frame that follows `last`.
fn number_after(last: Option<FrameHeader>) -> u32 {
    last.map_or(0, |last| last.number + 1)
}

/// Whether this frame directly follows `last`.
fn is_next(header: &FrameHeader, last: Option<FrameHeader>) -> bool {
    header.number == number_after(last) && last.is_none_or(|last| header.previous_crc == last.crc)
}

/// Whether a frame may have been written after `last`, with a lost frame between them. The ordinal, clock ceiling and
/// log tail of a core's frames only grow; a copy of an older log that was stored as a value has smaller ones.
fn is_behind(header: &FrameHeader, last: Option<FrameHeader>) -> bool {
    header.number > number_after(last)
        && last.is_none_or(|last| {
            let grows = header.ordinal > last.ordinal && header.clock_ceiling >= last.clock_ceiling;
            grows && header.log_tail >= last.log_tail
        })
}

/// The length of a bad frame, if a good one follows where its header says that it ends. The bytes inside are not
/// searched.
fn step_over(bytes: &[u8], sequence: u64, last: Option<FrameHeader>) -> Option<usize> {
    let bad = FrameHeader::peek(bytes).ok().filter(|bad| bad.sequence == sequence && is_next(bad, last))?;
    let follower = FrameRef::check_any(bytes.get(bad.total_bytes()..)?).ok()?;
    let header = follower.header();
    (header.sequence == sequence && header.number == bad.number + 1).then(|| bad.total_bytes())
}

//! Finds the frames of one instance, segment after segment, by the chain of their checksums, and reports missing ones.
//!
//! Invariant: a merged frame is intact and has its segment's current sequence; damage to acknowledged data is reported.

use super::reader::SegmentReader;
use super::{Corruption, DAMAGED_HEADER, LogScanner};
use crate::Error;
use crate::disk::{Disk, DiskError, File};
use crate::format::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES, FrameHeader};
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};

/// A segment that was read.
pub(super) struct Scanned<F> {
    pub(super) file: u16,
    pub(super) header: SegmentHeader,
    pub(super) reader: SegmentReader<F>,
    /// Offset and checksum of every good frame.
    pub(super) frames: Vec<(usize, u32)>,
    /// Where the good frames before the first bad one end.
    pub(super) end: usize,
    /// The checksum of the preceding frame, as recorded in this segment's first frame.
    pub(super) previous_crc: Option<u32>,
    /// Whether a frame header with this segment's sequence follows the last good frame.
    pub(super) is_torn: bool,
    /// The last good frame that the scan has found.
    last: Option<FrameHeader>,
}

/// The newest frame of an instance.
#[derive(Default)]
pub(super) struct Tip {
    pub(super) crc: u32,
    pub(super) ordinal: u64,
    pub(super) log_tail: u64,
    pub(super) has_records: bool,
}

impl<D: Disk> LogScanner<'_, D> {
    /// Returns an instance's log tail, as recorded in its newest frame. `files` are its segments, ordered by sequence.
    pub(super) async fn find_log_tail(&mut self, files: &[(u16, SegmentHeader)]) -> Result<u64, Error> {
        for (file, header) in files.iter().rev() {
            // The segment is scanned again when it is merged.
            self.config.progress.expect(self.wal.segments.get(*file).bytes);
            let scanned = self.scan_segment(*file, *header).await?;
            self.recovery.scan_buffers.push(scanned.reader.into_buffer());
            if let Some(last) = scanned.last {
                return Ok(last.log_tail);
            }
        }
        Ok(0)
    }

    /// Reports log files that are missing, truncated, or have a damaged header.
    pub(super) fn report_damaged_files(&mut self, files: &[(u16, SegmentHeader)], log_tail: u64) {
        for (file, header) in files.iter().filter(|(_, header)| header.sequence >= log_tail) {
            let segment = self.wal.segments.get(*file);
            let (path, bytes) = (segment.path.clone(), segment.bytes);
            if segment.header_damaged {
                let what = DAMAGED_HEADER;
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

    pub(super) async fn scan_segment(&mut self, file: u16, header: SegmentHeader) -> Result<Scanned<D::File>, Error> {
        let segment = self.wal.segments.get(file);
        let (path, handle, length) = (segment.path.clone(), segment.file.clone(), segment.bytes);
        let reader =
            SegmentReader::new(handle, length, self.config, self.recovery.scan_buffers.pop().unwrap_or_default());
        let mut scanned = Scanned {
            file,
            header,
            reader,
            frames: Vec::new(),
            end: SEGMENT_HEADER_BYTES,
            previous_crc: None,
            is_torn: false,
            last: None,
        };
        self.find_frames(&mut scanned, &path).await.map_err(Error::at(&path))?;
        self.config.progress.advance(length);
        Ok(scanned)
    }

    /// Finds the good frames of a segment, and the damage between them.
    async fn find_frames(&mut self, scanned: &mut Scanned<D::File>, path: &str) -> Result<(), DiskError> {
        let reader = &mut scanned.reader;
        let mut offset = SEGMENT_HEADER_BYTES;
        let mut bad_at: Option<usize> = None;
        while offset + FRAME_HEADER_BYTES <= reader.len() {
            let found = reader.header(offset).await?.filter(|header| header.sequence == scanned.header.sequence);
            let follows = if bad_at.is_some() { is_behind } else { is_next };
            let header = match found.filter(|header| follows(header, scanned.last)) {
                Some(header) if reader.is_intact(offset, &header).await? => header,
                bad if bad_at.is_none() => {
                    bad_at = Some(offset);
                    scanned.is_torn = found.is_some();
                    offset = step_over(reader, offset, bad).await?;
                    continue;
                }
                _ => {
                    offset += BLOCK_BYTES;
                    continue;
                }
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
            if scanned.frames.is_empty() {
                scanned.previous_crc = Some(header.previous_crc);
            }
            assert!(offset >= scanned.end, "frames do not overlap");
            scanned.frames.push((offset, header.crc));
            scanned.last = Some(header);
            scanned.is_torn = false;
            offset += header.total_bytes();
            scanned.end = offset;
        }
        Ok(())
    }

    /// Cuts `before` at the frame to which `next`, the next segment with frames, chains. `empty` is a segment without
    /// frames between them.
    pub(super) fn close_chain(
        &mut self,
        before: &mut Scanned<D::File>,
        next: &Scanned<D::File>,
        empty: Option<(u16, u64)>,
    ) {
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

/// The offset at which the scan continues after a bad frame. That is the frame's end if it has the expected header and
/// a good frame follows there, so that the bytes inside are not searched. Otherwise it is the next block.
async fn step_over(
    reader: &mut SegmentReader<impl File>,
    offset: usize,
    bad: Option<FrameHeader>,
) -> Result<usize, DiskError> {
    if let Some(bad) = bad {
        let end = offset + bad.total_bytes();
        if let Some(next) = reader.header(end).await?
            && (next.sequence, next.number) == (bad.sequence, bad.number + 1)
            && reader.is_intact(end, &next).await?
        {
            return Ok(end);
        }
    }
    Ok(offset + BLOCK_BYTES)
}

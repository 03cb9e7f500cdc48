//! Reads a log segment through a window, so that recovery's memory does not grow with the segment.
//!
//! Invariant: the buffer has at most the window's bytes, or one larger frame, and one further read.

use crate::Error;
use crate::config::Config;
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{DiskError, File};
use crate::format::frame::{BLOCK_BYTES, FRAME_HEADER_BYTES, FrameError, FrameHeader, FrameRef};

/// A window gets this fraction of a core's memory. Recovery has two at a time.
const MEMORY_SHARE: usize = 16;

/// A segment that fits the window is read from the disk once. A larger one is read again when its frames are merged.
pub(super) struct SegmentReader<F> {
    file: F,
    length: usize,
    read_bytes: usize,
    window_bytes: usize,
    /// The offset of the buffer in the file.
    start: usize,
    buffer: AlignedBuffer,
}

impl<F: File> SegmentReader<F> {
    /// Touching fresh memory costs as much as a read, so `buffer` may be that of an earlier reader.
    pub(super) fn new(file: F, length: u64, config: &Config, mut buffer: AlignedBuffer) -> Self {
        let length = usize::try_from(length).expect("a segment's offsets are addressable");
        let read_bytes = config.limits.recovery_read_bytes;
        let window_bytes = (config.memory_bytes / MEMORY_SHARE).min(length);
        buffer.clear();
        buffer.reserve(window_bytes + read_bytes);
        Self { file, length, read_bytes, window_bytes, start: 0, buffer }
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    pub(super) fn into_buffer(self) -> AlignedBuffer {
        self.buffer
    }

    /// The plausible header at an offset. Its checksum is not verified.
    pub(super) async fn header(&mut self, offset: usize) -> Result<Option<FrameHeader>, DiskError> {
        Ok(FrameHeader::peek(self.read(offset, FRAME_HEADER_BYTES).await?).ok())
    }

    /// Whether the frame with the header at this offset is intact.
    pub(super) async fn is_intact(&mut self, offset: usize, header: &FrameHeader) -> Result<bool, DiskError> {
        Ok(FrameRef::check_any(self.read(offset, header.total_bytes()).await?).is_ok())
    }

    /// A frame that the scan has accepted. Fails if the disk now returns other bytes.
    pub(super) async fn accepted(&mut self, offset: usize, crc: u32, path: &str) -> Result<FrameRef<'_>, Error> {
        let header = self.header(offset).await.map_err(Error::at(path))?;
        let bytes = header.map_or(FRAME_HEADER_BYTES, |header| header.total_bytes());
        let error = match FrameRef::check_any(self.read(offset, bytes).await.map_err(Error::at(path))?) {
            Ok(frame) if frame.header().crc == crc => return Ok(frame),
            Ok(frame) => FrameError::Checksum { stored: crc, computed: frame.header().crc },
            Err(error) => error,
        };
        Err(Error::Frame { path: path.to_owned(), error })
    }

    /// Returns fewer bytes only at the end of the file.
    async fn read(&mut self, offset: usize, bytes: usize) -> Result<&[u8], DiskError> {
        assert!(offset.is_multiple_of(BLOCK_BYTES), "frames are aligned");
        let end = self.length.min(offset + bytes);
        if offset >= end {
            return Ok(&[]);
        }
        if offset < self.start || end - self.start > self.window_bytes.max(self.buffer.len()) {
            self.start = offset;
            self.buffer.clear();
            let capacity = end - offset + self.read_bytes;
            if self.buffer.capacity() < capacity {
                self.buffer = AlignedBuffer::with_capacity(capacity);
            }
        }
        while self.start + self.buffer.len() < end {
            let part = self.file.read_at((self.start + self.buffer.len()) as u64, self.read_bytes).await?;
            self.buffer.extend_from_slice(part.as_slice());
            if part.is_empty() || !part.len().is_multiple_of(BLOCK_BYTES) {
                self.length = self.length.min(self.start + self.buffer.len());
                break;
            }
        }
        Ok(self.buffer.as_slice().get(offset - self.start..end.min(self.length) - self.start).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::memory::{MemoryDisk, block_on};
    use crate::disk::{Disk, OpenMode};

    #[test]
    fn any_window_returns_the_files_bytes_within_its_memory() {
        let (disk, length, read_bytes) = (MemoryDisk::new(1), 41 * BLOCK_BYTES, 2 * BLOCK_BYTES);
        let mut contents = AlignedBuffer::default();
        contents.extend_from_slice(&(0..length).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        block_on(disk.create_directory("d")).unwrap();
        let file = block_on(disk.open("d/segment", OpenMode::Prepare)).unwrap();
        let contents = block_on(file.write_at(0, contents, 0)).unwrap();
        for window_bytes in [0, 5 * BLOCK_BYTES + 1, length] {
            let (file, buffer, calls) = (file.clone(), AlignedBuffer::default(), disk.calls());
            let mut reader = SegmentReader { file, length, read_bytes, window_bytes, start: 0, buffer };
            // Steps of 1 are a scan. The others jump ahead, back and beyond the end.
            for (step, bytes) in
                [(1, FRAME_HEADER_BYTES), (1, 3 * BLOCK_BYTES), (17, 3 * BLOCK_BYTES), (42, 9 * BLOCK_BYTES)]
            {
                for offset in (0..43).map(|number| number * step % 43 * BLOCK_BYTES) {
                    let expected = &contents.as_slice()[offset.min(length)..length.min(offset + bytes)];
                    assert!(block_on(reader.read(offset, bytes)).unwrap() == expected, "{offset} in {window_bytes}");
                    assert!(reader.buffer.len() < window_bytes.max(bytes) + read_bytes);
                }
            }
            assert_eq!(disk.calls() - calls == 21, window_bytes == length, "a segment that fits is read once");
        }
    }
}

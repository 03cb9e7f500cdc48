//! A walk through one file, and the reads that it asks for: header, records, footers and trailers of a partition's file;
//! header and frames of a segment.
//!
//! The walk does not know what bad bytes mean. A read runs in the background and judges nothing: what the disk cannot give
//! comes as zeros, which no checksum accepts where something was written.
//!
//! Invariants: every byte that a checksum covers is compared with it once, and where it does not match is in `bad`; a read
//! gives as many bytes as were asked for.

use std::collections::VecDeque;

use crate::compaction::{InputReader, Layout, Next};
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{DiskError, File};
use crate::format::frame::BLOCK_BYTES;
use crate::format::sealed_run::{FooterRef, PartitionFileHeader, RUN_BLOCK_BYTES, RunError, Trailer};
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::log::segments::Segment;
use crate::partition_files::{FileSet, PartitionFile};

/// A file, as it was when the scrub came to its partition or to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScrubTarget {
    /// Of a segment, any of the core.
    pub(super) partition: u16,
    /// As in a place.
    pub(super) file: u16,
    /// Another one means other contents.
    pub(super) file_use: u64,
}

/// Bytes that are not what was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BadRange {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) what: &'static str,
    /// Records may be in it, so the index may name some.
    pub(super) has_records: bool,
}

/// A walk.
pub(super) struct Walk<F> {
    pub(super) target: ScrubTarget,
    pub(super) path: String,
    pub(super) file: F,
    /// Where the file ends for the scrub.
    pub(super) end: u64,
    parts: VecDeque<FileRegion<F>>,
    /// Up to here its bytes were counted; some blocks are read twice.
    covered: u64,
    pub(super) bad: VecDeque<BadRange>,
}

enum FileRegion<F> {
    SegmentHeader { sequence: u64 },
    FileHeader(PartitionFileHeader),
    Records(InputReader<F>),
    Ending { trailer: Box<Trailer>, held: AlignedBuffer },
}

impl<F: Clone> Walk<F> {
    /// Through a segment that is written no more.
    pub(super) fn of_segment(target: ScrubTarget, segment: &Segment<F>) -> Self {
        let (from, end) = (SEGMENT_HEADER_BYTES as u64, segment.written.max(SEGMENT_HEADER_BYTES as u64));
        let layout = Layout::Frames { sequence: segment.sequence };
        let reader = InputReader::new(segment.file.clone(), (target.file, target.partition), layout, (from, end));
        let header = FileRegion::SegmentHeader { sequence: segment.sequence };
        let parts = VecDeque::from([header, FileRegion::Records(reader.checking_frames())]);
        Self::new(target, (segment.path.clone(), segment.file.clone()), end, parts)
    }

    /// Through a partition's file, as far as its runs of now reach.
    pub(super) fn of_file(
        target: ScrubTarget,
        set: &FileSet<F>,
        file: &PartitionFile<F>,
        cluster_id: [u8; 16],
    ) -> Self {
        let PartitionFile { number, node, .. } = *file;
        let header = PartitionFileHeader { cluster_id, node, number, partition: target.partition };
        let mut parts = VecDeque::from([FileRegion::FileHeader(header)]);
        for run in set.runs().iter().filter(|run| run.file == target.file) {
            let trailer = run.trailer;
            let range = (trailer.run_start, trailer.footer_start());
            if trailer.records_bytes > 0 {
                let layout = Layout::Records { ranges: VecDeque::from([range]) };
                parts.push_back(FileRegion::Records(InputReader::new(
                    file.file.clone(),
                    (target.file, target.partition),
                    layout,
                    range,
                )));
            }
            parts.push_back(FileRegion::Ending { trailer: Box::new(trailer), held: AlignedBuffer::default() });
        }
        Self::new(target, (file.path.clone(), file.file.clone()), file.bytes, parts)
    }

    fn new(target: ScrubTarget, (path, file): (String, F), end: u64, parts: VecDeque<FileRegion<F>>) -> Self {
        Self { target, path, file, end, parts, covered: 0, bad: VecDeque::new() }
    }

    /// What to read next; `None` at the end.
    pub(super) fn wanted(&self, most: usize) -> Option<Fetch<F>> {
        let (offset, bytes) = match self.parts.front()? {
            FileRegion::SegmentHeader { .. } | FileRegion::FileHeader(_) => (0, BLOCK_BYTES),
            FileRegion::Records(reader) => reader.wanted(most),
            FileRegion::Ending { trailer, held } => {
                let offset = ending_start(trailer) + held.len() as u64;
                let left = usize::try_from(trailer.end() - offset).unwrap_or(most);
                (offset, left.min(most))
            }
        };
        Some(Fetch { file: self.file.clone(), offset, bytes })
    }

    /// Takes what was wanted; how many bytes of the file are new in it.
    pub(super) fn push(&mut self, bytes: &AlignedBuffer) -> u64 {
        let Some(fetch) = self.wanted(bytes.len()) else { return 0 };
        let end = (fetch.offset + bytes.len() as u64).min(self.end);
        let new = end.saturating_sub(self.covered.max(fetch.offset));
        self.covered = self.covered.max(end);
        let Some(mut part) = self.parts.pop_front() else { return 0 };
        if !self.check(&mut part, bytes) {
            self.parts.push_front(part);
        }
        new
    }

    /// Whether the part is through.
    fn check(&mut self, part: &mut FileRegion<F>, bytes: &AlignedBuffer) -> bool {
        let mut bad = |from, to, what| self.bad.push_back(BadRange { from, to, what, has_records: false });
        match part {
            FileRegion::SegmentHeader { sequence } => {
                let header = SegmentHeader::decode(bytes.as_slice());
                if !header.is_ok_and(|header| header.sequence == *sequence) {
                    bad(0, SEGMENT_HEADER_BYTES as u64, "the segment's header");
                }
                true
            }
            FileRegion::FileHeader(expected) => {
                if PartitionFileHeader::decode(bytes.as_slice()) != Ok(*expected) {
                    bad(0, RUN_BLOCK_BYTES as u64, "the file's header");
                }
                true
            }
            FileRegion::Records(reader) => {
                reader.push(bytes);
                let is_over = pass_over(reader);
                if is_over {
                    let what = if self.target.is_log() { "a frame" } else { "a record" };
                    let found =
                        reader.bad.iter().map(|(from, to)| BadRange { from: *from, to: *to, what, has_records: true });
                    self.bad.extend(found);
                }
                is_over
            }
            FileRegion::Ending { trailer, held } => {
                held.extend_from_slice(bytes.as_slice());
                let is_over = ending_start(trailer) + held.len() as u64 >= trailer.end();
                if is_over {
                    let (footer, end) = check_ending(trailer, held.as_slice());
                    if let Err(error) = footer {
                        let what = if error == RunError::Damaged { "a footer" } else { "a footer's contents" };
                        bad(trailer.footer_start(), trailer.footer_start() + trailer.footer_bytes().max(1), what);
                    }
                    if !end {
                        bad(trailer.offset, trailer.end(), "a trailer");
                    }
                }
                is_over
            }
        }
    }

    /// Memory in use.
    pub(super) fn memory_bytes(&self) -> usize {
        match self.parts.front() {
            Some(FileRegion::Records(reader)) => reader.memory_bytes(),
            Some(FileRegion::Ending { held, .. }) => held.capacity(),
            _ => 0,
        }
    }
}

impl ScrubTarget {
    /// Whether it is a segment of the log.
    pub(super) fn is_log(&self) -> bool {
        self.file < crate::index::Place::LOG_FILES
    }
}

/// The block in which a run's footer begins.
fn ending_start(trailer: &Trailer) -> u64 {
    (trailer.footer_start() & !(RUN_BLOCK_BYTES as u64 - 1)).min(trailer.offset)
}

/// Whether a run's footer is the one that its trailer tells of, and whether the trailer on disk is that one.
fn check_ending(trailer: &Trailer, held: &[u8]) -> (Result<(), RunError>, bool) {
    let start = ending_start(trailer);
    let from = |offset: u64| usize::try_from(offset - start).ok().and_then(|at| held.get(at..)).unwrap_or_default();
    let footer = match FooterRef::check(from(trailer.footer_start().max(start)), trailer) {
        // It is what was written.
        Ok(_) | Err(RunError::SiblingsUnknown) => Ok(()),
        Err(error) => Err(error),
    };
    (footer, Trailer::decode(from(trailer.offset), trailer.offset).as_ref() == Ok(trailer))
}

/// Lets all records go by that are there; whether there will be no more.
fn pass_over<F>(reader: &mut InputReader<F>) -> bool {
    loop {
        match reader.next() {
            Next::Record { .. } => {}
            Next::NeedsBytes if reader.wanted(1).1 > 0 => return false,
            Next::NeedsBytes | Next::End => return true,
        }
    }
}

/// What to read: whole blocks.
pub(crate) struct Fetch<F> {
    pub(crate) file: F,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
}

/// What came.
pub(crate) struct Fetched {
    pub(crate) bytes: AlignedBuffer,
    /// Nothing at all could be read: that says more of the disk than of the bytes.
    pub(crate) error: Option<DiskError>,
    /// The disk refused another file, so nothing was read: it fails as a whole, perhaps for a short time.
    pub(crate) probe_failed: bool,
}

impl<F: File> Fetch<F> {
    /// Reads only if the disk gives the first block of `probe`.
    pub(crate) async fn run_after_probe(self, probe: Option<F>) -> Fetched {
        if let Some(probe) = probe
            && let Err(error) = probe.read_at(0, BLOCK_BYTES).await
        {
            return Fetched { bytes: AlignedBuffer::default(), error: Some(error), probe_failed: true };
        }
        self.run().await
    }

    /// Reads; where that fails, block by block, because a disk that has lost a sector refuses all that was asked for with it.
    pub(crate) async fn run(self) -> Fetched {
        let Self { file, offset, bytes } = self;
        let mut error = None;
        let mut out = match file.read_at(offset, bytes).await {
            Ok(out) => out,
            Err(first) => {
                let mut out = AlignedBuffer::default();
                let mut any = false;
                for at in (0..bytes).step_by(BLOCK_BYTES) {
                    let block = file.read_at(offset + at as u64, BLOCK_BYTES).await;
                    any |= block.is_ok();
                    out.extend_from_slice(block.unwrap_or_default().as_slice());
                    out.resize_zeroed(at + BLOCK_BYTES);
                }
                error = (!any).then_some(first);
                out
            }
        };
        // A file may have been cut.
        out.resize_zeroed(bytes);
        Fetched { bytes: out, error, probe_failed: false }
    }
}

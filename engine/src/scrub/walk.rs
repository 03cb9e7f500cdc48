//! Verifies one file piece by piece: the header, records, footers and trailers of a partition file, or the header and
//! frames of a segment.
//!
//! The walk only finds bad ranges; it does not interpret them. Reads run in the background and return unreadable blocks
//! as zeros, which fail the checksum of any written data.
//!
//! Invariants: every byte that a checksum covers is verified once, and every mismatch is in `bad`; a read returns as
//! many bytes as were requested.

use std::collections::VecDeque;

use crate::compaction::{InputReader, Layout, Next};
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{DiskError, File};
use crate::format::frame::BLOCK_BYTES;
use crate::format::sealed_run::{FooterRef, PartitionFileHeader, RUN_BLOCK_BYTES, RunError, Trailer};
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::log::segments::Segment;
use crate::partition_files::{FileSet, PartitionFile};

/// Identifies a file as of the time the scrub reached its partition or the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScrubTarget {
    /// For a segment, any partition of the core.
    pub(super) partition: u16,
    /// The file number, as in a `Place`.
    pub(super) file: u16,
    /// Changes when the file is reused or replaced.
    pub(super) file_use: u64,
}

/// A range that failed verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BadRange {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) what: &'static str,
    /// The range may contain records, so index entries may point into it.
    pub(super) has_records: bool,
}

/// The state of the verification of one file.
pub(super) struct Walk<F> {
    pub(super) target: ScrubTarget,
    pub(super) path: String,
    pub(super) file: F,
    /// Where the file ends for the scrub.
    pub(super) end: u64,
    parts: VecDeque<FileRegion<F>>,
    /// Bytes up to this offset were counted; some blocks are read twice.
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
    /// A walk through a sealed segment.
    pub(super) fn of_segment(target: ScrubTarget, segment: &Segment<F>) -> Self {
        let (from, end) = (SEGMENT_HEADER_BYTES as u64, segment.written.max(SEGMENT_HEADER_BYTES as u64));
        let layout = Layout::Frames { sequence: segment.sequence };
        let reader = InputReader::new(segment.file.clone(), (target.file, target.partition), layout, (from, end));
        let header = FileRegion::SegmentHeader { sequence: segment.sequence };
        let parts = VecDeque::from([header, FileRegion::Records(reader.checking_frames())]);
        Self::new(target, (segment.path.clone(), segment.file.clone()), end, parts)
    }

    /// A walk through a partition file, up to the end of its current runs.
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

    /// The next read; `None` at the end.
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

    /// Checks the bytes that `wanted` asked for. Returns how many of them were not read before.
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

    /// Checks the next bytes of a region. Returns whether the region is finished.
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

/// Checks that a run's footer matches `trailer`, and that the trailer on disk equals it.
fn check_ending(trailer: &Trailer, held: &[u8]) -> (Result<(), RunError>, bool) {
    let start = ending_start(trailer);
    let from = |offset: u64| usize::try_from(offset - start).ok().and_then(|at| held.get(at..)).unwrap_or_default();
    let footer = match FooterRef::check(from(trailer.footer_start().max(start)), trailer) {
        // A footer in an older format is intact too.
        Ok(_) | Err(RunError::SiblingsUnknown) => Ok(()),
        Err(error) => Err(error),
    };
    (footer, Trailer::decode(from(trailer.offset), trailer.offset).as_ref() == Ok(trailer))
}

/// Parses all buffered records. Returns whether the input is exhausted.
fn pass_over<F>(reader: &mut InputReader<F>) -> bool {
    loop {
        match reader.next() {
            Next::Record { .. } => {}
            Next::NeedsBytes if reader.wanted(1).1 > 0 => return false,
            Next::NeedsBytes | Next::End => return true,
        }
    }
}

/// A read request, in whole blocks.
pub(crate) struct Fetch<F> {
    pub(crate) file: F,
    pub(crate) offset: u64,
    pub(crate) bytes: usize,
}

/// The result of a read.
pub(crate) struct Fetched {
    pub(crate) bytes: AlignedBuffer,
    /// Set if no block could be read, which suggests a failing disk rather than bad data.
    pub(crate) error: Option<DiskError>,
    /// The read was skipped because another file is unreadable too: the whole disk is failing, perhaps briefly.
    pub(crate) probe_failed: bool,
}

impl<F: File> Fetch<F> {
    /// Reads only if the first block of `probe` is readable.
    pub(crate) async fn run_after_probe(self, probe: Option<F>) -> Fetched {
        if let Some(probe) = probe
            && let Err(error) = probe.read_at(0, BLOCK_BYTES).await
        {
            return Fetched { bytes: AlignedBuffer::default(), error: Some(error), probe_failed: true };
        }
        self.run().await
    }

    /// Reads the range. If that fails, reads block by block, because one bad sector fails the whole request.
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
        // The file may have been truncated.
        out.resize_zeroed(bytes);
        Fetched { bytes: out, error, probe_failed: false }
    }
}

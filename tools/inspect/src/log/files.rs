//! Opens segment files and classifies them by their headers.
//!
//! Invariant: a file with a known sequence number belongs to the log being read. Every other non-empty file is
//! reported.

use std::path::PathBuf;

use annulus_engine::frame::BLOCK_BYTES;
use annulus_engine::segment::{SEGMENT_HEADER_BYTES, SegmentError, SegmentHeader};

use super::Owner;
use super::segment::sequence_of_frames;
use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::listing::LogFile;
use crate::source::Source;

/// How recovery treats a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Its frames are replayed.
    Log,
    /// Free: none of its frames are needed any more, or it has none.
    Spare,
    /// Nothing in it can be trusted; it was reported.
    Unreadable,
}

impl Standing {
    /// The name shown in listings.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Spare => "spare",
            Self::Unreadable => "unreadable",
        }
    }
}

/// One segment file.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// Path of the file.
    pub path: PathBuf,
    /// The core that writes it.
    pub core: u16,
    /// 0 small records, 1 large ones.
    pub instance: u8,
    /// Sequence number of the current use; 0 if the segment holds nothing.
    pub sequence: u64,
    /// Bytes of the file.
    pub length: u64,
    /// Bytes up to the end of the last replayed frame.
    pub used: u64,
    /// Number of replayed frames.
    pub frames: u64,
    /// Records in them.
    pub records: u64,
    /// How recovery treats it.
    pub standing: Standing,
    /// Cluster id from the header, if that is readable.
    pub cluster_id: Option<[u8; 16]>,
    /// Node id from the header, if that is readable.
    pub node: Option<u64>,
}

/// Reads every file's header. Skips files that have vanished, since the node no longer needed them.
pub(crate) fn open(files: &[&LogFile], owner: Owner<'_>, findings: &mut Findings) -> Result<Vec<Segment>, Failure> {
    let mut segments = Vec::new();
    for file in files {
        match open_one(file, owner, findings) {
            Ok(segment) => segments.push(segment),
            Err(Failure::Vanished(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
    segments.sort_by_key(|segment| segment.sequence);
    Ok(segments)
}

fn open_one(file: &LogFile, owner: Owner<'_>, findings: &mut Findings) -> Result<Segment, Failure> {
    let source = Source::open(&file.path)?;
    let is_large = file.path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("large"));
    let mut segment = Segment {
        path: file.path.clone(),
        core: owner.core.unwrap_or_default(),
        instance: u8::from(is_large),
        sequence: 0,
        length: source.length(),
        used: 0,
        frames: 0,
        records: 0,
        standing: Standing::Spare,
        cluster_id: None,
        node: None,
    };
    let block = source.read(0, SEGMENT_HEADER_BYTES)?;
    let error = match SegmentHeader::decode(&block) {
        Ok(header) => {
            take_header(&mut segment, &header, owner, findings);
            return Ok(segment);
        }
        Err(error) => error,
    };
    let is_single = owner.core.is_none();
    match error {
        SegmentError::Newer { found, supported } => Err(Failure::Newer { path: file.path.clone(), found, supported }),
        SegmentError::Truncated { available } if is_single => Err(Failure::Truncated {
            path: file.path.clone(),
            needed: SEGMENT_HEADER_BYTES as u64,
            available: available as u64,
        }),
        error => {
            let found = take_frames(&mut segment, &source, &error, findings)?;
            match (found, is_single) {
                (false, true) if error != SegmentError::Empty => {
                    Err(Failure::Foreign { path: file.path.clone(), what: "no segment, or a wholly damaged one" })
                }
                _ => Ok(segment),
            }
        }
    }
}

fn take_header(segment: &mut Segment, header: &SegmentHeader, owner: Owner<'_>, findings: &mut Findings) {
    segment.core = header.core;
    segment.instance = header.instance;
    (segment.cluster_id, segment.node) = (Some(header.cluster_id), Some(header.node));
    let of_core = owner.core.is_none_or(|core| core == header.core);
    let of_layout = owner.core.is_none() || owner.layout == Some(header.layout);
    let of_node = owner.meta.is_none_or(|meta| (meta.cluster_id, meta.cores) == (header.cluster_id, header.cores));
    if !(of_core && of_layout && of_node) {
        segment.standing = Standing::Unreadable;
        let what = format!(
            "a segment of core {} of {} in layout {}, cluster {:032x}: it does not belong here, and a node will not start with it",
            header.core,
            header.cores,
            header.layout,
            u128::from_be_bytes(header.cluster_id)
        );
        findings.damage(Site::at(&segment.path, 0), what);
        return;
    }
    segment.sequence = header.sequence;
    if segment.length < header.segment_bytes {
        let what =
            format!("the file is shorter than it was made: {} of {} bytes", segment.length, header.segment_bytes);
        findings.damage(Site::at(&segment.path, segment.length), what);
    }
}

/// Handles a segment without a valid header. Returns whether its frames identify it.
fn take_frames(
    segment: &mut Segment,
    source: &Source,
    error: &SegmentError,
    findings: &mut Findings,
) -> Result<bool, Failure> {
    let site = Site::at(&segment.path, 0);
    if let Some(sequence) = sequence_of_frames(&whole_blocks(source)?) {
        segment.sequence = sequence;
        findings.damage(site, "the segment's header is damaged; its frames were read");
        return Ok(true);
    }
    // An interrupted segment preparation leaves zeros or an empty file.
    if !matches!(error, SegmentError::Empty | SegmentError::Truncated { .. }) {
        segment.standing = Standing::Unreadable;
        findings.damage(site, "neither the segment's header nor its first frame can be read");
    }
    Ok(false)
}

/// Reads a file, dropping a partial last block.
pub(crate) fn whole_blocks(source: &Source) -> Result<Vec<u8>, Failure> {
    let length = usize::try_from(source.length()).expect("segments fit memory");
    let mut bytes = source.read(0, length)?;
    bytes.truncate(bytes.len() / BLOCK_BYTES * BLOCK_BYTES);
    Ok(bytes)
}

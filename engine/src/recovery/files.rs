//! Opens and identifies the segment files in a log directory.
//!
//! Invariant: every file that may hold an acknowledged frame is among the segments afterwards, or opening has failed.

use super::reader::SegmentReader;
use super::{Corruption, LogScanner};
use crate::Error;
use crate::disk::buffer::AlignedBuffer;
use crate::disk::{Disk, DiskError, File, OpenMode};
use crate::format::frame::BLOCK_BYTES;
use crate::format::segment::{SEGMENT_HEADER_BYTES, SegmentError, SegmentHeader};
use crate::gc::hint_watermark::{PAXOS_WATERMARK_FILE, WATERMARK_FILE};
use crate::log::instance::{LARGE, SMALL, SegmentIdentity};
use crate::log::segments::{Segment, SegmentState};
use crate::partition_files::{parse_hints_name, parse_partition_name};

impl<D: Disk> LogScanner<'_, D> {
    /// Opens every segment in a directory. Those without live frames become spares later.
    pub(super) async fn list_segments(
        &mut self,
        directory: &str,
        owner: (u32, u16, u16),
        state: SegmentState,
    ) -> Result<Vec<(u16, SegmentHeader)>, Error> {
        let disk = self.disk.clone();
        let mut found = Vec::new();
        for name in disk.list(directory).await.map_err(Error::at(directory))? {
            let Some(number) = segment_number(&name) else { continue };
            let path = format!("{directory}/{name}");
            if state == SegmentState::Sealed {
                self.wal.next_segment_number = self.wal.next_segment_number.max(number);
            }
            // A segment of this log is written again when it is reused, so it is opened for writing now.
            let mode = if state == SegmentState::Sealed { OpenMode::Log } else { OpenMode::Read };
            let file = disk.open(&path, mode).await.map_err(Error::at(&path))?;
            // Direct I/O cannot read a partial block, and no intact frame ends in one.
            let bytes = file.size().await.map_err(Error::at(&path))? & !(BLOCK_BYTES as u64 - 1);
            let Some((header, header_damaged)) = self.identify(&file, (&name, &path), bytes, owner).await? else {
                // The segment was never activated, or it is unreadable and was reported. An unreadable file stays for
                // inspection.
                let is_reported = self.recovery.report.corruption.last().is_some_and(|last| last.path == path);
                if state == SegmentState::Sealed && !is_reported {
                    self.discard(&path).await;
                }
                continue;
            };
            let (layout, core, cores) = owner;
            if (header.layout, header.core, header.cores, header.cluster_id)
                != (layout, core, cores, self.config.cluster_id)
            {
                return Err(Error::Segment { path, error: SegmentError::Foreign });
            }
            self.config.progress.expect(bytes);
            let mut segment = Segment::new(file, path, bytes, state);
            (segment.sequence, segment.header_damaged) = (header.sequence, header_damaged);
            let count = self.wal.segments.len();
            let file = self.wal.segments.add(segment).ok_or(Error::TooManySegments(count + 1))?;
            found.push((file, header));
        }
        found.sort_by_key(|(_, header)| header.sequence);
        Ok(found)
    }

    /// Returns a segment's header, and whether it had to be reconstructed from the frames. `None` if the file holds no
    /// frame.
    async fn identify(
        &mut self,
        file: &D::File,
        (name, path): (&str, &str),
        bytes: u64,
        owner: (u32, u16, u16),
    ) -> Result<Option<(SegmentHeader, bool)>, Error> {
        let at = Error::at(path);
        let block = file.read_at(0, SEGMENT_HEADER_BYTES).await.map_err(at)?;
        let error = match SegmentHeader::decode(block.as_slice()) {
            Ok(header) => return Ok(Some((header, false))),
            Err(error @ SegmentError::Newer { .. }) => return Err(Error::Segment { path: path.to_owned(), error }),
            Err(error) => error,
        };
        let instance = if name.starts_with("small") { SMALL } else { LARGE };
        // A zero header before a single frame is a torn first write, which was never acknowledged.
        let found = self.sequence_of_frames(file, bytes).await.map_err(at)?;
        let found = found.filter(|(_, is_followed)| *is_followed || error != SegmentError::Empty);
        if let Some((sequence, _)) = found {
            let (layout, core, cores) = owner;
            let identity = SegmentIdentity { layout, core, cores, ..self.wal.identity };
            return Ok(Some((identity.header(sequence, bytes, instance), true)));
        }
        // An interrupted allocation leaves zeros or a truncated file.
        if !matches!(error, SegmentError::Empty | SegmentError::Truncated { .. }) {
            let what = "neither the segment's header nor its first frame can be read";
            self.recovery.report.corruption.push(Corruption { path: path.to_owned(), offset: 0, what });
        }
        Ok(None)
    }

    /// Derives a segment's sequence from the first intact frame that is reached from frame to frame, and returns
    /// whether there are other frames. An intact frame elsewhere proves nothing, because a value may be a copy of a
    /// log.
    async fn sequence_of_frames(&self, file: &D::File, bytes: u64) -> Result<Option<(u64, bool)>, DiskError> {
        let mut reader = SegmentReader::new(file.clone(), bytes, self.config, AlignedBuffer::default());
        let (mut offset, mut sequence) = (SEGMENT_HEADER_BYTES, None);
        for number in 0.. {
            let Some(header) = reader.header(offset).await? else { break };
            if header.number != number || *sequence.get_or_insert(header.sequence) != header.sequence {
                break;
            }
            let is_intact = reader.is_intact(offset, &header).await?;
            offset += header.total_bytes();
            if is_intact {
                let next = reader.header(offset).await?;
                let is_followed = number > 0 || next.is_some_and(|next| Some(next.sequence) == sequence);
                return Ok(sequence.map(|sequence| (sequence, is_followed)));
            }
        }
        Ok(None)
    }

    pub(super) async fn discard(&self, path: &str) {
        if let Err(error) = self.disk.remove(path).await {
            tracing::warn!(core = self.config.core, segment = %path, %error, "an empty log segment cannot be removed");
        }
    }

    /// Keeps some segments that hold nothing as spares, and removes the others.
    pub(super) async fn reuse(&mut self, instance: u8, files: Vec<u16>) {
        for file in files {
            // Its frames would be written over, or go with the file.
            assert_eq!(self.wal.segments.get(file).written, 0, "a segment whose frames count is kept");
            let path = self.wal.segments.get(file).path.clone();
            let right_size = self.wal.segments.get(file).bytes == self.config.segment_bytes(instance);
            let has_few = self.wal.instances[usize::from(instance)].spares.len() < self.config.limits.spare_segments;
            let is_kept = self.wal.allocated_bytes(instance) < self.config.kept_log_bytes(instance);
            if right_size && (has_few || is_kept) {
                let segment = self.wal.segments.get_mut(file);
                segment.state = SegmentState::Spare;
                segment.sequence = 0;
                self.wal.instances[usize::from(instance)].spares.push_back(file);
            } else {
                self.wal.segments.remove(file);
                self.discard(&path).await;
            }
        }
    }
}

/// Whether `name` has the form of one of the engine's file names.
pub fn is_file_name(name: &str) -> bool {
    let is_of_partition = parse_partition_name(name).is_some() || parse_hints_name(name).is_some();
    is_of_partition || segment_number(name).is_some() || [WATERMARK_FILE, PAXOS_WATERMARK_FILE].contains(&name)
}

/// The number in a segment's file name; `None` for other files.
fn segment_number(name: &str) -> Option<u32> {
    let stem = name.strip_suffix(".log")?;
    let number = stem.strip_prefix("small-").or_else(|| stem.strip_prefix("large-"))?;
    number.parse().ok()
}

//! Reads records from the runs of partition files and the frames of log segments, and writes new runs.
//!
//! Invariant: every record that is returned was verified, by its own checksum or by its frame's.

use std::fs::File;
use std::io::{BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use annulus_engine::AlignedBuffer;
use annulus_engine::RecordRef;
use annulus_engine::frame::{BLOCK_BYTES, FrameRef};
use annulus_engine::record::{RECORD_HEADER_BYTES, peek_total_bytes};
use annulus_engine::sealed_run::{
    FooterBuilder, PartitionFileHeader, RUN_BLOCK_BYTES, RunError, RunFields, Trailer, encode_ending,
};
use annulus_engine::segment::{SEGMENT_HEADER_BYTES, SegmentHeader};

use super::{RestoreError, at};

const BLOCK: u64 = RUN_BLOCK_BYTES as u64;

fn damaged(path: &Path, what: impl Into<String>) -> RestoreError {
    RestoreError::Damaged { path: path.to_owned(), what: what.into() }
}

/// The runs in the first `bytes` of a partition file, newest first. With `may_be_torn`, a torn append after the last
/// run is skipped.
pub(super) fn runs(path: &Path, bytes: u64, may_be_torn: bool) -> Result<Vec<Trailer>, RestoreError> {
    let file = File::open(path).map_err(at(path))?;
    let mut runs: Vec<Trailer> = Vec::new();
    let mut end = bytes & !(BLOCK - 1);
    while end > BLOCK {
        let mut block = vec![0; RUN_BLOCK_BYTES];
        file.read_exact_at(&mut block, end - BLOCK).map_err(at(path))?;
        match Trailer::decode(&block, end - BLOCK) {
            Ok(trailer) => {
                end = trailer.run_start;
                runs.push(trailer);
            }
            Err(RunError::Damaged) => return Err(damaged(path, format!("the run that ends at byte {end} is damaged"))),
            Err(_) if may_be_torn && runs.is_empty() => end -= BLOCK,
            Err(error) => return Err(damaged(path, format!("no run ends at byte {end}: {error}"))),
        }
    }
    Ok(runs)
}

/// Passes every record of a run to `take`.
pub(super) fn of_run(
    path: &Path,
    run: &Trailer,
    take: &mut impl FnMut(&RecordRef<'_>) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    let mut reader = BufReader::with_capacity(1 << 20, File::open(path).map_err(at(path))?);
    reader.seek(SeekFrom::Start(run.run_start)).map_err(at(path))?;
    let (mut left, mut record) = (run.records_bytes, Vec::new());
    while left > 0 {
        record.resize(RECORD_HEADER_BYTES, 0);
        reader.read_exact(&mut record).map_err(at(path))?;
        let total = peek_total_bytes(&record).map_err(|error| damaged(path, error.to_string()))?;
        record.resize(total, 0);
        reader.read_exact(&mut record[RECORD_HEADER_BYTES..]).map_err(at(path))?;
        take(&RecordRef::check(&record).map_err(|error| damaged(path, format!("a record: {error}")))?)?;
        let total = total as u64;
        left = left.checked_sub(total).ok_or_else(|| damaged(path, "its records are longer than their run"))?;
    }
    Ok(())
}

/// The result of scanning a segment's frames.
pub(super) struct Scanned {
    pub(super) header: SegmentHeader,
    /// The log's beginning, as the last good frame has it; `None` without one.
    pub(super) log_tail: Option<u64>,
    /// Bytes of the good frames, the header included.
    pub(super) end: u64,
}

/// Passes every record of a segment's good frames to `take`; `None` if the file is not a segment in use.
pub(super) fn of_segment(
    path: &Path,
    take: &mut impl FnMut(&RecordRef<'_>) -> Result<(), RestoreError>,
) -> Result<Option<Scanned>, RestoreError> {
    let bytes = std::fs::read(path).map_err(at(path))?;
    let Ok(header) = SegmentHeader::decode(&bytes) else { return Ok(None) };
    let (mut offset, mut log_tail) = (SEGMENT_HEADER_BYTES, None);
    while let Some(rest) = bytes.get(offset..).filter(|rest| rest.len() >= BLOCK_BYTES) {
        let Ok(frame) = FrameRef::check_any(rest) else { break };
        if frame.header().sequence != header.sequence {
            break;
        }
        for record in frame.records_checked() {
            let (_, record) = record.map_err(|error| damaged(path, error.to_string()))?;
            take(&record)?;
        }
        log_tail = Some(frame.header().log_tail);
        offset += frame.total_bytes();
    }
    Ok(Some(Scanned { header, log_tail, end: offset as u64 }))
}

/// A new partition file of one run, while it is written.
pub(super) struct NewRun {
    path: PathBuf,
    file: File,
    header: PartitionFileHeader,
    footer: FooterBuilder,
    /// Where the next record goes.
    pub(super) end: u64,
    buffer: Vec<u8>,
}

impl NewRun {
    /// Creates the file, which must not exist.
    pub(super) fn create(path: PathBuf, header: PartitionFileHeader) -> Result<Self, RestoreError> {
        let file = File::options().write(true).create_new(true).open(&path).map_err(at(&path))?;
        let mut buffer = vec![0; RUN_BLOCK_BYTES];
        header.encode(&mut buffer);
        let mut footer = FooterBuilder::new(0);
        footer.tell_expiry();
        Ok(Self { path, file, header, footer, end: BLOCK, buffer })
    }

    /// Appends a record, verbatim.
    pub(super) fn append(&mut self, record: &RecordRef<'_>) -> Result<(), RestoreError> {
        self.footer.note(record, self.end);
        self.buffer.extend_from_slice(record.bytes());
        self.end += record.total_bytes() as u64;
        if self.buffer.len() >= 1 << 20 {
            self.file.write_all(&self.buffer).map_err(at(&self.path))?;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Ends the run and syncs the file. The caller syncs the directory.
    pub(super) fn seal(mut self, sequence: u64) -> Result<u64, RestoreError> {
        let records_bytes = self.end - BLOCK;
        let fields = RunFields {
            file: self.header,
            drained: None,
            run_start: BLOCK,
            records_bytes,
            sequence,
            replaces_below: 0,
        };
        // The ending's padding depends on where the records end in their block.
        let in_block = usize::try_from(self.end % BLOCK).expect("less than a block");
        let mut ending = AlignedBuffer::default();
        ending.resize_zeroed(in_block);
        let trailer = encode_ending(&fields, &mut self.footer, &mut ending);
        self.buffer.extend_from_slice(&ending.as_slice()[in_block..]);
        self.file.write_all(&self.buffer).and_then(|()| self.file.sync_all()).map_err(at(&self.path))?;
        Ok(trailer.end())
    }
}

#[cfg(test)]
mod tests {
    use annulus_engine::object_record;
    use annulus_engine::sealed_run::FooterRef;
    use annulus_object::{Actor, Clock, Context, Dot, Key, Object, ObjectView, Sibling};

    use super::*;

    #[test]
    fn a_footer_has_the_expiry_of_each_sibling() {
        let (mut object, mut bytes) = (Object::default(), Vec::new());
        for expires_at_ms in [5000, 7000] {
            let dot = Dot::new(Clock::from_raw(1).unwrap(), Actor::new(expires_at_ms, 1));
            let sibling = Sibling { dot, expires_at_ms, value: Some(vec![1]), value_dot: None, ends_at_ms: 0 };
            object.merge(Object::single(sibling, Context::default()));
        }
        object.encode(&mut bytes);
        let record = object_record(&Key { bytes: b"cart", partition: 0, hash: 1 }, &ObjectView::checked_before(&bytes));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run");
        let header = PartitionFileHeader { cluster_id: [0; 16], node: 1, number: 1, partition: 0 };
        let mut run = NewRun::create(path.clone(), header).unwrap();
        run.append(&RecordRef::check(&record.unwrap()).unwrap()).unwrap();
        let trailer = runs(&path, run.seal(1).unwrap(), false).unwrap()[0];
        let file = std::fs::read(&path).unwrap();
        let footer = FooterRef::check(&file[usize::try_from(trailer.footer_start()).unwrap()..], &trailer).unwrap();
        let siblings = footer.iter().flat_map(|entry| entry.siblings.unwrap());
        assert_eq!(siblings.map(|it| it.expires_at_ms).collect::<Vec<_>>(), [5000, 7000]);
    }
}

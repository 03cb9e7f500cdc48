//! The run that a compaction writes for one partition.
//!
//! Invariant: bytes are written in whole blocks and in order; `written` is the file offset of the buffer's first byte.

use crate::compaction::step::WriteOp;
use crate::disk::buffer::AlignedBuffer;
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::RecordRef;
use crate::format::sealed_run::{
    FooterBuilder, PartitionFileHeader, RUN_BLOCK_BYTES, Replayed, RunFields, Trailer, encode_footer,
};
use crate::index::Place;

const BLOCK: u64 = RUN_BLOCK_BYTES as u64;

/// A partition, and the number of the run among those that the compaction writes for it.
pub(crate) type RunId = (u16, u16);

/// A run that is being written.
pub(crate) struct RunWriter<F> {
    pub(crate) header: PartitionFileHeader,
    /// `None` until the file is created.
    pub(crate) file: Option<F>,
    pub(crate) path: String,
    /// The file number of its places; `None` for a file that is not in the set yet.
    pub(crate) place_file: Option<u16>,
    pub(crate) is_new: bool,
    run_start: u64,
    written: u64,
    pub(crate) buffer: AlignedBuffer,
    pub(crate) footer: FooterBuilder,
    /// Size classes of its records, in bytes.
    pub(crate) classes: u64,
    /// Set when the run is sealed.
    pub(crate) trailer: Option<Trailer>,
    /// The last block including the trailer, while the trailer is deferred.
    last_block: AlignedBuffer,
    /// The trailer has been handed out for writing.
    pub(crate) has_trailer: bool,
}

/// A sealed run whose records the index does not point at yet.
pub(crate) struct Sealed {
    pub(crate) partition: u16,
    pub(crate) place_file: u16,
    pub(crate) footer: FooterBuilder,
    /// The number of its entries that the index has processed.
    pub(crate) moved: usize,
}

/// Where a run is written to.
pub(crate) struct RunTarget<F> {
    pub(crate) header: PartitionFileHeader,
    pub(crate) file: Option<F>,
    pub(crate) path: String,
    pub(crate) place_file: Option<u16>,
    /// Where the file's newest run ends.
    pub(crate) end: u64,
}

impl<F: Clone> RunWriter<F> {
    /// A run at the end of a file, of about `expected` records.
    pub(crate) fn new(target: RunTarget<F>, expected: usize) -> Self {
        let RunTarget { header, file, path, place_file, end } = target;
        let is_new = file.is_none();
        assert!(end >= BLOCK && end.is_multiple_of(BLOCK), "a run begins at a block behind the header");
        assert_eq!(is_new, place_file.is_none(), "only a file that is there has a number for places");
        let mut buffer = AlignedBuffer::default();
        if is_new {
            buffer.resize(RUN_BLOCK_BYTES);
            header.encode(buffer.as_mut_slice());
        }
        Self {
            header,
            file,
            path,
            place_file,
            is_new,
            run_start: end,
            written: if is_new { 0 } else { end },
            buffer,
            footer: FooterBuilder::new(expected),
            classes: 0,
            trailer: None,
            last_block: AlignedBuffer::default(),
            has_trailer: false,
        }
    }

    /// Where the next byte goes.
    pub(crate) fn end(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Whether a record of this size still fits the range that a `Place` can address.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.end() + (bytes as u64) < Place::FILE_BYTES_MAX
    }

    /// Appends a record, verbatim.
    pub(crate) fn append(&mut self, record: &RecordRef<'_>, class_bytes: usize) {
        assert!(self.trailer.is_none() && self.has_room(record.total_bytes()));
        assert_eq!(record.partition(), self.header.partition, "a partition's file holds its own records");
        self.footer.note(record, self.end());
        self.buffer.extend_from_slice(record.bytes());
        self.classes += class_bytes as u64;
    }

    /// Takes the whole blocks of the buffer out to be written.
    pub(crate) fn take_blocks(&mut self, part: RunId) -> Option<WriteOp<F>> {
        let whole = self.buffer.len() & !(BLOCK_BYTES - 1);
        if whole == 0 {
            return None;
        }
        let mut rest = AlignedBuffer::default();
        rest.extend_from_slice(&self.buffer.as_slice()[whole..]);
        let mut buffer = std::mem::replace(&mut self.buffer, rest);
        buffer.resize(whole);
        let offset = self.written;
        assert!(offset.is_multiple_of(BLOCK), "whole blocks go to whole blocks");
        self.written += whole as u64;
        Some(WriteOp { part, file: self.file.clone(), path: self.path.clone(), offset, buffer })
    }

    /// Appends the footer and, for a log flush, the trailer. Any other trailer is deferred until the rest of the run is
    /// durable: once recovery accepts it, no other source of the records may remain.
    pub(crate) fn seal(&mut self, sequence: u64, replaces_below: u64, drained: Option<Replayed>) {
        assert!(self.trailer.is_none(), "a run ends once");
        // A log flush sees only some of the partition's records.
        assert!(drained.is_none() || replaces_below == 0, "a flushed run replaces no other");
        let records_bytes = self.end() - self.run_start;
        let (file, run_start) = (self.header, self.run_start);
        let fields = RunFields { file, drained, run_start, records_bytes, sequence, replaces_below };
        let trailer = encode_footer(&fields, &mut self.footer, &mut self.buffer);
        assert_eq!(trailer.end(), self.end(), "the trailer is the end of the run");
        let block = self.buffer.len() - RUN_BLOCK_BYTES;
        self.last_block.extend_from_slice(&self.buffer.as_slice()[block..]);
        trailer.encode(self.last_block.as_mut_slice());
        if drained.is_some() {
            self.buffer.as_mut_slice()[block..].copy_from_slice(self.last_block.as_slice());
            self.has_trailer = true;
        }
        self.trailer = Some(trailer);
    }

    /// Returns a rewrite of the run's last block, now with its trailer.
    pub(crate) fn take_trailer(&mut self, part: RunId) -> WriteOp<F> {
        assert!(self.buffer.is_empty(), "everything else was written");
        assert!(self.trailer.is_some() && !self.has_trailer, "a trailer is written once");
        self.has_trailer = true;
        let buffer = std::mem::take(&mut self.last_block);
        let offset = self.trailer.expect("it is sealed").offset;
        WriteOp { part, file: self.file.clone(), path: self.path.clone(), offset, buffer }
    }
}

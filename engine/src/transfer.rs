//! The sending side of bootstrap and rebalance: streams a partition's records, verbatim, in batches of a requested
//! size.
//!
//! ```text
//! from 0 ─▶ records in the log or in memory, in hash order ─▶ the files, oldest first, each from beginning to end
//! ```
//!
//! The log comes first because log flushes move its records to the end of the files, so the second phase finds any that
//! the first missed. A partition's records are scattered in the log, and each costs a read. So if there are many, a log
//! flush begins at once, and the transfer waits for it, with a timeout. The cursor names a position in the data itself,
//! so the engine keeps no state between requests, and a request may be repeated. If a compaction has replaced a file,
//! the cursor is mapped to its records' new position.
//!
//! The stream is not a snapshot: concurrent writes may be missing or sent twice. The receiver runs anti-entropy
//! afterwards.
//!
//! Invariant: only intact records with a valid checksum that hold their key's current state are returned.

use std::collections::VecDeque;

use crate::ReadError;
use crate::admission::Task;
use crate::compaction::{InputReader, Layout, Next, RecordBatch};
use crate::disk::Disk;
use crate::engine::{Engine, Event};
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::RecordRef;
use crate::index::{Entry, IndexHash, Place, class_bytes};
use crate::scrub::{Fetch, Fetched};
use crate::work::WorkKind;
use crate::write::flush_all::FlushAllState;

/// Index entries scanned per event-loop iteration.
const ENTRIES_PER_ITERATION: usize = 4096;
/// The maximum number of concurrent reads from the log.
const READS_MAX: usize = 64;
/// The same limit while work is gentle.
const GENTLE_READS: usize = 8;
/// The most bytes of a file that are read and filtered at a time while work is gentle.
const GENTLE_BYTES: usize = 128 << 10;
/// How long a transfer waits for a log flush, in microseconds.
const LOG_FLUSH_US_MAX: u64 = 10_000_000;
/// The most bytes that are read at a time.
const BYTES_MAX: usize = 32 << 20;

/// Set in an encoded `Position::Files`.
const IN_FILES: u64 = 1 << 63;
const OFFSET_BITS: u32 = 24;

/// Records of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    /// The records, back to back, in their disk format.
    pub bytes: Vec<u8>,
    /// The cursor for the next request; `None` at the end.
    pub next: Option<u64>,
}

/// A transfer's cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Position {
    /// The upper 63 bits of the next key's hash.
    Index(u64),
    /// The number of a file, and where the next record begins in it.
    Files(u64, u64),
}

impl Position {
    fn decode(raw: u64) -> Self {
        match raw & IN_FILES {
            0 => Self::Index(raw),
            _ => Self::Files((raw & !IN_FILES) >> OFFSET_BITS, (raw & ((1 << OFFSET_BITS) - 1)) * 16),
        }
    }

    fn encode(self) -> u64 {
        match self {
            Self::Index(hash) => hash,
            Self::Files(number, offset) => {
                assert!(offset < Place::FILE_BYTES_MAX && number < IN_FILES >> OFFSET_BITS, "places name the record");
                IN_FILES | number << OFFSET_BITS | (offset / 16)
            }
        }
    }
}

/// The recipient of a request's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recipient {
    /// The caller of [`Engine::read_records`], with its token.
    Caller(u64),
    /// The build of the ordered indexes, which needs only the keys.
    OrderedIndex,
}

/// A request in flight.
pub(crate) struct Transfer<F> {
    recipient: Recipient,
    partition: u16,
    bytes_max: usize,
    position: Position,
    bytes: Vec<u8>,
    /// The file that is read, with its number.
    reader: Option<(u64, InputReader<F>)>,
    /// The entries whose records are being read from the log.
    fetched: Vec<Entry>,
    /// The deadline of its wait for a log flush. It stays set afterwards, so that a request waits only once.
    waits_until_us: Option<u64>,
}

/// The outgoing transfers that wait.
pub(crate) struct Transfers<F> {
    /// Outgoing transfers that wait for a log flush.
    pub(crate) waiting: Vec<Box<Transfer<F>>>,
    /// Transfers that the admission controller holds back, oldest first.
    held: VecDeque<Box<Transfer<F>>>,
}

impl<F> Transfers<F> {
    pub(crate) fn new() -> Self {
        Self { waiting: Vec::new(), held: VecDeque::new() }
    }
}

impl<D: Disk> Engine<D> {
    /// Reads about `bytes_max` bytes of a partition's records. `from` is 0 at first, and then the last
    /// [`Records::next`]. The result arrives as [`Event::Records`].
    pub fn read_records(&mut self, token: u64, partition: u16, from: u64, bytes_max: usize) {
        if !self.partitions.owned().contains(&partition) {
            return self.events.push_back(Event::Records { token, result: Err(ReadError::Gone) });
        }
        self.begin_transfer(Recipient::Caller(token), partition, from, bytes_max);
    }

    /// As [`Engine::read_records`], for a data partition of this core.
    pub(crate) fn begin_transfer(&mut self, recipient: Recipient, partition: u16, from: u64, bytes_max: usize) {
        let (bytes_max, position) = (bytes_max.clamp(1, BYTES_MAX), Position::decode(from));
        let transfer = Box::new(Transfer {
            recipient,
            partition,
            bytes_max,
            position,
            bytes: Vec::new(),
            reader: None,
            fetched: Vec::new(),
            waits_until_us: None,
        });
        self.transfers.held.push_back(transfer);
        self.release_transfers();
    }

    /// Begins as many transfers as the admission controller allows: one at a time while the core has clients.
    pub(crate) fn release_transfers(&mut self) {
        while !self.transfers.held.is_empty()
            && self.admission.admits(Task::Transfer, 0, self.now_us)
            && let Some(transfer) = self.transfers.held.pop_front()
        {
            self.continue_transfer(transfer);
        }
    }

    /// Resumes the transfers that wait for a log flush: all if it has ended, otherwise those that have timed out.
    pub(crate) fn resume_transfers(&mut self, has_ended: bool) {
        let now_us = self.now_us;
        let is_due = |transfer: &mut Box<Transfer<D::File>>| {
            has_ended || transfer.waits_until_us.is_none_or(|until| until <= now_us)
        };
        let due: Vec<_> = self.transfers.waiting.extract_if(.., is_due).collect();
        due.into_iter().rev().for_each(|transfer| self.transfers.held.push_front(transfer));
        self.release_transfers();
    }

    /// Starts the next reads, or ends the request.
    fn continue_transfer(&mut self, mut transfer: Box<Transfer<D::File>>) {
        let reads = match transfer.position {
            Position::Index(from) => {
                let found = self.find_in_log(&mut transfer, from);
                let waits = transfer.waits_until_us.is_none() && self.wants_log_flush(&found, from == 0);
                if waits {
                    transfer.position = Position::Index(from);
                    transfer.waits_until_us = Some(self.now_us + LOG_FLUSH_US_MAX);
                    return self.transfers.waiting.push(transfer);
                }
                self.gather(&mut transfer, found)
            }
            Position::Files(number, offset) => match self.next_piece(&mut transfer, (number, offset)) {
                Some(piece) => vec![piece],
                None => return self.end_transfer(*transfer),
            },
        };
        self.queue_work(WorkKind::Transfer(transfer, reads));
    }

    fn end_transfer(&mut self, transfer: Transfer<D::File>) {
        let Transfer { recipient, partition, position, bytes, .. } = transfer;
        let has_more = match position {
            Position::Index(_) => true,
            Position::Files(number, offset) => self.reader_behind(partition, (number, offset)).is_some(),
        };
        let next = has_more.then(|| position.encode());
        self.deliver_records(recipient, partition, Ok(Records { bytes, next }));
    }

    fn deliver_records(&mut self, recipient: Recipient, partition: u16, result: Result<Records, ReadError>) {
        match recipient {
            Recipient::Caller(token) => self.events.push_back(Event::Records { token, result }),
            Recipient::OrderedIndex => self.on_index_records(partition, result),
        }
    }

    /// Handles the completion of a request's reads.
    pub(crate) fn on_transfer_read(&mut self, mut transfer: Box<Transfer<D::File>>, fetched: Vec<Fetched>) {
        if transfer.reader.is_some() {
            let Some(Fetched { bytes, error, .. }) = fetched.into_iter().next() else {
                unreachable!("a piece was read")
            };
            if let Some(error) = error {
                return self.deliver_records(transfer.recipient, transfer.partition, Err(ReadError::Disk(error)));
            }
            self.take_piece(&mut transfer, &bytes);
        } else {
            for (entry, fetched) in std::mem::take(&mut transfer.fetched).into_iter().zip(fetched) {
                self.wal.segments.get_mut(entry.place.file).pins -= 1;
                let start = usize::try_from(entry.place.offset() % BLOCK_BYTES as u64).expect("below a block");
                match RecordRef::check(&fetched.bytes.as_slice()[start..]) {
                    Ok(record) if (IndexHash::of(record.hash()), record.dot().clock) == (entry.hash, entry.clock) => {
                        transfer.give(&self.flush_all, &record);
                    }
                    _ => self.counts.transfer_damaged_records += 1,
                }
            }
        }
        if transfer.bytes.len() > transfer.bytes_max / 2 {
            self.end_transfer(*transfer);
        } else {
            self.continue_transfer(transfer);
        }
    }

    /// Whether so many of these records need individual reads that waiting for a log flush is faster. Only the first
    /// request of a transfer may trigger a flush.
    fn wants_log_flush(&self, found: &[Entry], may_begin: bool) -> bool {
        found.iter().filter(|entry| self.record_memory(entry).is_none()).count() >= READS_MAX
            && (self.is_flushing_log() || (may_begin && self.is_log_flush_worthwhile()))
    }

    /// The next entries of a partition whose records are in the log, or in memory.
    fn find_in_log(&mut self, transfer: &mut Transfer<D::File>, from: u64) -> Vec<Entry> {
        let mut found = Vec::new();
        let next = self.keydir.index.scan(transfer.partition, from << 1, ENTRIES_PER_ITERATION, |entry| {
            if !self.is_in_partition_file(&entry) && !entry.is_gone() {
                found.push(entry);
            }
        });
        transfer.position = next.map_or(Position::Files(0, 0), |next| Position::Index(next >> 1));
        found
    }

    /// Copies the records that are in memory, and returns the log reads needed for the others.
    fn gather(&mut self, transfer: &mut Transfer<D::File>, found: Vec<Entry>) -> Vec<Fetch<D::File>> {
        let (mut reads, mut read_bytes, mut last) = (Vec::new(), 0, None);
        for entry in found {
            let hash = entry.hash.high >> 1;
            let is_full = transfer.bytes.len() + read_bytes >= transfer.bytes_max
                || reads.len() >= self.pacing.portion(READS_MAX, GENTLE_READS);
            if is_full && last.is_some_and(|last| last != hash) {
                transfer.position = Position::Index(hash);
                break;
            }
            last = Some(hash);
            let flush_all = self.flush_all;
            if let Some(bytes) = self.checksummed_record(transfer.partition, &entry) {
                transfer.give(&flush_all, &RecordRef::checked_before(&bytes));
                continue;
            }
            let (segment, offset) = (self.wal.segments.get_mut(entry.place.file), entry.place.offset());
            // Pin the segment, so that it is not reused before the read ends.
            segment.pins += 1;
            let start = offset & !(BLOCK_BYTES as u64 - 1);
            let end = (offset + class_bytes(entry.size_class) as u64).next_multiple_of(BLOCK_BYTES as u64);
            let bytes = usize::try_from(end.min(segment.bytes) - start).expect("a record fits memory");
            reads.push(Fetch { file: segment.file.clone(), offset: start, bytes });
            read_bytes += class_bytes(entry.size_class);
            transfer.fetched.push(entry);
        }
        reads
    }

    /// The next bytes of the files; `None` at their end.
    fn next_piece(&self, transfer: &mut Transfer<D::File>, position: (u64, u64)) -> Option<Fetch<D::File>> {
        if transfer.reader.is_none() {
            transfer.reader = self.reader_behind(transfer.partition, position);
        }
        let (_, reader) = transfer.reader.as_ref()?;
        let most = (transfer.bytes_max + BLOCK_BYTES).next_multiple_of(BLOCK_BYTES);
        let (offset, bytes) = reader.wanted(self.pacing.portion(most, GENTLE_BYTES));
        Some(Fetch { file: reader.file.clone(), offset, bytes })
    }

    /// A reader of the partition's first file with records after `position`, and that file's number.
    fn reader_behind(&self, partition: u16, position: (u64, u64)) -> Option<(u64, InputReader<D::File>)> {
        let set = self.partition_files.set(partition);
        let (position, mut behind) = set.runs_from(position);
        let first = behind.next()?;
        let file = set.file(first.file);
        let from = |start: u64| if file.number == position.0 { start.max(position.1) } else { start };
        let ranges = std::iter::once(first).chain(behind.filter(|run| run.file == first.file));
        let ranges: VecDeque<_> = ranges.map(|run| (from(run.trailer.run_start), run.trailer.footer_start())).collect();
        let (start, end) = (ranges.front()?.0 & !(BLOCK_BYTES as u64 - 1), ranges.back()?.1);
        let layout = Layout::Records { ranges };
        Some((file.number, InputReader::new(file.file.clone(), (first.file, partition), layout, (start, end))))
    }

    /// Copies the live records out of a piece of a file.
    fn take_piece(&mut self, transfer: &mut Transfer<D::File>, bytes: &crate::AlignedBuffer) {
        let (number, mut reader) = transfer.reader.take().expect("a piece is of a file");
        reader.push(bytes);
        transfer.bytes.reserve(bytes.len());
        let mut records = RecordBatch::new();
        while transfer.bytes.len() < transfer.bytes_max {
            let end = reader.next_batch(&mut records, transfer.bytes_max - transfer.bytes.len());
            self.prefetch_batch(&reader, &records);
            for &(offset, bytes) in &records {
                let record = reader.record(offset, bytes);
                if self.keydir.is_current(&record, Place::at(reader.place_file, offset)) {
                    transfer.give(&self.flush_all, &record);
                }
            }
            match end {
                None => {}
                Some(Next::NeedsBytes) => break,
                Some(_) => {
                    self.counts.transfer_damaged_records += reader.damaged;
                    transfer.position = Position::Files(number, reader.end());
                    return;
                }
            }
        }
        self.counts.transfer_damaged_records += std::mem::take(&mut reader.damaged);
        transfer.position = Position::Files(number, reader.position());
        transfer.reader = Some((number, reader));
    }
}

impl<F> Transfer<F> {
    /// Appends a record to the result. Another node gets none of which a FLUSHALL has deleted any version.
    fn give(&mut self, flush_all: &FlushAllState, record: &RecordRef<'_>) {
        if self.recipient == Recipient::OrderedIndex || !flush_all.hides(record.oldest_clock()) {
            self.bytes.extend_from_slice(record.bytes());
        }
    }
}

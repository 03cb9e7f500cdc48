//! Reads a partition for another node: its records verbatim, as many at a time as are asked for.
//!
//! ```text
//! from 0 ─▶ the index by hash: what lies in the log, or in memory ─▶ the files, oldest first, each from its beginning to its end
//! ```
//!
//! The log comes first because drains move its records to the end of the files: what the first part misses, the second one meets.
//! A partition's records are far apart in the log, and each costs a read of its own. So where there are many a drain begins at
//! once, and the transfer waits for it, but not for long.
//! A position names a place in the data itself, so the engine keeps nothing between two requests, and a request may be
//! repeated. When a compaction has replaced a file, the position is where its records went.
//!
//! What it is not: exact. What is written meanwhile may be missing, or may come twice. Whoever takes the records compares the
//! partitions afterwards.
//!
//! Invariant: only whole records with a good checksum are given, and only such as say the present state of their key.

pub(crate) mod throttle;

use std::collections::VecDeque;

use crate::ReadError;
use crate::compaction::{InputReader, Layout, Next, RecordBatch};
use crate::disk::Disk;
use crate::engine::{Engine, Event};
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::RecordRef;
use crate::index::{Entry, IndexHash, Place, class_bytes};
use crate::scrub::{Fetch, Fetched};
use crate::transfer::throttle::TransferThrottle;
use crate::work::Work;
use crate::write::flush_all::FlushAllState;

/// Entries of the index that are looked at in one turn.
const ENTRIES_PER_ITERATION: usize = 4096;
/// Records that are read from the log side by side.
const READS_MAX: usize = 64;
/// The same beside clients.
const GENTLE_READS: usize = 8;
/// A drain may take so long, in microseconds, before a transfer goes on without its end.
const LOG_FLUSH_US_MAX: u64 = 10_000_000;
/// The most bytes that are read at a time.
const BYTES_MAX: usize = 32 << 20;

/// Set in positions in files.
const IN_FILES: u64 = 1 << 63;
const OFFSET_BITS: u32 = 24;

/// Records of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    /// They lie back to back, each as on disk.
    pub bytes: Vec<u8>,
    /// Where to go on; `None` at the end.
    pub next: Option<u64>,
}

/// How far a transfer has come.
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

/// A request that is being answered.
pub(crate) struct Transfer<F> {
    token: u64,
    partition: u16,
    bytes_max: usize,
    position: Position,
    bytes: Vec<u8>,
    /// The file that is read, with its number.
    reader: Option<(u64, InputReader<F>)>,
    /// The entries whose records are being read from the log.
    fetched: Vec<Entry>,
    /// It waits for a drain until then, or has done so.
    waits_until_us: Option<u64>,
}

/// The outgoing transfers that wait, and the throttle that they share with incoming ones.
pub(crate) struct Transfers<F> {
    /// Transfers to other nodes that wait for a drain.
    pub(crate) waiting: Vec<Box<Transfer<F>>>,
    /// Those that wait because clients would wait for them, oldest first.
    held: VecDeque<Box<Transfer<F>>>,
    pub(crate) throttle: TransferThrottle,
}

impl<F> Transfers<F> {
    pub(crate) fn new(rate_min: u64) -> Self {
        Self { waiting: Vec::new(), held: VecDeque::new(), throttle: TransferThrottle::new(rate_min) }
    }
}

impl<D: Disk> Engine<D> {
    /// Reads records of a partition, about `bytes_max` bytes of them: `from` is 0 at first, and then what [`Records::next`] says.
    /// Ends as [`Event::Records`].
    pub fn read_records(&mut self, token: u64, partition: u16, from: u64, bytes_max: usize) {
        if !self.partitions.owned().contains(&partition) {
            return self.events.push_back(Event::Records { token, result: Err(ReadError::Gone) });
        }
        let (bytes_max, position) = (bytes_max.clamp(1, BYTES_MAX), Position::decode(from));
        let transfer = Box::new(Transfer {
            token,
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

    /// Begins as many transfers as the pace allows. Each pays beforehand, or all that wait would begin at once.
    fn release_transfers(&mut self) {
        while self.transfers.throttle.allows()
            && let Some(transfer) = self.transfers.held.pop_front()
        {
            self.transfers.throttle.spend(self.now_us, transfer.bytes_max);
            self.continue_transfer(transfer);
        }
    }

    /// Goes on with the transfers that wait for a drain: all of them when it has ended, or those that have waited for long.
    pub(crate) fn resume_transfers(&mut self, has_ended: bool) {
        let now_us = self.now_us;
        let is_due = |transfer: &mut Box<Transfer<D::File>>| {
            has_ended || transfer.waits_until_us.is_none_or(|until| until <= now_us)
        };
        let due: Vec<_> = self.transfers.waiting.extract_if(.., is_due).collect();
        due.into_iter().for_each(|transfer| self.continue_transfer(transfer));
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
        self.work.push_back(Work::transfer(self.disk.clone(), transfer, reads));
    }

    fn end_transfer(&mut self, transfer: Transfer<D::File>) {
        let Transfer { token, partition, position, bytes, bytes_max, .. } = transfer;
        let has_more = match position {
            Position::Index(_) => true,
            Position::Files(number, offset) => self.reader_behind(partition, (number, offset)).is_some(),
        };
        let next = has_more.then(|| position.encode());
        self.transfers.throttle.settle(self.now_us, bytes_max, bytes.len());
        self.events.push_back(Event::Records { token, result: Ok(Records { bytes, next }) });
    }

    /// The reads of a request have ended.
    pub(crate) fn on_transfer_read(&mut self, mut transfer: Box<Transfer<D::File>>, fetched: Vec<Fetched>) {
        if transfer.reader.is_some() {
            let Some(Fetched { bytes, error, .. }) = fetched.into_iter().next() else {
                unreachable!("a piece was read")
            };
            if let Some(error) = error {
                let result = Err(ReadError::Disk(error));
                return self.events.push_back(Event::Records { token: transfer.token, result });
            }
            self.take_piece(&mut transfer, &bytes);
        } else {
            for (entry, fetched) in std::mem::take(&mut transfer.fetched).into_iter().zip(fetched) {
                self.wal.segments.get_mut(entry.place.file).pins -= 1;
                let start = usize::try_from(entry.place.offset() % BLOCK_BYTES as u64).expect("below a block");
                match RecordRef::check(&fetched.bytes.as_slice()[start..]) {
                    Ok(record) if (IndexHash::of(record.hash()), record.dot().clock) == (entry.hash, entry.clock) => {
                        give(&self.flush_all, &record, &mut transfer.bytes);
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
        self.release_transfers();
    }

    /// Whether so many of these records have to be read one by one that the end of a drain comes first. Only the beginning of a
    /// transfer may make one begin.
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

    /// Takes the records that are in memory, and tells which ones have to be read from the log.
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
                give(&flush_all, &RecordRef::checked_before(&bytes), &mut transfer.bytes);
                continue;
            }
            let (segment, offset) = (self.wal.segments.get_mut(entry.place.file), entry.place.offset());
            // The segment is not used anew until the read has ended.
            segment.pins += 1;
            let start = offset & !(BLOCK_BYTES as u64 - 1);
            let end = (offset + class_bytes(entry.size_class) as u64).next_multiple_of(BLOCK_BYTES as u64);
            let bytes = usize::try_from(end.min(segment.bytes) - start).expect("a record fits memory");
            reads.push(Fetch { file: segment.file.clone(), offset: start, bytes });
            read_bytes += class_bytes(entry.size_class);
            transfer.fetched.push(entry);
            // A read of its own costs the device more than its record's bytes.
            self.transfers.throttle.spend(self.now_us, BLOCK_BYTES);
        }
        reads
    }

    /// The next bytes of the files; `None` at their end.
    fn next_piece(&self, transfer: &mut Transfer<D::File>, position: (u64, u64)) -> Option<Fetch<D::File>> {
        if transfer.reader.is_none() {
            transfer.reader = self.reader_behind(transfer.partition, position);
        }
        let (_, reader) = transfer.reader.as_ref()?;
        let (offset, bytes) = reader.wanted((transfer.bytes_max + BLOCK_BYTES).next_multiple_of(BLOCK_BYTES));
        Some(Fetch { file: reader.file.clone(), offset, bytes })
    }

    /// A reader of the first file of a partition that has records behind a position, and the number of that file.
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

    /// Takes the records out of a piece of a file that count.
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
                    give(&self.flush_all, &record, &mut transfer.bytes);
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

/// Gives a record, unless a FLUSHALL hides a part of it.
fn give(flush_all: &FlushAllState, record: &RecordRef<'_>, bytes: &mut Vec<u8>) {
    if !flush_all.hides(record.oldest_clock()) {
        bytes.extend_from_slice(record.bytes());
    }
}

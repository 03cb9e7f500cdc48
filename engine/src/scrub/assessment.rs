//! Determines which keys a damaged range affects, and keeps the findings.
//!
//! Each indexed record in a bad range is read again individually: the range may be longer than the damage, because a
//! corrupt length hides the records after it.
//!
//! Invariants: an entry counts as lost only if its own record could not be read. A place is reported once, and again
//! only if it affects more keys.

use std::collections::{BTreeMap, VecDeque};

use annulus_object::Clock;

use super::walk::{BadRange, ScrubTarget};
use crate::format::record::RecordRef;
use crate::index::{Entry, Index, IndexHash, Place, class_bytes};

/// The assessment of one bad range.
pub(super) struct Assessment {
    pub(super) bad: BadRange,
    /// The partitions left to scan, and the cursor in the first.
    partitions: VecDeque<u16>,
    from: u64,
    suspects: Vec<Suspect>,
    /// The suspect that is read next.
    next: usize,
    lost: Vec<Suspect>,
}

/// An entry that points into the bad bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Suspect {
    pub(super) partition: u16,
    pub(super) hash: IndexHash,
    clock: Clock,
    pub(super) place: Place,
    bytes: usize,
}

impl Assessment {
    /// Begins to assess a range into which entries of `partitions` may point.
    pub(super) fn new(bad: BadRange, partitions: VecDeque<u16>) -> Self {
        let partitions = if bad.has_records { partitions } else { VecDeque::new() };
        Self { bad, partitions, from: 0, suspects: Vec::new(), next: 0, lost: Vec::new() }
    }

    /// Scans about `most` more entries. Returns whether the scan is complete.
    pub(super) fn search(&mut self, index: &Index, target: &ScrubTarget, most: usize) -> bool {
        let mut left = most;
        while let Some(&partition) = self.partitions.front().filter(|_| left > 0) {
            let range = self.bad.from..self.bad.to;
            let mut seen = 1;
            let (suspects, file) = (&mut self.suspects, target.file);
            let more = index.scan(partition, self.from, left, |entry: Entry| {
                seen += 1;
                if entry.place.file == file && range.contains(&entry.place.offset()) {
                    let (hash, clock, place) = (entry.hash, entry.clock, entry.place);
                    suspects.push(Suspect { partition, hash, clock, place, bytes: class_bytes(entry.size_class) });
                }
            });
            left = left.saturating_sub(seen);
            self.from = more.unwrap_or(0);
            if more.is_none() {
                self.partitions.pop_front();
            }
        }
        self.partitions.is_empty()
    }

    /// The offset and length, in whole blocks, to read for the next suspect. `end` is the file's length.
    pub(super) fn wanted(&self, end: u64) -> Option<(u64, usize)> {
        let suspect = self.suspects.get(self.next)?;
        let from = suspect.place.offset() & !4095;
        let to = (suspect.place.offset() + suspect.bytes as u64).min(end.max(from + 1)).next_multiple_of(4096);
        Some((from, usize::try_from(to - from).expect("a record fits memory")))
    }

    /// Checks the next suspect against the bytes that were read for it.
    pub(super) fn assess(&mut self, bytes: &[u8]) {
        let Some(suspect) = self.suspects.get(self.next) else { return };
        let start = usize::try_from(suspect.place.offset() % 4096).expect("below 4096");
        match RecordRef::check(&bytes[start..]) {
            Ok(record) if IndexHash::of(record.hash()) == suspect.hash && record.dot().clock == suspect.clock => {}
            _ => self.lost.push(*suspect),
        }
        self.next += 1;
    }

    /// The unreadable suspects whose index entries still point at the same place.
    pub(super) fn lost(self, index: &Index) -> Vec<Suspect> {
        let Self { mut lost, .. } = self;
        lost.retain(|suspect| {
            index.get(suspect.partition, suspect.hash).is_some_and(|entry| entry.place == suspect.place)
        });
        lost
    }

    /// Memory in use.
    pub(super) fn memory_bytes(&self) -> usize {
        (self.suspects.capacity() + self.lost.capacity()) * size_of::<Suspect>()
    }
}

/// The number of damaged places that are kept.
const KEPT: usize = 100;
/// The number of places remembered for deduplication. Beyond it, some are counted twice.
const KNOWN: usize = 4096;

/// A corrupt range of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedPlace {
    /// The file.
    pub path: String,
    /// Where the damage begins, to the record, frame or block.
    pub offset: u64,
    /// An upper bound on the length of the damage.
    pub bytes: u64,
    /// The damaged structure, in words.
    pub what: &'static str,
    /// Keys whose newest record is unreadable; 0 if the range has no live record.
    pub keys: u64,
    /// The first and last partition of those keys. For a partition file, always its own partition.
    pub partitions: Option<(u16, u16)>,
    /// The upper 64 bits of those keys' hashes, smallest and largest.
    pub hashes: Option<(u64, u64)>,
    /// When it was found, Unix milliseconds.
    pub found_unix_ms: u64,
}

/// The damaged places that a core's scrub has found.
#[derive(Debug, Default)]
pub(super) struct Findings {
    newest: VecDeque<DamagedPlace>,
    known: BTreeMap<(ScrubTarget, u64), u64>,
}

impl Findings {
    /// Records a place. Returns whether it is new or affects more keys than before.
    pub(super) fn note(&mut self, target: ScrubTarget, place: &DamagedPlace) -> bool {
        let of_target = (target, place.offset);
        if self.known.get(&of_target).is_some_and(|keys| *keys >= place.keys) {
            return false;
        }
        if self.known.len() >= KNOWN {
            self.known.pop_first();
        }
        self.known.insert(of_target, place.keys);
        if self.newest.len() >= KEPT {
            self.newest.pop_front();
        }
        self.newest.push_back(place.clone());
        true
    }

    /// The most recent places, oldest first.
    pub(super) fn newest(&self) -> impl Iterator<Item = &DamagedPlace> {
        self.newest.iter()
    }
}

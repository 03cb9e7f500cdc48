//! Which keys damage concerns, and the places that were found.
//!
//! The records that the index names in bad bytes are read once more, each by itself: a bad range may be longer than the damage,
//! where a wrong length hides what follows.
//!
//! Invariants: an entry is called lost only if its own record could not be read. A place is new once, and again only if it has
//! come to concern more keys.

use std::collections::{BTreeMap, VecDeque};

use annulus_object::Clock;

use super::walk::{BadRange, ScrubTarget};
use crate::format::record::RecordRef;
use crate::index::{Entry, Index, IndexHash, Place, class_bytes};

/// One judgement.
pub(super) struct Assessment {
    pub(super) bad: BadRange,
    /// Partitions whose entries are still to be looked through, and where in the first of them to go on.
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
    /// Of bytes that any of these partitions' entries may point into.
    pub(super) fn new(bad: BadRange, partitions: VecDeque<u16>) -> Self {
        let partitions = if bad.has_records { partitions } else { VecDeque::new() };
        Self { bad, partitions, from: 0, suspects: Vec::new(), next: 0, lost: Vec::new() }
    }

    /// Looks through about so many entries more; whether that was all.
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

    /// Where the next suspect lies: whole blocks of a file of so many bytes.
    pub(super) fn wanted(&self, end: u64) -> Option<(u64, usize)> {
        let suspect = self.suspects.get(self.next)?;
        let from = suspect.place.offset() & !4095;
        let to = (suspect.place.offset() + suspect.bytes as u64).min(end.max(from + 1)).next_multiple_of(4096);
        Some((from, usize::try_from(to - from).expect("a record fits memory")))
    }

    /// Judges the suspect whose bytes came.
    pub(super) fn assess(&mut self, bytes: &[u8]) {
        let Some(suspect) = self.suspects.get(self.next) else { return };
        let start = usize::try_from(suspect.place.offset() % 4096).expect("below 4096");
        match RecordRef::check(&bytes[start..]) {
            Ok(record) if IndexHash::of(record.hash()) == suspect.hash && record.dot().clock == suspect.clock => {}
            _ => self.lost.push(*suspect),
        }
        self.next += 1;
    }

    /// What is lost, of what the index still names there.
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

/// Places that are kept.
const KEPT: usize = 100;
/// Places that are recognised when they are met again; with more, some are counted twice.
const KNOWN: usize = 4096;

/// Bytes on disk that are not what was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedPlace {
    /// The file.
    pub path: String,
    /// Where the damage begins, to the record, frame or block.
    pub offset: u64,
    /// How many bytes cannot be trusted for it, at most.
    pub bytes: u64,
    /// What is damaged.
    pub what: &'static str,
    /// Keys whose newest record cannot be read; none when nothing in the bytes counts.
    pub keys: u64,
    /// Partitions of those keys, first and last; of a partition's file, always its own.
    pub partitions: Option<(u16, u16)>,
    /// The upper 64 bits of those keys' hashes, smallest and largest.
    pub hashes: Option<(u64, u64)>,
    /// When it was found, Unix milliseconds.
    pub found_unix_ms: u64,
}

/// All of a core.
#[derive(Debug, Default)]
pub(super) struct Findings {
    newest: VecDeque<DamagedPlace>,
    known: BTreeMap<(ScrubTarget, u64), u64>,
}

impl Findings {
    /// Keeps a place; whether it is new.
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

    /// The newest places, oldest of them first.
    pub(super) fn newest(&self) -> impl Iterator<Item = &DamagedPlace> {
        self.newest.iter()
    }
}

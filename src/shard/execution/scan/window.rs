//! The entries that a walk has taken from the index, until it has their records.
//!
//! The index is ordered by hash, and the files are not. So a walk that needs only names collects many entries, and reads them
//! in the order of the files, where neighbours share a read.
//!
//! Invariant: a record counts as unreadable only after a read of it alone has failed.

use std::rc::Rc;

use annulus_engine::{Disk, Engine, NameRead, ReadError, ReadPlan, Record, ScanEntry};

use crate::limits;
use crate::shard::execution::engine_key::Fetched;
use crate::shard::execution::readings::{Reading, Readings};

/// A disk read, with the places of its records in their window.
pub(super) enum WindowRead {
    Names(NameRead, Vec<usize>),
    Record(ReadPlan, usize),
}

impl WindowRead {
    /// Starts it for the walk with this number. Returns false if too many reads are in flight.
    pub(super) fn start<D: Disk>(&self, scan: u32, engine: &mut Engine<D>, readings: &mut Readings) -> bool {
        match self {
            Self::Names(read, places) => {
                readings.start_names(engine, read, places.iter().map(|&place| Reading::Scan { scan, place }))
            }
            Self::Record(plan, place) => readings.start(engine, plan, Reading::Scan { scan, place: *place }),
        }
    }
}

enum Slot {
    /// The record is on the disk, and its name is enough.
    NeedsName(ReadPlan),
    NeedsRecord(ReadPlan),
    Loaded(Rc<Record>),
    Unreadable,
}

#[derive(Default)]
pub(super) struct Window {
    slots: Vec<Slot>,
    /// The places whose reads have not begun, each behind its position on the disk.
    unread: Vec<((u16, u64), usize)>,
    /// The number of records whose reads have begun and not ended.
    missing: usize,
    bytes: usize,
}

impl Window {
    pub(super) fn add(&mut self, entry: ScanEntry, needs_value: bool) {
        self.bytes += entry.record_bytes();
        let slot = match entry {
            ScanEntry::InMemory(record) => Slot::Loaded(record),
            ScanEntry::OnDisk(plan) => {
                self.unread.push((plan.position(), self.slots.len()));
                if needs_value { Slot::NeedsRecord(plan) } else { Slot::NeedsName(plan) }
            }
        };
        self.slots.push(slot);
    }

    /// The size of its records, or a little more.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    pub(super) fn is_reading(&self) -> bool {
        self.missing > 0
    }

    /// The reads that run together next. The caller starts all of them, now or when there is room.
    pub(super) fn next_reads(&mut self) -> Vec<WindowRead> {
        self.unread.sort_unstable();
        let mut reads = Vec::new();
        let mut taken = 0;
        for &(_, place) in &self.unread {
            if let (Slot::NeedsName(plan), Some(WindowRead::Names(read, places))) =
                (&self.slots[place], reads.last_mut())
                && read.try_add(plan)
            {
                places.push(place);
            } else if reads.len() == limits::SCAN_READS_MAX {
                break;
            } else {
                reads.push(match &self.slots[place] {
                    Slot::NeedsName(plan) => WindowRead::Names(NameRead::new(plan), vec![place]),
                    Slot::NeedsRecord(plan) => WindowRead::Record(plan.clone(), place),
                    Slot::Loaded(_) | Slot::Unreadable => unreachable!("its read has not begun"),
                });
            }
            taken += 1;
        }
        self.unread.drain(..taken);
        self.missing += taken;
        reads
    }

    /// Takes the result of a read. Returns its error if the record is unreadable.
    pub(super) fn on_read<'a>(&mut self, place: usize, result: &'a Fetched) -> Option<&'a ReadError> {
        assert!(self.missing > 0, "a record that came was missing");
        self.missing -= 1;
        let slot = &mut self.slots[place];
        match (result, std::mem::replace(slot, Slot::Unreadable)) {
            (Ok(record), _) => *slot = Slot::Loaded(Rc::clone(record)),
            (Err(_), Slot::NeedsName(plan)) => {
                self.unread.push((plan.position(), place));
                *slot = Slot::NeedsRecord(plan);
            }
            (Err(error), _) => return Some(error),
        }
        None
    }

    /// Empties it, and returns the readable records in the order in which they were added.
    pub(super) fn take_records(&mut self) -> impl Iterator<Item = Rc<Record>> + use<> {
        assert!(!self.is_reading() && !self.has_unread(), "the records of a window are taken together");
        let slots = std::mem::take(self).slots.into_iter();
        slots.filter_map(|slot| if let Slot::Loaded(record) = slot { Some(record) } else { None })
    }
}

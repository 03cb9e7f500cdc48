//! The records that a core is reading from its disk, each with the work that waits for it.

use annulus_engine::{Disk, Engine, NameRead, ReadPlan, Removal};

use super::engine_key::Fetched;
use super::request::Parked;
use crate::shard::jobs::Sender;
use crate::shard::slab::Slab;

/// The work that waits for a record.
pub(super) enum Reading {
    /// A command, which runs again with the record.
    Command(Parked),
    /// The tasks of the key with this hash.
    Batch(u128),
    /// One of the records of a scan.
    Scan { scan: u32, place: usize },
    /// A job in the background.
    Job(Sender<Fetched>),
    /// The job of DYN.ADMIN KEY, which does not wait for memory.
    Inspection(Sender<Fetched>),
    /// The scan for folds reads a pinned key.
    Pinned,
    /// The name of a key that has expired.
    Removal(Removal),
}

#[derive(Default)]
pub(super) struct Readings(Slab<Reading>);

impl Readings {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Starts a disk read. Returns false if too many are in flight.
    pub(super) fn start<D: Disk>(&mut self, engine: &mut Engine<D>, plan: &ReadPlan, reading: Reading) -> bool {
        // A command has reserved the memory for its record.
        if !matches!(reading, Reading::Command(_) | Reading::Inspection(_)) && !engine.has_memory_to_read(plan) {
            return false;
        }
        let number = self.0.insert(reading);
        let has_started = engine.start_read(plan, u64::from(number));
        if !has_started {
            self.0.remove(number);
        }
        has_started
    }

    /// Starts a read of several names, each with its own reading. Returns false if too many reads are in flight.
    pub(super) fn start_names<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        read: &NameRead,
        readings: impl Iterator<Item = Reading>,
    ) -> bool {
        let tokens: Vec<u64> = readings.map(|reading| self.0.insert(reading).into()).collect();
        let has_started = engine.start_name_read(read, &tokens);
        if !has_started {
            for token in tokens {
                self.end(token);
            }
        }
        has_started
    }

    /// Ends the read that the engine has reported with this token.
    pub(super) fn end(&mut self, token: u64) -> Reading {
        self.0.remove(u32::try_from(token).expect("tokens are numbers of readings"))
    }
}

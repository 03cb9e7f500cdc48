//! Compares the keys of a source that does not change with the target's, in batches and in both directions.

use std::collections::HashSet;
use std::time::Instant;

use super::comparison::{Wanted, compare};
use super::connection::{Connection, ScanPage};
use super::loader::{self, BATCH_BYTES, Record};
use super::summary::{Summary, Tally};
use super::{CommonFlags, TransferError, fingerprint};

pub(super) struct Verifier<'a> {
    flags: &'a CommonFlags,
    connection: Connection,
    began: Instant,
    seen: HashSet<[u8; 16]>,
    batch: Vec<Wanted>,
    bytes: usize,
    differences: Tally,
}

impl<'a> Verifier<'a> {
    pub(super) fn open(flags: &'a CommonFlags) -> Result<Self, TransferError> {
        let (mut connection, began, differences) = (Connection::open(flags)?, Instant::now(), Tally::default());
        connection.read_from_majority()?;
        Ok(Self { flags, connection, began, seen: HashSet::new(), batch: Vec::new(), bytes: 0, differences })
    }

    /// Takes a key of the source. Of equal keys the first counts.
    pub(super) fn add_present(&mut self, record: Record) -> Result<(), TransferError> {
        if !self.seen.insert(fingerprint(record.database, &record.key)) {
            return Ok(());
        }
        self.flags.pace(self.began, self.seen.len() as u64);
        self.bytes += loader::element_sizes(&record.value).sum::<usize>();
        self.add(Wanted::Present(record))
    }

    /// Looks for keys that only the target has, and adds the result to the source's summary.
    pub(super) fn finish(mut self, summary: Summary) -> Result<Summary, TransferError> {
        for database in self.flags.database_pairs().into_iter().map(|pair| pair.to) {
            let mut next = Some(ScanPage::FIRST_CURSOR.to_vec());
            while let Some(cursor) = next {
                let mut page = self.connection.scan(self.flags, database, &cursor)?;
                page.keys.retain(|key| !self.seen.contains(&fingerprint(database, key)));
                page.keys.into_iter().try_for_each(|key| self.add(Wanted::Absent { database, key }))?;
                next = page.next;
            }
        }
        self.flush()?;
        Ok(Summary { keys: self.seen.len() as u64, differences: self.differences, ..summary })
    }

    fn add(&mut self, wanted: Wanted) -> Result<(), TransferError> {
        self.batch.push(wanted);
        if self.batch.len() >= self.flags.batch_keys() || self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        let batch = std::mem::take(&mut self.batch);
        for (wanted, difference) in batch.iter().zip(compare(&mut self.connection, &batch, 0)?) {
            difference.inspect(|difference| self.differences.add(difference.name(), wanted.key()));
        }
        self.bytes = 0;
        Ok(())
    }
}

//! `annulus import --remove-others`: deletes the target's keys that a restored run lacks.

use std::collections::HashSet;
use std::time::Instant;

use super::connection::{Connection, ScanPage};
use super::loader::{self, Record};
use super::{CommonFlags, TransferError, fingerprint};
use crate::client::Pipeline;

/// The keys that a restore writes, by the target's databases and their names.
#[derive(Default)]
pub(super) struct RestoredKeys(HashSet<[u8; 16]>);

impl RestoredKeys {
    pub(super) fn add(&mut self, record: &Record) {
        self.0.insert(fingerprint(record.database, &record.key));
    }

    /// Deletes the target's other keys among those that the flags select, and returns their number. A dry run only counts.
    pub(super) fn remove_others(&self, flags: &CommonFlags, is_dry_run: bool) -> Result<u64, TransferError> {
        let mut target = Connection::open(flags)?;
        target.read_from_majority()?;
        let began = Instant::now();
        // SCAN may return a key twice.
        let mut others = HashSet::new();
        for database in flags.database_pairs().into_iter().map(|pair| pair.to) {
            let mut next = Some(ScanPage::FIRST_CURSOR.to_vec());
            while let Some(cursor) = next {
                let mut page = target.scan(flags, database, &cursor)?;
                page.keys.retain(|key| {
                    let key = fingerprint(database, key);
                    !self.0.contains(&key) && others.insert(key)
                });
                if !is_dry_run {
                    delete(&mut target, flags, database, &page.keys)?;
                    flags.pace(began, others.len() as u64);
                }
                next = page.next;
            }
        }
        Ok(others.len() as u64)
    }
}

fn delete(target: &mut Connection, flags: &CommonFlags, database: u64, keys: &[Vec<u8>]) -> Result<(), TransferError> {
    for batch in keys.chunks(flags.batch_keys()) {
        let mut deletes = Pipeline::default();
        batch.iter().for_each(|key| deletes.push(&[b"DEL", key]));
        loader::write_batch(target, database, &deletes)?;
    }
    Ok(())
}

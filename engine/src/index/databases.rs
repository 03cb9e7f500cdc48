//! What a store knows of databases: how many keys each has, and which keys are whose.
//!
//! A key's stored name says its database ([`Database::split`]), but names are not in memory. So the side table has a row for every key
//! of another database than 0: what SELECT 1 to 15 costs is paid by those who use it.

use annulus_object::Database;

use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::side_table::DatabaseKeys;
use crate::{ReadPlan, ScanEntry};

impl<D: Disk> Engine<D> {
    /// Whether anything may be here of another database than 0, for other nodes included.
    pub fn has_databases(&self) -> bool {
        self.keydir.side.has_databases() || self.pending.writes_databases
    }

    /// Number of keys of a database in those of this core's partitions that `is_wanted` names, with writes that are not durable yet.
    /// Costs a look at each of these partitions, and at each such write.
    pub fn keys_of(&self, database: Database, is_wanted: impl Fn(u16) -> bool) -> u64 {
        let owned = self.partitions.owned();
        let is_own = |partition: u16| owned.contains(&partition) && is_wanted(partition);
        let wanted = owned.clone().filter(|partition| is_wanted(*partition));
        let durable = || wanted.map(|partition| self.keydir.durable_keys_of(partition, database)).sum();
        let durable = if self.flush_all.pending.is_some() { 0 } else { durable() };
        self.with_pending(durable, |write| is_own(write.partition) && write.is_of(database))
    }

    /// Keys of each database, by its number; those of all but 0 as far as they are durable.
    pub fn databases(&self) -> [DatabaseKeys; Database::COUNT] {
        let mut databases = [DatabaseKeys::default(); Database::COUNT];
        let (mut keys, mut expiring) = (self.keys(), self.expiring_keys());
        if self.keydir.side.has_databases() {
            for counts in self.partitions.owned().filter_map(|partition| self.keydir.side.databases_in(partition)) {
                for (sum, count) in databases.iter_mut().zip(counts) {
                    *sum += *count;
                    keys = keys.saturating_sub(count.keys);
                    expiring = expiring.saturating_sub(count.expiring);
                }
            }
        }
        databases[0] = DatabaseKeys { keys, expiring };
        databases
    }

    /// Whether a key of a scan is of a database, as far as is known before its record is read: then its name says it.
    pub fn may_be_of(&self, entry: &ScanEntry, database: Database) -> bool {
        match entry {
            ScanEntry::InMemory(record) => Database::split(record.key()).0 == database,
            ScanEntry::OnDisk(ReadPlan { partition, hash, .. }) => {
                !self.keydir.side.has_databases()
                    || self.keydir.side.get(*partition, *hash).unwrap_or_default().database == database
            }
        }
    }
}

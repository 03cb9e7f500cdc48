//! Redis' numbered databases: key counts per database, and the database of each key.
//!
//! A key's stored name encodes its database ([`Database::split`]), but names are not in memory. So the side table has a
//! row for every key outside database 0, and only users of SELECT 1 to 15 pay for the feature.

use annulus_object::Database;

use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::index::IndexHash;
use crate::index::side_table::DatabaseKeys;
use crate::{ReadPlan, ScanEntry};

impl<D: Disk> Engine<D> {
    /// Whether the store may hold a key or hint of a database other than 0.
    pub fn has_databases(&self) -> bool {
        self.keydir.side.has_databases() || self.pending.writes_databases
    }

    /// Number of keys of a database in the partitions that `is_wanted` selects, including pending writes. Linear in the
    /// number of partitions and of pending writes.
    pub fn keys_of(&self, database: Database, is_wanted: impl Fn(u16) -> bool) -> u64 {
        let owned = self.partitions.owned();
        let is_own = |partition: u16| owned.contains(&partition) && is_wanted(partition);
        let wanted = owned.clone().filter(|partition| is_wanted(*partition));
        let durable = || wanted.map(|partition| self.keydir.durable_keys_of(partition, database)).sum();
        let durable = if self.flush_all.pending.is_some() { 0 } else { durable() };
        self.with_pending(durable, |write| is_own(write.partition) && write.is_of(database))
    }

    /// The durable keys whose collection is empty.
    pub(crate) fn hidden_keys(&self) -> DatabaseKeys {
        let mut sum = DatabaseKeys::default();
        if self.keydir.side.has_hidden() {
            let counts = self.partitions.owned().filter_map(|partition| self.keydir.side.databases_in(partition));
            counts.for_each(|counts| sum += counts[usize::from(Database::HIDDEN.number())]);
        }
        sum
    }

    /// Whether a key may have a value other than an empty collection, judged without a disk read.
    pub fn may_exist(&self, key: &Key<'_>, now_ms: u64) -> bool {
        self.describe(key, now_ms).is_some() && !self.is_hidden(key)
    }

    /// Whether a key's only values are empty collections.
    #[inline]
    pub(crate) fn is_hidden(&self, key: &Key<'_>) -> bool {
        match self.pending.get(key.hash) {
            Some(pending) => pending.view().is_hidden(),
            None => self.keydir.is_hidden(key.partition, IndexHash::of(key.hash)),
        }
    }

    /// Key counts by database number. For databases other than 0, only durable keys are counted.
    pub fn databases(&self) -> [DatabaseKeys; Database::COUNT] {
        let mut databases = [DatabaseKeys::default(); Database::COUNT];
        let (mut keys, mut expiring) = (self.keys(), self.expiring_keys().saturating_sub(self.hidden_keys().expiring));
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

    /// Whether a scanned key may belong to `database`, judged without a disk read. The key's name in the record is
    /// definitive.
    pub fn may_be_of(&self, entry: &ScanEntry, database: Database) -> bool {
        match entry {
            ScanEntry::InMemory(record) => Database::split(record.key()).0 == database,
            ScanEntry::OnDisk(_) if !self.keydir.side.has_databases() && !self.keydir.side.has_hidden() => {
                database == Database::ZERO
            }
            ScanEntry::OnDisk(ReadPlan { partition, hash, .. }) => {
                self.keydir.side.get(*partition, *hash).unwrap_or_default().database == database
            }
        }
    }
}

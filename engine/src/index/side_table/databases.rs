//! Per-partition key counts for databases other than 0, maintained as side table rows change. Database 0 has the
//! remaining keys.
//!
//! Invariant: the counts equal a recount of the rows at any moment.

use annulus_object::Database;

/// The key counts of one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DatabaseKeys {
    /// Number of keys.
    pub keys: u64,
    /// Number of keys with an expiry time.
    pub expiring: u64,
}

impl std::ops::AddAssign for DatabaseKeys {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.expiring += other.expiring;
    }
}

/// One partition's counts, by database number. The last is that of [`Database::HIDDEN`].
pub(super) type DatabaseCounts = [DatabaseKeys; Database::COUNT + 1];

#[derive(Debug, Default)]
struct PartitionCounts {
    keys: DatabaseCounts,
    /// The rows of each database, including those of expired and deleted keys.
    rows: [u32; Database::COUNT + 1],
}

/// Counts by partition, allocated on first use: a store that uses only database 0 pays one word per partition.
#[derive(Debug, Default)]
pub(super) struct Databases {
    by_partition: Vec<Option<Box<PartitionCounts>>>,
    boxes: usize,
}

impl Databases {
    pub(super) fn new(partitions: usize) -> Self {
        Self { by_partition: (0..partitions).map(|_| None).collect(), boxes: 0 }
    }

    pub(super) fn add_partition(&mut self) {
        self.by_partition.push(None);
    }

    /// Counts a row of a database other than 0.
    pub(super) fn add_row(&mut self, partition: usize, database: Database) {
        let counts = &mut self.by_partition[partition];
        self.boxes += usize::from(counts.is_none());
        counts.get_or_insert_default().rows[usize::from(database.number())] += 1;
    }

    pub(super) fn remove_row(&mut self, partition: usize, database: Database) {
        let counts = self.by_partition[partition].as_mut().expect("a row that goes had come");
        let rows = &mut counts.rows[usize::from(database.number())];
        *rows = rows.checked_sub(1).expect("a row that goes had come");
    }

    pub(super) fn has_rows(&self, partition: usize, database: Database) -> bool {
        self.by_partition[partition].as_ref().is_some_and(|counts| counts.rows[usize::from(database.number())] > 0)
    }

    /// Counts the key of a row that was added.
    pub(super) fn gained(&mut self, partition: usize, database: Database, is_expiring: bool) {
        let counts = self.by_partition[partition].as_mut().expect("a key has a row");
        counts.keys[usize::from(database.number())] += DatabaseKeys { keys: 1, expiring: is_expiring.into() };
    }

    /// Uncounts a key that was counted before.
    pub(super) fn lost(&mut self, partition: usize, database: Database, is_expiring: bool) {
        let counts = self.by_partition[partition].as_mut().expect("a key that goes had come");
        let count = &mut counts.keys[usize::from(database.number())];
        count.keys = count.keys.checked_sub(1).expect("a key that goes had come");
        count.expiring = count.expiring.checked_sub(is_expiring.into()).expect("it expired when it came");
    }

    /// A partition's counts; `None` if it never had a key outside database 0.
    pub(super) fn of(&self, partition: usize) -> Option<&DatabaseCounts> {
        self.by_partition[partition].as_ref().map(|counts| &counts.keys)
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.by_partition.len());
    }

    pub(super) fn bytes(&self) -> usize {
        self.by_partition.capacity() * size_of::<Option<Box<PartitionCounts>>>()
            + self.boxes * size_of::<PartitionCounts>()
    }
}

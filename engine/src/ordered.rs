//! Ordered indexes: the names of the keys with a prefix, sorted, in memory. They serve ranges and prefix scans.
//!
//! An index is derived from this core's data, and is never stored or sent. A keyspace with `index ordered` always has
//! one. With `index auto`, queries create it, and it goes when they stop or memory is short.
//!
//! The hash index removes entries without knowing their names. So an ordered index also holds names of deleted keys:
//! a query checks each name in the hash index, and both queries and a background sweep remove those that are stale.
//! Pending writes are not indexed; a query looks at all of them.
//!
//! Invariant: once a partition is built, an index has the name of each of its entries for which [`needs_name`] holds.

mod build;
mod key_range;
mod name_set;
mod query;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use annulus_object::Database;
use annulus_object::keyspace::{Index, KeyspaceName, Keyspaces, PREFIX_BYTES_MAX};
use annulus_object::mutation::{Mutation, mutated};

use crate::disk::Disk;
use crate::engine::Engine;
use crate::format::record::{Kind, RecordRef};
use crate::index::{Entry, IndexHash};
use build::Build;
pub use key_range::KeyRange;
use name_set::NameSet;
pub use query::{NoIndex, RangeQuery};

const MINUTE_US: u64 = 60_000_000;
/// The automatic indexes of a core, and the prefixes whose scans it counts.
const AUTOMATIC_MAX: usize = 64;
/// So many scans of a prefix within this time create an automatic index.
const SCANS_MIN: usize = 3;
const SCANS_WITHIN_US: u64 = 10 * MINUTE_US;
/// An automatic index is dropped after this time without a query.
const UNUSED_US: u64 = 24 * 60 * MINUTE_US;
/// An automatic index that was too large is not built again for this time.
const TOO_LARGE_US: u64 = 10 * MINUTE_US;
/// Automatic indexes leave this fraction of the memory limit free, so that they cause no refused write.
const HEADROOM_SHARE: usize = 16;

/// Whether an entry may have a value, now or after a sibling is purged.
fn needs_name(entry: &Entry) -> bool {
    !entry.is_gone() && !entry.is_only_tombstone()
}

/// The state of an ordered index, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderedState {
    /// It serves queries.
    Ready,
    /// Some partitions have yet to be read.
    Building,
    /// The build waits because the memory limit is reached.
    OutOfMemory,
    /// The build cannot read the name of a key.
    Unreadable,
    /// An automatic index that was dropped for lack of memory.
    TooLarge,
}

/// The figures of one core's ordered index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderedStatus {
    /// Its database and prefix.
    pub name: KeyspaceName,
    /// Whether queries created it, rather than a policy.
    pub is_automatic: bool,
    /// Its state.
    pub state: OrderedState,
    /// The partitions that are built.
    pub built: usize,
    /// The partitions of the core.
    pub partitions: usize,
    /// Its names, including those of deleted keys that the sweep has not reached.
    pub keys: usize,
    /// Its memory.
    pub bytes: usize,
}

struct OrderedIndex {
    name: KeyspaceName,
    /// The keyspaces with `index hash` inside the prefix. The index leaves out their keys.
    excluded: Vec<KeyspaceName>,
    is_automatic: bool,
    is_too_large: bool,
    /// The time of the last query, or since when it is too large.
    used_us: u64,
    /// The keys, without the prefix.
    names: NameSet,
    unbuilt: BTreeSet<u16>,
    /// The index existed when the build began its current partition.
    is_in_pass: bool,
    /// The name at which the sweep continues, and the number of names that it has yet to check.
    sweep_from: Vec<u8>,
    unswept: usize,
    /// Insertions since the last tick.
    inserted: usize,
}

/// Whether all keys with `prefix` in `database` have the prefix `outer`.
fn is_inside(database: Database, prefix: &[u8], outer: &KeyspaceName) -> bool {
    database == outer.database() && prefix.starts_with(outer.prefix())
}

fn keyspaces_with(table: &Keyspaces, index: Index) -> impl Iterator<Item = KeyspaceName> {
    table.list().iter().filter(move |keyspace| keyspace.policy.index == index).map(|keyspace| keyspace.name)
}

fn excluded_from(table: &Keyspaces, name: &KeyspaceName) -> Vec<KeyspaceName> {
    keyspaces_with(table, Index::Hash).filter(|inner| is_inside(inner.database(), inner.prefix(), name)).collect()
}

/// The prefix of the automatic index for a range: the common one up to its first colon or hash tag, else none, but at
/// least that of its keyspace.
fn automatic_name(table: &Keyspaces, range: &KeyRange) -> KeyspaceName {
    let common = range.common_prefix();
    let separator = common.iter().take(PREFIX_BYTES_MAX).position(|byte| matches!(byte, b':' | b'{'));
    let of_keyspace = table.find_in(range.database, common).map_or(0, |at| table.list()[at].name.prefix().len());
    let length = separator.map_or(0, |at| at + 1).max(of_keyspace);
    KeyspaceName::new(range.database, &common[..length]).expect("both lengths are bounded")
}

impl OrderedIndex {
    fn new(name: KeyspaceName, table: &Keyspaces, partitions: Range<u16>, now_us: u64) -> Self {
        Self {
            name,
            excluded: excluded_from(table, &name),
            is_automatic: !keyspaces_with(table, Index::Ordered).any(|ordered| ordered == name),
            is_too_large: false,
            used_us: now_us,
            names: NameSet::new(),
            unbuilt: partitions.collect(),
            is_in_pass: false,
            sweep_from: Vec::new(),
            unswept: 0,
            inserted: 0,
        }
    }

    /// Whether the index has all keys of a nonempty range, once it is built.
    fn covers(&self, range: &KeyRange) -> bool {
        !self.is_too_large
            && is_inside(range.database, range.common_prefix(), &self.name)
            && !self.excluded.iter().any(|inner| range.overlaps(inner.prefix()))
    }

    fn is_building(&self) -> bool {
        !self.unbuilt.is_empty()
    }

    /// Adds a key, if it belongs to this index.
    fn add(&mut self, database: Database, key: &[u8], partition: u16) {
        let is_excluded = || self.excluded.iter().any(|inner| key.starts_with(inner.prefix()));
        if is_inside(database, key, &self.name) && !self.is_too_large && !is_excluded() {
            self.names.insert(&key[self.name.prefix().len()..], partition);
            self.inserted += 1;
        }
    }
}

/// A core's ordered indexes.
#[derive(Default)]
pub(crate) struct OrderedIndexes {
    indexes: Vec<OrderedIndex>,
    build: Build,
    /// Prefixes without an index and the times of their scans, oldest first.
    scans: VecDeque<(KeyspaceName, u64)>,
    /// The number of keys if none was deleted since the last tick.
    expected_keys: usize,
    /// The memory of all indexes. Every new key is checked against the limit, so the sum is kept.
    memory_bytes: usize,
}

impl OrderedIndexes {
    #[inline]
    pub(crate) fn is_in_use(&self) -> bool {
        !self.indexes.is_empty()
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn recount_memory(&mut self) {
        let names: usize = self.indexes.iter().map(|index| index.names.memory_bytes()).sum();
        self.memory_bytes = names + self.build.memory_bytes();
    }

    fn add(&mut self, record: &RecordRef<'_>, takes: impl Fn(&OrderedIndex) -> bool) {
        let Some((database, key)) = Database::split_user_key(record.key()) else { return };
        for index in self.indexes.iter_mut().filter(|index| takes(index)) {
            index.add(database, key, record.partition());
        }
        self.recount_memory();
    }
}

impl<D: Disk> Engine<D> {
    /// Adds the name of a record to the ordered indexes. Call it before the record enters the hash index.
    #[inline]
    pub(crate) fn index_name(&mut self, record: &RecordRef<'_>) {
        if self.ordered.is_in_use() {
            self.add_name(record);
        }
    }

    fn add_name(&mut self, record: &RecordRef<'_>) {
        let (partition, hash) = (record.partition(), IndexHash::of(record.hash()));
        if record.kind() == Kind::Tombstone || self.partitions.is_hints(partition) {
            return;
        }
        let old = self.keydir.index.get(partition, hash);
        self.ordered.expected_keys += usize::from(old.is_none_or(|old| old.is_tombstone()));
        // The build may miss a record that moves while it reads.
        if self.ordered.build.note_found(partition, hash) || !old.as_ref().is_some_and(needs_name) {
            self.ordered.add(record, |index| !(mutated(Mutation::BuildMissesWrite) && index.is_building()));
        }
    }

    /// Creates and drops indexes as a new table of keyspaces demands. An index that keeps its keys keeps its names.
    pub(crate) fn follow_index_policies(&mut self) {
        let (table, indexes) = (&*self.keyspaces.table, &mut self.ordered.indexes);
        indexes.retain_mut(|index| {
            let policy = table.policy_at(table.find_in(index.name.database(), index.name.prefix()));
            let was_automatic = index.is_automatic;
            index.is_automatic = !keyspaces_with(table, Index::Ordered).any(|name| name == index.name);
            if !was_automatic {
                index.used_us = self.now_us;
            }
            let is_replaced = policy.index == Index::Ordered && (index.is_automatic || index.is_too_large);
            policy.index != Index::Hash && !is_replaced && index.excluded == excluded_from(table, &index.name)
        });
        for name in keyspaces_with(table, Index::Ordered) {
            if indexes.iter().all(|index| index.name != name) {
                indexes.push(OrderedIndex::new(name, table, self.partitions.owned(), self.now_us));
            }
        }
        self.ordered.recount_memory();
        self.continue_index_build();
    }

    /// Counts the start of a scan over a nonempty range. Repeated scans create an automatic index.
    pub fn note_prefix_scan(&mut self, range: &KeyRange) {
        if self.ordered.indexes.iter().any(|index| index.covers(range)) {
            return;
        }
        let (name, now_us) = (automatic_name(&self.keyspaces.table, range), self.now_us);
        let scans = &mut self.ordered.scans;
        scans.retain(|(_, at_us)| now_us.saturating_sub(*at_us) < SCANS_WITHIN_US);
        if scans.len() == AUTOMATIC_MAX * SCANS_MIN {
            scans.pop_front();
        }
        scans.push_back((name, now_us));
        if scans.iter().filter(|(scanned, _)| *scanned == name).count() >= SCANS_MIN {
            scans.retain(|(scanned, _)| *scanned != name);
            // Without an index the scans read every key.
            let _ = self.create_automatic_index(range);
        }
    }

    /// Creates the automatic index for a nonempty range that no index covers, and returns its position.
    fn create_automatic_index(&mut self, range: &KeyRange) -> Result<usize, NoIndex> {
        let (table, indexes) = (&*self.keyspaces.table, &mut self.ordered.indexes);
        let name = automatic_name(table, range);
        let own = table.find_in(range.database, range.common_prefix()).map(|at| &table.list()[at]);
        let own = own.filter(|keyspace| keyspace.policy.index == Index::Hash).map(|keyspace| keyspace.name);
        let inner = || excluded_from(table, &name).into_iter().find(|inner| range.overlaps(inner.prefix()));
        if let Some(keyspace) = own.or_else(inner) {
            return Err(NoIndex::Disabled(keyspace));
        }
        if indexes.iter().any(|index| index.name == name) {
            return Err(NoIndex::TooLarge(name));
        }
        if indexes.iter().filter(|index| index.is_automatic).count() >= AUTOMATIC_MAX {
            return Err(NoIndex::TooMany(name));
        }
        tracing::info!(core = self.config.core, prefix = %name, "queries have created an automatic ordered index");
        indexes.push(OrderedIndex::new(name, table, self.partitions.owned(), self.now_us));
        self.continue_index_build();
        Ok(self.ordered.indexes.len() - 1)
    }

    /// The periodic work on the ordered indexes.
    pub(crate) fn tend_ordered_indexes(&mut self) {
        if !self.ordered.is_in_use() {
            return;
        }
        let (core, now_us) = (self.config.core, self.now_us);
        self.ordered.indexes.retain(|index| {
            let lifetime_us = if index.is_too_large { TOO_LARGE_US } else { UNUSED_US };
            let stays = !index.is_automatic || now_us.saturating_sub(index.used_us) < lifetime_us;
            if !stays && !index.is_too_large {
                tracing::info!(core, prefix = %index.name, "an automatic ordered index is dropped: it is unused");
            }
            stays
        });
        self.sweep_ordered_indexes();
        self.limit_automatic_indexes();
        self.continue_index_build();
    }

    /// Drops the largest automatic indexes, until the others fit.
    fn limit_automatic_indexes(&mut self) {
        loop {
            self.ordered.recount_memory();
            let is_short = self.memory_bytes() > self.config.memory_bytes - self.config.memory_bytes / HEADROOM_SHARE;
            let automatic = self.ordered.indexes.iter_mut().filter(|index| index.is_automatic && !index.is_too_large);
            let mut bytes = 0;
            let automatic = automatic.inspect(|index| bytes += index.names.memory_bytes());
            let largest = automatic.max_by_key(|index| index.names.memory_bytes());
            let Some(index) = largest.filter(|_| is_short || bytes > self.config.cache_bytes / 2) else { return };
            tracing::warn!(core = self.config.core, prefix = %index.name, bytes = index.names.memory_bytes(),
                "an automatic ordered index is dropped: it does not fit into half of `cache`, or `memory-limit` is nearly reached");
            (index.names, index.unbuilt) = (NameSet::new(), BTreeSet::new());
            (index.is_too_large, index.used_us) = (true, self.now_us);
        }
    }

    fn status_of(&self, index: &OrderedIndex) -> OrderedStatus {
        let state = match index {
            OrderedIndex { is_too_large: true, .. } => OrderedState::TooLarge,
            _ if !index.is_building() => OrderedState::Ready,
            _ if !self.has_memory_for_build() => OrderedState::OutOfMemory,
            _ if self.ordered.build.is_stuck() => OrderedState::Unreadable,
            _ => OrderedState::Building,
        };
        let (name, is_automatic, partitions) = (index.name, index.is_automatic, self.partitions.owned().len());
        let built = if index.is_too_large { 0 } else { partitions - index.unbuilt.len() };
        let (keys, bytes) = (index.names.len(), index.names.memory_bytes());
        OrderedStatus { name, is_automatic, state, built, partitions, keys, bytes }
    }

    /// The figures of this core's ordered indexes.
    pub fn ordered_indexes(&self) -> Vec<OrderedStatus> {
        self.ordered.indexes.iter().map(|index| self.status_of(index)).collect()
    }
}

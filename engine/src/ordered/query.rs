//! Queries on the ordered indexes, and the sweep that removes stale names. Neither reads the disk.

use annulus_object::keyspace::KeyspaceName;
use annulus_object::{Database, Version};

use super::name_set::{NameSet, Visit};
use super::{KeyRange, OrderedIndex, OrderedStatus, needs_name};
use crate::compaction::Received;
use crate::disk::Disk;
use crate::engine::{Engine, keyed_hash};
use crate::index::directory::KeyDirectory;
use crate::index::{Entry, IndexHash};
use crate::write::is_expired;

/// The names that a prefix scan may visit, and the stale ones that a query may remove. Either takes up to 50 ms.
const NAMES_MAX: usize = 1 << 18;
/// The names that a tick checks after deletes, among all indexes.
const SWEPT_PER_TICK: usize = 512;
/// It checks so many more for each new name, which keeps stale names below half of an index.
const SWEPT_PER_INSERTION: usize = 2;

/// The reason why no ordered index answers a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoIndex {
    /// The range has keys of this keyspace, whose policy is `index hash`.
    Disabled(KeyspaceName),
    /// The automatic index for this prefix does not fit into memory.
    TooLarge(KeyspaceName),
    /// The core has as many automatic indexes as it may, and none for this prefix.
    TooMany(KeyspaceName),
    /// The index lacks a partition of the query.
    Incomplete(OrderedStatus),
    /// The query has removed as many stale names of this index as it may. A repetition gets further.
    Sweeping(KeyspaceName),
}

/// A request for the first keys of a range.
pub struct RangeQuery<'a> {
    /// The range, which is not empty.
    pub range: &'a KeyRange,
    /// Selects the partitions.
    pub is_wanted: &'a dyn Fn(u16) -> bool,
    /// Begins at the greatest key.
    pub is_reverse: bool,
    /// The most keys.
    pub count: usize,
    /// A result with more bytes than this may be incomplete.
    pub bytes_max: usize,
}

/// Finds the entries for the names of one index.
struct Resolver<'a> {
    keydir: &'a KeyDirectory,
    received: &'a Received,
    hash_key: &'a [u8; 16],
    index: KeyspaceName,
    /// The key that was resolved last, and its stored name if that differs.
    key: Vec<u8>,
    stored_name: Vec<u8>,
}

impl<'a> Resolver<'a> {
    fn new(keydir: &'a KeyDirectory, received: &'a Received, hash_key: &'a [u8; 16], index: KeyspaceName) -> Self {
        Self { keydir, received, hash_key, index, key: index.prefix().to_vec(), stored_name: Vec::new() }
    }

    /// The hash and entry of a name. The error says whether the name of a key without a value stays.
    fn resolve(&mut self, name: &[u8], partition: u16) -> Result<(u128, Entry), Visit> {
        self.key.truncate(self.index.prefix().len());
        self.key.extend_from_slice(name);
        let hash = if self.index.database().stores_plainly(&self.key) {
            keyed_hash(self.hash_key, &self.key)
        } else {
            self.stored_name.clear();
            self.index.database().push_name(&self.key, &mut self.stored_name);
            keyed_hash(self.hash_key, &self.stored_name)
        };
        match self.keydir.index.get(partition, IndexHash::of(hash)).filter(needs_name) {
            Some(entry) => Ok((hash, entry)),
            // The names of a received batch are added before its entries.
            None if self.received.has_any_of(partition) => Err(Visit::Keep),
            None => Err(Visit::Remove),
        }
    }
}

/// Whether an entry has a value that has not expired.
fn has_value(keydir: &KeyDirectory, partition: u16, entry: &Entry, now_ms: u64) -> bool {
    if keydir.is_hidden(partition, entry.hash) {
        return false;
    }
    if !entry.has_siblings() {
        return !entry.is_tombstone() && !keydir.has_expired(partition, entry, now_ms);
    }
    let is_live = |version: &Version| !version.deletes && !is_expired(version.expires_at_ms, now_ms);
    keydir.extra_of(partition, entry).is_some_and(|extra| extra.siblings.iter().any(is_live))
}

impl OrderedIndex {
    /// The bounds of a range that this index covers, without its prefix.
    fn bounds<'a>(&self, range: &'a KeyRange) -> (&'a [u8], Option<&'a [u8]>) {
        let prefix = self.name.prefix();
        (&range.start[prefix.len()..], range.end.as_ref().and_then(|end| end.strip_prefix(prefix)))
    }
}

impl<D: Disk> Engine<D> {
    /// The position of the best index for a range, which counts as used.
    fn use_index(&mut self, range: &KeyRange) -> Option<usize> {
        assert!(!range.is_empty(), "an empty range needs no index");
        let covering = self.ordered.indexes.iter_mut().enumerate().filter(|(_, index)| index.covers(range));
        let (at, index) = covering.min_by_key(|(_, index)| (index.unbuilt.len(), index.is_automatic))?;
        index.used_us = self.now_us;
        Some(at)
    }

    /// For each data partition in turn, an upper bound of the durable keys in a nonempty range. A key counts once more
    /// for each KiB. `None` if no complete index covers the range, or if visiting all its names takes too long.
    pub fn range_sizes(&mut self, range: &KeyRange) -> Option<Vec<usize>> {
        let at = self.use_index(range)?;
        let (index, owned) = (&mut self.ordered.indexes[at], self.partitions.owned());
        let (start, end) = index.bounds(range);
        if index.is_building() || index.names.has_more_than(start, end, NAMES_MAX) {
            return None;
        }
        let mut sizes = vec![0; owned.len()];
        index.names.visit(start, end, false, &mut |name, partition| {
            sizes[usize::from(partition - owned.start)] += 1 + (name.len() >> 10);
            Visit::Keep
        });
        Some(sizes)
    }

    /// The first keys of a range that have a value, in order. Creates an automatic index if none covers the range.
    pub fn keys_in_range(&mut self, query: &RangeQuery<'_>, now_ms: u64) -> Result<Vec<Vec<u8>>, NoIndex> {
        let at = self.use_index(query.range).map_or_else(|| self.create_automatic_index(query.range), Ok)?;
        let index = &self.ordered.indexes[at];
        if index.unbuilt.iter().any(|partition| (query.is_wanted)(*partition)) {
            return Err(NoIndex::Incomplete(self.status_of(index)));
        }
        let durable = self.durable_keys_in_range(at, query, now_ms);
        self.ordered.recount_memory();
        let mut keys = durable?;
        let is_wanted = |partition| !self.partitions.is_hints(partition) && (query.is_wanted)(partition);
        for (_, write) in self.pending.iter().filter(|(_, write)| is_wanted(write.partition)) {
            let record = write.view();
            let is_shown =
                || record.is_shown(now_ms) && !record.is_hidden() && !self.flush_all.hides(record.dot().clock);
            let is_inside =
                |(database, key): &(Database, &[u8])| *database == query.range.database && query.range.contains(key);
            let key = Database::split_user_key(record.key()).filter(|key| is_inside(key) && is_shown());
            keys.extend(key.map(|(_, key)| key.to_vec()));
        }
        keys.sort_by(|one, other| if query.is_reverse { other.cmp(one) } else { one.cmp(other) });
        keys.truncate(query.count);
        Ok(keys)
    }

    /// The first keys of a range that have no pending write.
    fn durable_keys_in_range(
        &mut self,
        at: usize,
        query: &RangeQuery<'_>,
        now_ms: u64,
    ) -> Result<Vec<Vec<u8>>, NoIndex> {
        let index = &mut self.ordered.indexes[at];
        let mut resolver = Resolver::new(&self.keydir, &self.received, &self.config.hash_key, index.name);
        let (start, end) = index.bounds(query.range);
        let (mut keys, mut bytes, mut removed) = (Vec::new(), 0, 0);
        index.names.visit(start, end, query.is_reverse, &mut |name, partition| {
            if !(query.is_wanted)(partition) {
                return Visit::Keep;
            }
            let (hash, entry) = match resolver.resolve(name, partition) {
                Ok(found) => found,
                Err(stale) => {
                    removed += usize::from(stale == Visit::Remove);
                    return if removed > NAMES_MAX { Visit::Stop } else { stale };
                }
            };
            let is_hidden = self.pending.get(hash).is_some() || self.flush_all.hides(entry.clock);
            if !is_hidden && has_value(&self.keydir, partition, &entry, now_ms) {
                bytes += resolver.key.len();
                keys.push(resolver.key.clone());
            }
            if keys.len() >= query.count || bytes > query.bytes_max { Visit::Stop } else { Visit::Keep }
        });
        if removed > NAMES_MAX { Err(NoIndex::Sweeping(index.name)) } else { Ok(keys) }
    }

    /// Checks some names of each index. A delete of any key is followed by one round over all names.
    pub(super) fn sweep_ordered_indexes(&mut self) {
        let keys = self.keydir.index.live();
        let has_lost_keys = keys < std::mem::replace(&mut self.ordered.expected_keys, keys);
        let is_empty = self.keydir.index.is_empty() && self.received.is_empty();
        let share = SWEPT_PER_TICK.div_ceil(self.ordered.indexes.len().max(1));
        for index in &mut self.ordered.indexes {
            if has_lost_keys && is_empty {
                index.names = NameSet::new();
            }
            // In a cluster an expired key keeps its name until it is purged, which the number of keys does not show.
            if has_lost_keys || index.unswept == 0 && index.names.len() > keys {
                index.unswept = index.names.len();
            }
            let mut left = index.unswept.min(share + SWEPT_PER_INSERTION * std::mem::take(&mut index.inserted));
            if left == 0 {
                continue;
            }
            index.unswept -= left;
            let mut resolver = Resolver::new(&self.keydir, &self.received, &self.config.hash_key, index.name);
            let from = std::mem::take(&mut index.sweep_from);
            index.names.visit(&from, None, false, &mut |name, partition| {
                if left == 0 {
                    index.sweep_from = name.to_vec();
                    return Visit::Stop;
                }
                left -= 1;
                resolver.resolve(name, partition).err().unwrap_or(Visit::Keep)
            });
            index.unswept = (index.unswept + left).min(index.names.len());
        }
    }
}

//! The record cache: hot records of one core, within a byte budget.
//!
//! It is quick_cache's scan-resistant CLOCK-Pro over encoded records, weighted by their real memory cost. A large cache
//! is sharded by key hash: one table for gigabytes would block the core for a fifth of a second when it grows or is
//! first touched.
//!
//! The cache is not authoritative. It may evict anything at any time, and does not know which version is current:
//! readers compare a record's clock with the index.
//!
//! Invariant: records, the cache's own structures and its ghost entries (recently evicted keys) together stay within
//! the capacity. Allocator rounding is counted; fragmentation after a complete change of record sizes is not.

use crate::base::keyed_hash::{BuildPassThrough, KeyedHash};
use crate::format::record::RecordRef;
use crate::index::fast_range;
use crate::memory_store::allocation_bytes;
use quick_cache::unsync::{Cache as QuickCache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use std::rc::Rc;

/// Measured overhead of one cached record: 56 bytes of slab, and up to 12 of hash table (more while that grows).
pub(crate) const CACHE_ENTRY_BYTES: usize = 80;

/// Counters in front of the bytes of an `Rc<[u8]>`.
const RC_HEADER_BYTES: usize = 2 * size_of::<usize>();
/// Assumed bytes of capacity per item, for sizing the ghost entries.
const BYTES_PER_ITEM: usize = 1024;
/// Weight of a small record, for sizing the cache's structures.
const RECORD_WEIGHT_USUAL: usize = 256;
/// Ghost entries per item of capacity.
const GHOSTS_PER_ITEM: f64 = 0.5;
/// Minimum capacity of a shard when there are several. The longest record fits.
const PART_BYTES: usize = 64 << 20;
/// A shard's table grows by doubling, which is fast at this size, up to between one and two times this many records.
const GROWN_RECORDS: usize = 2048;

type RecordCache = QuickCache<KeyedHash, Rc<[u8]>, Weigh, BuildPassThrough>;

#[derive(Clone)]
struct Weigh;

impl Weighter<KeyedHash, Rc<[u8]>> for Weigh {
    #[inline]
    fn weight(&self, _: &KeyedHash, record: &Rc<[u8]>) -> u64 {
        record_weight(record.len()) as u64
    }
}

/// A byte-bounded cache of encoded records, by keyed hash.
pub(crate) struct Cache {
    /// Empty while the cache is off: it is suspended, or its capacity is too small for anything.
    parts: Vec<CacheShard>,
    capacity_bytes: usize,
    hits: u64,
    misses: u64,
}

/// The records of one hash range.
struct CacheShard {
    records: RecordCache,
    capacity_bytes: usize,
    /// At this many records the shard reserves its full table. Each shard does so at a different count.
    reserves_at: Option<usize>,
}

impl CacheShard {
    fn new(capacity_bytes: usize, reserves_at: usize) -> CacheShard {
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(capacity_bytes / BYTES_PER_ITEM)
            .ghost_allocation(GHOSTS_PER_ITEM)
            .weight_capacity((capacity_bytes - ghost_bytes(capacity_bytes)) as u64)
            .build()
            .expect("capacity and estimate are given");
        let records =
            QuickCache::with_options(options, Weigh, BuildPassThrough::default(), DefaultLifecycle::default());
        CacheShard { records, capacity_bytes, reserves_at: Some(reserves_at) }
    }

    #[inline]
    fn insert(&mut self, hash: u128, record: Rc<[u8]>) {
        if let Some(count) = self.reserves_at.take_if(|count| self.records.len() >= *count) {
            self.records.reserve((self.capacity_bytes / RECORD_WEIGHT_USUAL).saturating_sub(count));
        }
        self.records.insert(KeyedHash::new(hash), record);
    }
}

impl Cache {
    /// A cache that takes at most `capacity_bytes` of memory; 0 switches it off.
    #[must_use]
    pub(crate) fn new(capacity_bytes: usize) -> Cache {
        Cache { parts: Cache::build(capacity_bytes), capacity_bytes, hits: 0, misses: 0 }
    }

    /// The record of the key, if it is cached; counts as a hit or a miss.
    #[must_use]
    #[inline]
    pub(crate) fn get(&mut self, hash: u128) -> Option<&Rc<[u8]>> {
        let found = self.parts.get(self.part_of(hash))?.records.get(&KeyedHash::new(hash));
        match found {
            Some(_) => self.hits += 1,
            None => self.misses += 1,
        }
        found
    }

    /// Caches a copy of `record`, unless it is cached already. Counts neither as a hit nor as a miss.
    pub(crate) fn keep(&mut self, hash: u128, record: &RecordRef<'_>) {
        let Some(part) = self.parts.get(self.part_of(hash)) else { return };
        let cached = part.records.get(&KeyedHash::new(hash));
        if cached.is_none_or(|cached| RecordRef::checked_before(cached).dot() != record.dot()) {
            self.insert(hash, Rc::from(record.bytes()));
        }
    }

    /// Caches `record` for the key in place of an older one. A record larger than the cache is not kept, but still
    /// evicts the older one.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u128, record: Rc<[u8]>) {
        let number = self.part_of(hash);
        if let Some(part) = self.parts.get_mut(number) {
            part.insert(hash, record);
        }
    }

    /// Drops everything and frees the memory; the counters are kept.
    pub(crate) fn clear(&mut self) {
        if !self.parts.is_empty() {
            self.resume();
        }
    }

    /// Drops everything, and keeps no record until the cache is resumed.
    pub(crate) fn suspend(&mut self) {
        self.parts = Vec::new();
    }

    /// Begins again without records.
    pub(crate) fn resume(&mut self) {
        self.parts = Cache::build(self.capacity_bytes);
    }

    /// Bytes of memory in use, including the share reserved for ghost entries.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.records.weight() as usize + ghost_bytes(part.capacity_bytes)).sum()
    }

    /// The upper bound of [`Cache::bytes`].
    #[must_use]
    pub(crate) fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// Calls of [`Cache::get`] that found a record.
    #[must_use]
    pub(crate) fn hits(&self) -> u64 {
        self.hits
    }

    /// Calls of [`Cache::get`] that found none, while the cache was on.
    #[must_use]
    pub(crate) fn misses(&self) -> u64 {
        self.misses
    }

    /// Selects the shard by one half of the hash. A shard's own table mixes in the other half.
    #[inline]
    fn part_of(&self, hash: u128) -> usize {
        fast_range(hash as u64, self.parts.len())
    }

    fn build(capacity_bytes: usize) -> Vec<CacheShard> {
        if capacity_bytes < BYTES_PER_ITEM {
            return Vec::new();
        }
        let count = (capacity_bytes / PART_BYTES).max(1);
        let part = |number| CacheShard::new(capacity_bytes / count, GROWN_RECORDS + GROWN_RECORDS * number / count);
        (0..count).map(part).collect()
    }
}

/// The cache weight of a record of `bytes`.
#[must_use]
#[inline]
pub(crate) fn record_weight(bytes: usize) -> usize {
    // Allocators ask for up to 7 bytes more for the alignment, and leave some of each page unused.
    let allocation = allocation_bytes(bytes + RC_HEADER_BYTES + 7);
    allocation + allocation / 16 + CACHE_ENTRY_BYTES
}

/// The share of the capacity reserved for ghost entries.
fn ghost_bytes(capacity_bytes: usize) -> usize {
    let ghosts = (capacity_bytes / BYTES_PER_ITEM) as f64 * GHOSTS_PER_ITEM;
    ghosts as usize * CACHE_ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    fn len(cache: &Cache) -> usize {
        cache.parts.iter().map(|part| part.records.len()).sum()
    }

    fn record(bytes: usize, fill: u8) -> Rc<[u8]> {
        vec![fill; bytes].into()
    }

    fn hash(n: u64) -> u128 {
        // Any spread will do for a table that takes hashes as they come.
        u128::from(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)) | u128::from(n) << 64
    }

    #[test]
    fn records_come_back_until_they_are_replaced() {
        let mut cache = Cache::new(1 << 20);
        cache.insert(hash(1), record(100, 1));
        cache.insert(hash(2), record(200, 2));
        cache.insert(hash(1), record(300, 3));
        assert_eq!(cache.get(hash(1)).map(|record| (record.len(), record[0])), Some((300, 3)));
        assert!(cache.get(hash(3)).is_none());
        assert_eq!((cache.hits(), cache.misses(), len(&cache)), (1, 1, 2));
        cache.clear();
        assert!(len(&cache) == 0 && cache.get(hash(1)).is_none());
    }

    #[test]
    fn bytes_stay_within_the_capacity() {
        for capacity in [2_000, 64 << 10, 1 << 20] {
            let mut cache = Cache::new(capacity);
            for n in 0..20_000 {
                cache.insert(hash(n), record(n as usize * 7 % 1500, 0));
                assert!(cache.bytes() <= capacity);
            }
            assert!(len(&cache) > 0);
            assert!(capacity < 64 << 10 || cache.bytes() > capacity / 10 * 9);
        }
    }

    #[test]
    fn a_large_cache_takes_its_room_a_part_at_a_time() {
        let mut cache = Cache::new(1 << 30);
        let reserved = |cache: &Cache| cache.parts.iter().filter(|part| part.reserves_at.is_none()).count();
        let records = 2 * GROWN_RECORDS as u64 * 16 + 1000;
        let mut moments = Vec::new();
        for n in 0..records {
            cache.insert(hash(n), record(8, 0));
            moments.resize(reserved(&cache), n);
        }
        assert!(moments.len() == 16 && moments[0] > records / 3, "{moments:?}");
        assert!(moments[15] - moments[0] > records / 3, "{moments:?}");
        assert!((0..records).all(|n| cache.get(hash(n)).is_some()));
    }

    #[test]
    fn a_record_larger_than_the_cache_only_removes_the_older_one() {
        let mut cache = Cache::new(64 << 10);
        cache.insert(hash(1), record(100, 1));
        cache.insert(hash(1), record(100 << 10, 1));
        assert!(cache.get(hash(1)).is_none() && len(&cache) == 0);
    }

    #[test]
    fn without_capacity_the_cache_is_off() {
        let mut cache = Cache::new(0);
        cache.insert(hash(1), record(1, 1));
        assert!(cache.get(hash(1)).is_none());
        assert_eq!((cache.bytes(), len(&cache), cache.hits(), cache.misses()), (0, 0, 0, 0));
        cache.clear();
    }
}

//! The objects that a core's clients have written lately to keys with `conflicts merge`: see `read_your_writes`.
//!
//! A key has several objects if their coordinators had not seen each other's writes. The cache does not merge them, so each
//! leaves when its own write is old. Over the budget, the oldest writes leave first.
//!
//! Invariant: every object is, byte for byte, that of an acknowledged write (rule S3).

use std::collections::{BTreeMap, BTreeSet};

use annulus_object::{Actor, Clock, Dot, ObjectView};
use smallvec::SmallVec;

use super::own_writes::checked_until_ms;

/// The budget is one part in so many of the core's memory limit.
const MEMORY_SHARE: u64 = 64;
/// The memory of an entry in both trees, whose nodes are at least half full.
const ENTRY_BYTES: usize = 192;

#[derive(Debug)]
pub(super) struct CachedObject {
    bytes: Box<[u8]>,
    /// When its write was acknowledged, on the steady clock.
    pub(super) written_us: u64,
}

impl CachedObject {
    pub(super) fn view(&self) -> ObjectView<'_> {
        ObjectView::checked_before(&self.bytes)
    }
}

#[derive(Debug)]
pub(in crate::shard) struct CartCache {
    /// By the key's hash and the write's dot.
    objects: BTreeMap<(u128, Dot), CachedObject>,
    by_age: BTreeSet<(Dot, u128)>,
    bytes: usize,
    budget_bytes: usize,
}

impl CartCache {
    pub(super) fn new(memory_limit_bytes: u64) -> Self {
        let budget_bytes = usize::try_from(memory_limit_bytes / MEMORY_SHARE).unwrap_or(usize::MAX);
        Self { objects: BTreeMap::new(), by_age: BTreeSet::new(), bytes: 0, budget_bytes }
    }

    #[cfg(feature = "testing")]
    pub(in crate::shard) fn disable(&mut self) {
        *self = Self::new(0);
    }

    pub(in crate::shard) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The objects of a key, with the dots of their writes.
    pub(super) fn of(&self, hash: u128) -> impl Iterator<Item = (Dot, &CachedObject)> {
        let from_key = self.objects.range((hash, Dot::new(Clock::ZERO, Actor::from_raw(0)))..);
        from_key.take_while(move |((other, _), _)| *other == hash).map(|((_, dot), object)| (*dot, object))
    }

    /// Whether one of a key's objects holds or replaces a write.
    pub(super) fn covers(&self, hash: u128, dot: Dot) -> bool {
        self.of(hash).any(|(_, object)| object.view().context().covers(dot))
    }

    /// Adds an object in place of those whose writes it covers.
    pub(super) fn insert(&mut self, hash: u128, object: ObjectView<'_>, now_us: u64) {
        let Some(dot) = object.latest().map(|latest| latest.dot) else { return };
        let bytes = ENTRY_BYTES + object.bytes().len();
        if bytes > self.budget_bytes || self.covers(hash, dot) {
            return;
        }
        let older = self.of(hash).map(|(older, _)| older);
        for covered in older.filter(|older| object.context().covers(*older)).collect::<SmallVec<[Dot; 2]>>() {
            self.remove(hash, covered);
        }
        self.objects.insert((hash, dot), CachedObject { bytes: object.bytes().into(), written_us: now_us });
        self.by_age.insert((dot, hash));
        self.bytes += bytes;
        while self.bytes > self.budget_bytes
            && let Some(&(oldest, hash)) = self.by_age.first()
        {
            self.remove(hash, oldest);
        }
    }

    /// Drops the writes that no read has to show any more.
    pub(super) fn expire(&mut self, now_ms: u64, flushed_to: Clock) {
        while let Some(&(oldest, hash)) = self.by_age.first()
            && (checked_until_ms(oldest) <= now_ms || oldest.clock <= flushed_to)
        {
            self.remove(hash, oldest);
        }
    }

    fn remove(&mut self, hash: u128, dot: Dot) {
        let object = self.objects.remove(&(hash, dot)).expect("an entry is in both trees");
        self.by_age.remove(&(dot, hash));
        self.bytes -= ENTRY_BYTES + object.bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::{Context, SiblingRef, encode_object};

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn dot(ms: u64, node: u64) -> Dot {
        Dot::new(Clock::from_unix_ms(NOW_MS + ms, 0), Actor::new(node, 1))
    }

    fn write(cache: &mut CartCache, hash: u128, dot: Dot, value_bytes: usize) {
        let (context, value) = (Context::from_parts(Clock::ZERO, [(dot.actor, dot.clock)]), vec![0; value_bytes]);
        let mut bytes = Vec::new();
        encode_object(&context, [SiblingRef { value: Some(&value), ..SiblingRef::tombstone(dot) }], &mut bytes);
        cache.insert(hash, ObjectView::checked_before(&bytes), 0);
    }

    fn dots(cache: &CartCache, hash: u128) -> Vec<Dot> {
        cache.of(hash).map(|(dot, _)| dot).collect()
    }

    #[test]
    fn concurrent_writes_stay_until_they_are_flushed_or_old() {
        let mut cache = CartCache::new(1 << 30);
        for written in [dot(1, 1), dot(2, 2), dot(4, 1), dot(3, 1)] {
            write(&mut cache, 7, written, 10);
        }
        assert_eq!((dots(&cache, 6), dots(&cache, 7)), (vec![], vec![dot(2, 2), dot(4, 1)]));
        cache.expire(NOW_MS, dot(2, 2).clock);
        assert_eq!(dots(&cache, 7), [dot(4, 1)]);
        cache.expire(checked_until_ms(dot(4, 1)), Clock::ZERO);
        assert_eq!(cache.bytes(), 0);
    }

    #[test]
    fn the_newest_writes_stay_within_the_budget() {
        let mut cache = CartCache::new(MEMORY_SHARE * 4000);
        for number in 0..10 {
            write(&mut cache, number.into(), dot(number, 1), 1000);
            assert!(cache.bytes() <= 4000);
        }
        write(&mut cache, 10, dot(10, 1), 4000);
        let kept: Vec<u128> = (0..=10).filter(|hash| !dots(&cache, *hash).is_empty()).collect();
        assert_eq!(kept, [7, 8, 9]);
    }
}

//! The ids of the latest keyspace events, in two generations.

use std::collections::HashSet;

/// An id is remembered for at least this long, or while so many others follow. An expired value is purged sooner than that.
const GENERATION_US: u64 = 20_000_000;
const GENERATION_IDS: usize = 200_000;

#[derive(Default)]
pub(in crate::shard) struct RecentIds {
    newer: HashSet<u64>,
    older: HashSet<u64>,
    newer_since_us: u64,
}

impl RecentIds {
    /// Returns whether the id is new.
    pub(super) fn insert(&mut self, id: u64, now_us: u64) -> bool {
        self.age(now_us);
        !self.older.contains(&id) && self.newer.insert(id)
    }

    /// Drops the older generation when the newer one is complete.
    pub(in crate::shard) fn age(&mut self, now_us: u64) {
        if self.newer.len() >= GENERATION_IDS || now_us >= self.newer_since_us + GENERATION_US {
            self.older = std::mem::take(&mut self.newer);
            self.newer_since_us = now_us;
        }
    }

    pub(in crate::shard) fn bytes(&self) -> usize {
        (self.newer.capacity() + self.older.capacity()) * (size_of::<u64>() + 1)
    }
}

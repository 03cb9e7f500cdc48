//! A table of keys with a timer each, ordered by partition, that knows its memory and which entry to drop (rule C4).

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Key;

use super::read_version::NEVER;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::{Core, quarter_of_memory};
use crate::shard::execution::owned_key::OwnedKey;

/// The most entries that leave a table in one event-loop iteration by expiry or for room.
pub(super) const DROPS_MAX: usize = 8192;

/// A key's partition and hash.
pub(super) type KeyId = (u16, u128);

pub(super) fn id_of(key: &Key<'_>) -> KeyId {
    (key.partition, key.hash)
}

pub(super) trait Entry {
    fn heap_bytes(&self) -> usize {
        0
    }

    fn expires_at_ms(&self) -> u64 {
        NEVER
    }
}

pub(super) struct Table<T> {
    entries: BTreeMap<KeyId, (Box<[u8]>, T)>,
    timers: BTreeSet<(u64, KeyId)>,
    bytes: usize,
    /// Goes round the table. Hashes are random, so this is random eviction.
    eviction_cursor: KeyId,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), timers: BTreeSet::new(), bytes: 0, eviction_cursor: (0, 0) }
    }
}

impl<T: Entry> Table<T> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        // The nodes of a B-tree are about two thirds full.
        let nodes = self.len() * size_of::<(KeyId, Box<[u8]>, T)>() + self.timers.len() * size_of::<(u64, KeyId)>();
        self.bytes + nodes * 3 / 2
    }

    pub(super) fn get(&self, key: &Key<'_>) -> Option<&T> {
        self.entries.get(&id_of(key)).map(|(_, entry)| entry)
    }

    pub(super) fn insert(&mut self, key: &Key<'_>, entry: T) {
        self.bytes += key.bytes.len() + entry.heap_bytes();
        if entry.expires_at_ms() != NEVER && !mutated(Mutation::ExpiryNotInvalidated) {
            self.timers.insert((entry.expires_at_ms(), id_of(key)));
        }
        let old = self.entries.insert(id_of(key), (key.bytes.into(), entry));
        assert!(old.is_none(), "an entry is removed before it is changed");
    }

    pub(super) fn remove(&mut self, key: &Key<'_>) -> Option<T> {
        let (name, entry) = self.entries.remove(&id_of(key))?;
        self.bytes -= name.len() + entry.heap_bytes();
        self.timers.remove(&(entry.expires_at_ms(), id_of(key)));
        Some(entry)
    }

    /// Lets `keep` change or reject each entry of a table without timers.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) {
        assert!(self.timers.is_empty(), "a timer needs its entry");
        self.bytes = 0;
        self.entries.retain(|_, (name, entry)| {
            let is_kept = keep(entry);
            self.bytes += if is_kept { name.len() + entry.heap_bytes() } else { 0 };
            is_kept
        });
    }

    /// The keys of a partition whose entries pass a test.
    pub(super) fn select(&self, partition: u16, mut test: impl FnMut(&Key<'_>, &T) -> bool) -> Vec<OwnedKey> {
        let entries = self.entries.range((partition, 0)..=(partition, u128::MAX));
        let keys = entries.map(|(&(partition, hash), (name, entry))| (Key { bytes: name, partition, hash }, entry));
        keys.filter(|(key, entry)| test(key, entry)).map(|(key, _)| OwnedKey::of(&key)).collect()
    }

    /// A key that has expired, or any key while the table exceeds `keys_max` or a sixteenth of the core's memory.
    pub(super) fn next_to_drop(&mut self, core: &mut Core, keys_max: usize) -> Option<OwnedKey> {
        let (partition, hash) = match self.timers.first() {
            Some((at_ms, id)) if *at_ms <= core.now.unix_ms => *id,
            _ if self.len() > keys_max || self.bytes() > quarter_of_memory(&core.node) / 4 => {
                let next = self.entries.range(self.eviction_cursor..).next();
                self.eviction_cursor = *next.or(self.entries.first_key_value())?.0;
                core.counts.add(Metric::TrackingEvictions, 1);
                self.eviction_cursor
            }
            _ => return None,
        };
        Some(OwnedKey::of(&Key { bytes: &self.entries[&(partition, hash)].0, partition, hash }))
    }
}

/// The partitions of a core.
pub(super) fn own_partitions(core: &Core) -> std::ops::Range<u16> {
    let owned = core.map.owned(core.number);
    let [start, end] = [owned.start, owned.end].map(|it| u16::try_from(it).expect("partitions are at most 16384"));
    start..end
}

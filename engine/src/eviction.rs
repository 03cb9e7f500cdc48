//! Eviction for a cache: first in, first out by the clock of a key's last write, which approximates Redis'
//! `allkeys-lrm` (least recently modified). LRU would let each replica evict other keys, and an evicted tombstone or
//! value would then uncover the older value of a stale replica.
//!
//! Each partition has an *eviction horizon*: a version at or below that clock is dead, tombstones and hints included.
//! A version has a higher clock than all that it has replaced, so a replaced value never outlives its successor on a
//! replica that knows the horizon. Replicas share horizons, and the highest counts.
//!
//! A store at its memory limit samples the clocks of its entries, and picks the one below which about 1/32 of them lie.
//! It then raises the horizons to that clock, one partition at a time as writes need room.
//!
//! A rewrite, such as INCR or EXPIRE in a cluster, keeps the birth of its value, and may have missed a later SET. So
//! its value is dead once the horizon passes its *birth*. It becomes a tombstone with the same dot, as at an expiry.
//!
//! Invariants: a horizon never falls, and every new dot is above it. A data partition has no version at or below its
//! horizon. A store that does not evict has no horizon.

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::{Clock, Dot, ObjectView, SiblingRef, Write, encode_object, lww};

use crate::Refusal;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::{self, RecordRef};
use crate::hints::home_of;
use crate::index::{Entry, Flags, Place};
use crate::memory_store::MemoryStore;
use crate::partitions::Partitions;
use crate::removals::RemovalCause;
use crate::write::merge::fields_of;

/// The entries whose clocks choose the target of a pass.
const SAMPLES: usize = 1024;
/// A pass evicts one in so many entries. Each eviction then costs as many steps of an index scan.
const PASS_SHARE: usize = 32;
/// Defragmentation passes over all partitions while one in so many bytes is evicted.
const HOLE_SHARE: usize = 64;
/// An upper estimate of a key's memory beside its name and value.
const ENTRY_BYTES: usize = 256;
/// The most bytes that a tick frees, when memory outside the store has grown.
const TICK_BYTES: usize = 1 << 20;
/// A cache leaves this share of its limit to the allocator's overhead and to network buffers.
const RESERVE_SHARE: usize = 16;
/// A command on a value of this size holds up to so many copies of it. A cache leaves room for them too, up to this share.
const LARGE_VALUE_BYTES: usize = 1 << 20;
const LARGE_VALUE_COPIES: usize = 8;
const LARGE_VALUE_SHARE: usize = 4;
/// In a full cache, one in so many entries may be a spare hint.
const SPARE_HINT_SHARE: usize = 32;

/// A store's eviction horizons, and the pass that raises them.
pub(crate) struct Eviction {
    pub(crate) is_enabled: bool,
    /// By the slot of a data partition.
    horizons: Vec<Clock>,
    /// The clock up to which the current pass evicts.
    target: Clock,
    /// The partitions that the pass has yet to visit, the next one last.
    unvisited: Vec<u16>,
    evicted_keys: u64,
    /// The room for copies of the largest value. It is given up when a pass has reached `copy_clock`, and evicts that value.
    copy_bytes: usize,
    copy_clock: Clock,
    /// The partitions that the current pass of defragmentation has yet to visit, and whether it has records to move.
    undefragmented: Vec<u16>,
    is_fragmented: bool,
}

impl Eviction {
    pub(crate) fn new(partitions: &Partitions) -> Self {
        let horizons = vec![Clock::ZERO; partitions.owned().len()];
        Self {
            is_enabled: false,
            horizons,
            target: Clock::ZERO,
            unvisited: Vec::new(),
            evicted_keys: 0,
            copy_bytes: 0,
            copy_clock: Clock::ZERO,
            undefragmented: Vec::new(),
            is_fragmented: false,
        }
    }
}

impl<D: Disk> Engine<D> {
    /// Makes the store a cache: it evicts at its memory limit. It must have memory durability (asserted).
    pub fn enable_eviction(&mut self) {
        assert!(self.is_memory(), "a store on a disk never evicts");
        self.eviction.is_enabled = true;
        if self.keydir.index.is_empty() {
            self.memory_store = MemoryStore::new(true);
        }
    }

    /// Whether the store is a cache.
    #[inline]
    pub fn evicts(&self) -> bool {
        self.eviction.is_enabled
    }

    /// The number of keys with a value that were evicted, for this store's limit or another replica's.
    pub fn evicted_keys(&self) -> u64 {
        self.eviction.evicted_keys
    }

    /// The eviction horizon of a data partition. Zero until something of it is evicted, and for other cores' partitions.
    #[inline]
    pub fn eviction_horizon(&self, partition: u16) -> Clock {
        let is_known = self.evicts() && self.partitions.owned().contains(&partition);
        if is_known { self.eviction.horizons[self.partitions.slot(partition)] } else { Clock::ZERO }
    }

    /// Adopts another node's eviction horizon, if it is higher. A store that is no cache ignores it: one wrong setting
    /// must not erase durable data.
    pub fn raise_eviction_horizon(&mut self, partition: u16, horizon: Clock) {
        let may_evict = self.evicts() || mutated(Mutation::DiskTakesHorizon);
        if may_evict && self.partitions.owned().contains(&partition) && horizon > self.eviction_horizon(partition) {
            self.evict_partition(partition, horizon);
        }
    }

    /// Whether there is room for a hint that counts towards no quorum. With a node down, such hints would take a third
    /// of a cache.
    pub fn takes_spare_hint(&self) -> bool {
        let hints = || self.partitions.hints().map(|partition| self.keydir.index.len_in(partition)).sum::<usize>();
        !self.evicts()
            || self.memory_bytes() < self.config.memory_bytes / 2
            || hints() * SPARE_HINT_SHARE < self.keydir.index.len()
    }

    /// Whether a write can make room for itself.
    #[inline]
    pub(crate) fn can_evict(&self) -> bool {
        self.evicts() && !self.keydir.index.is_empty()
    }

    /// A longer value would displace most of a cache.
    #[inline]
    pub(crate) fn cached_value_bytes_max(&self) -> usize {
        if self.evicts() { self.config.memory_bytes / 2 } else { usize::MAX }
    }

    /// As [`Engine::make_room_for_key`], for a client's value, which may be too long.
    #[inline]
    pub(crate) fn make_room_for_value(&mut self, key: &Key<'_>, value: &[u8]) -> Result<(), Refusal> {
        if value.len() > self.cached_value_bytes_max() {
            return Err(Refusal::TooLarge { bytes: value.len(), max: self.cached_value_bytes_max() });
        }
        self.make_room_for_key(key.bytes.len() + value.len());
        Ok(())
    }

    /// As [`Engine::make_room`], for one key. A large value also gets room for its copies.
    #[inline]
    pub(crate) fn make_room_for_key(&mut self, bytes: usize) {
        if self.evicts() && bytes >= LARGE_VALUE_BYTES {
            self.reserve_copies(bytes);
        }
        self.make_room(bytes);
    }

    #[cold]
    fn reserve_copies(&mut self, value_bytes: usize) {
        let bytes = (LARGE_VALUE_COPIES * value_bytes).min(self.config.memory_bytes / LARGE_VALUE_SHARE);
        if 2 * bytes >= self.eviction.copy_bytes {
            self.eviction.copy_bytes = self.eviction.copy_bytes.max(bytes);
            self.eviction.copy_clock = self.clock();
            self.evict_down_to(self.cache_bytes_max(), bytes);
        }
    }

    /// Evicts until `bytes` more fit. Far above the limit it frees only twice as much, so that no write waits long.
    /// Call it before the key is looked up.
    #[inline]
    pub(crate) fn make_room(&mut self, bytes: usize) {
        if self.evicts() {
            let bytes = bytes + ENTRY_BYTES;
            self.evict_down_to(self.cache_bytes_max().saturating_sub(bytes), 2 * bytes);
        }
    }

    /// The memory at which a cache evicts.
    #[inline]
    fn cache_bytes_max(&self) -> usize {
        self.config.memory_bytes - self.config.memory_bytes / RESERVE_SHARE - self.eviction.copy_bytes
    }

    /// Evicts without a write.
    pub(crate) fn evict_on_tick(&mut self) {
        if self.evicts() {
            self.evict_down_to(self.cache_bytes_max(), TICK_BYTES);
        }
    }

    fn evict_down_to(&mut self, limit_bytes: usize, freed_bytes_max: usize) {
        let mut used = self.memory_bytes();
        let goal = limit_bytes.max(used.saturating_sub(freed_bytes_max));
        while used > goal && self.can_evict() {
            match self.eviction.unvisited.pop() {
                None => self.begin_eviction_pass(),
                // The horizon of a partition that is not stored here would evict its keys on its replicas.
                Some(partition) if self.keydir.index.len_in(partition) == 0 => continue,
                Some(partition) if self.partitions.is_hints(partition) => self.evict_hints(partition),
                Some(partition) => self.evict_partition(partition, self.eviction.target),
            }
            used = self.memory_bytes();
        }
    }

    /// Samples each partition in proportion to its size. Hash order does not depend on clocks, so its first entries are
    /// a random sample. The target is the clock of an entry, so every pass evicts one.
    fn begin_eviction_pass(&mut self) {
        let index = &self.keydir.index;
        let (mut clocks, mut entries) = (Vec::with_capacity(SAMPLES), 0);
        for partition in self.partitions.all() {
            entries += index.len_in(partition);
            let wanted = (entries * SAMPLES.min(index.len()) / index.len()).saturating_sub(clocks.len());
            if wanted > 0 {
                index.scan(partition, 0, wanted, |entry| clocks.push(entry.clock));
            }
        }
        if self.eviction.target == Clock::ZERO {
            let (core, keys) = (self.config.core, self.keys());
            tracing::info!(core, keys, "the memory limit is reached: the least recently written keys are evicted");
        }
        let rank = clocks.len() / PASS_SHARE;
        self.eviction.target = *clocks.select_nth_unstable(rank).1;
        if self.eviction.target > self.eviction.copy_clock {
            self.eviction.copy_bytes = 0;
        }
        self.eviction.unvisited = self.partitions.all().collect();
        self.eviction.unvisited.reverse();
    }

    /// Raises the horizon of a data partition to at least `clock`, and removes all that is dead.
    fn evict_partition(&mut self, partition: u16, clock: Clock) {
        let slot = self.partitions.slot(partition);
        let horizon = self.eviction.horizons[slot].max(clock);
        self.eviction.horizons[slot] = horizon;
        if !mutated(Mutation::StampBelowHorizon) {
            self.dots.clock.observe(horizon);
        }
        let bytes_before = self.memory_store.bytes();
        let (keys_before, mut affected) = (self.keydir.shown_keys_in(partition), Vec::new());
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| {
            if entry.clock <= horizon || entry.has_siblings() || entry.flags.contains(Flags::REWRITE) {
                affected.push(entry);
            }
        });
        for entry in affected {
            let reports = self.reports_removal(RemovalCause::Evicted, partition, &entry);
            if entry.clock <= horizon {
                if reports {
                    self.report_removal(RemovalCause::Evicted, partition, &entry, None);
                }
                self.remove_entry(partition, entry.hash);
                continue;
            }
            if entry.flags.contains(Flags::REWRITE) {
                // The record may still have siblings that were purged or flushed.
                let versions = self.keydir.versions_of_entry(partition, &entry);
                self.rewrite_now(partition, &entry, |record| {
                    without_dead_values(record, horizon, |dot| versions.has(dot))
                });
                if reports && let Some(dead) = self.keydir.index.get(partition, entry.hash).filter(Entry::is_tombstone)
                {
                    self.report_removal(RemovalCause::Evicted, partition, &dead, None);
                }
            }
            if let Some(entry) = self.keydir.index.get(partition, entry.hash).filter(Entry::has_siblings) {
                self.purge_siblings(partition, &entry, |version| version.dot.clock <= horizon);
            }
        }
        self.eviction.evicted_keys += keys_before.saturating_sub(self.keydir.shown_keys_in(partition)) as u64;
        let freed_bytes = bytes_before.saturating_sub(self.memory_store.bytes());
        let steps = (freed_bytes * HOLE_SHARE * self.partitions.owned().len()).div_ceil(bytes_before.max(1));
        for _ in 0..steps.min(HOLE_SHARE) {
            self.defragment_next_partition();
        }
    }

    /// Moves one partition's records out of sparse pages.
    fn defragment_next_partition(&mut self) {
        let (eviction, index) = (&mut self.eviction, &mut self.keydir.index);
        if eviction.undefragmented.is_empty() {
            eviction.undefragmented.extend(self.partitions.all().filter(|partition| index.len_in(*partition) > 0));
            eviction.is_fragmented = self.memory_store.plan_defragmentation();
        }
        let Some(partition) = eviction.undefragmented.pop().filter(|_| eviction.is_fragmented) else { return };
        let mut moved = Vec::new();
        index.scan(partition, 0, usize::MAX, |entry| {
            moved.extend(self.memory_store.relocate(entry.place.raw()).map(|number| (entry.hash, number)));
        });
        for (hash, number) in moved {
            index.update(partition, hash, |entry| entry.place = Place::from_raw(number)).expect("it was just found");
        }
    }

    /// Evicts the hints of one node. A hint may be the only copy of a write, so the horizon of its key's partition
    /// rises too, and takes the hint's place in removing the older value from the replicas.
    fn evict_hints(&mut self, partition: u16) {
        let (target, mut old): (Clock, Vec<Entry>) = (self.eviction.target, Vec::new());
        self.keydir.index.scan(partition, 0, usize::MAX, |entry| old.extend((entry.clock <= target).then_some(entry)));
        for entry in old {
            self.remove_entry(partition, entry.hash);
            self.raise_eviction_horizon(home_of(entry.hash.widen()), target);
        }
    }

    /// The horizon that applies to versions that arrive for a data partition, or as the hint of this name.
    #[inline]
    pub(crate) fn horizon_on_arrival(&self, partition: u16, hash: u128) -> Clock {
        if !self.evicts() || mutated(Mutation::BelowHorizonKept) {
            return Clock::ZERO;
        }
        self.eviction_horizon(if self.partitions.is_hints(partition) { home_of(hash) } else { partition })
    }

    /// An arriving object without its dead siblings; `None` if no sibling remains. `rest` is scratch.
    #[inline]
    pub(crate) fn without_evicted<'a>(
        &self,
        key: &Key<'_>,
        object: ObjectView<'a>,
        rest: &'a mut Vec<u8>,
    ) -> Option<ObjectView<'a>> {
        let horizon = self.horizon_on_arrival(key.partition, key.hash);
        let is_live = |sibling: &SiblingRef<'_>| sibling.dot.clock > horizon;
        if horizon == Clock::ZERO || object.siblings().all(|sibling| is_live(&sibling)) {
            return Some(object);
        }
        let mut left = object.siblings().filter(is_live).peekable();
        left.peek()?;
        encode_object(&object.context().to_context(), left, rest);
        Some(ObjectView::checked_before(rest))
    }

    /// Stores a rewrite in a cache: flagged, so that a pass looks at its birth, or as a tombstone if that is dead.
    pub(crate) fn enter_rewrite(&mut self, partition: u16, encoded: Vec<u8>) {
        let horizon = self.eviction_horizon(partition);
        if let Some(rest) = without_dead_values(&RecordRef::checked_before(&encoded), horizon, |_| true) {
            return self.enter_in_memory(partition, rest);
        }
        let hash = self.enter_record(partition, encoded).hash;
        self.keydir.index.update(partition, hash, |entry| entry.flags = entry.flags.with(Flags::REWRITE));
    }
}

/// The record with a tombstone in place of each value that was born at or below the horizon; `None` if it has no such
/// value. A tombstone records that birth, so that it discards no concurrent SET.
fn without_dead_values(record: &RecordRef<'_>, horizon: Clock, is_indexed: impl Fn(Dot) -> bool) -> Option<Vec<u8>> {
    let indexed = || record.siblings().filter(|sibling| is_indexed(sibling.dot));
    let is_dead = |sibling: &SiblingRef<'_>| sibling.value.is_some() && sibling.made_by().clock <= horizon;
    indexed().find(is_dead)?;
    let tombstone = |sibling: SiblingRef<'_>| {
        let delete = Write { value_dot: sibling.value_dot, ..Write::DELETE };
        SiblingRef { ends_at_ms: lww::purge_time_of(&delete, sibling.dot), ..SiblingRef::tombstone(sibling.dot) }
    };
    let siblings: Vec<_> = indexed().map(|old| if is_dead(&old) { tombstone(old) } else { old }).collect();
    let key = Key { bytes: record.key(), partition: record.partition(), hash: record.hash() };
    Some(record::in_memory(&fields_of(&key, &siblings, &record.context(), &mut Vec::new())))
}

//! A test node's store: maps, with writes and reads that complete when the test decides.
//!
//! Invariant: what is visible is the merge of what is durable and of every write under way (rule S2).

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Range, RangeInclusive};

use annulus_cluster::base::ids::{Home, NodeId, PartitionId, StoreToken};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::event::Key;
use annulus_cluster::data_plane::store::{HintCursor, Store, Targets, Versions};
use annulus_object::{Actor, Clock, Dot, Fullness, HybridClock, Object};

use super::PARTITION;
use crate::data_plane::objects::{self, Kept, Objects, Place, Write};
use crate::data_plane::records::{BatchRecord, read_records, write_record};
use crate::data_plane::trees::PlainTrees;

#[derive(Debug)]
pub(crate) struct ModelStore {
    pub durable: Objects,
    visible: Objects,
    trees: PlainTrees,
    pub writes: VecDeque<Write>,
    pub loads: VecDeque<(StoreToken, Place)>,
    /// Reads of records, from a place on, and batches to be taken.
    pub batch_reads: VecDeque<(StoreToken, u64)>,
    pub batches: VecDeque<(StoreToken, Vec<u8>)>,
    pub actor: Option<Actor>,
    pub clock: HybridClock,
    pub keeps_clock: bool,
    /// The test sends `Event::ClockKept` when a write ends.
    pub reports_unsynced: bool,
    pub takes_writes: bool,
    /// It takes promises also while it takes no writes.
    pub has_reserve: bool,
    pub fullness: Option<Fullness>,
    pub is_stable: bool,
    /// Objects are given without a read of the disk.
    pub is_in_memory: bool,
    /// Up to here everything that is not there was forgotten.
    pub floor: Clock,
    /// The eviction horizon of a cache. Nothing is really evicted.
    pub eviction_horizon: Option<Clock>,
    /// Others were told that there are no hints up to here.
    pub low: Clock,
    /// It has tombstones for a floor to take.
    pub has_forgettable: bool,
    /// A write with this clock was acknowledged, and is in no tree.
    pub unwritten: Option<Clock>,
    /// Records that cannot be read until the same versions are stored again.
    pub damaged: BTreeSet<Place>,
    pub has_damaged_files: bool,
    /// The core has the partitions from [`PARTITION`] up to this one. Only the first has keys.
    pub last_partition: PartitionId,
    /// It has none of them.
    pub is_of_other_core: bool,
}

/// The name of a hint: not the key's hash, but in the same order.
pub(crate) fn name_of(hash: u128) -> u128 {
    hash & !0xff | 0x5a
}

impl ModelStore {
    pub(crate) fn new(actor: Actor) -> ModelStore {
        ModelStore {
            durable: Objects::new(),
            visible: Objects::new(),
            trees: PlainTrees::new(6),
            writes: VecDeque::new(),
            loads: VecDeque::new(),
            batch_reads: VecDeque::new(),
            batches: VecDeque::new(),
            actor: Some(actor),
            clock: HybridClock::new(Clock::ZERO),
            keeps_clock: true,
            reports_unsynced: false,
            takes_writes: true,
            has_reserve: false,
            fullness: None,
            is_stable: true,
            is_in_memory: false,
            is_of_other_core: false,
            floor: Clock::ZERO,
            eviction_horizon: None,
            low: Clock::ZERO,
            has_forgettable: false,
            unwritten: None,
            damaged: BTreeSet::new(),
            has_damaged_files: false,
            last_partition: PARTITION,
        }
    }

    fn keep(map: &mut Objects, place: Place, kept: &Kept) {
        let there = map.entry(place).or_default();
        there.key.clone_from(&kept.key);
        there.object.merge(kept.object.clone());
    }

    /// A write begins: visible at once.
    pub(crate) fn start_store(&mut self, token: StoreToken, home: Home, hash: u128, key: &[u8], object: &[u8]) {
        let kept = Kept { key: key.to_vec(), object: Object::decode(object).expect("what is stored decodes") };
        self.clock.observe(kept.object.context().highest());
        Self::keep(&mut self.visible, (hash, home), &kept);
        self.follow((hash, home));
        self.writes.push_back(Write { token, place: (hash, home), kept });
    }

    /// A write ends.
    pub(crate) fn finish_store(&mut self, index: usize, is_stored: bool) -> StoreToken {
        let write = self.writes.remove(index).expect("it is under way");
        if is_stored {
            Self::keep(&mut self.durable, write.place, &write.kept);
            if self.durable[&write.place].object == write.kept.object {
                self.damaged.remove(&write.place);
            }
        } else {
            self.look_again(write.place);
        }
        write.token
    }

    fn look_again(&mut self, place: Place) {
        self.visible.remove(&place);
        let open = self.writes.iter().filter(|write| write.place == place).map(|write| write.kept.clone());
        let all: Vec<Kept> = self.durable.get(&place).cloned().into_iter().chain(open).collect();
        all.iter().filter(|kept| !kept.object.is_empty()).for_each(|kept| Self::keep(&mut self.visible, place, kept));
        self.follow(place);
    }

    /// The tree has of a key what is visible.
    fn follow(&mut self, (hash, home): Place) {
        if let Home::Owned(partition) = home {
            self.trees.set(partition, hash, self.visible.get(&(hash, home)).map(|kept| &kept.object), None);
        }
    }

    /// Trees of another number of leaves: 2^this.
    pub(crate) fn set_leaf_bits(&mut self, leaf_bits: u32) {
        self.trees = PlainTrees::new(leaf_bits);
        let places: Vec<Place> = self.visible.keys().copied().collect();
        places.into_iter().for_each(|place| self.follow(place));
    }

    /// A read begins; of a hint that is known by its name, and of an own key that is known by a part of its hash, the
    /// key is found now.
    pub(crate) fn start_load(&mut self, token: StoreToken, home: Home, hash: u128, key: &[u8]) {
        let place = if key.is_empty() { objects::find(&self.visible, (hash, home)) } else { (hash, home) };
        self.loads.push_back((token, place));
    }

    pub(crate) fn finish_load(&mut self, index: usize) -> (StoreToken, Place, Kept) {
        let (token, place) = self.loads.remove(index).expect("it is under way");
        (token, place, self.visible.get(&place).cloned().unwrap_or_default())
    }

    /// A read of records ends: two at a time, in the order of their hashes, from the one on whose number is the place.
    pub(crate) fn finish_batch_read(&mut self) -> (StoreToken, Vec<u8>, Option<u64>) {
        let (token, from) = self.batch_reads.pop_front().expect("it is under way");
        let (mut batch, end) = (Vec::new(), from + 2);
        let owned =
            self.durable.iter().filter(|(place, kept)| place.1 == Home::Owned(PARTITION) && !kept.object.is_empty());
        let count = owned.clone().count() as u64;
        for ((hash, _), kept) in owned.skip(from as usize).take(2) {
            write_record(*hash, &kept.key, &kept.object, &mut batch);
        }
        (token, batch, Some(end).filter(|end| *end < count))
    }

    /// A batch is on its way to the disk, and no part of any answer.
    pub(crate) fn start_batch(&mut self, token: StoreToken, batch: &[u8]) {
        if mutated(Mutation::BatchCountsBeforeTaken) {
            for BatchRecord { hash, key, object } in read_records(batch) {
                let place = (hash, Home::Owned(PARTITION));
                Self::keep(&mut self.visible, place, &Kept { key, object });
                self.follow(place);
            }
        }
        self.batches.push_back((token, batch.to_vec()));
    }

    /// A batch is on the disk: of what was there already nothing is changed.
    pub(crate) fn finish_batch(&mut self, is_taken: bool) -> StoreToken {
        let (token, batch) = self.batches.pop_front().expect("it is under way");
        if mutated(Mutation::BatchCountsBeforeTaken) {
            read_records(&batch).iter().for_each(|record| self.look_again((record.hash, Home::Owned(PARTITION))));
        }
        for record in read_records(&batch).into_iter().filter(|_| is_taken) {
            let place = (record.hash, Home::Owned(PARTITION));
            if !self.visible.contains_key(&place) {
                let kept = Kept { key: record.key, object: record.object };
                self.clock.observe(kept.object.context().highest());
                Self::keep(&mut self.durable, place, &kept);
                Self::keep(&mut self.visible, place, &kept);
                self.follow(place);
            }
        }
        token
    }

    /// The damaged record of a key, or of a hint that is known by its name.
    fn damaged_place(&self, home: Home, hash: u128) -> Option<Place> {
        self.damaged.iter().copied().find(|place| place.1 == home && name_of(place.0) == name_of(hash))
    }

    pub(crate) fn forget(&mut self, home: Home, hash: u128, dot: Dot) {
        let place = self.damaged_place(home, hash).unwrap_or((hash, home));
        self.damaged.remove(&place);
        let latest = self.visible.get(&place).and_then(|kept| kept.object.latest()).map(|sibling| sibling.dot);
        assert_eq!(latest, Some(dot), "what is forgotten is what was handed over");
        self.visible.remove(&place);
        self.durable.remove(&place);
        // A write in flight would bring it back.
        self.writes.iter_mut().filter(|write| write.place == place).for_each(|write| write.kept = Kept::default());
    }

    /// The process is gone, and with it what was not durable.
    pub(crate) fn crash(&mut self) {
        self.writes.clear();
        self.loads.clear();
        self.batch_reads.clear();
        self.batches.clear();
        self.visible = self.durable.clone();
        self.visible.retain(|_, kept| !kept.object.is_empty());
        self.set_leaf_bits(self.trees.leaf_bits());
        self.durable.retain(|_, kept| !kept.object.is_empty());
    }

    pub(crate) fn wipe(&mut self) {
        self.durable.clear();
        self.crash();
    }

    /// The object there, as commands see it.
    pub(crate) fn object(&self, home: Home, hash: u128) -> Option<&Object> {
        self.visible.get(&(hash, home)).map(|kept| &kept.object).filter(|object| !object.is_empty())
    }

    /// All homes of a key.
    pub(crate) fn homes(&self, hash: u128) -> Vec<(Home, Object)> {
        let of_key = self.visible.iter().filter(|((other, _), kept)| *other == hash && !kept.object.is_empty());
        of_key.map(|((_, home), kept)| (*home, kept.object.clone())).collect()
    }

    fn hinted(&self) -> impl Iterator<Item = (NodeId, u128, PartitionId, &Object)> {
        self.visible.iter().filter_map(|((hash, home), kept)| match home {
            Home::Hinted { partition, target } if !kept.object.is_empty() => {
                Some((*target, *hash, *partition, &kept.object))
            }
            _ => None,
        })
    }
}

impl Store for ModelStore {
    fn versions(&self, home: Home, key: &Key<'_>, versions: &mut Versions) {
        let hash = self.damaged_place(home, key.hash).map_or(key.hash, |place| place.0);
        *versions = self.object(home, hash).map(objects::versions_of).unwrap_or_default();
    }

    fn object_at_once(&mut self, home: Home, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
        self.object(home, key.hash).filter(|_| self.is_in_memory).into_iter().for_each(|object| object.encode(out));
        self.is_in_memory
    }

    fn hinted_for(&self, key: &Key<'_>, targets: &mut Targets) {
        *targets = objects::hinted_for(&self.visible, key.hash);
    }

    fn stamp(&mut self, unix_ms: u64, above: Clock) -> Option<Dot> {
        let actor = self.actor?;
        Some(Dot::new(self.clock.stamp(unix_ms, above), actor))
    }

    fn hints(&self, target: NodeId, from: HintCursor, max: usize, visit: &mut dyn FnMut(PartitionId, u128, Dot)) {
        let of_target = self.hinted().filter(|hint| hint.0 == target && name_of(hint.1) >= from);
        for (_, hash, partition, object) in of_target.take(max) {
            visit(partition, name_of(hash), object.latest().expect("a hint has a sibling").dot);
        }
    }

    fn hint_targets(&self, visit: &mut dyn FnMut(NodeId)) {
        let mut targets: Vec<NodeId> = self.hinted().map(|hint| hint.0).collect();
        targets.sort_unstable();
        targets.dedup();
        targets.into_iter().for_each(visit);
    }

    fn hint_count(&self, target: NodeId) -> usize {
        self.hinted().filter(|hint| hint.0 == target).count()
    }

    fn partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        (from <= self.last_partition).then_some(from.max(PARTITION)).filter(|_| !self.is_of_other_core)
    }

    fn has_any(&self, partition: PartitionId) -> bool {
        self.visible.keys().any(|(_, home)| *home == Home::Owned(partition))
    }

    fn open_epoch(&mut self, epoch: u64, bits: u32) {
        self.trees.open_epoch(epoch, bits);
    }

    fn root_at(&self, partition: PartitionId, cut: u64) -> u128 {
        self.trees.root_at(partition, cut)
    }

    fn leaf_bits_at(&self, _: PartitionId, _: u64) -> u32 {
        self.trees.leaf_bits()
    }

    fn sums_at(&self, partition: PartitionId, cut: u64, bits: u32, nodes: Range<u32>, out: &mut Vec<u64>) {
        self.trees.sums_at(partition, cut, bits, nodes, out);
    }

    fn visit_versions(
        &self,
        partition: PartitionId,
        hashes: RangeInclusive<u64>,
        max: usize,
        visit: &mut dyn FnMut(u128, &Versions),
    ) -> Option<u64> {
        objects::visit_versions(&self.visible, partition, hashes, max, visit)
    }

    fn key_count(&self, partition: PartitionId) -> u64 {
        self.visible.iter().filter(|(place, kept)| place.1 == Home::Owned(partition) && !kept.object.is_empty()).count()
            as u64
    }

    fn floor(&self, _: PartitionId) -> Clock {
        self.floor
    }

    fn raise_floor(&mut self, _: PartitionId, floor: Clock) {
        self.floor = self.floor.max(floor);
    }

    fn evicts(&self) -> bool {
        self.eviction_horizon.is_some()
    }

    fn eviction_horizon(&self, _: PartitionId) -> Clock {
        self.eviction_horizon.unwrap_or(Clock::ZERO)
    }

    fn raise_eviction_horizon(&mut self, _: PartitionId, horizon: Clock) {
        self.eviction_horizon = self.eviction_horizon.map(|own| own.max(horizon));
    }

    fn has_forgettable(&self, _: PartitionId, _: Clock) -> bool {
        self.has_forgettable
    }

    fn has_unwritten(&self, _: PartitionId, up_to: Clock) -> bool {
        self.unwritten.is_some_and(|clock| clock <= up_to)
    }

    fn damaged_partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        (self.has_damaged_files && from <= PARTITION).then_some(PARTITION)
    }

    fn damaged_keys(&self, partition: PartitionId, from: u128, max: usize, out: &mut Vec<u128>) {
        let owned = self.damaged.iter().filter(|place| place.1 == Home::Owned(partition) && place.0 >= from);
        out.extend(owned.map(|place| place.0 >> 56 << 56).take(max));
    }

    fn is_damaged(&self, home: Home, key: &Key<'_>) -> bool {
        self.damaged_place(home, key.hash).is_some()
    }

    fn discard_damaged_files(&mut self, _: PartitionId) {
        self.has_damaged_files &= !self.damaged.is_empty();
    }

    fn low(&mut self) -> Clock {
        self.low
    }

    fn takes_hint(&self, newest: Dot) -> bool {
        newest.clock > self.low
    }

    fn keep_clock(&mut self, _clock: Clock) -> bool {
        self.keeps_clock
    }

    fn is_unsynced(&mut self, home: Home, key: &Key<'_>, dot: Dot) -> bool {
        let has_it = |objects: &Objects| {
            objects.get(&(key.hash, home)).is_some_and(|it| objects::versions_of(&it.object).context.covers(dot))
        };
        self.reports_unsynced && has_it(&self.visible) && !has_it(&self.durable)
    }

    fn fullness(&self) -> Option<Fullness> {
        self.fullness
    }

    fn takes_promises(&self) -> bool {
        self.takes_writes || self.has_reserve
    }

    fn takes_writes(&self) -> bool {
        self.takes_writes
    }

    fn is_stable(&self, _key: &Key<'_>) -> bool {
        self.is_stable
    }

    fn is_arriving(&self, _: PartitionId) -> bool {
        false
    }

    fn is_at_risk(&self, _: PartitionId) -> bool {
        false
    }

    fn settle(&mut self, _: u64) {}

    fn leave_out(&mut self, _: PartitionId, _: Clock) -> bool {
        false
    }

    fn bury(&mut self, _: PartitionId, _: u128, _: Clock, _: &Versions) {}

    fn clock(&self) -> Clock {
        Clock::ZERO
    }
}

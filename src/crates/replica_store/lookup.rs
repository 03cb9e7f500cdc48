//! The protocol's synchronous `Store` queries, which are answered from memory.
//!
//! Invariant: objects that wait for room or for a record are part of every answer.

use std::ops::{Range, RangeInclusive};

use annulus_cluster::base::ids::{Home, NodeId, PartitionId};
use annulus_cluster::data_plane::event::Key;
use annulus_cluster::data_plane::store::{HintCursor, Store, Targets, Versions};
use annulus_engine::{Disk, ObjectFound};
use annulus_object::{Clock, Context, ContextView, Dot, Fullness, ObjectView};

use super::{ReplicaStore, key_in};

impl<D: Disk> ReplicaStore<D> {
    /// Whether a key has no hint, and no write that waits for room.
    #[inline(always)]
    fn is_only_in_replica(&self, key: &Key<'_>) -> bool {
        let mut is_alone = !self.waiting.has_stalled(key.hash);
        self.engine.hinted_for(key, |_| is_alone = false);
        is_alone
    }
}

impl<D: Disk> Store for ReplicaStore<D> {
    fn versions(&self, home: Home, key: &Key<'_>, versions: &mut Versions) {
        let mut known = match key_in(&self.engine, home, key) {
            Some(key) => self.engine.versions(&key),
            None => annulus_engine::Versions::default(),
        };
        for stalled in self.waiting.stalled_at(home, key.hash) {
            known.take_in(&annulus_engine::Versions::of_object(&ObjectView::checked_before(&stalled.object)));
        }
        (versions.siblings, versions.context) = (known.siblings, known.context);
    }

    fn object_at_once(&mut self, home: Home, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
        let Some(place) = key_in(&self.engine, home, key) else { return true };
        // A write that waits for room or for a record must be merged in by the general path.
        let mut is_merged = self.waiting.stalled_at(home, key.hash).next().is_none();
        self.engine.waiting_objects(&place, |_| is_merged = false);
        is_merged && !matches!(self.engine.object_with(&place, None, out), ObjectFound::OnDisk(_))
    }

    fn object_bytes(&self, key: &Key<'_>) -> usize {
        key_in(&self.engine, Home::Owned(key.partition), key).map_or(0, |key| self.engine.record_bytes(&key))
    }

    fn has_only(&self, key: &Key<'_>, dot: Dot) -> bool {
        self.is_only_in_replica(key) && self.engine.has_only(key, dot)
    }

    fn has_only_below(&self, key: &Key<'_>, dot: Dot, clock: Clock) -> bool {
        self.is_only_in_replica(key) && self.engine.has_only_below(key, dot, clock)
    }

    fn has_only_within(&self, key: &Key<'_>, dot: Dot, seen: &Context) -> bool {
        self.is_only_in_replica(key) && self.engine.has_only_within(key, dot, seen)
    }

    fn is_covered_by(&self, key: &Key<'_>, context: ContextView<'_>) -> bool {
        !self.waiting.has_stalled(key.hash) && self.engine.is_covered_by(key, context)
    }

    fn hinted_for(&self, key: &Key<'_>, targets: &mut Targets) {
        targets.clear();
        let node = |target| NodeId::checked(target).expect("hints are kept for nodes");
        let owned = annulus_engine::Key { bytes: key.bytes, partition: key.partition, hash: key.hash };
        self.engine.hinted_for(&owned, |target| targets.push(node(target)));
        debug_assert!(targets.is_sorted(), "the engine names targets in their order");
        self.waiting.stalled_targets(key, |target| {
            if let Err(index) = targets.binary_search(&target) {
                targets.insert(index, target);
            }
        });
    }

    fn stamp(&mut self, unix_ms: u64, above: Clock) -> Option<Dot> {
        if self.ended.has_failures() {
            return None;
        }
        let dot = self.engine.stamp(unix_ms, above);
        assert!(dot.is_none_or(|dot| dot.clock > above), "a dot is above all that it replaces");
        dot
    }

    fn hints(&self, target: NodeId, from: HintCursor, max: usize, visit: &mut dyn FnMut(PartitionId, u128, Dot)) {
        self.engine.hints(target.raw(), from, max, visit);
    }

    fn hint_targets(&self, visit: &mut dyn FnMut(NodeId)) {
        let targets = self.engine.hint_targets().filter_map(|(target, _)| NodeId::checked(target));
        targets.for_each(visit);
    }

    fn hint_count(&self, target: NodeId) -> usize {
        usize::try_from(self.engine.hint_count(target.raw())).expect("hints are in memory's index")
    }

    fn partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        let owned = self.engine.partitions();
        Some(from.max(owned.start)).filter(|partition| owned.contains(partition))
    }

    fn open_epoch(&mut self, epoch: u64, bits: u32) {
        self.engine.open_epoch(epoch, bits);
    }

    fn root_at(&self, partition: PartitionId, cut: u64) -> u128 {
        self.engine.root_at(partition, cut)
    }

    fn leaf_bits_at(&self, partition: PartitionId, cut: u64) -> u32 {
        self.engine.leaf_bits_at(partition, cut)
    }

    fn sums_at(&self, partition: PartitionId, cut: u64, bits: u32, nodes: Range<u32>, out: &mut Vec<u64>) {
        self.engine.sums_at(partition, cut, bits, nodes.start as usize..nodes.end as usize, out);
    }

    fn visit_versions(
        &self,
        partition: PartitionId,
        hashes: RangeInclusive<u64>,
        max: usize,
        visit: &mut dyn FnMut(u128, &Versions),
    ) -> Option<u64> {
        let mut told = Versions::default();
        self.engine.visit_versions(partition, hashes, max, |hash, known| {
            told.siblings.clone_from(&known.siblings);
            told.context.clone_from(&known.context);
            visit(hash, &told);
        })
    }

    fn key_count(&self, partition: PartitionId) -> u64 {
        self.engine.entries_in(partition)
    }

    fn has_any(&self, partition: PartitionId) -> bool {
        self.engine.has_any(partition)
    }

    fn has_unwritten(&self, partition: PartitionId, up_to: Clock) -> bool {
        self.engine.has_unwritten(partition, up_to)
    }

    fn has_unsettled_transaction(&self, partition: PartitionId) -> bool {
        self.engine.has_unsettled_transaction(partition)
    }

    fn is_arriving(&self, partition: PartitionId) -> bool {
        self.waiting.has_any_of(partition) || self.engine.is_arriving(partition)
    }

    fn damaged_partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        self.engine.damaged_partition_from(from)
    }

    fn damaged_keys(&self, partition: PartitionId, from: u128, max: usize, out: &mut Vec<u128>) {
        out.extend(self.engine.damaged_keys(partition, from).take(max));
    }

    fn is_damaged(&self, home: Home, key: &Key<'_>) -> bool {
        key_in(&self.engine, home, key).is_some_and(|key| self.engine.is_damaged(&key))
    }

    fn discard_damaged_files(&mut self, partition: PartitionId) {
        self.engine.discard_damaged_files(partition);
    }

    fn settle(&mut self, unix_ms: u64) {
        self.engine.settle(unix_ms);
    }

    fn floor(&self, partition: PartitionId) -> Clock {
        self.engine.floor(partition)
    }

    fn raise_floor(&mut self, partition: PartitionId, floor: Clock) {
        self.engine.raise_floor(partition, floor);
    }

    fn leave_out(&mut self, partition: PartitionId, floor: Clock) -> bool {
        self.engine.leave_out(partition, floor)
    }

    fn bury(&mut self, partition: PartitionId, hash: u128, floor: Clock, left: &Versions) {
        let left = annulus_engine::Versions { siblings: left.siblings.clone(), context: left.context.clone() };
        self.engine.bury(partition, hash, floor, &left);
    }

    fn has_forgettable(&self, partition: PartitionId, floor: Clock) -> bool {
        self.engine.has_forgettable(partition, floor)
    }

    fn low(&mut self) -> Clock {
        self.engine.low()
    }

    fn takes_hint(&self, newest: Dot) -> bool {
        self.engine.takes_hint(newest)
    }

    fn clock(&self) -> Clock {
        self.engine.clock()
    }

    fn keep_clock(&mut self, clock: Clock) -> bool {
        let is_kept = self.engine.keep_clock(clock);
        self.awaits_clock |= !is_kept;
        is_kept
    }

    fn is_unsynced(&mut self, home: Home, key: &Key<'_>, dot: Dot) -> bool {
        let has_it = |object: &[u8]| ObjectView::checked_before(object).context().covers(dot);
        let is_unsynced = key_in(&self.engine, home, key).is_some_and(|place| {
            let is_stalled = self.waiting.stalled_at(home, key.hash).any(|stalled| has_it(&stalled.object));
            self.engine.is_unsynced(&place, dot)
                || self.is_stable && is_stalled && !self.engine.versions(&place).context.covers(dot)
        });
        self.awaits_clock |= is_unsynced;
        is_unsynced
    }

    fn takes_writes(&self) -> bool {
        self.engine.takes_values() && !self.waiting.is_crowded()
    }

    fn fullness(&self) -> Option<Fullness> {
        self.engine.fullness()
    }

    fn needs_memory(&self, key: &Key<'_>, value: &[u8]) -> bool {
        let mut is_known = self.engine.has_entry(key);
        self.engine.hinted_for(key, |_| is_known = true);
        !is_known || self.engine.grows_collection(value)
    }

    fn takes_promises(&self) -> bool {
        self.engine.keeps_clocks() && !self.waiting.is_crowded()
    }

    fn is_stable(&self, _key: &Key<'_>) -> bool {
        self.is_stable
    }

    fn evicts(&self) -> bool {
        self.engine.evicts()
    }

    fn eviction_horizon(&self, partition: PartitionId) -> Clock {
        self.engine.eviction_horizon(partition)
    }

    fn raise_eviction_horizon(&mut self, partition: PartitionId, horizon: Clock) {
        self.engine.raise_eviction_horizon(partition, horizon);
    }

    fn takes_spare_hint(&self) -> bool {
        self.engine.takes_spare_hint()
    }

    /// The engine enters a write into its Merkle trees only after the commit.
    fn is_at_risk(&self, _: PartitionId) -> bool {
        false
    }
}

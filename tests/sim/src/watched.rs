//! A wrapper around a core's store that records every dot that it assigns.

use std::ops::{Range, RangeInclusive};

use annulus_cluster::base::ids::{Home, NodeId, PartitionId};
use annulus_cluster::data_plane::event::Key;
use annulus_cluster::data_plane::store::{HintCursor, Store, Targets, Versions};
use annulus_object::{Clock, Dot, Fullness};

/// A store, and the dots that it has assigned since the last `take_stamps`.
#[derive(Debug)]
pub struct Watched<S> {
    /// The store itself.
    pub inner: S,
    stamps: Vec<Dot>,
    purges: bool,
}

impl<S> Watched<S> {
    /// Watches a store.
    pub fn new(inner: S) -> Self {
        Self { inner, stamps: Vec::new(), purges: true }
    }

    /// Unless `purges`, the store never learns the cluster time, and so keeps versions beyond their purge time.
    pub(crate) fn purging(self, purges: bool) -> Self {
        Self { purges, ..self }
    }

    /// Returns the dots assigned since the last call.
    pub fn take_stamps(&mut self) -> Vec<Dot> {
        std::mem::take(&mut self.stamps)
    }
}

impl<S: Store> Store for Watched<S> {
    fn versions(&self, home: Home, key: &Key<'_>, versions: &mut Versions) {
        self.inner.versions(home, key, versions);
    }

    fn object_at_once(&mut self, home: Home, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
        self.inner.object_at_once(home, key, out)
    }

    fn has_only(&self, key: &Key<'_>, dot: Dot) -> bool {
        self.inner.has_only(key, dot)
    }

    fn has_only_below(&self, key: &Key<'_>, dot: Dot, clock: Clock) -> bool {
        self.inner.has_only_below(key, dot, clock)
    }

    fn hinted_for(&self, key: &Key<'_>, targets: &mut Targets) {
        self.inner.hinted_for(key, targets);
    }

    fn hint_targets(&self, visit: &mut dyn FnMut(NodeId)) {
        self.inner.hint_targets(visit);
    }

    fn is_stable(&self, key: &Key<'_>) -> bool {
        self.inner.is_stable(key)
    }

    fn stamp(&mut self, unix_ms: u64, above: Clock) -> Option<Dot> {
        let dot = self.inner.stamp(unix_ms, above);
        self.stamps.extend(dot);
        dot
    }

    fn hints(&self, target: NodeId, from: HintCursor, max: usize, visit: &mut dyn FnMut(PartitionId, u128, Dot)) {
        self.inner.hints(target, from, max, visit);
    }

    fn hint_count(&self, target: NodeId) -> usize {
        self.inner.hint_count(target)
    }

    fn partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        self.inner.partition_from(from)
    }

    fn open_epoch(&mut self, epoch: u64, bits: u32) {
        self.inner.open_epoch(epoch, bits);
    }

    fn root_at(&self, partition: PartitionId, cut: u64) -> u128 {
        self.inner.root_at(partition, cut)
    }

    fn leaf_bits_at(&self, partition: PartitionId, cut: u64) -> u32 {
        self.inner.leaf_bits_at(partition, cut)
    }

    fn sums_at(&self, partition: PartitionId, cut: u64, bits: u32, nodes: Range<u32>, out: &mut Vec<u64>) {
        self.inner.sums_at(partition, cut, bits, nodes, out);
    }

    fn visit_versions(
        &self,
        partition: PartitionId,
        hashes: RangeInclusive<u64>,
        max: usize,
        visit: &mut dyn FnMut(u128, &Versions),
    ) -> Option<u64> {
        self.inner.visit_versions(partition, hashes, max, visit)
    }

    fn key_count(&self, partition: PartitionId) -> u64 {
        self.inner.key_count(partition)
    }

    fn has_any(&self, partition: PartitionId) -> bool {
        self.inner.has_any(partition)
    }

    fn has_unwritten(&self, partition: PartitionId, up_to: Clock) -> bool {
        self.inner.has_unwritten(partition, up_to)
    }

    fn has_unsettled_transaction(&self, partition: PartitionId) -> bool {
        self.inner.has_unsettled_transaction(partition)
    }

    fn is_arriving(&self, partition: PartitionId) -> bool {
        self.inner.is_arriving(partition)
    }

    fn is_at_risk(&self, partition: PartitionId) -> bool {
        self.inner.is_at_risk(partition)
    }

    fn settle(&mut self, unix_ms: u64) {
        self.inner.settle(if self.purges { unix_ms } else { 0 });
    }

    fn floor(&self, partition: PartitionId) -> Clock {
        self.inner.floor(partition)
    }

    fn raise_floor(&mut self, partition: PartitionId, floor: Clock) {
        self.inner.raise_floor(partition, floor);
    }

    fn leave_out(&mut self, partition: PartitionId, floor: Clock) -> bool {
        self.inner.leave_out(partition, floor)
    }

    fn bury(&mut self, partition: PartitionId, hash: u128, floor: Clock, left: &Versions) {
        self.inner.bury(partition, hash, floor, left);
    }

    fn has_forgettable(&self, partition: PartitionId, floor: Clock) -> bool {
        self.inner.has_forgettable(partition, floor)
    }

    fn damaged_partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        self.inner.damaged_partition_from(from)
    }

    fn damaged_keys(&self, partition: PartitionId, from: u128, max: usize, out: &mut Vec<u128>) {
        self.inner.damaged_keys(partition, from, max, out);
    }

    fn is_damaged(&self, home: Home, key: &Key<'_>) -> bool {
        self.inner.is_damaged(home, key)
    }

    fn discard_damaged_files(&mut self, partition: PartitionId) {
        self.inner.discard_damaged_files(partition);
    }

    fn low(&mut self) -> Clock {
        self.inner.low()
    }

    fn takes_hint(&self, newest: Dot) -> bool {
        self.inner.takes_hint(newest)
    }

    fn clock(&self) -> Clock {
        self.inner.clock()
    }

    fn keep_clock(&mut self, clock: Clock) -> bool {
        self.inner.keep_clock(clock)
    }

    fn is_unsynced(&mut self, home: Home, key: &Key<'_>, dot: Dot) -> bool {
        self.inner.is_unsynced(home, key, dot)
    }

    fn takes_writes(&self) -> bool {
        self.inner.takes_writes()
    }

    fn fullness(&self) -> Option<Fullness> {
        self.inner.fullness()
    }

    fn needs_memory(&self, key: &Key<'_>, value: &[u8]) -> bool {
        self.inner.needs_memory(key, value)
    }

    fn takes_promises(&self) -> bool {
        self.inner.takes_promises()
    }
}

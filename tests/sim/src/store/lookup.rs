//! The protocol's synchronous lookups in the plain store.
//!
//! Invariant: every result includes the writes in flight.

use std::ops::{Range, RangeInclusive};

use annulus_cluster::base::ids::{Home, NodeId, PartitionId};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::event::Key;
use annulus_cluster::data_plane::store::{HintCursor, Store, Targets, Versions};
use annulus_object::{Clock, Dot};

use super::{HINT_AGE_MS, PASSED_AFTER_MS, PlainStore, core_of, objects};
use crate::node::Done;

impl Store for PlainStore {
    fn versions(&self, home: Home, key: &Key<'_>, versions: &mut Versions) {
        let state = self.disk.borrow();
        let seen = if mutated(Mutation::StampIgnoresInFlight) { &state.objects } else { &self.visible };
        *versions = seen.get(&(key.hash, home)).map(|kept| objects::versions_of(&kept.object)).unwrap_or_default();
    }

    /// Reports three in four objects as in memory, so that reads cover both the fast path and the disk path.
    fn object_at_once(&mut self, home: Home, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
        let is_in_memory = !self.disk.borrow_mut().random.one_in(4);
        self.visible
            .get(&(key.hash, home))
            .filter(|_| is_in_memory)
            .into_iter()
            .for_each(|kept| kept.object.encode(out));
        is_in_memory
    }

    fn hinted_for(&self, key: &Key<'_>, targets: &mut Targets) {
        *targets = objects::hinted_for(&self.visible, key.hash);
    }

    fn hint_targets(&self, visit: &mut dyn FnMut(NodeId)) {
        let mut next = NodeId::new(1);
        while let Some((&(target, _), _)) = self.hints.range((next, 0)..).next() {
            visit(target);
            next = NodeId::new(target.raw() + 1);
        }
    }

    fn stamp(&mut self, unix_ms: u64, above: Clock) -> Option<Dot> {
        // Assign no dot while a failed write is already invisible but not yet reported to the protocol.
        let has_failed = |done: &Done| matches!(done, Done::Stored { result: Err(_), .. });
        let actor = self.actor.filter(|_| !self.done.iter().any(has_failed))?;
        Some(Dot::new(self.clock.stamp(unix_ms, above), actor))
    }

    fn hints(&self, target: NodeId, from: HintCursor, max: usize, visit: &mut dyn FnMut(PartitionId, u128, Dot)) {
        for (&(_, hash), &partition) in self.hints.range((target, from)..=(target, u128::MAX)).take(max) {
            let kept = &self.visible[&(hash, Home::Hinted { partition, target })];
            let latest = kept.object.latest().expect("a hint has a sibling");
            visit(partition, hash, latest.dot);
        }
    }

    fn hint_count(&self, target: NodeId) -> usize {
        self.hints.range((target, 0)..=(target, u128::MAX)).count()
    }

    fn partition_from(&self, from: PartitionId) -> Option<PartitionId> {
        (from..self.partitions).find(|partition| core_of(*partition, self.partitions, self.cores) == self.core)
    }

    fn open_epoch(&mut self, epoch: u64, bits: u32) {
        self.now_ms = epoch << bits;
        // Every tick calls this, and the trees scan all their recent changes.
        if self.epoch.replace(epoch) != Some(epoch) {
            self.trees.open_epoch(epoch, bits);
        }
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

    fn is_stable(&self, _: &Key<'_>) -> bool {
        true
    }

    fn key_count(&self, partition: PartitionId) -> u64 {
        self.visible.keys().filter(|place| place.1 == Home::Owned(partition)).count() as u64
    }

    fn has_any(&self, partition: PartitionId) -> bool {
        self.visible.keys().any(|place| place.1 == Home::Owned(partition))
    }

    fn is_arriving(&self, partition: PartitionId) -> bool {
        self.waiting.iter().chain(&self.writing).any(|write| write.place.1 == Home::Owned(partition))
    }

    fn is_at_risk(&self, partition: PartitionId) -> bool {
        self.is_arriving(partition)
    }

    fn settle(&mut self, unix_ms: u64) {
        self.passed_ms = unix_ms.saturating_sub(PASSED_AFTER_MS);
        self.clock.observe(Clock::from_unix_ms(unix_ms.saturating_sub(HINT_AGE_MS), 0));
        self.end_passed();
        if mutated(Mutation::ReplacedForgottenByAge) {
            let forgotten_to = Clock::from_unix_ms(self.passed_ms, 0);
            (0..self.partitions).for_each(|partition| self.forget_replaced(partition, forgotten_to));
        }
    }

    fn floor(&self, partition: PartitionId) -> Clock {
        self.horizons.get(&partition).copied().unwrap_or_default()
    }

    fn raise_floor(&mut self, partition: PartitionId, floor: Clock) {
        let known = self.horizons.entry(partition).or_default();
        *known = floor.max(*known);
        self.clock.observe(floor);
        self.leave_out(partition, floor);
        self.forget_replaced(partition, floor);
    }

    fn leave_out(&mut self, partition: PartitionId, floor: Clock) -> bool {
        let settled = self.settled(partition, floor);
        settled.iter().for_each(|place| self.settle_key(*place, floor));
        !settled.is_empty()
    }

    fn bury(&mut self, partition: PartitionId, hash: u128, floor: Clock, left: &Versions) {
        let place = objects::find(&self.visible, (hash, Home::Owned(partition)));
        self.drop_from(place, |sibling| sibling.dot.clock <= floor && !left.context.covers(sibling.dot));
    }

    fn has_forgettable(&self, partition: PartitionId, floor: Clock) -> bool {
        !self.settled(partition, floor).is_empty() || !self.long(partition, floor).is_empty()
    }

    fn low(&mut self) -> Clock {
        self.find_low()
    }

    fn takes_hint(&self, newest: Dot) -> bool {
        self.disk.borrow().lows.get(&self.first_partition()).is_none_or(|low| newest.clock > *low)
    }

    fn clock(&self) -> Clock {
        self.clock.last()
    }

    fn keep_clock(&mut self, clock: Clock) -> bool {
        let mut disk = self.disk.borrow_mut();
        disk.ceiling = disk.ceiling.max(clock);
        true
    }

    fn takes_writes(&self) -> bool {
        let troubles = self.disk.borrow().troubles;
        !troubles.no_writes && !troubles.read_only
    }

    fn has_unwritten(&self, _: PartitionId, _: Clock) -> bool {
        false
    }

    fn damaged_partition_from(&self, _: PartitionId) -> Option<PartitionId> {
        None
    }

    fn damaged_keys(&self, _: PartitionId, _: u128, _: usize, _: &mut Vec<u128>) {}

    fn is_damaged(&self, _: Home, _: &Key<'_>) -> bool {
        false
    }

    fn discard_damaged_files(&mut self, _: PartitionId) {}

    fn takes_promises(&self) -> bool {
        self.takes_writes()
    }
}

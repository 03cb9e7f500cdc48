//! A store for tests that only assign dots.

use std::ops::{Range, RangeInclusive};

use annulus_object::{Actor, Clock, Dot};

use super::{HintCursor, Store, Targets, Versions};
use crate::base::ids::{Home, NodeId, PartitionId};
use crate::data_plane::event::Key;

/// Stores nothing, and assigns dots of this actor above this clock.
pub(crate) struct Stamps(pub(crate) Actor, pub(crate) u64);

impl Store for Stamps {
    fn versions(&self, _: Home, _: &Key<'_>, versions: &mut Versions) {
        versions.clear();
    }
    fn hinted_for(&self, _: &Key<'_>, targets: &mut Targets) {
        targets.clear();
    }
    fn stamp(&mut self, _: u64, above: Clock) -> Option<Dot> {
        self.1 = self.1.max(above.raw()) + 1;
        Some(Dot::new(Clock::from_raw(self.1)?, self.0))
    }
    fn hints(&self, _: NodeId, _: HintCursor, _: usize, _: &mut dyn FnMut(PartitionId, u128, Dot)) {}
    fn hint_targets(&self, _: &mut dyn FnMut(NodeId)) {}
    fn hint_count(&self, _: NodeId) -> usize {
        0
    }
    fn partition_from(&self, _: PartitionId) -> Option<PartitionId> {
        None
    }
    fn open_epoch(&mut self, _: u64, _: u32) {}
    fn root_at(&self, _: PartitionId, _: u64) -> u128 {
        0
    }
    fn leaf_bits_at(&self, _: PartitionId, _: u64) -> u32 {
        0
    }
    fn sums_at(&self, _: PartitionId, _: u64, _: u32, _: Range<u32>, _: &mut Vec<u64>) {}
    fn visit_versions(
        &self,
        _: PartitionId,
        _: RangeInclusive<u64>,
        _: usize,
        _: &mut dyn FnMut(u128, &Versions),
    ) -> Option<u64> {
        None
    }
    fn is_stable(&self, _: &Key<'_>) -> bool {
        true
    }
    fn takes_writes(&self) -> bool {
        true
    }
    fn clock(&self) -> Clock {
        Clock::from_raw(self.1).expect("a test gives a clock")
    }
    fn has_any(&self, _: PartitionId) -> bool {
        false
    }
    fn is_arriving(&self, _: PartitionId) -> bool {
        false
    }
    fn is_at_risk(&self, _: PartitionId) -> bool {
        false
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
    fn settle(&mut self, _: u64) {}
    fn floor(&self, _: PartitionId) -> Clock {
        Clock::ZERO
    }
    fn raise_floor(&mut self, _: PartitionId, _: Clock) {}
    fn leave_out(&mut self, _: PartitionId, _: Clock) -> bool {
        false
    }
    fn bury(&mut self, _: PartitionId, _: u128, _: Clock, _: &Versions) {}
    fn has_forgettable(&self, _: PartitionId, _: Clock) -> bool {
        false
    }
    fn low(&mut self) -> Clock {
        Clock::ZERO
    }
    fn takes_hint(&self, _: Dot) -> bool {
        true
    }
    fn keep_clock(&mut self, _: Clock) -> bool {
        true
    }
    fn takes_promises(&self) -> bool {
        self.takes_writes()
    }
}

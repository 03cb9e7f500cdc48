//! A test node's view of the ring.
//!
//! Invariant: all partitions have the same owners and fallbacks.

use std::collections::BTreeSet;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::{Fingerprint, NodeId, PartitionId};
use annulus_cluster::placement::route::{PartitionState, Routes};

/// One node's view of the ring.
#[derive(Debug, Clone)]
pub(crate) struct Ring {
    pub owners: Vec<NodeId>,
    pub fallbacks: Vec<NodeId>,
    pub down: BTreeSet<NodeId>,
    pub fingerprint: u64,
    /// Owners that may lack something, and whether this node is one of them.
    pub lacking: BTreeSet<NodeId>,
    pub is_part: bool,
    pub is_handed_over: bool,
    /// The target replicas, complete unless in `lacking`; if empty, the serving replicas.
    pub heirs: Vec<NodeId>,
    /// Nodes without a seat that have some of it, and how many of them, the first ones, have all.
    pub guests: Vec<NodeId>,
    pub successors: usize,
    /// Whether the others answer bundles of questions.
    pub has_bundles: bool,
    /// Whether copies travel in batches, which may have conditional accepts.
    pub has_write_batches: bool,
    /// Whether replicas report conflicts.
    pub knows_conflicts: bool,
    /// A removed member that still runs a version without those reports.
    pub outdated: Option<NodeId>,
    /// The members whose round trips are measured.
    pub members: Vec<NodeId>,
    /// The zone of each node; empty for one zone.
    pub zones: Vec<u16>,
    pub demoted: Option<NodeId>,
    /// The replication factor has changed.
    pub is_resized: bool,
    /// See [`Routes::target_count`].
    pub copies: u8,
    /// A node that does not serve holds data.
    pub is_elsewhere: bool,
}

impl Routes for Ring {
    fn owners(&self, _: PartitionId) -> &[NodeId] {
        &self.owners
    }

    fn fallbacks(&self, _: PartitionId) -> &[NodeId] {
        &self.fallbacks
    }

    fn heirs(&self, _: PartitionId) -> &[NodeId] {
        if self.heirs.is_empty() { &self.owners } else { &self.heirs }
    }

    fn guests(&self, _: PartitionId) -> &[NodeId] {
        &self.guests
    }

    fn successors(&self, _: PartitionId) -> &[NodeId] {
        &self.guests[..self.successors]
    }

    fn standing(&self, _: PartitionId) -> PartitionState {
        let serving = self.owners.iter().enumerate();
        let complete = serving
            .fold(0, |complete, (position, node)| complete | u32::from(!self.lacking.contains(node)) << position);
        let has_targets =
            !self.heirs.is_empty() && self.heirs.iter().all(|target_replica| !self.lacking.contains(target_replica));
        PartitionState {
            mark: self.fingerprint(),
            whole: complete,
            is_elsewhere: self.is_elsewhere,
            is_part: self.is_part,
            is_handed_over: self.is_handed_over,
            are_heirs_whole: has_targets,
            can_take_over: has_targets,
            ..PartitionState::default()
        }
    }

    fn core_for_digests(&self, _: NodeId, _: PartitionId) -> Option<u16> {
        self.has_bundles.then_some(0)
    }

    fn knows_conflicts(&self) -> bool {
        self.knows_conflicts
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::PurgeTimes | Feature::Paxos => true,
            Feature::WriteBatches | Feature::ConditionalAccepts => self.has_write_batches,
            _ => self.knows_conflicts,
        }
    }

    fn reports_conflicts_to(&self, node: NodeId) -> bool {
        self.knows_conflicts && self.outdated != Some(node)
    }

    fn changed_copies(&self) -> Option<u8> {
        self.is_resized.then_some(self.owners.len() as u8)
    }

    fn target_count(&self) -> u8 {
        self.copies
    }

    fn members(&self) -> &[NodeId] {
        &self.members
    }

    fn zone(&self, node: NodeId) -> Option<u16> {
        self.zones.get(super::place(node)).copied()
    }

    fn is_demoted(&self, node: NodeId) -> bool {
        self.demoted == Some(node)
    }

    fn is_up(&self, node: NodeId) -> bool {
        !self.down.contains(&node)
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint(self.fingerprint)
    }
}

//! The consistent hashing ring at one epoch of the membership map: the replica table, its fingerprint, and diffs
//! between tables.
//!
//! A ring is immutable; each new map yields a new ring.
//!
//! It names the target replicas, not the nodes that have the data: a new replica starts empty, and an old one keeps its
//! data until the handoff.
//!
//! Invariant: rings with equal fingerprints have equal replicas, in the same order, for every partition (rule S13).

#[cfg(test)]
mod tests;

use std::hash::Hasher;

use annulus_object::Clock;
use siphasher::sip::SipHasher13;

use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::membership::Membership;
use crate::placement::{self, Load, Member, Placement};

/// The SipHash key: "annulus: " and "ring own". Changing it changes the fingerprint in every frame.
const KEY: (u64, u64) = (0x616e_6e75_6c75_733a, 0x7269_6e67_206f_776e);

/// The target replicas of every partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    epoch: Clock,
    wanted: u8,
    /// The replication factor comes from the map: an operator has changed it.
    is_resized: bool,
    /// The number of cores for which it is balanced.
    cores: u16,
    placement: Placement,
    fingerprint: Fingerprint,
}

/// One replica of a partition that moves to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The old node; `None` if the number of replicas grew.
    pub from: Option<NodeId>,
    /// The new node; `None` if the number of replicas shrank.
    pub to: Option<NodeId>,
}

impl Ring {
    /// The ring of `members` at `epoch`. `partitions` is a power of two; `copies` is the replication factor.
    #[must_use]
    pub fn new(epoch: Clock, members: &[Member], partitions: u16, copies: u8) -> Self {
        Self::for_cores(epoch, members, partitions, copies, 1)
    }

    fn for_cores(epoch: Clock, members: &[Member], partitions: u16, copies: u8, cores: u16) -> Self {
        let placement = placement::place_for_cores(members, partitions, copies, cores);
        let fingerprint = fingerprint(&placement);
        Self { epoch, wanted: copies, is_resized: false, cores, placement, fingerprint }
    }

    /// The ring of a map. `copies` is the replication factor, unless the map has one.
    #[must_use]
    pub fn of(map: &Membership, partitions: u16, copies: u8) -> Self {
        let changed = map.settings().copies();
        let cores = map.settings().ring_cores();
        let mut ring = Self::for_cores(map.epoch(), &map.placed(), partitions, changed.unwrap_or(copies), cores);
        ring.is_resized = changed.is_some();
        if mutated(Mutation::FingerprintOfMap) {
            ring.fingerprint = Fingerprint(map.digest().0);
        }
        ring
    }

    /// Whether a map has the members, weights, zones and settings that this ring was made from.
    #[must_use]
    pub fn is_of(&self, map: &Membership) -> bool {
        self.placement.members() == map.placed()
            && map.settings().ring_cores() == self.cores
            && map.settings().copies().is_none_or(|copies| copies == self.wanted)
    }

    /// The largest clock of the map that it was made from.
    #[must_use]
    pub fn epoch(&self) -> Clock {
        self.epoch
    }

    /// The fingerprint of the replica table.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.placement.partitions()
    }

    /// The actual number of replicas per partition.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.placement.copies()
    }

    /// The replication factor. Partitions have fewer replicas while there are fewer members.
    #[must_use]
    pub fn wanted(&self) -> usize {
        usize::from(self.wanted)
    }

    /// See [`crate::placement::route::Routes::changed_copies`].
    pub(crate) fn changed_copies(&self) -> Option<u8> {
        u8::try_from(self.copies()).ok().filter(|copies| self.is_resized && *copies > 0)
    }

    /// Whether there are fewer members than the replication factor.
    #[must_use]
    pub fn is_capped(&self) -> bool {
        self.copies() < self.wanted()
    }

    /// The members that own partitions, sorted by node id, with their loads.
    pub fn loads(&self) -> impl Iterator<Item = (&Member, &Load)> {
        self.placement.members().iter().zip(self.placement.loads())
    }

    /// The target replicas of a partition, in order of preference.
    pub fn owners(&self, partition: PartitionId) -> impl ExactSizeIterator<Item = NodeId> {
        self.placement.owners(partition).iter().map(|place| self.member(*place).node)
    }

    /// A node's position among the replicas of a partition, from 0; `None` if it is not one.
    #[must_use]
    pub fn rank(&self, partition: PartitionId, node: NodeId) -> Option<usize> {
        self.owners(partition).position(|owner| owner == node)
    }

    /// The partitions that a node owns, ascending.
    pub fn partitions_of(&self, node: NodeId) -> impl Iterator<Item = PartitionId> {
        (0..self.partitions()).filter(move |partition| self.rank(*partition, node).is_some())
    }

    /// The replicas that moved since `old`, a ring with as many partitions. Sorted by partition, then in replica order.
    #[must_use]
    pub fn moves_from(&self, old: &Self) -> Vec<Move> {
        assert_eq!(self.partitions(), old.partitions(), "partitions are fixed when a cluster is founded");
        let mut moves = Vec::new();
        for partition in 0..self.partitions() {
            let mut lost = old.owners(partition).filter(|node| self.rank(partition, *node).is_none());
            for to in self.owners(partition).filter(|node| old.rank(partition, *node).is_none()) {
                moves.push(Move { partition, from: lost.next(), to: Some(to) });
            }
            moves.extend(lost.map(|from| Move { partition, from: Some(from), to: None }));
        }
        moves
    }

    pub(crate) fn placement(&self) -> &Placement {
        &self.placement
    }

    pub(crate) fn member(&self, place: u16) -> &Member {
        &self.placement.members()[usize::from(place)]
    }
}

fn fingerprint(placement: &Placement) -> Fingerprint {
    let mut hasher = SipHasher13::new_with_keys(KEY.0, KEY.1);
    let copies = u16::try_from(placement.copies()).expect("copies are counted in a byte");
    hasher.write(&placement.partitions().to_le_bytes());
    hasher.write(&copies.to_le_bytes());
    for partition in 0..placement.partitions() {
        for owner in placement.owners(partition) {
            hasher.write(&placement.members()[usize::from(*owner)].node.raw().to_le_bytes());
        }
    }
    // 0 is reserved for frames whose sender has no ring.
    Fingerprint(hasher.finish().max(1))
}

//! Replica placement: consistent hashing with fixed, equal partitions that are placed independently of the partitioning
//! (Dynamo, DeCandia et al. 2007, section 6.2, strategy 3). It is a pure function of the members, the partition count
//! and the replication factor, so nodes with equal maps compute equal rings without coordination.
//!
//! Instead of Dynamo's tokens it uses weighted rendezvous hashing: each node has a score for each partition, and the
//! best-scoring nodes get it. When a node joins or leaves, little else moves. Two constraints apply:
//!
//! * The replicas of a partition are in distinct zones. With fewer zones than replicas, they are spread round robin.
//! * Bounded load: no node holds more than 1.05 of its fair share. Partitions are assigned in order, skipping full
//!   nodes. If the cluster has the setting `ring-cores`, the range of each core is balanced instead: see `core_ranges`.
//!
//! The inputs are weights, zones and node ids, not liveness, replica states or disk usage. The ring changes only if the
//! membership map does.
//!
//! Invariants: only integer arithmetic; the input order does not matter; a partition's replicas are distinct nodes;
//! caps and zone rules always hold, because the shares are computed to make them satisfiable.

mod assignment;
mod core_ranges;
mod flow;
mod logarithm;
pub mod ring;
pub mod route;
mod score;
mod share;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use crate::base::ids::{NodeId, PartitionId};
use crate::control_plane::membership::{Weight, Zone};
use assignment::Assignment;
use core_ranges::{Balanced, Candidates};
use score::Score;
use share::Share;

/// The most partitions that a key space can have: one per slot.
pub const PARTITIONS_MAX: u16 = 16_384;
/// The most nodes of a partition's preference list that are stored, replicas first. [`Placement::ranked`] computes the
/// full list.
pub const RANKED_MAX: usize = 64;

/// A node that owns partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// Its relative share of the data.
    pub weight: Weight,
    /// Its failure domain.
    pub zone: Zone,
}

/// A node's actual and fair number of partition replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// Its fair share in thousandths of a replica: by weight, as far as the rules of distinct zones and nodes allow.
    pub share_per_mille: u64,
    /// The most replicas that it may hold.
    pub cap: u32,
    /// The replicas that it holds.
    pub copies: u32,
    /// Partitions of which it is the first replica.
    pub first: u32,
}

/// The replicas and the preference list of every partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    members: Vec<Member>,
    partitions: u16,
    copies: usize,
    /// The table's entries per partition.
    row: usize,
    /// Indexes into `members`. Per partition: its replicas by score, then other nodes by score.
    table: Vec<u16>,
    loads: Vec<Load>,
}

/// A score and its member's index. Members are sorted by node id, so the id breaks ties.
type Scored = Reverse<(u64, u16)>;

/// Places `partitions` (a power of two, at most [`PARTITIONS_MAX`]) with `copies` replicas each, capped at the number
/// of members.
#[must_use]
pub fn place(members: &[Member], partitions: u16, copies: u8) -> Placement {
    place_for_cores(members, partitions, copies, 1)
}

/// Like [`place`], and balances the cores of nodes that have this number of cores.
pub(crate) fn place_for_cores(members: &[Member], partitions: u16, copies: u8, cores: u16) -> Placement {
    assert!(partitions.is_power_of_two() && partitions <= PARTITIONS_MAX, "{partitions} partitions");
    assert!(copies > 0, "a ring needs a replica");
    let mut members = members.to_vec();
    members.sort_unstable();
    assert!(members.len() < usize::from(u16::MAX), "places of members fit 16 bits");
    assert!(members.is_sorted_by(|a, b| a.node < b.node), "a node is a member once");
    let copies = usize::from(copies).min(members.len());
    let row = members.len().min(RANKED_MAX.max(copies));
    let table = Vec::with_capacity(row * usize::from(partitions));
    let mut placement = Placement { members, partitions, copies, row, table, loads: Vec::new() };
    if copies > 0 {
        placement.assign_all(cores);
    }
    placement
}

impl Placement {
    /// The members among which partitions are placed, sorted by node id.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.partitions
    }

    /// The replicas per partition: the replication factor, capped at the number of members.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// The replicas of a partition, best score first, as indexes into [`Placement::members`].
    #[must_use]
    pub fn owners(&self, partition: PartitionId) -> &[u16] {
        &self.stored(partition)[..self.copies]
    }

    /// The stored preference list: the replicas, then the other nodes by score, up to [`RANKED_MAX`] in all.
    #[must_use]
    pub fn stored(&self, partition: PartitionId) -> &[u16] {
        assert!(partition < self.partitions, "partition {partition} of {}", self.partitions);
        let start = usize::from(partition) * self.row;
        &self.table[start..start + self.row]
    }

    /// The load of each member, in member order.
    #[must_use]
    pub fn loads(&self) -> &[Load] {
        &self.loads
    }

    /// The full preference list: the replicas, then all other nodes by score. Scores and sorts all members.
    pub fn ranked(&self, partition: PartitionId, ranked: &mut Vec<u16>) {
        let owners = self.owners(partition);
        let mut scored: Vec<(u64, u16)> =
            (0..).zip(&self.members).map(|(at, m)| (self.score(m, partition), at)).collect();
        scored.sort_unstable();
        ranked.clear();
        ranked.extend(owners);
        ranked.extend(scored.iter().map(|(_, at)| *at).filter(|at| !owners.contains(at)));
        assert!(ranked.len() == self.members.len(), "every member has its place once");
    }

    fn score(&self, member: &Member, partition: PartitionId) -> u64 {
        Score::new(member.node, member.weight.get(), self.partitions).of(partition)
    }

    fn assign_all(&mut self, cores: u16) {
        let partitions = u32::from(self.partitions);
        let copies = u32::try_from(self.copies).expect("it was a byte");
        let (zone_of, counts) = self.zones();
        let nodes: Vec<(u16, u16)> = self.members.iter().map(|m| m.weight.get()).zip(zone_of.iter().copied()).collect();
        let spreads = share::spreads(&counts, copies);
        let shares = share::shares(&nodes, &spreads, partitions, copies);
        let scores: Vec<Score> =
            self.members.iter().map(|m| Score::new(m.node, m.weight.get(), self.partitions)).collect();
        // While every member has every partition, there is nothing to balance.
        let caps = if cores > 1 && self.members.len() > self.copies {
            let candidates = Candidates { nodes: &nodes, scores: &scores, spreads: &spreads, copies };
            let Balanced { owners, caps } = core_ranges::balance(&candidates, self.partitions, cores);
            for (partition, owners) in (0..).zip(owners) {
                assert_eq!(owners.len(), self.copies, "a partition has all its replicas");
                self.add_row(&scores, partition, |node| owners.contains(&node));
            }
            caps
        } else {
            let caps: Vec<u32> = shares.iter().map(|share| share.cap(partitions)).collect();
            let free_slots: u64 = caps.iter().map(|cap| u64::from(*cap)).sum();
            assert!(free_slots >= u64::from(partitions) * u64::from(copies), "there is a place for every copy");
            let mut assignment = Assignment::new(zone_of, &spreads, &caps, copies);
            for partition in 0..self.partitions {
                assignment.begin(partitions - u32::from(partition));
                self.add_row(&scores, partition, |node| assignment.take(node));
            }
            caps
        };
        let load =
            |(cap, share): (&u32, &Share)| Load { share_per_mille: share.per_mille(), cap: *cap, copies: 0, first: 0 };
        self.loads = caps.iter().zip(&shares).map(load).collect();
        for row in self.table.chunks_exact(self.row) {
            self.loads[usize::from(row[0])].first += 1;
            row[..self.copies].iter().for_each(|owner| self.loads[usize::from(*owner)].copies += 1);
        }
        assert!(self.loads.iter().all(|load| load.copies <= load.cap), "no node holds more than its share allows");
    }

    /// Adds a partition's row to the table: its replicas, then other nodes, both by score. `takes` is asked for one node
    /// after the other whether it becomes a replica.
    fn add_row(&mut self, scores: &[Score], partition: PartitionId, mut takes: impl FnMut(u16) -> bool) {
        let mut heap: BinaryHeap<Scored> =
            (0..).zip(scores).map(|(at, score)| Reverse((score.of(partition), at))).collect();
        let mut passed: Vec<u16> = Vec::new();
        let replicas_end = self.table.len() + self.copies;
        while self.table.len() < replicas_end {
            let Reverse((_, node)) = heap.pop().expect("enough candidate nodes remain");
            if takes(node) {
                self.table.push(node);
            } else {
                passed.push(node);
            }
        }
        let owners = &self.table[self.table.len() - self.copies..];
        let zones = |owners: &[u16]| -> BTreeSet<Zone> {
            owners.iter().map(|owner| self.members[usize::from(*owner)].zone).collect()
        };
        debug_assert!(
            zones(owners).len() == self.copies.min(self.members.iter().map(|m| m.zone).collect::<BTreeSet<_>>().len()),
            "copies are in different zones as long as there are any, or one that fails takes all of them"
        );
        while self.copies + passed.len() < self.row {
            let Reverse((_, node)) = heap.pop().expect("every member has a score");
            passed.push(node);
        }
        passed.truncate(self.row - self.copies);
        self.table.append(&mut passed);
        assert!(
            self.table.len().is_multiple_of(self.row),
            "a partition's row is full, or the next one would be read wrong"
        );
    }

    /// The zone index of each member, and the member count of each zone.
    fn zones(&self) -> (Vec<u16>, Vec<u32>) {
        let mut zones: Vec<Zone> = self.members.iter().map(|member| member.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        let number = |member: &Member| zones.binary_search(&member.zone).expect("it is of these zones");
        let mut counts = vec![0; zones.len()];
        self.members.iter().for_each(|member| counts[number(member)] += 1);
        let number = |member| u16::try_from(number(member)).expect("not more zones than members");
        (self.members.iter().map(number).collect(), counts)
    }
}

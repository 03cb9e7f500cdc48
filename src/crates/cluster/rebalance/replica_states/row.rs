//! The route table's row for one partition: its serving replicas, its other holders, and its state.
//!
//! Invariant: nodes with the same fingerprint (`mark`) agree on the serving replicas, and on when each became complete.

use std::collections::BTreeSet;
use std::hash::Hasher;

use siphasher::sip::SipHasher13;

use super::{Known, MARK_KEY, Member, Nodes, ReplicaStates, Said, State};
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::placement::route::PartitionState;
use crate::rebalance::handoff::enough;

/// The routing information of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    /// The serving replicas: target replicas first, in the ring's order.
    pub seats: Nodes,
    /// Former or unknown holders: members that were removed, or whose states are unknown. They are sent nothing.
    pub ghosts: Nodes,
    /// Non-serving holders, and target replicas that do not serve yet.
    pub guests: Nodes,
    /// How many of the first `guests` receive writes: the complete target replicas, or all if one could be promoted
    /// unnoticed.
    pub successors: u16,
    /// The partition's state.
    pub standing: PartitionState,
}

impl Row {
    /// The number of complete serving replicas on nodes that are not gone.
    fn complete_replicas(&self, is_gone: impl Fn(NodeId) -> bool) -> usize {
        let complete = self.seats.iter().enumerate().filter(|(position, _)| self.standing.whole >> position & 1 == 1);
        complete.filter(|(_, node)| !is_gone(**node)).count()
    }
}

impl ReplicaStates {
    /// Computes the routing information of a partition.
    #[must_use]
    pub fn row(&self, partition: PartitionId) -> Row {
        let known = &self.partitions[usize::from(partition)];
        let targets = self.target_replicas(partition);
        let counted = self.counted(partition);
        let free = self.wanted.max(self.copies) - counted.len();
        let missing: Nodes =
            targets.iter().copied().filter(|target_replica| !counted.contains(target_replica)).take(free).collect();
        let is_serving_now = |node: &NodeId| counted.contains(node) || missing.contains(node);
        let mut row = Row { seats: targets.iter().copied().filter(is_serving_now).collect(), ..Row::default() };
        row.seats.extend(counted.iter().copied().filter(|node| !targets.contains(node)));
        assert!(row.seats.len() <= crate::base::limits::COPIES_MAX, "a partition's serving replicas are bounded");
        let serving = row.seats.iter().enumerate();
        let complete =
            serving.fold(0, |complete, (position, node)| complete | u32::from(counted.contains(node)) << position);
        let holds = |node: NodeId| self.said_of(partition, node).is_some_and(State::is_any);
        let is_removed = |node: &NodeId| self.members.get(node).is_some_and(|member| member.is_removed);
        let holders = known.holders.iter().filter(|holder| holder.state.is_any()).map(|holder| holder.node);
        let others = holders.filter(|node| !row.seats.contains(node));
        let (former, non_serving): (Nodes, Nodes) = others.partition(is_removed);
        let is_elsewhere = !former.is_empty() || !non_serving.is_empty() || !self.unknown.is_empty();
        row.ghosts = former;
        row.ghosts.extend(self.unknown.iter().copied().filter(|node| !row.seats.contains(node)));
        row.guests = non_serving;
        let new = targets
            .iter()
            .copied()
            .filter(|target_replica| !row.seats.contains(target_replica) && !holds(*target_replica));
        let new: Nodes = new.filter(|target_replica| !row.ghosts.contains(target_replica)).collect();
        row.guests.extend(new);
        let is_whole = |target_replica: &NodeId| {
            counted.contains(target_replica)
                || self.said_of(partition, *target_replica) == Some(State::Whole) && !is_removed(target_replica)
        };
        // A handoff brings a non-serving holder up to date. None happens before it fills a vacancy or replaces a
        // version 1 node.
        let may_count_unseen = counted.len() < row.seats.len() || self.is_mixed;
        let succeeds = |holder: &NodeId| may_count_unseen || targets.contains(holder) && is_whole(holder);
        let (successors, others): (Nodes, Nodes) = row.guests.iter().copied().partition(succeeds);
        row.successors = u16::try_from(successors.len()).expect("a cluster has few nodes");
        row.guests = successors.into_iter().chain(others).collect();
        let are_enough = targets.len() >= self.wanted || (!targets.is_empty() && mutated(Mutation::ReleasedToFewer));
        let are_heirs_whole = !self.is_mixed && !targets.is_empty() && targets.iter().all(is_whole);
        let can_take_over = are_heirs_whole && are_enough;
        row.standing = PartitionState {
            mark: self.mark(partition, &row, complete),
            whole: complete,
            is_part: self.own_state(partition) == State::Part,
            waits_for_seat: !row.seats.contains(&self.own)
                && counted.len() < row.seats.len()
                && !mutated(Mutation::TakesFilledSeat),
            is_elsewhere,
            are_heirs_whole,
            can_take_over,
            // While there are fewer members than the replication factor, a leaving node keeps its data.
            is_moving: !self.is_mixed && (!are_heirs_whole || (can_take_over && !row.guests.is_empty())),
            is_handed_over: self.has_handed_over(partition, self.own),
            lost_by: known.lost_by,
        };
        row
    }

    /// The other partial target replicas of this node's partitions that have too few complete replicas.
    pub(crate) fn partial_peers(&self) -> BTreeSet<NodeId> {
        let mut peers = BTreeSet::new();
        for partition in self.all().filter(|partition| self.target_replicas(*partition).contains(&self.own)) {
            if self.partitions[usize::from(partition)].counted.len() >= self.copies {
                continue;
            }
            let is_partial =
                |node: &&NodeId| **node != self.own && self.said_of(partition, **node) != Some(State::Whole);
            peers.extend(self.target_replicas(partition).iter().filter(is_partial));
        }
        peers
    }

    /// The partitions in which this node serves as a partial replica, and their rows.
    fn partial_rows(&self) -> impl Iterator<Item = (PartitionId, Row)> {
        let partial = self.all().filter(|partition| self.own_state(*partition) == State::Part);
        partial.map(|partition| (partition, self.row(partition))).filter(|(_, row)| row.seats.contains(&self.own))
    }

    /// Whether this node serves a partition whose data it has lost.
    #[must_use]
    pub fn serves_lost_replica(&self) -> bool {
        self.partial_rows().any(|(partition, _)| self.has_lost(partition))
    }

    /// Whether a node that is not gone has a complete replica of such a partition.
    #[must_use]
    pub fn has_lost_what_others_keep(&self, is_gone: impl Fn(NodeId) -> bool) -> bool {
        self.partial_rows().any(|(partition, row)| self.has_lost(partition) && row.complete_replicas(&is_gone) > 0)
    }

    /// Whether the bootstrap of a partition that this node serves can end without the nodes that are gone.
    #[must_use]
    pub fn can_catch_up(&self, is_gone: impl Fn(NodeId) -> bool) -> bool {
        self.partial_rows().any(|(_, row)| {
            row.complete_replicas(&is_gone) >= enough(row.seats.len())
                || !row.seats.iter().chain(&row.guests).chain(&row.ghosts).any(|node| is_gone(*node))
        })
    }

    /// Returns a predicate: whether [`ReplicaStates::row`] has the same inputs for a partition here as in `earlier`.
    pub(crate) fn has_rows_of<'a>(&'a self, earlier: &'a Self) -> impl Fn(PartitionId) -> bool {
        // Every field is named, so that a new one is not overlooked.
        let Self {
            own,
            wanted,
            targets,
            copies,
            ring,
            members,
            said,
            partitions,
            unknown,
            is_mixed,
            awaits_others: _,
            losses: _,
            version_max: _,
            finalized_version: _,
        } = self;
        let epoch = |(node, said): (&NodeId, &Said)| (*node, said.epoch);
        let is_rest_same = (own, wanted, copies, ring)
            == (&earlier.own, &earlier.wanted, &earlier.copies, &earlier.ring)
            && (targets, unknown, is_mixed) == (&earlier.targets, &earlier.unknown, &earlier.is_mixed)
            && members.iter().map(Member::role).eq(earlier.members.iter().map(Member::role))
            && said.iter().map(epoch).eq(earlier.said.iter().map(epoch));
        move |partition| {
            let Known { holders, lost_by, counted: _, is_copied: _ } = &partitions[usize::from(partition)];
            let earlier = &earlier.partitions[usize::from(partition)];
            is_rest_same && (holders, lost_by) == (&earlier.holders, &earlier.lost_by)
        }
    }

    /// The fingerprint of the target replicas, the serving replicas and when they became complete; and, if too few are
    /// complete, of all other possible holders.
    fn mark(&self, partition: PartitionId, row: &Row, complete: u32) -> Fingerprint {
        if self.is_mixed {
            return self.ring;
        }
        let mut hasher = SipHasher13::new_with_keys(MARK_KEY.0, MARK_KEY.1);
        let holders = &self.partitions[usize::from(partition)].holders;
        let since = |node: NodeId| {
            let holder = holders.iter().find(|holder| holder.node == node && holder.state == State::Whole);
            holder.map_or(0, |holder| holder.since.raw())
        };
        self.target_replicas(partition).iter().for_each(|target_replica| hasher.write_u64(target_replica.raw()));
        let mut serving = row.seats.clone();
        serving.sort_unstable();
        for node in &serving {
            hasher.write_u64(node.raw());
            hasher.write_u64(since(*node));
        }
        if usize::try_from(complete.count_ones()) != Ok(self.wanted) {
            let mut others: Nodes = row.ghosts.iter().chain(&row.guests).copied().collect();
            others.sort_unstable();
            others.iter().for_each(|node| hasher.write_u64(node.raw() << 1 | 1));
        }
        // 0 is reserved for frames whose sender has no ring.
        Fingerprint(hasher.finish().max(1))
    }
}

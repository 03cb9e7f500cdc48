//! Whether every partition has a majority of complete replicas up, and which members that depends on.
//!
//! The status line for operators and the checks that hold back membership changes share this computation. So the status
//! never calls safe what a check would refuse.
//!
//! Only complete serving replicas that are up are counted.
//!
//! Invariant: after losing any one node that is not in [`Safety::needed`], every partition that had enough complete
//! replicas still has.

use std::collections::BTreeSet;

use crate::base::ids::{NodeId, PartitionId};
use crate::placement::route::{PartitionState, Routes};
use crate::rebalance::replica_states::ReplicaStates;

/// A summary of replica availability over all partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Safety {
    /// The number of partitions; 0 if none has a replica.
    pub partitions: usize,
    /// The target replicas per partition: the replication factor, capped at the number of members.
    pub copies: usize,
    /// The fewest complete replicas that any partition has up.
    pub fewest: usize,
    /// Partitions with no complete replica up.
    pub unreachable: usize,
    /// Under-replicated partitions: fewer complete replicas are up than [`enough`]. Includes the unreachable ones.
    pub thin: usize,
    /// Partitions in bootstrap or handoff, except those that wait for a node that is down.
    pub moving: usize,
    /// Without one of these nodes, some partition would have fewer complete replicas than [`enough`].
    pub needed: BTreeSet<NodeId>,
    /// Nodes that are down and are complete replicas of under-replicated partitions.
    pub missed: BTreeSet<NodeId>,
}

/// The complete replicas that a partition always needs: a majority of `copies`, as for reads and writes.
#[must_use]
pub const fn enough(copies: usize) -> usize {
    copies / 2 + 1
}

impl Safety {
    /// Computes the summary from the data plane's routes.
    #[must_use]
    pub fn of_routes(routes: &dyn Routes, partitions: u16, is_up: impl Fn(NodeId) -> bool) -> Self {
        let mut safety = Self::default();
        for partition in 0..partitions {
            let targets = routes.target_replicas(partition);
            let owners = routes.owners(partition);
            safety.add(targets, owners, &routes.standing(partition), &is_up);
        }
        safety
    }

    /// Computes the summary from the control plane's replica states.
    #[must_use]
    pub fn of_holdings(holdings: &ReplicaStates, is_up: impl Fn(NodeId) -> bool) -> Self {
        let mut safety = Self::default();
        for partition in 0..holdings.partitions() {
            let (partition, row): (PartitionId, _) = (partition, holdings.row(partition));
            safety.add(holdings.target_replicas(partition), &row.seats, &row.standing, &is_up);
        }
        safety
    }

    fn add(&mut self, targets: &[NodeId], owners: &[NodeId], state: &PartitionState, is_up: impl Fn(NodeId) -> bool) {
        if owners.is_empty() {
            return;
        }
        let complete =
            owners.iter().enumerate().filter(|(position, _)| state.whole >> position & 1 == 1).map(|(_, node)| *node);
        let (answering, silent): (Vec<NodeId>, Vec<NodeId>) = complete.partition(|node| is_up(*node));
        let count = answering.len();
        let copies = targets.len();
        let enough = enough(targets.len());
        self.fewest = if self.partitions == 0 { count } else { self.fewest.min(count) };
        self.partitions += 1;
        self.copies = copies;
        self.unreachable += usize::from(count == 0);
        self.moving += usize::from(state.is_moving && targets.iter().all(|target_replica| is_up(*target_replica)));
        if count <= enough {
            self.needed.extend(answering);
        }
        if count < enough {
            self.thin += 1;
            self.missed.extend(silent);
        }
    }

    /// Whether every partition has a majority of complete replicas up.
    #[must_use]
    pub const fn is_safe(&self) -> bool {
        self.partitions > 0 && self.thin == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::base::ids::Fingerprint;

    /// Owners of each partition, which of them are whole, and who does not answer.
    struct Cluster {
        rows: BTreeMap<PartitionId, (Vec<NodeId>, u32)>,
        down: Vec<NodeId>,
    }

    impl Routes for Cluster {
        fn owners(&self, partition: PartitionId) -> &[NodeId] {
            &self.rows[&partition].0
        }

        fn fallbacks(&self, _: PartitionId) -> &[NodeId] {
            &[]
        }

        fn standing(&self, partition: PartitionId) -> PartitionState {
            let complete = self.rows[&partition].1;
            PartitionState { whole: complete, is_moving: complete != 0b111, ..PartitionState::default() }
        }

        fn is_up(&self, node: NodeId) -> bool {
            !self.down.contains(&node)
        }

        fn fingerprint(&self) -> Fingerprint {
            Fingerprint(1)
        }
    }

    fn nodes(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().map(|number| NodeId::new(*number)).collect()
    }

    fn look(rows: &[(&[u64], u32)], down: &[u64]) -> Safety {
        let rows =
            (0..).zip(rows.iter().map(|(owners, complete)| (nodes(owners), *complete))).collect::<BTreeMap<_, _>>();
        let count = u16::try_from(rows.len()).unwrap();
        let cluster = Cluster { rows, down: nodes(down) };
        Safety::of_routes(&cluster, count, |node| cluster.is_up(node))
    }

    #[test]
    fn any_one_node_may_go_while_all_copies_are_there() {
        let safety = look(&[(&[1, 2, 3], 0b111), (&[2, 3, 4], 0b111)], &[]);
        assert!(safety.is_safe() && safety.needed.is_empty() && safety.missed.is_empty());
        assert_eq!((safety.partitions, safety.copies, safety.fewest, safety.moving), (2, 3, 3, 0));
    }

    #[test]
    fn with_one_node_down_those_that_share_a_partition_with_it_are_needed() {
        let safety = look(&[(&[1, 2, 3], 0b111), (&[2, 3, 4], 0b111), (&[4, 5, 6], 0b111)], &[1]);
        assert!(safety.is_safe() && safety.fewest == 2 && safety.missed.is_empty());
        assert_eq!(safety.needed.into_iter().collect::<Vec<_>>(), nodes(&[2, 3]));
    }

    #[test]
    fn a_partition_with_too_few_complete_replicas_names_who_is_missed() {
        let safety = look(&[(&[1, 2, 3], 0b111), (&[2, 3, 4], 0b001), (&[1, 2, 5], 0b011)], &[1, 2]);
        assert!(!safety.is_safe());
        assert_eq!((safety.unreachable, safety.thin, safety.moving), (2, 3, 0));
        assert_eq!(look(&[(&[1, 2, 3], 0b011)], &[]).moving, 1);
        assert_eq!(safety.missed.into_iter().collect::<Vec<_>>(), nodes(&[1, 2]));
        assert_eq!(safety.needed.into_iter().collect::<Vec<_>>(), nodes(&[3]));
    }

    #[test]
    fn of_two_copies_both_are_needed_and_of_one_that() {
        let both = look(&[(&[1, 2], 0b11)], &[]);
        assert!(both.is_safe() && both.needed.len() == 2);
        assert!(!look(&[(&[1, 2], 0b11)], &[1]).is_safe());
        assert_eq!(look(&[(&[1], 0b1)], &[]).needed.len(), 1);
        assert!(!look(&[], &[]).is_safe(), "nobody owns anything");
        assert_eq!([1, 2, 3, 4, 5].map(enough), [1, 2, 2, 3, 3]);
    }
}

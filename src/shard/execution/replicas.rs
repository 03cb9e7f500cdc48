//! The replicas of a partition that this node can reach, by its view of the cluster.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::paxos::acceptor::are_enough;
use annulus_cluster::placement::route::Routes;

use crate::shard::core::surroundings::Surroundings;

impl Surroundings {
    /// The replicas that this node considers up, in their order.
    pub(super) fn reachable_replicas(&self, partition: u16) -> impl Iterator<Item = NodeId> {
        let routes = &self.view.routes;
        routes.owners(partition).iter().copied().filter(|replica| *replica == self.view.own || routes.is_up(*replica))
    }

    /// Whether this node is the first of them, which does the background work of the partition.
    pub(super) fn is_first_replica(&self, partition: u16) -> bool {
        self.is_standalone() || self.reachable_replicas(partition).next() == Some(self.view.own)
    }

    /// Those of them that have all data of the partition.
    pub(super) fn complete_replicas(&self, partition: u16) -> impl Iterator<Item = NodeId> {
        self.reachable_replicas(partition).filter(move |node| self.view.routes.is_complete_replica(partition, *node))
    }

    pub(super) fn is_majority(&self, partition: u16, replicas: impl Iterator<Item = NodeId>) -> bool {
        2 * replicas.count() > self.view.routes.owners(partition).len()
    }

    /// Whether a majority of the replicas is complete and up.
    pub(super) fn has_complete_majority(&self, partition: u16) -> bool {
        self.is_standalone() || self.is_majority(partition, self.complete_replicas(partition))
    }

    /// Whether enough replicas are up for a CASPaxos round.
    pub(super) fn has_acceptors(&self, partition: u16) -> bool {
        let view = &self.view;
        are_enough(&*view.routes, view.own, partition, u8::try_from(view.copies).expect("replicas are few"))
    }
}

//! The data plane's view of the ring and the replica states, and the preference list of a request (Dynamo, section
//! 4.3).
//!
//! In the steady state the ring's target replicas are complete, and only they matter. During a rebalance the nodes that
//! have the data keep serving while the targets bootstrap: see [`crate::rebalance::replica_states`].
//!
//! Invariant: a preference list names no node twice.

use annulus_object::Actor;
use annulus_object::keyspace::{Keyspaces, NO_KEYSPACES};

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};

/// The replication state of a partition, as this node sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionState {
    /// A fingerprint that is equal on nodes that agree on which replicas count.
    pub mark: Fingerprint,
    /// One bit per serving replica, set if it is complete.
    pub whole: u32,
    /// This node is a partial replica.
    pub is_part: bool,
    /// This node must not become complete yet: it would displace a bootstrapping replica that other nodes still count.
    pub waits_for_seat: bool,
    /// A non-serving node may hold data that the serving replicas lack.
    pub is_elsewhere: bool,
    /// All target replicas are complete.
    pub are_heirs_whole: bool,
    /// All target replicas are complete and reach the replication factor, so other holders may drop their data.
    pub can_take_over: bool,
    /// A bootstrap or handoff is in progress.
    pub is_moving: bool,
    /// This node has handed off its replica, and has accepted no data of the partition since.
    pub is_handed_over: bool,
    /// The incarnation in which this node last dropped or acquired its replica; 0 = never. It may have lost the dots
    /// that it assigned in that incarnation.
    pub lost_by: u16,
}

/// A partition whose requests need no special care: see [`Routes::healthy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthyPartition<'a> {
    pub(crate) replicas: &'a [NodeId],
    /// See [`PartitionState::mark`].
    pub(crate) mark: Fingerprint,
    /// See [`PartitionState::lost_by`].
    pub(crate) lost_by: u16,
}

/// The control plane's current view of the ring, the replica states and liveness. It changes only between events.
pub trait Routes {
    /// The serving replicas of a partition, in order: as many as its largest replication factor, capped at the number
    /// of members.
    fn owners(&self, partition: PartitionId) -> &[NodeId];

    /// The other nodes that may substitute for a replica in a sloppy quorum, in order; non-serving holders come first.
    fn fallbacks(&self, partition: PartitionId) -> &[NodeId];

    /// Whether the partition exists. The other methods may be called only for one that does.
    fn has(&self, _partition: PartitionId) -> bool {
        true
    }

    /// The target replicas of a partition: those that the ring names.
    fn target_replicas(&self, partition: PartitionId) -> &[NodeId] {
        self.heirs(partition)
    }

    /// The released name of `target_replicas`. It holds the default, so that an old override still takes effect.
    #[doc(hidden)]
    fn heirs(&self, partition: PartitionId) -> &[NodeId] {
        self.owners(partition)
    }

    /// The non-serving holders of a partition, and its target replicas that do not serve yet.
    fn guests(&self, _partition: PartitionId) -> &[NodeId] {
        &[]
    }

    /// The non-serving holders that may be promoted next, and so receive writes. While all serving replicas are
    /// complete, these are the complete target replicas.
    fn successors(&self, _partition: PartitionId) -> &[NodeId] {
        &[]
    }

    /// Former or unknown holders, which are sent nothing: removed members, and those whose states are unknown.
    fn ghosts(&self, _partition: PartitionId) -> &[NodeId] {
        &[]
    }

    /// The partition's state. By default all replicas are complete.
    fn standing(&self, _partition: PartitionId) -> PartitionState {
        PartitionState { mark: self.fingerprint(), whole: u32::MAX, ..PartitionState::default() }
    }

    /// Whether a node is a complete serving replica of a partition.
    fn is_complete_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        self.is_whole_owner(partition, node)
    }

    /// The name of `is_complete_replica` in 0.1.0. It holds the default, so that an old override still takes effect.
    #[doc(hidden)]
    fn is_whole_owner(&self, partition: PartitionId, node: NodeId) -> bool {
        serves_complete(self, partition, node)
    }

    /// A partition's replicas, provided that the node `own` is one of them, that all are complete, up and take batches of
    /// writes, and that the partition is not rebalancing. Nearly every request finds that, and so needs no other lookup.
    fn healthy(&self, partition: PartitionId, own: NodeId) -> Option<HealthyPartition<'_>> {
        find_healthy(self, partition, own)
    }

    /// Whether some member speaks only protocol version 1.
    fn is_mixed(&self) -> bool {
        false
    }

    /// Whether every member supports purge times and GC horizons: since protocol version 3.
    fn knows_ends(&self) -> bool {
        !self.is_mixed()
    }

    /// Whether every member can act as a CASPaxos acceptor: since protocol version 5.
    fn knows_claims(&self) -> bool {
        !self.is_mixed()
    }

    /// Whether every member follows rules S16 and S17 about conflicting writes: since protocol version 7.
    fn knows_conflicts(&self) -> bool {
        false
    }

    /// Whether a node may get the replies `StoredBeside`, `WrittenBeside` and `Queued`. A removed member holds back no
    /// feature, but it may still run an older version, and hand off its hints or serve its last clients.
    fn reports_conflicts_to(&self, _node: NodeId) -> bool {
        self.knows_conflicts()
    }

    /// Whether every member supports a feature, and the upgrade that brought it is finalized.
    fn supports(&self, feature: Feature) -> bool {
        // The default goes by the released methods, so that their overrides still take effect.
        match feature {
            Feature::PurgeTimes => self.knows_ends(),
            Feature::Paxos => self.knows_claims(),
            // A driver that was written against a release may take a batch for a bad message.
            Feature::WriteBatches | Feature::ConditionalAccepts | Feature::Cuts => false,
            _ => self.knows_conflicts(),
        }
    }

    /// Whether a node may get the messages of a feature. A removed member may lack a feature that all others support.
    fn supports_with(&self, _node: NodeId, feature: Feature) -> bool {
        self.supports(feature)
    }

    /// The core that serves a partition on a peer, if the peer supports batched digest reads: since protocol version 6.
    fn core_for_digests(&self, node: NodeId, partition: PartitionId) -> Option<u16> {
        self.core_for_bundles(node, partition)
    }

    /// The name of `core_for_digests` in 0.1.0. It holds the default, so that an old override still takes effect.
    #[doc(hidden)]
    fn core_for_bundles(&self, _node: NodeId, _partition: PartitionId) -> Option<u16> {
        None
    }

    /// The actor under which a member assigns dots, as far as this node has heard.
    fn actor_of(&self, _node: NodeId) -> Option<Actor> {
        None
    }

    /// The members that may own anything, this node among them.
    fn members(&self) -> &[NodeId] {
        &[]
    }

    /// Every node that may hold hints, including this one and members that are leaving or removed.
    fn keepers(&self) -> &[NodeId] {
        self.members()
    }

    /// A number for a member's zone; `None` if all members are in one zone, or the node is neither Active nor Leaving.
    fn zone(&self, _node: NodeId) -> Option<u16> {
        None
    }

    /// Whether a member has demoted itself because most peers find it slow. It keeps its data and counts for quorums,
    /// but comes last as coordinator, proposer and primary.
    fn is_demoted(&self, _node: NodeId) -> bool {
        false
    }

    /// The number of replicas per partition, if the replication factor has ever changed. A request's quorum may then be
    /// meant for another number.
    fn changed_copies(&self) -> Option<u8> {
        None
    }

    /// The number of target replicas per partition; 0 if each request names its own.
    fn target_count(&self) -> u8 {
        0
    }

    /// The number of replicas for a request whose quorum was chosen for `n`, if that number may be outdated (rule N3).
    fn copies_instead_of(&self, n: u8) -> Option<u8> {
        let has_grown = self.target_count() > n && !mutated(Mutation::QuorumOfSmallerRing);
        self.changed_copies().or_else(|| has_grown.then(|| self.target_count()))
    }

    /// The keyspaces.
    fn keyspaces(&self) -> &Keyspaces {
        &NO_KEYSPACES
    }

    /// Whether the failure detector considers a member up.
    fn is_up(&self, node: NodeId) -> bool;

    /// The fingerprint of the ring.
    fn fingerprint(&self) -> Fingerprint;
}

/// See [`Routes::is_complete_replica`].
pub(crate) fn serves_complete(routes: &(impl Routes + ?Sized), partition: PartitionId, node: NodeId) -> bool {
    let position = routes.owners(partition).iter().position(|owner| *owner == node);
    position.is_some_and(|position| routes.standing(partition).whole >> position & 1 == 1)
}

/// See [`Routes::healthy`].
pub(crate) fn find_healthy(
    routes: &(impl Routes + ?Sized),
    partition: PartitionId,
    own: NodeId,
) -> Option<HealthyPartition<'_>> {
    let state = routes.standing(partition);
    let replicas = routes.owners(partition);
    let is_healthy = |(slot, replica): (usize, &NodeId)| {
        let takes_batches = || routes.is_up(*replica) && routes.supports_with(*replica, Feature::WriteBatches);
        state.whole >> slot & 1 == 1 && (*replica == own || takes_batches())
    };
    let is_settled = !state.is_moving && routes.successors(partition).is_empty();
    if is_settled && replicas.contains(&own) && replicas.iter().enumerate().all(is_healthy) {
        Some(HealthyPartition { replicas, mark: state.mark, lost_by: state.lost_by })
    } else {
        None
    }
}

/// The replicas of keys with replication factor `n`, and the partition's further ones.
#[inline]
pub(crate) fn split_replicas(replicas: &[NodeId], n: u8) -> (&[NodeId], &[NodeId]) {
    replicas.split_at(usize::from(n).clamp(1, crate::base::limits::COPIES_MAX).min(replicas.len()))
}

/// The preference list of a key: its `n` replicas, then the fallbacks for a sloppy quorum.
#[derive(Clone, Copy)]
pub(crate) struct PreferenceList<'a> {
    pub(crate) owners: &'a [NodeId],
    /// The partition's replicas beyond `n`, which are the first fallbacks.
    others: &'a [NodeId],
    fallbacks: &'a [NodeId],
}

impl<'a> PreferenceList<'a> {
    /// The list for keys with replication factor `n`.
    pub(crate) fn new(routes: &'a dyn Routes, partition: PartitionId, n: u8) -> Self {
        let (owners, others) = split_replicas(routes.owners(partition), n);
        let fallbacks = routes.fallbacks(partition);
        debug_assert!(
            !fallbacks.iter().any(|node| owners.contains(node)),
            "a replica used as a fallback would count twice"
        );
        Self { owners, others, fallbacks }
    }

    /// All fallbacks, in order.
    pub(crate) fn fallbacks(&self) -> impl Iterator<Item = NodeId> + 'a {
        self.others.iter().chain(self.fallbacks).copied()
    }
}

//! Who keeps what: the data plane's view of the ring and of who holds the data, and the preference list that it makes of it for one
//! request.
//!
//! While all is quiet the ring's owners have everything, and only they matter. While data moves, those that have it go on as its
//! owners, and others are on their way there: see [`crate::rebalance::replica_states`].
//!
//! Invariant: a preference list names no node twice.

use crate::base::ids::{Fingerprint, NodeId, PartitionId};

/// How a partition's data stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionState {
    /// Equal on nodes by whose knowledge the same owners count.
    pub mark: Fingerprint,
    /// Which of the owners have everything, one bit each.
    pub whole: u32,
    /// This node has some of it, and may lack the rest.
    pub is_part: bool,
    /// It waits with being whole: it would take the seat of an owner that is being filled, which others still count.
    pub waits_for_seat: bool,
    /// Somebody who is no owner may have what owners lack.
    pub is_elsewhere: bool,
    /// All heirs have everything.
    pub are_heirs_whole: bool,
    /// The same, and they are as many as copies are wanted: others may give up what they have.
    pub can_take_over: bool,
    /// It is being copied to those that shall own it, or handed over to them.
    pub is_moving: bool,
    /// This node has given its copy up, and has taken nothing of the partition since.
    pub is_handed_over: bool,
    /// The incarnation under which this node gave its copy up last, or got one, 0 if it never did: it may have forgotten what it stamped
    /// as that.
    pub lost_by: u16,
}

/// The ring, who holds what and who answers, as the control plane sees them now. It changes between events only.
pub trait Routes {
    /// The owners of a partition in order, whose copies count: as many as its largest replication class has, fewer where there are
    /// fewer members.
    fn owners(&self, partition: PartitionId) -> &[NodeId];

    /// Every other node that may stand in for an owner, in order; guests come first.
    fn fallbacks(&self, partition: PartitionId) -> &[NodeId];

    /// Whether there is such a partition. Of another one nothing may be asked.
    fn has(&self, _partition: PartitionId) -> bool {
        true
    }

    /// Who shall own a partition by the ring.
    fn heirs(&self, partition: PartitionId) -> &[NodeId] {
        self.owners(partition)
    }

    /// Nodes that have some of a partition, or shall, and are no owners.
    fn guests(&self, _partition: PartitionId) -> &[NodeId] {
        &[]
    }

    /// Those of the guests that may count next: they are sent what is written. While all owners are whole, these are the whole heirs.
    fn successors(&self, _partition: PartitionId) -> &[NodeId] {
        &[]
    }

    /// Nodes that may have some of a partition, and are sent nothing: removed ones, and such of which nothing is known.
    fn ghosts(&self, _partition: PartitionId) -> &[NodeId] {
        &[]
    }

    /// How the partition's data stands. Unless told, owners have all of it.
    fn standing(&self, _partition: PartitionId) -> PartitionState {
        PartitionState { mark: self.fingerprint(), whole: u32::MAX, ..PartitionState::default() }
    }

    /// Whether a node is an owner that has all of a partition.
    fn is_complete_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        serves_complete(self, partition, node)
    }

    /// Whether some member speaks protocol version 1, and does not know what came after that.
    fn is_mixed(&self) -> bool {
        false
    }

    /// Whether every member knows what it means that a version ends: since protocol version 3.
    fn knows_ends(&self) -> bool {
        !self.is_mixed()
    }

    /// Whether every member can promise a key to a claim: since protocol version 5.
    fn knows_claims(&self) -> bool {
        !self.is_mixed()
    }

    /// Whether every member follows rules S16 and S17 about conflicting writes: since protocol version 7.
    fn knows_conflicts(&self) -> bool {
        false
    }

    /// The core of another node that has a partition, if that node answers bundles of questions: since protocol version 6.
    fn core_for_digests(&self, _node: NodeId, _partition: PartitionId) -> Option<u16> {
        None
    }

    /// The members that may own anything, this node among them.
    fn members(&self) -> &[NodeId] {
        &[]
    }

    /// Every node that may keep hints, this one among them: also such as leave, or were removed.
    fn keepers(&self) -> &[NodeId] {
        self.members()
    }

    /// Whether a member answers, as far as the failure detector can tell.
    fn is_up(&self, node: NodeId) -> bool;

    /// What the ring is recognised by.
    fn fingerprint(&self) -> Fingerprint;
}

/// See [`Routes::is_complete_replica`].
pub(crate) fn serves_complete(routes: &(impl Routes + ?Sized), partition: PartitionId, node: NodeId) -> bool {
    let seat = routes.owners(partition).iter().position(|owner| *owner == node);
    seat.is_some_and(|seat| routes.standing(partition).whole >> seat & 1 == 1)
}

/// The order in which nodes are asked for one key: its `n` owners, then whoever may stand in for one of them.
#[derive(Clone, Copy)]
pub(crate) struct PreferenceList<'a> {
    pub(crate) owners: &'a [NodeId],
    /// Owners of larger replication classes: the first to stand in.
    others: &'a [NodeId],
    fallbacks: &'a [NodeId],
}

impl<'a> PreferenceList<'a> {
    /// For keys of which there are `n` copies.
    pub(crate) fn new(routes: &'a dyn Routes, partition: PartitionId, n: u8) -> Self {
        let owners = routes.owners(partition);
        let n = usize::from(n).clamp(1, crate::base::limits::COPIES_MAX).min(owners.len());
        let (owners, others) = owners.split_at(n);
        let fallbacks = routes.fallbacks(partition);
        debug_assert!(
            !fallbacks.iter().any(|node| owners.contains(node)),
            "an owner that stands in for another counts twice"
        );
        Self { owners, others, fallbacks }
    }

    /// Who stands in, in order.
    pub(crate) fn fallback(&self, index: usize) -> Option<NodeId> {
        let behind = index.checked_sub(self.others.len());
        let node = behind.map_or(self.others.get(index), |index| self.fallbacks.get(index));
        node.copied()
    }

    /// All that stand in.
    pub(crate) fn fallbacks(&self) -> impl Iterator<Item = NodeId> + 'a {
        self.others.iter().chain(self.fallbacks).copied()
    }
}

//! Anti-entropy statistics per partition and peer, which show operators whether replicas are in sync. The protocol does
//! not depend on them.
//!
//! Both replicas of a pair keep them: the initiator and the responder.
//!
//! Invariant: only pairs of one ring are kept, so there is at most one entry per peer replica of each of this core's
//! partitions.

use std::collections::BTreeMap;

use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::placement::route::Routes;

/// The statistics of one partition and one peer replica, since this core started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PairFact {
    /// The partition.
    pub partition: PartitionId,
    /// The peer replica.
    pub node: NodeId,
    /// Both replicas have all writes up to this time, in Unix milliseconds; 0 = never found equal.
    pub in_sync_ms: u64,
    /// Exchanges that this core initiated and completed, or answered as equal.
    pub exchanges: u64,
    /// Completed exchanges that this core initiated and that found differences.
    pub differing: u64,
    /// Exchanges that this core initiated and that failed.
    pub failed: u64,
    /// Objects sent to the peer because it lacked them.
    pub objects_sent: u64,
    /// Bytes of the objects sent.
    pub bytes_sent: u64,
    /// Objects received from the peer because this node lacked them.
    pub objects_received: u64,
    /// Bytes of the objects received.
    pub bytes_received: u64,
}

impl PairFact {
    const fn new(partition: PartitionId, node: NodeId) -> Self {
        Self {
            partition,
            node,
            in_sync_ms: 0,
            exchanges: 0,
            differing: 0,
            failed: 0,
            objects_sent: 0,
            bytes_sent: 0,
            objects_received: 0,
            bytes_received: 0,
        }
    }

    /// Records equal trees at a cutoff: both replicas have every write up to its end, capped at the current time.
    pub(crate) fn note_equal(&mut self, cut: u64, epoch_bits: u32, now_ms: u64) {
        let end_ms = cut.saturating_add(1).saturating_mul(1 << epoch_bits);
        self.exchanges += 1;
        self.in_sync_ms = self.in_sync_ms.max(end_ms.min(now_ms));
    }
}

/// The statistics of all pairs of a core.
#[derive(Debug, Default)]
pub(crate) struct PairFacts {
    ring: Fingerprint,
    pairs: BTreeMap<(PartitionId, NodeId), PairFact>,
}

impl PairFacts {
    /// Updates a pair's statistics if the pair exists in the current ring. After a ring change, first drops obsolete
    /// pairs.
    pub(crate) fn note(
        &mut self,
        (partition, node): (PartitionId, NodeId),
        routes: &dyn Routes,
        note: impl FnOnce(&mut PairFact),
    ) {
        if self.ring != routes.fingerprint() {
            self.ring = routes.fingerprint();
            self.follow(routes);
        }
        if routes.owners(partition).contains(&node) {
            note(self.pairs.entry((partition, node)).or_insert(PairFact::new(partition, node)));
        }
    }

    /// Drops the pairs whose peer is no longer a replica.
    pub(crate) fn follow(&mut self, routes: &dyn Routes) {
        self.pairs.retain(|(partition, node), _| routes.owners(*partition).contains(node));
    }

    /// All pairs, ordered by partition and node.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PairFact> {
        self.pairs.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_as_of_the_end_of_the_cut_and_never_of_the_future() {
        let mut fact = PairFact::new(1, NodeId::new(2));
        fact.note_equal(9, 12, 1_000_000);
        assert_eq!((fact.in_sync_ms, fact.exchanges), (10 << 12, 1));
        fact.note_equal(3, 12, 1_000_000);
        assert_eq!(fact.in_sync_ms, 10 << 12, "an older cut proves nothing newer");
        fact.note_equal(u64::MAX, 12, 1_000_000);
        assert_eq!((fact.in_sync_ms, fact.exchanges), (1_000_000, 3));
    }

    /// Every partition has the same owners.
    struct Ring(u64, Vec<NodeId>);

    impl Routes for Ring {
        fn owners(&self, _: PartitionId) -> &[NodeId] {
            &self.1
        }

        fn fallbacks(&self, _: PartitionId) -> &[NodeId] {
            &[]
        }

        fn is_up(&self, _: NodeId) -> bool {
            true
        }

        fn fingerprint(&self) -> Fingerprint {
            Fingerprint(self.0)
        }
    }

    #[test]
    fn pairs_of_the_ring_are_remembered_and_no_others() {
        let mut facts = PairFacts::default();
        let [a, b, c] = [1, 2, 3].map(NodeId::new);
        let told = |facts: &PairFacts| -> Vec<_> {
            facts.iter().map(|fact| (fact.partition, fact.node, fact.exchanges)).collect()
        };
        let first = Ring(1, vec![a, b]);
        for (partition, node) in [(7, b), (6, b), (7, b), (7, c)] {
            facts.note((partition, node), &first, |fact| fact.exchanges += 1);
        }
        assert_eq!(told(&facts), [(6, b, 1), (7, b, 2)]);
        facts.note((7, c), &Ring(2, vec![b, c]), |fact| fact.exchanges += 1);
        assert_eq!(told(&facts), [(6, b, 1), (7, b, 2), (7, c, 1)]);
        facts.note((7, b), &Ring(3, vec![a, c]), |_| unreachable!("it is no owner"));
        assert_eq!(told(&facts), [(7, c, 1)]);
    }
}

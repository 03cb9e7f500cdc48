//! The unanimous quorum: CASPaxos while most serving replicas are partial, as when one node grows to three (rule S19).
//!
//! A partial replica's versions prove nothing, so no majority of acceptors exists then. A majority of only the complete
//! replicas is unsafe: the others may end their bootstrap without its write, and form a majority of their own. But the
//! set of *all* serving replicas meets every such majority. So partial replicas promise and accept too, provided that:
//!
//! * all serving replicas take part in both phases, under one routes fingerprint;
//! * one of them is complete, and proposes. Otherwise the data may be on a member of which none has heard;
//! * every other holder of the partition reports its versions, under that fingerprint. The last write may be there.
//!
//! Invariant: a round reads all that a bootstrap would fetch, and a replica that becomes complete keeps its promises.

use std::borrow::Cow;

use annulus_object::{Clock, Dot, ObjectView, SiblingRef, encode_object};

use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::placement::route::Routes;

/// Whether the rounds of keys with `n` replicas need all serving replicas, partial ones included.
#[inline]
pub(crate) fn is_unanimous(routes: &dyn Routes, partition: PartitionId, n: u8) -> bool {
    allows_unanimous(routes, partition, n) && routes.guests(partition).iter().all(|holder| routes.is_up(*holder))
}

/// The same for an acceptor, which need not reach the other holders: the proposer reads them.
#[inline]
pub(crate) fn allows_unanimous(routes: &dyn Routes, partition: PartitionId, n: u8) -> bool {
    (1..=u32::from(n / 2)).contains(&routes.standing(partition).whole.count_ones())
        && routes.owners(partition).len() == usize::from(n)
        && routes.ghosts(partition).is_empty()
        && routes.supports(Feature::UnanimousQuorum)
}

/// The non-serving holders that a unanimous quorum has to read. The routes fingerprint covers them.
pub(crate) fn other_holders(routes: &dyn Routes, partition: PartitionId) -> &[NodeId] {
    if mutated(Mutation::UnanimousBesideOtherHolders) { &[] } else { routes.guests(partition) }
}

/// Drops the versions up to the GC horizon that the proposer has not seen. They were deleted and purged, and only a
/// restored replica still has them (rule F4). The context stays, so the round's write replaces them there.
pub(crate) fn without_purged(object: Cow<'_, [u8]>, horizon: Clock, is_seen: impl Fn(Dot) -> bool) -> Cow<'_, [u8]> {
    if object.is_empty() || mutated(Mutation::PartialAcceptorRevives) {
        return object;
    }
    let view = ObjectView::checked_before(&object);
    let stays = |sibling: &SiblingRef<'_>| sibling.dot.clock > horizon || is_seen(sibling.dot);
    if view.siblings().all(|sibling| stays(&sibling)) {
        return object;
    }
    let mut rest = Vec::new();
    encode_object(&view.context().to_context(), view.siblings().filter(stays), &mut rest);
    Cow::Owned(rest)
}

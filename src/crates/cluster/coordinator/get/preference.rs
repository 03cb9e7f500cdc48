//! The order in which a read asks the other replicas.

use crate::base::ids::NodeId;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::Rank;

/// How long a core's reads prefer the same replicas. Longer than a busy event-loop iteration, so that its requests go
/// to few nodes in few sends. Short enough to spread the load over all replicas.
const PREFERENCE_US: u64 = 1 << 10;

/// The other replica to ask when one is enough; `None` while any of them is unresponsive.
pub(crate) fn first_to_ask(context: &EventContext<'_>, owners: &[NodeId]) -> Option<NodeId> {
    let others = || owners.iter().copied().filter(|owner| *owner != context.common.node);
    others().all(|owner| answers(context, owner)).then(|| others().min_by_key(|owner| rank(context, *owner)))?
}

pub(super) fn answers(context: &EventContext<'_>, owner: NodeId) -> bool {
    context.is_usable(owner) && !context.is_doubted(owner)
}

/// Sort key for the replicas that a read may ask, lowest first. Those of equal rank are shuffled in each period.
pub(super) fn rank(context: &EventContext<'_>, owner: NodeId) -> (Rank, u64) {
    let mixed = (owner.raw() ^ (context.now.steady_us / PREFERENCE_US)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (context.rank(owner), mixed.rotate_left(32).wrapping_mul(0xbf58_476d_1ce4_e5b9))
}

//! The state of a key's acceptors in this core's view, by which a batch chooses Paxos, retries or gives up.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::paxos::acceptor::can_prepare;
use annulus_cluster::placement::route::Routes;

use super::quorum::read_quorum;
use super::request::Target;
use crate::shard::core::Core;

/// Whether a majority of the key's acceptors is reachable, and as many as the command's R and W require.
pub(super) fn has_majority(core: &Core, target: Target<'_>) -> bool {
    let (view, quorum) = (&core.cluster.view, read_quorum(core, target));
    view.routes.supports(Feature::Paxos) && can_prepare(&*view.routes, view.own, target.key.partition, quorum)
}

/// Whether the failure detector hears a majority of the key's replicas. Their links may be down because they are slow.
pub(super) fn hears_majority(core: &Core, target: Target<'_>) -> bool {
    let view = &core.cluster.view;
    let replicas = view.routes.owners(target.key.partition);
    let members = replicas.iter().filter_map(|replica| view.member(*replica));
    2 * members.filter(|member| member.silent_since_ms.is_none()).count() > replicas.len()
}

/// Whether all replicas of the key are up, and some are partial. No acceptor is spare then, so a round waits whenever
/// two of them disagree on the routes.
pub(super) fn is_bootstrapping(core: &Core, target: Target<'_>) -> bool {
    let (routes, partition) = (&core.cluster.view.routes, target.key.partition);
    let replicas = routes.owners(partition);
    has_majority(core, target)
        && replicas.iter().all(|replica| routes.is_up(*replica))
        && !replicas.iter().all(|replica| routes.is_complete_replica(partition, *replica))
}

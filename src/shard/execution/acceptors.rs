//! The state of a key's acceptors in this core's view, by which a batch chooses Paxos, retries or gives up.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::paxos::acceptor::{are_enough, promises_needed};
use annulus_cluster::placement::route::Routes;
use annulus_object::keyspace::Conflicts;

use super::protocol_requests::read_quorum;
use super::request::Target;
use super::suspects::request_options;
use crate::node::view::cluster_view::ClusterView;
use crate::shard::core::Core;

/// What the attempts of a key's first task have shown of its acceptors.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Majority {
    /// This node's failure detector decides.
    #[default]
    ByView,
    /// A majority has answered through another node, although this node considers it down.
    Heard,
    /// The task has to write, and its W needs more nodes than are up. It retries with Paxos while that lasts.
    Awaited,
    /// This node reaches a majority, but no acceptor could propose.
    Unusable,
}

impl Majority {
    /// Whether a Paxos round is likely to succeed.
    #[inline]
    pub(super) fn is_available(self, core: &Core, target: Target<'_>) -> bool {
        self == Self::Heard || self != Self::Unusable && has_majority(core, target)
    }

    /// Whether a task that needs no majority still runs in a Paxos round.
    pub(super) fn is_awaited(self, core: &Core, target: Target<'_>) -> bool {
        self == Self::Awaited && must_wait_for_acceptors(core, target)
    }
}

/// Whether a majority of the key's acceptors is reachable, and as many as the command's R and W require.
pub(super) fn has_majority(core: &Core, target: Target<'_>) -> bool {
    let view = &core.cluster.view;
    let quorum = read_quorum(core, target);
    view.routes.supports(Feature::Paxos) && core.suspects.can_prepare(&*view.routes, view.own, &target.key, quorum)
        || awaits_replica_states(view, target.key.partition)
}

/// Whether a round that settles a doubt is worth trying. A key that merges is served without a majority, so its next commands
/// must not wait for one.
pub(super) fn expects_majority(core: &Core, target: Target<'_>) -> bool {
    has_majority(core, target) || target.policy.conflicts != Conflicts::Merge && hears_quorum(core, target)
}

/// Whether a majority is reachable, but too few nodes for the command's W. A write outside Paxos would wait for the
/// same nodes as a Paxos round, and then not be exact.
pub(super) fn must_wait_for_acceptors(core: &Core, target: Target<'_>) -> bool {
    let view = &core.cluster.view;
    let partition = target.key.partition;
    let quorum = read_quorum(core, target);
    let nodes = view.members.iter().filter(|member| member.is_up).count();
    let lacks_nodes = nodes < quorum.w.into() || core.cluster.reachable_replicas(partition).count() < quorum.pw.into();
    lacks_nodes && view.routes.supports(Feature::Paxos) && are_enough(&*view.routes, view.own, partition, quorum.n)
}

/// The options of a round's requests. One that begins with a majority does not wait for it after the cut-off.
#[inline]
pub(super) fn round_options(core: &Core, target: Target<'_>) -> RequestOptions {
    let may_end = core.cluster.serves_cut_off(target.policy) && has_majority(core, target);
    request_options(core, target).with_if(RequestOptions::ENDS_WHEN_CUT_OFF, may_end)
}

/// Whether a unanimous quorum lacks only the replica states of members that have just joined, and are being polled.
fn awaits_replica_states(view: &ClusterView, partition: u16) -> bool {
    let routes = &view.routes;
    let replicas = routes.owners(partition);
    let unknown = routes.ghosts(partition);
    let is_live = |node: &NodeId| routes.is_up(*node) && view.member(*node).is_some_and(|it| it.role == Role::Active);
    !unknown.is_empty()
        && routes.supports(Feature::UnanimousQuorum)
        && unknown.iter().chain(replicas).chain(routes.guests(partition)).all(is_live)
}

/// Whether the failure detector hears all replicas of the key, or as many complete ones as the command needs.
/// Their links may be down because they are slow.
pub(super) fn hears_quorum(core: &Core, target: Target<'_>) -> bool {
    let view = &core.cluster.view;
    let is_heard = |replica: &NodeId| view.member(*replica).is_some_and(|member| member.silent_since_ms.is_none());
    let partition = target.key.partition;
    let replicas = view.routes.owners(target.key.partition);
    let acceptors = replicas.iter().filter(|replica| view.routes.is_complete_replica(partition, **replica));
    let needed = usize::from(promises_needed(read_quorum(core, target)));
    replicas.iter().all(is_heard) || acceptors.filter(|acceptor| is_heard(acceptor)).count() >= needed
}

/// Whether all replicas of the key are up, and some are partial. No acceptor is spare then, so a round waits whenever
/// two of them disagree on the routes.
pub(super) fn is_bootstrapping(core: &Core, target: Target<'_>) -> bool {
    let routes = &core.cluster.view.routes;
    let partition = target.key.partition;
    let replicas = routes.owners(partition);
    has_majority(core, target)
        && replicas.iter().all(|replica| routes.is_up(*replica))
        && !replicas.iter().all(|replica| routes.is_complete_replica(partition, *replica))
}

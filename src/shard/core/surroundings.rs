//! The cluster view as one core uses it: with this core's coverage, and the quorums that follow from it.

use std::net::SocketAddr;
use std::sync::Arc;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::data_plane::event::Quorum;
use annulus_cluster::placement::route::Routes;
use annulus_object::keyspace::{Keyspace, Keyspaces, Policy};

use crate::commands::call::CollectionState;
use crate::commands::consistency::Consistency;
use crate::commands::hash::expiring::ExpiryContext;
use crate::config::{Config, QuorumConfig, WhenCutOff};
use crate::node::core_map::CoreMap;
use crate::node::view::cluster_view::ClusterView;
use crate::node::view::coverage::{Coverage, OwnCoverage};

/// The cluster as a core sees it.
#[derive(Debug, Clone)]
pub struct Surroundings {
    /// The members, and the replicas of each partition.
    pub view: Arc<ClusterView>,
    /// Whether the node is standalone. The field keeps its released name.
    pub is_alone: bool,
    /// The partitions have replicas. Until then no command on keys is served.
    pub has_owners: bool,
    /// The partitions that this core covers for whole-keyspace commands; `None` while the node is standalone.
    pub coverage: Option<OwnCoverage>,
    /// The default quorums.
    pub quorums: QuorumConfig,
    /// The quorums are lower than configured, because too few nodes are reachable and `when-cut-off` is `serve`.
    pub is_cut_off: bool,
    /// The keyspaces.
    pub(crate) keyspaces: Arc<Keyspaces>,
    /// Some keyspace may guarantee less for a write than the node's settings do.
    pub(crate) has_weaker_keyspace: bool,
    /// The active members that are reachable.
    pub(crate) reachable: usize,
    /// The default quorums at the view's replication factor, while all members are reachable.
    pub(crate) configured: QuorumConfig,
    /// The quorum of a request without a keyspace or overrides.
    default_quorum: Quorum,
    when_cut_off: WhenCutOff,
}

impl Surroundings {
    /// The cores that list the whole cluster. Fails if a partition has no reachable replica.
    pub(in crate::shard) fn listing_coverage(&self) -> Result<Arc<Coverage>, String> {
        let listing = self.coverage().listing().cloned();
        listing.map_err(|missing| format!("NOQUORUM no replica of partition {missing} is reachable"))
    }

    /// Whether commands run directly on the engine, because the node has no peers.
    #[inline]
    pub(crate) fn is_standalone(&self) -> bool {
        self.is_alone
    }

    /// Whether a SET gets a second round if it meets a promise (rule S25).
    #[inline]
    pub(in crate::shard) fn has_promise_reports(&self) -> bool {
        !self.is_standalone() && self.view.routes.supports(Feature::PromiseReports)
    }

    /// Tells handlers what the members support. The next tick brings the cluster time.
    pub(in crate::shard) fn configure(&self, collections: &mut CollectionState) {
        let lacks = |feature| !self.is_standalone() && !self.view.routes.supports(feature);
        collections.compression.configure(&self.keyspaces, self.view.routes.supports(Feature::Compression));
        collections.refuses_streams = lacks(Feature::Streams);
        collections.field_expiry = ExpiryContext {
            has_old_member: lacks(Feature::FieldExpiry),
            cluster_time_ms: if self.is_standalone() { None } else { Some(0) },
        };
    }

    pub(in crate::shard) fn new(view: Arc<ClusterView>, config: &Config, (map, core): (&CoreMap, u16)) -> Self {
        let is_standalone = view.is_standalone();
        let coverage = if is_standalone { None } else { Some(OwnCoverage::of(&view, map, core)) };
        let configured = config.quorums_at(view.wanted);
        let in_force = configured.capped(view.copies);
        let reachable = view.active().filter(|member| member.is_up).count();
        let among = in_force.among(reachable);
        let is_cut_off = config.when_cut_off == WhenCutOff::Serve && among != in_force && !is_standalone;
        let quorums = if is_cut_off { among } else { configured };
        let keyspaces = Arc::clone(view.routes.shared_keyspaces());
        let has_weaker_keyspace = keyspaces.list().iter().any(|Keyspace { policy, .. }| {
            let sets_writes = policy.w.is_some() || policy.dw.is_some() || policy.serves_cut_off.is_some();
            policy.acks_early || sets_writes && view.copies > 1
        });
        Self {
            is_alone: is_standalone,
            has_owners: view.has_owners(),
            coverage,
            quorums,
            is_cut_off,
            keyspaces,
            has_weaker_keyspace,
            reachable,
            configured,
            default_quorum: Consistency::default().quorum(&quorums, view.copies),
            when_cut_off: config.when_cut_off,
            view,
        }
    }

    /// This core's coverage. The node must not be standalone (asserted).
    pub fn coverage(&self) -> &OwnCoverage {
        self.coverage.as_ref().expect("a cluster node has a coverage map")
    }

    /// Whether this node is a replica of a partition.
    #[inline]
    pub(in crate::shard) fn is_replica(&self, partition: u16) -> bool {
        self.view.routes.owners(partition).contains(&self.view.own)
    }

    /// A node's peer address, if the view has it.
    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.view.member(node).and_then(|member| member.address)
    }

    /// The quorum sizes of a request.
    #[inline(always)]
    pub(crate) fn quorum(&self, consistency: Consistency, policy: &Policy) -> Quorum {
        if consistency == Consistency::default() && matches!(*policy, Policy::DEFAULT) {
            return self.default_quorum;
        }
        self.special_quorum(consistency, policy)
    }

    fn special_quorum(&self, consistency: Consistency, policy: &Policy) -> Quorum {
        if matches!(*policy, Policy::DEFAULT) {
            return consistency.quorum(&self.quorums, self.view.copies);
        }
        let reachable = self.serves_cut_off(policy).then_some(self.reachable);
        consistency.quorum_under(policy, &self.configured, self.view.copies, reachable)
    }

    /// Whether `when-cut-off` is `serve` for a key with this policy.
    #[inline]
    pub(crate) fn serves_cut_off(&self, policy: &Policy) -> bool {
        policy.serves_cut_off.unwrap_or(self.when_cut_off == WhenCutOff::Serve)
    }
}

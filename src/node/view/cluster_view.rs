//! This node's view of the cluster: members, partition placement and liveness. The control plane publishes a new view
//! whenever any of them changes, and threads that serve clients read the newest.
//!
//! ```text
//!  control plane ──▶ publish ──▶ SharedView ──▶ every core, between event-loop iterations; HTTP; INFO
//! ```
//!
//! Invariant: a view is never changed after it was published, and a later view never has a smaller number.

#[cfg(test)]
pub(crate) mod example;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::flushall::{dead_to, question};
use annulus_cluster::control_plane::membership::{Announced, Entry, Membership, Role, Stamp, Weight, Zone};
use annulus_cluster::control_plane::node::{Brake, OtherFounding};
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::placement::route::Routes;
use annulus_cluster::rebalance::safety::Safety;
use annulus_object::Clock;

use crate::config::Config;
use crate::node::view::announced::announced;
use crate::node::view::health::Health;

/// One node of the membership map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// The node id.
    pub node: NodeId,
    /// The role that operators have assigned.
    pub role: Role,
    /// Its share of the partitions, relative to other nodes.
    pub weight: Weight,
    /// Its failure domain.
    pub zone: Zone,
    /// The node's own announcement; `None` while the map has only operators' entries for it.
    pub announced: Option<Announced>,
    /// Its peer address: the one that its traffic comes from, else the announced one once that is resolved.
    pub address: Option<SocketAddr>,
    /// Whether it is reachable. Always true for this node.
    pub is_up: bool,
    /// Since when no member has heard from it, as observed by this process, in Unix milliseconds; `None` while it is
    /// heard.
    pub silent_since_ms: Option<u64>,
}

impl MemberView {
    /// Whether it may have stood in for a replica, and would hand that hint off.
    pub(crate) fn may_have_hints(&self) -> bool {
        match self.role {
            Role::Active | Role::Leaving => true,
            Role::Joining => self.is_up,
            Role::Removed => false,
        }
    }

    /// Whether a leaving or removed node is still alive and has partitions to hand off.
    pub(crate) fn still_hands_over(&self) -> bool {
        let holds = self.announced.as_ref().map(|announced| announced.holdings).unwrap_or_default();
        matches!(self.role, Role::Leaving | Role::Removed) && self.silent_since_ms.is_none() && holds.is_any()
    }
}

/// Progress of a rebalance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// When it began, in Unix milliseconds.
    pub since_ms: u64,
    /// The peak number of moving partitions.
    pub most: usize,
}

impl Progress {
    /// Updates the progress for `moving` partitions; `None` if there are none.
    pub fn next(before: Option<Self>, moving: usize, now_ms: u64) -> Option<Self> {
        let goes_on = before.filter(|before| before.most >= moving);
        (moving > 0).then(|| goes_on.unwrap_or(Self { since_ms: now_ms, most: moving }))
    }
}

/// A change of the replication factor that has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CopiesChange {
    pub(crate) target: u8,
    pub(crate) waits_for: CopiesWait,
}

/// The event that a change of the replication factor waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopiesWait {
    /// This member answers again.
    Answer(NodeId),
    /// The rebalance ends.
    Rebalance,
    /// This leaving member holds no replica any more.
    Leave(NodeId),
    /// This member sees the end of the rebalance too, under the same settings.
    Confirmation(NodeId),
    /// There are enough Active members for the next step.
    Join,
    /// This member takes writes again.
    Space(NodeId),
}

/// An immutable snapshot of membership, placement and liveness.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// Grows with every view of this process; the first has 1.
    pub number: u64,
    /// This node.
    pub own: NodeId,
    /// The preference lists: each partition's replicas and fallback nodes.
    pub routes: Arc<RouteTable>,
    /// The members by ascending id, including this node and excluding forgotten ones.
    pub members: Vec<MemberView>,
    /// The map's epoch: its largest clock, as a raw value.
    pub epoch: u64,
    /// The effective replication factor, limited by the number of members in the ring.
    pub copies: usize,
    /// The replication factor (N): the configured one, until an operator changes it.
    pub wanted: usize,
    /// Whether the data is safe, by the members that are heard and have no fault.
    pub safety: Safety,
    /// Placement has just changed, and nodes have not yet reported their replica states.
    pub is_settling: bool,
    /// The map has a change of placement that the routes do not follow yet.
    pub(crate) is_ring_stale: bool,
    /// Progress of the current rebalance.
    pub progress: Option<Progress>,
    /// The member that is due for automatic replacement, and the reason why that is held back.
    pub held_back: Option<(NodeId, Brake)>,
    /// Per core: the number of the last report on which this node has decided.
    pub decided: Box<[u64]>,
    /// The newest FLUSHALL request. Every core must assign dots above it.
    pub question: Option<Stamp>,
    /// FLUSHALL has deleted all versions up to this clock.
    pub dead: Clock,
    /// The marker of an undecided FLUSHALL that a member has not acknowledged.
    pub(crate) unheard_flush: Option<Clock>,
    /// A member may still commit its proposal of a FLUSHALL.
    pub(crate) has_open_flush: bool,
    /// The members that this node does not reach.
    pub(crate) unreachable: Arc<[NodeId]>,
    /// Faults of members that gossip still hears.
    pub(crate) health: Health,
    /// The oldest protocol version whose nodes understand the map.
    pub(crate) oldest_version: u16,
    /// The protocol version up to which upgrades are finalized.
    pub(crate) finalized_version: u32,
    /// The number of cores for which the ring is balanced.
    pub(crate) ring_cores: u16,
    /// The cluster was restored from snapshots of different rings, and may lack writes.
    pub(crate) restore_spans_rebalance: bool,
    /// The clock of a loss in which acknowledged writes may be gone, until an operator accepts it.
    pub(crate) unaccepted_loss: Option<Clock>,
    /// A running node of another founding of this cluster.
    pub(crate) other_founding: Option<OtherFounding>,
    /// The change of the replication factor that is in progress.
    pub(crate) copies_change: Option<CopiesChange>,
}

impl ClusterView {
    /// The member with this node id.
    pub fn member(&self, node: NodeId) -> Option<&MemberView> {
        let at = self.members.binary_search_by_key(&node, |member| member.node).ok()?;
        self.members.get(at)
    }

    /// The version of a member's program, if that is known.
    pub(crate) fn version_of(&self, node: NodeId) -> Option<&str> {
        if node == self.own {
            Some(env!("CARGO_PKG_VERSION"))
        } else {
            self.health.versions.get(&node).map(String::as_str)
        }
    }

    /// The members that block tombstone purging: they are down, and may have older versions. Longest down first.
    pub(crate) fn members_blocking_gc(&self) -> Vec<&MemberView> {
        let keepers = self.routes.keepers();
        let is_missed = |member: &&MemberView| member.silent_since_ms.is_some() && keepers.contains(&member.node);
        let mut missed: Vec<&MemberView> = self.members.iter().filter(is_missed).collect();
        missed.sort_by_key(|member| member.silent_since_ms);
        missed
    }

    /// Estimated seconds until the rebalance ends, from its rate so far; `None` until 5% of the partitions have moved.
    pub fn seconds_left(&self, now_ms: u64) -> Option<u64> {
        let Progress { since_ms, most } = self.progress?;
        let (left, done) = (self.safety.moving as u64, most.checked_sub(self.safety.moving)? as u64);
        let passed_ms = now_ms.saturating_sub(since_ms);
        (done > 0 && done * 20 >= most as u64).then(|| (passed_ms * left / done).div_ceil(1000))
    }

    /// Whether this node is standalone: the view has no other members, except removed ones.
    pub fn is_standalone(&self) -> bool {
        self.members.iter().all(|member| member.node == self.own || member.role == Role::Removed)
    }

    /// The released name of [`ClusterView::is_standalone`].
    #[doc(hidden)]
    pub fn is_alone(&self) -> bool {
        self.is_standalone()
    }

    /// Whether a core may keep the `current` view a little longer. It must not miss a failure, a loss of its own data, or a
    /// change that the control plane confirms to others: of keyspaces, of the replication factor, or a FLUSHALL.
    pub(crate) fn may_follow_late(&self, current: &Self) -> bool {
        let stays_up = |member: &MemberView| self.member(member.node).is_some_and(|now| now.is_up);
        let is_lost = |partition: u16| {
            let holders = [current.routes.owners(partition), current.routes.guests(partition)];
            self.routes.standing(partition).is_part
                && !current.routes.standing(partition).is_part
                && holders.iter().any(|nodes| nodes.contains(&self.own))
        };
        current.members.iter().filter(|member| member.is_up).all(stays_up)
            && Arc::ptr_eq(self.routes.shared_keyspaces(), current.routes.shared_keyspaces())
            && (self.wanted, self.question, self.dead) == (current.wanted, current.question, current.dead)
            && !self.is_changing_copies()
            && !(0..).take_while(|partition| current.routes.has(*partition) && self.routes.has(*partition)).any(is_lost)
    }

    /// Whether a change of the replication factor is in progress.
    pub fn is_changing_copies(&self) -> bool {
        self.copies_change.is_some()
    }

    /// Whether that change cannot go on until a node joins, or an operator asks for a lower factor.
    pub fn has_too_few_for_copies(&self) -> bool {
        self.copies_change.is_some_and(|change| change.waits_for == CopiesWait::Join)
    }

    /// The replication factor that the cluster has or is changing to.
    pub(crate) fn target_copies(&self) -> usize {
        self.copies_change.map_or(self.wanted, |change| change.target.into())
    }

    /// Whether partitions are assigned to replicas.
    pub fn has_owners(&self) -> bool {
        !self.routes.owners(0).is_empty()
    }

    /// A member whose protocol version is below `version`, if any.
    pub fn older_than(&self, version: u32) -> Option<NodeId> {
        let is_old = |announced: &Announced| announced.version < version;
        let mut members = self.members.iter().filter(|member| member.role != Role::Removed);
        members.find(|member| member.announced.as_ref().is_some_and(is_old)).map(|member| member.node)
    }

    /// Why clients should not send commands on keys to this node, if they should not.
    pub(crate) fn cannot_serve(&self) -> Option<&'static str> {
        if !self.has_owners() {
            Some("no member of the cluster owns partitions yet")
        } else if self.health.cut_off_since_ms.is_some() {
            Some("too few members answer for a quorum")
        } else if self.other_founding.as_ref().is_some_and(OtherFounding::is_older) {
            Some("an older founding of this cluster has the data")
        } else {
            None
        }
    }

    /// A member whose replicas count although it may have just died, or has not sent its first health report.
    pub(crate) fn doubted_member(&self) -> Option<NodeId> {
        let is_doubted = |member: &&MemberView| {
            let counts = member.role == Role::Active && member.silent_since_ms.is_none() || member.still_hands_over();
            !member.is_up && counts && !self.health.faults.contains_key(&member.node)
        };
        self.members.iter().find(is_doubted).map(|member| member.node).or(self.health.unreported)
    }

    /// Whether the status line allows taking a node down.
    pub fn allows_stopping(&self, node: NodeId) -> bool {
        self.why_not_stop(node).is_none()
    }

    /// Why the status line forbids taking a node down, if it does.
    pub(crate) fn why_not_stop(&self, node: NodeId) -> Option<&'static str> {
        if !self.safety.is_safe() {
            Some("some partitions have too few complete replicas")
        } else if self.safety.needed.contains(&node) {
            Some("some partitions would have too few complete replicas without this node")
        } else if self.doubted_member().is_some() || self.health.broken_link.is_some() || self.health.is_outdated {
            Some("the state of some member is in doubt")
        } else if self.may_lack_writes() || self.other_founding.is_some() {
            Some("the status reports that data may be missing")
        } else {
            None
        }
    }

    /// Whether the readiness probe passes, as far as the cluster decides that.
    #[cfg(feature = "testing")]
    pub fn is_ready(&self) -> bool {
        self.cannot_serve().is_none() && self.health.catching_up.is_none() && !self.health.withdrawn.contains(&self.own)
    }

    /// Whether acknowledged writes may be missing, and no operator has accepted that.
    pub(crate) fn may_lack_writes(&self) -> bool {
        self.restore_spans_rebalance || self.unaccepted_loss.is_some()
    }

    /// The number of active members that gossip does not hear.
    pub(crate) fn members_down(&self) -> usize {
        self.active().filter(|member| member.silent_since_ms.is_some()).count()
    }

    /// The active members, to which the ring assigns partitions.
    pub fn active(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.role == Role::Active)
    }
}

/// The view of a standalone node, or of any node before its control plane has published one: it is Active and has all
/// partitions. It has the settings of a new node, until the stored ones are published.
pub fn alone(config: &Config, node: u64, incarnation: u16, cores: u16) -> ClusterView {
    let own = NodeId::new(node);
    let mut map = Membership::default();
    let room = "an empty map takes a node";
    let first = Clock::from_raw(1).expect("a small number is a clock");
    map.set_role(own, first, own, Role::Active).expect(room);
    let announced = announced(config, incarnation, cores);
    let finalized_version = announced.version;
    map.announce(own, first, announced).expect(room);
    let partitions = u16::try_from(config.partitions).expect("validated: at most 16384 partitions");
    let ring = Ring::of(&map, partitions, config.quorums.copies);
    let keyspaces = Arc::new(map.settings().keyspaces_in_force(config.is_cache()));
    let routes = Arc::new(RouteTable::new(own, &ring, &BTreeSet::new()).with_keyspaces(keyspaces));
    ClusterView { finalized_version, ..ClusterView::of(1, own, &map, routes, &ring, |_| None) }
}

impl ClusterView {
    /// Builds the view of a map. `address` returns the address that a node's traffic comes from, or else its resolved
    /// name. It takes precedence because the map may be stale: a node can announce a new address only once others have
    /// reached it.
    pub fn of(
        number: u64,
        own: NodeId,
        map: &Membership,
        routes: Arc<RouteTable>,
        ring: &Ring,
        address: impl Fn(NodeId) -> Option<SocketAddr>,
    ) -> Self {
        let member = |(node, entry): (NodeId, &Entry)| MemberView {
            node,
            role: entry.role(),
            weight: entry.weight(),
            zone: entry.zone(),
            address: address(node).or_else(|| entry.announced().and_then(|announced| announced.peers.literal())),
            announced: entry.announced().cloned(),
            is_up: routes.is_up(node),
            silent_since_ms: None,
        };
        let (epoch, copies, wanted) = (map.epoch().raw(), ring.copies(), ring.wanted());
        let members = map.iter().map(member).collect();
        let safety = Safety::of_routes(&*routes, ring.partitions(), |node| routes.is_up(node));
        let (question, dead) = (question(map.flushes()), dead_to(map.flushes()));
        let is_unreachable = |node: &NodeId| *node != own && !routes.is_up(*node);
        let unreachable: Arc<[NodeId]> = routes.keepers().iter().copied().filter(is_unreachable).collect();
        let may_write = |node| routes.is_up(node) || unreachable.contains(&node);
        let has_open_flush = map.flushes().any(|(node, flush)| flush.is_open(dead) && may_write(node));
        let is_unheard = map.flushes().any(|(node, flush)| flush.heard < question && may_write(node));
        Self {
            number,
            own,
            routes,
            members,
            epoch,
            copies,
            wanted,
            safety,
            is_settling: false,
            is_ring_stale: !ring.is_of(map),
            progress: None,
            held_back: None,
            decided: Box::default(),
            question,
            dead,
            unheard_flush: question.map(|request| request.clock).filter(|marker| is_unheard && *marker > dead),
            has_open_flush,
            unreachable,
            health: Health::default(),
            oldest_version: map.settings().oldest_version(),
            finalized_version: map.settings().finalized_version(),
            ring_cores: map.settings().ring_cores(),
            restore_spans_rebalance: map.settings().restore_spans_rebalance(),
            unaccepted_loss: None,
            other_founding: None,
            copies_change: None,
        }
    }
}

/// Forgotten members whose addresses a process remembers.
const FORGOTTEN_KEPT: usize = 64;

/// Holds the newest view.
#[derive(Debug)]
pub struct SharedView {
    newest: Mutex<Arc<ClusterView>>,
    /// The newest view's number, so that checking for a newer view costs one load.
    number: AtomicU64,
    /// The last [`FORGOTTEN_KEPT`] members that earlier views had and the newest one lacks.
    forgotten: Mutex<Vec<MemberView>>,
}

impl SharedView {
    /// The first view.
    pub fn new(view: ClusterView) -> Self {
        Self { number: AtomicU64::new(view.number), newest: Mutex::new(Arc::new(view)), forgotten: Mutex::default() }
    }

    /// The newest view.
    pub fn get(&self) -> Arc<ClusterView> {
        Arc::clone(&self.newest.lock().expect("a panic ends the process"))
    }

    /// The newest view, if it is newer than that number.
    #[inline]
    pub fn newer_than(&self, number: u64) -> Option<Arc<ClusterView>> {
        (self.number.load(Ordering::Acquire) > number).then(|| self.get())
    }

    /// The members that were forgotten last while this process ran.
    pub(crate) fn forgotten(&self) -> Vec<MemberView> {
        self.forgotten.lock().expect("a panic ends the process").clone()
    }

    /// Replaces the view. Panics unless the new one has a higher number.
    pub fn publish(&self, view: ClusterView) {
        let number = view.number;
        let mut newest = self.newest.lock().expect("a panic ends the process");
        assert!(number > newest.number, "views are numbered in their order");
        let mut forgotten = self.forgotten.lock().expect("a panic ends the process");
        let gone = newest.members.iter().filter(|member| member.node != view.own && view.member(member.node).is_none());
        forgotten.splice(..0, gone.cloned());
        forgotten.truncate(FORGOTTEN_KEPT);
        *newest = Arc::new(view);
        self.number.store(number, Ordering::Release);
    }
}

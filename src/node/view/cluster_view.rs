//! The cluster as this node sees it now: who is there, who owns what, who answers. The control plane makes a new one whenever
//! any of that changes; whoever serves clients looks at the newest.
//!
//! ```text
//!  control plane ──▶ publish ──▶ SharedView ──▶ every core, between two turns; HTTP; INFO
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
use annulus_cluster::control_plane::node::Brake;
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::placement::route::Routes;
use annulus_cluster::rebalance::safety::Safety;
use annulus_object::Clock;

use crate::config::Config;
use crate::node::view::announced::announced;
use crate::node::view::health::Health;

/// One node of the map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// Which.
    pub node: NodeId,
    /// What operators have made of it.
    pub role: Role,
    /// How much it takes, compared with others.
    pub weight: Weight,
    /// What it fails together with.
    pub zone: Zone,
    /// What it says of itself; `None` while only operators have spoken of it.
    pub announced: Option<Announced>,
    /// Where its peers' port is: where it is heard, else where it says, once its name is resolved.
    pub address: Option<SocketAddr>,
    /// It answers. This node always does.
    pub is_up: bool,
    /// Since when nobody hears it, Unix milliseconds, as far as this process has seen; `None` while it is heard.
    pub silent_since_ms: Option<u64>,
}

impl MemberView {
    /// Whether a node that shall own nothing answers and has something that others still get from it.
    pub(crate) fn still_hands_over(&self) -> bool {
        let holds = self.announced.as_ref().map(|announced| announced.holdings).unwrap_or_default();
        matches!(self.role, Role::Leaving | Role::Removed) && self.silent_since_ms.is_none() && holds.is_any()
    }
}

/// How far partitions that move have come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// When they began to, Unix milliseconds.
    pub since_ms: u64,
    /// How many there were at most.
    pub most: usize,
}

impl Progress {
    /// By what moves now; `None` where nothing does.
    pub fn next(before: Option<Self>, moving: usize, now_ms: u64) -> Option<Self> {
        let goes_on = before.filter(|before| before.most >= moving);
        (moving > 0).then(|| goes_on.unwrap_or(Self { since_ms: now_ms, most: moving }))
    }
}

/// See the module.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// Grows with every view of this process; the first has 1.
    pub number: u64,
    /// This node.
    pub own: NodeId,
    /// Who owns what, and who stands in.
    pub routes: Arc<RouteTable>,
    /// Ascending by node, this one among them; forgotten ones are not.
    pub members: Vec<MemberView>,
    /// The largest clock of the map, raw: what the map's epoch is.
    pub epoch: u64,
    /// Copies of a key: as many as the ring has members for.
    pub copies: usize,
    /// Copies that are wanted (N).
    pub wanted: usize,
    /// Whether the data is safe, by the members that are heard and have no fault.
    pub safety: Safety,
    /// Owners have changed a moment ago, and nodes have not said yet what they lack.
    pub is_settling: bool,
    /// Of partitions that move.
    pub progress: Option<Progress>,
    /// The member that would be replaced now, and why it is not.
    pub held_back: Option<(NodeId, Brake)>,
    /// By core: up to which of its reports this node has decided.
    pub decided: Box<[u64]>,
    /// The newest question of a FLUSHALL: every core is to stamp above it.
    pub question: Option<Stamp>,
    /// FLUSHALL has deleted everything that was stamped up to here.
    pub dead: Clock,
    /// What does not work at members that are heard.
    pub(crate) health: Health,
}

impl ClusterView {
    /// The member of that number.
    pub fn member(&self, node: NodeId) -> Option<&MemberView> {
        let at = self.members.binary_search_by_key(&node, |member| member.node).ok()?;
        self.members.get(at)
    }

    /// How long partitions will go on moving, by how long the others took; unknown before one of twenty has moved.
    pub fn seconds_left(&self, now_ms: u64) -> Option<u64> {
        let Progress { since_ms, most } = self.progress?;
        let (left, done) = (self.safety.moving as u64, most.checked_sub(self.safety.moving)? as u64);
        let passed_ms = now_ms.saturating_sub(since_ms);
        (done > 0 && done * 20 >= most as u64).then(|| (passed_ms * left / done).div_ceil(1000))
    }

    /// True when this node owns everything alone: nobody else has a copy, and nobody else can be asked.
    pub fn is_alone(&self) -> bool {
        self.members.iter().all(|member| member.node == self.own || member.role == Role::Removed)
    }

    /// True when there is an owner of every partition.
    pub fn has_owners(&self) -> bool {
        !self.routes.owners(0).is_empty()
    }

    /// A member that does not understand this version of the protocol, if there is one.
    pub fn older_than(&self, version: u32) -> Option<NodeId> {
        let is_old = |announced: &Announced| announced.version < version;
        let mut members = self.members.iter().filter(|member| member.role != Role::Removed);
        members.find(|member| member.announced.as_ref().is_some_and(is_old)).map(|member| member.node)
    }

    /// Why this node can serve no command on keys, if it cannot.
    pub(crate) fn cannot_serve(&self) -> Option<&'static str> {
        match (self.has_owners(), self.health.cut_off_since_ms) {
            (false, _) => Some("no member of the cluster owns anything yet"),
            (true, Some(_)) => Some("too few members answer for a quorum"),
            (true, None) => None,
        }
    }

    /// A member whose replicas count although it may have died a moment ago, or has not told yet what works.
    pub(crate) fn doubted_member(&self) -> Option<NodeId> {
        let is_doubted = |member: &&MemberView| {
            let counts = member.role == Role::Active && member.silent_since_ms.is_none() || member.still_hands_over();
            !member.is_up && counts && !self.health.faults.contains_key(&member.node)
        };
        self.members.iter().find(is_doubted).map(|member| member.node).or(self.health.unreported)
    }

    /// Whether the status line allows taking a node down.
    pub fn allows_stopping(&self, node: NodeId) -> bool {
        let is_certain = self.doubted_member().is_none() && self.health.broken_link.is_none();
        is_certain && self.safety.is_safe() && !self.safety.needed.contains(&node)
    }

    /// Members that own something and that gossip does not hear.
    pub(crate) fn members_down(&self) -> usize {
        self.active().filter(|member| member.silent_since_ms.is_some()).count()
    }

    /// Members that own something, or are to.
    pub fn active(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| member.role == Role::Active)
    }
}

/// The view of a node without a cluster, or before its control plane has made one: it is Active and owns everything.
pub fn alone(config: &Config, node: u64, incarnation: u16, cores: u16) -> ClusterView {
    let own = NodeId::new(node);
    let mut map = Membership::default();
    let room = "an empty map takes a node";
    let first = Clock::from_raw(1).expect("a small number is a clock");
    map.set_role(own, first, own, Role::Active).expect(room);
    map.announce(own, first, announced(config, incarnation, cores)).expect(room);
    let partitions = u16::try_from(config.partitions).expect("validated: at most 16384 partitions");
    let ring = Ring::of(&map, partitions, config.quorums.copies);
    let routes = Arc::new(RouteTable::new(own, &ring, &BTreeSet::new()));
    ClusterView::of(1, own, &map, routes, &ring, |_| None)
}

impl ClusterView {
    /// The view of a map; `address` gives where a node is heard, or else what its name was resolved to. What the map says may be
    /// where the node was before: it can only say something else once others have reached it.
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
            progress: None,
            held_back: None,
            decided: Box::default(),
            question: question(map.flushes()),
            dead: dead_to(map.flushes()),
            health: Health::default(),
        }
    }
}

/// Forgotten members whose addresses a process remembers.
const FORGOTTEN_KEPT: usize = 64;

/// Where the newest view is.
#[derive(Debug)]
pub struct SharedView {
    newest: Mutex<Arc<ClusterView>>,
    /// Of the newest view, so that looking whether there is a newer one costs a load.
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

    /// Replaces the view by a newer one, asserted.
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

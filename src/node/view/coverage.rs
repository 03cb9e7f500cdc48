//! Picks one core of the cluster to cover each partition: for SCAN, KEYS, DBSIZE and RANDOMKEY, and as the primary that
//! is announced to cluster clients.
//!
//! The covering node is the first reachable replica, with demoted ones last, or else the first reachable fallback node.
//! An announced endpoint covers only the partitions of which it is primary, so that clients can query every endpoint
//! and add up the results. Any other port covers the whole cluster: see [`Extent`]. For DBSIZE and RANDOMKEY,
//! such a port prefers a complete replica that has caught up with its hints.
//!
//! SCAN visits partitions in numerical order, whichever core covers them at the time, so a rebalance cannot make it
//! skip one. Consecutive partitions are usually on different nodes; [`BaseScan`] takes a limited number of steps per
//! command.
//!
//! Invariant: exactly one core covers each partition, and all nodes with the same view pick the same one.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_cluster::base::ids::{NodeId, PartitionId};
use annulus_cluster::control_plane::membership::Announced;
use annulus_cluster::placement::route::Routes;

use crate::config::Announce;
use crate::limits;
use crate::node::core_map::CoreMap;
use crate::node::view::cluster_view::{ClusterView, MemberView};
use crate::peers::core_inbox::PeerCore;

/// Bits of a cursor that name the partition.
const PARTITION_BITS: u32 = 14;

/// The part of the keyspace that a client sees, depending on the port that it connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The partitions that this core covers.
    Core,
    /// The partitions that this node's cores cover.
    Node,
    /// Everything.
    Cluster,
}

impl Extent {
    /// The extent of a core's port or the base port, for this `announce` setting.
    pub fn of(announce: Announce, on_core_port: bool) -> Self {
        match (announce, on_core_port) {
            (Announce::Core, true) => Self::Core,
            (Announce::Node, false) => Self::Node,
            _ => Self::Cluster,
        }
    }
}

/// A member's announcement, if clients can be sent there: it has a port for every core, and no more cores than
/// partitions.
pub fn reachable(member: &MemberView, partitions: u32) -> Option<&Announced> {
    let announced = member.announced.as_ref()?;
    let has_ports = announced.clients.port.checked_add(announced.cores).is_some();
    (has_ports && u32::from(announced.cores) <= partitions).then_some(announced)
}

/// The node that covers a partition. This node always counts as reachable, whatever the view says.
pub fn first_up(view: &ClusterView, partitions: u32, partition: PartitionId) -> NodeId {
    let owners = view.routes.owners(partition);
    let fast = owners.iter().filter(|owner| !view.routes.is_demoted(**owner));
    // A demoted replica precedes the fallbacks, which lack the data.
    let mut candidates = fast.chain(owners).chain(view.routes.fallbacks(partition)).copied();
    candidates.find(|node| answers(view, partitions, *node)).unwrap_or(view.own)
}

fn answers(view: &ClusterView, partitions: u32, node: NodeId) -> bool {
    let is_reachable = || view.member(node).is_some_and(|member| reachable(member, partitions).is_some());
    node == view.own || (view.routes.is_up(node) && is_reachable())
}

/// The core that covers a partition. `map` is this node's.
pub fn first_up_core(view: &ClusterView, map: &CoreMap, partition: PartitionId) -> PeerCore {
    core_at(view, map, first_up(view, map.partitions(), partition), partition)
}

/// The cores of a partition's reachable replicas.
pub(crate) fn replica_cores(
    view: &ClusterView,
    map: &CoreMap,
    partition: PartitionId,
) -> impl Iterator<Item = PeerCore> {
    let reachable = view.routes.owners(partition).iter().filter(|node| answers(view, map.partitions(), **node));
    reachable.map(move |node| core_at(view, map, *node, partition))
}

/// The core of the first reachable complete replica. One that waits for hints comes last, after a demoted one.
fn first_complete_core(view: &ClusterView, map: &CoreMap, partition: PartitionId) -> Option<PeerCore> {
    let complete = replica_cores(view, map, partition).filter(|it| view.routes.is_complete_replica(partition, it.node));
    complete.min_by_key(|it| (view.health.is_behind(it.node), view.routes.is_demoted(it.node)))
}

/// The core of a node that has a partition.
pub(crate) fn core_at(view: &ClusterView, map: &CoreMap, node: NodeId, partition: PartitionId) -> PeerCore {
    let announced = view.member(node).filter(|_| node != view.own).and_then(|other| reachable(other, map.partitions()));
    let core = match announced {
        Some(announced) => CoreMap::core_among(partition, map.partitions(), announced.cores),
        None => map.core_of(partition),
    };
    PeerCore { node, core }
}

/// The first partition after `first` that a node keeps on another core, or `end` if that comes earlier.
pub(crate) fn core_end(view: &ClusterView, map: &CoreMap, node: NodeId, first: PartitionId, end: u32) -> u32 {
    let core_of = |partition: u32| core_at(view, map, node, u16::try_from(partition).expect("it is below `end`"));
    // Each core has consecutive partitions, so a binary search finds their end.
    let mut last = u32::from(first);
    let mut end = end;
    while end - last > 1 {
        let middle = last.midpoint(end);
        if core_of(middle) == core_of(first.into()) {
            last = middle;
        } else {
            end = middle;
        }
    }
    end
}

/// The reachable nodes that are a replica of any partition. `None` if more than `missing_max` replicas of one are down.
pub(crate) fn replica_nodes(view: &ClusterView, map: &CoreMap, missing_max: usize) -> Option<BTreeSet<NodeId>> {
    let mut nodes = BTreeSet::new();
    for partition in numbers(map) {
        let mut missing = 0;
        for owner in view.routes.owners(partition) {
            if answers(view, map.partitions(), *owner) {
                nodes.insert(*owner);
            } else {
                missing += 1;
            }
        }
        if missing > missing_max {
            return None;
        }
    }
    Some(nodes)
}

fn numbers(map: &CoreMap) -> impl Iterator<Item = PartitionId> {
    (0..map.partitions()).map(|partition| u16::try_from(partition).expect("at most 16384 partitions"))
}

/// The covering core of every partition, in one view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Coverage {
    of_partition: Box<[PeerCore]>,
    /// The distinct covering cores, ascending.
    cores: Box<[PeerCore]>,
}

impl Coverage {
    /// Computes the coverage of a view. `map` is this node's.
    pub fn of(view: &ClusterView, map: &CoreMap) -> Self {
        Self::new(numbers(map).map(|partition| first_up_core(view, map, partition)).collect())
    }

    /// Picks the replica that lists each partition for the whole cluster: a complete one if possible. The error is a
    /// partition without a reachable replica.
    fn for_listing(view: &ClusterView, map: &CoreMap, covering: &Self) -> Result<Self, PartitionId> {
        let of_partition = |partition| {
            let core = covering.core_of(partition);
            let partial = view.routes.owners(partition).contains(&core.node).then_some(core);
            first_complete_core(view, map, partition).or(partial).ok_or(partition)
        };
        numbers(map).map(of_partition).collect::<Result<_, _>>().map(Self::new)
    }

    fn new(of_partition: Box<[PeerCore]>) -> Self {
        let mut cores = of_partition.to_vec();
        cores.sort_unstable();
        cores.dedup();
        Self { of_partition, cores: cores.into() }
    }

    /// The core that covers a partition.
    pub fn core_of(&self, partition: PartitionId) -> PeerCore {
        self.of_partition[usize::from(partition)]
    }

    /// Whether `core` covers a partition. Commands on other cores must skip its keys.
    pub fn covers(&self, core: PeerCore, partition: PartitionId) -> bool {
        self.core_of(partition) == core
    }

    /// The partitions that a core covers, ascending.
    pub fn partitions_of(&self, core: PeerCore) -> impl Iterator<Item = PartitionId> {
        (0..).zip(&self.of_partition).filter(move |(_, other)| **other == core).map(|(partition, _)| partition)
    }

    /// All covering cores, ascending. DBSIZE and RANDOMKEY on the base port query these.
    pub fn cores(&self) -> &[PeerCore] {
        &self.cores
    }

    /// The first partition at or after `from` that a core covers. A SCAN on that core's port continues there.
    pub fn next_of(&self, core: PeerCore, from: u32) -> Option<PartitionId> {
        let start = usize::try_from(from).expect("partitions are few").min(self.of_partition.len());
        let found = self.of_partition[start..].iter().position(|other| *other == core)?;
        Some(u16::try_from(start + found).expect("at most 16384 partitions"))
    }

    /// The first later partition that another core covers, or the number of partitions. One step of a SCAN on the base
    /// port ends there.
    pub fn run_end(&self, partition: PartitionId) -> u32 {
        let start = usize::from(partition);
        let run = self.of_partition[start..].iter().take_while(|core| **core == self.of_partition[start]).count();
        u32::try_from(start + run).expect("at most 16384 partitions")
    }

    /// The first partition at or after `from` that a node covers, or one of its cores.
    fn next_of_node(&self, node: NodeId, core: Option<u16>, from: u32) -> Option<u32> {
        let is_it = |peer: PeerCore| peer.node == node && core.is_none_or(|core| core == peer.core);
        (from..self.partitions()).find(|partition| is_it(self.of_partition[*partition as usize]))
    }

    /// Number of partitions.
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.of_partition.len()).expect("at most 16384 partitions")
    }
}

/// The coverage from one core's perspective: its own partitions, and the cores that cover the rest.
#[derive(Debug, Clone)]
pub struct OwnCoverage {
    own: PeerCore,
    all: Arc<Coverage>,
    listing: Result<Arc<Coverage>, PartitionId>,
}

impl OwnCoverage {
    /// The coverage of a view, for a core of the view's own node.
    pub fn of(view: &ClusterView, map: &CoreMap, core: u16) -> Self {
        let all = Arc::new(Coverage::of(view, map));
        let listing = Coverage::for_listing(view, map, &all).map(Arc::new);
        Self { own: PeerCore { node: view.own, core }, all, listing }
    }

    /// The cores that list the keys of the whole cluster, or a partition that has no reachable replica.
    pub(crate) fn listing(&self) -> Result<&Arc<Coverage>, PartitionId> {
        self.listing.as_ref().map_err(|partition| *partition)
    }

    /// This core.
    pub fn own(&self) -> PeerCore {
        self.own
    }

    /// The coverage of the whole cluster.
    pub fn all(&self) -> &Arc<Coverage> {
        &self.all
    }

    /// Whether this core covers a partition.
    pub fn covers(&self, partition: PartitionId) -> bool {
        self.all.covers(self.own, partition)
    }

    /// As [`Coverage::next_of`], of this core.
    pub fn next(&self, from: u32) -> Option<PartitionId> {
        self.all.next_of(self.own, from)
    }
}

/// The partitions that one core lists for a command. A part of a cluster-wide command names them in an extra last
/// argument, so that nodes with different views cannot both leave one out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionSet(Vec<PartitionId>);

impl PartitionSet {
    /// The argument for ascending partitions.
    pub(crate) fn encode(partitions: impl Iterator<Item = PartitionId>) -> Vec<u8> {
        partitions.flat_map(u16::to_le_bytes).collect()
    }

    pub(crate) fn decode(argument: &[u8]) -> Option<Self> {
        let (pairs, rest) = argument.as_chunks();
        let partitions: Vec<_> = pairs.iter().copied().map(u16::from_le_bytes).collect();
        (rest.is_empty() && partitions.is_sorted()).then_some(Self(partitions))
    }

    /// The partitions that a part names, or else those that its core covers. `None` stands for all.
    pub(crate) fn of_part(argument: Option<&[u8]>, coverage: Option<&OwnCoverage>) -> Option<Self> {
        let named = argument.map(|argument| Self::decode(argument).expect("it was checked on arrival"));
        named.or_else(|| coverage.map(|coverage| Self(coverage.all.partitions_of(coverage.own).collect())))
    }

    pub(crate) fn contains(&self, partition: PartitionId) -> bool {
        self.0.binary_search(&partition).is_ok()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = PartitionId> {
        self.0.iter().copied()
    }

    /// The first partition at or after `from`.
    pub(crate) fn next(&self, from: u32) -> Option<PartitionId> {
        self.0.get(self.0.partition_point(|partition| u32::from(*partition) < from)).copied()
    }
}

/// The width of a cursor. Its top 14 bits are the partition, and the rest are the upper bits of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorForm {
    /// 50 bits, after three marker bits. Some clients parse cursors as JavaScript numbers, which keep 53.
    Client,
    /// 64 bits, used between nodes, which may run different versions.
    Peer,
}

/// Distinguishes a client cursor from one issued by an older version. Old cursors are accepted too, except a few in
/// partition 7.
const MARK: u64 = 0b111 << CursorForm::Client.bits();

impl CursorForm {
    const fn bits(self) -> u32 {
        match self {
            Self::Client => 50,
            Self::Peer => 64,
        }
    }

    /// Low bits of a hash that a cursor does not carry.
    const fn dropped(self) -> u32 {
        64 + PARTITION_BITS - self.bits()
    }
}

/// The position of a scan, as encoded in SCAN's cursor. It is valid on every node of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Below the number of partitions, or that number at the end.
    pub partition: u32,
    /// The first hash that is still to come.
    pub hash: u64,
}

impl Position {
    /// Decodes a cursor; `None` if its partition is out of range.
    pub fn from_cursor(cursor: u64, partitions: u32, form: CursorForm) -> Option<Self> {
        let is_marked = cursor >> CursorForm::Client.bits() == MARK >> CursorForm::Client.bits();
        let (form, cursor) = match form {
            CursorForm::Client if is_marked => (form, cursor ^ MARK),
            _ => (CursorForm::Peer, cursor),
        };
        let partition = u32::try_from(cursor >> (form.bits() - PARTITION_BITS)).expect("14 bits");
        (partition < partitions).then_some(Self { partition, hash: cursor << form.dropped() })
    }

    /// Encodes the cursor. It drops low hash bits, so a scan may return some keys again. Panics if the partition does
    /// not fit.
    pub fn cursor(self, form: CursorForm) -> u64 {
        assert!(self.partition < 1 << PARTITION_BITS, "the end is told as 0, not as a position");
        let mark = if form == CursorForm::Client { MARK } else { 0 };
        mark | u64::from(self.partition) << (form.bits() - PARTITION_BITS) | self.hash >> form.dropped()
    }

    /// The position rounded down to a cursor's precision.
    pub fn floor(self, form: CursorForm) -> Self {
        Self { hash: self.hash >> form.dropped() << form.dropped(), ..self }
    }

    /// The start of a partition.
    pub fn at(partition: u32) -> Self {
        Self { partition, hash: 0 }
    }
}

/// One SCAN on the base port. Decides which core to query next, and when to reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseScan {
    /// The position in the client's cursor.
    began: Position,
    position: Position,
    /// Restricts the scan to the partitions that this node covers.
    only: Option<NodeId>,
    /// Restricts it further, to one of that node's cores.
    pub(crate) only_core: Option<u16>,
    /// Keys that are still wanted.
    left: usize,
    /// Cores that may still be asked for this command.
    steps_left: u32,
}

/// The next step of a SCAN on the base port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanStep {
    /// Query a core for a run of consecutive partitions that it covers.
    Ask {
        /// The core to query.
        core: PeerCore,
        /// The start position.
        from: Position,
        /// The first partition after the run.
        end: u32,
        /// Keys to look at.
        count: usize,
    },
    /// Reply with the keys found and this cursor.
    Done {
        /// 0 at the end.
        cursor: u64,
    },
}

impl BaseScan {
    /// Starts a SCAN for `count` keys at `position`, over all nodes or `only` one.
    pub fn new(position: Position, only: Option<NodeId>, count: usize) -> Self {
        assert!(count > 0, "a SCAN looks at a key");
        Self { began: position, position, only, only_core: None, left: count, steps_left: limits::SCAN_STEPS_MAX }
    }

    /// The next step. The scan replies as soon as it has enough keys or has queried too many cores.
    pub fn next(&self, coverage: &Coverage) -> ScanStep {
        let mut from = self.position;
        if let Some(node) = self.only {
            let next = coverage.next_of_node(node, self.only_core, from.partition).unwrap_or(coverage.partitions());
            from = if next == from.partition { from } else { Position::at(next) };
        }
        if from.partition >= coverage.partitions() {
            return ScanStep::Done { cursor: 0 };
        }
        // The cursor must advance, or the client would loop for ever.
        let has_moved = from.floor(CursorForm::Client) > self.began;
        if has_moved && (self.left == 0 || self.steps_left == 0) {
            return ScanStep::Done { cursor: from.cursor(CursorForm::Client) };
        }
        let partition = u16::try_from(from.partition).expect("below the number of partitions");
        let (core, end) = (coverage.core_of(partition), coverage.run_end(partition));
        ScanStep::Ask { core, from, end, count: self.left.clamp(1, limits::SCAN_STEP_KEYS_MAX) }
    }

    /// Ends the scan early: enough has been found.
    pub fn stop(&mut self) {
        self.left = 0;
    }

    /// Records that the queried core reached a position and found `found` keys. Panics unless the position advanced.
    pub fn on_answer(&mut self, reached: Position, found: usize) {
        assert!(reached > self.position, "every step moves on, or a chain of cursors has no end");
        self.position = reached;
        self.left = self.left.saturating_sub(found);
        self.steps_left = self.steps_left.saturating_sub(1);
    }
}

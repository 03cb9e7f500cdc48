//! Which core of the cluster answers for a partition where one has to: for SCAN, KEYS, DBSIZE and RANDOMKEY, and as the primary
//! that cluster clients are told of.
//!
//! It is the first owner that answers; where none does, the first node that stands in. An endpoint that cluster clients are told of
//! covers what it is announced as the primary of, so that clients which ask every endpoint can add up; any other port covers the
//! cluster: see [`Extent`].
//!
//! SCAN goes through the partitions in the order of their numbers, whoever answers for them at the time: so a change of owners
//! on the way leaves no partition out. That makes neighbouring partitions jump from node to node; [`BaseScan`] follows them
//! for a while within one command.
//!
//! Invariant: one core answers for each partition, and every node with the same view names the same one.

#[cfg(test)]
mod tests;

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

/// How much a client sees as one database, by the port that it came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// What this core answers for.
    Core,
    /// What this node's cores answer for.
    Node,
    /// Everything.
    Cluster,
}

impl Extent {
    /// Of a core's own port or the base port, where endpoints are announced like that.
    pub fn of(announce: Announce, on_core_port: bool) -> Self {
        match (announce, on_core_port) {
            (Announce::Core, true) => Self::Core,
            (Announce::Node, false) => Self::Node,
            _ => Self::Cluster,
        }
    }
}

/// What a node announces, if clients can be sent there: it has a port for every core, and no more cores than there are partitions.
pub fn reachable(member: &MemberView, partitions: u32) -> Option<&Announced> {
    let announced = member.announced.as_ref()?;
    let has_ports = announced.clients.port.checked_add(announced.cores).is_some();
    (has_ports && u32::from(announced.cores) <= partitions).then_some(announced)
}

/// The node that answers for a partition: see the module. This one always can, whatever the view says of it.
pub fn first_up(view: &ClusterView, partitions: u32, partition: PartitionId) -> NodeId {
    let mut candidates = view.routes.owners(partition).iter().chain(view.routes.fallbacks(partition)).copied();
    candidates.find(|node| answers(view, partitions, *node)).unwrap_or(view.own)
}

fn answers(view: &ClusterView, partitions: u32, node: NodeId) -> bool {
    let is_reachable = || view.member(node).is_some_and(|member| reachable(member, partitions).is_some());
    node == view.own || (view.routes.is_up(node) && is_reachable())
}

/// The core of that node; `map` is this node's.
pub fn first_up_core(view: &ClusterView, map: &CoreMap, partition: PartitionId) -> PeerCore {
    core_at(view, map, first_up(view, map.partitions(), partition), partition)
}

fn core_at(view: &ClusterView, map: &CoreMap, node: NodeId, partition: PartitionId) -> PeerCore {
    let announced = view.member(node).filter(|_| node != view.own).and_then(|other| reachable(other, map.partitions()));
    let core = match announced {
        Some(announced) => CoreMap::core_among(partition, map.partitions(), announced.cores),
        None => map.core_of(partition),
    };
    PeerCore { node, core }
}

fn numbers(map: &CoreMap) -> impl Iterator<Item = PartitionId> {
    (0..map.partitions()).map(|partition| u16::try_from(partition).expect("at most 16384 partitions"))
}

/// Who answers for every partition in one view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Coverage {
    of_partition: Box<[PeerCore]>,
    /// Each of them once, ascending.
    cores: Box<[PeerCore]>,
}

impl Coverage {
    /// In that view, of a node whose own cores have the partitions as `map` says.
    pub fn of(view: &ClusterView, map: &CoreMap) -> Self {
        Self::new(numbers(map).map(|partition| first_up_core(view, map, partition)).collect())
    }

    /// The owner in one seat of each partition, or else the node that answers for the partition. `None` if more than
    /// `missing_max` owners of a partition are down.
    pub(crate) fn of_replica(view: &ClusterView, map: &CoreMap, replica: usize, missing_max: usize) -> Option<Self> {
        let is_up = |node: &NodeId| answers(view, map.partitions(), *node);
        let of_partition = |partition| {
            let owners = view.routes.owners(partition);
            let node = owners
                .get(replica)
                .copied()
                .filter(is_up)
                .unwrap_or_else(|| first_up(view, map.partitions(), partition));
            (owners.iter().filter(|owner| !is_up(owner)).count() <= missing_max)
                .then(|| core_at(view, map, node, partition))
        };
        numbers(map).map(of_partition).collect::<Option<_>>().map(Self::new)
    }

    fn new(of_partition: Box<[PeerCore]>) -> Self {
        let mut cores = of_partition.to_vec();
        cores.sort_unstable();
        cores.dedup();
        Self { of_partition, cores: cores.into() }
    }

    /// Who answers for a partition.
    pub fn core_of(&self, partition: PartitionId) -> PeerCore {
        self.of_partition[usize::from(partition)]
    }

    /// Whether it is that core: what of its keys a command has to leave out elsewhere.
    pub fn covers(&self, core: PeerCore, partition: PartitionId) -> bool {
        self.core_of(partition) == core
    }

    /// The partitions that a core answers for, ascending.
    pub fn partitions_of(&self, core: PeerCore) -> impl Iterator<Item = PartitionId> {
        (0..).zip(&self.of_partition).filter(move |(_, other)| **other == core).map(|(partition, _)| partition)
    }

    /// Every core that answers for something, ascending: who is asked by KEYS, DBSIZE and RANDOMKEY on the base port.
    pub fn cores(&self) -> &[PeerCore] {
        &self.cores
    }

    /// The first partition at or behind `from` that a core answers for: where a SCAN on that core's port goes on.
    pub fn next_of(&self, core: PeerCore, from: u32) -> Option<PartitionId> {
        let start = usize::try_from(from).expect("partitions are few").min(self.of_partition.len());
        let found = self.of_partition[start..].iter().position(|other| *other == core)?;
        Some(u16::try_from(start + found).expect("at most 16384 partitions"))
    }

    /// The first partition behind this one for which another core answers, or the number of partitions: how far one core can
    /// walk for a SCAN on the base port.
    pub fn run_end(&self, partition: PartitionId) -> u32 {
        let start = usize::from(partition);
        let run = self.of_partition[start..].iter().take_while(|core| **core == self.of_partition[start]).count();
        u32::try_from(start + run).expect("at most 16384 partitions")
    }

    /// The first partition at or behind `from` that a node answers for.
    fn next_of_node(&self, node: NodeId, from: u32) -> Option<u32> {
        (from..self.partitions()).find(|partition| self.of_partition[*partition as usize].node == node)
    }

    /// Number of partitions.
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.of_partition.len()).expect("at most 16384 partitions")
    }
}

/// What one core makes of who answers: its own part, and whom it asks for the rest.
#[derive(Debug, Clone)]
pub struct OwnCoverage {
    own: PeerCore,
    all: Arc<Coverage>,
}

impl OwnCoverage {
    /// Of the core with that number of the node whose view it is.
    pub fn of(view: &ClusterView, map: &CoreMap, core: u16) -> Self {
        Self { own: PeerCore { node: view.own, core }, all: Arc::new(Coverage::of(view, map)) }
    }

    /// The core whose part it is.
    pub fn own(&self) -> PeerCore {
        self.own
    }

    /// Who answers for everything.
    pub fn all(&self) -> &Arc<Coverage> {
        &self.all
    }

    /// Whether this core answers for a partition.
    pub fn covers(&self, partition: PartitionId) -> bool {
        self.all.covers(self.own, partition)
    }

    /// As [`Coverage::next_of`], of this core.
    pub fn next(&self, from: u32) -> Option<PartitionId> {
        self.all.next_of(self.own, from)
    }
}

/// How many bits a cursor has: 14 name the partition, the others are the upper ones of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorForm {
    /// 50 behind three that are 1: JavaScript's numbers keep 53, and some clients make one of a cursor.
    Client,
    /// 64: between nodes, of which one may be older than the other.
    Peer,
}

/// Tells a client's cursor from one that an older version gave it: those are taken as well, but for a few of partition 7.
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

/// Where a walk over all keys stands: what SCAN's cursor says. It names a partition of the cluster, not of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Below the number of partitions, or that number at the end.
    pub partition: u32,
    /// The first hash that is still to come.
    pub hash: u64,
}

impl Position {
    /// What a cursor says; `None` where it names no partition.
    pub fn from_cursor(cursor: u64, partitions: u32, form: CursorForm) -> Option<Self> {
        let is_marked = cursor >> CursorForm::Client.bits() == MARK >> CursorForm::Client.bits();
        let (form, cursor) = match form {
            CursorForm::Client if is_marked => (form, cursor ^ MARK),
            _ => (CursorForm::Peer, cursor),
        };
        let partition = u32::try_from(cursor >> (form.bits() - PARTITION_BITS)).expect("14 bits");
        (partition < partitions).then_some(Self { partition, hash: cursor << form.dropped() })
    }

    /// The cursor, which may say less: a walk then shows some keys again. Asserted to be of a partition that can be.
    pub fn cursor(self, form: CursorForm) -> u64 {
        assert!(self.partition < 1 << PARTITION_BITS, "the end is told as 0, not as a position");
        let mark = if form == CursorForm::Client { MARK } else { 0 };
        mark | u64::from(self.partition) << (form.bits() - PARTITION_BITS) | self.hash >> form.dropped()
    }

    /// What a cursor says of it.
    pub fn floor(self, form: CursorForm) -> Self {
        Self { hash: self.hash >> form.dropped() << form.dropped(), ..self }
    }

    /// The partition's first.
    pub fn at(partition: u32) -> Self {
        Self { partition, hash: 0 }
    }
}

/// One SCAN on the base port: which core is asked next, and when the client is answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseScan {
    /// What the client's cursor said.
    began: Position,
    position: Position,
    /// Leaves out what other nodes answer for.
    only: Option<NodeId>,
    /// Keys that are still wanted.
    left: usize,
    /// Cores that may still be asked for this command.
    steps_left: u32,
}

/// What a SCAN on the base port does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanStep {
    /// This core is to walk from there on, at most to the end of what it answers for in a row, and looks at so many keys.
    Ask {
        /// Whom to ask.
        core: PeerCore,
        /// From where.
        from: Position,
        /// The first partition that is not its to walk any more.
        end: u32,
        /// Keys to look at.
        count: usize,
    },
    /// The client is answered with what was found, and this cursor.
    Done {
        /// 0 at the end.
        cursor: u64,
    },
}

impl BaseScan {
    /// A command that goes on at a position, and is to look at so many keys: of all nodes, or of `only` one.
    pub fn new(position: Position, only: Option<NodeId>, count: usize) -> Self {
        assert!(count > 0, "a SCAN looks at a key");
        Self { began: position, position, only, left: count, steps_left: limits::SCAN_STEPS_MAX }
    }

    /// What comes next. A client is answered early rather than late: when it has what it wanted, or when many cores were asked.
    pub fn next(&self, coverage: &Coverage) -> ScanStep {
        let mut from = self.position;
        if let Some(node) = self.only {
            let next = coverage.next_of_node(node, from.partition).unwrap_or(coverage.partitions());
            from = if next == from.partition { from } else { Position::at(next) };
        }
        if from.partition >= coverage.partitions() {
            return ScanStep::Done { cursor: 0 };
        }
        // A client that is given its own cursor again would ask for ever.
        let has_moved = from.floor(CursorForm::Client) > self.began;
        if has_moved && (self.left == 0 || self.steps_left == 0) {
            return ScanStep::Done { cursor: from.cursor(CursorForm::Client) };
        }
        let partition = u16::try_from(from.partition).expect("below the number of partitions");
        let (core, end) = (coverage.core_of(partition), coverage.run_end(partition));
        ScanStep::Ask { core, from, end, count: self.left.clamp(1, limits::SCAN_STEP_KEYS_MAX) }
    }

    /// The client is answered next: what was found is enough.
    pub fn stop(&mut self) {
        self.left = 0;
    }

    /// The core that was asked has come to a position, asserted not to be behind where it began, and has found so many keys.
    pub fn on_answer(&mut self, reached: Position, found: usize) {
        assert!(reached > self.position, "every step moves on, or a chain of cursors has no end");
        self.position = reached;
        self.left = self.left.saturating_sub(found);
        self.steps_left = self.steps_left.saturating_sub(1);
    }
}

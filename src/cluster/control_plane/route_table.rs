//! The ring and who answers as one table, which a node's cores share: what the data plane asks as [`Routes`].
//!
//! A [`RouteTable`] is never changed. [`Routing`], beside the control plane, makes the next one when the ring or who answers has
//! changed, and every core gets a reference to it between two events.
//!
//! ```text
//!  RingChanged ──▶ Ring ──┐
//!                         ├──▶ Routing ──▶ Arc<RouteTable> ──▶ every core
//!  Liveness ──────────────┘
//! ```
//!
//! Who stands in for an owner: nodes that answer, by score; first those in zones of which nobody else of the list is, so that
//! a split does not put two counted copies into one zone as long as there is another. This node comes last, wherever it is not
//! among them: it can always keep a hint itself.
//!
//! Invariant: a partition's row names no node twice; its owners are the ring's, in the ring's order, whether they answer or not.

use std::collections::BTreeSet;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::control_plane::membership::{Membership, Zone};
use crate::control_plane::node::NodeEffect;
use crate::placement::ring::{Move, Ring};
use crate::placement::route::{PartitionState, Routes, serves_complete};
use crate::rebalance::replica_states::{self, ReplicaStates};

/// How many nodes stand in for the owners of a partition at most, beside this one.
pub const FALLBACKS_MAX: usize = 16;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTable {
    own: NodeId,
    fingerprint: Fingerprint,
    /// Owners by the ring, so many of each partition.
    heirs: Vec<NodeId>,
    copies: usize,
    is_mixed: bool,
    knows_ends: bool,
    knows_claims: bool,
    knows_conflicts: bool,
    /// Nodes that answer bundles of questions, ascending, and how many cores each has.
    cores: Vec<(NodeId, u16)>,
    members: Vec<NodeId>,
    keepers: Vec<NodeId>,
    /// The rows, one behind the other: owners, ghosts, guests, others that may stand in.
    nodes: Vec<NodeId>,
    rows: Vec<Row>,
    /// Of which partitions this node is a whole owner. Each question of another node asks that, and would miss the cache twice in a row.
    is_own_complete: Vec<bool>,
    /// Nodes that answer, ascending, whether they own anything or not.
    up: Vec<NodeId>,
}

/// Where a partition's nodes are, and how it stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Row {
    start: u32,
    end: u32,
    /// From `start` on.
    owners: u16,
    ghosts: u16,
    guests: u16,
    /// The first of the guests.
    successors: u16,
    standing: PartitionState,
}

impl Row {
    fn former_from(self) -> usize {
        self.start as usize + usize::from(self.owners)
    }

    fn non_serving_from(self) -> usize {
        self.former_from() + usize::from(self.ghosts)
    }
}

impl RouteTable {
    /// The table of the node `own`, of those others that are `up`, where the ring's owners have everything.
    #[must_use]
    pub fn new(own: NodeId, ring: &Ring, up: &BTreeSet<NodeId>) -> Self {
        Self::with_holdings(own, ring, &ReplicaStates::settled(own, ring), up)
    }

    /// The same, where those have the data that `holdings` says, which knows this ring.
    #[must_use]
    pub fn with_holdings(own: NodeId, ring: &Ring, holdings: &ReplicaStates, up: &BTreeSet<NodeId>) -> Self {
        Self::after(None, (own, ring, up), holdings)
    }

    /// The same, with the rows that have not changed since an earlier table of this ring and these nodes, and its holdings. While
    /// partitions move, a table is made many times a second for a few new rows.
    fn after(
        earlier: Option<(&Self, &ReplicaStates)>,
        (own, ring, up): (NodeId, &Ring, &BTreeSet<NodeId>),
        holdings: &ReplicaStates,
    ) -> Self {
        let partitions = usize::from(ring.partitions());
        let mut table = Self {
            own,
            fingerprint: ring.fingerprint(),
            heirs: Vec::with_capacity(partitions * ring.copies()),
            copies: ring.copies(),
            is_mixed: holdings.is_mixed(),
            knows_ends: holdings.knows_ends(),
            knows_claims: holdings.knows_claims(),
            knows_conflicts: holdings.knows_conflicts(),
            cores: holdings.cores_for_digests().collect(),
            members: ring.loads().map(|(member, _)| member.node).collect(),
            keepers: holdings.keepers().collect(),
            nodes: Vec::with_capacity(partitions * (ring.copies() + FALLBACKS_MAX.min(up.len() + 1))),
            rows: Vec::with_capacity(partitions),
            is_own_complete: Vec::new(),
            up: up.iter().copied().filter(|node| *node != own).collect(),
        };
        // By place in the ring.
        let is_up: Vec<bool> = ring.loads().map(|(member, _)| table.is_up(member.node)).collect();
        let mut ranked = Vec::new();
        let earlier = earlier.map(|(table, of)| (table, holdings.has_rows_of(of)));
        for partition in 0..ring.partitions() {
            table.heirs.extend(ring.owners(partition));
            match &earlier {
                Some((earlier, is_same)) if is_same(partition) => table.copy_row(earlier, partition),
                _ => table.add_row(ring, partition, holdings.row(partition), (&is_up, &mut ranked)),
            }
        }
        table.is_own_complete =
            (0..ring.partitions()).map(|partition| serves_complete(&table, partition, own)).collect();
        table
    }

    /// The same table, by which just these nodes answer bundles of questions and have so many cores. For the simulator, whose nodes
    /// announce older versions so that nothing ends.
    #[must_use]
    pub fn with_bundles_for(mut self, cores: &[(NodeId, u16)]) -> Self {
        assert!(cores.is_sorted(), "nodes are searched for");
        self.cores = cores.to_vec();
        self
    }

    fn copy_row(&mut self, from: &Self, partition: PartitionId) {
        let start = self.next_place();
        self.nodes.extend_from_slice(from.row(partition));
        self.rows.push(Row { start, end: self.next_place(), ..from.place(partition) });
    }

    fn next_place(&self) -> u32 {
        u32::try_from(self.nodes.len()).expect("at most 2^14 rows of a few dozen nodes")
    }

    fn add_row(
        &mut self,
        ring: &Ring,
        partition: PartitionId,
        mut row: replica_states::Row,
        (is_up, ranked): (&[bool], &mut Vec<u16>),
    ) {
        let (start, first) = (self.nodes.len(), self.next_place());
        // To itself no node is a ghost: it can keep a hint.
        if let Some(at) = row.ghosts.iter().position(|former| *former == self.own) {
            row.ghosts.remove(at);
            row.guests.push(self.own);
        }
        for nodes in [&row.seats, &row.ghosts, &row.guests] {
            self.nodes.extend_from_slice(nodes);
        }
        let placement = ring.placement();
        let mut places = &placement.stored(partition)[self.copies..];
        let enough = self.copies.min(places.len());
        let answers = |place: &&u16| is_up[usize::from(**place)];
        if places.iter().filter(answers).count() < enough && places.len() + self.copies < placement.members().len() {
            // Rare: nearly all of the best are down. The rest is not kept, but can be ranked.
            placement.ranked(partition, ranked);
            places = &ranked[self.copies..];
        }
        let owners = placement.owners(partition).iter().filter(answers);
        let mut taken: SmallVec<[Zone; 8]> = owners.map(|place| ring.member(*place).zone).collect();
        let mut others: SmallVec<[NodeId; FALLBACKS_MAX]> = SmallVec::new();
        let named = self.nodes.len();
        for member in places.iter().filter(answers).take(FALLBACKS_MAX).map(|place| ring.member(*place)) {
            if self.nodes[start..named].contains(&member.node) {
                continue;
            }
            if taken.contains(&member.zone) {
                others.push(member.node);
            } else {
                taken.push(member.zone);
                self.nodes.push(member.node);
            }
        }
        self.nodes.extend(others);
        if !self.nodes[start..].contains(&self.own) {
            self.nodes.push(self.own);
        }
        let nodes = &self.nodes[start..];
        debug_assert!(
            nodes.iter().enumerate().all(|(at, node)| !nodes[..at].contains(node)),
            "a node in a row twice would count for two copies"
        );
        let count = |nodes: &replica_states::Nodes| u16::try_from(nodes.len()).expect("a cluster has few nodes");
        self.rows.push(Row {
            start: first,
            end: self.next_place(),
            owners: count(&row.seats),
            ghosts: count(&row.ghosts),
            guests: count(&row.guests),
            successors: row.successors,
            standing: row.standing,
        });
    }

    fn place(&self, partition: PartitionId) -> Row {
        self.rows[usize::from(partition)]
    }

    /// All nodes of a partition's row.
    fn row(&self, partition: PartitionId) -> &[NodeId] {
        let row = self.place(partition);
        &self.nodes[row.start as usize..row.end as usize]
    }
}

impl Routes for RouteTable {
    fn owners(&self, partition: PartitionId) -> &[NodeId] {
        let row = self.place(partition);
        &self.nodes[row.start as usize..row.former_from()]
    }

    fn fallbacks(&self, partition: PartitionId) -> &[NodeId] {
        let row = self.place(partition);
        &self.nodes[row.non_serving_from()..row.end as usize]
    }

    fn has(&self, partition: PartitionId) -> bool {
        usize::from(partition) < self.rows.len()
    }

    fn heirs(&self, partition: PartitionId) -> &[NodeId] {
        let start = usize::from(partition) * self.copies;
        &self.heirs[start..start + self.copies]
    }

    fn guests(&self, partition: PartitionId) -> &[NodeId] {
        let row = self.place(partition);
        &self.nodes[row.non_serving_from()..row.non_serving_from() + usize::from(row.guests)]
    }

    fn successors(&self, partition: PartitionId) -> &[NodeId] {
        &self.guests(partition)[..usize::from(self.place(partition).successors)]
    }

    fn ghosts(&self, partition: PartitionId) -> &[NodeId] {
        let row = self.place(partition);
        &self.nodes[row.former_from()..row.non_serving_from()]
    }

    fn standing(&self, partition: PartitionId) -> PartitionState {
        self.place(partition).standing
    }

    fn is_complete_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        if node == self.own {
            self.is_own_complete[usize::from(partition)]
        } else {
            serves_complete(self, partition, node)
        }
    }

    fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    fn knows_ends(&self) -> bool {
        self.knows_ends
    }

    fn knows_claims(&self) -> bool {
        self.knows_claims
    }

    fn knows_conflicts(&self) -> bool {
        self.knows_conflicts
    }

    fn core_for_digests(&self, node: NodeId, partition: PartitionId) -> Option<u16> {
        let at = self.cores.binary_search_by_key(&node, |(node, _)| *node).ok()?;
        let partitions = u32::try_from(self.rows.len()).expect("at most 2^14 rows");
        Some(annulus_object::core_among(partition, partitions, self.cores[at].1))
    }

    fn members(&self) -> &[NodeId] {
        &self.members
    }

    fn keepers(&self) -> &[NodeId] {
        &self.keepers
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.own || self.up.binary_search(&node).is_ok()
    }

    fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }
}

/// What a new ring means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingNews {
    /// Copies that have another owner now.
    pub moves: Vec<Move>,
    /// Owners of each partition.
    pub copies: usize,
    /// Owners that were wanted; where that is more, there are too few members, and whoever counts copies is to say so.
    pub wanted: usize,
}

/// Makes tables: see the module.
#[derive(Debug)]
pub struct Routing {
    own: NodeId,
    ring: Ring,
    up: BTreeSet<NodeId>,
    table: Arc<RouteTable>,
    /// What `table` was made of; `None` once the ring or who answers has changed.
    holdings: Option<ReplicaStates>,
    is_stale: bool,
}

impl Routing {
    /// Nobody owns anything yet. `partitions` is a power of two; `copies` are those of the largest replication class.
    #[must_use]
    pub fn new(own: NodeId, partitions: u16, copies: u8) -> Self {
        let ring = Ring::of(&Membership::default(), partitions, copies);
        let table = Arc::new(RouteTable::new(own, &ring, &BTreeSet::new()));
        Self { own, ring, up: BTreeSet::new(), table, holdings: None, is_stale: false }
    }

    /// The ring of now.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Takes note of what the control plane has found out; `map` is its map. Says what a new ring means, where there is one:
    /// maps that say different things of nodes may well have the same owners.
    pub fn on_effect(&mut self, effect: &NodeEffect, map: &Membership) -> Option<RingNews> {
        match effect {
            NodeEffect::RingChanged => {
                let copies = u8::try_from(self.ring.wanted()).expect("it was a byte");
                return self.on_ring(Ring::of(map, self.ring.partitions(), copies));
            }
            NodeEffect::Liveness { node, up } => {
                let is_news = if *up { self.up.insert(*node) } else { self.up.remove(node) };
                if is_news {
                    self.forget_rows();
                }
            }
            _ => {}
        }
        None
    }

    /// The same, for a ring that was made elsewhere: one of a thousand nodes takes long enough to be made off a core's loop.
    pub fn on_ring(&mut self, ring: Ring) -> Option<RingNews> {
        let is_same = ring.fingerprint() == self.ring.fingerprint();
        // Zones that have other names, or weights that move nothing, change who stands in at most.
        if !is_same || ring.loads().map(|load| load.0).ne(self.ring.loads().map(|load| load.0)) {
            self.forget_rows();
        }
        let old = std::mem::replace(&mut self.ring, ring);
        let ring = &self.ring;
        debug_assert!(
            !is_same || ring.moves_from(&old).is_empty(),
            "rings with one fingerprint have the same owners (rule S13)"
        );
        (!is_same).then(|| RingNews { moves: ring.moves_from(&old), copies: ring.copies(), wanted: ring.wanted() })
    }

    /// Others hold something else than at the last call.
    pub fn note_holdings(&mut self) {
        self.is_stale = true;
    }

    /// Any row may be another one in the next table.
    fn forget_rows(&mut self) {
        (self.is_stale, self.holdings) = (true, None);
    }

    /// The table of now, made anew if anything has changed: to be called when all effects of an event were told. Those have the data
    /// that `holdings` says, which knows the ring of now.
    pub fn table(&mut self, holdings: &ReplicaStates) -> &Arc<RouteTable> {
        if std::mem::take(&mut self.is_stale) {
            let earlier = self.holdings.as_ref().map(|holdings| (&*self.table, holdings));
            let table = RouteTable::after(earlier, (self.own, &self.ring, &self.up), holdings);
            debug_assert!(table == RouteTable::with_holdings(self.own, &self.ring, holdings, &self.up));
            (self.table, self.holdings) = (Arc::new(table), Some(holdings.clone()));
        }
        assert!(
            self.table.fingerprint == self.ring.fingerprint(),
            "the cores know the ring of now, or writes go to former owners"
        );
        assert!(self.table.up.iter().all(|node| self.up.contains(node)), "the cores wait for nobody who is down");
        &self.table
    }
}

#[cfg(test)]
mod tests;

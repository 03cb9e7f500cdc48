//! Every partition's preference list (Dynamo, section 4.3) and the nodes' liveness, as one table that a node's cores
//! share. The data plane reads it through [`Routes`].
//!
//! A [`RouteTable`] is immutable. [`Routing`], beside the control plane, builds a new one when the ring or liveness
//! changes, and every core receives a reference to it between two events.
//!
//! ```text
//!  RingChanged ──▶ Ring ──┐
//!                         ├──▶ Routing ──▶ Arc<RouteTable> ──▶ every core
//!  Liveness ──────────────┘
//! ```
//!
//! The fallback nodes of a sloppy quorum (section 4.6) are live nodes, ordered by their placement score. Nodes in zones
//! not yet in the list come first, so that a network partition does not put two counted replicas into one zone while
//! another zone is available. This node comes last unless already listed, because it can always store a hint itself.
//!
//! Invariant: a partition's row lists no node twice; its target replicas are the ring's, in ring order, whether live or
//! not.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_object::Actor;
use annulus_object::keyspace::Keyspaces;
use smallvec::SmallVec;

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::control_plane::membership::{EntryStamp, Membership, Role, Settings, Zone};
use crate::control_plane::node::NodeEffect;
use crate::placement::ring::{Move, Ring};
use crate::placement::route::{HealthyPartition, PartitionState, Routes, find_healthy, serves_complete};
use crate::rebalance::replica_states::{self, ReplicaStates};

const SCANNED_NODES_MAX: usize = 8;

/// The maximum number of a partition's fallback nodes, not counting this node.
pub const FALLBACKS_MAX: usize = 16;

/// An immutable snapshot of preference lists and liveness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTable {
    own: NodeId,
    fingerprint: Fingerprint,
    /// The ring's target replicas, `copies` for each partition.
    targets: Vec<NodeId>,
    copies: usize,
    changed_copies: Option<u8>,
    is_mixed: bool,
    /// The newest protocol version that all members speak, up to the finalized one.
    common_version: u32,
    /// The removed members that speak only an older one.
    older_removed: Vec<(NodeId, u32)>,
    /// The nodes that support batched digest reads, ascending, each with its number of cores.
    cores: Vec<(NodeId, u16)>,
    members: Vec<NodeId>,
    keepers: Vec<NodeId>,
    /// All rows, concatenated. Each has serving replicas, former holders, non-serving holders, then other fallback
    /// nodes.
    nodes: Vec<NodeId>,
    rows: Vec<Row>,
    /// Whether this node is a complete serving replica of each partition. Every digest read from a peer checks this,
    /// and a lookup in the rows would cost two cache misses.
    is_own_complete: Vec<bool>,
    /// The reachable nodes, ascending, whether or not they are replicas.
    up: Vec<NodeId>,
    /// The actors that the members have last announced, ascending.
    actors: Vec<Actor>,
    /// See [`number_zones`].
    zones: Vec<(NodeId, u16)>,
    demoted: Vec<NodeId>,
    keyspaces: Arc<Keyspaces>,
    event_classes: Option<u16>,
}

/// A partition's range in `nodes`, and its state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Row {
    start: u32,
    end: u32,
    /// The number of serving replicas, which begin at `start`. Former holders (`ghosts`) and non-serving holders
    /// (`guests`) follow.
    owners: u16,
    former: u16,
    non_serving: u16,
    /// The number of successors, which are the first of the non-serving holders.
    successors: u16,
    /// See [`Routes::healthy`].
    is_healthy: bool,
    standing: PartitionState,
}

impl Row {
    fn former_from(self) -> usize {
        self.start as usize + usize::from(self.owners)
    }

    fn non_serving_from(self) -> usize {
        self.former_from() + usize::from(self.former)
    }
}

impl RouteTable {
    /// The table of the node `own` when the nodes in `up` are reachable and all target replicas are complete.
    #[must_use]
    pub fn new(own: NodeId, ring: &Ring, up: &BTreeSet<NodeId>) -> Self {
        Self::with_holdings(own, ring, &ReplicaStates::settled(own, ring), up)
    }

    /// Like `new`, with the replica states in `holdings`, which must be based on this ring.
    #[must_use]
    pub fn with_holdings(own: NodeId, ring: &Ring, holdings: &ReplicaStates, up: &BTreeSet<NodeId>) -> Self {
        Self::after(None, (own, ring, up), holdings)
    }

    /// Like `with_holdings`, but reuses the unchanged rows of `earlier`: a table of the same ring and liveness, with
    /// its replica states. During a rebalance, a table is built many times a second for a few changed rows.
    fn after(
        earlier: Option<(&Self, &ReplicaStates)>,
        (own, ring, up): (NodeId, &Ring, &BTreeSet<NodeId>),
        holdings: &ReplicaStates,
    ) -> Self {
        let partitions = usize::from(ring.partitions());
        let common_version = holdings.common_version();
        let mut table = Self {
            own,
            fingerprint: ring.fingerprint(),
            targets: Vec::with_capacity(partitions * ring.copies()),
            copies: ring.copies(),
            changed_copies: ring.changed_copies(),
            is_mixed: holdings.is_mixed(),
            common_version,
            older_removed: holdings.versions().filter(|(_, version)| *version < common_version).collect(),
            cores: holdings.cores_for_digests().collect(),
            members: ring.loads().map(|(member, _)| member.node).collect(),
            keepers: holdings.keepers().collect(),
            nodes: Vec::with_capacity(partitions * (ring.copies() + FALLBACKS_MAX.min(up.len() + 1))),
            rows: Vec::with_capacity(partitions),
            is_own_complete: Vec::new(),
            up: up.iter().copied().filter(|node| *node != own).collect(),
            actors: Vec::new(),
            zones: Vec::new(),
            demoted: Vec::new(),
            keyspaces: Arc::default(),
            event_classes: None,
        };
        // Indexed by position in the ring.
        let is_up: Vec<bool> = ring.loads().map(|(member, _)| table.is_up(member.node)).collect();
        let mut ranked = Vec::new();
        let earlier = earlier.map(|(table, of)| (table, holdings.has_rows_of(of)));
        for partition in 0..ring.partitions() {
            table.targets.extend(ring.owners(partition));
            match &earlier {
                Some((earlier, is_same)) if is_same(partition) => table.copy_row(earlier, partition),
                _ => table.add_row(ring, partition, holdings.row(partition), (&is_up, &mut ranked)),
            }
        }
        table.is_own_complete =
            (0..ring.partitions()).map(|partition| serves_complete(&table, partition, own)).collect();
        table.mark_healthy_rows();
        table
    }

    fn mark_healthy_rows(&mut self) {
        for partition in (0..).take(self.rows.len()) {
            self.rows[usize::from(partition)].is_healthy = find_healthy(self, partition, self.own).is_some();
        }
    }

    /// This table with batched digest reads enabled for exactly these nodes, each with its number of cores. For tests.
    #[must_use]
    pub fn with_bundles_for(mut self, cores: &[(NodeId, u16)]) -> Self {
        assert!(cores.is_sorted(), "nodes are searched for");
        self.cores = cores.to_vec();
        self
    }

    /// This table with these members demoted.
    #[must_use]
    pub fn with_demoted(self, demoted: &[NodeId]) -> Self {
        Self { demoted: demoted.to_vec(), ..self }
    }

    /// This table with no healthy partition on these members. A conditional accept needs an answer from each replica.
    fn with_withdrawn(mut self, withdrawn: &[NodeId]) -> Self {
        for partition in (0..).take(self.rows.len()) {
            if self.owners(partition).iter().any(|replica| withdrawn.contains(replica)) {
                self.rows[usize::from(partition)].is_healthy = false;
            }
        }
        self
    }

    /// This table with these keyspaces.
    #[must_use]
    pub fn with_keyspaces(self, keyspaces: Arc<Keyspaces>) -> Self {
        Self { keyspaces, ..self }
    }

    /// This table with these bits of `notify-keyspace-events`.
    #[must_use]
    pub fn with_event_classes(self, event_classes: Option<u16>) -> Self {
        Self { event_classes, ..self }
    }

    /// This table of a standalone node, with the features up to this protocol version.
    #[must_use]
    pub fn with_finalized_version(mut self, version: u32) -> Self {
        self.common_version = version;
        self.mark_healthy_rows();
        self
    }

    /// The bits of `notify-keyspace-events`; `None` if it was never set.
    #[must_use]
    pub fn event_classes(&self) -> Option<u16> {
        self.event_classes
    }

    /// The keyspaces. Tables of one [`Routing`] share them until the cluster's settings change.
    #[must_use]
    pub fn shared_keyspaces(&self) -> &Arc<Keyspaces> {
        &self.keyspaces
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
        let start = self.nodes.len();
        let first = self.next_place();
        // A node never lists itself as a former holder, because it can store a hint.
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
            // Rare: nearly all of the best-ranked nodes are down. The rest of the ranking is not stored, so compute it.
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
            former: count(&row.ghosts),
            non_serving: count(&row.guests),
            successors: row.successors,
            is_healthy: false,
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

    /// The protocol version of the messages to a node.
    fn version_with(&self, node: NodeId) -> u32 {
        let removed = self.older_removed.iter().find(|(removed, _)| *removed == node);
        removed.map_or(self.common_version, |(_, version)| *version)
    }
}

/// The members that serve partitions, ascending, each with a number for its zone. Empty if there is only one zone.
fn number_zones(map: &Membership) -> Vec<(NodeId, u16)> {
    let serving = || map.iter().filter(|(_, entry)| matches!(entry.role(), Role::Active | Role::Leaving));
    let names: Vec<Zone> = serving().map(|(_, entry)| entry.zone()).collect::<BTreeSet<_>>().into_iter().collect();
    if names.len() <= 1 {
        return Default::default();
    }
    let number = |zone| u16::try_from(names.partition_point(|name| *name < zone)).expect("members are bounded");
    serving().map(|(node, entry)| (node, number(entry.zone()))).collect()
}

impl Routes for RouteTable {
    fn changed_copies(&self) -> Option<u8> {
        self.changed_copies
    }

    fn target_count(&self) -> u8 {
        u8::try_from(self.copies).expect("replicas are few")
    }

    fn keyspaces(&self) -> &Keyspaces {
        &self.keyspaces
    }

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
        &self.targets[start..start + self.copies]
    }

    fn guests(&self, partition: PartitionId) -> &[NodeId] {
        let row = self.place(partition);
        &self.nodes[row.non_serving_from()..row.non_serving_from() + usize::from(row.non_serving)]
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

    fn is_whole_owner(&self, partition: PartitionId, node: NodeId) -> bool {
        self.is_complete_replica(partition, node)
    }

    fn is_complete_replica(&self, partition: PartitionId, node: NodeId) -> bool {
        if node == self.own {
            self.is_own_complete[usize::from(partition)]
        } else {
            serves_complete(self, partition, node)
        }
    }

    fn healthy(&self, partition: PartitionId, own: NodeId) -> Option<HealthyPartition<'_>> {
        let row = &self.rows[usize::from(partition)];
        if !row.is_healthy || own != self.own {
            return None;
        }
        let PartitionState { mark, lost_by, .. } = row.standing;
        let healthy = HealthyPartition { replicas: &self.nodes[row.start as usize..row.former_from()], mark, lost_by };
        debug_assert_eq!(Some(healthy), find_healthy(self, partition, own));
        Some(healthy)
    }

    fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    fn knows_ends(&self) -> bool {
        self.common_version >= replica_states::ENDS_SINCE_VERSION
    }

    fn knows_claims(&self) -> bool {
        self.supports(Feature::Paxos)
    }

    fn knows_conflicts(&self) -> bool {
        self.common_version >= replica_states::CONFLICTS_SINCE_VERSION
    }

    fn reports_conflicts_to(&self, node: NodeId) -> bool {
        self.version_with(node) >= replica_states::CONFLICTS_SINCE_VERSION
    }

    fn supports(&self, feature: Feature) -> bool {
        self.common_version >= feature.since_version()
    }

    fn supports_with(&self, node: NodeId, feature: Feature) -> bool {
        self.version_with(node) >= feature.since_version()
    }

    fn core_for_bundles(&self, node: NodeId, partition: PartitionId) -> Option<u16> {
        self.core_for_digests(node, partition)
    }

    fn core_for_digests(&self, node: NodeId, partition: PartitionId) -> Option<u16> {
        // A scan is cheaper than a search among a few nodes.
        let at = if self.cores.len() <= SCANNED_NODES_MAX {
            self.cores.iter().position(|(other, _)| *other == node)?
        } else {
            self.cores.binary_search_by_key(&node, |(node, _)| *node).ok()?
        };
        let partitions = u32::try_from(self.rows.len()).expect("at most 2^14 rows");
        Some(annulus_object::core_among(partition, partitions, self.cores[at].1))
    }

    fn actor_of(&self, node: NodeId) -> Option<Actor> {
        self.actors.binary_search_by_key(&node.raw(), |actor| actor.node()).ok().map(|at| self.actors[at])
    }

    fn members(&self) -> &[NodeId] {
        &self.members
    }

    fn keepers(&self) -> &[NodeId] {
        &self.keepers
    }

    fn zone(&self, node: NodeId) -> Option<u16> {
        self.zones.binary_search_by_key(&node, |(node, _)| *node).ok().map(|at| self.zones[at].1)
    }

    fn is_demoted(&self, node: NodeId) -> bool {
        self.demoted.contains(&node)
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.own || self.up.binary_search(&node).is_ok()
    }

    fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }
}

/// The consequences of a new ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingNews {
    /// The replicas that are assigned to another node now.
    pub moves: Vec<Move>,
    /// The number of replicas of each partition.
    pub copies: usize,
    /// The configured replication factor. If it exceeds `copies`, there are too few members, which the caller should
    /// report.
    pub wanted: usize,
}

/// Builds route tables from the ring, liveness and replica states.
#[derive(Debug)]
pub struct Routing {
    own: NodeId,
    ring: Ring,
    up: BTreeSet<NodeId>,
    actors: Vec<Actor>,
    zones: Vec<(NodeId, u16)>,
    demoted: Vec<NodeId>,
    withdrawn: Vec<NodeId>,
    keyspaces: Arc<Keyspaces>,
    event_classes: Option<u16>,
    /// The version of the settings from which `keyspaces` was built.
    settings: Option<EntryStamp>,
    /// The cluster is a cache, whose keys are all last-writer-wins.
    is_cache: bool,
    table: Arc<RouteTable>,
    /// The replica states from which `table` was built; `None` once the ring or liveness has changed.
    holdings: Option<ReplicaStates>,
    is_stale: bool,
}

impl Routing {
    /// Starts with an empty ring. `partitions` is a power of two; `copies` is the replication factor until the map
    /// has one.
    #[must_use]
    pub fn new(own: NodeId, partitions: u16, copies: u8) -> Self {
        let ring = Ring::of(&Membership::default(), partitions, copies);
        let table = Arc::new(RouteTable::new(own, &ring, &BTreeSet::new()));
        Self {
            own,
            ring,
            up: BTreeSet::new(),
            actors: Vec::new(),
            zones: Vec::new(),
            demoted: Vec::new(),
            keyspaces: Arc::default(),
            withdrawn: Vec::new(),
            event_classes: None,
            settings: None,
            is_cache: false,
            table,
            holdings: None,
            is_stale: false,
        }
    }

    /// The current ring.
    #[must_use]
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Applies an effect of the control plane, whose map is `map`. Returns the consequences if the ring has changed;
    /// different maps may yield the same ring.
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

    /// Like `on_effect`, for a ring computed elsewhere. With a thousand nodes that takes too long for a core's event
    /// loop.
    pub fn on_ring(&mut self, ring: Ring) -> Option<RingNews> {
        // With fewer members than the replication factor, another factor names the same replicas.
        let identity = |ring: &Ring| (ring.fingerprint(), ring.wanted(), ring.changed_copies());
        let is_same = identity(&ring) == identity(&self.ring);
        // Renamed zones, or weights that move no replica, can still change the fallback nodes.
        if !is_same || ring.loads().map(|load| load.0).ne(self.ring.loads().map(|load| load.0)) {
            self.forget_rows();
        }
        let old = std::mem::replace(&mut self.ring, ring);
        let ring = &self.ring;
        debug_assert!(
            !is_same || ring.moves_from(&old).is_empty(),
            "rings with one fingerprint have equal replicas (rule S13)"
        );
        (!is_same).then(|| RingNews { moves: ring.moves_from(&old), copies: ring.copies(), wanted: ring.wanted() })
    }

    /// Marks the table as stale because replica states have changed.
    pub fn note_holdings(&mut self) {
        self.is_stale = true;
    }

    /// Makes every key last-writer-wins if `is_cache`, whatever its keyspace says. Call it before any other method.
    #[must_use]
    pub fn for_cache(self, is_cache: bool) -> Self {
        let keyspaces = Arc::new(Settings::default().keyspaces_in_force(is_cache));
        Self { is_cache, keyspaces, is_stale: self.is_stale || is_cache, ..self }
    }

    /// Sets the members' actors and zones, the keyspaces, and the demoted members.
    pub fn set_members(&mut self, map: &Membership, demoted: &[NodeId]) {
        let zones = number_zones(map);
        let actors: Vec<Actor> = map
            .iter()
            .filter_map(|(node, entry)| Some(Actor::new(node.raw(), entry.announced()?.incarnation)))
            .collect();
        self.is_stale |= self.actors != actors || self.zones != zones || self.demoted != demoted;
        self.actors = actors;
        self.zones = zones;
        self.demoted = demoted.to_vec();
        if self.settings != map.stamp(NodeId::SETTINGS) {
            self.settings = map.stamp(NodeId::SETTINGS);
            self.event_classes = map.settings().event_classes();
            self.keyspaces = Arc::new(map.settings().keyspaces_in_force(self.is_cache));
            self.is_stale = true;
        }
    }

    /// Sets the members that may not answer a write: they are about to stop, or their disk hangs.
    pub fn set_withdrawn(&mut self, withdrawn: &[NodeId]) {
        self.is_stale |= self.withdrawn != withdrawn;
        self.withdrawn = withdrawn.to_vec();
    }

    /// Invalidates all rows.
    fn forget_rows(&mut self) {
        self.is_stale = true;
        self.holdings = None;
    }

    /// The current table, rebuilt if stale. Call it after applying all effects of an event. `holdings` must be based on
    /// the current ring.
    pub fn table(&mut self, holdings: &ReplicaStates) -> &Arc<RouteTable> {
        if std::mem::take(&mut self.is_stale) {
            let earlier = self.holdings.as_ref().map(|holdings| (&*self.table, holdings));
            let table = RouteTable::after(earlier, (self.own, &self.ring, &self.up), holdings);
            debug_assert!(table == RouteTable::with_holdings(self.own, &self.ring, holdings, &self.up));
            let table = table
                .with_withdrawn(&self.withdrawn)
                .with_demoted(&self.demoted)
                .with_keyspaces(Arc::clone(&self.keyspaces));
            let table = RouteTable {
                actors: self.actors.clone(),
                zones: self.zones.clone(),
                event_classes: self.event_classes,
                ..table
            };
            self.table = Arc::new(table);
            self.holdings = Some(holdings.clone());
        }
        assert!(
            self.table.fingerprint == self.ring.fingerprint(),
            "the cores have the current ring, or writes go to former replicas"
        );
        assert!(self.table.up.iter().all(|node| self.up.contains(node)), "the cores wait for no node that is down");
        &self.table
    }
}

#[cfg(test)]
mod tests;

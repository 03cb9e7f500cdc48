//! The production ring, built from members whose weights and zones the seed draws.
//!
//! Invariant: nodes are named by their index in the world here; node `i` has the id `i + 1`.

use annulus_cluster::base::ids::{NodeId, PartitionId};
use annulus_cluster::control_plane::membership::{Announced, Endpoint, Membership, ReplicaSummary, Role, Weight, Zone};
use annulus_cluster::placement::Member;
use annulus_cluster::placement::ring::Ring as Placed;
use annulus_cluster::rebalance::replica_states::ENDS_SINCE_VERSION;
use annulus_object::Clock;

use crate::seeds::{Consumer, Random};

/// One ring of a run: the initial one, or the result of membership changes.
#[derive(Debug, Clone)]
pub struct Ring {
    /// The ring's sequence number in the run, starting at 0.
    number: u32,
    /// Every node, member or not.
    nodes: Vec<Member>,
    /// The members, one bit each.
    members: u64,
    copies: u8,
    /// The protocol version with which a node is introduced to the map.
    version: u32,
    /// The membership map as operators have written it.
    map: Membership,
    placed: Placed,
    owners: Vec<Vec<usize>>,
}

impl Ring {
    /// The initial ring of a seed. All nodes but the last `spares` are members.
    #[must_use]
    pub fn new(seed: u64, partitions: u16, (nodes, spares): (usize, usize), owners: usize, version: u32) -> Self {
        let mut random = Random::new(seed, Consumer::Placement, 0);
        let zones = random.between(1, 4);
        let mut member = |node| {
            let weight = Weight::new(*random.pick(&[50, 100, 100, 200])).expect("a weight");
            let zone = Zone::new(&format!("z{}", random.between(1, zones))).expect("a short name");
            Member { node: node_id(node), weight, zone }
        };
        let all: Vec<Member> = (0..nodes).map(&mut member).collect();
        let copies = u8::try_from(owners).expect("few copies");
        let mut map = Membership::default();
        for node in 0..nodes {
            let role = if node < nodes - spares { Role::Active } else { Role::Joining };
            map.set_role(node_id(node), FIRST, node_id(0), role).expect("few nodes");
            introduce(&mut map, node, FIRST, version);
        }
        map.finalize(node_id(0), version);
        Self::of((0, version), all, (1 << (nodes - spares)) - 1, (partitions, copies), map)
    }

    fn of(
        (number, version): (u32, u32),
        nodes: Vec<Member>,
        members: u64,
        (partitions, copies): (u16, u8),
        map: Membership,
    ) -> Self {
        let is_member = |node: &&Member| members >> place_of(node.node) & 1 == 1;
        let placing: Vec<Member> = nodes.iter().filter(is_member).cloned().collect();
        let placed = Placed::new(Clock::ZERO, &placing, partitions, copies);
        let owners_of = |partition| placed.owners(partition).map(place_of).collect();
        let owners = (0..partitions).map(owners_of).collect();
        Self { number, nodes, members, copies, version, map, placed, owners }
    }

    /// The ring after an operator changes `node`'s role or weight at `clock`. `None` if nothing changes, or fewer than
    /// N members would remain.
    #[must_use]
    pub fn changed(&self, node: usize, role: Option<Role>, weight: Option<u16>, clock: Clock) -> Option<Self> {
        let is_member = role.map_or(self.has(node), |role| role == Role::Active);
        let members = if is_member { self.members | 1 << node } else { self.members & !(1 << node) };
        let mut nodes = self.nodes.clone();
        if let Some(weight) = weight {
            nodes[node].weight = Weight::new(weight).expect("a weight");
        }
        let is_same = members == self.members && nodes[node].weight == self.nodes[node].weight;
        let is_enough = members.count_ones() >= u32::from(self.copies);
        let mut map = self.map.clone();
        if role == Some(Role::Removed) {
            map.intend_removal(node_id(node), clock, node_id(node)).expect("few nodes");
        }
        if let Some(role) = role {
            map.set_role(node_id(node), clock.next(), node_id(0), role).expect("few nodes");
            introduce(&mut map, node, clock.next(), self.version);
        }
        (!is_same && is_enough)
            .then(|| Self::of((self.number + 1, self.version), nodes, members, (self.partitions(), self.copies), map))
    }

    /// The ring after `node` is forgotten. `None` if fewer than N members would remain.
    #[must_use]
    pub fn without(&self, node: usize, clock: Clock) -> Option<Self> {
        let members = self.members & !(1 << node);
        let mut map = self.map.clone();
        map.forget(node_id(node), clock).expect("a tombstone takes no more room than an entry");
        let copies = (self.partitions(), self.copies);
        (members.count_ones() >= u32::from(self.copies))
            .then(|| Self::of((self.number + 1, self.version), self.nodes.clone(), members, copies, map))
    }

    /// The membership map.
    #[must_use]
    pub fn map(&self) -> &Membership {
        &self.map
    }

    /// The membership map plus the nodes' announcements: clock, incarnation and replica summary.
    #[must_use]
    pub fn map_with(&self, holdings: impl Iterator<Item = (usize, (Clock, u16), ReplicaSummary)>) -> Membership {
        self.map_announcing(holdings.map(|(node, (clock, incarnation), holdings)| {
            (node, clock, announced(incarnation, self.version, holdings))
        }))
    }

    /// The membership map plus these announcements, which replace the ones that introduced the nodes.
    pub(crate) fn map_announcing(&self, announcements: impl Iterator<Item = (usize, Clock, Announced)>) -> Membership {
        let mut map = self.map.clone();
        for (node, clock, announced) in announcements {
            map.announce(node_id(node), clock.max(FIRST.next()), announced).expect("it is in the map");
        }
        map
    }

    /// The ring's sequence number in the run; later rings have greater numbers.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Whether a node is a member.
    #[must_use]
    pub fn has(&self, node: usize) -> bool {
        self.members >> node & 1 == 1
    }

    /// Whether all nodes but one were removed.
    #[must_use]
    pub fn has_one_member(&self) -> bool {
        self.members.is_power_of_two()
    }

    /// Every node, member or not.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().map(|node| node.node)
    }

    /// The production placement.
    #[must_use]
    pub fn placed(&self) -> &Placed {
        &self.placed
    }

    /// A partition's target replicas, in preference order.
    #[must_use]
    pub fn owners(&self, partition: PartitionId) -> &[usize] {
        &self.owners[usize::from(partition)]
    }

    /// A partition's target replicas, one bit each.
    #[must_use]
    pub fn owner_bits(&self, partition: PartitionId) -> u64 {
        self.owners(partition).iter().fold(0, |bits, node| bits | 1 << node)
    }

    /// How many partitions there are.
    #[must_use]
    pub fn partitions(&self) -> u16 {
        self.placed.partitions()
    }
}

/// Announces the protocol version of a node that is new to the map, if that version matters.
fn introduce(map: &mut Membership, node: usize, clock: Clock, version: u32) {
    let is_known = map.get(node_id(node)).is_some_and(|entry| entry.announced().is_some());
    if version >= ENDS_SINCE_VERSION && !is_known {
        map.announce(node_id(node), clock, announced(1, version, ReplicaSummary::default())).expect("it is in the map");
    }
}

pub(crate) fn announced(incarnation: u16, version: u32, holdings: ReplicaSummary) -> Announced {
    let endpoint = || Endpoint { host: "n".into(), port: 1 };
    Announced { peers: endpoint(), clients: endpoint(), cores: 1, incarnation, version, founding: 0, holdings }
}

/// When the first map is written.
const FIRST: Clock = Clock::from_unix_ms(1, 0);

/// The id of a node.
#[must_use]
pub fn node_id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1)
}

/// The index of a node in the world.
#[must_use]
pub fn place_of(id: NodeId) -> usize {
    usize::try_from(id.raw() - 1).expect("a world is small")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_makes_the_next_ring_or_none() {
        let ring = Ring::new(1, 16, (5, 1), 3, ENDS_SINCE_VERSION);
        assert!((0..4).all(|node| ring.has(node)) && !ring.has(4));
        let changed = |ring: &Ring, node, role| ring.changed(node, Some(role), None, Clock::from_unix_ms(9, 0));
        assert!(
            changed(&ring, 4, Role::Leaving).is_none() && changed(&ring, 0, Role::Active).is_none(),
            "nothing changes"
        );
        let joined = changed(&ring, 4, Role::Active).unwrap();
        assert_eq!((joined.number(), joined.has(4)), (1, true));
        assert_eq!(joined.map().placed().len(), 5);
        let fewest = changed(&ring, 0, Role::Removed).unwrap();
        assert!(changed(&fewest, 1, Role::Leaving).is_none(), "too few are left for three copies");
        assert!(fewest.without(1, Clock::from_unix_ms(9, 0)).is_none(), "here as well");
        let burnt = joined.without(2, Clock::from_unix_ms(9, 0)).unwrap();
        assert_eq!((burnt.number(), burnt.has(2), burnt.map().get(node_id(2))), (2, false, None));
    }
}

//! The setting `ring-cores`: the number of cores for which the ring is balanced.
//!
//! A numbered setting only rises, but an operator may lower this one. So its value is the count of the operators' changes,
//! followed by 16 bits for the cores. A new cluster sets it by itself, with a count of 0.
//!
//! Invariant: no node overrides an operator's choice, and the cluster's own choice moves no data.

use super::{Membership, Role, Setting, Settings};
use crate::base::ids::NodeId;

const CORES_BITS: u32 = u16::BITS;

impl Settings {
    /// The number of cores for which the ring is balanced. With 1, it balances only whole nodes.
    #[must_use]
    pub fn ring_cores(&self) -> u16 {
        self.value(Setting::RingCores).map_or(1, |value| (value as u16).max(1))
    }

    /// The value of [`Setting::RingCores`] by which an operator chooses this number of cores.
    #[must_use]
    pub fn ring_cores_of_operator(&self, cores: u16) -> u64 {
        let changes = self.value(Setting::RingCores).unwrap_or(0) >> CORES_BITS;
        (changes + 1) << CORES_BITS | u64::from(cores)
    }
}

impl Membership {
    /// The value of [`Setting::RingCores`] for the largest of these nodes; `None` if it would change nothing.
    pub fn ring_cores_of_largest(&self, nodes: impl IntoIterator<Item = NodeId>) -> Option<u64> {
        let cores = nodes.into_iter().filter_map(|node| Some(self.get(node)?.announced()?.cores)).max()?;
        let value = u64::from(cores);
        (value > self.settings.value(Setting::RingCores).unwrap_or(1)).then_some(value)
    }

    /// The value of [`Setting::RingCores`] that goes with the join of `node`. There is one only while every member has
    /// every partition, because any ring then moves the same data. `copies` is the replication factor.
    #[must_use]
    pub fn ring_cores_for_join(&self, node: NodeId, copies: usize) -> Option<u64> {
        let members = self.placed();
        let is_finalized = self.settings.finalized_version() >= Setting::RingCores.needed_version(0);
        if !is_finalized || members.len() > copies || self.get(node)?.role() == Role::Active {
            return None;
        }
        self.ring_cores_of_largest(members.iter().map(|member| member.node).chain([node]))
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::Clock;

    use super::*;
    use crate::control_plane::membership::{Announced, Endpoint, ReplicaSummary};

    const AUTHOR: NodeId = NodeId::new(1);
    const NEWCOMER: NodeId = NodeId::new(9);

    /// Active members with these cores, and a newcomer with 16.
    fn map(cores: &[u16], version: u32) -> Membership {
        let mut map = Membership::default();
        let clock = Clock::ZERO.next();
        for (node, cores) in (1..).map(NodeId::new).zip(cores.iter().copied()).chain([(NEWCOMER, 16)]) {
            let peers = Endpoint { host: "h".into(), port: 1 };
            let clients = peers.clone();
            let holdings = ReplicaSummary::default();
            let announced = Announced { peers, clients, cores, incarnation: 1, version, founding: 0, holdings };
            map.announce(node, clock, announced).unwrap();
            map.set_role(node, clock, AUTHOR, if node == NEWCOMER { Role::Joining } else { Role::Active }).unwrap();
        }
        map.finalize(AUTHOR, version);
        map
    }

    fn choose(map: &mut Membership, cores: u16) {
        let value = map.settings().ring_cores_of_operator(cores);
        assert!(map.raise(map.epoch().next(), AUTHOR, Setting::RingCores, value));
    }

    #[test]
    fn a_join_sets_it_only_while_all_members_have_everything() {
        assert_eq!(map(&[8], 11).ring_cores_for_join(NEWCOMER, 3), Some(16));
        assert_eq!(map(&[8, 32, 8], 11).ring_cores_for_join(NEWCOMER, 3), Some(32));
        assert_eq!(map(&[8; 4], 11).ring_cores_for_join(NEWCOMER, 3), None);
        assert_eq!(map(&[8], 11).ring_cores_for_join(AUTHOR, 3), None);
        assert_eq!(map(&[8], 10).ring_cores_for_join(NEWCOMER, 3), None, "a join finalizes no upgrade");
    }

    #[test]
    fn an_operator_may_lower_it_and_no_join_raises_it_again() {
        let mut map = map(&[8], 11);
        choose(&mut map, 64);
        let earlier = map.clone();
        choose(&mut map, 1);
        assert_eq!(map.merge(&earlier), Ok(false));
        assert_eq!((earlier.settings().ring_cores(), map.settings().ring_cores()), (64, 1));
        assert_eq!(map.ring_cores_for_join(NEWCOMER, 3), None);
    }
}

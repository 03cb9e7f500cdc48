//! Founding: N nodes with empty directories form a cluster once they see each other.
//!
//! Every founder announces N. It makes itself Active when it sees N founders and is among the chosen N: first those
//! that are already Active, then those with the lowest node ids. It keeps announcing N until it sees N Active members,
//! so that slower founders still count it.
//!
//! ```text
//!  founder, Joining ──▶ sees N founders ──▶ Active ──▶ sees N Active ──▶ founds no more
//!        └─▶ sees that it is done without it ──▶ stays Joining, founds no more
//! ```
//!
//! A founder assigns no partitions until it sees the founding complete, so the first ring has all founders.
//!
//! There is no consensus: if founders see different sets at the same moment, one more than N may become Active. All of
//! them are regular members.
//!
//! Invariant: only a founder makes itself Active here.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Entry, Membership, Role};

/// A founder's next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FoundingStep {
    /// Wait for more founders.
    Wait {
        /// The number of founders seen, this one included.
        seen: u8,
    },
    /// Make itself Active.
    Join,
    /// The cluster is founded with this node.
    Done,
    /// The cluster is founded without this node, which stays Joining.
    Late,
}

/// The next step of the founder `own`, which expects `wanted` founders. `is_up` returns whether a node is reachable.
pub(super) fn step(map: &Membership, own: NodeId, wanted: u8, is_up: impl Fn(NodeId) -> bool) -> FoundingStep {
    let role = map.get(own).map_or(Role::Joining, Entry::role);
    if matches!(role, Role::Leaving | Role::Removed) {
        return FoundingStep::Done;
    }
    let active = map.iter().filter(|(_, entry)| entry.role() == Role::Active);
    let (mut members, mut is_founded) = (0, false);
    for (_, entry) in active {
        members += 1;
        is_founded |= !founds(entry, wanted);
    }
    is_founded |= members >= usize::from(wanted);
    match role {
        Role::Active if is_founded => return FoundingStep::Done,
        Role::Joining if is_founded => return FoundingStep::Late,
        _ => {}
    }
    let chosen = chosen(map, own, wanted, is_up);
    if role == Role::Joining && chosen.len() == usize::from(wanted) && chosen.contains(&own) {
        return FoundingStep::Join;
    }
    FoundingStep::Wait { seen: u8::try_from(chosen.len()).expect("at most as many as are wanted") }
}

/// The founders that are to become the first members, as far as `own` sees them.
pub(super) fn chosen(map: &Membership, own: NodeId, wanted: u8, is_up: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    let is_there = |node: NodeId, entry: &Entry| entry.role() == Role::Active || node == own || is_up(node);
    let founders = map.iter().filter(|(node, entry)| founds(entry, wanted) && is_there(*node, entry));
    let mut founders: Vec<(bool, NodeId)> =
        founders.map(|(node, entry)| (entry.role() != Role::Active, node)).collect();
    founders.sort_unstable();
    founders.into_iter().take(wanted.into()).map(|(_, node)| node).collect()
}

fn founds(entry: &Entry, wanted: u8) -> bool {
    entry.announced().is_some_and(|announced| announced.founding == wanted)
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::{Announced, Endpoint, ReplicaSummary};
    use annulus_object::Clock;

    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number)
    }

    /// Members by number: with how many they found, and whether they are Active.
    fn map(members: &[(u64, u8, bool)]) -> Membership {
        let mut map = Membership::default();
        let clock = Clock::from_raw(7).unwrap();
        for (number, founding, is_active) in members {
            let announced = Announced {
                peers: Endpoint { host: "h".into(), port: 1 },
                clients: Endpoint { host: "h".into(), port: 1 },
                cores: 1,
                incarnation: 1,
                version: 1,
                founding: *founding,
                holdings: ReplicaSummary::default(),
            };
            map.announce(node(*number), clock, announced).unwrap();
            if *is_active {
                map.set_role(node(*number), clock, node(*number), Role::Active).unwrap();
            }
        }
        map
    }

    fn of(own: u64, members: &[(u64, u8, bool)]) -> FoundingStep {
        step(&map(members), node(own), 3, |_| true)
    }

    #[test]
    fn a_founder_waits_for_the_others_and_becomes_active_with_them() {
        assert_eq!(of(1, &[(1, 3, false)]), FoundingStep::Wait { seen: 1 });
        assert_eq!(of(1, &[(1, 3, false), (2, 3, false), (4, 0, false)]), FoundingStep::Wait { seen: 2 });
        let three = [(1, 3, false), (2, 3, false), (3, 3, false)];
        assert!((1..=3).all(|own| of(own, &three) == FoundingStep::Join));
        assert_eq!(step(&map(&three), node(1), 3, |other| other != node(2)), FoundingStep::Wait { seen: 2 });
        assert_eq!(
            of(1, &[(1, 3, false), (2, 3, false), (3, 2, false)]),
            FoundingStep::Wait { seen: 2 },
            "it wants another number"
        );
    }

    #[test]
    fn whoever_sees_the_others_later_goes_on() {
        // The first is Active, and one of them is not seen yet.
        assert_eq!(of(2, &[(1, 3, true), (2, 3, false)]), FoundingStep::Wait { seen: 2 });
        assert_eq!(of(2, &[(1, 3, true), (2, 3, false), (3, 3, false)]), FoundingStep::Join);
        assert_eq!(of(1, &[(1, 3, true), (2, 3, false), (3, 3, false)]), FoundingStep::Wait { seen: 3 });
        assert_eq!(of(1, &[(1, 3, true), (2, 3, true), (3, 3, true)]), FoundingStep::Done);
        // The others have seen it done.
        assert_eq!(of(1, &[(1, 3, true), (2, 0, true)]), FoundingStep::Done);
    }

    #[test]
    fn one_too_many_is_no_founder() {
        let four = [(1, 3, false), (2, 3, false), (3, 3, false), (4, 3, false)];
        assert_eq!(of(4, &four), FoundingStep::Wait { seen: 3 });
        // Active members are chosen first.
        assert_eq!(of(3, &[(1, 3, false), (2, 3, false), (3, 3, false), (4, 3, true)]), FoundingStep::Wait { seen: 3 });
        assert_eq!(of(4, &[(1, 3, true), (2, 3, true), (3, 3, true), (4, 3, false)]), FoundingStep::Late);
        assert_eq!(of(4, &[(1, 0, true), (4, 3, false)]), FoundingStep::Late, "a cluster that stands");
    }
}

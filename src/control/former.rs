//! Recovers a node's former id if that failed at startup. The node's disk was replaced, and the peer that it asked was
//! still loading, or still considered the old process alive. So the node started with a new id, and now finds a member
//! with its own address in the map.
//!
//! The new node is not a replica of anything, so it can become that member again. It takes the old id, has its current
//! one forgotten, restarts, and bootstraps like any node that lost its disk.
//!
//! Invariant: only a node that was never given a role gives up its id, and only for that of a member that has been
//! unreachable for [`SILENCE_US`] while others were reachable.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Entry, Membership, Role};
use annulus_cluster::control_plane::node::{MapChange, NodeEvent};
use annulus_object::Actor;

use super::{Control, Fatal, Host};
use crate::node_meta::{self, NodeMeta};

/// Any live member is heard within this time after the first one.
const SILENCE_US: u64 = 5_000_000;

/// The state of the search for a former id.
#[derive(Debug, Default)]
pub(super) struct Former {
    /// The member with this node's address, and since when it has been unreachable.
    silent: Option<(NodeId, u64)>,
    /// Set if this node has itself forgotten in order to take its former id.
    pub(super) returns: Option<Fatal>,
}

impl Former {
    /// The member that this node used to be, and its greatest incarnation.
    fn find(
        &mut self,
        now_us: u64,
        own: NodeId,
        map: &Membership,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, u16)> {
        let silent = silent_here(own, map, is_up);
        let since_us = match (self.silent, silent) {
            (Some((before, since_us)), Some((node, _))) if before == node => since_us,
            _ => now_us,
        };
        self.silent = silent.map(|(node, _)| (node, since_us));
        silent.filter(|_| now_us >= since_us + SILENCE_US)
    }
}

/// The unreachable member with the address of `own`, and its greatest incarnation; `None` while no other member is
/// reachable either.
fn silent_here(own: NodeId, map: &Membership, is_up: impl Fn(NodeId) -> bool) -> Option<(NodeId, u16)> {
    let own_entry = map.get(own).filter(|entry| entry.role_at().is_none())?;
    let here = &own_entry.announced()?.peers;
    let is_here = |entry: &Entry| entry.announced().is_some_and(|announced| announced.peers == *here);
    let members = || map.iter().filter(|(_, entry)| entry.role() == Role::Active);
    let (node, entry) = members().find(|(node, entry)| is_here(entry) && !is_up(*node))?;
    // If all incarnations are used up, the node keeps its new id.
    let incarnation = entry.incarnation_most().max(own_entry.incarnation_most());
    let can_return = incarnation < Actor::INCARNATION_MAX && members().any(|(node, _)| is_up(node));
    can_return.then_some((node, incarnation))
}

impl<H: Host> Control<H> {
    /// Gives up this node's id if it was a member under another one. Returns false if it was not, or that is not
    /// certain yet.
    pub(super) fn maybe_return(&mut self, now_us: u64) -> bool {
        let (own, control) = (self.own, &self.control);
        let Some((node, incarnation)) = self.former.find(now_us, own, control.map(), |node| control.is_up(node)) else {
            return false;
        };
        let returns = |meta: &mut NodeMeta| {
            meta.return_as(node.raw(), incarnation, 0).expect("a former node has an incarnation left");
        };
        // Persist the old id first: a process that starts under a forgotten id must stop.
        if let Err(error) = node_meta::save(&self.meta, returns) {
            tracing::error!(%error, %node, "this node cannot store its former node id");
            self.former = Former::default();
            return false;
        }
        self.former.returns = Some(Fatal::Returns(node));
        for change in [MapChange::Leave, MapChange::Retire, MapChange::Forget] {
            self.event(NodeEvent::Operate { node: own, change });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::{Announced, Endpoint, ReplicaSummary};
    use annulus_object::Clock;

    use super::*;

    const SECOND: u64 = 1_000_000;

    /// Members by number, port, and whether they are Active.
    fn map(members: &[(u64, u16, bool)]) -> Membership {
        let mut map = Membership::default();
        let clock = Clock::from_raw(7).unwrap();
        for (number, port, is_active) in members {
            let here = Endpoint { host: "h".into(), port: *port };
            let announced = Announced {
                peers: here.clone(),
                clients: here,
                cores: 1,
                incarnation: 4,
                version: 1,
                founding: 0,
                holdings: ReplicaSummary::default(),
            };
            let node = NodeId::new(*number);
            map.announce(node, clock, announced).unwrap();
            if *is_active {
                map.set_role(node, clock, node, Role::Active).unwrap();
            }
        }
        map
    }

    /// Polls every second, with the nodes in `up` reachable, until node 9 finds its former id. Returns the second and
    /// the id.
    fn found(members: &[(u64, u16, bool)], up: &[u64]) -> Option<(u64, u64)> {
        let (map, mut former) = (map(members), Former::default());
        let is_up = |node: NodeId| up.contains(&node.raw());
        let mut find = |second| former.find(second * SECOND, NodeId::new(9), &map, is_up);
        (1..20).find_map(|second| find(second).map(|(node, _)| (second, node.raw())))
    }

    #[test]
    fn a_silent_member_at_the_same_place_is_who_this_node_was() {
        let three = [(1, 1, true), (2, 2, true), (3, 3, true), (9, 3, false)];
        assert_eq!(found(&three, &[1]), Some((6, 3)));
        assert_eq!(found(&three, &[1, 3]), None, "it lives");
        assert_eq!(found(&three, &[]), None, "nobody is heard");
        assert_eq!(found(&[(1, 1, true), (3, 3, true), (9, 4, false)], &[1]), None, "nobody was here");
        assert_eq!(found(&[(1, 1, true), (3, 3, false), (9, 3, false)], &[1]), None, "who was here was no member");
        assert_eq!(found(&[(1, 1, true), (3, 3, true), (9, 3, true)], &[1]), None, "this node is one itself");
    }

    #[test]
    fn who_is_heard_now_and_then_lives() {
        let (map, mut former) = (map(&[(1, 1, true), (3, 3, true), (9, 3, false)]), Former::default());
        let mut find = |second: u64, up: bool| {
            former.find(second * SECOND, NodeId::new(9), &map, |node| node.raw() == 1 || up).is_some()
        };
        assert!((0..100).all(|second| !find(second, second % 5 == 4)));
        assert!((100..=105).any(|second| find(second, false)));
    }
}

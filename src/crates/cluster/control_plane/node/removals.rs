//! Removals that are published but not yet carried out (rule S13).
//!
//! A node publishes its intent to remove a member, then waits long enough for all concurrent intents to reach every
//! node. The lowest stamp wins: its author removes the member. The other authors give up, because they decided on a map
//! with one more node. So if two operators or automatic removals concurrently target different nodes, only one node is
//! removed.
//!
//! ```text
//!  published ──▶ waits 60 s ─┬─▶ a lower one is published, one was carried out since,
//!                            │   or the node's role was given since:             given up
//!                            └─▶ otherwise:                                      Removed
//! ```
//!
//! There is no such guarantee across a network partition: each side may remove one node, and both are removed when it
//! heals.
//!
//! Invariant: this node has at most one removal of its own in progress; an abandoned intent blocks other removals for
//! at most twice the wait.

use std::collections::BTreeMap;

use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::membership::{Membership, Role, Stamp};

/// A removal that this node published.
#[derive(Debug, Clone, Copy)]
struct Own {
    node: NodeId,
    stamp: Stamp,
    due_us: u64,
}

/// This node's pending removal, and all intents seen in the map.
#[derive(Debug)]
pub(super) struct Removals {
    wait_us: u64,
    /// A deadline missed by more than this means that this node stalled and may have missed other intents.
    stall_us: u64,
    own: Option<Own>,
    /// For each node to be removed: the intent's stamp, and when it was first seen.
    seen: BTreeMap<NodeId, (Stamp, u64)>,
}

impl Removals {
    pub(super) const fn new(wait_us: u64, stall_us: u64) -> Self {
        Self { wait_us, stall_us, own: None, seen: BTreeMap::new() }
    }

    /// Updates the known intents from a node's entry, which may have changed.
    pub(super) fn note(&mut self, now_us: u64, node: NodeId, map: &Membership) {
        match map.get(node).and_then(|entry| entry.removal()) {
            None => {
                self.seen.remove(&node);
            }
            Some(stamp) if self.seen.get(&node).is_some_and(|seen| seen.0 == stamp) => {}
            Some(stamp) => {
                self.seen.insert(node, (stamp, now_us));
            }
        }
    }

    /// Starts the wait of a removal that this node published.
    pub(super) fn begin(&mut self, now_us: u64, node: NodeId, stamp: Stamp) {
        assert!(
            self.own.is_none_or(|own| own.node == node),
            "replacing a pending removal would leave its operator without a reply"
        );
        self.own = Some(Own { node, stamp, due_us: now_us + self.wait_us });
    }

    /// The node whose removal this node published and has not ended.
    pub(super) fn own(&self) -> Option<NodeId> {
        self.own.map(|own| own.node)
    }

    pub(super) fn next_due_us(&self) -> Option<u64> {
        self.own.map(|own| own.due_us)
    }

    /// The pending removal with the lowest stamp.
    pub(super) fn lowest(&self, now_us: u64, map: &Membership) -> Option<(Stamp, NodeId)> {
        let is_fresh = |seen_us: u64| now_us.saturating_sub(seen_us) < 2 * self.wait_us;
        let fresh = self.seen.iter().filter(|(_, (_, seen_us))| is_fresh(*seen_us));
        let open = fresh.filter(|(_, (stamp, _))| !was_one_removed_since(*stamp, map));
        open.map(|(node, (stamp, _))| (*stamp, *node)).min()
    }

    /// Ends this node's removal if its wait is over. Returns the node, and whether to remove it.
    pub(super) fn end(&mut self, now_us: u64, map: &Membership) -> Option<(NodeId, bool)> {
        let own = self.own.filter(|own| own.due_us <= now_us)?;
        if now_us - own.due_us > self.stall_us {
            self.begin(now_us, own.node, own.stamp);
            return None;
        }
        self.own = None;
        let is_standing = map.get(own.node).and_then(|entry| entry.removal()) == Some(own.stamp);
        let is_lowest = self.lowest(now_us, map).is_none_or(|lowest| lowest >= (own.stamp, own.node));
        let is_removed = is_standing && is_lowest && !was_one_removed_since(own.stamp, map);
        Some((own.node, is_removed))
    }
}

fn was_one_removed_since(stamp: Stamp, map: &Membership) -> bool {
    let is_later = |at: Option<Stamp>| at.is_some_and(|at| at > stamp);
    !mutated(Mutation::RemovalIgnoresOthers)
        && map.iter().any(|(_, entry)| entry.role() == Role::Removed && is_later(entry.role_at()))
}

#[cfg(test)]
mod tests {
    use annulus_object::Clock;

    use super::Removals;
    use crate::base::ids::NodeId;
    use crate::control_plane::membership::{Membership, Stamp};

    const SECOND: u64 = 1_000_000;

    fn node(number: u64) -> NodeId {
        NodeId::new(number)
    }

    fn stamp(tick: u64, author: u64) -> Stamp {
        Stamp { clock: Clock::from_raw(tick).unwrap(), author: node(author) }
    }

    /// Removals as a node sees them that was told of these at once.
    fn told(removals: &[(u64, u64, u64)]) -> (Removals, Membership) {
        let (mut told, mut map) = (Removals::new(60 * SECOND, SECOND / 2), Membership::default());
        for (of, tick, author) in removals {
            map.intend_removal(node(*of), stamp(*tick, *author).clock, node(*author)).unwrap();
            told.note(0, node(*of), &map);
        }
        (told, map)
    }

    #[test]
    fn the_lowest_goes_first_and_is_not_waited_for_for_ever() {
        let (mut removals, map) = told(&[(7, 5, 1), (8, 5, 2), (9, 4, 3)]);
        assert_eq!(removals.lowest(0, &map), Some((stamp(4, 3), node(9))));
        removals.begin(0, node(8), stamp(5, 2));
        assert_eq!(removals.end(59 * SECOND, &map), None);
        assert_eq!(removals.end(60 * SECOND, &map), Some((node(8), false)));
        assert_eq!((removals.next_due_us(), removals.lowest(120 * SECOND, &map)), (None, None));
    }

    /// Gossip sent while this node was stalled has arrived by the second deadline.
    #[test]
    fn who_has_stalled_waits_once_more() {
        let (mut removals, map) = told(&[(7, 5, 1)]);
        removals.begin(0, node(7), stamp(5, 1));
        assert_eq!(removals.end(61 * SECOND, &map), None);
        assert_eq!(removals.next_due_us(), Some(121 * SECOND));
        assert_eq!(removals.end(121 * SECOND, &map), Some((node(7), true)));
    }

    #[test]
    fn one_that_another_has_taken_over_is_the_others() {
        let (mut removals, mut map) = told(&[(7, 5, 1)]);
        removals.begin(0, node(7), stamp(5, 1));
        map.intend_removal(node(7), stamp(6, 2).clock, node(2)).unwrap();
        removals.note(SECOND, node(7), &map);
        assert_eq!(removals.end(60 * SECOND, &map), Some((node(7), false)));
    }
}

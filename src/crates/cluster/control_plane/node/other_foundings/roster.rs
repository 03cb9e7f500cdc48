//! The identity of a founding: the nodes that have joined it.
//!
//! Two maps of one founding share a member. If they were apart for very long, all members of the older one have left the
//! newer one, which keeps them as entries or tombstones. Only some such nodes prove nothing: a node without its disk can take
//! its id from one founding and its map from the other, where that id is then forgotten.
//!
//! Invariant: the comparison is symmetric, and a map without a member belongs to no founding.

use std::collections::{BTreeMap, BTreeSet};

use super::report::FoundingName;
use crate::base::ids::NodeId;
use crate::control_plane::control_message::Entries;
use crate::control_plane::membership::{Announced, Entry, Membership, Role};

/// Whether a node was ever given a role.
pub(super) fn has_joined(entry: &Entry) -> bool {
    entry.role_at().is_some() || entry.is_forgotten()
}

/// The nodes of a map. A tombstone has no entry.
#[derive(Debug, Default)]
pub(super) struct Roster(BTreeMap<NodeId, Option<Entry>>);

impl Roster {
    pub(super) fn of(map: &Membership) -> Self {
        Self(map.stamps().map(|(node, _)| (node, map.get(node).cloned())).collect())
    }

    /// Adds a peer's entries, in place of its earlier ones. The settings are no entry of a node.
    pub(super) fn add_encoded(&mut self, entries: Entries<'_>) {
        for (node, bytes) in entries.iter() {
            if let Ok(entry) = Entry::decode(node, bytes) {
                self.0.insert(node, Some(entry).filter(|entry| !entry.is_forgotten()));
            }
        }
    }

    fn joined(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, entry)| entry.as_ref().is_none_or(has_joined)).map(|(node, _)| *node)
    }

    fn is_founding(&self, node: NodeId) -> bool {
        let announced = self.0.get(&node).and_then(|entry| entry.as_ref()?.announced());
        announced.is_some_and(|announced| announced.founding > 0)
    }

    /// The members. Founders join one by one, so until the first of them has finished, all of them count.
    fn identity(&self) -> BTreeSet<NodeId> {
        let is_member = |entry: &Entry| matches!(entry.role(), Role::Active | Role::Leaving);
        let members = self.0.iter().filter(|(_, entry)| entry.as_ref().is_some_and(is_member));
        let mut nodes: BTreeSet<NodeId> = members.map(|(node, _)| *node).collect();
        if !nodes.is_empty() && nodes.iter().all(|node| self.is_founding(*node)) {
            nodes.extend(self.0.keys().copied().filter(|node| self.is_founding(*node)));
        }
        nodes
    }

    /// Whether all of these nodes have joined here.
    fn has_had_all_of(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.joined().filter(|node| nodes.contains(node)).count() == nodes.len()
    }

    /// Whether both maps have members, and these are of different foundings.
    pub(super) fn is_other_founding(&self, other: &Self) -> bool {
        let ours = self.identity();
        let theirs = other.identity();
        if ours.is_empty() || theirs.is_empty() || !ours.is_disjoint(&theirs) {
            return false;
        }
        // Nodes that had met while none was a member may have joined at the same moment, each in its own map.
        let knows_members = |one: &Self, of: &Self| of.joined().all(|node| one.0.contains_key(&node));
        let have_met = knows_members(self, other) && knows_members(other, self);
        !have_met && !self.has_had_all_of(&theirs) && !other.has_had_all_of(&ours)
    }

    /// The founding's name for operators: the member that has had its role for the longest time.
    pub(super) fn founding(&self) -> Option<FoundingName> {
        let roles = self.0.iter().filter_map(|(node, entry)| Some((entry.as_ref()?.role_at()?.clock, *node)));
        roles.min().map(|(clock, oldest_member)| FoundingName { oldest_member, since_ms: clock.unix_ms() })
    }

    /// A node's client address, or else its id.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        let announced = self.0.get(&node).and_then(|entry| entry.as_ref()?.announced());
        let Some(Announced { peers, clients, .. }) = announced else { return node.to_string() };
        let host = if clients.host.is_empty() { &peers.host } else { &clients.host };
        if host.contains(':') { format!("[{host}]:{}", clients.port) } else { format!("{host}:{}", clients.port) }
    }
}

#[cfg(test)]
mod tests {
    use crate::control_plane::membership::{Endpoint, ReplicaSummary};

    use super::*;

    /// One word for each node: its number, then `A` if it is Active, `f` if it founds, and `x` if it is forgotten.
    fn roster(words: &str) -> Roster {
        let mut map = Membership::default();
        for word in words.split_whitespace() {
            let (node, clock) = (NodeId::new(word[..1].parse().unwrap()), map.epoch().next());
            let here = Endpoint { host: "h".into(), port: 1 };
            let announced = Announced {
                peers: here.clone(),
                clients: here,
                cores: 1,
                incarnation: 1,
                version: 10,
                founding: if word.contains('f') { 3 } else { 0 },
                holdings: ReplicaSummary::default(),
            };
            map.announce(node, clock, announced).unwrap();
            if word.contains('A') {
                map.set_role(node, clock, node, Role::Active).unwrap();
            }
            if word.contains('x') {
                map.forget(node, clock).unwrap();
            }
        }
        Roster::of(&map)
    }

    #[test]
    fn two_maps_are_of_one_founding_if_they_share_a_member() {
        for (one, other, differ, case) in [
            ("1A 2A 3A", "4A 5A 6A", true, "a second founding"),
            ("1A 2A 3A", "4Af 5f 6f", true, "a second founding that is under way"),
            ("1A 2A 3A 7A", "4A 5A 6A 7f", true, "a node that had greeted both, and has joined one"),
            ("1A 2A 3A 4f", "4Af 5f 6f", true, "a founder that had greeted the cluster, and has founded another"),
            (
                "1A 2A 3A",
                "2x 3x 4A 5A 6A",
                true,
                "empty nodes that took their ids from one, and gave them up in the other",
            ),
            ("1A 2A 3A 4", "2 4A 5A 6A", true, "each has been greeted by a member of the other"),
            ("1A 2A 3A", "4f 5f 6f", false, "founders of which none is Active"),
            ("1A 2A 3A", "", false, "an empty disk"),
            ("1Af 2f 3f", "1f 2Af 3f", false, "founders that join at the same moment"),
            ("1A 2A 3A", "2f 3f 4Af", false, "one founder too many"),
            ("1A 2", "1 2A", false, "operators who join two nodes at the same moment"),
            ("1A 2A 3A", "1x 2x 3x 4A 5A 6A", false, "a node that was away while all members were replaced"),
        ] {
            let (one, other) = (roster(one), roster(other));
            assert_eq!((one.is_other_founding(&other), other.is_other_founding(&one)), (differ, differ), "{case}");
        }
    }
}

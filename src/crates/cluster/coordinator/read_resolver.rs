//! Reconciles the replies of a read: tracks which nodes have which versions, and merges the objects read so far.
//!
//! While all nodes have the versions that this node had when the read began, comparing bytes is enough. Versions are
//! decoded only where they differ. Equal siblings count as equal even if the contexts differ: one node may have pruned
//! more of its context.
//!
//! Invariant: `have` holds the versions of `object`, which is the merge of what nodes really had.

use std::borrow::Cow;

use annulus_object::{ContextView, Dot, ObjectView};
use smallvec::SmallVec;

use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::bugs;
use crate::coordinator::compose::shrink;
use crate::coordinator::put::merge_into;
use crate::data_plane::versions::{Versions, VersionsView, encode_of_object};
use crate::placement::route::Routes;
use crate::replica::revival::{has_rewrite, without_revived};

/// The nodes involved with one key; seldom more than fit inline.
pub(crate) type Nodes = SmallVec<[NodeId; 8]>;

/// A node whose versions are not those that this node had when the read began.
#[derive(Debug)]
struct Witness {
    node: NodeId,
    versions: Versions,
    is_fetched: bool,
}

/// The versions and objects that one read has collected.
#[derive(Debug, Default)]
pub(crate) struct ReadResolver {
    /// The encoded local versions at the start, and the nodes that have exactly these.
    reference: Vec<u8>,
    same: Nodes,
    is_same_fetched: bool,
    others: SmallVec<[Witness; 2]>,
    /// The merge of all objects read so far, and its encoded versions.
    object: Vec<u8>,
    have: Vec<u8>,
    /// The client's last write. A node that has seen it is asked for its object, also if it has the same siblings: a
    /// replica drops a rewrite by adding it to its context (rule S17).
    own_last: Option<Dot>,
    /// Scratch.
    encoded: Vec<u8>,
}

impl ReadResolver {
    /// Starts from the key's local versions.
    pub(crate) fn start(&mut self, versions: &Versions, own_last: Option<Dot>) {
        self.own_last = own_last;
        self.reference.clear();
        versions.encode(&mut self.reference);
        self.same.clear();
        self.is_same_fetched = false;
        self.others.clear();
        self.object.clear();
        self.look_at_object();
    }

    /// Starts from the local object, which was read earlier.
    pub(crate) fn start_with(&mut self, node: NodeId, object: &[u8], own_last: Option<Dot>) {
        self.start(&Versions::default(), own_last);
        self.object.extend_from_slice(object);
        self.look_at_object();
        self.reference.clone_from(&self.have);
        self.same.push(node);
    }

    /// The merged object; empty where there is none.
    pub(crate) fn object(&self) -> &[u8] {
        &self.object
    }

    /// The merged object for a client: without the rewrites of a value that one of the nodes has deleted (rule S17).
    pub(crate) fn answer(&self, routes: &dyn Routes) -> Cow<'_, [u8]> {
        let mut object = Cow::Borrowed(self.object());
        if !self.is_unanimous() && has_rewrite(&object) && routes.supports(Feature::ConflictRules) {
            let reference = versions_of(&self.reference);
            for versions in self.others.iter().map(|witness| &witness.versions).chain([&reference]) {
                object = without_revived(&object, versions).map_or(object, Cow::Owned);
            }
        }
        object
    }

    /// Whether the merged object's context covers the dot.
    pub(crate) fn covers(&self, dot: Dot) -> bool {
        covers(&self.have, dot)
    }

    /// Whether the local context covered the dot when the read began.
    pub(crate) fn began_with(&self, dot: Dot) -> bool {
        covers(&self.reference, dot)
    }

    /// Whether the context that `node` reported covers the dot.
    pub(crate) fn was_seen_by(&self, node: NodeId, dot: Dot) -> bool {
        match self.others.iter().find(|witness| witness.node == node) {
            Some(witness) => witness.versions.context.covers(dot),
            None => self.began_with(dot),
        }
    }

    /// The versions in a node's object that it has not reported before.
    pub(crate) fn unreported(&self, node: NodeId, object: Option<&[u8]>) -> impl Iterator<Item = (NodeId, Dot)> {
        let view = object.and_then(|object| ObjectView::check(object).ok());
        let dots = view.into_iter().flat_map(|view| view.siblings()).map(|sibling| sibling.dot);
        dots.filter(move |dot| !self.was_seen_by(node, *dot)).map(move |dot| (node, dot))
    }

    /// Records a node's versions.
    pub(crate) fn see(&mut self, node: NodeId, versions: VersionsView<'_>) {
        let known = self.others.iter().position(|witness| witness.node == node);
        let adds_own = || self.own_last.is_some_and(|own| versions.context().covers(own) && !self.began_with(own));
        let is_same = versions.bytes() == self.reference
            || versions.has_siblings_of(VersionsView::checked_before(&self.reference)) && !adds_own()
            || self.is_taken_for_same(versions);
        if is_same && known.is_none() {
            if !self.same.contains(&node) {
                self.same.push(node);
            }
            return;
        }
        if self.same.contains(&node) && !bugs::FETCH_NOT_REPEATED.is_on() {
            // Its object lacks the versions that it has reported, so another node that has them is asked.
            self.is_same_fetched = false;
        }
        self.same.retain(|same| *same != node);
        debug_assert!(self.others.iter().filter(|witness| witness.node == node).count() <= 1, "a node tells once");
        let index = known.unwrap_or_else(|| {
            self.others.push(Witness { node, versions: Versions::default(), is_fetched: false });
            self.others.len() - 1
        });
        versions.copy_to(&mut self.others[index].versions);
    }

    /// Assumes that a node has the local versions. Returns false, and assumes nothing, unless the object has just those.
    pub(crate) fn assume_same(&mut self, node: NodeId) -> bool {
        if self.is_unanimous() {
            self.same.push(node);
        }
        self.is_unanimous()
    }

    /// A deliberate bug: equal newest dots are taken for equal versions.
    fn is_taken_for_same(&self, versions: VersionsView<'_>) -> bool {
        let newest = |versions: &Versions| versions.siblings.last().map(|version| version.dot);
        let mut told = Versions::default();
        mutated(Mutation::ReadComparesHighestDot) && {
            versions.copy_to(&mut told);
            newest(&told) == newest(&versions_of(&self.reference))
        }
    }

    /// Merges an object fetched from a node. Returns false if the node cannot deliver the versions it reported. A
    /// replica may have fewer, because versions are purged. Any other node may have handed off its copy, so a remainder
    /// proves nothing.
    pub(crate) fn see_fetched(&mut self, node: NodeId, (is_owner, object): (bool, Option<&[u8]>)) -> bool {
        object.is_some_and(|object| (is_owner || self.has_what_was_told(node, object)) && self.see_object(node, object))
    }

    fn has_what_was_told(&self, node: NodeId, object: &[u8]) -> bool {
        let mut given = Versions::default();
        ObjectView::check(object).into_iter().for_each(|object| given.copy_from_object(object));
        match self.others.iter().find(|witness| witness.node == node) {
            Some(witness) => given.is_unchanged_by(&witness.versions),
            None => given.is_unchanged_by(&versions_of(&self.reference)),
        }
    }

    /// Records and merges a node's object, empty if it has none. Returns false if it does not decode.
    pub(crate) fn see_object(&mut self, node: NodeId, object: &[u8]) -> bool {
        if mutated(Mutation::ReadDoesNotMerge) {
            self.object.clear();
        }
        let mut encoded = std::mem::take(&mut self.encoded);
        encoded.clear();
        encode_versions(object, &mut encoded);
        let is_valid = VersionsView::check(&encoded).map(|versions| self.see(node, versions)).is_ok();
        self.encoded = encoded;
        is_valid && self.add(object)
    }

    /// Takes the local object, which `read` appends if no disk read is needed. Returns false otherwise.
    pub(crate) fn see_own(&mut self, node: NodeId, read: impl FnOnce(&mut Vec<u8>) -> bool) -> bool {
        assert!(self.object.is_empty(), "an earlier read would be lost");
        if !read(&mut self.object) {
            assert!(self.object.is_empty(), "half an object is none");
            return false;
        }
        self.look_at_object();
        if self.have == self.reference {
            self.same.push(node);
        } else {
            let have = std::mem::take(&mut self.have);
            self.see(node, VersionsView::check(&have).expect("encoded here"));
            self.have = have;
        }
        true
    }

    /// Merges an object of any node.
    pub(crate) fn add(&mut self, object: &[u8]) -> bool {
        let is_merged = merge_into(&mut self.object, object);
        self.look_at_object();
        is_merged
    }

    fn look_at_object(&mut self) {
        self.have.clear();
        if self.object.is_empty() {
            Versions::default().encode(&mut self.have);
        } else {
            encode_of_object(ObjectView::check(&self.object).expect("merged here"), &mut self.have);
        }
    }

    /// Whether a node has reported versions that differ from the local ones at the start.
    pub(crate) fn is_disputed(&self) -> bool {
        !self.others.is_empty()
    }

    fn is_unanimous(&self) -> bool {
        self.others.is_empty() && self.have == self.reference
    }

    /// The nodes to fetch from now, because they have versions that the merged object lacks; `None` if nothing is
    /// missing.
    pub(crate) fn missing(&mut self, own: NodeId) -> Option<Nodes> {
        if self.is_unanimous() {
            return None;
        }
        let have = versions_of(&self.have);
        let own_last = self.own_last;
        let adds = |to: &Versions, versions: &Versions| {
            let adds_own = own_last.is_some_and(|own| versions.context.covers(own) && !to.context.covers(own));
            adds_own || !to.is_unchanged_by(versions)
        };
        let is_missing = |versions: &Versions| !have.is_unchanged_by(versions);
        let reference = versions_of(&self.reference);
        let same = match self.same.iter().find(|same| **same != own) {
            Some(same) if is_missing(&reference) => Some(*same),
            _ => None,
        };
        if same.is_none()
            && !self
                .others
                .iter()
                .any(|witness| witness.node != own && adds(&have, &witness.versions) || is_missing(&witness.versions))
        {
            return None;
        }
        // Fetch each version from one node only.
        let mut coming = have.clone();
        let asked = self.others.iter().filter(|witness| witness.is_fetched);
        asked.for_each(|witness| coming.merge(&witness.versions));
        let mut fetched = Nodes::new();
        if let Some(same) = same {
            if !self.is_same_fetched {
                self.is_same_fetched = true;
                fetched.push(same);
            }
            coming.merge(&reference);
        }
        for witness in self.others.iter_mut().filter(|witness| witness.node != own && !witness.is_fetched) {
            if adds(&coming, &witness.versions) {
                coming.merge(&witness.versions);
                witness.is_fetched = true;
                fetched.push(witness.node);
            }
        }
        Some(fetched)
    }

    /// A node for a hedged read while the local disk is slow; `None` if a fetch was sent already, or no node has
    /// replied.
    pub(crate) fn instead_of(&mut self, own: NodeId) -> Option<NodeId> {
        if self.is_same_fetched || self.others.iter().any(|witness| witness.is_fetched) {
            return None;
        }
        if let Some(same) = self.same.iter().copied().find(|same| *same != own) {
            self.is_same_fetched = true;
            return Some(same);
        }
        let witness = self.others.iter_mut().find(|witness| witness.node != own)?;
        witness.is_fetched = true;
        Some(witness.node)
    }

    /// Whether a node was asked for its object.
    pub(crate) fn is_fetched(&self, node: NodeId) -> bool {
        self.others.iter().any(|witness| witness.node == node && witness.is_fetched)
            || (self.is_same_fetched && self.same.contains(&node))
    }

    /// Discards a node that cannot deliver the versions it reported.
    pub(crate) fn lose(&mut self, node: NodeId) {
        self.same.retain(|same| *same != node);
        self.others.retain(|witness| witness.node != node);
        self.is_same_fetched = false;
    }

    /// Discards and returns the nodes whose reported versions never arrived.
    pub(crate) fn lose_missing(&mut self) -> Nodes {
        let have = versions_of(&self.have);
        let is_missing = |versions: &Versions| !have.is_unchanged_by(versions);
        let others = self.others.iter().filter(|witness| is_missing(&witness.versions)).map(|witness| witness.node);
        let mut missing: Nodes = others.collect();
        if is_missing(&versions_of(&self.reference)) {
            missing.extend(self.same.iter().copied());
        }
        missing.iter().for_each(|node| self.lose(*node));
        missing
    }

    /// Those of `nodes` that lack part of the merged object; none while that object is itself incomplete.
    pub(crate) fn stale(&self, nodes: impl Iterator<Item = NodeId>) -> Nodes {
        if self.object.is_empty() || self.is_unanimous() {
            return Nodes::new();
        }
        let have = versions_of(&self.have);
        if self.others.iter().any(|witness| !have.is_unchanged_by(&witness.versions)) {
            return Nodes::new();
        }
        let are_same_stale = !versions_of(&self.reference).is_unchanged_by(&have);
        let is_stale = |node: &NodeId| match self.others.iter().find(|witness| witness.node == *node) {
            Some(witness) => !witness.versions.is_unchanged_by(&have),
            None => are_same_stale && self.same.contains(node),
        };
        nodes.filter(is_stale).collect()
    }

    /// Frees large buffers when the read ends.
    pub(crate) fn shrink(&mut self, keep: usize) {
        shrink(&mut self.object, keep);
    }
}

/// Merges the objects that some replicas have of a key, as a read of them would. An object is empty where a replica has
/// none. `None` if one does not decode.
#[must_use]
pub fn merge_replicas(objects: &[&[u8]]) -> Option<Vec<u8>> {
    let mut merged = Vec::new();
    if !objects.iter().all(|object| merge_into(&mut merged, object)) {
        return None;
    }
    if objects.len() > 1 && has_rewrite(&merged) {
        for object in objects.iter().filter(|object| !object.is_empty()) {
            let mut versions = Versions::default();
            versions.copy_from_object(ObjectView::checked_before(object));
            merged = without_revived(&merged, &versions).unwrap_or(merged);
        }
    }
    Some(merged)
}

/// Appends the versions of an object, which is empty where there is none; nothing where it does not decode.
pub(crate) fn encode_versions(object: &[u8], out: &mut Vec<u8>) {
    match ObjectView::check(object) {
        _ if object.is_empty() => Versions::default().encode(out),
        Ok(view) => encode_of_object(view, out),
        Err(_) => {}
    }
}

fn covers(versions: &[u8], dot: Dot) -> bool {
    ContextView::check_prefix(versions).is_ok_and(|(context, _)| context.covers(dot))
}

fn versions_of(encoded: &[u8]) -> Versions {
    let mut versions = Versions::default();
    VersionsView::check(encoded).expect("encoded here").copy_to(&mut versions);
    versions
}

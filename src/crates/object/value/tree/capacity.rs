//! The size beyond which a page is split. It is no part of the format.
//!
//! Large members would leave a sorted set with one or two in each leaf. A range would then take one disk read for each member,
//! and the index of the pages would outgrow the memory. So such leaves grow with their members.

use super::Tree;
use super::node::Node;
use crate::value::CollectionType;

/// A leaf grows if its members are longer than this on average.
const LARGE_MEMBER_BYTES: usize = 128;
/// The large members that a leaf in the tree of scores has room for. Commands read ranges of these leaves.
const MEMBERS_BY_SCORE: usize = 16;
/// The same in the tree of labels. Commands read and write single members there, so larger leaves would cost them more.
const MEMBERS_BY_LABEL: usize = 4;

impl Tree {
    /// The most bytes that a leaf with several elements can reach.
    #[must_use]
    pub fn largest_leaf_bytes(&self) -> usize {
        if self.of_type == CollectionType::SortedSet { MEMBERS_BY_SCORE * self.sizes.leaf / 2 } else { self.sizes.leaf }
    }

    /// The size of a full page with short elements.
    #[inline]
    pub(super) fn usual_bytes_max(&self, node: &Node) -> usize {
        if node.height == 0 { self.sizes.leaf } else { self.sizes.inner }
    }

    #[inline]
    pub(super) fn bytes_max(&self, node: &Node) -> usize {
        let may_grow = self.of_type == CollectionType::SortedSet && node.height == 0;
        if may_grow { self.sorted_set_leaf_bytes_max(node) } else { self.usual_bytes_max(node) }
    }

    fn sorted_set_leaf_bytes_max(&self, leaf: &Node) -> usize {
        let members = leaf.view();
        if leaf.packed.len() <= LARGE_MEMBER_BYTES * members.len() || members.is_empty() {
            return self.sizes.leaf;
        }
        let wanted = if members.of_type() == CollectionType::SortedSet { MEMBERS_BY_SCORE } else { MEMBERS_BY_LABEL };
        let mean_bytes = leaf.packed.len().div_ceil(members.len());
        // Members of more than half a page fill the disk's blocks well enough in smaller numbers.
        (wanted * mean_bytes.min(self.sizes.leaf / 2)).max(self.sizes.leaf)
    }
}

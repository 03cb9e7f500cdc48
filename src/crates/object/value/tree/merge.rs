//! Joins a sparse page with a neighbour, so that a tree's space follows its contents after removals. An edit must not fail
//! once it has begun, so only a neighbour that is loaded takes part.

use super::node::{FAN_OUT_MIN, Node, Pointer};
use super::order::SortKey;
use super::{PageId, Tree, UNCOMMITTED};
use crate::mutation::{Mutation, mutated};
use crate::value::collection::HEADER_BYTES;
use crate::value::{CollectionType, Element};

/// Labels are in the order of their hashes, so writes scatter over these leaves, and no range reads them. They gain nothing
/// from a larger size.
const LABEL_LEAF_BYTES_MAX: usize = 4096;

fn is_ordered_by_label(leaf: &Node) -> bool {
    matches!(leaf.view().of_type(), CollectionType::Hash | CollectionType::Set)
}

impl Tree {
    /// The size beyond which a page is split.
    #[inline]
    pub(super) fn bytes_max(&self, node: &Node) -> usize {
        if node.height > 0 {
            self.sizes.inner
        } else if self.sizes.leaf > LABEL_LEAF_BYTES_MAX && is_ordered_by_label(node) {
            LABEL_LEAF_BYTES_MAX
        } else {
            self.sizes.leaf
        }
    }

    /// Whether a page is at most a quarter full.
    #[inline]
    pub(super) fn is_sparse(&self, node: &Node) -> bool {
        node.packed.len() - HEADER_BYTES <= self.bytes_max(node) / 4 || node.height > 0 && node.last_child() == 0
    }

    /// A joined page has room left, so that the next insertion does not split it again.
    fn fit_together(&self, one: &Node, other: &Node) -> bool {
        one.packed.len() + other.packed.len() - HEADER_BYTES <= self.bytes_max(one) * 3 / 4
            || one.height > 0 && one.view().len() + other.view().len() <= FAN_OUT_MIN
    }

    /// Moves the entries of the child at a position into a neighbour, if the child is sparse and they fit.
    pub(super) fn merge_if_sparse(&mut self, parent: u64, position: usize) {
        let above = self.loaded(parent);
        let child_at = |at: usize| (at <= above.last_child()).then(|| self.page_in_memory(above.pointer(at).id))?;
        let Some(sparse) = child_at(position).filter(|child| self.is_sparse(child)) else { return };
        let mut neighbours = position.checked_sub(1).into_iter().chain([position + 1]);
        let Some(other) = neighbours.find(|at| child_at(*at).is_some_and(|it| self.fit_together(sparse, it))) else {
            return;
        };
        let first = position.min(other);
        let (left, right) = (above.pointer(first), above.pointer(first + 1));
        let (freed, kept) = (above.pointer(position).id.number, above.pointer(other).id.number);
        let id = PageId { number: kept, version: UNCOMMITTED };
        let joined = Pointer { id, count: left.count + right.count, separator: left.separator }.encode();
        let (left_node, right_node) = (self.loaded(left.id.number), self.loaded(right.id.number));
        // An inner node ignores its first separator, and the parent has the real one.
        let separated = |node: &Node| match mutated(Mutation::MergeKeepsIgnoredSeparator) {
            true => node.pointer(0).encode(),
            false => Pointer { separator: right.separator, ..node.pointer(0) }.encode(),
        };
        let seam: Option<SortKey> = (right_node.height > 0).then(|| separated(right_node));
        let (seam_at, moved) = (left_node.view().len(), sparse.clone());
        let at = if other == first { seam_at } else { 0 };
        self.splice(kept, at..at, moved.view().iter());
        if let Some(seam) = seam {
            self.splice(kept, seam_at..seam_at + 1, std::iter::once(Element::bare(&seam)));
        }
        self.free(freed);
        self.splice(parent, first..first + 2, std::iter::once(Element::bare(&joined)));
    }
}

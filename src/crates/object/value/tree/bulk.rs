//! Reads and removals at many ranks. One descent serves them all, so each page is edited once.
//!
//! Invariant: a removal checks that all its pages are loaded before it changes any.

use std::ops::Range;

use smallvec::SmallVec;

use super::edit::LOADED;
use super::node::{Fill, Node};
use super::order::Order;
use super::{Missing, Tree, UNCOMMITTED};
use crate::value::{Collection, CollectionType, Element};

/// A scan of a sorted set finds one in so many of its members sooner than their lookups do.
const SCANNED_SHARE: usize = 8;

/// Ascending ranks below one node.
#[derive(Clone, Copy)]
struct Ranks<'a> {
    ranks: &'a [usize],
    /// The rank of the node's first element.
    first: usize,
}

impl Ranks<'_> {
    /// Their positions in a leaf.
    fn positions(self) -> impl Iterator<Item = usize> {
        self.ranks.iter().map(move |rank| rank - self.first)
    }

    /// The positions of the children that have any of them, each with its share.
    fn by_child(mut self, node: &Node) -> SmallVec<[(usize, Self); 4]> {
        let (mut shares, mut position) = (SmallVec::new(), 0);
        while !self.ranks.is_empty() {
            let end = self.first + node.pointer(position).count;
            let (ranks, later) = self.ranks.split_at(self.ranks.partition_point(|rank| *rank < end));
            if !ranks.is_empty() {
                shares.push((position, Self { ranks, first: self.first }));
            }
            self = Self { ranks: later, first: end };
            position += 1;
        }
        shares
    }
}

impl Tree {
    /// The elements at ascending ranks below the length.
    pub(in crate::value) fn at_ascending(&self, ranks: &[usize]) -> Result<Vec<Element<'_>>, Missing> {
        let mut found = Vec::with_capacity(ranks.len());
        let top = self.top(Order::of_ranks(self.of_type));
        self.visit_leaves(top, Ranks { ranks, first: 0 }, &mut |leaf, share| {
            let leaf = leaf.view();
            found.extend(share.positions().map(|position| leaf.at(position)));
        })?;
        Ok(found)
    }

    /// Removes the elements at ascending, distinct ranks below the length (asserted).
    pub fn remove_all(&mut self, ranks: &[usize]) -> Result<(), Missing> {
        assert!(ranks.is_sorted_by(|one, next| one < next), "the command has sorted the ranks");
        let (Some(&first), Some(&last)) = (ranks.first(), ranks.last()) else { return Ok(()) };
        assert!(last < self.len(), "the command has checked the ranks");
        assert_eq!(self.expiring_fields(), 0, "fields that may expire are removed by label");
        if last - first < ranks.len() {
            return self.remove_range(first..last + 1);
        }
        let order = Order::of_ranks(self.of_type);
        self.visit_leaves(self.top(order), Ranks { ranks, first: 0 }, &mut |_, _| {})?;
        if self.of_type == CollectionType::SortedSet {
            let by_label = self.look_up_label_ranks(self.at_ascending(ranks)?.into_iter())?;
            self.remove_loaded(Order::Label, &by_label);
        }
        self.remove_loaded(order, ranks);
        Ok(())
    }

    /// The ascending ranks that consecutive members of a sorted set have in its tree of labels.
    pub(super) fn label_ranks(&self, ranks: Range<usize>) -> Result<Vec<usize>, Missing> {
        // A scan needs all pages, and the command may not have the memory to load them.
        let scan = (ranks.len() > self.len() / SCANNED_SHARE).then(|| self.range_in(Order::Label, 0..self.len()));
        let Some(Ok(members)) = scan else { return self.look_up_label_ranks(self.range(ranks)?) };
        let (first, last) = (self.at(ranks.start)?, self.at(ranks.end - 1)?);
        let mut found = Vec::with_capacity(ranks.len());
        for (rank, member) in members.enumerate() {
            if !member.sorts_before(&first) && !last.sorts_before(&member) {
                found.push(rank);
            }
        }
        assert_eq!(found.len(), ranks.len(), "both trees have the same members");
        Ok(found)
    }

    fn look_up_label_ranks<'e>(
        &self,
        members: impl ExactSizeIterator<Item = Element<'e>>,
    ) -> Result<Vec<usize>, Missing> {
        let count = members.len();
        let found = self.find_all(Order::Label, members)?;
        assert_eq!(found.len(), count, "both trees have the same members");
        Ok(found.into_iter().map(|(rank, _)| rank).collect())
    }

    /// The ascending, distinct ranks of the elements that have one of these labels.
    pub fn ranks_of_labels(&self, labels: &[&[u8]]) -> Result<Vec<usize>, Missing> {
        assert_ne!(self.of_type, CollectionType::List, "a list has no lookup");
        let mut found = self.find_all(Order::Label, labels.iter().map(|label| Element::bare(label)))?;
        if self.of_type == CollectionType::SortedSet {
            found = self.find_all(Order::Score, found.into_iter().map(|(_, member)| member))?;
        }
        Ok(found.into_iter().map(|(rank, _)| rank).collect())
    }

    /// The wanted elements that one tree has, each once, with their ascending ranks. Neighbours share a descent.
    fn find_all<'e>(
        &self,
        order: Order,
        wanted: impl Iterator<Item = Element<'e>>,
    ) -> Result<Vec<(usize, Element<'_>)>, Missing> {
        let mut wanted: Vec<_> = wanted.map(|element| (u64::from_be_bytes(order.prefix(element)), element)).collect();
        wanted.sort_unstable_by_key(|(prefix, element)| (*prefix, element.label));
        let mut found = Vec::with_capacity(wanted.len());
        let (mut first, mut leaf) = (0, Collection::empty(self.of_type));
        Missing::gather(wanted.into_iter().map(|(_, element)| {
            let mut position = leaf.position(element.label);
            if position.is_none() {
                (first, leaf) = self.leaf_for(order, &order.key(element))?;
                position = leaf.position(element.label);
            }
            found.extend(position.map(|position| (first + position, leaf.at(position))));
            Ok(())
        }))?;
        found.dedup_by_key(|(rank, _)| *rank);
        Ok(found)
    }

    /// Calls `visit` with each loaded leaf that has some of the ranks, in order.
    fn visit_leaves<'a>(
        &'a self,
        node: &'a Node,
        ranks: Ranks<'_>,
        visit: &mut impl FnMut(&'a Node, Ranks<'_>),
    ) -> Result<(), Missing> {
        if node.height == 0 {
            visit(node, ranks);
            return Ok(());
        }
        let shares = ranks.by_child(node).into_iter();
        Missing::gather(shares.map(|(at, share)| self.visit_leaves(self.page(node.pointer(at).id)?, share, visit)))
    }

    /// Removes ascending, distinct ranks from one tree, which has their pages.
    pub(super) fn remove_loaded(&mut self, order: Order, ranks: &[usize]) {
        if !ranks.is_empty() {
            self.remove_below(order.top(), Ranks { ranks, first: 0 });
            self.lengths[order.top() as usize] -= ranks.len();
            self.fit_top(order, Fill::Evenly);
        }
    }

    fn remove_below(&mut self, number: u64, ranks: Ranks<'_>) {
        let node = self.loaded(number);
        let Some(child_height) = node.height.checked_sub(1) else { return self.remove_from_leaf(number, ranks) };
        // From the back, so that a removed pointer moves none that is yet to be edited.
        for (position, share) in ranks.by_child(node).into_iter().rev() {
            let pointer = self.loaded(number).pointer(position);
            let (child, left) = (pointer.id, pointer.count - share.ranks.len());
            if left == 0 {
                self.free_subtree(child, child_height);
                self.splice(number, position..position + 1, std::iter::empty());
            } else {
                self.page(child).expect(LOADED).prefetch();
                self.remove_below(child.number, share);
                self.recount(number, position, -share.ranks.len().cast_signed());
            }
        }
        for position in (0..self.loaded(number).view().len()).rev() {
            if self.loaded(number).pointer(position).id.version == UNCOMMITTED {
                self.merge_if_sparse(number, position);
            }
        }
    }

    fn remove_from_leaf(&mut self, number: u64, ranks: Ranks<'_>) {
        let positions: SmallVec<[usize; 64]> = ranks.positions().collect();
        let packed = self.loaded(number).view().without(&positions);
        let dirty = self.replace_node(number, Node::new(UNCOMMITTED, 0, packed));
        let mut removed = 0;
        for run in positions.chunk_by(|one, next| one + 1 == *next) {
            let start = run[0] - removed;
            dirty.changed.note(start..start + run.len(), 0);
            removed += run.len();
        }
    }
}

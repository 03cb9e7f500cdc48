//! Lookups in a tree. Each loads all that it needs before it returns, so iterating over its result cannot fail.

use std::ops::Range;

use smallvec::SmallVec;

use super::node::Node;
use super::order::{Order, cursor_of, key_of_cursor};
use super::{Missing, Tree};
use crate::value::elements::LeafRanges;
use crate::value::{Collection, CollectionType, Element, ElementRange};

/// The way from a top node to a leaf: each node's number, and a position in it.
pub(super) type Path = SmallVec<[(u64, usize); 8]>;

impl Tree {
    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lengths[Order::of_ranks(self.of_type).top() as usize]
    }

    /// Whether it has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The element with a label. A list has no lookup (asserted).
    pub fn get(&self, label: &[u8]) -> Result<Option<Element<'_>>, Missing> {
        assert_ne!(self.of_type, CollectionType::List, "a list has no lookup");
        let key = Order::Label.key(Element::bare(label));
        Ok(self.descend(Order::Label, |node| node.child_for(&key))?.1.view().get(label))
    }

    /// The elements at some ranks, which are at most [`Tree::len`] (asserted).
    pub fn range(&self, ranks: Range<usize>) -> Result<ElementRange<'_>, Missing> {
        self.range_in(Order::of_ranks(self.of_type), ranks)
    }

    /// The element at a rank below [`Tree::len`] (asserted).
    pub fn at(&self, rank: usize) -> Result<Element<'_>, Missing> {
        let (path, leaf) = self.path_to_rank(Order::of_ranks(self.of_type), rank)?;
        Ok(leaf.view().at(path[path.len() - 1].1))
    }

    /// The number of a sorted set's members that sort before a score and a label.
    pub fn rank_of(&self, score: f64, label: &[u8]) -> Result<usize, Missing> {
        assert_eq!(self.of_type, CollectionType::SortedSet, "only a sorted set has scores");
        self.rank_of_key(Order::Score, &Order::Score.key(Element { label, value: &score.to_le_bytes() }))
    }

    /// About `count` elements from a cursor on, and the next cursor, which is 0 at the end. A cursor is a hash of a
    /// label, so a scan returns each element that is present throughout exactly once.
    pub fn scan(&self, cursor: u64, count: usize) -> Result<(Vec<Element<'_>>, u64), Missing> {
        assert_ne!(self.of_type, CollectionType::List, "a list has no scan");
        let rank_at = |cursor| key_of_cursor(cursor).map_or(Ok(self.len()), |key| self.rank_of_key(Order::Label, &key));
        let start = rank_at(cursor)?;
        let mut end = start.saturating_add(count.max(1)).min(self.len());
        let Some(last) = self.range_in(Order::Label, start..end)?.next_back() else { return Ok((Vec::new(), 0)) };
        let next = cursor_of(last.label) + 1;
        // Labels with the same hash are returned together.
        end = rank_at(next)?;
        Ok((self.range_in(Order::Label, start..end)?.collect(), if end == self.len() { 0 } else { next }))
    }

    /// Follows the children that `choose` picks. The path does not include the leaf's position yet.
    #[inline]
    pub(super) fn descend(
        &self,
        order: Order,
        mut choose: impl FnMut(&Node) -> usize,
    ) -> Result<(Path, &Node), Missing> {
        let (mut path, mut number, mut node) = (Path::new(), order.top(), self.top(order));
        while node.height > 0 {
            let position = choose(node);
            let id = node.pointer(position).id;
            path.push((number, position));
            (number, node) = (id.number, self.page(id)?.prefetch());
        }
        path.push((number, 0));
        Ok((path, node))
    }

    /// The path to a rank, which is at most the length.
    pub(super) fn path_to_rank(&self, order: Order, mut rank: usize) -> Result<(Path, &Node), Missing> {
        let choose = |node: &Node| {
            let position;
            (position, rank) = node.child_at(rank);
            position
        };
        let (path, leaf) = self.descend(order, choose)?;
        Ok((with_position(path, rank), leaf))
    }

    /// The path to the place of an element, and the element that is there with its label.
    pub(super) fn path_to(&self, order: Order, element: Element<'_>) -> Result<(Path, Option<Element<'_>>), Missing> {
        let key = order.key(element);
        let (path, leaf) = self.descend(order, |node| node.child_for(&key))?;
        let leaf = leaf.view();
        let (position, found) = match order {
            Order::Score => (leaf.partition_point(|other| other.sorts_before(&element)), None),
            _ => match leaf.position(element.label) {
                Some(position) => (position, Some(leaf.at(position))),
                None => (leaf.partition_point(|other| order.is_before(other, &key)), None),
            },
        };
        Ok((with_position(path, position), found))
    }

    pub(super) fn rank_of_key(&self, order: Order, key: &[u8]) -> Result<usize, Missing> {
        let (first, leaf) = self.leaf_for(order, key)?;
        Ok(first + leaf.partition_point(|element| order.is_before(element, key)))
    }

    /// The leaf in which a sort key belongs, after the rank of its first element.
    #[inline]
    pub(super) fn leaf_for(&self, order: Order, key: &[u8]) -> Result<(usize, Collection<'_>), Missing> {
        let mut rank = 0;
        let choose = |node: &Node| {
            let position = node.child_for(key);
            rank += node.pointers().take(position).map(|pointer| pointer.count).sum::<usize>();
            position
        };
        let leaf = self.descend(order, choose)?.1.view();
        Ok((rank, leaf))
    }

    pub(super) fn range_in(&self, order: Order, ranks: Range<usize>) -> Result<ElementRange<'_>, Missing> {
        assert!(ranks.end <= self.lengths[order.top() as usize], "ranks are checked by the command");
        let (mut leaves, mut missing) = (LeafRanges::new(), Missing::default());
        self.collect_leaves(self.top(order), ranks, &mut leaves, &mut missing);
        if missing.0.is_empty() { Ok(ElementRange::new(leaves)) } else { Err(missing) }
    }

    fn collect_leaves<'a>(
        &'a self,
        node: &'a Node,
        ranks: Range<usize>,
        leaves: &mut LeafRanges<'a>,
        missing: &mut Missing,
    ) {
        if node.height == 0 {
            return leaves.push((node.view(), ranks));
        }
        for (pointer, ranks) in node.children_in(ranks) {
            match self.page(pointer.id) {
                Ok(child) => self.collect_leaves(child, ranks, leaves, missing),
                Err(_) => missing.0.push(pointer.id),
            }
        }
    }

    /// Collects the pages that a removal of some ranks lacks. A leaf that is removed whole need not be loaded.
    pub(super) fn collect_missing_for_removal(&self, node: &Node, ranks: Range<usize>, missing: &mut Missing) {
        for (pointer, ranks) in (node.height > 0).then(|| node.children_in(ranks)).into_iter().flatten() {
            match self.page(pointer.id) {
                _ if node.height == 1 && ranks.len() == pointer.count => {}
                Ok(child) => self.collect_missing_for_removal(child, ranks, missing),
                Err(_) => missing.0.push(pointer.id),
            }
        }
    }
}

pub(super) fn with_position(mut path: Path, position: usize) -> Path {
    path.last_mut().expect("a path ends at a leaf").1 = position;
    path
}

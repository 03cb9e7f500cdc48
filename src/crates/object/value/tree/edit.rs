//! Edits of a tree. Every edit is a splice in one node, after which the pointers above it are brought up to date.
//!
//! Invariant: an edit checks that all its pages are loaded before it changes any.

use std::ops::Range;

use smallvec::SmallVec;

use super::expiry_index::score_of;
use super::node::{FAN_OUT_MIN, Fill, Node, Pointer};
use super::order::{Order, SortKey};
use super::read::Path;
use super::undo::UndoLog;
use super::{DirtyNode, Missing, PageId, Tree, UNCOMMITTED};
use crate::value::collection::HEADER_BYTES;
use crate::value::{Collection, CollectionType, Element, pack};

pub(super) const LOADED: &str = "the edit has loaded its pages";

/// After so many splices of a node in one commit, the undo log keeps a copy of it instead.
const UNDONE_SPLICES_MAX: u8 = 8;

/// Encoded pointers.
type Pointers = SmallVec<[SortKey; 2]>;

impl Tree {
    /// Adds an element to a hash, a set or a sorted set, or replaces the one with its label. Returns whether the label is
    /// new.
    pub fn put(&mut self, element: Element<'_>) -> Result<bool, Missing> {
        assert_ne!(self.of_type, CollectionType::List, "a list has no lookup");
        let (path, old) = self.path_to(Order::Label, element)?;
        if old == Some(element) {
            return Ok(false);
        }
        let is_new = old.is_none();
        if self.of_type == CollectionType::SortedSet {
            let old_score = old.map(|old| old.score().to_le_bytes());
            self.move_member(element, old_score.as_ref().map(|value| Element { value, ..element }))?;
        } else if self.of_type == CollectionType::Hash {
            let old_score = old.and_then(score_of);
            self.reindex(element.label, old_score, score_of(element))?;
        }
        self.splice_at(Order::Label, &path, usize::from(!is_new), std::iter::once(element), Fill::Evenly);
        Ok(is_new)
    }

    /// Updates the tree of scores.
    fn move_member(&mut self, new: Element<'_>, old: Option<Element<'_>>) -> Result<(), Missing> {
        let path = self.path_to(Order::Score, new)?.0;
        let old_path = old.map(|old| self.path_to(Order::Score, old)).transpose()?.map(|(path, _)| path);
        let shape = (self.next_page, self.top(Order::Score).height);
        // The scores 0 and -0 have the same place.
        let stays = old.is_some_and(|old| old.score() == new.score());
        // The insertion comes first: a removal could free its page, and lead it to one that is not loaded.
        self.splice_at(Order::Score, &path, stays.into(), std::iter::once(new), Fill::Evenly);
        if let Some((old, mut old_path)) = old.zip(old_path).filter(|_| !stays) {
            // Only an insertion into its leaf, a split or a new top node has moved it.
            let shares_leaf = old_path[old_path.len() - 1].0 == path[path.len() - 1].0;
            if shares_leaf || (self.next_page, self.top(Order::Score).height) != shape {
                old_path = self.path_to(Order::Score, old).expect(LOADED).0;
            }
            self.splice_at(Order::Score, &old_path, 1, std::iter::empty(), Fill::Evenly);
        }
        Ok(())
    }

    /// Removes the element with a label. Returns whether there was one.
    pub fn remove(&mut self, label: &[u8]) -> Result<bool, Missing> {
        assert_ne!(self.of_type, CollectionType::List, "a list has no lookup");
        let (path, Some(old)) = self.path_to(Order::Label, Element::bare(label))? else { return Ok(false) };
        if self.of_type == CollectionType::SortedSet {
            let by_score = self.path_to(Order::Score, old)?.0;
            self.splice_at(Order::Score, &by_score, 1, std::iter::empty(), Fill::Evenly);
        } else if self.expiring_fields() > 0 {
            let old_score = score_of(old);
            self.reindex(label, old_score, None)?;
        }
        self.splice_at(Order::Label, &path, 1, std::iter::empty(), Fill::Evenly);
        Ok(true)
    }

    /// Inserts elements into a list, before a rank that is at most the length (asserted).
    pub fn insert<'e>(&mut self, rank: usize, new: impl Iterator<Item = Element<'e>> + Clone) -> Result<(), Missing> {
        let length = self.len();
        assert!(self.of_type == CollectionType::List && rank <= length, "the command has checked type and rank");
        let fill = match rank {
            _ if rank == length => Fill::FromFront,
            0 => Fill::FromBack,
            _ => Fill::Evenly,
        };
        let path = self.path_to_rank(Order::Position, rank)?.0;
        self.splice_at(Order::Position, &path, 0, new, fill);
        Ok(())
    }

    /// Replaces the element of a list at a rank below the length (asserted).
    pub fn replace(&mut self, rank: usize, new: Element<'_>) -> Result<(), Missing> {
        assert!(self.of_type == CollectionType::List && rank < self.len(), "the command has checked type and rank");
        let path = self.path_to_rank(Order::Position, rank)?.0;
        self.splice_at(Order::Position, &path, 1, std::iter::once(new), Fill::Evenly);
        Ok(())
    }

    /// Removes the elements at some ranks, which are at most the length (asserted). Except in a sorted set, the leaves
    /// that it removes whole are not read. The log grows by a patch for each page that it changes or frees.
    pub fn remove_range(&mut self, ranks: Range<usize>) -> Result<(), Missing> {
        assert!(ranks.end <= self.len(), "the command has checked the ranks");
        assert_eq!(self.expiring_fields(), 0, "fields that may expire are removed by label");
        let (order, mut missing) = (Order::of_ranks(self.of_type), Missing::default());
        let by_label = if order == Order::Score { self.label_ranks(ranks.clone())? } else { Vec::new() };
        self.collect_missing_for_removal(self.top(order), ranks.clone(), &mut missing);
        if !missing.0.is_empty() {
            return Err(missing);
        }
        self.remove_loaded(Order::Label, &by_label);
        let mut left = ranks.len();
        while left > 0 {
            left -= self.remove_some(order, ranks.start, left);
        }
        Ok(())
    }

    /// Removes up to `most` elements from a rank on: a whole subtree, or some of one leaf. Returns their number.
    fn remove_some(&mut self, order: Order, mut rank: usize, most: usize) -> usize {
        let (mut path, mut number, mut node) = (Path::new(), order.top(), self.top(order));
        while node.height > 0 {
            let position;
            (position, rank) = node.child_at(rank);
            path.push((number, position));
            let Pointer { id, count, .. } = node.pointer(position);
            if rank == 0 && count <= most {
                self.free_subtree(id, node.height - 1);
                self.splice_at(order, &path, 1, std::iter::empty(), Fill::Evenly);
                return count;
            }
            (number, node) = (id.number, self.page(id).expect(LOADED));
        }
        let count = most.min(node.count() - rank);
        path.push((number, rank));
        self.splice_at(order, &path, count, std::iter::empty(), Fill::Evenly);
        count
    }

    pub(super) fn free_subtree(&mut self, id: PageId, height: u8) {
        if height > 0 {
            let children: Vec<_> = self.page(id).expect(LOADED).pointers().map(|pointer| pointer.id).collect();
            children.into_iter().for_each(|child| self.free_subtree(child, height - 1));
        }
        self.free(id.number);
    }

    /// Fills an empty tree.
    pub(super) fn fill(&mut self, order: Order, collection: Collection<'_>) {
        let mut elements: Vec<_> = collection.iter().collect();
        if order == Order::Label {
            elements.sort_by_cached_key(|element| order.key(*element));
        }
        self.splice_leaf(order, order.top(), 0..0, elements.iter().copied());
        // The split needs several copies of the collection, and this list is larger than one.
        drop(elements);
        self.fit_top(order, Fill::FromFront);
    }

    /// Replaces elements of a leaf, which may then be too large or empty. Returns by how many it has grown.
    #[inline]
    fn splice_leaf<'e>(
        &mut self,
        order: Order,
        leaf: u64,
        positions: Range<usize>,
        new: impl Iterator<Item = Element<'e>> + Clone,
    ) -> isize {
        let grown = self.loaded(leaf).growth(positions.clone(), new.clone().count());
        self.lengths[order.top() as usize] = self.lengths[order.top() as usize].strict_add_signed(grown);
        self.splice(leaf, positions, new);
        grown
    }

    /// Replaces `removed` entries at the end of a path. Then it splits or frees that node and those above it as needed.
    pub(super) fn splice_at<'e>(
        &mut self,
        order: Order,
        path: &[(u64, usize)],
        removed: usize,
        new: impl Iterator<Item = Element<'e>> + Clone,
        fill: Fill,
    ) {
        let (&(mut child, position), above) = path.split_last().expect("a path begins at a top node");
        let grown = self.splice_leaf(order, child, position..position + removed, new);
        let mut levels = above.iter().rev();
        while let Some(&(parent, position)) = levels.next() {
            let node = self.loaded(child);
            if !(HEADER_BYTES + 1..=self.bytes_max(node)).contains(&node.packed.len()) {
                self.update_pointer(order, parent, position, child, fill);
            } else if grown >= 0 {
                // No node above it changes its size.
                self.recount(parent, position, grown);
                return levels.for_each(|&(parent, position)| self.recount(parent, position, grown));
            } else {
                let may_merge = self.is_sparse(node);
                self.recount(parent, position, grown);
                if may_merge {
                    self.merge_if_sparse(parent, position);
                }
            }
            child = parent;
        }
        self.fit_top(order, fill);
    }

    /// Replaces the pointer to an edited child by those to its parts.
    fn update_pointer(&mut self, order: Order, parent: u64, position: usize, child: u64, fill: Fill) {
        let separator = SortKey::from(self.loaded(parent).pointer(position).separator);
        let pointers = self.split(order, child, &separator, fill);
        self.splice(parent, position..position + 1, pointers.iter().map(|pointer| Element::bare(pointer)));
    }

    /// Frees an edited page if it is empty, or splits it if it is too large. Returns the pointers that replace it.
    fn split(&mut self, order: Order, number: u64, separator: &[u8], fill: Fill) -> Pointers {
        let pointer = |number, node: &Node, separator: &[u8]| {
            Pointer { id: PageId { number, version: UNCOMMITTED }, count: node.count(), separator }.encode()
        };
        let node = self.loaded(number);
        let length = node.view().len();
        if length == 0 {
            self.free(number);
            return Pointers::new();
        }
        let mut parts = node.parts(self.bytes_max(node), fill);
        self.adapt_split(node, fill, &mut parts);
        let order = self.separator_order(order);
        // The part with the most committed bytes stays in the page, so that the log need not hold them.
        let (view, changed) = (node.view(), &self.dirty[node.dirty.expect("it was edited") as usize].changed);
        let committed_bytes = |part: &&Range<usize>| -> usize {
            let committed = (*part).clone().filter(|position| !changed.contains(*position));
            committed.map(|position| view.offset(position + 1) - view.offset(position)).sum()
        };
        let Some(kept) = parts.iter().max_by_key(committed_bytes) else {
            return [pointer(number, node, separator)].into_iter().collect();
        };
        let (whole, mut pointers) = (node.clone(), Pointers::new());
        self.splice(number, kept.end..length, std::iter::empty());
        self.splice(number, 0..kept.start, std::iter::empty());
        if fill != Fill::Evenly {
            // A list's full page grows no more. A copy has none of its spare capacity, which is up to half.
            self.nodes.insert(number, self.loaded(number).clone());
        }
        for part in &parts {
            let page = if part == kept { number } else { self.create(whole.height, whole.view(), part.clone()) };
            let separator = if part.start == 0 { separator.into() } else { whole.separator_at(part.start, order) };
            pointers.push(pointer(page, self.loaded(page), &separator));
        }
        pointers
    }

    /// Makes the tree higher while its top node is too large, and lower while that has no use.
    pub(super) fn fit_top(&mut self, order: Order, fill: Fill) {
        loop {
            let top = self.top(order);
            let length = top.view().len();
            if top.packed.len() > self.sizes.top && length > if top.height == 0 { 0 } else { FAN_OUT_MIN } {
                let (version, height) = (top.version, top.height);
                // The copy ends before the split, which makes another.
                let page = self.create(height, top.clone().view(), 0..length);
                let pointers = self.split(order, page, &[], fill);
                let packed = pack(CollectionType::List, pointers.iter().map(|pointer| Element::bare(pointer)));
                self.replace_top(order, Node::new(version, height + 1, packed));
            } else if top.height > 0 && length == 0 {
                self.replace_top(order, Node::empty(order.leaf_type(self.of_type), 0));
            } else if let Some(only) = (top.height > 0 && length == 1).then(|| top.pointer(0).id)
                && let Some(child) = self.page(only).ok().filter(|child| child.packed.len() <= self.sizes.top / 2)
            {
                let child = child.clone();
                self.free(only.number);
                self.replace_top(order, child);
            } else {
                return;
            }
        }
    }

    fn replace_top(&mut self, order: Order, node: Node) {
        let length = node.view().len();
        let dirty = self.replace_node(order.top(), node);
        dirty.changed = Default::default();
        dirty.changed.note(0..0, length);
    }

    /// A new page with some entries of a node.
    pub(super) fn create(&mut self, height: u8, from: Collection<'_>, positions: Range<usize>) -> u64 {
        let number = self.next_page;
        self.next_page += 1;
        let dirty = Some(self.dirty.len() as u32);
        self.nodes.insert(number, Node::empty(from.of_type(), height).with_dirty(dirty));
        self.dirty.push(DirtyNode { splices: u8::MAX, ..DirtyNode::new(number, None) });
        self.undo.note_node(number, None);
        self.splice(number, 0..0, from.range(positions));
        number
    }

    pub(super) fn free(&mut self, number: u64) {
        self.undo.note_node(number, self.nodes.remove(number));
        self.freed.insert(number);
    }

    pub(super) fn splice<'e>(
        &mut self,
        number: u64,
        positions: Range<usize>,
        new: impl Iterator<Item = Element<'e>> + Clone,
    ) {
        let (node, added) = (self.nodes.get_mut(number).expect(LOADED), new.clone().count());
        let dirty = dirty_state(&mut self.dirty, &mut self.undo, number, node);
        match dirty.splices {
            ..UNDONE_SPLICES_MAX => self.undo.note_splice(number, node, positions.clone(), added),
            UNDONE_SPLICES_MAX => self.undo.note_node(number, Some(node.clone())),
            _ => {}
        }
        dirty.splices = dirty.splices.saturating_add(1);
        dirty.changed.note(positions.clone(), added);
        let before = node.memory_bytes();
        node.splice(positions, new);
        let grown = node.memory_bytes() - before;
        self.nodes.bytes += grown;
    }

    /// Changes the count of the pointer to an edited child.
    #[inline]
    pub(super) fn recount(&mut self, parent: u64, position: usize, grown: isize) {
        let node = self.nodes.get_mut(parent).expect(LOADED);
        let Pointer { id, count, .. } = node.pointer(position);
        if id.version != UNCOMMITTED {
            let dirty = dirty_state(&mut self.dirty, &mut self.undo, parent, node);
            dirty.changed.note(position..position + 1, 1);
            if dirty.splices <= UNDONE_SPLICES_MAX {
                self.undo.note_pointer(parent, position, id, count);
            }
        }
        node.set_pointer(position, PageId { version: UNCOMMITTED, ..id }, count.strict_add_signed(grown));
    }

    /// Replaces a loaded node. The caller notes the changed entries.
    pub(super) fn replace_node(&mut self, number: u64, new: Node) -> &mut DirtyNode {
        self.mark_dirty(number);
        let dirty = self.loaded(number).dirty;
        self.undo.note_node(number, self.nodes.replace(number, new.with_dirty(dirty).with_version(UNCOMMITTED)));
        let dirty = &mut self.dirty[dirty.expect("it was just marked") as usize];
        dirty.splices = u8::MAX;
        dirty
    }

    pub(super) fn mark_dirty(&mut self, number: u64) {
        dirty_state(&mut self.dirty, &mut self.undo, number, self.nodes.get_mut(number).expect(LOADED));
    }

    pub(super) fn loaded(&self, number: u64) -> &Node {
        self.nodes.get(number).expect(LOADED)
    }
}

/// The state of a node that is about to be edited.
#[inline]
fn dirty_state<'a>(all: &'a mut Vec<DirtyNode>, undo: &mut UndoLog, number: u64, node: &mut Node) -> &'a mut DirtyNode {
    if node.dirty.is_none() {
        undo.note_version(number, node);
        node.dirty = Some(all.len() as u32);
        all.push(DirtyNode::new(number, Some(std::mem::replace(&mut node.version, UNCOMMITTED))));
    }
    &mut all[node.dirty.expect("it was just set") as usize]
}

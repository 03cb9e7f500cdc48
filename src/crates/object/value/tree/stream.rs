//! The tree of a stream: a list whose records are also found by their first bytes. See [`crate::value::stream`].
//!
//! Invariant: an edit checks that all its pages are loaded before it changes any.

use std::ops::Range;

use super::edit::LOADED;
use super::node::{FAN_OUT_MIN, Fill, Node};
use super::order::Order;
use super::read::{Path, with_position};
use super::{Missing, Tree};
use crate::value::Element;
use crate::value::stream::{is_entry, is_header, search};

impl Tree {
    /// Whether it is a stream, and no list.
    #[inline]
    #[must_use]
    pub fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// The order that the separators of one of its trees follow.
    pub(super) fn separator_order(&self, order: Order) -> Order {
        if self.is_stream { Order::Bytes } else { order }
    }

    /// Adapts the split of a stream's node to further appends.
    pub(super) fn adapt_split(&self, node: &Node, fill: Fill, parts: &mut Vec<Range<usize>>) {
        let (true, [.., before, last]) = (self.is_stream, &mut parts[..]) else { return };
        if node.height == 0 && is_header(node.view().at(last.start)) {
            // With the header alone in a leaf, the next append would change two.
            before.end = last.end;
            parts.pop();
        } else if node.height > 0 && fill == Fill::FromFront && before.start == 0 {
            // Full inner pages make up for the separators, which a list does not have.
            while last.len() > FAN_OUT_MIN && node.packed.len() * (before.end + 2) <= self.sizes.inner * last.end {
                before.end += 1;
                last.start += 1;
            }
        }
    }

    #[inline]
    fn last_leaf(&self) -> Result<(Path, &Node), Missing> {
        self.descend(Order::Position, Node::last_child)
    }

    pub(in crate::value) fn last_record(&self) -> Result<Option<Element<'_>>, Missing> {
        Ok(self.last_leaf()?.1.view().iter().next_back())
    }

    pub(in crate::value) fn rank_of_record(&self, key: &[u8]) -> Result<usize, Missing> {
        let (first, leaf) = self.leaf_for(Order::Position, key)?;
        Ok(first + leaf.partition_point(|record| record.label < key))
    }

    /// The path to the place of a key, and the record that has it.
    pub(in crate::value) fn path_to_record(&self, key: &[u8]) -> Result<(Path, Option<Element<'_>>), Missing> {
        let (path, leaf) = self.descend(Order::Position, |node| node.child_for(key))?;
        let (position, found) = search(leaf.view(), key);
        Ok((with_position(path, position), found))
    }

    /// Replaces or removes the records with these distinct keys.
    pub(in crate::value) fn edit_records<'e>(
        &mut self,
        edits: impl Iterator<Item = (&'e [u8], Option<Element<'e>>)> + Clone,
    ) -> Result<(), Missing> {
        assert!(self.is_stream, "a list has no separators");
        Missing::gather(edits.clone().map(|(key, _)| self.path_to_record(key).map(drop)))?;
        // Removals come last: they may free a page, and so lead an absent key to one that is not loaded.
        for (key, new) in edits.clone().filter(|(_, new)| new.is_some()) {
            let (path, old) = self.path_to_record(key).expect(LOADED);
            if old != new {
                // Only an import adds entries here, and their ids ascend.
                let fill = if new.is_some_and(is_entry) { Fill::FromFront } else { Fill::Evenly };
                self.splice_at(Order::Position, &path, old.is_some().into(), new.into_iter(), fill);
            }
        }
        for (key, _) in edits.filter(|(_, new)| new.is_none()) {
            if let Ok((path, Some(_))) = self.path_to_record(key) {
                self.splice_at(Order::Position, &path, 1, std::iter::empty(), Fill::Evenly);
            }
        }
        Ok(())
    }

    /// The number of pages that have some of these ranks. It reads no leaf.
    pub fn count_pages(&self, ranks: Range<usize>) -> Result<usize, Missing> {
        self.count_pages_below(self.top(Order::of_ranks(self.of_type)), ranks)
    }

    fn count_pages_below(&self, node: &Node, ranks: Range<usize>) -> Result<usize, Missing> {
        let children = (node.height > 0).then(|| node.children_in(ranks)).into_iter().flatten();
        let counts = Missing::collect(children.map(|(pointer, ranks)| match node.height {
            1 => Ok(1),
            _ => Ok(1 + self.count_pages_below(self.page(pointer.id)?, ranks)?),
        }))?;
        Ok(counts.into_iter().sum())
    }

    /// Replaces a stream's header by an entry with the highest id and a new header. Then it removes the `trimmed` ranks.
    pub fn append_entry(&mut self, new: [Element<'_>; 2], trimmed: Range<usize>) -> Result<(), Missing> {
        assert!(self.is_stream, "a list has no header");
        if !trimmed.is_empty() {
            let mut missing = Missing::default();
            self.collect_missing_for_removal(self.top(Order::Position), trimmed.clone(), &mut missing);
            Missing::gather([Err(missing), self.last_leaf().map(drop)].into_iter())?;
        }
        let (path, leaf) = self.last_leaf()?;
        let position = leaf.view().len() - 1;
        let (mut path, mut replaced) = (with_position(path, position), 1);
        if position == 0 && self.path_to_record(new[0].label)?.0 != path {
            // The header is alone in a leaf whose separator is above the entry.
            self.splice_at(Order::Position, &path, 1, std::iter::empty(), Fill::Evenly);
            path = self.path_to_record(new[0].label).expect(LOADED).0;
            replaced = 0;
        }
        self.splice_at(Order::Position, &path, replaced, new.iter().copied(), Fill::FromFront);
        if !trimmed.is_empty() {
            self.remove_range(trimmed).expect(LOADED);
        }
        Ok(())
    }
}

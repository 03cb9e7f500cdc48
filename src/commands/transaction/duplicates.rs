//! The trees that RENAME, COPY and MOVE give to their destination.
//!
//! Such a command halts its transaction until the coordinator has stored a *duplicate* of the source's pages for the
//! destination. The next pass adds the edits that the transaction has made of the source, and lets the destination show that
//! tree in the place of its own.
//!
//! Invariant: a duplicate is dropped with the lock of its key, because only that lock keeps the sweeper away (rule P9).

use annulus_object::value::tree::RootId;

use super::Refusal;
use super::layers::{LEVELS, Level};
use crate::commands::paged::OpenTree;

/// A stored tree, from which duplicates are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Original {
    /// The index of its key.
    pub(super) key: usize,
    pub(super) root: RootId,
}

struct Duplicate {
    original: Original,
    /// `None` while it is lent out to fetch pages.
    tree: Option<Box<OpenTree>>,
}

/// The duplicates that were stored for one key.
#[derive(Default)]
pub(super) struct Duplicates {
    all: Vec<Duplicate>,
    /// By level: the position of the one that has replaced the key's tree at that level.
    shown: [Option<usize>; LEVELS],
    /// Why the key gets no further one.
    pub(super) refusal: Option<Refusal>,
}

impl Duplicates {
    pub(super) fn add(&mut self, original: Original, tree: Box<OpenTree>) {
        self.all.push(Duplicate { original, tree: Some(tree) });
    }

    /// Makes the duplicate of an original the key's tree, with the uncommitted edits of `source`. Returns false if there is none.
    pub(super) fn show(&mut self, level: Level, original: Original, source: &OpenTree) -> bool {
        let Some(position) = self.all.iter().position(|duplicate| duplicate.original == original) else { return false };
        self.all[position].tree.as_mut().expect("no tree is lent out during a pass").take_edits_from(source);
        self.shown[level as usize] = Some(position);
        true
    }

    fn shown_position(&self) -> Option<usize> {
        self.shown.iter().rev().find_map(|position| *position)
    }

    /// The original of the one that has replaced the key's tree.
    pub(super) fn shown_original(&self) -> Option<Original> {
        Some(self.all[self.shown_position()?].original)
    }

    /// The place of the one that has replaced the key's tree.
    pub(super) fn shown_slot(&mut self) -> Option<&mut Option<Box<OpenTree>>> {
        let position = self.shown_position()?;
        Some(&mut self.all[position].tree)
    }

    /// The places of all trees.
    pub(super) fn slots(&mut self) -> impl Iterator<Item = &mut Option<Box<OpenTree>>> {
        self.all.iter_mut().map(|duplicate| &mut duplicate.tree)
    }

    pub(super) fn trees(&self) -> impl Iterator<Item = &OpenTree> {
        self.all.iter().filter_map(|duplicate| duplicate.tree.as_deref())
    }

    /// The empty place of the one that is lent out.
    pub(super) fn lent_slot(&mut self) -> Option<&mut Option<Box<OpenTree>>> {
        self.slots().find(|slot| slot.is_none())
    }

    /// Merges a level into the one below it.
    pub(super) fn release(&mut self, level: Level, below: Level) {
        if let Some(position) = self.shown[level as usize].take() {
            self.shown[below as usize] = Some(position);
        }
    }

    /// Shows the tree that the key had before a level.
    pub(super) fn roll_back(&mut self, level: Level) {
        self.shown[level as usize] = None;
    }
}

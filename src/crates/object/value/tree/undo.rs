//! Takes edits back, by an undo log of inverse splices. The log outlasts a commit until its root is known to be stored: a
//! page that had to be read again would need all its patches from a long redo log.

use std::ops::Range;

use annulus_base::bytes::Reader;

use super::node::Node;
use super::patch::{read_elements, write_elements};
use super::{PageId, Tree, TreeVersion};
use crate::value::field_expiry::ExpirySummary;

/// A larger undo log is dropped at a commit.
const COMMITTED_BYTES_MAX: usize = 1 << 20;
const UNDONE: &str = "later edits were undone, so the node is as this one has left it";

/// What a node had before an edit.
#[derive(Debug)]
enum Inverse {
    Version(TreeVersion),
    Pointer {
        position: usize,
        id: PageId,
        count: usize,
    },
    /// The entries at `positions` have replaced so many, which begin at an offset in [`UndoLog::elements`].
    Splice {
        positions: Range<usize>,
        removed: usize,
        offset: usize,
    },
    Node(Option<Box<Node>>),
}

/// The state of a tree beside its nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Savepoint {
    pub(super) version: TreeVersion,
    pub(super) next_page: u64,
    pub(super) expiries: Option<ExpirySummary>,
}

#[derive(Debug, Default)]
pub(super) struct UndoLog {
    /// Each with the number of its node.
    steps: Vec<(u64, Inverse)>,
    elements: Vec<u8>,
    node_bytes: usize,
    /// The number of steps up to the last commit.
    committed: usize,
    /// The states before that commit, each with its number of steps.
    savepoints: Vec<(Savepoint, usize)>,
}

impl UndoLog {
    pub(super) fn memory_bytes(&self) -> usize {
        self.steps.len() * size_of::<(u64, Inverse)>() + self.elements.len() + self.node_bytes
    }

    #[inline]
    pub(super) fn note_version(&mut self, number: u64, node: &Node) {
        self.steps.push((number, Inverse::Version(node.version)));
    }

    #[inline]
    pub(super) fn note_pointer(&mut self, number: u64, position: usize, id: PageId, count: usize) {
        self.steps.push((number, Inverse::Pointer { position, id, count }));
    }

    /// Notes that `added` entries are about to replace those at some positions.
    #[inline]
    pub(super) fn note_splice(&mut self, number: u64, node: &Node, positions: Range<usize>, added: usize) {
        let (start, removed, offset) = (positions.start, positions.len(), self.elements.len());
        if removed > 0 {
            write_elements(&mut self.elements, node.view().range(positions));
        }
        self.steps.push((number, Inverse::Splice { positions: start..start + added, removed, offset }));
    }

    pub(super) fn note_node(&mut self, number: u64, node: Option<Node>) {
        self.node_bytes += node.as_ref().map_or(0, Node::memory_bytes);
        self.steps.push((number, Inverse::Node(node.map(Box::new))));
    }

    /// Ends the steps of a commit, which has begun at a savepoint.
    pub(super) fn commit(&mut self, before: Savepoint) {
        self.savepoints.push((before, std::mem::replace(&mut self.committed, self.steps.len())));
        // No root comes before the first commit.
        if before.version == 0
            || self.memory_bytes() > COMMITTED_BYTES_MAX
            || self.savepoints.len() > self.steps.len() + 1
        {
            self.forget_commits();
        }
    }

    /// Makes the commits final.
    #[inline]
    pub(super) fn forget_commits(&mut self) {
        self.savepoints.clear();
        if self.committed > 0 && self.committed == self.steps.len() {
            // The next batch is probably about as large.
            self.steps.shrink_to(2 * self.committed.min(COMMITTED_BYTES_MAX / size_of::<(u64, Inverse)>()));
            self.steps.clear();
            self.elements = Vec::new();
            self.node_bytes = 0;
            self.committed = 0;
        }
    }
}

impl Tree {
    /// Drops the edits since the last commit.
    pub fn roll_back(&mut self) {
        for dirty in std::mem::take(&mut self.dirty) {
            self.nodes.get_mut(dirty.number).into_iter().for_each(|node| node.dirty = None);
        }
        self.freed.clear();
        self.drops_missing_segments = false;
        self.undo_to(self.undo.committed);
    }

    /// The caller has found the last commit stored, so none will be taken back.
    #[inline]
    pub fn confirm(&mut self) {
        self.undo.forget_commits();
    }

    /// Takes the loaded pages back to a root that a later commit has replaced, as far as the undo log reaches. Only
    /// another root's log fits them then.
    pub(super) fn rewind(&mut self, root: TreeVersion) {
        self.roll_back();
        while self.version != root
            && self.version >> 32 >= root >> 32
            && let Some((savepoint, steps)) = self.undo.savepoints.pop()
        {
            self.version = savepoint.version;
            self.committed = savepoint;
            self.undo.committed = steps;
            self.undo_to(steps);
        }
    }

    fn undo_to(&mut self, steps: usize) {
        let undo = &mut self.undo;
        for (number, inverse) in undo.steps.drain(steps..).rev() {
            match inverse {
                Inverse::Version(version) => self.nodes.get_mut(number).expect(UNDONE).version = version,
                Inverse::Pointer { position, id, count } => {
                    self.nodes.get_mut(number).expect(UNDONE).set_pointer(position, id, count);
                }
                Inverse::Splice { positions, removed, offset } => {
                    let old =
                        read_elements(&mut Reader::new(&undo.elements[offset..]), removed).expect("it was written");
                    let splice = |node: &mut Node| node.splice(positions, old.iter().copied());
                    self.nodes.resize(number, splice).expect(UNDONE);
                    drop(old);
                    undo.elements.truncate(offset);
                }
                Inverse::Node(Some(node)) => {
                    undo.node_bytes -= node.memory_bytes();
                    self.nodes.insert(number, node.with_dirty(None));
                }
                Inverse::Node(None) => drop(self.nodes.remove(number)),
            }
        }
        self.next_page = self.committed.next_page;
        self.expiries = self.committed.expiries;
        self.count_elements();
    }
}

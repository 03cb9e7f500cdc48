//! A large packed collection while a transaction or a script works on it. Each edit of the packed form moves all of it,
//! so the draft becomes a B+tree in memory.
//!
//! ```text
//! packed ─▶ beyond 16 pages ─▶ draft tree ─▶ the transaction ends ─▶ packed ─▶ the commit gives it full pages, or none
//! ```
//!
//! Invariant: no draft tree leaves its transaction or script. So it needs no id, and never lacks a page.

use annulus_object::value::tree::{RootHeader, Tree, TreeId};
use annulus_object::value::{self, Collection, Elements};

use super::Args;
use super::draft::{Draft, Source};
use super::paged::Paging;

/// The elements of a collection that is not written yet.
#[derive(Debug)]
pub(crate) struct DraftTree {
    pub(super) tree: Tree,
    summary: Summary,
    at_savepoint: Summary,
}

#[derive(Debug, Clone, Copy)]
struct Summary {
    /// Has the type, and whether the edits have only removed elements.
    header: RootHeader,
    /// An upper bound of the packed size.
    packed_bytes: usize,
    is_size_exact: bool,
}

impl PartialEq for DraftTree {
    fn eq(&self, other: &Self) -> bool {
        self.pack() == other.pack()
    }
}

impl Eq for DraftTree {}

impl DraftTree {
    fn new(packed: &[u8], paging: Paging) -> Self {
        let collection = value::collection_of(packed).expect("a command has packed it");
        let tree = Tree::from_packed(TreeId(0), collection, paging.sizes(collection.of_type()));
        let mut header = tree.root_header();
        value::set_only_removes(&mut header, value::only_removes(packed));
        let summary = Summary { header, packed_bytes: packed.len(), is_size_exact: true };
        Self { tree, summary, at_savepoint: summary }
    }

    /// The bytes that stand for the key's value.
    pub(super) fn header(&self) -> &[u8] {
        if self.tree.is_empty() { Collection::empty(self.tree.of_type()).packed() } else { &self.summary.header }
    }

    /// An upper bound of the packed size.
    pub(super) fn packed_bytes(&self) -> usize {
        self.summary.packed_bytes
    }

    pub(super) fn pack(&self) -> Vec<u8> {
        let mut packed = Elements::Paged(&self.tree).to_packed().expect("all pages are in memory");
        value::set_only_removes(&mut packed, value::only_removes(&self.summary.header));
        packed
    }

    /// The tree, for an edit that adds up to `growth` bytes; `None` if its packed form could then exceed `bytes_max`.
    pub(super) fn edit(&mut self, growth: usize, needs_room: bool, bytes_max: usize) -> Option<&mut Tree> {
        if growth > 0 {
            if self.summary.packed_bytes + growth > bytes_max && !self.summary.is_size_exact {
                self.summary.packed_bytes = self.pack().len();
                self.summary.is_size_exact = true;
            }
            self.summary.packed_bytes = Some(self.summary.packed_bytes + growth).filter(|sum| *sum <= bytes_max)?;
        }
        if needs_room {
            self.note_growth();
        }
        self.summary.is_size_exact = false;
        Some(&mut self.tree)
    }

    pub(super) fn note_growth(&mut self) {
        value::set_only_removes(&mut self.summary.header, false);
    }

    /// Marks the state to which [`DraftTree::roll_back`] returns.
    pub(super) fn set_savepoint(&mut self) {
        self.tree.commit(0);
        self.tree.trim_log(self.tree.root_id().version);
        self.at_savepoint = self.summary;
    }

    pub(super) fn roll_back(&mut self) {
        self.tree.roll_back();
        self.summary = self.at_savepoint;
    }
}

/// Counts the arguments of the commands that a transaction or a script runs on a large packed collection. A few such
/// commands cost less than building a tree.
#[derive(Debug, Default)]
pub(super) struct PackedWork {
    arguments: usize,
}

impl PackedWork {
    /// Makes the draft a tree before a command runs, if that pays.
    #[inline]
    pub(super) fn before_command(&mut self, draft: &mut Draft<'_>, args: Args<'_>) {
        let Some(bytes) = draft.pending_collection().map(|packed| packed.len()) else { return };
        let paging = draft.pagination().map(|pagination| pagination.paging);
        let Some(paging) = paging.filter(|paging| bytes > paging.packed_bytes_max()) else { return };
        self.arguments += args.len();
        if self.arguments > paging.packed_arguments_max() {
            self.arguments = 0;
            draft.unpack(|packed| DraftTree::new(packed, paging));
        }
    }
}

//! Finds stored pages that make a root whole, while clients change the tree. As in pre-copy migration (Clark et al. 2005),
//! each pass takes a later root, and visits only the pages that have changed since the pass before.
//!
//! A pass goes breadth-first, because upper pages are overwritten soonest. It keeps no contents of pages, but it loads
//! the segments of the redo log first.
//!
//! Invariant: after a pass without a missing page, the copies that the walk has taken make that pass's root whole.

use std::collections::{BTreeMap, BTreeSet};

use super::node::Node;
use super::root::decode_page;
use super::{InternalName, PageId, PageSizes, Tree, TreeId, TreeVersion};
use crate::DecodeError;
use crate::mutation::{Mutation, mutated};

/// A page that the current pass asks for.
#[derive(Debug, Clone, Copy)]
pub struct VisitId(usize);

#[derive(Debug, Clone, Copy)]
struct Visit {
    id: PageId,
    /// The visit that waits for this one's subtree.
    parent: Option<usize>,
    /// The children whose subtrees are not known to be stored.
    awaited: usize,
    /// The root needs it. Otherwise it is below a copy that is newer than the root, and is visited for the next pass.
    is_needed: bool,
}

/// The copy of a leaf that the redo log has brought up to date.
#[derive(Debug, Clone, Copy)]
struct PatchedLeaf {
    version: TreeVersion,
    /// The log built on this version when the copy was read. While it does, no copy with a higher ballot is older.
    base: TreeVersion,
}

/// The passes over one tree.
#[derive(Debug)]
pub struct TreeWalk {
    root: Tree,
    visits: Vec<Visit>,
    next: usize,
    /// The pages that were taken, with all their descendants, at exactly these versions. They need no redo log.
    stored: BTreeMap<u64, TreeVersion>,
    patched: BTreeMap<u64, PatchedLeaf>,
    /// The segments that this pass has yet to take or give up.
    awaited_segments: usize,
    /// The root shows that a checkpoint of this version or a later one has ended. A newer copy may be a write in doubt,
    /// which a late checkpoint can still replace, so the next pass asks for it again.
    checkpointed: TreeVersion,
    /// The needed pages that no copy has fitted, in this pass and in the one before.
    missing: BTreeSet<PageId>,
    missing_before: BTreeSet<PageId>,
    is_torn: bool,
}

impl TreeWalk {
    /// Begins a pass. The root must have been read from a majority after the `earlier` pass has ended.
    pub fn begin(root: &[u8], earlier: Option<Self>) -> Result<Self, DecodeError> {
        // The sizes matter only to edits.
        let mut root = Tree::open(root, |of_type| PageSizes::of(of_type, 0))?;
        let (mut stored, mut patched, mut missing_before) = Default::default();
        if let Some(earlier) = earlier.filter(|earlier| earlier.root.id == root.id) {
            root.log.inherit(earlier.root.log);
            (stored, patched, missing_before) = (earlier.stored, earlier.patched, earlier.missing);
        }
        let segments = root.missing_segments().into_iter().filter(|_| !mutated(Mutation::WalkSkipsSegments));
        let visits: Vec<_> = segments.map(|id| Visit { id, parent: None, awaited: 0, is_needed: true }).collect();
        let mut walk = Self {
            root,
            awaited_segments: visits.len(),
            visits,
            next: 0,
            stored,
            patched,
            checkpointed: 0,
            missing: BTreeSet::new(),
            missing_before,
            is_torn: false,
        };
        walk.want_pages();
        Ok(walk)
    }

    /// Goes on from the segments to the pages. If a later root may have deleted a segment, the pass ends here.
    fn want_pages(&mut self) {
        if self.awaited_segments == 0 && self.is_final() {
            self.root.log.update_index();
            for order in self.root.orders() {
                let top = self.root.top(*order).clone();
                self.want_children(&top, None, true);
            }
        }
    }

    fn on_segment_settled(&mut self) {
        self.awaited_segments -= 1;
        self.want_pages();
    }

    /// The tree.
    #[must_use]
    pub fn tree(&self) -> TreeId {
        self.root.id
    }

    /// The next page that is wanted. Further ones may follow when a copy is taken.
    pub fn next_page(&mut self) -> Option<(VisitId, InternalName)> {
        let visit = self.visits.get(self.next)?;
        self.next += 1;
        Some((VisitId(self.next - 1), InternalName::Page(self.root.id, visit.id.number)))
    }

    /// Offers a stored copy of a page, and returns whether it was taken. The caller tries `None` first: the redo log may
    /// hold all of the page.
    pub fn offer(&mut self, VisitId(at): VisitId, copy: Option<&[u8]>) -> bool {
        let Visit { id, is_needed, .. } = self.visits[at];
        if id.is_segment() {
            let is_taken = self.root.supply(id, copy).is_ok();
            is_taken.then(|| self.on_segment_settled());
            return is_taken;
        }
        let Ok(copy) = copy.map(decode_page).transpose() else { return false };
        let leaf = copy.as_ref().filter(|copy| is_needed && copy.height == 0 && copy.version <= id.version);
        let patched =
            leaf.and_then(|leaf| Some(PatchedLeaf { version: leaf.version, base: self.root.log.base_version(id)? }));
        match copy {
            Some(copy) if copy.version == id.version => self.take(at, &copy),
            Some(copy) if copy.version > id.version => {
                if is_needed && self.missing_before.contains(&id) {
                    return false;
                }
                self.missing.extend(is_needed.then_some(id));
                let id = PageId { version: copy.version, ..id };
                self.visits[at] = Visit { id, parent: None, awaited: 0, is_needed: false };
                self.take(at, &copy);
            }
            older => match self.root.log.replay(id.number, older) {
                Ok(node) if node.version == id.version => _ = self.want_children(&node, None, is_needed),
                _ => return false,
            },
        }
        match patched.filter(|_| self.root.log.has_segments() && !self.stored.contains_key(&id.number)) {
            Some(leaf) => self.patched.insert(id.number, leaf),
            None => self.patched.remove(&id.number),
        };
        true
    }

    /// Whether the pass depends on a page. If not, the caller need not look for another copy.
    #[must_use]
    pub fn needs(&self, VisitId(at): VisitId) -> bool {
        self.visits[at].is_needed
    }

    /// Notes that no replica's copy of a needed page was taken. A later root may have replaced the page.
    pub fn give_up(&mut self, VisitId(at): VisitId) {
        let id = self.visits[at].id;
        self.is_torn |= self.missing_before.contains(&id);
        self.missing.insert(id);
        if id.is_segment() {
            self.on_segment_settled();
        }
    }

    /// Whether the pass before this one has lacked the page too.
    #[must_use]
    pub fn was_lacking(&self, VisitId(at): VisitId) -> bool {
        self.missing_before.contains(&self.visits[at].id)
    }

    /// Whether this pass has found all pages but those that are lost, so that a further one would find no more.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.missing.is_subset(&self.missing_before)
    }

    /// Whether the root needs a page that was lacking before the root was read, and still is.
    #[must_use]
    pub fn is_torn(&self) -> bool {
        self.is_torn
    }

    /// Takes a copy that has the visit's version, and notes the subtrees that it completes.
    fn take(&mut self, mut at: usize, copy: &Node) {
        self.visits[at].awaited = self.want_children(copy, Some(at), self.visits[at].is_needed);
        while let Visit { id, parent, awaited: 0, .. } = self.visits[at]
            && id.version <= self.checkpointed
        {
            self.stored.insert(id.number, id.version);
            let Some(parent) = parent else { return };
            self.visits[parent].awaited -= 1;
            at = parent;
        }
    }

    /// Wants the children whose subtrees are not known to be stored, and returns their number.
    fn want_children(&mut self, node: &Node, parent: Option<usize>, is_needed: bool) -> usize {
        let mut unknown = 0;
        let children = (node.height > 0).then(|| node.pointers()).into_iter().flatten().map(|pointer| pointer.id);
        for id in children {
            let base = self.root.log.base_version(id);
            if is_needed && let Some(base) = base {
                self.checkpointed = self.checkpointed.max(base);
            }
            if self.stored.get(&id.number) == Some(&id.version) {
                continue;
            }
            unknown += 1;
            if !self.patched.get(&id.number).is_some_and(|leaf| Some(leaf.base) == base && leaf.version <= id.version) {
                self.visits.push(Visit { id, parent, awaited: 0, is_needed });
            }
        }
        unknown
    }
}

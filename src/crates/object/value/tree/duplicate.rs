//! Duplicates a tree page by page, for RENAME and COPY. A pointer names only a page's number and version, so the same pages
//! serve under another tree's id. The duplicate gets them with the redo log applied, and begins with an empty log.
//!
//! Invariant: a duplicate has the version of its original's last commit, and the same pages at the same versions.

use super::node::Node;
use super::root::{decode_page, encode_page};
use super::{DirtyNode, PageError, PageId, PageWrite, Tree, TreeId};

fn children_of(node: &Node) -> impl Iterator<Item = PageId> {
    (node.height > 0).then(|| node.pointers()).into_iter().flatten().map(|pointer| pointer.id)
}

impl Tree {
    /// The pages to which its root points. There are no uncommitted edits (asserted).
    #[must_use]
    pub fn top_pages(&self) -> Vec<PageId> {
        assert!(!self.is_dirty(), "an edited page has no version");
        self.orders().iter().flat_map(|order| children_of(self.top(*order))).collect()
    }

    /// All its pages have lower numbers.
    #[must_use]
    pub fn page_ceiling(&self) -> u64 {
        self.next_page
    }

    /// The write of a page for a duplicate. It adds the page's children to `wanted`, and does not load the page. The caller tries
    /// `None` first, because the page may be loaded, or the redo log may hold all of it.
    pub fn duplicate_page(
        &mut self,
        id: PageId,
        stored: Option<&[u8]>,
        wanted: &mut Vec<PageId>,
    ) -> Result<PageWrite, PageError> {
        self.log.update_index();
        let replayed;
        let node = match self.page_in_memory(id) {
            Some(loaded) => loaded,
            None => {
                replayed = self.log.replay(id.number, stored.map(decode_page).transpose()?)?;
                &replayed
            }
        };
        match node.version.cmp(&id.version) {
            std::cmp::Ordering::Less => return Err(PageError::Behind),
            std::cmp::Ordering::Greater => return Err(PageError::StaleRoot),
            std::cmp::Ordering::Equal => {}
        }
        wanted.extend(children_of(node));
        Ok(PageWrite::whole(id, encode_page(self.of_type, node)))
    }

    /// The duplicate, with no page loaded. The caller has stored every [page](Tree::duplicate_page) under the new id. There are
    /// no uncommitted edits (asserted).
    #[must_use]
    pub fn duplicate(&self, id: TreeId) -> Self {
        assert!(!self.is_dirty(), "only committed pages are stored");
        assert_ne!(id, self.id, "two keys never share a page");
        let mut duplicate =
            Self { is_stream: self.is_stream, ..Self::new(id, self.of_type, self.sizes, self.committed) };
        for order in self.orders() {
            duplicate.nodes.insert(order.top(), self.top(*order).clone());
        }
        duplicate.count_elements();
        duplicate
    }

    /// An estimate of the memory that [`Tree::take_edits_from`] needs for this tree's uncommitted edits.
    #[must_use]
    pub fn edited_bytes(&self) -> usize {
        let edited = self.dirty.iter().filter_map(|dirty| self.nodes.get(dirty.number));
        edited.map(Node::memory_bytes).sum::<usize>() + self.freed.len() * size_of::<DirtyNode>()
    }

    /// Replaces its uncommitted edits by those of another tree, so that both have the same elements. One is a duplicate of the
    /// other or both are of a third, and neither has been committed since (asserted).
    pub fn take_edits_from(&mut self, other: &Self) {
        assert_eq!(self.version, other.version, "the edits fit only the pages of one commit");
        self.roll_back();
        if !other.is_dirty() {
            return;
        }
        for number in &other.freed {
            self.free(*number);
        }
        for DirtyNode { number, before, changed, .. } in &other.dirty {
            // The undo log gets the whole node, and so need not note its further splices.
            self.dirty.push(DirtyNode { number: *number, before: *before, changed: changed.clone(), splices: u8::MAX });
            if let Some(edited) = other.nodes.get(*number) {
                let replaced = self.nodes.replace(*number, edited.clone());
                self.undo.note_node(*number, replaced);
            }
        }
        self.next_page = self.next_page.max(other.next_page);
        self.expiries = other.expiries;
        self.count_elements();
    }
}

//! A checkpoint: the writes that bring the stored pages up to a root.

use super::redo_log::RedoLog;
use super::root::{decode_page, encode_page};
use super::{PageError, PageId, RootId, Tree};
use crate::value::CollectionType;

/// The caller stores the pages only once the root is chosen (rule P1): they overwrite pages that an older root needs.
#[derive(Debug)]
pub struct Checkpoint {
    /// The root, whose version goes to [`Tree::trim_log`].
    pub root: RootId,
    /// All its pages have lower numbers.
    pub next_page: u64,
    /// The pages that its log has changed.
    pub pages: Vec<PageWrite>,
}

/// The new state of a page. It must not overwrite a newer one (rule P4).
#[derive(Debug)]
pub struct PageWrite {
    /// The page, and its version after the write.
    pub id: PageId,
    content: Content,
}

#[derive(Debug)]
enum Content {
    Freed,
    Whole(Vec<u8>),
    /// The page is not loaded.
    Patches(CollectionType, RedoLog),
}

impl PageWrite {
    /// Whether it deletes the page.
    #[must_use]
    pub fn frees(&self) -> bool {
        matches!(self.content, Content::Freed)
    }

    /// The page's stored form; `None` if it is freed, or [`PageWrite::patch`] has yet to compute it.
    #[must_use]
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Content::Whole(bytes) = &self.content { Some(bytes) } else { None }
    }

    /// Computes the stored form from an older copy, if that is still needed.
    pub fn patch(&mut self, stored: Option<&[u8]>) -> Result<(), PageError> {
        if let Content::Patches(of_type, log) = &self.content {
            let node = log.replay(self.id.number, stored.map(decode_page).transpose()?)?;
            if node.version != self.id.version {
                return Err(PageError::StaleRoot);
            }
            self.content = Content::Whole(encode_page(*of_type, &node));
        }
        Ok(())
    }
}

impl Tree {
    /// The checkpoint of this root. There are no uncommitted edits (asserted).
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        assert!(self.dirty.is_empty(), "pages hold only committed states");
        let write = |(id, is_freed): (PageId, bool)| {
            let content = match self.page(id) {
                _ if is_freed => Content::Freed,
                Ok(node) => Content::Whole(encode_page(self.of_type, node)),
                Err(_) => Content::Patches(self.of_type, self.log.of_page(id.number)),
            };
            PageWrite { id, content }
        };
        Checkpoint { root: self.root_id(), next_page: self.next_page, pages: self.log.pages().map(write).collect() }
    }
}

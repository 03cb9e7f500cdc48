//! Finds the patches of a page in the redo log. Each patch links to the one before it on its page, as the log records of
//! ARIES do. A *chunk* is a segment of the log, or its tail.
//!
//! The index is brought up to date only when a page is missing or a checkpoint is planned. So a node that only follows the
//! commits of other nodes builds none.

use std::collections::VecDeque;

use annulus_base::bytes::Reader;

use super::patch::{Commit, Patch};
use super::root::read_version;
use super::{Nodes, PageId, TreeVersion};
use crate::KeyMap;

/// The place of a patch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) page: u64,
    /// Counts the chunks since the index was made, and wraps around.
    chunk: u32,
    commit_at: u32,
    patch_at: u32,
    /// The distance to the page's previous link; 0 if it has had none.
    back: u32,
}

impl Link {
    pub(super) fn version(self, chunk: &[u8]) -> TreeVersion {
        read_version(&mut Reader::new(&chunk[self.commit_at as usize..])).expect("the log was checked")
    }

    pub(super) fn patch(self, chunk: &[u8]) -> Patch<'_> {
        let reader = &mut Reader::new(&chunk[self.patch_at as usize..]);
        Patch::read(reader, self.version(chunk)).expect("the log was checked")
    }
}

#[derive(Debug, Clone, Copy)]
struct PageEntry {
    /// Counts the links before the page's newest.
    newest: u64,
    /// A checkpoint has stored the page at this version.
    stored: TreeVersion,
}

#[derive(Debug, Default)]
pub(super) struct LogIndex {
    pages: KeyMap<PageEntry>,
    links: VecDeque<Link>,
    dropped_links: u64,
    dropped_chunks: u32,
    /// The position of a chunk and the offset in it, up to which the log is indexed.
    end: (usize, usize),
}

impl LogIndex {
    pub(super) fn memory_bytes(&self) -> usize {
        self.links.capacity() * size_of::<Link>() + self.pages.capacity() * size_of::<(u128, PageEntry)>()
    }

    pub(super) fn page_count(&self) -> usize {
        self.pages.len()
    }

    pub(super) fn end(&self) -> (usize, usize) {
        self.end
    }

    /// Adds the commits that a chunk has beyond the end of the index.
    pub(super) fn extend(&mut self, position: usize, chunk: &[u8]) {
        let start = if position == self.end.0 { self.end.1 } else { 0 };
        let commits = &mut Reader::new(&chunk[start..]);
        let serial = self.dropped_chunks.wrapping_add(position as u32);
        while !commits.rest().is_empty() {
            let commit_at = (chunk.len() - commits.rest().len()) as u32;
            let commit = Commit::read(commits).expect("the log was checked");
            let (patches, end) = (&mut Reader::new(commit.patches), chunk.len() - commits.rest().len());
            while !patches.rest().is_empty() {
                let patch_at = (end - patches.rest().len()) as u32;
                let page = Patch::read(patches, commit.version).expect("the log was checked").id.number;
                let newest = self.dropped_links + self.links.len() as u64;
                let entry = self.pages.entry(Nodes::key(page)).or_insert(PageEntry { newest, stored: 0 });
                let back = (newest - std::mem::replace(&mut entry.newest, newest)) as u32;
                self.links.push_back(Link { page, chunk: serial, commit_at, patch_at, back });
            }
        }
        self.end = (position, chunk.len());
    }

    /// The position of a link's chunk.
    pub(super) fn position(&self, link: Link) -> usize {
        link.chunk.wrapping_sub(self.dropped_chunks) as usize
    }

    /// Forgets the chunks from a position on.
    pub(super) fn truncate(&mut self, position: usize) {
        if position == 0 {
            *self = Self::default();
        }
        while let Some(link) = self.links.back().copied().filter(|link| self.position(*link) >= position) {
            self.links.pop_back();
            if (1..=self.links.len()).contains(&(link.back as usize)) {
                self.pages.entry(Nodes::key(link.page)).and_modify(|entry| entry.newest -= u64::from(link.back));
            } else {
                self.pages.remove(&Nodes::key(link.page));
            }
        }
        self.end = self.end.min((position, 0));
    }

    /// Forgets the first chunk. The positions of the others fall by one.
    pub(super) fn drop_first_chunk(&mut self) {
        while let Some(link) = self.links.pop_front_if(|link| link.chunk == self.dropped_chunks) {
            if self.pages[&Nodes::key(link.page)].newest == self.dropped_links {
                self.pages.remove(&Nodes::key(link.page));
            }
            self.dropped_links += 1;
        }
        self.dropped_chunks = self.dropped_chunks.wrapping_add(1);
        self.end = self.end.0.checked_sub(1).map_or((0, 0), |position| (position, self.end.1));
        if self.links.capacity() > 4 * self.links.len() {
            self.links.shrink_to_fit();
            self.pages.shrink_to_fit();
        }
    }

    /// All links, the oldest first.
    pub(super) fn links(&self) -> impl Iterator<Item = Link> {
        self.links.iter().copied()
    }

    /// The links of a page, the newest first.
    pub(super) fn links_of(&self, page: u64) -> impl Iterator<Item = Link> {
        let newest = self.pages.get(&Nodes::key(page)).map(|entry| (entry.newest - self.dropped_links) as usize);
        let earlier = |at: &usize| at.checked_sub(self.links[*at].back as usize).filter(|earlier| earlier < at);
        std::iter::successors(newest, earlier).map(|at| self.links[at])
    }

    /// The version at which a page is known to be stored.
    pub(super) fn stored_version(&self, page: u64) -> TreeVersion {
        self.pages.get(&Nodes::key(page)).map_or(0, |entry| entry.stored)
    }

    pub(super) fn note_stored(&mut self, id: PageId) {
        self.pages.entry(Nodes::key(id.number)).and_modify(|entry| entry.stored = entry.stored.max(id.version));
    }
}

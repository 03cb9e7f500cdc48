//! Plans checkpoints: the writes after which a root needs less of its redo log.
//!
//! A *sharp* checkpoint writes every page that the log has changed. That suits a list, whose writes meet in few pages. If
//! writes are scattered, the log itself is stored, as segments. A checkpoint is then *fuzzy*, as in ARIES (Mohan et al.
//! 1992): it writes back only the pages of the oldest segments, each with all its later changes.

use std::collections::{BTreeMap, BTreeSet};

use super::patch::{self, Change, Commit, CommitWriter, Patch};
use super::redo_log::id_of_segment;
use super::root::{commits_of_segment, decode_page, encode_page, encode_segment};
use super::{PageError, PageId, RootId, Tree, TreeVersion};
use crate::mutation::{Mutation, mutated};
use crate::value::CollectionType;

/// Writes count as scattered if they have changed so many older pages, and have created at most as many.
const SCATTERED_PAGES_MIN: usize = 4;
/// At the log's limit, a checkpoint may write so many bytes of pages for each byte of new segments. Below the limit that
/// falls with this power of the log's length, so write-back sets in gradually.
const PAGE_BYTES_PER_LOG_BYTE: f64 = 64.0;
const PACE_SQUARINGS: usize = 4;
/// The pages that one checkpoint writes to drain a log.
const DRAINED_PAGES: usize = 2048;
/// A checkpoint may copy so many bytes of patches for each byte of new segments. That still shortens the log, although each
/// copy has a header of its own.
const COPIED_LOG_SHARE: usize = 4;
/// A sharp checkpoint ends a long log that has at most the bytes of so many leaves.
const SHARP_LEAVES: usize = 256;
/// A log that lacks a segment cannot be written back. Beyond so many times its limit, its tail stays in the root.
const UNLOADED_LIMITS: usize = 4;
/// A [`Progress`] keeps so many segments that a root has dropped, because that root may not be chosen.
const NOTED_SEGMENTS_MAX: usize = 256;

/// The caller stores the pages only once the root is chosen (rule P1): they overwrite pages that an older root needs.
#[derive(Debug)]
pub struct Checkpoint {
    /// The root. After [`Tree::checkpoint`] its version goes to [`Tree::trim_log`].
    pub root: RootId,
    /// All its pages have lower numbers.
    pub next_page: u64,
    /// The pages and segments to write.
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
    /// The page is not loaded. These commits have its patches, the newest first.
    Patches(CollectionType, Vec<u8>),
}

impl PageWrite {
    pub(super) fn whole(id: PageId, stored: Vec<u8>) -> Self {
        Self { id, content: Content::Whole(stored) }
    }

    /// Whether it deletes the page.
    #[must_use]
    pub fn frees(&self) -> bool {
        matches!(self.content, Content::Freed)
    }

    /// Whether it stores a segment of the redo log.
    #[must_use]
    pub fn is_segment(&self) -> bool {
        self.bytes().is_some_and(|stored| commits_of_segment(stored).is_ok())
    }

    /// The page's stored form; `None` if it is freed, or [`PageWrite::patch`] has yet to compute it.
    #[must_use]
    pub fn bytes(&self) -> Option<&[u8]> {
        if let Content::Whole(bytes) = &self.content { Some(bytes) } else { None }
    }

    /// Computes the stored form from an older copy, if that is still needed.
    pub fn patch(&mut self, stored: Option<&[u8]>) -> Result<(), PageError> {
        if let Content::Patches(of_type, commits) = &self.content {
            let patches = Commit::all_in(commits).flat_map(Commit::patches);
            let node = patch::replay(patches, stored.map(decode_page).transpose()?)?.ok_or(PageError::Behind)?;
            if node.version != self.id.version {
                return Err(PageError::StaleRoot);
            }
            self.content = Content::Whole(encode_page(*of_type, &node));
        }
        Ok(())
    }
}

/// How much of a long log a checkpoint writes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WriteBack {
    /// Nothing, until the log has twice its limit.
    Deferred,
    /// Enough to keep the log within its limit.
    Paced,
    /// A step towards a short log.
    Drain,
}

/// What checkpoints have achieved. It holds once a majority has their writes on stable storage (rule P2), for the root
/// of the last one and for all later roots.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    root: TreeVersion,
    /// All pages are stored as of this version.
    trimmed_to: TreeVersion,
    /// The newest segments that were stored, each with the version of its last commit.
    stored: BTreeSet<PageId>,
    /// By the numbers of segments.
    retired_below: u64,
    deleted_below: u64,
    /// The pages that were written back since a segment was last retired. The tree may be closed between two checkpoints.
    written: Vec<PageId>,
}

impl Progress {
    /// Adds that of a later checkpoint.
    pub fn add(&mut self, later: Self) {
        self.root = self.root.max(later.root);
        self.trimmed_to = self.trimmed_to.max(later.trimmed_to);
        self.stored.extend(later.stored);
        if later.retired_below > self.retired_below {
            self.written.clear();
        }
        self.retired_below = self.retired_below.max(later.retired_below);
        self.deleted_below = self.deleted_below.max(later.deleted_below);
        self.written.extend(later.written);
    }

    /// Whether it includes a segment of [`Tree::sealed_segments`].
    #[must_use]
    pub fn has_stored(&self, segment: PageId) -> bool {
        self.stored.contains(&segment)
    }

    /// Whether its checkpoint overwrites any page.
    #[must_use]
    pub fn overwrites_pages(&self) -> bool {
        self.is_sharp() || !self.written.is_empty()
    }

    /// Whether it stores all pages, so that its root needs no segment.
    #[must_use]
    pub fn is_sharp(&self) -> bool {
        self.trimmed_to > 0
    }

    /// Whether another checkpoint is needless, or would write older pages.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        other.root < self.root || other.root == self.trimmed_to && other.deleted_below <= self.deleted_below
    }
}

impl Tree {
    /// Lets the redo log grow to so many bytes. With 0, the default, it is short or becomes so.
    #[inline]
    pub fn limit_log(&mut self, bytes: usize) {
        self.log_bytes_max = bytes;
    }

    /// Notes how many more bytes of pages its cache would keep. The default is 0.
    #[inline]
    pub fn note_spare_memory(&mut self, bytes: usize) {
        self.spare_bytes = bytes;
    }

    /// A log that is longer than the loaded pages saves few writes, and would take their memory. After a restart or a
    /// failover few pages are loaded, so those that the log has changed count too, as far as memory has room for them.
    fn log_limit(&self) -> usize {
        // A split logs half a page, so pages that come and go cannot raise the limit faster than the log grows. Pages that
        // a large removal has freed count until their segment is retired.
        let changed_bytes = self.log.indexed_pages() * self.sizes.leaf / 2;
        self.log_bytes_max.min(changed_bytes.clamp(self.nodes.bytes, self.nodes.bytes.saturating_add(self.spare_bytes)))
    }

    /// Whether write-back has fallen so far behind that no further segment should be stored without it.
    #[must_use]
    pub fn is_log_overlong(&self) -> bool {
        self.log.bytes() >= 2 * self.log_limit()
    }

    /// The segments that the root holds, the newest first, each with the version of its last commit.
    pub fn sealed_segments(&self) -> impl Iterator<Item = PageId> {
        self.log.sealed().map(|(number, commits)| id_of_segment(number, commits))
    }

    /// The number of the redo log's newest segment, or 0.
    #[must_use]
    pub fn newest_segment(&self) -> u64 {
        self.log.newest_segment()
    }

    /// The bytes of the loaded segments above a number, or else of those that the root holds.
    #[must_use]
    pub fn segment_bytes_after(&self, number: Option<u64>) -> usize {
        number.map_or(self.log.sealed_bytes(), |number| self.log.bytes_after(number))
    }

    fn can_end_long_log(&self) -> bool {
        self.log.is_loaded() && self.log.bytes() <= SHARP_LEAVES * self.sizes.leaf
    }

    /// Makes the log's tail a segment, if it has so many bytes and a sharp checkpoint would cost more. The segment belongs
    /// to the last commit, so no root of that commit may have been encoded.
    pub fn seal_log(&mut self, bytes_min: usize) {
        assert!(!self.is_dirty(), "a segment holds whole commits");
        let is_scattered = || {
            let pages = self.log.by_page();
            let changed = pages.values().filter(|patches| patches[0].before().is_some()).count();
            changed >= SCATTERED_PAGES_MIN.max(pages.len() / 2)
        };
        let seals = match self.log.has_segments() {
            _ if self.log.tail_bytes() == 0 => false,
            false if self.log.root_bytes() < bytes_min => false,
            // A segment costs a write and a delete.
            true if self.log.tail_bytes() < 2 * bytes_min => false,
            true if self.log_bytes_max == 0 && self.log.is_loaded() => !self.can_end_long_log(),
            true => self.log.is_loaded() || self.log.bytes() < UNLOADED_LIMITS * self.log_bytes_max,
            false => self.of_type != CollectionType::List && self.log.bytes() < self.log_limit() / 2 && is_scattered(),
        };
        if seals {
            self.log.seal(&mut self.next_page);
            self.committed.next_page = self.next_page;
        }
    }

    /// The bytes that the later commits have added to the log, if the root still holds the first commit, and so needs no stored
    /// page. `None` also if the tree has had more than `commits_max`.
    #[inline]
    #[must_use]
    pub fn bytes_after_first_commit(&self, commits_max: u64) -> Option<usize> {
        let commits = |version: TreeVersion| (version >> 32) as u64;
        if commits(self.version) > commits_max || self.log.has_segments() {
            return None;
        }
        let first = self.oldest_patch().filter(|oldest| commits(*oldest) == 1)?;
        Some(self.log.commits_after(first).flat_map(Commit::patches).map(|patch| patch.root_bytes()).sum())
    }

    /// Whether the root holds a segment, or so many bytes that a sharp checkpoint would remove.
    #[must_use]
    pub fn is_checkpoint_due(&self, bytes_min: usize) -> bool {
        match self.log.has_segments() && (self.log_bytes_max > 0 || !self.can_end_long_log()) {
            true => self.log.sealed_bytes() > 0,
            false => self.log.root_bytes() >= bytes_min,
        }
    }

    /// The sharp checkpoint of this root. There are no uncommitted edits, and no segment is missing (asserted).
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        assert!(!self.is_dirty(), "pages hold only committed states");
        assert!(self.log.is_loaded(), "the log names the changed pages");
        let pages = self.log.by_page().into_values().map(|patches| self.write_of(patches.into_iter().rev()));
        Checkpoint { root: self.root_id(), next_page: self.next_page, pages: pages.collect() }
    }

    /// The writes of some [sealed segments](Tree::sealed_segments), and what they achieve. They overwrite nothing, and so need
    /// not wait for other checkpoints.
    pub fn plan_segments(&self, is_wanted: impl Fn(PageId) -> bool) -> (Checkpoint, Progress) {
        let (mut pages, mut progress) = (Vec::new(), Progress::default());
        for (id, (_, commits)) in self.sealed_segments().zip(self.log.sealed()).filter(|(id, _)| is_wanted(*id)) {
            pages.push(PageWrite { id, content: Content::Whole(encode_segment(self.of_type, id.version, commits)) });
            progress.stored.insert(id);
        }
        (Checkpoint { root: self.root_id(), next_page: self.next_page, pages }, progress)
    }

    /// The next write-back of this root's pages, and what it achieves. It keeps pace with the bytes of segments that were
    /// `appended` since the `earlier` ones. There are no uncommitted edits (asserted).
    pub fn plan_checkpoint(
        &mut self,
        write_back: WriteBack,
        appended: usize,
        earlier: &Progress,
    ) -> (Checkpoint, Progress) {
        assert!(!self.is_dirty(), "pages hold only committed states");
        let write_back = if self.log_bytes_max == 0 { WriteBack::Drain } else { write_back };
        let mut progress = Progress { root: self.version, ..Progress::default() };
        let mut pages = Vec::new();
        if !self.log.has_segments() || write_back == WriteBack::Drain && self.can_end_long_log() {
            pages = self.checkpoint().pages;
            progress.trimmed_to = self.version;
            // A tree that is opened again has not loaded these segments, and so cannot tell their versions.
            progress.retired_below = self.log.stored().last().map_or(0, |(number, _)| number + 1);
        } else if self.log.is_loaded() {
            self.log.update_index();
            if earlier.root <= self.version {
                earlier.written.iter().for_each(|id| self.log.note_page_stored(*id));
            }
            self.plan_write_back(write_back, appended, &mut pages, &mut progress);
        }
        // Only a chosen root shows that no later one needs a segment (rule L3).
        let is_early = mutated(Mutation::SegmentDeletedEarly);
        let retiring =
            self.log.stored().map(|(number, _)| number).take_while(|it| is_early && *it < progress.retired_below);
        for number in self.log.retired().chain(retiring) {
            pages.push(PageWrite { id: PageId { number, version: self.version }, content: Content::Freed });
        }
        progress.deleted_below = self.log.retired().next_back().map_or(0, |last| last + 1);
        (Checkpoint { root: self.root_id(), next_page: self.next_page, pages }, progress)
    }

    /// The number of pages that a checkpoint writes back if they are loaded, and the bytes of segments that it retires
    /// whatever they need.
    fn pace(&self, write_back: WriteBack, appended: usize) -> (usize, usize) {
        let (bytes, limit) = (self.log.bytes(), self.log_limit());
        match write_back {
            WriteBack::Drain => (DRAINED_PAGES, 2 * appended),
            WriteBack::Deferred if !self.is_log_overlong() => (0, 0),
            WriteBack::Paced if bytes < limit => {
                let share = (0..PACE_SQUARINGS).fold(bytes as f64 / limit as f64, |share, _| share * share);
                ((share * PAGE_BYTES_PER_LOG_BYTE * appended as f64) as usize / self.sizes.leaf, 0)
            }
            WriteBack::Deferred | WriteBack::Paced => {
                (0, if mutated(Mutation::LogWithoutLimit) { 0 } else { 2 * appended })
            }
        }
    }

    /// Adds the pages that the oldest segments need. A segment is retired when it needs no further one (rule L2).
    fn plan_write_back(
        &self,
        write_back: WriteBack,
        appended: usize,
        pages: &mut Vec<PageWrite>,
        progress: &mut Progress,
    ) {
        let (pages_max, mut due_bytes) = self.pace(write_back, appended);
        let (index, mut planned, mut retired_bytes) = (self.log.index(), BTreeSet::new(), 0);
        // A page that is not loaded takes a copy of all its patches. A cold node must not copy the whole log in one step.
        let mut copy_bytes_left = (COPIED_LOG_SHARE * appended).max(SHARP_LEAVES * self.sizes.leaf);
        let mut links = index.links().peekable();
        for (position, (number, bytes)) in self.log.stored().enumerate() {
            while let Some(link) = links.next_if(|link| index.position(*link) == position) {
                let (version, stored) = (self.log.version_at(link), index.stored_version(link.page));
                if stored >= version
                    || stored > 0 && mutated(Mutation::PageWrittenBackOnce)
                    || planned.contains(&link.page)
                {
                    continue;
                }
                let latest = self.log.patches_of(link.page).next().expect("the link is one");
                // The segment that frees a page deletes it.
                if latest.change == Change::Freed && (latest.id.version > version || mutated(Mutation::FreedPageStays))
                {
                    continue;
                }
                // Memory is short and pages are unloaded before their turn comes, so a shorter log would save their reads.
                if write_back == WriteBack::Paced
                    && self.spare_bytes < self.log.bytes()
                    && latest.change != Change::Freed
                    && self.page_in_memory(latest.id).is_none()
                {
                    due_bytes = 2 * appended;
                }
                if planned.len() >= pages_max && retired_bytes >= due_bytes
                    || copy_bytes_left == 0 && !planned.is_empty()
                {
                    return;
                }
                planned.insert(link.page);
                progress.written.push(latest.id);
                let write = self.write_of(self.log.patches_of(link.page));
                if let Content::Patches(_, commits) = &write.content {
                    copy_bytes_left = copy_bytes_left.saturating_sub(commits.len());
                }
                pages.push(write);
            }
            progress.retired_below = number + 1;
            retired_bytes += bytes.expect("the log is loaded");
        }
    }

    /// The write of a page with these patches, the newest first.
    fn write_of<'a>(&self, mut patches: impl Iterator<Item = Patch<'a>>) -> PageWrite {
        let latest = patches.next().expect("the log has changed the page");
        let content = match self.page_in_memory(latest.id) {
            _ if latest.change == Change::Freed => Content::Freed,
            Some(node) => Content::Whole(encode_page(self.of_type, node)),
            None => {
                let mut commits = Vec::new();
                for patch in std::iter::once(latest).chain(patches) {
                    CommitWriter::new(&mut commits, &mut 0, patch.id.version).copy(&patch);
                }
                Content::Patches(self.of_type, commits)
            }
        };
        PageWrite { id: latest.id, content }
    }

    /// Drops the patches that a checkpoint includes, once a majority has its pages on stable storage (rule P2).
    pub fn trim_log(&mut self, checkpoint_version: TreeVersion) {
        assert!(checkpoint_version <= self.version, "a checkpoint is of this root or an earlier one");
        self.log.trim(if mutated(Mutation::TrimBeyondCheckpoint) { self.version } else { checkpoint_version });
    }

    /// Shortens the log by what checkpoints have achieved. Their write-backs do not count for a root older than theirs.
    #[inline]
    pub fn note_progress(&mut self, progress: &mut Progress) {
        self.shorten_log(progress);
        while progress.stored.len() > NOTED_SEGMENTS_MAX
            && self
                .log
                .sealed()
                .last()
                .is_none_or(|(held, _)| progress.stored.first().is_some_and(|id| id.number < held))
        {
            progress.stored.pop_first();
        }
    }

    pub(super) fn shorten_log(&mut self, progress: &Progress) {
        self.log.note_stored(&progress.stored);
        if (1..=self.version).contains(&progress.root) {
            self.log.retire(progress.retired_below);
            self.trim_log(progress.trimmed_to);
            self.log.note_deleted(progress.deleted_below);
        }
    }

    /// The pages that the log has changed, each with whether it was freed.
    pub(super) fn logged_pages(&self) -> BTreeMap<u64, bool> {
        let patches = self.log.commits_after(0).flat_map(Commit::patches);
        patches.map(|patch| (patch.id.number, patch.change == Change::Freed)).collect()
    }
}

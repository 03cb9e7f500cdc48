//! The redo log of a tree: the commits that its stored pages may lack. A *short* log is all in the root. A *long* log keeps
//! its older commits in segments, which are immutable and are stored like pages.
//!
//! ```text
//!   retired: to be deleted │ stored: the root names them │ sealed: the root holds them │ tail
//!                          ▲ their pages are written back ▲ their writer stores them   ▲ a commit seals it
//! ```
//!
//! Several writers store segments in any order, so a stored one may follow a sealed one.
//!
//! Invariant: a page's patches form a chain, from a version that a majority has stored to the one that its pointer names.

mod encoding;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_base::bytes::Reader;

use super::log_index::{Link, LogIndex};
use super::node::Node;
use super::patch::{self, Change, Commit, CommitWriter, Patch};
use super::{PageError, PageId, TreeVersion};
use crate::DecodeError;
use crate::mutation::{Mutation, mutated};
pub(super) use encoding::LogBounds;

/// Segments take their page numbers in blocks that end at a multiple of this, so that a root names many in a few bytes.
const BLOCK: u64 = 64;

#[derive(Debug)]
struct Segment {
    number: u64,
    /// `None` until it is loaded.
    commits: Option<Vec<u8>>,
    /// The root holds it. Otherwise a majority has stored it.
    is_sealed: bool,
}

/// A segment as it is stored: with the version of its last commit.
pub(super) fn id_of_segment(number: u64, commits: &[u8]) -> PageId {
    PageId { number, version: Commit::all_in(commits).last().map_or(0, |last| last.version) }
}

#[derive(Debug, Default)]
pub(super) struct RedoLog {
    /// The numbers of the segments whose pages are written back, and which may still be stored.
    retired: VecDeque<u64>,
    /// Their numbers ascend, and are above the retired ones.
    segments: VecDeque<Segment>,
    /// The number of the next segment; 0 if that needs a new block.
    next_number: u64,
    tail: Vec<u8>,
    /// An estimate, which also holds for the form of a short log.
    tail_root_bytes: usize,
    unloaded: usize,
    /// The bytes of all loaded segments, and of those that the root holds.
    segment_bytes: usize,
    sealed_bytes: usize,
    index: LogIndex,
}

impl RedoLog {
    /// An estimate of the bytes that the root holds.
    pub(super) fn root_bytes(&self) -> usize {
        self.sealed_bytes + self.tail_root_bytes
    }

    pub(super) fn tail_bytes(&self) -> usize {
        self.tail.len()
    }

    pub(super) fn sealed_bytes(&self) -> usize {
        self.sealed_bytes
    }

    /// All bytes that are loaded.
    pub(super) fn bytes(&self) -> usize {
        self.segment_bytes + self.tail.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.segment_bytes + 2 * self.tail.len() + self.index.memory_bytes()
    }

    pub(super) fn has_segments(&self) -> bool {
        !self.segments.is_empty()
    }

    /// Whether only the format of a long log can hold it.
    pub(super) fn is_long(&self) -> bool {
        let is_recount = |patch: Patch<'_>| matches!(patch.change, Change::Recounted { .. });
        self.has_segments() || !self.retired.is_empty() || self.patches().any(is_recount)
    }

    pub(super) fn retired(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.retired.iter().copied()
    }

    /// The segments that the root holds, the newest first.
    pub(super) fn sealed(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let sealed = self.segments.range(self.first_sealed()..).rev().filter(|segment| segment.is_sealed);
        sealed.map(|segment| (segment.number, segment.commits.as_deref().expect("the root holds it")))
    }

    /// The position of the oldest sealed segment, or that behind all segments.
    #[inline]
    fn first_sealed(&self) -> usize {
        let (mut position, mut bytes) = (self.segments.len(), 0);
        while bytes < self.sealed_bytes {
            position -= 1;
            bytes += if self.segments[position].is_sealed { self.chunk(position).len() } else { 0 };
        }
        position
    }

    /// The segments before the first sealed one, the oldest first, each with its bytes if it is loaded.
    pub(super) fn stored(&self) -> impl Iterator<Item = (u64, Option<usize>)> {
        let stored = self.segments.iter().take_while(|segment| !segment.is_sealed);
        stored.map(|segment| (segment.number, segment.commits.as_ref().map(Vec::len)))
    }

    pub(super) fn stored_count(&self) -> usize {
        self.segments.len() - self.sealed().count()
    }

    pub(super) fn newest_segment(&self) -> u64 {
        self.segments.back().map_or(0, |newest| newest.number)
    }

    /// The bytes of the loaded segments above a number.
    pub(super) fn bytes_after(&self, number: u64) -> usize {
        let later = self.segments.iter().rev().take_while(|segment| segment.number > number);
        later.filter_map(|segment| segment.commits.as_ref()).map(Vec::len).sum()
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.unloaded == 0
    }

    /// The segments that are not loaded, the oldest first.
    pub(super) fn missing(&self) -> Vec<PageId> {
        let unloaded = self.segments.iter().rev().filter(|segment| segment.commits.is_none()).take(self.unloaded);
        let mut missing: Vec<_> = unloaded.map(|segment| PageId::of_segment(segment.number)).collect();
        missing.reverse();
        missing
    }

    /// The position of a segment that is not loaded.
    pub(super) fn position_of_missing(&self, number: u64) -> Option<usize> {
        let position = self.segments.binary_search_by_key(&number, |segment| segment.number).ok()?;
        self.segments[position].commits.is_none().then_some(position)
    }

    pub(super) fn load(&mut self, position: usize, commits: &[u8]) -> Result<(), DecodeError> {
        Commit::check_all(commits)?;
        let earlier = self.segments[position].commits.replace(commits.to_vec());
        assert!(earlier.is_none(), "it was missing");
        self.unloaded -= 1;
        self.segment_bytes += commits.len();
        self.index.truncate(position);
        Ok(())
    }

    /// Gives up the segments that are not loaded. The root may have gone back, so no number of its block is used again.
    pub(super) fn drop_missing(&mut self) {
        self.segments.retain(|segment| segment.commits.is_some());
        self.unloaded = 0;
        self.next_number = 0;
        self.index.truncate(0);
    }

    /// The commits of a segment, or of the tail behind the last one.
    fn chunk(&self, position: usize) -> &[u8] {
        self.segments.get(position).map_or(&self.tail, |segment| segment.commits.as_deref().unwrap_or_default())
    }

    /// The loaded commits after a version.
    pub(super) fn commits_after(&self, version: TreeVersion) -> impl Iterator<Item = Commit<'_>> {
        let begins_before = |at: &usize| Commit::all_in(self.chunk(*at)).next().is_some_and(|it| it.version <= version);
        let first = (0..=self.segments.len()).rev().find(begins_before).unwrap_or(0);
        let commits = (first..=self.segments.len()).flat_map(|at| Commit::all_in(self.chunk(at)));
        commits.filter(move |commit| commit.version > version)
    }

    fn patches(&self) -> impl Iterator<Item = Patch<'_>> {
        self.commits_after(0).flat_map(Commit::patches)
    }

    /// The patches of each page, the oldest first. It reads the whole log.
    pub(super) fn by_page(&self) -> BTreeMap<u64, Vec<Patch<'_>>> {
        let mut pages = BTreeMap::<_, Vec<_>>::new();
        self.patches().for_each(|patch| pages.entry(patch.id.number).or_default().push(patch));
        pages
    }

    /// The version of the oldest commit that the root holds.
    pub(super) fn oldest_in_root(&self) -> Option<TreeVersion> {
        let oldest = self.sealed().last().map_or(&self.tail[..], |(_, commits)| commits);
        Commit::all_in(oldest).next().map(|commit| commit.version)
    }

    pub(super) fn begin_commit(&mut self, version: TreeVersion) -> CommitWriter<'_> {
        CommitWriter::new(&mut self.tail, &mut self.tail_root_bytes, version)
    }

    /// Makes the tail a segment. It may take page numbers.
    pub(super) fn seal(&mut self, next_page: &mut u64) {
        let number = match self.next_number {
            0 => std::mem::replace(next_page, (*next_page + 1).next_multiple_of(BLOCK)),
            number => number,
        };
        self.next_number = if (number + 1).is_multiple_of(BLOCK) { 0 } else { number + 1 };
        let mut commits = std::mem::take(&mut self.tail);
        commits.shrink_to_fit();
        self.tail_root_bytes = 0;
        self.segment_bytes += commits.len();
        self.sealed_bytes += commits.len();
        self.segments.push_back(Segment { number, commits: Some(commits), is_sealed: true });
    }

    /// Takes the sealed segments that a majority has out of the root. A read may show a root that was not chosen, and has
    /// other commits under a stored segment's number (rule L4).
    #[inline]
    pub(super) fn note_stored(&mut self, stored: &BTreeSet<PageId>) {
        let first = self.first_sealed();
        for segment in self.segments.range_mut(first..).filter(|segment| segment.is_sealed) {
            let (number, commits) = (segment.number, segment.commits.as_deref().expect("the root holds it"));
            if stored.contains(&id_of_segment(number, commits))
                || mutated(Mutation::StoredByNumberAlone) && stored.iter().any(|id| id.number == number)
                || mutated(Mutation::StoredOutOfOrder) && stored.last().is_some_and(|id| id.number > number)
            {
                self.sealed_bytes -= commits.len();
                segment.is_sealed = false;
            }
        }
    }

    /// Drops the segments below a number, whose pages a majority has.
    pub(super) fn retire(&mut self, below: u64) {
        while let Some(Segment { number, commits, is_sealed }) =
            self.segments.pop_front_if(|segment| segment.number < below)
        {
            let bytes = commits.as_ref().map_or(0, Vec::len);
            self.unloaded -= usize::from(commits.is_none());
            self.segment_bytes -= bytes;
            self.sealed_bytes -= if is_sealed { bytes } else { 0 };
            self.retired.push_back(number);
            self.index.drop_first_chunk();
        }
    }

    /// Forgets the retired segments below a number, whose tombstones a majority has.
    pub(super) fn note_deleted(&mut self, below: u64) {
        self.retired.drain(..self.retired.partition_point(|number| *number < below));
    }

    /// Drops the commits up to a version. A segment stays until all its commits can go.
    pub(super) fn trim(&mut self, version: TreeVersion) {
        while let Some(Segment { number, commits, .. }) = self.segments.front() {
            match commits.as_ref().is_some_and(|commits| Commit::all_in(commits).all(|it| it.version <= version)) {
                true => self.retire(number + 1),
                false => return,
            }
        }
        let old = Commit::all_in(&self.tail).take_while(|commit| commit.version <= version).count();
        if old > 0 {
            let reader = &mut Reader::new(&self.tail);
            (0..old).for_each(|_| _ = Commit::read(reader));
            self.tail = reader.rest().to_vec();
            self.tail_root_bytes = self.patches().map(|patch| patch.root_bytes()).sum();
            self.index.truncate(0);
        }
    }

    /// Takes over what an earlier log of the same tree has loaded. Only stored segments are sure to be the same: a root that
    /// was not chosen may have sealed other commits under the same number.
    pub(super) fn inherit(&mut self, mut earlier: Self) {
        earlier.retire(self.segments.front().map_or(u64::MAX, |first| first.number));
        let is_stored = |other: &Segment| !other.is_sealed || mutated(Mutation::SealedSegmentTrusted);
        let is_same = |(own, other): &(&Segment, &Segment)| {
            own.number == other.number
                && if own.commits.is_some() { own.commits == other.commits } else { is_stored(other) }
        };
        let same = self.segments.iter().zip(&earlier.segments).take_while(is_same).count();
        let mut others = earlier.segments.into_iter().filter(is_stored).peekable();
        for segment in self.segments.iter_mut().filter(|segment| segment.commits.is_none()) {
            while others.next_if(|other| other.number < segment.number).is_some() {}
            segment.commits = others.next_if(|other| other.number == segment.number).and_then(|other| other.commits);
            self.unloaded -= usize::from(segment.commits.is_some());
            self.segment_bytes += segment.commits.as_ref().map_or(0, Vec::len);
        }
        self.index = earlier.index;
        self.index.truncate(same);
    }

    /// Prepares for lookups by page.
    pub(super) fn update_index(&mut self) {
        let mut index = std::mem::take(&mut self.index);
        (index.end().0..=self.segments.len()).for_each(|position| index.extend(position, self.chunk(position)));
        self.index = index;
    }

    pub(super) fn index(&self) -> &LogIndex {
        assert_eq!(self.index.end(), (self.segments.len(), self.tail.len()), "the index is up to date");
        &self.index
    }

    /// The number of pages that the indexed part of the log has changed.
    pub(super) fn indexed_pages(&self) -> usize {
        self.index.page_count()
    }

    pub(super) fn note_page_stored(&mut self, id: PageId) {
        self.index.note_stored(id);
    }

    pub(super) fn version_at(&self, link: Link) -> TreeVersion {
        link.version(self.chunk(self.index.position(link)))
    }

    /// The patches of a page, the newest first.
    pub(super) fn patches_of(&self, number: u64) -> impl Iterator<Item = Patch<'_>> {
        self.index().links_of(number).map(|link| link.patch(self.chunk(self.index.position(link))))
    }

    pub(super) fn latest_version(&self, number: u64) -> Option<TreeVersion> {
        self.index().links_of(number).next().map(|link| self.version_at(link))
    }

    /// The least version at which a majority has a page, by the pointer to it; `None` if the log has all of the page.
    pub(super) fn base_version(&self, id: PageId) -> Option<TreeVersion> {
        self.patches_of(id.number).last().map_or(Some(id.version), |oldest| oldest.before())
    }

    /// Applies as many patches to a copy of a page as fit it, up to a lost segment.
    pub(super) fn replay_to_gap(&self, number: u64, mut node: Option<Node>) -> Option<Node> {
        for patch in self.patches_of(number).collect::<Vec<_>>().into_iter().rev() {
            if let (Change::New { of_type, height }, None) = (patch.change, &node) {
                patch.apply(node.insert(Node::empty(of_type, height))).ok()?;
            } else if let Some(node) = node.as_mut().filter(|node| patch.follows(node.version)) {
                patch.apply(node).ok()?;
            }
        }
        node
    }

    /// Applies the patches that a copy of a page lacks.
    pub(super) fn replay(&self, number: u64, copy: Option<Node>) -> Result<Node, PageError> {
        patch::replay(self.patches_of(number), copy)?.ok_or(PageError::Behind)
    }
}

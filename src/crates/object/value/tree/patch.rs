//! Commits and their patches, as the redo log holds them. A patch names entries by position, not by byte, so it does not
//! depend on the encoding of pages (physiological logging, Gray and Reuter 1993).
//!
//! ```text
//! commit    version │ bytes u32 │ (page number │ change)…
//! change    0: freed │ 1, type u8, height u8, splices: new │ 2, version before, splices │ 3, version before, counts
//! splices   bytes │ (position │ entries removed │ entries added │ (bytes, label │ bytes, value)…)…
//! counts    bytes │ (position │ count)…         these pointers take the commit's version
//! ```
//!
//! Numbers are LEB128, and versions are as in `root`.
//!
//! Invariant: a commit names the previous version of every page that it changes, so no patch fits a stale copy.

use std::ops::Range;

use annulus_base::bytes::{Reader, put_bytes, put_varint};
use smallvec::SmallVec;

use super::node::Node;
use super::root::{put_version, read_type, read_version};
use super::{PageId, TreeVersion};
use crate::DecodeError;
use crate::mutation::{Mutation, mutated};
use crate::value::{CollectionType, Element};

/// An estimate of a patch's bytes in a root, beside its edits.
const PATCH_BYTES: usize = 24;

const FREED: u8 = 0;
const NEW: u8 = 1;
const SPLICED: u8 = 2;
const RECOUNTED: u8 = 3;

/// `added` entries from `start` on stand where the committed node had `removed`.
#[derive(Debug, Clone, Copy)]
struct ChangedRange {
    start: usize,
    removed: usize,
    added: usize,
}

/// The parts of a node that differ from its committed state. They ascend, and do not touch each other.
#[derive(Debug, Default, Clone)]
pub(super) struct ChangedRanges(SmallVec<[ChangedRange; 2]>);

impl ChangedRanges {
    /// Notes that `added` entries have replaced those at some positions.
    pub(super) fn note(&mut self, positions: Range<usize>, added: usize) {
        let is_last = self.0.last().is_none_or(|last| last.start + last.added < positions.start);
        if is_last && positions.len() + added > 0 {
            return self.0.push(ChangedRange { start: positions.start, removed: positions.len(), added });
        }
        let first = self.0.partition_point(|range| range.start + range.added < positions.start);
        let behind = self.0.partition_point(|range| range.start <= positions.end);
        let touched = &self.0[first..behind];
        let start = touched.first().map_or(positions.start, |range| range.start.min(positions.start));
        let end = touched.last().map_or(positions.end, |range| positions.end.max(range.start + range.added));
        let removed = touched.iter().fold(end - start, |removed, range| removed + range.removed - range.added);
        let merged = ChangedRange { start, removed, added: end - start - positions.len() + added };
        if added != positions.len() {
            self.0[behind..].iter_mut().for_each(|later| later.start = later.start + added - positions.len());
        }
        let mut kept = first;
        if merged.removed + merged.added > 0 {
            if first == behind {
                return self.0.insert(first, merged);
            }
            (self.0[first], kept) = (merged, first + 1);
        }
        if kept < behind {
            self.0.drain(kept..behind);
        }
    }

    pub(super) fn contains(&self, position: usize) -> bool {
        let next = self.0.partition_point(|range| range.start + range.added <= position);
        self.0.get(next).is_some_and(|range| range.start <= position)
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = usize> {
        self.0.iter().flat_map(|range| range.start..range.start + range.added)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Freed,
    New {
        of_type: CollectionType,
        height: u8,
    },
    Spliced {
        before: TreeVersion,
    },
    /// Only the versions and counts of some pointers have changed. A short log cannot hold it.
    Recounted {
        before: TreeVersion,
    },
}

/// The change of one page in one commit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Patch<'a> {
    pub(super) id: PageId,
    pub(super) change: Change,
    edits: &'a [u8],
}

impl<'a> Patch<'a> {
    /// Reads a page's number and its change.
    #[inline]
    pub(super) fn read(reader: &mut Reader<'a>, version: TreeVersion) -> Result<Self, DecodeError> {
        let number = reader.varint::<u64>()?;
        Self::read_change(reader, PageId { number, version })
    }

    #[inline]
    pub(super) fn read_change(reader: &mut Reader<'a>, id: PageId) -> Result<Self, DecodeError> {
        let change = match reader.u8()? {
            FREED => Change::Freed,
            NEW => Change::New { of_type: read_type(reader)?, height: reader.u8()? },
            SPLICED => Change::Spliced { before: read_version(reader)? },
            RECOUNTED => Change::Recounted { before: read_version(reader)? },
            _ => return Err(DecodeError::Field),
        };
        Ok(Self { id, change, edits: reader.bytes()? })
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.id.number);
        self.write_change(out);
    }

    #[inline]
    pub(super) fn write_change(&self, out: &mut Vec<u8>) {
        match self.change {
            Change::Freed => out.push(FREED),
            Change::New { of_type, height } => out.extend([NEW, of_type as u8, height]),
            Change::Spliced { before } => {
                out.push(SPLICED);
                put_version(out, before);
            }
            Change::Recounted { before } => {
                out.push(RECOUNTED);
                put_version(out, before);
            }
        }
        put_bytes(out, self.edits);
    }

    /// An estimate of its bytes in a root.
    #[inline]
    pub(super) fn root_bytes(&self) -> usize {
        PATCH_BYTES + self.edits.len()
    }

    /// The version to which it applies; `None` if it creates or frees its page.
    #[inline]
    pub(super) fn before(&self) -> Option<TreeVersion> {
        match self.change {
            Change::Spliced { before } | Change::Recounted { before } => Some(before),
            Change::Freed | Change::New { .. } => None,
        }
    }

    /// Whether it applies to a page of this version.
    #[inline]
    pub(super) fn follows(&self, version: TreeVersion) -> bool {
        let skips_patches = || version < self.id.version && mutated(Mutation::PatchIgnoresPredecessor);
        self.before().is_some_and(|before| before == version || skips_patches())
    }

    /// Changes a sound node into a sound node. After an error the node is of no use.
    pub(super) fn apply(&self, node: &mut Node) -> Result<(), DecodeError> {
        let reader = &mut Reader::new(self.edits);
        while !reader.rest().is_empty() {
            match self.change {
                Change::Recounted { .. } => self.recount(reader, node)?,
                _ => splice(reader, node)?,
            }
        }
        node.version = self.id.version;
        let has_pointers = || node.view().of_type() == CollectionType::List && !node.view().is_empty();
        if node.height == 0 || has_pointers() { Ok(()) } else { Err(DecodeError::Field) }
    }

    fn recount(&self, reader: &mut Reader<'_>, node: &mut Node) -> Result<(), DecodeError> {
        let (position, count) = (reader.varint::<usize>()?, reader.varint::<usize>()?);
        if node.height == 0 || position > node.last_child() || count >> 48 > 0 {
            return Err(DecodeError::Field);
        }
        node.set_pointer(position, PageId { version: self.id.version, ..node.pointer(position).id }, count);
        Ok(())
    }
}

fn splice(reader: &mut Reader<'_>, node: &mut Node) -> Result<(), DecodeError> {
    let (start, removed, added) = (reader.varint::<usize>()?, reader.varint::<usize>()?, reader.varint::<usize>()?);
    let new = read_elements(reader, added)?;
    let end = start.checked_add(removed).filter(|end| *end <= node.view().len());
    let end = end.filter(|_| new.iter().all(|element| node.takes(element)));
    node.splice(start..end.ok_or(DecodeError::Field)?, new.iter().copied());
    Ok(())
}

#[inline]
pub(super) fn write_elements<'e>(out: &mut Vec<u8>, elements: impl Iterator<Item = Element<'e>>) {
    for Element { label, value } in elements {
        put_bytes(out, label);
        put_bytes(out, value);
    }
}

#[inline]
pub(super) fn read_elements<'a>(
    reader: &mut Reader<'a>,
    count: usize,
) -> Result<SmallVec<[Element<'a>; 4]>, DecodeError> {
    let mut elements = SmallVec::new();
    for _ in 0..count {
        elements.push(Element { label: reader.bytes()?, value: reader.bytes()? });
    }
    Ok(elements)
}

/// The patches of one version.
#[derive(Debug, Clone, Copy)]
pub(super) struct Commit<'a> {
    pub(super) version: TreeVersion,
    pub(super) patches: &'a [u8],
}

impl<'a> Commit<'a> {
    #[inline]
    pub(super) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let (version, bytes) = (read_version(reader)?, reader.u32()?);
        Ok(Self { version, patches: reader.take(bytes as usize)? })
    }

    /// The commits in bytes that were checked.
    pub(super) fn all_in(commits: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(commits);
        std::iter::from_fn(move || Self::read(&mut reader).ok())
    }

    pub(super) fn patches(self) -> impl Iterator<Item = Patch<'a>> {
        let mut reader = Reader::new(self.patches);
        std::iter::from_fn(move || Patch::read(&mut reader, self.version).ok())
    }

    /// Checks commits that were read from storage, and estimates their bytes in a root.
    pub(super) fn check_all(commits: &[u8]) -> Result<usize, DecodeError> {
        let (reader, mut root_bytes) = (&mut Reader::new(commits), 0);
        while !reader.rest().is_empty() {
            let commit = Commit::read(reader)?;
            let patches = &mut Reader::new(commit.patches);
            while !patches.rest().is_empty() {
                let patch = Patch::read(patches, commit.version)?;
                if patch.id.number < super::FIRST_PAGE {
                    return Err(DecodeError::Field);
                }
                root_bytes += patch.root_bytes();
            }
        }
        Ok(root_bytes)
    }
}

/// Appends a commit when it is dropped, unless that has no patch.
pub(super) struct CommitWriter<'a> {
    out: &'a mut Vec<u8>,
    /// Sums up [`Patch::root_bytes`].
    root_bytes: &'a mut usize,
    version: TreeVersion,
    start: usize,
    patches_at: usize,
    edits: Vec<u8>,
}

impl<'a> CommitWriter<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>, root_bytes: &'a mut usize, version: TreeVersion) -> Self {
        let start = out.len();
        put_version(out, version);
        out.extend([0; 4]);
        Self { version, start, patches_at: out.len(), out, root_bytes, edits: Vec::new() }
    }

    pub(super) fn copy(&mut self, patch: &Patch<'_>) {
        patch.write(self.out);
        *self.root_bytes += patch.root_bytes();
    }

    /// Logs the changed entries of a page.
    pub(super) fn add(&mut self, number: u64, change: Change, node: &Node, changed: &ChangedRanges) {
        let edits = &mut self.edits;
        edits.clear();
        if let Change::Recounted { .. } = change {
            for position in changed.positions() {
                put_varint(edits, position as u64);
                put_varint(edits, node.pointer(position).count as u64);
            }
        } else {
            for &ChangedRange { start, removed, added } in &changed.0 {
                [start, removed, added].into_iter().for_each(|count| put_varint(edits, count as u64));
                if added > 0 {
                    write_elements(edits, node.view().range(start..start + added));
                }
            }
        }
        let patch = Patch { id: PageId { number, version: self.version }, change, edits };
        patch.write(self.out);
        *self.root_bytes += patch.root_bytes();
    }

    /// Notes that a page was freed. An earlier root's checkpoint may have stored it.
    pub(super) fn add_freed(&mut self, number: u64) {
        self.copy(&Patch { id: PageId { number, version: self.version }, change: Change::Freed, edits: &[] });
    }
}

impl Drop for CommitWriter<'_> {
    fn drop(&mut self) {
        match u32::try_from(self.out.len() - self.patches_at).expect("a value is below 4 GiB") {
            0 => self.out.truncate(self.start),
            bytes => self.out[self.patches_at - 4..self.patches_at].copy_from_slice(&bytes.to_le_bytes()),
        }
    }
}

/// Applies a page's patches, given newest first, to a copy of the page. A patch that creates the page needs none.
/// Returns `None` if the copy is too old for them. A copy that is as new as the newest patch stays as it is.
pub(super) fn replay<'a>(
    newest_first: impl Iterator<Item = Patch<'a>>,
    copy: Option<Node>,
) -> Result<Option<Node>, DecodeError> {
    let mut chain = SmallVec::<[Patch<'_>; 8]>::new();
    for patch in newest_first {
        if copy.as_ref().is_some_and(|copy| copy.version == patch.id.version) {
            break;
        }
        chain.push(patch);
    }
    let mut node = match (chain.last().map(|oldest| oldest.change), copy) {
        (Some(Change::New { of_type, height }), _) => Node::empty(of_type, height),
        (_, Some(copy)) => {
            chain.retain(|patch| patch.id.version > copy.version);
            copy
        }
        (_, None) => return Ok(None),
    };
    for patch in chain.iter().rev() {
        if !matches!(patch.change, Change::New { .. }) && !patch.follows(node.version) {
            return Ok(None);
        }
        patch.apply(&mut node)?;
    }
    Ok(Some(node))
}

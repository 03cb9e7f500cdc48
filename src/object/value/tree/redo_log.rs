//! The redo log of a root: for each page, the patches that its stored copies may lack. A patch names entries by position,
//! not by byte, so it does not depend on the encoding of pages (physiological logging, Gray and Reuter 1993).
//!
//! ```text
//! log      (page number │ count │ patch…)…
//! patch    version │ 0: freed │ 1, type u8, height u8, splices: new │ 2, version before, splices: changed
//! splices  bytes │ (position │ entries removed │ entries added │ (bytes, label │ bytes, value)…)…
//! ```
//!
//! Numbers are LEB128, and versions are as in `root`.
//!
//! Invariant: a page's patches form a chain, from the version of its last checkpoint to the one that its pointer names.

use std::collections::BTreeMap;
use std::ops::Range;

use annulus_base::bytes::{Reader, put_bytes, put_varint};
use smallvec::SmallVec;

use super::node::Node;
use super::root::{put_version, read_type, read_version};
use super::{PageError, PageId, TreeVersion};
use crate::DecodeError;
use crate::value::{CollectionMut, CollectionType, Element};

/// An estimate of a patch's bytes beside its splices.
const PATCH_BYTES: usize = 24;

/// `added` entries from `start` on stand where the committed node had `removed`.
#[derive(Debug, Clone, Copy)]
struct ChangedRange {
    start: usize,
    removed: usize,
    added: usize,
}

/// The parts of a node that differ from its committed state. They ascend, and do not touch each other.
#[derive(Debug, Default)]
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
        self.0[behind..].iter_mut().for_each(|later| later.start = later.start + added - positions.len());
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

#[derive(Debug, Clone, Copy)]
enum PatchKind {
    Freed,
    New { of_type: CollectionType, height: u8 },
    Changed { before: TreeVersion },
}

#[derive(Debug, Clone)]
struct Patch {
    version: TreeVersion,
    kind: PatchKind,
    splices: Vec<u8>,
}

impl Patch {
    fn bytes(&self) -> usize {
        PATCH_BYTES + self.splices.len()
    }

    fn apply(&self, node: &mut Node) -> Result<(), DecodeError> {
        let mut reader = Reader::new(&self.splices);
        while !reader.rest().is_empty() {
            let (start, removed, added) =
                (reader.varint::<usize>()?, reader.varint::<usize>()?, reader.varint::<usize>()?);
            let read = |_| Ok(Element { label: reader.bytes()?, value: reader.bytes()? });
            let new: SmallVec<[Element<'_>; 4]> = (0..added).map(read).collect::<Result<_, DecodeError>>()?;
            let view = node.view();
            let end = start.checked_add(removed).filter(|end| *end <= view.len());
            let end = end.filter(|_| new.iter().all(|element| element.fits(view.of_type())));
            CollectionMut::new(&mut node.packed).splice(start..end.ok_or(DecodeError::Field)?, new.iter().copied());
        }
        node.version = self.version;
        Ok(())
    }
}

/// The patches of each page, the oldest first.
#[derive(Debug, Default)]
pub(super) struct RedoLog {
    pages: BTreeMap<u64, SmallVec<[Patch; 1]>>,
    bytes: usize,
    /// It has no patch up to this version.
    trimmed_to: TreeVersion,
}

impl RedoLog {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The latest version of each page that it has changed, and whether the page was freed.
    pub(super) fn pages(&self) -> impl Iterator<Item = (PageId, bool)> {
        let latest = self.pages.iter().filter_map(|(number, patches)| Some((*number, patches.last()?)));
        latest.map(|(number, last)| (PageId { number, version: last.version }, matches!(last.kind, PatchKind::Freed)))
    }

    /// A log with the patches of one page.
    pub(super) fn of_page(&self, number: u64) -> Self {
        let mut log = Self::default();
        self.pages.get(&number).into_iter().flatten().for_each(|patch| log.push(number, patch.clone()));
        log
    }

    pub(super) fn oldest_version(&self) -> Option<TreeVersion> {
        self.pages.values().filter_map(|patches| Some(patches.first()?.version)).min()
    }

    /// The version at which a checkpoint has stored a page, by the pointer to it; `None` if the log has all of the page.
    pub(super) fn base_version(&self, id: PageId) -> Option<TreeVersion> {
        match self.pages.get(&id.number).and_then(|patches| patches.first()).map(|first| first.kind) {
            None => Some(id.version),
            Some(PatchKind::Changed { before }) => Some(before),
            Some(PatchKind::New { .. } | PatchKind::Freed) => None,
        }
    }

    pub(super) fn latest_version(&self, number: u64) -> Option<TreeVersion> {
        Some(self.pages.get(&number)?.last()?.version)
    }

    /// Logs the changes of a page since the version `before`, or since it was created.
    pub(super) fn add_patch(&mut self, number: u64, before: Option<TreeVersion>, node: &Node, changed: &ChangedRanges) {
        let (view, mut splices) = (node.view(), Vec::with_capacity(64));
        for &ChangedRange { start, removed, added } in &changed.0 {
            [start, removed, added].into_iter().for_each(|count| put_varint(&mut splices, count as u64));
            for Element { label, value } in view.range(start..start + added) {
                put_bytes(&mut splices, label);
                put_bytes(&mut splices, value);
            }
        }
        let new = PatchKind::New { of_type: view.of_type(), height: node.height };
        let kind = before.map_or(new, |before| PatchKind::Changed { before });
        self.push(number, Patch { version: node.version, kind, splices });
    }

    /// Replaces a page's patches by a note that it was freed. An earlier root's checkpoint may have stored it.
    pub(super) fn add_freed(&mut self, number: u64, version: TreeVersion) {
        self.bytes -= self.pages.remove(&number).iter().flatten().map(Patch::bytes).sum::<usize>();
        self.push(number, Patch { version, kind: PatchKind::Freed, splices: Vec::new() });
    }

    fn push(&mut self, number: u64, patch: Patch) {
        self.bytes += patch.bytes();
        self.pages.entry(number).or_default().push(patch);
    }

    /// Drops the patches up to a version.
    pub(super) fn trim(&mut self, version: TreeVersion) {
        if version <= self.trimmed_to {
            return;
        }
        self.trimmed_to = version;
        self.pages.retain(|_, patches| {
            let old = patches.partition_point(|patch| patch.version <= version);
            self.bytes -= patches.drain(..old).map(|patch| patch.bytes()).sum::<usize>();
            !patches.is_empty()
        });
    }

    /// Applies the patches that a stored copy of a page lacks.
    pub(super) fn replay(&self, number: u64, mut node: Option<Node>) -> Result<Node, PageError> {
        let patches = self.pages.get(&number).map_or(&[][..], |patches| patches);
        let is_new = patches.first().is_some_and(|first| matches!(first.kind, PatchKind::New { .. }));
        let stored_version = node.as_ref().filter(|_| !is_new).map(|node| node.version);
        for patch in patches.iter().filter(|patch| Some(patch.version) > stored_version) {
            let mut patched = match (patch.kind, node) {
                (PatchKind::New { of_type, height }, _) => Node::empty(of_type, height),
                (PatchKind::Changed { before }, Some(node)) if node.version == before => node,
                _ => return Err(PageError::Behind),
            };
            patch.apply(&mut patched)?;
            node = Some(patched);
        }
        Ok(node.ok_or(PageError::Behind)?.checked()?)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for (number, patches) in &self.pages {
            put_varint(out, *number);
            put_varint(out, patches.len() as u64);
            for patch in patches {
                put_version(out, patch.version);
                match patch.kind {
                    PatchKind::Freed => out.push(0),
                    PatchKind::New { of_type, height } => out.extend([1, of_type as u8, height]),
                    PatchKind::Changed { before } => {
                        out.push(2);
                        put_version(out, before);
                    }
                }
                put_bytes(out, &patch.splices);
            }
        }
    }

    pub(super) fn decode(mut reader: Reader<'_>) -> Result<Self, DecodeError> {
        let (mut log, reader) = (Self::default(), &mut reader);
        while !reader.rest().is_empty() {
            let number = reader.varint::<u64>()?;
            for _ in 0..reader.varint::<u64>()? {
                let version = read_version(reader)?;
                let kind = match reader.u8()? {
                    0 => PatchKind::Freed,
                    1 => PatchKind::New { of_type: read_type(reader)?, height: reader.u8()? },
                    2 => PatchKind::Changed { before: read_version(reader)? },
                    _ => return Err(DecodeError::Field),
                };
                log.push(number, Patch { version, kind, splices: reader.bytes()?.to_vec() });
            }
        }
        Ok(log)
    }
}

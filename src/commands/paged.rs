//! A large collection as commands see it: a tree of which only some pages are loaded.
//!
//! ```text
//! handler ─▶ Stop::Missing ─▶ the source loads pages from memory ─┬─ all are there ─▶ the handler runs again
//!                                                                 └─ NotLoaded: the executor fetches the others
//! ```
//!
//! Commands edit the tree in place, and several share one commit. A single edit fails before it changes anything. A
//! command with several edits first commits those of earlier commands, so that it can be rolled back alone.
//!
//! Invariant: a command that stops leaves the tree with the elements that it had before.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use annulus_base::random::SplitMix64;
use annulus_object::DecodeError;
use annulus_object::value::tree::{Missing, PageId, PageSizes, Progress, RootId, Tree, TreeId};
use annulus_object::value::{self, CollectionMut, CollectionType, Element, MapEditor};

use super::backup::PageDump;
use super::call::{ReplyWriter, Stop};
use super::draft::Change;
use super::elements::End;
use crate::node::shared::page_budget::{PageAccount, PageCharge};

/// The sizes that follow from the setting `page-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Paging {
    /// The unit of pages, of the redo log and of a command's steps.
    pub(crate) page_bytes: usize,
    /// Only the leaves that a sorted set's ranges read follow a `page-size` beyond the largest unit.
    sorted_set_leaf_bytes: usize,
}

impl Paging {
    /// A full redo log of 256 such units fits the least `proto-max-bulk-len`.
    const UNIT_BYTES_MAX: usize = 4096;

    #[inline]
    pub(crate) const fn new(page_size: usize) -> Self {
        let page_bytes = if page_size < Self::UNIT_BYTES_MAX { page_size } else { Self::UNIT_BYTES_MAX };
        Self { page_bytes, sorted_set_leaf_bytes: page_size }
    }

    pub(crate) fn sizes(self, of_type: CollectionType) -> PageSizes {
        let usual = PageSizes::of(of_type, self.page_bytes);
        if of_type == CollectionType::SortedSet {
            PageSizes { leaf: self.sorted_set_leaf_bytes, ..usual }
        } else {
            usual
        }
    }

    /// A packed collection that grows beyond this size becomes a tree. A tree takes less CPU from about 6 KiB on one node
    /// and 4 KiB on three, but more memory. No root is much shorter than the lower bound.
    pub(crate) fn packed_bytes_max(self) -> usize {
        (3 * self.page_bytes).max(128)
    }

    /// A transaction runs commands with so many arguments on a larger packed collection before it builds a tree.
    pub(super) fn packed_arguments_max(self) -> usize {
        self.page_bytes / 4
    }

    /// A redo log of this size is due for a checkpoint.
    pub(crate) fn checkpoint_bytes(self) -> usize {
        2 * self.page_bytes
    }

    /// With a longer redo log, commands that add elements wait for a checkpoint.
    pub(crate) fn log_bytes_max(self) -> usize {
        256 * self.page_bytes
    }

    /// A reply with more elements of a tree is written in steps.
    pub(crate) fn short_reply_max(self) -> usize {
        4 * self.reply_step()
    }

    /// The elements in each step of a long reply.
    pub(crate) fn reply_step(self) -> usize {
        (4 * self.page_bytes).min(4096)
    }
}

/// Decides which of a key's packed collections get pages when they are committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pagination {
    pub(crate) paging: Paging,
    /// The longest value that a record holds.
    pub(crate) root_bytes_max: usize,
    /// Hashes and sets have versions of their elements, and stay packed.
    pub(crate) merges: bool,
}

impl Pagination {
    /// The packed size up to which a collection is sure to get pages. Its first root has all elements in the redo log,
    /// those of a sorted set twice, and the names of fields that expire.
    pub(crate) fn pageable_bytes_max(self, of_type: CollectionType, has_field_expiries: bool) -> usize {
        match of_type {
            _ if self.merges && of_type.is_mergeable() => 0,
            _ if has_field_expiries || of_type == CollectionType::SortedSet => self.root_bytes_max / 5 * 2,
            _ => self.root_bytes_max / 5 * 4,
        }
    }

    /// The longest redo log that fits into a record. The root also needs room for receipts, and for removals until the next
    /// checkpoint.
    pub(crate) fn stored_log_bytes_max(self) -> usize {
        self.root_bytes_max - self.root_bytes_max / 32
    }

    /// The tree for a packed collection that has outgrown one record. `new_id` gives its id, and the seed of its versions.
    pub(crate) fn paginate(self, change: &Change, new_id: impl FnOnce() -> (TreeId, u64)) -> Option<Box<OpenTree>> {
        let new = change.collection().filter(|new| !(self.merges && new.of_type().is_mergeable()))?;
        if new.packed().len() <= self.paging.packed_bytes_max() || !may_have_grown(new) {
            return None;
        }
        let copies = 1 + usize::from(new.of_type() == CollectionType::SortedSet);
        let element_bytes: usize = new.iter().map(|element| element.label.len() + element.value.len()).sum();
        let expiring = new.field_expiries().zip(new.iter()).filter(|(expiry_ms, _)| *expiry_ms != 0);
        let index_bytes: usize = expiring.map(|(_, field)| field.label.len() + size_of::<f64>()).sum();
        let log_bytes_max = self.stored_log_bytes_max();
        if copies * element_bytes + index_bytes > log_bytes_max {
            return None;
        }
        let (id, seed) = new_id();
        let tree = Tree::from_packed(id, new, self.paging.sizes(new.of_type()));
        let mut open = Box::new(OpenTree::new(tree, self.paging, seed));
        open.commit();
        (open.tree.log_bytes() <= log_bytes_max).then_some(open)
    }

    /// Whether further commands should wait until the commit has given a packed collection its pages. A batch may grow as
    /// much as on a tree, so that a queue which is emptied at once needs none.
    pub(crate) fn is_due(self, change: &Change) -> bool {
        change.collection().is_some_and(|new| {
            let bytes_max = self.pageable_bytes_max(new.of_type(), new.expiry_summary().is_some());
            let sizes = self.paging.log_bytes_max() / 2..=bytes_max;
            sizes.contains(&new.packed().len()) && may_have_grown(new)
        })
    }
}

/// Refuses a write that adds too many bytes to a collection.
#[inline]
pub(super) fn check_growth(growth: usize, bytes_max: usize) -> Result<(), Stop> {
    if growth > bytes_max {
        let text = "(proto-max-bulk-len); nothing was changed: send fewer elements at once";
        return Err(format!("ERR one write adds at most {bytes_max} bytes to a collection {text}").into());
    }
    Ok(())
}

/// The pending entries of a stream count as no growth for a full node, and need pages all the same.
fn may_have_grown(new: value::Collection<'_>) -> bool {
    new.is_stream() || !value::only_removes(new.packed())
}

/// Appends one element to a reply.
pub(crate) type WriteElement = fn(&mut ReplyWriter<'_>, Element<'_>) -> Result<(), Stop>;

/// The elements that a reply still lacks. Their pages are loaded.
#[derive(Debug)]
pub(crate) struct LongReply {
    /// The reply so far.
    pub(crate) reply: Vec<u8>,
    pub(crate) ranks: Range<usize>,
    pub(crate) from: End,
    pub(crate) write: WriteElement,
    /// It skips the fields of a hash that have expired at this time.
    pub(crate) expired_at_ms: Option<u64>,
}

/// The reason why a command on a tree has stopped.
#[derive(Debug, Default)]
pub(crate) struct Obstacle {
    /// Pages that are not in this node's memory.
    pub(crate) missing: Vec<PageId>,
    /// Pages that the next commands will probably lack.
    pub(crate) prefetched: BTreeSet<PageId>,
    /// Ranks whose pages are too many to check in one step.
    pub(crate) unchecked: Range<usize>,
    /// The redo log needs a checkpoint first.
    pub(crate) is_log_full: bool,
    /// With `is_log_full`: a full node refuses the edit that waits.
    pub(crate) needs_room: bool,
    pub(crate) long_reply: Option<LongReply>,
    /// The command that lacks the pages, if it is a backup's.
    pub(crate) dump: Option<PageDump>,
}

impl Obstacle {
    pub(crate) fn is_none(&self) -> bool {
        self.missing.is_empty() && self.unchecked.is_empty() && !self.is_log_full && self.long_reply.is_none()
    }
}

/// Why a fetch has not found a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// A replica that has not answered may have it.
    Unreachable,
    /// No replica has it: the tree is torn.
    Lost,
    /// This version cannot decode it.
    Unreadable,
}

/// A tree that commands work on.
#[derive(Debug)]
pub(crate) struct OpenTree {
    pub(crate) tree: Tree,
    pub(crate) paging: Paging,
    pub(crate) obstacle: Obstacle,
    /// The pages that were fetched in vain for the waiting command.
    pub(crate) unavailable: BTreeMap<PageId, Unavailable>,
    /// The copies of the lost ones that have another version, by number.
    pub(crate) stale_copies: BTreeMap<u64, Vec<u8>>,
    /// With `never_waits`: the stored pages that were fetched, by number. Several commands then run again together, and
    /// a savepoint between them overwrites the loaded pages.
    pub(crate) copies: BTreeMap<u64, Vec<u8>>,
    /// A fetch has loaded the pages of these ranks of this root. The range is empty if it has failed, or is out of date.
    pub(crate) checked: Option<(RootId, Range<usize>)>,
    /// The reply that a fetch has completed for the waiting command.
    pub(crate) dumped: Option<(PageDump, Vec<u8>)>,
    /// Commands neither wait for a checkpoint nor reply in steps.
    pub(crate) never_waits: bool,
    /// With `never_waits`: an edit still waits if the log is overfull, and would outgrow this size.
    pub(crate) overfull_log_bytes_max: usize,
    /// A prefetched page was too large to keep, so no more are prefetched.
    pub(crate) has_large_pages: bool,
    /// The length of its root when that was last opened or encoded.
    pub(crate) root_bytes: usize,
    /// An estimate of the bytes that the uncommitted edits add to the redo log.
    added_bytes: usize,
    /// The generator for the random part of versions.
    random: SplitMix64,
    charge: Option<PageCharge>,
}

impl OpenTree {
    pub(crate) fn new(tree: Tree, paging: Paging, seed: u64) -> Self {
        let (obstacle, unavailable) = (Obstacle::default(), BTreeMap::new());
        Self {
            tree,
            paging,
            obstacle,
            unavailable,
            stale_copies: BTreeMap::new(),
            copies: BTreeMap::new(),
            checked: None,
            dumped: None,
            never_waits: false,
            overfull_log_bytes_max: usize::MAX,
            has_large_pages: false,
            root_bytes: 0,
            added_bytes: 0,
            random: SplitMix64::new(seed),
            charge: None,
        }
    }

    /// Counts all its memory against its core's page budget.
    #[inline]
    pub(crate) fn charge_to(&mut self, account: &Arc<PageAccount>) {
        self.charge.get_or_insert_with(|| PageCharge::new(account)).set(self.tree.memory_bytes());
    }

    #[inline]
    pub(crate) fn charged_bytes(&self) -> usize {
        self.charge.as_ref().map_or(0, PageCharge::bytes)
    }

    /// Its memory beyond the charge, which counts against the command that holds it.
    pub(crate) fn loaded_bytes(&self) -> usize {
        self.tree.memory_bytes().saturating_sub(self.charged_bytes())
    }

    /// Commits the edits, if there are any.
    pub(crate) fn commit(&mut self) {
        if self.tree.is_dirty() {
            self.commit_anyway();
        }
    }

    /// Makes a new version even without edits, as WATCH expects of a write.
    pub(crate) fn commit_anyway(&mut self) {
        self.tree.commit(self.random.bits() as u32);
        self.added_bytes = 0;
    }

    /// Drops the edits since the last commit.
    pub(crate) fn roll_back(&mut self) {
        self.tree.roll_back();
        self.added_bytes = 0;
    }

    /// Replaces the edits since the last commit by those of a tree with the same pages.
    pub(crate) fn take_edits_from(&mut self, other: &Self) {
        self.tree.take_edits_from(&other.tree);
        // It has copied whole pages, which count against the transaction's limits too.
        self.added_bytes = other.added_bytes.max(other.tree.edited_bytes());
    }

    /// Stops unless the pages of some ranks are loaded. A fetch checks a long range in steps. If the root changes meanwhile,
    /// the range is checked at once, so that writes through other nodes cannot starve the reader.
    pub(super) fn check_loaded(&mut self, ranks: Range<usize>) -> Result<(), Stop> {
        match &self.checked {
            _ if self.tree.has_all_ranks() => {}
            Some((root, checked)) if (*root, checked) == (self.tree.root_id(), &ranks) && !self.tree.is_dirty() => {}
            Some(_) => drop(self.tree.range(ranks.clone())?),
            None => {
                self.obstacle.unchecked = ranks;
                return Err(Stop::NotLoaded);
            }
        }
        if ranks.len() == self.tree.len() {
            self.tree.note_all_ranks();
        }
        Ok(())
    }

    /// Notes that pages may have been unloaded or replaced since a fetch checked them.
    pub(crate) fn distrust_check(&mut self) {
        self.checked.iter_mut().for_each(|(_, ranks)| *ranks = 0..0);
    }

    /// The segments of the redo log that are neither loaded nor lost. No page is supplied before them.
    pub(crate) fn wanted_segments(&self) -> Vec<PageId> {
        let mut segments = self.tree.missing_segments();
        segments.retain(|id| self.unavailable.get(id) != Some(&Unavailable::Lost));
        segments
    }

    #[inline]
    pub(crate) fn lacks_segments(&self) -> bool {
        !self.wanted_segments().is_empty()
    }

    /// Tries to supply some pages, and makes the others its obstacle.
    pub(crate) fn load_pages(&mut self, pages: &[PageId], mut supply: impl FnMut(&mut Self, PageId) -> bool) {
        let segments = self.wanted_segments();
        for &id in pages {
            if !segments.is_empty() || !supply(self, id) {
                self.obstacle.missing.push(id);
            }
        }
        self.obstacle.missing.extend(segments);
    }

    /// The same, where only the redo log is at hand.
    pub(crate) fn load_pages_from_log(&mut self, pages: &[PageId]) {
        self.load_pages(pages, |open, id| open.tree.supply(id, None).is_ok());
    }

    /// Moves to another root of its tree.
    pub(crate) fn reopen(&mut self, stored: &[u8], progress: &Progress) -> Result<(), DecodeError> {
        self.distrust_check();
        self.tree.reopen_after(stored, progress)?;
        // A later root has deleted that segment. The pages that were fetched without it are not lost.
        let missing = self.tree.missing_segments();
        if self.unavailable.keys().any(|id| id.is_segment() && missing.binary_search(id).is_err()) {
            self.unavailable.clear();
            self.stale_copies.clear();
        }
        Ok(())
    }

    /// Makes room in the redo log for an edit that adds `growth` bytes. The root must stay within `bytes_max`.
    #[inline]
    pub(super) fn reserve(&mut self, growth: usize, needs_room: bool, bytes_max: usize) -> Result<(), Stop> {
        // A sorted set has each member twice.
        let growth = growth << u8::from(self.tree.of_type() == CollectionType::SortedSet);
        check_growth(growth, bytes_max)?;
        // One transaction may fill the log, because no checkpoint can begin before it ends.
        let log_bytes = self.tree.log_bytes();
        let is_full = log_bytes > self.paging.log_bytes_max()
            || log_bytes + growth > bytes_max && self.tree.is_checkpoint_due(self.paging.checkpoint_bytes());
        if is_full && (!self.never_waits || self.would_outgrow_record(growth)) {
            self.obstacle.is_log_full = true;
            self.obstacle.needs_room = needs_room;
            return Err(Stop::NotLoaded);
        }
        self.added_bytes += growth;
        Ok(())
    }

    /// Whether the writers that have passed a full log have left no room for an edit.
    fn would_outgrow_record(&self, growth: usize) -> bool {
        let stored_bytes = self.root_bytes.min(self.tree.log_bytes());
        stored_bytes > self.paging.log_bytes_max()
            && stored_bytes + self.added_bytes + growth > self.overfull_log_bytes_max
    }

    /// The bytes that the uncommitted edits have added, also if they have removed them again.
    pub(super) fn added_bytes(&self) -> usize {
        self.added_bytes
    }

    /// Whether the root slows reads down, so that it is shortened even if no client writes.
    #[inline]
    pub(crate) fn has_large_root(&self) -> bool {
        self.tree.log_bytes() > 8 * self.paging.checkpoint_bytes()
    }

    /// Whether any writer should shorten the root, because additions soon have to wait.
    pub(crate) fn has_half_full_root(&self) -> bool {
        self.tree.log_bytes() >= self.paging.log_bytes_max() / 2
    }

    /// Whether further commands should wait for the next write of the root.
    pub(crate) fn has_large_edits(&self) -> bool {
        self.added_bytes > self.paging.log_bytes_max() / 2
    }
}

/// A collection that is being edited. An edit of a tree may lack pages, and has then changed nothing.
#[derive(Debug)]
pub(crate) enum Editor<'a> {
    Packed(CollectionMut<'a>),
    Paged(&'a mut Tree),
}

impl<'a> Editor<'a> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Packed(packed) => packed.view().len(),
            Self::Paged(tree) => tree.len(),
        }
    }

    #[inline]
    pub(super) fn has_field_expiries(&self) -> bool {
        match self {
            Self::Packed(packed) => packed.has_expiry_summary(),
            Self::Paged(tree) => tree.expiry_summary().is_some(),
        }
    }

    /// Inserts elements into a list.
    #[inline]
    pub(super) fn insert<'e>(
        &mut self,
        rank: usize,
        new: impl Iterator<Item = Element<'e>> + Clone,
    ) -> Result<(), Missing> {
        match self {
            Self::Packed(packed) => packed.splice(rank..rank, new),
            Self::Paged(tree) => tree.insert(rank, new)?,
        }
        Ok(())
    }

    /// Replaces an element of a list.
    pub(super) fn replace(&mut self, rank: usize, new: Element<'_>) -> Result<(), Missing> {
        match self {
            Self::Packed(packed) => packed.splice(rank..rank + 1, std::iter::once(new)),
            Self::Paged(tree) => tree.replace(rank, new)?,
        }
        Ok(())
    }

    #[inline]
    pub(super) fn remove_range(&mut self, ranks: Range<usize>) -> Result<(), Missing> {
        match self {
            Self::Packed(packed) => packed.remove_range(ranks),
            Self::Paged(tree) => tree.remove_range(ranks)?,
        }
        Ok(())
    }

    /// Removes the elements at ascending, distinct ranks.
    pub(super) fn remove_all(&mut self, ranks: &[usize]) -> Result<(), Missing> {
        match self {
            Self::Packed(packed) => packed.remove_all(ranks),
            Self::Paged(tree) => tree.remove_all(ranks)?,
        }
        Ok(())
    }

    #[inline]
    pub(super) fn by_label(self, count: usize) -> LabelEditor<'a> {
        match self {
            Self::Packed(packed) => LabelEditor::Packed(packed.by_label(count)),
            Self::Paged(tree) => LabelEditor::Paged(tree, Missing::default()),
        }
    }
}

/// Edits a hash, a set or a sorted set by label. It skips the edits that lack pages, so that one fetch serves them all.
#[derive(Debug)]
#[must_use = "`finish` tells whether all edits were made"]
pub(crate) enum LabelEditor<'a> {
    Packed(MapEditor<'a>),
    Paged(&'a mut Tree, Missing),
}

fn or_note<T: Default>(result: Result<T, Missing>, missing: &mut Missing) -> T {
    result.unwrap_or_else(|more| {
        missing.0.extend(more.0);
        T::default()
    })
}

impl LabelEditor<'_> {
    pub(super) fn get(&mut self, label: &[u8]) -> Option<Element<'_>> {
        match self {
            Self::Packed(map) => map.get(label),
            Self::Paged(tree, missing) => or_note(tree.get(label), missing),
        }
    }

    /// Adds an element, or replaces the one with its label. Returns whether the label is new.
    #[inline]
    pub(super) fn put(&mut self, element: Element<'_>) -> bool {
        match self {
            Self::Packed(map) => map.put(element),
            Self::Paged(tree, missing) => or_note(tree.put(element), missing),
        }
    }

    /// Returns whether the label was there.
    pub(super) fn remove(&mut self, label: &[u8]) -> bool {
        match self {
            Self::Packed(map) => map.remove(label),
            Self::Paged(tree, missing) => or_note(tree.remove(label), missing),
        }
    }

    #[inline]
    pub(super) fn finish(self) -> Result<(), Missing> {
        match self {
            Self::Paged(_, missing) if !missing.0.is_empty() => Missing::gather(std::iter::once(Err(missing))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::Clock;
    use annulus_object::value::field_expiry::Field;

    use super::*;
    use crate::commands::draft::NewValue;

    #[test]
    fn a_hash_with_field_expiries_gets_pages_up_to_its_limit() {
        let pagination = Pagination { paging: Paging::new(1024), root_bytes_max: 256 << 10, merges: false };
        let field = Field::new(b"v", 1).encode();
        let hash_of = |bytes: usize| {
            let labels: Vec<_> = (0..bytes / 84).map(|number| format!("{number:064}")).collect();
            let fields = labels.iter().map(|label| Element { label: label.as_bytes(), value: &field });
            let mut packed = value::pack(CollectionType::Hash, fields);
            value::CollectionMut::new(&mut packed).summarize_expiries(0);
            Change::Set { value: NewValue::Collection(packed), expires_at_ms: 1 }
        };
        let [fitting, larger] =
            [true, false].map(|it| hash_of(pagination.pageable_bytes_max(CollectionType::Hash, it)));
        assert!(pagination.paginate(&fitting, || (TreeId::new(Clock::ZERO.next(), 1), 1)).is_some());
        assert!(pagination.paginate(&larger, || panic!("a tree is built in vain")).is_none());
    }
}

//! A large collection as a counted B+tree (Comer 1979; Tatham's "Counted B-Trees") with a redo log. An operation costs
//! O(log n), by label, by score or by rank.
//!
//! ```text
//! root record:  top node ─┬─▶ inner page ─┬─▶ leaf page      each page is a record of its own
//!               redo log  └─▶ …           └─▶ …              a pointer has a page's number, version and element count
//!
//! edit ─▶ commit: patches join the log ─▶ write the root ─▶ checkpoint: write pages, or the log itself ─▶ a shorter root
//! ```
//!
//! A write stores only the root, so one Paxos round changes the whole tree atomically. Pages follow later. This module
//! does no I/O: an operation that needs a page fails with [`Missing`], and the caller [supplies](Tree::supply) it.
//!
//! A list is ordered by position. A hash or a set is ordered by a hash of the label, which is also the cursor of a scan.
//! A sorted set has two trees below one root: one like a hash, and one ordered by score.
//!
//! Invariant: a page is used only at the version that its pointer names (rule P3), so any replica's copy will do.

mod anchor;
mod bulk;
mod checkpoint;
mod copy;
mod duplicate;
mod edit;
mod eviction;
mod expiry_index;
mod log_index;
mod merge;
mod node;
mod order;
mod patch;
mod read;
mod read_limit;
mod redo_log;
mod root;
mod salvage;
mod stream;
#[cfg(test)]
mod tests;
mod undo;
mod walk;

use std::collections::{BTreeSet, VecDeque};

use super::field_expiry::ExpirySummary;
use super::{Collection, CollectionType, or_map};
use crate::mutation::{Mutation, mutated};
use crate::{Clock, DecodeError, KeyMap};
pub use anchor::{Anchor, InternalName};
pub use checkpoint::{Checkpoint, PageWrite, Progress, WriteBack};
pub use copy::{NodeContent, Selection};
use node::Node;
use order::Order;
pub use order::cursor_of;
use patch::{Change, ChangedRanges};
use read_limit::ReadLimit;
use redo_log::RedoLog;
pub use root::{RootHeader, RootId, describe_page, describe_segment, has_long_log, header_of_root, page_version};
pub(super) use root::{split_plain_page, summary_of_root, type_of_root};
pub use salvage::Salvaged;
use undo::{Savepoint, UndoLog};
pub use walk::{TreeWalk, VisitId};

/// The numbers below this one stand for the top nodes, which are stored in the root.
pub const FIRST_PAGE: u64 = 2;
/// The version of a node that was edited since the last commit.
const UNCOMMITTED: TreeVersion = (1 << 96) - 1;
/// After a commit, the list of dirty nodes keeps room for at most twice as many.
const KEPT_DIRTY_NODES_MAX: usize = 2048;

/// Identifies a commit: the number of commits before it, followed by 32 random bits. These tell a write that has failed
/// from the one that was chosen instead, so that a cached page of the first does not pass for one of the second.
pub type TreeVersion = u128;

/// One version of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageId {
    /// No two pages of a tree's committed history have the same number.
    pub number: u64,
    /// The commit that changed the page last.
    pub version: TreeVersion,
}

impl PageId {
    /// A segment of the redo log is written once, so its number suffices.
    fn of_segment(number: u64) -> Self {
        Self { number, version: 0 }
    }

    /// Whether it names a segment of the redo log, and no node.
    #[must_use]
    pub fn is_segment(self) -> bool {
        self.version == 0
    }
}

/// An operation needs these pages, and has changed nothing. With them it may find that it needs their children too.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Missing(pub Vec<PageId>);

impl Missing {
    /// The results of several reads, or the pages that any of them lack.
    pub fn collect<T>(results: impl Iterator<Item = Result<T, Self>>) -> Result<Vec<T>, Self> {
        let mut found = Vec::new();
        Self::gather(results.map(|result| result.map(|value| found.push(value))))?;
        Ok(found)
    }

    /// Fails with the pages that any of several operations lack.
    pub fn gather(results: impl Iterator<Item = Result<(), Self>>) -> Result<(), Self> {
        let mut pages: Vec<_> = results.filter_map(Result::err).flat_map(|missing| missing.0).collect();
        pages.sort_unstable();
        pages.dedup();
        if pages.is_empty() { Ok(()) } else { Err(Self(pages)) }
    }
}

/// Why a copy of a page cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageError {
    /// The copy is absent or too old. Another replica may have a better one, unless a later root has freed the page.
    Behind,
    /// The copy is newer than the root. The caller reads the root again.
    StaleRoot,
    /// The copy does not decode, or the log's patches do not fit it.
    Damaged(DecodeError),
}

impl From<DecodeError> for PageError {
    fn from(error: DecodeError) -> Self {
        Self::Damaged(error)
    }
}

/// The sizes, in bytes, beyond which nodes are split. They are no part of the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageSizes {
    /// A page with elements. It holds at least one, however large. A leaf in the order of labels has at most 4 KiB.
    pub leaf: usize,
    /// A page with pointers. A split leaves at least four in each part, however long their separators are.
    pub inner: usize,
    /// A top node, which every write stores.
    pub top: usize,
}

impl PageSizes {
    /// The sizes for a type, given the setting `page-size`. Writes of a list meet in its first and last page, so larger
    /// leaves cost it little, but each of its checkpoints stores inner pages. Other types store those seldom.
    #[must_use]
    pub fn of(of_type: CollectionType, page_bytes: usize) -> Self {
        match of_type {
            CollectionType::List => Self { leaf: 4 * page_bytes, inner: page_bytes / 2, top: page_bytes / 4 },
            _ => Self { leaf: page_bytes, inner: 2 * page_bytes, top: page_bytes / 4 },
        }
    }
}

/// Tells a tree from all others: the clock of its creation, and 64 random bits. The names of its pages include it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TreeId(pub u128);

impl TreeId {
    /// The id of a tree that is created at `birth`.
    #[must_use]
    pub fn new(birth: Clock, random: u64) -> Self {
        Self(u128::from(birth.raw()) << 64 | u128::from(random))
    }

    /// The dots of all its pages are above this clock.
    #[must_use]
    pub fn birth(self) -> Clock {
        Clock::from_raw((self.0 >> 64) as u64).unwrap_or(Clock::ZERO)
    }
}

/// A node that was created or edited since the last commit. It may have been freed since.
#[derive(Debug)]
struct DirtyNode {
    number: u64,
    /// Its committed version; `None` if it is new.
    before: Option<TreeVersion>,
    changed: ChangedRanges,
    /// Counts its edits, apart from changes of pointers in place. It saturates.
    splices: u8,
}

impl DirtyNode {
    #[inline]
    fn new(number: u64, before: Option<TreeVersion>) -> Self {
        Self { number, before, changed: ChangedRanges::default(), splices: 0 }
    }
}

/// Nodes by number.
#[derive(Debug, Default)]
struct Nodes {
    table: KeyMap<Node>,
    /// The numbers in the order in which the CLOCK hand reaches them. Some may have been removed since.
    order: VecDeque<u64>,
    /// How many of them are left in this revolution.
    ahead_of_hand: usize,
    bytes: usize,
}

impl Nodes {
    /// The table does not hash its keys.
    fn key(number: u64) -> u128 {
        number.wrapping_mul(0x9E37_79B9_7F4A_7C15).into()
    }

    fn get(&self, number: u64) -> Option<&Node> {
        self.table.get(&Self::key(number))
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut Node> {
        self.table.get_mut(&Self::key(number))
    }

    /// Edits a node in a way that may change its size.
    #[inline]
    fn resize<T>(&mut self, number: u64, edit: impl FnOnce(&mut Node) -> T) -> Option<T> {
        let node = self.table.get_mut(&Self::key(number))?;
        let (before, result) = (node.memory_bytes(), edit(node));
        self.bytes = self.bytes + node.memory_bytes() - before;
        Some(result)
    }

    fn insert(&mut self, number: u64, node: Node) {
        self.replace(number, node);
    }

    /// Inserts a node, and returns the one that had its number.
    fn replace(&mut self, number: u64, node: Node) -> Option<Node> {
        self.bytes += node.memory_bytes();
        let old = self.table.insert(Self::key(number), node);
        match &old {
            Some(old) => self.bytes -= old.memory_bytes(),
            None => self.order.push_back(number),
        }
        if old.is_none() && self.order.len() > 2 * self.table.len() + 16 {
            let mut seen = BTreeSet::new();
            self.order.retain(|number| self.table.contains_key(&Self::key(*number)) && seen.insert(*number));
        }
        old
    }

    fn remove(&mut self, number: u64) -> Option<Node> {
        self.table.remove(&Self::key(number)).inspect(|old| self.bytes -= old.memory_bytes())
    }
}

/// A root, the pages that were loaded for it, and the edits since its last commit.
#[derive(Debug)]
pub struct Tree {
    id: TreeId,
    of_type: CollectionType,
    is_stream: bool,
    sizes: PageSizes,
    version: TreeVersion,
    /// The number of elements below each top node.
    lengths: [usize; 2],
    /// The number of the next new page.
    next_page: u64,
    /// The summary of a hash with field expiries.
    expiries: Option<ExpirySummary>,
    committed: Savepoint,
    log: RedoLog,
    log_bytes_max: usize,
    /// See [`Tree::note_spare_memory`].
    spare_bytes: usize,
    /// The loaded pages have got the commits up to this version.
    applied: TreeVersion,
    /// The top nodes, and a cache of pages with the log and the edits applied.
    nodes: Nodes,
    dirty: Vec<DirtyNode>,
    freed: BTreeSet<u64>,
    /// A salvage has given up the segments that are not loaded, and the numbers of further ones.
    drops_missing_segments: bool,
    undo: UndoLog,
    has_all_ranks: bool,
    read_limit: ReadLimit,
}

impl Tree {
    /// A tree without nodes.
    fn new(id: TreeId, of_type: CollectionType, sizes: PageSizes, committed: Savepoint) -> Self {
        Self {
            id,
            of_type,
            is_stream: false,
            sizes,
            version: committed.version,
            lengths: [0; 2],
            next_page: committed.next_page,
            expiries: committed.expiries,
            committed,
            log: RedoLog::default(),
            log_bytes_max: 0,
            spare_bytes: 0,
            applied: committed.version,
            nodes: Nodes::default(),
            dirty: Vec::new(),
            freed: BTreeSet::new(),
            drops_missing_segments: false,
            undo: UndoLog::default(),
            has_all_ranks: false,
            read_limit: ReadLimit::default(),
        }
    }

    /// A tree with the elements of a packed collection. It has to be committed. Pages have no room for the versions of
    /// an observed-remove map, so the collection has none (asserted).
    #[must_use]
    pub fn from_packed(id: TreeId, collection: Collection<'_>, sizes: PageSizes) -> Self {
        assert!(!or_map::has_versions(&collection), "a removal would no longer find the versions that it names");
        let of_type = collection.of_type();
        let mut tree = Self {
            is_stream: collection.is_stream(),
            expiries: collection.expiry_summary(),
            has_all_ranks: true,
            ..Self::new(id, of_type, sizes, Savepoint { version: 0, next_page: FIRST_PAGE, expiries: None })
        };
        for &order in Order::all_of(of_type) {
            tree.nodes.insert(order.top(), Node::empty(order.leaf_type(of_type), 0));
            tree.fill(order, collection);
            // No state precedes the first commit, and the undo log has a copy of the whole collection.
            tree.undo = UndoLog::default();
        }
        if tree.expiries.is_some() {
            tree.fill_index(collection);
        }
        tree
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> TreeId {
        self.id
    }

    /// Its type.
    #[must_use]
    pub fn of_type(&self) -> CollectionType {
        self.of_type
    }

    /// The last commit.
    #[must_use]
    pub fn root_id(&self) -> RootId {
        RootId { tree: self.id, version: self.version }
    }

    /// The bytes of the redo log that the root holds.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        self.log.root_bytes()
    }

    /// Whether its root has the form with a long redo log.
    #[must_use]
    pub fn has_long_log(&self) -> bool {
        self.log.is_long()
    }

    /// The number of the redo log's segments that the root only names.
    #[must_use]
    pub fn stored_segments(&self) -> usize {
        self.log.stored_count()
    }

    /// The segments of the redo log that are not loaded, the oldest first. The caller [supplies](Tree::supply) them before
    /// any page, which may otherwise be [`PageError::Behind`].
    #[inline]
    #[must_use]
    pub fn missing_segments(&self) -> Vec<PageId> {
        if self.log.is_loaded() { Vec::new() } else { self.log.missing() }
    }

    /// The version of the oldest patch that the root holds. It rises when any writer ends a checkpoint.
    #[must_use]
    pub fn oldest_patch(&self) -> Option<TreeVersion> {
        self.log.oldest_in_root()
    }

    /// Whether [`Tree::range`] is known to lack no page. That lasts through edits, until a page is unloaded or the tree
    /// moves to another root.
    #[must_use]
    pub fn has_all_ranks(&self) -> bool {
        self.has_all_ranks
    }

    /// The caller has found the pages of all ranks loaded.
    pub fn note_all_ranks(&mut self) {
        // A rollback could bring back a page that was freed without being loaded.
        self.has_all_ranks |= !self.is_dirty();
    }

    /// An estimate of its memory.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let dirty_bytes = self.dirty.capacity() * size_of::<DirtyNode>();
        size_of::<Self>() + self.nodes.bytes + dirty_bytes + self.log.memory_bytes() + self.undo.memory_bytes()
    }

    /// The part of its memory that [`Tree::unload_pages`] can free.
    #[must_use]
    pub fn page_bytes(&self) -> usize {
        self.nodes.bytes
    }

    /// Whether it was edited since the last commit.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || !self.freed.is_empty()
    }

    /// Takes a stored copy of a [`Missing`] page. The caller tries `None` first: the log may hold all of the page, or the
    /// patches that a loaded copy lacks.
    pub fn supply(&mut self, id: PageId, stored: Option<&[u8]>) -> Result<(), PageError> {
        assert!(id.number >= FIRST_PAGE, "a top node is never missing");
        if id.is_segment() {
            return self.supply_segment(id.number, stored);
        }
        // Another command may have loaded or edited the page while this copy was fetched.
        if self.page(id).is_ok() || self.is_edited(id.number) {
            return Ok(());
        }
        self.log.update_index();
        if self.log.latest_version(id.number) > Some(id.version) {
            return Ok(());
        }
        let loaded = || self.nodes.get(id.number).filter(|node| node.version < id.version).cloned();
        let node = self.log.replay(id.number, stored.map(root::decode_page).transpose()?.or_else(loaded))?;
        match node.version.cmp(&id.version) {
            _ if mutated(Mutation::PageVersionUnchecked) => {}
            std::cmp::Ordering::Less => return Err(PageError::Behind),
            std::cmp::Ordering::Greater => return Err(PageError::StaleRoot),
            std::cmp::Ordering::Equal => {}
        }
        let replaced = self.nodes.replace(id.number, node.with_version(id.version));
        if replaced.is_some() {
            self.has_all_ranks = false;
            self.undo.forget_commits();
        }
        Ok(())
    }

    fn is_edited(&self, number: u64) -> bool {
        self.freed.contains(&number) || self.nodes.get(number).is_some_and(|node| node.dirty.is_some())
    }

    fn supply_segment(&mut self, number: u64, stored: Option<&[u8]>) -> Result<(), PageError> {
        if let Some(position) = self.log.position_of_missing(number) {
            self.log.load(position, &root::commits_of_segment(stored.ok_or(PageError::Behind)?)?)?;
            self.catch_up();
        }
        Ok(())
    }

    /// Applies the commits of other writers to the loaded pages, once the whole log is there.
    fn catch_up(&mut self) {
        if !self.log.is_loaded() || self.applied == self.version {
            return;
        }
        self.undo.forget_commits();
        let applied = std::mem::replace(&mut self.applied, self.version);
        for patch in self.log.commits_after(applied).flat_map(patch::Commit::patches) {
            let number = patch.id.number;
            let is_sound = match (patch.change, self.nodes.get(number)) {
                (_, Some(node)) if node.dirty.is_some() => true,
                (Change::Freed, _) => false,
                (Change::New { of_type, height }, None) if !self.freed.contains(&number) => {
                    let mut node = Node::empty(of_type, height);
                    patch.apply(&mut node).map(|()| self.nodes.insert(number, node)).is_ok()
                }
                (_, Some(node)) if patch.follows(node.version) => {
                    self.nodes.resize(number, |node| patch.apply(node)) == Some(Ok(()))
                }
                _ => true,
            };
            if !is_sound {
                self.nodes.remove(number);
            }
        }
    }

    /// Turns the edits into patches of the log. `random` becomes part of the new version.
    pub fn commit(&mut self, random: u32) {
        let version = ((self.version >> 32) + 1) << 32 | TreeVersion::from(random);
        assert!(version < UNCOMMITTED, "versions ascend");
        if std::mem::take(&mut self.drops_missing_segments) {
            self.log.drop_missing();
        }
        let may_recount = self.log.has_segments() && self.log_bytes_max > 0;
        let mut commit = self.log.begin_commit(version);
        let dirty_nodes = self.dirty.len();
        for DirtyNode { number, before, changed, splices } in self.dirty.drain(..) {
            let Some(node) = self.nodes.get_mut(number) else { continue };
            node.commit(changed.positions(), version);
            let change = match before {
                _ if number < FIRST_PAGE => continue,
                None => Change::New { of_type: node.view().of_type(), height: node.height },
                Some(before) if splices == 0 && may_recount => Change::Recounted { before },
                Some(before) => Change::Spliced { before },
            };
            commit.add(number, change, node, &changed);
        }
        // The next commit is probably about as large.
        self.dirty.shrink_to(2 * dirty_nodes.min(KEPT_DIRTY_NODES_MAX));
        std::mem::take(&mut self.freed).range(..self.committed.next_page).for_each(|number| commit.add_freed(*number));
        let savepoint = Savepoint { version, next_page: self.next_page, expiries: self.expiries };
        self.undo.commit(std::mem::replace(&mut self.committed, savepoint));
        if self.applied == self.version {
            self.applied = version;
        }
        self.version = version;
    }

    fn count_elements(&mut self) {
        self.lengths = [0, 1].map(|top| self.nodes.get(top).map_or(0, Node::count));
    }

    /// The trees below its root.
    fn orders(&self) -> &'static [Order] {
        if self.expiring_fields() > 0 { &[Order::Label, Order::Score] } else { Order::all_of(self.of_type) }
    }

    fn top(&self, order: Order) -> &Node {
        self.nodes.get(order.top()).expect("the root holds the top nodes")
    }

    /// A page that is loaded. This counts as no use of it.
    #[inline]
    fn page_in_memory(&self, id: PageId) -> Option<&Node> {
        self.nodes.get(id.number).filter(|node| node.version == id.version)
    }

    #[inline]
    fn page(&self, id: PageId) -> Result<&Node, Missing> {
        super::work::count_page_visit();
        let cached = self.nodes.get(id.number);
        let is_current = |node: &&Node| node.version == id.version || mutated(Mutation::CachedPageUnchecked);
        let node = cached.filter(is_current).ok_or_else(|| Missing(vec![id]))?;
        node.usage.note_use(node.height);
        Ok(node)
    }
}

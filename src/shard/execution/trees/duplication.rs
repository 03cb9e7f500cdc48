//! Stores a duplicate of a tree's pages in another key's partition, for RENAME, COPY and MOVE. A transaction holds the locks of both
//! keys meanwhile, and afterwards commits a root with the duplicate's id. Until then no root points to the new pages.
//!
//! ```text
//! the source's core: read a window of pages ─▶ the destination's core: write the anchor, then that window ─▶ the root
//!                              ▲                                                          │
//!                              └──────────────────────────────────────────────────────────┘
//! ```
//!
//! Each half is a job. Only one window is in memory at a time, whatever the size of the tree.
//!
//! Invariant: pages are written only while their anchor is renewed, so the sweeper frees those of a duplication that fails.

use annulus_engine::{Disk, Engine};
use annulus_object::value::tree::{Anchor, InternalName, PageId, PageWrite, TreeId, page_version};
use annulus_object::{Dot, Fullness};

use super::records::{DuplicateWrite, Readers, RecordRead, Requester, RootVersion, Update};
use super::sweeper::RENEWAL_US;
use super::verification::{object_in_memory, view_of};
use crate::commands::paged::{OpenTree, Unavailable};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::transaction::BatchMemory;
use crate::shard::jobs::{Concurrent, Receiver};

/// A window ends at so many pages, or at about so many bytes.
const WINDOW_PAGES_MAX: usize = 256;
const WINDOW_BYTES: usize = 1 << 20;
/// The most reads in flight.
const READS_MAX: usize = 32;
/// A window is in memory twice, as it was read and as it is written.
const WINDOW_COPIES: usize = 2;
/// A full node takes so many bytes of a batch's duplicates, so that it can still rename a queue (rule TX26).
const FULL_NODE_BYTES_MAX: usize = 40 << 20;

/// Why a duplication has ended early.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard::execution) enum DuplicationFailure {
    /// A page of the source was not found.
    Read(Unavailable),
    /// The anchor or a page was not stored.
    Write,
    /// The destination's node, or the quorum of its partition, has no room for further pages.
    Full(Fullness),
    /// A FLUSHALL or an eviction has removed one of the two trees.
    Removed,
    /// The batch has found no room for a window, and has noted that in its account.
    Memory,
    ShuttingDown,
}

/// The tree that a duplication writes.
#[derive(Debug, Clone, Copy)]
struct NewTree {
    id: TreeId,
    /// The seed of its versions.
    seed: u64,
    root: RootVersion,
    /// When the last write of its anchor began.
    anchored_us: Option<u64>,
}

/// The state of a duplication. It travels between the cores of the two keys.
pub(in crate::shard::execution) struct Duplication {
    pub(in crate::shard::execution) source: OwnedKey,
    pub(in crate::shard::execution) destination: OwnedKey,
    /// The source's tree, without uncommitted edits.
    original: Box<OpenTree>,
    memory: BatchMemory,
    /// `None` until the destination's core has chosen its id.
    new_tree: Option<NewTree>,
    /// The pages that are still to be read. The last one is next, so the walk goes depth-first and this list stays short.
    wanted: Vec<PageId>,
    window: Vec<PageWrite>,
    window_bytes: usize,
    /// The size of the largest page so far.
    page_bytes_max: usize,
    /// The bytes of its pages, and of the earlier duplicates of its batch.
    pub(in crate::shard::execution) written_bytes: usize,
    failure: Option<DuplicationFailure>,
}

/// Whether a FLUSHALL or an eviction has removed a tree's records (rule P7).
fn is_removed<D: Disk>(core: &Core, engine: &Engine<D>, partition: u16, tree: TreeId) -> bool {
    let is_flushed = !core.cluster.is_standalone() && tree.birth() <= core.cluster.view.dead;
    is_flushed || tree.birth() <= engine.eviction_horizon(partition)
}

impl Duplication {
    pub(in crate::shard::execution) fn new(
        source: OwnedKey,
        destination: OwnedKey,
        original: Box<OpenTree>,
        memory: BatchMemory,
    ) -> Self {
        Self {
            source,
            destination,
            wanted: original.tree.top_pages(),
            original,
            memory,
            new_tree: None,
            window: Vec::new(),
            window_bytes: 0,
            page_bytes_max: 0,
            written_bytes: 0,
            failure: None,
        }
    }

    pub(in crate::shard::execution) fn has_id(&self) -> bool {
        self.new_tree.is_some()
    }

    /// Takes the id of the new tree, and the seed of its versions. Its records are as old as that id says.
    pub(in crate::shard::execution) fn set_id(&mut self, core: &Core, (id, seed): (TreeId, u64)) {
        let compression = core.collections.compression.effort(&self.destination.name);
        let root = if core.cluster.is_standalone() {
            RootVersion { compression, ..RootVersion::default() }
        } else {
            RootVersion { birth: Some(Dot::of_change(id.birth(), core.now.unix_ms)), clock: id.birth(), compression }
        };
        self.new_tree = Some(NewTree { id, seed, root, anchored_us: None });
    }

    pub(in crate::shard::execution) fn fail(&mut self, failure: DuplicationFailure) {
        self.failure.get_or_insert(failure);
    }

    pub(in crate::shard::execution) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    pub(in crate::shard::execution) fn has_unread_pages(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Returns the source's tree, and its duplicate.
    pub(in crate::shard::execution) fn finish(self) -> (Box<OpenTree>, Result<Box<OpenTree>, DuplicationFailure>) {
        if let Some(failure) = self.failure {
            return (self.original, Err(failure));
        }
        assert!(self.wanted.is_empty() && self.window.is_empty(), "a root points only to stored pages");
        let NewTree { id, seed, anchored_us, .. } = self.new_tree();
        assert!(anchored_us.is_some(), "the sweeper finds a tree by its anchor");
        let duplicate = OpenTree::new(self.original.tree.duplicate(id), self.original.paging, seed);
        (self.original, Ok(Box::new(duplicate)))
    }

    fn new_tree(&self) -> NewTree {
        self.new_tree.expect("the destination's core has chosen the id")
    }

    /// Reads the next window. This runs on the source's core.
    pub(in crate::shard::execution) async fn read_window<D: Disk>(&mut self, io: &ExecutionIo<D>) {
        let Err(mut failure) = self.read_pages(io).await else { return };
        let owner = self.source.clone();
        let tree = self.original.tree.id();
        let is_lost = matches!(failure, DuplicationFailure::Read(Unavailable::Lost));
        let has_vanished = io.with(move |execution, core| {
            let has_vanished = is_removed(core, execution.engine(), owner.partition, tree);
            if is_lost && !has_vanished {
                execution.trees.audits.request(owner);
            }
            has_vanished
        });
        if has_vanished.await {
            failure = DuplicationFailure::Removed;
        }
        self.fail(failure);
    }

    async fn read_pages<D: Disk>(&mut self, io: &ExecutionIo<D>) -> Result<(), DuplicationFailure> {
        let mut reads = Concurrent::new();
        loop {
            while self.has_room_beside(reads.len())
                && let Some(id) = self.wanted.pop()
            {
                if let Some(key) = self.take_from_memory(io, id).await {
                    self.reserve(reads.len() + 1)?;
                    reads.push(await_page(id, key.clone(), io.read_record(key, Readers::One)));
                }
            }
            let Some((id, key, RecordRead { readers, object })) = reads.next().await else { return self.reserve(0) };
            if object.as_deref().is_some_and(|object| self.take_from_object(id, object)) {
                continue;
            }
            let Some(more) = readers.more() else {
                return Err(DuplicationFailure::Read(why_unavailable(readers, object.as_deref())));
            };
            reads.push(await_page(id, key.clone(), io.read_record(key, more)));
        }
    }

    /// Whether the window takes another page, while so many reads are in flight.
    fn has_room_beside(&self, reads: usize) -> bool {
        // The tiny pages of tests need several windows too.
        let pages_max = WINDOW_PAGES_MAX.min(2 * self.original.paging.page_bytes);
        // A node that is no replica learns the size of the pages only from those that it has read.
        let reads_max = READS_MAX.min(1 + self.window.len());
        reads < reads_max
            && self.window.len() + reads < pages_max
            && self.window_bytes + reads * self.page_bytes_max < WINDOW_BYTES
    }

    /// Reserves the memory of the window, and of so many reads.
    fn reserve(&self, reads: usize) -> Result<(), DuplicationFailure> {
        let bytes = WINDOW_COPIES * (self.window_bytes + reads * self.page_bytes_max);
        if self.memory.try_add_pages(self.destination.hash, bytes) { Ok(()) } else { Err(DuplicationFailure::Memory) }
    }

    /// Adds a page to the window if this core has it in memory. Otherwise it returns the key that has to be read.
    async fn take_from_memory<D: Disk>(&mut self, io: &ExecutionIo<D>, id: PageId) -> Option<OwnedKey> {
        if self.take(id, None) {
            return None;
        }
        let name = InternalName::Page(self.original.tree.id(), id.number).encode();
        let key = OwnedKey::in_partition(&name, self.source.partition, &io.view().hash_key);
        let found = io.engine(move |engine| {
            let stored_bytes = engine.describe(&key.borrow(), 0).map_or(0, |page| page.record_bytes);
            (object_in_memory(engine, &key.borrow()), stored_bytes, key)
        });
        let (object, stored_bytes, key) = found.await;
        self.page_bytes_max = self.page_bytes_max.max(stored_bytes);
        if object.is_some_and(|object| self.take_from_object(id, &object)) { None } else { Some(key) }
    }

    /// Adds a page to the window if one of a record's values fits it. Any copy of the right version will do (rule P3).
    fn take_from_object(&mut self, id: PageId, object: &[u8]) -> bool {
        copies_in(object).any(|copy| self.take(id, Some(copy)))
    }

    fn take(&mut self, id: PageId, stored: Option<&[u8]>) -> bool {
        let Ok(page) = self.original.tree.duplicate_page(id, stored, &mut self.wanted) else { return false };
        let bytes = page.bytes().map_or(0, <[u8]>::len);
        self.window_bytes += bytes;
        self.page_bytes_max = self.page_bytes_max.max(bytes);
        self.window.push(page);
        true
    }

    /// Writes the window to stable storage. This runs on the destination's core.
    pub(in crate::shard::execution) async fn write_window<D: Disk>(&mut self, io: &ExecutionIo<D>) {
        self.keep_anchor(io).await;
        self.check_removal(io).await;
        if self.has_failed() {
            return;
        }
        self.written_bytes += std::mem::take(&mut self.window_bytes);
        let NewTree { id, root, .. } = self.new_tree();
        let mut writes = Vec::with_capacity(self.window.len());
        for page in std::mem::take(&mut self.window) {
            writes.push(self.write(io, InternalName::Page(id, page.id.number), Update::Page(page, root)));
        }
        for mut write in writes {
            let written = loop {
                match io.until(self.renewal_us(), &mut write).await {
                    Some(written) => break written,
                    None => self.keep_anchor(io).await,
                }
            };
            self.on_written(written);
        }
        self.keep_anchor(io).await;
    }

    async fn check_removal<D: Disk>(&mut self, io: &ExecutionIo<D>) {
        let partition = self.destination.partition;
        let tree = self.new_tree().id;
        if io.with(move |execution, core| is_removed(core, execution.engine(), partition, tree)).await {
            self.failure = Some(DuplicationFailure::Removed);
        }
    }

    /// The time at which the anchor has to be written.
    fn renewal_us(&self) -> u64 {
        self.new_tree().anchored_us.map_or(0, |anchored_us| anchored_us + RENEWAL_US / 2)
    }

    /// Writes the anchor if that is due (rule P5). The sweeper may pass the tree once the destination's lock is lost.
    async fn keep_anchor<D: Disk>(&mut self, io: &ExecutionIo<D>) {
        let now_us = io.view().now_us();
        if now_us < self.renewal_us() {
            return;
        }
        let new_tree = NewTree { anchored_us: Some(now_us), ..self.new_tree() };
        self.new_tree = Some(new_tree);
        // A checkpoint raises a ceiling to the next power of two, and then finds this one high enough.
        let ceiling = self.original.tree.page_ceiling().next_power_of_two();
        let anchor = Anchor { owner: self.destination.name.to_vec(), ceiling };
        let update = Update::Anchor { anchor, root: new_tree.root, renews: true };
        let written = self.write(io, InternalName::Anchor(new_tree.id), update).await;
        self.on_written(written);
    }

    fn write<D: Disk>(&self, io: &ExecutionIo<D>, name: InternalName, update: Update) -> Receiver<DuplicateWrite> {
        let key = OwnedKey::in_partition(&name.encode(), self.destination.partition, &io.view().hash_key);
        io.request(move |execution, core, job| {
            core.counts.add(Metric::PagesWritten, matches!(update, Update::Page(..)).into());
            execution.trees.records.write(key, update, Requester::Duplication { job, quorum_fullness: None });
        })
    }

    fn on_written(&mut self, DuplicateWrite { is_stored, fullness }: DuplicateWrite) {
        match fullness {
            Some(fullness) if !is_stored || self.written_bytes > FULL_NODE_BYTES_MAX => {
                self.fail(DuplicationFailure::Full(fullness));
            }
            None if !is_stored => self.fail(DuplicationFailure::Write),
            _ => {}
        }
    }
}

async fn await_page(id: PageId, key: OwnedKey, read: Receiver<RecordRead>) -> (PageId, OwnedKey, RecordRead) {
    (id, key, read.await)
}

/// The values of a page's record.
fn copies_in(object: &[u8]) -> impl Iterator<Item = &[u8]> {
    view_of(object).into_iter().flat_map(|view| view.siblings()).filter_map(|sibling| sibling.value)
}

/// Why the last read of a page has found no copy that fits.
fn why_unavailable(readers: Readers, object: Option<&[u8]>) -> Unavailable {
    match object {
        Some(object) if copies_in(object).any(|copy| page_version(copy).is_none()) => Unavailable::Unreadable,
        Some(_) if readers == Readers::All => Unavailable::Lost,
        _ => Unavailable::Unreachable,
    }
}

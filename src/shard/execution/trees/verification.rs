//! Verifies one tree: finds a copy of each page of a current root. It takes no promise. An audit prefers this core's
//! copies. A snapshot reads each record from a majority, and adds those that the cut lacks.
//!
//! A *pass* reads the owner, its pages and its anchor. It is repeated if a checkpoint has overtaken it or a read has
//! failed, and then skips the pages that were found.
//!
//! Invariant: a root is added last. It was read from a majority after the cut, and after every added page that it does not
//! need.

use std::rc::Rc;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Disk, Engine, Key, ObjectFound, Versions};
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::value::tree::{InternalName, TreeWalk, VisitId};
use annulus_object::{ObjectView, value};

use super::fetch::WINDOW_BYTES;
use super::records::{Readers, RecordRead};
use crate::commands::read_object::{ReadObject, without_removed};
use crate::node::Phase;
use crate::shard::core::Core;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::jobs::Concurrent;

/// The most trees that are verified at a time for one purpose.
pub(in crate::shard::execution) const RUNNING_MAX: usize = 4;
/// The most reads in flight, of all verifications together.
const WINDOW: usize = 64;
/// The most passes in which a read fails, and the pause after each.
const FAILURES_MAX: u32 = 8;
const FAILURE_PAUSE_US: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard::execution) enum Purpose {
    Snapshot,
    Audit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard::execution) enum Verdict {
    /// Also if the owner has no tree.
    Whole,
    /// No replica has some page.
    Torn,
    /// A record cannot be read.
    Unreachable,
    /// Checkpoints have overtaken every pass.
    Outpaced,
}

/// The reason why a pass has ended early.
enum Stop {
    Overtaken,
    ReadFailed,
    /// No later pass would get further.
    Unreachable,
}

pub(in crate::shard::execution) struct Verification<'a, D: Disk> {
    io: &'a ExecutionIo<D>,
    purpose: Purpose,
    owner: OwnedKey,
    walk: Option<TreeWalk>,
    has_added: bool,
    failures: u32,
    /// Each verification of the core holds a clone, and `Trees` holds one more.
    running: Rc<()>,
}

impl<'a, D: Disk> Verification<'a, D> {
    /// It skips the pages that an earlier `walk` has found.
    pub(in crate::shard::execution) async fn new(
        io: &'a ExecutionIo<D>,
        purpose: Purpose,
        owner: OwnedKey,
        walk: Option<TreeWalk>,
    ) -> Self {
        let running = io.with(|execution, _| Rc::clone(&execution.trees.verifications)).await;
        Self { io, purpose, owner, walk, has_added: false, failures: 0, running }
    }

    /// Whether it has added a record to the snapshot.
    pub(in crate::shard::execution) fn has_added(&self) -> bool {
        self.has_added
    }

    pub(super) fn into_walk(self) -> Option<TreeWalk> {
        self.walk
    }

    /// Makes passes until one succeeds, or checkpoints have overtaken `passes` of them.
    pub(in crate::shard::execution) async fn run(&mut self, mut passes: u32) -> Verdict {
        while passes > 0 {
            match self.pass().await {
                Ok(()) if self.is_torn() => return Verdict::Torn,
                Ok(()) => return Verdict::Whole,
                Err(Stop::Overtaken) => passes -= 1,
                Err(Stop::ReadFailed) if self.failures + 1 < FAILURES_MAX => {
                    self.failures += 1;
                    self.io.sleep(FAILURE_PAUSE_US).await;
                }
                Err(Stop::ReadFailed | Stop::Unreachable) => return Verdict::Unreachable,
            }
        }
        Verdict::Outpaced
    }

    async fn pass(&mut self) -> Result<(), Stop> {
        let owner = self.owner.clone();
        let read = self.read_majority(&owner).await?;
        let newest =
            self.io.with(move |execution, core| newest_roots(core, execution.engine_mut(), &owner.borrow(), read));
        let (object, roots) = newest.await;
        if roots.is_empty() {
            self.walk = None;
        }
        for root in roots {
            self.walk = Some(TreeWalk::begin(&root, self.walk.take()).map_err(|_| Stop::Unreachable)?);
            self.read_pages().await?;
            if !self.walk().is_final() {
                return Err(Stop::Overtaken);
            }
            // The added pages may be above the ceiling that the cut has, or of a new tree (rule P5).
            let tree = self.walk().tree();
            let key = self.key_of(InternalName::Anchor(tree));
            let anchor = self.read_majority(&key).await?;
            self.add(key, anchor).await?;
            if self.is_torn() {
                break;
            }
        }
        if mutated(Mutation::SnapshotLacksRoot) { Ok(()) } else { self.add(self.owner.clone(), object).await }
    }

    async fn read_majority(&self, key: &OwnedKey) -> Result<Vec<u8>, Stop> {
        if !self.io.view().cluster.has_complete_majority(key.partition) {
            return Err(Stop::Unreachable);
        }
        self.io.read_record(key.clone(), Readers::Majority).await.object.ok_or(Stop::ReadFailed)
    }

    /// Looks for all pages that the walk wants.
    async fn read_pages(&mut self) -> Result<(), Stop> {
        let trusts_own_pages = self.purpose == Purpose::Audit || mutated(Mutation::SnapshotTrustsOwnPages);
        let first_readers = if trusts_own_pages { Readers::Memory } else { Readers::Majority };
        let mut reads = Concurrent::new();
        let mut page_bytes_max = 0;
        loop {
            let window = WINDOW / (Rc::strong_count(&self.running) - 1);
            while reads.len() < window
                && reads.len() * page_bytes_max <= WINDOW_BYTES
                && let Some((page, name)) = self.walk().next_page()
            {
                let key = self.key_of(name);
                page_bytes_max = page_bytes_max.max(self.prepare_read(&key).await?);
                if !self.walk().offer(page, None) {
                    reads.push(read_page(self.io, page, key, first_readers));
                }
            }
            let Some((page, key, read)) = reads.next().await else { return Ok(()) };
            if let Some(more) = self.offer(page, &key, read).await? {
                reads.push(read_page(self.io, page, key, more));
            }
        }
    }

    /// Waits until a further page may be read, and returns the size of this core's copy.
    async fn prepare_read(&self, key: &OwnedKey) -> Result<usize, Stop> {
        match self.purpose {
            Purpose::Snapshot => {
                while !self.io.engine(|engine| engine.snapshot_takes_objects()).await {
                    self.io.pause().await;
                }
            }
            Purpose::Audit if self.io.view().node.phase() != Phase::Ready => return Err(Stop::Unreachable),
            Purpose::Audit => {}
        }
        let key = key.clone();
        Ok(self.io.engine(move |engine| engine.describe(&key.borrow(), 0).map_or(0, |page| page.record_bytes)).await)
    }

    /// Offers a page's copies to the walk. If none fits, it returns the replicas to ask next.
    async fn offer(&mut self, page: VisitId, key: &OwnedKey, read: RecordRead) -> Result<Option<Readers>, Stop> {
        let RecordRead { readers, object } = read;
        let walk = self.walk();
        let Some(object) = object else { return readers.more().map(Some).ok_or(Stop::ReadFailed) };
        let has_fitting_copy = view_of(&object)
            .is_some_and(|view| view.siblings().filter_map(|it| it.value).any(|copy| walk.offer(page, Some(copy))));
        if has_fitting_copy && !mutated(Mutation::SnapshotLacksPages) {
            self.add(key.clone(), object).await?;
        } else if !has_fitting_copy && walk.needs(page) {
            match readers.more() {
                Some(more) => return Ok(Some(more)),
                // A checkpoint may have freed the page. Only a second miss needs the word of every replica.
                None if readers == Readers::All || !walk.was_lacking(page) => walk.give_up(page),
                None => return Err(Stop::ReadFailed),
            }
        }
        Ok(None)
    }

    /// Adds a record to the snapshot, if there is one.
    async fn add(&mut self, key: OwnedKey, object: Vec<u8>) -> Result<(), Stop> {
        if self.purpose == Purpose::Snapshot {
            let added = self.io.engine(move |engine| match view_of(&object) {
                Some(object) => engine.add_to_snapshot(&key.borrow(), &object),
                None => Some(false),
            });
            self.has_added |= added.await.ok_or(Stop::Unreachable)?;
        }
        Ok(())
    }

    fn key_of(&self, name: InternalName) -> OwnedKey {
        OwnedKey::in_partition(&name.encode(), self.owner.partition, &self.io.view().hash_key)
    }

    fn walk(&mut self) -> &mut TreeWalk {
        self.walk.as_mut().expect("the owner has a root")
    }

    fn is_torn(&self) -> bool {
        self.walk.as_ref().is_some_and(TreeWalk::is_torn)
    }
}

async fn read_page<D: Disk>(
    io: &ExecutionIo<D>,
    page: VisitId,
    key: OwnedKey,
    readers: Readers,
) -> (VisitId, OwnedKey, RecordRead) {
    let own = key.clone();
    let read = if readers == Readers::Memory {
        RecordRead { readers, object: io.engine(move |engine| object_in_memory(engine, &own.borrow())).await }
    } else {
        io.read_record(own, readers).await
    };
    (page, key, read)
}

/// The newest known object of an owner, and its roots. A restore may need either image of an intent. The before-image is
/// verified last, because the after-image also takes pages that are too new for it.
fn newest_roots<D: Disk>(
    core: &Core,
    engine: &mut Engine<D>,
    owner: &Key<'_>,
    read: Vec<u8>,
) -> (Vec<u8>, Vec<Vec<u8>>) {
    // This replica may have stored a later root during the read, and that root's pages.
    let versions = |object: &[u8]| view_of(object).map(|view| Versions::of_object(&view)).unwrap_or_default();
    let own = object_in_memory(engine, owner).filter(|own| versions(own).includes(&versions(&read)));
    let object = own.unwrap_or(read);
    let root_of = |object: &[u8]| {
        let live = without_removed(object, engine.eviction_horizon(owner.partition), core.cluster.view.dead);
        let shown = ReadObject::new(&live, core.now.unix_ms).shown()?.value?;
        value::is_paged(shown).then(|| shown.to_vec())
    };
    let roots = match Intent::find(&object) {
        Some((dot, intent)) if !mutated(Mutation::SnapshotIgnoresImages) => {
            [Image::After, Image::Before].map(|image| root_of(&intent.resolve(&object, dot, image)))
        }
        _ => [root_of(&object), None],
    };
    (object, roots.into_iter().flatten().collect())
}

pub(super) fn view_of(object: &[u8]) -> Option<ObjectView<'_>> {
    (!object.is_empty()).then(|| ObjectView::checked_before(object)).filter(|view| view.latest().is_some())
}

pub(super) fn object_in_memory<D: Disk>(engine: &mut Engine<D>, key: &Key<'_>) -> Option<Vec<u8>> {
    let mut object = Vec::new();
    matches!(engine.object(key, &mut object), ObjectFound::Here { .. }).then_some(object)
}

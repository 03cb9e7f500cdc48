//! Verifies one tree: finds a copy of each page of a current root. It takes no promise. An audit prefers this core's
//! copies. A snapshot reads each record from a majority, and adds those that the cut lacks.
//!
//! ```text
//! FindOwner ─▶ ReadOwner ─▶ ReadPages ─▶ ReadAnchor ─▶ verdict
//!                  ▲────────────┘ a checkpoint has overtaken the pass, or a read has failed
//! ```
//!
//! Invariant: a root is added last. It was read from a majority after the cut, and after every added page that it does not
//! need.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{AnchorId, Disk, Key, ObjectFound, RecordRef, ScanEntry, Versions};
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::value::tree::{Anchor, InternalName, TreeWalk, VisitId};
use annulus_object::{ObjectView, value};

use super::anchor_lists::has_majority;
use super::fetch::WINDOW_BYTES;
use super::records::{Readers, Requester};
use crate::shard::core::Core;
use crate::shard::execution::object::{ReadObject, without_evicted, without_flushed};
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::{Execution, Fetched, Reading};

/// The most reads in flight, of all verifications together.
const WINDOW: usize = 64;
/// The most pages that one step looks up.
const PAGES_PER_STEP: usize = 1024;
const PASSES_MAX: u32 = 200;
/// After so many passes a snapshot has the tree's checkpoints delayed.
const UNTHROTTLED_PASSES: u32 = 3;
/// The most passes in which a read fails, and the pause after each.
const FAILURES_MAX: u32 = 8;
const FAILURE_PAUSE_US: u64 = 100_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Snapshot,
    Audit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Also if the owner has no tree.
    Whole,
    /// No replica has some page.
    Torn,
    /// A record cannot be read.
    Unreachable,
    /// Checkpoints have overtaken every pass.
    Outpaced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    FindOwner(AnchorId),
    ReadOwner,
    ReadPages,
    /// The added pages may be above the ceiling that the cut has, or of a new tree (rule P5).
    ReadAnchor,
}

#[derive(Debug)]
pub(super) struct Verification {
    pub(super) purpose: Purpose,
    pub(super) partition: u16,
    pub(super) owner: Option<OwnedKey>,
    /// It has added a record to the snapshot.
    pub(super) has_added: bool,
    phase: Phase,
    /// The owner's object in this pass.
    object: Vec<u8>,
    walk: Option<TreeWalk>,
    /// The root in the before-image of that object's intent. A restore may need either image. This one is verified last,
    /// because the after-image also takes pages that are too new for it.
    next_root: Option<Vec<u8>>,
    reads: usize,
    /// The size of the largest page so far in this core's store.
    page_bytes_max: usize,
    passes: u32,
    /// A read of this pass has failed.
    has_failed: bool,
    failures: u32,
    resume_us: u64,
}

impl Verification {
    fn new(purpose: Purpose, partition: u16, phase: Phase) -> Self {
        Self {
            purpose,
            partition,
            owner: None,
            has_added: false,
            phase,
            object: Vec::new(),
            walk: None,
            next_root: None,
            reads: 0,
            page_bytes_max: 0,
            passes: 0,
            has_failed: false,
            failures: 0,
            resume_us: 0,
        }
    }

    pub(super) fn of_anchor(anchor: AnchorId, purpose: Purpose) -> Self {
        Self::new(purpose, anchor.partition, Phase::FindOwner(anchor))
    }

    /// An audit of a key's tree.
    pub(super) fn of_owner(owner: OwnedKey) -> Self {
        let audit = Self::new(Purpose::Audit, owner.partition, Phase::ReadOwner);
        Self { owner: Some(owner), ..audit }
    }

    /// Begins anew, but skips the pages that were found.
    pub(super) fn again(self) -> Self {
        Self { owner: self.owner, walk: self.walk, ..Self::new(self.purpose, self.partition, Phase::ReadOwner) }
    }

    /// The owner, if checkpoints keep overtaking a snapshot's passes.
    pub(super) fn outpaced_owner(&self) -> Option<&OwnedKey> {
        let is_outpaced = self.purpose == Purpose::Snapshot && self.passes > UNTHROTTLED_PASSES;
        self.owner.as_ref().filter(|_| is_outpaced && !mutated(Mutation::SnapshotDelaysNoCheckpoint))
    }

    pub(super) fn owner(&self) -> OwnedKey {
        self.owner.clone().expect("the first phase finds the owner")
    }

    fn walk(&mut self) -> &mut TreeWalk {
        self.walk.as_mut().expect("the owner has a root")
    }

    fn begin_walk(&mut self, root: &[u8]) -> Option<Verdict> {
        self.walk = TreeWalk::begin(root, self.walk.take()).ok();
        self.phase = Phase::ReadPages;
        self.walk.is_none().then_some(Verdict::Unreachable)
    }

    /// Schedules another pass after a failed read, or gives up.
    fn retry(&mut self, core: &Core) -> Option<Verdict> {
        self.failures += 1;
        self.has_failed = false;
        self.resume_us = core.now_us() + FAILURE_PAUSE_US;
        if self.owner.is_some() {
            self.phase = Phase::ReadOwner;
        }
        (self.failures >= FAILURES_MAX).then_some(Verdict::Unreachable)
    }
}

fn view_of(object: &[u8]) -> Option<ObjectView<'_>> {
    (!object.is_empty()).then(|| ObjectView::checked_before(object)).filter(|view| view.latest().is_some())
}

impl<D: Disk> Execution<D> {
    /// Lets a verification handle an event, and takes its next step. Does nothing if its snapshot has ended.
    pub(super) fn step_verification(
        &mut self,
        core: &Core,
        id: u64,
        handle: impl FnOnce(&mut Self, &mut Verification) -> Option<Verdict>,
    ) {
        let Some(mut job) = self.trees.verifier.running.remove(&id) else { return };
        match handle(self, &mut job).or_else(|| self.advance_verification(core, id, &mut job)) {
            Some(verdict) => self.on_verdict(core, job, verdict),
            None => _ = self.trees.verifier.running.insert(id, job),
        }
    }

    fn advance_verification(&mut self, core: &Core, id: u64, job: &mut Verification) -> Option<Verdict> {
        let has_more = job.phase == Phase::ReadPages && !job.has_failed && self.look_up_pages(id, job);
        if has_more || job.reads > 0 || core.now_us() < job.resume_us {
            return None;
        }
        if job.has_failed {
            return job.retry(core);
        }
        let (phase, name) = match job.phase {
            Phase::FindOwner(anchor) => return self.find_owner(id, job, anchor),
            Phase::ReadPages if job.walk.as_ref().is_some_and(TreeWalk::is_final) => {
                (Phase::ReadAnchor, InternalName::Anchor(job.walk().tree()).encode())
            }
            Phase::ReadPages if job.passes >= PASSES_MAX => return Some(Verdict::Outpaced),
            Phase::ReadPages | Phase::ReadOwner => (Phase::ReadOwner, job.owner().name),
            Phase::ReadAnchor => unreachable!("its read ends the pass"),
        };
        if !has_majority(core, job.partition) {
            return Some(Verdict::Unreachable);
        }
        job.phase = phase;
        job.reads += 1;
        let key = self.store.engine().key(&name, job.partition);
        self.trees.records.read(&key, Readers::Majority, Requester::Verification(id, None));
        None
    }

    fn find_owner(&mut self, id: u64, job: &mut Verification, anchor: AnchorId) -> Option<Verdict> {
        match self.store.engine_mut().anchor_record(anchor) {
            None => Some(Verdict::Whole),
            Some(ScanEntry::InMemory(record)) => self.take_owner(job, &record.view()),
            Some(ScanEntry::OnDisk(plan)) => {
                job.reads += usize::from(self.start_read(&plan, Reading::Verification(id)));
                None
            }
        }
    }

    /// Handles an anchor that was read from the disk.
    pub(in crate::shard::execution) fn on_verified_anchor(&mut self, core: &Core, id: u64, record: &Fetched) {
        self.step_verification(core, id, |execution, job| {
            job.reads -= 1;
            job.has_failed = record.is_err();
            execution.take_owner(job, &record.as_ref().ok()?.view())
        });
    }

    fn take_owner(&mut self, job: &mut Verification, anchor: &RecordRef<'_>) -> Option<Verdict> {
        let anchor = anchor.siblings().find_map(|sibling| Anchor::decode(sibling.value?));
        let owner = anchor.map(|anchor| OwnedKey::of(&self.store.engine().key(&anchor.owner, job.partition)));
        job.owner = owner.filter(|owner| self.trees.verifier.admit(job.purpose, owner.hash));
        job.phase = Phase::ReadOwner;
        self.trees.verifier.has_due = true;
        job.owner.is_none().then_some(Verdict::Whole)
    }

    /// Handles the object of a page, or else of the owner or the anchor; `None` if too few replicas have answered.
    pub(super) fn on_verification_read(
        &mut self,
        core: &Core,
        id: u64,
        page: Option<VisitId>,
        key: &Key<'_>,
        readers: Readers,
        object: Option<&[u8]>,
    ) {
        self.step_verification(core, id, |execution, job| {
            job.reads -= 1;
            match (page, object) {
                (Some(page), _) => execution.offer_page(id, job, page, key, readers, object),
                (None, None) => job.has_failed = true,
                (None, Some(owner)) if job.phase == Phase::ReadOwner => {
                    return execution.begin_pass(core, job, key, owner);
                }
                (None, Some(anchor)) => {
                    execution.add_verified(job, key, anchor);
                    return match job.next_root.take().filter(|_| !job.walk().is_torn()) {
                        Some(root) => job.begin_walk(&root),
                        None => execution.add_owner(job),
                    };
                }
            }
            None
        });
    }

    fn begin_pass(&mut self, core: &Core, job: &mut Verification, owner: &Key<'_>, object: &[u8]) -> Option<Verdict> {
        // This replica may have stored a later root during the read, and that root's pages.
        let versions = |object: &[u8]| view_of(object).map(|view| Versions::of_object(&view)).unwrap_or_default();
        let own = self.object_in_memory(owner).filter(|own| versions(own).includes(&versions(object)));
        job.object = own.unwrap_or_else(|| object.to_vec());
        job.passes += 1;
        let horizon = self.store.engine().eviction_horizon(job.partition);
        let root_of = |object: &[u8]| {
            let live = without_flushed(object, core.cluster.view.dead);
            let live = without_evicted(&live, horizon);
            let shown = ReadObject::new(&live, core.now.unix_ms).shown()?.value?;
            value::is_paged(shown).then(|| shown.to_vec())
        };
        let roots = match Intent::find(&job.object).filter(|_| !mutated(Mutation::SnapshotIgnoresImages)) {
            Some((dot, intent)) => {
                [Image::After, Image::Before].map(|it| root_of(&intent.resolve(&job.object, dot, it)))
            }
            None => [root_of(&job.object), None],
        };
        let mut roots = roots.into_iter().flatten();
        let Some(root) = roots.next() else {
            job.walk = None;
            return self.add_owner(job);
        };
        job.next_root = roots.next();
        job.begin_walk(&root)
    }

    fn object_in_memory(&mut self, key: &Key<'_>) -> Option<Vec<u8>> {
        let mut object = Vec::new();
        matches!(self.store.engine_mut().object(key, &mut object), ObjectFound::Here { .. }).then_some(object)
    }

    /// Looks up the next pages. Returns whether the pass may want further ones.
    fn look_up_pages(&mut self, id: u64, job: &mut Verification) -> bool {
        let is_snapshot = job.purpose == Purpose::Snapshot;
        let window = WINDOW / (1 + self.trees.verifier.running.len());
        for _ in 0..PAGES_PER_STEP {
            let is_window_full = job.reads >= window || job.reads * job.page_bytes_max > WINDOW_BYTES;
            if is_window_full || is_snapshot && !self.store.engine().snapshot_takes_objects() {
                return true;
            }
            let Some((page, name)) = job.walk().next_page() else { return false };
            if job.walk().offer(page, None) {
                continue;
            }
            let name = name.encode();
            let key = self.store.engine().key(&name, job.partition);
            let bytes = self.store.engine().describe(&key, 0).map_or(0, |page| page.record_bytes);
            job.page_bytes_max = job.page_bytes_max.max(bytes);
            if is_snapshot && !mutated(Mutation::SnapshotTrustsOwnPages) {
                job.reads += 1;
                self.trees.records.read(&key, Readers::Majority, Requester::Verification(id, Some(page)));
            } else {
                let object = self.object_in_memory(&key);
                self.offer_page(id, job, page, &key, Readers::Memory, object.as_deref());
            }
        }
        self.trees.verifier.has_due = true;
        true
    }

    /// Offers a page's copies to the walk, and asks more replicas if none fits.
    fn offer_page(
        &mut self,
        id: u64,
        job: &mut Verification,
        page: VisitId,
        key: &Key<'_>,
        readers: Readers,
        object: Option<&[u8]>,
    ) {
        let mut copies = object.and_then(view_of).into_iter().flat_map(ObjectView::siblings).filter_map(|it| it.value);
        if copies.any(|copy| job.walk().offer(page, Some(copy))) {
            if !mutated(Mutation::SnapshotLacksPages) {
                self.add_verified(job, key, object.unwrap_or_default());
            }
            return;
        }
        match readers.more() {
            _ if object.is_some() && !job.walk().needs(page) => {}
            Some(more) => {
                job.reads += 1;
                self.trees.records.read(key, more, Requester::Verification(id, Some(page)));
            }
            // A checkpoint may have freed the page. Only a second miss needs the word of every replica.
            None if object.is_some() && (readers == Readers::All || !job.walk().was_lacking(page)) => {
                job.walk().give_up(page)
            }
            None => job.has_failed = true,
        }
    }

    fn add_verified(&mut self, job: &mut Verification, key: &Key<'_>, object: &[u8]) {
        let Some(object) = view_of(object) else { return };
        if job.purpose != Purpose::Snapshot {
            return;
        }
        match self.store.engine_mut().add_to_snapshot(key, &object) {
            Some(is_added) => job.has_added |= is_added,
            // No later pass would add it either.
            None => (job.has_failed, job.failures) = (true, FAILURES_MAX),
        }
    }

    /// Ends the last pass.
    fn add_owner(&mut self, job: &mut Verification) -> Option<Verdict> {
        let owner = job.owner();
        let object = std::mem::take(&mut job.object);
        if !mutated(Mutation::SnapshotLacksRoot) {
            self.add_verified(job, &owner.borrow(), &object);
        }
        let is_torn = job.walk.as_ref().is_some_and(TreeWalk::is_torn);
        (!job.has_failed).then_some(if is_torn { Verdict::Torn } else { Verdict::Whole })
    }
}

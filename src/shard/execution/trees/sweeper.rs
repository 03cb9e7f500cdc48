//! Frees the pages of trees that their key no longer holds, whether DEL, an expiry or a SET has dropped them. So each of
//! these takes the same time for any collection. The first reachable replica of a partition visits its anchors in turn:
//!
//! ```text
//! read the owner ─▶ it lacks the tree ─▶ fence twice ─▶ delete the pages ─▶ wait for late checkpoints ─▶ marker
//!                                       delete the anchor ◀─ delete the pages again ◀─ the GC horizon passes it ◀─┘
//! ```
//!
//! A *fence* is a CASPaxos round that commits the owner's state, so that no write in doubt brings the root back (rule
//! P6). The sweeper deletes the pages that this replica has. When the GC horizon has passed the marker, a tombstone in
//! the place of page 0, this replica has every page that was written before.
//!
//! A standalone node needs neither. It waits until the owner's state is durable.
//!
//! A visit also finds the expired fields of a live hash (see `expired_fields`), and a long redo log that its writer has left.
//!
//! Invariant: the sweeper keeps its progress in memory only, and after a restart begins again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::record::RecordRef;
use annulus_engine::{AnchorId, Disk, Key, ScanEntry};
use annulus_object::value::TypedValue;
use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::value::tree::{self, Anchor, FIRST_PAGE, InternalName, RootId, TreeId};
use annulus_object::{Clock, ObjectView, SiblingRef};

use super::Trees;
use super::checkpoint::{DRAIN_US, RENEWAL_US};
use super::records::{Readers, Requester, Update};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::object::ReadObject;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::protocol_requests::reachable_replicas;
use crate::shard::execution::task::TaskKind;
use crate::shard::execution::{Execution, Fetched, Reading};

/// The least time between two visits of an anchor.
const CYCLE_US: u64 = 2_000_000;
/// The most anchors that a tick looks at.
const VISITS_PER_TICK: usize = 256;
/// The most visits with an operation in flight.
const BUSY_MAX: usize = 32;
/// The fences before a tree counts as dead. They are a cycle apart, so that with `interval` durability the first
/// is on stable storage.
const FENCES: u8 = 2;
/// This long after an anchor was read, every checkpoint of its dead tree has ended or has renewed the anchor.
const GRACE_US: u64 = 2 * RENEWAL_US;
/// A step deletes this many pages, or looks for so many, whichever comes first.
const DELETES_PER_STEP: usize = 256;
const LOOKS_PER_STEP: u64 = 4096;

/// The operation that a visit waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    ReadOwner,
    /// Standalone: the commit of the owner's state.
    Commit,
    ReadAnchor,
    /// Deletes of the pages below `next`. With `is_last` the anchor follows.
    Pages {
        next: u64,
        ceiling: u64,
        is_last: bool,
    },
    Marker,
    DeleteAnchor,
}

/// The sweeper's knowledge of one tree.
#[derive(Debug)]
struct Sweep {
    tree: TreeId,
    owner: OwnedKey,
    /// The owner's clock when it was last seen with the tree.
    seen: Option<Clock>,
    /// The earliest expiry of a field at that time.
    earliest_field_ms: Option<u64>,
    /// Its root then had a long redo log.
    has_long_log: bool,
    fences: u8,
    /// When the last fence was counted.
    fenced_us: u64,
    /// When a pass over its pages first ended without a failure.
    swept_us: Option<u64>,
    /// The anchor's clock when the last pass began.
    anchor: Clock,
    marker: Option<Clock>,
    phase: Phase,
    writes: usize,
    has_failed: bool,
    cycle: u64,
}

impl Sweep {
    fn has_expired_fields(&self, core: &Core) -> bool {
        self.earliest_field_ms.is_some_and(|at_ms| at_ms <= core.collections.field_expiry.passed_ms(core.now.unix_ms))
    }
}

#[derive(Debug, Default)]
pub(super) struct Sweeper {
    sweeps: BTreeMap<AnchorId, Sweep>,
    /// The last anchor that this cycle has visited.
    cursor: Option<AnchorId>,
    cycle: u64,
    began_us: u64,
    busy: usize,
    /// Passes that go on in the next event-loop iteration.
    due: VecDeque<AnchorId>,
    /// The hashes that have had a batch for their expired fields, and may need a further one.
    revisits: BTreeSet<AnchorId>,
    /// The trees that have had a long redo log in the last cycle.
    pub(super) long_logs: usize,
}

impl Sweeper {
    #[inline]
    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// A log write has failed, so an owner may have its root again.
    pub(super) fn distrust_reads(&mut self) {
        self.sweeps.values_mut().filter(|sweep| sweep.fences < FENCES).for_each(|sweep| sweep.fences = 0);
    }

    fn of(&mut self, id: AnchorId) -> &mut Sweep {
        self.sweeps.get_mut(&id).expect("a sweep stays while it is busy")
    }

    fn enter(&mut self, id: AnchorId, phase: Phase) {
        let before = std::mem::replace(&mut self.of(id).phase, phase);
        self.busy = self.busy + usize::from(phase != Phase::Idle) - usize::from(before != Phase::Idle);
    }
}

/// A value that a newer version has written may be a root too, and an intent keeps the trees of both images.
fn is_root_of(tree: TreeId, sibling: &SiblingRef<'_>) -> bool {
    let is_root = |value: &[u8]| match TypedValue::of(value) {
        TypedValue::String(_) | TypedValue::Collection(_) => false,
        TypedValue::Paged(_) | TypedValue::Unknown => RootId::of(value).is_none_or(|root| root.tree == tree),
    };
    match sibling.value.and_then(Intent::decode).filter(|_| !mutated(Mutation::IntentKeepsEveryTree)) {
        Some(intent) => [Image::Before, Image::After].into_iter().any(|it| intent.image(it).value.is_some_and(is_root)),
        None => sibling.value.is_some_and(is_root),
    }
}

/// Whether this node sweeps a partition.
fn is_first_replica(core: &Core, partition: u16) -> bool {
    core.cluster.is_standalone() || reachable_replicas(core, partition).next() == Some(core.cluster.view.own)
}

impl<D: Disk> Execution<D> {
    /// Visits the next anchors.
    pub(super) fn tick_sweeper(&mut self, core: &Core) {
        for _ in 0..VISITS_PER_TICK {
            let is_busy = self.is_sweeper_busy();
            let sweeper = &mut self.trees.sweeper;
            if is_busy || sweeper.cursor.is_none() && core.now_us() < sweeper.began_us + CYCLE_US {
                return;
            }
            if sweeper.cursor.is_none() {
                sweeper.sweeps.retain(|_, sweep| sweep.cycle == sweeper.cycle || sweep.phase != Phase::Idle);
                sweeper.long_logs = sweeper.sweeps.values().filter(|sweep| sweep.has_long_log).count();
                sweeper.began_us = core.now_us();
                sweeper.cycle += 1;
            }
            sweeper.cursor = self.store.engine().next_anchor(sweeper.cursor);
            if let Some(id) = sweeper.cursor.filter(|id| is_first_replica(core, id.partition)) {
                self.visit(core, id);
            }
        }
    }

    fn is_sweeper_busy(&self) -> bool {
        self.trees.sweeper.busy + self.tasks.expiring.len() >= BUSY_MAX
    }

    /// Goes on with the hashes whose batch has ended. One that has not changed waits for the next cycle.
    pub(super) fn revisit_hashes(&mut self, core: &Core) {
        for id in std::mem::take(&mut self.trees.sweeper.revisits) {
            let Some(sweep) = self.trees.sweeper.sweeps.get(&id) else { continue };
            let found = || self.store.engine().describe(&sweep.owner.borrow(), core.now.unix_ms);
            if self.tasks.expiring.contains(&sweep.owner.hash) {
                self.trees.sweeper.revisits.insert(id);
            } else if !self.is_sweeper_busy()
                && found().is_some_and(|it| !it.needs_record && Some(it.clock) != sweep.seen)
            {
                self.visit(core, id);
            }
        }
    }

    fn visit(&mut self, core: &Core, id: AnchorId) {
        let sweeper = &mut self.trees.sweeper;
        let engine = self.store.engine();
        let Some(sweep) = sweeper.sweeps.get_mut(&id) else { return self.learn_anchor(id) };
        sweep.cycle = sweeper.cycle;
        if sweep.phase != Phase::Idle {
            return;
        }
        let owner = sweep.owner.clone();
        let requester = Requester::Sweep(id);
        if sweep.fences < FENCES {
            let found = engine.describe(&owner.borrow(), core.now.unix_ms);
            let clock = found.filter(|found| !found.needs_record).map(|found| found.clock);
            if clock.is_none() || std::mem::replace(&mut sweep.seen, clock) != clock || sweep.has_expired_fields(core) {
                sweeper.enter(id, Phase::ReadOwner);
                self.trees.records.read(&owner.borrow(), Readers::One, requester);
            }
            return;
        }
        let tree = sweep.tree;
        let waits_since_us = if core.cluster.is_standalone() { None } else { sweep.swept_us };
        let (name, phase) = match (waits_since_us, sweep.marker) {
            (Some(swept_us), None) if core.now_us() < swept_us + GRACE_US => return,
            (Some(_), None) => (InternalName::Page(tree, 0), Phase::Marker),
            (Some(_), Some(marker)) if engine.floor(id.partition) < marker => return,
            _ => (InternalName::Anchor(tree), Phase::ReadAnchor),
        };
        if self.trees.is_checkpointing(tree) {
            return;
        }
        let name = name.encode();
        self.trees.sweeper.enter(id, phase);
        match phase {
            Phase::Marker => self.delete_for_sweep(id, &name, Clock::MAX),
            _ => self.trees.records.read(&engine.key(&name, id.partition), Readers::Majority, requester),
        }
    }

    fn delete_for_sweep(&mut self, id: AnchorId, name: &[u8], newest: Clock) {
        self.trees.sweeper.of(id).writes += 1;
        let key = self.store.engine().key(name, id.partition);
        self.trees.records.write(&key, Update::Delete(newest), Requester::Sweep(id));
    }

    /// Reads an anchor for its tree and its owner.
    fn learn_anchor(&mut self, id: AnchorId) {
        match self.store.engine_mut().anchor_record(id) {
            None => {}
            Some(ScanEntry::InMemory(record)) => self.add_sweep(id, &record.view()),
            Some(ScanEntry::OnDisk(plan)) => {
                self.trees.sweeper.busy += usize::from(self.start_read(&plan, Reading::Anchor(id)))
            }
        }
    }

    pub(in crate::shard::execution) fn on_anchor_read(&mut self, id: AnchorId, record: &Fetched) {
        self.trees.sweeper.busy -= 1;
        record.iter().for_each(|record| self.add_sweep(id, &record.view()));
    }

    fn add_sweep(&mut self, id: AnchorId, record: &RecordRef<'_>) {
        let Some(InternalName::Anchor(tree)) = InternalName::parse(record.key()) else { return };
        let Some(anchor) = record.siblings().find_map(|sibling| Anchor::decode(sibling.value?)) else { return };
        let owner = self.store.engine().key(&anchor.owner, id.partition);
        let sweeper = &mut self.trees.sweeper;
        sweeper.sweeps.entry(id).or_insert(Sweep {
            tree,
            owner: OwnedKey::of(&owner),
            seen: None,
            earliest_field_ms: None,
            has_long_log: false,
            fences: 0,
            fenced_us: 0,
            swept_us: None,
            anchor: Clock::ZERO,
            marker: None,
            phase: Phase::Idle,
            writes: 0,
            has_failed: false,
            cycle: sweeper.cycle,
        });
    }

    /// Handles the object of an owner or an anchor; `None` if the read has failed.
    pub(super) fn on_sweep_read(&mut self, core: &Core, id: AnchorId, object: Option<&[u8]>) {
        let sweeper = &mut self.trees.sweeper;
        let now_ms = core.now.unix_ms;
        let phase = sweeper.of(id).phase;
        sweeper.enter(id, Phase::Idle);
        let sweep = sweeper.of(id);
        let Some(object) = object else { return sweep.seen = None };
        let shown = ReadObject::new(object, now_ms).shown();
        if phase == Phase::ReadAnchor {
            let Some((shown, anchor)) = shown.and_then(|it| Some((it, Anchor::decode(it.value?)?))) else { return };
            if std::mem::replace(&mut sweep.anchor, shown.dot.clock) != shown.dot.clock {
                // A late checkpoint has renewed the anchor, and may write pages after the marker.
                sweep.marker = None;
                sweep.swept_us = None;
            }
            let is_last = sweep.marker.is_some() || core.cluster.is_standalone() && sweep.swept_us.is_some();
            sweep.has_failed = false;
            sweeper.enter(id, Phase::Pages { next: FIRST_PAGE, ceiling: anchor.ceiling, is_last });
            return sweeper.due.push_back(id);
        }
        let long_root = shown.and_then(|shown| shown.value).filter(|stored| tree::has_long_log(stored));
        let long_root = long_root.and_then(RootId::of).filter(|root| root.tree == sweep.tree);
        sweep.has_long_log = long_root.is_some();
        if let Some(root) = long_root
            && !ReadObject::new(object, now_ms).has_hidden_values()
        {
            self.trees.checkpoints.note_long_log(&sweep.owner.borrow(), root, DRAIN_US);
        }
        // No round removes a root that another sibling hides on a standalone node.
        let siblings =
            || (!object.is_empty()).then(|| ObjectView::checked_before(object).siblings()).into_iter().flatten();
        let is_hidden = || siblings().any(|sibling| sibling.is_live(now_ms) && is_root_of(sweep.tree, &sibling));
        if shown.is_some_and(|shown| is_root_of(sweep.tree, &shown)) || core.cluster.is_standalone() && is_hidden() {
            sweep.fences = 0;
            sweep.earliest_field_ms = shown.and_then(|it| ExpirySummary::of(it.value?)).map(ExpirySummary::earliest_ms);
            if sweep.has_expired_fields(core) && !self.tasks.expiring.contains(&sweep.owner.hash) {
                let owner = sweep.owner.clone();
                sweeper.revisits.insert(id);
                self.tasks.propose_task(core, owner.borrow(), TaskKind::ExpireFields);
            }
            return;
        }
        sweep.seen = None;
        let owner = sweep.owner.clone();
        let tree = sweep.tree;
        if core.cluster.is_standalone() && self.transactions.holds_tree(owner.hash, tree) {
            sweep.fences = 0;
        } else if core.cluster.is_standalone() {
            sweeper.enter(id, Phase::Commit);
            let commit = self.store.engine_mut().hurry_commit(&owner.borrow());
            self.trees.records.await_commit(commit, Requester::Sweep(id));
        } else if mutated(Mutation::SweepWithoutFence) {
            self.trees.on_fenced(core, id);
        } else {
            self.tasks.propose_task(core, owner.borrow(), TaskKind::Fence(id, tree));
        }
    }

    /// Whether a round that commits this state of an owner proves that it has lost a tree. The round must not replace
    /// siblings that a client has yet to see.
    pub(in crate::shard::execution) fn is_fence(tree: TreeId, object: &ReadObject<'_>) -> bool {
        !object.shown().is_some_and(|shown| is_root_of(tree, &shown)) && !object.is_folded() && !object.has_rivals()
    }

    /// Takes the next step of one pass over a dead tree's pages.
    pub(super) fn continue_sweeps(&mut self, core: &Core) {
        let Some(id) = self.trees.sweeper.due.pop_front() else { return };
        let Sweep { phase: Phase::Pages { mut next, ceiling, is_last }, tree, has_failed, anchor, .. } =
            *self.trees.sweeper.of(id)
        else {
            unreachable!("only a pass is due")
        };
        if has_failed || next >= ceiling && !is_last {
            let sweep = self.trees.sweeper.of(id);
            sweep.swept_us = sweep.swept_us.or((!has_failed).then(|| core.now_us()));
            return self.trees.sweeper.enter(id, Phase::Idle);
        }
        if next >= ceiling {
            self.trees.sweeper.enter(id, Phase::DeleteAnchor);
            return self.delete_for_sweep(id, &InternalName::Anchor(tree).encode(), anchor);
        }
        let end = ceiling.min(next + LOOKS_PER_STEP);
        let mut deletes = 0;
        while next < end && deletes < DELETES_PER_STEP {
            let name = InternalName::Page(tree, next).encode();
            let key: Key<'_> = self.engine().key(&name, id.partition);
            if self.engine().describe(&key, core.now.unix_ms).is_some() {
                self.delete_for_sweep(id, &name, Clock::MAX);
                deletes += 1;
            }
            next += 1;
        }
        self.trees.sweeper.enter(id, Phase::Pages { next, ceiling, is_last });
        if deletes == 0 {
            self.trees.sweeper.due.push_back(id);
        }
    }
}

impl Trees {
    /// Counts a fence that has succeeded.
    pub(in crate::shard::execution) fn on_fenced(&mut self, core: &Core, id: AnchorId) {
        let sweep = self.sweeper.sweeps.get_mut(&id);
        if let Some(sweep) = sweep.filter(|sweep| core.now_us() >= sweep.fenced_us + CYCLE_US) {
            sweep.fenced_us = core.now_us();
            sweep.fences = (sweep.fences + 1).min(FENCES);
        }
    }

    /// Handles the end of a delete or a commit: its clock, or `None` after a failure.
    pub(super) fn on_sweep_write(&mut self, core: &mut Core, id: AnchorId, clock: Option<Clock>) {
        let sweeper = &mut self.sweeper;
        let sweep = sweeper.of(id);
        sweep.writes -= usize::from(sweep.phase != Phase::Commit);
        match sweep.phase {
            Phase::Pages { .. } => {
                sweep.has_failed |= clock.is_none();
                core.counts.add(Metric::PagesFreed, u64::from(clock.is_some()));
                if sweep.writes == 0 {
                    sweeper.due.push_back(id);
                }
                return;
            }
            Phase::Commit => sweep.fences = if clock.is_some() { sweep.fences + 1 } else { 0 },
            Phase::Marker => sweep.marker = clock,
            Phase::DeleteAnchor => core.counts.add(Metric::TreesFreed, u64::from(clock.is_some())),
            Phase::Idle | Phase::ReadOwner | Phase::ReadAnchor => unreachable!("the sweep has no write in flight"),
        }
        sweeper.enter(id, Phase::Idle);
    }
}

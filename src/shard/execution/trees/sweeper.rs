//! Frees the pages of trees that their key no longer holds, whether DEL, an expiry or a SET has dropped them. So each of
//! these takes the same time for any collection. The first reachable replica of a partition visits its anchors in turn,
//! and each visit takes one step (see `visit`):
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

mod visit;

use std::collections::BTreeMap;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{AnchorId, Disk, Engine};
use annulus_object::value::TypedValue;
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::value::tree::{RootId, TreeId};
use annulus_object::{Clock, SiblingRef};

use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;

/// The least time between two visits of an anchor.
const CYCLE_US: u64 = 2_000_000;
/// The most anchors that a tick looks at.
const VISITS_PER_TICK: usize = 256;
/// The most visits in progress.
const RUNNING_MAX: usize = 32;
/// The fences before a tree counts as dead. They are a cycle apart, so that with `interval` durability the first
/// is on stable storage.
const FENCES: u8 = 2;
/// A checkpoint that takes longer writes its anchor again at this interval, and at its end. The sweeper may have passed its
/// tree meanwhile.
pub(super) const RENEWAL_US: u64 = 10_000_000;
/// This long after an anchor was read, every checkpoint of its dead tree has ended or has renewed the anchor.
const GRACE_US: u64 = 2 * RENEWAL_US;

/// A value that a newer version has written may be a root too, and an intent keeps the trees of both images.
fn is_root_of(tree: TreeId, sibling: &SiblingRef<'_>) -> bool {
    let is_root = |value: &[u8]| match TypedValue::of(value) {
        TypedValue::String(_) | TypedValue::Collection(_) => false,
        TypedValue::Unknown if annulus_object::value::is_string(value) => false,
        TypedValue::Paged(_) | TypedValue::Unknown => RootId::of(value).is_none_or(|root| root.tree == tree),
    };
    match sibling.value.and_then(Intent::decode) {
        Some(intent) if !mutated(Mutation::IntentKeepsEveryTree) => {
            [Image::Before, Image::After].into_iter().any(|it| intent.image(it).value.is_some_and(is_root))
        }
        _ => sibling.value.is_some_and(is_root),
    }
}

/// Whether a round that commits this state of an owner proves that it has lost a tree. The round must not replace
/// siblings that a client has yet to see.
pub(in crate::shard::execution) fn is_fence(tree: TreeId, object: &ReadObject<'_>) -> bool {
    !object.shown().is_some_and(|shown| is_root_of(tree, &shown)) && !object.is_folded() && !object.has_rivals()
}

/// The sweeper's knowledge of one tree.
#[derive(Debug, Clone)]
struct Sweep {
    tree: TreeId,
    owner: OwnedKey,
    /// The owner's state when it was last seen with the tree.
    live: Option<LiveTree>,
    fences: u8,
    /// When the last fence was counted.
    fenced_us: u64,
    /// When a pass over its pages first ended without a failure.
    swept_us: Option<u64>,
    /// The anchor's clock when the last pass began.
    anchor: Clock,
    marker: Option<Clock>,
    /// The last cycle that has found its anchor.
    cycle: u64,
}

#[derive(Debug, Clone, Copy)]
struct LiveTree {
    /// See [`Sweep::owner_clock`].
    clock: Option<Clock>,
    earliest_field_ms: Option<u64>,
    has_long_log: bool,
}

impl Sweep {
    fn new(tree: TreeId, owner: OwnedKey) -> Self {
        let anchor = Clock::ZERO;
        Self { tree, owner, live: None, fences: 0, fenced_us: 0, swept_us: None, anchor, marker: None, cycle: 0 }
    }

    /// The clock of the owner's only version in this core's store, if the index has it.
    fn owner_clock<D: Disk>(&self, core: &Core, engine: &Engine<D>) -> Option<Clock> {
        let found = engine.describe(&self.owner.borrow(), core.now.unix_ms);
        found.filter(|found| !found.needs_record).map(|found| found.clock)
    }

    /// Whether the owner has changed since it was seen with the tree; `None` if the index cannot tell.
    fn has_changed<D: Disk>(&self, core: &Core, engine: &Engine<D>) -> Option<bool> {
        Some(Some(self.owner_clock(core, engine)?) != self.live?.clock)
    }

    fn needs_visit<D: Disk>(&self, core: &Core, engine: &Engine<D>) -> bool {
        match (self.swept_us, self.marker) {
            _ if self.fences < FENCES => self.has_changed(core, engine) != Some(false) || self.has_expired_fields(core),
            _ if core.cluster.is_standalone() => true,
            (None, _) => true,
            (Some(swept_us), None) => core.now_us() >= swept_us + GRACE_US,
            (Some(_), Some(marker)) => engine.floor(self.owner.partition) >= marker,
        }
    }

    fn has_expired_fields(&self, core: &Core) -> bool {
        let passed_ms = core.collections.field_expiry.passed_ms(core.now.unix_ms);
        self.live.and_then(|live| live.earliest_field_ms).is_some_and(|at_ms| at_ms <= passed_ms)
    }
}

#[derive(Debug, Default)]
pub(super) struct Sweeper {
    sweeps: BTreeMap<AnchorId, Sweep>,
    /// The visits in progress, each with whether a log write has failed during it.
    running: BTreeMap<AnchorId, bool>,
    /// The last anchor that this cycle has visited.
    cursor: Option<AnchorId>,
    cycle: u64,
    began_us: u64,
    /// The hashes that have had a batch for their expired fields, and may need a further one.
    revisits: Vec<AnchorId>,
    long_logs: usize,
}

impl Sweeper {
    /// The number of trees that have had a long redo log in the last cycle.
    pub(super) fn long_logs(&self) -> usize {
        self.long_logs
    }

    /// A log write has failed, so an owner may have its root again.
    pub(super) fn distrust_reads(&mut self) {
        self.sweeps.values_mut().filter(|sweep| sweep.fences < FENCES).for_each(|sweep| sweep.fences = 0);
        self.running.values_mut().for_each(|has_log_failed| *has_log_failed = true);
    }

    /// Chooses the anchors that a tick visits.
    fn begin_visits<D: Disk>(&mut self, core: &Core, engine: &Engine<D>) -> Vec<AnchorId> {
        let mut begun = Vec::new();
        for _ in 0..VISITS_PER_TICK {
            if self.running.len() >= RUNNING_MAX || self.cursor.is_none() && !self.try_begin_cycle(core) {
                break;
            }
            self.cursor = engine.next_anchor(self.cursor);
            let Some(id) = self.cursor.filter(|id| core.cluster.is_first_replica(id.partition)) else { continue };
            let is_due = self.sweeps.get_mut(&id).is_none_or(|sweep| {
                sweep.cycle = self.cycle;
                sweep.needs_visit(core, engine)
            });
            if is_due && self.try_begin(id) {
                begun.push(id);
            }
        }
        // A hash that its batch has not changed waits for the next cycle.
        for id in std::mem::take(&mut self.revisits) {
            let has_changed = self.sweeps.get(&id).and_then(|sweep| sweep.has_changed(core, engine));
            if has_changed == Some(true) && self.try_begin(id) {
                begun.push(id);
            }
        }
        begun
    }

    fn try_begin_cycle(&mut self, core: &Core) -> bool {
        if core.now_us() < self.began_us + CYCLE_US {
            return false;
        }
        self.sweeps.retain(|_, sweep| sweep.cycle == self.cycle);
        self.long_logs = self.sweeps.values().filter_map(|sweep| sweep.live).filter(|live| live.has_long_log).count();
        self.began_us = core.now_us();
        self.cycle += 1;
        true
    }

    fn try_begin(&mut self, id: AnchorId) -> bool {
        let may_begin = self.running.len() < RUNNING_MAX && !self.running.contains_key(&id);
        if may_begin {
            self.running.insert(id, false);
        }
        may_begin
    }

    /// Keeps what a visit has learnt, unless its reads may have shown a write that has failed since.
    fn end_visit(&mut self, core: &Core, id: AnchorId, sweep: Option<Sweep>) {
        let has_log_failed = self.running.remove(&id).expect("the visit has begun");
        if let Some(sweep) = sweep
            && !has_log_failed
        {
            if sweep.has_expired_fields(core) {
                self.revisits.push(id);
            }
            self.sweeps.insert(id, Sweep { cycle: self.cycle, ..sweep });
        }
    }
}

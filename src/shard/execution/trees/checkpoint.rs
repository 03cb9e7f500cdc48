//! Encodes roots, and runs the checkpoints that keep their redo logs short.
//!
//! ```text
//! the root is chosen and stable ─▶ anchor ─▶ pages and segments ─▶ the tree's next root drops their patches
//! ```
//!
//! One of the nodes that write a key checkpoints it, and trims the log in its own next write. The root's receipts name these
//! nodes, and all rank them alike: the replicas in their order, then the others by id. A node takes over when those before
//! it stop writing, and any writer checkpoints a half-full log. A checkpoint that fails, is late or is repeated does no harm.
//!
//! Invariant: a checkpoint writes pages only while it renews its anchor. The tree may be deleted meanwhile, and the sweeper
//! finds no page without an anchor.

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Commit, Disk, Engine, Key};
use annulus_object::value::tree::{
    self, Anchor, Checkpoint, InternalName, Progress, RootId, Tree, TreeId, TreeVersion, WriteBack,
};
use annulus_object::value::{self, Receipts};
use annulus_object::{Clock, Dot};

use super::records::{Records, Requester, RootVersion, Update};
use super::{OwnedKey, Trees};
use crate::commands::paged::OpenTree;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::task::Job;

/// The most page writes of one checkpoint that are queued or in flight.
const WINDOW: usize = 1024;
/// A checkpoint that takes longer writes its anchor again at this interval, and at its end. The sweeper may have passed its
/// tree meanwhile.
pub(super) const RENEWAL_US: u64 = 10_000_000;
/// A key that no client writes for this long gets a write that shortens its root.
pub(super) const IDLE_US: u64 = 1_000_000;
/// After this time the first replica drains a long redo log. Each further node waits as long again.
pub(super) const DRAIN_US: u64 = 4_000_000;
/// The state of a tree without writes is dropped after this time.
const KEPT_US: u64 = 10_000_000;
/// A node leaves the checkpoints to one that ranks before it for so many of its own writes.
const YIELDING_WRITES: u8 = 4;

/// The writer of a root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    /// No client: the write only shortens the log, or starts the checkpoint for that.
    Background,
    /// So many other nodes have written since this one, and none ranks before it.
    First(usize),
    Outranked,
}

impl Writer {
    /// This node, as the writer after a stored value.
    pub(super) fn after(core: &Core, partition: u16, stored: Option<&[u8]>) -> Self {
        let Some(root) = stored.filter(|stored| value::is_paged(stored)) else { return Self::First(0) };
        let own = core.cluster.view.own.raw();
        let rank = |node: u64| (replica_rank(core, partition, node), node);
        let receipts = Receipts::of_stored(Some(root), Clock::ZERO);
        if receipts.writers_after(own).any(|other| rank(other) < rank(own)) {
            Self::Outranked
        } else {
            Self::First(receipts.writers_after(own).count())
        }
    }
}

/// The position of a node among the replicas, or their number.
fn replica_rank(core: &Core, partition: u16, node: u64) -> usize {
    core.cluster.view.routes.owners(partition).iter().take_while(|replica| replica.raw() != node).count()
}

/// A checkpoint whose root is about to be written.
#[derive(Debug)]
pub(in crate::shard::execution) struct PendingCheckpoint(Checkpoint, Progress);

/// A root to write.
#[derive(Debug)]
pub(in crate::shard::execution) struct RootWrite {
    pub(in crate::shard::execution) stored: Vec<u8>,
    pub(in crate::shard::execution) checkpoint: Option<Box<PendingCheckpoint>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Root,
    Anchor,
    Pages,
    Renewal,
}

#[derive(Debug)]
struct Running {
    checkpoint: Checkpoint,
    progress: Progress,
    /// The bytes of its pages.
    bytes: usize,
    root: RootVersion,
    phase: Phase,
    writes: usize,
    has_failed: bool,
    began_us: u64,
    /// When it began, or last began to renew its anchor.
    renewed_us: u64,
}

impl Running {
    fn new(PendingCheckpoint(checkpoint, progress): PendingCheckpoint, root: RootVersion, now_us: u64) -> Self {
        Self {
            bytes: checkpoint.pages.iter().filter_map(|page| page.bytes()).map(<[u8]>::len).sum(),
            checkpoint,
            progress,
            root,
            phase: Phase::Root,
            writes: 1,
            has_failed: false,
            began_us: now_us,
            renewed_us: now_us,
        }
    }

    fn ceiling(&self) -> u64 {
        self.checkpoint.next_page.next_power_of_two()
    }

    /// Whether a FLUSHALL or an eviction has removed the tree, and its anchor with it.
    fn is_removed<D: Disk>(&self, core: &Core, engine: &Engine<D>, partition: u16) -> bool {
        let removed_to = core.cluster.view.dead.max(engine.eviction_horizon(partition));
        self.root.birth.is_some_and(|birth| birth.clock <= removed_to)
    }

    fn write_anchor<D: Disk>(&mut self, records: &mut Records, engine: &Engine<D>, owner: &OwnedKey) {
        let (tree, anchor) =
            (self.checkpoint.root.tree, Anchor { owner: owner.name.to_vec(), ceiling: self.ceiling() });
        let update = Update::Anchor { anchor, root: self.root, renews: self.phase != Phase::Anchor };
        self.writes += 1;
        let name = InternalName::Anchor(tree).encode();
        records.write(&engine.key(&name, owner.partition), update, Requester::Checkpoint(tree));
    }
}

/// What this core knows of a tree that it has written lately, or has read with a long log.
#[derive(Debug)]
struct TreeState {
    owner: OwnedKey,
    /// The stored anchor has at least this ceiling.
    ceiling: u64,
    progress: Progress,
    running: Option<Running>,
    /// For so many more writes another node checkpoints.
    yielding_writes: u8,
    /// The newest root that this core has noted.
    version: TreeVersion,
    /// When it noted that root, or that another node drains the log; and the stored segments at that time.
    changed_us: u64,
    segments: usize,
    /// This core drains the log.
    is_draining: bool,
    /// How long after its last use the key gets a write that shortens its log; `None` while one is under way.
    delay_us: Option<u64>,
    /// The owner's rounds wait for the running checkpoint.
    is_awaited: bool,
    used_us: u64,
}

impl TreeState {
    fn note_version(&mut self, version: TreeVersion, now_us: u64) {
        if std::mem::replace(&mut self.version, version) != version {
            self.changed_us = now_us;
            self.is_draining = false;
        }
    }

    fn is_idle(&self, version: TreeVersion, now_us: u64) -> bool {
        version == self.version && now_us >= self.changed_us + DRAIN_US
    }

    /// Notes a root that is about to be written, and decides whether this core drains its log.
    fn note_root(&mut self, tree: &Tree, writer: Writer, now_us: u64) {
        self.note_version(tree.root_id().version, now_us);
        self.used_us = now_us;
        self.yielding_writes = match writer {
            Writer::Background => 0,
            Writer::First(_) => self.yielding_writes.saturating_sub(1),
            Writer::Outranked => YIELDING_WRITES,
        };
        if writer == Writer::Background && !self.is_draining {
            let earlier = std::mem::replace(&mut self.segments, tree.stored_segments());
            if self.segments < earlier {
                self.changed_us = now_us;
            }
            self.is_draining = self.is_idle(self.version, now_us);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    trees: BTreeMap<TreeId, TreeState>,
    running_bytes: usize,
    /// See [`log_bytes_max`]. Each root's write brings it up to date.
    log_bytes_max: usize,
    /// The time of the last tick.
    now_us: u64,
    looked_us: u64,
}

impl Checkpoints {
    fn state_of(&mut self, owner: &Key<'_>, tree: TreeId) -> &mut TreeState {
        self.trees.entry(tree).or_insert_with(|| TreeState {
            owner: OwnedKey::of(owner),
            ceiling: 0,
            progress: Progress::default(),
            running: None,
            yielding_writes: 0,
            version: 0,
            changed_us: self.now_us,
            segments: 0,
            is_draining: false,
            delay_us: None,
            is_awaited: false,
            used_us: self.now_us,
        })
    }

    /// Has a root's log shortened unless a write follows soon. Its writer may have stopped before it could do so.
    pub(super) fn note_long_log(&mut self, owner: &Key<'_>, root: RootId, delay_us: u64) {
        let now_us = self.now_us;
        let state = self.state_of(owner, root.tree);
        if root.version > state.version {
            state.note_version(root.version, now_us);
            state.delay_us = Some(delay_us);
            state.used_us = now_us;
        }
    }

    /// Whether no client has written a root's tree for so long that its log should be drained.
    pub(super) fn is_idle(&self, root: RootId) -> bool {
        self.trees.get(&root.tree).is_some_and(|state| state.is_idle(root.version, self.now_us))
    }

    pub(super) fn progress(&self, tree: TreeId) -> Option<&Progress> {
        self.trees.get(&tree).map(|state| &state.progress)
    }

    /// Drops the patches that this core's checkpoints have stored, and tells the tree how long its log may be.
    #[inline]
    pub(super) fn trim(&mut self, tree: &mut Tree) {
        tree.limit_log(self.log_bytes_max);
        if let Some(state) = self.trees.get_mut(&tree.id()) {
            tree.note_progress(&mut state.progress);
        }
    }
}

/// The bytes that a redo log may have (rules L5 and L6).
fn log_bytes_max(core: &Core) -> usize {
    let is_readable =
        core.cluster.view.routes.supports(Feature::LongRedoLogs) || mutated(Mutation::LongLogBesideOldMember);
    if is_readable { core.runtime.redo_log_bytes as usize } else { 0 }
}

impl Trees {
    /// Commits a tree's edits and encodes its root.
    pub(super) fn encode_root(
        &mut self,
        core: &Core,
        owner: &Key<'_>,
        open: &mut OpenTree,
        writer: Writer,
    ) -> RootWrite {
        self.has_written_much |= open.has_large_edits();
        self.checkpoints.log_bytes_max = log_bytes_max(core);
        self.checkpoints.trim(&mut open.tree);
        if writer != Writer::Background || open.tree.is_dirty() {
            open.commit_anyway();
            open.tree.seal_log(open.paging.checkpoint_bytes());
        }
        let now_us = self.checkpoints.now_us;
        let state = self.checkpoints.state_of(owner, open.tree.id());
        // That writer shortens the log, or else the sweeper.
        let has_later_writer =
            writer == Writer::Background && (1..open.tree.root_id().version).contains(&state.version);
        state.note_root(&open.tree, writer, now_us);
        let stored = open.tree.encode_root();
        open.root_bytes = stored.len();
        let is_long = tree::has_long_log(&stored);
        let is_draining = is_long && state.is_draining;
        state.delay_us = match is_long {
            _ if is_draining => Some(0),
            _ if open.has_large_root() => Some(IDLE_US),
            true if has_later_writer => None,
            true => Some(DRAIN_US * (1 + replica_rank(core, owner.partition, core.cluster.view.own.raw())) as u64),
            false => None,
        };
        let is_due = match writer {
            _ if state.yielding_writes > 0 => open.tree.log_bytes() >= open.paging.log_bytes_max() / 2,
            // Clients that are spread over nodes make smaller batches. That must not make checkpoints more frequent.
            Writer::First(others) => open.tree.is_checkpoint_due((1 + others) * open.paging.checkpoint_bytes()),
            _ => is_draining || open.tree.is_checkpoint_due(open.paging.checkpoint_bytes()),
        };
        let write_back = match state.yielding_writes > 0 || self.throttle.is_requested(owner.hash) {
            true => WriteBack::Deferred,
            false if is_draining => WriteBack::Drain,
            false => WriteBack::Paced,
        };
        let planned = (is_due && state.running.is_none()).then(|| open.tree.plan_checkpoint(write_back));
        RootWrite { stored, checkpoint: planned.map(|(pages, progress)| Box::new(PendingCheckpoint(pages, progress))) }
    }

    /// The memory of the running checkpoints: their pages are also in the redo log and in the engine's buffers.
    #[inline]
    pub(in crate::shard) fn checkpoint_bytes(&self) -> usize {
        3 * self.checkpoints.running_bytes
    }

    /// Whether a checkpoint of a tree is running on this core.
    pub(in crate::shard::execution) fn is_checkpointing(&self, tree: TreeId) -> bool {
        self.checkpoints.trees.get(&tree).is_some_and(|state| state.running.is_some())
    }

    /// Schedules the next round of a tree's owner for the end of the running checkpoint (asserted).
    pub(in crate::shard::execution) fn await_checkpoint(&mut self, tree: TreeId) {
        assert!(self.is_checkpointing(tree), "only the end of a checkpoint wakes the round");
        self.checkpoints.trees.entry(tree).and_modify(|state| state.is_awaited = true);
    }

    /// Starts a checkpoint whose root a majority has stored with this dot and birth.
    pub(in crate::shard::execution) fn begin_checkpoint(
        &mut self,
        core: &Core,
        owner: &Key<'_>,
        pending: PendingCheckpoint,
        (dot, birth): (Dot, Dot),
    ) {
        let clock = dot.clock.max(pending.0.root.tree.birth());
        self.start(core, owner, pending, RootVersion { birth: Some(birth), clock }, None);
    }

    /// Starts a checkpoint of a standalone node when its root's commit is durable.
    pub(in crate::shard::execution) fn begin_checkpoint_after(
        &mut self,
        core: &Core,
        owner: &Key<'_>,
        pending: PendingCheckpoint,
        commit: Option<Commit>,
    ) {
        self.start(core, owner, pending, RootVersion::default(), commit);
    }

    fn start(
        &mut self,
        core: &Core,
        owner: &Key<'_>,
        pending: PendingCheckpoint,
        root: RootVersion,
        commit: Option<Commit>,
    ) {
        let (tree, overwrites_pages) = (pending.0.root.tree, pending.1.overwrites_pages());
        let state = self.checkpoints.state_of(owner, tree);
        if state.running.is_some() || state.progress.supersedes(&pending.1) {
            return;
        }
        if mutated(Mutation::TrimBeforePagesStored) {
            state.progress.add(pending.1.clone());
        }
        let bytes = state.running.insert(Running::new(pending, root, core.now_us())).bytes;
        self.checkpoints.running_bytes += bytes;
        if commit.is_some() || !overwrites_pages || !self.throttle.delay(core, owner.hash, tree) {
            self.records.await_commit(commit, Requester::Checkpoint(tree));
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Goes on with a checkpoint after one of its writes has ended.
    pub(super) fn on_checkpoint_write(&mut self, core: &mut Core, tree: TreeId, is_stored: bool) {
        let (engine, records) = (self.store.engine(), &mut self.trees.records);
        let state = self.trees.checkpoints.trees.get_mut(&tree).expect("the state outlives its checkpoint");
        let running = state.running.as_mut().expect("a checkpoint ends after its writes");
        let (root, partition, requester) = (running.root, state.owner.partition, Requester::Checkpoint(tree));
        let is_removed = running.is_removed(core, engine, partition);
        running.writes -= 1;
        running.has_failed |= !is_stored || is_removed;
        let (ceiling, anchor_name) = (running.ceiling(), InternalName::Anchor(tree).encode());
        let mut write_anchor = |running: &mut Running, phase| {
            running.phase = phase;
            running.write_anchor(records, engine, &state.owner);
        };
        let is_late = core.now_us() > running.began_us + RENEWAL_US;
        let has_anchor =
            || !core.cluster.is_alone || engine.describe(&engine.key(&anchor_name, partition), 0).is_some();
        match running.phase {
            Phase::Root | Phase::Anchor if running.has_failed => {}
            Phase::Root if state.ceiling < ceiling || !has_anchor() => return write_anchor(running, Phase::Anchor),
            Phase::Root | Phase::Anchor => (running.phase, state.ceiling) = (Phase::Pages, state.ceiling.max(ceiling)),
            Phase::Pages if running.writes == 0 && (running.has_failed || running.checkpoint.pages.is_empty()) => {
                if is_late && !is_removed || !has_anchor() {
                    return write_anchor(running, Phase::Renewal);
                }
            }
            Phase::Pages | Phase::Renewal => {}
        }
        while !running.has_failed
            && running.writes < WINDOW
            && let Some(page) = running.checkpoint.pages.pop()
        {
            running.writes += 1;
            core.counts.add(if page.frees() { Metric::PagesFreed } else { Metric::PagesWritten }, 1);
            core.counts.add(Metric::SegmentsWritten, page.is_segment().into());
            let name = InternalName::Page(tree, page.id.number).encode();
            records.write(&engine.key(&name, partition), Update::Page(page, root), requester);
        }
        if running.writes > 0 {
            return;
        }
        core.counts.add(if running.has_failed { Metric::CheckpointsFailed } else { Metric::Checkpoints }, 1);
        if !running.has_failed {
            state.progress.add(std::mem::take(&mut running.progress));
        }
        // Only a command tries again, or a torn tree would be rewritten for ever.
        state.delay_us.take_if(|_| running.has_failed);
        self.trees.checkpoints.running_bytes -= running.bytes;
        (state.running, state.used_us) = (None, core.now_us());
        if std::mem::take(&mut state.is_awaited) {
            self.tasks.retry(state.owner.hash, Default::default());
        }
    }

    /// Has the long logs of idle keys shortened, and drops the state of trees that are no longer written.
    pub(super) fn tick_checkpoints(&mut self, core: &Core) {
        let (checkpoints, now_us, mut idle) = (&mut self.trees.checkpoints, core.now_us(), Vec::new());
        checkpoints.now_us = now_us;
        if now_us < checkpoints.looked_us + IDLE_US / 4 {
            return;
        }
        checkpoints.looked_us = now_us;
        checkpoints.trees.retain(|_, state| {
            let idle_us = if state.running.is_some() { 0 } else { now_us - state.used_us };
            if state.delay_us.take_if(|delay_us| idle_us > *delay_us).is_some() {
                idle.push(state.owner.clone());
                state.used_us = now_us;
                return true;
            }
            idle_us < KEPT_US || state.delay_us.is_some()
        });
        for owner in idle {
            self.propose_job(core, owner.borrow(), Job::Checkpoint);
        }
        self.renew_anchors(core);
    }

    /// Renews the anchors of long checkpoints. A checkpoint that has failed renews none, so its queued pages are dropped.
    fn renew_anchors(&mut self, core: &Core) {
        let (engine, records, mut failed) = (self.store.engine(), &mut self.trees.records, BTreeSet::new());
        for (tree, state) in &mut self.trees.checkpoints.trees {
            let Some(running) = state.running.as_mut().filter(|running| running.phase == Phase::Pages) else {
                continue;
            };
            running.has_failed |= running.is_removed(core, engine, state.owner.partition);
            if running.has_failed {
                failed.insert(*tree);
            } else if core.now_us() > running.renewed_us + RENEWAL_US {
                running.renewed_us = core.now_us();
                running.write_anchor(records, engine, &state.owner);
            }
        }
        if !failed.is_empty() {
            records.cancel_pages(&failed);
        }
    }
}

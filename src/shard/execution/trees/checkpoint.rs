//! Encodes roots, and decides on the checkpoints that keep their redo logs short. `running` carries them out.
//!
//! One of the nodes that write a key writes its pages back, and trims the log in its own next write. The root's receipts name
//! these nodes, and all rank them alike: the replicas in their order, then the others by id. A node takes over when those before
//! it stop writing, and any writer checkpoints a half-full log.
//!
//! Every root holds the sealed segments again, so each writer stores its own at once, beside any write-back. Its next root
//! drops them. A segment that stays in the root is stored by the other writers.
//!
//! A new tree of medium size gets no checkpoint until further writes have changed it. Its root has all its elements, so a
//! collection that is written once is stored once. After a checkpoint the root repeats the pages, until a client or `idle`
//! writes it again.
//!
//! Invariant: a checkpoint that fails, is late or is repeated does no harm.

mod backlog;
mod idle;
mod running;

use std::collections::{BTreeMap, VecDeque};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Key;
use annulus_object::Clock;
use annulus_object::value::tree::{self, PageId, Progress, RootId, Tree, TreeId, TreeVersion, WriteBack};
use annulus_object::value::{self, Receipts};

use super::Trees;
use crate::commands::paged::OpenTree;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use backlog::Backlog;
pub(in crate::shard::execution) use running::PendingCheckpoint;
use running::{Plan, Running};

/// A key that no client writes for this long gets a write that shortens its root.
pub(super) const IDLE_US: u64 = 1_000_000;
/// After this time the first replica drains a long redo log. Each further node waits as long again.
pub(super) const DRAIN_US: u64 = 4_000_000;
/// A new tree may stay without pages for so many commits, of which its first write makes two. The next two writes each store
/// all elements again, which costs about as much as a checkpoint and a shorter root.
const PAGELESS_COMMITS_MAX: u64 = 4;
/// A node leaves the checkpoints to one that ranks before it for so many of its own writes.
const YIELDING_WRITES: u8 = 4;
/// The most checkpoints of a tree that run at once. One of them may write pages back.
const RUNNING_MAX: usize = 4;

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

/// A root to write.
#[derive(Debug)]
pub(in crate::shard::execution) struct RootWrite {
    pub(in crate::shard::execution) stored: Vec<u8>,
    pub(in crate::shard::execution) checkpoint: Option<Box<PendingCheckpoint>>,
}

/// What this core knows of a tree that it has written lately, or has read with a long log.
#[derive(Debug)]
struct TreeState {
    owner: OwnedKey,
    /// The stored anchor has at least this ceiling.
    ceiling: u64,
    progress: Progress,
    running: Vec<Running>,
    /// The newest segment of this core's last two roots, the later one first.
    newest_segments: [Option<u64>; 2],
    /// The bytes of the segments that no write-back has made up for yet.
    appended_bytes: usize,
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
    /// That write is needless once this core's copy of the key has another clock.
    found_clock: Option<Clock>,
    /// The owner's rounds wait for a running checkpoint.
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
        self.found_clock = None;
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

    fn is_writing_back(&self) -> bool {
        self.running.iter().any(|running| running.writes_back)
    }

    /// Plans the write-back of a root, if it is this core's turn.
    fn plan_write_back(&mut self, open: &mut OpenTree, writer: Writer, write_back: WriteBack) -> Option<Plan> {
        let tree = &open.tree;
        let paging = open.paging;
        let held_bytes = tree.segment_bytes_after(None);
        let appended_bytes = match self.yielding_writes {
            0 => self.appended_bytes + tree.segment_bytes_after(self.newest_segments[0]),
            _ => held_bytes,
        };
        // After a pause the write-back catches up in steps.
        self.appended_bytes = appended_bytes.min(paging.log_bytes_max().max(held_bytes));
        let is_due = match writer {
            _ if self.yielding_writes > 0 => open.has_half_full_root(),
            // Clients that are spread over nodes make smaller batches. That must not make checkpoints more frequent.
            Writer::First(others) => open.tree.is_checkpoint_due((1 + others) * paging.checkpoint_bytes()),
            _ => self.is_draining && open.tree.has_long_log() || open.tree.is_checkpoint_due(paging.checkpoint_bytes()),
        };
        if !is_due || self.is_writing_back() {
            return None;
        }
        // A round that is lost takes its plan with it, so an overlong log counts all that its root holds.
        let least_bytes = if open.tree.is_log_overlong() { held_bytes } else { 0 };
        let appended_bytes = std::mem::take(&mut self.appended_bytes).max(least_bytes);
        Some(open.tree.plan_checkpoint(write_back, appended_bytes, &self.progress))
    }

    /// Plans the writes of the segment that a root has just sealed, and of those that stay in the root.
    fn plan_segments(&self, open: &OpenTree, writer: Writer, own: Option<u64>) -> Option<Plan> {
        let takes_all = writer == Writer::Background || open.has_half_full_root();
        let is_wanted = |id: PageId| {
            (takes_all || Some(id.number) == own || Some(id.number) <= self.newest_segments[1])
                && !self.progress.has_stored(id)
                && !self.running.iter().any(|running| running.progress.has_stored(id))
        };
        let is_due = self.running.len() < RUNNING_MAX && open.tree.sealed_segments().any(is_wanted);
        is_due.then(|| open.tree.plan_segments(is_wanted))
    }
}

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    trees: BTreeMap<TreeId, TreeState>,
    pub(super) backlog: Backlog,
    /// The keys that are due for a write which shortens their root.
    idle: VecDeque<OwnedKey>,
    /// Counts the checkpoints that have begun.
    begun: u64,
    /// See [`log_bytes_max`]. Each root's write brings it up to date.
    log_bytes_max: usize,
    /// The time of the last tick.
    now_us: u64,
    looked_us: u64,
}

impl Checkpoints {
    pub(super) fn new(core: &Core) -> Self {
        Self { backlog: Backlog::new(core), ..Self::default() }
    }

    /// An estimate of its memory. A map's nodes are about half full.
    pub(super) fn memory_bytes(&self) -> usize {
        self.backlog.bytes()
            + 2 * self.trees.len() * size_of::<TreeState>()
            + self.idle.capacity() * size_of::<OwnedKey>()
    }

    fn state_of(&mut self, owner: &Key<'_>, tree: TreeId) -> &mut TreeState {
        self.trees.entry(tree).or_insert_with(|| TreeState {
            owner: OwnedKey::of(owner),
            ceiling: 0,
            progress: Progress::default(),
            running: Vec::new(),
            newest_segments: [None; 2],
            appended_bytes: 0,
            yielding_writes: 0,
            version: 0,
            changed_us: self.now_us,
            segments: 0,
            is_draining: false,
            delay_us: None,
            found_clock: None,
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
            state.found_clock = None;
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

/// Whether a tree stays without pages for now. The sweeper finds expired fields only through an anchor, which comes with pages.
#[inline]
fn stays_in_root(open: &OpenTree) -> bool {
    let changed_bytes = open.tree.bytes_after_first_commit(PAGELESS_COMMITS_MAX);
    changed_bytes.is_some_and(|bytes| bytes < open.paging.checkpoint_bytes())
        && !open.has_large_root()
        && open.tree.expiring_fields() == 0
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
        open.tree.note_spare_memory(self.cache.spare_bytes().saturating_sub(open.loaded_bytes()));
        let newest_before = open.tree.newest_segment();
        if writer != Writer::Background || open.tree.is_dirty() {
            open.commit_anyway();
            open.tree.seal_log(open.paging.checkpoint_bytes());
        }
        let stored = open.tree.encode_root();
        open.root_bytes = stored.len();
        if writer != Writer::Background && stays_in_root(open) {
            return RootWrite { stored, checkpoint: None };
        }
        let is_long = tree::has_long_log(&stored);
        let is_postponed = writer != Writer::Background && !is_long && self.checkpoints.backlog.is_full();
        let now_us = self.checkpoints.now_us;
        let state = self.checkpoints.state_of(owner, open.tree.id());
        // That writer shortens the log, or else the sweeper.
        let has_later_writer =
            writer == Writer::Background && (1..open.tree.root_id().version).contains(&state.version);
        state.note_root(&open.tree, writer, now_us);
        let is_draining = is_long && state.is_draining;
        let write_back = if state.yielding_writes > 0 || self.throttle.is_requested(owner.hash) {
            WriteBack::Deferred
        } else if is_draining {
            WriteBack::Drain
        } else {
            WriteBack::Paced
        };
        let pages = if is_postponed { None } else { state.plan_write_back(open, writer, write_back) };
        let needs_next_root = pages.is_some()
            || state.is_writing_back()
            || is_postponed && open.tree.is_checkpoint_due(open.paging.checkpoint_bytes());
        state.delay_us = if is_draining {
            Some(0)
        } else if open.has_large_root() {
            Some(IDLE_US)
        } else if has_later_writer {
            None
        } else if is_long {
            Some(DRAIN_US * (1 + replica_rank(core, owner.partition, core.cluster.view.own.raw())) as u64)
        } else {
            needs_next_root.then_some(IDLE_US)
        };
        // An overlong log gets no segment without a write-back. The root then fills up, and its writers wait (rule L5).
        let is_overlong = open.tree.is_log_overlong();
        let stores_segments = pages.as_ref().map_or(!is_overlong, |(_, progress)| !progress.is_sharp());
        let newest = open.tree.newest_segment();
        let own = (newest != newest_before).then_some(newest);
        let segments = if stores_segments { state.plan_segments(open, writer, own) } else { None };
        state.newest_segments = [Some(newest), state.newest_segments[0]];
        RootWrite { stored, checkpoint: PendingCheckpoint::of(segments, pages, is_overlong) }
    }

    /// The memory of the running checkpoints: their pages are also in the redo log and in the engine's buffers.
    #[inline]
    pub(in crate::shard) fn checkpoint_bytes(&self) -> usize {
        3 * self.checkpoints.backlog.bytes()
    }

    /// Whether a checkpoint of a tree is running on this core.
    pub(in crate::shard::execution) fn is_checkpointing(&self, tree: TreeId) -> bool {
        self.checkpoints.trees.get(&tree).is_some_and(|state| !state.running.is_empty())
    }

    /// Schedules the next round of a tree's owner for the end of a running checkpoint (asserted).
    pub(in crate::shard::execution) fn await_checkpoint(&mut self, tree: TreeId) {
        assert!(self.is_checkpointing(tree), "only the end of a checkpoint wakes the round");
        self.checkpoints.trees.entry(tree).and_modify(|state| state.is_awaited = true);
    }
}

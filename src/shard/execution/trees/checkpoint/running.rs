//! Carries out the checkpoints that were planned with a root.
//!
//! ```text
//! the root is chosen and stable ─▶ anchor ─▶ pages or segments ─▶ the tree's next root drops their patches
//! ```
//!
//! Invariant: a checkpoint writes pages only while it renews its anchor. The tree may be deleted meanwhile, and the sweeper
//! finds no page without an anchor.

use std::collections::BTreeSet;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Commit, Disk, Engine, Key};
use annulus_object::Dot;
use annulus_object::value::tree::{Anchor, Checkpoint, InternalName, Progress};

use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::task_queues::TaskQueues;
use crate::shard::execution::trees::Trees;
use crate::shard::execution::trees::checkpoint_id::CheckpointId;
use crate::shard::execution::trees::records::{Records, Requester, RootVersion, Update};
use crate::shard::execution::trees::sweeper::RENEWAL_US;

/// The most page writes of one checkpoint that are queued or in flight.
const WINDOW: usize = 1024;

/// Some writes, and what they achieve.
pub(super) type Plan = (Checkpoint, Progress);

/// The checkpoints of a root that is about to be written.
#[derive(Debug)]
pub(in crate::shard::execution) struct PendingCheckpoint {
    segments: Option<Plan>,
    write_back: Option<Plan>,
}

impl PendingCheckpoint {
    /// With `is_joined` the segments count as stored only if the write-back succeeds too.
    pub(super) fn of(mut segments: Option<Plan>, mut write_back: Option<Plan>, is_joined: bool) -> Option<Box<Self>> {
        if let Some((checkpoint, progress)) = &mut write_back
            && let Some((more, stored)) = segments.take_if(|_| is_joined)
        {
            checkpoint.pages.extend(more.pages);
            progress.add(stored);
        }
        (segments.is_some() || write_back.is_some()).then(|| Box::new(Self { segments, write_back }))
    }

    /// Either one: they are of the same root.
    fn any(&self) -> &Checkpoint {
        &self.segments.as_ref().or(self.write_back.as_ref()).expect("it has a plan").0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Root,
    Anchor,
    Pages,
    Renewal,
}

#[derive(Debug)]
pub(super) struct Running {
    id: CheckpointId,
    checkpoint: Checkpoint,
    pub(super) progress: Progress,
    /// It does more than store segments.
    pub(super) writes_back: bool,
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

fn ceiling_of(checkpoint: &Checkpoint) -> u64 {
    checkpoint.next_page.next_power_of_two()
}

impl Running {
    fn new(serial: u64, (checkpoint, progress): Plan, writes_back: bool, root: RootVersion, now_us: u64) -> Self {
        Self {
            id: CheckpointId::new(checkpoint.root.tree, serial),
            bytes: checkpoint.pages.iter().filter_map(|page| page.bytes()).map(<[u8]>::len).sum(),
            checkpoint,
            progress,
            writes_back,
            root,
            phase: Phase::Root,
            writes: 1,
            has_failed: false,
            began_us: now_us,
            renewed_us: now_us,
        }
    }

    /// Whether a FLUSHALL or an eviction has removed the tree, and its anchor with it.
    fn is_removed<D: Disk>(&self, core: &Core, engine: &Engine<D>, partition: u16) -> bool {
        let removed_to = core.cluster.view.dead.max(engine.eviction_horizon(partition));
        self.root.birth.is_some_and(|birth| birth.clock <= removed_to)
    }

    /// The anchor may be gone, and must then cover the tree's other checkpoints too, up to `ceiling`.
    fn write_anchor<D: Disk>(&mut self, records: &mut Records, engine: &Engine<D>, owner: &OwnedKey, ceiling: u64) {
        let anchor = Anchor { owner: owner.name.to_vec(), ceiling: ceiling_of(&self.checkpoint).max(ceiling) };
        let update = Update::Anchor { anchor, root: self.root, renews: self.phase != Phase::Anchor };
        self.writes += 1;
        let name = InternalName::Anchor(self.id.tree()).encode();
        records.write(OwnedKey::of(&engine.key(&name, owner.partition)), update, Requester::Checkpoint(self.id));
    }
}

impl Trees {
    /// Starts a checkpoint whose root a majority has stored with this dot and birth.
    pub(in crate::shard::execution) fn begin_checkpoint(
        &mut self,
        core: &Core,
        owner: &Key<'_>,
        pending: PendingCheckpoint,
        (dot, birth): (Dot, Dot),
    ) {
        let clock = dot.clock.max(pending.any().root.tree.birth());
        self.start(core, owner, pending, RootVersion { birth: Some(birth), clock, ..RootVersion::default() }, None);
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
        mut pending: PendingCheckpoint,
        root: RootVersion,
        commit: Option<Commit>,
    ) {
        let root = RootVersion { compression: core.collections.compression.effort(owner.bytes), ..root };
        let tree = pending.any().root.tree;
        let state = self.checkpoints.state_of(owner, tree);
        pending.write_back.take_if(|(_, progress)| state.is_writing_back() || state.progress.supersedes(progress));
        for (plan, writes_back) in [(pending.segments, false), (pending.write_back, true)] {
            let Some(plan) = plan else { continue };
            self.checkpoints.begun += 1;
            let running = Running::new(self.checkpoints.begun, plan, writes_back, root, core.now_us());
            self.checkpoints.backlog.add(running.bytes);
            let may_be_delayed = commit.is_none() && running.progress.overwrites_pages();
            if !may_be_delayed || !self.throttle.delay(core, owner.hash, running.id) {
                self.records.await_commit(commit, Requester::Checkpoint(running.id));
            }
            let state = self.checkpoints.state_of(owner, tree);
            if mutated(Mutation::TrimBeforePagesStored) {
                state.progress.add(running.progress.clone());
            }
            state.running.push(running);
        }
    }

    /// Goes on with a checkpoint after one of its writes has ended.
    pub(in crate::shard::execution::trees) fn on_checkpoint_write<D: Disk>(
        &mut self,
        core: &mut Core,
        engine: &Engine<D>,
        tasks: &mut TaskQueues,
        id: CheckpointId,
        is_stored: bool,
    ) {
        let records = &mut self.records;
        let tree = id.tree();
        let state = self.checkpoints.trees.get_mut(&tree).expect("the state outlives its checkpoint");
        let at = state.running.iter().position(|running| running.id == id).expect("a checkpoint ends after its writes");
        let running = &mut state.running[at];
        let root = running.root;
        let partition = state.owner.partition;
        let is_removed = running.is_removed(core, engine, partition);
        running.writes -= 1;
        running.has_failed |= !is_stored || is_removed;
        let ceiling = ceiling_of(&running.checkpoint);
        let anchor_name = InternalName::Anchor(tree).encode();
        let known_ceiling = state.ceiling;
        let mut write_anchor = |running: &mut Running, phase| {
            running.phase = phase;
            running.write_anchor(records, engine, &state.owner, known_ceiling);
        };
        let is_late = core.now_us() > running.began_us + RENEWAL_US;
        let has_anchor =
            || !core.cluster.is_standalone() || engine.describe(&engine.key(&anchor_name, partition), 0).is_some();
        match running.phase {
            Phase::Root | Phase::Anchor if running.has_failed => {}
            Phase::Root if state.ceiling < ceiling || !has_anchor() => return write_anchor(running, Phase::Anchor),
            Phase::Root | Phase::Anchor => {
                running.phase = Phase::Pages;
                state.ceiling = state.ceiling.max(ceiling);
            }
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
            records.write(
                OwnedKey::of(&engine.key(&name, partition)),
                Update::Page(page, root),
                Requester::Checkpoint(id),
            );
        }
        if running.writes > 0 {
            return;
        }
        let Running { has_failed, progress, bytes, .. } = state.running.remove(at);
        core.counts.add(if has_failed { Metric::CheckpointsFailed } else { Metric::Checkpoints }, 1);
        if has_failed {
            // Only a command tries again, or a torn tree would be rewritten for ever.
            state.delay_us = None;
        } else {
            state.progress.add(progress);
        }
        self.checkpoints.backlog.remove(bytes);
        state.used_us = core.now_us();
        if std::mem::take(&mut state.is_awaited) {
            tasks.retry(state.owner.hash, Default::default());
        }
    }

    /// Renews the anchors of long checkpoints. A checkpoint that has failed renews none, so its queued pages are dropped.
    pub(super) fn renew_anchors<D: Disk>(&mut self, core: &Core, engine: &Engine<D>) {
        let records = &mut self.records;
        let mut failed = BTreeSet::new();
        for state in self.checkpoints.trees.values_mut() {
            for running in state.running.iter_mut().filter(|running| running.phase == Phase::Pages) {
                running.has_failed |= running.is_removed(core, engine, state.owner.partition);
                if running.has_failed {
                    failed.insert(running.id);
                } else if core.now_us() > running.renewed_us + RENEWAL_US {
                    running.renewed_us = core.now_us();
                    running.write_anchor(records, engine, &state.owner, state.ceiling);
                }
            }
        }
        if !failed.is_empty() {
            records.cancel_pages(&failed);
        }
    }
}

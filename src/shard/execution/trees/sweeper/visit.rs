//! The job that visits an anchor. It checks whether the owner still has the tree, or else takes the next step to free it.
//! A visit that fails is repeated in the next cycle.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{AnchorId, Disk};
use annulus_object::Clock;
use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::tree::{self, Anchor, FIRST_PAGE, InternalName, RootId, TreeId};

use super::{CYCLE_US, FENCES, LiveTree, Sweep, is_root_of};
use crate::commands::read_object::ReadObject;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::jobs::ExecutionIo;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::task::TaskKind;
use crate::shard::execution::trees::anchors::read_anchor;
use crate::shard::execution::trees::checkpoint::DRAIN_US;
use crate::shard::execution::trees::records::{Readers, Requester};

/// A step looks for so many pages, and deletes those that it finds.
const PAGES_PER_STEP: u64 = 256;

impl<D: Disk> Execution<D> {
    /// Visits the next anchors.
    pub(in crate::shard::execution::trees) fn tick_sweeper(&mut self, core: &Core) {
        for id in self.trees.sweeper.begin_visits(core, self.store.engine()) {
            let known = self.trees.sweeper.sweeps.get(&id).cloned();
            self.jobs.spawn("sweep", async move |io| {
                let sweep = visit(io, id, known).await;
                io.with(move |execution, core| execution.trees.sweeper.end_visit(core, id, sweep)).await;
            });
        }
    }
}

async fn visit<D: Disk>(io: &ExecutionIo<D>, id: AnchorId, known: Option<Sweep>) -> Option<Sweep> {
    let mut sweep = match known {
        Some(sweep) => sweep,
        None => read_anchor(io, id).await.ok()?.map(|(tree, owner)| Sweep::new(tree, owner))?,
    };
    if sweep.fences < FENCES {
        check_owner(io, &mut sweep).await;
    } else {
        free(io, &mut sweep).await;
    }
    Some(sweep)
}

/// Reads the owner, and tends its tree or fences it.
async fn check_owner<D: Disk>(io: &ExecutionIo<D>, sweep: &mut Sweep) {
    sweep.live = None;
    let before = sweep.clone();
    let clock = io.with(move |execution, core| before.owner_clock(core, execution.engine())).await;
    let owner = sweep.owner.clone();
    let read =
        io.request(|execution, _, read| execution.trees.records.read(owner, Readers::One, Requester::Owner(read)));
    let Some(read) = read.await else { return };
    let is_standalone = io.view().cluster.is_standalone();
    let object = read.object();
    let is_shown = object.shown().is_some_and(|shown| is_root_of(sweep.tree, &shown));
    // No round removes a root that another sibling hides on a standalone node.
    let is_hidden = is_standalone
        && object.siblings().any(|sibling| sibling.is_live(object.now_ms) && is_root_of(sweep.tree, &sibling));
    if is_shown || is_hidden {
        tend(io, sweep, &object, clock).await;
    } else if is_standalone {
        let is_fenced = !read.was_lent(sweep.tree) && commit_owner(io, sweep.owner.clone()).await;
        sweep.fences = if is_fenced { sweep.fences + 1 } else { 0 };
    } else if fence(io, sweep).await {
        let now_us = io.view().now_us();
        if now_us >= sweep.fenced_us + CYCLE_US {
            sweep.fenced_us = now_us;
            sweep.fences += 1;
        }
    }
}

/// Commits the owner's state in a CASPaxos round. Returns whether that state lacks the tree.
async fn fence<D: Disk>(io: &ExecutionIo<D>, sweep: &Sweep) -> bool {
    if mutated(Mutation::SweepWithoutFence) {
        return true;
    }
    // Without a majority the task would wait for its timeout, and the visits of other partitions behind it.
    io.view().cluster.has_acceptors(sweep.owner.partition)
        && io.run_task(sweep.owner.clone(), TaskKind::Fence(sweep.tree)).await
}

/// Has a live tree's long redo log shortened, and some of its expired fields removed.
async fn tend<D: Disk>(io: &ExecutionIo<D>, sweep: &mut Sweep, object: &ReadObject<'_>, clock: Option<Clock>) {
    let stored = object.shown().and_then(|shown| shown.value);
    let long_root = stored.filter(|stored| tree::has_long_log(stored)).and_then(RootId::of);
    let long_root = long_root.filter(|root| root.tree == sweep.tree);
    let earliest_field_ms = stored.and_then(ExpirySummary::of).map(ExpirySummary::earliest_ms);
    sweep.fences = 0;
    sweep.live = Some(LiveTree { clock, earliest_field_ms, has_long_log: long_root.is_some() });
    if let Some(root) = long_root
        && !object.has_hidden_values()
    {
        let owner = sweep.owner.clone();
        io.with(move |execution, _| execution.trees.checkpoints.note_long_log(&owner.borrow(), root, DRAIN_US)).await;
    }
    if let Some((stored, clock)) = stored.zip(clock)
        && !object.has_hidden_values()
    {
        let owner = sweep.owner.clone();
        let tree = sweep.tree;
        let stored = stored.to_vec();
        io.with(move |execution, core| {
            execution.trees.checkpoints.note_stored_root(core, &owner.borrow(), (tree, &stored), clock);
        })
        .await;
    }
    let live = sweep.clone();
    if io.with(move |_, core| live.has_expired_fields(core)).await {
        io.run_task(sweep.owner.clone(), TaskKind::ExpireFields).await;
    }
}

/// The fence of a standalone node. Returns whether the owner's state is durable.
async fn commit_owner<D: Disk>(io: &ExecutionIo<D>, owner: OwnedKey) -> bool {
    let committed = io.request(move |execution, _, result| {
        let commit = execution.engine_mut().hurry_commit(&owner.borrow());
        execution.trees.records.await_commit(commit, Requester::JobWrite(result));
    });
    committed.await.is_some()
}

/// Takes the next step for a dead tree: a pass over its pages, or its marker. The last pass also deletes the anchor.
async fn free<D: Disk>(io: &ExecutionIo<D>, sweep: &mut Sweep) {
    assert_eq!(sweep.fences, FENCES, "only a tree that no owner can get back is freed");
    let Sweep { tree, owner: OwnedKey { partition, .. }, .. } = *sweep;
    let known = sweep.clone();
    let is_due = io.with(move |execution, core| {
        known.needs_visit(core, execution.engine()) && !execution.trees.is_checkpointing(tree)
    });
    if !is_due.await {
        return;
    }
    let core = io.view();
    let key_of = |name: InternalName| OwnedKey::in_partition(&name.encode(), partition, &core.hash_key);
    if sweep.swept_us.is_some() && sweep.marker.is_none() && !core.cluster.is_standalone() {
        sweep.marker = io.delete_record(key_of(InternalName::Page(tree, 0)), Clock::MAX).await;
        return;
    }
    let anchor = key_of(InternalName::Anchor(tree));
    let Some((clock, ceiling)) = read_ceiling(io, anchor.clone()).await else { return };
    if clock != sweep.anchor {
        // A late checkpoint has renewed the anchor, and may write pages after the marker.
        sweep.anchor = clock;
        sweep.marker = None;
        sweep.swept_us = None;
    }
    let is_last = sweep.marker.is_some() || io.view().cluster.is_standalone() && sweep.swept_us.is_some();
    if !delete_pages(io, tree, partition, ceiling).await {
        return;
    }
    sweep.swept_us.get_or_insert(io.view().now_us());
    if is_last && io.delete_record(anchor, clock).await.is_some() {
        io.with(|_, core| core.counts.add(Metric::TreesFreed, 1)).await;
    }
}

/// The clock and the ceiling of the anchor that a majority has.
async fn read_ceiling<D: Disk>(io: &ExecutionIo<D>, anchor: OwnedKey) -> Option<(Clock, u64)> {
    let object = io.read_record(anchor, Readers::Majority).await.object?;
    let shown = ReadObject::new(&object, io.view().unix_ms).shown()?;
    Some((shown.dot.clock, Anchor::decode(shown.value?)?.ceiling))
}

/// Deletes the pages that this replica has below a ceiling. Returns false if a delete has failed.
async fn delete_pages<D: Disk>(io: &ExecutionIo<D>, tree: TreeId, partition: u16, ceiling: u64) -> bool {
    for first in (FIRST_PAGE..ceiling).step_by(PAGES_PER_STEP as usize) {
        let stored = io.with(move |execution, core| {
            let names =
                (first..ceiling.min(first + PAGES_PER_STEP)).map(|page| InternalName::Page(tree, page).encode());
            let keys = names.map(|name| OwnedKey::in_partition(&name, partition, &core.hash_key));
            keys.filter(|key| execution.engine().describe(&key.borrow(), core.now.unix_ms).is_some())
                .collect::<Vec<_>>()
        });
        let deletes: Vec<_> = stored.await.into_iter().map(|key| io.delete_record(key, Clock::MAX)).collect();
        let found = deletes.len() as u64;
        let mut freed = 0;
        for delete in deletes {
            freed += u64::from(delete.await.is_some());
        }
        io.with(move |_, core| core.counts.add(Metric::PagesFreed, freed)).await;
        if freed < found {
            return false;
        }
    }
    true
}

//! A core's part of a snapshot, from the command to its reply. A member's snapshot stays open until `verifier` has added
//! the records that its large collections lack.
//!
//! Invariant: a part that was begun is answered once, and the node's snapshot state records its end before the reply.

mod anchor_lists;
mod frames;
pub(super) mod hint_barrier;
mod intent_barrier;
mod shared_cut;
mod verifier;

use std::collections::BTreeSet;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;

use annulus_cluster::placement::route::Routes;
use annulus_engine::{CutId, Disk};
use annulus_net::resp::Protocol;
use futures_lite::future::or;

use super::jobs::ExecutionIo;
use super::request::ReplyTo;
use super::{Answers, Execution};
use crate::commands::admin;
use crate::commands::survey::SnapshotOrder;
use crate::node::Phase;
use crate::node::files::snapshot::{self, Done, PartResult, Task};
use crate::node::telemetry::metrics::Metric;
use crate::node::view::cluster_view::ClusterView;
use crate::shard::core::Core;
use crate::shard::jobs::io::CoreView;
use crate::shard::jobs::{JobResult, Receiver};

const JOB: &str = "snapshot";
const NODE_STOPS: &str = "the node stops";

/// The data that a member's snapshot may lack.
#[derive(Debug, Default)]
struct Findings {
    /// The partitions in which no majority has answered, that have moved, or whose hints or cleanups the cut may lack.
    unverified: BTreeSet<u16>,
    /// The number of trees that the running cluster has lost pages of.
    torn: u64,
}

/// A cut that the engine has taken, and now writes.
struct Cut {
    end: Receiver<PartResult>,
    /// The engine waits for the verification of the trees.
    is_open: bool,
}

impl<D: Disk> Execution<D> {
    /// DYN.ADMIN SNAPSHOT on this core.
    pub fn begin_snapshot(&mut self, core: &mut Core, directory: &Path, protocol: Protocol, to: ReplyTo) {
        assert_eq!(self.jobs.count(JOB), 0, "one snapshot at a time");
        let directory = directory.to_owned();
        let view = Arc::clone(&core.cluster.view);
        self.jobs.spawn_command(JOB, to, async move |io| take_snapshot(io, &directory, protocol, &view, None).await);
    }

    /// The same for a snapshot of all members. `take_own` in `routing/snapshots.rs` has checked the arguments.
    pub(in crate::shard) fn begin_shared_snapshot(
        &mut self,
        core: &Core,
        directory: &[u8],
        order: SnapshotOrder,
        to: ReplyTo,
    ) {
        assert_eq!(self.jobs.count(JOB), 0, "one snapshot at a time");
        let directory = snapshot::parse_directory(directory).expect("the node has checked it").to_owned();
        let protocol = if order.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let view = Arc::clone(&core.cluster.view);
        self.jobs
            .spawn_command(JOB, to, async move |io| take_snapshot(io, &directory, protocol, &view, Some(order)).await);
    }

    /// Handles the completion of a snapshot task that ran outside the event loop.
    pub fn on_snapshot(&mut self, core: &mut Core, answers: &mut impl Answers, is_draining: bool, done: Done) {
        self.snapshot.on_task_done(match done {
            Done::Prepared(Ok(())) if is_draining => Done::Prepared(Err(NODE_STOPS.to_owned())),
            done => done,
        });
        self.run_jobs(core, answers);
    }
}

/// `first_view` is the cluster when the command arrived.
async fn take_snapshot<D: Disk>(
    io: &ExecutionIo<D>,
    directory: &Path,
    protocol: Protocol,
    first_view: &ClusterView,
    shared: Option<SnapshotOrder>,
) -> JobResult {
    let mut findings = Findings::default();
    let cut = take_cut(io, directory, shared, &mut findings).await;
    // A standalone node begins no transaction until all cores have their cut (rule TX20).
    io.view().node.transaction_gate.end_part();
    let is_verified = matches!(cut, Ok(Cut { is_open: true, .. }));
    let result = match cut {
        Ok(cut) if cut.is_open => verify_and_close(io, cut.end, &mut findings).await,
        Ok(cut) => cut.end.await,
        Err(error) => Err(error),
    };
    // The membership map, which is copied last, would delete the keys from before the cut at the restore.
    let is_flushed = || shared.is_some() && io.view().node.view.get().dead != first_view.dead;
    let unless_flushed = |result: PartResult| if is_flushed() { Err("a FLUSHALL has run".to_owned()) } else { result };
    let result = unless_flushed(result);
    let Done::Finished(result) = run_task(io, Task::Finish(directory.to_owned(), result)).await else {
        unreachable!("a task has its own kind of result")
    };
    let result = unless_flushed(result);
    let has_failed = result.is_err();
    let ended = io.with(move |execution, core| {
        execution.snapshot.clear();
        core.counts.add(Metric::SnapshotsFailed, has_failed.into());
        execution.engine().statistics().partitions_damaged
    });
    let damaged = ended.await;
    let view = io.view();
    // The client may ask for another snapshot as soon as it has the reply.
    view.node.end_snapshot_part();
    let report = result.map_err(|error| snapshot::failure(view.number, directory, &error))?;
    let mut fields = admin::snapshot_fields(view.number, protocol, &report);
    if is_verified || shared.is_some() {
        findings.unverified.extend(moved_partitions(&view, first_view));
        fields = fields
            .number("unverified_partitions", findings.unverified.len() as u64)
            .number("torn_collections", findings.torn);
    }
    fields = fields.number("damaged_partitions", damaged);
    if let Some(order) = shared {
        fields =
            fields.text("node", first_view.own).text("cut", order.cut).number("missing_members", order.missing_members);
    }
    let mut reply = Vec::new();
    fields.write(&mut reply);
    Ok(reply)
}

/// Runs a task that may block on the disk, outside the event loop.
fn run_task<D: Disk>(io: &ExecutionIo<D>, task: Task) -> Receiver<Done> {
    io.request(|execution, core, done| {
        execution.snapshot.await_task(done);
        core.outbox.snapshot = Some(task);
    })
}

/// Prepares the directory, waits for the writes that the snapshot must not miss, and has the engine take its cut.
async fn take_cut<D: Disk>(
    io: &ExecutionIo<D>,
    directory: &Path,
    shared: Option<SnapshotOrder>,
    findings: &mut Findings,
) -> Result<Cut, String> {
    if let Done::Prepared(Err(error)) = run_task(io, Task::Prepare(directory.to_owned())).await {
        return Err(error);
    }
    if let Some(order) = shared {
        let cut = CutId::new(order.cut).expect("the node has checked it");
        return shared_cut::take(io, directory, cut).await.map(|end| Cut { end, is_open: false });
    }
    if io.view().cluster.is_standalone() {
        while !io.with(|execution, core| execution.are_local_commits_drained(core)).await {
            pause(io).await?;
        }
    } else {
        findings.unverified.extend(hint_barrier::await_handoffs(io).await);
        findings.unverified.extend(intent_barrier::await_cleanups(io).await?);
    }
    check_running(&io.view())?;
    let directory = directory.to_string_lossy().into_owned();
    let (sender, end) = io.channel();
    let begun = io.with(move |execution, core| {
        let is_open = !core.cluster.is_standalone();
        let engine = execution.engine_mut();
        let begun = if is_open { engine.begin_open_snapshot(&directory) } else { engine.begin_snapshot(&directory) };
        execution.snapshot.await_end(sender);
        begun.map(|()| is_open)
    });
    let is_open = begun.await.map_err(|error| error.to_string())?;
    while io.engine(|engine| engine.awaits_cut()).await {
        io.pause().await;
    }
    Ok(Cut { end, is_open })
}

fn check_running(core: &CoreView) -> Result<(), String> {
    if core.node.phase() == Phase::Draining { Err(NODE_STOPS.to_owned()) } else { Ok(()) }
}

/// Pauses between two checks of a condition, and fails if the node shuts down.
async fn pause<D: Disk>(io: &ExecutionIo<D>) -> Result<(), String> {
    io.pause().await;
    check_running(&io.view())
}

/// Verifies the trees of an open snapshot, and lets the engine end it. If the engine fails first, it cancels the verification.
async fn verify_and_close<D: Disk>(
    io: &ExecutionIo<D>,
    end: Receiver<PartResult>,
    findings: &mut Findings,
) -> PartResult {
    let mut verified = Ok(());
    let verification = async {
        findings.unverified.extend(anchor_lists::await_anchors(io).await);
        verified = verifier::verify_trees(io, findings).await;
        match verified {
            Ok(()) => io.engine(|engine| engine.close_snapshot()).await,
            Err(_) => io.engine(|engine| engine.abandon_snapshot()).await,
        }
        pending().await
    };
    let result = or(end, verification).await;
    verified?;
    result
}

/// The partitions of a core that its node is a replica of.
fn replicated_partitions(core: &CoreView) -> impl Iterator<Item = u16> {
    own_partitions(core).filter(|partition| core.cluster.is_replica(*partition))
}

fn own_partitions(core: &CoreView) -> impl Iterator<Item = u16> + use<> {
    core.map.owned(core.number).flat_map(u16::try_from)
}

/// The core's partitions that may have moved since an earlier view. Their data may go from a node that takes its snapshot
/// later to one that has taken it, and so be in neither.
fn moved_partitions(core: &CoreView, before: &ClusterView) -> impl Iterator<Item = u16> {
    let now = core.node.view.get();
    let is_ring_changed =
        before.is_ring_stale || now.is_ring_stale || before.routes.fingerprint() != now.routes.fingerprint();
    let is_moving = |view: &ClusterView, partition| view.routes.standing(partition).is_moving;
    own_partitions(core)
        .filter(move |partition| is_ring_changed || is_moving(before, *partition) || is_moving(&now, *partition))
}

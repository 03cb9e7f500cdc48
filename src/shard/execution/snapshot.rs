//! A core's part of a snapshot, from the command to its reply. A member's snapshot stays open until `trees::verifier`
//! has added the records that its large collections lack.
//!
//! Invariant: a part that was begun is answered once, and the node's snapshot state records its end before the reply.

mod hint_barrier;
mod intent_barrier;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};

use super::request::{Reply, ReplyTo};
use super::trees::SnapshotFindings;
use super::{Answers, Execution};
use crate::commands::admin;
use crate::node::Phase;
use crate::node::files::snapshot::{self, Done, PartResult, Task};
use crate::node::telemetry::metrics::Metric;
use crate::node::view::cluster_view::ClusterView;
use crate::shard::core::Core;
use hint_barrier::HintBarrier;
use intent_barrier::IntentBarrier;

/// The progress of a part's cut. A standalone node begins no transaction until all cores have theirs (rule TX20).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cut {
    Preparing,
    AwaitsTransactions,
    Begun,
    Taken,
}

/// A part in progress.
pub(super) struct Part {
    directory: PathBuf,
    protocol: Protocol,
    to: ReplyTo,
    /// The cluster when the part began.
    view: Arc<ClusterView>,
    cut: Cut,
    /// A member's wait for its hints, before the cut.
    barrier: Option<HintBarrier>,
    /// Its wait for its intents, which follows.
    intent_barrier: Option<IntentBarrier>,
    /// The partitions whose hints or cleanups the cut may lack.
    hinted: BTreeSet<u16>,
    /// The result of a member's verification.
    verified: Option<Result<SnapshotFindings, &'static str>>,
}

/// The core's partitions that may have moved since an earlier view. Their data may go from a node that takes its snapshot
/// later to one that has taken it, and so be in neither.
fn moved_partitions(core: &Core, before: &ClusterView) -> impl Iterator<Item = u16> {
    let now = core.node.view.get();
    let is_ring_changed =
        before.is_ring_stale || now.is_ring_stale || before.routes.fingerprint() != now.routes.fingerprint();
    let is_moving = |view: &ClusterView, partition| view.routes.standing(partition).is_moving;
    let partitions = core.map.owned(core.number).filter_map(|partition| u16::try_from(partition).ok());
    partitions.filter(move |partition| is_ring_changed || is_moving(before, *partition) || is_moving(&now, *partition))
}

impl<D: Disk> Execution<D> {
    /// DYN.ADMIN SNAPSHOT on this core.
    pub fn begin_snapshot(&mut self, core: &mut Core, directory: &Path, protocol: Protocol, to: ReplyTo) {
        assert!(self.snapshot.is_none(), "one snapshot at a time");
        let view = Arc::clone(&core.cluster.view);
        self.snapshot = Some(Part {
            directory: directory.to_owned(),
            protocol,
            to,
            view,
            cut: Cut::Preparing,
            barrier: None,
            intent_barrier: None,
            hinted: BTreeSet::new(),
            verified: None,
        });
        core.outbox.snapshot = Some(Task::Prepare(directory.to_owned()));
    }

    /// Handles the completion of a snapshot task that ran outside the event loop.
    pub fn on_snapshot(&mut self, core: &mut Core, answers: &mut impl Answers, is_draining: bool, done: Done) {
        match done {
            Done::Prepared(Err(error)) => self.end_snapshot(core, Err(error)),
            Done::Prepared(Ok(())) if is_draining => self.end_snapshot(core, Err("the node stops".to_owned())),
            Done::Prepared(Ok(())) if core.cluster.is_standalone() => {
                self.snapshot.as_mut().expect("it was prepared for a part").cut = Cut::AwaitsTransactions;
                self.continue_standalone_cut(core);
            }
            Done::Prepared(Ok(())) => {
                self.snapshot.as_mut().expect("it was prepared for a part").barrier = Some(HintBarrier::new(core));
                self.tick_snapshot(core, answers);
            }
            Done::Finished(result) => self.answer_snapshot(core, answers, &result),
        }
    }

    /// Begins a member's cut once it has waited for its hints and intents.
    pub(super) fn tick_snapshot(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.continue_standalone_cut(core);
        let Some(part) = &mut self.snapshot else { return };
        let is_draining = core.node.phase() == Phase::Draining;
        if let Some(barrier) = part.barrier.take_if(|barrier| is_draining || !barrier.poll(core, answers)) {
            part.hinted = barrier.hinted_partitions();
            part.intent_barrier = Some(IntentBarrier::new(core));
        }
        let Some(mut barrier) = part.intent_barrier.take() else { return };
        if is_draining {
            return self.end_snapshot(core, Err("the node stops".to_owned()));
        }
        let unresolved = barrier.poll(core, self);
        let part = self.snapshot.as_mut().expect("it was just seen");
        let Some(unresolved) = unresolved else { return part.intent_barrier = Some(barrier) };
        part.hinted.extend(unresolved);
        self.begin_cut(core);
    }

    fn continue_standalone_cut(&mut self, core: &mut Core) {
        let next = match self.snapshot.as_ref().map(|part| part.cut) {
            Some(Cut::AwaitsTransactions) if self.are_local_commits_drained(core) => {
                self.begin_cut(core);
                Cut::Begun
            }
            Some(Cut::Begun) if !self.engine().awaits_cut() => {
                core.node.transaction_gate.end_part();
                Cut::Taken
            }
            _ => return,
        };
        self.snapshot.as_mut().expect("a part lasts until its reply").cut = next;
    }

    /// Whether this core's part keeps a standalone node's transactions waiting.
    pub(in crate::shard) fn awaits_cut(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|part| matches!(part.cut, Cut::AwaitsTransactions | Cut::Begun))
    }

    fn begin_cut(&mut self, core: &mut Core) {
        let directory = self.snapshot.as_ref().map(|part| part.directory.to_string_lossy().into_owned());
        let directory = directory.expect("it was prepared for a part");
        let begun = if core.cluster.is_standalone() {
            self.engine_mut().begin_snapshot(&directory)
        } else {
            self.engine_mut().begin_open_snapshot(&directory)
        };
        if let Err(error) = begun {
            self.end_snapshot(core, Err(error.to_string()));
        }
    }

    /// Lets the engine end its part, now that the trees are verified.
    pub(super) fn close_snapshot(&mut self, verified: Result<SnapshotFindings, &'static str>) {
        match verified {
            Ok(_) => self.engine_mut().close_snapshot(),
            Err(_) => self.engine_mut().abandon_snapshot(),
        }
        self.snapshot.as_mut().expect("trees are verified for a part").verified = Some(verified);
    }

    /// Finishes this core's part with a result.
    pub(super) fn end_snapshot(&mut self, core: &mut Core, result: PartResult) {
        self.trees.end_snapshot_scan();
        if let Some(part) = &self.snapshot {
            let result = if let Some(Err(why)) = part.verified { Err(why.to_owned()) } else { result };
            core.outbox.snapshot = Some(Task::Finish(part.directory.clone(), result));
        }
    }

    fn answer_snapshot(&mut self, core: &mut Core, answers: &mut impl Answers, result: &PartResult) {
        let Part { directory, protocol, to, view, cut, hinted, mut verified, .. } =
            self.snapshot.take().expect("a part is answered once");
        if let Some(Ok(findings)) = &mut verified {
            findings.unverified.extend(moved_partitions(core, &view).chain(hinted));
        }
        if cut != Cut::Taken {
            core.node.transaction_gate.end_part();
        }
        // Before the reply: its client may ask for another one at once.
        core.node.end_snapshot_part();
        core.counts.add(Metric::SnapshotsFailed, u64::from(result.is_err()));
        let damaged = self.engine().statistics().partitions_damaged;
        answers.answer(core, to, |core, out| {
            match (result, verified) {
                (Ok(report), Some(Ok(findings))) => admin::snapshot_fields(core.number, protocol, report)
                    .number("unverified_partitions", findings.unverified.len() as u64)
                    .number("torn_collections", findings.torn)
                    .number("damaged_partitions", damaged)
                    .write(out),
                (Ok(report), _) => admin::snapshot_fields(core.number, protocol, report)
                    .number("damaged_partitions", damaged)
                    .write(out),
                (Err(error), _) => writer::error(out, &snapshot::failure(core.number, &directory, error)),
            }
            Reply::Ready
        });
    }
}

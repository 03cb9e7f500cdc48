//! Spreads a run's uploads over the members: each partition goes to its first replica with a view (rule BK10). That node
//! reads its own copy, so most values cross no link.
//!
//! This only saves work. A member that fails gets no further task in this pass, and the leader copies its partitions.
//!
//! Invariant: a member reads no commit record. It gets the leader's decisions, so a batch has one outcome (rule BK6).

pub(super) mod member;
mod task;

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use annulus_cluster::base::ids::NodeId;

use super::cluster::Cluster;
use super::cut::Cut;
use super::manifest::PartitionBackup;
use super::partition::Source;
use crate::client::{Pipeline, Reply};
use crate::commands::backup::TASK_BYTES_MAX;
use crate::commands::survey::Report;
use crate::node::shared::uploads::UploadState;
pub(super) use task::Order;
use task::Task;

/// The pause before the leader asks a member again. It doubles each time.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);

/// The members that upload in one pass, beside its leader.
#[derive(Default)]
pub(super) struct Uploaders {
    members: Mutex<BTreeSet<NodeId>>,
    /// The encoded decisions of all commit records; `None` if one cannot be read.
    decisions: OnceLock<Option<Vec<u8>>>,
}

/// What has become of a partition that was offered to a member.
pub(super) enum Offered {
    Uploaded(PartitionBackup, Source),
    /// No member was asked.
    Kept,
    /// The member may yet store objects of its layer.
    Failed,
}

impl Uploaders {
    /// All other members that come first for some partition.
    pub(super) fn of(cut: &Cut) -> Self {
        let partitions = (0..cut.partitions()).flat_map(u16::try_from);
        let firsts = partitions.filter_map(|partition| cut.replicas(partition).first().copied());
        Self { members: Mutex::new(firsts.filter(|node| *node != cut.nearest()).collect()), decisions: OnceLock::new() }
    }

    fn members(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.members.lock().expect("a panic ends the process")
    }

    /// The leader counts too.
    pub(super) fn count(&self) -> usize {
        self.members().len() + 1
    }

    /// Leaves all further partitions to the leader.
    pub(super) fn dismiss(&self) {
        self.members().clear();
    }

    /// Has a partition's first replica write its layer, and waits for that.
    pub(super) fn offer(&self, cluster: &mut dyn Cluster, cut: &Cut, order: &Order) -> Offered {
        let first = cut.replicas(order.partition).first().copied();
        let Some(member) = first.filter(|node| self.members().contains(node)) else { return Offered::Kept };
        let read_decisions = || cut.all_decisions(cluster).ok().map(|all| task::encode_decisions(&all));
        let decisions = self.decisions.get_or_init(read_decisions).as_deref();
        let task = decisions.map(|decisions| Task::encode(order, &cut.part_for(member, order.partition), decisions));
        let Some(task) = task.filter(|task| task.len() <= TASK_BYTES_MAX) else {
            self.dismiss();
            return Offered::Kept;
        };
        match await_result(cluster, cut, member, order.partition, &task) {
            Ok((backup, source)) => Offered::Uploaded(backup, source),
            Err(why) => {
                if self.members().remove(&member) {
                    tracing::warn!(%member, why, "a member does not upload its part of a backup, so this node does");
                }
                Offered::Failed
            }
        }
    }
}

fn await_result(
    cluster: &mut dyn Cluster,
    cut: &Cut,
    member: NodeId,
    partition: u16,
    task: &[u8],
) -> Result<(PartitionBackup, Source), String> {
    let node = member.raw().to_string();
    let partition = partition.to_string();
    let command = Pipeline::of(&[b"DYN.BACKUP", b"UPLOAD", node.as_bytes(), partition.as_bytes(), task]);
    let unexpected = || "its reply has an unexpected form".to_owned();
    let mut pause = POLL_MIN;
    loop {
        cut.maybe_renew(cluster);
        let report = match cluster.ask(&command).map_err(|error| error.to_string())?.remove(0) {
            Reply::Error(why) => return Err(why),
            reply => reply.into_bytes().and_then(|json| serde_json::from_slice(&json).ok()),
        };
        match report {
            Some(Report::Upload(UploadState::Pending)) => cluster.await_upload(member, pause),
            Some(Report::Upload(UploadState::Done(result))) => {
                return task::decode_result(&result).ok_or_else(unexpected);
            }
            Some(Report::Upload(UploadState::Failed(why))) => return Err(why),
            _ => return Err(unexpected()),
        }
        pause = POLL_MAX.min(2 * pause);
    }
}

//! A member's side of a run that another node leads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::task::{self, Order, Task};
use crate::backup::cluster::Cluster;
use crate::backup::cut::Cut;
use crate::backup::layer::Layer;
use crate::backup::manifest::{Checkpoint, RunId};
use crate::backup::partition::PartitionCopy;
use crate::backup::run::RunMode;
use crate::backup::session::{Pacer, Session, WORKERS, lower_priority};
use crate::backup::store::Store;
use crate::backup::{BackupError, open_store};
use crate::config::backup::Target;
use crate::node::{Node, Phase};

/// A request to the store is repeated for so long. After that the leader uploads the partition itself.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// A thread without a task closes its store after this time.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// Starts the threads that work on the tasks of leaders.
pub(in crate::backup) fn start(node: &Arc<Node>, target: &Target) {
    let pacer = Arc::new(Pacer::new(Instant::now()));
    for _ in 0..WORKERS {
        let of_thread = Arc::clone(node);
        let target = target.clone();
        let pacer = Arc::clone(&pacer);
        match std::thread::Builder::new().name("backup".into()).spawn(move || work(&of_thread, &target, &pacer)) {
            Ok(_) => node.backups.uploads.open(),
            Err(error) => tracing::error!(%error, "a thread for the uploads of backups cannot be started"),
        }
    }
}

fn work(node: &Node, target: &Target, pacer: &Pacer) {
    lower_priority();
    let mut of_run: Option<(RunId, Store)> = None;
    while node.phase() == Phase::Ready {
        let Some(bytes) = node.backups.uploads.take(IDLE_TIME) else {
            of_run = None;
            continue;
        };
        let result = decode(node, &bytes).and_then(|task| {
            let run = task.order.run;
            let store = match of_run.take() {
                Some((earlier, store)) if earlier == run => store,
                _ => open_for(run, target)?,
            };
            let bytes_before = store.uploaded_bytes();
            let result = upload(&store, &mut Session::new(node, run, pacer), task);
            node.backups.uploaded_bytes.fetch_add(store.uploaded_bytes() - bytes_before, Ordering::Relaxed);
            result.inspect(|_| of_run = Some((run, store)))
        });
        node.backups.uploads.finish(&bytes, result.map_err(|error| error.to_string()));
    }
}

/// Opens this node's store, which must be the leader's.
fn open_for(run: RunId, target: &Target) -> Result<Store, BackupError> {
    let store = open_store(target, RETRY_TIME)?;
    if Checkpoint::runs(&store)?.contains(&run) {
        Ok(store)
    } else {
        Err(BackupError::Refused(format!("its {target} lacks the run's checkpoint, so it is not the same place")))
    }
}

fn decode(node: &Node, bytes: &[u8]) -> Result<Task, BackupError> {
    let is_valid = |task: &Task| {
        task.cut.partitions == node.map.partitions()
            && u32::from(task.order.partition) < task.cut.partitions
            && task.order.layer.began_ms == task.order.run.began_ms
            && (1..=node.view.get().members.len()).contains(&task.order.uploaders)
    };
    Task::decode(bytes).filter(is_valid).ok_or_else(|| BackupError::Refused("the task is malformed".to_owned()))
}

fn upload(store: &Store, cluster: &mut dyn Cluster, task: Task) -> Result<String, BackupError> {
    let Order { partition, layer, last, is_full, uploaders, .. } = task.order;
    let cut = Cut::of_leader(task.cut, task.decisions, cluster.now_ms());
    let layer = Layer { partition: partition.into(), run: layer };
    let mode = if is_full { RunMode::Full } else { RunMode::Incremental };
    cluster.share_rate(uploaders);
    let (backup, source) = PartitionCopy::at_cut(cluster, partition, 0, &cut)?.run(store, layer, &last, mode)?;
    Ok(task::encode_result(backup, &source))
}

/// Does the work of a node's threads for the tasks that are queued. Returns how many have succeeded.
#[cfg(feature = "testing")]
pub(in crate::backup) fn work_off(store: &Store, cluster: &mut dyn Cluster) -> u64 {
    let mut uploaded = 0;
    while let Some(bytes) = cluster.node().backups.uploads.take(Duration::ZERO) {
        let result = decode(cluster.node(), &bytes).and_then(|task| upload(store, cluster, task));
        uploaded += u64::from(result.is_ok());
        cluster.node().backups.uploads.finish(&bytes, result.map_err(|error| error.to_string()));
    }
    uploaded
}

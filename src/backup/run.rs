//! One run: backs all partitions up, some at a time, and then writes the manifest.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::BackupError;
use super::cluster::Cluster;
use super::layer::Layer;
use super::manifest::{ClusterFacts, FORMAT, Manifest, PartitionBackup, RunId};
use super::partition::PartitionCopy;
use super::store::Store;
use crate::config::backup::RUN_TIME_MAX;

/// A partition is tried this often. That outlasts the failure detector, and a handoff.
const ATTEMPTS_MAX: usize = 15;

pub(crate) struct Run<'a> {
    store: &'a Store,
    id: RunId,
    cluster: ClusterFacts,
    /// The partitions of the run on which this one builds.
    last: Vec<PartitionBackup>,
    /// The first partition that no worker has taken.
    next: AtomicUsize,
}

/// The newest manifest that is not damaged.
fn newest_manifest(store: &Store, now_ms: u64) -> Result<Option<Manifest>, BackupError> {
    let runs = Manifest::list(store)?;
    let (future, past): (Vec<_>, Vec<_>) = runs.into_iter().partition(|run| run.is_in_future(now_ms));
    for run in past.into_iter().rev().chain(future) {
        match Manifest::read(store, run) {
            Err(error @ BackupError::Damaged(..)) => tracing::warn!(%error, "an earlier backup is damaged"),
            other => return other.map(Some),
        }
    }
    Ok(None)
}

impl<'a> Run<'a> {
    /// Begins a run on top of the newest one. The store must be this cluster's: the empty backups of a new cluster would
    /// otherwise hide those that are to be restored into it, and retention would delete these.
    pub(crate) fn begin(
        store: &'a Store,
        id: RunId,
        cluster: ClusterFacts,
        partitions: usize,
    ) -> Result<Self, BackupError> {
        let last = match newest_manifest(store, id.began_ms)? {
            Some(last) if last.cluster.id != cluster.id || last.partitions.len() != partitions => {
                return Err(BackupError::Refused(
                    "backup-to has the backups of another cluster: choose an empty place".into(),
                ));
            }
            Some(last) => last.partitions,
            None => vec![PartitionBackup::default(); partitions],
        };
        Ok(Self { store, id, cluster, last, next: AtomicUsize::new(0) })
    }

    /// Lets the run use no layer of earlier ones.
    pub(crate) fn make_full(&mut self) {
        self.last.fill(PartitionBackup::default());
    }

    /// Backs partitions up until none is left. Several threads may call it, and a failure stops them all.
    pub(crate) fn work(&self, cluster: &mut dyn Cluster) -> Result<Vec<(usize, PartitionBackup)>, BackupError> {
        let taken = std::iter::repeat_with(|| self.next.fetch_add(1, Ordering::Relaxed));
        let done =
            taken.take_while(|partition| *partition < self.last.len()).map(|it| Ok((it, self.copy(cluster, it)?)));
        done.collect::<Result<_, _>>().inspect_err(|_| self.next.store(self.last.len(), Ordering::Relaxed))
    }

    fn copy(&self, cluster: &mut dyn Cluster, partition: usize) -> Result<PartitionBackup, BackupError> {
        let (number, layer) =
            (u16::try_from(partition).expect("at most 16384 partitions"), Layer { partition, run: self.id });
        let mut attempt = 0;
        loop {
            let copy = PartitionCopy::new(cluster, number, attempt);
            attempt += 1;
            match copy.and_then(|copy| copy.run(self.store, layer, &self.last[partition])) {
                Err(BackupError::Read(_)) if attempt < ATTEMPTS_MAX => cluster.pause(),
                result => return result,
            }
        }
    }

    /// Writes the manifest, given the results of all workers.
    pub(crate) fn finish(self, mut done: Vec<(usize, PartitionBackup)>, now_ms: u64) -> Result<Manifest, BackupError> {
        done.sort_unstable_by_key(|(partition, _)| *partition);
        assert!(done.iter().map(|(partition, _)| *partition).eq(0..self.last.len()), "a backup has every partition");
        check_time(self.id, now_ms)?;
        let partitions = done.into_iter().map(|(_, partition)| partition).collect();
        let manifest = Manifest { format: FORMAT, run: self.id, ended_ms: now_ms, cluster: self.cluster, partitions };
        manifest.write(self.store).map(|()| manifest)
    }
}

/// Refuses to go on with a run whose objects retention may delete.
pub(super) fn check_time(run: RunId, now_ms: u64) -> Result<(), BackupError> {
    match u128::from(now_ms.saturating_sub(run.began_ms)) < RUN_TIME_MAX.as_millis() {
        true => Ok(()),
        false => Err(BackupError::Refused("the run has taken a day: raise backup-rate".to_owned())),
    }
}

//! All keys of one cut with their whole values, for an export.
//!
//! Each partition is backed up into a temporary store, and then read as by a restore. So a partition may be tried with
//! other replicas, and still no key is visited twice.

use std::time::Duration;

use super::cluster::Client;
use super::contents::{self, BackedUpKey};
use super::cut::Cut;
use super::layer::Layer;
use super::manifest::{ClusterFacts, FORMAT, Manifest, PartitionBackup, RunId};
use super::partition::{ATTEMPT_PAUSE, CUT_ATTEMPTS_MAX, PartitionCopy};
use super::run::RunMode;
use super::store::Store;
use super::{BackupError, scratch, spool};

const RUN: RunId = RunId { began_ms: 0, random: 0 };

pub(crate) struct CutKeys(Cut);

impl CutKeys {
    /// Takes a cut. The inner error is the node's reason for taking none.
    pub(crate) fn take(client: &mut dyn Client) -> Result<Result<Self, String>, BackupError> {
        Ok(Cut::take(client)?.map(Self))
    }

    /// Visits every key, and ends the cut. [`BackupError::Key`] means that no replica can read some key.
    /// [`BackupError::Read`] and [`BackupError::Refused`] mean that the cut is lost.
    pub(crate) fn read_all<E: From<BackupError>>(
        self,
        client: &mut dyn Client,
        mut visit: impl FnMut(BackedUpKey) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut partitions = (0..self.0.partitions()).flat_map(u16::try_from);
        let result = partitions.try_for_each(|partition| {
            let (store, manifest) = self.copy(client, partition)?;
            self.0.release(partition);
            contents::read_partition(&store, &manifest, 0, |key| {
                self.0.maybe_renew(client);
                visit(key)
            })
        });
        self.0.end(client, Duration::ZERO);
        result
    }

    /// A backup whose only partition has the keys of this one.
    fn copy(&self, client: &mut dyn Client, partition: u16) -> Result<(Store, Manifest), BackupError> {
        let layer = Layer { partition: 0, run: RUN };
        let mut attempt = 0;
        loop {
            let store = scratch::open(spool());
            let copy = PartitionCopy::at_cut(client, partition, attempt, &self.0);
            attempt += 1;
            match copy.and_then(|copy| copy.run(&store, layer, &PartitionBackup::default(), RunMode::Full)) {
                Err(BackupError::Read(_) | BackupError::Key(_)) if attempt < CUT_ATTEMPTS_MAX => {
                    client.pause(ATTEMPT_PAUSE);
                }
                Err(error) => return Err(error),
                Ok((backup, _)) if !backup.unreadable.is_empty() => {
                    return Err(BackupError::Key(backup.unreadable.errors.join("; ")));
                }
                Ok((backup, _)) => {
                    let cluster = ClusterFacts::default();
                    let partitions = vec![backup];
                    return Ok((
                        store,
                        Manifest { format: FORMAT, run: RUN, ended_ms: 0, cluster, partitions, scrub_next: 0 },
                    ));
                }
            }
        }
    }
}

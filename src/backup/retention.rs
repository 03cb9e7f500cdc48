//! Deletes old runs, and the objects that no run needs.
//!
//! A run is deleted when a newer one had ended before `backup-keep`. So a restore can go back that far, and the newest
//! run always stays. A run in progress loses nothing: it takes less than a day, and builds on the newest at its start,
//! or on a checkpoint of the last day.
//!
//! The deltas of a chain go together with its base, and before it.
//!
//! A bucket may lock objects for some time. Those that it does not delete are passed over, and tried again after each run.
//!
//! Invariant: no layer is deleted while a stored manifest or checkpoint names it, or while a manifest cannot be read.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use annulus_backup_format::delta;

use super::BackupError;
use super::catalog::Catalog;
use super::layer::Layer;
use super::manifest::{Checkpoint, Manifest, RunId};
use super::scrub::StoredLayers;
use super::store::Store;
use crate::config::backup::{BackupConfig, RUN_TIME_MAX};
use crate::node::Node;

/// The time beyond a run's limit for which its objects stay, for clocks that differ.
const MARGIN: Duration = Duration::from_secs(3600);
/// A store refuses a delete at once. One that fails only after this time has met an outage.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(20);

/// A series of deletes that goes on past those that the store refuses.
#[derive(Default)]
pub(super) struct Deletes {
    refused: usize,
    /// The first object that was refused, and the store's answer.
    first_refusal: Option<String>,
}

impl Deletes {
    /// Returns whether the object is deleted. It fails at an outage, in which every further delete would wait too.
    pub(super) fn attempt(
        &mut self,
        object: &str,
        delete: impl FnOnce() -> Result<(), BackupError>,
    ) -> Result<bool, BackupError> {
        let began = Instant::now();
        let Err(error) = delete() else { return Ok(true) };
        if began.elapsed() > REFUSAL_TIME_MAX {
            return Err(error);
        }
        self.refused += 1;
        self.first_refusal.get_or_insert_with(|| format!("{object}: {error}"));
        Ok(false)
    }

    /// Fails if the store has refused a delete.
    pub(super) fn finish(self) -> Result<(), BackupError> {
        match self.first_refusal {
            None => Ok(()),
            Some(first) => {
                Err(BackupError::Store(format!("the store refuses {} of the deletes, first of {first}", self.refused)))
            }
        }
    }
}

fn in_ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The time that lies `age` before now. A pause between two runs counts as at most `pause_max`, so that neither an outage
/// nor a clock that jumps ahead deletes the history at once.
fn time_before(runs: &[RunId], now_ms: u64, age: Duration, pause_max: Duration) -> u64 {
    let (mut at_ms, mut left_ms) = (now_ms, in_ms(age + MARGIN));
    for run in runs.iter().rev().filter(|run| run.began_ms <= now_ms) {
        let pause_ms = (at_ms - run.began_ms).min(in_ms(pause_max));
        if pause_ms >= left_ms {
            break;
        }
        (at_ms, left_ms) = (run.began_ms, left_ms - pause_ms);
    }
    at_ms.saturating_sub(left_ms)
}

/// Deletes the old backups of a node, and reports a failure in its log and its status.
pub(super) fn apply(node: &Node, store: &Store, now_ms: u64) {
    let result = delete_old(store, &node.config.backup, now_ms);
    if let Err(error) = &result {
        tracing::warn!(%error, "old backups cannot be deleted");
    }
    let error = result.err().map(|error| (now_ms, format!("old backups cannot be deleted: {error}")));
    *node.backups.retention_error() = error;
}

/// Deletes all that it can, and then fails if the store has refused something.
pub(crate) fn delete_old(store: &Store, config: &BackupConfig, now_ms: u64) -> Result<(), BackupError> {
    let mut deletes = Deletes::default();
    delete_unneeded(store, config, now_ms, &mut deletes)?;
    deletes.finish()
}

fn layers_of(manifest: &Manifest) -> impl Iterator<Item = Layer> {
    manifest.layers().map(|(layer, _)| layer)
}

/// Deletes the deltas whose bases are older than a run, and the packs that no delta needs. Returns the bases that have to
/// stay, because the store has refused to delete one of their deltas.
fn delete_deltas(
    store: &Store,
    catalog: &Catalog<'_>,
    oldest_kept: Option<RunId>,
    running_from_ms: u64,
    deletes: &mut Deletes,
) -> Result<BTreeSet<RunId>, BackupError> {
    let mut kept: BTreeSet<RunId> = catalog.runs().iter().copied().filter(|run| catalog.is_delta(*run)).collect();
    let mut old = Vec::new();
    for &run in &kept {
        let base = match catalog.summary(run) {
            Err(BackupError::Damaged(..)) => None,
            summary => summary?.base,
        };
        if Some(base.unwrap_or(run)) >= oldest_kept {
            break;
        }
        old.push((run, base));
    }
    let mut locked_bases = BTreeSet::new();
    // A delta needs the earlier ones of its chain.
    for (run, base) in old.into_iter().rev() {
        let name = catalog.manifest_name(run);
        if base.is_some_and(|base| locked_bases.contains(&base)) || !deletes.attempt(&name, || store.delete(&name))? {
            locked_bases.extend(base);
        } else {
            kept.remove(&run);
        }
    }
    for (run, name) in delta::list_packs(store)? {
        if run.began_ms < running_from_ms && !kept.contains(&run) {
            deletes.attempt(&name, || store.delete(&name))?;
        }
    }
    Ok(locked_bases)
}

fn delete_unneeded(
    store: &Store,
    config: &BackupConfig,
    now_ms: u64,
    deletes: &mut Deletes,
) -> Result<(), BackupError> {
    assert!(config.keep >= RUN_TIME_MAX, "a run in progress needs the layers of the one before");
    let running_from_ms = now_ms.saturating_sub(in_ms(RUN_TIME_MAX + MARGIN));
    let mut needed = BTreeSet::new();
    // The checkpoints come first, because a run writes its manifest before it deletes its checkpoint.
    let checkpoints = Checkpoint::list(store)?;
    let catalog = Catalog::list(store)?;
    let listed: Vec<RunId> = catalog.runs().iter().copied().filter(|run| !catalog.is_delta(*run)).collect();
    for Checkpoint { run, manifest } in checkpoints {
        let has_expired = manifest.as_ref().map_or(run.began_ms, |saved| saved.ended_ms) < running_from_ms;
        // A run that has a manifest has failed to delete its checkpoint, or is about to delete it.
        let is_deleted = (has_expired || catalog.runs().contains(&run))
            && deletes.attempt(&format!("the checkpoint {run}"), || Checkpoint::delete(store, run))?;
        // Another run may have resumed a checkpoint that has not expired.
        if !is_deleted || !has_expired {
            needed.extend(manifest.iter().flat_map(layers_of));
        }
    }
    // Old layers beside only new manifests may be of a backup that is being copied here.
    if listed.first().is_some_and(|oldest| oldest.began_ms >= running_from_ms) {
        return Ok(());
    }
    let kept_from_ms = time_before(&listed, now_ms, config.keep, config.every.unwrap_or_default().max(RUN_TIME_MAX));
    let stored = StoredLayers::list(store)?;
    let mut runs = listed.clone();
    let mut damage = Ok(());
    while let Some(run) = runs.pop() {
        match Manifest::read(store, run) {
            Ok(manifest) => {
                needed.extend(layers_of(&manifest));
                if manifest.ended_ms.max(run.began_ms) < kept_from_ms {
                    break;
                }
            }
            Err(error @ BackupError::Damaged(..)) => damage = Err(error),
            Err(error) => return Err(error),
        }
    }
    let bases = delete_deltas(store, &catalog, listed.get(runs.len()).copied(), running_from_ms, deletes)?;
    let mut locked = Vec::new();
    for run in &runs {
        let name = run.manifest_name();
        if bases.contains(run) || !deletes.attempt(&name, || store.delete(&name))? {
            locked.push(*run);
        }
    }
    if runs.len() > locked.len() {
        tracing::info!(runs = runs.len() - locked.len(), "old backups were deleted");
    }
    damage?;
    // A run that the first listing has missed, or that the store has silently kept, may need any layer.
    if Manifest::list(store)? != [&locked, &listed[runs.len()..]].concat() {
        return Ok(());
    }
    for run in locked {
        needed.extend(layers_of(&Manifest::read(store, run)?));
    }
    stored.delete_with(store, deletes, |layer| !needed.contains(&layer) && layer.run.began_ms < running_from_ms)
}

//! Deletes old runs, and the objects that no run needs.
//!
//! A run is deleted when a newer one had ended before `backup-keep`. So a restore can go back that far, and the newest
//! run always stays. A run in progress loses nothing: it takes less than a day, and builds on the newest at its start,
//! or on a checkpoint of the last day.
//!
//! Invariant: no layer is deleted while a manifest cannot be read, because that may name it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::BackupError;
use super::manifest::{Checkpoint, Manifest, RunId};
use super::scrub::StoredLayers;
use super::store::Store;
use crate::config::backup::{BackupConfig, RUN_TIME_MAX};

/// The time beyond a run's limit for which its objects stay, for clocks that differ.
const MARGIN: Duration = Duration::from_secs(3600);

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

/// Returns the number of runs that it has deleted.
pub(crate) fn delete_old(store: &Store, config: &BackupConfig, now_ms: u64) -> Result<usize, BackupError> {
    assert!(config.keep >= RUN_TIME_MAX, "a run in progress needs the layers of the one before");
    let running_from_ms = now_ms.saturating_sub(in_ms(RUN_TIME_MAX + MARGIN));
    let mut needed = BTreeSet::new();
    // The checkpoints come first, because a run writes its manifest before it deletes its checkpoint.
    for Checkpoint { run, manifest } in Checkpoint::list(store)? {
        if manifest.as_ref().map_or(run.began_ms, |saved| saved.ended_ms) < running_from_ms {
            Checkpoint::delete(store, run)?;
        } else {
            needed.extend(manifest.iter().flat_map(Manifest::layers).map(|(layer, _)| layer));
        }
    }
    let listed = Manifest::list(store)?;
    // Old layers beside only new manifests may be of a backup that is being copied here.
    if listed.first().is_some_and(|oldest| oldest.began_ms >= running_from_ms) {
        return Ok(0);
    }
    let kept_from_ms = time_before(&listed, now_ms, config.keep, config.every.unwrap_or_default().max(RUN_TIME_MAX));
    let (stored, mut runs) = (StoredLayers::list(store)?, listed.clone());
    let mut damage = Ok(());
    while let Some(run) = runs.pop() {
        match Manifest::read(store, run) {
            Ok(manifest) => {
                needed.extend(manifest.layers().map(|(layer, _)| layer));
                if manifest.ended_ms.max(run.began_ms) < kept_from_ms {
                    break;
                }
            }
            Err(error @ BackupError::Damaged(..)) => damage = Err(error),
            Err(error) => return Err(error),
        }
    }
    runs.iter().try_for_each(|run| store.delete(&run.manifest_name()))?;
    damage?;
    // A run that the first listing has missed, or that the store has not deleted, may need any layer.
    if Manifest::list(store)? != listed[runs.len()..] {
        return Ok(runs.len());
    }
    stored.delete(store, |layer| !needed.contains(&layer) && layer.run.began_ms < running_from_ms)?;
    Ok(runs.len())
}

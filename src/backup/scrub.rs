//! Checks the layers on which a run builds: all by the store's listing, and a share by reading them.

use std::collections::{BTreeMap, BTreeSet};

use super::BackupError;
use super::layer::Layer;
use super::manifest::{Manifest, PartitionBackup};
use super::retention::Deletes;
use super::store::Store;

/// The runs reread the whole backup within this time.
const CYCLE_MS: u64 = 7 * 86_400_000;
/// Each run rereads at least so much, and so all of a small backup. A layer's requests count as some bytes too.
const RUN_BYTES_MIN: u64 = 64 << 20;
const LAYER_BYTES_MIN: u64 = 16 << 10;

/// The objects that the store lists for each layer, with their sizes.
pub(super) struct StoredLayers(BTreeMap<Layer, Vec<(String, u64)>>);

impl StoredLayers {
    pub(super) fn list(store: &Store) -> Result<Self, BackupError> {
        let mut layers = BTreeMap::<_, Vec<_>>::new();
        for (name, bytes) in store.list("data")? {
            if let Some(layer) = Layer::of_object(&name) {
                layers.entry(layer).or_default().push((name, bytes));
            }
        }
        Ok(Self(layers))
    }

    /// Fails if a layer lacks bytes. The listing may be wrong, so a read decides that.
    pub(super) fn check(&self, store: &Store, layer: Layer, bytes: u64) -> Result<(), BackupError> {
        let listed = self.0.get(&layer).into_iter().flatten().fold(0_u64, |sum, (_, size)| sum.saturating_add(*size));
        if listed == bytes { Ok(()) } else { layer.check(store) }
    }

    /// Deletes all garbage that it can, and then fails if the store has refused some.
    pub(super) fn delete(&self, store: &Store, is_garbage: impl Fn(Layer) -> bool) -> Result<(), BackupError> {
        let mut deletes = Deletes::default();
        self.delete_with(store, &mut deletes, is_garbage)?;
        deletes.finish()
    }

    pub(super) fn delete_with(
        &self,
        store: &Store,
        deletes: &mut Deletes,
        is_garbage: impl Fn(Layer) -> bool,
    ) -> Result<(), BackupError> {
        let garbage = self.0.iter().filter(|(layer, _)| is_garbage(**layer));
        for (name, _) in garbage.flat_map(|(_, objects)| objects) {
            deletes.attempt(name, || store.delete(name))?;
        }
        Ok(())
    }
}

/// One run's part of the scrub.
pub(super) struct Scrub {
    stored: StoredLayers,
    reread: BTreeSet<usize>,
    /// The partition at which the next run goes on.
    pub(super) next: usize,
}

impl Scrub {
    /// `elapsed_ms` is the time since the last complete run.
    pub(super) fn plan(store: &Store, base: &Manifest, elapsed_ms: u64) -> Result<Self, BackupError> {
        let partitions = base.partitions.len();
        let share = (partitions as u64 * elapsed_ms.min(CYCLE_MS)).div_ceil(CYCLE_MS);
        let (mut reread, mut next, mut bytes) = (BTreeSet::new(), base.scrub_next % partitions, 0);
        while ((reread.len() as u64) < share || bytes < RUN_BYTES_MIN) && reread.insert(next) {
            bytes += base.partitions[next].layers.iter().map(|(_, size)| LAYER_BYTES_MIN.max(*size)).sum::<u64>();
            next = (next + 1) % partitions;
        }
        Ok(Self { stored: StoredLayers::list(store)?, reread, next })
    }

    /// Drops the first damaged layer and those above it, so that the run uploads their keys again.
    pub(super) fn drop_damaged(
        &self,
        store: &Store,
        partition: usize,
        backup: &mut PartitionBackup,
    ) -> Result<(), BackupError> {
        for (position, &(run, bytes)) in backup.layers.iter().enumerate() {
            let layer = Layer { partition, run };
            let is_reread = self.reread.contains(&partition);
            match if is_reread { layer.check(store) } else { self.stored.check(store, layer, bytes) } {
                Err(error @ BackupError::Damaged(..)) => {
                    tracing::warn!(partition, %error, "an earlier backup is damaged: its keys are uploaded again");
                    backup.layers.truncate(position);
                    backup.digest = 0;
                    break;
                }
                other => other?,
            }
        }
        Ok(())
    }
}

//! A delta: a consistent run that has only the keys that were written since the run before it. A *chain* of deltas begins
//! at an ordinary run, its *base*. Version 0.3 sees only the base.
//!
//! A delta has a layer for each partition with changes, and keeps these layers in packs. Its writer does not know the
//! index below. So a layer may remove a key that is absent, and may leave pages that no key names.
//!
//! Invariant: its packs, and the run before it, are stored before its manifest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::BackupError;
use crate::catalog::RunSummary;
use crate::layer::{Index, Layer, LayerWriter};
use crate::manifest::{self, ClusterFacts, FORMAT, RunId};
use crate::packs::{self, Packer, Place};
use crate::store::Store;

/// A delta's manifest, which is one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Delta {
    format: u32,
    pub(crate) run: RunId,
    pub(crate) base: RunId,
    /// The base, or another delta.
    pub(crate) previous: RunId,
    pub(crate) ended_ms: u64,
    pub(crate) cut_ms: u64,
    pub(crate) cluster: ClusterFacts,
    partitions: usize,
    /// The keys that the replicas have counted.
    keys: u64,
    /// The layers and bytes of the whole chain up to here.
    chain_layers: usize,
    chain_bytes: u64,
    packs: u32,
    pack_bytes: u64,
    /// By partition.
    pub(crate) layers: BTreeMap<usize, Vec<Place>>,
}

impl Delta {
    pub(crate) fn name(run: RunId) -> String {
        format!("deltas/{run}")
    }

    pub(crate) fn read(store: &Store, run: RunId) -> Result<Self, BackupError> {
        let delta: Self = manifest::read_object(store, &Self::name(run))?;
        let is_valid = delta.run == run
            && (delta.base..run).contains(&delta.previous)
            && delta.layers.values().all(|places| !places.is_empty());
        if is_valid { Ok(delta) } else { Err(BackupError::malformed(&Self::name(run))) }
    }

    /// Reads all its packs.
    pub(crate) fn check_packs(&self, store: &Store) -> Result<(), BackupError> {
        (0..self.packs).try_for_each(|number| store.get(&packs::name(self.run, number)).map(drop))
    }

    pub(crate) fn into_summary(self) -> RunSummary {
        RunSummary {
            run: self.run,
            base: Some(self.base),
            ended_ms: self.ended_ms,
            cut_ms: Some(self.cut_ms),
            cluster: self.cluster,
            partitions: self.partitions,
            keys: self.keys,
            unreadable_keys: 0,
            layers: self.chain_layers,
            bytes: self.chain_bytes,
            new_bytes: self.pack_bytes,
        }
    }
}

/// Writes a delta.
pub struct DeltaWriter<'a> {
    store: &'a Store,
    previous: &'a RunSummary,
    run: RunId,
    packer: Packer,
}

impl<'a> DeltaWriter<'a> {
    /// Begins an empty delta on top of a consistent, earlier run.
    pub fn new(store: &'a Store, previous: &'a RunSummary, run: RunId) -> Self {
        assert!(previous.run < run && previous.cut_ms.is_some(), "a delta follows a consistent run");
        Self { store, previous, run, packer: Packer::new(run) }
    }

    /// Begins a partition's layer, or begins it again. `below` needs only the entries that the layer may remove or skip.
    pub fn layer<'b>(&'b mut self, partition: usize, below: &'b Index) -> LayerWriter<'b> {
        self.packer.layers.remove(&partition);
        LayerWriter::packed(self.store, Layer { partition, run: self.run }, below, &mut self.packer)
    }

    /// Stores the last pack and the manifest, which makes the delta a backup. Each layer must be finished.
    pub fn finish(
        mut self,
        cluster: ClusterFacts,
        keys: u64,
        cut_ms: u64,
        ended_ms: u64,
    ) -> Result<RunSummary, BackupError> {
        self.packer.upload(self.store)?;
        let Self { store, previous, run, packer } = self;
        let delta = Delta {
            format: FORMAT,
            run,
            base: previous.base.unwrap_or(previous.run),
            previous: previous.run,
            ended_ms,
            cut_ms,
            cluster,
            partitions: previous.partitions,
            keys,
            chain_layers: previous.layers + packer.layers.len(),
            chain_bytes: previous.bytes + packer.bytes,
            packs: packer.packs,
            pack_bytes: packer.bytes,
            layers: packer.layers,
        };
        store.put(&Delta::name(run), serde_json::to_vec(&delta).expect("its keys are text or numbers"))?;
        Ok(delta.into_summary())
    }
}

/// The packs in a store, each with its run.
pub fn list_packs(store: &Store) -> Result<Vec<(RunId, String)>, BackupError> {
    let objects = store.list("packs")?.into_iter();
    Ok(objects.filter_map(|(name, _)| Some((packs::run_of(&name)?, name))).collect())
}

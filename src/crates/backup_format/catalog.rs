//! All runs of a store, ordinary ones and deltas. A reader opens either kind as one manifest.

use std::collections::BTreeSet;

use crate::BackupError;
use crate::contents::Damage;
use crate::delta::{self, Delta};
use crate::layer::{Index, Layer};
use crate::manifest::{Checkpoint, ClusterFacts, Manifest, RunId, StoredRun};
use crate::packs;
use crate::store::Store;

/// The figures of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunSummary {
    /// Its name.
    pub run: RunId,
    /// For a delta, the ordinary run on which its chain builds.
    pub base: Option<RunId>,
    /// In Unix milliseconds.
    pub ended_ms: u64,
    /// The moment of which all its keys are; `None` if it is not consistent.
    pub cut_ms: Option<u64>,
    /// The cluster that was backed up.
    pub cluster: ClusterFacts,
    /// The number of its partitions.
    pub partitions: usize,
    /// A delta has the count of the replicas, which is of a slightly later moment.
    pub keys: u64,
    /// The keys that it could not read.
    pub unreadable_keys: u64,
    /// The layers that a restore reads.
    pub layers: usize,
    /// Their bytes.
    pub bytes: u64,
    /// The bytes that this run has added.
    pub new_bytes: u64,
}

impl RunSummary {
    /// The figures of an ordinary run.
    pub fn of(stored: &StoredRun) -> Self {
        let manifest = stored.manifest();
        let new = manifest.layers().filter(|(layer, _)| layer.run.began_ms == manifest.run.began_ms);
        Self {
            run: manifest.run,
            base: None,
            ended_ms: manifest.ended_ms,
            cut_ms: stored.cut_ms(),
            cluster: manifest.cluster.clone(),
            partitions: manifest.partitions.len(),
            keys: manifest.keys(),
            unreadable_keys: manifest.unreadable_keys(),
            layers: manifest.layers().count(),
            bytes: manifest.layers().map(|(_, bytes)| bytes).sum(),
            new_bytes: new.map(|(_, bytes)| bytes).sum(),
        }
    }
}

/// The runs that had a manifest when the store was listed.
pub struct Catalog<'a> {
    store: &'a Store,
    /// The oldest comes first.
    runs: Vec<RunId>,
    deltas: BTreeSet<RunId>,
}

impl<'a> Catalog<'a> {
    /// Lists a store.
    pub fn list(store: &'a Store) -> Result<Self, BackupError> {
        // In this order, the base of each listed delta is listed too.
        let deltas = BTreeSet::from_iter(RunId::list(store, "deltas")?);
        let mut runs = Manifest::list(store)?;
        runs.extend(&deltas);
        runs.sort_unstable();
        Ok(Self { store, runs, deltas })
    }

    /// The oldest comes first.
    pub fn runs(&self) -> &[RunId] {
        &self.runs
    }

    /// Whether a run is a delta.
    pub fn is_delta(&self, run: RunId) -> bool {
        self.deltas.contains(&run)
    }

    /// The name of a run's manifest.
    pub fn manifest_name(&self, run: RunId) -> String {
        if self.is_delta(run) { Delta::name(run) } else { run.manifest_name() }
    }

    /// Reads only the run's own manifest.
    pub fn summary(&self, run: RunId) -> Result<RunSummary, BackupError> {
        if self.is_delta(run) {
            Delta::read(self.store, run).map(Delta::into_summary)
        } else {
            StoredRun::read(self.store, run).map(|stored| RunSummary::of(&stored))
        }
    }

    /// A run with all its layers. Those of a delta can from now on be read from this store like any others.
    pub fn open(&self, run: RunId) -> Result<StoredRun, BackupError> {
        if !self.is_delta(run) {
            return StoredRun::read(self.store, run);
        }
        let mut chain = vec![Delta::read(self.store, run)?];
        while let Some(delta) = chain.last().filter(|delta| delta.previous != delta.base) {
            chain.push(Delta::read(self.store, delta.previous)?);
        }
        let Delta { base, ended_ms, cut_ms, ref cluster, .. } = chain[0];
        let mut manifest = Manifest { run, ended_ms, cluster: cluster.clone(), ..Manifest::read(self.store, base)? };
        let mut changed = BTreeSet::new();
        for delta in chain.into_iter().rev() {
            for (partition, places) in delta.layers {
                let backup = manifest.partitions.get_mut(partition);
                let backup = backup.ok_or_else(|| BackupError::malformed(&Delta::name(delta.run)))?;
                backup.layers.push((delta.run, packs::bytes_of(&places)));
                backup.digest = 0;
                self.store.mounted.add(Layer { partition, run: delta.run }, places);
                changed.insert(partition);
            }
        }
        for partition in changed {
            // The reader of a partition with a damaged index reports that.
            if let Some(keys) = Damage::default().note(self.count_keys(&manifest, partition))? {
                manifest.partitions[partition].keys = keys;
            }
        }
        Ok(StoredRun::new(manifest, Some(cut_ms)))
    }

    fn count_keys(&self, manifest: &Manifest, partition: usize) -> Result<u64, BackupError> {
        let index = Index::read(self.store, manifest, partition)?;
        Ok(index.0.keys().filter(|id| id.is_key()).count() as u64)
    }

    /// Reads a delta's own objects, and checks that the run before it is listed. Returns that run.
    pub(crate) fn check_delta(&self, run: RunId) -> Result<RunId, BackupError> {
        let delta = Delta::read(self.store, run)?;
        delta.check_packs(self.store)?;
        if self.runs.binary_search(&delta.previous).is_ok() {
            return Ok(delta.previous);
        }
        let name = if delta.previous == delta.base { delta.base.manifest_name() } else { Delta::name(delta.previous) };
        Err(BackupError::Damaged(name, "is missing"))
    }

    /// The first fault in the deltas that a run needs, and the newest older run whose deltas have none.
    pub fn find_damaged_delta(&self, run: RunId) -> Result<Option<(BackupError, Option<RunId>)>, BackupError> {
        let mut fault = None;
        let mut candidate = Some(run);
        let mut next = candidate;
        while let Some(delta) = next.filter(|next| self.is_delta(*next)) {
            match self.check_delta(delta) {
                Ok(previous) => next = Some(previous),
                Err(error @ BackupError::Damaged(..)) => {
                    fault.get_or_insert(error);
                    candidate = self.runs.iter().copied().rfind(|older| *older < delta);
                    next = candidate;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(fault.map(|fault| (fault, candidate)))
    }

    /// As [`Manifest::lost`], with the deltas whose packs are newer than all manifests. Each has its manifest's name.
    pub fn lost(&self) -> Result<Vec<(RunId, String)>, BackupError> {
        let mut lost: BTreeSet<_> =
            Manifest::lost(self.store)?.into_iter().map(|run| (run, run.manifest_name())).collect();
        // As there, the order of the listings tells a delta in progress from a lost one.
        let packs = delta::list_packs(self.store)?;
        let unfinished = Checkpoint::runs(self.store)?;
        let newest = Self::list(self.store)?.runs.last().copied();
        let is_lost = |run: &RunId| Some(*run) > newest && !unfinished.contains(run);
        lost.extend(packs.into_iter().map(|(run, _)| run).filter(is_lost).map(|run| (run, Delta::name(run))));
        Ok(lost.into_iter().collect())
    }
}

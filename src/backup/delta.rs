//! Makes deltas: runs that read only the keys that the replicas have listed as written since the last run (rule BK9).
//!
//! A partition's state in a run is the merged state of certain replicas. If exactly those answer again, and each has noted
//! all its writes in between, then every other key has the same merged state as before. Only a key with an intent may
//! change without a write. Whenever a condition fails, the caller makes an ordinary run instead.
//!
//! The leader makes a delta alone, and keeps the chain's state in its memory.

mod changes;

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_backup_format::delta::DeltaWriter;

use super::BackupError;
use super::catalog::{Catalog, RunSummary};
use super::cluster::Client;
use super::cut::Cut;
use super::cut_reader::{CutReader, StoredKey};
use super::layer::{EntryId, Index, LayerWriter, UNCERTAIN};
use super::manifest::{Checkpoint, ClusterFacts, Manifest, RunId};
use super::partition::BATCH_KEYS;
use super::run::{self, CompleteRun, Consistency, ReadCut};
use super::store::Store;
use crate::bugs;

/// A restore reads all deltas of a chain, and only an ordinary run scrubs and applies retention. So a chain ends after so
/// many deltas, and before this time.
const DELTAS_MAX: usize = 59;
pub(crate) const CHAIN_TIME_MAX: Duration = Duration::from_secs(3590);

/// An ordinary run of this node, and the deltas that it has added so far.
pub(crate) struct Chain {
    base: Manifest,
    last: RunSummary,
    deltas: usize,
    /// How the last run has read its cut.
    read: ReadCut,
    /// For each partition, the leaves that the chain has. They are read when a large collection of it first changes.
    leaves: Vec<Option<Index>>,
}

/// The result of writing a partition's changed keys.
enum Written {
    /// These have an intent.
    All(Vec<EntryId>),
    /// One is a large collection, and the partition's leaves are not known.
    NeedsLeaves,
}

impl Chain {
    /// A chain without deltas; `None` if the run is not consistent.
    pub(crate) fn begin(run: CompleteRun) -> Option<Self> {
        let CompleteRun { stored: base, consistency: Consistency::OneCut(read) } = run else { return None };
        base.cut_ms()?;
        let leaves = read.sources.iter().map(|_| None).collect();
        Some(Self { base: base.manifest().clone(), last: RunSummary::of(&base), deltas: 0, read, leaves })
    }

    pub(crate) fn last(&self) -> &RunSummary {
        &self.last
    }

    /// Whether a run that begins now may be a delta of it.
    pub(crate) fn has_room_for(&self, run: RunId) -> bool {
        let age = Duration::from_millis(run.began_ms.saturating_sub(self.base.run.began_ms));
        self.deltas < DELTAS_MAX && age < CHAIN_TIME_MAX && run.began_ms > self.last.run.began_ms
    }

    /// Takes a cut, and stores its changes. The members then list further changes for some time. `facts` is called just
    /// after the cut.
    pub(crate) fn add_delta(
        mut self,
        store: &Store,
        cluster: &mut dyn Client,
        run: RunId,
        changes_for: Duration,
        facts: impl FnOnce() -> ClusterFacts,
    ) -> Result<Self, BackupError> {
        let catalog = Catalog::list(store)?;
        if catalog.runs().iter().rfind(|listed| !listed.is_in_future(run.began_ms)) != Some(&self.last.run) {
            return Err(BackupError::Refused("this node's last scheduled run is not the newest".to_owned()));
        }
        let cut = Cut::take(cluster)?.map_err(BackupError::Refused)?;
        let written = self.write_delta(store, cluster, &cut, run, facts());
        cut.end(cluster, changes_for);
        self.last = written?;
        self.deltas += 1;
        self.read.id = cut.id();
        Ok(self)
    }

    fn write_delta(
        &mut self,
        store: &Store,
        cluster: &mut dyn Client,
        cut: &Cut,
        run: RunId,
        facts: ClusterFacts,
    ) -> Result<RunSummary, BackupError> {
        let changes = changes::list(cluster, cut, &self.read)?;
        // After a failure the mark stays, and tells the packs from those of a lost manifest.
        Checkpoint::begin(store, run)?;
        let previous = self.last.clone();
        let mut delta = DeltaWriter::new(store, &previous, run);
        for (partition, mut changed) in (0..).zip(changes.written) {
            if !bugs::DELTA_FORGETS_INTENTS.is_on() {
                changed.extend(&self.read.sources[usize::from(partition)].intents);
            }
            if !changed.is_empty() {
                self.write_partition(store, cluster, (cut, partition), &changed, &mut delta)?;
            }
        }
        run::check_time(run.began_ms, cluster.now_ms())?;
        let summary = delta.finish(facts, changes.keys, cut.unix_ms(), cluster.now_ms())?;
        run::warn_of_leftovers(Checkpoint::delete(store, run));
        Ok(summary)
    }

    fn write_partition(
        &mut self,
        store: &Store,
        cluster: &mut dyn Client,
        (cut, partition): (&Cut, u16),
        changed: &BTreeSet<EntryId>,
        delta: &mut DeltaWriter<'_>,
    ) -> Result<(), BackupError> {
        let number = usize::from(partition);
        let source = &mut self.read.sources[number];
        // No run compares a delta's fingerprints, and the keys are read from all replicas.
        let keys: Vec<(EntryId, u64)> = changed.iter().map(|id| (*id, UNCERTAIN)).collect();
        loop {
            let knows_leaves = self.leaves[number].is_some();
            let mut below = self.leaves[number].take().unwrap_or_default();
            below.0.extend(changed.iter().map(|id| (*id, (UNCERTAIN, 0))));
            let mut writer = delta.layer(number, &below);
            let reader = CutReader { cut, partition, replicas: &source.replicas };
            let Written::All(intents) = write_keys(cluster, reader, &keys, knows_leaves, &mut writer)? else {
                // No delta has changed a leaf of this partition yet.
                let mut leaves = Index::read(store, &self.base, number)?;
                leaves.0.retain(|id, _| !id.is_key());
                self.leaves[number] = Some(leaves);
                continue;
            };
            source.intents = intents;
            let pages = writer.changed_pages();
            writer.finish()?;
            if knows_leaves {
                changed.iter().for_each(|id| _ = below.0.remove(id));
                for (id, fingerprint) in pages {
                    match fingerprint {
                        Some(fingerprint) => below.0.insert(id, (fingerprint, 0)),
                        None => below.0.remove(&id),
                    };
                }
                self.leaves[number] = Some(below);
            }
            return Ok(());
        }
    }
}

fn write_keys(
    cluster: &mut dyn Client,
    reader: CutReader<'_>,
    mut keys: &[(EntryId, u64)],
    knows_leaves: bool,
    writer: &mut LayerWriter<'_>,
) -> Result<Written, BackupError> {
    let mut intents = Vec::new();
    while !keys.is_empty() {
        let merged = reader.read_keys(cluster, &keys[..keys.len().min(BATCH_KEYS)])?;
        for (&(id, fingerprint), key) in keys.iter().zip(&merged) {
            let value = reader.open(cluster, key)?;
            if !knows_leaves && matches!(value, Some(StoredKey::Large(_))) {
                return Ok(Written::NeedsLeaves);
            }
            if key.has_intent() {
                intents.push(id);
            }
            key.write(cluster, (id, fingerprint), value, writer)?;
        }
        keys = &keys[merged.len()..];
    }
    Ok(Written::All(intents))
}

//! Reads what is left of a partition whose objects are damaged, and takes its other keys from older runs.
//!
//! The lowest layers of a partition, up to any height, are the state of some run. These states are read from the newest
//! on, and the first that knows a key decides it.
//!
//! Invariant: all pages of a large collection come from one state.

use std::collections::{BTreeMap, BTreeSet};

use crate::BackupError;
use crate::contents::{self, BackedUpKey, Damage};
use crate::layer::{EntryId, Index, Layer, LayerIndex};
use crate::manifest::{Manifest, RunId};
use crate::store::Store;

/// The reader of one run.
pub struct Salvage<'a> {
    store: &'a Store,
    manifest: &'a Manifest,
    /// Each layer of this and older runs, and the one below it. It is read at the first damage.
    history: Option<BTreeMap<Layer, Option<Layer>>>,
    /// The damaged objects that were met so far.
    pub damage: Damage,
}

/// The search for one partition's keys.
#[derive(Default)]
struct Search {
    /// Each index, and whether it was rebuilt.
    indexes: BTreeMap<Layer, (LayerIndex, bool)>,
    /// The keys that were visited, or that a newer state has deleted.
    decided: BTreeSet<EntryId>,
    /// The keys that are still missing; `None` until a state has had all its indexes.
    wanted: Option<BTreeSet<EntryId>>,
    /// The versions of keys that could not be read.
    failed: BTreeSet<(EntryId, Layer)>,
}

impl<'a> Salvage<'a> {
    /// Reads nothing yet.
    pub fn new(store: &'a Store, manifest: &'a Manifest) -> Self {
        Self { store, manifest, history: None, damage: Damage::default() }
    }

    /// Visits each key once, with the older run from which it comes, if any.
    pub fn read_partition<E: From<BackupError>>(
        &mut self,
        partition: usize,
        mut visit: impl FnMut(BackedUpKey, Option<RunId>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut search, newest) = (Search::default(), self.manifest.layers_of(partition));
        let mut found = 0;
        search.read(self.store, &newest, &mut self.damage, |key| {
            found += 1;
            visit(key, None)
        })?;
        if search.is_over() || found == self.manifest.partitions[partition].keys {
            return Ok(());
        }
        if self.history.is_none() {
            self.history = Some(self.read_history()?);
        }
        let history = self.history.as_ref().expect("it was just read");
        for top in history.keys().rev().filter(|top| top.partition == partition && Some(*top) != newest.last()) {
            let below = std::iter::successors(Some(*top), |layer| history[layer]);
            let mut layers: Vec<_> = below.take(history.len()).collect();
            layers.reverse();
            search.read(self.store, &layers, &mut self.damage, |key| visit(key, Some(top.run)))?;
            if search.is_over() {
                break;
            }
        }
        Ok(())
    }

    fn read_history(&mut self) -> Result<BTreeMap<Layer, Option<Layer>>, BackupError> {
        let (mut history, mut cluster) = (BTreeMap::new(), self.manifest.cluster.clone());
        let mut add = |manifest: &Manifest| {
            for partition in 0..manifest.partitions.len() {
                let mut below = None;
                history.extend(manifest.layers_of(partition).into_iter().map(|layer| (layer, below.replace(layer))));
            }
        };
        add(self.manifest);
        for run in Manifest::list(self.store)?.into_iter().rev().filter(|run| *run < self.manifest.run) {
            let Some(older) = self.damage.note(Manifest::read(self.store, run))? else { continue };
            if !older.cluster.is_same(&cluster) || older.partitions.len() != self.manifest.partitions.len() {
                break;
            }
            add(&older);
            cluster = older.cluster;
        }
        Ok(history)
    }
}

impl Search {
    fn is_over(&self) -> bool {
        self.wanted.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Visits the keys of one state that are still missing.
    fn read<E: From<BackupError>>(
        &mut self,
        store: &Store,
        layers: &[Layer],
        damage: &mut Damage,
        mut visit: impl FnMut(BackedUpKey) -> Result<(), E>,
    ) -> Result<(), E> {
        for layer in layers {
            if !self.indexes.contains_key(layer) {
                let index = match damage.note(layer.read_index(store))? {
                    Some(index) => (index, false),
                    None => (layer.rebuild_index(store)?, true),
                };
                self.indexes.insert(*layer, index);
            }
        }
        // A rebuilt index may lack changes, so nothing below it is known to be of this state.
        let rebuilt = layers.iter().rposition(|layer| self.indexes[layer].1);
        let layers: Vec<_> = layers[rebuilt.unwrap_or(0)..].iter().map(|it| (*it, &self.indexes[it].0)).collect();
        let mut index = Index::of(&layers);
        let changed = layers.iter().flat_map(|(_, changes)| changes.ids());
        self.decided.extend(changed.filter(|id| id.is_key() && !index.0.contains_key(id)));
        let is_wanted = |id: &EntryId| {
            id.is_key() && !self.decided.contains(id) && self.wanted.as_ref().is_none_or(|wanted| wanted.contains(id))
        };
        let present: BTreeSet<_> = index.0.keys().copied().filter(is_wanted).collect();
        let version = |id: &EntryId| (*id, layers[index.0[id].1].0);
        let mut untried: BTreeMap<_, _> = present.iter().map(version).filter(|it| !self.failed.contains(it)).collect();
        index.0.retain(|id, _| untried.contains_key(&id.key()));
        contents::read_entries(store, &layers, index, damage, |id, key| {
            untried.remove(&id);
            self.decided.insert(id);
            visit(key)
        })?;
        if rebuilt.is_none() {
            self.failed.extend(untried);
            self.wanted = Some(present);
        }
        if let Some(wanted) = &mut self.wanted {
            wanted.retain(|id| !self.decided.contains(id));
        }
        Ok(())
    }
}

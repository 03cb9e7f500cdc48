//! Reads the keys of a run, for a restore and for `verify`.
//!
//! It holds one data object at a time, and the large collections of one partition.
//!
//! Invariant: a partition is read without an error only if each entry of its index was found.

use std::collections::{BTreeMap, BTreeSet};

use annulus_object::Database;
use annulus_rdb::{Limits, Value};

use super::BackupError;
use super::layer::{EntryId, Index, KeyContent, Layer};
use super::manifest::Manifest;
use super::store::Store;

/// The payloads have checksums and no compression.
const LIMITS: Limits = Limits { element_bytes_max: usize::MAX / 2, value_bytes_max: usize::MAX / 2 };

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BackedUpKey {
    pub(crate) database: Database,
    pub(crate) key: Vec<u8>,
    /// Each with its expiry in Unix milliseconds, or 0. The one that GET showed comes first. Only strings are several.
    pub(crate) siblings: Vec<(Value, u64)>,
}

impl BackedUpKey {
    fn new(name: &[u8], siblings: Vec<(Value, u64)>) -> Self {
        let (database, key) = Database::split(name);
        Self { database, key: key.to_vec(), siblings }
    }
}

/// Visits the keys of a run's partition.
pub(crate) fn read_partition<E: From<BackupError>>(
    store: &Store,
    manifest: &Manifest,
    partition: usize,
    mut visit: impl FnMut(BackedUpKey) -> Result<(), E>,
) -> Result<(), E> {
    let (mut index, mut layers) = (Index::default(), Vec::new());
    for (position, (run, _)) in manifest.partitions[partition].layers.iter().enumerate() {
        let layer = Layer { partition, run: *run };
        let changes = layer.read_index(store)?;
        index.add_layer(position, &changes);
        layers.push((layer, changes.objects));
    }
    let (mut leaves, mut collections) = (BTreeMap::new(), Vec::new());
    for (position, (layer, objects)) in layers.iter().enumerate() {
        for number in 0..*objects {
            let malformed = || BackupError::malformed(&layer.name(number));
            layer.read_data(store, number, |id, fingerprint, content| {
                if index.0.get(&id) != Some(&(fingerprint, position)) {
                    return Ok(());
                }
                index.0.remove(&id);
                if !id.is_key() {
                    leaves.insert(id, content.to_vec());
                    return Ok(());
                }
                match KeyContent::decode(content).ok_or_else(malformed)? {
                    (name, KeyContent::Siblings(siblings)) => {
                        let values = siblings.iter().map(|it| Some((decode(&it.payload)?, it.expires_at_ms)));
                        visit(BackedUpKey::new(name, values.collect::<Option<_>>().ok_or_else(malformed)?))
                    }
                    (name, KeyContent::Pages { expires_at_ms, leaves }) => {
                        collections.push((id, name.to_vec(), expires_at_ms, leaves, malformed()));
                        Ok(())
                    }
                }
            })?;
        }
    }
    if let Some((_, position)) = index.0.values().next() {
        return Err(BackupError::Damaged(layers[*position].0.name("index"), "names an entry that is missing").into());
    }
    collections.into_iter().try_for_each(|(id, name, expires_at_ms, numbers, malformed)| {
        visit(BackedUpKey::new(&name, vec![(join(id, &numbers, &mut leaves).ok_or(malformed)?, expires_at_ms)]))
    })
}

fn decode(payload: &[u8]) -> Option<Value> {
    annulus_rdb::restore(payload, LIMITS).ok()
}

/// The collection that consists of some leaves.
fn join(key: EntryId, numbers: &[u64], leaves: &mut BTreeMap<EntryId, Vec<u8>>) -> Option<Value> {
    let mut parts = numbers.iter().map(|number| decode(&leaves.remove(&key.page(*number))?));
    let mut whole = parts.next()??;
    for part in parts {
        match (&mut whole, part?) {
            (Value::List(all), Value::List(more)) | (Value::Set(all), Value::Set(more)) => all.extend(more),
            (Value::Hash(all), Value::Hash(more)) => all.extend(more),
            (Value::SortedSet(all), Value::SortedSet(more)) => all.extend(more),
            _ => return None,
        }
    }
    Some(whole)
}

/// The result of [`verify`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verified {
    pub(crate) runs: usize,
    /// The keys of the newest run.
    pub(crate) keys: u64,
    /// The first fault in each damaged layer or manifest.
    pub(crate) faults: BTreeSet<String>,
}

/// Decodes every key of the newest run, and checks the checksums of all other objects that a run needs.
pub(crate) fn verify(store: &Store) -> Result<Verified, BackupError> {
    let (mut verified, mut checked) = (Verified::default(), BTreeSet::new());
    let mut note = |result| match result {
        Err(error @ BackupError::Damaged(..)) => {
            verified.faults.insert(error.to_string());
            Ok(false)
        }
        other => other.map(|()| true),
    };
    for run in Manifest::list(store)?.into_iter().rev() {
        verified.runs += 1;
        let manifest = match Manifest::read(store, run) {
            Ok(manifest) => manifest,
            Err(error) => {
                note(Err(error))?;
                continue;
            }
        };
        for (partition, backup) in manifest.partitions.iter().enumerate() {
            let layers = backup.layers.iter().map(|(run, _)| Layer { partition, run: *run });
            let count = |_| {
                verified.keys += 1;
                Ok(())
            };
            let is_read = verified.runs == 1 && note(read_partition(store, &manifest, partition, count))?;
            for layer in layers.filter(|layer| checked.insert(*layer) && !is_read) {
                note(check_layer(store, layer))?;
            }
        }
    }
    Ok(verified)
}

fn check_layer(store: &Store, layer: Layer) -> Result<(), BackupError> {
    (0..layer.read_index(store)?.objects).try_for_each(|number| layer.read_data(store, number, |_, _, _| Ok(())))
}

//! Reads the keys of a run, for a restore and for `verify`.
//!
//! It holds one data object at a time, and the large collections of one partition. Large streams go into a temporary file.
//!
//! Invariant: a partition is read without an error only if each entry of its index was found.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use annulus_object::Database;
use annulus_rdb::stream::{self, Builder};
use annulus_rdb::{Blob, ExpiringField, Limits, Value};

use crate::catalog::Catalog;
use crate::layer::{Entry, EntryId, Index, KeyContent, Layer, LayerIndex};
use crate::manifest::{Manifest, StoredRun};
use crate::store::Store;
use crate::{BackupError, spool};

/// The payloads have checksums and no compression.
const LIMITS: Limits = Limits { element_bytes_max: usize::MAX / 2, value_bytes_max: usize::MAX / 2 };
/// The rest of a layer is given up after so many unreadable objects in a row. Its index may claim any number of them.
const UNREADABLE_MAX: usize = 1024;

/// A key with its whole value.
#[derive(Debug, Clone, PartialEq)]
pub struct BackedUpKey {
    /// Its database.
    pub database: Database,
    /// As a client names it.
    pub key: Vec<u8>,
    /// Each with its expiry in Unix milliseconds, or 0. The one that GET showed comes first. Only strings are several.
    pub siblings: Vec<(Value, u64)>,
}

impl BackedUpKey {
    fn new(name: &[u8], siblings: Vec<(Value, u64)>) -> Self {
        let (database, key) = Database::split(name);
        Self { database, key: key.to_vec(), siblings }
    }
}

/// Damaged objects, each with its first fault.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Damage(BTreeMap<String, &'static str>);

impl Damage {
    /// Turns damage into `None`, and passes other errors on.
    pub fn note<T>(&mut self, result: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
        match result {
            Err(BackupError::Damaged(object, fault)) => {
                self.0.entry(object).or_insert(fault);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// One error for each object, in the order of their names.
    pub fn errors(&self) -> impl ExactSizeIterator<Item = BackupError> {
        self.0.iter().map(|(object, fault)| BackupError::Damaged(object.clone(), fault))
    }
}

/// Visits the keys of a run's partition.
pub fn read_partition<E: From<BackupError>>(
    store: &Store,
    manifest: &Manifest,
    partition: usize,
    mut visit: impl FnMut(BackedUpKey) -> Result<(), E>,
) -> Result<(), E> {
    let layers = manifest.layers_of(partition);
    let indexes = layers.iter().map(|layer| layer.read_index(store)).collect::<Result<Vec<_>, _>>()?;
    let (layers, mut damage) = (Vec::from_iter(layers.into_iter().zip(&indexes)), Damage::default());
    read_entries(store, &layers, Index::of(&layers), &mut damage, |_, key| visit(key))?;
    damage.errors().next().map_or(Ok(()), |error| Err(error.into()))
}

/// Visits those keys of an index whose objects are intact. If it leaves one out, it notes damage.
pub(crate) fn read_entries<E: From<BackupError>>(
    store: &Store,
    layers: &[(Layer, &LayerIndex)],
    mut index: Index,
    damage: &mut Damage,
    mut visit: impl FnMut(EntryId, BackedUpKey) -> Result<(), E>,
) -> Result<(), E> {
    if index.0.is_empty() {
        return Ok(());
    }
    let (mut leaves, mut collections) = (BTreeMap::new(), Vec::new());
    let mut spool = spool();
    for (position, (layer, changes)) in layers.iter().enumerate() {
        let mut unreadable = 0;
        for number in 0..changes.objects {
            let malformed = || BackupError::malformed(&layer.name(number));
            let data = damage.note(store.get(&layer.name(number)))?;
            unreadable = if data.is_some() { 0 } else { unreadable + 1 };
            if unreadable == UNREADABLE_MAX {
                break;
            }
            let data = data.unwrap_or_default();
            let entries = damage.note(layer.entries(number, &data))?.unwrap_or_default();
            for Entry { id, content, .. } in entries.into_iter().filter(|entry| index.take(entry, position)) {
                if !id.is_key() {
                    let leaf = content.to_vec();
                    let leaf = if stream::is_part(&leaf) { spool.store(leaf) } else { Ok(leaf.into()) };
                    leaves.insert(id, leaf.map_err(spool_error)?);
                    continue;
                }
                match damage.note(KeyContent::decode(content).ok_or_else(malformed))? {
                    Some((name, KeyContent::Siblings(siblings))) => {
                        let values = siblings.iter().map(|it| Some((decode(&it.payload)?, it.expires_at_ms)));
                        if let Some(values) = damage.note(values.collect::<Option<_>>().ok_or_else(malformed))? {
                            visit(id, BackedUpKey::new(name, values))?;
                        }
                    }
                    Some((name, KeyContent::Pages { expires_at_ms, leaves })) => {
                        collections.push((id, position, name.to_vec(), expires_at_ms, leaves));
                    }
                    None => {}
                }
            }
        }
    }
    let mut incomplete = index.0.values().next().map(|(_, position)| *position);
    for (id, position, name, expires_at_ms, numbers) in collections {
        let leaves = numbers.iter().map(|number| leaves.remove(&id.page(*number))).collect::<Option<_>>();
        match leaves.ok_or_else(invalid).and_then(join) {
            Ok(value) => visit(id, BackedUpKey::new(&name, vec![(value, expires_at_ms)]))?,
            Err(error) if error.kind() == ErrorKind::InvalidData => incomplete = Some(position),
            Err(error) => return Err(spool_error(error).into()),
        }
    }
    // Usually a damaged object is the cause, and is noted already.
    if let Some(position) = incomplete.filter(|_| damage.0.is_empty()) {
        damage.0.insert(layers[position].0.name("index"), "names an entry that is missing");
    }
    Ok(())
}

fn decode(payload: &[u8]) -> Option<Value> {
    annulus_rdb::restore(payload, LIMITS).ok()
}

fn invalid() -> io::Error {
    ErrorKind::InvalidData.into()
}

fn spool_error(error: io::Error) -> BackupError {
    BackupError::Refused(error.to_string())
}

/// The collection that consists of some leaves. If they are damaged, the error has the kind `InvalidData`.
fn join(leaves: Vec<Blob>) -> io::Result<Value> {
    if !stream::is_part(&leaves.first().ok_or_else(invalid)?.read()?) {
        return join_payloads(leaves).ok_or_else(invalid);
    }
    let mut builder = Builder::new(spool());
    for leaf in leaves {
        stream::decode_part(&leaf.read()?).ok_or_else(invalid)?.into_iter().try_for_each(|item| builder.add(item))?;
    }
    Ok(Value::Stream(Box::new(builder.finish()?)))
}

fn join_payloads(leaves: Vec<Blob>) -> Option<Value> {
    let mut parts = leaves.into_iter().map(|leaf| decode(&leaf.read().ok()?));
    let mut whole = parts.next()??;
    for part in parts {
        match (&mut whole, part?) {
            (Value::List(all), Value::List(more)) | (Value::Set(all), Value::Set(more)) => all.extend(more),
            (Value::Hash(all), Value::Hash(more)) => all.extend(more),
            (Value::Hash(all), Value::ExpiringHash(more)) => {
                whole = Value::ExpiringHash(persistent(std::mem::take(all)).chain(more).collect());
            }
            (Value::ExpiringHash(all), Value::Hash(more)) => all.extend(persistent(more)),
            (Value::ExpiringHash(all), Value::ExpiringHash(more)) => all.extend(more),
            (Value::SortedSet(all), Value::SortedSet(more)) => all.extend(more),
            _ => return None,
        }
    }
    Some(whole)
}

fn persistent(pairs: Vec<(Vec<u8>, Vec<u8>)>) -> impl Iterator<Item = ExpiringField> {
    pairs.into_iter().map(|(field, value)| (field, value, None))
}

/// The result of [`verify`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The runs that have a manifest, damaged or not.
    pub runs: usize,
    /// The keys of the newest run.
    pub keys: u64,
    /// Why the newest run does not restore whole.
    pub fault_of_newest: Option<BackupError>,
    /// The first fault in each damaged layer or manifest.
    pub damage: Damage,
}

/// Decodes every key of the newest run, and checks the checksums of all other objects that a run needs.
pub fn verify(store: &Store) -> Result<Verified, BackupError> {
    let (mut verified, mut checked) = (Verified::default(), BTreeSet::new());
    let Verified { runs, keys, fault_of_newest, damage } = &mut verified;
    let catalog = Catalog::list(store)?;
    for &run in catalog.runs().iter().rev() {
        *runs += 1;
        if catalog.is_delta(run) {
            damage.note(catalog.check_delta(run))?;
            if *runs > 1 {
                continue;
            }
        }
        let manifest = damage.note(catalog.open(run))?.map(StoredRun::into_manifest);
        if let Some(manifest) = &manifest {
            for partition in 0..manifest.partitions.len() {
                let count = |_| {
                    *keys += 1;
                    Ok(())
                };
                let is_read = *runs == 1
                    && damage.note(read_partition(store, manifest, partition, count))?.is_some()
                    && manifest.partitions[partition].keys > 0;
                for layer in manifest.layers_of(partition).into_iter().filter(|it| checked.insert(*it) && !is_read) {
                    damage.note(layer.check(store))?;
                }
            }
        }
        if *runs == 1 {
            *fault_of_newest = damage.errors().next().or_else(|| manifest?.require_complete().err());
        }
    }
    for (_, name) in catalog.lost()? {
        const LOST: &str = "is missing, although the store has data of that run";
        damage.0.insert(name.clone(), LOST);
        *fault_of_newest = Some(BackupError::Damaged(name, LOST));
    }
    Ok(verified)
}

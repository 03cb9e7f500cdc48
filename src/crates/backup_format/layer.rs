//! A layer: the entries of one partition that a run has changed. As in a log-structured merge tree, the newest layer that
//! has an entry decides. An entry is a key, or a leaf page of a key's large collection.
//!
//! ```text
//! index     number (of data objects) │ (id │ fingerprint u64)*      a fingerprint of 0 removes the entry
//! data      (id │ fingerprint u64 │ bytes (content))*               valid only with the index's fingerprint
//! id        hash (of the key) │ number (0 for the key, else 1 + the page's)
//! content   bytes (stored name) │ 0 │ (number (expiry) │ bytes (DUMP payload))+
//!           bytes (stored name) │ 1 │ number (expiry) │ number (of a leaf)+
//!           DUMP payload                                            a leaf
//! ```
//!
//! [`crate::parts`] defines the parts.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use annulus_base::bytes::{put_bytes, put_varint};

use crate::BackupError;
use crate::manifest::{Manifest, RunId};
use crate::packs::Packer;
use crate::parts::{self, Input, Sibling};
use crate::store::Store;

/// A data object is uploaded when it has this size.
const OBJECT_BYTES: usize = 8 << 20;
const REMOVED: u64 = 0;
/// The fingerprint of a key whose replicas differed. The next run reads it again.
pub const UNCERTAIN: u64 = 1;

/// A key's hash in the upper 72 bits, and a page in the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(u128);

impl EntryId {
    const PAGE_MASK: u128 = (1 << 56) - 1;

    /// The id of the key with this hash.
    pub fn of_key(hash: u128) -> Self {
        Self(hash & !Self::PAGE_MASK)
    }

    /// The id of a page of the same key. A page's number has 48 bits.
    pub fn page(self, number: u64) -> Self {
        Self(self.key().0 | ((u128::from(number) + 1) & Self::PAGE_MASK))
    }

    /// The id of the key that the entry belongs to.
    pub fn key(self) -> Self {
        Self::of_key(self.0)
    }

    /// The key's hash, with zeros below its upper 72 bits.
    pub fn hash(self) -> u128 {
        self.key().0
    }

    /// Whether it names a key, and not a page.
    pub fn is_key(self) -> bool {
        self == self.key()
    }

    /// The key and all its pages.
    fn with_pages(self) -> RangeInclusive<Self> {
        self.key()..=Self(self.0 | Self::PAGE_MASK)
    }

    fn put(self, fingerprint: u64, out: &mut Vec<u8>) {
        parts::put_hash(out, self.0);
        put_varint(out, self.0 & Self::PAGE_MASK);
        out.extend_from_slice(&fingerprint.to_le_bytes());
    }

    fn take(input: &mut Input<'_>) -> Option<(Self, u64)> {
        let (hash, page) = (input.hash()?, input.number::<u128>().filter(|page| *page <= Self::PAGE_MASK)?);
        Some((Self(hash | page), input.fingerprint()?))
    }
}

/// The content of a key's entry, beside its name.
#[derive(Debug, PartialEq, Eq)]
pub enum KeyContent {
    /// Strings, or a small collection.
    Siblings(Vec<Sibling>),
    /// A large collection, whose leaves are entries of their own.
    Pages {
        /// In Unix milliseconds; 0 for never.
        expires_at_ms: u64,
        /// The page numbers, in the order of the elements.
        leaves: Vec<u64>,
    },
}

impl KeyContent {
    /// The entry's bytes, for a key with this stored name.
    pub fn encode(&self, name: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, name);
        out.push(u8::from(matches!(self, Self::Pages { .. })));
        match self {
            Self::Siblings(siblings) => siblings.iter().for_each(|sibling| sibling.put(&mut out)),
            Self::Pages { expires_at_ms, leaves } => {
                [expires_at_ms].into_iter().chain(leaves).for_each(|number| put_varint(&mut out, *number));
            }
        }
        out
    }

    pub(crate) fn decode(content: &[u8]) -> Option<(&[u8], Self)> {
        let mut input = Input::new(content);
        Some(match (input.bytes()?, input.byte()?) {
            (name, 0) => (name, Self::Siblings(input.all(Sibling::take).filter(|all| !all.is_empty())?)),
            (name, 1) => (name, Self::Pages { expires_at_ms: input.number()?, leaves: input.all(Input::number)? }),
            _ => return None,
        })
    }
}

/// Names a layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Layer {
    /// The partition whose entries it has.
    pub partition: usize,
    /// The run, or the attempt of a run, that wrote it.
    pub run: RunId,
}

/// A layer's index object.
pub struct LayerIndex {
    /// The layer's data objects, which are numbered from 0.
    pub objects: u64,
    changes: Vec<(EntryId, u64)>,
}

impl LayerIndex {
    pub(crate) fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.changes.iter().map(|(id, _)| *id)
    }
}

impl Layer {
    /// The name of one of its objects: the suffix is `index` or a number.
    pub fn name(self, suffix: impl std::fmt::Display) -> String {
        format!("data/{:05}/{}.{suffix}", self.partition, self.run)
    }

    /// The layer of an object below `data`.
    pub fn of_object(name: &str) -> Option<Self> {
        let (partition, file) = name.strip_prefix("data/")?.split_once('/')?;
        Some(Self { partition: partition.parse().ok()?, run: RunId::parse(file.rsplit_once('.')?.0)? })
    }

    /// Reads and parses its index object.
    pub fn read_index(self, store: &Store) -> Result<LayerIndex, BackupError> {
        let name = self.name("index");
        let content = store.get(&name)?;
        let mut input = Input::new(&content);
        let parsed = input.number().zip(input.all(EntryId::take));
        parsed.map(|(objects, changes)| LayerIndex { objects, changes }).ok_or_else(|| BackupError::malformed(&name))
    }

    /// An index of the data objects before the first damaged one. It lacks the layer's removals.
    pub(crate) fn rebuild_index(self, store: &Store) -> Result<LayerIndex, BackupError> {
        let (mut objects, mut changes) = (0, BTreeMap::new());
        loop {
            let data = match store.get(&self.name(objects)) {
                Err(BackupError::Damaged(..)) => break,
                data => data?,
            };
            let Ok(entries) = self.entries(objects, &data) else { break };
            changes.extend(entries.into_iter().map(|entry| (entry.id, entry.fingerprint)));
            objects += 1;
        }
        // Pages without their key are of a copy that did not end.
        let is_valid = |(id, _): &(EntryId, u64)| changes.contains_key(&id.key());
        Ok(LayerIndex { objects, changes: changes.clone().into_iter().filter(is_valid).collect() })
    }

    /// Parses the data object with this number.
    pub fn entries(self, number: u64, data: &[u8]) -> Result<Vec<Entry<'_>>, BackupError> {
        let entries = Input::new(data).all(|input| {
            let (id, fingerprint) = EntryId::take(input)?;
            Some(Entry { id, fingerprint, content: input.bytes()? })
        });
        entries.ok_or_else(|| BackupError::malformed(&self.name(number)))
    }

    /// Reads all its objects.
    pub fn check(self, store: &Store) -> Result<(), BackupError> {
        (0..self.read_index(store)?.objects).try_for_each(|number| store.get(&self.name(number)).map(drop))
    }
}

/// An entry of a data object.
pub struct Entry<'a> {
    /// The key or page.
    pub id: EntryId,
    /// Changes with the content, so a run can skip an entry without reading it.
    pub fingerprint: u64,
    /// An encoded [`KeyContent`], or a leaf.
    pub content: &'a [u8],
}

/// The entries of some layers, each with its fingerprint and the position of its layer.
#[derive(Debug, Default)]
pub struct Index(pub BTreeMap<EntryId, (u64, usize)>);

impl Index {
    /// The index of a run's partition.
    pub fn read(store: &Store, manifest: &Manifest, partition: usize) -> Result<Self, BackupError> {
        let mut index = Self::default();
        for (position, layer) in manifest.layers_of(partition).into_iter().enumerate() {
            index.add_layer(position, &layer.read_index(store)?);
        }
        Ok(index)
    }

    pub(crate) fn of(layers: &[(Layer, &LayerIndex)]) -> Self {
        let mut index = Self::default();
        layers.iter().enumerate().for_each(|(position, (_, changes))| index.add_layer(position, changes));
        index
    }

    /// Whether an entry of the layer at this position is the current one. It is then removed from the index.
    pub fn take(&mut self, entry: &Entry<'_>, position: usize) -> bool {
        self.0.get(&entry.id) == Some(&(entry.fingerprint, position)) && self.0.remove(&entry.id).is_some()
    }

    /// Applies the changes of the next higher layer.
    pub fn add_layer(&mut self, position: usize, layer: &LayerIndex) {
        for (id, fingerprint) in &layer.changes {
            match *fingerprint {
                REMOVED => self.0.remove(id),
                fingerprint => self.0.insert(*id, (fingerprint, position)),
            };
        }
    }
}

/// Writes a layer on top of others.
pub struct LayerWriter<'a> {
    store: &'a Store,
    /// It takes the objects of a delta's layer.
    packer: Option<&'a mut Packer>,
    layer: Layer,
    below: &'a Index,
    changes: BTreeMap<EntryId, u64>,
    data: Vec<u8>,
    objects: u64,
    bytes: u64,
}

impl<'a> LayerWriter<'a> {
    /// Begins an empty layer. No reader finds it before [`Self::finish`].
    pub fn new(store: &'a Store, layer: Layer, below: &'a Index) -> Self {
        Self { store, packer: None, layer, below, changes: BTreeMap::new(), data: Vec::new(), objects: 0, bytes: 0 }
    }

    pub(crate) fn packed(store: &'a Store, layer: Layer, below: &'a Index, packer: &'a mut Packer) -> Self {
        Self { packer: Some(packer), ..Self::new(store, layer, below) }
    }

    /// The pages that it has written so far, with their fingerprints, and those that it has removed.
    pub fn changed_pages(&self) -> Vec<(EntryId, Option<u64>)> {
        let pages = self.changes.iter().filter(|(id, _)| !id.is_key());
        pages.map(|(id, fingerprint)| (*id, (*fingerprint != REMOVED).then_some(*fingerprint))).collect()
    }

    /// Whether an entry has this content already.
    pub fn has(&self, id: EntryId, fingerprint: u64) -> bool {
        let below = || self.below.0.get(&id).map(|(fingerprint, _)| fingerprint);
        fingerprint != UNCERTAIN && self.changes.get(&id).or_else(below) == Some(&fingerprint)
    }

    /// Adds or replaces an entry, and uploads a data object that is full. The fingerprint must not be 0.
    pub fn write(&mut self, id: EntryId, fingerprint: u64, content: &[u8]) -> Result<(), BackupError> {
        assert_ne!(fingerprint, REMOVED, "the index would take the entry for a removal");
        id.put(fingerprint, &mut self.data);
        put_bytes(&mut self.data, content);
        self.changes.insert(id, fingerprint);
        if self.data.len() >= OBJECT_BYTES { self.upload() } else { Ok(()) }
    }

    /// Removes those entries of a key and its pages that are not to be kept.
    pub fn retain(&mut self, key: EntryId, is_kept: impl Fn(EntryId) -> bool) {
        self.changes.extract_if(key.with_pages(), |id, _| !is_kept(*id)).for_each(drop);
        let gone = self.below.0.range(key.with_pages()).filter(|(id, _)| !is_kept(**id));
        self.changes.extend(gone.map(|(id, _)| (*id, REMOVED)));
    }

    /// Leaves a key as the layers below have it.
    pub fn revert(&mut self, key: EntryId) {
        self.changes.extract_if(key.with_pages(), |_, _| true).for_each(drop);
    }

    /// Whether the entry exists, after this layer's changes so far.
    pub fn contains(&self, id: EntryId) -> bool {
        self.changes.get(&id).map_or(self.below.0.contains_key(&id), |fingerprint| *fingerprint != REMOVED)
    }

    fn put(&mut self, suffix: impl std::fmt::Display, content: Vec<u8>) -> Result<(), BackupError> {
        self.bytes += match &mut self.packer {
            Some(packer) => packer.add(self.store, self.layer.partition, &content)?,
            None => self.store.put(&self.layer.name(suffix), content)?,
        };
        Ok(())
    }

    fn upload(&mut self) -> Result<(), BackupError> {
        if !self.data.is_empty() {
            let data = std::mem::take(&mut self.data);
            self.put(self.objects, data)?;
            self.objects += 1;
        }
        Ok(())
    }

    /// Stores the rest, and returns the layer's bytes; `None` if it has changed nothing.
    pub fn finish(mut self) -> Result<Option<u64>, BackupError> {
        if self.changes.is_empty() {
            return Ok(None);
        }
        self.upload()?;
        let mut index = Vec::new();
        put_varint(&mut index, self.objects);
        self.changes.iter().for_each(|(id, fingerprint)| id.put(*fingerprint, &mut index));
        self.put("index", index)?;
        Ok(Some(self.bytes))
    }
}

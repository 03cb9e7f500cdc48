//! A pack holds many small objects of a delta's layers, so that a delta costs few requests.
//!
//! A reader *mounts* the layers in its [`Store`], which then finds their objects under the usual names.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

use crate::BackupError;
use crate::layer::Layer;
use crate::manifest::RunId;
use crate::store::Store;

/// A pack is uploaded when it has this size.
const PACK_BYTES: usize = 1 << 20;
/// A reader goes through the partitions in their order, so it needs about one pack of each delta at a time.
const CACHE_BYTES_MAX: usize = 128 << 20;

pub(crate) fn name(run: RunId, number: u32) -> String {
    format!("packs/{run}.{number}")
}

/// The run of an object below `packs`.
pub(crate) fn run_of(name: &str) -> Option<RunId> {
    RunId::parse(name.strip_prefix("packs/")?.rsplit_once('.')?.0)
}

/// An object's pack, its offset in that, and its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place(u32, usize, usize);

/// Writes the packs of one delta.
pub(crate) struct Packer {
    run: RunId,
    open: Vec<u8>,
    /// The packs that are uploaded, and their bytes.
    pub(crate) packs: u32,
    pub(crate) bytes: u64,
    /// For each partition, the data objects of its layer, and then the index.
    pub(crate) layers: BTreeMap<usize, Vec<Place>>,
}

impl Packer {
    pub(crate) fn new(run: RunId) -> Self {
        Self { run, open: Vec::new(), packs: 0, bytes: 0, layers: BTreeMap::new() }
    }

    /// Adds the next object of a partition's layer, and returns its size.
    pub(crate) fn add(&mut self, store: &Store, partition: usize, content: &[u8]) -> Result<u64, BackupError> {
        self.layers.entry(partition).or_default().push(Place(self.packs, self.open.len(), content.len()));
        self.open.extend_from_slice(content);
        if self.open.len() >= PACK_BYTES {
            self.upload(store)?;
        }
        Ok(content.len() as u64)
    }

    pub(crate) fn upload(&mut self, store: &Store) -> Result<(), BackupError> {
        if !self.open.is_empty() {
            self.bytes += store.put(&name(self.run, self.packs), std::mem::take(&mut self.open))?;
            self.packs += 1;
        }
        Ok(())
    }
}

/// The bytes of a layer.
pub(crate) fn bytes_of(places: &[Place]) -> u64 {
    places.iter().fold(0, |sum, Place(_, _, length)| sum.saturating_add(*length as u64))
}

/// The layers whose objects are in packs.
#[derive(Default)]
pub(crate) struct Mounted(Mutex<State>);

#[derive(Default)]
struct State {
    layers: BTreeMap<Layer, Vec<Place>>,
    /// Packs by name. The one that was used last comes last.
    cache: VecDeque<(String, Arc<Vec<u8>>)>,
}

impl Mounted {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic ends the process")
    }

    pub(crate) fn add(&self, layer: Layer, places: Vec<Place>) {
        self.state().layers.insert(layer, places);
    }

    /// Reads an object if it is of a mounted layer.
    pub(crate) fn get(&self, store: &Store, object: &str) -> Option<Result<Vec<u8>, BackupError>> {
        let layer = Layer::of_object(object)?;
        let state = self.state();
        let (index, data) = state.layers.get(&layer)?.split_last()?;
        let Place(number, offset, length) = match object.rsplit_once('.')?.1 {
            "index" => *index,
            number => *data.get(number.parse::<usize>().ok()?)?,
        };
        drop(state);
        let name = name(layer.run, number);
        Some(self.pack(store, &name).and_then(|pack| {
            let content = pack.get(offset..).and_then(|rest| rest.get(..length));
            content.map(<[u8]>::to_vec).ok_or_else(|| BackupError::malformed(&name))
        }))
    }

    fn pack(&self, store: &Store, name: &str) -> Result<Arc<Vec<u8>>, BackupError> {
        let cached = {
            let cache = &mut self.state().cache;
            cache.iter().position(|(cached, _)| cached == name).and_then(|position| cache.remove(position))
        };
        let pack = match cached {
            Some((_, pack)) => pack,
            None => Arc::new(store.get(name)?),
        };
        let cache = &mut self.state().cache;
        while cache.iter().map(|(_, pack)| pack.len()).sum::<usize>() > CACHE_BYTES_MAX {
            cache.pop_front();
        }
        cache.push_back((name.to_owned(), Arc::clone(&pack)));
        Ok(pack)
    }
}

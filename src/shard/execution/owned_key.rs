//! Keys for work that outlives the request that named them.

use annulus_engine::{Key, keyed_hash};
use annulus_object::Database;
use smallvec::SmallVec;

use crate::node::slot;
use crate::shard::core::Core;

/// A key with its own copy of its name.
#[derive(Debug)]
pub(super) struct OwnedKey {
    pub(super) name: SmallVec<[u8; 40]>,
    pub(super) partition: u16,
    pub(super) hash: u128,
}

/// A derived one would copy the name byte by byte.
impl Clone for OwnedKey {
    fn clone(&self) -> Self {
        Self::of(&self.borrow())
    }
}

impl OwnedKey {
    pub(super) fn of(key: &Key<'_>) -> Self {
        Self { name: SmallVec::from_slice(key.bytes), partition: key.partition, hash: key.hash }
    }

    /// The key of a record that is not in the partition of its name's slot, such as a page.
    pub(super) fn in_partition(name: &[u8], partition: u16, hash_key: &[u8; 16]) -> Self {
        Self { name: SmallVec::from_slice(name), partition, hash: keyed_hash(hash_key, name) }
    }

    pub(super) fn borrow(&self) -> Key<'_> {
        Key { bytes: &self.name, partition: self.partition, hash: self.hash }
    }
}

/// The key with a stored name. It may be another core's.
pub(super) fn locate<'a>(name: &'a [u8], partitions: u32, hash_key: &[u8; 16]) -> Key<'a> {
    let partition = slot::partition(slot::of_key(Database::split(name).1), partitions);
    Key { bytes: name, partition, hash: keyed_hash(hash_key, name) }
}

pub(super) fn key_of<'a>(core: &Core, name: &'a [u8]) -> Key<'a> {
    locate(name, core.map.partitions(), &core.hash_key)
}

pub(super) fn owned_key(core: &Core, name: &[u8]) -> OwnedKey {
    OwnedKey::of(&key_of(core, name))
}

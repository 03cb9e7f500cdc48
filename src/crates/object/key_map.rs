//! Hash tables whose keys are the 128-bit keyed hashes of keys.
//!
//! Such a hash is uniform and clients cannot choose colliding keys, so hashing it again would only cost time. The
//! tables are deterministic: the same operations give the same iteration order.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A table indexed by [`crate::Key::hash`].
pub type KeyMap<V> = HashMap<u128, V, BuildPassThrough>;

/// Builds [`PassThrough`] hashers.
pub type BuildPassThrough = BuildHasherDefault<PassThrough>;

/// A hasher for keyed hashes only: its hash is the number that was written to it.
#[derive(Clone, Copy, Debug, Default)]
pub struct PassThrough(u64);

impl Hasher for PassThrough {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write_u128(&mut self, hash: u128) {
        // For the id of a hint, neither half alone is distinctive enough.
        self.0 = hash as u64 ^ (hash >> 64) as u64;
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only keyed hashes are hashed with this");
    }
}

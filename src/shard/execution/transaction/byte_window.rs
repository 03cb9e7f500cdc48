//! Bounds the bytes of the large values that a transaction writes at once. The protocol makes about seven copies of each, which
//! end with its round.

use std::collections::BTreeMap;

use crate::shard::core::Core;

/// A window is full at so many times the size from which a value is large, which makes 4 MiB.
const LARGE_VALUES_MAX: usize = 128;

/// The large writes in flight, by the hashes of their keys.
#[derive(Debug, Default)]
pub(super) struct ByteWindow {
    writes: BTreeMap<u128, usize>,
    bytes: usize,
}

impl ByteWindow {
    /// An empty window is never full, so a write of any size gets its turn.
    #[inline]
    pub(super) fn is_full(&self, core: &Core) -> bool {
        core.reservations.is_large(self.bytes / LARGE_VALUES_MAX)
    }

    #[inline]
    pub(super) fn add(&mut self, core: &Core, hash: u128, bytes: usize) {
        if core.reservations.is_large(bytes) {
            *self.writes.entry(hash).or_default() += bytes;
            self.bytes += bytes;
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, hash: u128) {
        if self.bytes > 0 {
            self.bytes -= self.writes.remove(&hash).unwrap_or(0);
        }
    }
}

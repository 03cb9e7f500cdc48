//! The changes that a full node refuses.

use annulus_object::{Fullness, value};

use super::draft::Change;

/// Whether a change needs no room, whichever limit is reached.
pub(crate) fn only_removes(change: &Change) -> bool {
    let Change::Set { value: new, .. } = change else { return true };
    change.collection_type().is_some() && (value::only_removes(new.bytes(&[])) || value::is_hidden(new.bytes(&[])))
}

/// Decides which changes of a key a full node refuses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GrowthLimit {
    pub(crate) fullness: Fullness,
    /// The key has no index entry, not even a tombstone's.
    pub(crate) is_new_key: bool,
    pub(crate) are_values_in_memory: bool,
    /// Hashes and sets stay packed at any size.
    pub(crate) merges: bool,
    pub(crate) packed_bytes_max: usize,
}

impl GrowthLimit {
    /// The engine's rule. With values on the disk, only a key or a page needs memory.
    pub(crate) fn refuses(&self, change: &Change) -> bool {
        let needs_memory = change.collection().map_or(change.is_of_tree(), |new| {
            let stays_packed = self.merges && new.of_type().is_mergeable();
            self.are_values_in_memory || !stays_packed && new.packed().len() > self.packed_bytes_max
        });
        !only_removes(change) && (self.fullness == Fullness::Disk || self.is_new_key || needs_memory)
    }
}

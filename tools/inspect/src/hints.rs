//! Hints: the writes that a core keeps for another node (see `engine/src/hints.rs`).
//!
//! Each core numbers its hint partitions after the cluster's, one for each target. So equal numbers on two cores are
//! unrelated. A delivery is not logged: a stored hint may have reached its target already.

use annulus_node_meta::{CoreMap, NODE_ID_BITS};

/// One core's hints for one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HintPartition {
    pub core: u16,
    pub number: u16,
}

/// The fields of the name that a hint's record has in place of its key's hash.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HintName {
    /// The partition of its key.
    pub home: u16,
    /// The node that it is kept for.
    pub target: u64,
}

impl HintName {
    pub(crate) fn of(name: u128) -> Self {
        Self { home: (name >> 56) as u16 & 0x3fff, target: name as u64 & ((1 << NODE_ID_BITS) - 1) }
    }

    /// A hint belongs to the core of its key's partition.
    pub(crate) fn belongs_to(self, core: u16, map: &CoreMap) -> bool {
        u32::from(self.home) < map.partitions() && map.core_of(self.home) == core
    }
}

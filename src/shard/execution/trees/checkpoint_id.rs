//! The name by which a checkpoint gets the results of its writes.

use annulus_object::value::tree::TreeId;

/// The checkpoints of one tree are next to each other in the order of ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard::execution) struct CheckpointId {
    tree: TreeId,
    serial: u64,
}

impl CheckpointId {
    pub(super) fn new(tree: TreeId, serial: u64) -> Self {
        Self { tree, serial }
    }

    pub(super) fn tree(self) -> TreeId {
        self.tree
    }
}

//! Bounds the memory of a core's running checkpoints. No reply waits for a checkpoint, so clients could start them faster
//! than they end.
//!
//! Beyond the budget, the pipelines of this core's clients wait. Other commands still arrive: from other cores and nodes, and
//! from clients that wait for each reply. So at twice the budget their writes start no checkpoint. The root then keeps its
//! redo log until `idle` has it written again.
//!
//! Invariant: the backlog comes free without any client's command.

use crate::shard::core::Core;
#[cfg(test)]
use crate::shard::execution::trees::Trees;

/// The budget is this share of a core's part of `memory-limit`.
const MEMORY_SHARE: u64 = 32;
/// It has at least so many bytes. That is more than the checkpoint of one busy tree usually takes.
const BUDGET_BYTES_MIN: usize = 6 << 20;

#[derive(Debug, Default)]
pub(in crate::shard::execution::trees) struct Backlog {
    /// The bytes of the pages of all running checkpoints.
    bytes: usize,
    budget_bytes: usize,
}

impl Backlog {
    pub(super) fn new(core: &Core) -> Self {
        let share = core.node.config.memory_limit_bytes / u64::from(core.map.cores()) / MEMORY_SHARE;
        Self { bytes: 0, budget_bytes: (share as usize).max(BUDGET_BYTES_MIN) }
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.bytes -= bytes;
    }

    /// Whether input should wait.
    #[inline]
    pub(in crate::shard::execution::trees) fn is_over_budget(&self) -> bool {
        self.bytes > self.budget_bytes
    }

    /// The bytes that may be added until it is full.
    pub(super) fn room_bytes(&self) -> usize {
        (2 * self.budget_bytes).saturating_sub(self.bytes)
    }

    /// Whether further checkpoints are postponed.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.room_bytes() == 0
    }
}

#[cfg(test)]
impl Trees {
    /// Lowers the budget, so that a few small trees fill it.
    pub(in crate::shard) fn limit_checkpoints(&mut self, budget_bytes: usize) {
        self.checkpoints.backlog.budget_bytes = budget_bytes;
    }
}

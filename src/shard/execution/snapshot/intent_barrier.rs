//! Delays a snapshot's cut until this core's earlier intents are resolved (rule TX27). A later snapshot of another node
//! would lack their commit entries, and a restore would roll them back.

use std::collections::BTreeSet;

use annulus_engine::Disk;
use annulus_object::mutation::{Mutation, mutated};

use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::folds::has_majority;

/// An intent that its coordinator has not replaced within this time gets a cleanup, and so on.
const SWEEP_US: u64 = 500_000;
/// More than the longest backoff of hinted handoff, which brings a cleanup that this replica has missed.
const TIMEOUT_US: u64 = 15_000_000;

pub(super) struct IntentBarrier {
    /// So many intents had arrived when the core first knew all of them.
    arrivals: Option<u64>,
    sweep_us: u64,
    deadline_us: u64,
}

impl IntentBarrier {
    pub(super) fn new(core: &Core) -> Self {
        Self { arrivals: None, sweep_us: core.now_us() + SWEEP_US, deadline_us: core.now_us() + TIMEOUT_US }
    }

    /// Once the wait is over, returns the partitions that may still have such intents.
    pub(super) fn poll<D: Disk>(&mut self, core: &Core, execution: &mut Execution<D>) -> Option<BTreeSet<u16>> {
        let is_late = core.now_us() >= self.deadline_us;
        if self.arrivals.is_none() && !execution.has_scanned_pinned() {
            return is_late.then(|| core.map.owned(core.number).flat_map(u16::try_from).collect());
        }
        let arrivals = *self.arrivals.get_or_insert(execution.observers.intents.arrivals);
        let keys = execution.keys_with_intents(if mutated(Mutation::SnapshotKeepsIntents) { 0 } else { arrivals });
        let partitions: BTreeSet<u16> = keys.iter().map(|key| key.borrow().partition).collect();
        if is_late || !partitions.iter().any(|partition| has_majority(core, *partition)) {
            return Some(partitions);
        }
        if core.now_us() >= self.sweep_us {
            self.sweep_us = core.now_us() + SWEEP_US;
            for key in &keys {
                execution.transactions.sweep_intent(&key.borrow());
            }
        }
        None
    }
}

//! A core's use of the node's `TransactionGate` (rule TX20), and the cleanup of its redo records (rule TX13).

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Disk, Engine};

use super::LocalCommits;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::transaction::Transactions;

/// Whether a FLUSHALL, a snapshot, a shutdown or the first join waits for the batches of a standalone node.
fn is_awaited(core: &Core) -> bool {
    core.node.transaction_gate.is_closed()
        || core.node.have_cores_drained()
        || core.node.view.newer_than(core.cluster.view.number).is_some_and(|view| !view.is_standalone())
}

impl LocalCommits {
    fn set_busy(&mut self, core: &Core, is_busy: bool) {
        match (std::mem::replace(&mut self.is_busy, is_busy), is_busy) {
            (false, true) => core.node.transaction_gate.enter(),
            (true, false) => core.node.transaction_gate.leave(),
            _ => {}
        }
    }

    /// Whether a batch may begin to lock its keys.
    pub(in crate::shard::execution::transaction) fn try_enter(&mut self, core: &Core) -> bool {
        if !core.cluster.is_standalone() || mutated(Mutation::BarrierWithoutDrain) {
            return true;
        }
        if is_awaited(core) {
            return false;
        }
        self.set_busy(core, true);
        !is_awaited(core)
    }
}

impl Transactions {
    /// Call it before messages leave, so that a participant is counted before its coordinator no longer is.
    pub(in crate::shard::execution::transaction) fn update_gate<D: Disk>(&mut self, core: &Core, engine: &Engine<D>) {
        let has_work = || self.batches.has_running() || engine.is_cleaning_redo();
        let is_busy = core.cluster.is_standalone() && has_work();
        self.local.set_busy(core, is_busy);
    }

    pub(in crate::shard::execution) fn tick_redo<D: Disk>(&mut self, engine: &mut Engine<D>) {
        if engine.has_redo() {
            engine.clean_up_redo();
            self.is_active = true;
        }
    }

    pub(super) fn hasten_redo_cleanup<D: Disk>(&mut self, core: &Core, engine: &mut Engine<D>) {
        if is_awaited(core) {
            self.tick_redo(engine);
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Whether no core runs a standalone batch, and each has the records of earlier ones in its own log, if its disk takes them.
    pub(in crate::shard) fn are_local_commits_drained(&self, core: &Core) -> bool {
        core.node.transaction_gate.is_empty() && !self.engine().is_cleaning_redo()
            || mutated(Mutation::BarrierWithoutDrain)
    }
}

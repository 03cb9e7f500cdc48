//! Reports a core's memory and iterations to [`peaks`], in builds for tests.

use annulus_engine::Disk;

use super::Shard;
use crate::node::telemetry::metrics::Family;
use crate::node::telemetry::peaks;

impl<D: Disk> Shard<D> {
    /// Runs for CONFIG RESETSTAT.
    pub(super) fn reset_peaks(&mut self) {
        // The figures of the last tick may include memory that is free by now.
        self.count_memory();
        peaks::reset(self.core.node.memory_budget.accounted_bytes());
    }

    /// Runs at the end of each event-loop iteration.
    pub(crate) fn note_peaks(&self) {
        if !peaks::is_measuring() {
            return;
        }
        // The budget learns of the engine's growth only at the next tick, but the engine applies the limit to it at once.
        let growth_bytes = self.execution.engine().memory_bytes().saturating_sub(self.core.reservations.stored_share);
        peaks::note_accounted(self.core.node.memory_budget.accounted_bytes() + growth_bytes);
        peaks::end_iteration(Family::ALL.iter().map(|family| self.core.counts.get(family.metric())).sum());
    }
}

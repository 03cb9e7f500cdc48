//! Notices a disk that hangs. Such a disk reports no error, so the node would otherwise look healthy.

use super::core::Core;
use crate::limits;
use crate::node::telemetry::metrics::AddedMetric;

/// The disk hangs when one write of the log has been in flight for 5 s. Ticks are counted, so a stall of the core is no hang.
const HANGING_TICKS: u128 = 5000 / limits::TICK.as_millis();

#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    /// The log write that was in flight at the last tick, and for how many ticks it has been.
    write: Option<u64>,
    ticks: u128,
}

impl DiskWatch {
    /// Takes the number of the log write that is in flight, and sets the core's metric.
    pub(super) fn tick(&mut self, core: &mut Core, write: Option<u64>) {
        self.ticks = if write.is_some() && write == self.write { self.ticks + 1 } else { 0 };
        self.write = write;
        let hangs = self.ticks >= HANGING_TICKS;
        if hangs == (core.counts.get(AddedMetric::DiskHangs) > 0) {
            return;
        }
        core.counts.set(AddedMetric::DiskHangs, hangs.into());
        let directory = core.node.config.data.display();
        if hangs {
            tracing::error!(core = core.number, %directory, "the disk hangs: a write has not ended for 5 s");
        } else {
            tracing::warn!(core = core.number, %directory, "the disk works again");
        }
    }
}

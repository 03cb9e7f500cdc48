//! Lends the memory of a core's read caches to commands that exceed their budgets. Such a command runs alone, and may take nearly
//! all of `memory-limit`. The caches are empty meanwhile, and reads go to the disk.

use annulus_engine::Disk;

use super::Execution;
use crate::commands::request_memory::VALUE_COPIES;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// A loan lasts for so long after a command has needed it. The checkpoint of that command's write needs the memory too.
const LOAN_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct CacheLoan {
    /// `None` while the caches have their memory.
    until_us: Option<u64>,
}

/// Begins or extends the loan, if the reservations of commands need it.
#[inline]
pub(in crate::shard) fn on_reservations<D: Disk>(core: &mut Core, execution: &mut Execution<D>) {
    lend_if_needed(core, execution, 0);
}

/// The same for a message to or from a replica. The write of another node has no reservation here, and neither has a checkpoint.
#[inline(always)]
pub(in crate::shard) fn on_message<D: Disk>(core: &mut Core, execution: &mut Execution<D>, message: &[u8]) {
    if core.reservations.is_large(message.len()) {
        lend_if_needed(core, execution, VALUE_COPIES * message.len());
    }
}

fn lend_if_needed<D: Disk>(core: &mut Core, execution: &mut Execution<D>, unreserved_bytes: usize) {
    if core.node.memory_budget.needs_cache_memory(unreserved_bytes)
        && execution.cache_loan.until_us.replace(core.now_us() + LOAN_US).is_none()
    {
        core.counts.add(Metric::CacheSuspensions, 1);
        execution.engine_mut().suspend_caches();
    }
}

pub(in crate::shard) fn end_if_due<D: Disk>(core: &Core, execution: &mut Execution<D>) {
    if execution.cache_loan.until_us.take_if(|until_us| *until_us <= core.now_us()).is_some() {
        execution.engine_mut().resume_caches();
    }
}

//! Lends the memory of a core's caches to commands that exceed their budgets. Such a command runs alone, and may take nearly all
//! of `memory-limit`. Meanwhile the caches of records are empty, and that of pages is small, so reads go to the disk.

use annulus_engine::{Disk, Engine};

use super::Execution;
use crate::commands::request_memory::VALUE_COPIES;
use crate::shard::core::Core;

/// A loan lasts for so long after a command has needed it. The checkpoint of that command's write needs the memory too.
const LOAN_US: u64 = 1_000_000;
/// The page cache keeps this share of its budget. Every command on a large collection needs some pages.
const KEPT_PAGES_SHARE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct CacheLoan {
    /// `None` while the caches have their memory.
    until_us: Option<u64>,
    /// The number of loans so far.
    count: u64,
    /// The bytes of the roots that this event-loop iteration has encoded.
    root_bytes: usize,
}

impl CacheLoan {
    /// The bytes that the pages of large collections may take now, of those that they usually get.
    pub(super) fn page_bytes_left(&self, usual_bytes: usize) -> usize {
        if self.until_us.is_some() { usual_bytes / KEPT_PAGES_SHARE } else { usual_bytes }
    }

    /// Notes a root that is about to be written. A short command can make a long one, and a transaction many at once.
    #[inline]
    pub(super) fn on_root<D: Disk>(&mut self, core: &Core, engine: &mut Engine<D>, bytes: usize) {
        self.root_bytes += bytes;
        self.on_write(core, engine, self.root_bytes);
    }

    #[inline(always)]
    fn on_write<D: Disk>(&mut self, core: &Core, engine: &mut Engine<D>, bytes: usize) {
        if core.reservations.is_large(bytes) {
            self.lend_if_needed(core, engine, VALUE_COPIES * bytes);
        }
    }

    fn lend_if_needed<D: Disk>(&mut self, core: &Core, engine: &mut Engine<D>, unreserved_bytes: usize) {
        if core.node.memory_budget.needs_cache_memory(unreserved_bytes)
            && self.until_us.replace(core.now_us() + LOAN_US).is_none()
        {
            self.count += 1;
            engine.suspend_caches();
        }
    }
}

/// Begins or extends the loan, if the reservations of commands need it. It runs after each event-loop iteration at the latest.
#[inline]
pub(in crate::shard) fn on_reservations<D: Disk>(core: &Core, execution: &mut Execution<D>) {
    let loan = &mut execution.trees.cache_loan;
    loan.root_bytes = 0;
    loan.lend_if_needed(core, execution.store.engine_mut(), 0);
}

/// The same for a message to or from a replica. The write of another node has no reservation here.
#[inline(always)]
pub(in crate::shard) fn on_message<D: Disk>(core: &Core, execution: &mut Execution<D>, message: &[u8]) {
    execution.trees.cache_loan.on_write(core, execution.store.engine_mut(), message.len());
}

/// Ends a loan that is over. Returns the number of loans so far.
pub(in crate::shard) fn on_tick<D: Disk>(core: &Core, execution: &mut Execution<D>) -> u64 {
    let loan = &mut execution.trees.cache_loan;
    if loan.until_us.take_if(|until_us| *until_us <= core.now_us()).is_some() {
        execution.store.engine_mut().resume_caches();
    }
    loan.count
}

//! One core's part of a FLUSHALL in a cluster: it pauses transactions, removes the values, and purges those that remain.

use annulus_cluster::data_plane::event::Event;
use annulus_engine::Disk;
use annulus_object::Clock;

use super::Execution;
use super::task::TaskKind;
use crate::shard::core::Core;

/// Maximum number of purges in flight per core.
const PURGES_MAX: usize = 512;

impl<D: Disk> Execution<D> {
    /// Pauses transactions during a FLUSHALL. Returns whether the acknowledgement has to wait for a batch.
    pub(in crate::shard) fn pause_for_flush(&mut self, core: &Core) -> bool {
        let Some(is_paused) = self.flush_pause.update(core) else { return false };
        self.transactions.pause(is_paused);
        is_paused && self.transactions.has_batches()
    }

    /// Starts recording rewrites, because a FLUSHALL has begun.
    pub(in crate::shard) fn on_flush_begun(&mut self, core: &Core) {
        self.observers.purge.on_flush_begun(core);
    }

    /// Whether this core has a key of a database other than 0, or has issued a ballot for one.
    pub(in crate::shard) fn has_databases(&mut self) -> bool {
        self.store.has_databases() || self.replication.shard().has_round_in_other_database()
    }

    /// Removes all values that were born up to a flush marker. Returns whether that is done; call it again until then.
    pub(in crate::shard) fn flush_to(&mut self, core: &Core, marker: Clock) -> bool {
        if self.observers.purge.on_marker(core, marker) {
            let was_full = self.engine().fullness().is_some();
            self.engine_mut().flush_to(marker);
            if was_full {
                // The tick reports the new room, so that the client's next write is not refused.
                self.tell(core, Event::Tick);
            }
        }
        self.continue_purge(core);
        !self.observers.purge.delays_reply(core, self.tasks.purges())
    }

    /// Begins the next purges.
    #[inline]
    pub(super) fn continue_purge(&mut self, core: &Core) {
        while !self.observers.purge.is_idle()
            && self.tasks.purges() < PURGES_MAX
            && let Some(key) = self.observers.purge.next_key(core)
        {
            self.tasks.propose_task(core, key.borrow(), TaskKind::Purge, None);
        }
    }
}

//! Passes the fate of a batch on to its writes, and watches the writes that are on the fast path.

use super::Requests;
use crate::base::ids::NodeId;
use crate::base::slab::Handle;
use crate::bugs;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::BatchAck;

/// A write on the fast path gets a timer when it is this close to being late: two ticks.
const TIMER_LEAD_US: u64 = 20_000;

impl Requests {
    /// Gives each write of a batch its replica's outcome.
    pub(crate) fn on_batch_ack(&mut self, context: &mut EventContext<'_>, id: Handle, from: NodeId, ack: BatchAck<'_>) {
        let mut writes = std::mem::take(&mut self.batched_writes);
        if !context.common.write_batches.end(id, from, &mut writes) {
            context.common.counters.late_replies += 1;
        } else if writes.len() == ack.count() {
            for (write, (outcome, mark)) in writes.iter().zip(ack.outcomes()) {
                self.on_outcome(context, write.put, (from, mark.unwrap_or(write.mark)), outcome);
            }
        } else {
            context.common.counters.bad_messages += 1;
        }
        writes.clear();
        self.batched_writes = writes;
    }

    /// Handles a batch that could not be sent to a live node.
    pub(super) fn on_batch_unsent(&mut self, context: &mut EventContext<'_>, id: Handle, node: NodeId) {
        let mut writes = Vec::new();
        context.common.write_batches.end(id, node, &mut writes);
        for write in writes {
            self.on_unsent(context, write.put, node);
        }
    }

    /// Sets the timers of the writes that will soon be late, and drops the batches that no write waits for. Call it at
    /// each tick. Nearly all writes end before, and so never need a timer.
    pub(crate) fn watch_writes(&mut self, context: &mut EventContext<'_>) {
        let soon_us = context.now.steady_us + TIMER_LEAD_US;
        let mut next = self.puts.first_from(0);
        while let Some(id) = next {
            let wake_us = self.puts.get(id).expect("it is in flight").wake_us;
            if wake_us <= soon_us && !self.put_timers.is_set(id.slot()) && !bugs::FAST_PATH_NEVER_LATE.is_on() {
                self.put_timers.set(id.slot(), wake_us);
            }
            next = self.puts.first_from(id.slot() + 1);
        }
        context.common.write_batches.prune(|put| self.puts.get(put).is_some());
    }
}

//! Shares the eviction horizons of a cache. A version at or below its partition's horizon is dead; the store chooses
//! horizons and evicts (`engine/src/eviction.rs`).
//!
//! A replica that has evicted a write no longer has the context that replaced the older value. Its horizon takes that
//! place: every message carries the sender's horizon of its partition, and the receiver adopts a higher one before it
//! handles the message. So a read that reaches a replica of the last write finds that write or its horizon, and the
//! executor hides the older value. Anti-entropy compares equal horizons, and does not bring evicted keys back.
//!
//! A partition may have no traffic, and a read with R = 1 asks no other replica. So a holder also announces a horizon
//! at the next tick after it rose. Every node repeats all its horizons periodically: an announcement may be lost, and a
//! fallback's horizon stands for the hints that it has evicted.
//!
//! Invariant: no message shows that a node lacks an evicted version without carrying a horizon that covers it.

use std::collections::BTreeMap;

use annulus_object::Clock;

use crate::base::ids::{NodeId, PartitionId, RequestId};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::Message;

/// The interval at which all horizons are announced again.
const REPEAT_US: u64 = 1_000_000;

/// A core's announcements of its eviction horizons.
#[derive(Debug, Default)]
pub(crate) struct HorizonAnnouncer {
    /// The last horizon announced, by partition.
    announced: Vec<Clock>,
    repeat_at_us: u64,
}

impl HorizonAnnouncer {
    /// Sends the horizons that are due to the holders of their partitions, in one message for each core.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        if !context.store.evicts() {
            return;
        }
        let repeats = context.now.steady_us >= self.repeat_at_us;
        if repeats {
            self.repeat_at_us = context.now.steady_us + REPEAT_US;
        }
        // A partition whose core is unknown gets a message of its own.
        let mut due: BTreeMap<(NodeId, Result<u16, PartitionId>), Vec<PartitionId>> = BTreeMap::new();
        let mut next = context.store.partition_from(0);
        while let Some(partition) = next.filter(|partition| context.routes.has(*partition)) {
            next = context.store.partition_from(partition + 1);
            let horizon = context.store.eviction_horizon(partition);
            self.announced.resize(self.announced.len().max(usize::from(partition) + 1), Clock::ZERO);
            let has_risen = std::mem::replace(&mut self.announced[usize::from(partition)], horizon) < horizon;
            if !(repeats && horizon > Clock::ZERO || has_risen && context.is_holder(partition)) {
                continue;
            }
            let holders = context.routes.owners(partition).iter().chain(context.routes.guests(partition));
            for &node in holders.filter(|node| **node != context.common.node && context.routes.is_up(**node)) {
                let core = context.routes.core_for_digests(node, partition).ok_or(partition);
                due.entry((node, core)).or_default().push(partition);
            }
        }
        for ((node, _), partitions) in due {
            let message = context.write_message(partitions[0], RequestId::NONE, &Message::EvictionHorizons);
            let message = context.append_horizons(message, partitions[1..].iter().copied());
            context.send(node, partitions[0], &message);
        }
    }
}

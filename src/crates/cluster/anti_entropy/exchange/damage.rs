//! Repair of damaged records from other replicas.
//!
//! The store keeps the versions of a record that it cannot read, so no Merkle tree shows the damage. This replica
//! therefore requests such keys by hash from another replica. The objects come back as repairs, and the store rewrites
//! them. Each pass asks the next replica, because one may be damaged too, or stale.
//!
//! Invariant: damaged files are discarded only by a complete replica of a partition that has other replicas.

use crate::base::ids::{PartitionId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::read_resolver::Nodes;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, HashList, Message, write_hash};

/// The interval between steps of a pass, and between checks of an undamaged store.
const STEP_US: u64 = 250_000;
/// The pause between passes: initial, and the maximum backoff while they repair nothing.
const PAUSE_US: (u64, u64) = (1_000_000, 30_000_000);
/// The most partitions per step.
const PARTITIONS_MAX: usize = 64;

/// Passes through the damaged partitions of a core.
#[derive(Debug, Default)]
pub(super) struct DamageRepair {
    /// The cursor of the pass.
    partition: u32,
    from: u128,
    passes: usize,
    /// Sums of the damaged partitions and keys of this pass and the last one. They are equal when nothing has changed.
    found: u128,
    found_before: u128,
    pause_us: u64,
    next_us: u64,
    hashes: Vec<u128>,
    wanted: Vec<u8>,
}

impl DamageRepair {
    /// Requests the next damaged keys, at most as many as one exchange message holds.
    pub(super) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        if context.now.steady_us < self.next_us {
            return;
        }
        self.next_us = context.now.steady_us + STEP_US;
        let mut room = context.common.limits.exchange_keys_per_message;
        for _ in 0..PARTITIONS_MAX {
            let from = PartitionId::try_from(self.partition).ok();
            let Some(partition) = from.and_then(|from| context.store.damaged_partition_from(from)) else {
                return self.end_pass(context);
            };
            let from = if u32::from(partition) == self.partition { self.from } else { 0 };
            self.hashes.clear();
            // The extra key is the cursor for the next step.
            context.store.damaged_keys(partition, from, room + 1, &mut self.hashes);
            let next = self.hashes.get(room).copied();
            self.hashes.truncate(room);
            room -= self.hashes.len();
            self.repair(context, partition);
            self.partition = u32::from(partition) + u32::from(next.is_none());
            self.from = next.unwrap_or(0);
            if room == 0 {
                return;
            }
        }
    }

    /// Requests the damaged keys of a partition, or discards its damaged files if no such keys remain.
    fn repair(&mut self, context: &mut EventContext<'_>, partition: PartitionId) {
        let found = self.hashes.iter().fold(u128::from(partition) + 1, |sum, hash| sum.wrapping_add(*hash));
        self.found = self.found.wrapping_add(found);
        let own = context.common.node;
        let mut others: Nodes =
            context.routes.owners(partition).iter().copied().filter(|owner| *owner != own).collect();
        if self.hashes.is_empty() {
            // Recovery may have lost records of these files. An operator may need the files until other replicas have
            // restored the data.
            let is_complete =
                context.is_complete_replica(partition, own) && !context.routes.standing(partition).is_part;
            if is_complete && !others.is_empty() || mutated(Mutation::DamageDiscardedEarly) {
                context.store.discard_damaged_files(partition);
            }
            return;
        }
        others.retain(|owner| context.routes.is_up(*owner));
        let Some(&peer) = others.get(self.passes % others.len().max(1)) else { return };
        self.wanted.clear();
        self.hashes.iter().for_each(|hash| write_hash(*hash, &mut self.wanted));
        let wanted = Message::Exchange(ExchangeMessage::Wanted(HashList::written(&self.wanted)));
        let message = context.write_message(partition, RequestId::NONE, &wanted);
        context.send(peer, partition, &message);
    }

    fn end_pass(&mut self, context: &EventContext<'_>) {
        let found = std::mem::take(&mut self.found);
        let is_stuck = found == std::mem::replace(&mut self.found_before, found);
        self.partition = 0;
        self.from = 0;
        if found != 0 {
            self.passes += 1;
            self.pause_us = if is_stuck { (2 * self.pause_us).min(PAUSE_US.1) } else { PAUSE_US.0 };
            self.next_us = context.now.steady_us + self.pause_us;
        }
    }
}

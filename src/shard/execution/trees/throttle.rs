//! Delays the checkpoints of a tree whose pages are overwritten before a snapshot has read them, as pre-copy migration
//! throttles a guest that dirties its memory too fast. Writes go on into the redo log, and wait only if that fills up.
//!
//! The snapshot's core repeats its request to all members every few milliseconds. No safety depends on it.

use std::collections::BTreeMap;

use super::checkpoint_id::CheckpointId;
use crate::shard::core::Core;

/// A request holds for this long.
const LEASE_US: u64 = 100_000;

#[derive(Debug)]
struct DelayedCheckpoint {
    id: CheckpointId,
    owner: u128,
    deadline_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The end of each lease, by the hash of the owner.
    leases: BTreeMap<u128, u64>,
    delayed: Vec<DelayedCheckpoint>,
}

impl Throttle {
    pub(super) fn on_request(&mut self, core: &Core, owner: u128) {
        self.leases.insert(owner, core.now_us() + LEASE_US);
    }

    pub(super) fn is_requested(&self, owner: u128) -> bool {
        self.leases.contains_key(&owner)
    }

    /// Delays a new checkpoint if that was asked for, and returns whether it does. A write that waits for the
    /// checkpoint keeps half of its time.
    pub(super) fn delay(&mut self, core: &Core, owner: u128, id: CheckpointId) -> bool {
        let is_requested = self.is_requested(owner);
        if is_requested {
            self.delayed.push(DelayedCheckpoint { id, owner, deadline_us: core.now_us() + core.timeout_us() / 2 });
        }
        is_requested
    }

    /// Takes the checkpoints whose lease or delay has ended.
    pub(super) fn take_due(&mut self, now_us: u64) -> Vec<CheckpointId> {
        self.leases.retain(|_, end_us| now_us < *end_us);
        let is_due = |it: &mut DelayedCheckpoint| it.deadline_us <= now_us || !self.leases.contains_key(&it.owner);
        self.delayed.extract_if(.., is_due).map(|checkpoint| checkpoint.id).collect()
    }
}

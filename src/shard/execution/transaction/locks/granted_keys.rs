//! The sum of the locks that an attempt of a batch was granted: the size and the age of its copies.

use std::collections::BTreeMap;

use annulus_object::{Clock, KeyMap};

use super::{AllowedUses, BatchMemory, Grant, LockKind};
use crate::commands::transaction::{KeyResult, LockedKey};
use crate::shard::core::Core;

/// The memory of a key includes a smaller value.
const LARGE_VALUE_BYTES: usize = 1024;

#[derive(Default)]
pub(in crate::shard::execution::transaction) struct GrantedKeys {
    first_expiry_ms: Option<u64>,
    last_read_ms: u64,
    highest: Clock,
    /// The memory of the large values that have no reservation of their own, and its sum.
    large_values: BTreeMap<u128, usize>,
    copied_bytes: usize,
    has_local_lock: bool,
    has_paxos_lock: bool,
    has_unleased_lock: bool,
    leases: usize,
    /// The keys that were read from this node's own copy.
    own_copies: KeyMap<AllowedUses>,
}

impl GrantedKeys {
    pub(in crate::shard::execution::transaction) fn add(
        &mut self,
        hash: u128,
        grant: Grant,
        memory: &BatchMemory,
    ) -> LockedKey {
        self.first_expiry_ms = self.first_expiry_ms.into_iter().chain(grant.expires_at_ms).min();
        self.last_read_ms = self.last_read_ms.max(grant.read_ms);
        self.highest = self.highest.max(grant.highest);
        if grant.bytes >= LARGE_VALUE_BYTES || grant.decompressed_bytes > 0 {
            let bytes = memory.unreserved_value_bytes(grant.bytes) + grant.decompressed_bytes;
            self.copied_bytes += bytes;
            self.copied_bytes -= self.large_values.insert(hash, bytes).unwrap_or(0);
        }
        self.has_local_lock |= grant.is_local;
        self.has_paxos_lock |= !grant.is_local;
        self.has_unleased_lock |= grant.kind != LockKind::Leased;
        self.leases += usize::from(grant.kind == LockKind::Leased);
        if grant.kind == LockKind::OwnCopy {
            self.own_copies.insert(hash, grant.uses);
        } else if self.has_own_copy() {
            self.own_copies.remove(&hash);
        }
        grant.key
    }

    pub(in crate::shard::execution::transaction) fn has_unleased_lock(&self) -> bool {
        self.has_unleased_lock
    }

    /// The number of leased locks that were granted.
    pub(in crate::shard::execution::transaction) fn leases(&self) -> usize {
        self.leases
    }

    pub(in crate::shard::execution::transaction) fn has_own_copy(&self) -> bool {
        !self.own_copies.is_empty()
    }

    /// Whether a key's lock allows what the batch has done with it.
    pub(in crate::shard::execution::transaction) fn allows(&self, result: &KeyResult) -> bool {
        self.own_copies.get(&result.hash).is_none_or(|uses| uses.include(result))
    }

    /// The highest clock of the versions that were read.
    pub(in crate::shard::execution::transaction) fn highest(&self) -> Clock {
        self.highest
    }

    pub(in crate::shard::execution::transaction) fn copied_bytes(&self) -> usize {
        self.copied_bytes
    }

    /// The last time at which no key has expired. No command may run later.
    pub(in crate::shard::execution::transaction) fn last_live_ms(&self) -> u64 {
        self.first_expiry_ms.map_or(u64::MAX, |expiry_ms| expiry_ms - 1)
    }

    /// Whether there is no instant at which all keys were as they were read.
    pub(in crate::shard::execution::transaction) fn has_expired_key(&self) -> bool {
        self.first_expiry_ms.is_some_and(|expiry_ms| expiry_ms <= self.last_read_ms)
    }

    /// Whether the node has joined a cluster during the attempt. Its cores learn of that one by one.
    pub(in crate::shard::execution::transaction) fn spans_join(&self, core: &Core) -> bool {
        if core.cluster.is_standalone() { self.has_paxos_lock } else { self.has_local_lock }
    }
}

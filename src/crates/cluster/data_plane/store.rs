//! The protocol's synchronous view of the local store: versions, hints, dots, Merkle trees and GC horizons.
//!
//! The engine serves all of it from memory; values are read with [`crate::data_plane::effect::Effect::Load`].
//!
//! Invariant: a result includes every write whose [`crate::data_plane::effect::Effect::Store`] was executed, durable or
//! not (rule S2).

#[cfg(test)]
pub(crate) mod example;

use std::ops::{Range, RangeInclusive};

use annulus_object::{Clock, Context, ContextView, Dot, Fullness};
use smallvec::SmallVec;

use crate::base::ids::{Home, NodeId, PartitionId};
use crate::data_plane::event::Key;

pub use crate::data_plane::versions::{Versions, VersionsView};

/// The nodes for which a key has hints.
pub type Targets = SmallVec<[NodeId; 4]>;

/// The name of a key in a list of hints, which is sorted by it. The store chooses it;
/// [`crate::data_plane::event::Event::Loaded`] supplies the key's hash if that differs.
pub type HintCursor = u128;

/// A Merkle tree has at most 2^16 leaves.
pub const LEAF_BITS_MAX: u32 = 16;

/// The synchronous operations of the local store.
///
/// Only optimisations have defaults, such as [`Store::object_at_once`] and [`Store::has_only`], and the methods of a
/// cache and of a full store, which describe one that never evicts or fills up. Every other method
/// guards data, so a store or a wrapper that omits one must not compile.
pub trait Store {
    /// Overwrites `versions` with the key's versions in `home`.
    fn versions(&self, home: Home, key: &Key<'_>, versions: &mut Versions);

    /// Appends the key's object in `home`, if any, provided that this needs no disk read. Otherwise appends nothing and
    /// returns false, and the caller uses [`crate::data_plane::effect::Effect::Load`]. A store may always return false.
    fn object_at_once(&mut self, _home: Home, _key: &Key<'_>, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// True only if this is the key's only sibling in the local replica, and the key has no hint. A store may always
    /// return false: the protocol then calls [`Store::versions`].
    fn has_only(&self, _key: &Key<'_>, _dot: Dot) -> bool {
        false
    }

    /// As [`Store::has_only`], and the key's whole context is below `clock`. A store may always return false.
    fn has_only_below(&self, _key: &Key<'_>, _dot: Dot, _clock: Clock) -> bool {
        false
    }

    /// As [`Store::has_only`], and `seen` includes the key's whole context. A store may always return false.
    fn has_only_within(&self, _key: &Key<'_>, _dot: Dot, _seen: &Context) -> bool {
        false
    }

    /// True only if the context covers every sibling of the key in the local replica. A store may always return false.
    fn is_covered_by(&self, _key: &Key<'_>, _context: ContextView<'_>) -> bool {
        false
    }

    /// Overwrites `targets` with the nodes for which the key has hints, ascending. Includes nodes that have left.
    fn hinted_for(&self, key: &Key<'_>, targets: &mut Targets);

    /// Assigns a dot above the clock, all earlier dots, and `above`. Returns `None` while this node must not assign
    /// dots (rule S1): at least from the moment that a failed write stops being visible until its
    /// [`crate::data_plane::event::Event::Stored`] was handled.
    fn stamp(&mut self, unix_ms: u64, above: Clock) -> Option<Dot>;

    /// Visits at most `max` hints for `target`, in name order from `from` on: the partition, name and newest dot of
    /// each. The key's bytes come with [`crate::data_plane::event::Event::Loaded`].
    fn hints(&self, target: NodeId, from: HintCursor, max: usize, visit: &mut dyn FnMut(PartitionId, u128, Dot));

    /// Visits every node that has hints here, ascending. Includes nodes that have left.
    fn hint_targets(&self, visit: &mut dyn FnMut(NodeId));

    /// The number of keys with a hint for `target`.
    fn hint_count(&self, target: NodeId) -> usize;

    /// This core's first partition at or after `from`, whether or not this node is a replica of it.
    fn partition_from(&self, from: PartitionId) -> Option<PartitionId>;

    /// The wall clock has reached this epoch of 2^`bits` Unix milliseconds. From now on the store tracks, for
    /// [`Store::root_at`], the changes of writes with dots in the two previous epochs, this one and the next. Free
    /// while the epoch stays the same.
    fn open_epoch(&mut self, epoch: u64, bits: u32);

    /// The Merkle root of the local replica of a partition at a cutoff epoch: without the changes of versions in open
    /// epochs after `cut`. Two stores with the same writes up to the cutoff have the same root, whenever those writes
    /// arrived.
    fn root_at(&self, partition: PartitionId, cut: u64) -> u128;

    /// The tree at a cutoff has 2^this leaves: at most [`LEAF_BITS_MAX`]. The nodes of each level cover equal ranges of
    /// the upper 64 bits of hashes.
    fn leaf_bits_at(&self, partition: PartitionId, cut: u64) -> u32;

    /// Appends the sums of some nodes of the level with 2^`bits` nodes. The tree at the cutoff must have that level.
    fn sums_at(&self, partition: PartitionId, cut: u64, bits: u32, nodes: Range<u32>, out: &mut Vec<u64>);

    /// Visits the local replica's versions, as the tree has them, of keys whose upper 64 hash bits are in a range, in
    /// hash order. Visits at most `max`, but never splits keys with the same upper 64 bits. `visit` gets the upper 72
    /// bits of the hash, padded with zeros, which name the key in a [`crate::data_plane::effect::Effect::Load`] without
    /// key bytes. Returns the upper 64 bits to continue at, `None` at the end of the range.
    fn visit_versions(
        &self,
        partition: PartitionId,
        hashes: RangeInclusive<u64>,
        max: usize,
        visit: &mut dyn FnMut(u128, &Versions),
    ) -> Option<u64>;

    /// The number of keys in the local replica of a partition, tombstones included; 0 if the store provides no records
    /// ([`crate::data_plane::effect::Effect::ReadRecords`]).
    fn key_count(&self, _partition: PartitionId) -> u64 {
        0
    }

    /// About the size of this replica's object of a key, without reading it; 0 if that is unknown.
    fn object_bytes(&self, _key: &Key<'_>) -> usize {
        0
    }

    /// Whether the local replica of a partition has any data.
    fn has_any(&self, partition: PartitionId) -> bool;

    /// Whether a partition has disk writes in flight that are in no tree yet.
    fn is_arriving(&self, partition: PartitionId) -> bool;

    /// Whether trees and [`Store::visit_versions`] show data of a partition that is not on the disk yet, and may be
    /// lost.
    fn is_at_risk(&self, partition: PartitionId) -> bool;

    /// Whether this replica has acknowledged a version of a partition, up to a clock, that its tree does not show yet
    /// (rule F9).
    fn has_unwritten(&self, partition: PartitionId, up_to: Clock) -> bool;

    /// Whether a catch-up of a partition could miss a part of a transaction that this node has run as a standalone one (rule
    /// TX13). The default suits a store without such transactions. A store that wraps another must forward the call.
    fn has_unsettled_transaction(&self, _partition: PartitionId) -> bool {
        false
    }

    /// The first partition at or behind `from` with damaged records or files. Trees and versions still show a damaged
    /// record.
    fn damaged_partition_from(&self, from: PartitionId) -> Option<PartitionId>;

    /// Appends at most `max` keys of a partition whose records are damaged, ascending from a hash on, as
    /// [`Store::visit_versions`] names them. Storing an object with the values of such a key repairs it.
    fn damaged_keys(&self, partition: PartitionId, from: u128, max: usize, out: &mut Vec<u128>);

    /// Whether the key's record in `home` is known to be damaged.
    fn is_damaged(&self, home: Home, key: &Key<'_>) -> bool;

    /// Lets the store replace the damaged files of a partition, unless a record of it still waits for its repair.
    fn discard_damaged_files(&mut self, partition: PartitionId);

    /// A majority of members' clocks have reached this time, in Unix milliseconds; 0 while unknown. The store purges
    /// versions whose purge time ([`annulus_object::Sibling::ends_at_ms`]) lies some way before it.
    fn settle(&mut self, unix_ms: u64);

    /// The GC horizon of a partition: a version with a dot up to it that is not here was replaced or deleted. Zero
    /// while unknown, and after each restart.
    fn floor(&self, partition: PartitionId) -> Clock;

    /// Raises the GC horizon of a partition: all its replicas agree up to there. Later dots are above it.
    fn raise_floor(&mut self, partition: PartitionId, floor: Clock);

    /// Removes tombstones up to a clock from a partition's Merkle tree, and stops reporting them. Returns whether there
    /// were any.
    fn leave_out(&mut self, partition: PartitionId, floor: Clock) -> bool;

    /// Discards a key's local versions up to another replica's GC horizon, unless they are in `left`, that replica's
    /// remaining versions. The key is named as in [`Store::visit_versions`].
    fn bury(&mut self, partition: PartitionId, hash: u128, floor: Clock, left: &Versions);

    /// Whether the store still reports tombstones or context entries that a GC horizon at this clock would purge.
    fn has_forgettable(&self, partition: PartitionId, floor: Clock) -> bool;

    /// The hint watermark: this core has no hint at or below this clock, and never will, even after a restart. It rises
    /// as long as it is polled. A replica still accepts older writes: see [`Store::has_unwritten`].
    fn low(&mut self) -> Clock;

    /// Whether a hint with this newest version is above every watermark that [`Store::low`] has returned or will return
    /// next.
    fn takes_hint(&self, newest: Dot) -> bool;

    /// The clock: at or above every dot assigned or merged, and every clock persisted by [`Store::keep_clock`], across
    /// restarts.
    fn clock(&self) -> Clock;

    /// Whether the clock will be at or above this one after any restart. If not,
    /// [`crate::data_plane::event::Event::ClockKept`] signals when to call again.
    fn keep_clock(&mut self, clock: Clock) -> bool;

    /// Whether a version is visible in `home`, but has yet to reach a write-ahead log whose writes are awaited. If so,
    /// [`crate::data_plane::event::Event::ClockKept`] signals when to call again.
    fn is_unsynced(&mut self, _home: Home, _key: &Key<'_>, _dot: Dot) -> bool {
        false
    }

    /// Whether the store accepts writes of values now. It may keep accepting deletes and merges from other nodes for
    /// longer.
    fn takes_writes(&self) -> bool;

    /// Whether [`Store::keep_clock`] can succeed. A full disk still takes promises, or no key could be deleted from it.
    fn takes_promises(&self) -> bool;

    /// The limit that the store has reached. It must still store a write whose token
    /// [is admitted](crate::base::ids::StoreToken::is_admitted).
    fn fullness(&self) -> Option<Fullness> {
        None
    }

    /// Whether the memory limit applies to the write of a value: its key is new, or its collection grows.
    fn needs_memory(&self, _key: &Key<'_>, _value: &[u8]) -> bool {
        false
    }

    /// Whether an acknowledged write of this key is on stable storage, and so counts for DW. False if the key's
    /// durability level guarantees less.
    fn is_stable(&self, key: &Key<'_>) -> bool;

    /// Whether the store is a cache, which evicts at its memory limit.
    fn evicts(&self) -> bool {
        false
    }

    /// The eviction horizon of a partition: a version at or below it is dead, and counts as stored when it arrives.
    /// Later dots are above it. Zero while nothing was evicted.
    fn eviction_horizon(&self, _partition: PartitionId) -> Clock {
        Clock::ZERO
    }

    /// Adopts another node's eviction horizon if it is higher, and evicts up to it.
    fn raise_eviction_horizon(&mut self, _partition: PartitionId, _horizon: Clock) {}

    /// Whether there is room for a hint that counts towards no quorum.
    fn takes_spare_hint(&self) -> bool {
        true
    }
}

impl dyn Store + '_ {
    /// A version at or below this clock that the store lacks was replaced, deleted or evicted.
    pub(crate) fn settled_to(&self, partition: PartitionId) -> Clock {
        self.floor(partition).max(self.eviction_horizon(partition))
    }
}

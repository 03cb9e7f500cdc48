//! What the protocol looks up in the local store without waiting: versions, hints, stamps.
//!
//! The engine answers all of it from memory; values are read with [`crate::data_plane::effect::Effect::Load`].
//!
//! Invariant: an answer includes every write whose [`crate::data_plane::effect::Effect::Store`] was carried out, durable or not (rule S2).

#[cfg(test)]
pub(crate) mod example;

use std::ops::{Range, RangeInclusive};

use annulus_object::{Clock, Dot};
use smallvec::SmallVec;

use crate::base::ids::{Home, NodeId, PartitionId};
use crate::data_plane::event::Key;

pub use crate::data_plane::versions::{Versions, VersionsView};

/// The nodes for which a key is kept.
pub type Targets = SmallVec<[NodeId; 4]>;

/// Name of a key in a list of hints, which are in the order of these: as the store likes, but where it is not the key's hash
/// [`crate::data_plane::event::Event::Loaded`] tells that.
pub type HintCursor = u128;

/// The most leaves of a hash tree: 2^16.
pub const LEAF_BITS_MAX: u32 = 16;

/// The local store, as far as it answers at once.
///
/// Only the three optimisations have defaults: [`Store::object_at_once`], [`Store::has_only`] and [`Store::key_count`]. Every
/// other method guards data, so a store or a wrapper that omits one must not compile.
pub trait Store {
    /// What this node has of a key there; overwrites `versions`.
    fn versions(&self, home: Home, key: &Key<'_>, versions: &mut Versions);

    /// Appends the object that this node has of a key there, if that takes no read of a disk; nothing where there is none. False
    /// where it has to be read with [`crate::data_plane::effect::Effect::Load`]: a store may always say so, and appends nothing then.
    fn object_at_once(&mut self, _home: Home, _key: &Key<'_>, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// True only if this node has just this sibling of a key as an owner, and no hint of the key. A store may always say false: the
    /// protocol then looks at [`Store::versions`].
    fn has_only(&self, _key: &Key<'_>, _dot: Dot) -> bool {
        false
    }

    /// The nodes for which this one keeps something of a key, ascending; overwrites `targets`. Includes nodes that have left.
    fn hinted_for(&self, key: &Key<'_>, targets: &mut Targets);

    /// A new dot above the clock, everything stamped before, and `above`; `None` while this node must not stamp (rule S1): at
    /// the latest from the moment at which a write that was carried out is not shown any more, because it has failed, until
    /// its [`crate::data_plane::event::Event::Stored`] was handled.
    fn stamp(&mut self, unix_ms: u64, above: Clock) -> Option<Dot>;

    /// Keys that are kept for `target`, by name, from the first one at or behind `from`, at most `max`: the partition, the name
    /// and the newest dot of each. Their bytes come with [`crate::data_plane::event::Event::Loaded`].
    fn hints(&self, target: NodeId, from: HintCursor, max: usize, visit: &mut dyn FnMut(PartitionId, u128, Dot));

    /// Every node for which something is kept, ascending; nodes that have left included.
    fn hint_targets(&self, visit: &mut dyn FnMut(NodeId));

    /// How many keys are kept for `target`.
    fn hint_count(&self, target: NodeId) -> usize;

    /// The first partition of this core's at or behind `from`, whether the ring names this node an owner of it or not.
    fn partition_from(&self, from: PartitionId) -> Option<PartitionId>;

    /// The wall clock has come to this epoch of 2^`bits` Unix milliseconds. From now on the store keeps in mind what writes
    /// stamped in the two epochs before, this one and the next have changed, for [`Store::root_at`]. Costs nothing while the
    /// epoch is the same.
    fn open_epoch(&mut self, epoch: u64, bits: u32);

    /// The root of the hash tree over what this node has of a partition as an owner, at a cut: without what versions of open
    /// epochs behind `cut` have changed. Two stores that have taken the same writes up to the cut, whenever these arrived, have
    /// the same root.
    fn root_at(&self, partition: PartitionId, cut: u64) -> u128;

    /// The tree at a cut has 2^this leaves: at most [`LEAF_BITS_MAX`]. Leaves, and the nodes of every level, are of equal ranges
    /// of the upper 64 bits of hashes.
    fn leaf_bits_at(&self, partition: PartitionId, cut: u64) -> u32;

    /// Appends the sums of some nodes of the level with 2^`bits` nodes, which the tree at the cut has.
    fn sums_at(&self, partition: PartitionId, cut: u64, bits: u32, nodes: Range<u32>, out: &mut Vec<u64>);

    /// Shows `visit` what this node has as an owner of keys whose hashes' upper 64 bits are in a range, as the tree has it, in
    /// the order of their hashes: at most `max`, but never only some of those with the same upper 64 bits. Told are the upper
    /// 72 bits of the hash, zeros follow: where [`crate::data_plane::effect::Effect::Load`] comes without the key's bytes, that names it.
    /// Returns the upper 64 bits to go on at, `None` at the end of the range.
    fn visit_versions(
        &self,
        partition: PartitionId,
        hashes: RangeInclusive<u64>,
        max: usize,
        visit: &mut dyn FnMut(u128, &Versions),
    ) -> Option<u64>;

    /// How many keys of a partition this node has as an owner, deleted ones included; 0 where the store gives no records
    /// ([`crate::data_plane::effect::Effect::ReadRecords`]).
    fn key_count(&self, _partition: PartitionId) -> u64 {
        0
    }

    /// Whether anything of a partition is here that this node has as an owner.
    fn has_any(&self, partition: PartitionId) -> bool;

    /// Whether something of a partition is on its way to the disk, and in no tree yet.
    fn is_arriving(&self, partition: PartitionId) -> bool;

    /// Whether trees and [`Store::visit_versions`] show something of a partition that is on its way to the disk, and may be lost.
    fn is_at_risk(&self, partition: PartitionId) -> bool;

    /// Whether this replica has acknowledged a version of a partition, up to a clock, that its tree does not show yet (rule F9).
    fn has_unwritten(&self, partition: PartitionId, up_to: Clock) -> bool;

    /// The first partition at or behind `from` with damaged records or files. Trees and versions still show a damaged record.
    fn damaged_partition_from(&self, from: PartitionId) -> Option<PartitionId>;

    /// Appends at most `max` keys of a partition whose records are damaged, ascending from a hash on, as [`Store::visit_versions`]
    /// names them. Storing an object with the values of such a key repairs it.
    fn damaged_keys(&self, partition: PartitionId, from: u128, max: usize, out: &mut Vec<u128>);

    /// Whether the record of a key there is known to be damaged.
    fn is_damaged(&self, home: Home, key: &Key<'_>) -> bool;

    /// Lets the store replace the damaged files of a partition, unless a record of it still waits for its repair.
    fn discard_damaged_files(&mut self, partition: PartitionId);

    /// The clocks of most members have come to this instant, in Unix milliseconds; 0 while that is not known. What has ended by that,
    /// some time ago, a store lets go of ([`annulus_object::Sibling::ends_at_ms`]).
    fn settle(&mut self, unix_ms: u64);

    /// The floor of a partition: what was stamped up to it and is not here was replaced or deleted. Zero while that is not known, and
    /// after each start.
    fn floor(&self, partition: PartitionId) -> Clock;

    /// Raises the floor of a partition: all its owners have the same up to there. Later stamps are above it.
    fn raise_floor(&mut self, partition: PartitionId, floor: Clock);

    /// Takes deletes up to a clock out of a partition's tree, and tells nobody of them any more. Whether there were any.
    fn leave_out(&mut self, partition: PartitionId, floor: Clock) -> bool;

    /// Another owner has told what is left of a key there, known by what [`Store::visit_versions`] tells of its hash. Whatever is here up
    /// to that one's floor, and not there, goes.
    fn bury(&mut self, partition: PartitionId, hash: u128, floor: Clock, left: &Versions);

    /// Whether others are told of something up to a clock that a floor there would make this store forget: of deletes, or in contexts.
    fn has_forgettable(&self, partition: PartitionId, floor: Clock) -> bool;

    /// This core has no hint at or below this clock, nor will it ever have one, over restarts too. It rises while it is asked for.
    /// An owner still takes older writes: see [`Store::has_unwritten`].
    fn low(&mut self) -> Clock;

    /// Whether a hint whose newest version is this is above all that [`Store::low`] has told, and will tell next.
    fn takes_hint(&self, newest: Dot) -> bool;

    /// The clock: at or above all that was stamped, or merged, or kept by [`Store::keep_clock`], before the last start too.
    fn clock(&self) -> Clock;

    /// Whether the clock will be at or above this one after every start. If not,
    /// [`crate::data_plane::event::Event::ClockKept`] says when to ask again.
    fn keep_clock(&mut self, clock: Clock) -> bool;

    /// Whether the store takes writes of values now; deletes and merges of others it may take longer.
    fn takes_writes(&self) -> bool;

    /// Whether [`Store::keep_clock`] can succeed. A full disk still takes promises, or no key could be deleted from it.
    fn takes_promises(&self) -> bool;

    /// Whether what this store confirms of a key is then on stable storage: what DW counts. Not so where the key's durability
    /// promises less.
    fn is_stable(&self, key: &Key<'_>) -> bool;
}

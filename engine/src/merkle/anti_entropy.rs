//! What an exchange with another owner looks up: a partition's tree at a cut, the versions of its keys in the order of their
//! hashes, and objects by what the index knows of their hash.
//!
//! All of it is of what is durable: what is still under way is compared when it has become so.
//!
//! Invariant: versions are told of exactly the keys that the tree is the sum of.

use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

use annulus_object::Clock;

use crate::Record;
use crate::config::Durability;
use crate::disk::Disk;
use crate::engine::Engine;
use crate::index::IndexHash;
use crate::index::versions::Versions;
use crate::merkle::MerkleTree;
use crate::merkle::epochs::{Epochs, TreeAtCutoff};
use crate::read::ObjectFound;
use crate::write::PendingWrite;

/// Bits of a key's hash that the index does not know.
const UNKNOWN_BITS: u32 = 56;

impl<D: Disk> Engine<D> {
    /// The clock has come to an epoch of 2^`bits` milliseconds (Unix time): from now on trees are kept for cuts of the last two
    /// epochs, this one and the next. Costs nothing while the epoch is the same; never called, no changes are kept.
    pub fn open_epoch(&mut self, epoch: u64, bits: u32) {
        self.keydir.trees.open(Epochs::new(epoch, bits));
    }

    /// The partitions that this core has, hints aside.
    pub fn partitions(&self) -> Range<u16> {
        self.partitions.owned()
    }

    fn tree_at(&self, partition: u16, cutoff: u64) -> TreeAtCutoff<'_> {
        TreeAtCutoff { tree: self.keydir.trees.tree(partition), deltas: self.keydir.trees.deltas(partition), cutoff }
    }

    /// The root of a partition's tree at a cut: the last epoch that counts.
    pub fn root_at(&self, partition: u16, cutoff: u64) -> u128 {
        self.tree_at(partition, cutoff).root()
    }

    /// Whether a partition has an acknowledged version up to a clock that is not on the disk yet, and so in no tree. Only interval
    /// durability acknowledges such versions.
    pub fn has_unwritten(&self, partition: u16, up_to: Clock) -> bool {
        let is_unwritten = |(hash, write): (u128, &PendingWrite)| {
            write.partition == partition && write.view().oldest_clock() <= up_to && {
                // An old sibling that is only written again must not hold back the GC horizon of a busy key's partition.
                let entry = self.keydir.index.get(partition, IndexHash::of(hash));
                let durable = entry.map(|entry| self.keydir.versions_of_entry(partition, &entry)).unwrap_or_default();
                write.view().siblings().any(|sibling| sibling.dot.clock <= up_to && !durable.has(sibling.dot))
            }
        };
        matches!(self.config.durability, Durability::Interval { .. }) && self.pending.iter().any(is_unwritten)
    }

    /// The tree at a cut has 2^this leaves: 6 to 16.
    pub fn leaf_bits_at(&self, partition: u16, cutoff: u64) -> u32 {
        self.tree_at(partition, cutoff).leaf_bits()
    }

    /// Appends the sums of some nodes of the level with 2^`bits` nodes, at most [`Engine::leaf_bits_at`] (asserted).
    pub fn sums_at(&self, partition: u16, cutoff: u64, bits: u32, nodes: Range<usize>, out: &mut Vec<u64>) {
        let tree = self.tree_at(partition, cutoff);
        out.extend(nodes.map(|node| tree.node(bits, node)));
    }

    /// Shows `visit` the keys of a partition, the upper 64 bits of whose hashes are in a range, in the order of their hashes:
    /// at most `max`, but never only some of those that share these bits. Of the hash the upper 72 bits are told, zeros follow.
    /// Returns the upper bits to go on at, `None` at the end.
    pub fn visit_versions(
        &self,
        partition: u16,
        hashes: RangeInclusive<u64>,
        max: usize,
        mut visit: impl FnMut(u128, &Versions),
    ) -> Option<u64> {
        let marker = self.flush_all.newest();
        let next = self.keydir.index.scan(partition, *hashes.start(), max, |entry| {
            if entry.hash.high > *hashes.end() || self.flush_all.hides(entry.clock) || entry.is_gone() {
                return;
            }
            let mut versions = self.keydir.versions_of_entry(partition, &entry);
            marker.into_iter().for_each(|marker| versions.apply_flush_all(marker));
            self.prune_context(partition, &mut versions);
            let hash = u128::from(entry.hash.high) << 64 | u128::from(entry.hash.low) << UNKNOWN_BITS;
            visit(hash, &versions);
        });
        next.filter(|next| next <= hashes.end())
    }

    /// Appends the bytes and the encoded object of a key of which the index's part of the hash is known, the upper 72 bits;
    /// `fetched` as for [`Engine::object_with`]. Gives what is durable.
    pub fn object_in_index(
        &mut self,
        partition: u16,
        hash: u128,
        fetched: Option<&Rc<Record>>,
        (key_out, object_out): (&mut Vec<u8>, &mut Vec<u8>),
    ) -> ObjectFound {
        let entry = self.keydir.index.get(partition, IndexHash::of(hash));
        let Some(entry) = entry.filter(|entry| !self.flush_all.hides(entry.clock) && !entry.is_gone()) else {
            return ObjectFound::Absent { after: None };
        };
        let mut versions = self.keydir.versions_of_entry(partition, &entry);
        self.flush_all.newest().into_iter().for_each(|marker| versions.apply_flush_all(marker));
        self.prune_context(partition, &mut versions);
        self.object_of_entry((partition, &entry), &versions, fetched, (key_out, object_out))
    }

    /// The tree of a partition.
    pub fn merkle_tree(&self, partition: u16) -> &MerkleTree {
        self.keydir.trees.tree(partition)
    }

    /// What [`Engine::merkle_tree`] must be equal to: built from the index.
    pub fn recount_merkle_tree(&self, partition: u16) -> MerkleTree {
        self.keydir.tree_from_index(partition)
    }
}

//! The lookups of an anti-entropy exchange with another replica: a partition's Merkle tree at a cutoff epoch, its keys'
//! versions in hash order, and objects by index hash.
//!
//! They see only durable data. A write in flight is compared once it is durable.
//!
//! Invariant: versions are reported for exactly the keys that the tree sums.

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

impl<D: Disk> Engine<D> {
    /// Sets the current epoch, of 2^`bits` milliseconds (Unix time). Trees are then available at cutoffs in the last
    /// two epochs, this one and the next. Repeating an epoch costs nothing. Until the first call, no deltas are kept.
    pub fn open_epoch(&mut self, epoch: u64, bits: u32) {
        self.keydir.trees.open(Epochs::new(epoch, bits));
    }

    /// This core's partitions, excluding those of hints.
    pub fn partitions(&self) -> Range<u16> {
        self.partitions.owned()
    }

    fn tree_at(&self, partition: u16, cutoff: u64) -> TreeAtCutoff<'_> {
        TreeAtCutoff { tree: self.keydir.trees.tree(partition), deltas: self.keydir.trees.deltas(partition), cutoff }
    }

    /// The root of a partition's tree at `cutoff`, the last epoch that is included.
    pub fn root_at(&self, partition: u16, cutoff: u64) -> u128 {
        self.tree_at(partition, cutoff).root()
    }

    /// Whether a partition has an acknowledged version up to a clock that is not on the disk yet, and so in no tree.
    /// Interval durability and redo records acknowledge such versions.
    pub fn has_unwritten(&self, partition: u16, up_to: Clock) -> bool {
        let is_unwritten = |(hash, write): (u128, &PendingWrite)| {
            write.partition == partition && write.view().oldest_clock() <= up_to && {
                // An old sibling that is only written again must not hold back the GC horizon of a busy key's
                // partition.
                let entry = self.keydir.index.get(partition, IndexHash::of(hash));
                let durable = entry.map(|entry| self.keydir.versions_of_entry(partition, &entry)).unwrap_or_default();
                write.view().siblings().any(|sibling| sibling.dot.clock <= up_to && !durable.has(sibling.dot))
            }
        };
        let has_acknowledged = matches!(self.config.durability, Durability::Interval { .. })
            || self.pending.acknowledged_early.into_iter().flatten().any(|commit| self.wal.is_open(commit))
            || self.redo.unstored_bytes > 0;
        has_acknowledged && self.pending.iter().any(is_unwritten)
    }

    /// The base-2 logarithm of the tree's leaf count at a cutoff epoch: 6 to 16.
    pub fn leaf_bits_at(&self, partition: u16, cutoff: u64) -> u32 {
        self.tree_at(partition, cutoff).leaf_bits()
    }

    /// Appends the sums of some nodes of the level with 2^`bits` nodes, at most [`Engine::leaf_bits_at`] (asserted).
    pub fn sums_at(&self, partition: u16, cutoff: u64, bits: u32, nodes: Range<usize>, out: &mut Vec<u64>) {
        let tree = self.tree_at(partition, cutoff);
        out.extend(nodes.map(|node| tree.node(bits, node)));
    }

    /// Calls `visit`, in hash order, for a partition's keys whose upper 64 hash bits are in `hashes`: at most `max`
    /// keys, except that keys which share these bits are never split. `visit` gets the upper 72 bits of each hash,
    /// followed by zeros. Returns the upper bits at which to continue, or `None` at the end.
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
            self.gc.prune_context(partition, &mut versions);
            visit(entry.hash.widen(), &versions);
        });
        next.filter(|next| next <= hashes.end())
    }

    /// Looks up a key by the upper 72 bits of its hash, and appends the key and its durable, encoded object to the
    /// outputs. `fetched` is as for [`Engine::object_with`].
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
        self.gc.prune_context(partition, &mut versions);
        self.object_of_entry((partition, &entry), &versions, fetched, (key_out, object_out))
    }

    /// The tree of a partition.
    pub fn merkle_tree(&self, partition: u16) -> &MerkleTree {
        self.keydir.trees.tree(partition)
    }

    /// Rebuilds a partition's tree from the index. The result must equal [`Engine::merkle_tree`].
    pub fn recount_merkle_tree(&self, partition: u16) -> MerkleTree {
        self.keydir.tree_from_index(partition)
    }
}

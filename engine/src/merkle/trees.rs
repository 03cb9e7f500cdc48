//! The Merkle trees of a core's partitions, kept in step with the index, and their deltas for recent epochs.
//!
//! A tree at a *cutoff epoch* is the tree minus the deltas of later epochs: see [`crate::merkle::epochs`].
//!
//! Invariant: once a store is open, a partition's tree is the sum over the siblings of its index entries, tombstones
//! included, and equals a tree rebuilt from the index.

use std::collections::BTreeMap;

use annulus_object::{Clock, Dot};
use smallvec::{SmallVec, smallvec};

use crate::base::prefetch::prefetch;
use crate::index::directory::KeyDirectory;
use crate::index::update::FieldsView;
use crate::index::{Entry, IndexHash};
use crate::merkle::epochs::{Deltas, Epochs};
use crate::merkle::{MerkleTree, item_of, leaves_for};
use crate::partitions::Partitions;

/// Entries added to a growing tree for each new key in its partition.
const FINER_ENTRIES: usize = 64;

/// A tree with more leaves, built incrementally so that no request waits for it. It replaces the partition's tree when
/// complete.
struct GrowingTree {
    /// The sum over the entries whose hashes begin below `until`.
    tree: MerkleTree,
    until: u64,
}

/// One tree for each partition of a core.
pub(crate) struct Trees {
    partitions: Partitions,
    trees: Vec<MerkleTree>,
    finer: BTreeMap<u16, GrowingTree>,
    /// Only for the core's own partitions, not for hints.
    deltas: Vec<Deltas>,
    /// `None` until anti-entropy opens an epoch.
    epochs: Option<Epochs>,
    /// False during recovery: the trees are built after all records are merged.
    follows: bool,
    bytes: usize,
}

impl Trees {
    /// Empty trees, which do not yet follow the index.
    pub(crate) fn new(partitions: &Partitions) -> Self {
        let trees = partitions.all().map(|_| MerkleTree::new()).collect();
        let deltas = partitions.owned().map(|_| Deltas::default()).collect();
        Self {
            partitions: partitions.clone(),
            trees,
            finer: BTreeMap::new(),
            deltas,
            epochs: None,
            follows: false,
            bytes: 0,
        }
    }

    /// Adds the tree of a new hint partition.
    pub(crate) fn add_hints(&mut self) {
        self.partitions.add_hints().expect("a hint partition number is free");
        self.trees.push(MerkleTree::new());
    }

    /// Bytes of memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.trees.len() * size_of::<MerkleTree>() + self.deltas.len() * size_of::<Deltas>()
    }

    pub(crate) fn tree(&self, partition: u16) -> &MerkleTree {
        &self.trees[self.partitions.slot(partition)]
    }

    /// Prefetches the memory that a write of a key changes: first the trees, then (`is_near`) their leaves.
    #[inline(always)]
    pub(crate) fn prefetch(&self, partition: u16, hash: IndexHash, is_near: bool) {
        let slot = self.partitions.slot(partition);
        let prefetch_tree = |tree: &MerkleTree| if is_near { tree.prefetch(hash) } else { prefetch(tree) };
        if let Some(tree) = self.trees.get(slot) {
            prefetch_tree(tree);
        }
        if let Some(delta) = self.deltas.get(slot).and_then(Deltas::latest) {
            prefetch_tree(delta);
        }
    }

    /// The deltas of recent epochs. The partition must be one of the core's own (asserted).
    pub(crate) fn deltas(&self, partition: u16) -> &Deltas {
        &self.deltas[self.partitions.slot(partition)]
    }

    /// Sets the current epoch, and drops the deltas of epochs that are no longer open.
    pub(crate) fn open(&mut self, epochs: Epochs) {
        if self.epochs == Some(epochs) {
            return;
        }
        let keeps = self.epochs.is_some_and(|before| before.are_as_long_as(epochs));
        self.epochs = Some(epochs);
        for deltas in &mut self.deltas {
            let before = deltas.bytes();
            deltas.retain(|epoch| keeps && epochs.are_open(epoch));
            self.bytes = self.bytes + deltas.bytes() - before;
        }
    }

    /// Applies `change` to a partition's tree, and to the delta of `clock`'s epoch if that is open.
    #[inline(always)]
    fn change(&mut self, partition: u16, hash: IndexHash, clock: Clock, change: impl Fn(&mut MerkleTree)) {
        if let Some(finer) = self.finer.get_mut(&partition).filter(|finer| hash.high < finer.until) {
            change(&mut finer.tree);
        }
        let slot = self.partitions.slot(partition);
        let tree = &mut self.trees[slot];
        let before = tree.bytes();
        change(tree);
        self.bytes = self.bytes + tree.bytes() - before;
        let (Some(epochs), Some(deltas)) = (self.epochs, self.deltas.get_mut(slot)) else { return };
        let epoch = epochs.of(clock);
        if epochs.are_open(epoch) {
            self.bytes += deltas.change(epoch, tree.leaf_count(), change);
        }
    }

    /// Replaces siblings of a key. An added sibling belongs to its own epoch, so that replicas agree at each cutoff
    /// whether they received the siblings together or one by one. Removals belong to the epoch of the newest added
    /// sibling, or else of the newest removed one, so that a version that came and went leaves no trace at any cutoff.
    fn replace(&mut self, partition: u16, hash: IndexHash, new: &[Dot], old: &[Dot]) {
        let added = || new.iter().filter(|dot| !old.contains(dot));
        let removed = || old.iter().filter(|dot| !new.contains(dot));
        added().for_each(|dot| self.change(partition, hash, dot.clock, |tree| tree.add(hash, *dot)));
        if let Some(last) = removed().max() {
            let at = added().max().unwrap_or(last).clock;
            self.change(partition, hash, at, |tree| removed().for_each(|dot| tree.remove(hash, *dot)));
        }
    }

    /// Installs a tree of the same items with another leaf count. The deltas are kept; where they have fewer leaves
    /// than the tree, they limit its resolution at their cutoffs.
    fn refit(&mut self, partition: u16, tree: MerkleTree) {
        self.take_finer(partition);
        let slot = self.partitions.slot(partition);
        let (leaves, before) = (tree.leaf_count(), self.trees[slot].bytes());
        self.bytes = self.bytes + tree.bytes() - before;
        self.trees[slot] = tree;
        if let Some(deltas) = self.deltas.get_mut(slot) {
            let before = deltas.bytes();
            deltas.coarsen(leaves);
            self.bytes = self.bytes + deltas.bytes() - before;
        }
    }

    fn take_finer(&mut self, partition: u16) -> Option<GrowingTree> {
        self.finer.remove(&partition).inspect(|finer| self.bytes -= finer.tree.bytes())
    }

    /// Drops a partition's deltas.
    fn drop_deltas(&mut self, partition: u16) {
        if let Some(deltas) = self.deltas.get_mut(self.partitions.slot(partition)) {
            self.bytes -= deltas.bytes();
            *deltas = Deltas::default();
        }
    }
}

impl KeyDirectory {
    /// The dots of an entry's siblings.
    fn dots_of(&self, partition: u16, entry: &Entry) -> SmallVec<[Dot; 2]> {
        if entry.is_gone() {
            return SmallVec::new();
        }
        if entry.has_siblings() {
            let extra = self.side.get(partition, entry.hash);
            return extra
                .map_or_else(SmallVec::new, |extra| extra.siblings.iter().map(|version| version.dot).collect());
        }
        smallvec![Dot::new(entry.clock, self.version_of(partition, entry).0)]
    }

    /// Builds a partition's tree from its index entries.
    pub(crate) fn tree_from_index(&self, partition: u16) -> MerkleTree {
        let mut tree = MerkleTree::build(leaves_for(self.index.len_in(partition)), []);
        self.add_entries(&mut tree, partition, 0, usize::MAX);
        tree
    }

    /// Adds the entries that [`crate::index::Index::scan`] finds to a tree. Returns the cursor to continue at.
    fn add_entries(&self, tree: &mut MerkleTree, partition: u16, from: u64, most: usize) -> Option<u64> {
        self.index.scan(partition, from, most, |entry| {
            self.dots_of(partition, &entry).into_iter().for_each(|dot| tree.add(entry.hash, dot));
        })
    }

    /// Builds all trees; from now on they follow the index.
    pub(crate) fn build_trees(&mut self) {
        self.trees.follows = true;
        self.trees.partitions.all().for_each(|partition| self.rebuild_tree(partition));
    }

    /// Rebuilds a partition's tree after many of its entries were removed.
    pub(crate) fn rebuild_tree(&mut self, partition: u16) {
        if !self.trees.follows {
            return;
        }
        self.trees.drop_deltas(partition);
        self.trees.refit(partition, self.tree_from_index(partition));
    }

    /// Adds a newly indexed version of a key to the tree, replacing `old` if given.
    #[inline(always)]
    pub(crate) fn tree_insert(&mut self, partition: u16, hash: IndexHash, new: Dot, old: Option<Dot>) {
        if !self.trees.follows || old == Some(new) {
            return;
        }
        let mut difference = item_of(hash, new);
        if let Some(old) = old {
            difference = difference.minus(item_of(hash, old));
        }
        self.trees.change(
            partition,
            hash,
            new.clock,
            #[inline(always)]
            |tree| tree.change(hash, difference, u64::wrapping_add),
        );
    }

    /// Like [`KeyDirectory::tree_insert`], where either state may have any number of siblings. Call it while the side
    /// table still has the old entry's row.
    pub(crate) fn tree_insert_siblings(&mut self, partition: u16, new: &FieldsView<'_>, old: Option<Entry>) {
        if !self.trees.follows {
            return;
        }
        let hash = IndexHash::of(new.hash);
        let old_dots = old.map(|old| self.dots_of(partition, &old)).unwrap_or_default();
        let new_dots: SmallVec<[Dot; 2]> = new.dots().collect();
        self.trees.replace(partition, hash, &new_dots, &old_dots);
    }

    /// Removes an entry's versions from the tree. Call it while the side table still has the entry's row.
    pub(crate) fn tree_remove(&mut self, partition: u16, entry: &Entry) {
        if !self.trees.follows {
            return;
        }
        let dots = self.dots_of(partition, entry);
        self.trees.replace(partition, entry.hash, &[], &dots);
        self.shrink_tree(partition);
    }

    /// Removes versions of a key from the tree, each in the epoch of the clock paired with it.
    pub(crate) fn tree_remove_at(
        &mut self,
        partition: u16,
        hash: IndexHash,
        purged: impl Iterator<Item = (Dot, Clock)>,
    ) {
        if !self.trees.follows {
            return;
        }
        purged.for_each(|(dot, from)| self.trees.change(partition, hash, from, |tree| tree.remove(hash, dot)));
        self.shrink_tree(partition);
    }

    fn shrink_tree(&mut self, partition: u16) {
        let tree = self.trees.tree(partition);
        if let Some(fewer) =
            tree.wants_leaves(self.index.len_in(partition)).filter(|leaves| *leaves < tree.leaf_count())
        {
            let mut tree = tree.clone();
            tree.coarsen(fewer);
            self.trees.refit(partition, tree);
        }
    }

    /// Continues building a finer tree if the partition's has too few leaves. Call it once a new key is in the index
    /// and the side table.
    pub(crate) fn grow_tree(&mut self, partition: u16) {
        let tree = self.trees.tree(partition);
        let wanted = tree.wants_leaves(self.index.len_in(partition));
        let Some(more) = wanted.filter(|leaves| self.trees.follows && *leaves > tree.leaf_count()) else { return };
        let begin = || GrowingTree { tree: MerkleTree::build(more, []), until: 0 };
        let GrowingTree { mut tree, until } = self.trees.take_finer(partition).unwrap_or_else(begin);
        if let Some(until) = self.add_entries(&mut tree, partition, until, FINER_ENTRIES) {
            self.trees.bytes += tree.bytes();
            self.trees.finer.insert(partition, GrowingTree { tree, until });
        } else {
            debug_assert_eq!(tree.root(), self.trees.tree(partition).root(), "both trees have the same versions");
            self.trees.refit(partition, tree);
        }
    }
}

#[cfg(test)]
mod tests;

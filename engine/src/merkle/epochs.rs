//! Per-epoch deltas of a partition's Merkle tree, so that two replicas can compare at a cutoff epoch that both have
//! reached.
//!
//! An *epoch* is a span of 2^bits milliseconds of the dots' clocks; the *cutoff* is the last epoch included. Two
//! replicas under load never have the same tree at the same moment. But at a cutoff that lags the clock by an epoch or
//! two, both have every earlier write, and later writes are subtracted:
//!
//! ```text
//! tree at cutoff c = tree − deltas of open epochs above c
//! open epochs      = the previous two │ the current one │ the next one, for clocks that are slightly ahead
//! ```
//!
//! A change belongs to the epoch of the newest version that it adds, whenever it arrives. A change in an epoch that is
//! not open is included at every cutoff: late writes must be seen, and so must writes with an implausible clock.
//!
//! The result is approximate. If one replica applied two writes of a key in turn and another only the second, they
//! differ at the cutoffs between the two. And a restart loses the deltas. Both cases look like differences for a few
//! epochs, and cost a comparison of some keys.
//!
//! Invariant: a delta has as many leaves as its partition's tree, or fewer.

use annulus_object::Clock;

use crate::merkle::MerkleTree;

/// Past epochs whose deltas are kept.
const EPOCHS_BEHIND: u64 = 2;
/// Future epochs whose deltas are kept.
const EPOCHS_AHEAD: u64 = 1;

/// The current epoch and the epoch length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Epochs {
    now: u64,
    bits: u32,
}

impl Epochs {
    /// Epochs of 2^`bits` milliseconds, `bits` below 32 (asserted), of which `now` is the current one.
    pub(crate) fn new(now: u64, bits: u32) -> Self {
        assert!(bits < 32, "an epoch is short");
        Self { now, bits }
    }

    /// The epoch of a dot's clock.
    #[inline]
    pub(crate) fn of(self, clock: Clock) -> u64 {
        clock.unix_ms() >> self.bits
    }

    /// Whether changes of an epoch are kept.
    #[inline]
    pub(crate) fn are_open(self, epoch: u64) -> bool {
        epoch + EPOCHS_BEHIND >= self.now && epoch <= self.now + EPOCHS_AHEAD
    }

    /// Whether both have the same epoch length, so that their epoch numbers are comparable.
    pub(crate) fn are_as_long_as(self, other: Epochs) -> bool {
        self.bits == other.bits
    }
}

/// The changes that open epochs made to one tree, each summed as a tree of its own.
#[derive(Debug, Default)]
pub(crate) struct Deltas {
    open: Vec<(u64, MerkleTree)>,
}

impl Deltas {
    /// Changes an epoch's delta, which is created with `leaf_count` leaves if it is missing. Returns the bytes allocated.
    #[inline(always)]
    pub(crate) fn change(&mut self, epoch: u64, leaf_count: usize, change: impl Fn(&mut MerkleTree)) -> usize {
        if let Some((_, delta)) = self.open.iter_mut().rfind(|(open, _)| *open == epoch) {
            let before = delta.bytes();
            change(delta);
            return delta.bytes() - before;
        }
        let (before, mut delta) = (self.bytes(), MerkleTree::build(leaf_count, []));
        change(&mut delta);
        self.open.push((epoch, delta));
        self.bytes() - before
    }

    /// The most recently created delta.
    #[inline]
    pub(crate) fn latest(&self) -> Option<&MerkleTree> {
        self.open.last().map(|(_, delta)| delta)
    }

    /// Drops the deltas of epochs that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.open.retain(|(epoch, _)| keep(*epoch));
        if self.open.is_empty() {
            self.open = Vec::new();
        }
    }

    /// Folds the deltas that have more leaves than `leaf_count`.
    pub(crate) fn coarsen(&mut self, leaf_count: usize) {
        let finer = self.open.iter_mut().filter(|(_, delta)| delta.leaf_count() > leaf_count);
        finer.for_each(|(_, delta)| delta.coarsen(leaf_count));
    }

    /// Bytes of memory.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        let deltas: usize = self.open.iter().map(|(_, delta)| delta.bytes()).sum();
        deltas + self.open.capacity() * size_of::<(u64, MerkleTree)>()
    }

    /// The deltas that a cutoff excludes.
    fn above(&self, cutoff: u64) -> impl Iterator<Item = &MerkleTree> {
        self.open.iter().filter(move |(epoch, _)| *epoch > cutoff).map(|(_, delta)| delta)
    }
}

/// A view of a tree at a cutoff epoch.
pub(crate) struct TreeAtCutoff<'a> {
    pub(crate) tree: &'a MerkleTree,
    pub(crate) deltas: &'a Deltas,
    pub(crate) cutoff: u64,
}

impl TreeAtCutoff<'_> {
    /// The [`MerkleTree::root`] without the deltas above the cutoff.
    pub(crate) fn root(&self) -> u128 {
        // Each half is a separate sum.
        let halves = |root: u128| [(root >> 64) as u64, root as u64];
        let mut sums = halves(self.tree.root());
        for delta in self.deltas.above(self.cutoff) {
            for (sum, less) in sums.iter_mut().zip(halves(delta.root())) {
                *sum = sum.wrapping_sub(less);
            }
        }
        u128::from(sums[0]) << 64 | u128::from(sums[1])
    }

    /// The bits of the finest level that the tree and all subtracted deltas have.
    pub(crate) fn leaf_bits(&self) -> u32 {
        let trees = self.deltas.above(self.cutoff).chain(std::iter::once(self.tree));
        trees.map(|tree| tree.leaf_count().ilog2()).min().expect("there is a tree")
    }

    /// The [`MerkleTree::node`] without the deltas above the cutoff.
    pub(crate) fn node(&self, bits: u32, node: usize) -> u64 {
        let less = self.deltas.above(self.cutoff).map(|delta| delta.node(bits, node));
        less.fold(self.tree.node(bits, node), u64::wrapping_sub)
    }
}

//! Tracks which nodes have a write on stable storage, and which writes destroying a disk would lose.
//!
//! Invariant: a set bit means that the node durably holds the write or a successor. It is cleared only when that copy
//! is handed off or destroyed.

use annulus_cluster::base::ids::Home;

use super::{KeyIndex, Model, Outcome, Write, WriteIndex};
use crate::bits::Bits;

/// A set of nodes, one bit per index in the world.
pub(crate) type Nodes = u64;

/// The nodes that have a write durably.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Copies {
    /// Have it as replicas.
    pub owned: Nodes,
    /// Have it as a hint.
    pub hinted: Nodes,
    /// Had it on a disk that is gone.
    pub wiped: Nodes,
    /// Those of `wiped` that kept running for a while on a disk with flipped bits.
    pub rotten: Nodes,
    /// Had it as replicas, and have handed off the partition.
    pub given_up: Nodes,
}

impl Copies {
    /// The nodes that have it as replicas or as a hint.
    #[must_use]
    pub fn any(self) -> Nodes {
        self.owned | self.hinted
    }

    /// Whether, despite lost disks, a read quorum of `n` replicas still returns a write that `kept` replicas had.
    ///
    /// With one disk lost, its node does not count until it was found equal to enough others that every majority, less
    /// itself, includes one of them (rule S11). Nothing is guaranteed if several are lost, or if a majority never had
    /// the write. A disk with bit rot is not known to be lost, so its node still counts.
    #[must_use]
    pub fn are_told_of(self, kept: u8, n: u8) -> bool {
        let is_made_good = self.wiped.is_power_of_two() && self.rotten == 0 && kept > n / 2;
        self.wiped == 0 || is_made_good
    }
}

impl Model {
    /// Records that a node durably covers these writes.
    pub fn note_durable(&mut self, node: usize, home: Home, key: KeyIndex, writes: &Bits) {
        for index in writes.iter() {
            let copies = &mut self.write_mut(key, index).copies;
            match home {
                Home::Owned(_) => copies.owned |= 1 << node,
                Home::Hinted { .. } => copies.hinted |= 1 << node,
            }
        }
    }

    /// Records that a node's remaining hints of the key cover only `left`.
    pub fn note_forgotten(&mut self, node: usize, key: KeyIndex, left: &Bits) {
        let count = self.key(key).count();
        for index in (0..count).filter(|index| !left.has(*index)) {
            self.write_mut(key, index).copies.hinted &= !(1 << node);
        }
    }

    /// Finds a write that would be lost with a node's disk: one that may have been acknowledged and that no other
    /// replica has. Hints on other nodes do not count, because one that this node has acknowledged may be dropped at
    /// any moment. Copies on `doubtful` nodes do not count either.
    #[must_use]
    pub fn only_on(&self, node: usize, doubtful: Nodes) -> Option<(KeyIndex, WriteIndex)> {
        let bit: Nodes = 1 << node;
        (0..).zip(self.keys()).find_map(|(key, model)| {
            let is_last = |index: &WriteIndex| {
                let write = model.write(*index);
                let is_refused = write.op.is_some_and(|op| is_refused(self.op(op).outcome));
                write.copies.any() & bit != 0 && write.copies.owned & !(bit | doubtful) == 0 && !is_refused
            };
            // A tombstone or expired write is needed while it alone prevents a resurrection.
            let is_elsewhere = |write: &Write| write.copies.owned & !(bit | doubtful) != 0;
            let is_hidden = |old: WriteIndex| model.all().any(|(_, new)| new.seen.must.has(old) && is_elsewhere(new));
            let hides = |index: WriteIndex| {
                model.write(index).seen.must.iter().any(|old| !self.is_over(key, old) && !is_hidden(old))
            };
            let is_needed = |index: &WriteIndex| is_last(index) && (!self.is_over(key, *index) || hides(*index));
            (0..model.count()).find(is_needed).map(|index| (key, index))
        })
    }

    /// Records bit rot on the disk of a node that keeps running: no data on it counts as a copy any more.
    pub fn note_rotten(&mut self, node: usize) {
        let bit: Nodes = 1 << node;
        for write in self.keys.iter_mut().flat_map(|key| &mut key.writes) {
            write.copies.rotten |= write.copies.any() & bit;
        }
        self.note_wiped(node);
    }

    /// Records the loss of a node's disk.
    pub fn note_wiped(&mut self, node: usize) {
        let bit: Nodes = 1 << node;
        for write in self.keys.iter_mut().flat_map(|key| &mut key.writes) {
            let copies = &mut write.copies;
            if copies.any() & bit != 0 {
                copies.wiped |= bit;
            }
            copies.owned &= !bit;
            copies.hinted &= !bit;
        }
    }
}

/// Whether the reply guaranteed that the operation had no effect.
#[must_use]
pub(crate) fn is_refused(outcome: Outcome) -> bool {
    use annulus_cluster::data_plane::effect::Failure;
    matches!(outcome, Outcome::Failed(failure) if failure != Failure::InDoubt)
}

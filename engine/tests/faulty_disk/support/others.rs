//! A node among others: it takes in what they have stamped, and time passes for all of them.

use annulus_engine::disk::memory::MemoryDisk;
use annulus_engine::{Durability, Limits, Merge};
use annulus_object::{Object, ObjectView};

use super::objects::encoded;
use super::{Node, partition_of};

/// An instant has passed everywhere so long after the clocks came to it.
pub(crate) const AFTER_MS: u64 = 10_000;

impl Node {
    /// One core that is not alone.
    pub(crate) fn among_others(durability: Durability, limits: Limits) -> Node {
        let mut node = Node::closed(MemoryDisk::new(5), durability);
        (node.is_alone, node.limits) = (false, limits);
        node.open(1, None).unwrap();
        node
    }

    /// Merges what another node sends, of which no stored value is needed. Whether anything was written.
    pub(crate) fn take(&mut self, key: &[u8], object: &Object) -> bool {
        let (bytes, now_ms) = (encoded(object), self.now_ms);
        let key = self.cores[0].key(key, partition_of(key));
        match self.cores[0].merge(&key, &ObjectView::check(&bytes).unwrap(), now_ms).unwrap() {
            Merge::Done(merged) => merged.changed,
            Merge::NeedsRead { .. } => panic!("no value that is there is needed"),
        }
    }

    /// The clocks of all members come to an instant, and the engine looks after itself.
    pub(crate) fn pass(&mut self, by_ms: u64) {
        self.now_ms += by_ms;
        let now_ms = self.now_ms;
        self.cores[0].settle(now_ms);
        // What is due is done a bounded amount at a time.
        (0..8).for_each(|_| self.tick());
        self.settle_all();
    }

    /// The sum over all trees.
    pub(crate) fn roots(&self) -> u128 {
        let roots = self.cores[0].partitions().map(|partition| self.cores[0].merkle_tree(partition).root());
        roots.fold(0, u128::wrapping_add)
    }
}

//! The Merkle tree walk of one exchange: the subtrees that remain to be compared.
//!
//! The walk descends into differing nodes in hash order, down to the deepest level that both sides have. Adjacent
//! differing leaves form one key range, which is compared message by message. Across data centres a round trip costs
//! more than the keys of one message, so a range also spans equal leaves.
//!
//! Invariant: the pending nodes are disjoint, in ascending order, and at most three levels of [`NODES_MAX`] times 64.

use std::ops::RangeInclusive;

use annulus_object::Clock;

use super::answers::nodes_below;
use super::cut_in_use;
use crate::base::ids::{NodeId, PartitionId};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, KeyList, NodeList, STEP_BITS, write_nodes};
use crate::data_plane::store::{LEAF_BITS_MAX, Store, Versions};

/// The most nodes whose children's sums one message requests.
const NODES_MAX: usize = 8;

/// A node of the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Node {
    bits: u32,
    number: u32,
}

/// The next request.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Next {
    /// The sums of a level below the nodes in `asked`.
    Sums { parent_bits: u32, bits: u32 },
    /// The keys of a range.
    Keys(RangeInclusive<u64>),
    /// None: the comparison is complete.
    End,
}

/// One exchange.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The peer replica.
    pub(super) peer: Option<NodeId>,
    pub(super) partition: PartitionId,
    pub(super) cut: u64,
    /// The pair was known to differ.
    pub(super) is_dirty: bool,
    /// This is a retry at an earlier cutoff, because the peer's clock is behind.
    pub(super) is_retried: bool,
    /// The trees differ.
    pub(super) differs: bool,
    /// Both sides have the same GC horizon.
    pub(super) is_level: bool,
    /// The next request is throttled.
    pub(super) waits: bool,
    leaf_bits: u32,
    /// The stack of differing nodes still to visit.
    left: Vec<Node>,
    /// The nodes whose children's sums were requested, and the levels of parents and children.
    pub(super) asked: Vec<u32>,
    pub(super) levels: (u32, u32),
    /// Keys that are still to be compared.
    pub(super) range: Option<RangeInclusive<u64>>,
}

impl Comparison {
    /// Resets the state for a new exchange and keeps the allocations.
    pub(super) fn start(&mut self, (partition, peer): (PartitionId, NodeId), cut: u64, is_dirty: bool) {
        self.peer = Some(peer);
        self.partition = partition;
        self.cut = cut;
        self.is_dirty = is_dirty;
        self.is_retried = false;
        self.differs = false;
        self.waits = false;
        self.leaf_bits = 0;
        self.is_level = false;
        self.left.clear();
        self.asked.clear();
        self.range = None;
    }

    /// Starts the descent after the roots differed. `leaf_bits` is the deepest level that both sides have.
    pub(super) fn descend(&mut self, leaf_bits: u32) {
        assert!(leaf_bits <= LEAF_BITS_MAX, "both sides have leaves of this level");
        self.leaf_bits = leaf_bits;
        self.differs = true;
        self.left.clear();
        self.left.push(Node { bits: 0, number: 0 });
    }

    /// The next request, or `None` when the comparison is complete. `nodes` is the buffer for its node list.
    pub(super) fn next_request<'a>(
        &mut self,
        context: &EventContext<'_>,
        nodes: &'a mut Vec<u8>,
    ) -> Option<ExchangeMessage<'a>> {
        let messages =
            || context.store.key_count(self.partition) / context.common.limits.exchange_keys_per_message as u64 + 1;
        match self.next(if context.window(1) > 1 { u64::MAX / messages() } else { 0 }) {
            Next::Sums { parent_bits, bits } => {
                nodes.clear();
                write_nodes(self.asked.iter().copied(), nodes);
                let parent_bits = parent_bits as u8;
                let bits = bits as u8;
                Some(ExchangeMessage::SumsRead { cut: self.cut, parent_bits, bits, nodes: NodeList::written(nodes) })
            }
            Next::Keys(range) => Some(ExchangeMessage::KeysRead { from: *range.start(), to: *range.end() }),
            Next::End => None,
        }
    }

    /// Reads the local sums below the requested nodes; none if the local tree has shrunk meanwhile.
    pub(super) fn read_sums(&self, store: &dyn Store, sums: &mut Vec<u64>) {
        sums.clear();
        let (parent_bits, bits) = self.levels;
        let cut = cut_in_use(self.cut);
        if bits <= store.leaf_bits_at(self.partition, cut) {
            for node in &self.asked {
                store.sums_at(self.partition, cut, bits, nodes_below(*node, parent_bits, bits), sums);
            }
        }
    }

    /// The part of the range that a reply lists completely; `None` if the reply is invalid.
    pub(super) fn told(&self, next: Option<u64>, keys: KeyList<'_>) -> Option<RangeInclusive<u64>> {
        let range = self.range.as_ref().expect("keys were asked for");
        let are_within = keys.iter().all(|(hash, _)| range.contains(&((hash >> 64) as u64)));
        let end = next.map_or(Some(*range.end()), |next| next.checked_sub(1).map(|last| last.min(*range.end())))?;
        (are_within && end >= *range.start()).then_some(*range.start()..=end)
    }

    /// Picks the next request, and moves its nodes from `left` to `asked` or `range`. A range spans equal leaves as
    /// long as it covers at most `span` hashes.
    fn next(&mut self, span: u64) -> Next {
        if let Some(range) = &self.range {
            return Next::Keys(range.clone());
        }
        let Some(&first) = self.left.last() else { return Next::End };
        if first.bits == self.leaf_bits {
            return Next::Keys(self.next_range(span));
        }
        self.asked.clear();
        while let Some(node) = self.left.pop_if(|node| node.bits == first.bits && self.asked.len() < NODES_MAX) {
            self.asked.push(node.number);
        }
        let bits = (first.bits + STEP_BITS).min(self.leaf_bits);
        assert!(!self.asked.is_empty() && bits > first.bits, "each request leads further down the tree");
        assert!(self.asked.is_sorted_by(|one, next| one < next), "sums come back in the order of their nodes");
        self.levels = (first.bits, bits);
        Next::Sums { parent_bits: first.bits, bits }
    }

    /// Pops the next run of leaves.
    fn next_range(&mut self, span: u64) -> RangeInclusive<u64> {
        let first = self.left.pop().expect("a leaf is left");
        let is_within = |node| hashes_of(node).end() - hashes_of(first).start() <= span;
        let mut last = first;
        while let Some(node) =
            self.left.pop_if(|node| node.bits == last.bits && (node.number == last.number + 1 || is_within(*node)))
        {
            last = node;
        }
        let range = *hashes_of(first).start()..=*hashes_of(last).end();
        assert!(range.start() <= range.end(), "a run of leaves has keys");
        self.range = Some(range.clone());
        range
    }

    /// Compares both sides' sums below the requested nodes, and pushes the differing nodes. Returns false if the counts
    /// differ.
    pub(super) fn compare(&mut self, own: &[u64], others: impl ExactSizeIterator<Item = u64>) -> bool {
        let (parent_bits, bits) = self.levels;
        if others.len() != own.len() || self.asked.is_empty() {
            return false;
        }
        let nodes = self.asked.iter().flat_map(|node| nodes_below(*node, parent_bits, bits));
        let pairs = own.iter().zip(others).zip(nodes);
        let differing = pairs.filter(|((own, other), _)| **own != *other).map(|(_, number)| Node { bits, number });
        let before = self.left.len();
        self.left.extend(differing);
        self.left[before..].reverse();
        debug_assert!(
            self.left.is_sorted_by(|later, first| hashes_of(*later).start() > hashes_of(*first).end()),
            "a range of keys that is passed over would stay different"
        );
        self.asked.clear();
        true
    }

    /// Records that the keys up to `end` have been compared.
    pub(super) fn pass(&mut self, end: u64) {
        let range = self.range.take().expect("keys were asked for");
        assert!(range.contains(&end), "the compared range is within the requested one");
        self.range = end.checked_add(1).filter(|next| next <= range.end()).map(|next| next..=*range.end());
    }

    /// Skips the rest of the range.
    pub(super) fn skip_range(&mut self) {
        self.range = None;
    }
}

/// The upper 64 bits of hashes below a node.
fn hashes_of(node: Node) -> RangeInclusive<u64> {
    if node.bits == 0 {
        return 0..=u64::MAX;
    }
    let from = u64::from(node.number) << (u64::BITS - node.bits);
    from..=from | u64::MAX >> node.bits
}

/// Whether this node, and whether the peer, lacks a version of a key. An absent key is empty. `floor` is the local GC
/// horizon.
pub(super) fn lacks(own: &Versions, other: &Versions, floor: Clock) -> (bool, bool) {
    (!has_seen(own, other, floor), !other.is_unchanged_by(own))
}

/// Whether `one` has a version at or below the GC horizon that `other` lacks.
pub(super) fn has_more(one: &Versions, other: &Versions, floor: Clock) -> bool {
    one.siblings.iter().any(|version| version.dot.clock <= floor && !other.has_sibling(version.dot))
}

/// Whether this node has seen all the peer's versions of a key. Versions at or below the GC horizon count as seen.
pub(super) fn has_seen(own: &Versions, told: &Versions, floor: Clock) -> bool {
    own.is_unchanged_by(told) || {
        let mut seen = own.clone();
        seen.context.raise_floor(floor);
        seen.is_unchanged_by(told)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(leaf_bits: u32) -> Comparison {
        let mut comparison = Comparison::default();
        comparison.start((7, NodeId::new(2)), 5, false);
        comparison.descend(leaf_bits);
        comparison
    }

    /// Follows the tree in which exactly these leaves differ; the ranges of keys that come of it.
    fn ranges(leaf_bits: u32, differing: &[u32]) -> Vec<RangeInclusive<u64>> {
        let mut comparison = started(leaf_bits);
        let mut ranges = Vec::new();
        loop {
            match comparison.next(0) {
                Next::Sums { parent_bits, bits } => {
                    let nodes: Vec<u32> =
                        comparison.asked.iter().flat_map(|node| nodes_below(*node, parent_bits, bits)).collect();
                    let differs = |node: &u32| differing.iter().any(|leaf| leaf >> (leaf_bits - bits) == *node);
                    let own: Vec<u64> = nodes.iter().map(|_| 7).collect();
                    let others: Vec<u64> = nodes.iter().map(|node| 7 + u64::from(differs(node))).collect();
                    assert!(comparison.compare(&own, others.into_iter()));
                    assert!(comparison.left.len() <= 3 * NODES_MAX * 64);
                }
                Next::Keys(range) => {
                    comparison.pass(*range.end());
                    ranges.push(range);
                }
                Next::End => return ranges,
            }
        }
    }

    #[test]
    #[expect(clippy::single_range_in_vec_init, reason = "a list of one range is meant")]
    fn neighbouring_leaves_are_one_range_and_all_are_found_in_order() {
        let leaf = |bits: u32, leaf: u64| (leaf << (64 - bits), leaf << (64 - bits) | u64::MAX >> bits);
        assert_eq!(ranges(6, &[3]), [leaf(6, 3).0..=leaf(6, 3).1]);
        assert_eq!(ranges(8, &[3, 4, 5, 200]), [leaf(8, 3).0..=leaf(8, 5).1, leaf(8, 200).0..=leaf(8, 200).1]);
        assert_eq!(ranges(16, &[0, 65_535]), [0..=leaf(16, 0).1, leaf(16, 65_535).0..=u64::MAX]);
        assert_eq!(ranges(0, &[0]), [0..=u64::MAX]);
        let all: Vec<u32> = (0..4096).collect();
        let found = ranges(12, &all);
        assert_eq!((*found[0].start(), *found[found.len() - 1].end()), (0, u64::MAX));
        assert!(found.windows(2).all(|two| two[0].end() + 1 == *two[1].start()), "nothing is left out");
        assert_eq!(ranges(14, &[]), []);
    }

    #[test]
    fn a_range_is_passed_piece_by_piece() {
        let mut comparison = started(0);
        assert_eq!(comparison.next(0), Next::Keys(0..=u64::MAX));
        comparison.pass(99);
        assert_eq!(comparison.next(0), Next::Keys(100..=u64::MAX));
        comparison.pass(u64::MAX);
        assert_eq!(comparison.next(0), Next::End);
        assert!(!comparison.compare(&[1], [2].into_iter()), "nothing was asked for");
    }

    #[test]
    fn a_range_spans_equal_leaves_up_to_its_limit() {
        let mut comparison = Comparison::default();
        comparison.descend(2);
        comparison.next(0);
        assert!(comparison.compare(&[0; 4], [1, 0, 1, 0].into_iter()));
        let left = comparison.left.clone();
        for (span, end) in [(u64::MAX / 2, u64::MAX / 4), (u64::MAX, u64::MAX - (1 << 62))] {
            (comparison.left, comparison.range) = (left.clone(), None);
            assert_eq!(comparison.next(span), Next::Keys(0..=end));
        }
    }
}

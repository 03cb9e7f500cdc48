//! An ordered set of names with their partitions: a B+-tree (Comer 1979) whose leaves are slotted pages.
//!
//! A leaf packs its names into one buffer, so a name costs its length and 8 bytes. The inner nodes are a `BTreeMap`.
//! An insertion only appends to its leaf, which is sorted when it is split or visited. Without the cache misses of a search
//! in the leaf, it takes a third of the time.
//!
//! Invariant: a leaf is stored under a lower bound of its names, and the first leaf under the empty name.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

/// A leaf with more names, or with several names and more bytes, is split.
const LEAF_NAMES_MAX: usize = 128;
const LEAF_BYTES_MAX: usize = 16 << 10;
/// A leaf that removals leave with fewer names is merged into its predecessor.
const LEAF_NAMES_MIN: usize = 16;
/// The share of a leaf in the inner nodes, without its lower bound.
const LEAF_OVERHEAD_BYTES: usize = 128;

/// The next step of [`NameSet::visit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Visit {
    Keep,
    Remove,
    /// Keeps the name, and ends the visit.
    Stop,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    offset: u32,
    length: u16,
    partition: u16,
}

impl Slot {
    fn name<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.offset as usize..][..usize::from(self.length)]
    }
}

#[derive(Debug, Default)]
struct Leaf {
    slots: Vec<Slot>,
    bytes: Vec<u8>,
    /// Names were appended since the slots were sorted. Some may be duplicates.
    is_unsorted: bool,
}

impl Leaf {
    fn name(&self, slot: &Slot) -> &[u8] {
        slot.name(&self.bytes)
    }

    /// The number of names below `name`, in a sorted leaf.
    fn rank(&self, name: &[u8]) -> usize {
        self.slots.partition_point(|slot| self.name(slot) < name)
    }

    fn push(&mut self, name: &[u8], partition: u16) {
        // Doubling would waste up to half of the memory.
        if self.slots.len() == self.slots.capacity() {
            self.slots.reserve_exact(1 + self.slots.len() / 2);
        }
        if self.bytes.len() + name.len() > self.bytes.capacity() {
            self.bytes.reserve_exact(name.len() + self.bytes.len() / 2);
        }
        let offset = u32::try_from(self.bytes.len()).expect("leaves are split");
        let length = u16::try_from(name.len()).expect("a record stores the length of its key in 16 bits");
        self.slots.push(Slot { offset, length, partition });
        self.bytes.extend_from_slice(name);
    }

    /// Sorts the slots, and removes duplicates. Returns their number.
    fn sort(&mut self) -> usize {
        let (before, Self { slots, bytes, is_unsorted }) = (self.slots.len(), self);
        if std::mem::take(is_unsorted) {
            // The stable sort merges the new names into the sorted run.
            slots.sort_by_key(|slot| slot.name(bytes));
            slots.dedup_by_key(|slot| slot.name(bytes));
        }
        before - slots.len()
    }

    /// A leaf with some of this one's names, which are sorted.
    fn copy(&self, slots: &[Slot]) -> Self {
        let bytes = Vec::with_capacity(slots.iter().map(|slot| usize::from(slot.length)).sum());
        let mut leaf = Self { slots: Vec::with_capacity(slots.len()), bytes, is_unsorted: false };
        slots.iter().for_each(|slot| leaf.push(self.name(slot), slot.partition));
        leaf
    }

    fn memory_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>() + self.bytes.capacity()
    }
}

/// The set.
#[derive(Debug)]
pub(super) struct NameSet {
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    len: usize,
    memory_bytes: usize,
}

impl NameSet {
    pub(super) fn new() -> Self {
        Self { leaves: BTreeMap::from([(Box::default(), Leaf::default())]), len: 0, memory_bytes: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Adds a name. If the set has it, [`NameSet::len`] counts it twice until its leaf is sorted.
    pub(super) fn insert(&mut self, name: &[u8], partition: u16) {
        let mut before = self.leaves.range_mut::<[u8], _>((Unbounded, Included(name)));
        let (_, leaf) = before.next_back().expect("no name is below the first leaf");
        self.len += 1;
        self.memory_bytes -= leaf.memory_bytes();
        leaf.push(name, partition);
        leaf.is_unsorted = true;
        if leaf.slots.len() <= LEAF_NAMES_MAX && leaf.bytes.len() <= LEAF_BYTES_MAX {
            self.memory_bytes += leaf.memory_bytes();
            return;
        }
        self.len -= leaf.sort();
        let names = leaf.slots.len();
        let bytes: usize = leaf.slots.iter().map(|slot| usize::from(slot.length)).sum();
        if names == 1 || names <= LEAF_NAMES_MAX / 2 && bytes <= LEAF_BYTES_MAX / 2 {
            *leaf = leaf.copy(&leaf.slots);
            self.memory_bytes += leaf.memory_bytes();
            return;
        }
        let (lower, upper) = leaf.slots.split_at(names / 2);
        let (lower, upper) = (leaf.copy(lower), leaf.copy(upper));
        let bound = Box::<[u8]>::from(upper.name(&upper.slots[0]));
        self.memory_bytes += lower.memory_bytes() + upper.memory_bytes() + bound.len() + LEAF_OVERHEAD_BYTES;
        *leaf = lower;
        self.leaves.insert(bound, upper);
    }

    /// Whether the leaves that hold a nonempty range have more than `most` names.
    pub(super) fn has_more_than(&self, start: &[u8], end: Option<&[u8]>, most: usize) -> bool {
        let mut names = 0;
        self.leaves.range::<[u8], _>(leaf_range(self.leaf_bound(start), end)).any(|(_, leaf)| {
            names += leaf.slots.len();
            names > most
        })
    }

    /// Visits the names of a nonempty range and their partitions, in ascending or descending order.
    pub(super) fn visit(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        is_reverse: bool,
        visitor: &mut dyn FnMut(&[u8], u16) -> Visit,
    ) {
        let first = self.leaf_bound(start).to_vec();
        let mut leaves = self.leaves.range_mut::<[u8], _>(leaf_range(&first, end));
        let (mut removed, mut underfull, mut has_stopped) = (Vec::new(), Vec::new(), false);
        while !has_stopped && let Some((bound, leaf)) = next_of(&mut leaves, is_reverse) {
            self.len -= leaf.sort();
            let mut places = leaf.rank(start)..end.map_or(leaf.slots.len(), |end| leaf.rank(end));
            while !has_stopped && let Some(at) = next_of(&mut places, is_reverse) {
                match visitor(leaf.name(&leaf.slots[at]), leaf.slots[at].partition) {
                    Visit::Keep => {}
                    Visit::Remove => removed.push(at),
                    Visit::Stop => has_stopped = true,
                }
            }
            if !removed.is_empty() {
                self.len -= removed.len();
                self.memory_bytes -= leaf.memory_bytes();
                removed.sort_unstable();
                removed.drain(..).rev().for_each(|at| _ = leaf.slots.remove(at));
                *leaf = leaf.copy(&leaf.slots);
                self.memory_bytes += leaf.memory_bytes();
                underfull.extend((leaf.slots.len() < LEAF_NAMES_MIN && !bound.is_empty()).then(|| bound.clone()));
            }
        }
        underfull.iter().for_each(|bound| self.merge_leaf(bound));
    }

    /// Moves the names of a leaf into its predecessor.
    fn merge_leaf(&mut self, bound: &[u8]) {
        let leaf = self.leaves.remove(bound).expect("each leaf is merged once");
        self.len -= leaf.slots.len();
        self.memory_bytes -= leaf.memory_bytes() + bound.len() + LEAF_OVERHEAD_BYTES;
        leaf.slots.iter().for_each(|slot| self.insert(leaf.name(slot), slot.partition));
    }

    /// The lower bound of the leaf in which a name belongs.
    fn leaf_bound(&self, name: &[u8]) -> &[u8] {
        let mut before = self.leaves.range::<[u8], _>((Unbounded, Included(name)));
        before.next_back().expect("no name is below the first leaf").0
    }
}

fn leaf_range<'a>(first: &'a [u8], end: Option<&'a [u8]>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (Included(first), end.map_or(Unbounded, Excluded))
}

fn next_of<T>(items: &mut impl DoubleEndedIterator<Item = T>, is_reverse: bool) -> Option<T> {
    if is_reverse { items.next_back() } else { items.next() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(number: u16) -> Vec<u8> {
        // Some are long enough to split a leaf by themselves.
        number.to_string().repeat(if number.is_multiple_of(97) { 3000 } else { 1 }).into_bytes()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn the_set_agrees_with_a_model(
            steps in prop::collection::vec(
                (prop::collection::vec(0..3000u16, 0..600), 0..3000u16, 0..3000u16, any::<bool>(), 1..20u16, 1..900usize),
                1..12,
            ),
        ) {
            let (mut set, mut model) = (NameSet::new(), BTreeMap::new());
            for (added, one, other, is_reverse, kept_one_in, count) in steps {
                for number in added {
                    set.insert(&name(number), number);
                    model.insert(name(number), number);
                }
                let (start, end) = (name(one), Some(name(other)).filter(|end| *end > name(one)));
                let inside = model.range::<[u8], _>(leaf_range(&start, end.as_deref()));
                let mut expected: Vec<_> = inside.map(|(name, number)| (name.clone(), *number)).collect();
                prop_assert!(expected.is_empty() || set.has_more_than(&start, end.as_deref(), expected.len() - 1));
                if is_reverse {
                    expected.reverse();
                }
                expected.truncate(count);
                let mut seen = Vec::new();
                set.visit(&start, end.as_deref(), is_reverse, &mut |name, number| {
                    seen.push((name.to_vec(), number));
                    match (seen.len() == count, number.is_multiple_of(kept_one_in)) {
                        (true, _) => Visit::Stop,
                        (false, true) => Visit::Keep,
                        (false, false) => model.remove(name).map_or(Visit::Stop, |_| Visit::Remove),
                    }
                });
                prop_assert!(seen == expected);
                set.visit(&[], None, false, &mut |_, _| Visit::Keep);
                prop_assert_eq!(set.len(), model.len());
            }
            set.visit(&[], None, false, &mut |_, _| Visit::Remove);
            prop_assert_eq!((set.len(), set.memory_bytes(), set.leaves.len()), (0, 0, 1));
        }
    }

    #[test]
    fn a_name_of_24_bytes_takes_at_most_45() {
        for step in [1, 0x9e37_79b9_7f4a_7c15] {
            let mut set = NameSet::new();
            (0..20_000u64).for_each(|number| set.insert(format!("{:024}", number.wrapping_mul(step)).as_bytes(), 0));
            assert!(set.memory_bytes() <= 45 * set.len(), "{}", set.memory_bytes() / set.len());
        }
    }
}

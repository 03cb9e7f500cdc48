//! The partitions of a core: a range of the cluster's data partitions, and one hint partition per target node, numbered
//! after all data partitions.
//!
//! Invariant: a partition keeps its slot. Slots count from 0, data partitions first.

use std::ops::Range;

/// Maps a core's partitions to slots in per-partition tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Partitions {
    owned: Range<u16>,
    /// The length of `owned`, which every lookup needs.
    owned_count: u16,
    hints_from: u16,
    hints: u16,
}

impl Partitions {
    /// Starts with the data partitions `owned`. Hint partitions will be numbered from `hints_from`, which must lie
    /// after that range (asserted).
    pub(crate) fn new(owned: Range<u16>, hints_from: u16) -> Self {
        assert!(owned.end <= hints_from, "partitions of hints are behind the cluster's");
        let owned_count = owned.end - owned.start;
        Self { owned, owned_count, hints_from, hints: 0 }
    }

    /// The data partitions.
    pub(crate) fn owned(&self) -> Range<u16> {
        self.owned.clone()
    }

    /// The hint partitions.
    pub(crate) fn hints(&self) -> Range<u16> {
        self.hints_from..self.hints_from + self.hints
    }

    /// All partitions, in slot order.
    pub(crate) fn all(&self) -> impl Iterator<Item = u16> + use<> {
        self.owned().chain(self.hints())
    }

    pub(crate) fn len(&self) -> usize {
        self.owned.len() + usize::from(self.hints)
    }

    pub(crate) fn contains(&self, partition: u16) -> bool {
        self.owned.contains(&partition) || self.hints().contains(&partition)
    }

    /// Whether a number is that of a hint partition, this core's or not.
    #[inline]
    pub(crate) fn is_hints(&self, partition: u16) -> bool {
        partition >= self.hints_from
    }

    /// A partition's slot; out of range if this core does not have the partition.
    #[inline]
    pub(crate) fn slot(&self, partition: u16) -> usize {
        let index = partition.wrapping_sub(self.owned.start);
        if index < self.owned_count {
            return usize::from(index);
        }
        self.slot_of_hints(partition)
    }

    #[cold]
    #[inline]
    fn slot_of_hints(&self, partition: u16) -> usize {
        usize::from(self.owned_count) + usize::from(partition.wrapping_sub(self.hints_from))
    }

    /// Adds a hint partition; `None` when no number is left.
    pub(crate) fn add_hints(&mut self) -> Option<u16> {
        let partition = self.hints_from.checked_add(self.hints).filter(|partition| *partition < u16::MAX)?;
        self.hints += 1;
        Some(partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_a_list_of_all() {
        let mut partitions = Partitions::new(4..7, 16);
        assert_eq!((partitions.add_hints(), partitions.add_hints()), (Some(16), Some(17)));
        let all: Vec<u16> = partitions.all().collect();
        assert_eq!(all, [4, 5, 6, 16, 17]);
        for partition in 0..=u16::MAX {
            let slot = all.iter().position(|other| *other == partition);
            assert_eq!(partitions.contains(partition), slot.is_some());
            match slot {
                Some(slot) => assert_eq!(partitions.slot(partition), slot),
                None => assert!(partitions.slot(partition) >= partitions.len()),
            }
        }
        let mut last = Partitions::new(0..4, u16::MAX - 1);
        assert_eq!((last.add_hints(), last.add_hints()), (Some(u16::MAX - 1), None));
    }
}

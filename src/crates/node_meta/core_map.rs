//! Which core of a node owns which partition.

use std::sync::Arc;

/// The partitions of each core: contiguous, so that a core's slots are one range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoreMap {
    core_of: Arc<[u16]>,
    cores: u16,
}

impl CoreMap {
    /// Spreads `partitions` over `cores` in contiguous ranges that differ by at most one partition.
    pub fn new(partitions: u32, cores: u16) -> Self {
        assert!(cores > 0 && u32::from(cores) <= partitions, "every core owns a partition");
        let partition = |number: u32| u16::try_from(number).expect("at most 16384 partitions");
        let core_of = (0..partitions).map(|number| Self::core_among(partition(number), partitions, cores)).collect();
        Self { core_of, cores }
    }

    /// The core that owns `partition` on any node that has `cores` cores.
    pub fn core_among(partition: u16, partitions: u32, cores: u16) -> u16 {
        annulus_object::core_among(partition, partitions, cores)
    }

    /// The core that owns a partition.
    #[inline]
    pub fn core_of(&self, partition: u16) -> u16 {
        self.core_of[usize::from(partition)]
    }

    /// Number of cores.
    pub fn cores(&self) -> u16 {
        self.cores
    }

    /// Number of partitions.
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.core_of.len()).expect("made from a u32")
    }

    /// The partitions of a core.
    pub fn owned(&self, core: u16) -> std::ops::Range<u32> {
        let start = self.core_of.partition_point(|other| *other < core);
        let end = self.core_of.partition_point(|other| *other <= core);
        u32::try_from(start).expect("made from a u32")..u32::try_from(end).expect("made from a u32")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_own_contiguous_ranges_that_cover_everything() {
        for cores in [1, 2, 3, 5, 16, 64] {
            let map = CoreMap::new(1024, cores);
            let mut next = 0;
            for core in 0..cores {
                let owned = map.owned(core);
                assert_eq!(owned.start, next);
                assert!(
                    owned.len() >= 1024 / usize::from(cores) && owned.len() <= 1024_usize.div_ceil(usize::from(cores))
                );
                assert!(owned.clone().all(|partition| map.core_of(u16::try_from(partition).unwrap()) == core));
                next = owned.end;
            }
            assert_eq!(next, 1024);
        }
    }
}

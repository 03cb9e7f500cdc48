//! Whether this node has a partial replica (rule S11), as a flag that boot and the control plane set for other threads.
//!
//! The cores take each replica's state from their routes instead. The methods for single partitions serve programs that
//! were written against version 0.1.0.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use annulus_cluster::base::ids::PartitionId;

/// The bootstrap state that the cores and the control plane share.
#[derive(Debug)]
pub struct BootstrapProgress {
    is_under_way: AtomicBool,
    /// Per partition: the view number since which the replica may be partial; 0 if it lost nothing in this run.
    since: Box<[AtomicU64]>,
}

impl BootstrapProgress {
    /// The state in which all replicas are complete.
    pub fn new(partitions: u32) -> Self {
        Self { is_under_way: AtomicBool::new(false), since: (0..partitions).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Whether any core may have a partial replica.
    pub fn is_under_way(&self) -> bool {
        self.is_under_way.load(Ordering::Acquire)
    }

    /// Records whether any core may have a partial replica. The caller must persist the end before it records it here.
    pub fn note(&self, is_under_way: bool) {
        self.is_under_way.store(is_under_way, Ordering::Release);
    }

    /// Marks a replica as partial from this view number on. Call it before publishing that view.
    pub fn begin(&self, partition: PartitionId, view: u64) {
        self.since[usize::from(partition)].store(view, Ordering::Release);
        self.note(true);
    }

    /// The partitions in `range` whose replicas became partial after this view number.
    pub fn begun_after(&self, view: u64, range: Range<u32>) -> impl Iterator<Item = PartitionId> {
        let partitions = range.map(|partition| PartitionId::try_from(partition).expect("at most 16384 partitions"));
        partitions.filter(move |partition| self.since[usize::from(*partition)].load(Ordering::Acquire) > view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_lacking_is_seen_once_with_its_view() {
        let refilling = BootstrapProgress::new(8);
        assert!(!refilling.is_under_way());
        refilling.begin(2, 5);
        refilling.begin(6, 7);
        let begun = |view, range| refilling.begun_after(view, range).collect::<Vec<_>>();
        assert!(refilling.is_under_way());
        assert_eq!(
            (begun(4, 0..8), begun(5, 0..8), begun(0, 0..4), begun(7, 0..8)),
            (vec![2, 6], vec![6], vec![2], vec![])
        );
    }
}

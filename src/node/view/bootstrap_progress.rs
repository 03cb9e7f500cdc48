//! What this node may lack of what it owns, as its threads share it (rule S11): it has lost something, or owns a partition since a
//! short while only. Until the node is refilled, that it does not know a key says nothing.
//!
//! ```text
//!  boot: the last run has lost something ──▶ under way: every partition, from the cores' start on
//!  control plane: a partition is new here ──▶ begin ──▶ the view that says so ──▶ cores
//!  cores: nothing is lacking ──▶ control plane ──▶ stored ──▶ over
//! ```
//!
//! Invariant: a core that sees a view can see what is lacking by it.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use annulus_cluster::base::ids::PartitionId;

/// See the module.
#[derive(Debug)]
pub struct BootstrapProgress {
    is_under_way: AtomicBool,
    /// By partition: the view from which on this node may lack some of it; 0 where nothing was lost in this life.
    since: Box<[AtomicU64]>,
}

impl BootstrapProgress {
    /// Nothing is lacking.
    pub fn new(partitions: u32) -> Self {
        Self { is_under_way: AtomicBool::new(false), since: (0..partitions).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Whether some core may lack something.
    pub fn is_under_way(&self) -> bool {
        self.is_under_way.load(Ordering::Acquire)
    }

    /// Notes whether some core may lack something; whoever ends it has that stored first.
    pub fn note(&self, is_under_way: bool) {
        self.is_under_way.store(is_under_way, Ordering::Release);
    }

    /// This node may lack some of a partition by the view with this number, which is published after this.
    pub fn begin(&self, partition: PartitionId, view: u64) {
        self.since[usize::from(partition)].store(view, Ordering::Release);
        self.note(true);
    }

    /// The partitions of a range that are lacking something by a view after the one with this number.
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

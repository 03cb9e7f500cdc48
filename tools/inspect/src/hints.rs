//! Hints: the writes that a core keeps for another node (see `engine/src/hints.rs`).
//!
//! Each core numbers its hint partitions after the cluster's, one for each target. So equal numbers on two cores are
//! unrelated. A delivery is not logged: a stored hint may have reached its target already.

/// One core's hints for one target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HintPartition {
    pub core: u16,
    pub number: u16,
}

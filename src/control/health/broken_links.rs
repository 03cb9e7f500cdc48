//! Finds the links that are broken although the members at both ends run.
//!
//! Each end would propose the Paxos rounds of the keys that it shares with the other, and the two would preempt each other.
//! So all nodes pass over both ends when they choose a proposer. Every node gets the reports of at least one end.

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::ids::NodeId;

use super::report::Condition;

/// Members notice at different times that one has stopped or returned, which looks like a broken link for up to this time.
const LASTING_US: u64 = 1_500_000;

/// Since when each link has been reported as broken. The lower id comes first.
#[derive(Debug, Default)]
pub(super) struct BrokenLinks {
    since_us: BTreeMap<(NodeId, NodeId), u64>,
}

pub(super) fn ordered((one, other): (NodeId, NodeId)) -> (NodeId, NodeId) {
    (one.min(other), one.max(other))
}

impl BrokenLinks {
    /// Takes the conditions of the members whose reports arrive, and of this node. `is_heard` is the failure detector's verdict.
    pub(super) fn update(
        &mut self,
        conditions: &[(NodeId, &Condition)],
        is_heard: impl Fn(NodeId) -> bool,
        now_us: u64,
    ) {
        let is_reached = |node: NodeId| {
            conditions.iter().any(|(from, condition)| *from != node && !condition.unreached.contains(&node))
        };
        let links = conditions.iter().flat_map(|(from, condition)| condition.unreached.iter().map(|to| (*from, *to)));
        let broken: BTreeSet<_> = links.filter(|(_, to)| is_heard(*to) && is_reached(*to)).map(ordered).collect();
        self.since_us.retain(|link, _| broken.contains(link));
        for link in broken {
            self.since_us.entry(link).or_insert(now_us);
        }
    }

    /// The links that have been broken for a while, ascending.
    pub(super) fn lasting(&self, now_us: u64) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.since_us.iter().filter(move |(_, since_us)| now_us >= **since_us + LASTING_US).map(|(link, _)| *link)
    }
}

//! Self-demotion of a slow node.
//!
//! Each core avoids slow peers by its own measurements. That cannot choose a key's Paxos proposer or its primary, on
//! which all nodes must agree. So a health report tells its receiver whether it is on probation, and a node that most
//! of its peers tell so sets a flag in its own reports. One node decides, and all others follow within a round trip.
//! A demotion begins about half a second after the node has become slow.
//!
//! Invariant: a demoted node keeps its data and counts for every quorum.

use annulus_cluster::base::ids::NodeId;

/// How long votes can outlast their cause: the longest probation, and the delay of a report.
const VOTES_LAST_US: u64 = 7_000_000;

/// This node's demotion.
#[derive(Debug, Default)]
pub(super) struct Demotion {
    /// How long a demotion lasts after the last majority. Without traffic a node may look healthier than it is.
    lasts_us: u64,
    until_us: u64,
    ignores_until_us: u64,
}

impl Demotion {
    pub(super) fn lasting(lasts_us: u64) -> Self {
        Self { lasts_us, ..Self::default() }
    }

    /// Takes one vote per peer on whether this node is slow. One peer alone may be the slow one itself. A node that
    /// `is_saturated` ignores the votes: its load would only move to another node.
    pub(super) fn count_votes(&mut self, votes: &[bool], is_saturated: bool, now_us: u64) {
        if is_saturated {
            self.ignores_until_us = now_us + VOTES_LAST_US;
        }
        let slow = votes.iter().filter(|vote| **vote).count();
        if slow >= 2 && 2 * slow > votes.len() && now_us >= self.ignores_until_us {
            self.until_us = now_us + self.lasts_us;
        }
    }

    pub(super) fn is_demoted(&self, now_us: u64) -> bool {
        now_us < self.until_us
    }
}

/// The demotions that count among `members` active members: none if they exceed a third, because the rest could not
/// take the load.
pub(super) fn counted(mut demoted: Vec<NodeId>, members: usize) -> Vec<NodeId> {
    demoted.sort_unstable();
    if 3 * demoted.len() <= members { demoted } else { Vec::new() }
}

/// Logs the demotions that have begun or ended.
pub(super) fn log_changes(before: &[NodeId], now: &[NodeId]) {
    for node in now.iter().filter(|node| !before.contains(node)) {
        tracing::warn!(%node, "a member is demoted because most peers find it slow: check its network, disk and CPU");
    }
    for node in before.iter().filter(|node| !now.contains(node)) {
        tracing::info!(%node, "a member is no longer demoted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LASTS_US: u64 = 30_000_000;

    #[test]
    fn a_majority_of_at_least_two_peers_demotes_for_half_a_minute() {
        for (slow, all, is_demoted) in [(1, 1, false), (1, 2, false), (2, 2, true), (2, 4, false), (3, 4, true)] {
            let mut demotion = Demotion::lasting(LASTS_US);
            demotion.count_votes(&(0..all).map(|peer| peer < slow).collect::<Vec<_>>(), false, 5);
            demotion.count_votes(&[], false, 6);
            assert_eq!(demotion.is_demoted(4 + LASTS_US), is_demoted, "{slow} of {all}");
            assert!(!demotion.is_demoted(5 + LASTS_US));
        }
    }

    #[test]
    fn votes_that_a_saturated_core_has_caused_do_not_count() {
        let mut demotion = Demotion::lasting(LASTS_US);
        for (is_saturated, now_us) in [(true, 0), (false, VOTES_LAST_US - 1), (false, VOTES_LAST_US)] {
            demotion.count_votes(&[true, true], is_saturated, now_us);
            assert_eq!(demotion.is_demoted(now_us), now_us == VOTES_LAST_US);
        }
    }

    #[test]
    fn at_most_a_third_of_the_members_is_demoted() {
        let nodes = |count: u64| (1..=count).map(NodeId::new).collect::<Vec<_>>();
        for (demoted, members, left) in [(1, 2, 0), (1, 3, 1), (2, 5, 0), (2, 6, 2)] {
            assert_eq!(counted(nodes(demoted), members), nodes(left));
        }
    }
}

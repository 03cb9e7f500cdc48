//! Gossip of the membership map: rumor mongering backed by anti-entropy (Demers et al. 1987; Dynamo, section 4.8.1).
//!
//! A datagram carries only the new version of a node's entry ([`News`]). A receiver that lacks this version pulls the
//! entry from the sender over the reliable transport, merges it, and spreads the rumor. Every datagram also carries the
//! digest of the sender's map. Maps that keep differing without news are compared entry by entry, which repairs lost
//! rumors.
//!
//! ```text
//!  news newer than our entry ──▶ pull ──▶ entry merged ──▶ rumor, retransmitted O(log n) times
//!  digests differ for a while ──▶ compare ──▶ we receive the entries that we lack; the peer pulls those that it lacks
//! ```
//!
//! This module has no access to the map: the caller owns it and merges the entries.
//!
//! Invariant: each node's entry has at most one pending rumor and one pull in flight.

use std::collections::{BTreeMap, VecDeque};

use crate::base::ids::NodeId;
use crate::base::limits::ControlLimits;
use crate::base::random::Random;
use crate::control_plane::datagram::News;
use crate::control_plane::membership::{EntryStamp, MapDigest};

/// The maximum number of pending rumors. Larger differences are left to the comparison of maps.
const RUMORS_MAX: usize = 256;
/// If a comparison brings at least this many entries, they are not spread as rumors, and another comparison follows
/// soon.
const BULK: usize = 32;

/// The interval between comparisons while each brings many entries.
const BEHIND_US: u64 = 1_000_000;
/// The interval between comparisons while an operator waits. Rumors reach most members within this time.
const AWAITED_US: u64 = 500_000;

/// An update that is still being retransmitted.
#[derive(Debug)]
struct Rumor {
    news: News,
    told: u8,
}

/// A pull in flight.
#[derive(Debug)]
struct Pulled {
    stamp: EntryStamp,
    /// The pull times out at this time.
    until_us: u64,
}

/// One node's pending rumors, pulls in flight and schedule of comparisons.
#[derive(Debug)]
pub struct Gossip {
    limits: ControlLimits,
    /// New rumors enter at the front; a rumor that was sent moves to the back.
    rumors: VecDeque<Rumor>,
    pulls: BTreeMap<NodeId, Pulled>,
    /// When the digests were first and last seen to differ. A change of our map resets it.
    differs_us: Option<(u64, u64)>,
    compared_us: u64,
    /// The earliest time of the next comparison.
    next_compare_us: u64,
    compare_wait_us: u64,
    /// The last comparison brought so many entries that more are likely missing.
    is_behind: bool,
    /// When an operator last changed the map at this node.
    operated_us: Option<u64>,
    random: Random,
}

impl Gossip {
    /// Starts without rumors.
    #[must_use]
    pub fn new(limits: &ControlLimits, random: Random) -> Self {
        Self {
            limits: limits.clone(),
            rumors: VecDeque::new(),
            pulls: BTreeMap::new(),
            differs_us: None,
            compared_us: 0,
            next_compare_us: 0,
            compare_wait_us: limits.compare_every_us,
            is_behind: false,
            operated_us: None,
            random,
        }
    }

    /// The number of pending rumors.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.rumors.len()
    }

    /// Starts a rumor about a new version of an entry, replacing any older rumor about it.
    pub fn tell(&mut self, news: News) {
        self.rumors.retain(|rumor| rumor.news.node != news.node);
        self.rumors.push_front(Rumor { news, told: 0 });
        self.rumors.truncate(RUMORS_MAX);
    }

    /// The next rumor for a datagram. `budget` starts at [`Gossip::backlog`] and counts down, so that no rumor appears
    /// twice in one datagram. Each rumor is sent `times` times.
    pub fn next_news(&mut self, budget: &mut usize, times: u8) -> Option<News> {
        *budget = budget.checked_sub(1)?;
        let mut rumor = self.rumors.pop_front()?;
        let news = rumor.news;
        rumor.told += 1;
        if rumor.told < times {
            self.rumors.push_back(rumor);
        }
        Some(news)
    }

    /// Whether to pull this entry from the sender of the news. `known` is the version in our map.
    pub fn wants(&mut self, now_us: u64, news: News, known: Option<EntryStamp>) -> bool {
        if !news.stamp.is_news_to(known) {
            return false;
        }
        if let Some(pulled) = self.pulls.get(&news.node)
            && pulled.until_us > now_us
            && !news.stamp.is_news_to(Some(pulled.stamp))
        {
            return false;
        }
        if self.pulls.len() >= self.limits.members_max {
            self.pulls.retain(|_, pulled| pulled.until_us > now_us);
        }
        if self.pulls.len() >= self.limits.members_max && !self.pulls.contains_key(&news.node) {
            return false;
        }
        let pulled = Pulled { stamp: news.stamp, until_us: now_us + self.limits.answer_timeout_us };
        self.pulls.insert(news.node, pulled);
        assert!(self.pulls.len() <= self.limits.members_max, "no more entries are asked for than there may be");
        true
    }

    /// Ends the pull of an entry that has arrived, whether or not it changed the map.
    pub fn on_entry(&mut self, node: NodeId) {
        self.pulls.remove(&node);
    }

    /// Records a change of our map. Differing digests are expected until the change has spread.
    pub fn on_map_changed(&mut self) {
        self.differs_us = None;
        self.compare_wait_us = self.limits.compare_every_us;
    }

    /// Records that an operator has changed our map and waits for the digests to converge. A rumor that misses a member
    /// would delay that by seconds, so differing maps are compared sooner for a while.
    pub fn on_operated(&mut self, now_us: u64) {
        self.operated_us = Some(now_us);
    }

    /// Handles a peer's map digest. Returns true if it is time to compare the maps.
    pub fn on_digest(&mut self, now_us: u64, theirs: MapDigest, ours: MapDigest) -> bool {
        if theirs == ours {
            return false;
        }
        let begins_us = match self.differs_us {
            // After a long gap, a difference counts as a new one.
            Some((begins_us, last_us)) if now_us.saturating_sub(last_us) < 4 * self.limits.settle_us => begins_us,
            _ => now_us,
        };
        self.differs_us = Some((begins_us, now_us));
        let is_settled = now_us - begins_us >= self.limits.settle_us;
        // A map that changes constantly never settles.
        let is_overdue = now_us.saturating_sub(self.compared_us) >= self.limits.compare_every_us_max;
        let is_awaited = self.awaited_since_us(now_us).is_some_and(|since_us| now_us >= since_us + AWAITED_US);
        is_awaited || ((is_settled || is_overdue || self.is_behind) && now_us >= self.next_compare_us)
    }

    /// While an operator waits: the time of the change or of the last comparison, whichever is later.
    fn awaited_since_us(&self, now_us: u64) -> Option<u64> {
        let operated_us = self.operated_us.filter(|since_us| now_us < since_us + self.limits.settle_us)?;
        Some(operated_us.max(self.compared_us))
    }

    /// Records how many entries a comparison brought. Returns true if they should be spread as rumors.
    pub fn on_compared(&mut self, now_us: u64, entries: usize) -> bool {
        self.is_behind = entries >= BULK;
        if self.is_behind {
            self.next_compare_us = now_us + self.random.about(BEHIND_US);
        }
        !self.is_behind
    }

    /// Records the start of a comparison.
    pub fn on_compare(&mut self, now_us: u64) {
        self.compared_us = now_us;
        self.differs_us = None;
        self.next_compare_us = now_us + self.random.about(self.compare_wait_us);
        // Back off exponentially until the map changes.
        if self.awaited_since_us(now_us).is_none() {
            self.compare_wait_us = (self.compare_wait_us * 2).min(self.limits.compare_every_us_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Gossip;
    use crate::base::ids::NodeId;
    use crate::base::limits::ControlLimits;
    use crate::base::random::Random;
    use crate::control_plane::datagram::News;
    use crate::control_plane::membership::{EntryStamp, MapDigest};

    const SECOND: u64 = 1_000_000;

    fn gossip() -> Gossip {
        Gossip::new(&ControlLimits { members_max: 3, ..ControlLimits::default() }, Random::new(1))
    }

    fn news(node: u64, version: u64, digest: u64) -> News {
        News { node: NodeId::new(node), stamp: EntryStamp { version, digest } }
    }

    fn datagram(gossip: &mut Gossip, room: usize) -> Vec<u64> {
        let mut budget = gossip.backlog();
        std::iter::from_fn(|| gossip.next_news(&mut budget, 2)).take(room).map(|news| news.node.raw()).collect()
    }

    #[test]
    fn fresh_news_goes_first_and_each_piece_so_often() {
        let mut gossip = gossip();
        for node in 1..=3 {
            gossip.tell(news(node, 1, 1));
        }
        assert_eq!(datagram(&mut gossip, 2), [3, 2]);
        gossip.tell(news(4, 1, 1));
        assert_eq!(datagram(&mut gossip, 9), [4, 1, 3, 2], "none twice in one datagram");
        gossip.tell(news(1, 2, 2));
        assert_eq!(datagram(&mut gossip, 9), [1, 4], "newer news of a node replaces older news");
        assert_eq!((datagram(&mut gossip, 9), datagram(&mut gossip, 9), gossip.backlog()), (vec![1], vec![], 0));
        (1..1000).for_each(|node| gossip.tell(news(node, 1, 1)));
        assert_eq!(gossip.backlog(), super::RUMORS_MAX);
    }

    #[test]
    fn a_comparison_that_brings_much_is_followed_by_another_and_not_told() {
        let mut gossip = gossip();
        gossip.on_compare(SECOND);
        assert!(gossip.on_compared(SECOND, 5));
        assert!(!gossip.on_digest(4 * SECOND, MapDigest(1), MapDigest(2)));
        assert!(!gossip.on_compared(4 * SECOND, 500));
        assert!(!gossip.on_digest(4 * SECOND, MapDigest(1), MapDigest(2)));
        assert!(gossip.on_digest(6 * SECOND, MapDigest(1), MapDigest(2)));
    }

    #[test]
    fn an_entry_is_pulled_once_unless_the_answer_is_lost_or_something_newer_is_told() {
        let mut gossip = gossip();
        let known = Some(EntryStamp { version: 5, digest: 5 });
        assert!(!gossip.wants(0, news(1, 5, 5), known), "we have it");
        assert!(!gossip.wants(0, news(1, 4, 9), known), "ours is newer");
        assert!(gossip.wants(0, news(1, 5, 6), known), "another state of the same version");
        assert!(!gossip.wants(1, news(1, 5, 6), known), "under way");
        assert!(gossip.wants(1, news(1, 7, 1), known), "newer than what is under way");
        assert!(!gossip.wants(2 * SECOND, news(1, 6, 1), known));
        assert!(gossip.wants(2 * SECOND + 1, news(1, 6, 1), known), "the answer counts as lost");
        gossip.on_entry(NodeId::new(1));
        assert!(gossip.wants(2 * SECOND + 2, news(1, 6, 1), known), "it came, but was not all");
    }

    #[test]
    fn pulls_are_limited() {
        let mut gossip = gossip();
        assert!((1..=3).all(|node| gossip.wants(0, news(node, 1, 1), None)));
        assert!(!gossip.wants(1, news(4, 1, 1), None));
        assert!(gossip.wants(2 * SECOND, news(4, 1, 1), None), "those whose answer is lost make room");
    }

    #[test]
    fn maps_that_stay_different_are_compared_more_and_more_seldom() {
        let (mut gossip, ours, theirs) = (gossip(), MapDigest(1), MapDigest(2));
        let mut compared_s = Vec::new();
        for second in 1..=1200 {
            let now_us = second * SECOND;
            assert!(!gossip.on_digest(now_us, ours, ours));
            if gossip.on_digest(now_us, theirs, ours) {
                gossip.on_compare(now_us);
                compared_s.push(second);
            }
        }
        assert_eq!(compared_s[0], 6, "a difference has to last for a while");
        let waits: Vec<_> = compared_s.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!((8..=13).contains(&waits[0]) && waits.last() >= Some(&225) && waits.len() < 10, "{waits:?}");
        gossip.on_map_changed();
        assert_eq!(gossip.compare_wait_us, gossip.limits.compare_every_us);
    }

    #[test]
    fn comparisons_for_an_operator_come_twice_a_second_and_do_not_put_off_later_ones() {
        let mut gossip = gossip();
        gossip.on_operated(0);
        let compared_ms: Vec<u64> = (0..20_000)
            .filter(|ms| {
                let is_due = gossip.on_digest(ms * 1000, MapDigest(1), MapDigest(2));
                is_due.then(|| gossip.on_compare(ms * 1000)).is_some()
            })
            .collect();
        assert_eq!(compared_ms[..9], [500, 1000, 1500, 2000, 2500, 3000, 3500, 4000, 4500]);
        assert!(compared_ms.len() == 10 && compared_ms[9] > 10_000, "{compared_ms:?}");
    }

    #[test]
    fn our_own_changes_and_long_agreement_begin_the_wait_anew() {
        let (mut gossip, ours, theirs) = (gossip(), MapDigest(1), MapDigest(2));
        assert!(!gossip.on_digest(SECOND, theirs, ours));
        gossip.on_map_changed();
        assert!(!gossip.on_digest(7 * SECOND, theirs, ours));
        assert!(!gossip.on_digest(40 * SECOND, theirs, ours), "long ago");
        assert!(gossip.on_digest(45 * SECOND, theirs, ours));
        gossip.on_compare(45 * SECOND);
        // A map that never settles is compared all the same, in the end.
        let first = (46..1000).find(|second| {
            gossip.on_map_changed();
            gossip.on_digest(second * SECOND, theirs, ours)
        });
        assert_eq!(first, Some(45 + 300));
    }
}

//! The clock skew between this node and the other members, and the node's time, as the first core has last measured them.
//! Operators see the skew, and FLUSHALL takes its marker from that time.
//!
//! Invariant: at most `NODES_MAX` nodes are tracked.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::limits::MEMBERS_MAX;
use annulus_cluster::data_plane::event::Now;

/// The capacity of the membership map.
const NODES_MAX: usize = MEMBERS_MAX;
/// Skew in milliseconds from which it is logged. It exceeds the error that network latency adds, and far exceeds the
/// skew of synchronised clocks.
pub const APART_MS: u64 = 500;

/// The state of the node's time.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) enum NodeTime {
    /// No majority of members has agreed on a time since the node started.
    #[default]
    Unconfirmed,
    /// The node waits for the members' clocks, which takes about half a second at most.
    Awaited,
    /// The node's time at a reading of the monotonic clock.
    Confirmed(Now),
}

/// The last measured skew of each peer.
#[derive(Debug, Default)]
pub struct ClockSkews {
    skews_ms: Mutex<BTreeMap<NodeId, i64>>,
    time: Mutex<NodeTime>,
    own_error_ms: AtomicI64,
}

impl ClockSkews {
    /// Replaces all measurements. The wall clock is `own_error_ms` ahead of the node's time.
    pub(crate) fn publish(&self, skews_ms: impl Iterator<Item = (NodeId, i64)>, time: NodeTime, own_error_ms: i64) {
        let skews_ms = skews_ms.take(NODES_MAX).collect();
        *self.skews_ms.lock().expect("a panic ends the process") = skews_ms;
        *self.time.lock().expect("a panic ends the process") = time;
        self.own_error_ms.store(own_error_ms, Ordering::Relaxed);
    }

    /// Whether the node waits for the members' clocks.
    pub(crate) fn is_time_awaited(&self) -> bool {
        matches!(*self.time.lock().expect("a panic ends the process"), NodeTime::Awaited)
    }

    /// The node's time at a reading of the machine's clocks, if a majority of members has confirmed it.
    pub(crate) fn confirmed_time_ms(&self, wall: Now) -> Option<u64> {
        let NodeTime::Confirmed(then) = *self.time.lock().expect("a panic ends the process") else { return None };
        let unix_ms = then.unix_ms + wall.steady_us.saturating_sub(then.steady_us) / 1000;
        Some(if unix_ms.abs_diff(wall.unix_ms) > APART_MS { unix_ms } else { wall.unix_ms })
    }

    /// The node's time at a reading of the machine's clocks. It is the wall clock until a majority has confirmed a time.
    pub fn node_time_ms(&self, wall: Now) -> u64 {
        self.confirmed_time_ms(wall).unwrap_or(wall.unix_ms)
    }

    /// How far this machine's wall clock is ahead of the node's time; 0 while the node uses that clock.
    pub(crate) fn own_error_ms(&self) -> i64 {
        self.own_error_ms.load(Ordering::Relaxed)
    }

    /// Records that a node's clock is `skew_ms` ahead of this one (behind, if negative). Returns true if the skew has
    /// newly reached [`APART_MS`], and should be logged.
    pub fn note(&self, node: NodeId, skew_ms: i64) -> bool {
        let mut skews = self.skews_ms.lock().expect("a panic ends the process");
        if skews.len() >= NODES_MAX && !skews.contains_key(&node) {
            skews.pop_first();
        }
        let is_apart = |skew_ms: i64| skew_ms.unsigned_abs() >= APART_MS;
        let before = skews.insert(node, skew_ms);
        is_apart(skew_ms) && !before.is_some_and(is_apart)
    }

    /// The last measured skew; `None` for a node that has answered no probe.
    pub fn of(&self, node: NodeId) -> Option<i64> {
        self.skews_ms.lock().expect("a panic ends the process").get(&node).copied()
    }

    /// The median skew in milliseconds, over this node and those that `counts` selects. Positive if this clock is
    /// behind.
    pub fn of_most_ms(&self, counts: impl Fn(NodeId) -> bool) -> i64 {
        let skews = self.skews_ms.lock().expect("a panic ends the process");
        let mut all: Vec<i64> = skews.iter().filter(|(node, _)| counts(**node)).map(|(_, skew_ms)| *skew_ms).collect();
        all.push(0);
        all.sort_unstable();
        all[(all.len() - 1) / 2]
    }

    /// The largest absolute skew in milliseconds, among the nodes that `counts` selects.
    pub fn farthest_ms(&self, counts: impl Fn(NodeId) -> bool) -> u64 {
        self.farthest(counts).map_or(0, |(_, skew_ms)| skew_ms.unsigned_abs())
    }

    /// The node with that skew, and the skew with its sign.
    pub(crate) fn farthest(&self, counts: impl Fn(NodeId) -> bool) -> Option<(NodeId, i64)> {
        let skews = self.skews_ms.lock().expect("a panic ends the process");
        let of_those = skews.iter().filter(|(node, _)| counts(**node));
        of_those.map(|(node, skew_ms)| (*node, *skew_ms)).max_by_key(|(_, skew_ms)| skew_ms.unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_one_counts_and_they_are_bounded() {
        let skews = ClockSkews::default();
        let node = |number: usize| NodeId::new(number as u64 + 1);
        assert_eq!(skews.of(node(0)), None);
        skews.note(node(1), 7);
        skews.note(node(1), -120_000);
        assert_eq!(skews.of(node(1)), Some(-120_000));
        for number in 0..NODES_MAX + 5 {
            skews.note(node(number), 1);
        }
        assert_eq!(skews.skews_ms.lock().unwrap().len(), NODES_MAX);
        assert_eq!(skews.of(node(NODES_MAX + 4)), Some(1));
    }

    #[test]
    fn clocks_that_come_apart_are_news_once() {
        let skews = ClockSkews::default();
        let (near, far) = (NodeId::new(1), NodeId::new(2));
        assert!(!skews.note(near, APART_MS as i64 - 1) && !skews.note(near, 1 - APART_MS as i64));
        assert!(skews.note(far, -300_000) && !skews.note(far, -300_001) && !skews.note(far, 300_000));
        assert!(!skews.note(far, 0) && skews.note(far, APART_MS as i64));
        assert_eq!((skews.farthest_ms(|_| true), skews.farthest_ms(|node| node == near)), (APART_MS, APART_MS - 1));
        assert_eq!(skews.farthest_ms(|_| false), 0);
    }

    #[test]
    fn most_clocks_outvote_one() {
        let skews = ClockSkews::default();
        assert_eq!(skews.of_most_ms(|_| true), 0);
        skews.note(NodeId::new(1), -600_000);
        skews.note(NodeId::new(2), -600_007);
        assert_eq!(skews.of_most_ms(|_| true), -600_000, "this one is ahead");
        skews.note(NodeId::new(2), 5);
        assert_eq!(skews.of_most_ms(|_| true), 0);
        assert_eq!(skews.of_most_ms(|node| node == NodeId::new(2)), 0);
    }
}

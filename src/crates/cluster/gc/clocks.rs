//! The cluster time: the median of the members' wall clocks, which decides what has expired everywhere (rule E2).
//!
//! The replies to a core's latency probes (`data_plane::latency`) carry the members' wall clocks. Between replies the
//! core extrapolates with the monotonic clock, so a silent member blocks nothing. With an even number of clocks the lower
//! median counts. So one wrong clock can neither purge a version early nor retain it.
//!
//! Invariant: there is no cluster time until a majority of members have reported their clocks.

use std::collections::BTreeMap;

use crate::base::feature::Feature;
use crate::base::ids::{NodeId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;

/// Replies are ignored that take this much longer than the shortest round trip: the error can be half of that time.
const ANSWER_US_MAX: u64 = 200_000;
/// How long after startup CASPaxos rounds wait for the members' clocks. The wait is bounded because a majority of a
/// key's acceptors may be reachable when a majority of members is not.
const AWAITED_US: u64 = 500_000;
/// The interval at which the median is recomputed.
const LOOK_EVERY_US: u64 = 100_000;
/// Clocks within this many milliseconds agree. It exceeds the network's measurement error, and far exceeds the skew of
/// synchronised clocks.
const APART_MS: u64 = 500;

/// A write is acknowledged at most this long after its purge time. Replicas keep it for 7 s more (rule X3).
const ACKNOWLEDGED_WITHIN_MS: u64 = 3_000;

/// The cluster time, as an offset from the local monotonic clock.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ClusterTime {
    ahead_ms: Option<i64>,
}

impl ClusterTime {
    pub(crate) fn at(self, now: Now) -> Option<u64> {
        self.ahead_ms.map(|ahead_ms| (now.steady_us / 1000).saturating_add_signed(ahead_ms))
    }

    /// The earliest purge time that agrees with the cluster time, and lets a write be acknowledged until its deadline; 0
    /// while the cluster time is unknown.
    pub(crate) fn earliest_purge_ms(self, now: Now, deadline_us: u64) -> u64 {
        let left_ms = (deadline_us.saturating_sub(now.steady_us) / 1000).max(ACKNOWLEDGED_WITHIN_MS - APART_MS);
        self.at(now).map_or(0, |common_ms| (common_ms + left_ms).saturating_sub(ACKNOWLEDGED_WITHIN_MS))
    }

    /// The deadline for acknowledging a write with this purge time, on both local clocks: the wall clock may be set back,
    /// and the monotonic clock stops while the machine is suspended.
    pub(crate) fn acknowledge_by(self, now: Now, ends_at_ms: u64) -> Now {
        let common_ms = self.at(now).unwrap_or(now.unix_ms.min(ends_at_ms));
        let left_ms = (ends_at_ms + ACKNOWLEDGED_WITHIN_MS).saturating_sub(common_ms);
        Now { unix_ms: now.unix_ms.saturating_add(left_ms), steady_us: now.steady_us.saturating_add(left_ms * 1000) }
    }
}

/// A core's estimates of the members' wall clocks.
#[derive(Debug, Default)]
pub(crate) struct MemberClocks {
    /// The offset of each member's wall clock from the local monotonic clock, in milliseconds.
    ahead_ms: BTreeMap<NodeId, i64>,
    /// The median offset, once a majority has reported.
    middle_ms: Option<i64>,
    /// A majority of the clocks agree with the median.
    is_agreed: bool,
    /// The offset of the local wall clock at the last check.
    own_ms: Option<i64>,
    looked_us: Option<u64>,
    /// The time at which the core first saw another member up.
    began_us: Option<u64>,
}

impl MemberClocks {
    /// Passes the cluster time to the store.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        if !context.routes.supports(Feature::PurgeTimes) {
            *self = Self::default();
            context.common.awaits_clocks = false;
            context.store.settle(0);
            return;
        }
        if self.looked_us.is_none_or(|looked_us| context.now.steady_us >= looked_us + LOOK_EVERY_US) {
            self.looked_us = Some(context.now.steady_us);
            if self.look(context.now, context.common.node, context.routes.members()) {
                context.common.latencies.probe_all();
            }
        }
        context.common.cluster_time = ClusterTime { ahead_ms: self.middle_ms };
        let common_ms = context.common.cluster_time.at(context.now).unwrap_or(0);
        context.store.settle(if mutated(Mutation::OwnClockExpires) { context.now.unix_ms } else { common_ms });
        if self.began_us.is_none()
            && context.routes.members().iter().any(|node| *node != context.common.node && context.routes.is_up(*node))
        {
            self.began_us = Some(context.now.steady_us);
        }
        let is_young = self
            .began_us
            .is_some_and(|began_us| context.now.steady_us < began_us + AWAITED_US + 3 * context.round_trip_us());
        let awaits_clocks = is_young && self.middle_ms.is_none();
        if awaits_clocks && !context.common.awaits_clocks {
            // The clocks that nodes reported before they joined were discarded.
            context.common.latencies.probe_all();
        }
        context.common.awaits_clocks = awaits_clocks;
    }

    /// Recomputes the median. Returns true if the members' clocks must be read again at once.
    fn look(&mut self, now: Now, own: NodeId, members: &[NodeId]) -> bool {
        self.ahead_ms.retain(|node, _| members.contains(node));
        let own_ms = ahead_ms(now, now.unix_ms);
        let has_jumped = self.own_ms.replace(own_ms).is_some_and(|before_ms| before_ms.abs_diff(own_ms) > APART_MS);
        if has_jumped {
            // The wall clock was stepped, or the machine was suspended while its monotonic clock stood still: the
            // offsets are stale.
            self.ahead_ms.clear();
        }
        let mut told: Vec<i64> = self.ahead_ms.values().copied().chain([own_ms]).collect();
        let others = members.iter().filter(|node| **node != own).count();
        told.sort_unstable();
        let are_most = told.len() * 2 > others + 1;
        self.middle_ms = are_most.then(|| told[(told.len() - 1) / 2]);
        let agrees = |ahead_ms: &&i64| self.middle_ms.is_some_and(|middle| middle.abs_diff(**ahead_ms) <= APART_MS);
        let has_heard = !self.ahead_ms.is_empty();
        self.is_agreed = has_heard && told.iter().filter(agrees).count() * 2 > others + 1;
        has_jumped
    }

    /// The time by which expiry is judged: the local wall clock, unless a majority of members agree on another time.
    pub(crate) fn judge(&self, now: Now) -> u64 {
        let agreed_ms = self.middle_ms.filter(|_| self.is_agreed);
        let common_ms = agreed_ms.map(|middle_ms| (now.steady_us / 1000).saturating_add_signed(middle_ms));
        common_ms.filter(|common_ms| common_ms.abs_diff(now.unix_ms) > APART_MS).unwrap_or(now.unix_ms)
    }

    /// Records a member's wall clock. The request id `asked` is the time at which the request was sent.
    pub(crate) fn on_told(&mut self, now: Now, node: NodeId, asked: RequestId, unix_ms: u64, distance_us: u64) {
        let took_us = now.steady_us.checked_sub(asked.0);
        if let Some(took_us) = took_us.filter(|took_us| *took_us <= distance_us + ANSWER_US_MAX) {
            // Assume that the peer read its clock halfway through the round trip.
            if self.ahead_ms.insert(node, ahead_ms(now, unix_ms.saturating_add(took_us / 2000))).is_none() {
                self.looked_us = None;
            }
        }
    }
}

/// The offset of a wall clock from the local monotonic clock.
fn ahead_ms(now: Now, unix_ms: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(unix_ms) - signed(now.steady_us / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    fn at(seconds: u64, ahead_ms: i64) -> Now {
        Now {
            unix_ms: (NOON_MS + seconds * 1000).saturating_add_signed(ahead_ms),
            steady_us: 5_000_000 + seconds * 1_000_000,
        }
    }

    /// The common time in seconds after noon, as a node finds it out whose own clock is off.
    fn common(own_ahead_ms: i64, told_ahead_ms: &[Option<i64>]) -> Option<u64> {
        let members: Vec<NodeId> = (1..=told_ahead_ms.len() as u64 + 1).map(NodeId::new).collect();
        let mut clocks = MemberClocks::default();
        for (node, ahead_ms) in members[1..].iter().zip(told_ahead_ms) {
            if let Some(ahead_ms) = ahead_ms {
                clocks.on_told(at(7, own_ahead_ms), *node, RequestId(at(7, 0).steady_us), at(7, *ahead_ms).unix_ms, 0);
            }
        }
        clocks.look(at(20, own_ahead_ms), members[0], &members);
        let middle_ms = clocks.middle_ms?;
        Some((at(20, 0).steady_us / 1000).saturating_add_signed(middle_ms) - NOON_MS)
    }

    #[test]
    fn one_wrong_clock_changes_nothing() {
        let hour = HOUR_MS as i64;
        for wrong in [-hour, hour] {
            assert_eq!(common(wrong, &[Some(0), Some(0)]), Some(20_000), "this node's own");
            assert_eq!(common(0, &[Some(wrong), Some(0)]), Some(20_000), "another one's");
            assert_eq!(common(0, &[Some(wrong), Some(0), None, Some(0)]), Some(20_000), "while one is silent");
        }
        assert_eq!(common(0, &[Some(hour)]), Some(20_000), "of two the one that is behind: nothing ends early");
        assert_eq!(common(0, &[]), Some(20_000), "a node alone has its own");
    }

    #[test]
    fn a_wrong_clock_gives_way_where_most_agree() {
        let judged = |own_ms: i64, told: &[(u64, i64)], count: u64| {
            let members: Vec<NodeId> = (1..=count).map(NodeId::new).collect();
            let mut clocks = MemberClocks::default();
            for (node, ahead_ms) in told {
                let asked = RequestId(at(7, 0).steady_us);
                clocks.on_told(at(7, own_ms), NodeId::new(*node), asked, at(7, *ahead_ms).unix_ms, 0);
            }
            clocks.look(at(7, own_ms), members[0], &members);
            clocks.judge(at(20, own_ms)) as i64 - at(20, 0).unix_ms as i64
        };
        let hour = HOUR_MS as i64;
        assert_eq!(judged(hour, &[(2, 0), (3, 0)], 3), 0);
        assert_eq!(judged(-hour, &[(2, 3), (3, 1)], 3), 1);
        assert_eq!(judged(40, &[(2, 0), (3, 0)], 3), 40, "that near a clock is right");
        assert_eq!(judged(0, &[(2, -hour)], 2), 0, "of two nobody knows which is wrong");
        assert_eq!(judged(hour, &[(2, 0)], 3), hour, "nor while one is silent");
    }

    #[test]
    fn a_clock_that_jumps_makes_what_was_told_old() {
        let members: Vec<NodeId> = (1..=3).map(NodeId::new).collect();
        let mut clocks = MemberClocks::default();
        let tell = |clocks: &mut MemberClocks, now: Now, unix_ms: u64| {
            members[1..].iter().for_each(|node| clocks.on_told(now, *node, RequestId(now.steady_us), unix_ms, 0));
            clocks.look(now, members[0], &members);
        };
        tell(&mut clocks, at(7, 0), at(7, 0).unix_ms);
        assert!(clocks.is_agreed);
        // The machine slept for an hour, and its steady clock with it.
        let hour = HOUR_MS as i64;
        assert!(clocks.look(at(8, hour), members[0], &members), "all members are asked at once");
        assert_eq!(clocks.middle_ms, None);
        assert_eq!(clocks.judge(at(8, hour)), at(8, hour).unix_ms, "until then its own clock counts");
        tell(&mut clocks, at(9, hour), at(9, hour).unix_ms);
        assert!(clocks.is_agreed);
    }

    #[test]
    fn most_have_to_tell_and_late_answers_say_nothing() {
        assert_eq!((common(0, &[None, None]), common(0, &[None, None, Some(0)])), (None, None));
        assert_eq!(common(0, &[None, Some(0)]), Some(20_000));
        let (mut clocks, node) = (MemberClocks::default(), NodeId::new(2));
        clocks.on_told(at(9, 0), node, RequestId(at(7, 0).steady_us), at(7, 0).unix_ms, 0);
        clocks.on_told(at(9, 0), node, RequestId(at(10, 0).steady_us), at(9, 0).unix_ms, 0);
        assert!(clocks.ahead_ms.is_empty());
    }
}

//! A core's time, which no single wall clock can move (rules K1 and K2), and the cluster time (rule E2).
//!
//! The replies to a core's latency probes (`data_plane::latency`) carry the members' wall clocks. Each is kept as an
//! offset from the local monotonic clock, so a silent member blocks nothing.
//!
//! ```text
//!  trusted time   the last time on which a majority of the members agreed, continued by the monotonic clock
//!  node's time    the wall clock while it is near the trusted time, and else the trusted time; expiries, dots and
//!                 ballots use it
//!  cluster time   the lower median of the clocks, which decides what has expired everywhere
//! ```
//!
//! A step of the wall clock may be an error, or the end of a suspension during which the monotonic clock stood still.
//! Only the other members can tell. So after a step, as after a start, the core begins no command until they have
//! replied, for half a second at most. Until a majority has agreed for the first time, the core trusts the wall clock
//! with which it started. A node without other members follows its wall clock.
//!
//! Invariant: there is no cluster time until a majority of members have reported their clocks.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::base::feature::Feature;
use crate::base::ids::{NodeId, RequestId};
use crate::base::mutation::{Mutation, mutated};
use crate::bugs::{BALLOTS_KEEP_FIRST_CLOCK, CLOCK_STEP_FOLLOWED, FIRST_CLOCK_TRUSTED};
use crate::data_plane::event::Now;
use crate::data_plane::event_context::{Common, EventContext};

/// Replies are ignored that take this much longer than the shortest round trip: the error can be half of that time.
const ANSWER_US_MAX: u64 = 200_000;
/// How long commands wait for the members' clocks. The wait is bounded because a key's quorum may be reachable when a
/// majority of members is not.
const AWAITED_US: u64 = 500_000;
/// The interval at which the median is recomputed, and at which a core that waits repeats its probes.
const REVIEW_EVERY_US: u64 = 100_000;
/// Clocks within this many milliseconds agree. It exceeds the network's measurement error, and far exceeds the skew of
/// synchronised clocks.
pub(crate) const APART_MS: u64 = 500;

/// A write is acknowledged at most this long after its purge time. Replicas keep it for 7 s more (rule X3).
const ACKNOWLEDGED_WITHIN_MS: u64 = 3_000;

/// The cluster time and the wall clock, as requests need them.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ClusterTime {
    /// The cluster time, as an offset from the local monotonic clock.
    ahead_ms: Option<i64>,
    /// How far the wall clock is ahead of the node's time.
    wall_error_ms: i64,
}

impl ClusterTime {
    pub(crate) fn at(self, now: Now) -> Option<u64> {
        self.ahead_ms.map(|ahead_ms| time_at(now, ahead_ms))
    }

    /// The machine's own clocks at the node's time `now`.
    #[inline]
    pub(crate) fn uncorrected(self, now: Now) -> Now {
        Now { unix_ms: now.unix_ms.wrapping_add_signed(self.wall_error_ms), ..now }
    }

    /// The earliest purge time that agrees with the cluster time, and lets a write be acknowledged until its deadline; 0
    /// while the cluster time is unknown.
    pub(crate) fn earliest_purge_ms(self, now: Now, deadline_us: u64) -> u64 {
        let left_ms = (deadline_us.saturating_sub(now.steady_us) / 1000).max(ACKNOWLEDGED_WITHIN_MS - APART_MS);
        self.at(now).map_or(0, |common_ms| (common_ms + left_ms).saturating_sub(ACKNOWLEDGED_WITHIN_MS))
    }

    /// The deadline for acknowledging a write with this purge time, on both [uncorrected](Self::uncorrected) clocks: the
    /// wall clock may be set back, and the monotonic clock stops while the machine is suspended.
    pub(crate) fn acknowledge_by(self, now: Now, ends_at_ms: u64) -> Now {
        let common_ms = self.at(now).unwrap_or(now.unix_ms.min(ends_at_ms));
        let left_ms = (ends_at_ms + ACKNOWLEDGED_WITHIN_MS).saturating_sub(common_ms);
        Now {
            unix_ms: self.uncorrected(now).unix_ms.saturating_add(left_ms),
            steady_us: now.steady_us.saturating_add(left_ms * 1000),
        }
    }
}

/// A core's estimates of the members' wall clocks. All are offsets from the local monotonic clock, in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct MemberClocks {
    /// The other members' clocks.
    ahead_ms: BTreeMap<NodeId, i64>,
    /// The local wall clock, as it was last read.
    own_ms: Option<i64>,
    /// When that clock last stepped. Earlier measurements are void.
    stepped_us: u64,
    /// The lower median, once a majority has reported.
    median_ms: Option<i64>,
    /// A majority of the clocks agree with the median.
    is_agreed: bool,
    /// The trusted time; `None` without other members.
    trusted_ms: Option<i64>,
    /// A majority has agreed on the trusted time.
    is_confirmed: bool,
    /// A majority has agreed since the last step too, which may have ended a suspension.
    is_current: bool,
    /// When a review last moved the node's time. The driver reads the new time in its next iteration.
    moved_us: Option<u64>,
    reviewed_us: Option<u64>,
    /// The number of members that were up and had not reported at the last review; `None` after a start or a step.
    unheard: Option<usize>,
    /// When the wait for the members' clocks began, and when the core last asked them.
    wait: Option<(u64, u64)>,
}

impl MemberClocks {
    /// Takes a reading of the machine's clocks, and returns the node's time.
    #[inline]
    pub(crate) fn read(&mut self, wall: Now, common: &mut Common) -> u64 {
        if self.note_wall_clock(wall) && self.trusted_ms.is_some() {
            common.await_clocks(true);
        }
        let unix_ms = self.time(wall);
        common.cluster_time.wall_error_ms = wall.unix_ms.wrapping_sub(unix_ms).cast_signed();
        unix_ms
    }

    /// The node's time at a reading of the machine's clocks.
    #[inline]
    pub(crate) fn time(&self, wall: Now) -> u64 {
        match self.trusted_ms.map(|trusted_ms| time_at(wall, trusted_ms)) {
            Some(trusted_ms) if trusted_ms.abs_diff(wall.unix_ms) > APART_MS => trusted_ms,
            _ => wall.unix_ms,
        }
    }

    /// Whether a majority of members has agreed on the node's time since the core started.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// How far each member's wall clock is ahead of the local one.
    pub(crate) fn skews_ms(&self) -> impl Iterator<Item = (NodeId, i64)> {
        self.ahead_ms.iter().filter_map(|(node, ahead_ms)| Some((*node, ahead_ms.saturating_sub(self.own_ms?))))
    }

    /// Returns true if the wall clock has stepped since the last call.
    #[inline]
    fn note_wall_clock(&mut self, wall: Now) -> bool {
        let own_ms = ahead_ms(wall, wall.unix_ms);
        let has_stepped = self.own_ms.replace(own_ms).is_some_and(|before_ms| before_ms.abs_diff(own_ms) > APART_MS);
        if has_stepped {
            self.on_step(wall);
        }
        has_stepped
    }

    /// Discards the measurements: they are wrong if the machine was suspended.
    #[cold]
    fn on_step(&mut self, wall: Now) {
        self.ahead_ms.clear();
        self.stepped_us = wall.steady_us;
        self.reviewed_us = None;
        self.unheard = None;
        self.is_current = false;
        if CLOCK_STEP_FOLLOWED.is_on() {
            self.trusted_ms = None;
        }
    }

    /// Applies new routes at once, so that no command runs between a member's coming up and the wait for its clock.
    pub(crate) fn on_routes(&mut self, context: &mut EventContext<'_>) {
        if self.own_ms.is_some() && !self.is_current {
            self.reviewed_us = None;
            self.on_tick(context);
        }
    }

    /// Updates the trusted time and the wait for it, and passes the cluster time to the store.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        if !context.routes.supports(Feature::PurgeTimes) {
            *self = Self { own_ms: self.own_ms, trusted_ms: self.trusted_ms, ..Self::default() };
            context.common.await_clocks(false);
            context.store.settle(0);
            return;
        }
        let now_us = context.now.steady_us;
        let wall = context.common.cluster_time.uncorrected(context.now);
        self.note_wall_clock(wall);
        if self.wait.is_some() || self.reviewed_us.is_none_or(|reviewed_us| now_us >= reviewed_us + REVIEW_EVERY_US) {
            self.reviewed_us = Some(now_us);
            let was_confirmed = self.is_confirmed;
            self.review(wall, context.common.node, context.routes.members());
            if !was_confirmed && self.moved_us == Some(now_us) && !BALLOTS_KEEP_FIRST_CLOCK.is_on() {
                context.common.acceptor.correct_start(self.time(wall));
            }
            self.review_wait(context);
        }
        context.common.await_clocks(self.wait.is_some());
        context.common.cluster_time.ahead_ms = self.cluster_ms();
        let common_ms = context.common.cluster_time.at(context.now).unwrap_or(0);
        context.store.settle(if mutated(Mutation::OwnClockExpires) { wall.unix_ms } else { common_ms });
    }

    /// Recomputes the median, and trusts it if a majority of the clocks agree with it.
    fn review(&mut self, wall: Now, own: NodeId, members: &[NodeId]) {
        self.ahead_ms.retain(|node, _| members.contains(node));
        let own_ms = ahead_ms(wall, wall.unix_ms);
        let others = members.iter().filter(|node| **node != own).count();
        let mut clocks: Vec<i64> = self.ahead_ms.values().copied().collect();
        // The clock of a node that has not joined has no vote.
        if others == 0 || members.contains(&own) {
            clocks.push(own_ms);
        }
        clocks.sort_unstable();
        let is_majority = |count: usize| count * 2 > members.len();
        let median_ms = clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(own_ms);
        let agreeing = clocks.iter().filter(|ahead_ms| ahead_ms.abs_diff(median_ms) <= APART_MS).count();
        self.median_ms = is_majority(clocks.len()).then_some(median_ms);
        self.is_agreed = is_majority(agreeing);

        let before_ms = self.time(wall);
        if others == 0 {
            self.trusted_ms = None;
            self.is_confirmed = false;
            self.is_current = false;
            self.unheard = None;
        } else if self.is_agreed {
            self.trusted_ms = Some(median_ms);
            self.is_confirmed = true;
            self.is_current = true;
        } else if self.trusted_ms.is_none() {
            self.trusted_ms = Some(own_ms);
        }
        if self.time(wall).abs_diff(before_ms) > APART_MS {
            self.moved_us = Some(wall.steady_us);
        }
    }

    /// Begins the wait for the members' clocks after a start or a step, or when a member that can decide comes up. Ends
    /// it when a majority agrees, or when no more can be learned.
    fn review_wait(&mut self, context: &mut EventContext<'_>) {
        let routes = context.routes;
        let now_us = context.now.steady_us;
        let is_missing = |node: &&NodeId| **node != context.common.node && !self.ahead_ms.contains_key(node);
        let missing = routes.members().iter().filter(is_missing);
        let unheard = missing.clone().filter(|node| routes.is_up(**node)).count();
        // A node that has just started or woken does not know yet which members are up.
        let awaited = if self.is_current { unheard } else { missing.count() };
        let is_news = self.trusted_ms.is_some() && self.unheard.replace(unheard).is_none_or(|before| unheard > before);
        if self.is_agreed || awaited == 0 {
            if self.moved_us != Some(now_us) {
                self.wait = None;
            }
        } else if is_news {
            self.wait = Some((now_us, now_us));
            context.common.latencies.probe_all();
        } else if let Some((began_us, asked_us)) = self.wait {
            if now_us >= began_us + AWAITED_US + 3 * context.round_trip_us() {
                self.wait = None;
            } else if now_us >= asked_us + REVIEW_EVERY_US {
                self.wait = Some((began_us, now_us));
                context.common.latencies.probe_all();
            }
        }
        if !self.is_confirmed && FIRST_CLOCK_TRUSTED.is_on() {
            self.wait = None;
        }
    }

    /// The cluster time. Clocks that disagree do not carry it beyond the time on which they last agreed.
    fn cluster_ms(&self) -> Option<i64> {
        match self.trusted_ms {
            Some(trusted_ms) if self.is_confirmed => self.median_ms.map(|median_ms| median_ms.min(trusted_ms)),
            _ => self.median_ms,
        }
    }

    /// Records a member's wall clock. The request id `asked` is the time at which the request was sent.
    pub(crate) fn on_told(&mut self, now: Now, node: NodeId, asked: RequestId, unix_ms: u64, distance_us: u64) {
        let Some(took_us) = now.steady_us.checked_sub(asked.0) else { return };
        if asked.0 >= self.stepped_us && took_us <= distance_us + ANSWER_US_MAX {
            // Assume that the peer read its clock halfway through the round trip.
            let told_ms = ahead_ms(now, unix_ms.saturating_add(took_us / 2000));
            if self.ahead_ms.insert(node, told_ms).is_none_or(|before_ms| before_ms.abs_diff(told_ms) > APART_MS) {
                self.reviewed_us = None;
            }
        }
    }
}

/// The offset of a wall clock from the local monotonic clock.
#[inline]
fn ahead_ms(now: Now, unix_ms: u64) -> i64 {
    let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
    signed(unix_ms) - signed(now.steady_us / 1000)
}

/// The reading of a wall clock with this offset.
#[inline]
fn time_at(now: Now, ahead_ms: i64) -> u64 {
    (now.steady_us / 1000).saturating_add_signed(ahead_ms)
}

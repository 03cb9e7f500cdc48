//! The dots that a replica may give a forwarded SET (rule S29).
//!
//! If the replica falls silent, the client's node does not learn the write's dot. It has named a range for that dot, so it
//! can still tell whether a majority has seen the write, and can replace the write wherever it is.
//!
//! Invariant: a write that was forwarded with a range gets a dot in that range, or is not executed.

use annulus_object::{Clock, Dot, Write};
use siphasher::sip128::SipHasher13;

use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::limits::CLOCK_LAST;
use crate::bugs;
use crate::coordinator::compose::WriteRef;
use crate::data_plane::event_context::EventContext;
use crate::gc::clocks::APART_MS;

/// The length of a range. A replica needs the write within this time. Both nodes compute the range from it, so it is part of
/// the protocol.
const RANGE_MS: u64 = 250;
/// The clocks of two members differ by at most this much, unless one has assigned dots with a wrong time.
const SKEW_MS_MAX: u64 = 2 * APART_MS;
/// Two nodes' estimates of the cluster time differ by their measurement errors, which stay below this.
const ESTIMATE_ERROR_MS: u64 = 200;
/// A larger write might not arrive within its range, and would then be sent twice.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// The dots of one actor in [`RANGE_MS`] milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DotRange {
    first: Dot,
}

impl DotRange {
    /// The range for a write that goes to this replica now, and the time on the steady clock from which no replica assigns a dot
    /// in it. `None` if no doubt of the write could be settled.
    pub(crate) fn choose(context: &EventContext<'_>, write: &WriteRef<'_>, replica: NodeId) -> Option<(Self, u64)> {
        let is_set = write.context.is_none() && write.wanted.value.is_some() && write.wanted.value_dot.is_none();
        if !is_set || write.bytes() > WRITE_BYTES_MAX || !context.routes.supports_with(replica, Feature::DotRanges) {
            return None;
        }
        // The dots of all members follow the fastest clock.
        let seen = write.own.map_or(Clock::ZERO, |own| own.clock).max(context.store.clock());
        let clock = Clock::from_unix_ms(context.now.unix_ms, 0).max(seen.checked_next()?);
        let cluster_ms = context.common.cluster_time.at(context.now)?;
        if clock.unix_ms() > cluster_ms + SKEW_MS_MAX {
            return None;
        }
        let range = Self { first: Dot::new(clock, context.routes.actor_of(replica)?) };
        // A replica's time may be behind the cluster's.
        let lag_ms = if bugs::SETTLEMENT_IGNORES_LAG.is_on() { 0 } else { APART_MS + ESTIMATE_ERROR_MS };
        let left_ms = (range.last().clock.unix_ms() + lag_ms).saturating_sub(cluster_ms);
        (range.last().clock <= CLOCK_LAST).then_some((range, context.now.steady_us + left_ms * 1000))
    }

    /// The write as it is forwarded. A blind write has no value dot, so that field carries the first dot of its range.
    pub(crate) fn attach(self, write: Write<'_>) -> Write<'_> {
        assert!(write.value_dot.is_none(), "only a new value gets a range");
        Write { value_dot: Some(self.first), ..write }
    }

    /// The inverse of [`DotRange::attach`], for a blind write.
    pub(crate) fn detach(write: &mut Write<'_>) -> Option<Self> {
        write.value_dot.take_if(|dot| *dot != Write::VERSIONED).map(|first| Self { first })
    }

    /// Moves this replica's clock into the range if it is a little behind. It does not follow a clock that is far ahead.
    pub(crate) fn catch_up(self, context: &mut EventContext<'_>) {
        let now_ms = context.now.unix_ms;
        let is_near = (now_ms..=now_ms + SKEW_MS_MAX).contains(&self.first.clock.unix_ms());
        if is_near && context.store.clock() < self.first.clock {
            context.store.stamp(now_ms, self.first.clock);
        }
    }

    pub(crate) fn contains(self, dot: Dot) -> bool {
        dot.actor == self.first.actor && (self.first.clock..=self.last().clock).contains(&dot.clock)
    }

    fn last(self) -> Dot {
        Dot::new(Clock::from_unix_ms(self.first.clock.unix_ms() + RANGE_MS, 0), self.first.actor)
    }
}

/// A forwarded SET that has ended in doubt. Its replica has given it a dot from [`SetInDoubt::first_dot`] to
/// [`SetInDoubt::last_dot`], or never executes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetInDoubt {
    range: DotRange,
    value_digest: (u64, u64),
    expires_at_ms: u64,
}

impl SetInDoubt {
    pub(crate) fn new(range: DotRange, write: &Write<'_>) -> Self {
        let value = write.value.expect("only a SET gets a range");
        Self { range, value_digest: digest(value), expires_at_ms: write.expires_at_ms }
    }

    /// The lowest dot that the write may have. A context that does not cover it has not seen the write.
    #[must_use]
    pub fn first_dot(&self) -> Dot {
        self.range.first
    }

    /// The highest dot that the write may have. A write whose context covers it replaces the write.
    #[must_use]
    pub fn last_dot(&self) -> Dot {
        self.range.last()
    }

    /// The expiry of the written value, in Unix milliseconds; 0 is never.
    #[must_use]
    pub fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }

    /// Whether the write has this stored value and this expiry.
    #[must_use]
    pub fn writes(&self, value: &[u8], expires_at_ms: u64) -> bool {
        expires_at_ms == self.expires_at_ms && digest(value) == self.value_digest
    }
}

fn digest(value: &[u8]) -> (u64, u64) {
    SipHasher13::new().hash(value).as_u64()
}

#[cfg(test)]
mod tests {
    use annulus_object::Actor;

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn dot(after_ms: u64, logical: u16, incarnation: u16) -> Dot {
        Dot::new(Clock::from_unix_ms(NOW_MS + after_ms, logical), Actor::new(7, incarnation))
    }

    #[test]
    fn a_range_has_the_dots_of_one_actor_between_its_ends() {
        let range = DotRange { first: dot(0, 3, 1) };
        for inside in [dot(0, 3, 1), dot(1, 0, 1), dot(RANGE_MS, 0, 1)] {
            assert!(range.contains(inside), "{inside:?}");
        }
        for outside in [dot(0, 2, 1), dot(RANGE_MS, 1, 1), dot(1, 0, 2)] {
            assert!(!range.contains(outside), "{outside:?}");
        }
    }

    #[test]
    fn a_forwarded_write_carries_its_range() {
        let range = DotRange { first: dot(0, 0, 1) };
        let set = Write::value(b"value", 9);
        let mut forwarded = range.attach(set);
        assert_eq!(DotRange::detach(&mut forwarded), Some(range));
        assert_eq!(forwarded, set);

        let mut versioned = Write { value_dot: Some(Write::VERSIONED), ..set };
        assert_eq!(DotRange::detach(&mut versioned), None);
        assert_eq!(versioned.value_dot, Some(Write::VERSIONED));
    }
}

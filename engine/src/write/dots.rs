//! Assigns the dots of this core's writes, from a hybrid logical clock (Kulkarni et al., 2014).

use annulus_object::{Actor, Clock, Dot, HybridClock};

use crate::config::Config;
use crate::format::record::{Kind, RecordRef};

/// The actor and the clock of new dots, and the context that a new dot implies.
pub(crate) struct DotGenerator {
    pub(crate) actor: Actor,
    pub(crate) clock: HybridClock,
    /// After a crash the clock is at or above this.
    pub(crate) kept_clock: Clock,
    /// The context floor of every new dot. On a standalone node it covers all versions merged when this store opened.
    pub(crate) context_floor: Clock,
    /// The largest clock of any sibling observed, from any actor.
    pub(crate) highest: Clock,
}

impl DotGenerator {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            actor: config.actor,
            clock: HybridClock::new(config.clock),
            kept_clock: Clock::ZERO,
            context_floor: if config.is_alone { config.clock } else { Clock::ZERO },
            highest: Clock::ZERO,
        }
    }

    /// A new dot, above `above` and above every earlier one.
    #[inline]
    pub(crate) fn next_dot(&mut self, now_ms: u64, above: Clock) -> Dot {
        Dot::new(self.clock.stamp(now_ms, above), self.actor)
    }

    /// Whether a new dot covers a version implicitly, without a context entry.
    #[inline]
    pub(crate) fn is_covered(&self, dot: Dot, floor: Clock) -> bool {
        floor <= self.context_floor && (dot.actor == self.actor || dot.clock <= self.context_floor)
    }

    pub(crate) fn plain_clock_of_record(&self, record: &RecordRef<'_>) -> Option<Clock> {
        let is_plain = record.kind() != Kind::Siblings && record.context_entries().next().is_none();
        (is_plain && self.is_covered(record.dot(), record.floor())).then_some(record.dot().clock)
    }
}

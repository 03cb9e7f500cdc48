//! The value dot: where the value of a version comes from, if its write did not create it.
//!
//! | the write | clock of the value dot | actor of the value dot |
//! |---|---|---|
//! | creates a value (SET) | none | none |
//! | copies a value that nothing has changed (EXPIRE after SET) | the value's birth | the actor of that write |
//! | changes a value (INCR) | the value's birth | node 0, incarnation 0 |
//! | copies a changed value | the value's birth | 47 bits of ticks from birth to change, 1 if that was no Paxos round; incarnation 0 |
//!
//! No node has incarnation 0. The birth orders siblings and decides whether a FLUSHALL removes the value. The last
//! change decides whether a concurrent delete has seen the value that a copy carries.

use crate::dot::NODE_MAX;
use crate::{Actor, Clock, Context, Dot, SiblingRef};

const CHANGED_NOW: Actor = Actor::new(0, 0);
/// Placeholder for the actor of a change outside Paxos, for which a value dot has no room.
const UNKNOWN: Actor = Actor::new(1, 0);
/// 47 bits hold 99 days. A change moves an older birth up to this age: no FLUSHALL or concurrent SET is pending for so
/// long.
const AGE_MAX_MS: u64 = 90 * 24 * 3600 * 1000;

impl Dot {
    /// The value dot of a write that changes a value with this birth.
    #[must_use]
    pub fn of_change(birth: Clock, now_unix_ms: u64) -> Dot {
        Dot::new(birth.max(Clock::from_unix_ms(now_unix_ms.saturating_sub(AGE_MAX_MS), 0)), CHANGED_NOW)
    }
}

impl SiblingRef<'_> {
    /// The write that last changed the value, if a command has changed it since its birth.
    #[must_use]
    pub fn last_change(&self) -> Option<Dot> {
        let value_dot = self.value_dot.filter(|value_dot| value_dot.actor.incarnation() == 0)?;
        if value_dot.actor == CHANGED_NOW {
            return Some(self.dot);
        }
        let (ticks, is_relaxed) = (value_dot.actor.node() >> 1, value_dot.actor.node() & 1 == 1);
        let clock = Clock::from_raw(value_dot.clock.raw() + ticks).unwrap_or(Clock::MAX);
        Some(Dot::new(clock.min(self.dot.clock), if is_relaxed { UNKNOWN } else { Actor::CLAIMS }))
    }

    /// The write whose value this version carries unchanged, if it is a copy.
    #[must_use]
    pub fn copy_of(&self) -> Option<Dot> {
        self.last_change().or(self.value_dot).filter(|original| *original != self.dot)
    }

    /// Whether this version is a copy of a value that `context` has seen. For a change outside Paxos, the clocks
    /// decide.
    #[must_use]
    pub fn is_copy_seen_by(&self, context: &Context) -> bool {
        self.copy_of().is_some_and(|original| match original.actor {
            UNKNOWN => context.highest() > original.clock,
            _ => context.covers(original),
        })
    }

    /// The value dot of a write that copies this version's value.
    #[must_use]
    pub fn value_dot_of_copy(&self) -> Dot {
        let Some(birth) = self.value_dot.filter(|value_dot| value_dot.actor == CHANGED_NOW) else {
            return self.made_by();
        };
        let ticks = (self.dot.clock.raw() - birth.clock.raw()).min(NODE_MAX >> 1);
        let birth = Clock::from_raw(self.dot.clock.raw() - ticks).expect("it is below the version's clock");
        Dot::new(birth, Actor::new(ticks << 1 | u64::from(self.dot.actor != Actor::CLAIMS), 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shown;

    const NODE: Actor = Actor::new(NODE_MAX, 1);

    fn version(clock: u64, actor: Actor, value_dot: Option<Dot>) -> SiblingRef<'static> {
        let dot = Dot::new(Clock::from_raw(clock).unwrap(), actor);
        SiblingRef { value: Some(b"v"), value_dot, ..SiblingRef::tombstone(dot) }
    }

    fn changed(clock: u64, actor: Actor, of: &SiblingRef<'_>) -> SiblingRef<'static> {
        version(clock, actor, Some(Dot::of_change(of.made_by().clock, Clock::from_raw(clock).unwrap().unix_ms())))
    }

    fn copied(clock: u64, actor: Actor, of: &SiblingRef<'_>) -> SiblingRef<'static> {
        version(clock, actor, Some(of.value_dot_of_copy()))
    }

    #[test]
    fn a_copy_names_the_last_write_that_set_or_changed_its_value() {
        let set = version(10, NODE, None);
        let seen = |dots: &[Dot]| Context::from_parts(Clock::ZERO, dots.iter().map(|dot| (dot.actor, dot.clock)));
        for original in
            [set, changed(20, Actor::CLAIMS, &set), changed(20, NODE, &set), changed(1 << 49, Actor::CLAIMS, &set)]
        {
            let delete = Dot::new(original.dot.clock.next(), Actor::new(7, 1));
            assert!(!original.is_copy_seen_by(&seen(&[original.dot, delete])), "it is no copy");
            let first = copied(1 << 50, NODE, &original);
            for copy in [first, copied(1 << 51, Actor::CLAIMS, &first)] {
                assert_eq!(copy.made_by().clock, original.made_by().clock, "the birth stays");
                assert!(copy.is_copy_seen_by(&seen(&[original.dot, delete])));
                assert_eq!(copy.is_copy_seen_by(&seen(&[set.dot])), original == set);
            }
        }
    }

    #[test]
    fn a_copy_of_a_very_old_counter_hides_no_later_change() {
        let first = changed(1 << 49, Actor::CLAIMS, &version(10, NODE, None));
        let second = changed((1 << 49) + 1, Actor::CLAIMS, &first);
        assert_eq!(shown([second, copied(1 << 50, NODE, &first)], 0), Some(second));
    }

    #[test]
    fn a_copy_hides_no_later_change_and_a_change_hides_no_later_set() {
        let set = version(10, NODE, None);
        let first = changed(20, Actor::CLAIMS, &set);
        let second = changed(30, Actor::CLAIMS, &first);
        let ascending = [
            copied(90, NODE, &set),
            copied(91, NODE, &first),
            second,
            copied(92, NODE, &second),
            version(11, Actor::new(1, 1), None),
        ];
        for (index, older) in ascending.iter().enumerate() {
            for newer in &ascending[index + 1..] {
                assert_eq!([shown([*older, *newer], 0), shown([*newer, *older], 0)], [Some(*newer); 2]);
            }
        }
    }
}

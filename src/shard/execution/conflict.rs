//! A blind write that met versions which its coordinator lacked (rule S16), and the decision of its second round.

use std::collections::VecDeque;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::value::Outcome;
use annulus_object::{Actor, Clock, Dot};

use super::own_writes::OwnWrite;
use super::task::{Task, TaskKind};
use crate::bugs;
use crate::commands::read_object::ReadObject;

/// A blind write that a replica stored beside versions which it did not cover.
#[derive(Debug, Clone, Copy)]
pub(super) struct Conflict {
    own: OwnWrite,
    /// The newest of those versions. It may be a Paxos write that the replica has only promised to accept (rule S25).
    newest: Dot,
}

impl Conflict {
    pub(super) fn new(own: OwnWrite, newest: Dot) -> Self {
        Self { own, newest }
    }

    /// Whether the write must be made again, given the birth of the key's value. That value may be older than the
    /// write. If there is none, a command may have deleted the write while an older value hid it. After a mere promise
    /// the context says so. A write that a round has read as the key's value is not made twice.
    pub(super) fn is_lost(&self, object: &ReadObject<'_>, birth: Option<Dot>) -> bool {
        let context = object.context_to_replace();
        // Both are recorded if the round that has read the write ended in doubt, and a later one found the write hidden.
        let was_hidden = context.was_hidden(self.own.dot);
        if context.was_shown(self.own.dot) && !was_hidden && !bugs::CONSUMED_SET_REPEATED.is_on() {
            return false;
        }
        let is_promise = self.newest.actor == Actor::PROMISED;
        let is_lost = match birth {
            Some(birth) => !object.is_born_of(birth, self.own.dot) && birth.clock <= self.newest.clock,
            None if is_promise && !bugs::CONSUMED_SET_REPEATED.is_on() => false,
            None => self.own.dot.clock <= self.newest.clock,
        };
        (is_lost || is_promise && was_hidden) && !mutated(Mutation::HiddenSetStays)
    }

    /// Whether one of those versions may be newer than the write.
    pub(super) fn may_be_hidden(&self) -> bool {
        self.newest.clock >= self.own.dot.clock
    }

    /// Whether no read can ever return one of those versions instead of the write.
    pub(super) fn is_harmless(&self) -> bool {
        !self.may_be_hidden() && self.own.absent_from_ms == 0
    }
}

/// Blind writes that a second round makes again, because the key's value has hidden them.
#[derive(Debug, Clone, Copy)]
pub(super) struct RepeatedSet {
    /// The birth of the value that the round replaces.
    replaced: Dot,
    /// A plain write after this clock hides none of the writes: it has replaced them.
    newest: Clock,
}

impl RepeatedSet {
    /// The write of a round that has read `object` and changes it. `None` if the round has other tasks too, or if the key
    /// has no value.
    pub(super) fn of(tasks: &VecDeque<Task>, object: &ReadObject<'_>) -> Option<Self> {
        let replaced = object.visible()?.made_by();
        let mut newest = replaced.clock;
        for task in tasks {
            let TaskKind::Resolve(conflict) = task.kind else { return None };
            newest = newest.max(conflict.newest.clock).max(conflict.own.dot.clock);
        }
        Some(Self { replaced, newest })
    }

    /// Settles a doubt of that write, which had this ballot, by the object that the next round has read (rule G5). A value that
    /// another Paxos round has created proves nothing: that round may have found the key absent.
    pub(super) fn outcome(&self, object: &ReadObject<'_>, ballot: Option<Clock>) -> Outcome {
        // The birth of a changed value has incarnation 0.
        let is_plain = |birth: Dot| birth.actor != Actor::CLAIMS && birth.actor.incarnation() != 0;
        match object.visible().map(|value| value.made_by()) {
            Some(birth) if birth == self.replaced => Outcome::NotApplied,
            Some(birth) if birth.clock > self.newest && is_plain(birth) => Outcome::Applied,
            Some(birth) if Some(birth.clock) == ballot => Outcome::Applied,
            None if bugs::ABSENT_KEY_DENIES_SET.is_on() => Outcome::NotApplied,
            // A command may have taken the value, which must not appear a second time.
            _ => Outcome::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::{Context, SiblingRef, encode_object};

    use super::*;

    fn dot(clock: u64, actor: Actor) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), actor)
    }

    #[test]
    fn a_set_that_an_increment_has_built_on_is_not_written_again() {
        let (set, rival) = (dot(10, Actor::new(1, 1)), dot(10, Actor::new(2, 1)));
        let own = OwnWrite { dot: set, has_no_siblings: true, absent_from_ms: 0 };
        let conflict = Conflict { own, newest: dot(11, Actor::CLAIMS) };
        let (increment, birth) = (dot(12, Actor::CLAIMS), Dot::of_change(set.clock, 0));
        // With a rival of the same clock, the increment may have built on that one.
        for (seen, is_lost) in [(&[set, increment][..], false), (&[set, rival, increment], true)] {
            let (mut context, mut bytes) = (Context::default(), Vec::new());
            seen.iter().for_each(|dot| context.insert(*dot));
            let value = SiblingRef { value: Some(b"2"), value_dot: Some(birth), ..SiblingRef::tombstone(increment) };
            encode_object(&context, [value], &mut bytes);
            assert_eq!(conflict.is_lost(&ReadObject::new(&bytes, 0), Some(birth)), is_lost);
        }
    }
}

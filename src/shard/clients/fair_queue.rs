//! The connections that wait for a core's capacity: in which order they are served, and when they are shed.
//!
//! The scheme is FQ-CoDel's (RFC 8290), with commands for packets. Connections are served round-robin, a quantum of
//! commands each. A connection whose input was empty is *new*, and first gets a small quantum ahead of the others.
//! Unlike in FQ-CoDel, new connections get only half of the capacity while others wait, so that they starve nobody.
//!
//! A core is *overloaded* when connections have waited for [`STANDING_NS`] without a gap. With `shed-after` it then
//! refuses the commands of connections that have waited for that long. A burst that ends sooner is never shed.
//!
//! Invariant: a session is here once while it is [`Blocked::Busy`](super::session::Blocked::Busy), and not otherwise.

use std::collections::VecDeque;
use std::time::Duration;

/// Commands that a new connection may run ahead of the others.
const NEW_QUANTUM: usize = 8;
/// How long a queue must stand before commands are shed, and how long the overload lasts after the last of them.
const STANDING_NS: u64 = 200_000_000;

/// The commands that a session may run before it yields to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// At most so many.
    Commands(usize),
    /// All that it has sent, but those that need capacity are refused.
    Shed,
}

impl Allowance {
    pub(crate) const UNLIMITED: Self = Self::Commands(usize::MAX);

    /// The number of commands that are left.
    #[inline]
    pub(crate) fn left(self) -> usize {
        match self {
            Self::Commands(left) => left,
            Self::Shed => usize::MAX,
        }
    }
}

/// A session that waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waiter {
    pub(crate) index: u32,
    /// Since when its input has not been empty.
    pub(crate) since_ns: u64,
}

/// A session's right to run some commands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) index: u32,
    pub(crate) commands: usize,
    is_new: bool,
}

/// One core's waiting connections.
#[derive(Debug, Default)]
pub(crate) struct FairQueue {
    new: VecDeque<Waiter>,
    old: VecDeque<Waiter>,
    /// How many more commands the new connections have run than the old ones.
    lead: usize,
    /// Since when every event-loop iteration has left connections waiting.
    standing_since_ns: Option<u64>,
    last_shed_ns: Option<u64>,
}

impl FairQueue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.old.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.new.len() + self.old.len()
    }

    /// Adds a session that had nothing waiting.
    pub(super) fn push_new(&mut self, waiter: Waiter) {
        self.new.push_back(waiter);
    }

    /// Adds a session that has waited before.
    pub(super) fn push_old(&mut self, waiter: Waiter) {
        self.old.push_back(waiter);
    }

    pub(super) fn remove(&mut self, index: u32) {
        self.new.retain(|waiter| waiter.index != index);
        self.old.retain(|waiter| waiter.index != index);
    }

    /// Takes the session that is served next. [`FairQueue::charge`] follows.
    pub(super) fn pop(&mut self, quantum: usize) -> Option<Grant> {
        let is_new = self.old.is_empty() || self.lead < quantum && !self.new.is_empty();
        let (list, commands) = if is_new { (&mut self.new, NEW_QUANTUM) } else { (&mut self.old, quantum) };
        let index = list.pop_front()?.index;
        if self.old.is_empty() && is_new {
            self.lead = 0;
        }
        Some(Grant { index, commands, is_new })
    }

    /// Records how many commands of a grant have run.
    pub(crate) fn charge(&mut self, grant: Grant, commands: usize) {
        let commands = commands.max(1);
        self.lead = if grant.is_new { self.lead + commands } else { self.lead.saturating_sub(commands) };
    }

    /// Records whether connections still wait after an iteration has served all that it could. Returns whether the core
    /// is overloaded.
    #[inline]
    pub(crate) fn check_overload(&mut self, now_ns: u64) -> bool {
        if self.is_empty() {
            self.standing_since_ns = None;
            return false;
        }
        // Shedding itself empties the queue, so a gap soon after it does not end the overload.
        now_ns - *self.standing_since_ns.get_or_insert(now_ns) >= STANDING_NS
            || self.last_shed_ns.is_some_and(|shed_ns| now_ns - shed_ns < STANDING_NS)
    }

    /// Takes a session that has waited for `limit`, and that `may_shed`.
    pub(super) fn pop_late(
        &mut self,
        now_ns: u64,
        limit: Duration,
        mut may_shed: impl FnMut(u32) -> bool,
    ) -> Option<u32> {
        let mut is_late =
            |waiter: &Waiter| u128::from(now_ns - waiter.since_ns) >= limit.as_nanos() && may_shed(waiter.index);
        let late = [&mut self.old, &mut self.new].into_iter().find_map(|list| {
            let at = list.iter().position(&mut is_late)?;
            list.remove(at)
        });
        late.map(|waiter| waiter.index)
    }

    /// Records that commands were shed. Returns the time since that last happened.
    pub(crate) fn note_shed(&mut self, now_ns: u64) -> Duration {
        self.last_shed_ns.replace(now_ns).map_or(Duration::MAX, |last_ns| Duration::from_nanos(now_ns - last_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_connections_go_first_and_get_half_of_the_capacity() {
        let (mut queue, mut commands) = (FairQueue::default(), [0; 3]);
        let waiter = |index| Waiter { index, since_ns: 0 };
        queue.push_old(waiter(1));
        queue.push_old(waiter(2));
        queue.push_new(waiter(0));
        for _ in 0..10 * (64 + 1) {
            let grant = queue.pop(64).unwrap();
            assert!(grant.index == 0 || commands[0] >= 64);
            let ran = if grant.index == 0 { 1 } else { grant.commands };
            commands[grant.index as usize] += ran;
            queue.charge(grant, ran);
            if grant.index == 0 { queue.push_new(waiter(0)) } else { queue.push_old(waiter(grant.index)) }
        }
        assert_eq!(commands, [640, 320, 320]);
    }

    #[test]
    fn only_a_queue_without_a_gap_is_overload() {
        let (mut queue, waiter) = (FairQueue::default(), Waiter { index: 0, since_ns: 0 });
        queue.push_new(waiter);
        assert!(!queue.check_overload(0) && !queue.check_overload(STANDING_NS - 1));
        queue.remove(0);
        assert!(!queue.check_overload(STANDING_NS));
        queue.push_new(waiter);
        assert!(!queue.check_overload(STANDING_NS + 1) && queue.check_overload(2 * STANDING_NS + 1));
    }
}

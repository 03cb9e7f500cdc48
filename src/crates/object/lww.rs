//! Last-writer-wins (Dynamo's timestamp-based reconciliation, DeCandia et al. 2007, section 6) on top of dotted version
//! vectors. A merge discards the losing siblings and keeps their dots in the context. So to every other node, whatever
//! its policy, the winner has simply replaced them, and clocks decide only between concurrent writes.
//!
//! A rewrite is as old as its value, by its value dot. A tombstone has no value dot: an expired value loses its own, and
//! a Paxos round that changes nothing writes a tombstone again under a new dot. Such a version must not count as a new
//! delete. So it records its birth in its purge time, [`LIFETIME_MS`] later. Tombstone GC
//! removes it long before. Paxos rounds under another conflict rule record nothing, so the age of their tombstones is
//! unknown, and these discard nothing.
//!
//! Invariant: only a higher dot discards a sibling, so the highest dot of a key always stays.

use std::borrow::Cow;

use crate::mutation::{Mutation, mutated};
use crate::{Actor, Clock, Dot, ObjectView, SiblingRef, Write, encode_object, retention};

/// The time from the birth of a rewrite to its purge time: 50 years.
pub const LIFETIME_MS: u64 = 50 * 365 * 86_400_000;

/// The purge time of a write with this dot under last-writer-wins: none, unless it is a rewrite or a Paxos write that
/// is or becomes a tombstone. The millisecond after the dot stands for a write that is no rewrite.
#[must_use]
pub fn purge_time_of(write: &Write<'_>, dot: Dot) -> u64 {
    let birth = write.value_dot.filter(|birth| *birth != dot);
    if birth.is_none() && dot.actor != Actor::CLAIMS {
        return 0;
    }
    let ends_at_ms = birth.map_or(dot.clock.unix_ms() + 1, |birth| birth.clock.unix_ms()) + LIFETIME_MS;
    if write.value.is_none() || (1..=ends_at_ms).contains(&write.expires_at_ms) { ends_at_ms } else { 0 }
}

/// The birth that a version's purge time records. That of a rewrite is rounded down to the millisecond.
#[must_use]
pub fn recorded_birth(dot: Dot, ends_at_ms: u64) -> Option<Dot> {
    let birth_ms = ends_at_ms.checked_sub(LIFETIME_MS)?;
    if birth_ms == dot.clock.unix_ms() + 1 {
        return Some(dot);
    }
    let is_possible = (Clock::ZERO.unix_ms()..=dot.clock.unix_ms()).contains(&birth_ms);
    // No dot has the clock zero.
    is_possible.then(|| Dot::new(Clock::from_unix_ms(birth_ms, 0).max(Clock::ZERO.next()), dot.actor))
}

/// The write that created a sibling's value, or that first deleted it. The tombstone of an expired SET is as old as its
/// dot. A Paxos tombstone of unknown age is the oldest.
#[must_use]
pub fn birth(sibling: &SiblingRef<'_>) -> Dot {
    let is_own = sibling.value.is_some() || sibling.dot.actor != Actor::CLAIMS;
    let otherwise = if is_own { sibling.dot } else { Dot::new(Clock::ZERO.next(), sibling.dot.actor) };
    sibling.value_dot.or_else(|| recorded_birth(sibling.dot, sibling.ends_at_ms)).unwrap_or(otherwise)
}

/// Whether one sibling discards another.
///
/// A newer value is not enough. The winner needs the higher dot, or tombstone GC could purge it while a hint still
/// carries the loser. Its purge time must not be earlier, or a stale replica could bring the loser back afterwards.
#[must_use]
pub fn wins_over(winner: &SiblingRef<'_>, loser: &SiblingRef<'_>) -> bool {
    let recorded = recorded_birth(winner.dot, winner.ends_at_ms);
    let is_newer = match birth(winner) {
        born if winner.value.is_none() && born != winner.dot => born.clock > birth(loser).clock,
        _ => winner.newness() > loser.newness(),
    };
    let stays = winner.ends_at_ms == 0 || recorded.is_some() || retention::outlives_expiry(winner.ends_at_ms);
    let outlasts = stays || (1..=winner.ends_at_ms).contains(&loser.ends_at_ms);
    // A deferred write is a change of its siblings, not their rival. An intent competes only once it is resolved.
    let is_pending = |stored| {
        crate::value::is_deferred(stored) || crate::value::is_intent(stored) && !mutated(Mutation::LwwTakesIntent)
    };
    is_newer
        && !winner.value.is_some_and(is_pending)
        && !loser.value.is_some_and(is_pending)
        && (winner.dot > loser.dot || mutated(Mutation::LowerDotWins))
        && (outlasts || mutated(Mutation::WinnerEndsEarlier))
}

/// The siblings over which no other one wins, in their order.
pub fn winners<'a, 's>(siblings: &'s [SiblingRef<'a>]) -> impl Iterator<Item = SiblingRef<'a>> + 's {
    siblings.iter().filter(|sibling| !siblings.iter().any(|other| wins_over(other, sibling))).copied()
}

/// Whether a validated object has a losing sibling. Empty bytes stand for no object.
#[must_use]
pub fn has_loser(object: &[u8]) -> bool {
    let siblings = || ObjectView::checked_before(object).siblings();
    let loses = |sibling| siblings().any(|other| wins_over(&other, &sibling));
    !object.is_empty() && siblings().len() > 1 && siblings().any(loses)
}

/// Such an object without its losing siblings.
#[must_use]
pub fn without_losers(object: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if !has_loser(&object) {
        return object;
    }
    let view = ObjectView::checked_before(&object);
    let (siblings, mut encoded) = (view.siblings().collect::<Vec<_>>(), Vec::new());
    encode_object(&view.context().to_context(), winners(&siblings), &mut encoded);
    Cow::Owned(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Actor;

    fn dot(clock: u64) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(clock, 1))
    }

    fn set(clock: u64) -> SiblingRef<'static> {
        SiblingRef { value: Some(b"v"), ..SiblingRef::tombstone(dot(clock)) }
    }

    fn delete(clock: u64) -> SiblingRef<'static> {
        SiblingRef { ends_at_ms: purge_time_of(&Write::DELETE, dot(clock)), ..SiblingRef::tombstone(dot(clock)) }
    }

    fn left(siblings: &[SiblingRef<'_>]) -> Vec<u64> {
        winners(siblings).map(|sibling| sibling.dot.clock.raw()).collect()
    }

    #[test]
    fn the_latest_set_or_delete_wins() {
        assert_eq!(left(&[set(1), set(2), set(3)]), [3]);
        assert_eq!(left(&[set(1), delete(2)]), [2]);
        assert_eq!(left(&[delete(1), set(2)]), [2]);
    }

    #[test]
    fn a_paxos_tombstone_from_another_conflict_rule_discards_nothing() {
        let unknown = SiblingRef::tombstone(Dot::new(dot(2).clock, Actor::CLAIMS));
        let rewritten = |value_dot| {
            let ends_at_ms = purge_time_of(&Write { value_dot, ..Write::DELETE }, unknown.dot);
            SiblingRef { ends_at_ms, ..unknown }
        };
        assert_eq!(left(&[set(1), unknown]), [1, 2]);
        assert_eq!(left(&[set(1), rewritten(Some(birth(&unknown)))]), [1, 2]);
        assert_eq!(birth(&rewritten(Some(birth(&unknown)))), birth(&unknown), "a message cannot carry the clock zero");
        assert_eq!(left(&[set(1), rewritten(None)]), [2]);
        assert_eq!(left(&[unknown, set(3)]), [3]);
    }

    #[test]
    fn a_late_change_of_an_old_value_neither_wins_nor_is_discarded() {
        let expire = SiblingRef { value_dot: Some(dot(1)), ..set(10) };
        assert_eq!(left(&[set(5), expire]), [5, 10]);
        assert_eq!(left(&[delete(5), expire]), [5, 10]);
        assert_eq!(left(&[set(5), expire, set(11)]), [11]);
    }

    #[test]
    fn a_rewrite_that_is_a_tombstone_wins_only_over_writes_before_its_birth() {
        let at = |ms: u64| Dot::new(Clock::from_unix_ms(1_800_000_000_000 + ms, 3), Actor::new(ms, 1));
        let set_at = |ms| SiblingRef { dot: at(ms), ..set(1) };
        let expiring = Write { value_dot: Some(at(5)), ..Write::value(b"v", at(20).clock.unix_ms()) };
        for write in [expiring, Write { value_dot: Some(at(5)), ..Write::DELETE }] {
            let tombstone = SiblingRef { ends_at_ms: purge_time_of(&write, at(10)), ..SiblingRef::tombstone(at(10)) };
            assert!(wins_over(&tombstone, &set_at(4)) && !wins_over(&tombstone, &set_at(6)));
            assert!(wins_over(&set_at(11), &tombstone));
            let again = Write { value_dot: Some(birth(&tombstone)), ..Write::DELETE };
            assert_eq!(purge_time_of(&again, at(12)), tombstone.ends_at_ms, "a further rewrite keeps the birth");
        }
        for expires_at_ms in [0, at(6).clock.unix_ms() + LIFETIME_MS] {
            assert_eq!(purge_time_of(&Write { expires_at_ms, ..expiring }, at(10)), 0, "a live value is never purged");
        }
    }

    #[test]
    fn a_winner_must_outlast_the_loser() {
        let ending = |clock, ends_at_ms| SiblingRef { expires_at_ms: ends_at_ms, ends_at_ms, ..set(clock) };
        assert_eq!(left(&[set(1), ending(2, 100)]), [1, 2]);
        assert_eq!(left(&[ending(1, 101), ending(2, 100)]), [1, 2]);
        assert_eq!(left(&[ending(1, 100), ending(2, 100)]), [2]);
        assert_eq!(left(&[ending(1, 100), set(2)]), [2]);
    }
}

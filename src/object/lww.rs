//! Last-writer-wins (Dynamo's timestamp-based reconciliation, DeCandia et al. 2007, section 6) on top of dotted version
//! vectors. A merge discards the losing siblings and keeps their dots in the context. So to every other node, whatever
//! its policy, the winner has simply replaced them, and clocks decide only between concurrent writes.
//!
//! Invariant: [`wins_over`] is a strict partial order, so the siblings that stay do not depend on the order of merges.

use std::borrow::Cow;

use crate::mutation::{Mutation, mutated};
use crate::{ObjectView, SiblingRef, encode_object};

/// Whether one sibling discards another.
///
/// A newer value is not enough. The winner needs the higher dot, or tombstone GC could purge it while a hint still
/// carries the loser. Its purge time must not be earlier, or a stale replica could bring the loser back afterwards.
#[must_use]
pub fn wins_over(winner: &SiblingRef<'_>, loser: &SiblingRef<'_>) -> bool {
    let outlasts = winner.ends_at_ms == 0 || (1..=winner.ends_at_ms).contains(&loser.ends_at_ms);
    winner.newness() > loser.newness()
        && (winner.dot > loser.dot || mutated(Mutation::LowerDotWins))
        && (outlasts || mutated(Mutation::WinnerEndsEarlier))
}

/// The siblings over which no other one wins, in their order.
pub fn winners<'a, 's>(siblings: &'s [SiblingRef<'a>]) -> impl Iterator<Item = SiblingRef<'a>> + 's {
    siblings.iter().filter(|sibling| !siblings.iter().any(|other| wins_over(other, sibling))).copied()
}

/// A validated object without its losing siblings. Empty bytes stand for no object.
#[must_use]
pub fn without_losers(object: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if object.is_empty() || ObjectView::checked_before(&object).siblings().len() < 2 {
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
    use crate::{Actor, Clock, Dot};

    fn dot(clock: u64) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(clock, 1))
    }

    fn set(clock: u64) -> SiblingRef<'static> {
        SiblingRef { value: Some(b"v"), ..SiblingRef::tombstone(dot(clock)) }
    }

    fn left(siblings: &[SiblingRef<'_>]) -> Vec<u64> {
        winners(siblings).map(|sibling| sibling.dot.clock.raw()).collect()
    }

    #[test]
    fn the_latest_set_or_delete_wins() {
        assert_eq!(left(&[set(1), set(2), set(3)]), [3]);
        assert_eq!(left(&[set(1), SiblingRef::tombstone(dot(2))]), [2]);
        assert_eq!(left(&[SiblingRef::tombstone(dot(1)), set(2)]), [2]);
    }

    #[test]
    fn a_late_change_of_an_old_value_neither_wins_nor_is_discarded() {
        let expire = SiblingRef { value_dot: Some(dot(1)), ..set(10) };
        assert_eq!(left(&[set(5), expire]), [5, 10]);
        assert_eq!(left(&[SiblingRef::tombstone(dot(5)), expire]), [5, 10]);
        assert_eq!(left(&[set(5), expire, set(11)]), [11]);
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

//! The promises of a merging hash, in terms of the additions that each command has made or seen.
//!
//! The n-th addition to a field has the amount 4^n, so a sum shows how often each of them counts.

use std::collections::{BTreeMap, BTreeSet};

use super::cart::{Cart, Command, FIELDS};
use crate::value::or_map::OrMap;
use crate::value::or_map::version::{integer, live};
use crate::{Context, Dot};

/// So many powers of 4 fit in a field.
const ADDITIONS_MAX: usize = 31;

pub(super) type Verdict<T = ()> = Result<T, String>;
/// A field and an amount.
type AdditionId = (&'static str, i64);
pub(super) type Additions = BTreeSet<AdditionId>;

/// The additions that count in a map, also the values that a concurrent one hides.
pub(super) fn additions_in(map: &OrMap<'_>, now_ms: u64) -> Verdict<Additions> {
    let mut found = Additions::new();
    for field in FIELDS.into_iter().filter(|_| map.is_present(now_ms)) {
        let amounts = live(map.versions_of(field.as_bytes()))
            .map(|version| version.value.as_deref().and_then(integer).map_or(version.amount(), i128::from));
        let sum: i128 = amounts.sum();
        let powers = (0..ADDITIONS_MAX).map(|n| 1 << (2 * n)).filter(|power| sum & i128::from(*power) != 0);
        if i128::from(powers.clone().sum::<i64>()) != sum {
            return Err(format!("an addition to {field} counts twice or negatively: {sum}"));
        }
        found.extend(powers.map(|amount| (field, amount)));
    }
    Ok(found)
}

/// How a write has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    InDoubt,
    /// With the head of its run.
    Deferred(Option<Dot>),
}

/// A transaction as its client knows it.
pub(super) struct Observation<'a> {
    pub(super) commands: &'a [Command],
    pub(super) seen: Additions,
    pub(super) result: Cart,
}

struct Addition {
    dot: Dot,
    outcome: Outcome,
}

#[derive(Default)]
pub(super) struct Oracle {
    /// The greatest difference between two clocks.
    pub(super) skew_ms: u64,
    /// Every write sets the same time to live.
    pub(super) is_sliding: bool,
    additions: BTreeMap<AdditionId, Addition>,
    issued: BTreeMap<&'static str, usize>,
    removed: Additions,
    removed_by_round: Additions,
    may_be_missing: Additions,
    /// The contexts of the writes that have replaced the marks by a string.
    string_contexts: Context,
    expiries_ms: BTreeSet<u64>,
    /// The last write that has found or left the key absent, or whose expiry may not count.
    last_gap: Option<Dot>,
}

impl Oracle {
    pub(super) fn new_amount(&mut self, field: &'static str) -> Option<i64> {
        let issued = self.issued.entry(field).or_default();
        *issued += 1;
        (*issued <= ADDITIONS_MAX).then(|| 1 << (2 * (*issued - 1)))
    }

    pub(super) fn on_write(&mut self, observation: &Observation<'_>, dot: Dot, outcome: Outcome) {
        let mut seen = observation.seen.clone();
        for command in observation.commands {
            let is_removed = |(of, _): &AdditionId| match command {
                Command::Hset(field, _) | Command::Hdel(field) => field == of,
                other => *other == Command::Del,
            };
            self.remove(seen.extract_if(.., is_removed).collect(), outcome);
            if let Command::Hset(field, amount) | Command::Hincrby(field, amount) = *command {
                self.additions.insert((field, amount), Addition { dot, outcome });
                seen.insert((field, amount));
            }
        }
        self.expiries_ms.insert(observation.result.expires_at_ms);
        if observation.seen.is_empty() || observation.result.is_absent() || outcome == Outcome::InDoubt {
            self.last_gap = Some(dot);
        }
    }

    /// A round that has read `context` has written or deleted a string.
    pub(super) fn on_string(&mut self, context: &Context, outcome: Outcome) {
        let covered = self.additions.iter().filter(|(_, addition)| context.covers(addition.dot));
        self.remove(covered.map(|(id, _)| *id).collect(), outcome);
        self.string_contexts.merge(context);
    }

    fn remove(&mut self, additions: Additions, outcome: Outcome) {
        self.may_be_missing.extend(&additions);
        if outcome != Outcome::InDoubt {
            self.removed.extend(&additions);
        }
        if outcome == Outcome::Committed {
            self.removed_by_round.extend(additions);
        }
    }

    /// A run applies whole after a string has replaced its mark.
    fn may_return(&self, id: &AdditionId) -> bool {
        matches!(self.additions[id].outcome, Outcome::Deferred(Some(head)) if self.string_contexts.covers(head))
    }

    fn may_have_expired(&self, addition: &Addition, now_ms: u64) -> bool {
        let since_ms = addition.dot.clock.unix_ms() - self.skew_ms;
        let has_passed = |expiry_ms: &u64| (since_ms..=now_ms + self.skew_ms).contains(expiry_ms);
        match self.is_sliding && self.last_gap <= Some(addition.dot) {
            true => self.expiries_ms.last().is_some_and(has_passed),
            false => self.expiries_ms.iter().any(has_passed),
        }
    }

    fn check_absent(&self, removed: &Additions, present: &Additions) -> Verdict {
        let returned = present.intersection(removed).find(|id| !self.may_return(id));
        returned.map_or(Ok(()), |id| Err(format!("the removed addition {id:?} is back")))
    }

    /// Checks what a Paxos round has read.
    pub(super) fn check_round(&self, present: &Additions) -> Verdict {
        self.check_absent(&self.removed_by_round, present)
    }

    /// Checks the key after all writes have arrived.
    pub(super) fn check_converged(&self, present: &Additions, now_ms: u64) -> Verdict {
        self.check_absent(&self.removed, present)?;
        for (id, addition) in &self.additions {
            let is_optional = addition.outcome == Outcome::InDoubt || self.may_be_missing.contains(id);
            if !present.contains(id) && !is_optional && !self.may_have_expired(addition, now_ms) {
                return Err(format!("the acknowledged addition {id:?} is lost"));
            }
        }
        Ok(())
    }
}

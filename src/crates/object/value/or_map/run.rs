//! Runs keep a key small however many deferred writes it takes (rule D8). They are the delta-groups of delta-state
//! CRDTs (Almeida, Shoker and Baquero 2018).
//!
//! At the sibling limit a coordinator begins a *run* of two siblings. The *head* is its first write, and never changes.
//! The *tail* is the join of all its writes, and each write replaces it. The tail lists only the run's versions that are
//! still live, so a version that it no longer lists is removed.
//!
//! A Paxos round may fold a tail while its coordinator goes on. So the fold stores a *mark* with the run's clock, and
//! the next fold skips what has counted. The head lets that mark be collected: the run ends when its coordinator loses
//! the head, and the GC horizon cannot pass a folded head that some node still has.
//!
//! Invariant: a tail has every effect of the tail that it replaces, or its object has a sibling that makes it needless.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::changes::{Changes, Removal, RunState};
use super::lifetime::resolve;
use super::version::Writer;
use crate::mutation::{Mutation, mutated};
use crate::{Dot, SiblingRef, value};

/// A deferred write as part of a run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Joined {
    /// The value to store.
    pub value: Vec<u8>,
    /// Its value dot. A tail is as old as its head, so a FLUSHALL or an eviction removes a run as a whole.
    pub value_dot: Option<Dot>,
    /// The tail that it replaces.
    pub replaces: Option<Dot>,
}

/// The deferred writes among siblings, without the heads that have a tail.
pub(super) fn deferred_writes<'a>(siblings: impl Iterator<Item = SiblingRef<'a>>) -> Vec<(Dot, Changes<'a>)> {
    let mut writes: Vec<_> = siblings.filter_map(|sibling| Some((sibling.dot, Changes::of(sibling.value?)?))).collect();
    let last: HashMap<Dot, Dot> = writes.iter().filter_map(|(dot, changes)| Some((changes.head()?, *dot))).collect();
    writes.retain(|(dot, changes)| changes.head().is_none_or(|head| last[&head] == *dot));
    writes
}

/// Joins a deferred write in the cumulative format (asserted) to its coordinator's run, or begins one. `dot` is the
/// write's, and `siblings` are all that the coordinator has.
#[must_use]
pub fn join<'a>(mut write: Changes<'a>, dot: Dot, siblings: &[SiblingRef<'a>]) -> Joined {
    assert!(write.lifetime.is_some(), "an older release would fold both head and tail");
    let only_removes = write.added.is_empty();
    let mut others = deferred_writes(siblings.iter().copied());
    others.retain(|(_, other)| other.of_type == write.of_type);
    let has_head = |head: Dot| {
        siblings.iter().any(|it| it.dot == head && it.value.is_some()) || mutated(Mutation::RunOutlivesHead)
    };
    let own = others.iter().rposition(|(its, other)| its.actor == dot.actor && other.head().is_some_and(has_head));
    let can_join = |(last, tail): &(Dot, Changes<'_>)| !write.part(dot).has_missed_end_of(&tail.part(*last));
    let (last, mut tail) = match own.filter(|own| can_join(&others[*own])) {
        Some(own) => {
            let (last, mut tail) = others.remove(own);
            let mut parts = [tail.part(last), write.part(dot)];
            // Only the birth of a later lifetime ends one here. The coordinator's clock has no say.
            let lifetime = resolve(&mut parts, 0);
            tail.expire_below(parts[0].expired_below);
            write.expire_below(parts[1].expired_below);
            (last, Changes { lifetime: Some(lifetime), ..tail })
        }
        None => (dot, Changes { lifetime: write.lifetime, ..Changes::none(write.of_type) }),
    };
    let RunState { head, clock } = tail.run.unwrap_or(RunState { head: dot, clock: 0 });
    let run = RunState { head, clock: write.latest_addition().max(clock + 1) };
    tail.run = Some(run);
    tail.expires_at_ms = write.expires_at_ms;
    tail.removed.append(&mut write.removed);
    tail.drop_removed_additions(&others);
    tail.drop_needless_removals(&others);
    tail.add(write, run);
    let mut value = tail.encode();
    value::set_only_removes(&mut value, only_removes);
    let value_dot = (head != dot).then(|| Dot::of_change(head.clock, dot.clock.unix_ms()));
    Joined { value, value_dot, replaces: (last != head).then_some(last) }
}

impl<'a> Changes<'a> {
    /// Applies its own removals and those of its siblings to a tail's additions.
    fn drop_removed_additions(&mut self, siblings: &[(Dot, Changes<'a>)]) {
        let removals = latest(siblings.iter().flat_map(|(_, other)| &other.removed).chain(&self.removed));
        self.added.retain_mut(|(label, version)| {
            if let Some(removal) = removals.get(&(version.tag, label)) {
                version.remove(removal.seen);
            }
            version.is_live()
        });
    }

    /// Drops a tail's removals of its own versions, and of those that their run has dropped.
    fn drop_needless_removals(&mut self, siblings: &[(Dot, Changes<'a>)]) {
        let runs = || siblings.iter().filter_map(|(_, other)| Some((other.run?, other)));
        let clocks: HashMap<Dot, u64> = runs().map(|(run, _)| (run.head, run.clock)).collect();
        let listed: HashSet<_> =
            runs().flat_map(|(_, tail)| &tail.added).map(|(label, version)| (version.tag, *label)).collect();
        let is_needless = |removal: &Removal<'a>| {
            let Writer::Run(head) = removal.writer else { return false };
            let was_listed = clocks.get(&head).is_some_and(|clock| *clock >= removal.seen.clock);
            Some(head) == self.head() || was_listed && !listed.contains(&(removal.tag, removal.label))
        };
        self.removed = latest(self.removed.iter()).into_values().filter(|removal| !is_needless(removal)).collect();
    }

    /// Adds a write's versions to a tail.
    fn add(&mut self, write: Self, run: RunState) {
        let totals = self.added.iter().enumerate().filter(|(_, (_, version))| version.is_total());
        let totals: HashMap<&[u8], usize> = totals.map(|(at, (label, _))| (*label, at)).collect();
        for (label, mut version) in write.added.into_iter().filter(|(_, version)| version.is_live()) {
            version.writer = Writer::Run(run.head);
            version.added.clock = run.clock;
            if !totals.get(label).is_some_and(|at| self.added[*at].1.try_add(&version)) {
                self.added.push((label, version));
            }
        }
    }
}

/// For each version the removal that has seen the most of it.
pub(super) fn latest<'r, 'a: 'r>(
    removals: impl Iterator<Item = &'r Removal<'a>>,
) -> BTreeMap<(u128, &'a [u8]), Removal<'a>> {
    let mut latest = BTreeMap::new();
    for removal in removals {
        let known = latest.entry((removal.tag, removal.label)).or_insert(*removal);
        known.seen = known.seen.max(removal.seen);
    }
    latest
}

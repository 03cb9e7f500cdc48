//! The versions of a key without their values: a dotted version vector (Preguiça et al. 2010), with one dot per sibling
//! and one causal context.
//!
//! It is an object without payloads, and merges as objects do: each dot takes the maximum of unseen < live < dead.
//!
//! It has no clock: an expired value counts as a version that does not delete, until its bytes are dropped.
//!
//! Invariant: siblings ascend by dot, none twice; each is covered by the context.

use annulus_object::{Actor, Clock, Context, Dot, ObjectView, Version};
use smallvec::SmallVec;

use crate::format::record::{Kind, RecordRef};

#[cfg(test)]
mod tests;

/// Siblings without their values, ascending by dot.
pub type SiblingDots = SmallVec<[Version; 2]>;

/// The sibling dots and causal context of one key. The default has seen nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// The siblings, ascending by dot.
    pub siblings: SiblingDots,
    /// The causal context: all dots seen, including the siblings'.
    pub context: Context,
}

/// The causal order of two states of one key: the other state relative to ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The states are equal.
    Same,
    /// The other state supersedes ours.
    Newer,
    /// Our state includes the other.
    Older,
    /// Each has seen something that the other has not.
    Concurrent,
}

impl Versions {
    /// The versions of an encoded object.
    #[must_use]
    pub fn of_object(object: &ObjectView<'_>) -> Self {
        let siblings = object.siblings().map(|sibling| Version::of(&sibling));
        Self { siblings: siblings.collect(), context: object.context().to_context() }
    }

    /// Whether all of these versions had reached their purge time before any dot of `later` was assigned. Then `later`
    /// replaces them although its context omits them. Its dots may come from a fast clock, so a purge time after
    /// `now_ms` does not count.
    pub(crate) fn was_purgeable_before(&self, later: &Self, now_ms: u64) -> bool {
        let assigned_ms = later.siblings.first().map(|oldest| oldest.dot.clock.unix_ms().min(now_ms));
        let have_purged = |by_ms| self.siblings.iter().all(|version| version.has_ended(by_ms));
        !self.siblings.is_empty() && assigned_ms.is_some_and(have_purged)
    }

    /// The versions of a record; none for a flush marker.
    #[must_use]
    pub fn of_record(record: &RecordRef<'_>) -> Self {
        if record.kind() == Kind::Mark {
            return Self::default();
        }
        let siblings = record.siblings().map(|sibling| Version::of(&sibling));
        Self { siblings: siblings.collect(), context: record.context() }
    }

    /// A single version, with the context floor and entries that its writer had seen.
    #[inline(always)]
    pub(crate) fn single(version: Version, floor: Clock, entries: &[(Actor, Clock)]) -> Self {
        let siblings = SmallVec::from_buf_and_len([version; 2], 1);
        let mut versions = Self { siblings, context: Context::with_floor(floor) };
        add_in_order(&mut versions.context, version.dot, entries);
        versions
    }

    /// Whether nothing was ever seen.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.siblings.is_empty() && self.context.is_empty()
    }

    /// The largest dot of a sibling.
    #[must_use]
    pub fn latest(&self) -> Option<Version> {
        self.siblings.last().copied()
    }

    /// Whether a sibling has this dot.
    #[must_use]
    pub fn has(&self, dot: Dot) -> bool {
        position(&self.siblings, dot).is_ok()
    }

    /// Merges `other` on behalf of a store. If each side has discarded all siblings that the other still has, no
    /// sibling would be left. Then this state is kept until it is purged, and the result is false.
    pub fn take_in(&mut self, other: &Versions) -> bool {
        let has_any = |(versions, others): (&Versions, &Versions)| {
            let is_left = |version: &Version| others.has(version.dot) || !others.context.covers(version.dot);
            versions.siblings.iter().any(is_left)
        };
        let is_any_left = has_any((self, other)) || has_any((other, self));
        if is_any_left {
            self.merge(other);
        }
        is_any_left
    }

    /// Merges `other` into this state (the lattice join).
    pub fn merge(&mut self, other: &Versions) {
        let mut merged = SiblingDots::with_capacity(self.siblings.len().max(other.siblings.len()));
        for version in &self.siblings {
            match position(&other.siblings, version.dot) {
                Ok(index) => merged.push(version.joined(&other.siblings[index])),
                Err(_) if !other.context.covers(version.dot) => merged.push(*version),
                Err(_) => {}
            }
        }
        let unseen = other.siblings.iter().filter(|version| !self.context.covers(version.dot));
        merged.extend(unseen.copied());
        merged.sort_unstable_by_key(|version| version.dot);
        self.siblings = merged;
        self.context.merge(&other.context);
        self.assert_invariant();
    }

    /// Linear in the number of siblings.
    fn assert_invariant(&self) {
        debug_assert!(self.siblings.is_sorted_by(|a, b| a.dot < b.dot), "siblings ascend");
        debug_assert!(self.siblings.iter().all(|version| self.context.covers(version.dot)), "siblings are in context");
    }

    /// Whether merging `other` would leave the siblings unchanged. Any extra context of `other` then covers only
    /// versions that are past their purge time, or that all replicas have purged.
    #[must_use]
    pub fn is_unchanged_by(&self, other: &Self) -> bool {
        let is_known = |dot: Dot| self.has(dot) || self.context.covers(dot);
        let is_left = |dot: Dot| other.has(dot) || !other.context.covers(dot);
        other.siblings.iter().all(|version| is_known(version.dot))
            && self.siblings.iter().all(|version| is_left(version.dot))
    }

    /// Whether merging `other` into this would change nothing.
    #[must_use]
    pub fn includes(&self, other: &Versions) -> bool {
        let is_kept = |dot: Dot| other.has(dot) || !other.context.covers(dot);
        self.context.includes(&other.context) && self.siblings.iter().all(|version| is_kept(version.dot))
    }

    /// The effect of merging `other` into this.
    pub(crate) fn relation(&self, other: &Versions) -> Relation {
        match (self.includes(other), other.includes(self)) {
            (true, true) => Relation::Same,
            (true, false) => Relation::Older,
            (false, true) => Relation::Newer,
            (false, false) => Relation::Concurrent,
        }
    }

    /// Deletes all versions at or below a flush marker's clock.
    pub(crate) fn apply_flush_all(&mut self, marker: Clock) {
        self.siblings.retain(|version| version.dot.clock > marker);
        self.context.raise_floor(marker);
        self.assert_invariant();
    }
}

/// Adds a dot and sorted entries to a context. In the order of their actors, each is only appended.
#[inline(always)]
pub(crate) fn add_in_order(context: &mut Context, dot: Dot, mut entries: &[(Actor, Clock)]) {
    while let [(actor, clock), rest @ ..] = entries
        && *actor < dot.actor
    {
        context.insert(Dot::new(*clock, *actor));
        entries = rest;
    }
    context.insert(dot);
    for &(actor, clock) in entries {
        context.insert(Dot::new(clock, actor));
    }
}

fn position(siblings: &[Version], dot: Dot) -> Result<usize, usize> {
    siblings.binary_search_by_key(&dot, |version| version.dot)
}

/// As [`Versions::relation`], for two states of one version each whose contexts are a floor and the dot itself.
pub(crate) fn relation_of_plain((old, old_floor): (Dot, Clock), (new, new_floor): (Dot, Clock)) -> Relation {
    let sees =
        |own: Dot, floor: Clock, dot: Dot| dot.clock <= floor || (dot.actor == own.actor && dot.clock <= own.clock);
    let includes = |(ours, our_floor): (Dot, Clock), (theirs, their_floor): (Dot, Clock)| {
        their_floor <= our_floor
            && sees(ours, our_floor, theirs)
            && (ours == theirs || !sees(theirs, their_floor, ours))
    };
    match (includes((old, old_floor), (new, new_floor)), includes((new, new_floor), (old, old_floor))) {
        (true, true) => Relation::Same,
        (true, false) => Relation::Older,
        (false, true) => Relation::Newer,
        (false, false) => Relation::Concurrent,
    }
}

//! The versions of a key without their values: the dots of its siblings, and its context.
//!
//! It is an object without payloads, and merges as objects do: of every dot the larger of unseen, live and dead counts.
//!
//! It holds neither values nor instants of expiry. A value that has expired counts as a version that does not delete, until its
//! bytes are dropped.
//!
//! Invariant: siblings ascend by dot, none twice; each is covered by the context.

use annulus_object::{Actor, Clock, Context, Dot, ObjectView, Version};
use smallvec::SmallVec;

use crate::format::record::{Kind, RecordRef};

#[cfg(test)]
mod tests;

/// Siblings without their values, ascending by dot.
pub type SiblingDots = SmallVec<[Version; 2]>;

/// The versions of one key: see the module. The default has seen nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// The siblings, ascending by dot.
    pub siblings: SiblingDots,
    /// Everything that was seen; covers the siblings.
    pub context: Context,
}

/// How two states of one key relate: the effect of merging the other one into ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// Nothing: they are the same.
    Same,
    /// The other one's would be left.
    Newer,
    /// Nothing: ours includes it.
    Older,
    /// Each has seen something that the other has not.
    Concurrent,
}

impl Versions {
    /// Those of an encoded object.
    #[must_use]
    pub fn of_object(object: &ObjectView<'_>) -> Self {
        let siblings = object.siblings().map(|sibling| Version::of(&sibling));
        Self { siblings: siblings.collect(), context: object.context().to_context() }
    }

    /// Whether all of these had ended before anything of `later` was stamped: then that knows nothing of them, and replaces them.
    /// A clock that was ahead may have stamped it, so what ends after `now_ms` has not ended.
    pub(crate) fn was_purgeable_before(&self, later: &Self, now_ms: u64) -> bool {
        let assigned_ms = later.siblings.first().map(|oldest| oldest.dot.clock.unix_ms().min(now_ms));
        let have_purged = |by_ms| self.siblings.iter().all(|version| version.has_ended(by_ms));
        !self.siblings.is_empty() && assigned_ms.is_some_and(have_purged)
    }

    /// Those of a record; of a mark, none.
    #[must_use]
    pub fn of_record(record: &RecordRef<'_>) -> Self {
        if record.kind() == Kind::Mark {
            return Self::default();
        }
        let siblings = record.siblings().map(|sibling| Version::of(&sibling));
        Self { siblings: siblings.collect(), context: record.context() }
    }

    /// One version, whose writer had seen a floor and some entries.
    pub(crate) fn single(version: Version, floor: Clock, entries: &[(Actor, Clock)]) -> Self {
        let mut context = Context::from_parts(floor, entries.iter().copied());
        context.insert(version.dot);
        Self { siblings: SmallVec::from_slice(&[version]), context }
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

    /// Joins what a store takes in. Where each side has let go of all that the other still has, nothing of the key counts any more:
    /// then what is here stays, until it goes by itself, and the result is false.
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

    /// Joins the two.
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

    /// Costs a look at every sibling.
    fn assert_invariant(&self) {
        debug_assert!(self.siblings.is_sorted_by(|a, b| a.dot < b.dot), "siblings ascend");
        debug_assert!(self.siblings.iter().all(|version| self.context.covers(version.dot)), "what is there was seen");
    }

    /// Whether merging `other` into this would leave its siblings as they are. Then `other` has seen at most what has ended, or what all
    /// owners have forgotten.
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

    /// Everything at or below a FLUSHALL is dead.
    pub(crate) fn apply_flush_all(&mut self, marker: Clock) {
        self.siblings.retain(|version| version.dot.clock > marker);
        self.context.raise_floor(marker);
        self.assert_invariant();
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

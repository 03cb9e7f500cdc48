//! Records in a key's context which writes a delete has seen (rule TX18).
//!
//! A merge joins the contexts of all siblings. Beside an intent, whose context covers the value that it stands for, the
//! joined context no longer shows whether a concurrent delete has seen that value too. So a delete with a client's context
//! adds each entry of that context once more, under a *marker*: an actor that is derived from the entry's actor, and never
//! writes. Markers are merged and pruned like all other entries, and older releases carry them along.
//!
//! A Paxos write records in the same way whether a SET that it replaces was the key's value or was hidden (rule S25).
//!
//! Invariant: [`Context::was_deleted`] holds only for a dot that the client of some delete has seen.

use crate::{Actor, CONTEXT_ENTRIES_MAX, Clock, Context, Dot};

/// The top bits of a marker. The rest is a hash of its actor.
const MARKER_PREFIX: u64 = 0xffff << 48;
/// The kind of marker that stands for an actor's dots up to its clock.
const UP_TO: u64 = 0x9e37_79b9_7f4a_7c15;
/// The kind of marker that stands for one dot. A later one of the same actor replaces it, which bounds the context.
const EXACTLY: u64 = 0xbf58_476d_1ce4_e5b9;
/// The kind of marker that stands for the last write of an actor that was replaced while it was hidden.
const HIDDEN: u64 = 0x94d0_49bb_1331_11eb;
/// The kind of marker that stands for the last write of an actor that a Paxos round has read as the key's value.
const SHOWN: u64 = 0xd6e8_feb8_6659_fd93;

fn marker(actor: Actor, kind: u64) -> Actor {
    Actor::from_raw(MARKER_PREFIX | actor.raw().wrapping_mul(kind) >> 16)
}

impl Actor {
    /// Whether it only records a delete. Earlier releases gave one node in 65,536 an id that looks like a marker: its
    /// values may outlast a delete beside an intent.
    #[must_use]
    pub const fn is_marker(self) -> bool {
        self.raw() >= MARKER_PREFIX
    }
}

impl Context {
    /// Records a delete of all that `seen` covers, and of `own`. It records nothing if the context would get too long.
    pub fn record_delete(&mut self, seen: &Context, own: Option<Dot>) {
        if self.entries().len() + seen.entries().len() + 2 > CONTEXT_ENTRIES_MAX {
            return;
        }
        let marked = seen.last_writes().map(|dot| (dot, UP_TO)).chain(own.map(|dot| (dot, EXACTLY)));
        for (dot, kind) in marked {
            self.insert(Dot::new(dot.clock, marker(dot.actor, kind)));
        }
    }

    /// Records that a write is replaced although no command has seen its value. It records nothing if the context would get too long.
    pub fn record_hidden(&mut self, write: Dot) {
        self.record(write, HIDDEN);
    }

    /// Whether that was recorded of this write, or of a later one of its actor.
    #[must_use]
    pub fn was_hidden(&self, write: Dot) -> bool {
        self.clock_of(marker(write.actor, HIDDEN)) >= Some(write.clock)
    }

    /// Records that a write is replaced after a Paxos round has read it as the key's value. It records nothing if the context
    /// would get too long.
    pub fn record_shown(&mut self, write: Dot) {
        self.record(write, SHOWN);
    }

    /// Whether that was recorded of this write, or of a later one of its actor.
    #[must_use]
    pub fn was_shown(&self, write: Dot) -> bool {
        self.clock_of(marker(write.actor, SHOWN)) >= Some(write.clock)
    }

    fn record(&mut self, write: Dot, kind: u64) {
        if self.entries().len() + 2 < CONTEXT_ENTRIES_MAX {
            self.insert(Dot::new(write.clock, marker(write.actor, kind)));
        }
    }

    /// Like [`Context::includes`], without the markers of `other`, which stand for no write.
    #[must_use]
    pub fn includes_writes(&self, other: &Context) -> bool {
        other.floor() <= self.floor() && other.last_writes().all(|dot| self.covers(dot))
    }

    /// Whether a recorded delete has seen this write. The floor proves nothing here.
    pub(crate) fn was_deleted(&self, dot: Dot) -> bool {
        self.was_deleted_up_to(dot) || self.clock_of(marker(dot.actor, EXACTLY)) == Some(dot.clock)
    }

    /// Whether recorded deletes have seen all writes that the entries of `other` cover, and there are some.
    pub(crate) fn was_all_deleted(&self, other: &Context) -> bool {
        other.last_writes().next().is_some() && other.last_writes().all(|dot| self.was_deleted_up_to(dot))
    }

    fn was_deleted_up_to(&self, dot: Dot) -> bool {
        self.clock_of(marker(dot.actor, UP_TO)) >= Some(dot.clock)
    }

    /// The entries that are not markers.
    fn last_writes(&self) -> impl Iterator<Item = Dot> {
        let writers = self.entries().iter().filter(|(actor, _)| !actor.is_marker());
        writers.map(|&(actor, clock)| Dot::new(clock, actor))
    }

    fn clock_of(&self, actor: Actor) -> Option<Clock> {
        self.entries().iter().find(|(other, _)| *other == actor).map(|(_, clock)| *clock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dot(clock: u64, node: u64) -> Dot {
        Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(node, 1))
    }

    fn context_of(dots: &[Dot]) -> Context {
        Context::from_parts(Clock::ZERO, dots.iter().map(|dot| (dot.actor, dot.clock)))
    }

    #[test]
    fn a_merge_keeps_apart_what_a_delete_has_seen() {
        let mut merged = context_of(&[dot(9, 1), dot(9, 2), dot(9, 3)]);
        let mut deleted = Context::default();
        deleted.record_delete(&context_of(&[dot(5, 1)]), Some(dot(7, 2)));
        merged.merge(&deleted);
        merged.raise_floor(Clock::from_raw(2).unwrap());
        for seen in [dot(4, 1), dot(5, 1), dot(7, 2)] {
            assert!(merged.was_deleted(seen), "{seen:?}");
        }
        for unseen in [dot(6, 1), dot(6, 2), dot(8, 2), dot(1, 3)] {
            assert!(!merged.was_deleted(unseen), "{unseen:?}");
        }
        assert!(merged.was_all_deleted(&context_of(&[dot(5, 1)])));
        assert!(!merged.was_all_deleted(&context_of(&[dot(7, 2)])), "it has not seen that actor's earlier writes");
        assert!(!merged.was_all_deleted(&Context::default()));
    }

    /// Records store these numbers, so no release may derive others.
    #[test]
    fn stored_markers_keep_their_meaning() {
        let at = |clock, actor| Dot::new(Clock::from_raw(clock).unwrap(), Actor::from_raw(actor));
        let stored = context_of(&[at(5, 0xffff_0c93_a7b7_9aed), at(7, 0xffff_95e6_3934_d29e)]);
        let (seen, own) = (at(5, 0x0123_4567_89ab_cdef), at(7, 0x0fed_cba9_8765_4321));
        let mut recorded = Context::default();
        recorded.record_delete(&context_of(&[seen]), Some(own));
        assert_eq!(recorded, stored);
        assert!(stored.was_deleted(seen) && stored.was_deleted(own));
    }

    #[test]
    fn the_markers_of_a_set_keep_their_meaning_and_are_no_writes() {
        let set = Dot::new(Clock::from_raw(5).unwrap(), Actor::from_raw(1));
        let mut recorded = Context::default();
        recorded.record_hidden(set);
        assert!(recorded.was_hidden(set) && !recorded.was_shown(set));
        recorded.record_shown(set);
        let actors = recorded.entries().iter().map(|(actor, _)| actor.raw());
        assert!(actors.eq([0xffff_94d0_49bb_1331, 0xffff_d6e8_feb8_6659]));
        assert!(Context::default().includes_writes(&recorded));
        assert!(!recorded.includes_writes(&context_of(&[set])));
    }

    #[test]
    fn repeated_deletes_add_no_further_entries() {
        let mut context = Context::default();
        for clock in 1..100 {
            context.insert(dot(clock, 1));
            context.record_delete(&context.clone(), Some(dot(clock, 1)));
            assert_eq!(context.entries().len(), 3);
        }
    }

    #[test]
    fn a_record_leaves_room_for_the_dot_of_its_delete() {
        for actors in [2_046, 2_047] {
            let seen = context_of(&Vec::from_iter((1..=actors).map(|node| dot(1, node))));
            let mut context = seen.clone();
            context.record_delete(&seen, Some(dot(1, 1)));
            context.insert(dot(2, 9_999));
            assert!(context.fits());
            assert_eq!(context.was_deleted(dot(1, 1)), actors == 2_046);
        }
    }
}

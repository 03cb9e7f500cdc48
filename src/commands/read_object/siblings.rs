//! Paxos writes that copy a key's value, and keep its siblings (rule S21).
//!
//! All Paxos writes share one actor, so such a write can spare only plain siblings.
//!
//! Invariant: a write that spares siblings carries the shown value, and hides them for as long as that value does; or else it
//! carries the hidden value of an earlier Paxos write, which a client has yet to merge (rule S22).

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::{Actor, Clock, Context, Dot, SiblingRef, Write};

use super::{ReadObject, hides_copies_of};
use crate::bugs;
use crate::commands::data::is_same_value;
use crate::commands::draft::rivals_among;

const SPARED_BYTES_MAX: usize = 15 << 20;
/// A tombstone that discards no write under last-writer-wins.
const NO_VALUE: Write<'static> =
    Write { value_dot: Some(Dot::new(Clock::ZERO.next(), Actor::CLAIMS)), ..Write::DELETE };

impl<'a> ReadObject<'a> {
    /// The write that commits its state. If clients have yet to choose between siblings, it comes with a context that spares
    /// the plain ones.
    ///
    /// It always carries the shown value. It supersedes any write in doubt with a lower ballot, whose context may cover the
    /// spared siblings, so a later merge may leave only this write.
    pub(crate) fn rewrite_keeping_siblings(&self) -> (Write<'a>, Option<Context>) {
        let write = self.latest().map_or(NO_VALUE, |_| self.rewrite_with_birth());
        let Some(shown) = self.shown else { return (write, None) };
        if self.shows_only_sibling() || !self.has_rivals() || self.is_folded() {
            return (write, None);
        }
        // An older value must not outlast a SET that expires (rule S16).
        if self.hidden_paxos_value().is_some() && !self.is_persistent() {
            return (write, None);
        }
        let kept: Vec<_> = self.plain_values().collect();
        let context = self.context_sparing(&shown, &kept);
        let omits_value = mutated(Mutation::RewriteOmitsShownValue)
            && context.is_some()
            && kept.iter().any(|sibling| is_same_value(sibling, &shown));
        (if omits_value { NO_VALUE } else { write }, context)
    }

    /// The same for a round that replaces an intent. If a DYN.PUT hides the value of the last Paxos write, only this
    /// write can keep that value until a client merges them (rule S22).
    pub(crate) fn rewrite_of_image(&self) -> (Write<'a>, Option<Context>) {
        let is_string = |it: &SiblingRef<'_>| it.value.is_some_and(annulus_object::value::is_string);
        // A SET, in contrast, replaces the image.
        let is_beside_put = || self.has_plain_versioned_value() || mutated(Mutation::ImageOutlivesSet);
        match self.hidden_paxos_value().filter(is_string) {
            Some(image) if self.awaits_merge() && is_beside_put() && !mutated(Mutation::RewriteDropsHiddenValue) => {
                let value_dot = Some(image.value_dot_of_copy());
                let copy = Write { value: image.value, expires_at_ms: image.expires_at_ms, value_dot };
                (copy, Some(self.context_without(&Vec::from_iter(self.plain_values()))))
            }
            _ => self.rewrite_keeping_siblings(),
        }
    }

    /// Whether a read goes without a rewrite, which could replace a sibling that no client has read (rules S21 and S22).
    /// Even one that spares the siblings could supersede a change in doubt, whose context then removes them.
    pub(crate) fn needs_no_rewrite(&self) -> bool {
        (self.shows_plain_value() || self.awaits_merge() && !bugs::READ_SUPERSEDES_MERGE.is_on())
            && !mutated(Mutation::ReadRewritesPlainValue)
    }

    /// Whether it has a value of DYN.PUT that no Paxos write carries.
    pub(crate) fn has_plain_versioned_value(&self) -> bool {
        self.plain_values().any(|sibling| sibling.made_by().actor.is_versioned())
    }

    fn hidden_paxos_value(&self) -> Option<SiblingRef<'a>> {
        let is_hidden = |it: &SiblingRef<'_>| self.shown.is_some_and(|shown| !is_same_value(it, &shown));
        self.siblings().find(|it| it.is_live(self.now_ms) && it.dot.actor == Actor::CLAIMS && is_hidden(it))
    }

    /// Whether it stays within a record's 32 MiB together with a copy of its value.
    pub(crate) fn has_room_for_copy(&self) -> bool {
        self.encoded().len() <= SPARED_BYTES_MAX
    }

    /// Whether a plain value hides all Paxos writes. The prepare has spread that value to a majority.
    fn shows_plain_value(&self) -> bool {
        let plain = self.shown.filter(|shown| shown.dot.actor != Actor::CLAIMS && shown.value_dot.is_none());
        let Some(plain) = plain else { return false };
        if self.is_folded() {
            return false;
        }
        // A later delete may be in doubt, and hide a newer value.
        self.siblings().all(|other| other.is_live(self.now_ms) || other.dot.clock < plain.dot.clock)
    }

    /// Whether a client has yet to merge its siblings (rule S22).
    pub(crate) fn awaits_merge(&self) -> bool {
        !self.shows_only_sibling() && rivals_among(self.siblings(), self.shown, self.now_ms).awaits_merge
    }

    fn plain_values(&self) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
        let now_ms = self.now_ms;
        self.siblings().filter(move |sibling| sibling.is_live(now_ms) && sibling.dot.actor != Actor::CLAIMS)
    }

    /// The context of a copy of `shown` that spares the `kept` siblings. `None` if they have no other value, or if a further
    /// sibling would stay and could change a read: a context cannot spare one dot of an actor and cover a later one.
    fn context_sparing(&self, shown: &SiblingRef<'_>, kept: &[SiblingRef<'_>]) -> Option<Context> {
        if kept.iter().all(|sibling| is_same_value(sibling, shown)) {
            return None;
        }
        let context = self.context_without(kept);
        let is_harmless =
            |other: SiblingRef<'_>| !other.is_live(self.now_ms) && !hides_copies_of(&other, shown.made_by());
        let stays = |other: &SiblingRef<'_>| !context.covers(other.dot) && kept.iter().all(|it| it.dot != other.dot);
        self.siblings().filter(stays).all(is_harmless).then_some(context)
    }

    /// The context of a write that replaces all Paxos writes, and none of the `kept` siblings.
    fn context_without(&self, kept: &[SiblingRef<'_>]) -> Context {
        let kept: Vec<Dot> = kept.iter().map(|sibling| sibling.dot).collect();
        let mut context = self.context_to_replace().without(&kept);
        for sibling in self.siblings().filter(|sibling| sibling.dot.actor == Actor::CLAIMS) {
            context.insert(sibling.dot);
        }
        context
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::encode_object;

    use super::*;

    #[test]
    fn a_copy_is_not_left_beside_a_newer_set_that_has_expired() {
        let dot = |clock, node| Dot::new(Clock::from_raw(clock).unwrap(), Actor::new(node, 1));
        let set = |dot, expires_at_ms| SiblingRef { value: Some(b"v"), expires_at_ms, ..SiblingRef::tombstone(dot) };
        for (expired, spares) in [(dot(3, 1), false), (dot(3, 2), true)] {
            let siblings = [set(dot(1, 1), 0), set(dot(2, 1), 0), set(expired, 5)];
            let context = Context::from_parts(Clock::ZERO, siblings.map(|it| (it.dot.actor, it.dot.clock)));
            let mut bytes = Vec::new();
            encode_object(&context, siblings, &mut bytes);
            let (_, sparing) = ReadObject::new(&bytes, 10).rewrite_keeping_siblings();
            assert_eq!(sparing.is_some(), spares);
            assert!(sparing.is_none_or(|context| context.covers(expired)));
        }
    }
}

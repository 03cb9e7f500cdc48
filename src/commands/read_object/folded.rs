//! Applies the deferred writes of a merging hash or set to its value. [`annulus_object::value::or_map`] explains the merge.

use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::or_map::OrMap;
use annulus_object::value::{self, Collection, Receipts};
use annulus_object::{Dot, SiblingRef};

use super::ReadObject;
use crate::commands::data::has_expired;

/// How long an emptied collection, and the receipts of an idle one, are kept.
pub(crate) const KEPT_MS: u64 = 60_000;

/// The expiry of a collection that is emptied now.
pub(crate) fn kept_until_ms(now_ms: u64) -> u64 {
    now_ms + KEPT_MS
}

/// A key's value with its deferred writes applied. It may have expired.
#[derive(Debug)]
pub(crate) struct Folded {
    /// The version without its value; `None` if the key has none.
    version: Option<SiblingRef<'static>>,
    value: Vec<u8>,
}

/// The key's hash or set with its deferred writes applied. `None` if it has neither, or another kind of value.
pub(crate) fn folded_map<'a>(object: &ReadObject<'a>, now_ms: u64) -> Option<OrMap<'a>> {
    let is_mergeable = object.collection().is_some_and(|packed| packed.of_type().is_mergeable());
    if object.visible().is_some() && !is_mergeable {
        return None;
    }
    let absent = || {
        let first = object.deferred().find_map(|sibling| value::collection_of(sibling.value?))?;
        Some(OrMap::absent(first.of_type(), now_ms))
    };
    let mut map = object.merging_map().or_else(absent)?;
    map.fold(object.deferred(), now_ms);
    Some(map)
}

impl Folded {
    /// `None` if the object has no deferred write.
    #[inline(always)]
    pub(crate) fn of(object: &ReadObject<'_>, now_ms: u64) -> Option<Self> {
        if object.shows_only_sibling() {
            return None;
        }
        object.deferred().next().map(|first| Self::fold(object, first.dot, now_ms))
    }

    #[cold]
    fn fold(object: &ReadObject<'_>, first: Dot, now_ms: u64) -> Self {
        let base = object.shown_or_retained();
        let stored = base.and_then(|base| base.value);
        // Another type drops the changes, as a SET that came after them would. A tree needs `fold_into_tree`.
        let Some(map) = folded_map(object, now_ms) else {
            return Self {
                version: base.map(|version| SiblingRef { value: None, ..version }),
                value: stored.unwrap_or_default().to_vec(),
            };
        };
        let mut value = if map.is_cumulative() || !has_expired(map.expires_at_ms(), now_ms) {
            map.encode()
        } else {
            Collection::empty(map.of_type()).packed().to_vec()
        };
        let expires_at_ms = match ExpirySummary::of(&value) {
            Some(summary) => summary.record_expiry_ms(),
            None if value::is_hidden(&value) => kept_until_ms(now_ms),
            None => map.expires_at_ms(),
        };
        Receipts::of_stored(stored, object.highest()).append_to(&mut value);
        let dot = object.latest().expect("the object has a deferred write");
        // A fold changes the value, so no delete that has not seen the deferred writes may drop it as a copy (rule S17).
        let birth =
            if stored.is_some_and(value::is_hidden) { first } else { base.map_or(first, |base| base.made_by()) };
        let value_dot = Some(Dot::of_change(birth.clock, dot.clock.unix_ms()));
        Self { version: Some(SiblingRef { expires_at_ms, value_dot, ..SiblingRef::tombstone(dot) }), value }
    }

    pub(crate) fn sibling(&self) -> Option<SiblingRef<'_>> {
        self.version.map(|version| SiblingRef { value: Some(&self.value), ..version })
    }
}

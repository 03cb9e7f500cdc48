//! Filters late versions: one that is at or below the GC horizon and not stored here was replaced or deleted (rule S6).
//!
//! A message may be delayed for long, and a restart may recover a dropped hint. Neither may resurrect a purged version.
//!
//! Invariant: versions above the horizon, and versions stored here, are never filtered.

use annulus_object::{Clock, ObjectView, SiblingRef, encode_object};

use crate::base::ids::Home;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Key;
use crate::data_plane::store::{Store, Versions};

/// The remainder of an incoming object that this replica should store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Left<'a> {
    /// The remainder includes the object's latest version.
    Object(&'a [u8]),
    /// The latest version was filtered, so the write that sent it is obsolete. The remainder may be empty.
    Others(&'a [u8]),
}

/// Removes already purged versions from a validated object. `rest` is a scratch buffer.
pub(crate) fn without_purged<'a>(
    store: &dyn Store,
    key: &Key<'_>,
    object: &'a [u8],
    rest: &'a mut Vec<u8>,
) -> Left<'a> {
    let floor = store.floor(key.partition);
    if floor == Clock::ZERO || mutated(Mutation::StrayTaken) {
        return Left::Object(object);
    }
    let view = ObjectView::checked_before(object);
    if view.siblings().all(|sibling| sibling.dot.clock > floor) {
        return Left::Object(object);
    }
    let mut here = Versions::default();
    store.versions(Home::Owned(key.partition), key, &mut here);
    let stays = |sibling: &SiblingRef<'_>| sibling.dot.clock > floor || here.has_sibling(sibling.dot);
    if view.siblings().all(|sibling| stays(&sibling)) {
        return Left::Object(object);
    }
    let has_newest = view.latest().is_some_and(|latest| stays(&latest));
    rest.clear();
    let left: Vec<SiblingRef<'_>> = view.siblings().filter(stays).collect();
    if !left.is_empty() {
        encode_object(&view.context().to_context(), left, rest);
    }
    if has_newest { Left::Object(rest) } else { Left::Others(rest) }
}

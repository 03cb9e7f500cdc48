//! Versions that come too late: what is at or below the floor and is not here was replaced or deleted (rule S6).
//!
//! A message may be on its way for long, and a hint may be found again after a start. Whatever it brings, nothing that was forgotten is
//! back by it.
//!
//! Invariant: nothing above the floor is a stray, and nothing that is here.

use annulus_object::{Clock, ObjectView, SiblingRef, encode_object};

use crate::base::ids::Home;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Key;
use crate::data_plane::store::{Store, Versions};

/// What is left of an object that this node is to keep as an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Left<'a> {
    /// This; its newest version among it.
    Object(&'a [u8]),
    /// Its newest version is a stray, so the write that it was sent for has had its time. What is left of the others may be nothing.
    Others(&'a [u8]),
}

/// Takes strays out of an object that was checked. `rest` is scratch.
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

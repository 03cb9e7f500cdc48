//! What a replica stores of an arriving object, and which of its own versions it reports beside that.

use annulus_object::{Dot, ObjectView};

use crate::base::feature::Feature;
use crate::base::ids::Home;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::versions::Versions;
use crate::gc::purged_versions::{Left, without_purged};
use crate::replica::revival::{has_rewrite, without_revived};

/// The part of an object that this node stores as a replica. `rest` is scratch.
#[inline(always)]
pub(crate) fn admit<'a>(
    context: &mut EventContext<'_>,
    key: &Key<'_>,
    object: ObjectView<'a>,
    rest: &'a mut Vec<u8>,
) -> Left<'a> {
    // Nearly every write is one new value.
    if let Some(only) = object.only_sibling()
        && only.value.is_some()
        && only.copy_of().is_none()
        && only.dot.clock > context.store.floor(key.partition)
    {
        return Left::Object(object.bytes());
    }
    admit_any(context, key, object.bytes(), rest)
}

/// As [`admit`], for a checked object or none.
pub(crate) fn admit_any<'a>(
    context: &mut EventContext<'_>,
    key: &Key<'_>,
    object: &'a [u8],
    rest: &'a mut Vec<u8>,
) -> Left<'a> {
    let Some(merged) = merge_without_revived(context, key, object) else {
        return without_purged(&*context.store, key, object, rest);
    };
    let (Left::Object(left) | Left::Others(left)) = without_purged(&*context.store, key, &merged, rest);
    *rest = left.to_vec();
    Left::Object(rest)
}

/// The object to store where a rewrite meets the tombstone of its value, whichever of the two is here (rule S17).
#[inline]
fn merge_without_revived(context: &mut EventContext<'_>, key: &Key<'_>, object: &[u8]) -> Option<Vec<u8>> {
    if object.is_empty() || !context.routes.supports(Feature::ConflictRules) {
        return None;
    }
    let home = Home::Owned(key.partition);
    let view = ObjectView::checked_before(object);
    if has_rewrite(object) {
        let mut stored = Versions::default();
        context.store.versions(home, key, &mut stored);
        return without_revived(object, &stored);
    }
    if view.siblings().any(|sibling| sibling.value.is_some()) {
        return None;
    }
    newest_beside(context, key, view)?;
    let mut own = Vec::new();
    if !context.store.object_at_once(home, key, &mut own) || !has_rewrite(&own) {
        return None;
    }
    let mut tombstones = Versions::default();
    tombstones.copy_from_object(view);
    without_revived(&own, &tombstones)
}

/// The newest version that this replica has and a write does not cover. Tombstones count: the coordinator's next
/// write must get a later timestamp than theirs (rule S16).
#[inline]
pub(crate) fn newest_beside(context: &EventContext<'_>, key: &Key<'_>, object: ObjectView<'_>) -> Option<Dot> {
    let seen = object.context();
    if context.store.is_covered_by(key, seen) {
        return None;
    }
    let mut stored = Versions::default();
    context.store.versions(Home::Owned(key.partition), key, &mut stored);
    stored.siblings.iter().rev().map(|version| version.dot).find(|dot| !seen.covers(*dot))
}

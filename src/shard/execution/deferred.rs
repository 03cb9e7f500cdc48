//! Deferred writes: changes of a hash or a set that were made without a majority, in a keyspace with `conflicts merge`.
//! [`annulus_object::value::or_map`] explains the merge. This module builds them, and applies them to a tree.
//!
//! Invariant: a deferred write replaces nothing that it does not include (rule D1).

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_object::keyspace::{Conflicts, Policy};
use annulus_object::value::field_expiry::key_expiry_ms;
use annulus_object::value::or_map::{self, Changes, Edits, ExpiryEffect, OrMap, Update};
use annulus_object::value::tree::Missing;
use annulus_object::value::{self, Collection};
use annulus_object::{Dot, SiblingRef};

use crate::commands::call::Stop;
use crate::commands::draft::{Change, Draft, NewValue};
use crate::commands::read_object::{ReadObject, folded_map};
use crate::shard::core::Core;

/// Applies an object's deferred writes to its tree, and returns the map of the elements that they concern. A keyspace that
/// merges has a tree only if it got that policy later.
#[cold]
pub(super) fn fold_into_tree(object: &ReadObject<'_>, draft: &mut Draft<'_>) -> Result<Option<Vec<u8>>, Stop> {
    let (Some(tree), Some(root)) = (draft.rewrite_tree()?, object.shown()) else { return Ok(None) };
    if !tree.of_type().is_mergeable() {
        return Ok(None);
    }
    let mut map = object.merging_map().unwrap_or(OrMap::absent(tree.of_type(), object.now_ms));
    let labels = map.labels_with(object.deferred());
    let mut old = Vec::new();
    Missing::gather(labels.iter().map(|label| tree.get(label).map(|found| old.extend(found))))?;
    let old = value::pack(tree.of_type(), old.into_iter());
    let old = value::collection_of(&old).expect("it was just packed");
    let root = SiblingRef { expires_at_ms: key_expiry_ms(root.value.unwrap_or_default(), root.expires_at_ms), ..root };
    let expires_at_ms = map.fold_beside_tree(&root, old, object.deferred(), object.now_ms);
    let folded = map.encode();
    let new = value::collection_of(&folded).expect("it was just packed");
    let kept: BTreeSet<&[u8]> = new.iter().map(|element| element.label).collect();
    new.iter().try_for_each(|element| tree.put(element).map(drop))?;
    labels.difference(&kept).try_for_each(|label| tree.remove(label).map(drop))?;
    tree.summarize_expiries(expires_at_ms)?;
    draft.close_empty_tree();
    draft.set_key_expiry(expires_at_ms)?;
    Ok(Some(folded))
}

/// The deferred write for a change, as a change that sets its value. `None` if the change is not of a hash or a set.
pub(super) fn defer(
    core: &mut Core,
    policy: &Policy,
    object: &ReadObject<'_>,
    change: &Change,
    edits: &Edits,
) -> Option<Change> {
    let now_ms = object.now_ms;
    let stored = object.unfolded();
    let map = folded_map(&stored, now_ms);
    let (new, expires_at_ms) = match *change {
        Change::None => return None,
        Change::Delete | Change::SetAndDelete if mutated(Mutation::DeferredDeleteIsTombstone) => return None,
        Change::Delete | Change::SetAndDelete => {
            let map = map.as_ref()?;
            if map.is_empty() {
                // A tombstone would replace the marks, or the deferred removals that have emptied the key.
                return (object.is_folded() || map.has_marks()).then_some(Change::None);
            }
            (Collection::empty(map.of_type()), map.expires_at_ms())
        }
        Change::Expiry(expires_at_ms) => (map.as_ref().and(object.collection())?, expires_at_ms),
        Change::Set { expires_at_ms, .. } => (change.collection()?, expires_at_ms),
    };
    let map = in_cluster_format(core, map.unwrap_or(OrMap::absent(new.of_type(), now_ms)));
    let default_expiry_ms = policy.default_expiry_ms(core.now.unix_ms);
    let update = Update::new(new, edits, map.new_tag(now_ms, random_id(core)), now_ms);
    let mut changes = map.defer(&update.expiring(expires_at_ms, default_expiry_ms), stored.merging_map().as_ref());
    if changes.counts().1 > 0 {
        // A context that covers an actor's last dot covers its earlier ones.
        let last: BTreeMap<_, Dot> = object.deferred().map(|sibling| (sibling.dot.actor, sibling.dot)).collect();
        changes.required = last.into_values().collect();
    }
    let expires_at_ms =
        if map.is_cumulative() { 0 } else { set_expiry_effect(&mut changes, object, default_expiry_ms) };
    Some(Change::Set { value: NewValue::Collection(changes.encode()), expires_at_ms })
}

/// Completes a write for members without the cumulative format. Returns the expiry of its sibling.
fn set_expiry_effect(changes: &mut Changes<'_>, object: &ReadObject<'_>, default_expiry_ms: u64) -> u64 {
    // A key that looks new here may exist on the other side, whose expiry then stays.
    changes.expiry_effect = match object.visible() {
        None if object.unfolded().visible().is_some() => ExpiryEffect::Sets,
        None if changes.expires_at_ms != default_expiry_ms => ExpiryEffect::Shortens,
        Some(old) if changes.expires_at_ms != old.expires_at_ms => ExpiryEffect::Shortens,
        _ => ExpiryEffect::Keeps,
    };
    // The other side may extend the collection's expiry, and a removal or an earlier expiry has to last as long.
    let lasts = changes.counts().1 > 0 || changes.expiry_effect != ExpiryEffect::Keeps && object.shown().is_some();
    if lasts { 0 } else { changes.expires_at_ms }
}

#[inline]
pub(super) fn is_cart(core: &Core, policy: &Policy) -> bool {
    policy.conflicts == Conflicts::Merge && !core.cluster.is_standalone()
}

pub(super) fn random_id(core: &mut Core) -> u64 {
    core.next_random() ^ core.cluster.view.own.raw()
}

/// The map in the newest format that all members read.
pub(super) fn in_cluster_format<'a>(core: &Core, mut map: OrMap<'a>) -> OrMap<'a> {
    if core.cluster.view.routes.supports(Feature::CumulativeWrites) {
        map.make_cumulative();
    }
    map
}

/// Whether a key needs its versions whatever its keyspace's policy is now.
#[inline]
pub(super) fn has_versions(object: &ReadObject<'_>) -> bool {
    object.collection().is_some_and(|old| or_map::has_versions(&old))
        || object.needs_fold()
        || object.next_collection().is_some()
}

//! The Paxos write of a hash or a set that merges: it gives the commands' result the versions, the lifetime and the marks
//! that deferred writes need.
//!
//! Invariant: a delete keeps the marks of runs. Only a value of another kind replaces them (rule D8).

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::value::field_expiry::key_expiry_ms;
use annulus_object::value::or_map::{Edits, OrMap, Update};
use annulus_object::value::{self, Collection};

use super::deferred::{in_cluster_format, random_id};
use super::paxos::Round;
use super::proposer_ids::{ProposerIds, WriteId};
use super::write_set::WriteSet;
use crate::commands::draft::{Change, NewValue};
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;

/// Rewrites a change that would leave the map behind as one that sets a collection.
fn expand(write_set: &mut WriteSet, object: &ReadObject<'_>, map: &OrMap<'_>) {
    let (new, expires_at_ms) = match (&write_set.change, object.collection()) {
        (Change::Delete | Change::SetAndDelete, _) if map.has_marks() && !mutated(Mutation::DeleteDropsMarks) => {
            (Collection::empty(map.of_type()), 0)
        }
        (Change::Expiry(expires_at_ms), Some(old)) if map.is_cumulative() => {
            write_set.value_dot = object.rewrite().value_dot;
            (old, *expires_at_ms)
        }
        _ => return,
    };
    let mut packed = new.packed().to_vec();
    value::set_only_removes(&mut packed, true);
    write_set.change = Change::Set { value: NewValue::Collection(packed), expires_at_ms };
}

/// Gives a round's change the stored form of a merging collection, if it is of a hash or a set.
pub(super) fn add_versions(
    core: &mut Core,
    proposer_ids: &mut ProposerIds,
    round: &mut Round,
    object: &ReadObject<'_>,
    write_set: &mut WriteSet,
    edits: &Edits,
) {
    let now_ms = object.now_ms;
    let tree_map = write_set.tree_map.take();
    let old = tree_map.as_deref().and_then(value::collection_of).map(OrMap::of).or_else(|| object.merging_map());
    let absent = || Some(OrMap::absent(write_set.change.collection_type()?, now_ms));
    let Some(mut map) = old.or_else(absent).map(|map| in_cluster_format(core, map)) else { return };
    expand(write_set, object, &map);
    let Some(of_type) = write_set.change.collection_type().filter(|new| new.is_mergeable()) else { return };
    let Change::Set { value: NewValue::Collection(stored), expires_at_ms } = &mut write_set.change else { return };
    let Some(new) = value::collection_of(stored) else {
        if map.has_marks() && map.of_type() == of_type {
            *stored = map.attach_to_root(stored);
        }
        return;
    };
    let id = round.settlement.identify(|| WriteId {
        tag: map.new_tag(now_ms, random_id(core)),
        proposer: proposer_ids.get_or_insert(round.hash, || random_id(core)),
    });
    let default_expiry_ms = round.target().policy.default_expiry_ms(core.now.unix_ms);
    let expires_at_ms = key_expiry_ms(stored, *expires_at_ms);
    map.commit(&Update::new(new, edits, id.tag, now_ms).expiring(expires_at_ms, default_expiry_ms), id.proposer);
    let is_needless = map.is_empty() && !map.has_marks();
    let mut encoded = if is_needless { Collection::empty(of_type).packed().to_vec() } else { map.encode() };
    value::set_only_removes(&mut encoded, value::only_removes(stored));
    *stored = encoded;
}

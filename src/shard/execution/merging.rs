//! The Paxos write of a hash or a set that merges: it gives the commands' result the versions, the lifetime and the marks
//! that deferred writes need.
//!
//! Invariant: a delete keeps the marks of runs. Only a value of another kind replaces them (rule D8).

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::value::field_expiry::key_expiry_ms;
use annulus_object::value::or_map::{self, Edits, OrMap, Update};
use annulus_object::value::{self, Collection};

use super::Execution;
use super::object::ReadObject;
use super::paxos::{Round, WriteSet};
use crate::commands::draft::{Change, NewValue};
use crate::shard::core::Core;

/// A core has so many proposer ids, so that a write in doubt begins new totals in few other keys.
const PROPOSER_IDS: usize = 256;

/// The identity of a write's additions. A new attempt keeps it, because a deferred removal may have seen an earlier one.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriteId {
    tag: u128,
    proposer: u64,
}

/// The ids under which a core adds to running totals (rule D9), by the hash of the key. They are random, and new after
/// each start.
#[derive(Debug, Default)]
pub(super) struct ProposerIds(Vec<Option<u64>>);

impl ProposerIds {
    fn of(&mut self, hash: u128) -> &mut Option<u64> {
        self.0.resize(PROPOSER_IDS, None);
        &mut self.0[hash as usize % PROPOSER_IDS]
    }

    /// A write of this key is in doubt.
    pub(super) fn retire(&mut self, hash: u128) {
        if !mutated(Mutation::ProposerIdKeptAfterDoubt) {
            *self.of(hash) = None;
        }
    }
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

impl<D: Disk> Execution<D> {
    /// Gives a round's change the stored form of a merging collection, if it is of a hash or a set.
    pub(super) fn add_versions(
        &mut self,
        core: &mut Core,
        round: &mut Round,
        object: &ReadObject<'_>,
        write_set: &mut WriteSet,
        edits: &Edits,
    ) {
        let (now_ms, tree_map) = (object.now_ms, write_set.tree_map.take());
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
        let id = round.doubt.as_ref().and_then(|doubt| doubt.write_id).unwrap_or_else(|| WriteId {
            tag: map.new_tag(now_ms, random_id(core)),
            proposer: *self.proposer_ids.of(round.hash).get_or_insert_with(|| random_id(core)),
        });
        round.write_id = Some(id);
        let default_expiry_ms = round.target().policy.default_expiry_ms(core.now.unix_ms);
        let expires_at_ms = key_expiry_ms(stored, *expires_at_ms);
        map.commit(&Update::new(new, edits, id.tag, now_ms).expiring(expires_at_ms, default_expiry_ms), id.proposer);
        let is_needless = map.is_empty() && !map.has_marks();
        let mut encoded = if is_needless { Collection::empty(of_type).packed().to_vec() } else { map.encode() };
        value::set_only_removes(&mut encoded, value::only_removes(stored));
        *stored = encoded;
    }
}

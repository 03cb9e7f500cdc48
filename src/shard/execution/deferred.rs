//! Deferred writes: changes of a hash or a set that were made without a majority, in a keyspace with `conflicts merge`.
//! [`annulus_object::value::or_map`] explains the merge. This module builds them, applies them to what a read has found,
//! and has them folded in once a majority is back.
//!
//! Invariant: a deferred write replaces nothing (rule D1). Only a Paxos round replaces it, after applying it.

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::paxos::acceptor::are_enough;
use annulus_engine::{Disk, Key};
use annulus_object::keyspace::Policy;
use annulus_object::value::or_map::{Addition, Changes, ExpiryEffect, OrMap};
use annulus_object::value::tree::Missing;
use annulus_object::value::{self, Collection, Receipts};
use annulus_object::{Dot, ObjectView, SiblingRef};

use super::Execution;
use super::object::ReadObject;
use super::receipts::kept_until_ms;
use super::task::Job;
use crate::commands::call::Stop;
use crate::commands::data::has_expired;
use crate::commands::draft::{Change, Draft, NewValue};
use crate::shard::core::Core;

/// The most keys whose fold a core remembers. The others are folded by their next write.
const UNFOLDED_MAX: usize = 1 << 16;
/// The most folds in flight on a core.
const FOLDS_MAX: usize = 64;

/// A key's value with its deferred writes applied.
#[derive(Debug)]
pub(super) struct Folded {
    /// The version without its value; `None` if the key has none.
    version: Option<SiblingRef<'static>>,
    value: Vec<u8>,
}

impl Folded {
    /// `None` if the object has no deferred write.
    #[inline]
    pub(super) fn of(object: &ReadObject<'_>, now_ms: u64) -> Option<Self> {
        object.deferred().next().map(|first| Self::fold(object, first.dot, now_ms))
    }

    #[cold]
    fn fold(object: &ReadObject<'_>, first: Dot, now_ms: u64) -> Self {
        let base = object.visible();
        let mut changes: Vec<_> = object.deferred().filter_map(|sibling| Changes::of(sibling.value?)).collect();
        changes.retain(|changes| base.is_some() || !has_expired(changes.expires_at_ms, now_ms));
        let root = match base {
            Some(_) => object.collection(),
            None => changes.iter().find(|changes| changes.counts().0 > 0).map(|first| Collection::empty(first.of_type)),
        };
        // The changes of another type are dropped, as by a SET that came after them. A tree needs `fold_into_tree`.
        let Some(root) = root.filter(|root| root.of_type().is_mergeable()) else {
            let (version, value) = (object.shown(), object.shown().and_then(|shown| shown.value).unwrap_or_default());
            return Self {
                version: version.map(|version| SiblingRef { value: None, ..version }),
                value: value.to_vec(),
            };
        };
        changes.retain(|changes| changes.of_type == root.of_type());
        let mut map = OrMap::of(root);
        map.apply(&changes);
        let mut value = map.encode();
        let expires_at_ms = match base {
            Some(base) => changes.iter().fold(base.expires_at_ms, |before_ms, next| next.expiry_after(before_ms)),
            None => changes.last().map_or(0, |last| last.expires_at_ms),
        };
        if has_expired(expires_at_ms, now_ms) {
            value = Collection::empty(root.of_type()).packed().to_vec();
        }
        let expires_at_ms = if value::is_hidden(&value) { kept_until_ms(now_ms) } else { expires_at_ms };
        Receipts::of(object.collection(), object.highest()).append_to(&mut value);
        let dot = object.latest().expect("the object has a deferred write");
        // A fold changes the value, so no delete that has not seen the deferred writes may drop it as a copy (rule S17).
        let birth = Dot::of_change(base.map_or(first, |base| base.made_by()).clock, dot.clock.unix_ms());
        Self {
            version: Some(SiblingRef { expires_at_ms, value_dot: Some(birth), ..SiblingRef::tombstone(dot) }),
            value,
        }
    }

    pub(super) fn sibling(&self) -> Option<SiblingRef<'_>> {
        self.version.map(|version| SiblingRef { value: Some(&self.value), ..version })
    }
}

/// Applies an object's deferred writes to its tree. A keyspace that merges has a tree only if it got that policy later.
#[cold]
pub(super) fn fold_into_tree(object: &ReadObject<'_>, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let Some(tree) = draft.rewrite_tree()? else { return Ok(()) };
    let all = object.deferred().filter_map(|sibling| Changes::of(sibling.value?));
    let changes: Vec<_> = all.filter(|changes| changes.of_type == tree.of_type()).collect();
    let labels: BTreeSet<&[u8]> = changes.iter().flat_map(Changes::labels).collect();
    let mut old = Vec::new();
    Missing::gather(labels.iter().map(|label| tree.get(label).map(|found| old.extend(found))))?;
    if !labels.is_empty() {
        let old = value::pack(tree.of_type(), old.into_iter());
        let mut map = OrMap::of(value::collection_of(&old).expect("it was just packed"));
        map.apply(&changes);
        let new = map.encode();
        let new = value::collection_of(&new).expect("it was just packed");
        let kept: BTreeSet<&[u8]> = new.iter().map(|element| element.label).collect();
        new.iter().try_for_each(|element| tree.put(element).map(drop))?;
        labels.difference(&kept).try_for_each(|label| tree.remove(label).map(drop))?;
    }
    let before_ms = object.shown().map_or(0, |root| root.expires_at_ms);
    draft.close_empty_tree();
    draft.set_expiry(changes.iter().fold(before_ms, |before_ms, next| next.expiry_after(before_ms)));
    Ok(())
}

/// A tag for the additions of one write: later writes get higher ones, as far as clocks agree.
pub(super) fn new_tag(core: &mut Core) -> u128 {
    let random = core.next_random() ^ core.cluster.view.own.raw();
    u128::from(core.now.unix_ms) << 64 | u128::from(random)
}

/// The deferred write for a change, as a change that sets its value. `None` if the change is not of a hash or a set.
pub(super) fn defer(
    core: &mut Core,
    policy: &Policy,
    object: &ReadObject<'_>,
    change: &Change,
    additions: &[Addition],
) -> Option<Change> {
    let old = object.visible().and(object.collection()).filter(|old| old.of_type().is_mergeable());
    let old_expiry_ms = object.visible().map_or(0, |visible| visible.expires_at_ms);
    let (new, expires_at_ms) = match *change {
        Change::None => return None,
        Change::Delete | Change::SetAndDelete if mutated(Mutation::DeferredDeleteIsTombstone) => return None,
        // A tombstone would replace the deferred removals that have emptied the key.
        Change::Delete | Change::SetAndDelete if object.is_folded() && object.visible().is_none() => {
            return Some(Change::None);
        }
        Change::Delete | Change::SetAndDelete => (Collection::empty(old?.of_type()), old_expiry_ms),
        Change::Expiry(expires_at_ms) => (old?, expires_at_ms),
        Change::Set { expires_at_ms, .. } => (change.collection()?, expires_at_ms),
    };
    let mut changes =
        OrMap::of(old.unwrap_or(Collection::empty(new.of_type()))).changes_to(new, additions, new_tag(core));
    // A key that looks new here may exist on the other side, whose expiry then stays.
    changes.expiry_effect = match old {
        None if object.has_stored_value() => ExpiryEffect::Sets,
        None if expires_at_ms != policy.default_expiry_ms(core.now.unix_ms) => ExpiryEffect::Shortens,
        Some(_) if expires_at_ms != old_expiry_ms => ExpiryEffect::Shortens,
        _ => ExpiryEffect::Keeps,
    };
    changes.expires_at_ms = expires_at_ms;
    let removes = changes.counts().1 > 0;
    if removes {
        changes.required = object.deferred().map(|sibling| sibling.dot).collect();
    }
    // The other side may extend the collection's expiry, and a removal or an earlier expiry has to last as long.
    let lasts = removes || changes.expiry_effect != ExpiryEffect::Keeps && object.shown().is_some();
    let expires_at_ms = if lasts { 0 } else { expires_at_ms };
    Some(Change::Set { value: NewValue::Collection(changes.encode()), expires_at_ms })
}

/// The keys for which this core has stored a deferred write, by hash, with their partitions and names.
#[derive(Debug, Default)]
pub(super) struct Unfolded(BTreeMap<u128, (u16, Box<[u8]>)>);

impl Unfolded {
    /// Observes an object that this core stores as a replica.
    #[inline]
    pub(super) fn on_store(&mut self, key: &Key<'_>, object: &[u8]) {
        let is_deferred = |sibling: SiblingRef<'_>| sibling.value.is_some_and(value::is_deferred);
        if ObjectView::checked_before(object).siblings().any(is_deferred) && self.0.len() < UNFOLDED_MAX {
            self.0.insert(key.hash, (key.partition, key.bytes.into()));
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Begins Paxos rounds for some of the keys with deferred writes whose majority is reachable.
    pub(super) fn fold_deferred(&mut self, core: &Core) {
        let view = &core.cluster.view;
        let copies = u8::try_from(view.copies).expect("replicas are few");
        let has_majority =
            |_: &u128, (partition, _): &mut (u16, _)| are_enough(&*view.routes, view.own, *partition, copies);
        let room = FOLDS_MAX.saturating_sub(self.tasks.purges);
        let due: Vec<_> = self.observers.unfolded.0.extract_if(.., has_majority).take(room).collect();
        for (hash, (partition, name)) in due {
            self.propose_job(core, Key { bytes: &name, partition, hash }, Job::Purge);
        }
    }
}

//! The write that a batch makes of its change: the value, and the birth that orders it among concurrent writes.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_object::{Dot, value};

use super::deferred::has_versions;
use crate::commands::draft::{Change, NewValue};
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;

/// The result of a batch, with a tree as its encoded root.
pub(super) struct WriteSet {
    pub(super) change: Change,
    /// The birth of a value that it sets; `None` if the value is born now.
    pub(super) value_dot: Option<Dot>,
    /// See `Batch::tree_map`.
    pub(super) tree_map: Option<Vec<u8>>,
}

/// Whether a change leaves the fields of a packed hash with field expiries as they are. EXPIRE rewrites its summary, and
/// is a copy all the same (rule S17). HSET of an equal value is none: it counts as growth.
#[inline]
fn only_sets_key_expiry(change: &Change, object: &ReadObject<'_>) -> bool {
    let Change::Set { value: NewValue::Collection(packed), .. } = change else { return false };
    value::has_field_expiries(packed)
        && value::only_removes(packed)
        && !object.is_folded()
        && change.collection().zip(object.collection()).is_some_and(|(new, old)| new.iter().eq(old.iter()))
}

/// Turns a new expiry of a packed collection into a copy of it (rule S17), which can take a receipt.
#[inline]
pub(super) fn copy_for_receipt(write_set: &mut WriteSet, object: &ReadObject<'_>) {
    let Change::Expiry(expires_at_ms) = write_set.change else { return };
    let Some((shown, collection)) = object.visible().zip(object.collection()) else { return };
    if object.is_folded() || has_versions(object) {
        return;
    }
    let mut packed = collection.packed().to_vec();
    value::set_only_removes(&mut packed, true);
    write_set.change = Change::Set { value: NewValue::Collection(packed), expires_at_ms };
    write_set.value_dot = Some(shown.value_dot_of_copy());
}

/// The value dot of a write that changes a value with this birth. With `is_copy`, no client has changed it.
#[inline(always)]
pub(super) fn value_dot_of(core: &Core, object: &ReadObject<'_>, change: &Change, birth: Dot, is_copy: bool) -> Dot {
    match object.shown() {
        Some(shown) if is_copy || only_sets_key_expiry(change, object) => shown.value_dot_of_copy(),
        // An older build would sort the value dot of a change below that of a copy.
        _ if !core.cluster.view.routes.supports(Feature::ValueDots) => birth,
        _ => Dot::of_change(birth.clock, core.now.unix_ms),
    }
}

//! The protocol's part of read-your-writes for keys with `conflicts merge` (rule O2). A coordinator returns the object of
//! each acknowledged write to the client's node. That node sends it again, as a repair, when a read lacks it.
//!
//! Invariant: the object travels unchanged (rule S3), and its receivers filter it like any late message.

use annulus_object::keyspace::Conflicts;
use annulus_object::{ObjectView, value};

use crate::base::feature::Feature;
use crate::coordinator::read_repair::{repair_now, repair_own_hint};
use crate::data_plane::event::Key;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::ForwardOutcome;

/// A larger object is not returned: it would delay the acknowledgement behind it.
const RETURNED_BYTES_MAX: usize = 256 << 10;

/// Returns the object of a write that is about to be acknowledged.
#[inline]
pub(crate) fn return_object(context: &mut EventContext<'_>, origin: Origin, key: &Key<'_>, object: &[u8]) {
    if context.policy(key.bytes).conflicts != Conflicts::Merge || object.len() > RETURNED_BYTES_MAX {
        return;
    }
    // A root is of no use without its pages.
    if ObjectView::checked_before(object).siblings().any(|sibling| sibling.value.is_some_and(value::is_paged)) {
        return;
    }
    match origin {
        Origin::Client(_) => context.effects.push_written(key.hash, object),
        Origin::Forward { from, .. } if context.routes.supports_with(from, Feature::WrittenObjects) => {
            context.answer_forward(origin, key.partition, ForwardOutcome::Object(object));
        }
        Origin::Forward { .. } => {}
    }
}

/// Gives an object to every node that may coordinate the key's next read or write.
pub(crate) fn repair_coordinators(context: &mut EventContext<'_>, key: &Key<'_>, object: &[u8]) {
    let routes = context.routes;
    let own = context.common.node;
    let replicas = routes.owners(key.partition).iter().copied();
    repair_now(context, key, object, replicas.filter(|replica| *replica == own || routes.is_up(*replica)));
    if context.starts_empty(key.partition, key.bytes) {
        repair_own_hint(context, key, object);
    }
}

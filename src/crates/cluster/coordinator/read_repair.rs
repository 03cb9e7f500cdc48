//! Read repair (Dynamo, section 5): sends the merged object to replicas that a read found stale. No request waits for
//! it.
//!
//! Repairs are rate-limited; those above the limit are left to anti-entropy. A fallback stores only hints, and is repaired
//! only when it coordinates the read of a cart that has no reachable replica.
//!
//! Invariant: a repair carries the merge of objects that nodes really had, never single versions (rule S3).

use annulus_object::ObjectView;

use crate::base::ids::{Home, RequestId};
use crate::base::ids::{NodeId, StoreToken};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::Message;
use crate::gc::purged_versions::{Left, without_purged};
use crate::replica::{is_owner, is_young};

/// Sends the object to the stale replicas, which may include this node.
pub(crate) fn repair(
    context: &mut EventContext<'_>,
    key: &Key<'_>,
    object: &[u8],
    stale: impl Iterator<Item = NodeId>,
) {
    send(context, key, object, stale, |context| context.common.repairs.take(context.now));
}

/// Like `repair`, but exempt from the rate limit, for a Paxos round that waits for it.
pub(crate) fn repair_now(
    context: &mut EventContext<'_>,
    key: &Key<'_>,
    object: &[u8],
    stale: impl Iterator<Item = NodeId>,
) {
    send(context, key, object, stale, |_| true);
}

/// Like `repair_now`, for a full replica that the round's quorum needs. It would refuse a repair.
pub(crate) fn repair_full_replica(context: &mut EventContext<'_>, key: &Key<'_>, object: &[u8], replica: NodeId) {
    context.common.counters.read_repairs += 1;
    if replica == context.common.node {
        return repair_here(context, StoreToken::NOBODY.admitted_if(true), key, object);
    }
    let Key { bytes, partition, hash } = *key;
    let write =
        Message::Write { target: None, hash, remaining_us: 0, key: bytes, object, is_claimed: false, is_early: false };
    let message = context.write_message(partition, RequestId::NONE, &write);
    context.send(replica, partition, &message);
}

fn repair_here(context: &mut EventContext<'_>, token: StoreToken, key: &Key<'_>, object: &[u8]) {
    if !context.takes(key.partition) {
        return;
    }
    let mut rest = Vec::new();
    let (Left::Object(object) | Left::Others(object)) = without_purged(&*context.store, key, object, &mut rest);
    if !object.is_empty() {
        store_here(context, token, Home::Owned(key.partition), key, object);
    }
}

/// Stores the object as a hint on this fallback. A removal that follows the read must include the additions that it
/// removes (rule D7), and only another fallback may have them.
pub(crate) fn repair_own_hint(context: &mut EventContext<'_>, key: &Key<'_>, object: &[u8]) {
    let Some(&target) = context.routes.owners(key.partition).first() else { return };
    if is_owner(context, key.partition) || !is_young(context, object) {
        return;
    }
    context.common.counters.read_repairs += 1;
    store_here(context, StoreToken::NOBODY, Home::Hinted { partition: key.partition, target }, key, object);
}

fn store_here(context: &mut EventContext<'_>, token: StoreToken, home: Home, key: &Key<'_>, object: &[u8]) {
    let key_span = context.effects.write(|out| out.extend_from_slice(key.bytes));
    let object_span = context.effects.write(|out| out.extend_from_slice(object));
    context.store_object(token, home, key.hash, (key_span, object_span));
}

fn send(
    context: &mut EventContext<'_>,
    key: &Key<'_>,
    object: &[u8],
    stale: impl Iterator<Item = NodeId>,
    may: fn(&mut EventContext<'_>) -> bool,
) {
    let is_tombstone = || ObjectView::check(object).is_ok_and(|view| view.siblings().all(|one| one.value.is_none()));
    if mutated(Mutation::RepairSkipped) || (mutated(Mutation::RepairSkipsTombstones) && is_tombstone()) {
        return;
    }
    debug_assert!(ObjectView::check(object).is_ok(), "a repair carries a whole object (rule S3)");
    if ObjectView::checked_before(object).siblings().next().is_none() {
        // Each node has discarded the versions that the others still have. The leftovers disappear without a repair.
        return;
    }
    let mut message = None;
    for node in stale {
        assert!(
            context.routes.owners(key.partition).contains(&node),
            "a fallback's copy is a hint, and is not repaired"
        );
        if !may(context) {
            context.common.counters.read_repairs_skipped += 1;
            continue;
        }
        context.common.counters.read_repairs += 1;
        if node == context.common.node {
            repair_here(context, StoreToken::NOBODY, key, object);
            continue;
        }
        let message = message.get_or_insert_with(|| {
            let repair = Message::Repair { hash: key.hash, key: key.bytes, object };
            context.write_message(key.partition, RequestId::NONE, &repair)
        });
        context.send(node, key.partition, message);
    }
}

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
pub(crate) fn repair(turn: &mut EventContext<'_>, key: &Key<'_>, object: &[u8], stale: impl Iterator<Item = NodeId>) {
    send(turn, key, object, stale, |turn| turn.common.repairs.take(turn.now));
}

/// Like `repair`, but exempt from the rate limit, for a Paxos round that waits for it.
pub(crate) fn repair_now(
    turn: &mut EventContext<'_>,
    key: &Key<'_>,
    object: &[u8],
    stale: impl Iterator<Item = NodeId>,
) {
    send(turn, key, object, stale, |_| true);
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
pub(crate) fn repair_own_hint(turn: &mut EventContext<'_>, key: &Key<'_>, object: &[u8]) {
    let Some(&target) = turn.routes.owners(key.partition).first() else { return };
    if is_owner(turn, key.partition) || !is_young(turn, object) {
        return;
    }
    turn.common.counters.read_repairs += 1;
    store_here(turn, StoreToken::NOBODY, Home::Hinted { partition: key.partition, target }, key, object);
}

fn store_here(turn: &mut EventContext<'_>, token: StoreToken, home: Home, key: &Key<'_>, object: &[u8]) {
    let key_span = turn.effects.write(|out| out.extend_from_slice(key.bytes));
    let object_span = turn.effects.write(|out| out.extend_from_slice(object));
    turn.store_object(token, home, key.hash, (key_span, object_span));
}

fn send(
    turn: &mut EventContext<'_>,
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
        assert!(turn.routes.owners(key.partition).contains(&node), "a fallback's copy is a hint, and is not repaired");
        if !may(turn) {
            turn.common.counters.read_repairs_skipped += 1;
            continue;
        }
        turn.common.counters.read_repairs += 1;
        if node == turn.common.node {
            repair_here(turn, StoreToken::NOBODY, key, object);
            continue;
        }
        let message = message.get_or_insert_with(|| {
            let repair = Message::Repair { hash: key.hash, key: key.bytes, object };
            turn.write_message(key.partition, RequestId::NONE, &repair)
        });
        turn.send(node, key.partition, message);
    }
}

//! Conditional accepts: a CASPaxos round in one round trip. The proposer runs a command on its own copy of a key, and its
//! write names the version that it has read, the *base*.
//!
//! ```text
//! A: read the base, run the command, promise the ballot, hold the key
//! A ── base, ballot, new object ──▶ B, C     each: has it just the base? Then it promises the ballot, and stores the object
//! A ◀── stored, or refused ────────          after the first yes A stores its own copy; two copies commit
//! ```
//!
//! With at most three replicas, A and any other are a majority. When B finds the base and promises the ballot, a majority has
//! promised it and has reported the same version. That completes the prepare phase, so B may accept at once. From then on
//! the write is an ordinary accept. If all others refuse, it is stored nowhere, and the command runs in a *classic* round,
//! which has a prepare phase of its own.
//!
//! Safety rests on [`propose`], [`accept`] and [`accept_own`]. The other conditions only choose the commands that are
//! likely to succeed, and keep the two kinds of rounds from leaving each other in doubt.
//!
//! Invariant: no node stores the object before two acceptors have promised its ballot while they had only its base (rule C2).

use annulus_object::{Actor, Context, Dot, ObjectView};

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, Home, NodeId, PartitionId};
use crate::bugs;
use crate::coordinator::compose::WriteRef;
use crate::coordinator::write_batches::ACCEPT_BYTES_MAX;
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::versions::Versions;
use crate::paxos::OwnCopy;
use crate::paxos::acceptor::{Grant, is_acceptor, promises_needed};
use crate::paxos::unsynced::UnsyncedVersions;
use crate::placement::route::HealthyPartition;

/// A command is sent only if every other replica has replied within this time and two round trips. Otherwise a node that is
/// cut off would leave its commands in doubt, which a prepare phase refuses unsent (rule C8).
const HEARD_US: u64 = 50_000;
/// A key's rounds stay classic for this time and four round trips after another node has written it, or has tried to.
const CONTENDED_US: u64 = 20_000;

/// The version on which a command has run; `None` if the key is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Base(pub(crate) Option<Dot>);

impl Base {
    fn is_all_of(self, versions: &Versions) -> bool {
        match self.0 {
            Some(dot) => matches!(*versions.siblings, [only] if only.dot == dot),
            None => versions.is_empty(),
        }
    }

    /// Whether it is a plain write that this node could still lose (rule C3).
    #[inline]
    fn is_unsynced(self, context: &mut EventContext<'_>, key: &Key<'_>) -> bool {
        if self.0.is_none_or(|dot| dot.actor == Actor::CLAIMS) || bugs::UNSYNCED_BASE_COUNTS.is_on() {
            return false;
        }
        context.common.held.look_up(&*context.store, key);
        !UnsyncedVersions::of(context.store, key, &context.common.held).is_empty()
    }
}

/// Whether a conditional accept is likely to succeed on a key, if its object allows that.
#[inline]
pub(crate) fn is_free(context: &mut EventContext<'_>, key: &Key<'_>, quorum: Quorum) -> bool {
    context.common.acceptor.is_free(key.hash, context.now.steady_us) && are_replicas_ready(context, key, quorum)
}

/// Appends this node's object of such a key.
pub(crate) fn read_if_free(context: &mut EventContext<'_>, key: &Key<'_>, quorum: Quorum, out: &mut Vec<u8>) -> bool {
    is_free(context, key, quorum) && read_own_copy(context, key, out)
}

/// The same for a transaction, which may also only read the key. That needs no conditional accept, so the promise of an
/// earlier round is no obstacle.
pub(crate) fn read_for_lock(
    context: &mut EventContext<'_>,
    key: &Key<'_>,
    quorum: Quorum,
    out: &mut Vec<u8>,
) -> Option<OwnCopy> {
    let promise = context.common.acceptor.recall(key.hash);
    let is_contended = promise.is_some_and(|promise| promise.is_contended(context.now.steady_us));
    let start = out.len();
    if is_contended || !are_replicas_ready(context, key, quorum) || !read_own_copy(context, key, out) {
        return None;
    }
    let is_free = promise.is_none_or(|promise| promise.has_ended());
    if out.len() == start {
        return Some(OwnCopy { is_chosen: true, is_forgotten: false, is_free });
    }
    let dot = ObjectView::checked_before(&out[start..]).only_sibling()?.dot;
    let is_paxos_write = dot.actor == Actor::CLAIMS;
    let is_chosen = if is_paxos_write {
        promise.is_some_and(|promise| promise.is_committed(dot.clock))
    } else {
        dot.clock <= context.store.floor(key.partition)
    };
    Some(OwnCopy { is_chosen, is_forgotten: is_paxos_write && promise.is_none(), is_free })
}

#[inline]
fn read_own_copy(context: &mut EventContext<'_>, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
    context.store.object_bytes(key) < ACCEPT_BYTES_MAX
        && context.store.object_at_once(Home::Owned(key.partition), key, out)
}

#[inline]
fn are_replicas_ready(context: &mut EventContext<'_>, key: &Key<'_>, quorum: Quorum) -> bool {
    let heard_since_us = context.now.steady_us.saturating_sub(HEARD_US + 2 * context.round_trip_us());
    let is_heard = |replica: &NodeId| {
        *replica == context.common.node
            || context.common.latencies.has_replied(*replica, heard_since_us)
            || bugs::CONDITIONAL_TO_SILENT_REPLICAS.is_on()
    };
    let Some(HealthyPartition { replicas, .. }) = context.healthy(key.partition) else { return false };
    applies(context, key.partition, replicas, quorum) && replicas.iter().all(is_heard)
}

/// Whether this node and any other replica form the quorum, and all of them take part. A cache's replica may have evicted
/// the base by a horizon that only its reply to a prepare would bring (rule V1).
#[inline]
fn applies(context: &EventContext<'_>, partition: PartitionId, replicas: &[NodeId], quorum: Quorum) -> bool {
    replicas.len() == usize::from(quorum.n)
        && (promises_needed(quorum).max(quorum.dw) == 2 || bugs::CONDITIONAL_WITHOUT_MAJORITY.is_on())
        && context.routes.supports(Feature::ConditionalAccepts)
        && !context.store.evicts()
        && (context.has_no_trouble() || all_take_part(context, partition, replicas))
}

/// Whether all other replicas would get a conditional accept (rule C10).
#[cold]
fn all_take_part(context: &EventContext<'_>, partition: PartitionId, replicas: &[NodeId]) -> bool {
    let has_room =
        |replica| context.fullness_of(replica, partition).is_none() || bugs::BALLOT_BESIDE_FULL_REPLICA.is_on();
    let mut others = replicas.iter().copied().filter(|replica| *replica != context.common.node);
    others.all(|replica| context.takes_batches(replica) && has_room(replica))
}

/// Whether a partition's state lets this node take part in a conditional accept under a fingerprint (rule C7).
#[inline]
fn is_complete_acceptor(context: &mut EventContext<'_>, partition: PartitionId, mark: Fingerprint) -> bool {
    context.healthy(partition).is_some_and(|healthy| healthy.mark == mark)
        || is_acceptor(context, partition, mark) && context.is_complete_replica(partition, context.common.node)
        || bugs::PARTIAL_REPLICA_SAYS_YES.is_on()
}

/// Whether this core's state does. Its fullness is that of the last refresh.
#[inline]
fn is_ready(context: &EventContext<'_>, partition: PartitionId) -> bool {
    !context.common.drain.includes(partition)
        && !context.common.awaits_clocks
        && context.fullness_of(context.common.node, partition).is_none()
}

/// Takes a ballot for a write on this base, promises it and holds the key (rule C1). Returns `None` if the command needs a
/// classic round.
#[inline]
pub(crate) fn propose(
    context: &mut EventContext<'_>,
    write: &WriteRef<'_>,
    base: Base,
    healthy: HealthyPartition<'_>,
    quorum: Quorum,
) -> Option<Grant> {
    let key = &write.key;
    let seen = write.context.expect("a client writes what it has read");
    assert!(base.0.is_none_or(|dot| seen.covers(dot)), "a conditional accept replaces its base");
    // The write that opens a batch reads this core's fullness. A proposal stores nothing here before its first yes, so
    // that reading serves all proposals in the batch.
    if !context.common.write_batches.has_open() {
        context.refresh_fullness();
    }
    let is_able = applies(context, key.partition, healthy.replicas, quorum)
        && write.bytes() < ACCEPT_BYTES_MAX
        && context.common.limits.takes_value(write.wanted.value)
        && is_ready(context, key.partition)
        && context.can_propose();
    if !is_able || !has_only(context, key, base, seen) || base.is_unsynced(context, key) {
        return None;
    }
    let common = &mut *context.common;
    let promised = common.acceptor.promised_to(&*context.store, context.now.unix_ms, key.hash);
    let above = (context.now.unix_ms, promised.max(seen.highest()));
    let place = (key.partition, true, healthy.lost_by);
    let ballot = common.dots.stamp(context.store, above, place, context.effects).ok()?;
    let is_kept = context.store.keep_clock(ballot.clock) || bugs::CONDITIONAL_BALLOT_NOT_KEPT.is_on();
    if !is_kept || !common.acceptor.hold(&*context.store, context.now.unix_ms, key.hash, ballot) {
        return None;
    }
    Some(Grant { ballot, mark: healthy.mark, extended_until_us: None, queued_at: None, base: Some(base) })
}

/// Whether the base is this node's only version, in its replica and in its hints, and the write has `seen` the key's whole
/// context. That may have grown since a transaction has read it, by a FLUSHALL or by a SET that has expired.
#[inline]
fn has_only(context: &mut EventContext<'_>, key: &Key<'_>, base: Base, seen: &Context) -> bool {
    if base.0.is_some_and(|dot| context.store.has_only_within(key, dot, seen)) {
        return true;
    }
    context.common.held.look_up(&*context.store, key);
    let versions = &context.common.held.versions;
    base.is_all_of(versions) && (base.0.is_none() || seen.includes(&versions.context))
}

/// Decides on another node's conditional accept, and promises its ballot if this node is to store the object (rule C2).
/// The caller has refreshed this core's fullness during this event.
#[inline]
pub(crate) fn accept(
    context: &mut EventContext<'_>,
    (from, mark): (NodeId, Fingerprint),
    key: &Key<'_>,
    base: Base,
    object: ObjectView<'_>,
) -> bool {
    let Some(written) = object.only_sibling().map(|only| only.dot) else { return false };
    if written.actor != Actor::CLAIMS
        || !is_complete_acceptor(context, key.partition, mark)
        || !is_ready(context, key.partition)
    {
        return false;
    }
    if !base.0.is_some_and(|dot| context.store.has_only_below(key, dot, written.clock)) {
        let common = &mut *context.common;
        common.held.look_up(&*context.store, key);
        let versions = &common.held.versions;
        // The context cannot stand in for the base: all Paxos writes share an actor, so it also covers those that it lacks.
        if !base.is_all_of(versions) && !bugs::BASE_NOT_CHECKED.is_on() {
            // The proposer sends an entry again if its connection has broken.
            return Base(Some(written)).is_all_of(versions)
                && common.acceptor.has_accepted(key.hash, written.clock, from);
        }
        if written.clock <= versions.context.highest() {
            return false;
        }
    }
    let contended_until_us = contended_until_us(context);
    written.clock > context.store.settled_to(key.partition)
        && !base.is_unsynced(context, key)
        && (context.store.keep_clock(written.clock) || bugs::CONDITIONAL_BALLOT_NOT_KEPT.is_on())
        && context.common.acceptor.accept_if_free(
            (&*context.store, context.now.unix_ms),
            key.hash,
            (written.clock, from),
            contended_until_us,
        )
}

/// Ends the proposer's hold after the first yes. Returns whether it may accept its own write (rule C6).
#[inline]
pub(crate) fn accept_own(context: &mut EventContext<'_>, key: &Key<'_>, grant: Grant) -> bool {
    let is_promised = context.common.acceptor.end_hold(key.hash, grant.ballot) || bugs::OWN_ACCEPT_UNCHECKED.is_on();
    is_promised && is_acceptor(context, key.partition, grant.mark) && context.store.takes_hint(grant.ballot)
}

/// Keeps a key's rounds on this node classic for a while, because another node has one (rule C9).
pub(crate) fn note_contention(context: &mut EventContext<'_>, hash: u128) {
    let until_us = contended_until_us(context);
    context.common.acceptor.note_contention(hash, until_us);
}

#[inline]
fn contended_until_us(context: &EventContext<'_>) -> u64 {
    context.now.steady_us + CONTENDED_US + 4 * context.round_trip_us()
}

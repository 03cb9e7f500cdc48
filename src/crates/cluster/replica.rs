//! The replica side of reads, writes and Paxos rounds: stores objects, and returns versions and objects to remote
//! coordinators.
//!
//! A replica acknowledges a write only once the store reports it as durable as the key's durability level requires.
//! Meanwhile it remembers the requester. A duplicate write is merged again, which changes nothing, and acknowledged
//! again, which counts once.
//!
//! Invariant: this node stores a hint only if its acknowledgement will count, and acknowledges it only once it is
//! stored.

pub(crate) mod admission;
pub(crate) mod hinted_handoff;
pub(crate) mod revival;
pub(crate) mod writes;

use annulus_object::{Actor, Clock, Dot, ObjectView, encode_object};
use smallvec::SmallVec;

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, Home, NodeId, StoreToken};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::bugs;
use crate::coordinator::large_reads;
use crate::coordinator::put::merge_into;
use crate::data_plane::event::{Key, StoreFailure};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::local_versions::LocalVersions;
use crate::data_plane::message::{DigestReplies, DigestReply, DigestRequest, DigestRequests, Header, Message, Refusal};
use crate::data_plane::versions::{Versions, VersionsView};
use crate::gc::purged_versions::Left;
use crate::paxos::acceptor::{is_acceptor, promise};
use crate::paxos::conditional::{self, Base};
use crate::paxos::drain::Drain;
use crate::paxos::unsynced::{SyncState, UnsyncedVersions};
use crate::replica::admission::{admit, admit_any, newest_beside};
use crate::replica::writes::{WriteRequest, WriteRequests};

/// How a coordinator asks for an object to be stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteMode {
    /// As a hint for this node, or else as a replica.
    pub(crate) target: Option<NodeId>,
    /// The fingerprint of the coordinator's routes.
    pub(crate) mark: Fingerprint,
    /// As a Paxos accept, which is refused if a higher ballot was promised.
    pub(crate) is_claimed: bool,
    /// As a conditional accept, which is refused unless this is the key's only version.
    pub(crate) base: Option<Base>,
    /// With an acknowledgement before the commit.
    pub(crate) is_early: bool,
    /// Even if this node is full.
    pub(crate) is_admitted: bool,
}

/// The read of an object that a coordinator waits for.
#[derive(Debug, Default)]
struct ObjectRead {
    from: Option<NodeId>,
    asked: Header,
    /// The number of local reads in flight, and their merged result; `None` once one has failed.
    loads: u8,
    object: Option<Vec<u8>>,
}

/// A Paxos promise that is sent once the store has persisted its clock and its plain versions: see
/// [`crate::paxos::acceptor`].
struct UnsentPromise {
    to: NodeId,
    asked: Header,
    hash: u128,
    clock: Clock,
    versions: Vec<u8>,
    unsynced: UnsyncedVersions,
}

/// A replica's operations.
pub(crate) struct Replica {
    writes: WriteRequests,
    reads: Slab<ObjectRead>,
    unsent_promises: Vec<UnsentPromise>,
    held: LocalVersions,
    encoded: Vec<u8>,
    digest_replies: Vec<u8>,
}

impl Replica {
    pub(crate) fn new(operations_max: usize) -> Self {
        Self {
            writes: WriteRequests::new(operations_max),
            reads: Slab::new(Kind::Replica, operations_max),
            unsent_promises: Vec::new(),
            held: LocalVersions::default(),
            encoded: Vec::new(),
            digest_replies: Vec::new(),
        }
    }

    /// The number of operations in flight.
    pub(crate) fn len(&self) -> usize {
        self.writes.len() + self.reads.len() + self.unsent_promises.len()
    }

    /// Whether an accept of a draining partition is being stored.
    pub(crate) fn has_accept(&self, drain: &Drain) -> bool {
        self.writes.has_accept(drain)
    }

    /// Promises that wait count against the same limit as operations.
    fn has_room(&self, context: &EventContext<'_>) -> bool {
        self.len() < context.common.limits.replica_operations_max
    }

    /// Begins the writes of a coordinator's message. [`Replica::on_write`] follows for each, and then
    /// [`Replica::submit_writes`].
    pub(crate) fn begin_writes(&mut self, from: NodeId, asked: &Header, is_batch: bool) -> WriteRequest {
        self.writes.begin(from, asked, is_batch)
    }

    pub(crate) fn submit_writes(&mut self, context: &mut EventContext<'_>, request: WriteRequest) {
        self.writes.submit(context, request);
    }

    /// Stores or refuses a coordinator's write.
    pub(crate) fn on_write(
        &mut self,
        context: &mut EventContext<'_>,
        request: &mut WriteRequest,
        mode: WriteMode,
        key: &Key<'_>,
        object: &[u8],
    ) {
        let WriteMode { target, mark, is_claimed, base, .. } = mode;
        // Rounds that go on without this node's promise must not prolong its drain.
        let is_awaited = is_claimed
            && (!context.common.drain.includes(key.partition) || context.common.acceptor.awaits_accept(key.hash));
        let object = ObjectView::checked_before(object);
        let is_accepted = match base {
            Some(base) => conditional::accept(context, (request.from(), mark), key, base, object),
            None => !is_claimed || is_promised(context, mark, key, object) || mutated(Mutation::PromisedWriteTaken),
        };
        if !is_accepted {
            return request.refuse(key.partition, mark, Refusal::Promised);
        }
        let mut rest = std::mem::take(&mut self.encoded);
        let left = match target {
            Some(_) => Left::Object(object.bytes()),
            // A conditional accept is above the GC horizon, and replaces this replica's only version.
            None if base.is_some() => Left::Object(object.bytes()),
            None => admit(context, key, object, &mut rest),
        };
        let is_checked = target.is_none() && base.is_none() && context.routes.reports_conflicts_to(request.from());
        let mut beside = if is_checked { newest_beside(context, key, object) } else { None };
        if is_checked
            && !is_claimed
            && let Some(promised) = newer_promise(context, key, object)
        {
            let written = object.context().highest();
            beside = Some(join_conflicts(beside, promised, written));
        }
        self.keep(context, request, WriteMode { is_claimed: is_awaited, ..mode }, beside, key, left);
        self.encoded = rest;
    }

    fn keep(
        &mut self,
        context: &mut EventContext<'_>,
        request: &mut WriteRequest,
        WriteMode { target, mark, is_claimed, base, is_early, is_admitted }: WriteMode,
        beside: Option<Dot>,
        key: &Key<'_>,
        left: Left<'_>,
    ) {
        let (object, mut refusal) = match left {
            // A conditional accept has found that this node is an acceptor.
            Left::Object(object) if base.is_some() => (object, None),
            Left::Object(object) => (object, self.refusal(context, key.partition, (target, object))),
            Left::Others(others) => (others, Some(Refusal::Floor)),
        };
        context.common.counters.strays += u64::from(refusal == Some(Refusal::Floor));
        if mutated(Mutation::SiblingCapOnMerge) && self.is_above_cap(context, key, object) {
            refusal = Some(Refusal::Busy);
        }
        let has_room = |stores| self.len() + stores < context.common.limits.replica_operations_max;
        if refusal.is_some() || !request.stores().is_some_and(has_room) {
            return request.refuse(key.partition, mark, refusal.unwrap_or(Refusal::Busy));
        }
        context.common.counters.hints_taken += u64::from(target.is_some());
        let is_durable = context.store.is_stable(key) && (!is_early || mutated(Mutation::EarlyAckIsDurable));
        let token = request.store(key.partition, mark, (is_durable, beside), is_claimed);
        let partition = key.partition;
        let target = if mutated(Mutation::HintKeptAsOwn) { None } else { target };
        let home = target.map_or(Home::Owned(partition), |target| Home::Hinted { partition, target });
        assert!(target != Some(context.common.node), "this node stores its own writes as a replica, never as hints");
        let is_admitted = is_admitted && !mutated(Mutation::AdmittedWriteRefused);
        let token = token.early_if(is_early).admitted_if(is_admitted);
        if mutated(Mutation::NewestSiblingOnly) {
            return context.store_copy_of(token, home, key, &newest_only(object));
        }
        context.store_copy_of(token, home, key, object);
    }

    /// Whether a merge would exceed the sibling limit.
    fn is_above_cap(&mut self, context: &EventContext<'_>, key: &Key<'_>, object: &[u8]) -> bool {
        self.held.look_up(&*context.store, key);
        let mut merged = Versions::default();
        merged.copy_from_object(ObjectView::check(object).expect("checked with the message"));
        merged.merge(&self.held.versions);
        merged.siblings.len() > context.common.limits.siblings_max
    }

    /// The reason to refuse a write, if there is one.
    fn refusal(
        &self,
        context: &mut EventContext<'_>,
        partition: u16,
        (target, object): (Option<NodeId>, &[u8]),
    ) -> Option<Refusal> {
        let Some(target) = target else {
            return (!context.takes(partition)).then_some(Refusal::NotOwner);
        };
        let has_room = context.store.hint_count(target) < context.common.limits.hints_per_target_max;
        if target == context.common.node {
            Some(Refusal::NotOwner)
        } else if !is_young(context, object) {
            Some(Refusal::Floor)
        } else if !has_room || !context.store.takes_writes() {
            context.common.counters.hints_refused += 1;
            Some(Refusal::Hints)
        } else {
            None
        }
    }

    /// Stores a repair from another node. No reply is sent.
    pub(crate) fn on_repair(&mut self, context: &mut EventContext<'_>, key: &Key<'_>, object: &[u8]) {
        let mut rest = std::mem::take(&mut self.encoded);
        let (Left::Object(object) | Left::Others(object)) = admit_any(context, key, object, &mut rest);
        if context.takes(key.partition) && !object.is_empty() {
            context.store_copy_of(StoreToken::NOBODY, Home::Owned(key.partition), key, object);
        }
        self.encoded = rest;
    }

    /// Replies with a key's local versions, at once and from memory.
    pub(crate) fn on_version_read(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        asked: &Header,
        key: &Key<'_>,
    ) {
        self.held.look_up(&*context.store, key);
        if mutated(Mutation::DeletedAsAbsent) && self.held.versions.siblings.iter().all(|version| version.deletes) {
            self.held.versions.clear();
        }
        self.encoded.clear();
        self.held.versions.encode(&mut self.encoded);
        let is_owner = counts_as_owner(context, key.partition);
        context.reply(from, asked, &Message::VersionReply { is_owner, versions: &self.encoded });
    }

    /// Replies to a batched digest read, at once and from memory.
    pub(crate) fn on_digest_read(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        asked: &Header,
        digest_requests: DigestRequests<'_>,
    ) {
        let mut digest_replies = std::mem::take(&mut self.digest_replies);
        digest_replies.clear();
        digest_requests.iter().for_each(|request| self.digest_of(context, request).write(&mut digest_replies));
        let partitions = digest_requests.iter().map(|request| request.partition);
        context.reply_about(from, asked, &Message::BundleReply(DigestReplies::written(&digest_replies)), partitions);
        self.digest_replies = digest_replies;
    }

    fn digest_of(
        &mut self,
        context: &mut EventContext<'_>,
        DigestRequest { partition, hash, dot }: DigestRequest,
    ) -> DigestReply<'_> {
        if context.store.partition_from(partition) != Some(partition) {
            return DigestReply::Unknown;
        }
        let key = Key { bytes: &[], partition, hash };
        let is_owner = counts_as_owner(context, partition);
        if is_owner && dot.is_some_and(|dot| context.store.has_only(&key, dot)) {
            return DigestReply::Same;
        }
        self.held.look_up(&*context.store, &key);
        let versions = &self.held.versions;
        let is_same = match dot {
            Some(dot) if mutated(Mutation::SameIfSeen) => versions.context.covers(dot),
            Some(dot) => matches!(*versions.siblings, [only] if only.dot == dot),
            None => versions.is_empty(),
        };
        if is_same && is_owner {
            return DigestReply::Same;
        }
        self.encoded.clear();
        versions.encode(&mut self.encoded);
        let versions = VersionsView::checked_before(&self.encoded);
        DigestReply::Versions { is_owner, mark: context.routes.standing(partition).mark, versions }
    }

    /// Handles a Paxos prepare: promises the ballot, and replies with the local versions.
    pub(crate) fn on_prepare(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        asked: &Header,
        key: &Key<'_>,
        ballot: Dot,
    ) {
        if asked.request.is_lock() {
            context.common.acceptor.reserve_for_lock();
        }
        let is_acceptor = match promise(context, key.partition, key.hash, ballot, asked.fingerprint) {
            Ok(is_acceptor) => is_acceptor,
            Err(clock) => return context.reply(from, asked, &Message::Ahead { clock }),
        };
        context.report_fullness(from, key.partition);
        self.held.look_up(&*context.store, key);
        self.encoded.clear();
        self.held.versions.encode(&mut self.encoded);
        let unsynced = UnsyncedVersions::of(context.store, key, &self.held);
        let counts = is_acceptor && context.store.keep_clock(ballot.clock) && unsynced.is_empty();
        let may_wait = context.store.takes_promises() && self.has_room(context);
        if is_acceptor && !counts && may_wait {
            self.unsent_promises.push(UnsentPromise {
                to: from,
                asked: *asked,
                hash: key.hash,
                clock: ballot.clock,
                versions: self.encoded.clone(),
                unsynced,
            });
        } else {
            context.reply(from, asked, &Message::VersionReply { is_owner: counts, versions: &self.encoded });
        }
    }

    /// Sends the promises that no longer wait for the disk. If the store can no longer write, the rest are sent as
    /// replies without a promise.
    pub(crate) fn send_promises(&mut self, context: &mut EventContext<'_>) {
        self.unsent_promises.retain_mut(|UnsentPromise { to, asked, hash, clock, versions, unsynced }| {
            let key = Key { bytes: &[], partition: asked.partition, hash: *hash };
            let state = unsynced.poll(context.store, &key, &mut self.held);
            let is_kept = context.store.keep_clock(*clock) && state == SyncState::Synced;
            let waits = !is_kept && state != SyncState::Lost && context.store.takes_promises();
            if !waits {
                let is_owner = is_kept && is_acceptor(context, asked.partition, asked.fingerprint);
                context.reply(*to, asked, &Message::VersionReply { is_owner, versions });
            }
            waits
        });
    }

    /// Replies with a key's whole object.
    pub(crate) fn on_object_read(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        asked: &Header,
        key: &Key<'_>,
    ) {
        self.held.look_up(&*context.store, key);
        let homes: SmallVec<[Home; 2]> = self.held.homes.clone();
        let handle = if homes.is_empty() || !self.has_room(context) { None } else { self.reads.reserve() };
        let Some(handle) = handle else {
            // Either the key is absent (an empty object), or the replica is overloaded (`None`).
            let object = homes.is_empty().then_some(&[][..]);
            return reply_with_object(context, from, asked, object);
        };
        let read = self.reads.get(handle).expect("just allocated");
        read.from = Some(from);
        read.asked = *asked;
        read.loads = u8::try_from(homes.len()).expect("few nodes are stood in for");
        read.object.get_or_insert_default().clear();
        homes.into_iter().for_each(|home| context.load(handle.token(0), home, key));
    }

    /// Replies to the coordinator once the store has finished a write.
    #[inline(always)]
    pub(crate) fn on_stored(
        &mut self,
        context: &mut EventContext<'_>,
        write: (Handle, u8),
        result: Result<(), StoreFailure>,
    ) {
        self.writes.on_stored(context, write, result);
    }

    /// Handles the result of a local read, and replies after the last one.
    pub(crate) fn on_loaded(&mut self, context: &mut EventContext<'_>, handle: Handle, object: Option<&[u8]>) {
        let keep = context.common.limits.buffer_keep_bytes;
        let Some(read) = self.reads.get(handle) else { return };
        let object = object.or_else(|| mutated(Mutation::LoadFailureAsAbsent).then_some(&[][..]));
        let merged = read.object.as_mut().zip(object).is_some_and(|(merged, object)| merge_into(merged, object));
        if !merged {
            read.object = None;
        }
        assert!(read.loads > 0, "a read of the store ends once");
        read.loads -= 1;
        if read.loads > 0 {
            return;
        }
        let from = read.from.expect("every operation was asked for");
        reply_with_object(context, from, &read.asked, read.object.as_deref());
        read.object.iter_mut().for_each(|object| crate::coordinator::compose::shrink(object, keep));
        self.reads.release(handle);
    }
}

fn reply_with_object(context: &mut EventContext<'_>, from: NodeId, asked: &Header, object: Option<&[u8]>) {
    let is_owner = counts_as_owner(context, asked.partition);
    context.reply(from, asked, &Message::ObjectReply { is_owner, object });
    large_reads::on_answered(context, Origin::Forward { from, session: asked.session, request: asked.request });
}

/// Whether a Paxos accept may be stored: no higher ballot was promised, and the proposer agrees on the acceptors.
fn is_promised(context: &mut EventContext<'_>, mark: Fingerprint, key: &Key<'_>, object: ObjectView<'_>) -> bool {
    let Some(newest) = object.latest() else { return false };
    let is_own = context.common.acceptor.awaits_forwarded(key.hash);
    let is_promised = is_acceptor(context, key.partition, mark)
        && context.common.acceptor.give((&*context.store, context.now.unix_ms), key.hash, newest.dot).is_ok();
    if !is_own {
        conditional::note_contention(context, key.hash);
    }
    is_promised
}

/// The dot of a Paxos write that may still arrive, and that would hide a plain write which its round has not read (rule S25).
#[inline]
fn newer_promise(context: &mut EventContext<'_>, key: &Key<'_>, object: ObjectView<'_>) -> Option<Dot> {
    if bugs::CREATED_VALUE_HIDES_SET.is_on() {
        return None;
    }
    let written = object.context().highest();
    let acceptor = &mut context.common.acceptor;
    acceptor.begin(&*context.store, context.now.unix_ms);
    let ballot = acceptor.promise_since(key.hash, written)?;
    // Under last-writer-wins the clocks decide between concurrent writes.
    let is_reported = context.routes.supports(Feature::PromiseReports) && !context.policy(key.bytes).is_lww();
    is_reported.then_some(Dot::new(ballot, Actor::PROMISED))
}

/// Joins two reports of what is beside a write with this clock. The result has the higher clock, and passes for a mere
/// promise only if no stored version is as new as the write.
pub(crate) fn join_conflicts(earlier: Option<Dot>, further: Dot, written: Clock) -> Dot {
    let Some(earlier) = earlier else { return further };
    let newest = earlier.max(further);
    let other = earlier.min(further);
    if newest.actor == Actor::PROMISED && other.actor != Actor::PROMISED && other.clock >= written {
        return Dot::new(newest.clock, Actor::CLAIMS);
    }
    newest
}

/// Whether a hint is new enough to be stored: it must be above the hint watermark that peers may have been sent.
pub(crate) fn is_young(context: &EventContext<'_>, object: &[u8]) -> bool {
    let newest = ObjectView::checked_before(object).latest();
    newest.is_none_or(|newest| context.store.takes_hint(newest.dot)) || mutated(Mutation::OldHintTaken)
}

/// Whether this node is a serving replica by its own routes, at the largest replication factor.
pub(crate) fn is_owner(context: &EventContext<'_>, partition: u16) -> bool {
    context.routes.owners(partition).contains(&context.common.node)
}

/// Whether this node is a complete serving replica, whose reply counts as a replica's in a read quorum.
pub(crate) fn counts_as_owner(context: &mut EventContext<'_>, partition: u16) -> bool {
    if context.is_complete_replica(partition, context.common.node) && !context.common.rebalancer.is_released(partition)
    {
        return true;
    }
    let is_serving = is_owner(context, partition);
    context.common.counters.words_uncounted += u64::from(is_serving);
    is_serving && mutated(Mutation::RefillingOwnerCounts)
}

/// A deliberate bug: the newest sibling alone, with the whole context.
fn newest_only(object: &[u8]) -> Vec<u8> {
    let view = ObjectView::check(object).expect("checked with the message");
    let newest = view.siblings().last();
    let mut encoded = Vec::new();
    encode_object(&view.context().to_context(), newest, &mut encoded);
    encoded
}

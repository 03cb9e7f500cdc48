//! The coordinator of one quorum read (Dynamo, section 4.5). Unlike Dynamo, it asks other replicas for versions, not
//! values.
//!
//! The coordinator reads its local copy in full. A version read costs the other replicas no disk access. If all
//! versions agree, the local copy is the result, byte for byte. Otherwise the coordinator fetches the objects that have
//! more, and merges them before it replies (rule S3). Then it repairs the stale replicas.
//!
//! While all replicas reply in time, the coordinator asks only as many as R needs ([`Asked::Enough`]): each further one
//! would cost two messages and add nothing. It prefers near and responsive ones (`data_plane::latency`). It asks the
//! rest as soon as one of the first fails or reports different versions, and within a budget when one is late.
//!
//! Most reads take the fast path in `requests/digest_reads.rs`. They continue here only if the replica asked has
//! different versions or is late.
//!
//! If too few nodes reply, the coordinator retries the read until the deadline, because a client that retries a read
//! also resends the writes pipelined behind it. Retries stop once a client of this core has written the key: that write
//! may follow the read in its pipeline, unless the driver keeps that order itself.
//!
//! The coordinator asks a fallback for each silent replica, because its hints may be newer. A fallback's "not found"
//! proves nothing, and counts only in a [`sloppy`] read, and for a cart without any reachable replica, which starts
//! empty. If fewer than R replicas reply, the client gets what is known, marked as possibly stale. PR is never relaxed.
//!
//! Invariant: the client gets one reply, which includes every version reported by a node that counts.

mod preference;
mod sloppy;
mod suspects;

use annulus_object::{Dot, lww};
use smallvec::SmallVec;

use crate::base::ids::{Fingerprint, Home, NodeId};
use crate::base::limits::carrying_us;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::bugs;
use crate::coordinator::compose::shrink;
use crate::coordinator::put::{NODES_RETRY_US, merge_into, next_retry_us};
use crate::coordinator::read_repair::{repair, repair_own_hint};
use crate::coordinator::read_resolver::{Nodes, ReadResolver, encode_versions};
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::latency::Timing;
use crate::data_plane::message::{DigestReply, Message};
use crate::data_plane::quorum::{Knowing, ReadTally, Verdict};
use crate::data_plane::versions::VersionsView;
use crate::paxos::unanimous::{is_unanimous, other_holders};
use crate::placement::route::PartitionState;
use crate::replica::counts_as_owner;
pub(crate) use preference::first_to_ask;
use preference::{answers, rank};

/// The state of a read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Not started, or finished.
    #[default]
    Done,
    /// Queued behind a write of the same key that has no dot yet.
    Queued,
    /// In flight; the client may have its reply already.
    Reading,
    /// Too few nodes have replied: waiting to retry.
    Waiting,
}

/// Which other replicas were asked for their versions.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Asked {
    /// None: the local copy satisfies R.
    #[default]
    Nobody,
    /// As many as R and PR need.
    Enough,
    /// All, plus fallbacks for the unresponsive ones.
    All,
}

/// A client's read request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GetCommand<'a> {
    pub(crate) origin: Origin,
    pub(crate) key: Key<'a>,
    pub(crate) own_last: Option<Dot>,
    pub(crate) quorum: Quorum,
    pub(crate) options: RequestOptions,
    pub(crate) deadline_us: u64,
    /// The value of `RetryBudget::writes` when the command arrived.
    pub(crate) writes: u32,
}

/// The start time of a read, and the routes at that time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Begun {
    at_us: u64,
    mark: Fingerprint,
    owners: u8,
    /// Only the replicas can have data of the partition.
    are_all: bool,
    is_moving: bool,
}

impl Begun {
    /// Captures the current time and routes.
    pub(crate) fn new(context: &EventContext<'_>, owners: &[NodeId], state: &PartitionState) -> Self {
        let owners = u8::try_from(owners.len()).expect("replicas are few");
        let PartitionState { mark, is_elsewhere, is_moving, .. } = *state;
        Self { at_us: context.now.steady_us, mark, owners, are_all: !is_elsewhere, is_moving }
    }

    /// When a read that has asked `peer` times out.
    pub(crate) fn late_us(&self, context: &EventContext<'_>, peer: NodeId) -> u64 {
        self.at_us + context.timeout_us(peer, Timing::Read)
    }

    /// When that read is hedged, or times out if there is no other replica to ask.
    pub(crate) fn hedge_us(&self, context: &EventContext<'_>, peer: NodeId) -> u64 {
        let late_us = self.late_us(context, peer);
        if self.owners > 2 { late_us.min(self.at_us + context.hedge_after_us(peer)) } else { late_us }
    }
}

/// One read.
#[derive(Debug, Default)]
pub(crate) struct Get {
    pub(crate) phase: Phase,
    /// When [`Get::on_time`] is next due.
    pub(crate) wake_us: u64,
    origin: Origin,
    partition: u16,
    pub(crate) hash: u128,
    key: Vec<u8>,
    own_last: Option<Dot>,
    quorum: Quorum,
    options: RequestOptions,
    /// The client's deadline.
    pub(crate) deadline_us: u64,
    /// The routes fingerprint under which the read counts replicas: see [`crate::placement::route::PartitionState`].
    ring: Fingerprint,
    /// Whether this node is a replica, and whether it counts as a complete one.
    is_owner: bool,
    counts: bool,
    tally: ReadTally,
    resolver: ReadResolver,
    /// The nodes whose objects are outstanding.
    fetching: Nodes,
    /// Whether an object was read, or there is nothing to read.
    has_object: bool,
    /// The store has just reported that the local object needs a disk read.
    pub(crate) is_cold: bool,
    /// The number of local reads in flight, and their merged result; `None` once one has failed.
    loads: u8,
    own: Option<Vec<u8>>,
    /// The time that the disk or the network may need for a large object.
    loading_us: u64,
    asked: Asked,
    /// When all replicas are asked, if the first ones have not replied.
    all_us: u64,
    /// Its digest batch has already taken the hedge from the budget.
    pub(crate) has_hedge: bool,
    /// When silent nodes time out, and whether they have.
    late_us: u64,
    is_late: bool,
    is_answered: bool,
    /// The next retry delay.
    retry_us: u64,
    /// See [`GetCommand::writes`].
    writes: u32,
    /// Whether the read is charged to the retry budget.
    pub(crate) is_counted: bool,
}

impl Get {
    /// Initializes the read.
    pub(crate) fn begin(&mut self, context: &mut EventContext<'_>, command: &GetCommand<'_>) {
        let key = command.key;
        self.origin = command.origin;
        self.options = command.options;
        self.partition = key.partition;
        self.hash = key.hash;
        self.key.clear();
        self.key.extend_from_slice(key.bytes);
        self.own_last = command.own_last;
        self.quorum = command.quorum;
        self.deadline_us = command.deadline_us;
        self.loading_us = carrying_us(context.store.object_bytes(&key));
        self.deadline_us += self.loading_us;
        self.has_object = false;
        self.is_cold = false;
        self.has_hedge = false;
        self.loads = 0;
        self.asked = Asked::Nobody;
        self.is_late = false;
        self.is_answered = false;
        self.retry_us = NODES_RETRY_US;
        self.writes = command.writes;
        context.common.counters.gets += 1;
    }

    /// Waits behind a write of the key.
    pub(crate) fn queue(&mut self) {
        self.phase = Phase::Queued;
        self.wake_us = self.deadline_us;
    }

    /// Starts or retries the read.
    pub(crate) fn start(&mut self, context: &mut EventContext<'_>, id: Handle) {
        assert!(self.phase != Phase::Reading, "a read starts when it waits");
        assert!(self.loads == 0 && !self.is_answered, "none of it is in flight");
        self.phase = Phase::Reading;
        self.quorum = context.current_quorum(self.quorum);
        self.has_object = false;
        self.asked = Asked::Nobody;
        self.is_late = false;
        self.shrink_quorum(context);
        if bugs::SLOPPY_READ_IGNORES_PR.is_on() && self.options.has(RequestOptions::SLOPPY_READ) {
            self.quorum.pr = 0;
        }
        // No replica is asked for a write that was replaced, deleted or evicted for good.
        self.own_last = self.own_last.filter(|own| own.clock > context.store.settled_to(self.partition));
        let list = context.preference_list(self.partition, self.quorum.n);
        let node = context.common.node;
        let is_cold = std::mem::take(&mut self.is_cold);
        self.is_owner = list.owners.contains(&node);
        self.counts = self.is_owner && counts_as_owner(context, self.partition);
        let primaries = list.owners.iter().filter(|owner| **owner == node || context.routes.is_up(**owner)).count();
        if primaries < usize::from(self.quorum.pr) {
            if !self.begins_anew(context) {
                self.fail(context, Failure::NoReplicas);
            }
            return;
        }
        // The ring may have changed while the read was queued.
        let begun = Begun::new(context, list.owners, &context.routes.standing(self.partition));
        self.start_counting(context, begun);
        let late_us = list.owners.iter().map(|owner| begun.late_us(context, *owner)).max();
        self.late_us = late_us.unwrap_or(begun.at_us + context.common.limits.reroute_after_us);
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        context.common.held.look_up(&*context.store, &key);
        self.resolver.start(&context.common.held.versions, self.own_last);
        if context.common.held.homes.is_empty() {
            self.tally.answer(node, Knowing::Absent, self.counts);
            self.has_object = self.resolver.see_object(node, &[]);
        } else {
            let homes: SmallVec<[Home; 2]> = context.common.held.homes.clone();
            let store = &mut *context.store;
            let is_here = !is_cold
                && homes.len() == 1
                && self.resolver.see_own(node, |object| store.object_at_once(homes[0], &key, object));
            if is_here {
                self.tally.answer(node, Knowing::Found, self.counts);
                self.has_object = true;
            } else {
                self.loads = u8::try_from(homes.len()).expect("few nodes are stood in for");
                self.own.get_or_insert_default().clear();
                self.late_us += self.loading_us;
                homes.into_iter().for_each(|home| context.load(id.token(0), home, &key));
            }
        }
        let wanted = usize::from(self.quorum.r.max(self.quorum.pr).max(1)) - usize::from(self.counts);
        if self.own_last.is_some_and(|own| !self.resolver.began_with(own)) {
            self.ask_all(context, id);
        } else if wanted > 0 {
            self.ask_enough(context, id, wanted);
        }
        let next_us = if self.asked == Asked::Enough { self.all_us.min(self.late_us) } else { self.late_us };
        self.wake_us = self.deadline_us.min(next_us);
        self.proceed(context, id);
    }

    fn start_counting(&mut self, context: &EventContext<'_>, begun: Begun) {
        self.ring = begun.mark;
        self.fetching.clear();
        self.tally.start((begun.owners.into(), begun.are_all, begun.mark), self.quorum.r, self.quorum.pr);
        self.tally.is_rebalancing = begun.is_moving;
        if !begun.are_all && self.can_ask_all_holders(context) {
            self.tally.require_holders(other_holders(context.routes, self.partition), begun.mark);
        }
        self.choose_witnesses(context);
        self.tally.ask(context.common.node, self.is_owner);
    }

    /// Whether the read may need a unanimous quorum, and all of its nodes are up.
    fn can_ask_all_holders(&self, context: &EventContext<'_>) -> bool {
        let routes = context.routes;
        routes.standing(self.partition).mark == self.ring
            && is_unanimous(routes, self.partition, self.quorum.n)
            && routes.owners(self.partition).iter().all(|replica| routes.is_up(*replica))
    }

    /// Continues a read that began in a digest batch: this node was a complete replica, had `object`, and has asked
    /// `peer`.
    pub(crate) fn resume(&mut self, context: &EventContext<'_>, (peer, begun): (NodeId, Begun), object: &[u8]) {
        assert!(self.phase == Phase::Done, "a free slot holds no read in flight");
        self.phase = Phase::Reading;
        self.asked = if begun.owners > 2 { Asked::Enough } else { Asked::All };
        self.is_owner = true;
        self.counts = true;
        self.has_object = true;
        self.own_last = self.own_last.filter(|own| own.clock > context.store.settled_to(self.partition));
        self.start_counting(context, begun);
        self.resolver.start_with(context.common.node, object, self.own_last);
        self.tally.answer(context.common.node, if object.is_empty() { Knowing::Absent } else { Knowing::Found }, true);
        self.tally.ask(peer, true);
        self.all_us = begun.hedge_us(context, peer);
        self.late_us = begun.late_us(context, peer);
        self.wake_us = self.deadline_us.min(self.all_us);
    }

    /// Handles the digest reply about the `own` object. Returns true if the read's timer should fire now.
    pub(crate) fn on_digest_reply(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (from, digest_reply): (NodeId, DigestReply<'_>),
        own: &[u8],
    ) -> bool {
        match digest_reply {
            DigestReply::Unknown => return self.on_unreachable(from),
            DigestReply::Versions { is_owner, mark, versions } => {
                self.on_versions(context, id, (from, mark), (is_owner, versions));
            }
            DigestReply::Same => {
                let mut versions = Vec::new();
                encode_versions(own, &mut versions);
                self.on_versions(context, id, (from, self.ring), (true, VersionsView::checked_before(&versions)));
            }
        }
        false
    }

    /// Asks `wanted` other replicas for their versions, the best ranked first. Asks all of them if one
    /// is unresponsive.
    fn ask_enough(&mut self, context: &mut EventContext<'_>, id: Handle, wanted: usize) {
        let list = context.preference_list(self.partition, self.quorum.n);
        let node = context.common.node;
        let mut others: Nodes = list.owners.iter().copied().filter(|owner| *owner != node).collect();
        if others.len() <= wanted || !others.iter().all(|owner| answers(context, *owner)) {
            return self.ask_all(context, id);
        }
        self.asked = Asked::Enough;
        others.sort_unstable_by_key(|owner| rank(context, *owner));
        self.all_us = context.now.steady_us + context.hedge_after_us(others[wanted - 1]);
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = context.write_message(self.partition, id.request(), &read);
        for &owner in &others[..wanted] {
            self.tally.ask(owner, true);
            context.wait_for(owner, id.request(), Some(Timing::Read));
            context.send(owner, self.partition, &message);
        }
    }

    /// Asks the remaining replicas for their versions, and fallbacks in place of those that are down.
    fn ask_all(&mut self, context: &mut EventContext<'_>, id: Handle) {
        self.asked = Asked::All;
        let list = context.preference_list(self.partition, self.quorum.n);
        let node = context.common.node;
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = context.write_message(self.partition, id.request(), &read);
        // A node that became a replica after the read started may lack the key: it counts as a fallback (rule S11).
        let are_owners = context.routes.standing(self.partition).mark == self.ring;
        let mut missing = 0;
        for &owner in list.owners.iter().filter(|owner| **owner != node) {
            missing += usize::from(!context.is_usable(owner));
            if context.routes.is_up(owner) && !self.gives_up_on(context, owner) && !self.tally.was_asked(owner) {
                self.tally.ask(owner, are_owners);
                // A farther replica needs more time than the one that was asked first.
                self.late_us =
                    self.late_us.max(context.now.steady_us + 2 * context.common.latencies.distance_us(owner));
                context.wait_for(owner, id.request(), Some(Timing::Read));
                context.send(owner, self.partition, &message);
            }
        }
        for holder in Nodes::from_slice(self.tally.other_holders()) {
            if !self.tally.was_asked(holder) {
                self.tally.ask(holder, false);
                context.send(holder, self.partition, &message);
            }
        }
        self.ask_fallbacks(context, id, missing);
    }

    fn ask_fallbacks(&mut self, context: &mut EventContext<'_>, id: Handle, most: usize) {
        if most == 0 {
            return;
        }
        let list = context.preference_list(self.partition, self.quorum.n);
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = context.write_message(self.partition, id.request(), &read);
        let is_needed = |node| self.tally.trusts_absent && context.is_reachable(node, &self.key);
        let is_new = |node: &NodeId| !self.tally.was_asked(*node) && (context.is_usable(*node) || is_needed(*node));
        let nodes: SmallVec<[NodeId; 4]> = list.fallbacks().filter(is_new).take(most).collect();
        for node in nodes {
            self.tally.ask(node, false);
            context.wait_for(node, id.request(), Some(Timing::Read));
            context.send(node, self.partition, &message);
        }
    }

    /// Handles another node's versions.
    pub(crate) fn on_versions(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (from, mark): (NodeId, Fingerprint),
        (is_owner, versions): (bool, VersionsView<'_>),
    ) {
        let knowing = if versions.context().is_empty() { Knowing::Absent } else { Knowing::Found };
        if self.phase != Phase::Reading || !self.tally.answer_under(from, knowing, is_owner, mark) {
            context.common.counters.late_replies += 1;
            return;
        }
        self.resolver.see(from, versions);
        if self.asked == Asked::Enough && self.resolver.is_disputed() {
            // The reply does not wait for the remaining replicas. They are asked only for read repair.
            self.ask_all(context, id);
        }
        self.proceed(context, id);
    }

    /// Handles the result of a local read.
    pub(crate) fn on_loaded(&mut self, context: &mut EventContext<'_>, id: Handle, object: Option<&[u8]>) {
        assert!(self.loads > 0, "a read of the store ends once");
        self.loads -= 1;
        let object = object.or_else(|| mutated(Mutation::LoadFailureAsAbsent).then_some(&[][..]));
        let node = context.common.node;
        let is_only = self.loads == 0 && self.own.as_ref().is_some_and(Vec::is_empty);
        let is_seen = if is_only {
            object.is_some_and(|object| self.resolver.see_object(node, object))
        } else {
            let merged = self.own.as_mut().zip(object).is_some_and(|(own, object)| merge_into(own, object));
            if !merged {
                self.own = None;
            }
            if self.loads > 0 {
                return;
            }
            self.own.as_ref().is_some_and(|own| self.resolver.see_object(node, own))
        };
        // This node may have handed off the partition during the disk read.
        let is_seen = is_seen && (!self.counts || counts_as_owner(context, self.partition));
        self.tally.answer(node, if is_seen { Knowing::Found } else { Knowing::Failed }, self.counts);
        self.has_object = true;
        self.proceed(context, id);
    }

    /// Handles an object fetched from another node.
    pub(crate) fn on_object(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        object: (bool, Option<&[u8]>),
    ) {
        if self.phase != Phase::Reading {
            context.common.counters.late_replies += 1;
            return;
        }
        self.fetching.retain(|node| *node != from);
        if self.resolver.see_fetched(from, object) {
            self.has_object = true;
        } else {
            self.lose(from);
        }
        self.proceed(context, id);
    }

    /// Discounts a node that cannot deliver the versions it reported.
    fn lose(&mut self, node: NodeId) {
        self.fetching.retain(|other| *other != node);
        self.tally.withdraw(node);
        self.resolver.lose(node);
    }

    /// A node will not reply. Returns true if the read's timer should fire now.
    pub(crate) fn on_unreachable(&mut self, node: NodeId) -> bool {
        if self.phase != Phase::Reading {
            return false;
        }
        let was_waiting = self.tally.answer(node, Knowing::Failed, true);
        let was_fetched = self.resolver.is_fetched(node);
        if was_fetched {
            self.lose(node);
        }
        was_waiting || was_fetched
    }

    /// Handles the read's timer, which also fires when a node becomes unreachable.
    pub(crate) fn on_time(&mut self, context: &mut EventContext<'_>, id: Handle) {
        if self.phase == Phase::Done {
            return;
        }
        if context.now.steady_us >= self.deadline_us || (self.phase == Phase::Waiting && self.is_overtaken(context)) {
            self.finish(context);
            return;
        }
        match self.phase {
            Phase::Waiting => return self.start(context, id),
            Phase::Queued => return self.queue(),
            Phase::Reading | Phase::Done => {}
        }
        if self.is_late {
            self.wake_us = self.deadline_us;
        } else if context.now.steady_us >= self.late_us {
            self.on_late(context, id);
        } else {
            self.wake_us = self.deadline_us.min(self.late_us);
            if self.asked == Asked::Enough {
                self.maybe_hedge(context, id);
            }
        }
        if self.is_late && !self.is_answered && self.may_have_new_replica(context) {
            self.ask_silent_again(context, id);
        }
        self.proceed(context, id);
    }

    fn may_have_new_replica(&self, context: &EventContext<'_>) -> bool {
        let state = context.routes.standing(self.partition);
        state.is_moving || state.mark != self.ring || is_unanimous(context.routes, self.partition, self.quorum.n)
    }

    /// A new replica drops the requests of members that it does not know yet, and the quorum may need it.
    fn ask_silent_again(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let read = Message::VersionRead { hash: self.hash, key: &self.key };
        let message = context.write_message(self.partition, id.request(), &read);
        let own = context.common.node;
        for silent in self.tally.waiting().filter(|silent| *silent != own) {
            context.send(silent, self.partition, &message);
        }
        self.wake_us = self.deadline_us.min(context.now.steady_us + context.common.limits.reroute_after_us);
    }

    /// Hedged read: asks the remaining replicas if one of the first is late and the budget allows, or is unreachable.
    fn maybe_hedge(&mut self, context: &mut EventContext<'_>, id: Handle) {
        // A read that waits only for the local disk needs no other node.
        let is_late =
            context.now.steady_us >= self.all_us && self.tally.waiting().any(|late| late != context.common.node);
        if self.tally.verdict() == Verdict::Impossible || (is_late && (self.has_hedge || context.take_hedges(1))) {
            self.ask_all(context, id);
        }
    }

    /// Handles a timeout: asks fallbacks, which may have hints, and stops waiting for the local disk.
    fn on_late(&mut self, context: &mut EventContext<'_>, id: Handle) {
        self.is_late = true;
        self.wake_us = self.deadline_us;
        let node = context.common.node;
        let silent: SmallVec<[NodeId; 4]> = self.tally.waiting().filter(|silent| *silent != node).collect();
        silent.iter().for_each(|silent| context.avoid(*silent));
        if self.asked == Asked::Enough || (!self.has_object && self.asked == Asked::Nobody) {
            self.ask_all(context, id);
        } else {
            self.ask_fallbacks(context, id, silent.len());
        }
        if !self.has_object {
            self.bypass_disk(context, id);
        }
    }

    /// Fetches the object from another node while the local disk is slow.
    fn bypass_disk(&mut self, context: &mut EventContext<'_>, id: Handle) {
        if let Some(other) = self.resolver.instead_of(context.common.node) {
            self.fetch(context, id, other);
        }
    }

    fn fetch(&mut self, context: &mut EventContext<'_>, id: Handle, node: NodeId) {
        self.fetching.push(node);
        let read = Message::ObjectRead { hash: self.hash, key: &self.key };
        let message = context.write_message(self.partition, id.request(), &read);
        context.send(node, self.partition, &message);
    }

    /// Advances the read as far as the replies so far allow.
    fn proceed(&mut self, context: &mut EventContext<'_>, id: Handle) {
        if !self.has_object {
            // The local disk is late, and another node may have replied since.
            if self.is_late {
                self.bypass_disk(context, id);
            }
            return;
        }
        // Wait for the objects that are still missing.
        if let Some(nodes) = self.resolver.missing(context.common.node) {
            context.common.counters.merged_reads += u64::from(!nodes.is_empty());
            nodes.into_iter().for_each(|node| self.fetch(context, id, node));
            return;
        }
        if !self.is_answered {
            let has_own = self.has_own();
            let mut verdict = self.tally.verdict();
            let needs_all = if verdict == Verdict::Met { !has_own } else { self.tally.is_settled() };
            if needs_all && self.asked != Asked::All {
                self.ask_all(context, id);
                verdict = self.tally.verdict();
            }
            let is_settled = self.tally.is_settled();
            match verdict {
                // Without a replica, only all fallbacks together know what this side has written.
                Verdict::Met if has_own && !self.tally.trusts_absent || is_settled => self.answer(context),
                Verdict::Pending | Verdict::Impossible if self.may_answer_sloppily(context) => self.answer(context),
                _ if (is_settled || self.is_late && self.tally.has_mixed_routes()) && self.begins_anew(context) => {
                    return;
                }
                _ if is_settled => self.answer_what_is_known(context),
                _ => return,
            }
        }
        if self.tally.is_settled() {
            assert!(self.is_answered, "a read ends after its answer");
            self.repair(context);
            self.phase = Phase::Done;
        }
    }

    /// Schedules a retry if time and the retry budget allow. Returns true if the read now waits.
    fn begins_anew(&mut self, context: &EventContext<'_>) -> bool {
        let at_us = context.now.steady_us + self.retry_us;
        // A forwarding node retries with another replica itself. A local read in flight belongs to this attempt.
        let may =
            !self.origin.is_forward() && self.loads == 0 && at_us < self.deadline_us && !self.is_overtaken(context);
        if may && (self.is_counted || context.common.retry_budget.has_room(&context.common.limits, 0)) {
            self.phase = Phase::Waiting;
            self.wake_us = at_us;
            self.retry_us = next_retry_us(self.retry_us);
        }
        self.phase == Phase::Waiting
    }

    /// Resets the backoff, because other nodes may reply now. Returns true if the read waits and should retry at once.
    pub(crate) fn hurry(&mut self) -> bool {
        if self.phase == Phase::Waiting {
            self.retry_us = NODES_RETRY_US;
        }
        self.phase == Phase::Waiting
    }

    /// Whether a retry might see a write that the same client sent after this read.
    fn is_overtaken(&self, context: &EventContext<'_>) -> bool {
        context.common.retry_budget.writes(self.hash) != self.writes
    }

    /// Whether the result covers the client's own last write (read-your-writes).
    fn has_own(&self) -> bool {
        self.own_last.is_none_or(|own| self.resolver.covers(own)) || mutated(Mutation::ReadIgnoresOwnLast)
    }

    fn answer(&mut self, context: &mut EventContext<'_>) {
        assert!(!self.is_answered && self.has_object, "a client is answered once, with what was read");
        self.is_answered = true;
        let reach = if self.tally.has_owners() && self.has_own() { Reach::Owners } else { Reach::Nodes };
        context.answer_found((self.origin, self.partition), &self.resolver.answer(context.routes), reach);
    }

    /// Replies with what is known, or fails: too few nodes have replied, and no more will.
    fn answer_what_is_known(&mut self, context: &mut EventContext<'_>) {
        assert!(!self.is_answered && self.has_object, "a client is answered once, with what was read");
        let is_anything_known = self.tally.counted().1 > 0;
        if is_anything_known && self.tally.has_primaries() {
            self.is_answered = true;
            let is_met = self.tally.verdict() == Verdict::Met || self.ends_with_sloppy_quorum(context);
            let reach = if is_met { Reach::Nodes } else { Reach::Fewer };
            context.answer_found((self.origin, self.partition), &self.resolver.answer(context.routes), reach);
        } else {
            self.fail(context, Failure::ReadTimeout);
        }
    }

    /// The deadline has passed.
    fn finish(&mut self, context: &mut EventContext<'_>) {
        if self.phase == Phase::Queued {
            self.fail(context, Failure::Busy);
        } else if !self.is_answered && self.has_object {
            if !mutated(Mutation::ReadAnswersWithoutTold) {
                self.resolver.lose_missing().into_iter().for_each(|node| self.tally.withdraw(node));
            }
            self.answer_what_is_known(context);
        } else if !self.is_answered {
            self.fail(context, Failure::ReadTimeout);
        }
        if self.has_object {
            self.repair(context);
        }
        self.phase = Phase::Done;
    }

    fn fail(&mut self, context: &mut EventContext<'_>, failure: Failure) {
        assert!(!self.is_answered, "a client is answered once");
        assert!(failure != Failure::InDoubt, "a read changes nothing");
        self.is_answered = true;
        self.phase = Phase::Done;
        context.answer_failed((self.origin, self.partition), failure);
    }

    /// Read repair: sends the result to stale replicas.
    fn repair(&mut self, context: &mut EventContext<'_>) {
        // This includes partial replicas, which do not count yet because they have lost their disk.
        let owners = context.preference_list(self.partition, self.quorum.n).owners;
        let told = self.tally.told().filter(|node| owners.contains(node));
        // Replicas may agree on siblings from before last-writer-wins. The client has not seen the losers, so they must
        // go, or tombstone GC would uncover them.
        let has_loser = context.policy(&self.key).is_lww() && lww::has_loser(self.resolver.object());
        let stale = if has_loser { told.collect() } else { self.resolver.stale(told) };
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        if !stale.is_empty() {
            repair(context, &key, &self.resolver.answer(context.routes), stale.into_iter());
        }
        if self.tally.trusts_absent && !self.resolver.stale([context.common.node].into_iter()).is_empty() {
            repair_own_hint(context, &key, &self.resolver.answer(context.routes));
        }
    }

    /// Frees large buffers when the read ends.
    pub(crate) fn shrink(&mut self, keep: usize) {
        self.resolver.shrink(keep);
        self.own.iter_mut().for_each(|own| shrink(own, keep));
    }
}

//! The CASPaxos proposer (Rystsov 2018): runs one round's prepare phase, which also reads the key. `acceptor` explains
//! the protocol.
//!
//! ```text
//! queued ──▶ asking ──▶ held ──▶ done     the client has the value; its write takes over the ballot
//!             │  ▲
//!             ▼  │
//!            waiting                      too few acceptors promise, or one has promised a higher ballot
//! ```
//!
//! No new value is sent before the accept, so a round may be restarted or abandoned at any time until then. The rounds
//! of a key wait for each other. Plain commands do not wait for Paxos rounds, so a slow acceptor delays no plain write.
//!
//! Dueling proposers would preempt each other. So every node forwards its rounds to the first responsive acceptor, and
//! then the write too, unless `thrifty` saves that. Meanwhile the round keeps its place in this node's queue. All nodes
//! must agree on that acceptor, so a core's own latency measurements do not choose it: only a demoted or
//! silent node is skipped.
//!
//! Invariant: the result includes everything that a majority of acceptors had when they promised, and all of that is
//! older than the ballot.

mod committed;
mod contention;
mod forwarding;
mod held;
mod queued;
mod suspects;
mod thrifty;
mod validation;

use annulus_object::{Clock, Dot, Fullness, ObjectView};
use smallvec::SmallVec;

use crate::base::feature::Feature;
use crate::base::ids::{Fingerprint, Home, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::bugs;
use crate::coordinator::compose::shrink;
use crate::coordinator::get::GetCommand;
use crate::coordinator::put::{NODES_RETRY_US, merge_into, next_retry_us};
use crate::coordinator::read_resolver::{Nodes, ReadResolver};
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::dot_assignment::NotNow;
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{ForwardOutcome, Message};
use crate::data_plane::versions::VersionsView;
use crate::paxos::Contention;
use crate::paxos::acceptor::{Grant, acceptors, can_prepare, is_acceptor, majority_of, quorum_size};
use crate::paxos::conditional;
use crate::paxos::lease::lease_us;
use crate::paxos::unanimous::{is_unanimous, other_holders, without_purged};
use crate::paxos::unsynced::{SyncState, UnsyncedVersions};

pub(crate) use queued::QueueHead;
use thrifty::Asked;

/// The number of ballots tried back to back before the round backs off.
const TRIES_MAX: u8 = 8;
/// The retry delay while the round waits for this node's store or clock.
const STORE_RETRY_US: u64 = 2_000;

/// The state of a round.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Not started, or finished.
    #[default]
    Done,
    /// Behind another round of the key.
    Queued,
    /// To be restarted under a new request id, so that replies to the old one are ignored.
    Again,
    /// The prepare was sent.
    Asking,
    /// Backing off before a retry.
    Waiting,
    /// Prepared: the client decides what to write.
    Held,
    /// The write was forwarded to the acceptor that proposes it.
    Writing,
    /// The prepare was sent again, to confirm that the key is unchanged.
    Validating,
}

/// One CASPaxos round.
#[derive(Debug, Default)]
pub(crate) struct Proposer {
    pub(crate) phase: Phase,
    /// When [`Proposer::on_time`] is next due.
    pub(crate) wake_us: u64,
    pub(crate) hash: u128,
    origin: Origin,
    /// The acceptor that the round was forwarded to, if any, and those that have refused to propose it.
    through: Option<NodeId>,
    refused_by: Nodes,
    /// The routes fingerprint by which another node has chosen this one to propose the round.
    sender_mark: Option<Fingerprint>,
    /// A forwarded round may ask for a piggybacked prepare, until one has failed.
    may_offer_promise: bool,
    asked: Asked,
    /// The ballot of a piggybacked prepare, on the client's node, if that may send the accept itself.
    grant: Option<Grant>,
    /// When the round was forwarded, and the routes fingerprint by which its acceptor was chosen.
    forwarded_us: u64,
    forwarded_mark: Fingerprint,
    /// That node seemed to be down when the round arrived, so it is probably up again.
    is_sender_back: bool,
    /// The round has abandoned a silent acceptor. It does so only once: over a slow network every acceptor seems
    /// silent.
    has_turned_away: bool,
    /// The client will write a tombstone or nothing, which a full disk still takes.
    deletes: bool,
    /// Every acceptor has refused to propose it, so one with a full disk may. With fullness reports it always may.
    is_last_resort: bool,
    /// The fullness of its quorum, once it is prepared.
    pub(crate) fullness: Option<Fullness>,
    pub(crate) partition: u16,
    key: Vec<u8>,
    own_last: Option<Dot>,
    quorum: Quorum,
    options: RequestOptions,
    /// The client's deadline.
    deadline_us: u64,
    /// When a silent acceptor times out.
    late_us: u64,
    /// The timeouts include the extensions of the key's lease up to this time.
    extended_to_us: u64,
    /// Its ballot. A forwarded round has one once its proposer has reported it.
    ballot: Option<Dot>,
    /// The ballot has to be above this.
    above: Clock,
    /// The routes fingerprint that defines the acceptors.
    mark: Fingerprint,
    /// An acceptor has replied with other routes.
    has_met_other_routes: bool,
    /// All serving replicas have to promise, and some are partial.
    is_unanimous: bool,
    /// The non-serving holders whose versions a unanimous quorum still lacks.
    unread_holders: Nodes,
    /// The acceptors that have promised, and those that have not replied.
    promised: Nodes,
    waiting: Nodes,
    /// The acceptors that have promised a higher ballot, or withheld a renewal, while the round is held.
    lost_promises: Nodes,
    /// The contention that its client was last told of.
    contention: Option<Contention>,
    /// An acceptor that counts for the validation has a plain version that the round has not read.
    has_unread: bool,
    resolver: ReadResolver,
    /// Whether the resolver has the local copy. If not: the number of local reads in flight, and their merged result,
    /// which is `None` once one has failed.
    has_object: bool,
    loads: u8,
    own: Option<Vec<u8>>,
    tries: u8,
    /// The next retry delay.
    retry_us: u64,
    /// The round waits until this node may assign a ballot and promise it: see [`crate::paxos::acceptor`].
    awaits_store: bool,
    /// The versions that this node's own promise waits for.
    unsynced: UnsyncedVersions,
    /// Versions that reached an acceptor after its promise, and came with its object. They may not be on its disk.
    unpromised: Vec<(NodeId, Dot)>,
    /// How many rounds its queue had prepared when this queued round last looked.
    prepared_seen: u32,
    /// When the rounds ahead of it were last known to make progress.
    progress_us: Option<u64>,
    began_us: u64,
    /// Whether the round is charged to the retry budget.
    pub(crate) is_counted: bool,
}

impl Proposer {
    /// Initializes the round. The quorum's `pr` is the number of promises needed.
    pub(crate) fn begin(
        &mut self,
        context: &EventContext<'_>,
        command: &GetCommand<'_>,
        deletes: bool,
        sender_mark: Option<Fingerprint>,
    ) {
        let key = command.key;
        let now_us = context.now.steady_us;
        self.is_sender_back = matches!(command.origin, Origin::Forward { from, .. } if !context.routes.is_up(from));
        self.extended_to_us = now_us;
        self.sender_mark = sender_mark;
        self.options = command.options;
        self.may_offer_promise = !self.is_lock();
        self.progress_us = None;
        self.contention = None;
        self.began_us = now_us;
        self.deletes = deletes;
        self.is_last_resort = deletes && command.origin.is_forward();
        self.origin = command.origin;
        self.partition = key.partition;
        self.hash = key.hash;
        self.refused_by.clear();
        self.key.clear();
        self.key.extend_from_slice(key.bytes);
        self.own_last = command.own_last;
        self.quorum = command.quorum;
        self.deadline_us = command.deadline_us;
        self.above = Clock::ZERO;
        self.tries = 0;
        self.retry_us = NODES_RETRY_US;
        self.ballot = None;
        self.through = None;
        self.has_turned_away = false;
        self.has_met_other_routes = false;
    }

    /// Sends the prepare to the acceptors, or forwards the round to the first of them.
    pub(crate) fn start(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let is_new = matches!(self.phase, Phase::Done | Phase::Queued | Phase::Again);
        assert!(is_new, "a round starts when it waits");
        if self.phase == Phase::Queued {
            self.leave_queue(context);
        }
        self.follow_lease(context);
        self.quorum = context.current_quorum(self.quorum);
        self.fullness = None;
        self.contention = None;
        self.asked = Asked::All;
        self.grant = None;
        context.refresh_fullness();
        let node = context.common.node;
        if context.common.awaits_clocks {
            // By a wrong time the command could take a lock that has not expired, and its ballot could be far ahead.
            self.wait();
            self.awaits_store = true;
            return;
        }
        if self.deletes
            && !self.is_last_resort
            && context.routes.supports(Feature::ConflictRules)
            && self.first_acceptor(context).is_none()
        {
            self.is_last_resort = true;
            self.refused_by.clear();
        }
        self.through =
            if self.origin.is_forward() { None } else { self.first_acceptor(context).filter(|first| *first != node) };
        if let Some(first) = self.through {
            return self.pass_on(context, id, first);
        }
        self.mark = context.routes.standing(self.partition).mark;
        self.is_unanimous = is_unanimous(context.routes, self.partition, self.quorum.n);
        self.has_object = false;
        self.loads = 0;
        self.promised.clear();
        self.waiting.clear();
        // No replica is asked for a write that was replaced, deleted or evicted for good.
        self.own_last = self.own_last.filter(|own| own.clock > context.store.settled_to(self.partition));
        let is_able = is_acceptor(context, self.partition, self.mark)
            && context.is_complete_replica(self.partition, node)
            && self.has_disk(context);
        let acceptors = acceptors(context, self.partition, self.quorum.n);
        if self.origin.is_forward() && (!is_able || self.yields(context, &acceptors) || self.is_misdirected(context)) {
            return self.fail(context, Failure::NotCoordinating);
        }
        if !is_able && self.is_refused_beyond_cut_off(context) {
            return self.fail(context, Failure::NoReplicas);
        }
        if !is_able || acceptors.len() < self.needed() || context.common.drain.includes(self.partition) {
            return self.wait();
        }
        if context.common.just_stored.contains(&self.hash) && !bugs::PREPARE_MISSES_OWN_ACCEPT.is_on() {
            // A promise now would come without a write that this node has accepted (rule S26).
            self.wait();
            self.awaits_store = true;
            self.wake_us = context.now.steady_us + 1;
            return;
        }
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        context.common.held.look_up(&*context.store, &key);
        let ballot = if context.common.acceptor.is_held(self.hash) { None } else { self.stamp(context) };
        if self.origin.is_forward() {
            conditional::note_contention(context, self.hash);
        }
        let Some(ballot) = ballot else {
            self.wait();
            self.awaits_store = true;
            return;
        };
        // The local disk persists the clock while the other acceptors are asked.
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        self.unsynced = UnsyncedVersions::of(context.store, &key, &context.common.held);
        self.awaits_store = !context.store.keep_clock(ballot.clock) || !self.unsynced.is_empty();
        self.phase = Phase::Asking;
        self.unpromised.clear();
        self.resolver.start(&context.common.held.versions, self.own_last);
        self.promised.push(node);
        self.read_own(context, id);
        self.unread_holders.clear();
        if self.is_unanimous {
            // They are no acceptors, so they reply with their versions and promise nothing.
            self.unread_holders.extend_from_slice(other_holders(context.routes, self.partition));
        }
        self.begin_prepare(context, id, &acceptors);
        self.proceed(context, id);
    }

    /// Whether this node's disk lets it propose.
    fn has_disk(&self, context: &EventContext<'_>) -> bool {
        if self.is_last_resort { context.store.takes_promises() } else { context.can_propose() }
    }

    /// Assigns a ballot above every local version of the key, and promises it locally.
    fn stamp(&mut self, context: &mut EventContext<'_>) -> Option<Dot> {
        let lost_by = context.routes.standing(self.partition).lost_by;
        let common = &mut *context.common;
        for _ in 0..TRIES_MAX {
            let at = (context.now.unix_ms, self.above.max(common.held.versions.context.highest()));
            let stamped = common.dots.stamp(context.store, at, (self.partition, true, lost_by), context.effects);
            let ballot = stamped.map_err(|NotNow| ()).ok()?;
            self.ballot = Some(ballot);
            match common.acceptor.give((&*context.store, context.now.unix_ms), self.hash, ballot) {
                Ok(()) => return Some(ballot),
                Err(clock) => self.above = self.above.max(clock),
            }
        }
        None
    }

    /// Reads the local copy.
    fn read_own(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let node = context.common.node;
        let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
        let homes: SmallVec<[Home; 2]> = context.common.held.homes.clone();
        let store = &mut *context.store;
        self.has_object = match homes[..] {
            [] => self.resolver.see_object(node, &[]),
            [home] => self.resolver.see_own(node, |object| store.object_at_once(home, &key, object)),
            _ => false,
        };
        if !self.has_object {
            self.loads = u8::try_from(homes.len()).expect("few nodes are stood in for");
            self.own.get_or_insert_default().clear();
            homes.into_iter().for_each(|home| context.load(id.token(0), home, &key));
        }
    }

    /// The key's stored name.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// The number of promises needed.
    fn needed(&self) -> usize {
        let needs_all = self.is_unanimous && !mutated(Mutation::PartialMajorityPromises);
        usize::from(if needs_all { self.quorum.n } else { self.quorum.pr })
    }

    /// Handles a reply to the prepare: the node's versions, with a promise unless it does not consider itself an
    /// acceptor.
    pub(crate) fn on_versions(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (from, mark): (NodeId, Fingerprint),
        (is_acceptor, versions): (bool, VersionsView<'_>),
    ) {
        if self.phase == Phase::Validating {
            return self.on_validation_reply(context, from, (is_acceptor && self.has_mark(mark)).then_some(versions));
        }
        // An acceptor that withholds a renewal may have other routes when the accept arrives. A lock's doubt is harmless.
        if self.phase == Phase::Held && !is_acceptor && !self.is_lock() && !mutated(Mutation::WithheldRenewalIgnored) {
            self.on_promise_lost(context, from);
        }
        if !self.is_answered_by(from) {
            context.common.counters.late_replies += 1;
            return;
        }
        if mark != self.mark {
            self.has_met_other_routes = true;
            self.report_route_change(context);
        }
        if self.unread_holders.contains(&from) {
            self.unread_holders.retain(|holder| *holder != from || mark != self.mark);
        } else if is_acceptor && (mark == self.mark || mutated(Mutation::PromisesToOtherGuards)) {
            self.promised.push(from);
        }
        self.resolver.see(from, versions);
        self.proceed(context, id);
    }

    fn is_answered_by(&mut self, node: NodeId) -> bool {
        let before = self.waiting.len();
        self.waiting.retain(|waiting| *waiting != node);
        self.phase == Phase::Asking && self.waiting.len() < before
    }

    /// Handles a rejected prepare: the acceptor has promised a higher ballot.
    pub(crate) fn on_ahead(&mut self, context: &mut EventContext<'_>, from: NodeId, clock: Clock) {
        if self.phase == Phase::Validating {
            self.on_validation_reply(context, from, None);
        } else if self.is_answered_by(from) {
            context.common.counters.claims_again += 1;
            self.begin_anew(clock);
        } else if self.phase == Phase::Held {
            self.on_promise_lost(context, from);
        }
    }

    /// Retries with a higher ballot: at once for `TRIES_MAX` tries, then after a backoff.
    fn begin_anew(&mut self, above: Clock) {
        self.above = self.above.max(above);
        self.tries += 1;
        if self.tries < TRIES_MAX { self.phase = Phase::Again } else { self.wait() }
    }

    /// Handles the result of a local read.
    pub(crate) fn on_loaded(&mut self, context: &mut EventContext<'_>, id: Handle, object: Option<&[u8]>) {
        assert!(self.loads > 0, "a read of the store ends once");
        self.loads -= 1;
        let merged = self.own.as_mut().zip(object).is_some_and(|(own, object)| merge_into(own, object));
        if !merged {
            self.own = None;
        }
        if self.loads > 0 || self.phase != Phase::Asking {
            return;
        }
        let node = context.common.node;
        self.unpromised.extend(self.resolver.unreported(node, self.own.as_deref()));
        self.has_object = self.resolver.see_fetched(node, (context.is_holder(self.partition), self.own.as_deref()));
        self.own.iter_mut().for_each(|own| shrink(own, context.common.limits.buffer_keep_bytes));
        if self.has_object { self.proceed(context, id) } else { self.fail(context, Failure::NotCoordinating) }
    }

    /// Handles an object fetched from another node.
    pub(crate) fn on_object(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        object: (bool, Option<&[u8]>),
    ) {
        if self.phase != Phase::Asking {
            context.common.counters.late_replies += 1;
            return;
        }
        self.unpromised.extend(self.resolver.unreported(from, object.1));
        if !self.resolver.see_fetched(from, object) {
            self.lose(from);
        }
        self.proceed(context, id);
    }

    /// Discounts a node that cannot deliver the versions it reported.
    fn lose(&mut self, node: NodeId) {
        if self.is_unanimous && !self.promised.contains(&node) {
            self.unread_holders.push(node);
        }
        self.promised.retain(|promised| *promised != node);
        self.resolver.lose(node);
    }

    /// A node will not reply. Returns true if the round's timer should fire now.
    pub(crate) fn on_unreachable(&mut self, node: NodeId) -> bool {
        if self.phase == Phase::Held && self.through == Some(node) {
            // A write that is sent to that acceptor would end in doubt.
            self.phase = Phase::Done;
            return true;
        }
        if self.remote_holder().is_some_and(|(holder, _)| holder == node) {
            self.phase = Phase::Done;
            return true;
        }
        let was_ending = matches!(self.phase, Phase::Writing | Phase::Validating) && self.waiting.contains(&node);
        let was_waiting = self.is_answered_by(node) || was_ending;
        let was_fetched = self.phase == Phase::Asking && self.resolver.is_fetched(node);
        if was_fetched {
            self.lose(node);
        }
        was_waiting || was_fetched
    }

    /// Whether this node's own promise does not count yet, because a restart would lose it.
    pub(crate) fn awaits_clock(&self) -> bool {
        self.phase == Phase::Asking && self.awaits_store
    }

    /// Advances the round as far as the replies so far allow.
    fn proceed(&mut self, context: &mut EventContext<'_>, id: Handle) {
        if let Some(acceptor) = self.through
            && self.phase == Phase::Asking
        {
            if self.waiting.is_empty() {
                self.refused_by.push(acceptor);
                context.common.silent_acceptors.retain(|silent| *silent != acceptor && context.routes.is_up(*silent));
                context.common.silent_acceptors.push(acceptor);
                self.begin_anew(Clock::ZERO);
            }
            return;
        }
        if self.awaits_clock() {
            let key = Key { bytes: &self.key, partition: self.partition, hash: self.hash };
            let state = self.unsynced.poll(context.store, &key, &mut context.common.held);
            let is_kept = context.store.keep_clock(self.ballot.expect("prepare was sent").clock);
            self.awaits_store = !is_kept || state != SyncState::Synced;
            if state == SyncState::Lost || self.awaits_store && !context.store.takes_promises() {
                // Another acceptor may be able to propose it.
                return self.begin_anew(Clock::ZERO);
            }
        }
        if !self.has_object || self.phase != Phase::Asking || self.awaits_store {
            return;
        }
        if let Some(nodes) = self.resolver.missing(context.common.node) {
            let read = Message::ObjectRead { hash: self.hash, key: &self.key };
            let message = context.write_message(self.partition, id.request(), &read);
            nodes.into_iter().for_each(|node| context.send(node, self.partition, &message));
            return;
        }
        let seen = ObjectView::check(self.resolver.object()).map_or(Clock::ZERO, |object| object.context().highest());
        // The write of a ballot at or below an acceptor's eviction horizon would be dead on arrival.
        let seen = seen.max(context.store.eviction_horizon(self.partition));
        if self.ballot.is_some_and(|ballot| seen >= ballot.clock) {
            return self.begin_anew(seen);
        }
        let has_own = self.own_last.is_none_or(|own| self.resolver.covers(own));
        let has_quorum = self.promised.len() >= self.needed() && self.unread_holders.is_empty();
        if !(has_quorum && has_own) && self.waiting.is_empty() && self.ask_remaining(context, id) {
            return;
        }
        if has_quorum && (has_own || self.waiting.is_empty()) {
            if let Some(dot) = self.rare_value(context)
                && !mutated(Mutation::PlainValueNotSpread)
            {
                return self.spread_value(context, dot);
            }
            let reach = if has_own && self.is_committed(context) { Reach::Owners } else { Reach::Nodes };
            self.hold(context, self.resolver.object().len());
            self.note_fullness(context);
            let mut found = self.resolver.answer(context.routes);
            if self.is_unanimous {
                found = without_purged(found, context.store.floor(self.partition), |dot| self.resolver.began_with(dot));
            }
            if let Some(ballot) = self.reported_ballot(context) {
                let prepared = ForwardOutcome::Prepared { ballot, reach, object: &found };
                context.answer_forward(self.origin, self.partition, prepared);
            } else {
                context.answer_found((self.origin, self.partition), &found, reach);
            }
            context.common.counters.claims += 1;
            // A held round needs only the versions, and a lock may last long.
            self.shrink(context.common.limits.buffer_keep_bytes);
        } else if self.waiting.is_empty() {
            self.wait();
        }
    }

    /// Works out the fullness of the accept's quorum, and tells the node that has forwarded the round.
    fn note_fullness(&mut self, context: &mut EventContext<'_>) {
        let Quorum { n, w, pw, .. } = self.quorum;
        let pw = quorum_size(context.routes, self.partition, n, majority_of(n).max(w).max(pw));
        self.fullness = context.quorum_fullness(self.partition, Quorum { pw, ..self.quorum });
        if let (Some(fullness), Origin::Forward { from, .. }) = (self.fullness, self.origin)
            && context.routes.supports_with(from, Feature::FullnessReports)
        {
            context.answer_forward(self.origin, self.partition, ForwardOutcome::Full(fullness));
        }
    }

    /// Backs off until more or other acceptors may respond.
    fn wait(&mut self) {
        self.phase = Phase::Waiting;
        self.awaits_store = false;
        self.refused_by.clear();
        self.is_last_resort &= self.origin.is_forward();
        self.wake_us = 0;
    }

    /// Sets the retry time of a round that has just begun to wait.
    pub(crate) fn schedule(&mut self, context: &EventContext<'_>) {
        if self.phase == Phase::Waiting && self.wake_us == 0 {
            self.tries = 0;
            let wait_us = if self.awaits_store { STORE_RETRY_US } else { self.retry_us };
            self.wake_us = self.deadline_us.min(context.now.steady_us + wait_us);
            self.retry_us = if self.awaits_store { self.retry_us } else { next_retry_us(self.retry_us) };
        }
    }

    /// Whether the round waits for more acceptors to respond.
    pub(crate) fn awaits_nodes(&self) -> bool {
        self.phase == Phase::Waiting && !self.awaits_store
    }

    /// Whether the round waits until this node may assign a ballot and promise it.
    pub(crate) fn awaits_ballot(&self) -> bool {
        self.phase == Phase::Waiting && self.awaits_store
    }

    /// Fails the round, because the retry budget is exhausted.
    pub(crate) fn give_up(&mut self, context: &mut EventContext<'_>) {
        assert!(self.awaits_nodes(), "only a waiting round gives up");
        // One transaction may have more locks than the budget allows to wait.
        let is_crowded =
            self.is_lock() && can_prepare(context.routes, context.common.node, self.partition, self.quorum);
        self.fail(context, if is_crowded { Failure::Busy } else { Failure::NoReplicas });
    }

    /// Resets the backoff, because other acceptors may reply now. Returns true if the round waits.
    pub(crate) fn hurry(&mut self) -> bool {
        if self.phase == Phase::Waiting {
            self.retry_us = NODES_RETRY_US;
        }
        matches!(self.phase, Phase::Waiting | Phase::Queued)
    }

    /// Handles the round's timer, which also fires when a node becomes unreachable.
    pub(crate) fn on_time(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let now_us = context.now.steady_us;
        self.follow_lease(context);
        match self.phase {
            Phase::Done | Phase::Again => {}
            Phase::Held if now_us >= self.wake_us => {
                context.common.counters.claims_expired += 1;
                self.phase = Phase::Done;
            }
            Phase::Held => {}
            Phase::Writing if self.waiting.is_empty() || now_us >= self.deadline_us => {
                self.fail(context, Failure::InDoubt)
            }
            Phase::Writing => {}
            Phase::Validating => self.conclude_validation(context),
            _ if now_us >= self.deadline_us => {
                let is_contended = self.progress_us.is_some_and(|progress_us| now_us < progress_us + lease_us(context));
                self.fail(context, if is_contended { Failure::Busy } else { Failure::NoReplicas });
            }
            Phase::Queued => {}
            Phase::Waiting => self.phase = Phase::Again,
            Phase::Asking => {
                if now_us >= self.late_us {
                    let late: Nodes = self.waiting.clone();
                    late.into_iter().for_each(|node| context.avoid_if_silent(node));
                    self.wake_us = self.deadline_us;
                    if self.through.is_some() && !self.has_turned_away && self.may_turn_away(context) {
                        self.send_release(context, id);
                        self.waiting.clear();
                        self.has_turned_away = true;
                    } else if self.has_outdated_acceptor(context) {
                        self.send_release(context, id);
                        return self.begin_anew(Clock::ZERO);
                    }
                } else {
                    // The deadline may have been extended.
                    self.wake_us = self.deadline_us.min(self.late_us);
                }
                self.hedge_prepare(context, id);
                self.proceed(context, id);
            }
        }
    }

    /// Whether the round belongs to this client, or to this core of another node.
    pub(crate) fn is_of(&self, requester: Origin) -> bool {
        match (self.origin, requester) {
            (Origin::Client(own), Origin::Client(other)) => own == other,
            (Origin::Forward { from, session, .. }, Origin::Forward { from: node, session: other, .. }) => {
                from == node && session == other
            }
            _ => false,
        }
    }

    /// Ends the round with an error.
    fn fail(&mut self, context: &mut EventContext<'_>, failure: Failure) {
        assert!(self.phase != Phase::Held, "a client is answered once");
        self.phase = Phase::Done;
        context.answer_failed((self.origin, self.partition), failure);
    }

    /// Frees large buffers when the round ends.
    pub(crate) fn shrink(&mut self, keep: usize) {
        self.resolver.shrink(keep);
        self.own.iter_mut().for_each(|own| shrink(own, keep));
    }
}

/// Converts a steady-clock deadline to the hybrid clock, for other nodes.
fn deadline_ms(context: &mut EventContext<'_>, deadline_us: u64) -> u64 {
    context.common.clock.read(context.now) + deadline_us.saturating_sub(context.now.steady_us) / 1000
}

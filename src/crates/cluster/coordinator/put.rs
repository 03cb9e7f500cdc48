//! The coordinator of one quorum write (Dynamo, section 4.5).
//!
//! ```text
//! queued ──▶ gathering ──▶ loading ──▶ copying ──▶ done
//!            a plain delete   values of     has its dot and is sent; continues after the reply
//!            asks R replicas  surviving     until every copy is stored, or the deadline
//!            (rule S7)        siblings (S3)
//!                      └─▶ waiting for an actor (rule S1) ─┘
//! ```
//!
//! A conditional accept is `proposing` before it is `copying`: see `proposal`. If all replicas refuse it, it counts as unsent.
//!
//! A plain write goes straight to `copying`. No dot is assigned before that phase, and nothing is requested from the
//! store twice. The lookup at that point includes every write that was executed meanwhile (rule S2).
//!
//! Invariant: the client gets one reply. `NoReplicas` and all other refusals are possible only while nothing was sent;
//! from the first copy on, the reply is `Written` or `InDoubt` (rule S14).

mod proposal;
mod suspects;

use annulus_object::{Context, Dot, Object, ObjectView};
use smallvec::SmallVec;

use self::proposal::Proposal;
use crate::base::ids::{Fingerprint, Home, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::bugs;
use crate::coordinator::compose::{Composed, Gathered, Obstacle, SavedWrite, WriteRef, compose, shrink};
use crate::coordinator::copies::{Copies, OWN_COPY, Progress, Urgency, WriteKind};
use crate::coordinator::forward::dot_range::DotRange;
use crate::coordinator::written_objects::return_object;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::Failure;
use crate::data_plane::event::{Key, Quorum, StoreFailure};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{ForwardOutcome, Message, NotCarriedOut, Refusal, WriteOutcome};
use crate::data_plane::quorum::{Knowing, ReadTally, Verdict};
use crate::data_plane::versions::VersionsView;
use crate::paxos::acceptor::{Grant, majority_of, quorum_size};
use crate::paxos::drain::Drain;
use crate::paxos::lease::end_write;
use crate::replica::{counts_as_owner, join_conflicts};

/// The retry interval for assigning a dot, in microseconds.
const STAMP_RETRY_US: u64 = 10_000;
/// The first retry delay when too few nodes respond, in microseconds. It doubles up to `NODES_RETRY_US_MAX`.
pub(crate) const NODES_RETRY_US: u64 = 25_000;
const NODES_RETRY_US_MAX: u64 = 1_000_000;

/// The state of a write.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Not started, or finished.
    #[default]
    Done,
    /// Queued behind an earlier write of the same key that has no dot yet.
    Queued,
    /// Reading the other replicas' versions.
    Gathering,
    /// Reading the values of surviving siblings.
    Loading,
    /// Waiting until this node may assign a dot, or until enough nodes respond.
    Waiting,
    /// The write was sent as a conditional accept, and no replica has taken it yet.
    Proposing,
    /// The write has its dot and was sent.
    Copying,
}

/// A client's write request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PutCommand<'a> {
    pub(crate) origin: Origin,
    pub(crate) write: WriteRef<'a>,
    pub(crate) quorum: Quorum,
    pub(crate) options: RequestOptions,
    pub(crate) deadline_us: u64,
    pub(crate) repetition: Repetition,
    /// The dots that a forwarded write may get.
    pub(crate) dot_range: Option<DotRange>,
}

/// Whether more than one replica may execute a write.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repetition {
    /// At most one may.
    #[default]
    Forbidden,
    /// Several may.
    Allowed,
    /// Several may, and an earlier one possibly has.
    Suspected,
}

impl Repetition {
    /// The error for a refused attempt: `InDoubt` if an earlier attempt may have been executed.
    pub(crate) fn refusal(self, failure: Failure) -> Failure {
        if self == Self::Suspected && !mutated(Mutation::SuspectedPutRefused) { Failure::InDoubt } else { failure }
    }
}

/// One write.
#[derive(Debug, Default)]
pub(crate) struct Put {
    pub(crate) phase: Phase,
    /// When [`Put::on_time`] is next due.
    pub(crate) wake_us: u64,
    origin: Origin,
    partition: u16,
    pub(crate) hash: u128,
    quorum: Quorum,
    options: RequestOptions,
    /// The client's deadline.
    pub(crate) deadline_us: u64,
    /// Bytes charged to the request.
    pub(crate) bytes: usize,
    saved: SavedWrite,
    /// The merged contexts of the other replicas.
    seen: Context,
    gathered: ReadTally,
    has_gathered_majority: bool,
    /// The merged result of the local reads, and the number still in flight.
    loaded: Vec<u8>,
    loads: u8,
    copies: Copies,
    stamped: Option<Composed>,
    is_blind: bool,
    has_value: bool,
    /// The newest version that a replica has and this write does not cover (rule S16).
    beside: Option<Dot>,
    is_answered: bool,
    repetition: Repetition,
    dot_range: Option<DotRange>,
    /// Why the write waits. This also selects the error on a timeout.
    lacks: Lack,
    /// The next retry delay.
    retry_us: u64,
    /// Whether the write is charged to the retry budget.
    pub(crate) is_counted: bool,
    /// The Paxos ballot, if this write is an accept.
    pub(crate) grant: Option<Grant>,
    proposal: Proposal,
}

/// Why a write waits.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Lack {
    /// This node cannot assign a dot.
    #[default]
    Actor,
    /// Too few nodes respond.
    Nodes,
}

impl Put {
    /// Initializes the write.
    #[inline]
    pub(crate) fn begin(&mut self, context: &mut EventContext<'_>, command: &PutCommand<'_>) {
        let key = command.write.key;
        self.origin = command.origin;
        self.options = command.options;
        self.partition = key.partition;
        self.hash = key.hash;
        self.quorum = command.quorum;
        self.deadline_us = command.deadline_us;
        self.bytes = command.write.bytes();
        self.seen.clear();
        self.has_gathered_majority = false;
        self.loaded.clear();
        self.loads = 0;
        self.stamped = None;
        self.is_answered = false;
        self.repetition = command.repetition;
        self.dot_range = command.dot_range;
        self.retry_us = NODES_RETRY_US;
        self.grant = None;
        self.is_blind = command.write.context.is_none();
        self.has_value = command.write.wanted.value.is_some();
        self.beside = None;
        self.proposal = Proposal::default();
        context.common.counters.puts += 1;
    }

    /// Waits behind an earlier write of the key.
    pub(crate) fn queue(&mut self, command: &PutCommand<'_>) {
        self.saved.save(&command.write);
        self.phase = Phase::Queued;
        self.wake_us = self.deadline_us;
    }

    /// Starts or retries the write. With `fresh`, the command need not be copied.
    pub(crate) fn start(&mut self, context: &mut EventContext<'_>, id: Handle, fresh: Option<&WriteRef<'_>>) {
        let write = fresh.copied().unwrap_or_else(|| self.saved.borrowed());
        let is_plain_delete =
            write.context.is_none() && write.wanted.value.is_none() && !mutated(Mutation::DeleteDoesNotRead);
        match fresh {
            Some(write) if is_plain_delete => self.saved.save(write),
            _ => {}
        }
        if is_plain_delete { self.gather(context, id) } else { self.stamp(context, id, fresh) }
    }

    /// Whether later commands for the key have to wait.
    pub(crate) fn is_unstamped(&self) -> bool {
        matches!(self.phase, Phase::Queued | Phase::Gathering | Phase::Loading | Phase::Waiting)
    }

    /// Whether the write has been sent, and nothing unusual has happened to it. It needs no timer before `wake_us` is near.
    #[inline]
    pub(crate) fn is_on_fast_path(&self) -> bool {
        matches!(self.phase, Phase::Proposing | Phase::Copying) && self.copies.is_on_fast_path()
    }

    /// The key of a conditional accept that this node has not stored yet.
    pub(crate) fn proposed_key(&self) -> Option<&[u8]> {
        (self.phase == Phase::Proposing).then_some(&self.copies.key)
    }

    fn kind(&self) -> WriteKind {
        if self.grant.is_some() {
            WriteKind::Accept
        } else if self.is_blind && self.has_value {
            WriteKind::Overwrite
        } else {
            WriteKind::Other
        }
    }

    /// Whether this is an undecided accept of a draining partition.
    pub(crate) fn delays(&self, drain: &Drain) -> bool {
        self.grant.is_some() && !self.is_answered && drain.includes(self.partition)
    }

    /// Reads the other replicas' versions, so that the delete replaces them (rule S7).
    fn gather(&mut self, context: &mut EventContext<'_>, id: Handle) {
        self.phase = Phase::Gathering;
        self.quorum = context.current_quorum(self.quorum);
        let pr = if mutated(Mutation::DeleteReadsAnybody) { 0 } else { self.quorum.pr };
        let list = context.preference_list(self.partition, self.quorum.n);
        let state = context.routes.standing(self.partition);
        let r = context.shrunk(&self.saved.borrowed().key, self.quorum, self.options).r;
        self.gathered.start((list.owners.len(), !state.is_elsewhere, state.mark), r, pr);
        self.gathered.is_rebalancing = state.is_moving;
        self.gathered.trusts_partial |= context.trusts_partial(self.partition, self.saved.borrowed().key.bytes);
        let node = context.common.node;
        let is_owner = list.owners.contains(&node);
        let write = self.saved.borrowed();
        context.common.held.look_up(&*context.store, &write.key);
        let knowing = if context.common.held.versions.is_empty() { Knowing::Absent } else { Knowing::Found };
        let counts = is_owner && counts_as_owner(context, self.partition);
        self.gathered.ask(node, is_owner);
        self.gathered.answer(node, knowing, counts);
        let read = Message::VersionRead { hash: self.hash, key: write.key.bytes };
        let message = context.write_message(self.partition, id.request(), &read);
        for &owner in list.owners {
            if owner != node && context.is_reachable(owner, write.key.bytes) {
                self.gathered.ask(owner, true);
                context.send(owner, self.partition, &message);
            }
        }
        // Fallbacks may have hints for the missing replicas.
        let missing = list.owners.iter().filter(|owner| !self.gathered.was_asked(**owner)).count();
        let is_usable = |node: &NodeId| *node != context.common.node && context.is_usable(*node);
        let fallbacks: SmallVec<[NodeId; 4]> = list.fallbacks().filter(is_usable).take(missing).collect();
        for node in fallbacks {
            self.gathered.ask(node, false);
            context.send(node, self.partition, &message);
        }
        self.wake_us = self.deadline_us;
        self.on_gathered(context, id);
    }

    /// Handles another node's versions.
    pub(crate) fn on_versions(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        (from, mark): (NodeId, Fingerprint),
        (is_owner, versions): (bool, VersionsView<'_>),
    ) {
        // A reply that does not cover the write is a late one from a delete's gathering phase.
        if self.phase == Phase::Copying
            && self.stamped.is_some_and(|stamped| is_owner && versions.context().covers(stamped.dot))
        {
            self.copies.on_serving(from);
            return self.settle(context, id);
        }
        let knowing = if versions.context().is_empty() { Knowing::Absent } else { Knowing::Found };
        if self.phase != Phase::Gathering || !self.gathered.answer_under(from, knowing, is_owner, mark) {
            context.common.counters.late_replies += 1;
            return;
        }
        self.seen.merge(&versions.context().to_context());
        self.on_gathered(context, id);
    }

    fn on_gathered(&mut self, context: &mut EventContext<'_>, id: Handle) {
        match self.gathered.verdict() {
            Verdict::Pending => {}
            Verdict::Met => {
                let (complete_replicas, _) = self.gathered.counted();
                self.has_gathered_majority = complete_replicas >= usize::from(majority_of(self.quorum.n));
                self.stamp(context, id, None);
            }
            Verdict::Impossible => self.await_nodes(context, None),
        }
    }

    /// Assigns the dot and sends the copies, if possible.
    fn stamp(&mut self, context: &mut EventContext<'_>, id: Handle, fresh: Option<&WriteRef<'_>>) {
        if context.now.steady_us >= self.deadline_us && !mutated(Mutation::StampAfterDeadline) {
            // A node that was paused must not execute a write after the client's deadline (rule S8).
            self.refuse(context, Failure::Busy);
            return;
        }
        self.quorum = context.current_quorum(self.quorum);
        let Quorum { n, w, pw, dw, .. } = self.quorum;
        let healthy = context.healthy(self.partition).filter(|healthy| healthy.replicas.len() == usize::from(n));
        let has_quorum = healthy.is_some() && self.grant.is_none() && w.max(pw).max(dw) <= n;
        if !has_quorum && !self.has_nodes(context, fresh) {
            return;
        }
        let loaded = (!self.loaded.is_empty()).then(|| ObjectView::check(&self.loaded).expect("checked when loaded"));
        let write = fresh.copied().unwrap_or_else(|| self.saved.borrowed());
        // The commands of a Paxos round were admitted one by one, after its prepare.
        if self.grant.is_none()
            && let Some(fullness) = context.quorum_refusal(&write.key, &write.wanted, self.quorum)
        {
            self.refuse(context, Failure::of_fullness(fullness));
            return;
        }
        assert!(self.stamped.is_none() && !self.is_answered, "a write gets one dot, and before its reply");
        // Use the current ring: a fallback assigns dots under stricter rules (rule S4).
        let is_owner = healthy.is_some() || context.is_replica(self.partition, n);
        let grant = self.grant;
        match compose(
            context,
            &write,
            (Gathered { seen: &self.seen, is_majority: self.has_gathered_majority }, loaded),
            (is_owner, grant),
            self.deadline_us,
            &mut self.copies.object,
        ) {
            Ok(stamped) if self.misses_range(stamped.dot) => self.return_to_sender(context),
            Ok(stamped) => {
                self.stamped = Some(stamped);
                self.phase = Phase::Copying;
                self.copies.begin(context, &write.key, (self.quorum, self.deadline_us), self.kind(), healthy);
                self.wake_us = self.deadline_us.min(context.now.steady_us + context.common.limits.reroute_after_us);
                self.copies.start(context, id, healthy.is_some());
                if let Some(grant) = self.grant
                    && mutated(Mutation::CommitReportedEarly)
                {
                    grant.tell_queue(
                        context,
                        self.partition,
                        &Message::Committed { hash: self.hash, ballot: stamped.dot.clock },
                    );
                }
                self.settle(context, id);
            }
            Err(Obstacle::TooManySiblings) => self.refuse(context, Failure::TooManySiblings),
            Err(Obstacle::TooLarge) => self.refuse(context, Failure::TooLarge),
            Err(obstacle) => {
                if let Some(write) = fresh {
                    self.saved.save(write);
                }
                match obstacle {
                    Obstacle::NeedValues => self.load(context, id),
                    // A forwarding node finds another replica sooner than this node gets a new actor. A Paxos round
                    // reads again.
                    _ if self.origin.is_forward() || self.grant.is_some() => {
                        self.refuse(context, Failure::NotCoordinating)
                    }
                    _ => {
                        self.phase = Phase::Waiting;
                        self.lacks = Lack::Actor;
                        self.wake_us = self.deadline_us.min(context.now.steady_us + STAMP_RETRY_US);
                    }
                }
            }
        }
    }

    #[inline]
    fn misses_range(&self, dot: Dot) -> bool {
        self.dot_range.is_some_and(|range| !range.contains(dot) && !bugs::SET_LEAVES_DOT_RANGE.is_on())
    }

    /// Ends a forwarded write whose sender could not replace it after a doubt (rule S29). The sender asks again, without a range.
    #[cold]
    fn return_to_sender(&mut self, context: &mut EventContext<'_>) {
        self.is_answered = true;
        self.phase = Phase::Done;
        context.common.counters.forwards_dropped += 1;
        context.answer_forward(self.origin, self.partition, ForwardOutcome::NotCarriedOut(NotCarriedOut::Expired));
    }

    /// Whether the write's quorum is up, and its promises hold. If not, the write waits or is refused.
    fn has_nodes(&mut self, context: &mut EventContext<'_>, fresh: Option<&WriteRef<'_>>) -> bool {
        if self.grant.is_some() {
            self.quorum.pw = quorum_size(context.routes, self.partition, self.quorum.n, self.quorum.pw);
        }
        let shrunk = || {
            let key = fresh.map_or_else(|| self.saved.borrowed().key, |write| write.key);
            context.shrunk(&key, self.quorum, self.options)
        };
        if !Copies::is_possible(context, self.partition, self.quorum)
            && !Copies::is_possible(context, self.partition, shrunk())
        {
            self.await_nodes(context, fresh);
            return false;
        }
        if let Some(grant) = self.grant
            && !grant.holds(context, (self.partition, self.hash), (self.quorum.n, self.quorum.pw))
        {
            self.refuse(context, Failure::NotCoordinating);
            return false;
        }
        true
    }

    /// Waits for more nodes to respond. A client that retries on an error may get its write executed twice, so this
    /// node retries for it until the deadline. A forwarded write is refused: its sender finds another replica sooner.
    fn await_nodes(&mut self, context: &mut EventContext<'_>, fresh: Option<&WriteRef<'_>>) {
        let may_wait = self.is_counted || context.common.retry_budget.has_room(&context.common.limits, self.bytes);
        if self.origin.is_forward() || self.grant.is_some() || !may_wait || context.now.steady_us >= self.deadline_us {
            self.refuse(context, Failure::NoReplicas);
            return;
        }
        if let Some(write) = fresh {
            self.saved.save(write);
        }
        // The surviving siblings may have changed by then.
        self.loaded.clear();
        self.phase = Phase::Waiting;
        self.lacks = Lack::Nodes;
        self.wake_us = self.deadline_us.min(context.now.steady_us + self.retry_us);
        self.retry_us = next_retry_us(self.retry_us);
    }

    /// Reads the surviving siblings.
    fn load(&mut self, context: &mut EventContext<'_>, id: Handle) {
        self.phase = Phase::Loading;
        self.wake_us = self.deadline_us;
        self.loaded.clear();
        let homes: SmallVec<[Home; 2]> = context.common.held.homes.clone();
        assert!(!homes.is_empty(), "siblings are somewhere");
        self.loads = u8::try_from(homes.len()).expect("few nodes are stood in for");
        let key = self.saved.borrowed().key;
        homes.into_iter().for_each(|home| context.load(id.token(0), home, &key));
    }

    /// Handles the result of a local read.
    pub(crate) fn on_loaded(&mut self, context: &mut EventContext<'_>, id: Handle, object: Option<&[u8]>) {
        assert!(self.phase == Phase::Loading && self.loads > 0, "reads end while they are waited for");
        self.loads -= 1;
        if !object.is_some_and(|object| merge_into(&mut self.loaded, object)) {
            // The write cannot be sent without the surviving siblings. Nothing was sent yet.
            self.refuse(context, Failure::NotCoordinating);
        } else if self.loads == 0 {
            self.stamp(context, id, None);
        }
    }

    /// Handles the store's result for the local copy or a local hint.
    pub(crate) fn on_stored(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        part: u8,
        result: Result<(), StoreFailure>,
    ) {
        let stamped = self.stamped.expect("a stored write has a dot");
        assert!(self.phase == Phase::Copying, "a write does not end before its own copy has");
        let is_stored = result.is_ok();
        if part == OWN_COPY && !is_stored && self.grant.is_none() && !mutated(Mutation::SameActorAfterFailedAppend) {
            // Other replicas have the write, but this node loses it: the actor's next dot would wrongly cover it (rule
            // S1).
            context.common.dots.retire(stamped.dot.actor.unversioned(), context.effects);
        }
        self.copies.on_stored(context, id, part, is_stored);
        self.settle(context, id);
    }

    /// A replica has stored its copy or refused it.
    #[inline(always)]
    pub(crate) fn on_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: (NodeId, Fingerprint),
        outcome: WriteOutcome,
    ) {
        if self.awaits_condition() && self.on_condition_answered(context, id, from.0, outcome) {
            return;
        }
        if self.phase != Phase::Copying {
            context.common.counters.late_replies += 1;
            return;
        }
        assert!(self.stamped.is_some(), "a replicated write has a dot");
        if matches!(outcome, WriteOutcome::Refused(_)) {
            self.copies.leave_fast_path(context);
        }
        let (is_stored, is_durable) = match outcome {
            WriteOutcome::Stored { is_durable } => (true, is_durable),
            WriteOutcome::StoredBeside { is_durable, newest } => {
                let written = self.stamped.expect("it was checked").dot.clock;
                self.beside = Some(join_conflicts(self.beside, newest, written));
                (true, is_durable)
            }
            WriteOutcome::Refused(Refusal::NotOwner) if self.is_new_replica(context, from.0) => {
                // It has not heard of the ring yet, so it gets the copy again, like a lost one.
                self.copies.on_unreachable(context, from.0, true);
                self.copies.reroute(context, id, self.urgency(false));
                return self.settle(context, id);
            }
            WriteOutcome::Refused(Refusal::Promised) if self.copies.needs_no_fallback_for(context, from) => {
                self.copies.on_preempted(context, from.0);
                return self.settle(context, id);
            }
            WriteOutcome::Refused(_) => (false, false),
        };
        self.copies.on_outcome(context, id, from, is_stored, is_durable);
        self.settle(context, id);
    }

    fn is_new_replica(&self, context: &EventContext<'_>, node: NodeId) -> bool {
        context.routes.owners(self.partition).contains(&node) && !context.is_complete_replica(self.partition, node)
    }

    /// A node will not reply; with `is_up` it is still up. Returns true if the write's timer should fire now.
    pub(crate) fn on_unreachable(&mut self, context: &EventContext<'_>, node: NodeId, is_up: bool) -> bool {
        match self.phase {
            Phase::Gathering => self.gathered.answer(node, Knowing::Failed, true),
            Phase::Proposing => self.on_proposal_lost(node, is_up),
            Phase::Copying => self.copies.on_unreachable(context, node, is_up),
            _ => false,
        }
    }

    /// A message to a live node was not sent. Returns true if the write's timer should fire now: a copy is resent later.
    pub(crate) fn on_unsent(&mut self, context: &EventContext<'_>, node: NodeId) -> bool {
        if self.phase == Phase::Proposing {
            return self.on_proposal_unsent(node);
        }
        self.on_unreachable(context, node, true) && self.phase == Phase::Gathering
    }

    /// Whether the write waits for more nodes to respond.
    pub(crate) fn awaits_nodes(&self) -> bool {
        self.phase == Phase::Waiting && self.lacks == Lack::Nodes
    }

    /// Resets the backoff, because other nodes may reply now. Returns true if the write waits and should retry at once.
    pub(crate) fn hurry(&mut self) -> bool {
        if self.awaits_nodes() {
            self.retry_us = NODES_RETRY_US;
        }
        self.awaits_nodes()
    }

    /// Stops waiting for more nodes, and refuses the write.
    pub(crate) fn give_up(&mut self, context: &mut EventContext<'_>) {
        assert!(self.awaits_nodes(), "only a waiting write is given up");
        self.refuse(context, Failure::NoReplicas);
    }

    /// Handles the write's timer, which also fires when a node becomes unreachable. With `is_crowded`, an acknowledged
    /// write does not wait for late copies.
    pub(crate) fn on_time(&mut self, context: &mut EventContext<'_>, id: Handle, is_crowded: bool) {
        let is_over = context.now.steady_us >= self.deadline_us;
        // The deadline may have been extended.
        self.wake_us = self.deadline_us;
        match self.phase {
            Phase::Done => {}
            Phase::Gathering if is_over => self.refuse(context, Failure::NoReplicas),
            Phase::Waiting if self.awaits_nodes() && is_over => self.give_up(context),
            Phase::Waiting if is_over => self.refuse(context, Failure::NotCoordinating),
            Phase::Queued | Phase::Loading if is_over => self.refuse(context, Failure::Busy),
            Phase::Gathering => self.on_gathered(context, id),
            Phase::Waiting if !self.awaits_nodes() && mutated(Mutation::DeleteForgetsOwn) => {
                self.stamp(context, id, None)
            }
            // A plain delete reads the versions again: this node may have handed off the partition since.
            Phase::Waiting => self.start(context, id, None),
            Phase::Queued | Phase::Loading => {}
            Phase::Proposing => self.on_proposal_time(context, id),
            Phase::Copying => {
                self.copies.leave_fast_path(context);
                if !is_over {
                    self.copies.reroute(context, id, self.urgency(is_crowded));
                    // Once the client has its reply, hints are enough.
                    if !self.is_answered {
                        self.copies.send_again(context, id);
                    }
                }
                self.settle(context, id);
            }
        }
    }

    fn urgency(&self, is_crowded: bool) -> Urgency {
        match (self.is_answered, is_crowded) {
            (false, _) => Urgency::ClientWaits,
            (true, false) => Urgency::Background,
            (true, true) => Urgency::Overloaded,
        }
    }

    /// Replies once the outcome is decided, and ends the write when nothing is left to do.
    #[inline(always)]
    fn settle(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let is_over = context.now.steady_us >= self.deadline_us;
        let progress = if is_over { None } else { self.copies.progress(context, self.is_answered) };
        let Some(progress) = progress else {
            self.copies.leave_fast_path(context);
            return self.settle_general_path(context, id, is_over);
        };
        if progress != Progress::Pending && !self.is_answered {
            self.answer_written(context);
        }
        if progress == Progress::Complete && !self.copies.is_storing() {
            self.phase = Phase::Done;
        }
    }

    fn settle_general_path(&mut self, context: &mut EventContext<'_>, id: Handle, is_over: bool) {
        if is_over {
            // At the deadline either a last reply or the timer may come first. Neither may leave a replica without a
            // hint.
            self.copies.give_hints(context, id);
        }
        let reply_to = (self.origin, self.partition);
        let mut until_us = self.deadline_us;
        if !self.is_answered {
            match self.verdict(context) {
                Verdict::Met => {
                    let second_zone_us = self.copies.awaits_second_zone_us(context);
                    match second_zone_us.or_else(|| self.copies.awaits_complete_replica_us(context)) {
                        Some(due_us) if !is_over => until_us = until_us.min(due_us),
                        _ => self.answer_written(context),
                    }
                }
                Verdict::Pending if !is_over => {}
                _ if mutated(Mutation::TimeoutForgotten) => self.is_answered = true,
                _ if mutated(Mutation::TimeoutAsSuccess) => self.answer_written(context),
                _ => {
                    assert!(self.stamped.is_some(), "only what was sent is in doubt");
                    self.is_answered = true;
                    context.answer_failed(reply_to, Failure::InDoubt);
                }
            }
        }
        if self.copies.is_settled() && self.is_answered {
            self.phase = Phase::Done;
            return;
        }
        let next_us = self.copies.next_reroute_us(context, !self.is_answered).map_or(until_us, |due| due.min(until_us));
        self.wake_us = if is_over { u64::MAX } else { next_us };
    }

    fn answer_written(&mut self, context: &mut EventContext<'_>) {
        assert!(!self.is_answered, "a client is answered once");
        self.is_answered = true;
        let stamped @ Composed { dot, is_alone, beside, .. } = self.stamped.expect("a kept write has a dot");
        let reply_to = (self.origin, self.partition);
        if stamped.is_late(context.common.cluster_time.uncorrected(context.now)) {
            return context.answer_failed(reply_to, Failure::InDoubt);
        }
        if let Some(grant) = self.grant {
            context.common.acceptor.note_committed(self.hash, dot.clock);
            grant.tell_queue(context, self.partition, &Message::Committed { hash: self.hash, ballot: dot.clock });
            if let Some(until_us) = grant.extended_until_us {
                end_write(context, self.partition, self.hash, until_us);
            }
        }
        let key = Key { bytes: &self.copies.key, partition: self.partition, hash: self.hash };
        return_object(context, self.origin, &key, &self.copies.object);
        if is_alone {
            let object = ObjectView::checked_before(&self.copies.object);
            assert!(object.context().covers(dot), "the client's next write replaces this one");
            // A write with a client's context is meant to leave siblings. A tombstone hides nothing, but a transaction that
            // writes one has to learn of the SET that it has not read (rule TX4).
            let is_checked = match self.grant {
                Some(_) => self.has_value || !bugs::TOMBSTONE_REPORTS_NO_SET.is_on(),
                None => self.has_value && self.is_blind,
            };
            match self.beside.max(beside) {
                Some(newest) if is_checked && context.reports_conflicts_to(reply_to.0) => {
                    context.answer_written_beside(reply_to, dot, object.context().bytes(), newest);
                }
                _ => context.answer_written(reply_to, dot, true, object.context().bytes()),
            }
        } else {
            let mut seen = Vec::new();
            self.saved.context().encode(&mut seen);
            context.answer_written(reply_to, dot, false, &seen);
        }
    }

    /// Fails a write of which nothing was sent.
    fn refuse(&mut self, context: &mut EventContext<'_>, failure: Failure) {
        assert!(self.stamped.is_none() && !self.is_answered, "a sent write is not refused");
        assert!(failure != Failure::InDoubt, "nothing was sent");
        if let Some(grant) = self.grant {
            grant.tell_queue(context, self.partition, &Message::Release { hash: self.hash });
            self.end_hold(context);
        }
        self.is_answered = true;
        self.phase = Phase::Done;
        context.answer_failed((self.origin, self.partition), self.repetition.refusal(failure));
    }

    /// Frees large buffers when the write ends.
    pub(crate) fn shrink(&mut self, keep: usize) {
        self.saved.shrink(keep);
        shrink(&mut self.loaded, keep);
        shrink(&mut self.copies.object, keep);
    }
}

/// The next retry delay: exponential backoff with a cap.
pub(crate) fn next_retry_us(retry_us: u64) -> u64 {
    (2 * retry_us).min(NODES_RETRY_US_MAX)
}

/// Merges an encoded object into another; false when it does not decode. The first one is copied.
pub(crate) fn merge_into(into: &mut Vec<u8>, object: &[u8]) -> bool {
    if object.is_empty() {
        return true;
    }
    if into.is_empty() {
        let is_valid = ObjectView::check(object).is_ok();
        into.extend_from_slice(if is_valid { object } else { &[] });
        return is_valid;
    }
    let (Ok(mut ours), Ok(theirs)) = (Object::decode(into), Object::decode(object)) else { return false };
    ours.merge(theirs);
    if !ours.context().fits() {
        return false;
    }
    into.clear();
    ours.encode(into);
    debug_assert!(ObjectView::check(into).is_ok(), "a merged object is well-formed");
    true
}

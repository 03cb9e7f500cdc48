//! Forwards a client's command to a replica, which coordinates it (Dynamo, section 4.5).
//!
//! The command goes to the best-ranked replica (`data_plane::latency`), and among equals to the first of the preference
//! list. So a key's writes meet at one coordinator and seldom conflict. Reads of a hot key rotate over the replicas.
//!
//! A late read is hedged, and on a timeout it goes to the next replica. A write does not: the replica may have executed it, and a blind write
//! that is executed again later would overwrite newer writes. The client gets an in-doubt error (rule S8). A write goes
//! to the next replica only if the first replies that it has not executed it and never will.
//!
//! A SET names the range of dots that the replica may give it (`dot_range`). With that range, the driver can settle its
//! doubt in a Paxos round. The error waits until the range has passed.
//!
//! A write is held back while its replica owes the reply to a ping, and a nearby replica is pinged first unless it has
//! just replied. A replica that falls silent then leaves only the writes of a few milliseconds in doubt.
//!
//! A client may mark a write with a context as repeatable. Such a write replaces only what the client has seen,
//! whenever it is executed. It goes to the next replica when the first is unreachable or has used its share of the
//! time. The remaining replicas, and this node after them, get equal shares. At worst the write becomes its own
//! sibling. An earlier replica's reply counts until the client's deadline. If no replica replies in time, the node
//! waits for a late reply.
//!
//! Invariant: unless a write is repeatable, every replica that it was sent to, except the last, has replied that it did
//! not execute it. A write that may have been executed is never reported as refused.

use annulus_object::{Dot, Write};
use smallvec::SmallVec;

use self::dot_range::{DotRange, SetInDoubt};
use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::limits::carrying_us;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::coordinator::compose::{SavedWrite, WriteRef};
use crate::coordinator::copies::Copies;
use crate::coordinator::get::GetCommand;
use crate::coordinator::put::{PutCommand, Repetition};
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::latency::{Responsiveness, Timing};
use crate::data_plane::message::{ForwardOutcome, ForwardPut, Message, NotCarriedOut};

pub(crate) mod dot_range;
pub(crate) mod once;

/// A replica that has replied within this time gets a write without a ping.
const RECENT_US: u64 = 5_000;
/// Beyond this round trip, a ping would add too much to a write's latency.
const NEARBY_US: u64 = 2_000;

/// The next step of a forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Wait for a reply.
    Wait,
    /// Ask the same replica again, under a new request id, because its refusal may arrive twice.
    Again,
    /// The client has its reply.
    Done,
    /// No replica is left: this node must coordinate the command itself.
    Coordinate,
}

/// One forwarded command.
#[derive(Debug, Default)]
pub(crate) struct Forward {
    /// When [`Forward::on_time`] is next due.
    pub(crate) wake_us: u64,
    /// Bytes charged to the request.
    pub(crate) bytes: usize,
    origin: Origin,
    is_put: bool,
    saved: SavedWrite,
    own_last: Option<Dot>,
    /// The value of `RetryBudget::writes` when the command arrived.
    writes: u32,
    quorum: Quorum,
    options: RequestOptions,
    deadline_us: u64,
    /// The place in the preference list at which the choice of a replica begins.
    rotation: usize,
    /// When the current replica times out.
    late_us: u64,
    /// When the current replica's share of the time ends.
    ends_us: u64,
    context: Vec<u8>,
    current: Option<NodeId>,
    /// The replica that gets the write once it replies to a ping.
    held_for: Option<NodeId>,
    /// The time that a read had left when the current replica queued it. Its deadline stands still meanwhile.
    queued_with_us: Option<u64>,
    /// The dots that the current replica may give the write, and the time at which they have passed on every node's clock.
    dot_range: Option<(DotRange, u64)>,
    has_retried: bool,
    repetition: Repetition,
    /// A replica was abandoned only because it timed out, so it may still reply.
    may_be_answered: bool,
    tried: SmallVec<[NodeId; 4]>,
}

impl Forward {
    /// Initializes the forward for a write.
    pub(crate) fn begin_put(&mut self, command: &PutCommand<'_>) {
        self.is_put = true;
        self.rotation = 0;
        self.saved.save(&command.write);
        self.begin(command.origin, command.quorum, command.options, command.deadline_us);
        self.own_last = command.write.own;
        self.repetition = command.repetition;
    }

    /// Initializes the forward for a read.
    pub(crate) fn begin_get(&mut self, command: &GetCommand<'_>, rotation: usize) {
        self.is_put = false;
        self.rotation = rotation;
        let write = WriteRef {
            key: command.key,
            wanted: Write::DELETE,
            context: None,
            own: command.own_last,
            own_is_alone: false,
        };
        self.saved.save(&write);
        self.begin(command.origin, command.quorum, command.options, command.deadline_us);
        self.own_last = command.own_last;
    }

    fn begin(&mut self, origin: Origin, quorum: Quorum, options: RequestOptions, deadline_us: u64) {
        self.options = options;
        self.origin = origin;
        self.quorum = quorum;
        self.deadline_us = deadline_us;
        let write = self.saved.borrowed();
        self.bytes = write.key.bytes.len() + write.wanted.value_bytes();
        self.context.clear();
        if let Some(context) = write.context {
            context.encode(&mut self.context);
        }
        self.current = None;
        self.dot_range = None;
        self.has_retried = false;
        self.repetition = Repetition::Forbidden;
        self.may_be_answered = false;
        self.queued_with_us = None;
        self.tried.clear();
    }

    pub(crate) fn is_put(&self) -> bool {
        self.is_put
    }

    /// The key's hash, if it is a write.
    pub(crate) fn hash_of_put(&self) -> Option<u128> {
        self.is_put.then(|| self.key().hash)
    }

    /// The command, to be coordinated here.
    pub(crate) fn put_command(&self) -> PutCommand<'_> {
        assert!(self.is_put, "a read is not carried out as a write");
        let Self { origin, quorum, options, deadline_us, .. } = *self;
        let write = self.saved.borrowed();
        PutCommand { origin, write, quorum, options, deadline_us, repetition: self.repetition, dot_range: None }
    }

    /// The command, to be coordinated here.
    pub(crate) fn get_command(&self) -> GetCommand<'_> {
        assert!(!self.is_put, "a write is not carried out as a read");
        let Self { origin, quorum, options, deadline_us, .. } = *self;
        GetCommand {
            origin,
            key: self.key(),
            own_last: self.own_last,
            quorum,
            options,
            deadline_us,
            writes: self.writes,
        }
    }

    /// Records the key's write count, so that `is_overtaken` detects later writes.
    pub(crate) fn note_writes(&mut self, context: &EventContext<'_>) {
        self.writes = context.common.retry_budget.writes(self.key().hash);
    }

    /// Whether a client of this core has written the key since; possibly the same client, later in its pipeline.
    pub(crate) fn is_overtaken(&self, context: &EventContext<'_>) -> bool {
        context.common.retry_budget.writes(self.key().hash) != self.writes
    }

    pub(crate) fn key(&self) -> Key<'_> {
        self.saved.borrowed().key
    }

    /// Sends the command to the next responsive replica.
    pub(crate) fn send_on(&mut self, context: &mut EventContext<'_>, id: Handle, number: &mut u64) -> Next {
        self.held_for = None;
        self.dot_range = None;
        if let Some(left_us) = self.queued_with_us.take() {
            self.deadline_us = context.now.steady_us + left_us;
        }
        let Some((owner, share_us)) = self.next_owner(context) else { return self.end_of_list(context) };
        assert!(owner != context.common.node, "a command is passed to another node");
        assert!(!self.tried.contains(&owner), "a replica is asked once, or it could apply a write twice (rule S8)");
        if self.awaits_ping(context, owner) {
            self.current = None;
            self.held_for = Some(owner);
            self.wake_us = self.deadline_us;
            return Next::Wait;
        }
        self.current = Some(owner);
        self.ends_us = self.deadline_us;
        let timeout_us = context.forward_timeout_us(owner, if self.is_put { Timing::Write } else { Timing::Read });
        if self.is_put && self.may_be_repeated() && self.has_time_left(context) {
            self.ends_us = self.deadline_us.min(context.now.steady_us + share_us.max(2 * timeout_us));
        }
        // A write that misses its range is sent again, so it must not have a successor in flight (rule S9).
        if self.is_put && context.common.retry_budget.is_order_kept {
            self.dot_range = DotRange::choose(context, &self.saved.borrowed(), owner);
        }
        context.wait_for(owner, id.request(), None);
        self.send(context, id, owner, number);
        self.late_us = self.ends_us.min(context.now.steady_us + timeout_us + carrying_us(self.bytes));
        self.wake_us = self.late_us;
        if !self.is_put && self.tried.is_empty() {
            // A forwarded read is hedged after twice the usual time, so that its coordinator hedges its own read first.
            self.wake_us =
                self.late_us.min(context.now.steady_us + 2 * (context.hedge_after_us(owner) + context.round_trip_us()));
        }
        Next::Wait
    }

    /// Whether a write has to wait for a sign of life from a replica. Sends the ping if one is due.
    fn awaits_ping(&self, context: &mut EventContext<'_>, replica: NodeId) -> bool {
        // Unless the driver orders them, a client's next write could overtake this one (rule S9).
        if self.may_be_repeated() || !context.common.retry_budget.is_order_kept || mutated(Mutation::ForwardWithoutPing)
        {
            return false;
        }
        let since_us = context.now.steady_us.saturating_sub(RECENT_US);
        let Some(round_trip_us) = context.common.latencies.round_trip_if_silent(replica, since_us) else {
            return false;
        };
        if round_trip_us > NEARBY_US {
            return context.common.suspicion.is_overdue(replica);
        }
        context.ping_if_silent(replica, self.key().partition, RECENT_US);
        context.common.suspicion.is_pinged(replica)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.held_for.is_some()
    }

    /// Reacts to replicas that are suspected or cut off. Returns true if the forward's timer should fire now.
    pub(crate) fn on_suspects(&mut self, context: &EventContext<'_>) -> bool {
        if !self.may_be_repeated() && !self.is_held() {
            // The replica may execute the write until the deadline, so the client must not go on before (rule S8).
            return false;
        }
        let key = self.saved.borrowed().key;
        context.outlast_cut_off(&key, &mut self.options, &mut self.deadline_us);
        let has_other = || self.next_owner(context).is_some_and(|(other, _)| !context.is_suspected(other));
        let moves_on = match self.current {
            // Large replies delay the replica's answers to pings.
            Some(replica) if self.queued_with_us.is_some() => context.is_cut_off(replica, key.bytes),
            Some(replica) => context.is_cut_off(replica, key.bytes) || context.is_suspected(replica) && has_other(),
            None => self.may_be_answered && self.can_coordinate(context),
        };
        if moves_on {
            self.late_us = context.now.steady_us;
            self.ends_us = context.now.steady_us;
        }
        moves_on
    }

    /// Whether this node would probably get the write's quorum.
    fn can_coordinate(&self, context: &EventContext<'_>) -> bool {
        Copies::is_likely(context, self.key().partition, context.shrunk(&self.key(), self.quorum, self.options))
    }

    /// Sends a late read to another replica too, if one is responsive and the budget allows. The first reply counts.
    fn hedge(&mut self, context: &mut EventContext<'_>, id: Handle, number: &mut u64) -> Next {
        assert!(!self.is_put, "a write that may have been executed is not sent again (rule S8)");
        self.tried.extend(self.current);
        let is_prompt =
            |owner| context.is_usable(owner) && context.rank(owner).responsiveness == Responsiveness::Normal;
        if self.next_owner(context).is_some_and(|(owner, _)| is_prompt(owner)) && context.take_hedges(1) {
            return self.send_on(context, id, number);
        }
        self.tried.pop();
        self.wake_us = self.late_us;
        Next::Wait
    }

    /// The next replica to ask, and its share of the remaining time.
    fn next_owner(&self, context: &EventContext<'_>) -> Option<(NodeId, u64)> {
        let key = self.key();
        let list = context.preference_list(key.partition, self.quorum.n);
        let is_left = |owner: &NodeId| {
            *owner != context.common.node && context.is_reachable(*owner, key.bytes) && !self.tried.contains(owner)
        };
        let left: SmallVec<[NodeId; 4]> = list.owners.iter().copied().filter(is_left).collect();
        let time_us = self.deadline_us.saturating_sub(context.now.steady_us);
        // A command that cannot be retried elsewhere is not used to probe a node that timed out.
        let is_unsure = |owner: NodeId| !self.may_be_repeated() && context.is_doubted(owner);
        let rotated = left.iter().copied().cycle().skip(self.rotation % left.len().max(1)).take(left.len());
        let usable = rotated.filter(|owner| context.is_usable(*owner));
        // While a member does not resolve conflicting writes (rule S16), writes keep to one coordinator.
        let is_ranked = !self.is_put || context.routes.supports(Feature::ConflictRules);
        if let Some(owner) = usable.min_by_key(|owner| (is_unsure(*owner), is_ranked.then(|| context.rank(*owner)))) {
            return Some((owner, time_us / (left.len() as u64 + 1)));
        }
        // If all have timed out, prefer a slow replica to a silent one. Asking more than two would make a slow link
        // slower.
        let owner = left.iter().min_by_key(|owner| (context.is_suspected(**owner), !context.is_slow(**owner)))?;
        let is_second = self.repetition == Repetition::Suspected;
        Some((*owner, if is_second { time_us } else { time_us / 2 }))
    }

    /// All replicas were asked, or none is up.
    fn end_of_list(&mut self, context: &EventContext<'_>) -> Next {
        if self.may_be_answered && !self.can_coordinate(context) {
            self.ends_us = self.deadline_us;
            self.wake_us = self.deadline_us;
            return Next::Wait;
        }
        Next::Coordinate
    }

    /// Whether the command may go to another replica although one may have executed it.
    fn may_be_repeated(&self) -> bool {
        !self.is_put || self.repetition != Repetition::Forbidden || mutated(Mutation::BlindPutRetried)
    }

    /// Whether enough time is left to ask another replica.
    fn has_time_left(&self, context: &EventContext<'_>) -> bool {
        context.now.steady_us + 2 * (context.common.limits.reroute_after_us + context.round_trip_us())
            <= self.deadline_us
    }

    fn send(&self, context: &mut EventContext<'_>, id: Handle, owner: NodeId, number: &mut u64) {
        assert!(self.current == Some(owner), "an answer is expected from whom the command is sent to");
        let remaining_ms = self.deadline_us.saturating_sub(context.now.steady_us) / 1000;
        let deadline_ms = context.common.clock.read(context.now) + remaining_ms;
        let write = self.saved.borrowed();
        let key = write.key.bytes;
        let hash = write.key.hash;
        let message = if self.is_put {
            *number += 1;
            let has_context = write.context.is_some() && !mutated(Mutation::ForwardLosesContext);
            Message::ForwardPut(ForwardPut {
                number: *number,
                hash,
                key,
                write: self.dot_range.map_or(write.wanted, |(range, _)| range.attach(write.wanted)),
                context: if has_context { Some(&self.context) } else { None },
                own_last: if mutated(Mutation::ForwardLosesOwnLast) { None } else { write.own },
                own_is_alone: write.own_is_alone,
                quorum: context.shrink_write(&write.key, self.quorum, self.options),
                deadline_ms,
                is_claimed: false,
            })
        } else {
            let quorum = context.shrunk(&write.key, self.quorum, self.options);
            let own_last = self.own_last;
            Message::ForwardGet { hash, key, quorum, deadline_ms, own_last, claims: false, is_last_resort: false }
        };
        let span = context.write_message(write.key.partition, id.request(), &message);
        context.send(owner, write.key.partition, &span);
    }

    /// Resends the command to the same replica.
    pub(crate) fn send_again(&self, context: &mut EventContext<'_>, id: Handle, number: &mut u64) {
        self.send(context, id, self.current.expect("a replica was asked"), number);
    }

    /// Handles a replica's reply.
    pub(crate) fn on_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        outcome: &ForwardOutcome<'_>,
        number: &mut u64,
    ) -> Next {
        // An earlier replica that timed out may have served the command after all.
        let is_enough = |reach| reach != Reach::Fewer;
        let is_served = match *outcome {
            ForwardOutcome::Written { .. } | ForwardOutcome::WrittenBeside { .. } | ForwardOutcome::Object(_) => true,
            ForwardOutcome::Found { reach, .. } => is_enough(reach),
            _ => false,
        };
        let is_welcome = is_served && self.tried.contains(&from);
        if self.current != Some(from) && !is_welcome {
            context.common.counters.late_replies += 1;
            return Next::Wait;
        }
        if let (Some(left_us), ForwardOutcome::Found { .. } | ForwardOutcome::Failed(_)) =
            (&mut self.queued_with_us, outcome)
        {
            // The replica has used some of that time. All attempts together get at most twice the deadline.
            *left_us = left_us.div_ceil(2);
        }
        let reply_to = (self.origin, self.key().partition);
        match *outcome {
            ForwardOutcome::Written { dot, is_alone, context: seen } => {
                context.answer_written(reply_to, dot, is_alone, seen)
            }
            ForwardOutcome::WrittenBeside { dot, context: seen, newest } => {
                context.answer_written_beside(reply_to, dot, seen, newest)
            }
            // Another replica may reach more nodes. If none does, this node coordinates the read and waits for them.
            ForwardOutcome::Found { reach, .. }
                if !is_enough(reach)
                    && (self.has_time_left(context) || self.options.has(RequestOptions::SLOPPY_READ))
                    && !self.is_overtaken(context) =>
            {
                self.tried.push(from);
                return self.send_on(context, id, number);
            }
            ForwardOutcome::Found { reach, object } => context.answer_found(reply_to, object, reach),
            ForwardOutcome::Failed(failure) if self.may_be_served_elsewhere(context, failure) => {
                self.tried.push(from);
                return self.send_on(context, id, number);
            }
            ForwardOutcome::Failed(Failure::InDoubt) if self.may_be_repeated() && self.has_time_left(context) => {
                return self.on_unreachable(context, id, number);
            }
            ForwardOutcome::Failed(Failure::InDoubt) => return self.end_in_doubt(context),
            ForwardOutcome::Failed(failure) => self.fail(context, failure),
            // The write has outlasted its deadline only to wait for the end of its range.
            ForwardOutcome::NotCarriedOut(_)
                if self.dot_range.is_some() && context.now.steady_us >= self.deadline_us =>
            {
                self.fail(context, Failure::NoReplicas);
            }
            // The write might miss another range too.
            ForwardOutcome::NotCarriedOut(NotCarriedOut::Expired) if self.dot_range.is_some() => {
                self.dot_range = None;
                self.ends_us = self.deadline_us;
                return Next::Again;
            }
            // The reply carried the replica's clock, so the retry's deadline will be valid there.
            ForwardOutcome::NotCarriedOut(NotCarriedOut::Expired) if !self.has_retried => {
                self.has_retried = true;
                return Next::Again;
            }
            ForwardOutcome::NotCarriedOut(_) => {
                self.tried.push(from);
                return self.send_on(context, id, number);
            }
            ForwardOutcome::Object(object) => {
                context.effects.push_written(self.key().hash, object);
                return Next::Wait;
            }
            ForwardOutcome::Queued | ForwardOutcome::Full(_) | ForwardOutcome::Prepared { .. } => {
                context.common.counters.bad_messages += 1;
                return Next::Wait;
            }
        }
        Next::Done
    }

    /// Waits for the next notice of a replica that has queued a large read. A hedge would only add to the load.
    pub(crate) fn on_queued(&mut self, context: &EventContext<'_>) {
        let now_us = context.now.steady_us;
        // The notice may come after the deadline, before the timer has fired. A further attempt must not be due at once.
        let left_us = *self.queued_with_us.get_or_insert(self.deadline_us.saturating_sub(now_us).max(1));
        self.late_us = now_us + context.common.large_reads.timeout_us();
        self.wake_us = self.late_us;
        self.deadline_us = self.late_us + left_us;
        self.ends_us = self.deadline_us;
    }

    /// Whether a replica's failure is worth a retry elsewhere: the replica is cut off from the others, or it is busy
    /// and an earlier replica may have executed the write, so the client cannot be given a definite refusal.
    fn may_be_served_elsewhere(&self, context: &EventContext<'_>, failure: Failure) -> bool {
        let is_meant = match failure {
            Failure::NoReplicas => true,
            Failure::ReadTimeout => !self.is_put,
            Failure::Busy => self.repetition == Repetition::Suspected,
            _ => false,
        };
        is_meant && self.has_time_left(context) && (self.is_put || !self.is_overtaken(context))
    }

    /// Whether `node` is the replica whose reply is awaited.
    pub(crate) fn is_waiting_for(&self, node: NodeId) -> bool {
        self.current.or(self.held_for) == Some(node)
    }

    /// The current replica is unreachable, or reports the outcome as in doubt.
    pub(crate) fn on_unreachable(&mut self, context: &mut EventContext<'_>, id: Handle, number: &mut u64) -> Next {
        if let Some(replica) = self.held_for {
            self.tried.push(replica);
            return self.send_on(context, id, number);
        }
        if !self.may_be_repeated() {
            return self.end_in_doubt(context);
        }
        if self.is_put {
            assert!(
                self.repetition != Repetition::Forbidden || mutated(Mutation::BlindPutRetried),
                "a blind write that may have been applied is not sent to another replica (rule S8)"
            );
            self.repetition = Repetition::Suspected;
            context.common.counters.forwards_again += 1;
        }
        self.tried.extend(self.current.take());
        self.send_on(context, id, number)
    }

    /// Reports that the replica may have executed the write. A write with a range of dots first waits until that has passed, even
    /// beyond its deadline: its settlement replaces the replica's writes in the range, and must spare those that begin after its reply.
    fn end_in_doubt(&mut self, context: &mut EventContext<'_>) -> Next {
        if let (Some((range, ends_us)), Origin::Client(client)) = (self.dot_range, self.origin) {
            if context.now.steady_us < ends_us {
                self.late_us = ends_us;
                self.ends_us = ends_us;
                self.wake_us = ends_us;
                return Next::Wait;
            }
            context.effects.push_set_in_doubt(client, SetInDoubt::new(range, &self.saved.borrowed().wanted));
        }
        self.fail(context, Failure::InDoubt);
        Next::Done
    }

    fn fail(&self, context: &mut EventContext<'_>, failure: Failure) {
        context.answer_failed((self.origin, self.key().partition), self.repetition.refusal(failure));
    }

    /// Handles the forward's timer.
    pub(crate) fn on_time(&mut self, context: &mut EventContext<'_>, id: Handle, number: &mut u64) -> Next {
        if context.now.steady_us >= self.deadline_us {
            if self.is_put && !self.is_held() {
                return self.end_in_doubt(context);
            }
            self.fail(context, if self.is_put { Failure::NoReplicas } else { Failure::ReadTimeout });
            return Next::Done;
        }
        if self.is_held() {
            return self.send_on(context, id, number);
        }
        if context.now.steady_us < self.late_us {
            return self.hedge(context, id, number);
        }
        // New commands avoid this replica. This one moves on too, once that is allowed.
        self.current.into_iter().for_each(|owner| context.avoid_if_silent(owner));
        self.wake_us = self.ends_us;
        let waits = self.is_put && context.now.steady_us < self.ends_us && !mutated(Mutation::BlindPutRetried);
        if waits {
            return Next::Wait;
        }
        self.may_be_answered = self.is_put;
        self.on_unreachable(context, id, number)
    }

    /// Frees large buffers when the command ends.
    pub(crate) fn shrink(&mut self, keep: usize) {
        self.saved.shrink(keep);
    }
}

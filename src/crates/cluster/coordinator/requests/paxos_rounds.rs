//! Schedules a core's CASPaxos rounds (`Proposer`). The rounds of a key have their own queue, which plain commands
//! bypass.
//!
//! Invariant: a round that has its promises is the head of its queue until its write has its dot or the round ends.

use annulus_object::{Clock, Fullness};

use super::Requests;
use crate::base::ids::{Fingerprint, NodeId, PartitionId};
use crate::base::slab::{Handle, Kind};
use crate::coordinator::get::GetCommand;
use crate::coordinator::put::{Put, PutCommand};
use crate::data_plane::effect::Failure;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::ForwardOutcome;
use crate::paxos::Contention;
use crate::paxos::conditional::{self, Base};
use crate::paxos::drain::Drain;
use crate::paxos::proposer::{Phase, Proposer, QueueHead};

/// The queue key for a key's rounds. Plain commands use the hash itself.
fn queue_of(hash: u128) -> u128 {
    !hash
}

impl Requests {
    /// A client begins a round. One that `deletes` may run on an acceptor whose disk is full. A forwarded one
    /// comes with its sender's routes fingerprint.
    pub(crate) fn on_prepare(
        &mut self,
        context: &mut EventContext<'_>,
        command: &GetCommand<'_>,
        deletes: bool,
        sender_mark: Option<Fingerprint>,
    ) {
        let reply_to = (command.origin, command.key.partition);
        let id = if self.has_room(context, 0) { self.proposers.reserve() } else { None };
        let Some(id) = id else { return context.answer_failed(reply_to, Failure::Busy) };
        let hash = command.key.hash;
        if command.origin.is_forward() {
            // The sending core runs one round per key at a time, so it has abandoned its previous one.
            self.on_release(context, command.origin, hash);
            conditional::note_contention(context, hash);
        }
        let proposer = self.proposers.get(id).expect("just allocated");
        assert!(proposer.phase == Phase::Done, "a free slot holds no Paxos round in flight");
        proposer.begin(context, command, deletes, sender_mark);
        if command.origin.is_forward() && !context.store.takes_promises() && context.refresh_fullness().is_some() {
            // It must not queue behind this node's own round, which may be waiting at the sender.
            proposer.release(context, id);
        } else if self.queue.is_taken(queue_of(hash)) {
            proposer.queue(context, self.queue.prepared(queue_of(hash)), QueueHead::Other);
            self.queue.wait(queue_of(hash), id);
        } else {
            proposer.start(context, id);
        }
        self.after_round(context, id);
    }

    /// Starts the accept phase with the client's write.
    pub(crate) fn on_accept(&mut self, context: &mut EventContext<'_>, requester: Origin, command: &PutCommand<'_>) {
        let hash = command.write.key.hash;
        let reply_to = (command.origin, command.write.key.partition);
        let holder = self.lease_holder(context, hash, requester);
        let is_expected = |id: &Handle| self.proposers.get(*id).is_some_and(|held| held.expects_write(command.origin));
        let Some(round_id) = holder.filter(is_expected) else {
            return context.answer_failed(reply_to, Failure::NotCoordinating);
        };
        let bytes = command.write.bytes();
        if !context.common.limits.takes_value(command.write.wanted.value) {
            self.on_release(context, requester, hash);
            return context.answer_failed(reply_to, Failure::TooLarge);
        }
        context.common.retry_budget.note_write(hash);
        let has_room = self.has_room(context, bytes);
        let proposer = self.proposers.get(round_id).expect("it is held");
        proposer.announce_write(context, round_id, bytes);
        let Some(grant) = proposer.hand_over(context, &command.write, has_room) else {
            // Use a new request id, so that a reply to the prepare is not taken for a reply to the write.
            let id = self.renew_round(round_id);
            self.number += 1;
            let proposer = self.proposers.get(id).expect("it is held");
            proposer.write_through(context, id, command, self.number);
            return self.after_round(context, id);
        };
        context.refresh_fullness();
        if !command.write.wanted.only_removes() && !context.can_propose() {
            self.after_round(context, round_id);
            return context.answer_failed(reply_to, Failure::NotCoordinating);
        }
        let put_id = if has_room { self.puts.reserve() } else { None };
        let Some(id) = put_id else {
            self.after_round(context, round_id);
            return context.answer_failed(reply_to, Failure::Busy);
        };
        let put = self.puts.get(id).expect("just allocated");
        put.begin(context, command);
        context.common.request_bytes += put.bytes;
        put.grant = Some(grant);
        put.start(context, id, Some(&command.write));
        assert!(!put.is_unstamped(), "a Paxos write gets a dot or fails at once");
        self.after_round(context, round_id);
        self.after_put(context, id);
    }

    /// Starts the write of a command that has run on this node's own copy.
    pub(crate) fn on_conditional_accept(
        &mut self,
        context: &mut EventContext<'_>,
        command: &PutCommand<'_>,
        base: Base,
    ) {
        let reply_to = (command.origin, command.write.key.partition);
        if !self.has_room(context, command.write.bytes()) {
            return context.answer_failed(reply_to, Failure::Busy);
        }
        let Key { partition, hash, .. } = command.write.key;
        let would_overtake = self.queue.is_taken(hash) || self.queue.is_taken(queue_of(hash));
        let quorum = context.current_quorum(command.quorum);
        let proposal = match context.healthy(partition) {
            Some(healthy) if !would_overtake => {
                conditional::propose(context, &command.write, base, healthy, quorum).zip(Some(healthy))
            }
            _ => None,
        };
        let Some((grant, healthy)) = proposal else { return context.answer_failed(reply_to, Failure::NotCoordinating) };
        self.digest_reads.send_before_write(context, hash);
        context.common.retry_budget.note_write(hash);
        context.common.counters.claims += 1;
        let id = self.puts.reserve().expect("there is room");
        let put = self.puts.get(id).expect("just allocated");
        put.begin(context, command);
        context.common.request_bytes += put.bytes;
        put.grant = Some(grant);
        put.propose(context, id, &command.write, healthy, quorum);
        if !put.is_on_fast_path() {
            self.after_put(context, id);
        }
    }

    /// Wakes the round that has waited for the hold of a conditional accept to end.
    #[inline]
    pub(super) fn on_hold_ended(&mut self, hash: u128) {
        if !self.queue.is_empty()
            && let Some(id) = self.queue.ahead(queue_of(hash))
            && self.proposers.get(id).is_some_and(|round| round.awaits_ballot())
        {
            self.proposer_timers.set(id.slot(), 0);
        }
    }

    /// Ends the requester's round if it has sent the accept itself.
    #[inline]
    pub(crate) fn on_remote_accept(
        &mut self,
        context: &mut EventContext<'_>,
        requester: Origin,
        hash: u128,
        accept: Clock,
    ) {
        let head = self.head_of_queue(hash, requester);
        if head.and_then(|id| self.proposers.get(id)).is_some_and(|head| head.is_ended_by(accept)) {
            self.on_release(context, requester, hash);
        }
    }

    /// Validates the requester's round, and answers `origin`.
    pub(crate) fn on_validate(
        &mut self,
        context: &mut EventContext<'_>,
        requester: Origin,
        origin: Origin,
        partition: PartitionId,
        hash: u128,
    ) {
        let holder = self.lease_holder(context, hash, requester);
        let Some(id) = holder.filter(|id| self.proposers.get(*id).is_some_and(|held| held.expects_write(origin)))
        else {
            return context.answer_failed((origin, partition), Failure::NotCoordinating);
        };
        let id = self.renew_round(id);
        self.proposers.get(id).expect("it is held").validate(context, id, origin);
        self.after_round(context, id);
    }

    /// Whether a request is a round that is being validated.
    #[inline]
    pub(crate) fn is_validating(&mut self, id: Handle) -> bool {
        id.kind == Kind::Claim && self.proposers.get(id).is_some_and(|proposer| proposer.phase == Phase::Validating)
    }

    /// Handles the notice of the acceptor that a round was forwarded to.
    pub(crate) fn on_contention(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        hash: u128,
        contention: Contention,
    ) {
        let head = self.queue.ahead(queue_of(hash)).and_then(|id| self.proposers.get(id));
        if let Some(head) = head.filter(|head| head.is_proposed_by(from)) {
            head.report(context, contention);
            self.report_contention(context, hash);
        }
    }

    /// Tells a key's lock and the rounds behind it of each other.
    fn report_contention(&mut self, context: &mut EventContext<'_>, hash: u128) {
        let queue = queue_of(hash);
        let Some(id) = self.queue.ahead(queue) else { return };
        if !self.queue.has_behind(queue) {
            return;
        }
        let Some(head) = self.proposers.get(id).filter(|head| head.blocks_queue()) else { return };
        if head.phase == Phase::Held {
            head.report(context, Contention::Awaited);
            self.proposer_timers.set(id.slot(), head.wake_us);
        }
        for waiter in self.queue.behind(queue) {
            self.proposers.get(waiter).expect("it is queued").report(context, Contention::Blocked);
        }
    }

    /// Ends the requester's round without a write.
    pub(crate) fn on_release(&mut self, context: &mut EventContext<'_>, requester: Origin, hash: u128) {
        // A queued round that its sender has abandoned would later hold the key for nobody.
        let head = self.head_of_queue(hash, requester);
        let is_own = |id: &Handle| self.proposers.get(*id).is_some_and(|proposer| proposer.is_of(requester));
        if let Some(id) =
            head.or_else(|| requester.is_forward().then(|| self.queue.behind(queue_of(hash)).find(is_own))?)
        {
            self.proposers.get(id).expect("it is queued").release(context, id);
            self.after_round(context, id);
        }
    }

    /// Renews the lease of the requester's round, if it still has one. A transfer of up to `transfer_us` follows.
    pub(crate) fn renew_lease(
        &mut self,
        context: &mut EventContext<'_>,
        requester: Origin,
        hash: u128,
        transfer_us: u32,
    ) {
        let Some(id) = self.lease_holder(context, hash, requester) else { return };
        self.proposers.get(id).expect("it is held").renew_lease(context, id, transfer_us);
        for waiter in self.queue.behind(queue_of(hash)) {
            self.proposer_timers.set(waiter.slot(), 0);
        }
    }

    /// Drops the extensions of leases that no round needs any more.
    pub(crate) fn prune_leases(&self, context: &mut EventContext<'_>) {
        context.common.leases.prune(context.now.steady_us, |hash| self.queue.is_taken(queue_of(hash)));
    }

    fn lease_holder(&mut self, context: &mut EventContext<'_>, hash: u128, requester: Origin) -> Option<Handle> {
        let id = self.head_of_queue(hash, requester)?;
        self.proposers.get(id)?.has_lease(context).then_some(id)
    }

    /// The fullness of the quorum that has prepared the requester's round.
    pub(crate) fn fullness_of_round(&mut self, requester: Origin, hash: u128) -> Option<Fullness> {
        let id = self.head_of_queue(hash, requester)?;
        self.proposers.get(id)?.fullness
    }

    /// The ballot that the requester's round has prepared.
    pub(crate) fn ballot_of_round(&mut self, requester: Origin, hash: u128) -> Option<Clock> {
        let id = self.head_of_queue(hash, requester)?;
        self.proposers.get(id)?.held_ballot()
    }

    fn head_of_queue(&mut self, hash: u128, requester: Origin) -> Option<Handle> {
        let id = self.queue.ahead(queue_of(hash))?;
        self.proposers.get(id).is_some_and(|proposer| proposer.is_of(requester)).then_some(id)
    }

    /// Handles the reply of the acceptor that a round was forwarded to.
    pub(crate) fn on_round_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        mark: Fingerprint,
        outcome: &ForwardOutcome<'_>,
    ) {
        match self.proposers.get(id) {
            Some(proposer) => {
                proposer.on_outcome(context, id, from, mark, outcome);
                self.after_round(context, id);
            }
            None => context.common.counters.late_replies += 1,
        }
    }

    /// Handles a rejected prepare: the acceptor has promised a higher ballot.
    pub(crate) fn on_ahead(&mut self, context: &mut EventContext<'_>, id: Handle, from: NodeId, clock: Clock) {
        match self.proposers.get(id) {
            Some(proposer) => {
                proposer.on_ahead(context, from, clock);
                self.after_round(context, id);
            }
            None => context.common.counters.late_replies += 1,
        }
    }

    /// Sets a round's timer, restarts the round, or ends it.
    pub(super) fn after_round(&mut self, context: &mut EventContext<'_>, mut id: Handle) {
        while self.proposers.get(id).is_some_and(|proposer| proposer.phase == Phase::Again) {
            id = self.renew_round(id);
            self.proposers.get(id).expect("it is in flight").start(context, id);
        }
        let proposer = self.proposers.get(id).expect("it is in flight");
        proposer.schedule(context);
        self.may_await_clock |= proposer.awaits_clock();
        let may_wait = proposer.is_counted || context.common.retry_budget.has_room(&context.common.limits, 0);
        if proposer.awaits_nodes() && !may_wait {
            proposer.give_up(context);
        }
        context.common.retry_budget.count(&mut proposer.is_counted, proposer.phase == Phase::Waiting, 0);
        if proposer.phase == Phase::Done {
            if !self.queue.is_empty() {
                self.queue.leave(queue_of(proposer.hash), id);
            }
            self.end_round(context, id);
            return;
        }
        if proposer.phase != Phase::Queued {
            self.queue.enter(queue_of(proposer.hash), id);
        }
        if proposer.phase == Phase::Held {
            self.queue.note_prepared(queue_of(proposer.hash));
        }
        self.proposer_timers.set(id.slot(), proposer.wake_us);
        if proposer.phase == Phase::Queued || proposer.blocks_queue() {
            let hash = proposer.hash;
            self.report_contention(context, hash);
        }
    }

    /// Gives a round a new handle, and keeps its place in the queue.
    fn renew_round(&mut self, id: Handle) -> Handle {
        let renewed = self.proposers.renew(id);
        let queue = queue_of(self.proposers.get(renewed).expect("it is in flight").hash);
        if self.queue.ahead(queue) == Some(id) {
            self.queue.pass(queue, id, renewed);
        }
        renewed
    }

    fn end_round(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let proposer = self.proposers.get(id).expect("it is in flight");
        assert!(proposer.phase == Phase::Done, "a round ends once");
        proposer.shrink(context.common.limits.buffer_keep_bytes);
        self.proposer_timers.clear(id.slot());
        self.proposers.release(id);
    }

    /// Whether a round is in flight whose key passes a test.
    pub(crate) fn has_round(&self, is_meant: impl Fn(&[u8]) -> bool) -> bool {
        self.proposers.iter().any(|proposer| is_meant(proposer.key()))
            || self.puts.iter().filter_map(Put::proposed_key).any(&is_meant)
    }

    /// Whether an accept of a draining partition is undecided.
    pub(crate) fn has_accept(&self, drain: &Drain) -> bool {
        self.puts.iter().any(|put| put.delays(drain))
    }

    /// Fires the due timers of rounds.
    pub(super) fn rounds_on_time(&mut self, context: &mut EventContext<'_>) {
        while context.effects.byte_count() < context.common.limits.turn_bytes_max
            && let Some(slot) = self.proposer_timers.pop_due(context.now.steady_us)
        {
            let id = self.proposers.at(slot).expect("a deadline is of a round in flight");
            let proposer = self.proposers.get(id).expect("it is there");
            proposer.on_time(context, id);
            if proposer.phase == Phase::Queued {
                let queue = queue_of(proposer.hash);
                let head = self.queue.ahead(queue).and_then(|head| self.proposers.get(head));
                let head = head.map_or(QueueHead::Other, |head| head.as_queue_head());
                self.proposers.get(id).expect("it is there").queue(context, self.queue.prepared(queue), head);
            }
            self.after_round(context, id);
        }
    }

    /// Lets each round react to the peers that are suspected, cut off or down.
    pub(super) fn rounds_on_suspects(&mut self, context: &mut EventContext<'_>) {
        for slot in 0..self.proposers.slots() {
            let Some(id) = self.proposers.at(slot) else { continue };
            let proposer = self.proposers.get(id).expect("it is there");
            let has_waiters = self.queue.has_behind(queue_of(proposer.hash));
            if !proposer.on_suspects(context, id, has_waiters) {
                continue;
            }
            if proposer.phase == Phase::Done {
                self.after_round(context, id);
            } else {
                self.proposer_timers.set(slot, 0);
            }
        }
    }

    /// Wakes the rounds that wait for the store to persist its clock.
    pub(crate) fn resume_promises(&mut self) {
        if std::mem::take(&mut self.may_await_clock) {
            self.wake_proposers(|proposer| proposer.awaits_clock());
        }
    }

    /// Wakes the rounds for which `is_due` returns true.
    pub(super) fn wake_proposers(&mut self, is_due: impl Fn(&mut Proposer) -> bool) {
        for slot in 0..self.proposers.slots() {
            if self.proposers.at(slot).and_then(|id| self.proposers.get(id)).is_some_and(&is_due) {
                self.proposer_timers.set(slot, 0);
            }
        }
    }
}

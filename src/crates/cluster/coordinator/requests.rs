//! A core's commands in flight: puts, gets and forwards, their timers, and their order per key.
//!
//! A client's command is coordinated here if this node is a replica of the key and can assign dots. Otherwise it is
//! forwarded to a responsive replica; if there is none, this node coordinates it as a fallback. A forwarded command is
//! coordinated only by a replica.
//!
//! A write that waits for more nodes blocks no other command: it fails as soon as another command for its key arrives.
//!
//! Invariant: a command is in one slab from its arrival until it has replied and has nothing in flight. Among the
//! forwards of one key that fall back to this node in one event, at most one gets its dot in that event.

use crate::base::ids::{Fingerprint, NodeId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::base::timers::Timers;
use crate::bugs;
use crate::coordinator::copies::Copies;
use crate::coordinator::forward::{Forward, Next};
use crate::coordinator::get::{Get, GetCommand, Phase as GetPhase};
use crate::coordinator::key_queue::KeyQueue;
use crate::coordinator::put::{Phase as PutPhase, Put, PutCommand};
use crate::coordinator::write_batches::BatchedWrite;
use crate::data_plane::effect::Failure;
use crate::data_plane::event::{Now, StoreFailure};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ForwardOutcome, NotCarriedOut, WriteOutcome};
use crate::data_plane::versions::VersionsView;
use crate::paxos::proposer::Proposer;

mod batched_writes;
mod digest_reads;
mod paxos_rounds;
mod suspects;

use digest_reads::{DigestReads, SlowPath};

/// All commands of a core.
pub(crate) struct Requests {
    puts: Slab<Put>,
    put_timers: Timers,
    /// Scratch.
    batched_writes: Vec<BatchedWrite>,
    gets: Slab<Get>,
    get_timers: Timers,
    digest_reads: DigestReads,
    proposers: Slab<Proposer>,
    proposer_timers: Timers,
    /// Some round may wait for the store to persist its clock.
    may_await_clock: bool,
    forwards: Slab<Forward>,
    forward_timers: Timers,
    /// The forwarded writes that wait for the reply to a ping.
    held_forwards: Vec<Handle>,
    queue: KeyQueue,
    /// The sequence number of the last forwarded write.
    number: u64,
    /// The number of forwarded reads of hot keys.
    hot_reads: u64,
}

impl Requests {
    pub(crate) fn new(limits: &Limits) -> Self {
        let max = limits.requests_max;
        Self {
            puts: Slab::new(Kind::Put, max),
            put_timers: Timers::new(),
            batched_writes: Vec::new(),
            gets: Slab::new(Kind::Get, max),
            get_timers: Timers::new(),
            digest_reads: DigestReads::new(limits),
            proposers: Slab::new(Kind::Claim, max),
            proposer_timers: Timers::new(),
            may_await_clock: false,
            forwards: Slab::new(Kind::Forward, max),
            forward_timers: Timers::new(),
            held_forwards: Vec::new(),
            queue: KeyQueue::default(),
            number: 0,
            hot_reads: 0,
        }
    }

    /// The number of commands in flight.
    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.puts.len() + self.gets.len() + self.digest_reads.reads + self.proposers.len() + self.forwards.len()
    }

    /// Whether there is capacity for one more command of this size.
    #[inline(always)]
    pub(crate) fn has_room(&self, context: &EventContext<'_>, bytes: usize) -> bool {
        let limits = &context.common.limits;
        self.len() < limits.requests_max && context.common.request_bytes + bytes <= limits.request_bytes_max
    }

    /// Whether this node can coordinate the write as a replica now.
    pub(crate) fn is_put_coordinator(context: &mut EventContext<'_>, command: &PutCommand<'_>) -> bool {
        let partition = command.write.key.partition;
        let is_owner = context.is_replica(partition, command.quorum.n);
        let takes = command.write.wanted.only_removes() || context.store.takes_writes();
        let takes = takes && context.own_refusal(&command.write.key, &command.write.wanted).is_none();
        let takes = takes && !context.common.rebalancer.is_closed(partition);
        let unix_ms = context.now.unix_ms;
        let common = &mut *context.common;
        is_owner && takes && common.dots.is_possible(context.store, unix_ms, partition, context.effects)
    }

    /// Whether so many commands are in flight that acknowledged writes must end early.
    fn is_crowded(&self, context: &EventContext<'_>) -> bool {
        let limits = &context.common.limits;
        self.len() * 2 > limits.requests_max || context.common.request_bytes * 2 > limits.request_bytes_max
    }

    /// A client of this node writes.
    pub(crate) fn on_put(&mut self, context: &mut EventContext<'_>, command: &PutCommand<'_>) {
        context.common.retry_budget.note_write(command.write.key.hash);
        let bytes = command.write.bytes();
        if !context.common.limits.takes_value(command.write.wanted.value) {
            context.answer_failed((command.origin, command.write.key.partition), Failure::TooLarge);
        } else if !self.has_room(context, bytes) {
            context.answer_failed((command.origin, command.write.key.partition), Failure::Busy);
        } else if Self::is_put_coordinator(context, command) {
            self.coordinate_put(context, command);
        } else {
            self.pass_on(context, command.write.key.hash, |forward| forward.begin_put(command));
        }
    }

    /// A client of this node reads. Forwarded reads of a key that `is_hot` rotate over its replicas.
    pub(crate) fn on_get(&mut self, context: &mut EventContext<'_>, command: &GetCommand<'_>, is_hot: bool) {
        if !self.has_room(context, 0) {
            context.answer_failed((command.origin, command.key.partition), Failure::Busy);
        } else if context.is_replica(command.key.partition, command.quorum.n) {
            self.coordinate_get(context, command);
        } else {
            context.common.latencies.earn_hedge();
            self.hot_reads += u64::from(is_hot);
            // A plain count would send each of three alternating hot keys to one replica.
            let rotation = if is_hot { self.hot_reads.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40 } else { 0 };
            self.pass_on(context, command.key.hash, |forward| forward.begin_get(command, rotation as usize));
        }
    }

    /// Forwards a command to a replica.
    fn pass_on(&mut self, context: &mut EventContext<'_>, hash: u128, begin: impl FnOnce(&mut Forward)) {
        self.digest_reads.send_before_write(context, hash);
        self.make_way(context, hash);
        let id = self.forwards.reserve().expect("there is room");
        let forward = self.forwards.get(id).expect("just allocated");
        begin(forward);
        forward.note_writes(context);
        context.common.request_bytes += forward.bytes;
        let next = forward.send_on(context, id, &mut self.number);
        self.after_forward(context, id, next);
    }

    /// Coordinates a write here.
    pub(crate) fn coordinate_put(&mut self, context: &mut EventContext<'_>, command: &PutCommand<'_>) {
        let Some(id) = self.puts.reserve() else {
            context.answer_failed(
                (command.origin, command.write.key.partition),
                command.repetition.refusal(Failure::Busy),
            );
            return;
        };
        self.digest_reads.send_before_write(context, command.write.key.hash);
        self.make_way(context, command.write.key.hash);
        let put = self.puts.get(id).expect("just allocated");
        assert!(put.phase == PutPhase::Done, "a free slot holds no write in flight");
        put.begin(context, command);
        context.common.request_bytes += put.bytes;
        let hash = put.hash;
        if self.queue.is_taken(hash) {
            put.queue(command);
            self.queue.wait(hash, id);
        } else {
            put.start(context, id, Some(&command.write));
            if put.is_on_fast_path() {
                return;
            }
        }
        self.after_put(context, id);
    }

    /// Coordinates a read here.
    pub(crate) fn coordinate_get(&mut self, context: &mut EventContext<'_>, command: &GetCommand<'_>) {
        context.common.latencies.earn_hedge();
        self.make_way(context, command.key.hash);
        let is_behind = self.queue.is_taken(command.key.hash);
        let Err(why) = (if is_behind { Err(SlowPath::IsUnusual) } else { self.digest_reads.begin(context, command) })
        else {
            return;
        };
        let Some(id) = self.gets.reserve() else {
            context.answer_failed((command.origin, command.key.partition), Failure::Busy);
            return;
        };
        let get = self.gets.get(id).expect("just allocated");
        assert!(get.phase == GetPhase::Done, "a free slot holds no read in flight");
        get.begin(context, command);
        get.is_cold = why == SlowPath::IsCold;
        if is_behind {
            get.queue();
            self.queue.wait(get.hash, id);
        } else {
            get.start(context, id);
        }
        self.after_get(context, id);
    }

    /// Fails the key's write that waits for more nodes, if any, because another command for the key has arrived.
    fn make_way(&mut self, context: &mut EventContext<'_>, hash: u128) {
        let Some(id) = self.queue.ahead(hash) else { return };
        let put = self.puts.get(id).expect("it is on its way");
        if put.awaits_nodes() {
            put.give_up(context);
            self.after_put(context, id);
        }
    }

    /// The number of key queues that advance with this event: the writes of earlier events are visible by now.
    pub(crate) fn lines(&self) -> usize {
        self.queue.moving()
    }

    /// Advances the first `lines` key queues, each by at most one write, and within the byte limit for one event.
    pub(crate) fn move_up(&mut self, context: &mut EventContext<'_>, lines: usize) {
        for _ in 0..lines {
            let hash = self.queue.take_moving().expect("counted just now");
            while self.queue.has_behind(hash) {
                if context.effects.byte_count() >= context.common.limits.turn_bytes_max {
                    self.queue.hold(hash);
                    break;
                }
                let id = self.queue.next(hash).expect("a command waits");
                assert!(
                    !self.queue.is_taken(hash) || mutated(Mutation::LineMovesAtOnce),
                    "a command proceeds only when no write of its key awaits its dot (rule S2)"
                );
                if id.kind == Kind::Put {
                    self.puts.get(id).expect("it waits").start(context, id, None);
                    self.after_put(context, id);
                    if mutated(Mutation::LineMovesAtOnce) {
                        continue;
                    }
                    self.queue.hold(hash);
                    break;
                }
                if id.kind == Kind::Claim {
                    self.proposers.get(id).expect("it waits").start(context, id);
                    self.after_round(context, id);
                    if self.queue.is_taken(hash) {
                        break;
                    }
                    continue;
                }
                self.gets.get(id).expect("it waits").start(context, id);
                self.after_get(context, id);
            }
        }
    }

    /// Sets a write's next deadline, or ends it.
    fn after_put(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let put = self.puts.get(id).expect("it is in flight");
        if put.awaits_nodes() && self.queue.has_behind(put.hash) {
            put.give_up(context);
        }
        let waits = put.awaits_nodes();
        context.common.retry_budget.count(&mut put.is_counted, waits, put.bytes);
        if put.is_unstamped() {
            if put.phase != PutPhase::Queued {
                self.queue.enter(put.hash, id);
            }
        } else if !self.queue.is_empty() {
            self.queue.leave(put.hash, id);
        }
        if put.phase == PutPhase::Done {
            assert!(context.common.request_bytes >= put.bytes, "a request's bytes are released once");
            context.common.request_bytes -= put.bytes;
            put.shrink(context.common.limits.buffer_keep_bytes);
            self.put_timers.clear(id.slot());
            self.puts.release(id);
        } else if put.is_on_fast_path() {
            self.put_timers.clear(id.slot());
        } else if put.wake_us == u64::MAX {
            // The deadline has passed, and only the local store is still awaited.
            assert!(!put.is_unstamped(), "a write without a dot has a deadline");
            self.put_timers.clear(id.slot());
        } else {
            assert!(put.wake_us <= put.deadline_us, "a client is answered by its deadline");
            self.put_timers.set(id.slot(), put.wake_us);
        }
    }

    fn after_get(&mut self, context: &mut EventContext<'_>, id: Handle) {
        let get = self.gets.get(id).expect("it is in flight");
        let waits = get.phase == GetPhase::Waiting;
        context.common.retry_budget.count(&mut get.is_counted, waits, 0);
        if get.phase == GetPhase::Done {
            if !self.queue.is_empty() {
                self.queue.leave(get.hash, id);
            }
            get.shrink(context.common.limits.buffer_keep_bytes);
            self.get_timers.clear(id.slot());
            self.gets.release(id);
        } else {
            assert!(get.wake_us <= get.deadline_us, "a client is answered by its deadline");
            self.get_timers.set(id.slot(), get.wake_us);
        }
    }

    /// Handles the store's result for a write.
    pub(crate) fn on_stored(
        &mut self,
        context: &mut EventContext<'_>,
        (id, part): (Handle, u8),
        result: Result<(), StoreFailure>,
    ) {
        if let Some(put) = self.puts.get(id) {
            put.on_stored(context, id, part, result);
            if !put.is_on_fast_path() {
                self.after_put(context, id);
            }
        }
    }

    /// Handles the result of a local read.
    pub(crate) fn on_loaded(&mut self, context: &mut EventContext<'_>, id: Handle, object: Option<&[u8]>) {
        if id.kind == Kind::Put {
            if let Some(put) = self.puts.get(id) {
                put.on_loaded(context, id, object);
                self.after_put(context, id);
            }
        } else if id.kind == Kind::Claim {
            if let Some(proposer) = self.proposers.get(id) {
                proposer.on_loaded(context, id, object);
                self.after_round(context, id);
            }
        } else if let Some(get) = self.gets.get(id) {
            get.on_loaded(context, id, object);
            self.after_get(context, id);
        }
    }

    /// Handles a replica's reply to a write.
    #[inline(always)]
    pub(crate) fn on_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: (NodeId, Fingerprint),
        outcome: WriteOutcome,
    ) {
        match self.puts.get(id) {
            Some(put) => {
                let was_proposing = put.phase == PutPhase::Proposing;
                put.on_outcome(context, id, from, outcome);
                let hash = put.hash;
                let has_ended_hold = was_proposing && put.phase != PutPhase::Proposing;
                if !put.is_on_fast_path() {
                    self.after_put(context, id);
                }
                if has_ended_hold {
                    self.on_hold_ended(hash);
                }
            }
            None => context.common.counters.late_replies += 1,
        }
    }

    /// Handles a node's versions.
    pub(crate) fn on_versions(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: (NodeId, Fingerprint),
        versions: (bool, VersionsView<'_>),
    ) {
        match id.kind {
            Kind::Put if self.puts.get(id).is_some() => {
                self.puts.get(id).expect("it is there").on_versions(context, id, from, versions);
                self.after_put(context, id);
            }
            Kind::Get if self.gets.get(id).is_some() => {
                self.gets.get(id).expect("it is there").on_versions(context, id, from, versions);
                self.after_get(context, id);
            }
            Kind::Claim if self.proposers.get(id).is_some() => {
                self.proposers.get(id).expect("it is there").on_versions(context, id, from, versions);
                self.after_round(context, id);
            }
            _ => context.common.counters.late_replies += 1,
        }
    }

    /// Handles an object fetched from a node.
    pub(crate) fn on_object(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        object: (bool, Option<&[u8]>),
    ) {
        match id.kind {
            Kind::Claim if self.proposers.get(id).is_some() => {
                self.proposers.get(id).expect("it is there").on_object(context, id, from, object);
                self.after_round(context, id);
            }
            Kind::Get if self.gets.get(id).is_some() => {
                self.gets.get(id).expect("it is there").on_object(context, id, from, object);
                self.after_get(context, id);
            }
            _ => context.common.counters.late_replies += 1,
        }
    }

    /// Wakes all commands that wait for a node that will not reply.
    pub(crate) fn on_unreachable(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        let is_up = context.routes.is_up(node);
        self.lose_digest_batches_of(context, node);
        for slot in 0..self.puts.slots() {
            let put = self.puts.at(slot).and_then(|id| self.puts.get(id));
            if put.is_some_and(|put| put.on_unreachable(context, node, is_up)) {
                self.put_timers.set(slot, 0);
            }
        }
        for slot in 0..self.gets.slots() {
            if self.gets.at(slot).and_then(|id| self.gets.get(id)).is_some_and(|get| get.on_unreachable(node)) {
                self.get_timers.set(slot, 0);
            }
        }
        self.wake_proposers(|proposer| proposer.on_unreachable(node));
        for slot in 0..self.forwards.slots() {
            let Some(id) = self.forwards.at(slot) else { continue };
            let forward = self.forwards.get(id).expect("it is there");
            if forward.is_waiting_for(node) {
                let next = forward.on_unreachable(context, id, &mut self.number);
                self.after_forward_of_many(context, id, next);
            }
        }
    }

    /// Wakes all commands that wait for more nodes, because a node is up again or the routes have changed.
    pub(crate) fn hurry(&mut self) {
        for slot in 0..self.puts.slots() {
            if self.puts.at(slot).and_then(|id| self.puts.get(id)).is_some_and(Put::hurry) {
                self.put_timers.set(slot, 0);
            }
        }
        for slot in 0..self.gets.slots() {
            if self.gets.at(slot).and_then(|id| self.gets.get(id)).is_some_and(Get::hurry) {
                self.get_timers.set(slot, 0);
            }
        }
        self.wake_proposers(Proposer::hurry);
    }

    /// Handles a command's message that could not be sent to a live node. A write's copy is resent on its timer; a read
    /// or a forward goes to another node at once.
    pub(crate) fn on_unsent(&mut self, context: &mut EventContext<'_>, id: Handle, node: NodeId) {
        match id.kind {
            Kind::Put => {
                if self.puts.get(id).is_some_and(|put| put.on_unsent(context, node)) {
                    self.put_timers.set(id.slot(), 0);
                }
            }
            Kind::Get => {
                if self.gets.get(id).is_some_and(|get| get.on_unreachable(node)) {
                    self.get_timers.set(id.slot(), 0);
                }
            }
            Kind::WriteBatch => self.on_batch_unsent(context, id, node),
            Kind::DigestBatch => self.lose_digest_batch(context, id),
            Kind::Claim => {
                if self.proposers.get(id).is_some_and(|proposer| proposer.on_unsent(context, id, node)) {
                    self.proposer_timers.set(id.slot(), 0);
                }
            }
            _ => {
                let outcome = ForwardOutcome::NotCarriedOut(NotCarriedOut::NotCoordinating);
                self.on_forward_outcome(context, id, node, &outcome);
            }
        }
    }

    /// When the timer of a read, a forward or a Paxos round is next due, if that is before `until_us`.
    pub(crate) fn next_hedge_due_us(&self, until_us: u64) -> Option<u64> {
        let timers = [&self.digest_reads.timers, &self.get_timers, &self.forward_timers, &self.proposer_timers];
        timers.into_iter().filter_map(|timers| timers.next_due_us(until_us)).min()
    }

    /// Fires the due timers, until the effects reach the byte limit for one event.
    #[inline]
    pub(crate) fn on_time(&mut self, context: &mut EventContext<'_>) {
        let Self { put_timers, get_timers, forward_timers, proposer_timers, digest_reads, .. } = &*self;
        let timers = [put_timers, get_timers, forward_timers, proposer_timers, &digest_reads.timers];
        // Every event comes here, and nearly always within the same millisecond as the one before.
        if timers.iter().any(|timers| timers.may_be_due(context.now.steady_us)) {
            self.fire_timers(context);
        }
    }

    fn fire_timers(&mut self, context: &mut EventContext<'_>) {
        let Now { steady_us, .. } = context.now;
        let has_room = |context: &EventContext<'_>| context.effects.byte_count() < context.common.limits.turn_bytes_max;
        while has_room(context)
            && let Some(slot) = self.put_timers.pop_due(steady_us)
        {
            let id = self.puts.at(slot).expect("a deadline is of a write in flight");
            let is_crowded = self.is_crowded(context);
            let put = self.puts.get(id).expect("it is there");
            put.on_time(context, id, is_crowded);
            assert!(
                put.phase == PutPhase::Done || put.wake_us > steady_us,
                "a write due again at once would never end"
            );
            self.after_put(context, id);
        }
        self.digest_batches_on_time(context);
        while has_room(context)
            && let Some(slot) = self.get_timers.pop_due(steady_us)
        {
            let mut id = self.gets.at(slot).expect("a deadline is of a read in flight");
            let is_retry = self.gets.get(id).is_some_and(|get| get.phase == GetPhase::Waiting);
            if is_retry && !bugs::RETRIED_READ_KEEPS_ID.is_on() {
                // An object that the last attempt has fetched would hide the newer versions that its node reports now.
                id = self.gets.renew(id);
            }
            let get = self.gets.get(id).expect("it is there");
            get.on_time(context, id);
            assert!(get.phase == GetPhase::Done || get.wake_us > steady_us, "a read due again at once would never end");
            self.after_get(context, id);
        }
        while has_room(context)
            && let Some(slot) = self.forward_timers.pop_due(steady_us)
        {
            let id = self.forwards.at(slot).expect("a deadline is of a command in flight");
            let forward = self.forwards.get(id).expect("it is there");
            let next = forward.on_time(context, id, &mut self.number);
            assert!(next != Next::Wait || forward.wake_us > steady_us, "a write due again at once would never end");
            self.after_forward_of_many(context, id, next);
        }
        self.rounds_on_time(context);
        let is_idle = self.len() == 0;
        assert!(!is_idle || !self.queue.has_commands(), "a key would stay locked for ever");
        let has_bytes = self.puts.len() + self.forwards.len() > 0;
        assert!(
            has_bytes || context.common.request_bytes == 0,
            "leaked request bytes would eventually refuse all writes"
        );
    }

    /// Handles a replica's reply to a forwarded command.
    pub(crate) fn on_forward_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        id: Handle,
        from: NodeId,
        outcome: &ForwardOutcome<'_>,
    ) {
        match self.forwards.get(id) {
            Some(forward) => {
                let next = forward.on_outcome(context, id, from, outcome, &mut self.number);
                self.after_forward(context, id, next);
            }
            None => context.common.counters.late_replies += 1,
        }
    }

    /// Handles a replica's notice that it has queued a large read. Returns false if the read does not await that replica.
    pub(crate) fn on_queued(&mut self, context: &mut EventContext<'_>, id: Handle, from: NodeId) -> bool {
        if id.kind == Kind::Get {
            return self.gets.get(id).is_some_and(|get| get.on_queued(context, from));
        }
        let Some(forward) = self.forwards.get(id).filter(|it| !it.is_put() && it.is_waiting_for(from)) else {
            return false;
        };
        if !mutated(Mutation::QueuedReadTimesOut) {
            forward.on_queued(context);
            self.after_forward(context, id, Next::Wait);
        }
        true
    }

    /// Sets a forward's timer, or ends it.
    fn after_forward(&mut self, context: &mut EventContext<'_>, mut id: Handle, next: Next) {
        if next == Next::Again {
            id = self.forwards.renew(id);
            self.forwards.get(id).expect("it is in flight").send_again(context, id, &mut self.number);
        }
        let forward = self.forwards.get(id).expect("it is in flight");
        if matches!(next, Next::Wait | Next::Again) {
            if forward.is_held() {
                self.held_forwards.push(id);
            }
            self.forward_timers.set(id.slot(), forward.wake_us);
            return;
        }
        context.common.counters.forwards += 1;
        assert!(context.common.request_bytes >= forward.bytes, "a request's bytes are released once");
        context.common.request_bytes -= forward.bytes;
        if next == Next::Coordinate {
            self.coordinate_as_fallback(context, id);
        }
        let forward = self.forwards.get(id).expect("it is in flight");
        forward.shrink(context.common.limits.buffer_keep_bytes);
        self.forward_timers.clear(id.slot());
        self.forwards.release(id);
    }

    /// Like `after_forward`, for one of many forwards that continue in one event. The event may have assigned a dot for
    /// the key already. The next write must see that one, which is visible only from the next event on (rule S2).
    fn after_forward_of_many(&mut self, context: &mut EventContext<'_>, id: Handle, next: Next) {
        if next == Next::Coordinate
            && !mutated(Mutation::ReturnedPutsStampedAtOnce)
            && let Some(hash) = self.forwards.get(id).and_then(|forward| forward.hash_of_put())
        {
            self.queue.hold(hash);
        }
        self.after_forward(context, id, next);
    }

    /// Coordinates a forward locally, because no replica is left to ask.
    fn coordinate_as_fallback(&mut self, context: &mut EventContext<'_>, id: Handle) {
        // Moved out, because the new request goes into another slab.
        let forward = std::mem::take(self.forwards.get(id).expect("it is in flight"));
        if forward.is_put() {
            let command = forward.put_command();
            let partition = command.write.key.partition;
            let list = context.preference_list(partition, command.quorum.n);
            let node = context.common.node;
            let may_keep = list.owners.contains(&node) || list.fallbacks().any(|fallback| fallback == node);
            // A write that waited here would overwrite the same client's later write (rule S9).
            let may_wait = !forward.is_overtaken(context) || Copies::is_possible(context, partition, command.quorum);
            let key = &command.write.key;
            let write = &command.write.wanted;
            let refusal = if may_keep {
                context.own_refusal(key, write)
            } else {
                context.quorum_refusal(key, write, command.quorum)
            };
            if !may_wait {
                context.answer_failed((command.origin, partition), command.repetition.refusal(Failure::NoReplicas));
            } else if let Some(fullness) = refusal {
                context.answer_failed(
                    (command.origin, partition),
                    command.repetition.refusal(Failure::of_fullness(fullness)),
                );
            } else if may_keep && context.store.takes_writes() {
                self.coordinate_put(context, &command);
            } else {
                let failure = if may_keep { Failure::NotCoordinating } else { Failure::NoReplicas };
                context.answer_failed((command.origin, partition), command.repetition.refusal(failure));
            }
        } else {
            self.coordinate_get(context, &forward.get_command());
        }
        *self.forwards.get(id).expect("it is in flight") = forward;
    }
}

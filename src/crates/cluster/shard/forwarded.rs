//! Admits the commands that other nodes forward to this replica.
//!
//! Invariant: a forwarded write is executed at most once, and no command after its deadline (rule S8).

use annulus_object::{Clock, ContextView};

use super::{Parts, Shard};
use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind};
use crate::coordinator::compose::WriteRef;
use crate::coordinator::forward::dot_range::DotRange;
use crate::coordinator::get::GetCommand;
use crate::coordinator::large_reads::{self, ReadKind, Reader};
use crate::coordinator::put::{PutCommand, Repetition};
use crate::coordinator::requests::Requests;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::effect::Failure;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::{EventContext, Origin};
use crate::data_plane::message::{ForwardOutcome, ForwardPut, Header, Message, NotCarriedOut, Refusal, WriteOutcome};
use crate::replica::is_owner;

/// Upper bound on the timeout of a forwarded command, in milliseconds.
const FORWARD_MS_MAX: u64 = 600_000;

impl Shard {
    /// The large reads of other nodes: how many wait, and the bytes of those in flight.
    #[must_use]
    pub fn large_reads(&self) -> (usize, usize) {
        (self.common.large_reads.waiting(), self.common.large_reads.running_bytes())
    }

    /// Narrows the window of those reads, for objects of at least `large_bytes`.
    #[cfg(feature = "testing")]
    pub fn limit_large_reads(&mut self, window_bytes: usize, large_bytes: usize) {
        self.common.large_reads.window_bytes = window_bytes;
        self.common.large_reads.large_bytes = large_bytes;
    }
}

impl Parts {
    /// Handles a write forwarded by a node that takes this one for a replica.
    pub(super) fn on_forward_put(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        header: &Header,
        put: &ForwardPut<'_>,
    ) {
        let origin = origin(from, header);
        let partition = header.partition;
        let quorum = context.current_quorum(put.quorum);
        // A duplicate gets no second reply: the two replies might differ.
        if !self.once.is_new(header.session, put.number) && !mutated(Mutation::ForwardExecutedTwice) {
            context.common.counters.forwards_dropped += 1;
            return;
        }
        let Some(deadline_us) = self.deadline_us(context, (origin, partition), put.deadline_ms) else { return };
        let mut seen = std::mem::take(&mut self.context);
        if let Some(bytes) = put.context {
            seen = ContextView::check(bytes).expect("checked with the message").to_context();
        }
        let mut wanted = put.write;
        let dot_range = if put.context.is_none() { DotRange::detach(&mut wanted) } else { None };
        let write = WriteRef {
            key: Key { bytes: put.key, partition, hash: put.hash },
            wanted,
            context: put.context.map(|_| &seen),
            own: put.own_last,
            own_is_alone: put.own_is_alone,
        };
        let options = RequestOptions::default();
        let repetition = Repetition::Forbidden;
        let command = PutCommand { origin, write, quorum, options, deadline_us, repetition, dot_range };
        let bytes = put.key.len() + put.write.value_bytes();
        if put.is_claimed && put.context.is_some() {
            self.on_accept(context, origin, &command);
        } else if !self.requests.has_room(context, bytes) {
            context.answer_failed((origin, partition), Failure::Busy);
        } else if context.common.awaits_clocks || !Requests::is_put_coordinator(context, &command) {
            let is_owner = is_owner(context, partition);
            let why = if is_owner { NotCarriedOut::NotCoordinating } else { NotCarriedOut::NotOwner };
            context.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(why));
        } else {
            context.common.counters.forwarded += 1;
            if let Some(range) = dot_range {
                range.catch_up(context);
            }
            self.requests.coordinate_put(context, &command);
        }
        self.context = seen;
    }

    /// Notes that another node's accept is committed. It may not have arrived here.
    pub(super) fn on_committed(&mut self, context: &mut EventContext<'_>, sender: Origin, hash: u128, ballot: Clock) {
        context.common.acceptor.note_committed(hash, ballot);
        self.requests.on_remote_accept(context, sender, hash, ballot);
    }

    /// Handles a read or Paxos prepare forwarded by a node that takes this one for a replica.
    pub(super) fn on_forward_get(
        &mut self,
        context: &mut EventContext<'_>,
        mut command: GetCommand<'_>,
        from: NodeId,
        header: &Header,
        deadline_ms: u64,
        (claims, is_last_resort): (bool, bool),
    ) {
        let origin = command.origin;
        let partition = command.key.partition;
        let Some(deadline_us) = self.deadline_us(context, (origin, partition), deadline_ms) else { return };
        command.deadline_us = deadline_us;
        command.quorum = context.current_quorum(command.quorum);
        if claims {
            return self.requests.on_prepare(context, &command, is_last_resort, Some(header.fingerprint));
        }
        let GetCommand { own_last, quorum, .. } = command;
        let timeout_us = deadline_us - context.now.steady_us;
        let reader = Reader { from, header: *header, kind: ReadKind::Forwarded { own_last, quorum, timeout_us } };
        if large_reads::try_queue(context, reader, &command.key) {
            return self.begin_large_reads(context);
        }
        self.begin_read(context, &command);
    }

    pub(super) fn on_object_read(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        header: &Header,
        key: &Key<'_>,
    ) {
        let is_for_read = Handle::of_request(header.request).is_some_and(|id| id.kind == Kind::Get);
        if is_for_read && large_reads::try_queue(context, Reader { from, header: *header, kind: ReadKind::Fetch }, key)
        {
            return self.begin_large_reads(context);
        }
        self.replica.on_object_read(context, from, header, key);
    }

    pub(super) fn on_read_ended(&mut self, context: &mut EventContext<'_>, origin: Origin) {
        context.common.large_reads.on_ended(origin);
        self.begin_large_reads(context);
    }

    pub(super) fn begin_large_reads(&mut self, context: &mut EventContext<'_>) {
        while let Some(read) = large_reads::admit(context) {
            let reader = &read.reader;
            let key = read.key();
            match reader.kind {
                ReadKind::Fetch => self.replica.on_object_read(context, reader.from, &reader.header, &key),
                ReadKind::Forwarded { own_last, quorum, timeout_us } => {
                    let command = GetCommand {
                        origin: reader.origin(),
                        key,
                        own_last,
                        quorum: context.current_quorum(quorum),
                        options: RequestOptions::default(),
                        deadline_us: context.now.steady_us + timeout_us,
                        writes: 0,
                    };
                    self.begin_read(context, &command);
                }
            }
        }
    }

    fn begin_read(&mut self, context: &mut EventContext<'_>, command: &GetCommand<'_>) {
        let origin = command.origin;
        let partition = command.key.partition;
        if !self.requests.has_room(context, 0) {
            context.answer_failed((origin, partition), Failure::Busy);
        } else if !is_owner(context, partition) {
            context.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(NotCarriedOut::NotOwner));
        } else {
            context.common.counters.forwarded += 1;
            self.requests.coordinate_get(context, command);
        }
    }

    /// Converts a hybrid-clock deadline to this core's steady clock. If it has passed, replies `Expired` and returns
    /// `None`.
    fn deadline_us(
        &self,
        context: &mut EventContext<'_>,
        (origin, partition): (Origin, u16),
        deadline_ms: u64,
    ) -> Option<u64> {
        let now_ms = context.common.clock.read(context.now);
        if mutated(Mutation::ForwardIgnoresDeadline) {
            return Some(context.now.steady_us + FORWARD_MS_MAX * 1000);
        }
        if deadline_ms <= now_ms {
            context.common.counters.forwards_dropped += 1;
            context.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(NotCarriedOut::Expired));
            return None;
        }
        Some(context.now.steady_us + (deadline_ms - now_ms).min(FORWARD_MS_MAX) * 1000)
    }
}

/// Refuses a message for another core's partition: this node restarted with a different core count, and the sender does
/// not know yet. A write or forwarded command is refused at once; other requests time out and go to other nodes.
pub(super) fn refuse_foreign(context: &mut EventContext<'_>, from: NodeId, header: &Header, message: &Message<'_>) {
    context.common.counters.misdirected += 1;
    match message {
        Message::Write { .. } | Message::WriteIfRoom { .. } => {
            context.reply(from, header, &Message::WriteReply(WriteOutcome::Refused(Refusal::Busy)));
        }
        Message::ForwardPut(_) | Message::ForwardGet { .. } => {
            let outcome = ForwardOutcome::NotCarriedOut(NotCarriedOut::NotCoordinating);
            context.answer_forward(origin(from, header), header.partition, outcome);
        }
        _ => {}
    }
}

/// The core that has sent a request.
pub(super) fn origin(from: NodeId, header: &Header) -> Origin {
    Origin::Forward { from, session: header.session, request: header.request }
}

//! Admits the commands that other nodes forward to this replica.
//!
//! Invariant: a forwarded write is executed at most once, and no command after its deadline (rule S8).

use annulus_object::ContextView;

use super::{Parts, origin};
use crate::base::ids::{Fingerprint, NodeId};
use crate::base::mutation::{Mutation, mutated};
use crate::coordinator::compose::WriteRef;
use crate::coordinator::get::GetCommand;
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

impl Parts {
    /// Handles a write forwarded by a node that takes this one for a replica.
    pub(super) fn on_forward_put(
        &mut self,
        turn: &mut EventContext<'_>,
        from: NodeId,
        header: &Header,
        put: &ForwardPut<'_>,
    ) {
        let (origin, partition, quorum) = (origin(from, header), header.partition, turn.current_quorum(put.quorum));
        // A duplicate gets no second reply: the two replies might differ.
        if !self.once.is_new(header.session, put.number) && !mutated(Mutation::ForwardExecutedTwice) {
            turn.common.counters.forwards_dropped += 1;
            return;
        }
        let Some(deadline_us) = self.deadline_us(turn, (origin, partition), put.deadline_ms) else { return };
        let mut context = std::mem::take(&mut self.context);
        if let Some(bytes) = put.context {
            context = ContextView::check(bytes).expect("checked with the message").to_context();
        }
        let write = WriteRef {
            key: Key { bytes: put.key, partition, hash: put.hash },
            wanted: put.write,
            context: put.context.map(|_| &context),
            own: put.own_last,
            own_is_alone: put.own_is_alone,
        };
        let options = RequestOptions::default();
        let command = PutCommand { origin, write, quorum, options, deadline_us, repetition: Repetition::Forbidden };
        let bytes = put.key.len() + put.write.value_bytes();
        if put.is_claimed && put.context.is_some() {
            self.on_accept(turn, origin, &command);
        } else if !self.requests.has_room(turn, bytes) {
            turn.answer_failed((origin, partition), Failure::Busy);
        } else if !Requests::is_put_coordinator(turn, &command) {
            let is_owner = is_owner(turn, partition);
            let why = if is_owner { NotCarriedOut::NotCoordinating } else { NotCarriedOut::NotOwner };
            turn.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(why));
        } else {
            turn.common.counters.forwarded += 1;
            self.requests.coordinate_put(turn, &command);
        }
        self.context = context;
    }

    /// Handles a read or Paxos prepare forwarded by a node that takes this one for a replica.
    pub(super) fn on_forward_get(
        &mut self,
        turn: &mut EventContext<'_>,
        mut command: GetCommand<'_>,
        mark: Fingerprint,
        deadline_ms: u64,
        (claims, is_last_resort): (bool, bool),
    ) {
        let (origin, partition) = (command.origin, command.key.partition);
        let Some(deadline_us) = self.deadline_us(turn, (origin, partition), deadline_ms) else { return };
        (command.deadline_us, command.quorum) = (deadline_us, turn.current_quorum(command.quorum));
        if claims {
            return self.requests.on_prepare(turn, &command, is_last_resort, Some(mark));
        }
        if !self.requests.has_room(turn, 0) {
            turn.answer_failed((origin, partition), Failure::Busy);
        } else if !is_owner(turn, partition) {
            turn.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(NotCarriedOut::NotOwner));
        } else {
            turn.common.counters.forwarded += 1;
            self.requests.coordinate_get(turn, &command);
        }
    }

    /// Converts a hybrid-clock deadline to this core's steady clock. If it has passed, replies `Expired` and returns
    /// `None`.
    fn deadline_us(
        &self,
        turn: &mut EventContext<'_>,
        (origin, partition): (Origin, u16),
        deadline_ms: u64,
    ) -> Option<u64> {
        let now_ms = turn.common.clock.read(turn.now);
        if mutated(Mutation::ForwardIgnoresDeadline) {
            return Some(turn.now.steady_us + FORWARD_MS_MAX * 1000);
        }
        if deadline_ms <= now_ms {
            turn.common.counters.forwards_dropped += 1;
            turn.answer_forward(origin, partition, ForwardOutcome::NotCarriedOut(NotCarriedOut::Expired));
            return None;
        }
        Some(turn.now.steady_us + (deadline_ms - now_ms).min(FORWARD_MS_MAX) * 1000)
    }
}

/// Refuses a message for another core's partition: this node restarted with a different core count, and the sender does
/// not know yet. A write or forwarded command is refused at once; other requests time out and go to other nodes.
pub(super) fn refuse_foreign(turn: &mut EventContext<'_>, from: NodeId, header: &Header, message: &Message<'_>) {
    turn.common.counters.misdirected += 1;
    match message {
        Message::Write { .. } | Message::WriteIfRoom { .. } => {
            turn.reply(from, header, &Message::WriteReply(WriteOutcome::Refused(Refusal::Busy)));
        }
        Message::ForwardPut(_) | Message::ForwardGet { .. } => {
            let outcome = ForwardOutcome::NotCarriedOut(NotCarriedOut::NotCoordinating);
            turn.answer_forward(origin(from, header), header.partition, outcome);
        }
        _ => {}
    }
}

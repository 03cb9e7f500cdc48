//! The writes that a replica is storing for remote coordinators, and their acknowledgements.
//!
//! A request has the writes of one message: a batch, or a single write. It gets one reply when all of them have ended. No
//! reply says anything about another request, so a lost refusal never turns into an acknowledgement.
//!
//! Invariant: a write is acknowledged only once the store has reported it as stored (rule R1).

use annulus_object::Dot;

use crate::base::ids::{Fingerprint, NodeId, PartitionId, StoreToken};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::bugs;
use crate::data_plane::effect::Span;
use crate::data_plane::event::StoreFailure;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{
    BATCH_ENTRIES_MAX, BatchAck, BatchMessage, Exception, Header, Message, Refusal, WriteOutcome,
};
use crate::paxos::drain::Drain;

/// One write of a request.
#[derive(Debug, Clone, Copy)]
struct Entry {
    partition: PartitionId,
    /// The fingerprint of the coordinator's routes.
    mark: Fingerprint,
    /// The reply, provided that the store does not fail.
    outcome: WriteOutcome,
    /// It is a Paxos accept whose round may depend on this node.
    is_awaited_accept: bool,
}

/// The writes of one message.
#[derive(Debug, Default)]
pub(crate) struct WriteRequest {
    from: Option<NodeId>,
    asked: Header,
    is_batch: bool,
    entries: Vec<Entry>,
    /// The entries that the store has yet to report, one bit each.
    open: u64,
    /// `None` if the replica has too many requests, and so refuses all entries.
    id: Option<Handle>,
}

/// The requests whose writes are being stored.
pub(super) struct WriteRequests {
    all: Slab<WriteRequest>,
    /// The writes that the store has yet to report.
    open: usize,
    /// Scratch.
    exceptions: Vec<u8>,
}

impl WriteRequest {
    /// Adds a write that is not stored.
    pub(crate) fn refuse(&mut self, partition: PartitionId, mark: Fingerprint, refusal: Refusal) {
        self.entries.push(Entry { partition, mark, outcome: WriteOutcome::Refused(refusal), is_awaited_accept: false });
    }

    /// Adds a write that is about to be stored, and returns its token.
    #[inline]
    pub(super) fn store(
        &mut self,
        partition: PartitionId,
        mark: Fingerprint,
        (is_durable, beside): (bool, Option<Dot>),
        is_awaited_accept: bool,
    ) -> StoreToken {
        let number = self.entries.len();
        assert!(number < BATCH_ENTRIES_MAX, "each write of a request has a bit and a token of its own");
        let outcome = match beside {
            Some(newest) => WriteOutcome::StoredBeside { is_durable, newest },
            None => WriteOutcome::Stored { is_durable },
        };
        self.entries.push(Entry { partition, mark, outcome, is_awaited_accept });
        self.open |= 1 << number;
        self.id.expect("a request without a slot stores nothing").numbered_token(number as u8)
    }

    pub(super) fn from(&self) -> NodeId {
        self.from.expect("a request has a sender")
    }

    /// How many of its writes are being stored; `None` if it can store none.
    #[inline]
    pub(super) fn stores(&self) -> Option<usize> {
        self.id.map(|_| self.open.count_ones() as usize)
    }

    /// Replies with the outcomes of all entries. `exceptions` is scratch.
    fn reply(&self, context: &mut EventContext<'_>, exceptions: &mut Vec<u8>) {
        if !self.is_batch {
            return context.reply(self.from(), &self.asked, &Message::WriteReply(self.entries[0].outcome));
        }
        let message = self.encode_ack(context, exceptions);
        context.send(self.from(), self.asked.partition, &message);
    }

    fn encode_ack(&self, context: &mut EventContext<'_>, exceptions: &mut Vec<u8>) -> Span {
        let is_durable = self.entries.iter().any(|entry| entry.outcome == WriteOutcome::Stored { is_durable: true });
        exceptions.clear();
        for (number, entry) in (0..).zip(&self.entries) {
            let mark = context.routes.standing(entry.partition).mark;
            let has_other_routes = mark != entry.mark && !bugs::BATCH_HIDES_ROUTES.is_on();
            let is_unusual = entry.outcome != WriteOutcome::Stored { is_durable } && !bugs::BATCH_HIDES_OUTCOME.is_on();
            if has_other_routes || is_unusual {
                Exception { entry: number, mark, outcome: entry.outcome }.write(exceptions);
            }
        }
        let ack = BatchMessage::Ack(BatchAck::written(is_durable, self.entries.len(), exceptions));
        let header = context.header(self.asked.partition, self.asked.session, self.asked.request);
        context.encode_batch(&header, &ack, self.entries.iter().map(|entry| entry.partition))
    }
}

impl WriteRequests {
    pub(super) fn new(writes_max: usize) -> Self {
        Self { all: Slab::new(Kind::ReplicaWrite, writes_max), open: 0, exceptions: Vec::new() }
    }

    /// The number of writes that are being stored.
    pub(super) fn len(&self) -> usize {
        self.open
    }

    /// Whether an accept of a draining partition is not acknowledged yet.
    pub(super) fn has_accept(&self, drain: &Drain) -> bool {
        let mut entries = self.all.iter().flat_map(|request| &request.entries);
        entries.any(|entry| entry.is_awaited_accept && drain.includes(entry.partition))
    }

    /// Begins the request of a message. Its writes follow, and then [`WriteRequests::submit`].
    pub(super) fn begin(&mut self, from: NodeId, asked: &Header, is_batch: bool) -> WriteRequest {
        let id = self.all.reserve();
        let mut entries = id.map_or_else(Vec::new, |id| {
            let reused = self.all.get(id).expect("just allocated");
            std::mem::take(&mut reused.entries)
        });
        entries.clear();
        WriteRequest { from: Some(from), asked: *asked, is_batch, entries, open: 0, id }
    }

    /// Keeps a request until its writes have ended. If all were refused, it replies at once.
    pub(super) fn submit(&mut self, context: &mut EventContext<'_>, request: WriteRequest) {
        let stores = request.stores().unwrap_or(0);
        if stores == 0 || mutated(Mutation::ReplicaAcksBeforeDurable) {
            request.reply(context, &mut self.exceptions);
        }
        let Some(id) = request.id else { return };
        *self.all.get(id).expect("it has begun") = request;
        self.open += stores;
        if stores == 0 {
            self.all.release(id);
        }
    }

    /// Handles the store's result for a write, and replies after the last of its request.
    #[inline(always)]
    pub(super) fn on_stored(
        &mut self,
        context: &mut EventContext<'_>,
        (id, part): (Handle, u8),
        result: Result<(), StoreFailure>,
    ) {
        let Some(request) = self.all.get(id) else { return };
        let number = Handle::number_of(part);
        assert!(request.open >> number & 1 == 1, "the store reports a write once");
        request.open &= !(1 << number);
        self.open -= 1;
        if result.is_err() {
            request.entries[usize::from(number)].outcome = WriteOutcome::Refused(Refusal::Store);
        }
        if request.open == 0 {
            context.report_fullness(request.from(), request.asked.partition);
            request.reply(context, &mut self.exceptions);
            self.all.release(id);
        } else if bugs::BATCH_ACKED_AT_FIRST_WRITE.is_on() {
            request.reply(context, &mut self.exceptions);
        }
    }
}

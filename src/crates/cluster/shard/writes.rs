//! Dispatches the writes that other coordinators send, alone or in batches, and the acknowledgements of this core's batches.

use annulus_object::ObjectView;

use super::Parts;
use super::forwarded::origin;
use crate::base::feature::Feature;
use crate::base::ids::NodeId;
use crate::base::slab::Kind;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::Timing;
use crate::data_plane::message::{BatchAck, BatchMessage, EntryKind, Header, Refusal, WriteBatch, WriteOutcome};
use crate::replica::WriteMode;
use crate::replica::writes::WriteRequest;

impl Parts {
    /// Stores a write that has come alone.
    pub(super) fn on_write(
        &mut self,
        context: &mut EventContext<'_>,
        (from, header): (NodeId, &Header),
        mode: WriteMode,
        key: &Key<'_>,
        object: &[u8],
    ) {
        let mut request = self.replica.begin_writes(from, header, false);
        self.add_write(context, &mut request, (from, header), mode, key, object);
        self.replica.submit_writes(context, request);
    }

    /// An accept may end a round that its sender has forwarded here.
    #[inline]
    fn add_write(
        &mut self,
        context: &mut EventContext<'_>,
        request: &mut WriteRequest,
        (from, header): (NodeId, &Header),
        mode: WriteMode,
        key: &Key<'_>,
        object: &[u8],
    ) {
        self.replica.on_write(context, request, mode, key, object);
        if mode.is_claimed
            && mode.base.is_none()
            && let Some(accept) = ObjectView::checked_before(object).latest()
        {
            self.requests.on_remote_accept(context, origin(from, header), key.hash, accept.dot.clock);
        }
    }

    pub(super) fn on_batch_message(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        header: &Header,
        message: BatchMessage<'_>,
    ) {
        match message {
            BatchMessage::Writes(batch) => self.on_write_batch(context, from, header, batch),
            BatchMessage::Ack(ack) => self.on_batch_ack(context, from, header, ack),
        }
    }

    fn on_write_batch(&mut self, context: &mut EventContext<'_>, from: NodeId, header: &Header, batch: WriteBatch<'_>) {
        let is_admitted = context.routes.supports_with(from, Feature::FullnessReports);
        let mut request = self.replica.begin_writes(from, header, true);
        let mut knows_fullness = false;
        for entry in batch.entries() {
            context.common.peer_requests += 1;
            let partition = entry.key.partition;
            if context.store.partition_from(partition) != Some(partition) {
                // This node has restarted with another number of cores.
                context.common.counters.misdirected += 1;
                request.refuse(header.partition, entry.mark, Refusal::Busy);
                continue;
            }
            let mode = WriteMode {
                target: None,
                mark: entry.mark,
                is_claimed: entry.kind != EntryKind::Plain,
                base: if let EntryKind::Conditional(base) = entry.kind { Some(base) } else { None },
                is_early: batch.is_early,
                is_admitted,
            };
            if mode.base.is_some() && !knows_fullness {
                context.refresh_fullness();
                knows_fullness = true;
            }
            self.add_write(context, &mut request, (from, header), mode, &entry.key, entry.object);
        }
        self.replica.submit_writes(context, request);
    }

    fn on_batch_ack(&mut self, context: &mut EventContext<'_>, from: NodeId, header: &Header, ack: BatchAck<'_>) {
        let is_refusal = ack.outcomes().all(|(outcome, _)| matches!(outcome, WriteOutcome::Refused(_)));
        let Some(id) = self.note_reply(context, from, header, Timing::Write, is_refusal) else { return };
        if id.kind == Kind::WriteBatch {
            self.requests.on_batch_ack(context, id, from, ack);
        } else {
            context.common.counters.bad_messages += 1;
        }
    }
}

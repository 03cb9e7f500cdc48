//! Dispatches the messages of peers: their requests, and their replies to this core's requests.

use annulus_object::Clock;

use super::Parts;
use super::forwarded::{self, origin};
use crate::base::feature::Feature;
use crate::base::ids::{NodeId, PartitionId, RequestId};
use crate::base::limits::CLOCK_LAST;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind};
use crate::coordinator::get::GetCommand;
use crate::data_plane::cut_off::RequestOptions;
use crate::data_plane::event::Key;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::latency::Timing;
use crate::data_plane::message::{ForwardOutcome, Header, Message, MessageError, Unverified, WriteOutcome};
use crate::data_plane::versions::VersionsView;
use crate::gc::horizon::mark_of;
use crate::replica::WriteMode;

impl Parts {
    /// Dispatches a peer's message. Returns true if it releases a Paxos round.
    pub(super) fn on_message(&mut self, context: &mut EventContext<'_>, from: NodeId, bytes: &[u8]) -> bool {
        let (unverified, horizons) = Unverified::with_horizons(bytes);
        let bytes_max = context.common.limits.message_bytes_max;
        if unverified.is_batch() {
            if let Some((header, batch)) = self.receive(context, from, unverified.check_batch(bytes_max), horizons) {
                self.on_batch_message(context, from, &header, batch);
            }
            return false;
        }
        let Some((header, message)) = self.receive(context, from, unverified.check(bytes_max), horizons) else {
            return false;
        };
        let is_release = matches!(message, Message::Release { .. } | Message::Committed { .. } | Message::Lock { .. });
        let mark = header.fingerprint;
        let partition = header.partition;
        context.common.peer_requests += u64::from(message.is_read_or_write());
        let is_foreign = context.store.partition_from(partition) != Some(partition);
        match message {
            Message::BundleRead(digest_requests) => {
                self.replica.on_digest_read(context, from, &header, digest_requests)
            }
            Message::EvictionHorizons => {}
            Message::ReadEnded => self.on_read_ended(context, origin(from, &header)),
            Message::Fullness(fullness) => context.on_fullness(from, partition, fullness),
            _ if is_foreign => forwarded::refuse_foreign(context, from, &header, &message),
            Message::Write { target, hash, key, object, is_claimed, is_early, .. } => {
                let key = Key { bytes: key, partition, hash };
                let is_admitted = target.is_none() && context.routes.supports_with(from, Feature::FullnessReports);
                let mode = WriteMode { target, mark, is_claimed, base: None, is_early, is_admitted };
                self.on_write(context, (from, &header), mode, &key, object);
            }
            Message::WriteIfRoom { hash, key, object, is_accept, is_early } => {
                let mode =
                    WriteMode { target: None, mark, is_claimed: is_accept, base: None, is_early, is_admitted: false };
                self.on_write(context, (from, &header), mode, &Key { bytes: key, partition, hash }, object);
            }
            Message::Claim { ballot, hash, key } => {
                self.replica.on_prepare(context, from, &header, &Key { bytes: key, partition, hash }, ballot);
            }
            Message::Exchange(request) if request.is_request() => {
                self.exchanges.on_request(context, (from, &header), &request);
            }
            Message::Repair { hash, key, object } => {
                if header.request != RequestId::NONE {
                    count_exchanged_object(context, partition, from, key.len() + object.len());
                }
                self.replica.on_repair(context, &Key { bytes: key, partition, hash }, object);
            }
            Message::VersionRead { hash, key } => {
                self.replica.on_version_read(context, from, &header, &Key { bytes: key, partition, hash });
            }
            Message::ObjectRead { hash, key } => {
                self.on_object_read(context, from, &header, &Key { bytes: key, partition, hash });
            }
            Message::ForwardPut(put) => self.on_forward_put(context, from, &header, &put),
            Message::ForwardGet { hash, key, quorum, deadline_ms, own_last, claims, is_last_resort } => {
                let key = Key { bytes: key, partition, hash };
                let origin = origin(from, &header);
                let options = RequestOptions::default().with_if(RequestOptions::IS_LOCK, header.request.is_lock());
                let command = GetCommand { origin, key, own_last, quorum, options, deadline_us: 0, writes: 0 };
                self.on_forward_get(context, command, from, &header, deadline_ms, (claims, is_last_resort));
            }
            Message::Release { hash } => self.requests.on_release(context, origin(from, &header), hash),
            Message::Committed { hash, ballot } => self.on_committed(context, origin(from, &header), hash, ballot),
            Message::RenewLease { hash, transfer_us } => {
                self.requests.renew_lease(context, origin(from, &header), hash, transfer_us);
            }
            Message::LeaseExtended { hash, transfer_us } => {
                context.common.leases.on_reported(hash, context.now.steady_us + u64::from(transfer_us), from);
            }
            Message::Lock { hash, signal } => self.on_lock_signal(context, from, &header, hash, signal),
            // A hint watermark lifts the clock of the dots to the node's time, for good. The sender asks again.
            Message::LowRead if context.common.awaits_clocks => {}
            Message::LowRead => {
                let low = context.store.low();
                let keepers = mark_of(context.routes);
                context.reply(from, &header, &Message::LowReply { low, keepers });
            }
            Message::ClockRead => {
                let unix_ms = context.common.cluster_time.uncorrected(context.now).unix_ms.min(CLOCK_LAST.unix_ms());
                context.reply(from, &header, &Message::ClockReply { unix_ms });
            }
            Message::ClockReply { unix_ms } if header.session == context.common.session => {
                self.on_clock_reply(context, from, header.request, unix_ms);
            }
            reply => return self.on_reply(context, from, &header, &reply),
        }
        is_release
    }

    /// Drops a bad message. Of any other, notes what its header and its eviction horizons say about the sender.
    #[inline]
    fn receive<T>(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        checked: Result<(Header, T), MessageError>,
        horizons: impl Iterator<Item = (PartitionId, Clock)>,
    ) -> Option<(Header, T)> {
        let Some((header, message)) = checked.ok().filter(|(header, _)| context.routes.has(header.partition)) else {
            context.common.counters.bad_messages += 1;
            return None;
        };
        horizons.for_each(|(partition, horizon)| context.store.raise_eviction_horizon(partition, horizon));
        context.common.silent_acceptors.retain(|silent| *silent != from);
        if mutated(Mutation::RequestEndsSilence) {
            self.end_silence(context, from);
        }
        context.common.clock.observe(header.sent_ms, context.now);
        let is_same = header.fingerprint == context.routes.standing(header.partition).mark;
        context.common.counters.ring_differs += u64::from(!is_same);
        Some((header, message))
    }

    /// Notes that a peer has replied, and returns the request unless that was one of an earlier run.
    pub(super) fn note_reply(
        &mut self,
        context: &mut EventContext<'_>,
        from: NodeId,
        header: &Header,
        timing: Timing,
        is_refusal: bool,
    ) -> Option<Handle> {
        let id = Handle::of_request(header.request);
        let is_of_this_run = header.session == context.common.session || mutated(Mutation::StaleReplyAccepted);
        if id.is_none() || !is_of_this_run {
            context.common.counters.late_replies += 1;
            return None;
        }
        self.end_silence(context, from);
        context.common.silent.on_answer(from, header.request, context.now.steady_us);
        context.common.latencies.on_reply(from, header.request, timing, is_refusal, context.now.steady_us);
        id
    }

    /// Dispatches a reply to one of this core's requests. Returns true if it may release a Paxos round.
    fn on_reply(&mut self, context: &mut EventContext<'_>, from: NodeId, header: &Header, reply: &Message<'_>) -> bool {
        let timing = if matches!(reply, Message::WriteReply(_)) { Timing::Write } else { Timing::Read };
        let is_refusal = matches!(reply, Message::WriteReply(WriteOutcome::Refused(_)));
        let Some(id) = self.note_reply(context, from, header, timing, is_refusal) else { return false };
        let is_validation = self.requests.is_validating(id);
        match (id.kind, *reply) {
            (Kind::Put, Message::WriteReply(outcome)) => {
                self.requests.on_outcome(context, id, (from, header.fingerprint), outcome);
            }
            (Kind::Handover, Message::WriteReply(outcome)) => self.hints.on_outcome(context, id, from, outcome),
            (Kind::Put | Kind::Get | Kind::Claim, Message::VersionReply { is_owner, versions }) => {
                let versions = VersionsView::checked_before(versions);
                self.requests.on_versions(context, id, (from, header.fingerprint), (is_owner, versions));
            }
            (Kind::Get | Kind::Claim, Message::ObjectReply { is_owner, object }) => {
                self.requests.on_object(context, id, from, (is_owner, object));
            }
            (Kind::DigestBatch, Message::BundleReply(digest_replies)) => {
                self.requests.on_digest_reply(context, id, from, digest_replies)
            }
            (Kind::Claim, Message::Ahead { clock }) => self.requests.on_ahead(context, id, from, clock),
            (Kind::Exchange, Message::Exchange(answer)) => self.exchanges.on_answer(context, id, from, &answer),
            (Kind::CatchUp, Message::Exchange(answer)) => {
                let is_same = header.fingerprint == context.routes.standing(header.partition).mark;
                self.exchanges.on_catch_up_answer(context, id, (from, is_same), &answer);
            }
            (Kind::Floor, Message::LowReply { low, keepers }) => {
                self.horizons.on_hint_watermark(context, id, from, (low, keepers))
            }
            (Kind::Floor, Message::Exchange(answer)) => {
                let is_same = header.fingerprint == context.routes.standing(header.partition).mark;
                self.horizons.on_answer(context, id, (from, is_same), &answer);
            }
            (Kind::Claim, Message::ForwardReply(outcome)) => {
                self.requests.on_round_outcome(context, id, from, header.fingerprint, &outcome);
            }
            (Kind::Forward | Kind::Get, Message::ForwardReply(ForwardOutcome::Queued)) => {
                if !self.requests.on_queued(context, id, from) {
                    context.reply(from, header, &Message::ReadEnded);
                }
            }
            (Kind::Forward, Message::ForwardReply(outcome)) => {
                self.requests.on_forward_outcome(context, id, from, &outcome);
            }
            _ => context.common.counters.bad_messages += 1,
        }
        is_validation
    }
}

/// Counts an object that anti-entropy has brought.
fn count_exchanged_object(context: &mut EventContext<'_>, partition: u16, from: NodeId, bytes: usize) {
    context.common.counters.exchange_objects_received += 1;
    context.note_pair((partition, from), |fact| {
        fact.objects_received += 1;
        fact.bytes_received += bytes as u64;
    });
}

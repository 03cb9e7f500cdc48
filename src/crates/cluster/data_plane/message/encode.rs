//! Encodes messages.
//!
//! Bodies, between header and key:
//!
//! ```text
//! write           hash u128 │ target u64, 0 = the receiver │ remaining u64      rest: object; flags: accept, early
//! write if room   hash u128                                                     rest: object; flags: accept, early
//! fullness        nothing; detail: 0 room, 1 memory, 2 disk                     no rest
//! repair          hash u128                                                     rest: object
//! version read, object read   hash u128                                         no rest
//! write reply     newest dot 16, if it flags a conflict; flags: durable; detail: 0, or a refusal from 1 on
//! version reply   nothing; flags: owner                                         rest: versions
//! object reply    nothing; flags: owner, present                                rest: object
//! forward put     hash u128 │ number u64 │ expiry u64 │ deadline u64 │ own dot 16 │ quorum 6 │ zero u16
//!                 │ bytes of the context u32 │ value dot 16, if flagged         rest: context, value
//! forward get     hash u128 │ deadline u64 │ own dot 16 │ quorum 6 │ zero u16   no rest
//! forward reply   written: dot 16 │ newest dot 16, if in conflict;              rest: context or object
//!                 prepared: ballot 16; else nothing
//! clock read      nothing                                                       no rest
//! clock reply     wall clock u64                                                no rest
//! hint watermark read    nothing                                                no rest
//! hint watermark reply   clock u64 │ fingerprint of the hint holders u64        no rest
//! prepare         hash u128 │ ballot 16                                         no rest
//! ahead           clock u64                                                     no rest
//! release         hash u128                                                     no rest
//! committed       hash u128 │ clock u64                                         no rest
//! renew lease, lease extended   hash u128 │ transfer time u32                   no rest
//! lock            hash u128; detail: 0 validate, 1 blocked, 2 awaited           no rest
//! eviction horizons           nothing                                           no rest
//! digest read, digest reply   nothing                                           rest: see `digests.rs`
//! ```
//!
//! The bodies of anti-entropy messages are in `exchange.rs`, and those of batched writes in `batches.rs`.

use annulus_object::Dot;

use super::{
    FAILURES, FULLNESSES, ForwardOutcome, ForwardPut, HEADER_BYTES, Header, LOCK_SIGNALS, Message, NOT_CARRIED_OUT,
    REFUSALS, VERSION, WriteOutcome, flag, kind, outcome,
};
use crate::data_plane::effect::Reach;
use crate::data_plane::event::Quorum;

/// Where the key of a [`Message::Write`] begins; the object follows it.
pub(crate) const WRITE_KEY_AT: usize = HEADER_BYTES + 16 + 8 + 8;

impl Message<'_> {
    /// Appends the message.
    pub fn encode(&self, header: &Header, out: &mut Vec<u8>) {
        let (key, rest) = self.tail();
        out.reserve(HEADER_BYTES + 128 + key.len() + rest.len());
        let start = begin_message(header, self.head(), key.len(), out);
        self.body(out);
        out.extend_from_slice(key);
        if let Message::ForwardPut(put) = self {
            out.extend_from_slice(put.context.unwrap_or_default());
        }
        out.extend_from_slice(rest);
        end_message(start, out);
    }

    /// Kind, flags, detail.
    fn head(&self) -> (u8, u8, u8) {
        match self {
            Message::Write { is_claimed, is_early, .. } => {
                (kind::WRITE, if_set(*is_claimed, flag::IS_ACCEPT) | if_set(*is_early, flag::IS_EARLY), 0)
            }
            Message::WriteIfRoom { is_accept, is_early, .. } => {
                (kind::WRITE_IF_ROOM, if_set(*is_accept, flag::IS_ACCEPT) | if_set(*is_early, flag::IS_EARLY), 0)
            }
            Message::Fullness(fullness) => (kind::FULLNESS, 0, number(&FULLNESSES, fullness)),
            Message::Repair { .. } => (kind::REPAIR, 0, 0),
            Message::WriteReply(outcome) => {
                let (flags, detail) = write_outcome_head(*outcome);
                (kind::WRITE_REPLY, flags, detail)
            }
            Message::VersionRead { .. } => (kind::VERSION_READ, 0, 0),
            Message::VersionReply { is_owner, .. } => (kind::VERSION_REPLY, if_set(*is_owner, flag::IS_OWNER), 0),
            Message::BundleRead(_) => (kind::DIGEST_READ, 0, 0),
            Message::BundleReply(_) => (kind::DIGEST_REPLY, 0, 0),
            Message::ObjectRead { .. } => (kind::OBJECT_READ, 0, 0),
            Message::ObjectReply { is_owner, object } => {
                let present = if_set(object.is_some(), flag::IS_PRESENT);
                (kind::OBJECT_REPLY, if_set(*is_owner, flag::IS_OWNER) | present, 0)
            }
            Message::ForwardPut(put) => {
                let flags = if_set(put.write.value.is_some(), flag::HAS_VALUE)
                    | if_set(put.context.is_some(), flag::HAS_CONTEXT)
                    | if_set(put.own_last.is_some(), flag::HAS_OWN)
                    | if_set(put.own_is_alone, flag::OWN_IS_ALONE)
                    | if_set(put.write.value_dot.is_some(), flag::HAS_VALUE_DOT)
                    | if_set(put.is_claimed, flag::IS_PREPARE);
                (kind::FORWARD_PUT, flags, 0)
            }
            Message::ForwardGet { own_last, claims, is_last_resort, .. } => {
                let flags = if_set(own_last.is_some(), flag::HAS_OWN)
                    | if_set(*claims, flag::IS_PREPARE)
                    | if_set(*is_last_resort, flag::IS_LAST_RESORT);
                (kind::FORWARD_GET, flags, 0)
            }
            Message::ForwardReply(outcome) => {
                let (flags, detail) = outcome_head(outcome);
                (kind::FORWARD_REPLY, flags, detail)
            }
            Message::Exchange(message) => message.head(),
            Message::EvictionHorizons => (kind::EVICTION_HORIZONS, 0, 0),
            Message::ReadEnded => (kind::READ_ENDED, 0, 0),
            Message::ClockRead => (kind::CLOCK_READ, 0, 0),
            Message::ClockReply { .. } => (kind::CLOCK_REPLY, 0, 0),
            Message::LowRead => (kind::HINT_WATERMARK_READ, 0, 0),
            Message::LowReply { .. } => (kind::HINT_WATERMARK_REPLY, 0, 0),
            Message::Claim { .. } => (kind::PREPARE, 0, 0),
            Message::Ahead { .. } => (kind::AHEAD, 0, 0),
            Message::Lock { signal, .. } => (kind::LOCK, 0, number(&LOCK_SIGNALS, signal)),
            Message::Release { .. } => (kind::RELEASE, 0, 0),
            Message::Committed { .. } => (kind::COMMITTED, 0, 0),
            Message::RenewLease { .. } => (kind::RENEW_LEASE, 0, 0),
            Message::LeaseExtended { .. } => (kind::LEASE_EXTENDED, 0, 0),
        }
    }

    /// The key, and what follows it.
    fn tail(&self) -> (&[u8], &[u8]) {
        match self {
            Message::Write { key, object, .. }
            | Message::WriteIfRoom { key, object, .. }
            | Message::Repair { key, object, .. } => (key, object),
            Message::VersionRead { key, .. }
            | Message::ObjectRead { key, .. }
            | Message::ForwardGet { key, .. }
            | Message::Claim { key, .. } => (key, &[]),
            Message::WriteReply(_)
            | Message::Fullness(_)
            | Message::EvictionHorizons
            | Message::ReadEnded
            | Message::ClockRead
            | Message::ClockReply { .. }
            | Message::LowRead
            | Message::LowReply { .. }
            | Message::Ahead { .. }
            | Message::Committed { .. }
            | Message::RenewLease { .. }
            | Message::LeaseExtended { .. }
            | Message::Lock { .. }
            | Message::Release { .. } => (&[], &[]),
            Message::VersionReply { versions, .. } => (&[], versions),
            Message::BundleRead(digest_requests) => (&[], digest_requests.0),
            Message::BundleReply(digest_replies) => (&[], digest_replies.0),
            Message::ObjectReply { object, .. } => (&[], object.unwrap_or_default()),
            Message::ForwardPut(put) => (put.key, put.write.value.unwrap_or_default()),
            Message::ForwardReply(
                ForwardOutcome::Written { context, .. } | ForwardOutcome::WrittenBeside { context, .. },
            ) => (&[], context),
            Message::ForwardReply(
                ForwardOutcome::Found { object, .. }
                | ForwardOutcome::Prepared { object, .. }
                | ForwardOutcome::Object(object),
            ) => (&[], object),
            Message::ForwardReply(_) => (&[], &[]),
            Message::Exchange(message) => (&[], message.rest()),
        }
    }

    fn body(&self, out: &mut Vec<u8>) {
        match self {
            Message::Write { target, hash, remaining_us, .. } => {
                out.extend_from_slice(&hash.to_le_bytes());
                out.extend_from_slice(&target.map_or(0, |target| target.raw()).to_le_bytes());
                out.extend_from_slice(&remaining_us.to_le_bytes());
            }
            Message::WriteIfRoom { hash, .. }
            | Message::Repair { hash, .. }
            | Message::VersionRead { hash, .. }
            | Message::ObjectRead { hash, .. } => {
                out.extend_from_slice(&hash.to_le_bytes());
            }
            Message::ForwardPut(put) => put.body(out),
            Message::ForwardGet { hash, quorum, deadline_ms, own_last, .. } => {
                out.extend_from_slice(&hash.to_le_bytes());
                out.extend_from_slice(&deadline_ms.to_le_bytes());
                put_dot(*own_last, out);
                put_quorum(*quorum, out);
            }
            Message::ForwardReply(
                ForwardOutcome::Written { dot, .. } | ForwardOutcome::Prepared { ballot: dot, .. },
            ) => put_dot(Some(*dot), out),
            Message::ForwardReply(ForwardOutcome::WrittenBeside { dot, newest, .. }) => {
                put_dot(Some(*dot), out);
                put_dot(Some(*newest), out);
            }
            Message::WriteReply(WriteOutcome::StoredBeside { newest, .. }) => put_dot(Some(*newest), out),
            Message::Exchange(message) => message.body(out),
            Message::Claim { ballot, hash, .. } => {
                out.extend_from_slice(&hash.to_le_bytes());
                put_dot(Some(*ballot), out);
            }
            Message::Ahead { clock } => out.extend_from_slice(&clock.raw().to_le_bytes()),
            Message::Committed { hash, ballot } => {
                out.extend_from_slice(&hash.to_le_bytes());
                out.extend_from_slice(&ballot.raw().to_le_bytes());
            }
            Message::Release { hash } | Message::Lock { hash, .. } => out.extend_from_slice(&hash.to_le_bytes()),
            Message::RenewLease { hash, transfer_us } | Message::LeaseExtended { hash, transfer_us } => {
                out.extend_from_slice(&hash.to_le_bytes());
                out.extend_from_slice(&transfer_us.to_le_bytes());
            }
            Message::ClockReply { unix_ms } => out.extend_from_slice(&unix_ms.to_le_bytes()),
            Message::LowReply { low, keepers } => {
                out.extend_from_slice(&low.raw().to_le_bytes());
                out.extend_from_slice(&keepers.to_le_bytes());
            }
            Message::WriteReply(_)
            | Message::Fullness(_)
            | Message::EvictionHorizons
            | Message::ReadEnded
            | Message::ClockRead
            | Message::LowRead
            | Message::VersionReply { .. }
            | Message::BundleRead(_)
            | Message::BundleReply(_)
            | Message::ObjectReply { .. }
            | Message::ForwardReply(_) => {}
        }
    }
}

impl ForwardPut<'_> {
    fn body(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.hash.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.write.expires_at_ms.to_le_bytes());
        out.extend_from_slice(&self.deadline_ms.to_le_bytes());
        put_dot(self.own_last, out);
        put_quorum(self.quorum, out);
        let context = self.context.map_or(0, <[u8]>::len);
        out.extend_from_slice(&u32::try_from(context).expect("a context is small").to_le_bytes());
        if self.write.value_dot.is_some() {
            put_dot(self.write.value_dot, out);
        }
    }
}

/// Appends a header with this kind, flags and detail. Returns its position, for [`end_message`].
#[inline]
pub(super) fn begin_message(
    header: &Header,
    (kind, flags, detail): (u8, u8, u8),
    key_bytes: usize,
    out: &mut Vec<u8>,
) -> usize {
    let start = out.len();
    let key_bytes = u16::try_from(key_bytes).expect("a key has at most 65535 bytes");
    let mut head = [0; HEADER_BYTES];
    head[..2].copy_from_slice(&[VERSION, kind]);
    head[2..4].copy_from_slice(&header.partition.to_le_bytes());
    let words = [header.session.0, header.request.0, header.fingerprint.0, header.sent_ms];
    head[8..40].copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    head[40..42].copy_from_slice(&key_bytes.to_le_bytes());
    head[42..].copy_from_slice(&[flags, detail]);
    out.extend_from_slice(&head);
    start
}

/// Writes the length into the header of the last message.
#[inline]
pub(super) fn end_message(start: usize, out: &mut [u8]) {
    let bytes = u32::try_from(out.len() - start).expect("a message is below 4 GiB");
    out[start + 4..start + 8].copy_from_slice(&bytes.to_le_bytes());
}

/// The flags and the detail of a write's reply.
pub(super) fn write_outcome_head(outcome: WriteOutcome) -> (u8, u8) {
    match outcome {
        WriteOutcome::Stored { is_durable } => (if_set(is_durable, flag::IS_DURABLE), 0),
        WriteOutcome::StoredBeside { is_durable, .. } => (if_set(is_durable, flag::IS_DURABLE) | flag::HAS_CONFLICT, 0),
        WriteOutcome::Refused(refusal) => (0, number(&REFUSALS, &refusal) + 1),
    }
}

fn outcome_head(reply: &ForwardOutcome<'_>) -> (u8, u8) {
    match reply {
        ForwardOutcome::Written { is_alone, .. } => (if_set(*is_alone, flag::IS_ALONE), outcome::WRITTEN),
        ForwardOutcome::WrittenBeside { .. } => (0, outcome::WRITTEN_BESIDE),
        ForwardOutcome::Found { reach, .. } => (reach_flag(*reach), outcome::FOUND),
        ForwardOutcome::Prepared { reach, .. } => (reach_flag(*reach), outcome::PREPARED),
        ForwardOutcome::Full(fullness) => (number(&FULLNESSES, &Some(*fullness)), outcome::FULL),
        ForwardOutcome::Object(_) => (0, outcome::OBJECT),
        ForwardOutcome::Queued => (0, outcome::QUEUED),
        ForwardOutcome::Failed(failure) => (0, outcome::FAILED + number(&FAILURES, failure)),
        ForwardOutcome::NotCarriedOut(why) => (0, outcome::NOT + number(&NOT_CARRIED_OUT, why)),
    }
}

fn reach_flag(reach: Reach) -> u8 {
    match reach {
        Reach::Owners => 0,
        Reach::Nodes => flag::REACH_NODES,
        Reach::Fewer => flag::REACH_FEWER,
    }
}

pub(super) fn if_set(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

fn number<T: PartialEq>(all: &[T], one: &T) -> u8 {
    all.iter().position(|other| other == one).expect("all are numbered") as u8
}

pub(super) fn put_dot(dot: Option<Dot>, out: &mut Vec<u8>) {
    let (clock, actor) = dot.map_or((0, 0), |dot| (dot.clock.raw(), dot.actor.raw()));
    out.extend_from_slice([clock, actor].map(u64::to_le_bytes).as_flattened());
}

fn put_quorum(quorum: Quorum, out: &mut Vec<u8>) {
    out.extend_from_slice(&[quorum.n, quorum.r, quorum.w, quorum.pr, quorum.pw, quorum.dw, 0, 0]);
}

//! Decodes and validates untrusted bytes as a message.

use annulus_base::bytes::Reader;
use annulus_object::{Actor, Clock, ContextView, Dot, ObjectView, Write};

use super::{
    DigestReplies, DigestRequests, ExchangeMessage, FAILURES, FULLNESSES, ForwardOutcome, ForwardPut, HEADER_BYTES,
    Header, LOCK_SIGNALS, Message, MessageError, NOT_CARRIED_OUT, REFUSALS, VERSION, WriteOutcome, digests, flag, kind,
    outcome,
};
use crate::base::ids::{Fingerprint, NodeId, RequestId, Session};
use crate::base::limits::CLOCK_LAST;
use crate::data_plane::effect::Reach;
use crate::data_plane::event::Quorum;
use crate::data_plane::versions::VersionsView;

/// Bytes as they came from a peer.
#[derive(Debug, Clone, Copy)]
pub struct Unverified<'a> {
    pub(super) bytes: &'a [u8],
}

/// The input from which each kind of message is decoded.
pub(super) struct Parts<'a> {
    pub(super) flags: u8,
    pub(super) detail: u8,
    pub(super) key_bytes: usize,
    /// Reads the body, then the key, then the rest.
    pub(super) reader: Reader<'a>,
}

impl<'a> Unverified<'a> {
    /// Wraps the bytes without examining them.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// The partition and key hash of a message that seems to need the store. Unchecked: only for prefetching.
    #[must_use]
    pub fn likely_key(self) -> Option<(u16, u128)> {
        let (header, body) = self.bytes.split_first_chunk::<HEADER_BYTES>()?;
        let needs_store = matches!(
            header[1],
            kind::WRITE | kind::VERSION_READ | kind::PREPARE | kind::FORWARD_PUT | kind::FORWARD_GET
        );
        if !needs_store {
            return None;
        }
        let hash = body.first_chunk()?;
        Some((u16::from_le_bytes([header[2], header[3]]), u128::from_le_bytes(*hash)))
    }

    /// The partitions and key hashes of a message that seems to be a batched digest read. Only for prefetching.
    #[must_use]
    pub fn likely_bundle(self) -> Option<impl Iterator<Item = (u16, u128)> + Clone> {
        let (header, body) = self.bytes.split_first_chunk::<HEADER_BYTES>()?;
        (header[1] == kind::DIGEST_READ).then(|| digests::likely_keys(body))
    }

    /// Whether a message seems to need only its key's versions. Like [`Unverified::likely_key`], only for prefetching.
    #[must_use]
    pub fn likely_asks_for_versions(self) -> bool {
        matches!(self.bytes.get(1), Some(&(kind::VERSION_READ | kind::PREPARE)))
    }

    /// Whether a message seems to need its key's stored value; a write replaces that unread. Only for prefetching.
    #[must_use]
    pub fn likely_reads_value(self) -> bool {
        self.bytes.get(1) == Some(&kind::FORWARD_GET)
    }

    /// Whether a message seems to be a Paxos prepare or accept. Only for prefetching.
    #[must_use]
    pub fn likely_paxos(self) -> bool {
        match *self.bytes {
            [_, kind::PREPARE, ..] => true,
            [_, kind::WRITE, ..] => self.bytes.get(HEADER_BYTES - 2).is_some_and(|flags| flags & flag::IS_ACCEPT != 0),
            _ => false,
        }
    }

    /// Decodes the bytes as exactly one valid message of at most `bytes_max` bytes. Does not allocate.
    #[inline]
    pub fn check(self, bytes_max: usize) -> Result<(Header, Message<'a>), MessageError> {
        let (header, kind, mut parts) = self.check_header(bytes_max)?;
        let message = parts.message(kind)?;
        parts.finish()?;
        Ok((header, message))
    }

    /// The header and the kind of a message, and the input for the rest.
    #[inline]
    pub(super) fn check_header(self, bytes_max: usize) -> Result<(Header, u8, Parts<'a>), MessageError> {
        let mut reader = Reader::new(self.bytes);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(MessageError::Version(version));
        }
        let kind = reader.u8()?;
        let partition = reader.u16()?;
        if reader.u32()? as usize != self.bytes.len() || self.bytes.len() > bytes_max {
            return Err(MessageError::Length);
        }
        let header = Header {
            partition,
            session: Session(reader.u64()?),
            request: RequestId(reader.u64()?),
            fingerprint: Fingerprint(reader.u64()?),
            sent_ms: reader.u64()?,
        };
        if header.sent_ms > CLOCK_LAST.unix_ms() {
            return Err(MessageError::Clock);
        }
        let key_bytes = usize::from(reader.u16()?);
        let flags = reader.u8()?;
        let detail = reader.u8()?;
        assert!(reader.rest().len() + HEADER_BYTES == self.bytes.len(), "the header is as long as it is drawn");
        Ok((header, kind, Parts { flags, detail, key_bytes, reader }))
    }
}

impl<'a> Parts<'a> {
    /// Unused fields must be zero or empty, so that equal messages have equal bytes.
    #[inline]
    pub(super) fn finish(self) -> Result<(), MessageError> {
        if self.flags != 0 || self.detail != 0 || self.key_bytes != 0 {
            return Err(MessageError::Field);
        }
        if self.reader.rest().is_empty() { Ok(()) } else { Err(MessageError::Length) }
    }

    #[inline]
    fn message(&mut self, kind: u8) -> Result<Message<'a>, MessageError> {
        match kind {
            kind::WRITE => self.write(),
            kind::REPAIR => {
                let hash = self.reader.u128()?;
                Ok(Message::Repair { hash, key: self.key()?, object: self.object()? })
            }
            kind::WRITE_IF_ROOM => self.write_if_room(),
            kind::FULLNESS => numbered(&FULLNESSES, std::mem::take(&mut self.detail)).map(Message::Fullness),
            kind::WRITE_REPLY => self.write_outcome().map(Message::WriteReply),
            kind::VERSION_READ => Ok(Message::VersionRead { hash: self.reader.u128()?, key: self.key()? }),
            kind::OBJECT_READ => Ok(Message::ObjectRead { hash: self.reader.u128()?, key: self.key()? }),
            kind::VERSION_REPLY => {
                let is_owner = self.flag(flag::IS_OWNER);
                let view = VersionsView::check(self.reader.take_rest())?;
                check_clock(view.context().highest())?;
                Ok(Message::VersionReply { is_owner, versions: view.bytes() })
            }
            kind::DIGEST_READ => DigestRequests::check(self.reader.take_rest()).map(Message::BundleRead),
            kind::DIGEST_REPLY => DigestReplies::check(self.reader.take_rest()).map(Message::BundleReply),
            kind::OBJECT_REPLY => {
                let is_owner = self.flag(flag::IS_OWNER);
                let is_present = self.flag(flag::IS_PRESENT);
                let has_object = is_present && !self.reader.rest().is_empty();
                let object = if has_object { self.object()? } else { &[] };
                Ok(Message::ObjectReply { is_owner, object: is_present.then_some(object) })
            }
            kind::FORWARD_PUT => self.forward_put(),
            kind::FORWARD_GET => self.forward_get(),
            kind::FORWARD_REPLY => self.forward_reply(),
            kind::EVICTION_HORIZONS => Ok(Message::EvictionHorizons),
            kind::READ_ENDED => Ok(Message::ReadEnded),
            kind::CLOCK_READ => Ok(Message::ClockRead),
            kind::CLOCK_REPLY => match self.reader.u64()? {
                unix_ms if unix_ms <= CLOCK_LAST.unix_ms() => Ok(Message::ClockReply { unix_ms }),
                _ => Err(MessageError::Clock),
            },
            kind::HINT_WATERMARK_READ => Ok(Message::LowRead),
            kind::HINT_WATERMARK_REPLY => Ok(Message::LowReply { low: self.clock()?, keepers: self.reader.u64()? }),
            kind::PREPARE => {
                let hash = self.reader.u128()?;
                let ballot = read_dot(&mut self.reader)?.ok_or(MessageError::Field)?;
                Ok(Message::Claim { ballot, hash, key: self.key()? })
            }
            kind::LOCK => {
                let signal = numbered(&LOCK_SIGNALS, std::mem::take(&mut self.detail))?;
                Ok(Message::Lock { hash: self.reader.u128()?, signal })
            }
            kind::RELEASE => Ok(Message::Release { hash: self.reader.u128()? }),
            kind::RENEW_LEASE => Ok(Message::RenewLease { hash: self.reader.u128()?, transfer_us: self.reader.u32()? }),
            kind::LEASE_EXTENDED => {
                Ok(Message::LeaseExtended { hash: self.reader.u128()?, transfer_us: self.reader.u32()? })
            }
            kind::AHEAD => Ok(Message::Ahead { clock: self.clock()? }),
            kind::COMMITTED => Ok(Message::Committed { hash: self.reader.u128()?, ballot: self.clock()? }),
            kind => {
                let head = (std::mem::take(&mut self.flags), std::mem::take(&mut self.detail));
                let message = ExchangeMessage::decode(kind, head, self.reader.take_rest());
                message.ok_or(MessageError::Kind(kind))?.map(Message::Exchange)
            }
        }
    }

    fn write(&mut self) -> Result<Message<'a>, MessageError> {
        let hash = self.reader.u128()?;
        let target = self.reader.u64()?;
        let remaining_us = self.reader.u64()?;
        let target = match target {
            0 => None,
            number => Some(NodeId::checked(number).ok_or(MessageError::Field)?),
        };
        let is_claimed = self.flag(flag::IS_ACCEPT);
        if is_claimed && target.is_some() {
            return Err(MessageError::Field);
        }
        let key = self.key()?;
        let object = self.object()?;
        Ok(Message::Write { target, hash, remaining_us, key, object, is_claimed, is_early: self.flag(flag::IS_EARLY) })
    }

    fn write_if_room(&mut self) -> Result<Message<'a>, MessageError> {
        let is_accept = self.flag(flag::IS_ACCEPT);
        let is_early = self.flag(flag::IS_EARLY);
        let hash = self.reader.u128()?;
        Ok(Message::WriteIfRoom { hash, key: self.key()?, object: self.object()?, is_accept, is_early })
    }

    pub(super) fn write_outcome(&mut self) -> Result<WriteOutcome, MessageError> {
        let is_durable = self.flag(flag::IS_DURABLE);
        let outcome = match std::mem::take(&mut self.detail) {
            0 if self.flag(flag::HAS_CONFLICT) => WriteOutcome::StoredBeside {
                is_durable,
                newest: read_dot(&mut self.reader)?.ok_or(MessageError::Field)?,
            },
            0 => WriteOutcome::Stored { is_durable },
            _ if is_durable => return Err(MessageError::Field),
            detail => WriteOutcome::Refused(numbered(&REFUSALS, detail - 1)?),
        };
        Ok(outcome)
    }

    fn forward_put(&mut self) -> Result<Message<'a>, MessageError> {
        let hash = self.reader.u128()?;
        let number = self.reader.u64()?;
        let expires_at_ms = self.reader.u64()?;
        let deadline_ms = self.reader.u64()?;
        let own_last = self.own()?;
        let own_is_alone = self.flag(flag::OWN_IS_ALONE);
        let quorum = self.quorum()?;
        let context_bytes = self.reader.u32()? as usize;
        let value_dot = if self.flag(flag::HAS_VALUE_DOT) {
            Some(read_dot(&mut self.reader)?.ok_or(MessageError::Field)?)
        } else {
            None
        };
        let is_claimed = self.flag(flag::IS_PREPARE);
        let key = self.key()?;
        let context = self.reader.take(context_bytes)?;
        let context = if self.flag(flag::HAS_CONTEXT) {
            check_clock(ContextView::check(context)?.highest())?;
            Some(context)
        } else if context.is_empty() {
            None
        } else {
            return Err(MessageError::Field);
        };
        let value = self.flag(flag::HAS_VALUE).then(|| self.reader.take_rest());
        Ok(Message::ForwardPut(ForwardPut {
            number,
            hash,
            key,
            write: Write { value, expires_at_ms, value_dot },
            context,
            own_last,
            own_is_alone,
            quorum,
            deadline_ms,
            is_claimed,
        }))
    }

    fn forward_get(&mut self) -> Result<Message<'a>, MessageError> {
        let hash = self.reader.u128()?;
        let deadline_ms = self.reader.u64()?;
        let own_last = self.own()?;
        let quorum = self.quorum()?;
        let claims = self.flag(flag::IS_PREPARE);
        let is_last_resort = self.flag(flag::IS_LAST_RESORT);
        Ok(Message::ForwardGet { hash, key: self.key()?, quorum, deadline_ms, own_last, claims, is_last_resort })
    }

    fn forward_reply(&mut self) -> Result<Message<'a>, MessageError> {
        let reply = match std::mem::take(&mut self.detail) {
            outcome::WRITTEN => {
                let dot = read_dot(&mut self.reader)?.ok_or(MessageError::Field)?;
                let is_alone = self.flag(flag::IS_ALONE);
                let context = ContextView::check(self.reader.take_rest())?;
                check_clock(context.highest())?;
                ForwardOutcome::Written { dot, is_alone, context: context.bytes() }
            }
            outcome::WRITTEN_BESIDE => {
                let dot = read_dot(&mut self.reader)?.ok_or(MessageError::Field)?;
                let newest = read_dot(&mut self.reader)?.ok_or(MessageError::Field)?;
                let context = ContextView::check(self.reader.take_rest())?;
                check_clock(context.highest())?;
                ForwardOutcome::WrittenBeside { dot, context: context.bytes(), newest }
            }
            outcome::FOUND => ForwardOutcome::Found { reach: self.reach()?, object: self.object_if_any()? },
            outcome::PREPARED => {
                let ballot = read_dot(&mut self.reader)?.ok_or(MessageError::Field)?;
                ForwardOutcome::Prepared { ballot, reach: self.reach()?, object: self.object_if_any()? }
            }
            outcome::FULL => ForwardOutcome::Full(
                numbered(&FULLNESSES, std::mem::take(&mut self.flags))?.ok_or(MessageError::Field)?,
            ),
            outcome::OBJECT => ForwardOutcome::Object(self.object()?),
            outcome::QUEUED => ForwardOutcome::Queued,
            detail @ outcome::FAILED..outcome::NOT => {
                ForwardOutcome::Failed(numbered(&FAILURES, detail - outcome::FAILED)?)
            }
            detail @ outcome::NOT.. => {
                ForwardOutcome::NotCarriedOut(numbered(&NOT_CARRIED_OUT, detail - outcome::NOT)?)
            }
            _ => return Err(MessageError::Field),
        };
        Ok(Message::ForwardReply(reply))
    }

    /// Returns whether a flag is set, and clears it.
    pub(super) fn flag(&mut self, flag: u8) -> bool {
        let is_set = self.flags & flag != 0;
        self.flags &= !flag;
        is_set
    }

    fn key(&mut self) -> Result<&'a [u8], MessageError> {
        Ok(self.reader.take(std::mem::take(&mut self.key_bytes))?)
    }

    fn object(&mut self) -> Result<&'a [u8], MessageError> {
        let object = ObjectView::check(self.reader.take_rest())?;
        check_clock(object.context().highest())?;
        Ok(object.bytes())
    }

    fn object_if_any(&mut self) -> Result<&'a [u8], MessageError> {
        if self.reader.rest().is_empty() { Ok(&[]) } else { self.object() }
    }

    fn clock(&mut self) -> Result<Clock, MessageError> {
        let clock = Clock::from_raw(self.reader.u64()?).ok_or(MessageError::Clock)?;
        check_clock(clock).map(|()| clock)
    }

    fn reach(&mut self) -> Result<Reach, MessageError> {
        match (self.flag(flag::REACH_NODES), self.flag(flag::REACH_FEWER)) {
            (false, false) => Ok(Reach::Owners),
            (true, false) => Ok(Reach::Nodes),
            (false, true) => Ok(Reach::Fewer),
            (true, true) => Err(MessageError::Field),
        }
    }

    fn own(&mut self) -> Result<Option<Dot>, MessageError> {
        let dot = read_dot(&mut self.reader)?;
        if self.flag(flag::HAS_OWN) == dot.is_some() { Ok(dot) } else { Err(MessageError::Field) }
    }

    fn quorum(&mut self) -> Result<Quorum, MessageError> {
        match *self.reader.take(8)? {
            [n, r, w, pr, pw, dw, 0, 0] => Ok(Quorum { n, r, w, pr, pw, dw }),
            _ => Err(MessageError::Field),
        }
    }
}

/// Rejects a clock so high that no dot could be assigned above it.
pub(super) fn check_clock(clock: Clock) -> Result<(), MessageError> {
    if clock <= CLOCK_LAST { Ok(()) } else { Err(MessageError::Clock) }
}

fn numbered<T: Copy>(all: &[T], number: u8) -> Result<T, MessageError> {
    all.get(usize::from(number)).copied().ok_or(MessageError::Field)
}

/// A dot; two zeros are none.
pub(super) fn read_dot(reader: &mut Reader<'_>) -> Result<Option<Dot>, MessageError> {
    let clock = Clock::from_raw(reader.u64()?).ok_or(MessageError::Clock)?;
    let actor = Actor::from_raw(reader.u64()?);
    check_clock(clock)?;
    match (clock, actor.raw()) {
        (Clock::ZERO, 0) => Ok(None),
        (Clock::ZERO, _) => Err(MessageError::Field),
        _ => Ok(Some(Dot::new(clock, actor))),
    }
}

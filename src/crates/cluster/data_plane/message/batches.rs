//! The wire format of batched writes: many copies in one message, and one acknowledgement for all. Since version 11.
//!
//! ```text
//! write batch       detail: the number of entries; flags: early
//!   entry           hash u128 │ fingerprint u64 │ object length u32 │ key length u16 │ partition u16 │ kind u8
//!                   │ base dot 16, of a conditional accept; zeros for none │ key │ object
//!   its kind        0: a plain write; 1: an accept; 2: a conditional accept
//! acknowledgement   detail: the number of entries; flags: durable
//!   exception       entry u8 │ fingerprint u64 │ flags u8 │ detail u8 │ newest dot 16, if it flags a conflict
//! ```
//!
//! An entry stands for a [`Message::Write`] to a replica, and an exception for its [`Message::WriteReply`], with the same
//! flags and detail. An entry without an exception is stored, under the fingerprint that it came with. The header of
//! both messages has the partition and the fingerprint of the first entry.
//!
//! Invariant: a checked batch has between one and [`BATCH_ENTRIES_MAX`] entries, and its exceptions ascend.

use annulus_base::bytes::Reader;
use annulus_object::ObjectView;

use super::decode::{Parts, check_clock, read_dot};
use super::encode::{begin_message, end_message, if_set, put_dot, write_outcome_head};
use super::{HEADER_BYTES, Header, Message, MessageError, Unverified, WriteOutcome, flag, kind};
use crate::base::ids::{Fingerprint, PartitionId, RequestId};
use crate::data_plane::event::Key;
use crate::paxos::conditional::Base;

/// The most writes in a batch. More would save little, and make the replica's event-loop iteration too long.
pub(crate) const BATCH_ENTRIES_MAX: usize = 64;
const ENTRY_HEAD_BYTES: usize = 16 + 8 + 4 + 2 + 2 + 1;
const DOT_BYTES: usize = 16;
/// [`Unverified::check_each`] puts an entry's number into these bits of the request id, which no batch uses.
const ENTRY_NUMBER_SHIFT: u32 = 52;

/// One copy for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchEntry<'a> {
    pub(crate) key: Key<'a>,
    /// The fingerprint of the coordinator's routes for the key's partition.
    pub(crate) mark: Fingerprint,
    pub(crate) kind: EntryKind,
    pub(crate) object: &'a [u8],
}

/// The condition on which a replica stores a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryKind {
    /// None.
    Plain,
    /// It has promised no higher ballot.
    Accept,
    /// It has only this version: see `paxos::conditional`.
    Conditional(Base),
}

/// The copies that one core sends to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteBatch<'a> {
    /// The replica may acknowledge them before their commit.
    pub(crate) is_early: bool,
    count: u8,
    entries: &'a [u8],
}

/// The outcome of an entry that the replica has not simply stored under the same routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Exception {
    pub(crate) entry: u8,
    /// The fingerprint of the replica's routes for the entry's partition.
    pub(crate) mark: Fingerprint,
    pub(crate) outcome: WriteOutcome,
}

/// The reply to a [`WriteBatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchAck<'a> {
    /// The entries without an exception are on stable storage.
    is_durable: bool,
    count: u8,
    exceptions: &'a [u8],
}

/// The messages of batches. [`Message`] is released, and so gets no further variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchMessage<'a> {
    Writes(WriteBatch<'a>),
    Ack(BatchAck<'a>),
}

impl<'a> BatchEntry<'a> {
    /// The length of its encoding, at most.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        ENTRY_HEAD_BYTES + DOT_BYTES + self.key.bytes.len() + self.object.len()
    }

    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let object_bytes = u32::try_from(self.object.len()).expect("a batched object is small");
        let key_bytes = u16::try_from(self.key.bytes.len()).expect("a key has at most 65535 bytes");
        let mut head = [0; ENTRY_HEAD_BYTES];
        head[..16].copy_from_slice(&self.key.hash.to_le_bytes());
        head[16..24].copy_from_slice(&self.mark.0.to_le_bytes());
        head[24..28].copy_from_slice(&object_bytes.to_le_bytes());
        head[28..30].copy_from_slice(&key_bytes.to_le_bytes());
        head[30..32].copy_from_slice(&self.key.partition.to_le_bytes());
        head[32] = match self.kind {
            EntryKind::Plain => 0,
            EntryKind::Accept => 1,
            EntryKind::Conditional(_) => 2,
        };
        out.extend_from_slice(&head);
        if let EntryKind::Conditional(Base(dot)) = self.kind {
            put_dot(dot, out);
        }
        out.extend_from_slice(self.key.bytes);
        out.extend_from_slice(self.object);
    }

    /// Reads an entry without looking into its object.
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, MessageError> {
        let mut head = Reader::new(reader.take(ENTRY_HEAD_BYTES)?);
        let hash = head.u128()?;
        let mark = Fingerprint(head.u64()?);
        let object_bytes = head.u32()?;
        let key_bytes = head.u16()?;
        let partition = head.u16()?;
        let kind = match head.u8()? {
            0 => EntryKind::Plain,
            1 => EntryKind::Accept,
            2 => EntryKind::Conditional(Base(read_dot(reader)?)),
            _ => return Err(MessageError::Field),
        };
        let key = Key { bytes: reader.take(key_bytes.into())?, partition, hash };
        Ok(Self { key, mark, kind, object: reader.take(object_bytes as usize)? })
    }

    /// The message that sends this copy alone. It lacks the condition of a conditional accept.
    pub(crate) fn as_write(&self, is_early: bool) -> Message<'a> {
        Message::Write {
            target: None,
            hash: self.key.hash,
            remaining_us: 0,
            key: self.key.bytes,
            object: self.object,
            is_claimed: self.kind != EntryKind::Plain,
            is_early,
        }
    }
}

impl<'a> WriteBatch<'a> {
    /// Wraps the output of `count` calls of [`BatchEntry::write`].
    pub(crate) fn written(is_early: bool, count: usize, entries: &'a [u8]) -> Self {
        Self { is_early, count: entry_count(count), entries }
    }

    #[inline]
    pub(crate) fn entries(self) -> impl Iterator<Item = BatchEntry<'a>> {
        let mut reader = Reader::new(self.entries);
        (0..self.count).map(move |_| BatchEntry::read(&mut reader).expect("the batch was checked"))
    }

    fn check(parts: &mut Parts<'a>, count: u8) -> Result<Self, MessageError> {
        let entries = parts.reader.rest();
        for _ in 0..count {
            let entry = BatchEntry::read(&mut parts.reader)?;
            check_clock(ObjectView::check(entry.object)?.context().highest())?;
        }
        Ok(Self { is_early: parts.flag(flag::IS_EARLY), count, entries })
    }
}

impl Exception {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let (flags, detail) = write_outcome_head(self.outcome);
        out.push(self.entry);
        out.extend_from_slice(&self.mark.0.to_le_bytes());
        out.extend_from_slice(&[flags, detail]);
        if let WriteOutcome::StoredBeside { newest, .. } = self.outcome {
            put_dot(Some(newest), out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, MessageError> {
        let entry = reader.u8()?;
        let mark = Fingerprint(reader.u64()?);
        let [flags, detail] = reader.array()?;
        let mut parts = Parts { flags, detail, key_bytes: 0, reader: Reader::new(reader.rest()) };
        let outcome = parts.write_outcome()?;
        if parts.flags != 0 {
            return Err(MessageError::Field);
        }
        reader.take(reader.rest().len() - parts.reader.rest().len())?;
        Ok(Self { entry, mark, outcome })
    }
}

impl<'a> BatchAck<'a> {
    /// Wraps the output of [`Exception::write`], for a batch of `count` entries.
    pub(crate) fn written(is_durable: bool, count: usize, exceptions: &'a [u8]) -> Self {
        Self { is_durable, count: entry_count(count), exceptions }
    }

    /// The number of entries that it acknowledges.
    pub(crate) fn count(self) -> usize {
        self.count.into()
    }

    /// The outcome of each entry, with the replica's fingerprint unless that is known to be the entry's.
    #[inline]
    pub(crate) fn outcomes(self) -> impl Iterator<Item = (WriteOutcome, Option<Fingerprint>)> + 'a {
        let mut reader = Reader::new(self.exceptions);
        (0..self.count).map(move |entry| {
            if reader.rest().first() != Some(&entry) {
                return (WriteOutcome::Stored { is_durable: self.is_durable }, None);
            }
            let exception = Exception::read(&mut reader).expect("the acknowledgement was checked");
            (exception.outcome, Some(exception.mark))
        })
    }

    fn check(parts: &mut Parts<'a>, count: u8) -> Result<Self, MessageError> {
        let exceptions = parts.reader.rest();
        let mut next_entry = 0;
        while !parts.reader.rest().is_empty() {
            let exception = Exception::read(&mut parts.reader)?;
            if !(next_entry..count).contains(&exception.entry) {
                return Err(MessageError::Field);
            }
            next_entry = exception.entry + 1;
        }
        Ok(Self { is_durable: parts.flag(flag::IS_DURABLE), count, exceptions })
    }
}

fn entry_count(count: usize) -> u8 {
    assert!((1..=BATCH_ENTRIES_MAX).contains(&count), "the receiver would drop the batch");
    count as u8
}

impl BatchMessage<'_> {
    /// Appends the message.
    pub(crate) fn encode(&self, header: &Header, out: &mut Vec<u8>) {
        let (head, rest) = match *self {
            Self::Writes(batch) => {
                ((kind::WRITE_BATCH, if_set(batch.is_early, flag::IS_EARLY), batch.count), batch.entries)
            }
            Self::Ack(ack) => ((kind::BATCH_ACK, if_set(ack.is_durable, flag::IS_DURABLE), ack.count), ack.exceptions),
        };
        let start = begin_message(header, head, 0, out);
        out.extend_from_slice(rest);
        end_message(start, out);
    }
}

impl<'a> Unverified<'a> {
    /// Whether the bytes seem to be a batch of writes, or its acknowledgement. [`Unverified::check`] refuses those.
    #[inline]
    #[must_use]
    pub fn is_batch(self) -> bool {
        matches!(self.bytes.get(1), Some(&(kind::WRITE_BATCH | kind::BATCH_ACK)))
    }

    /// The writes in what seems to be a batch: the partition and the key hash of each, and whether it is a Paxos accept.
    /// Unchecked: only for prefetching.
    #[must_use]
    pub fn likely_writes(self) -> Option<impl Iterator<Item = (PartitionId, u128, bool)>> {
        let (header, entries) = self.bytes.split_first_chunk::<HEADER_BYTES>()?;
        let mut reader = Reader::new(entries);
        let entries = std::iter::from_fn(move || BatchEntry::read(&mut reader).ok()).take(BATCH_ENTRIES_MAX);
        let writes = entries.map(|entry| (entry.key.partition, entry.key.hash, entry.kind != EntryKind::Plain));
        (header[1] == kind::WRITE_BATCH).then_some(writes)
    }

    /// As [`Unverified::check`], for the messages of batches.
    pub(crate) fn check_batch(self, bytes_max: usize) -> Result<(Header, BatchMessage<'a>), MessageError> {
        let (header, kind, mut parts) = self.check_header(bytes_max)?;
        let count = std::mem::take(&mut parts.detail);
        if !(1..=BATCH_ENTRIES_MAX).contains(&usize::from(count)) {
            return Err(MessageError::Field);
        }
        let message = match kind {
            kind::WRITE_BATCH => BatchMessage::Writes(WriteBatch::check(&mut parts, count)?),
            kind::BATCH_ACK => BatchMessage::Ack(BatchAck::check(&mut parts, count)?),
            kind => return Err(MessageError::Kind(kind)),
        };
        parts.finish()?;
        Ok((header, message))
    }

    /// Checks and visits a message. For a batch, it visits the [`Message::Write`] or [`Message::WriteReply`] that each entry
    /// stands for. Each such pair has a request id of its own. A reply has the partition of the batch's first entry.
    pub fn check_each(self, bytes_max: usize, mut visit: impl FnMut(Header, Message<'a>)) -> Result<(), MessageError> {
        if !self.is_batch() {
            return self.check(bytes_max).map(|(header, message)| visit(header, message));
        }
        let (header, message) = self.check_batch(bytes_max)?;
        let headers = (0..).map(|number: u64| {
            let request = RequestId(header.request.0 | number << ENTRY_NUMBER_SHIFT);
            Header { request, ..header }
        });
        match message {
            BatchMessage::Writes(batch) => {
                for (entry, header) in batch.entries().zip(headers) {
                    let header = Header { partition: entry.key.partition, fingerprint: entry.mark, ..header };
                    visit(header, entry.as_write(batch.is_early));
                }
            }
            BatchMessage::Ack(ack) => {
                for ((outcome, mark), header) in ack.outcomes().zip(headers) {
                    let header = Header { fingerprint: mark.unwrap_or(header.fingerprint), ..header };
                    visit(header, Message::WriteReply(outcome));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::{Actor, Clock, Context, Dot, SiblingRef, encode_object};

    use super::*;
    use crate::data_plane::message::Refusal;

    fn dot() -> Dot {
        Dot::new(Clock::from_raw(7).unwrap(), Actor::new(1, 1))
    }

    fn encoded(message: BatchMessage<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        message.encode(&Header::default(), &mut bytes);
        bytes
    }

    fn two_writes() -> (Vec<u8>, Vec<u8>) {
        let mut context = Context::default();
        context.insert(dot());
        let mut object = Vec::new();
        encode_object(&context, [SiblingRef { value: Some(b"value"), ..SiblingRef::tombstone(dot()) }], &mut object);
        let mut entries = Vec::new();
        for (partition, kind) in [(3, EntryKind::Plain), (4, EntryKind::Conditional(Base(Some(dot()))))] {
            let key = Key { bytes: b"key", partition, hash: 9 };
            BatchEntry { key, mark: Fingerprint(partition.into()), kind, object: &object }.write(&mut entries);
        }
        (encoded(BatchMessage::Writes(WriteBatch::written(true, 2, &entries))), object)
    }

    fn ack_of_three(exceptions: &[(u8, WriteOutcome)]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for &(entry, outcome) in exceptions {
            Exception { entry, mark: Fingerprint(5), outcome }.write(&mut bytes);
        }
        encoded(BatchMessage::Ack(BatchAck::written(true, 3, &bytes)))
    }

    fn each(bytes: &[u8]) -> Result<Vec<(Header, Message<'_>)>, MessageError> {
        let mut messages = Vec::new();
        Unverified::new(bytes).check_each(usize::MAX, |header, message| messages.push((header, message)))?;
        Ok(messages)
    }

    #[test]
    fn each_entry_stands_for_a_write() {
        let (bytes, object) = two_writes();
        let [(first, plain), (second, accept)] = each(&bytes).unwrap()[..] else { panic!("two writes") };
        assert_eq!([first.partition, second.partition], [3, 4]);
        assert_eq!([first.fingerprint, second.fingerprint], [Fingerprint(3), Fingerprint(4)]);
        assert_ne!(first.request, second.request);
        let write = |is_claimed| Message::Write {
            target: None,
            hash: 9,
            remaining_us: 0,
            key: b"key",
            object: &object,
            is_claimed,
            is_early: true,
        };
        assert_eq!([plain, accept], [write(false), write(true)]);
        let likely: Vec<_> = Unverified::new(&bytes).likely_writes().unwrap().collect();
        assert_eq!(likely, [(3, 9, false), (4, 9, true)]);
    }

    #[test]
    fn an_entry_without_an_exception_is_stored() {
        let beside = WriteOutcome::StoredBeside { is_durable: false, newest: dot() };
        let refused = WriteOutcome::Refused(Refusal::Promised);
        let bytes = ack_of_three(&[(0, beside), (2, refused)]);
        let replies: Vec<_> = each(&bytes).unwrap().into_iter().map(|(_, message)| message).collect();
        assert_eq!(replies, [beside, WriteOutcome::Stored { is_durable: true }, refused].map(Message::WriteReply));
    }

    #[test]
    fn exceptions_ascend_and_name_an_entry() {
        let refused = WriteOutcome::Refused(Refusal::Busy);
        for entries in [[1, 0], [1, 1], [1, 3]] {
            assert_eq!(each(&ack_of_three(&entries.map(|entry| (entry, refused)))), Err(MessageError::Field));
        }
    }

    #[test]
    fn a_damaged_batch_is_refused_or_encodes_to_the_same_bytes() {
        let beside = WriteOutcome::StoredBeside { is_durable: true, newest: dot() };
        for bytes in [two_writes().0, ack_of_three(&[(1, beside)])] {
            assert!((0..bytes.len()).all(|end| each(&bytes[..end]).is_err()));
            for bit in 0..8 * bytes.len() {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let Ok((header, message)) = Unverified::new(&damaged).check_batch(usize::MAX) else { continue };
                let mut again = Vec::new();
                message.encode(&header, &mut again);
                assert_eq!(again, damaged);
                assert!(each(&damaged).is_ok());
            }
        }
    }
}

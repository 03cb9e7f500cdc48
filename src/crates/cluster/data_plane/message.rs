//! The wire format of data-plane messages between cores of different nodes.
//!
//! A message is a fixed header, a body that depends on its kind, a key, and a trailing payload (the rest). All numbers
//! are little endian. The transport frames and checksums messages, and never delivers one to a later run of the
//! receiver than it was sent to.
//!
//! ```text
//!  0  version u8 │ kind u8 │ partition u16 │ total length u32
//!  8  the requester's session u64
//! 16  request u64                             a reply repeats both
//! 24  fingerprint of the sender's ring u64
//! 32  the sender's hybrid clock, in Unix milliseconds u64
//! 40  key length u16 │ flags u8 │ detail u8
//! 44  body │ key │ rest
//! ```
//!
//! In a cache, eviction horizons follow: see `horizons`. Several writes may share a message: see `batches`.
//!
//! Bytes from a peer are [`Unverified`] until [`Unverified::check`] has looked at all of them.
//!
//! Invariant: a checked message needs no second check: its objects, versions and contexts decode, and no clock in it is
//! beyond [`crate::base::limits::CLOCK_LAST`].

use annulus_base::bytes::Truncated;
use annulus_object::{Clock, DecodeError, Dot, Fullness, ObjectView, SiblingRef, Write, encode_object};

use crate::base::ids::{Fingerprint, NodeId, PartitionId, RequestId, Session};
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::Quorum;
use crate::paxos::Contention;

mod batches;
mod decode;
mod digests;
mod encode;
mod exchange;
mod horizons;
#[cfg(test)]
mod tests;

pub(crate) use batches::{BATCH_ENTRIES_MAX, BatchAck, BatchEntry, BatchMessage, EntryKind, Exception, WriteBatch};
pub use decode::Unverified;
pub use digests::{DigestReplies, DigestReply, DigestRequest, DigestRequests, QUESTIONS_MAX};
pub(crate) use encode::WRITE_KEY_AT;
pub use exchange::{ExchangeMessage, ExchangeRefusal, HashList, KeyList, NodeList, SumList, ToldVersions};
pub(crate) use exchange::{STEP_BITS, write_hash, write_key, write_nodes};
pub(crate) use horizons::{declared_bytes, write_horizon};

/// The format that this build speaks.
pub const VERSION: u8 = 1;
const HEADER_BYTES: usize = 44;

/// The partition that an encoded message is about; `None` where it is too short for one.
#[must_use]
pub fn partition_of(message: &[u8]) -> Option<PartitionId> {
    let bytes = message.get(2..4)?;
    Some(PartitionId::from_le_bytes(bytes.try_into().expect("two bytes")))
}

/// The session and request id of an outgoing encoded message; `None` if it is too short.
pub(crate) fn asked_by(message: &[u8]) -> Option<(Session, RequestId)> {
    let number = |at: usize| Some(u64::from_le_bytes(message.get(at..at + 8)?.try_into().expect("eight bytes")));
    Some((Session(number(8)?), RequestId(number(16)?)))
}

/// Whether no request waits for an outgoing encoded message: a read repair, a write's copy for a non-serving holder, or
/// the notice of a commit.
#[must_use]
pub fn may_wait(message: &[u8]) -> bool {
    matches!(message.get(1), Some(&(kind::REPAIR | kind::COMMITTED)))
        && asked_by(message).is_some_and(|(_, request)| request == RequestId::NONE)
}

/// The header of every message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Header {
    /// The message's partition, which selects the core on either side.
    pub partition: PartitionId,
    /// The session of the requesting core.
    pub session: Session,
    /// The requester's id for the request.
    pub request: RequestId,
    /// The fingerprint of the sender's routes for the partition.
    pub fingerprint: Fingerprint,
    /// The sender's hybrid clock when it sent this, in Unix milliseconds.
    pub sent_ms: u64,
}

/// One message. Its borrowed bytes are validated if it came from [`Unverified::check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message<'a> {
    /// Store an object, as a replica or as a hint for `target`. Since version 10 a replica stores it even if it is full.
    Write {
        /// The hint's target; `None` if the receiver is the replica.
        target: Option<NodeId>,
        /// The key's keyed hash.
        hash: u128,
        /// Microseconds for which a reply is useful.
        remaining_us: u64,
        /// The key.
        key: &'a [u8],
        /// The encoded object: all siblings and the context (rule S3).
        object: &'a [u8],
        /// The write is a Paxos accept, to be refused if a higher ballot was promised: see `paxos::acceptor`. Since
        /// version 5.
        is_claimed: bool,
        /// The receiver may acknowledge the write before its commit. Since version 7.
        is_early: bool,
    },
    /// Store an object as a replica, without a reply. An anti-entropy repair carries a request id; a read repair does
    /// not.
    Repair {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
        /// The encoded object.
        object: &'a [u8],
    },
    /// The reply to a [`Message::Write`].
    WriteReply(WriteOutcome),
    /// Request a key's versions.
    VersionRead {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
    },
    /// The versions, without values.
    VersionReply {
        /// Whether the sender is a complete serving replica. In reply to a prepare: whether it has promised.
        is_owner: bool,
        /// Encoded [`crate::data_plane::store::Versions`].
        versions: &'a [u8],
    },
    /// A batched digest read: has the receiver exactly these versions? The header names the first key's partition.
    /// Since version 6.
    BundleRead(DigestRequests<'a>),
    /// The replies to a batched digest read.
    BundleReply(DigestReplies<'a>),
    /// Request a key's whole object, values included.
    ObjectRead {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
    },
    /// The object.
    ObjectReply {
        /// Whether the sender is a complete serving replica.
        is_owner: bool,
        /// Encoded, empty where there is none; `None` if it could not be read.
        object: Option<&'a [u8]>,
    },
    /// A client's write, for a replica to coordinate.
    ForwardPut(ForwardPut<'a>),
    /// A client's read, for a replica to coordinate.
    ForwardGet {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
        /// The quorum sizes.
        quorum: Quorum,
        /// On the hybrid clock, in Unix milliseconds.
        deadline_ms: u64,
        /// See [`crate::data_plane::event::Get::own_last`].
        own_last: Option<Dot>,
        /// Run the read as a Paxos prepare: see `paxos::acceptor`. Since version 5.
        claims: bool,
        /// Propose even with a full disk: the round deletes, and all acceptors have refused it. Since version 7.
        is_last_resort: bool,
    },
    /// The reply to a forwarded command.
    ForwardReply(ForwardOutcome<'a>),
    /// A message of anti-entropy or partition handoff.
    Exchange(ExchangeMessage<'a>),
    /// Request the hint watermark: the clock up to which the receiver has no hints.
    LowRead,
    /// The hint watermark; see [`crate::data_plane::store::Store::low`].
    LowReply {
        /// The watermark.
        low: Clock,
        /// The sender's fingerprint of the set of nodes that may store hints.
        keepers: u64,
    },
    /// Paxos prepare: promise a key to a ballot, and report its versions. See `paxos::acceptor`. Since version 5.
    Claim {
        /// The ballot.
        ballot: Dot,
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
    },
    /// End the Paxos round that the receiver runs for the sender, without a write. Since version 5.
    Release {
        /// The key's keyed hash.
        hash: u128,
    },
    /// Rejects a prepare: the key is promised to a higher ballot.
    Ahead {
        /// A ballot has to be above this clock.
        clock: Clock,
    },
    /// Request the receiver's wall clock.
    ClockRead,
    /// The sender's wall clock.
    ClockReply {
        /// In Unix milliseconds.
        unix_ms: u64,
    },
    /// Only carries the eviction horizons that follow it, and gets no reply. Since version 7.
    EvictionHorizons,
    /// Renew the lease of the Paxos round that the receiver runs for the sender. No reply. Since version 10.
    RenewLease {
        /// The key's keyed hash.
        hash: u128,
        /// The transfer time of the large write that follows, in microseconds; otherwise 0.
        transfer_us: u32,
    },
    /// The sender has extended a key's lease, so the receiver's rounds of that key wait longer. No reply. Since version
    /// 10.
    LeaseExtended {
        /// The key's keyed hash.
        hash: u128,
        /// The remaining transfer time of a large object, in microseconds; otherwise 0.
        transfer_us: u32,
    },
    /// The fullness of the sender's core; `None` if it has room again. It gets no reply. Since version 10.
    Fullness(Option<Fullness>),
    /// A [`Message::Write`] for a full replica that the quorum does not need, and that may refuse it. Since version 10.
    WriteIfRoom {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
        /// The encoded object.
        object: &'a [u8],
        /// The write is a Paxos accept.
        is_accept: bool,
        /// The receiver may acknowledge the write before its commit.
        is_early: bool,
    },
    /// Concerns a transaction's lock, between a client's node and the acceptor that proposes its round. Since version 10.
    Lock {
        /// The key's keyed hash.
        hash: u128,
        /// The request or notice.
        signal: LockSignal,
    },
    /// The sender no longer awaits a large read: see `coordinator::large_reads`. No reply. Since version 10.
    ReadEnded,
    /// A majority has accepted the write of a ballot that the receiver has assigned. No reply. Since version 10.
    Committed {
        /// The key's keyed hash.
        hash: u128,
        /// The clock of the ballot.
        ballot: Clock,
    },
}

/// The content of a [`Message::Lock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockSignal {
    /// Validate and end the round that the receiver runs for the sender. The reply is a [`Message::ForwardReply`].
    Validate,
    /// The round that the sender runs for the receiver is contended. No reply.
    Contended(Contention),
}

impl<'a> Message<'a> {
    /// Whether the message asks for a read or a write of keys.
    pub(crate) fn is_read_or_write(&self) -> bool {
        let is_read = matches!(self, Self::BundleRead(_) | Self::VersionRead { .. } | Self::ObjectRead { .. });
        is_read
            || matches!(
                self,
                Self::Write { .. } | Self::WriteIfRoom { .. } | Self::ForwardGet { .. } | Self::ForwardPut(_)
            )
    }

    /// Downgrades the message for members that do not support purge times, such as one rolled back to an older release:
    /// they never purge. They do not know `Refusal::Floor` either. `rest` is scratch.
    #[must_use]
    pub fn without_ends(self, rest: &'a mut Vec<u8>) -> Self {
        match self {
            Self::Write { target, hash, remaining_us, key, object, is_claimed, is_early } => {
                Self::Write { target, hash, remaining_us, key, object: strip_ends(object, rest), is_claimed, is_early }
            }
            Self::Repair { hash, key, object } => Self::Repair { hash, key, object: strip_ends(object, rest) },
            Self::ObjectReply { is_owner, object } => {
                Self::ObjectReply { is_owner, object: object.map(|object| strip_ends(object, rest)) }
            }
            Self::ForwardReply(ForwardOutcome::Found { reach, object }) => {
                Self::ForwardReply(ForwardOutcome::Found { reach, object: strip_ends(object, rest) })
            }
            Self::ForwardReply(ForwardOutcome::Prepared { ballot, reach, object }) => {
                Self::ForwardReply(ForwardOutcome::Prepared { ballot, reach, object: strip_ends(object, rest) })
            }
            // On `Busy`, the sender picks another node or retries.
            Self::WriteReply(WriteOutcome::Refused(Refusal::Floor)) => {
                Self::WriteReply(WriteOutcome::Refused(Refusal::Busy))
            }
            other => other,
        }
    }
}

fn strip_ends<'a>(object: &'a [u8], rest: &'a mut Vec<u8>) -> &'a [u8] {
    let Some(view) = ObjectView::check(object).ok().filter(|view| view.has_ends()) else { return object };
    let siblings = view.siblings().map(|sibling| SiblingRef { ends_at_ms: 0, ..sibling });
    encode_object(&view.context().to_context(), siblings, rest);
    rest
}

/// A client's write, forwarded to a replica (rule S8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForwardPut<'a> {
    /// The sending core's sequence number: the receiver executes each forward at most once.
    pub number: u64,
    /// The key's keyed hash.
    pub hash: u128,
    /// The key.
    pub key: &'a [u8],
    /// The key's new value, or a delete. Since version 11 the value dot of a blind write may be the first dot of the range
    /// from which the receiver has to take the write's dot (rule S29).
    pub write: Write<'a>,
    /// The encoded context; `None` is a blind write.
    pub context: Option<&'a [u8]>,
    /// See [`crate::data_plane::event::Put::own_last`].
    pub own_last: Option<Dot>,
    /// See [`crate::data_plane::event::Put::own_is_alone`].
    pub own_is_alone: bool,
    /// The quorum sizes.
    pub quorum: Quorum,
    /// On the hybrid clock, in Unix milliseconds. The write is not executed after it.
    pub deadline_ms: u64,
    /// The write is the accept of the Paxos round that the receiver runs for the sender. Since version 5.
    pub is_claimed: bool,
}

/// The result of a write at a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Stored, as durably as the key's durability level requires.
    Stored {
        /// On stable storage.
        is_durable: bool,
    },
    /// Stored beside versions that the write does not cover (rule S16). Since version 7.
    StoredBeside {
        /// On stable storage.
        is_durable: bool,
        /// The newest of those versions.
        newest: Dot,
    },
    /// Not stored, or not known to be.
    Refused(Refusal),
}

/// Why a replica did not store a write. The coordinator finds another node for the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The store refused the write, or its outcome is unknown.
    Store,
    /// The node has reached its hint limit for that target.
    Hints,
    /// By its own routes, the node is not a replica.
    NotOwner,
    /// The node has too many operations in flight.
    Busy,
    /// The write is below the GC horizon, so it was replaced or deleted for good, or it is a hint below the hint
    /// watermark. Since version 3.
    Floor,
    /// The key is promised to a higher ballot, or the node is not one of its acceptors. Since version 5.
    Promised,
}

/// The result of a forwarded command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardOutcome<'a> {
    /// See [`crate::data_plane::effect::Answer::Written`].
    Written {
        /// The write's dot.
        dot: Dot,
        /// Whether the write has no siblings.
        is_alone: bool,
        /// The encoded context for the client's next write.
        context: &'a [u8],
    },
    /// See [`crate::data_plane::effect::Answer::WrittenBeside`]. Since version 7.
    WrittenBeside {
        /// The write's dot.
        dot: Dot,
        /// The encoded context for the client's next write.
        context: &'a [u8],
        /// The newest version that the write does not cover.
        newest: Dot,
    },
    /// See [`crate::data_plane::effect::Answer::Found`].
    Found {
        /// How far the read quorum was met.
        reach: Reach,
        /// The encoded object; empty where there is none.
        object: &'a [u8],
    },
    /// An error for the client.
    Failed(Failure),
    /// Not executed, and never will be: another node may be asked.
    NotCarriedOut(NotCarriedOut),
    /// Not a result yet: the Paxos round waits behind other rounds of its key, which make progress. Since version 7.
    /// Since version 10 a large read gets it too.
    Queued,
    /// Not a result yet: it precedes that of a prepare whose quorum is full. Since version 10.
    Full(Fullness),
    /// Not a result yet: the object of a cart's write, whose acknowledgement follows. Since version 10.
    Object(&'a [u8]),
    /// The result of a prepare, if its receiver promises the ballot and has the object's versions. Since version 10.
    /// Since version 11 a ballot with the actor of Paxos writes has its quorum already, and its receiver promises nothing.
    Prepared {
        /// The ballot, which the sender has promised.
        ballot: Dot,
        /// Whether the object is known to be committed.
        reach: Reach,
        /// The encoded object; empty where there is none.
        object: &'a [u8],
    },
}

/// Why a node has definitely not executed a forwarded command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotCarriedOut {
    /// By its own routes, the node is not a replica.
    NotOwner,
    /// It waits for an incarnation, or its store takes no writes.
    NotCoordinating,
    /// By its clock the deadline had passed, or it has no dot in the write's range.
    Expired,
}

/// Why bytes are not a message. They are dropped, and counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The bytes end before what they announce.
    #[error("the message ends too early")]
    Truncated,
    /// The announced length is not that of the bytes, or above the limit.
    #[error("the message has another length than it says, or is too long")]
    Length,
    /// A format of another build.
    #[error("unknown version {0}")]
    Version(u8),
    /// A kind of another build.
    #[error("unknown kind {0}")]
    Kind(u8),
    /// A flag, number or node id that no encoder writes.
    #[error("a field has an impossible value")]
    Field,
    /// A clock beyond every clock that a cluster can have.
    #[error("a clock is impossibly late")]
    Clock,
    /// An object, a context or versions that do not decode.
    #[error("its payload does not decode: {0}")]
    Content(DecodeError),
}

impl From<Truncated> for MessageError {
    #[inline]
    fn from(Truncated: Truncated) -> Self {
        Self::Truncated
    }
}

impl From<DecodeError> for MessageError {
    fn from(error: DecodeError) -> Self {
        Self::Content(error)
    }
}

/// The kinds, as numbered on the wire.
mod kind {
    pub(super) const WRITE: u8 = 1;
    pub(super) const REPAIR: u8 = 2;
    pub(super) const WRITE_REPLY: u8 = 3;
    pub(super) const VERSION_READ: u8 = 4;
    pub(super) const VERSION_REPLY: u8 = 5;
    pub(super) const OBJECT_READ: u8 = 6;
    pub(super) const OBJECT_REPLY: u8 = 7;
    pub(super) const FORWARD_PUT: u8 = 8;
    pub(super) const FORWARD_GET: u8 = 9;
    pub(super) const FORWARD_REPLY: u8 = 10;
    // Up to 23, and 28: `exchange`.
    pub(super) const CLOCK_READ: u8 = 24;
    pub(super) const CLOCK_REPLY: u8 = 25;
    pub(super) const HINT_WATERMARK_READ: u8 = 26;
    pub(super) const HINT_WATERMARK_REPLY: u8 = 27;
    pub(super) const PREPARE: u8 = 29;
    pub(super) const AHEAD: u8 = 30;
    pub(super) const RELEASE: u8 = 31;
    pub(super) const DIGEST_READ: u8 = 32;
    pub(super) const DIGEST_REPLY: u8 = 33;
    pub(super) const EVICTION_HORIZONS: u8 = 34;
    pub(super) const RENEW_LEASE: u8 = 35;
    pub(super) const LEASE_EXTENDED: u8 = 36;
    pub(super) const FULLNESS: u8 = 37;
    pub(super) const WRITE_IF_ROOM: u8 = 38;
    pub(super) const LOCK: u8 = 39;
    pub(super) const READ_ENDED: u8 = 40;
    pub(super) const COMMITTED: u8 = 41;
    pub(super) const WRITE_BATCH: u8 = 42;
    pub(super) const BATCH_ACK: u8 = 43;
}

/// Bits of the flags; each kind uses some.
mod flag {
    pub(super) const IS_ACCEPT: u8 = 1;
    pub(super) const IS_EARLY: u8 = 2;
    pub(super) const IS_OWNER: u8 = 1;
    pub(super) const IS_PRESENT: u8 = 2;
    pub(super) const IS_DURABLE: u8 = 1;
    pub(super) const HAS_CONFLICT: u8 = 2;
    pub(super) const HAS_VALUE: u8 = 1;
    pub(super) const HAS_CONTEXT: u8 = 2;
    pub(super) const HAS_OWN: u8 = 4;
    pub(super) const OWN_IS_ALONE: u8 = 8;
    pub(super) const HAS_VALUE_DOT: u8 = 16;
    pub(super) const IS_PREPARE: u8 = 32;
    pub(super) const IS_LAST_RESORT: u8 = 64;
    pub(super) const IS_ALONE: u8 = 1;
    /// A read's replies include fallbacks, or are fewer than R. Never both.
    pub(super) const REACH_NODES: u8 = 1;
    pub(super) const REACH_FEWER: u8 = 2;
}

/// The wire numbering of the detail byte, shared by encoder and decoder.
const REFUSALS: [Refusal; 6] =
    [Refusal::Store, Refusal::Hints, Refusal::NotOwner, Refusal::Busy, Refusal::Floor, Refusal::Promised];
const FAILURES: [Failure; 9] = [
    Failure::NoReplicas,
    Failure::InDoubt,
    Failure::ReadTimeout,
    Failure::TooManySiblings,
    Failure::Busy,
    Failure::NotCoordinating,
    Failure::TooLarge,
    Failure::OutOfMemory,
    Failure::DiskFull,
];
const FULLNESSES: [Option<Fullness>; 3] = [None, Some(Fullness::Memory), Some(Fullness::Disk)];
const LOCK_SIGNALS: [LockSignal; 3] =
    [LockSignal::Validate, LockSignal::Contended(Contention::Blocked), LockSignal::Contended(Contention::Awaited)];
const NOT_CARRIED_OUT: [NotCarriedOut; 3] =
    [NotCarriedOut::NotOwner, NotCarriedOut::NotCoordinating, NotCarriedOut::Expired];
/// The detail byte of a forward's reply: failures are numbered from `FAILED`, `NotCarriedOut` reasons from `NOT`.
mod outcome {
    pub(super) const WRITTEN: u8 = 1;
    pub(super) const FOUND: u8 = 2;
    pub(super) const WRITTEN_BESIDE: u8 = 3;
    pub(super) const QUEUED: u8 = 4;
    pub(super) const FULL: u8 = 5;
    pub(super) const OBJECT: u8 = 6;
    pub(super) const PREPARED: u8 = 7;
    pub(super) const FAILED: u8 = 16;
    pub(super) const NOT: u8 = 32;
}

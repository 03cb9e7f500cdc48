//! What cores of different nodes say to each other.
//!
//! A message is a fixed header, a body that its kind lays out, a key, and a rest. All numbers are little endian. Whatever
//! carries messages frames and checksums them, and never delivers one to a later life of the receiver than that which it was
//! sent to.
//!
//! ```text
//!  0  version u8 │ kind u8 │ partition u16 │ bytes of the whole u32
//!  8  session of who asks u64
//! 16  request u64                             a reply repeats both
//! 24  fingerprint of the sender's ring u64
//! 32  the sender's hybrid clock, in Unix milliseconds u64
//! 40  bytes of the key u16 │ flags u8 │ detail u8
//! 44  body │ key │ rest
//! ```
//!
//! Bytes from a peer are [`Unverified`] until [`Unverified::check`] has looked at all of them.
//!
//! Invariant: what was checked needs no second check: objects, versions and contexts in it decode, and no clock in it is beyond
//! [`crate::base::limits::CLOCK_LAST`].

use annulus_object::{Clock, DecodeError, Dot, ObjectView, SiblingRef, Write, encode_object};

use crate::base::ids::{Fingerprint, NodeId, PartitionId, RequestId, Session};
use crate::data_plane::effect::{Failure, Reach};
use crate::data_plane::event::Quorum;

mod decode;
mod digests;
mod encode;
mod exchange;
#[cfg(test)]
mod tests;

pub use decode::Unverified;
pub use digests::{DigestReplies, DigestReply, DigestRequest, DigestRequests, QUESTIONS_MAX};
pub(crate) use encode::WRITE_KEY_AT;
pub use exchange::{ExchangeMessage, ExchangeRefusal, HashList, KeyList, NodeList, SumList, ToldVersions};
pub(crate) use exchange::{STEP_BITS, write_hash, write_key, write_nodes};

/// The format that this build speaks.
pub const VERSION: u8 = 1;
const HEADER_BYTES: usize = 44;

/// The partition that an encoded message is about; `None` where it is too short for one.
#[must_use]
pub fn partition_of(message: &[u8]) -> Option<PartitionId> {
    let bytes = message.get(2..4)?;
    Some(PartitionId::from_le_bytes(bytes.try_into().expect("two bytes")))
}

/// Who asked for an encoded message of this node's own, and by which name; `None` where it is too short for that.
pub(crate) fn asked_by(message: &[u8]) -> Option<(Session, RequestId)> {
    let number = |at: usize| Some(u64::from_le_bytes(message.get(at..at + 8)?.try_into().expect("eight bytes")));
    Some((Session(number(8)?), RequestId(number(16)?)))
}

/// Whether an encoded message of this node's own is a repair that nothing waits for: one of a read, or a write's copy for a guest.
#[must_use]
pub fn may_wait(message: &[u8]) -> bool {
    message.get(1) == Some(&kind::REPAIR) && asked_by(message).is_some_and(|(_, request)| request == RequestId::NONE)
}

/// What every message begins with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Header {
    /// The partition that it is about; names the core on either side.
    pub partition: PartitionId,
    /// The life of the core that asks, or asked.
    pub session: Session,
    /// Its name for the request.
    pub request: RequestId,
    /// The sender's ring.
    pub fingerprint: Fingerprint,
    /// The sender's hybrid clock when it sent this, in Unix milliseconds.
    pub sent_ms: u64,
}

/// One message; what it borrows is checked where it came from [`Unverified::check`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message<'a> {
    /// Keep this: as owner, or for `target`.
    Write {
        /// For whom, when not for the receiver itself.
        target: Option<NodeId>,
        /// The key's keyed hash.
        hash: u128,
        /// Microseconds for which an answer is of use.
        remaining_us: u64,
        /// The key.
        key: &'a [u8],
        /// The encoded object: all siblings and the context (rule S3).
        object: &'a [u8],
        /// Only if no newer ballot was promised: see `promises`. Since version 5.
        is_claimed: bool,
    },
    /// Keep this as owner; nobody waits for an answer. One that an exchange sends names a request, one of a read none.
    Repair {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
        /// The encoded object.
        object: &'a [u8],
    },
    /// The end of a [`Message::Write`].
    WriteReply(WriteOutcome),
    /// Which versions of a key are there?
    VersionRead {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
    },
    /// The versions, without values.
    VersionReply {
        /// Whether the sender's ring names it an owner.
        is_owner: bool,
        /// Encoded [`crate::data_plane::store::Versions`].
        versions: &'a [u8],
    },
    /// Have you just these versions of these keys? The header names the partition of the first. Since version 6.
    BundleRead(DigestRequests<'a>),
    /// The answer to each.
    BundleReply(DigestReplies<'a>),
    /// All of a key, values included.
    ObjectRead {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
    },
    /// The object.
    ObjectReply {
        /// Whether the sender's ring names it an owner.
        is_owner: bool,
        /// Encoded, empty where there is none; `None` when the disk did not tell.
        object: Option<&'a [u8]>,
    },
    /// A client's write, for an owner to coordinate.
    ForwardPut(ForwardPut<'a>),
    /// A client's read, for an owner to coordinate.
    ForwardGet {
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
        /// Answers to wait for.
        quorum: Quorum,
        /// On the hybrid clock, in Unix milliseconds.
        deadline_ms: u64,
        /// See [`crate::data_plane::event::Get::own_last`].
        own_last: Option<Dot>,
        /// Claim the key as well: see `promises`. Since version 5.
        claims: bool,
        /// Propose also with a full disk: the round deletes, and all acceptors have refused it. Since version 7.
        is_last_resort: bool,
    },
    /// What became of a forwarded command.
    ForwardReply(ForwardOutcome<'a>),
    /// Two owners compare what they have.
    Exchange(ExchangeMessage<'a>),
    /// Up to which clock have you no hints?
    LowRead,
    /// Up to this one; see [`crate::data_plane::store::Store::low`].
    LowReply {
        /// The clock.
        low: Clock,
        /// What the sender recognises those nodes by that may keep hints.
        keepers: u64,
    },
    /// Promise a key to a ballot, and tell its versions: see `promises`. Since version 5.
    Claim {
        /// The ballot.
        ballot: Dot,
        /// The key's keyed hash.
        hash: u128,
        /// The key.
        key: &'a [u8],
    },
    /// The sender writes nothing for the claim that the receiver holds for it. Since version 5.
    Release {
        /// The key's keyed hash.
        hash: u128,
    },
    /// It is promised to a newer one.
    Ahead {
        /// A ballot has to be above this clock.
        clock: Clock,
    },
    /// What time is it?
    ClockRead,
    /// The wall clock of whoever answers.
    ClockReply {
        /// In Unix milliseconds.
        unix_ms: u64,
    },
}

impl<'a> Message<'a> {
    /// The message for members that do not know yet that versions end, such as one that went back to an older program: to them
    /// they never do. Nor do they know the newest refusal. `rest` is scratch.
    #[must_use]
    pub fn without_ends(self, rest: &'a mut Vec<u8>) -> Self {
        match self {
            Self::Write { target, hash, remaining_us, key, object, is_claimed } => {
                Self::Write { target, hash, remaining_us, key, object: strip_ends(object, rest), is_claimed }
            }
            Self::Repair { hash, key, object } => Self::Repair { hash, key, object: strip_ends(object, rest) },
            Self::ObjectReply { is_owner, object } => {
                Self::ObjectReply { is_owner, object: object.map(|object| strip_ends(object, rest)) }
            }
            Self::ForwardReply(ForwardOutcome::Found { reach, object }) => {
                Self::ForwardReply(ForwardOutcome::Found { reach, object: strip_ends(object, rest) })
            }
            // Another one takes it, or it is tried again.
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

/// A client's write on its way to an owner (rule S8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForwardPut<'a> {
    /// Ascends from one forward of the sending core to its next: the receiver carries out each once at most.
    pub number: u64,
    /// The key's keyed hash.
    pub hash: u128,
    /// The key.
    pub key: &'a [u8],
    /// What the key shall be.
    pub write: Write<'a>,
    /// The encoded context; `None` is a blind write.
    pub context: Option<&'a [u8]>,
    /// See [`crate::data_plane::event::Put::own_last`].
    pub own_last: Option<Dot>,
    /// See [`crate::data_plane::event::Put::own_is_alone`].
    pub own_is_alone: bool,
    /// Answers to wait for.
    pub quorum: Quorum,
    /// On the hybrid clock, in Unix milliseconds; after it the write is not carried out any more.
    pub deadline_ms: u64,
    /// It is made for the claim that the receiver holds for the sender. Since version 5.
    pub is_claimed: bool,
}

/// The end of a write at a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Kept, as durably as the key's durability promises.
    Stored {
        /// On stable storage.
        is_durable: bool,
    },
    /// Kept beside versions that the write does not cover (rule S16). Since version 7.
    StoredBeside {
        /// On stable storage.
        is_durable: bool,
        /// The newest of those versions.
        newest: Dot,
    },
    /// Not kept, or not known to be.
    Refused(Refusal),
}

/// Why a replica did not keep a write. Whoever asked finds another node for the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The store did not take it, or cannot tell.
    Store,
    /// It keeps as many hints for that target as it may.
    Hints,
    /// Its ring is another, and does not name it an owner.
    NotOwner,
    /// It has as much to do as it may.
    Busy,
    /// The write is older than everything that it still takes: what it would keep was replaced or deleted for good, or is a hint of which
    /// others were told that there is none. Since version 3.
    Floor,
    /// The key is promised to a newer ballot, or this node is no guard of it. Since version 5.
    Promised,
}

/// What became of a forwarded command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardOutcome<'a> {
    /// See [`crate::data_plane::effect::Answer::Written`].
    Written {
        /// The write's name.
        dot: Dot,
        /// Whether nothing stands beside it.
        is_alone: bool,
        /// The encoded context for the client's next write.
        context: &'a [u8],
    },
    /// See [`crate::data_plane::effect::Answer::WrittenBeside`]. Since version 7.
    WrittenBeside {
        /// The write's name.
        dot: Dot,
        /// The encoded context for the client's next write.
        context: &'a [u8],
        /// The newest version that the write does not cover.
        newest: Dot,
    },
    /// See [`crate::data_plane::effect::Answer::Found`].
    Found {
        /// How many have told of it.
        reach: Reach,
        /// The encoded object; empty where there is none.
        object: &'a [u8],
    },
    /// The client is told so.
    Failed(Failure),
    /// Not carried out, and never will be: another node may be asked.
    NotCarriedOut(NotCarriedOut),
}

/// Why a node that was asked to coordinate a command surely has not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotCarriedOut {
    /// Its ring is another, and does not name it an owner.
    NotOwner,
    /// It waits for an incarnation, or its store takes no writes.
    NotCoordinating,
    /// By its clock the deadline had passed.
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
}

/// Bits of the flags; each kind uses some.
mod flag {
    pub(super) const IS_ACCEPT: u8 = 1;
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
    /// Of the nodes that have told of a read some stand in for owners, or they are fewer than R. Never both.
    pub(super) const REACH_NODES: u8 = 1;
    pub(super) const REACH_FEWER: u8 = 2;
}

/// Numbers of the detail, the same on both ways.
const REFUSALS: [Refusal; 6] =
    [Refusal::Store, Refusal::Hints, Refusal::NotOwner, Refusal::Busy, Refusal::Floor, Refusal::Promised];
const FAILURES: [Failure; 7] = [
    Failure::NoReplicas,
    Failure::InDoubt,
    Failure::ReadTimeout,
    Failure::TooManySiblings,
    Failure::Busy,
    Failure::NotCoordinating,
    Failure::TooLarge,
];
const NOT_CARRIED_OUT: [NotCarriedOut; 3] =
    [NotCarriedOut::NotOwner, NotCarriedOut::NotCoordinating, NotCarriedOut::Expired];
/// The detail of a forward's reply: what it is, failures from `FAILED` on, the rest from `NOT` on.
mod outcome {
    pub(super) const WRITTEN: u8 = 1;
    pub(super) const FOUND: u8 = 2;
    pub(super) const WRITTEN_BESIDE: u8 = 3;
    pub(super) const FAILED: u8 = 16;
    pub(super) const NOT: u8 = 32;
}

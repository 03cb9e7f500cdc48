//! Events: the input of a core's data plane.
//!
//! Invariant: an event borrows its data. The shard copies anything that must outlive the event into a reusable buffer.

use annulus_object::{Context, Dot, Write};

pub use annulus_object::Key;

use crate::base::ids::{ClientToken, Home, NodeId, StoreToken};
use crate::paxos::acceptor::majority_of;

/// The time of an event.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    /// Wall clock in Unix milliseconds: for dots and expiry only. It may jump.
    pub unix_ms: u64,
    /// Steady clock in microseconds from an arbitrary start: for deadlines.
    pub steady_us: u64,
}

/// The quorum sizes of a request: Dynamo's N, R and W, and Riak's PR, PW and DW. `0` in `pr`, `pw` or `dw` adds no
/// requirement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quorum {
    /// The replication factor.
    pub n: u8,
    /// Replies that a read waits for.
    pub r: u8,
    /// Nodes that have a write before it is acknowledged.
    pub w: u8,
    /// Primary replicas (not fallbacks) among the R.
    pub pr: u8,
    /// Primary replicas (not fallbacks) among the W.
    pub pw: u8,
    /// Nodes of the W that have it on stable storage.
    pub dw: u8,
}

impl Quorum {
    /// The quorum of a Paxos accept, for which only acceptors count.
    pub(crate) fn of_accept(self) -> Self {
        Self { pw: majority_of(self.n).max(self.w).max(self.pw), ..self }
    }

    /// The quorum for another number of replicas, of which a majority is still a majority (rule N3).
    pub(crate) fn resized(self, copies: u8) -> Self {
        let resize = |count: u8| if count > self.n / 2 { count.max(copies / 2 + 1) } else { count }.min(copies);
        let [r, w, pr, pw, dw] = [self.r, self.w, self.pr, self.pw, self.dw].map(resize);
        Self { n: copies, r, w, pr, pw, dw }
    }
}

/// A client's write.
#[derive(Debug, Clone, Copy)]
pub struct Put<'a> {
    /// The client that gets the reply.
    pub client: ClientToken,
    /// The key.
    pub key: Key<'a>,
    /// The key's new value, or a delete.
    pub write: Write<'a>,
    /// The client's causal context; `None` is a blind write, which replaces all versions that the coordinator has.
    pub context: Option<&'a Context>,
    /// A dot that counts as seen. For a blind write, the same connection's last write to this key (rule S9). For a
    /// write with a context, only the dot that came with that context ([`crate::data_plane::token::Token::own`]).
    pub own_last: Option<Dot>,
    /// Whether [`crate::data_plane::effect::Answer::Written`] reported that `own_last` had no siblings. Then it
    /// replaced all earlier dots of its actor, and those count as seen too.
    pub own_is_alone: bool,
    /// Whether another replica may execute the write when the first one's outcome is unknown: at worst the value
    /// becomes its own sibling. Requires a context (asserted): a repeated blind write would overwrite newer writes
    /// (rule S8). A delete with a context is always repeatable.
    pub is_repeatable: bool,
    /// The quorum sizes.
    pub quorum: Quorum,
    /// On the steady clock. After it the client is told that the outcome is unknown.
    pub deadline_us: u64,
}

/// A client's read.
#[derive(Debug, Clone, Copy)]
pub struct Get<'a> {
    /// The client that gets the reply.
    pub client: ClientToken,
    /// The key.
    pub key: Key<'a>,
    /// The same connection's last write to this key. The result should cover it (read-your-writes).
    pub own_last: Option<Dot>,
    /// The quorum sizes.
    pub quorum: Quorum,
    /// On the steady clock.
    pub deadline_us: u64,
}

/// Why the local store did not take a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFailure {
    /// The disk is full, or memory, or the store takes no writes: it was not stored.
    Refused,
    /// The write may or may not be stored. Its coordinator takes a new incarnation before it assigns another dot (rule
    /// S1).
    Unknown,
}

/// One input of a core's data plane.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A client writes.
    Put(Put<'a>),
    /// A client reads.
    Get(Get<'a>),
    /// A client reads a hot key. If such reads are forwarded, they rotate over the replicas.
    HotGet(Get<'a>),
    /// CASPaxos prepare: a client reads a key that it is about to change atomically; see `paxos::acceptor`. The reply
    /// is that of a read. [`Event::ClaimedPut`] or [`Event::Release`] follows soon.
    Claim(Get<'a>),
    /// A prepare by a client that will write a tombstone or nothing. It is served even when all acceptors' disks are
    /// full.
    PrepareToDelete(Get<'a>),
    /// CASPaxos accept: the client writes with the context that the prepare returned. If the promises no longer hold,
    /// the reply is [`crate::data_plane::effect::Failure::NotCoordinating`], and nothing was sent.
    ClaimedPut {
        /// The client token of the prepare.
        claim: ClientToken,
        /// The write.
        put: Put<'a>,
    },
    /// The client ends its Paxos round without a write.
    Release {
        /// The client token of the prepare.
        claim: ClientToken,
        /// The key's keyed hash.
        hash: u128,
    },
    /// Raw bytes from a peer; they are validated when decoded.
    Message {
        /// The peer at the other end of the connection.
        from: NodeId,
        /// One message.
        bytes: &'a [u8],
    },
    /// Messages to a peer were not sent, or will get no reply: the connection is lost or cannot be established.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// One message was definitely not sent, because the peer's send queue is full. The peer is still up.
    Unsent {
        /// The receiver.
        to: NodeId,
        /// The message from [`crate::data_plane::effect::Effect::Send`].
        message: &'a [u8],
    },
    /// A write that [`crate::data_plane::effect::Effect::Store`] asked for has ended.
    Stored {
        /// From the effect.
        token: StoreToken,
        /// Whether the write is stored, with the durability that the store guarantees.
        result: Result<(), StoreFailure>,
    },
    /// A read that [`crate::data_plane::effect::Effect::Load`] asked for has ended.
    Loaded {
        /// From the effect.
        token: StoreToken,
        /// Where it was read.
        home: Home,
        /// The key's bytes, from the record where the effect had none; empty where there is no object.
        key: &'a [u8],
        /// The keyed hash of `key`, which for a hint is first known here. If `key` is empty, the hash from the effect.
        hash: u128,
        /// The encoded object; empty where there is none; `None` if the disk read failed.
        object: Option<&'a [u8]>,
    },
    /// A read that [`crate::data_plane::effect::Effect::ReadRecords`] asked for has ended.
    RecordsRead {
        /// From the effect.
        token: StoreToken,
        /// The records, for another store; `None` if the disk read failed, or the position is no longer valid.
        records: Option<&'a [u8]>,
        /// The position of the next read, never 0; `None` at the end.
        next: Option<u64>,
    },
    /// A write that [`crate::data_plane::effect::Effect::TakeRecords`] asked for has ended.
    RecordsTaken {
        /// From the effect.
        token: StoreToken,
        /// Whether all missing records are on stable storage and in the Merkle trees. If false, there was no space or
        /// the records were damaged; some may be stored.
        is_taken: bool,
    },
    /// The store has persisted a newer clock since [`crate::data_plane::store::Store::keep_clock`] returned false.
    ClockKept,
    /// The event-loop iteration ends: the batched writes and digest reads are sent. Needed only while
    /// [`crate::shard::Shard::gathers_questions`] returns true.
    TurnEnds,
    /// Time has passed; about every 10 ms.
    Tick,
    /// The failure detector reports a member as up or down.
    Liveness {
        /// The member.
        node: NodeId,
        /// Whether it is up.
        up: bool,
    },
}

//! Effects: the ordered output of a core's data plane.
//!
//! Invariant: the driver executes `Store` and `Load` in order and before the next event, so that the shard's lookups
//! see its own writes (rule S2). Sends may be delayed.

use std::collections::BTreeMap;
use std::ops::Range;

use annulus_object::{Dot, Fullness, ObjectView};

use crate::SetInDoubt;
use crate::base::ids::{ClientToken, Fingerprint, Home, NodeId, PartitionId, StoreToken};
use crate::rebalance::replica_states::Finding;

/// A byte range in an [`Effects`] list.
pub type Span = Range<u32>;

/// The reply to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The write quorum is met.
    Written {
        /// The write's dot.
        dot: Dot,
        /// Whether it replaced everything that its coordinator had of the key.
        is_alone: bool,
        /// The encoded context for the client's next write. If the write has no siblings, this is the key's whole
        /// context. Otherwise it is the context that the client sent: the client has not read the siblings, and an
        /// entry for the new dot would cover that actor's earlier dots. The dot travels separately (see
        /// [`crate::data_plane::token::Token`]).
        context: Span,
    },
    /// A blind write of a value, or a Paxos write, has met its quorum, but one replica has versions that the write does not
    /// replace (rule S16). A command that guarantees an overwrite resolves the conflict before it replies.
    WrittenBeside {
        /// The write's dot.
        dot: Dot,
        /// The encoded context of the write.
        context: Span,
        /// The newest of those versions.
        newest: Dot,
    },
    /// The result of a read.
    Found {
        /// All siblings and their context.
        object: Span,
        /// How far the read quorum was met.
        reach: Reach,
    },
    /// The command was refused, or its outcome is unknown.
    Failed(Failure),
}

/// How far a read's quorum was met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// R replicas have replied, and the result covers the client's last write.
    Owners,
    /// R nodes have replied, but some are fallbacks, or the client's last write was not found. The result may be stale.
    /// After a Paxos prepare also: the object is not known to be committed, so a client that changes nothing writes it
    /// again.
    Nodes,
    /// Fewer than R nodes have replied in time. A command that relies on R must not use the result.
    Fewer,
}

impl Reach {
    /// Whether something newer may have been acknowledged before the read began, although R and W overlap.
    #[must_use]
    pub const fn is_stale_possible(self) -> bool {
        !matches!(self, Self::Owners)
    }
}

/// Why a command failed. Only [`Failure::InDoubt`] may have changed anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Too few nodes are reachable for W or R. Nothing was sent.
    #[error("too few nodes answer")]
    NoReplicas,
    /// Some nodes may have the write, but too few acknowledged it in time. It may survive.
    #[error("not enough nodes have confirmed the write in time; it may survive")]
    InDoubt,
    /// Too few nodes replied to a read in time.
    #[error("too few nodes answered the read in time")]
    ReadTimeout,
    /// The key has reached the sibling limit: read it, and write with the context that was read.
    #[error("the key has too many siblings: read it and write with its context")]
    TooManySiblings,
    /// The value, alone or with the surviving siblings, exceeds the size limit.
    #[error("the value is too large, or the siblings that would stay beside it are")]
    TooLarge,
    /// The core has too many requests in flight.
    #[error("too many requests in flight")]
    Busy,
    /// This node cannot assign a dot now: it waits for an incarnation, or its store takes no writes.
    #[error("this node coordinates no writes now")]
    NotCoordinating,
    /// Too many nodes are at their memory limit for a write that needs memory. Since version 10.
    #[error("too many nodes are at their memory limit")]
    OutOfMemory,
    /// Too many nodes have full disks for a write that is no removal. Since version 10.
    #[error("too many nodes have full disks")]
    DiskFull,
}

impl Failure {
    /// The refusal of a write for which there is no room.
    #[must_use]
    pub fn of_fullness(fullness: Fullness) -> Self {
        if fullness == Fullness::Disk { Self::DiskFull } else { Self::OutOfMemory }
    }

    /// The limit that has refused the write, if that is the failure.
    #[must_use]
    pub const fn fullness(self) -> Option<Fullness> {
        match self {
            Self::OutOfMemory => Some(Fullness::Memory),
            Self::DiskFull => Some(Fullness::Disk),
            _ => None,
        }
    }
}

/// One action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send these bytes to a peer, at most once.
    Send {
        /// The peer.
        to: NodeId,
        /// The message's partition, which selects the peer's core.
        partition: u16,
        /// One encoded message.
        message: Span,
    },
    /// Merge an object into the local store; [`crate::data_plane::event::Event::Stored`] follows when it is durable, or
    /// has failed.
    Store {
        /// Returned in the event.
        token: StoreToken,
        /// As a replica, or as a hint.
        home: Home,
        /// The key's bytes.
        key: Span,
        /// Its keyed hash.
        hash: u128,
        /// The encoded object.
        object: Span,
    },
    /// Read an object of the local store; [`crate::data_plane::event::Event::Loaded`] follows.
    Load {
        /// Returned in the event.
        token: StoreToken,
        /// As a replica, or as a hint.
        home: Home,
        /// The key's bytes; empty if only the name is known, as for a hint or in anti-entropy.
        key: Span,
        /// The key's keyed hash, the name from [`crate::data_plane::store::Store::hints`], or the hash prefix from
        /// [`crate::data_plane::store::Store::visit_versions`].
        hash: u128,
    },
    /// Drop a hint that its target has (rule S5, invariant I2). No event follows. When this is executed, the hint's
    /// [`crate::data_plane::store::Store::versions`] are exactly those that were handed off.
    Forget {
        /// Always a hint's home.
        home: Home,
        /// The key's bytes.
        key: Span,
        /// Its keyed hash.
        hash: u128,
        /// The newest dot that was handed off; later additions stay.
        dot: Dot,
    },
    /// Reply to a client, once.
    Answer {
        /// The client.
        client: ClientToken,
        /// The reply.
        answer: Answer,
    },
    /// `node` lacks a write, and no node has a hint for it: anti-entropy must repair the partition.
    Dirty {
        /// The key's partition.
        partition: u16,
        /// The stale replica.
        node: NodeId,
    },
    /// Propose a change to this node's replica state for a partition. The control plane decides by its own current
    /// state, and passes the last report that it processed along with the next routes
    /// ([`crate::shard::Shard::follow`]).
    Report {
        /// The partition.
        partition: PartitionId,
        /// The core's finding.
        finding: Finding,
        /// The routes fingerprint under which it was found: [`crate::placement::route::PartitionState::mark`].
        mark: Fingerprint,
        /// A sequence number; a repeated report keeps its number.
        number: u64,
    },
    /// Delete this node's replica of a partition: other nodes have the data, and the handoff is recorded durably.
    Drop {
        /// The partition.
        partition: PartitionId,
    },
    /// Read a partition's records in disk order: about 1 MiB, or a single longer record. Only current records are
    /// returned, each as the replica stores it. [`crate::data_plane::event::Event::RecordsRead`] follows.
    ReadRecords {
        /// Returned in the event.
        token: StoreToken,
        /// The partition.
        partition: PartitionId,
        /// 0, or the position that the previous read returned. Several readers may scan a partition at once.
        from: u64,
    },
    /// Write another node's records to the local disk. Records are not merged: a key with local versions that the
    /// record does not include is left unchanged. [`crate::data_plane::event::Event::RecordsTaken`] follows.
    TakeRecords {
        /// Returned in the event.
        token: StoreToken,
        /// The partition.
        partition: PartitionId,
        /// The records as the other node's store read them; not yet validated.
        records: Span,
    },
    /// This node must take a new durable incarnation before it assigns another dot (rule S1).
    NeedIncarnation,
}

/// A reusable list of effects, and the bytes that they refer to.
#[derive(Debug, Default)]
pub struct Effects {
    list: Vec<Effect>,
    bytes: Vec<u8>,
    written: Vec<(u128, Span)>,
    sets_in_doubt: BTreeMap<ClientToken, SetInDoubt>,
}

impl Effects {
    /// The effects, in order.
    #[must_use]
    pub fn list(&self) -> &[Effect] {
        &self.list
    }

    /// The bytes of a span of this list.
    #[must_use]
    pub fn bytes(&self, span: &Span) -> &[u8] {
        let start = span.start as usize;
        let end = span.end as usize;
        self.bytes.get(start..end).expect("a span is of the list that it came with")
    }

    /// Empties the list, and keeps its capacity.
    pub fn clear(&mut self) {
        self.list.clear();
        self.bytes.clear();
        self.written.clear();
        self.sets_in_doubt.clear();
    }

    /// The objects that this node's clients have written to keys with `conflicts merge`, with the hashes of the keys. Each
    /// comes no later than the answer to its write. Large objects, and those of older coordinators, are missing.
    pub fn written_objects(&self) -> impl Iterator<Item = (u128, ObjectView<'_>)> {
        self.written.iter().map(|(hash, object)| (*hash, ObjectView::checked_before(self.bytes(object))))
    }

    /// Adds a checked object to [`Effects::written_objects`].
    pub(crate) fn push_written(&mut self, hash: u128, object: &[u8]) {
        let object = self.write(|out| out.extend_from_slice(object));
        self.written.push((hash, object));
    }

    /// What is known about a client's forwarded SET that these effects answer with [`Failure::InDoubt`].
    #[must_use]
    pub fn set_in_doubt(&self, client: ClientToken) -> Option<SetInDoubt> {
        self.sets_in_doubt.get(&client).copied()
    }

    pub(crate) fn push_set_in_doubt(&mut self, client: ClientToken, set: SetInDoubt) {
        self.sets_in_doubt.insert(client, set);
    }

    /// The total size of the bytes that the effects refer to.
    #[must_use]
    pub fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    /// Adds an effect.
    #[inline(always)]
    pub fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }

    /// Adds bytes, for effects that follow.
    #[inline(always)]
    pub fn write(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Span {
        let start = self.bytes.len();
        write(&mut self.bytes);
        assert!(self.bytes.len() >= start, "bytes are only added: earlier effects speak of those before");
        let limit = "what one event makes fits 4 GiB";
        u32::try_from(start).expect(limit)..u32::try_from(self.bytes.len()).expect(limit)
    }
}

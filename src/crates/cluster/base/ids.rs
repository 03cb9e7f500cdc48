//! Identifiers of nodes, partitions and requests.
//!
//! Invariant: none of them is ever 0 where 0 would mean "none".

use std::fmt;

/// A member of the cluster: 48 bits, never 0; the same number as in [`annulus_object::Actor::node`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(u64);

impl NodeId {
    /// The id under which gossip spreads the cluster's settings. No node has it.
    pub(crate) const SETTINGS: Self = Self((1 << 48) - 1);

    /// The node with this id: below 2^48 and not 0, asserted.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        assert!(number > 0 && number < 1 << 48, "a node id has 48 bits and is not 0");
        Self(number)
    }

    /// The node with an untrusted id; `None` if it is out of range.
    #[must_use]
    pub const fn checked(number: u64) -> Option<Self> {
        if number > 0 && number < 1 << 48 { Some(Self(number)) } else { None }
    }

    /// The id as an integer.
    #[must_use]
    pub const fn raw(self) -> u64 {
        self.0
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "n{:x}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:012x}", self.0)
    }
}

/// One of the Q slices of the key space: below Q.
pub type PartitionId = u16;

/// A request that a core coordinates, unique for the life of that core. Travels in messages and comes back in replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

impl RequestId {
    /// The id of a message that belongs to no request of its sender.
    pub const NONE: Self = Self(0);
    /// Marks the prepare of a transaction's lock. Since version 10.
    pub(crate) const LOCK_BIT: u64 = 1 << 59;
    /// Marks a forwarded round whose sender offers its own promise. Since version 10.
    pub(crate) const PROMISE_BIT: u64 = 1 << 58;

    pub(crate) const fn offers_promise(self) -> bool {
        self.0 & Self::PROMISE_BIT != 0
    }

    pub(crate) const fn is_lock(self) -> bool {
        self.0 & Self::LOCK_BIT != 0
    }
}

/// Identifies one run of one core, uniquely in the cluster. Replies echo it, so a reply to a request from before a
/// restart is never mistaken for one to a current request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session(pub u64);

/// The caller's opaque id of a client request; returned unchanged.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientToken(pub u64);

/// Identifies an in-flight read or write of the local store; returned unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreToken(pub u64);

impl StoreToken {
    /// The token of an operation that no request waits for.
    pub const NOBODY: Self = Self(0);
    /// A bit that the number of no operation has.
    pub(crate) const EARLY_BIT: u64 = 1 << 57;
    /// Another such bit.
    pub(crate) const ADMITTED_BIT: u64 = 1 << 56;

    /// This token for a write that its coordinator has admitted, if `is_admitted`.
    #[must_use]
    pub(crate) const fn admitted_if(self, is_admitted: bool) -> Self {
        if is_admitted { Self(self.0 | Self::ADMITTED_BIT) } else { self }
    }

    /// Whether a full store must take the write as it takes a delete, because the write's quorum may need this copy.
    #[must_use]
    pub const fn is_admitted(self) -> bool {
        self.0 & Self::ADMITTED_BIT != 0
    }

    /// This token for a write that may end before its commit, if `is_early`.
    #[must_use]
    pub(crate) const fn early_if(self, is_early: bool) -> Self {
        if is_early { Self(self.0 | Self::EARLY_BIT) } else { self }
    }

    /// Whether the store may report the write as soon as it is visible, without waiting for its commit.
    #[must_use]
    pub const fn is_early(self) -> bool {
        self.0 & Self::EARLY_BIT != 0
    }
}

/// The fingerprint of a ring: nodes with equal fingerprints agree on the placement (rule S13).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub u64);

/// Where a node stores an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Home {
    /// As a replica of the partition.
    Owned(PartitionId),
    /// As a hint for another node, until that node has it (rule S5).
    Hinted {
        /// The key's partition.
        partition: PartitionId,
        /// The replica that did not answer.
        target: NodeId,
    },
}

impl Home {
    /// The key's partition.
    #[must_use]
    pub const fn partition(self) -> PartitionId {
        match self {
            Self::Owned(partition) | Self::Hinted { partition, .. } => partition,
        }
    }
}

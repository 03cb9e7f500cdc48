//! The request types that all layers share: a key, and a write to it.
//!
//! A layer that needs more (the waiting client, the context, the quorum) wraps these types instead of duplicating them.

use crate::{Actor, Clock, Dot};

/// A key with its precomputed partition and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key<'a> {
    /// The stored name, at most 65,535 bytes: the client's key, prefixed if its [`crate::Database`] requires that.
    pub bytes: &'a [u8],
    /// Its partition.
    pub partition: u16,
    /// The cluster's keyed hash of the bytes.
    pub hash: u128,
}

/// The core that serves `partition` on a node with `cores` cores. Every node computes the same mapping for its peers.
#[must_use]
pub fn core_among(partition: u16, partitions: u32, cores: u16) -> u16 {
    u16::try_from(u32::from(partition) * u32::from(cores) / partitions).expect("less than cores")
}

/// A client's write to a key: a new value or a delete.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Write<'a> {
    /// `None` deletes.
    pub value: Option<&'a [u8]>,
    /// Unix milliseconds; 0 = never.
    pub expires_at_ms: u64,
    /// For a write that only changes the expiry of a value that it read, or modifies it as INCR does: the write that
    /// created the value, which this write's context covers. See [`crate::Sibling::value_dot`].
    pub value_dot: Option<Dot>,
}

impl<'a> Write<'a> {
    /// A delete.
    pub const DELETE: Self = Self { value: None, expires_at_ms: 0, value_dot: None };

    /// A new value that expires at `expires_at_ms`; 0 = never.
    pub const fn value(value: &'a [u8], expires_at_ms: u64) -> Self {
        Self { value: Some(value), expires_at_ms, value_dot: None }
    }

    /// Stands in for the value dot of a new value whose coordinator uses its [versioned](Actor::versioned) actor, and of a
    /// delete with a client's context. Its clock is the lowest, so such a delete is older than every value that it has not seen.
    pub const VERSIONED: Dot = Dot::new(Clock::ZERO.next(), Actor::new(0, 0).versioned());

    /// Whether a full node takes it: it deletes the key, or only removes elements.
    pub fn only_removes(&self) -> bool {
        self.value.is_none_or(crate::value::only_removes)
    }

    /// Bytes of the value.
    pub fn value_bytes(&self) -> usize {
        self.value.map_or(0, <[u8]>::len)
    }
}

/// The limit that a store has reached. Each refuses all that the one before it refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fullness {
    /// It refuses new keys, and growth of a collection that needs memory.
    Memory,
    /// It takes only removals and changes of an expiry.
    Disk,
}

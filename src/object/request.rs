//! What a client asks of a key, in the words that every layer uses: the key, and what is to become of its value.
//!
//! Whatever a layer has to add (who waits, what was seen, how many nodes must have it) goes around these, never into a copy.

use crate::Dot;

/// A key, with what was computed of it once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key<'a> {
    /// The name under which it is stored, at most 65,535 bytes: as the client wrote it, or see [`crate::Database`].
    pub bytes: &'a [u8],
    /// Its partition.
    pub partition: u16,
    /// The cluster's keyed hash of the bytes.
    pub hash: u128,
}

/// The core of a node with so many `cores` that has one of so many `partitions`. Every node reckons the same for every other.
#[must_use]
pub fn core_among(partition: u16, partitions: u32, cores: u16) -> u16 {
    u16::try_from(u32::from(partition) * u32::from(cores) / partitions).expect("less than cores")
}

/// What a client wants a key's value to be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Write<'a> {
    /// `None` deletes.
    pub value: Option<&'a [u8]>,
    /// Unix milliseconds; 0 = never.
    pub expires_at_ms: u64,
    /// Of a write that only gives a value which was read another expiry, or changes it as INCR does: the write that made the value, which its context
    /// covers. See [`crate::Sibling::value_dot`].
    pub value_dot: Option<Dot>,
}

impl<'a> Write<'a> {
    /// No value any more.
    pub const DELETE: Self = Self { value: None, expires_at_ms: 0, value_dot: None };

    /// A new value, which expires at that instant; 0 = never.
    pub const fn value(value: &'a [u8], expires_at_ms: u64) -> Self {
        Self { value: Some(value), expires_at_ms, value_dot: None }
    }

    /// Bytes of the value.
    pub fn value_bytes(&self) -> usize {
        self.value.map_or(0, <[u8]>::len)
    }
}

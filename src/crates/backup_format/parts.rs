//! The parts of a backup's objects. The replies of DYN.BACKUP use them too.
//!
//! ```text
//! number   unsigned LEB128                  bytes     number │ so many bytes
//! hash     the upper 72 bits, big-endian    sibling   number (expiry) │ bytes (DUMP payload)
//! ```

use annulus_base::bytes::{Reader, put_bytes, put_varint};

/// The length of an encoded hash.
pub const HASH_BYTES: usize = 9;

/// Appends the upper 72 bits of a hash.
pub fn put_hash(out: &mut Vec<u8>, hash: u128) {
    out.extend_from_slice(&hash.to_be_bytes()[..HASH_BYTES]);
}

/// Bytes that are not parsed yet. A method returns `None` if they are malformed.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a>(Reader<'a>);

impl<'a> Input<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(Reader::new(bytes))
    }

    /// Takes one byte.
    pub fn byte(&mut self) -> Option<u8> {
        self.0.u8().ok()
    }

    /// Takes a number, which must fit in `T`.
    pub fn number<T: TryFrom<u128>>(&mut self) -> Option<T> {
        self.0.varint().ok()
    }

    /// Takes a length, and so many bytes.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        self.0.bytes().ok()
    }

    /// Takes a hash; its lower 56 bits become zeros.
    pub fn hash(&mut self) -> Option<u128> {
        let mut bytes = [0; 16];
        bytes[..HASH_BYTES].copy_from_slice(self.0.take(HASH_BYTES).ok()?);
        Some(u128::from_be_bytes(bytes))
    }

    /// Takes eight bytes, little-endian.
    pub fn fingerprint(&mut self) -> Option<u64> {
        self.0.u64().ok()
    }

    /// Parses items up to the end. Each must take at least one byte.
    pub fn all<T>(mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.0.rest().is_empty() {
            items.push(item(&mut self)?);
        }
        Some(items)
    }
}

/// One of a key's concurrent values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sibling {
    /// In Unix milliseconds; 0 for never.
    pub expires_at_ms: u64,
    /// As DUMP returns it.
    pub payload: Vec<u8>,
}

impl Sibling {
    /// Appends its encoding.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.expires_at_ms);
        put_bytes(out, &self.payload);
    }

    /// The inverse of [`Self::put`].
    pub fn take(input: &mut Input<'_>) -> Option<Self> {
        Some(Self { expires_at_ms: input.number()?, payload: input.bytes()?.to_vec() })
    }
}

//! A [`Reader`] for decoders that return an `Option`: every read returns `None` if too few bytes are left.
//!
//! Invariant: it never reads beyond the end, and each read consumes its bytes.

use annulus_base::bytes::Reader;

use crate::base::ids::NodeId;

/// A cursor over the unread bytes.
#[derive(Debug, Clone, Copy)]
pub struct CheckedBytes<'a> {
    reader: Reader<'a>,
}

impl<'a> CheckedBytes<'a> {
    /// Begins at the first byte.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { reader: Reader::new(bytes) }
    }

    /// The unread bytes.
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.reader.rest()
    }

    /// The next `count` bytes.
    pub fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.reader.take(count).ok()
    }

    /// One byte.
    pub fn u8(&mut self) -> Option<u8> {
        self.reader.u8().ok()
    }

    /// A little-endian `u16`.
    pub fn u16(&mut self) -> Option<u16> {
        self.reader.u16().ok()
    }

    /// A little-endian `u32`.
    pub fn u32(&mut self) -> Option<u32> {
        self.reader.u32().ok()
    }

    /// A little-endian `u64`.
    pub fn u64(&mut self) -> Option<u64> {
        self.reader.u64().ok()
    }

    /// Sixteen raw bytes.
    pub fn octets(&mut self) -> Option<[u8; 16]> {
        self.reader.array().ok()
    }

    /// A node id in six bytes; `None` if it is 0.
    pub fn node(&mut self) -> Option<NodeId> {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(self.take(6)?);
        NodeId::checked(u64::from_le_bytes(bytes))
    }
}

/// Appends a node id as [`CheckedBytes::node`] reads it.
pub fn write_node(node: NodeId, out: &mut Vec<u8>) {
    out.extend_from_slice(&node.raw().to_le_bytes()[..6]);
}

#[cfg(test)]
mod tests {
    use super::{CheckedBytes, write_node};
    use crate::base::ids::NodeId;

    #[test]
    fn nothing_is_read_beyond_the_end() {
        let mut bytes = vec![1, 2, 0, 3, 0, 0, 0];
        write_node(NodeId::new(0xffff_ffff_fffe), &mut bytes);
        let mut reader = CheckedBytes::new(&bytes);
        assert_eq!((reader.u8(), reader.u16(), reader.u32()), (Some(1), Some(2), Some(3)));
        assert_eq!(reader.u64(), None);
        assert_eq!(reader.node(), Some(NodeId::new(0xffff_ffff_fffe)));
        assert_eq!((reader.u8(), reader.take(0), reader.rest()), (None, Some(&[][..]), &[][..]));
        assert_eq!(CheckedBytes::new(&[0; 6]).node(), None);
    }
}

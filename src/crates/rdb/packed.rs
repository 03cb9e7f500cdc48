//! The encodings that hold all elements of a collection in one string.
//!
//! Each module has a function `walk`, which shows the elements to a visitor in order. It returns `None` if the bytes
//! are malformed, possibly after some visits.

mod intset;
pub(crate) mod listpack;
mod ziplist;
mod zipmap;

use crate::error::Fault;
use crate::format::Packing;

/// The last byte of a listpack, ziplist or zipmap.
const END: u8 = 0xFF;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Element<'a> {
    Bytes(&'a [u8]),
    Integer(i64),
}

impl Element<'_> {
    /// The length of its text.
    pub(crate) fn length(self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Integer(integer) => integer.unsigned_abs().max(1).ilog10() as usize + 1 + usize::from(integer < 0),
        }
    }

    pub(crate) fn to_vec(self) -> Vec<u8> {
        match self {
            Self::Bytes(bytes) => bytes.to_vec(),
            Self::Integer(integer) => integer.to_string().into_bytes(),
        }
    }
}

pub(crate) fn walk<'a>(packing: Packing, bytes: &'a [u8], visit: impl FnMut(Element<'a>)) -> Result<(), Fault> {
    match packing {
        Packing::Intset => intset::walk(bytes, visit).ok_or(Fault::Damaged("an intset is malformed")),
        Packing::Listpack => listpack::walk(bytes, visit).ok_or(Fault::Damaged("a listpack is malformed")),
        Packing::Ziplist => ziplist::walk(bytes, visit).ok_or(Fault::Damaged("a ziplist is malformed")),
        Packing::Zipmap => zipmap::walk(bytes, visit).ok_or(Fault::Damaged("a zipmap is malformed")),
    }
}

/// The unread bytes of a packed encoding.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    fn u32_le(&mut self) -> Option<usize> {
        usize::try_from(u32::from_le_bytes(self.array()?)).ok()
    }

    /// The length of a zipmap's string or of a ziplist's previous entry: one byte, or 254 and four bytes.
    fn short_or_long_length(&mut self) -> Option<usize> {
        match self.byte()? {
            END => None,
            254 => self.u32_le(),
            length => Some(length.into()),
        }
    }

    fn string(&mut self, length: usize) -> Option<Element<'a>> {
        self.take(length).map(Element::Bytes)
    }

    /// A signed little-endian integer of 1 to 8 bytes.
    fn integer(&mut self, width: usize) -> Option<Element<'a>> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Some(Element::Integer(i64::from_le_bytes(bytes) >> (64 - 8 * width)))
    }
}

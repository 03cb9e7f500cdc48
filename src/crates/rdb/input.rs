//! Bytes, lengths and strings from a `BufRead`, with their offset and checksum.
//!
//! The source's buffer is consumed only when all of it has been read, so the checksum runs over whole buffers.

use std::io::{BufRead, ErrorKind};

use crate::error::Fault;
use crate::format::{CRC, Checksum};
use crate::lzf;

pub(crate) struct Input<R> {
    source: R,
    /// The length of the source's buffer, and the number of its bytes that have been read.
    buffered: usize,
    position: usize,
    /// The number and the checksum of the bytes before that buffer.
    consumed: u64,
    checksum: Checksum,
}

/// The start of a string.
enum StringHeader {
    Raw { length: u64 },
    Integer(i32),
    Compressed { stored: u64, length: u64 },
}

impl<R> Input<R> {
    pub(crate) fn offset(&self) -> u64 {
        self.consumed + self.position as u64
    }
}

impl<R: BufRead> Input<R> {
    pub(crate) fn new(source: R) -> Self {
        Self { source, buffered: 0, position: 0, consumed: 0, checksum: CRC.digest() }
    }

    /// The checksum of all bytes that have been read.
    pub(crate) fn checksum(&mut self) -> Result<u64, Fault> {
        self.consume()?;
        Ok(self.checksum.clone().finalize())
    }

    /// Advances the source past the bytes that have been read.
    pub(crate) fn consume(&mut self) -> Result<(), Fault> {
        if self.position > 0 {
            self.checksum.update(self.source.fill_buf()?.get(..self.position).ok_or(Fault::Cut)?);
            self.source.consume(self.position);
            self.consumed += self.position as u64;
            self.buffered -= self.position;
            self.position = 0;
        }
        Ok(())
    }

    #[cold]
    fn refill(&mut self) -> Result<(), Fault> {
        self.consume()?;
        self.buffered = loop {
            match self.source.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => break result?.len(),
            }
        };
        Ok(())
    }

    #[inline]
    pub(crate) fn is_at_end(&mut self) -> Result<bool, Fault> {
        if self.position == self.buffered {
            self.refill()?;
        }
        Ok(self.buffered == 0)
    }

    /// Reads `length` bytes, and shows them to `visit` in the pieces in which they arrive.
    #[inline]
    fn pieces(&mut self, mut length: u64, mut visit: impl FnMut(&[u8])) -> Result<(), Fault> {
        while length > 0 {
            if self.is_at_end()? {
                return Err(Fault::Cut);
            }
            let taken = length.min((self.buffered - self.position) as u64) as usize;
            visit(self.source.fill_buf()?.get(self.position..self.position + taken).ok_or(Fault::Cut)?);
            self.position += taken;
            length -= taken as u64;
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, Fault> {
        if self.is_at_end()? {
            return Err(Fault::Cut);
        }
        let byte = *self.source.fill_buf()?.get(self.position).ok_or(Fault::Cut)?;
        self.position += 1;
        Ok(byte)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let mut array = [0; N];
        let mut filled = 0;
        self.pieces(N as u64, |piece| {
            array[filled..filled + piece.len()].copy_from_slice(piece);
            filled += piece.len();
        })?;
        Ok(array)
    }

    #[inline]
    pub(crate) fn bytes(&mut self, length: u64) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::new();
        self.pieces(length, |piece| {
            reserve_within(&mut bytes, piece.len(), usize::try_from(length).unwrap_or(usize::MAX));
            bytes.extend_from_slice(piece);
        })?;
        Ok(bytes)
    }

    pub(crate) fn skip(&mut self, length: u64) -> Result<(), Fault> {
        self.pieces(length, |_| {})
    }

    /// A number in the length encoding, which counts and identifiers use too.
    pub(crate) fn length(&mut self) -> Result<u64, Fault> {
        let first = self.byte()?;
        self.length_after(first)
    }

    #[inline]
    fn length_after(&mut self, first: u8) -> Result<u64, Fault> {
        match first {
            0x00..=0x3F => Ok(first.into()),
            0x40..=0x7F => Ok(u16::from_be_bytes([first & 0x3F, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(Fault::Damaged("a length has an unknown encoding")),
        }
    }

    pub(crate) fn skip_lengths(&mut self, count: usize) -> Result<(), Fault> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    #[inline]
    fn string_header(&mut self) -> Result<StringHeader, Fault> {
        Ok(match self.byte()? {
            0xC0 => StringHeader::Integer(i8::from_le_bytes(self.array()?).into()),
            0xC1 => StringHeader::Integer(i16::from_le_bytes(self.array()?).into()),
            0xC2 => StringHeader::Integer(i32::from_le_bytes(self.array()?)),
            0xC3 => StringHeader::Compressed { stored: self.length()?, length: self.length()? },
            first => StringHeader::Raw { length: self.length_after(first)? },
        })
    }

    /// A string in any encoding. A string longer than `bytes_max` is read past and gives `None`.
    pub(crate) fn string(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, Fault> {
        match self.string_header()? {
            StringHeader::Raw { length } if length > bytes_max as u64 => self.skip(length).map(|()| None),
            StringHeader::Raw { length } => self.bytes(length).map(Some),
            StringHeader::Integer(integer) => {
                Ok(Some(integer.to_string().into_bytes()).filter(|digits| digits.len() <= bytes_max))
            }
            StringHeader::Compressed { stored, length } => {
                lzf::check_lengths(stored, length)?;
                if length > bytes_max as u64 {
                    return self.skip(stored).map(|()| None);
                }
                lzf::decompress(&self.bytes(stored)?, length as usize).map(Some)
            }
        }
    }

    pub(crate) fn skip_string(&mut self) -> Result<(), Fault> {
        match self.string_header()? {
            StringHeader::Raw { length: stored } | StringHeader::Compressed { stored, .. } => self.skip(stored),
            StringHeader::Integer(_) => Ok(()),
        }
    }
}

/// Makes room for `more` bytes by doubling, but not beyond the announced `length`: a whole string wastes nothing.
#[inline]
pub(crate) fn reserve_within(bytes: &mut Vec<u8>, more: usize, length: usize) {
    if more > bytes.capacity() - bytes.len() {
        bytes.reserve_exact(bytes.len().min(length.saturating_sub(bytes.len())).max(more));
    }
}

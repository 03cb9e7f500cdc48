//! The parts of binary formats: little-endian integers, varints (unsigned LEB128), and strings after a varint length.
//!
//! Invariant: no input makes a [`Reader`] panic or read beyond its end.

/// The input ends within the value. Each format converts this into its own error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Truncated;

/// Why a varint, or the string after it, cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum VarintError {
    /// The input ends within the value.
    Truncated,
    /// The number is too large or too long for its type.
    Overflow,
}

impl From<Truncated> for VarintError {
    #[inline]
    fn from(Truncated: Truncated) -> Self {
        Self::Truncated
    }
}

/// A bounds-checked cursor over untrusted bytes.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Begins at the first byte.
    #[inline]
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The unread bytes.
    #[inline]
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Consumes the unread bytes.
    #[inline]
    pub fn take_rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// The next `count` bytes.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Truncated> {
        let (head, rest) = self.rest.split_at_checked(count).ok_or(Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    /// The next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Truncated> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(Truncated)?;
        self.rest = rest;
        Ok(*head)
    }

    /// One byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, Truncated> {
        self.array().map(u8::from_le_bytes)
    }

    /// A little-endian `u16`.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, Truncated> {
        self.array().map(u16::from_le_bytes)
    }

    /// A little-endian `u32`.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, Truncated> {
        self.array().map(u32::from_le_bytes)
    }

    /// A little-endian `u64`.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, Truncated> {
        self.array().map(u64::from_le_bytes)
    }

    /// A little-endian `u128`.
    #[inline]
    pub fn u128(&mut self) -> Result<u128, Truncated> {
        self.array().map(u128::from_le_bytes)
    }

    /// A number that [`put_varint`] wrote.
    #[inline]
    pub fn varint<T: TryFrom<u128>>(&mut self) -> Result<T, VarintError> {
        let mut number = 0;
        let mut shift = 0;
        while shift < 8 * size_of::<T>() {
            let byte = self.u8()?;
            number |= u128::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return number.try_into().map_err(|_| VarintError::Overflow);
            }
            shift += 7;
        }
        Err(VarintError::Overflow)
    }

    /// A string that [`put_bytes`] wrote.
    #[inline(always)]
    pub fn bytes(&mut self) -> Result<&'a [u8], VarintError> {
        // Most strings are short, and their length is one byte.
        let length = match self.rest() {
            [..0x80, ..] => self.u8()?.into(),
            _ => self.varint()?,
        };
        Ok(self.take(length)?)
    }
}

/// Appends a varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, number: impl Into<u128>) {
    let mut number = number.into();
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends a string's length as a varint, and then the string.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_every_width_are_read_back_or_refused() {
        for number in (0..128).flat_map(|bit| [(1 << bit) - 1, 1 << bit]).chain([u128::MAX]) {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, number);
            assert_eq!(Reader::new(&bytes).varint(), Ok(number));
            assert_eq!(Reader::new(&bytes).varint(), u64::try_from(number).map_err(|_| VarintError::Overflow));
            assert_eq!(Reader::new(&bytes[..bytes.len() - 1]).varint::<u128>(), Err(VarintError::Truncated));
        }
        assert_eq!(Reader::new(&[0xAC, 0x02]).varint(), Ok(300u64));
        assert_eq!(Reader::new(&[0x80; 30]).varint::<u128>(), Err(VarintError::Overflow));
    }
}

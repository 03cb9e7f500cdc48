//! Listpack: the size, the count, and the entries. Each entry ends in its own size, for walking backwards.

use super::{Cursor, END, Element};

const HEADER_BYTES: usize = 6;

pub(super) fn walk<'a>(bytes: &'a [u8], mut visit: impl FnMut(Element<'a>)) -> Option<()> {
    let mut cursor = Cursor(bytes);
    cursor.u32_le().filter(|size| *size == bytes.len())?;
    let announced = u16::from_le_bytes(cursor.array()?);
    let mut count = 0;
    while cursor.0 != [END] {
        visit(entry(&mut cursor)?);
        count += 1;
    }
    (announced == u16::MAX || usize::from(announced) == count).then_some(())
}

fn entry<'a>(cursor: &mut Cursor<'a>) -> Option<Element<'a>> {
    let unread = cursor.0.len();
    let element = element(cursor)?;
    check_trailing_size(cursor, unread - cursor.0.len())?;
    Some(element)
}

fn element<'a>(cursor: &mut Cursor<'a>) -> Option<Element<'a>> {
    match cursor.byte()? {
        integer @ 0x00..=0x7F => Some(Element::Integer(integer.into())),
        first @ 0x80..=0xBF => cursor.string((first & 0x3F).into()),
        // The shifts extend the sign of a 13-bit integer.
        first @ 0xC0..=0xDF => Some(Element::Integer((i16::from_be_bytes([first, cursor.byte()?]) << 3 >> 3).into())),
        first @ 0xE0..=0xEF => {
            let length = u16::from_be_bytes([first & 0x0F, cursor.byte()?]);
            cursor.string(length.into())
        }
        0xF0 => {
            let length = cursor.u32_le()?;
            cursor.string(length)
        }
        0xF1 => cursor.integer(2),
        0xF2 => cursor.integer(3),
        0xF3 => cursor.integer(4),
        0xF4 => cursor.integer(8),
        _ => None,
    }
}

/// The size has seven bits in each byte, the highest first. Redis 7 gives the sizes 2^14 - 1, 2^21 - 1 and 2^28 - 1 a
/// leading zero byte, and later servers do not.
fn check_trailing_size(cursor: &mut Cursor<'_>, size: usize) -> Option<()> {
    let padding = usize::from(*cursor.0.first()? == 0);
    let digits = cursor.take(size.ilog2() as usize / 7 + 1 + padding)?;
    let stored = digits.iter().fold(0, |stored, digit| stored << 7 | u64::from(digit & 0x7F));
    (stored == size as u64).then_some(())
}

/// The unread elements of a well-formed listpack. A method returns `None` at the end, or for another kind of element.
#[derive(Clone, Copy)]
pub(crate) struct Elements<'a>(&'a [u8]);

impl<'a> Elements<'a> {
    pub(crate) fn of(bytes: &'a [u8]) -> Option<Self> {
        walk(bytes, |_| {}).map(|()| Self(&bytes[HEADER_BYTES..]))
    }

    pub(crate) fn element(&mut self) -> Option<Element<'a>> {
        let mut cursor = Cursor(self.0);
        let element = entry(&mut cursor)?;
        self.0 = cursor.0;
        Some(element)
    }

    pub(crate) fn integer(&mut self) -> Option<i64> {
        match self.element()? {
            Element::Integer(integer) => Some(integer),
            Element::Bytes(_) => None,
        }
    }

    pub(crate) fn count(&mut self) -> Option<usize> {
        self.integer()?.try_into().ok()
    }

    pub(crate) fn skip(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.element().map(drop))
    }
}

/// Writes a listpack behind some other bytes.
pub(crate) struct ListpackWriter {
    bytes: Vec<u8>,
    start: usize,
    count: u16,
}

impl ListpackWriter {
    pub(crate) fn after(prefix: &[u8]) -> Self {
        Self { bytes: [prefix, &[0; HEADER_BYTES]].concat(), start: prefix.len(), count: 0 }
    }

    pub(crate) fn integer(&mut self, integer: i64) {
        let bytes = integer.to_le_bytes();
        match integer {
            _ if (0..0x80).contains(&integer) => self.entry(&bytes[..1], &[]),
            _ if i16::try_from(integer).is_ok() => self.entry(&[0xF1], &bytes[..2]),
            _ if i32::try_from(integer).is_ok() => self.entry(&[0xF3], &bytes[..4]),
            _ => self.entry(&[0xF4], &bytes),
        }
    }

    pub(crate) fn string(&mut self, string: &[u8]) {
        match string.len() {
            length @ 0..0x40 => self.entry(&[0x80 | length as u8], string),
            length @ 0x40..0x1000 => self.entry(&(0xE000 | length as u16).to_be_bytes(), string),
            length => self.entry(&[&[0xF0][..], &(length as u32).to_le_bytes()].concat(), string),
        }
    }

    fn entry(&mut self, head: &[u8], body: &[u8]) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(body);
        let size = head.len() + body.len();
        let highest = size.ilog2() / 7;
        self.bytes.push((size >> (7 * highest)) as u8);
        self.bytes.extend((0..highest).rev().map(|digit| (size >> (7 * digit)) as u8 | 0x80));
        self.count = self.count.saturating_add(1);
    }

    /// `None` if it exceeds 4 GiB.
    pub(crate) fn finish(mut self) -> Option<Vec<u8>> {
        self.bytes.push(END);
        let listpack = &mut self.bytes[self.start..];
        let size = u32::try_from(listpack.len()).ok()?;
        listpack[..4].copy_from_slice(&size.to_le_bytes());
        listpack[4..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        Some(self.bytes)
    }
}

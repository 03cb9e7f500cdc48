//! Listpack: the size, the count, and the entries. Each entry ends in its own size, for walking backwards.

use super::{Cursor, END, Element};

pub(super) fn walk<'a>(bytes: &'a [u8], mut visit: impl FnMut(Element<'a>)) -> Option<()> {
    let mut cursor = Cursor(bytes);
    cursor.u32_le().filter(|size| *size == bytes.len())?;
    let announced = u16::from_le_bytes(cursor.array()?);
    let mut count = 0;
    while cursor.0 != [END] {
        let unread = cursor.0.len();
        visit(element(&mut cursor)?);
        let size = unread - cursor.0.len();
        check_trailing_size(&mut cursor, size)?;
        count += 1;
    }
    (announced == u16::MAX || usize::from(announced) == count).then_some(())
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

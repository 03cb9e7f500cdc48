//! Ziplist, used before Redis 7: the size, the offset of the last entry, the count, and the entries. Each entry begins
//! with the size of the one before it.

use super::{Cursor, END, Element};

pub(super) fn walk<'a>(bytes: &'a [u8], mut visit: impl FnMut(Element<'a>)) -> Option<()> {
    let mut cursor = Cursor(bytes);
    cursor.u32_le().filter(|size| *size == bytes.len())?;
    let _last_entry_offset = cursor.u32_le()?;
    let announced = u16::from_le_bytes(cursor.array()?);
    let (mut count, mut previous_size) = (0, 0);
    while cursor.0 != [END] {
        let unread = cursor.0.len();
        cursor.short_or_long_length().filter(|size| *size == previous_size)?;
        visit(element(&mut cursor)?);
        previous_size = unread - cursor.0.len();
        count += 1;
    }
    (announced == u16::MAX || usize::from(announced) == count).then_some(())
}

fn element<'a>(cursor: &mut Cursor<'a>) -> Option<Element<'a>> {
    match cursor.byte()? {
        length @ 0x00..=0x3F => cursor.string(length.into()),
        first @ 0x40..=0x7F => {
            let length = u16::from_be_bytes([first & 0x3F, cursor.byte()?]);
            cursor.string(length.into())
        }
        0x80..=0xBF => {
            let length = u32::from_be_bytes(cursor.array()?);
            cursor.string(length.try_into().ok()?)
        }
        0xC0 => cursor.integer(2),
        0xD0 => cursor.integer(4),
        0xE0 => cursor.integer(8),
        0xF0 => cursor.integer(3),
        first @ 0xF1..=0xFD => Some(Element::Integer((first - 0xF1).into())),
        0xFE => cursor.integer(1),
        _ => None,
    }
}

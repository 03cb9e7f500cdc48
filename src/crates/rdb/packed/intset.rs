//! Intset: the width of an integer, the count, and the integers.

use super::{Cursor, Element};

pub(super) fn walk<'a>(bytes: &'a [u8], mut visit: impl FnMut(Element<'a>)) -> Option<()> {
    let mut cursor = Cursor(bytes);
    let width = cursor.u32_le().filter(|width| matches!(width, 2 | 4 | 8))?;
    for _ in 0..cursor.u32_le()? {
        visit(cursor.integer(width)?);
    }
    cursor.0.is_empty().then_some(())
}

//! Zipmap, the small hash before Redis 2.6: the count, then each field, its value and unused bytes.

use super::{Cursor, END, Element};

/// A count from this value on says that the pairs must be counted.
const COUNT_UNKNOWN: usize = 254;

pub(super) fn walk<'a>(bytes: &'a [u8], mut visit: impl FnMut(Element<'a>)) -> Option<()> {
    let mut cursor = Cursor(bytes);
    let announced = usize::from(cursor.byte()?);
    let mut count = 0;
    while cursor.0 != [END] {
        let length = cursor.short_or_long_length()?;
        visit(cursor.string(length)?);
        let length = cursor.short_or_long_length()?;
        let unused = cursor.byte()?;
        visit(cursor.string(length)?);
        cursor.take(unused.into())?;
        count += 1;
    }
    (announced >= COUNT_UNKNOWN || announced == count).then_some(())
}

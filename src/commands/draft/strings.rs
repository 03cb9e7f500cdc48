//! A key's string as its client wrote it, whether it is stored plain or compressed.

use annulus_object::value::{TypedValue, compression};

use super::{Change, Computed, Content, Draft, NewValue, content_after, stored_after, wrong_type};
use crate::commands::call::Stop;
use crate::commands::compression::Compression;

/// Holds a string that was stored compressed. Every command has one, and an empty `Vec` takes longer to make and to drop.
pub(crate) type Decompressed = Option<Box<[u8]>>;

const BAD_FRAME: &str =
    "ERR the value cannot be decompressed: it is damaged, or a newer version wrote it; overwrite or delete the key";

/// The string in a stored value. A compressed one is decompressed into `buffer`.
#[inline]
pub(crate) fn string_of<'v>(stored: &'v [u8], buffer: &'v mut Decompressed) -> Result<&'v [u8], Stop> {
    match TypedValue::of(stored) {
        TypedValue::String(string) => Ok(string),
        _ => decompressed(stored, buffer),
    }
}

/// The string in a stored value that has passed [`plain_content`].
pub(crate) fn plain_string_of(stored: &[u8]) -> Result<&[u8], Stop> {
    match TypedValue::of(stored) {
        TypedValue::String(string) => Ok(string),
        _ => Err(wrong_type(stored)),
    }
}

#[inline(never)]
fn decompressed<'v>(stored: &[u8], buffer: &'v mut Decompressed) -> Result<&'v [u8], Stop> {
    if !compression::is_compressed_string(stored) {
        return Err(wrong_type(stored));
    }
    let string = compression::decompress_string(stored).map_err(|_| BAD_FRAME)?;
    Ok(buffer.insert(string.into_boxed_slice()))
}

/// The same content, but a compressed string is decompressed into `buffer`.
pub(crate) fn plain_content<'v>(
    content: Option<Content<'v>>,
    buffer: &'v mut Decompressed,
) -> Result<Option<Content<'v>>, Stop> {
    match content {
        Some(Content::Stored(stored)) if compression::is_compressed_string(stored) => {
            Ok(Some(Content::Stored(decompressed(stored, buffer)?)))
        }
        other => Ok(other),
    }
}

impl Draft<'_> {
    /// The key's string.
    #[inline]
    pub(crate) fn string(&mut self) -> Result<Option<&[u8]>, Stop> {
        let stored = stored_after(&self.change, self.args, self.source)?;
        self.was_found = Some(stored.is_some());
        stored.map(|stored| string_of(stored, &mut self.decompressed)).transpose()
    }

    /// The key's string; `None` also if it has another type, as in MGET.
    pub(crate) fn string_if_any(&mut self) -> Result<Option<&[u8]>, Stop> {
        match self.string() {
            Err(stop) if stop.is_wrong_type() => Ok(None),
            result => result,
        }
    }

    /// As [`Draft::read`], but a string is not compressed.
    pub(in crate::commands) fn read_plain(&mut self) -> Result<Option<Content<'_>>, Stop> {
        let content = content_after(&self.change, self.args, self.source)?;
        self.was_found = Some(content.is_some());
        plain_content(content, &mut self.decompressed)
    }

    /// Compresses a string that has replaced the value of the key with this stored name. One that was derived from the old
    /// string stays plain, because APPEND and SETBIT come in series.
    pub(in crate::commands) fn compress_string(&mut self, name: &[u8], compression: &mut Compression) {
        if let Change::Set { value: value @ (NewValue::Argument(_) | NewValue::Copied(_)), .. } = &mut self.change
            && let Some(compressed) = compression.string(name, value.bytes(self.args))
        {
            *value = NewValue::Copied(Computed::from_vec(compressed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_frame_is_an_error_reply() {
        let mut stored = compression::compress(&[b'a'; 500]).unwrap();
        assert_eq!(string_of(&stored, &mut None), Ok(&[b'a'; 500][..]));
        assert!(wrong_type(&stored).is_wrong_type());
        stored.pop();
        assert_eq!(string_of(&stored, &mut None), Err(BAD_FRAME.into()));
    }
}

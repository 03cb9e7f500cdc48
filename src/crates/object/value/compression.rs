//! Strings and pages that are compressed with zstd, one value at a time.
//!
//! ```text
//! string   marker 8 │ type 11 │ flags 0 │ compressed bytes
//! page     its header up to its height, with flag 128 │ compressed bytes of the rest
//! compressed bytes   dictionary u16, always 0 │ plain length u32 │ zstd frame
//! ```
//!
//! The log, the partition files, the caches and the links carry these values like any other. A frame has no checksum of
//! its own, because its record has one.
//!
//! Invariant: decompression writes exactly the plain length, which is at most [`PLAIN_BYTES_MAX`], or fails.

use std::cell::RefCell;

use annulus_base::bytes::Reader;
use zstd::bulk::{Compressor, Decompressor};

use super::{
    BODY_AT, COMPRESSED_PAGE, COMPRESSED_STRING_TYPE, FLAGS_AT, MARKER, TYPE_AT, is_typed, tree, without_receipts,
};

/// A shorter value gains nothing.
const PLAIN_BYTES_MIN: usize = 128;
/// A longer value stays plain: compressing it would hold a core for over a millisecond.
pub const PLAIN_BYTES_MAX: usize = 128 << 10;
/// Higher levels save one to three per cent more of a JSON document, and take much longer.
const LEVEL: i32 = 1;
const NO_DICTIONARY: u16 = 0;

thread_local! {
    /// These only save allocations: a result does not depend on earlier calls.
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::new(new_compressor());
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

fn new_compressor() -> Compressor<'static> {
    let mut compressor = Compressor::new(LEVEL).expect("zstd has this level");
    compressor.include_contentsize(false).expect("zstd has this parameter");
    compressor
}

/// Compressed bytes are damaged, declare too much, or need a dictionary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BadFrame;

/// Whether a stored value is a compressed string, with or without receipts.
#[inline(always)]
#[must_use]
pub fn is_compressed_string(stored: &[u8]) -> bool {
    compressed_bytes_of(stored).is_some()
}

/// Whether a stored value is a compressed string or page. A release before protocol 11 cannot read it.
#[must_use]
pub fn is_compressed(stored: &[u8]) -> bool {
    is_compressed_string(stored) || super::has_flag(stored, COMPRESSED_PAGE)
}

#[inline(always)]
fn compressed_bytes_of(stored: &[u8]) -> Option<&[u8]> {
    let string = without_receipts(stored);
    if is_typed(string) { string[TYPE_AT..].strip_prefix(&[COMPRESSED_STRING_TYPE, 0]) } else { None }
}

/// The length that a compressed string declares, up to [`PLAIN_BYTES_MAX`]; `None` for any other value.
#[must_use]
pub fn plain_length(stored: &[u8]) -> Option<usize> {
    split(compressed_bytes_of(stored)?).ok().map(|(length, _)| length)
}

/// Whether a plain string or page is of a size that [`compress_if_smaller`] tries.
#[must_use]
pub fn has_compressible_size(stored: &[u8]) -> bool {
    (PLAIN_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&stored.len())
}

/// The compressed form of a stored string or page, if that saves an eighth.
#[must_use]
pub fn compress_if_smaller(stored: &[u8]) -> Option<Vec<u8>> {
    if !has_compressible_size(stored) {
        return None;
    }
    compress(stored).filter(|compressed| compressed.len() <= stored.len() - stored.len() / 8)
}

/// The compressed form of a stored string or page, even if it is longer. `None` for any other value, for one that is too
/// long, and for a string that begins with the marker.
#[must_use]
pub fn compress(stored: &[u8]) -> Option<Vec<u8>> {
    if stored.len() > PLAIN_BYTES_MAX {
        return None;
    }
    let (mut compressed, plain) = if is_typed(stored) {
        let (header, body) = tree::split_plain_page(stored)?;
        let mut header = header.to_vec();
        header[FLAGS_AT] |= COMPRESSED_PAGE;
        (header, body)
    } else {
        let mut header = Vec::with_capacity(BODY_AT);
        header.extend(MARKER.into_iter().chain([COMPRESSED_STRING_TYPE, 0]));
        (header, stored)
    };
    let frame = COMPRESSOR.with_borrow_mut(|compressor| compressor.compress(plain)).ok()?;
    compressed.extend_from_slice(&NO_DICTIONARY.to_le_bytes());
    compressed.extend_from_slice(&u32::try_from(plain.len()).expect("it is short").to_le_bytes());
    compressed.extend_from_slice(&frame);
    Some(compressed)
}

/// The bytes of a compressed string. They do not begin with the marker, so they are also its plain stored form.
pub fn decompress_string(stored: &[u8]) -> Result<Vec<u8>, BadFrame> {
    let string = decompress(compressed_bytes_of(stored).ok_or(BadFrame)?)?;
    if is_typed(&string) { Err(BadFrame) } else { Ok(string) }
}

pub(super) fn decompress(compressed: &[u8]) -> Result<Vec<u8>, BadFrame> {
    let (length, frame) = split(compressed)?;
    let mut plain = vec![0; length];
    let written = DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress_to_buffer(frame, &mut plain[..]));
    if written.ok() == Some(length) { Ok(plain) } else { Err(BadFrame) }
}

/// The plain length and the frame.
fn split(compressed: &[u8]) -> Result<(usize, &[u8]), BadFrame> {
    let mut reader = Reader::new(compressed);
    match (reader.u16(), reader.u32()) {
        (Ok(NO_DICTIONARY), Ok(length)) if length as usize <= PLAIN_BYTES_MAX => Ok((length as usize, reader.rest())),
        _ => Err(BadFrame),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Clock;
    use crate::value::{self, Receipts};

    const LENGTH_AT: usize = BODY_AT + 2;

    fn text(bytes: usize) -> Vec<u8> {
        b"a word, and another one; ".iter().copied().cycle().take(bytes).collect()
    }

    #[test]
    fn only_strings_that_gain_an_eighth_are_compressed() {
        let is_compressed = |string: &[u8]| compress_if_smaller(string).is_some();
        assert_eq!(
            [127, 128, PLAIN_BYTES_MAX, PLAIN_BYTES_MAX + 1].map(|bytes| is_compressed(&text(bytes))),
            [false, true, true, false]
        );
        let mut state = 1;
        let random: Vec<u8> = (0..512).flat_map(|_| annulus_base::random::next(&mut state).to_le_bytes()).collect();
        assert!(!is_compressed(&random));
        assert!(!is_compressed(&value::escaped(&[&MARKER, &text(500)[..]].concat()).unwrap()));
        assert_eq!(compress(&compress(&text(500)).unwrap()), None, "nothing is compressed twice");
    }

    #[test]
    fn a_compressed_string_is_a_string_also_behind_receipts() {
        let compressed = compress(&text(500)).unwrap();
        for stored in [Receipts::of(None, Clock::ZERO).with_string(&compressed), compressed] {
            assert_eq!((value::type_name(&stored), plain_length(&stored)), ("string", Some(500)));
            assert!(!value::is_hidden(&stored));
            assert_eq!(decompress_string(&stored), Ok(text(500)));
        }
    }

    #[test]
    fn a_frame_must_have_its_declared_length() {
        let compressed = compress(&text(500)).unwrap();
        for length in [0, 499, 501, PLAIN_BYTES_MAX as u32 + 1, u32::MAX] {
            let mut stored = compressed.clone();
            stored[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&length.to_le_bytes());
            assert_eq!(decompress_string(&stored), Err(BadFrame), "{length}");
        }
        assert!((0..compressed.len()).all(|end| decompress_string(&compressed[..end]).is_err()));
    }

    proptest! {
        #[test]
        fn damage_gives_an_error_or_the_declared_length(
            string in prop::collection::vec(b'a'..b'e', 0..2000),
            place: prop::sample::Index,
            byte: u8,
        ) {
            let mut stored = compress(&string).unwrap();
            prop_assert_eq!(decompress_string(&stored), Ok(string));
            let at = place.index(stored.len());
            stored[at] = byte;
            if let Ok(plain) = decompress_string(&stored) {
                prop_assert_eq!(Some(plain.len()), plain_length(&stored));
            }
        }
    }
}

//! Formats and parses keys, times and sizes.

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use annulus_object::Database;
use annulus_object::value::redo::RedoChunk;
use annulus_object::value::transaction::CommitRecord;
use annulus_object::value::tree::InternalName;

use crate::failure::Failure;

/// Escapes bytes: non-printable ones as `\xNN`, backslashes and quotes with a backslash.
pub(crate) fn escape(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Escapes only the control characters of a path or a message.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = String::new();
    for character in text.chars() {
        if character.is_control() {
            shown.push_str(&escape(character.encode_utf8(&mut [0; 4]).as_bytes()));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// The inverse of [`escape`]; text without a backslash is its own bytes.
pub(crate) fn unescape(text: &str) -> Result<Vec<u8>, Failure> {
    let wrong =
        || Failure::Usage(format!("{text:?} is not a key: after a backslash comes one of n r t ' \" \\ or xNN"));
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, others)) = rest.split_first() {
        rest = others;
        if *first != b'\\' {
            bytes.push(*first);
            continue;
        }
        let (escaped, others) = rest.split_first().ok_or_else(wrong)?;
        rest = others;
        bytes.push(match escaped {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'\'' | b'"' | b'\\' => *escaped,
            b'x' => {
                let (digits, others) = rest.split_at_checked(2).ok_or_else(wrong)?;
                rest = others;
                let digits = str::from_utf8(digits).map_err(|_| wrong())?;
                u8::from_str_radix(digits, 16).map_err(|_| wrong())?
            }
            _ => return Err(wrong()),
        });
    }
    Ok(bytes)
}

/// Quotes at most `most` bytes, adding the total length if it truncates.
pub(crate) fn excerpt(bytes: &[u8], most: usize) -> Cow<'static, str> {
    match bytes.get(..most) {
        Some(start) if bytes.len() > most => format!("\"{}\"… ({} bytes)", escape(start), bytes.len()).into(),
        _ => format!("\"{}\"", escape(bytes)).into(),
    }
}

/// Formats a stored name as its key, plus its database unless that is 0.
pub(crate) fn key(name: &[u8], most: usize) -> Cow<'static, str> {
    if let Some(partition) = CommitRecord::partition_of(name) {
        return format!("commit record of partition {partition}").into();
    }
    if let Some(slot) = RedoChunk::slot_of(name) {
        return format!("redo slot {slot}").into();
    }
    match InternalName::parse(name) {
        Some(InternalName::Page(tree, number)) => return format!("page {number} of tree {:032x}", tree.0).into(),
        Some(InternalName::Anchor(tree)) => return format!("anchor of tree {:032x}", tree.0).into(),
        None => {}
    }
    let (database, key) = Database::split(name);
    match database {
        Database::ZERO => excerpt(key, most),
        database => format!("{} in database {}", excerpt(key, most), database.number()).into(),
    }
}

/// Parses a hexadecimal hash prefix into the smallest and largest hash with that prefix.
pub(crate) fn hash_range(text: &str) -> Result<(u128, u128), Failure> {
    let digits = text.len();
    let number = u128::from_str_radix(text, 16).ok().filter(|_| digits <= 32 && !text.starts_with('+'));
    let number =
        number.ok_or_else(|| Failure::Usage(format!("{text:?} is not a hash: it has 1 to 32 hexadecimal digits")))?;
    let free = 128 - 4 * digits as u32;
    let low = number.checked_shl(free).unwrap_or(0);
    Ok((low, low | u128::MAX.checked_shr(4 * digits as u32).unwrap_or(0)))
}

/// The time now, Unix milliseconds.
pub(crate) fn now_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Unix milliseconds as an RFC 3339 time in UTC; as a number after the year 9999, where that format ends.
pub(crate) fn time(unix_ms: u64) -> String {
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    if unix_ms >= YEAR_10000_MS {
        return format!("{unix_ms}ms");
    }
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms)).to_string()
}

/// A number of bytes in three digits and a unit.
#[allow(clippy::cast_precision_loss, reason = "a figure to read")]
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut figure = count as f64 / 1024.0;
    let mut unit = 0;
    while figure >= 999.5 && unit + 1 < UNITS.len() {
        figure /= 1024.0;
        unit += 1;
    }
    let decimals = usize::from(figure < 99.95);
    format!("{figure:.decimals$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive() {
        let every: Vec<u8> = (0..=255).collect();
        assert_eq!(unescape(&escape(&every)).unwrap(), every);
        assert_eq!(unescape("plain:1").unwrap(), b"plain:1");
        for wrong in ["\\", "\\q", "\\x1", "\\xzz"] {
            assert!(unescape(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn hashes_by_their_beginning() {
        assert_eq!(hash_range("8").unwrap(), (0x8 << 124, (0x9 << 124) - 1));
        assert_eq!(hash_range(&"f".repeat(32)).unwrap(), (u128::MAX, u128::MAX));
        for wrong in ["", "g", "+1", &"0".repeat(33)] {
            assert!(hash_range(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_and_sizes() {
        assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(951_782_400_123), "2000-02-29T00:00:00.123Z");
        assert_eq!(time(1_767_225_599_999), "2025-12-31T23:59:59.999Z");
        assert_eq!(time(5_970_240_000_000), "2159-03-11T00:00:00.000Z");
        assert_eq!(time(253_402_300_799_999), "9999-12-31T23:59:59.999Z");
        assert_eq!(time(253_402_300_800_000), "253402300800000ms");
        assert_eq!([bytes(0), bytes(1023), bytes(1024), bytes(1 << 30)], ["0 B", "1023 B", "1.0 KiB", "1.0 GiB"]);
        assert_eq!(bytes(1000 << 10), "1.0 MiB");
    }
}

//! Parsing of decimal numbers and of header lines such as `*3` CR LF, by Redis' rules.
//!
//! Invariant: the result for a line does not depend on how much follows it.

/// A line of a type byte and a number.
pub(super) enum Line {
    Number { value: i64, next: usize },
    Incomplete { needed: usize },
    TooLong,
    Malformed,
}

/// Parses the line at `at`, whose type byte is known. The line has no CR before `scanned`, except possibly in the last
/// byte.
#[inline]
pub(super) fn number_line(input: &[u8], at: usize, scanned: usize, line_bytes_max: usize) -> Line {
    match short_number(&input[at + 1..]) {
        Some((value, rest)) => Line::Number { value: value.into(), next: input.len() - rest.len() },
        None => long_number(input, at, scanned, line_bytes_max),
    }
}

/// Fast path for nearly all lines: one to four digits without a leading zero, then CR LF. Returns the number and the
/// bytes behind the line. `None` falls back to [`long_number`].
#[inline(always)]
pub(super) fn short_number(line: &[u8]) -> Option<(u16, &[u8])> {
    let (first, mut rest) = line.split_first().filter(|(first, _)| matches!(first, b'1'..=b'9'))?;
    let mut value = u16::from(first - b'0');
    for _ in 0..3 {
        let [digit @ b'0'..=b'9', more @ ..] = rest else { break };
        (value, rest) = (value * 10 + u16::from(digit - b'0'), more);
    }
    Some((value, rest.strip_prefix(b"\r\n")?))
}

/// General path: any line, complete or not.
#[cold]
fn long_number(input: &[u8], at: usize, scanned: usize, line_bytes_max: usize) -> Line {
    let window_end = input.len().min(at + line_bytes_max + 1);
    // The byte before `scanned` may be a CR whose LF was missing.
    let from = scanned.saturating_sub(1).max(at + 1).min(window_end);
    let Some(found) = input[from..window_end].iter().position(|byte| *byte == b'\r') else {
        return if window_end - at > line_bytes_max { Line::TooLong } else { Line::Incomplete { needed: 2 } };
    };
    let end = from + found;
    match input.get(end + 1) {
        None => Line::Incomplete { needed: 1 },
        Some(b'\n') => match decimal(&input[at + 1..end]) {
            Some(value) => Line::Number { value, next: end + 2 },
            None => Line::Malformed,
        },
        Some(_) => Line::Malformed,
    }
}

/// Parses an `i64` as Redis does: an optional minus, no plus, no leading zeros, and nothing else.
pub(super) fn decimal(text: &[u8]) -> Option<i64> {
    if text == b"0" {
        return Some(0);
    }
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.len() > 19 || !matches!(digits.first(), Some(b'1'..=b'9')) {
        return None;
    }
    let mut value: i64 = 0;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        // Accumulate negatively, because `i64::MIN` has no positive counterpart.
        value = value.checked_mul(10)?.checked_sub(i64::from(digit))?;
    }
    if negative { Some(value) } else { value.checked_neg() }
}

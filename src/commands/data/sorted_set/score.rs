//! Scores as text, in the layout of Redis 7.2 (`fpconv_dtoa`). Redis finds the digits with Grisu2, which for a few
//! numbers yields other digits than the shortest ones used here. Both read back as the same number.

use annulus_net::resp::{Protocol, writer};
use annulus_object::value::Element;

use crate::commands::call::{ReplyWriter, Stop};
use crate::commands::elements::write_pairs;
use crate::commands::float;

/// Integers up to this size are written with all their digits.
const INTEGER_MAX: f64 = (1u64 << 62) as f64;

/// Parses a score, a weight or an element to sort. Overflow and underflow to zero are errors.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    float::parse(text).filter(|number| *number != 0.0 || float::is_zero(text))
}

/// Parses a bound of a range. As with C's `strtod`, blanks may lead and an empty text is zero.
pub(super) fn parse_lenient(text: &[u8]) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    float::parse_saturating(text.trim_ascii_start())
}

/// The stored form of a score. Negative zero becomes zero, as in Redis' small sorted sets.
pub(in crate::commands) fn encode(score: f64) -> [u8; 8] {
    assert!(!score.is_nan(), "NaN has no place in the order");
    (score + 0.0).to_le_bytes()
}

/// Writes a score: a bulk string in RESP2, and a double in RESP3.
pub(in crate::commands) fn write(reply: &mut ReplyWriter<'_>, score: f64) -> Result<(), Stop> {
    let (mut buffer, general);
    let integer = score as i64;
    let text = if (integer as f64).to_bits() == score.to_bits() && score.abs() <= INTEGER_MAX {
        buffer = [0; 20];
        integer_text(integer, &mut buffer)
    } else {
        general = fraction_text(score);
        general.as_bytes()
    };
    if reply.protocol == Protocol::Resp3 {
        reply.out.push(b',');
        reply.out.extend_from_slice(text);
        reply.out.extend_from_slice(b"\r\n");
    } else {
        writer::bulk(reply.out, text);
    }
    Ok(())
}

pub(super) fn write_or_null(reply: &mut ReplyWriter<'_>, score: Option<f64>) -> Result<(), Stop> {
    match score {
        Some(score) => write(reply, score),
        None => reply.null(),
    }
}

pub(super) fn write_of(reply: &mut ReplyWriter<'_>, member: Element<'_>) -> Result<(), Stop> {
    write(reply, member.score())
}

/// An array of members, with or without their scores.
pub(super) fn write_members<'e>(
    reply: &mut ReplyWriter<'_>,
    members: impl ExactSizeIterator<Item = Element<'e>>,
    with_scores: bool,
) -> Result<(), Stop> {
    if with_scores { write_pairs(reply, members, write_of) } else { reply.labels(members) }
}

fn integer_text(integer: i64, buffer: &mut [u8; 20]) -> &[u8] {
    let (mut rest, mut start) = (integer.unsigned_abs(), buffer.len());
    while rest > 0 || start == buffer.len() {
        start -= 1;
        buffer[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    buffer[start - 1] = b'-';
    &buffer[start - usize::from(integer < 0)..]
}

/// The text of a score that is fractional, very large, infinite or negative zero.
fn fraction_text(score: f64) -> String {
    let scientific = format!("{score:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific };
    let exponent: i32 = exponent.parse().expect("Rust prints an exponent in decimal");
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    let is_plain = if decimals <= 0 { decimals >= -7 } else { decimals < 7 || exponent.abs() < 4 };
    if is_plain { score.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

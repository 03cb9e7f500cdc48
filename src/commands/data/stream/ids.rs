//! The ids of entries in arguments and replies.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use annulus_object::value::stream::StreamId;

use crate::commands::Args;
use crate::commands::call::{ReplyWriter, Stop};

const INVALID: &str = "ERR Invalid stream ID specified as stream command argument";
/// Two numbers of 20 digits, and a dash.
const TEXT_BYTES_MAX: usize = 41;

pub(super) fn number(text: &[u8]) -> Result<u64, Stop> {
    Ok(str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(INVALID)?)
}

fn parse_with(text: &[u8], default_sequence: u64) -> Result<StreamId, Stop> {
    Ok(match text.iter().position(|byte| *byte == b'-') {
        Some(dash) => StreamId::new(number(&text[..dash])?, number(&text[dash + 1..])?),
        None => StreamId::new(number(text)?, default_sequence),
    })
}

/// `ms-sequence`, or `ms` for `ms-0`.
pub(super) fn parse(text: &[u8]) -> Result<StreamId, Stop> {
    parse_with(text, 0)
}

pub(super) fn parse_distinct(texts: Args<'_>) -> Result<BTreeSet<StreamId>, Stop> {
    texts.iter().map(|text| parse(text)).collect()
}

/// An id, `-` or `+`.
pub(super) fn parse_bound(text: &[u8], default_sequence: u64) -> Result<StreamId, Stop> {
    match text {
        b"-" => Ok(StreamId::ZERO),
        b"+" => Ok(StreamId::MAX),
        _ => parse_with(text, default_sequence),
    }
}

/// A range whose bounds `(` makes exclusive.
pub(super) fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<StreamId>, Stop> {
    let start = match start.strip_prefix(b"(") {
        Some(id) => parse(id)?.successor().ok_or("ERR invalid start ID for the interval")?,
        None => parse_bound(start, 0)?,
    };
    let end = match end.strip_prefix(b"(") {
        Some(id) => parse_with(id, u64::MAX)?.predecessor().ok_or("ERR invalid end ID for the interval")?,
        None => parse_bound(end, u64::MAX)?,
    };
    Ok(start..=end)
}

pub(super) fn write(reply: &mut ReplyWriter<'_>, id: StreamId) -> Result<(), Stop> {
    let mut text = [b'-'; TEXT_BYTES_MAX];
    let dash = put_digits(&mut text, id.sequence()) - 1;
    let start = put_digits(&mut text[..dash], id.ms());
    reply.bulk(&text[start..])
}

/// Writes a number at the end of a buffer, and returns its start.
fn put_digits(text: &mut [u8], mut number: u64) -> usize {
    let mut at = text.len();
    loop {
        at -= 1;
        text[at] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return at;
        }
    }
}

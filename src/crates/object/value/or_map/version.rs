//! One version of an element: a value, or the running total of one writer's increments.
//!
//! ```text
//! version   tag u128 │ kind u8 │ 0: the element's value │ 1: bytes u32, another value │ 2: sum i64
//!           with 128 added to the kind: clock u64 │ age u8 │ writer │ of a total: removed clock u64, removed sum i64
//! writer    0: nobody │ 1, proposer u64 │ 2, the dot of a run's head
//! tag       clock u80 │ random u48            a clock is Unix milliseconds and a counter of 16 bits
//! ```
//!
//! Invariant: one writer raises a total's clock and sum, so a clock of a total has one sum.

use std::borrow::Cow;

use annulus_base::bytes::Reader;

use super::codec::{put_bytes, put_dot, read_bytes, read_dot};
use crate::mutation::{Mutation, mutated};
use crate::value::decimal::Decimal;
use crate::value::field_expiry::Field;
use crate::{DecodeError, Dot};

const HAS_DETAILS: u8 = 128;
const COUNTER_BITS: u32 = 16;
const RANDOM_BITS: u32 = 48;

/// The first clock of a millisecond.
pub(super) fn clock_at(unix_ms: u64) -> u64 {
    unix_ms.saturating_mul(1 << COUNTER_BITS)
}

pub(super) fn ms_of(clock: u64) -> u64 {
    clock >> COUNTER_BITS
}

pub(super) fn clock_of_dot(dot: Dot) -> u64 {
    clock_at(dot.clock.unix_ms()) + u64::from(dot.clock.logical())
}

/// An even tag. The same write uses the next one for an increment that follows a value.
pub(super) fn tag_of(clock: u64, random: u64) -> u128 {
    u128::from(clock) << RANDOM_BITS | u128::from(random & ((1 << RANDOM_BITS) - 2))
}

pub(super) fn clock_of(tag: u128) -> u64 {
    ((tag >> RANDOM_BITS) as u64).max(1)
}

/// A state of a version: its clock, and the sum if it is a total.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Progress {
    pub(super) clock: u64,
    pub(super) sum: i64,
}

impl Progress {
    /// Includes every state.
    pub(super) const ALL: Self = Self { clock: u64::MAX, sum: 0 };

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.clock.to_le_bytes());
        out.extend(self.sum.to_le_bytes());
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { clock: reader.u64()?, sum: reader.u64()?.cast_signed() })
    }
}

/// Who may still change a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    Nobody,
    /// The Paxos rounds of the core with this id.
    Proposer(u64),
    /// The run with this head.
    Run(Dot),
}

impl Writer {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Nobody => out.push(0),
            Self::Proposer(id) => {
                out.push(1);
                out.extend(id.to_le_bytes());
            }
            Self::Run(head) => {
                out.push(2);
                put_dot(out, head);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            0 => Ok(Self::Nobody),
            1 => Ok(Self::Proposer(reader.u64()?)),
            2 => Ok(Self::Run(read_dot(reader)?)),
            _ => Err(DecodeError::Field),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ElementVersion<'a> {
    pub(super) tag: u128,
    /// `None` for a total.
    pub(super) value: Option<Cow<'a, [u8]>>,
    pub(super) added: Progress,
    /// The latest state that a removal has seen.
    pub(super) removed: Progress,
    pub(super) writer: Writer,
    /// The garbage collections since a total last changed.
    pub(super) age: u8,
}

impl<'a> ElementVersion<'a> {
    pub(super) fn total(tag: u128, sum: i64) -> Self {
        let added = Progress { clock: clock_of(tag), sum };
        Self { tag, value: None, added, removed: Progress::default(), writer: Writer::Nobody, age: 0 }
    }

    pub(super) fn value(tag: u128, value: impl Into<Cow<'a, [u8]>>) -> Self {
        Self { value: Some(value.into()), ..Self::total(tag, 0) }
    }

    pub(super) fn is_total(&self) -> bool {
        self.value.is_none()
    }

    pub(super) fn is_live(&self) -> bool {
        self.added.clock > self.removed.clock
    }

    /// The increments of a total that are not removed.
    pub(super) fn amount(&self) -> i128 {
        i128::from(self.added.sum) - i128::from(self.removed.sum)
    }

    /// Applies a removal that has seen this state.
    pub(super) fn remove(&mut self, seen: Progress) {
        let takes_all = !self.is_total() || mutated(Mutation::RemovalTakesWholeTotal);
        self.removed = self.removed.max(if takes_all { self.added } else { seen });
    }

    /// Adds an increment to this version, if that is a live total of the same writer and does not overflow.
    pub(super) fn try_add(&mut self, increment: &Self) -> bool {
        let is_own = self.writer == increment.writer && self.writer != Writer::Nobody;
        let fits = is_own && self.is_total() && increment.is_total() && self.is_live();
        let Some(sum) = self.added.sum.checked_add(increment.added.sum).filter(|_| fits) else { return false };
        self.added = Progress { clock: increment.added.clock.max(self.added.clock + 1), sum };
        self.age = 0;
        true
    }

    pub(super) fn encode(&self, shown: &[u8], out: &mut Vec<u8>) {
        let has_details = self.writer != Writer::Nobody
            || self.added.clock != clock_of(self.tag)
            || self.removed != Progress::default()
            || self.age > 0;
        let details = if has_details { HAS_DETAILS } else { 0 };
        out.extend(self.tag.to_le_bytes());
        match self.value.as_deref() {
            Some(value) if value == shown => out.push(details),
            Some(value) => {
                out.push(details | 1);
                put_bytes(out, value);
            }
            None => {
                out.push(details | 2);
                out.extend(self.added.sum.to_le_bytes());
            }
        }
        assert!(self.is_total() || self.is_live(), "a removed value is not stored");
        if has_details {
            out.extend(self.added.clock.to_le_bytes());
            out.push(self.age);
            self.writer.encode(out);
            if self.is_total() {
                self.removed.encode(out);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'a>, shown: &'a [u8]) -> Result<Self, DecodeError> {
        let (tag, kind) = (reader.u128()?, reader.u8()?);
        let mut version = match kind & !HAS_DETAILS {
            0 => Self::value(tag, shown),
            1 => Self::value(tag, read_bytes(reader)?),
            2 => Self::total(tag, reader.u64()?.cast_signed()),
            _ => return Err(DecodeError::Field),
        };
        if kind & HAS_DETAILS != 0 {
            version.added.clock = reader.u64()?;
            version.age = reader.u8()?;
            version.writer = Writer::read(reader)?;
            if version.is_total() {
                version.removed = Progress::read(reader)?;
            }
        }
        if version.is_total() || version.is_live() { Ok(version) } else { Err(DecodeError::Field) }
    }
}

pub(super) fn integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

pub(super) fn live<'v, 'a>(versions: &'v [ElementVersion<'a>]) -> impl Iterator<Item = &'v ElementVersion<'a>> {
    versions.iter().filter(|version| version.is_live())
}

/// Of concurrent values the one with the highest tag.
fn newest_value<'v>(versions: &'v [ElementVersion<'_>]) -> &'v [u8] {
    let values = live(versions).filter_map(|version| Some((version.tag, version.value.as_deref()?)));
    values.max().map_or(b"0", |(_, value)| value)
}

/// The newest value plus all totals, unless that value is no integer.
pub(super) fn number(versions: &[ElementVersion<'_>]) -> Option<i128> {
    Some(
        i128::from(integer(Field::of(newest_value(versions)).value())?)
            + live(versions).map(ElementVersion::amount).sum::<i128>(),
    )
}

/// The value of an element with these versions, if it is present. A sum of integers saturates at 64 bits, and a value
/// that is no number hides the totals.
pub(super) fn shown<'v>(versions: &'v [ElementVersion<'_>], is_cumulative: bool) -> Option<Cow<'v, [u8]>> {
    live(versions).next()?;
    let newest = || Field::of(newest_value(versions));
    let sum = || match number(versions) {
        Some(sum) => Some(sum.clamp(i64::MIN.into(), i64::MAX.into()).to_string()),
        // Older releases read that format, and must compute the same value.
        None if !is_cumulative => None,
        None => {
            let totals = Decimal::of_integer(live(versions).map(ElementVersion::amount).sum());
            Some(Decimal::parse(newest().value())?.plus(totals)?.to_string())
        }
    };
    let sum = live(versions).any(ElementVersion::is_total).then(sum).flatten();
    Some(match sum {
        None => newest_value(versions).into(),
        Some(sum) if newest().expires_at_ms() == 0 => sum.into_bytes().into(),
        Some(sum) => Field::new(sum.as_bytes(), newest().expires_at_ms()).encode().into_owned().into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_value_that_is_not_live_is_refused() {
        let mut stored = Vec::new();
        ElementVersion { age: 1, ..ElementVersion::value(0, &b"v"[..]) }.encode(b"v", &mut stored);
        assert!(ElementVersion::read(&mut Reader::new(&stored), b"v").is_ok());
        // The clock follows the tag and the kind.
        stored[17..25].fill(0);
        assert!(ElementVersion::read(&mut Reader::new(&stored), b"v").is_err());
    }
}

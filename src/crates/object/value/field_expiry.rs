//! The stored form of hash fields that expire.
//!
//! ```text
//! value of a field   the client's bytes, or: marker 8 │ expiry u48 │ the client's bytes
//! summary            the key's own expiry u64 │ the earliest expiry of a field u64 │ the latest u64
//! packed hash        flag 32; the summary follows the elements
//! root               flag 32; the tree section has the summary, and also the top node of the expiry index
//! ```
//!
//! An expiry is part of its field's stored value. So pages, patches, copies and merges carry it unchanged, and the first
//! expiry of a large hash rewrites one leaf. A client's value that begins with the marker is stored with the expiry 0.
//! As with typed values, an older store that holds the marker by chance is ignored.
//!
//! Invariant: a stored hash has a summary exactly if one of its fields has an expiry. A leaf never has one.

use std::borrow::Cow;

use super::tree::{Missing, summary_of_root};
use super::{Collection, CollectionMut, CollectionType, Elements, FIELD_EXPIRIES, FLAGS_AT, has_flag, is_paged};
use crate::mutation::{Mutation, mutated};

/// It must never change: data is stored under it.
const MARKER: [u8; 8] = [0xFD, 0x3B, 0x8E, 0x15, 0xA7, 0x62, 0xC9, 0x4F];
const EXPIRY_BYTES: usize = 6;
/// In the year 10889. A score holds it exactly.
const EXPIRY_MS_MAX: u64 = (1 << (8 * EXPIRY_BYTES)) - 1;
pub(super) const SUMMARY_BYTES: usize = 24;

/// The value of a hash field as its client sees it, and its expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Field<'a> {
    value: &'a [u8],
    expires_at_ms: u64,
}

impl<'a> Field<'a> {
    /// The expiry is in Unix milliseconds, and 0 for never. It saturates at 48 bits.
    #[inline]
    #[must_use]
    pub fn new(value: &'a [u8], expires_at_ms: u64) -> Self {
        Self { value, expires_at_ms: expires_at_ms.min(EXPIRY_MS_MAX) }
    }

    /// Parses the [value](super::Element::value) of a hash's element.
    #[inline]
    #[must_use]
    pub fn of(stored: &'a [u8]) -> Self {
        match stored.strip_prefix(&MARKER).and_then(<[u8]>::split_first_chunk) {
            Some((&[a, b, c, d, e, f], value)) => Self::new(value, u64::from_le_bytes([a, b, c, d, e, f, 0, 0])),
            None => Self::new(stored, 0),
        }
    }

    /// The value of its element. Every value that enters a hash passes here, also without an expiry.
    #[inline]
    #[must_use]
    pub fn encode(self) -> Cow<'a, [u8]> {
        if !self.needs_marker() {
            return self.value.into();
        }
        [&MARKER[..], &self.expires_at_ms.to_le_bytes()[..EXPIRY_BYTES], self.value].concat().into()
    }

    /// Whether its stored form differs from the client's bytes.
    #[inline]
    #[must_use]
    pub fn needs_marker(self) -> bool {
        self.expires_at_ms != 0 || self.value.starts_with(&MARKER)
    }

    /// The client's bytes.
    #[inline]
    #[must_use]
    pub fn value(self) -> &'a [u8] {
        self.value
    }

    /// In Unix milliseconds; 0 for never.
    #[inline]
    #[must_use]
    pub fn expires_at_ms(self) -> u64 {
        self.expires_at_ms
    }

    /// Whether it has not expired at this time.
    #[inline]
    #[must_use]
    pub fn is_live(self, now_ms: u64) -> bool {
        self.expires_at_ms == 0 || self.expires_at_ms > now_ms
    }
}

/// The expiries of a hash that has field expiries. All are in Unix milliseconds, and 0 for never.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpirySummary {
    pub(super) key_ms: u64,
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

impl ExpirySummary {
    /// The summary of a stored value, if that is a hash with field expiries, packed or paged.
    #[inline]
    #[must_use]
    pub fn of(stored: &[u8]) -> Option<Self> {
        match has_flag(stored, FIELD_EXPIRIES) {
            false => None,
            true if is_paged(stored) => summary_of_root(stored),
            true => Collection::parse(stored)?.expiry_summary(),
        }
    }

    /// The expiry that TTL shows.
    #[must_use]
    pub fn key_expiry_ms(self) -> u64 {
        self.key_ms
    }

    /// The earliest expiry of a stored field. It may have passed.
    #[must_use]
    pub fn earliest_ms(self) -> u64 {
        self.earliest_ms
    }

    /// The expiry of the key's record: the key's own, or that of its last field if that is earlier (rule H3).
    #[must_use]
    pub fn record_expiry_ms(self) -> u64 {
        if mutated(Mutation::EmptyHashStays) {
            return self.key_ms;
        }
        [self.key_ms, self.latest_ms].into_iter().filter(|expiry_ms| *expiry_ms != 0).min().unwrap_or(0)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[key, earliest, latest], []) = bytes.as_chunks() else { return None };
        let [key_ms, earliest_ms, latest_ms] = [key, earliest, latest].map(u64::from_le_bytes);
        Some(Self { key_ms, earliest_ms, latest_ms })
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.key_ms, self.earliest_ms, self.latest_ms].into_iter().flat_map(u64::to_le_bytes));
    }
}

/// The expiry that TTL shows for a stored value whose record has this expiry.
#[must_use]
pub fn key_expiry_ms(stored: &[u8], record_expiry_ms: u64) -> u64 {
    ExpirySummary::of(stored).map_or(record_expiry_ms, ExpirySummary::key_expiry_ms)
}

impl<'a> Collection<'a> {
    /// The bytes of its summary; empty if it has none.
    #[inline]
    pub(super) fn summary_bytes(&self) -> &'a [u8] {
        let packed = self.packed();
        if packed[FLAGS_AT] & FIELD_EXPIRIES == 0 { &[] } else { &packed[packed.len() - SUMMARY_BYTES..] }
    }

    /// Its summary, if it is a hash with field expiries.
    #[inline]
    #[must_use]
    pub fn expiry_summary(&self) -> Option<ExpirySummary> {
        ExpirySummary::decode(self.summary_bytes())
    }

    /// The expiry of each field, in their order. Another type than a hash has none.
    pub fn field_expiries(self) -> impl Iterator<Item = u64> + use<'a> {
        let count = if self.of_type() == CollectionType::Hash { self.len() } else { 0 };
        self.range(0..count).map(|element| Field::of(element.value).expires_at_ms)
    }
}

impl CollectionMut<'_> {
    /// Whether it is a hash that had field expiries before the edits.
    #[inline]
    #[must_use]
    pub fn has_expiry_summary(&self) -> bool {
        self.packed[FLAGS_AT] & FIELD_EXPIRIES != 0
    }

    /// Updates the summary after edits, given the key's own expiry.
    pub fn summarize_expiries(&mut self, key_expiry_ms: u64) -> Option<ExpirySummary> {
        let (mut earliest_ms, mut latest_ms) = (u64::MAX, 0);
        for expiry_ms in self.view().field_expiries() {
            let expiry_ms = if expiry_ms == 0 { u64::MAX } else { expiry_ms };
            earliest_ms = earliest_ms.min(expiry_ms);
            latest_ms = latest_ms.max(expiry_ms);
        }
        let body_bytes = self.packed.len() - self.view().summary_bytes().len();
        self.packed.truncate(body_bytes);
        self.packed[FLAGS_AT] &= !FIELD_EXPIRIES;
        if earliest_ms == u64::MAX {
            return None;
        }
        let latest_ms = if latest_ms == u64::MAX { 0 } else { latest_ms };
        let summary = ExpirySummary { key_ms: key_expiry_ms, earliest_ms, latest_ms };
        self.packed[FLAGS_AT] |= FIELD_EXPIRIES;
        summary.encode(self.packed);
        Some(summary)
    }

    /// Removes the fields that have expired at a time, and returns their number.
    pub fn remove_expired(&mut self, now_ms: u64) -> usize {
        let expired = self.view().field_expiries().enumerate().filter(|(_, at_ms)| (1..=now_ms).contains(at_ms));
        let positions: Vec<usize> = expired.map(|(position, _)| position).collect();
        self.remove_all(&positions);
        positions.len()
    }
}

impl Elements<'_> {
    /// Its summary, if it is a hash with field expiries.
    #[inline]
    #[must_use]
    pub fn expiry_summary(self) -> Option<ExpirySummary> {
        match self {
            Self::Packed(packed) => packed.expiry_summary(),
            Self::Paged(tree) => tree.expiry_summary(),
        }
    }

    /// Whether it is a hash that still stores fields which have expired at a time.
    #[inline]
    #[must_use]
    pub fn has_expired_fields(self, now_ms: u64) -> bool {
        self.expiry_summary().is_some_and(|summary| summary.earliest_ms <= now_ms)
    }

    /// The number of elements, without those fields (rule H1).
    #[inline]
    pub fn live_len(self, now_ms: u64) -> Result<usize, Missing> {
        let expired = match self {
            _ if !self.has_expired_fields(now_ms) || mutated(Mutation::ExpiredFieldCounted) => 0,
            Self::Packed(packed) => packed.field_expiries().filter(|at_ms| (1..=now_ms).contains(at_ms)).count(),
            Self::Paged(tree) => tree.count_expired(now_ms)?,
        };
        Ok(self.len() - expired)
    }
}

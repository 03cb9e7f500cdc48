//! Receipts settle a Paxos write that ended in doubt (rule G3), like the client sessions of Raft (Ongaro 2014, section
//! 6.3). A value carries the receipt of the last write of each recent writer. After a doubt, the writer reads the
//! key in a new round: its receipt is there exactly if its write is part of the key's history.
//!
//! A collection has its receipts in a section behind its elements, and a string in a section before its bytes.
//!
//! Invariant: every write that has read a clock of at least `since` has its receipt here, or a later one of its node.

use annulus_base::bytes::Reader;

use super::collection::HEADER_BYTES;
use super::{BODY_AT, Collection, MARKER, STRING_RECEIPTS, Section, TYPE_AT, collection_of, is_paged, is_typed};
use crate::mutation::{Mutation, mutated};
use crate::{Clock, DecodeError, read_clock};

/// The most nodes whose receipts a value keeps.
const WRITERS_MAX: usize = 16;

/// The identity of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The node of the write's clients. It writes a key in one round at a time.
    pub node: u64,
    /// A random number. Its upper half is the time of the write, unless a version before 0.4 has chosen it.
    pub token: u64,
    /// The highest clock of the state that the write has read.
    pub base: Clock,
}

impl Receipt {
    /// The token of a write at this time.
    #[must_use]
    pub fn token_at(unix_ms: u64, random: u64) -> u64 {
        ((unix_ms / 1000) << 32) | (random >> 32)
    }

    fn is_older_than(&self, age_ms: u64, unix_ms: u64) -> bool {
        ((unix_ms / 1000) as u32).abs_diff((self.token >> 32) as u32) > (age_ms / 1000) as u32
    }
}

/// Whether a stored value is a string with receipts. A release before protocol 11 cannot read it.
#[inline]
#[must_use]
pub fn is_string_with_receipts(stored: &[u8]) -> bool {
    is_typed(stored) && stored[TYPE_AT..].starts_with(&[0, STRING_RECEIPTS])
}

/// A stored string without its receipts. Any other stored value is returned as it is.
#[inline]
#[must_use]
pub fn without_receipts(stored: &[u8]) -> &[u8] {
    if is_string_with_receipts(stored) { split_string(stored).map_or(stored, |(_, string)| string) } else { stored }
}

/// The section of a string with receipts, and the stored string behind it.
pub(super) fn split_string(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let body = stored.get(BODY_AT..)?;
    let (_, contents) = Section::all_in(body).next()?;
    body.split_at_checked(Section::HEADER_BYTES + contents.rest().len())
}

/// The fate of a write that ended in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The state includes the write.
    Applied,
    /// The state does not include the write.
    NotApplied,
    /// The key was replaced or deleted since, or too many other nodes have written it.
    Unknown,
}

/// The receipts of a key: `since u64 │ (node u64, token u64, base u64)…`, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipts {
    since: Clock,
    receipts: Vec<Receipt>,
}

impl Receipts {
    /// The receipts of a key whose state has the clock `highest`. Without any, its history begins there.
    #[must_use]
    pub fn of(collection: Option<Collection<'_>>, highest: Clock) -> Self {
        Self::in_sections(collection.map(|collection| collection.sections), highest)
    }

    /// The same for a stored value, which may be a root or a string.
    #[must_use]
    pub fn of_stored(stored: Option<&[u8]>, highest: Clock) -> Self {
        match stored {
            Some(root) if is_paged(root) => Self::in_sections(root.get(HEADER_BYTES..), highest),
            Some(string) if is_string_with_receipts(string) => {
                Self::in_sections(split_string(string).map(|(section, _)| section), highest)
            }
            _ => Self::of(stored.and_then(collection_of), highest),
        }
    }

    fn in_sections(sections: Option<&[u8]>, highest: Clock) -> Self {
        let section = sections.and_then(|sections| Section::Receipts.find_in(sections));
        section.and_then(|section| Self::read(section).ok()).unwrap_or(Self { since: highest, receipts: Vec::new() })
    }

    fn read(mut section: Reader<'_>) -> Result<Self, DecodeError> {
        let (since, mut receipts) = (read_clock(&mut section)?, Vec::new());
        while !section.rest().is_empty() {
            receipts.push(Receipt { node: section.u64()?, token: section.u64()?, base: read_clock(&mut section)? });
        }
        Ok(Self { since, receipts })
    }

    /// The fate of the last write of a node.
    #[must_use]
    pub fn outcome(&self, receipt: &Receipt) -> Outcome {
        match self.receipts.contains(receipt) {
            true => Outcome::Applied,
            false if self.since <= receipt.base || mutated(Mutation::ReceiptsWithoutSince) => Outcome::NotApplied,
            false => Outcome::Unknown,
        }
    }

    /// The nodes that have written since the last write of this one.
    pub fn writers_after(&self, node: u64) -> impl Iterator<Item = u64> {
        self.receipts.iter().rev().map(|receipt| receipt.node).take_while(move |other| *other != node)
    }

    /// Adds a receipt in place of its node's last one.
    pub fn add(&mut self, receipt: Receipt) {
        self.receipts.retain(|other| other.node != receipt.node);
        self.keep_newest(WRITERS_MAX - 1);
        self.receipts.push(receipt);
    }

    /// Drops all but the newest `count` receipts.
    pub fn keep_newest(&mut self, count: usize) {
        for dropped in self.receipts.drain(..self.receipts.len().saturating_sub(count)) {
            self.since = self.since.max(dropped.base.next());
        }
    }

    /// Drops the receipts of the writes that were made more than `age_ms` before `unix_ms`.
    pub fn drop_older_than(&mut self, age_ms: u64, unix_ms: u64) {
        let old = self.receipts.iter().take_while(|receipt| receipt.is_older_than(age_ms, unix_ms)).count();
        self.keep_newest(self.receipts.len() - old);
    }

    /// Whether it has the receipt of another node than this one.
    #[must_use]
    pub fn has_other_writer(&self, node: u64) -> bool {
        self.receipts.iter().any(|receipt| receipt.node != node)
    }

    /// The stored form of a string with these receipts, given its stored form without any.
    #[must_use]
    pub fn with_string(&self, string: &[u8]) -> Vec<u8> {
        assert!(!is_string_with_receipts(string), "a string has one section of receipts");
        let mut stored =
            Vec::with_capacity(BODY_AT + Section::HEADER_BYTES + 8 + 24 * self.receipts.len() + string.len());
        stored.extend_from_slice(&MARKER);
        stored.extend_from_slice(&[0, STRING_RECEIPTS]);
        self.append_to(&mut stored);
        stored.extend_from_slice(string);
        stored
    }

    /// Appends them to a collection that has none.
    pub fn append_to(&self, collection: &mut Vec<u8>) {
        let numbers = self.receipts.iter().flat_map(|receipt| [receipt.node, receipt.token, receipt.base.raw()]);
        let numbers = std::iter::once(self.since.raw()).chain(numbers);
        Section::Receipts.append(collection, |out| out.extend(numbers.flat_map(u64::to_le_bytes)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::CollectionType;

    #[cfg(feature = "mutations")]
    #[test]
    #[should_panic(expected = "NotApplied, NotApplied")]
    fn receipts_without_since() {
        let _on = crate::mutation::switch(Some(Mutation::ReceiptsWithoutSince));
        a_missing_receipt_proves_something_only_while_the_history_is_complete();
    }

    #[test]
    fn a_string_reads_the_same_with_and_without_receipts() {
        use crate::value::TypedValue;
        let receipt = Receipt { node: 1, token: 7, base: Clock::ZERO };
        let mut receipts = Receipts::of(None, Clock::ZERO);
        receipts.add(receipt);
        let escaped = [&MARKER[..], &[0, 0], &MARKER, b"text"].concat();
        for (string, bytes) in [(&b""[..], &b""[..]), (b"41", b"41"), (&escaped, &escaped[BODY_AT..])] {
            let stored = receipts.with_string(string);
            assert_eq!(stored.len(), string.len() + 47);
            assert_eq!(without_receipts(&stored), string);
            assert!(matches!(TypedValue::of(&stored), TypedValue::String(read) if read == bytes));
            assert_eq!(Receipts::of_stored(Some(&stored), Clock::MAX).outcome(&receipt), Outcome::Applied);
            assert!(matches!(TypedValue::of(&stored[..46]), TypedValue::Unknown));
        }
    }

    #[test]
    fn a_write_whose_receipt_has_aged_out_has_an_unknown_outcome() {
        let at = |node, unix_ms| Receipt {
            node,
            token: Receipt::token_at(unix_ms, 7),
            base: Clock::from_raw(10 + node).unwrap(),
        };
        let (old, recent) = (at(1, 1_000_000), at(2, 1_020_000));
        let mut receipts = Receipts::of(None, Clock::ZERO);
        receipts.add(old);
        receipts.add(recent);
        receipts.drop_older_than(10_000, 1_021_000);
        assert_eq!([old, recent].map(|receipt| receipts.outcome(&receipt)), [Outcome::Unknown, Outcome::Applied]);
        assert!(!receipts.has_other_writer(2));
    }

    #[test]
    fn a_missing_receipt_proves_something_only_while_the_history_is_complete() {
        let clock = |raw| Clock::from_raw(raw).unwrap();
        let receipt = |node| Receipt { node, token: 7, base: clock(10 + node) };
        let mut receipts = Receipts::of(None, clock(11));
        assert_eq!([0, 1].map(|node| receipts.outcome(&receipt(node))), [Outcome::Unknown, Outcome::NotApplied]);
        (1..=17).for_each(|node| receipts.add(receipt(node)));
        let mut stored = Collection::empty(CollectionType::List).packed().to_vec();
        receipts.append_to(&mut stored);
        let receipts = Receipts::of(collection_of(&stored), clock(99));
        assert_eq!([1, 2].map(|node| receipts.outcome(&receipt(node))), [Outcome::Unknown, Outcome::Applied]);
        assert_eq!(receipts.outcome(&Receipt { token: 8, ..receipt(2) }), Outcome::NotApplied);
    }
}

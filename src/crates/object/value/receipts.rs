//! Receipts settle a Paxos write that ended in doubt (rule G3), like the client sessions of Raft (Ongaro 2014, section
//! 6.3). A collection carries the receipt of the last write of each recent writer. After a doubt, the writer reads the
//! key in a new round: its receipt is there exactly if its write is part of the key's history.
//!
//! Invariant: every write that has read a clock of at least `since` has its receipt here, or a later one of its node.

use annulus_base::bytes::Reader;

use super::collection::HEADER_BYTES;
use super::{Collection, Section, collection_of, is_paged};
use crate::mutation::{Mutation, mutated};
use crate::{Clock, DecodeError, read_clock};

/// The most nodes whose receipts a collection keeps.
const WRITERS_MAX: usize = 16;

/// The identity of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The node of the write's clients. It writes a key in one round at a time.
    pub node: u64,
    /// A random number.
    pub token: u64,
    /// The highest clock of the state that the write has read.
    pub base: Clock,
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

    /// The same for a stored value, which may be a root.
    #[must_use]
    pub fn of_stored(stored: Option<&[u8]>, highest: Clock) -> Self {
        match stored {
            Some(root) if is_paged(root) => Self::in_sections(root.get(HEADER_BYTES..), highest),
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

//! Stops a command that is about to read much of a tree, so that its caller can run it elsewhere. The read fails as if a page
//! were missing, which every command is prepared for. So no command needs code of its own for that.
//!
//! Only reads through [`Elements`](crate::value::Elements) count. An edit never fails because of the limit.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::{Missing, PageId, Tree, UNCOMMITTED};
use crate::value::CollectionType;

/// The page that such a read lacks. No tree has it.
const BEYOND_LIMIT: PageId = PageId { number: 0, version: UNCOMMITTED };
/// The cost of an element that is found from the root. An element of a sorted set or a stream costs as much, because commands
/// that read many of those often edit a second record for each.
const DESCENT_COST: usize = 4;
/// So many bytes cost as much as an element.
const BYTES_PER_UNIT: usize = 256;

/// The cost of the reads that are still allowed. It is atomic only so that a tree stays `Sync`.
#[derive(Debug)]
pub(super) struct ReadLimit(AtomicUsize);

impl Default for ReadLimit {
    fn default() -> Self {
        Self(AtomicUsize::new(usize::MAX))
    }
}

impl Missing {
    /// Whether the read has failed because of [`Tree::limit_reads`]. Loading pages does not help then.
    #[must_use]
    pub fn exceeds_read_limit(&self) -> bool {
        self.0.contains(&BEYOND_LIMIT)
    }
}

impl Tree {
    /// Lets further reads fail once they have cost as much as so many consecutive elements of a list. `usize::MAX` lifts the
    /// limit.
    #[inline]
    pub fn limit_reads(&mut self, elements: usize) {
        self.read_limit = ReadLimit(AtomicUsize::new(elements));
    }

    #[inline]
    pub(in crate::value) fn charge_range(&self, elements: usize) -> Result<(), Missing> {
        let is_indexed = self.is_stream || self.of_type == CollectionType::SortedSet;
        if is_indexed { self.charge_descents(elements) } else { self.charge(elements) }
    }

    #[inline]
    pub(in crate::value) fn charge_descents(&self, elements: usize) -> Result<(), Missing> {
        self.charge(elements.saturating_mul(DESCENT_COST))
    }

    #[inline]
    pub(in crate::value) fn charge_bytes(&self, bytes: usize) -> Result<(), Missing> {
        self.charge(bytes / BYTES_PER_UNIT)
    }

    #[inline]
    fn charge(&self, cost: usize) -> Result<(), Missing> {
        let left = self.read_limit.0.load(Relaxed).checked_sub(cost).ok_or_else(|| Missing(vec![BEYOND_LIMIT]))?;
        self.read_limit.0.store(left, Relaxed);
        Ok(())
    }
}

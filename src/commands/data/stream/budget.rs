//! Limits the bytes of the entries that one delivery reads, so that its reply can always be sent.
//!
//! Invariant: a delivery gets at least one entry, and the same entries whichever pages were loaded first.

use std::collections::BTreeSet;
use std::ops::Range;

use annulus_object::value::stream::{Entry, Stream};
use annulus_object::value::tree::Missing;

use crate::limits;

/// About what a reply adds to an entry, and to each of its strings.
const ENTRY_OVERHEAD_BYTES: usize = 32;
const STRING_OVERHEAD_BYTES: usize = 8;
/// The size of a missing page is unknown. So a fetch begins with few pages, and takes one more for each entry before them.
const FETCHED_PAGES_MIN: usize = 4;
const FETCHED_PAGES_MAX: usize = 128;

pub(super) fn reply_bytes(entry: Entry<'_>) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.strings().map(|string| string.len() + STRING_OVERHEAD_BYTES).sum::<usize>()
}

pub(super) struct ReadBudget {
    bytes_left: usize,
}

impl ReadBudget {
    /// The share of one of a command's streams.
    pub(super) fn among(streams: usize) -> Self {
        Self { bytes_left: limits::STREAM_DELIVERY_BYTES_MAX.div_ceil(streams) }
    }

    pub(super) fn is_spent(&self) -> bool {
        self.bytes_left == 0
    }

    /// The results of the first lookups, up to the one that spends the budget.
    pub(super) fn take<'s>(
        &mut self,
        lookups: impl Iterator<Item = Result<Option<Entry<'s>>, Missing>>,
    ) -> Result<Vec<Option<Entry<'s>>>, Missing> {
        let (mut found, mut missing) = (Vec::new(), BTreeSet::new());
        // An entry in a missing page counts like the one before it.
        let mut bytes = ENTRY_OVERHEAD_BYTES;
        for lookup in lookups {
            match lookup {
                Ok(entry) => {
                    bytes = reply_bytes(entry.unwrap_or_default());
                    found.push(entry);
                }
                Err(Missing(pages)) => missing.extend(pages),
            }
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            if self.is_spent() || missing.len() >= FETCHED_PAGES_MAX.min(FETCHED_PAGES_MIN + found.len()) {
                break;
            }
        }
        if missing.is_empty() { Ok(found) } else { Err(Missing(missing.into_iter().collect())) }
    }

    /// The same for the entries at some ranks.
    pub(super) fn take_ranks(mut self, stream: Stream<'_>, ranks: Range<usize>) -> Result<Range<usize>, Missing> {
        if ranks.len() <= 1 {
            return Ok(ranks);
        }
        let found = self.take(ranks.clone().map(|rank| Ok(Some(Entry::of(stream.elements().at(rank)?)))))?;
        Ok(ranks.start..ranks.start + found.len())
    }
}

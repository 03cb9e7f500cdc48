//! Limits the bytes of the entries that one delivery reads, so that its reply can always be sent, and those of the pending
//! entries that one step of a command reads.
//!
//! Invariant: a delivery gets at least one entry, and the same entries whichever pages were loaded first.

use std::collections::BTreeSet;
use std::ops::Range;

use annulus_object::value::stream::{Entry, Stream};
use annulus_object::value::tree::Missing;

use crate::commands::elements::End;
use crate::commands::steps::Step;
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

/// The first of some ranks of pending entries, as many as one step reads.
pub(super) fn ranks_of_step(stream: Stream<'_>, ranks: Range<usize>, step: &Step) -> Result<Range<usize>, Missing> {
    let mut taken = ranks.start..ranks.start;
    let mut bytes = 0;
    while taken.end < ranks.end && bytes < step.bytes_max {
        // The next records are probably as long as those before them, but their names may be far longer.
        let fitting = (step.bytes_max - bytes) * taken.len() / bytes.max(1);
        let next = End::Front.take(fitting.clamp(step.lookups_max, 8 * step.lookups_max), taken.end..ranks.end);
        taken.end = next.end;
        bytes += stream.elements().range(next)?.map(|record| record.label.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>();
    }
    Ok(taken)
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

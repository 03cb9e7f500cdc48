//! The pages in which a quorum read of DYN.RANGE asks the replicas for their keys.

use annulus_net::resp::reader::{array_items, read_bulk};

use super::gather;
use crate::commands::Args;
use crate::commands::range::RangeOptions;
use crate::limits;

/// Each page asks for twice as many keys as the one before, so these pass about 200,000 deleted keys.
const PAGES_MAX: u32 = 32;
const TOO_MANY_DELETED: &str =
    "NOQUORUM a replica lists many deleted keys of the range, and is being repaired: send it again";

/// The requests of a quorum read of a range. A replica that has missed deletes fills its reply with deleted keys, so
/// the read can take several pages.
pub(super) struct RangePages {
    options: RangeOptions,
    /// The bounds of the current page, as arguments.
    min: Vec<u8>,
    max: Vec<u8>,
    /// The keys that each replica lists for it at most, and the same as an argument.
    count: u32,
    count_text: String,
    /// The nearest key at which a full reply ends. That replica may have further keys, so the page ends there.
    last: Option<Vec<u8>>,
    pages: u32,
}

impl RangePages {
    pub(super) fn new(options: RangeOptions, args: Args<'_>) -> Self {
        let min = args[1].to_vec();
        let max = args[2].to_vec();
        let count = options.count;
        Self { options, min, max, count, count_text: count.to_string(), last: None, pages: 1 }
    }

    pub(super) fn prefix(&self) -> &[u8] {
        self.options.range.common_prefix()
    }

    /// The command for the current page.
    pub(super) fn arguments(&self) -> Vec<&[u8]> {
        let mut args: Vec<&[u8]> = vec![b"DYN.RANGE", &self.min, &self.max];
        if self.count <= limits::RANGE_KEYS_MAX {
            args.extend([b"COUNT", self.count_text.as_bytes()]);
        }
        if self.options.is_reverse {
            args.push(b"REV");
        }
        args
    }

    fn is_beyond_page(&self, key: &[u8]) -> bool {
        self.last.as_deref().is_some_and(|last| if self.options.is_reverse { key < last } else { key > last })
    }

    /// Notes where a replica's list ends.
    pub(super) fn on_reply(&mut self, reply: &[u8]) {
        let last = array_items(reply).and_then(|mut keys| keys.nth(self.count as usize - 1)).and_then(read_bulk);
        if let Some(last) = last.filter(|last| !self.is_beyond_page(last)) {
            self.last = Some(last.to_vec());
        }
    }

    /// Keeps those of the ascending keys that are in the page, in the order of the reply. Returns the client's count.
    pub(super) fn select<T>(&self, keys: &mut Vec<(&[u8], T)>) -> usize {
        keys.retain(|(key, _)| !self.is_beyond_page(key));
        if self.options.is_reverse {
            keys.reverse();
        }
        self.options.count as usize
    }

    /// Moves on to the next page, unless enough keys are found or the range has ended. The error is the reply.
    pub(super) fn advance(&mut self, found: usize) -> Result<bool, &'static str> {
        let Some(last) = self.last.take() else { return Ok(false) };
        if found >= self.options.count as usize {
            return Ok(false);
        }
        if self.pages == PAGES_MAX {
            return Err(TOO_MANY_DELETED);
        }
        let bound = if self.options.is_reverse { &mut self.max } else { &mut self.min };
        *bound = [b"(", last.as_slice()].concat();
        self.pages += 1;
        self.count = (2 * self.count).min(limits::RANGE_KEYS_MAX);
        self.count_text = self.count.to_string();
        Ok(true)
    }

    /// The client's reply, from an array of the found keys.
    pub(super) fn reply(&self, found: &[u8]) -> Vec<u8> {
        let mut reply = Vec::with_capacity(found.len());
        gather::write_sorted([found].into_iter(), self.options.count as usize, self.options.is_reverse, &mut reply);
        reply
    }
}
